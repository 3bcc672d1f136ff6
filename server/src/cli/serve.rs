//! Runs a replica as a process: messages at the start, limits of the system, and the exit code.

use std::io::ErrorKind::{AddrInUse, InvalidInput, PermissionDenied};
use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;

use quorate_protocol::{Leadership, Quorums};

use super::log_output::{Failure, LogOutput, run_with_log};
use super::settings::{MemoryBound, Plan};
use super::signals::stop_request;
use super::{EXIT_DISK, EXIT_FAILURE, EXIT_WRONG_SETTING, allocator, notify, started};
use crate::directory::{self, DirectoryError, DirectorySettings, Identity};
use crate::disk::Disk;
use crate::net::address::joined;
use crate::node::{CheckpointInterval, NodeError, RecoveryError};
use crate::replica::Membership;
use crate::server::{self, ExtendedSettings, Resolver, ServerError, ServerSettings, TlsSettings};

/// File descriptors for uses other than connections and log segments, such as other files, threads and the
/// reactor.
const DESCRIPTORS_RESERVED: u64 = 256;

/// The log is expected to be at most this many times as large as the entries between two checkpoints. Half of
/// this size allows for the entries since the older of the two checkpoints that a node keeps. The other half
/// allows for the overhead of writing entries in small batches.
const LOG_INTERVALS_MAX: u64 = 8;

/// Runs the replica until it is told to stop or must stop.
pub(super) fn serve(plan: Plan, remarks: &[String]) -> ExitCode {
    allocator::configure();
    run_with_log(|log| {
        // The warnings about settings are written whatever the log filter says. A misspelt setting may be the
        // only reason why this replica does not find its cluster.
        remarks.iter().for_each(|remark| log.say(remark));
        run(plan, log)
    })
}

fn run(plan: Plan, log: &LogOutput) -> Result<(), Failure> {
    let Plan {
        mut server,
        unfinished_bytes_max,
        shard,
        is_stand_in,
        listen,
        peer_address,
        advertise,
        http,
        tls,
        started_file,
    } = plan;
    tracing::info!("node {} starts with release {}", server.identity.node, crate::RELEASE);
    directory::finish_replacement(&*server.disk, &server.data)
        .map_err(|error| (error.to_string(), error.kind().exit_code()))?;
    follow_takeover(&mut server);
    let has_run = started_file.map_or(Ok(false), |file| started::check(file, &server.data))?;
    // Certificates that have worked may be on storage that is away for a while.
    let without_tls = if has_run { EXIT_FAILURE } else { EXIT_WRONG_SETTING };
    server.tls = tls.load(&server).map_err(|error| (error.to_string(), without_tls))?;
    let listen_peers = server.listen_peers.clone().or_else(|| peer_address.clone());
    // A cluster of one also starts without a port for replicas, because no other replica has to connect to
    // it.
    let is_alone = server.node.nodes.len() == 1 && server.join.is_none();
    let needed_peers = listen_peers.as_deref().filter(|_| !is_alone);
    check_ports(&server, &listen, needed_peers, http.as_deref())
        .map_err(|error| (error, EXIT_WRONG_SETTING))?;
    server.connections_max = raise_descriptor_limit(&server);
    let shutdown = stop_request(log, "acknowledged writes are kept")
        .map_err(|error| (format!("cannot wait for signals: {error}"), EXIT_FAILURE))?;
    let disk = server.disk.clone();
    let run = || {
        let listeners = server.listen(&listen, peer_address.as_deref())?;
        let listeners = match &http {
            Some(address) => listeners.with_http(address)?,
            None => listeners,
        };
        let unknown = |error| ServerError::Listen { address: listen.clone(), error };
        let clients = listeners.client_address().map_err(unknown)?;
        if clients.ip().is_unspecified() && advertise.is_none() {
            if !is_alone {
                return Err(ServerError::Advertise(clients));
            }
            if listeners.peers.is_some() {
                tracing::warn!(
                    "{clients} stands for all addresses of this machine, so other nodes could not tell \
                     clients where to find this one. Before you add a node, restart this one with \
                     --advertise HOST:PORT, the address at which clients reach it"
                );
            }
        }
        server.node.advertise = advertise.unwrap_or_else(|| clients.to_string());
        server.started = || {
            started::record();
            notify::started();
        };
        log_settings(&server, clients);
        let addresses = iter::once(clients).chain(listeners.peer_addresses().map_err(unknown)?).collect();
        if let Some(warning) = unencrypted_warning(server.tls.as_ref(), addresses) {
            tracing::warn!("{warning}");
        }
        server::run(
            ExtendedSettings { server, unfinished_bytes_max, shard, is_stand_in },
            listeners,
            shutdown,
        )
    };
    run().map_err(|error| {
        if let Some(advice) = advice_on_unused_directory(&error, &*disk) {
            return (format!("{error}. {advice}"), EXIT_WRONG_SETTING);
        }
        if exit_code(&error) == EXIT_DISK && !matches!(error, ServerError::Node(NodeError::DiskTimeout(_))) {
            started::record_failure(&error.to_string());
        }
        (error.to_string(), exit_code(&error))
    })
}

