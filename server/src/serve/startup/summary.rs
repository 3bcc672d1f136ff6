//! What a node logs about its settings when it starts.

use std::net::SocketAddr;
use std::path::Path;

use quorate_protocol::{Leadership, Quorums};

use crate::replica::Membership;
use crate::serve::server::ServerSettings;
use crate::serve::settings::MemoryBound;
use crate::storage::directory::{self, DirectorySettings, Identity};

/// Logs in one line what the settings mean.
pub(super) fn log_settings(server: &ServerSettings, clients: SocketAddr) {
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
    tracing::info!("it accepts up to {} connections of clients", server.connections_max);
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
    // An embedded node has made its path absolute.
    let relative = data.strip_prefix(std::env::current_dir().ok()?).unwrap_or(data);
    let first = relative.iter().next()?.to_str()?;
    (first == "~" || first.starts_with('$')).then(|| {
        format!(
            "no shell has replaced {first:?}, so the data is in a directory of this name, below the working \
             directory: give --data the full path"
        )
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_needed_a_shell_gets_a_warning() {
        for (path, warns) in
            [("~/q", true), ("$HOME/q", true), ("~", true), ("/srv/~/q", false), ("~q", false)]
        {
            assert_eq!(unexpanded_path_warning(Path::new(path)).is_some(), warns, "{path}");
            assert_eq!(
                unexpanded_path_warning(&std::path::absolute(path).unwrap()).is_some(),
                warns,
                "{path}"
            );
        }
    }
}