/// Lets a node that has taken over start with the settings that it had in the old cluster.
fn follow_takeover(server: &mut ServerSettings) {
    if directory::load_predecessors(&*server.disk, &server.data).is_some()
        && let Ok(stored) = Identity::load(&*server.disk, &server.data)
    {
        (server.identity.quorums, server.identity.leadership) = (stored.quorums, stored.leadership);
    }
}

/// Says what may be deleted, if a directory without entries and votes has refused the settings.
fn advice_on_unused_directory(error: &ServerError, disk: &dyn Disk) -> Option<&'static str> {
    let ServerError::Recovery(RecoveryError::Directory(DirectoryError::OtherSettings { path, .. })) = error
    else {
        return None;
    };
    let stored = Identity::load(disk, path).ok().filter(|stored| stored.is_unused(disk, path))?;
    Some(match stored.members.is_empty() {
        true => "This directory has no entries and no vote, so you may delete its files",
        // The other nodes may have stored this directory as a member, and would refuse a new one.
        false => {
            "If all nodes still wait for the cluster to form, you may delete the data directories of all nodes"
        }
    })
}

/// Checks that clients, replicas and metrics have a port each, and names the settings of those that share one.
/// Otherwise this replica would find its own port taken, and the operator would look for another program.
fn check_ports(
    server: &ServerSettings,
    listen: &str,
    peers: Option<&str>,
    http: Option<&str>,
) -> Result<(), String> {
    let given_for_peers = |peers: &str| match &server.listen_peers {
        Some(_) => format!("--listen-peers {peers}"),
        None => format!("--replica {}={peers}", server.identity.node),
    };
    let uses = [
        Some(("clients", listen, format!("--listen {listen}"))),
        peers.map(|peers| ("nodes", peers, given_for_peers(peers))),
        http.map(|http| ("metrics", http, format!("--http {http}"))),
    ];
    let uses: Vec<_> = uses.into_iter().flatten().collect();
    for (at, (user, address, given)) in uses.iter().enumerate() {
        for (other_user, other, other_given) in &uses[at + 1..] {
            if share_port(address, other, &server.resolver) {
                return Err(format!(
                    "{given} and {other_given} use the same port: {user} and {other_user} need a port each"
                ));
            }
        }
    }
    Ok(())
}

/// Whether two texts `HOST:PORT` mean the same port of the same address, even if one of them has a host name.
fn share_port(one: &str, other: &str, resolver: &Resolver) -> bool {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    // Port 0 stands for any free port. Looking up a name may take long, so it is done only for equal ports.
    if port(one) != port(other) || port(one) == Some(0) {
        return false;
    }
    // A name without an address is ignored here. The server reports it later, when it cannot listen there.
    let addresses = |address: &str| resolver.resolve(address).unwrap_or_default();
    let others = addresses(other);
    // `0.0.0.0` stands for all IPv4 addresses of this machine, and `::` usually for the IPv4 ones, too.
    let includes = |one: IpAddr, other: IpAddr| one.is_unspecified() && (one.is_ipv6() || other.is_ipv4());
    let overlap = |one: IpAddr, other: IpAddr| one == other || includes(one, other) || includes(other, one);
    addresses(one).iter().any(|one| others.iter().any(|other| overlap(one.ip(), other.ip())))
}

/// Logs in one line what the settings mean.
fn log_settings(server: &ServerSettings, clients: SocketAddr) {
    let DirectorySettings { cluster, node, leadership, durability, .. } = &server.identity;
    let quorums = stored_quorums(server).unwrap_or(server.identity.quorums);
    let m = quorums.replicas();
    let n = quorums.quorum();
    let data = server.data.display();
    match &server.join {
        Some(address) => tracing::info!(
            "node {node} listens for clients at {clients}, and keeps its data in {data}. The settings of the \
             cluster come from this directory, or from the member at {address} if the directory is new"
        ),
        None => tracing::info!(
            "node {node} of the cluster \"{cluster}\" listens for clients at {clients}, and keeps its data \
             in {data}. A write is acknowledged when {n} of {m} nodes hold it (--durability {durability}); \
             {}; {}",
            writes_stop(quorums),
            leader_lost(quorums, *leadership),
        ),
    }
    if let Some(warning) = unexpanded_path_warning(&server.data) {
        tracing::warn!("{warning}");
    }
    if let Some(lease) = server.node.lease.filter(|lease| !lease.is_zero()) {
        tracing::info!(
            "leases are on: for {} ms after its followers have confirmed that it leads, a leader answers \
             reads without asking them again",
            lease.as_millis()
        );
    }
    if let Some(warning) = MemoryBound::of_machine(Some(server.node.memory_bytes_max)).warning() {
        tracing::warn!("{warning}");
    }
    match server.node.memory_bytes_max {
        u64::MAX => tracing::warn!(
            "cannot find out how much memory this machine has, so the store has no limit: set --memory-mib"
        ),
        bytes => tracing::info!("the store may use {} MiB of memory", bytes >> 20),
    }
}

/// The number of replicas and the quorum that the data directory stores. `None` if both still come from the
/// settings, as they do before the cluster has formed. Also `None` if the directory cannot be read: opening
/// it later reports the error.
fn stored_quorums(server: &ServerSettings) -> Option<Quorums> {
    let identity = Identity::load(&*server.disk, &server.data).ok()?;
    let members = directory::load_members(&*server.disk, &server.data).ok()?;
    let is_decided = identity.formed || members.as_ref().is_some_and(Membership::is_configured);
    is_decided.then(|| identity.current_quorums(members.as_ref()))
}

/// Returns a warning if a path begins with `~` or a `$VARIABLE`. A shell expands these, but configuration
/// files and systemd units do not.
fn unexpanded_path_warning(data: &Path) -> Option<String> {
    let first = data.iter().next()?.to_str()?;
    (first == "~" || first.starts_with('$')).then(|| {
        format!(
            "no shell has replaced {first:?}, so the data is in a directory of this name, below the working \
             directory: give --data the full path"
        )
    })
}

/// A warning if other machines can reach this replica over connections that are not encrypted.
fn unencrypted_warning(tls: Option<&TlsSettings>, mut addresses: Vec<SocketAddr>) -> Option<String> {
    addresses.retain(|address| !address.ip().is_loopback());
    if addresses.is_empty() {
        return None;
    }
    let addresses = joined(&addresses);
    match tls {
        None => Some(format!(
            "connections from other machines to {addresses} are not encrypted: add --tls DIR, with \
             certificates that 'quorate-server certificates' makes"
        )),
        Some(tls) if tls.is_optional => Some(format!(
            "other machines can connect to {addresses} without encryption: leave out --tls-optional once all \
             nodes and clients use TLS"
        )),
        Some(_) => None,
    }
}

/// Explains which failures stop writes.
fn writes_stop(quorums: Quorums) -> String {
    match quorums.replicas() - quorums.quorum() {
        0 if quorums.replicas() == 1 => "there is no other copy".into(),
        0 => "writes stop while any node is unreachable".into(),
        spare => format!("writes continue while at most {spare} of the followers are unreachable"),
    }
}

/// Explains what happens when the leader fails.
fn leader_lost(quorums: Quorums, leadership: Leadership) -> String {
    let (m, n, e) = (quorums.replicas(), quorums.quorum(), quorums.election_quorum());
    match leadership {
        Leadership::Configured(leader) => {
            format!("node {leader} always leads, and while it is down, there are no writes")
        }
        Leadership::Elected if m == 1 => "this is the only node".into(),
        Leadership::Elected if e == m => {
            "no other node can replace a dead leader, so writes wait until it is back".into()
        }
        Leadership::Elected if n > e => format!(
            "{e} of {m} nodes can elect a leader, but a new leader serves writes and up-to-date reads only \
             if {n} are reachable"
        ),
        Leadership::Elected => {
            format!("an election needs {e} of {m} nodes, so it still works with {} of them down", m - e)
        }
    }
}

/// Raises the limit of file descriptors, for all connections and for the longest possible log. Returns the
/// number of connections for which there is room.
fn raise_descriptor_limit(server: &ServerSettings) -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let connections = &server.connections_max;
    let reserved = descriptors_beside_connections(server, 0);
    let wanted = *connections as u64 + reserved;
    let with_full_store =
        *connections as u64 + descriptors_beside_connections(server, server.node.memory_bytes_max);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= with_full_store) {
        return *connections;
    }
    let raise = |to: u64| {
        let raised = maximum.map_or(to, |maximum| to.min(maximum)).max(current.unwrap_or(0));
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok().then_some(raised)
    };
    // A full store has the longest log, and so the most open files. If the system allows fewer, the limit is
    // raised less. Clients are refused only if the limit is too low even with an empty store, because the
    // store may never become full.
    let allowed = raise(with_full_store).or_else(|| raise(wanted)).or(current).unwrap_or(wanted);
    if allowed < wanted {
        tracing::warn!(
            "this process may open only {allowed} files, but {connections} connections and the log's \
             segments may need {wanted}, so this node accepts fewer connections. To allow all of them, start \
             it with a higher limit ('ulimit -n')"
        );
    }
    (*connections).min(allowed.saturating_sub(reserved).max(16) as usize)
}

/// The number of file descriptors that are needed for other things than connections, if the store has
/// `store_bytes`. Between two checkpoints the log may grow as large as the store, and each of its segments is
/// an open file. Without a free descriptor the log cannot take writes.
fn descriptors_beside_connections(server: &ServerSettings, store_bytes: u64) -> u64 {
    let interval_bytes =
        CheckpointInterval::new(server.node.checkpoint_interval_bytes).entry_bytes.max(store_bytes);
    let log_bytes =
        LOG_INTERVALS_MAX.saturating_mul(interval_bytes).saturating_add(server.node.log_retention_bytes);
    DESCRIPTORS_RESERVED + log_bytes / server.segment_bytes
}

fn exit_code(error: &ServerError) -> u8 {
    match error {
        ServerError::Recovery(error) => error.kind().exit_code(),
        ServerError::Node(
            NodeError::Log(_)
            | NodeError::Checkpoint(_)
            | NodeError::Directory(_)
            | NodeError::DiskTimeout(_),
        ) => EXIT_DISK,
        // Early in a boot, an address or a host name may not exist yet. That must not count as a wrong setting,
        // after which a supervisor gives up.
        ServerError::Listen { error, .. }
            if matches!(error.kind(), AddrInUse | PermissionDenied | InvalidInput) =>
        {
            EXIT_WRONG_SETTING
        }
        ServerError::Advertise(_) => EXIT_WRONG_SETTING,
        _ => EXIT_FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Command;

    #[test]
    fn a_path_that_needed_a_shell_gets_a_warning() {
        for (path, warns) in
            [("~/q", true), ("$HOME/q", true), ("~", true), ("/srv/~/q", false), ("~q", false)]
        {
            assert_eq!(unexpanded_path_warning(Path::new(path)).is_some(), warns, "{path}");
        }
    }

    #[test]
    fn an_address_or_a_name_that_may_exist_later_ends_with_the_code_that_is_restarted() {
        let code = |error| exit_code(&ServerError::Listen { address: "node:1".into(), error });
        assert_eq!(code(rustix::io::Errno::ADDRNOTAVAIL.into()), EXIT_FAILURE);
        assert_eq!(code(std::io::Error::other("failed to lookup address information")), EXIT_FAILURE);
        assert_eq!(code(Resolver::new(|_| Ok(Vec::new())).resolve("node:1").unwrap_err()), EXIT_FAILURE);
        assert_eq!([AddrInUse, PermissionDenied].map(|kind| code(kind.into())), [EXIT_WRONG_SETTING; 2]);
    }

    #[test]
    fn a_log_has_descriptors_also_when_the_store_is_full() {
        let command = Command::try_parse_from(["quorate-server", "--memory-mib", "65536"]).unwrap();
        let Ok(Plan { server, .. }) = command.settings.plan() else { panic!("the settings are refused") };
        let segments = |bytes: u64| bytes / server.segment_bytes;
        // The log keeps the entries from the older of two checkpoints until the next one is complete.
        // Meanwhile, it can grow to three times the size of the store.
        let needed = segments(3 * server.node.memory_bytes_max);
        assert!(descriptors_beside_connections(&server, server.node.memory_bytes_max) > needed);
    }

    #[test]
    fn a_replica_that_other_machines_reach_without_encryption_says_so() {
        let warning = |addresses: &[&str]| {
            unencrypted_warning(None, addresses.iter().map(|at| at.parse().unwrap()).collect())
        };
        let said = warning(&["127.0.0.1:7401", "10.0.0.1:7501"]).unwrap();
        assert!(said.contains("to 10.0.0.1:7501 are") && said.contains("--tls DIR"), "{said}");
        assert!(warning(&["0.0.0.0:7401"]).is_some());
        assert_eq!(warning(&["127.0.0.1:7401", "[::1]:7501"]), None);
    }

    #[test]
    fn a_port_is_shared_however_the_address_is_written() {
        let localhost = Resolver::new(|address| {
            let (_, port) = address.rsplit_once(':').unwrap();
            Ok(["[::1]", "127.0.0.1"].iter().map(|host| format!("{host}:{port}").parse().unwrap()).collect())
        });
        for (first, second, expected) in [
            ("127.0.0.1:7401", "127.0.0.1:7401", true),
            ("0.0.0.0:7401", "127.0.0.1:7401", true),
            ("[::]:7401", "127.0.0.1:7401", true),
            ("0.0.0.0:7401", "[::]:7401", true),
            ("0.0.0.0:7401", "[::1]:7401", false),
            ("127.0.0.1:7401", "127.0.0.2:7401", false),
            ("127.0.0.1:7401", "127.0.0.1:7501", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("localhost:7401", "127.0.0.1:7401", true),
            ("[::1]:7401", "localhost:7401", true),
            ("localhost:7401", "127.0.0.2:7401", false),
            ("localhost:7401", "localhost:7501", false),
        ] {
            assert_eq!(share_port(first, second, &localhost), expected, "{first} {second}");
        }
    }
}
