//! The settings: their flags with help and defaults, and their meaning for a server.
//!
//! Names, formats and defaults are defined only here. The configuration file and an embedded node use the
//! same ones.

pub(crate) mod descriptors;
mod host_name;
mod join;
mod memory;
mod monitoring;
mod tls;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::net::SocketAddr;
use std::num::{IntErrorKind, ParseIntError};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{ArgAction, Args, FromArgMatches, ValueEnum};
use quorate_command_line::arguments;
use quorate_protocol::shard::{SHARD_MAX, ShardId};
use quorate_protocol::{Durability, Leadership, NodeId, NodeSet, Quorums, limits};
use rustix::system::uname;

use crate::node::NodeSettings;
use crate::serve::net::UNFINISHED_BYTES_MAX;
use crate::serve::server::{self, ServerSettings};
use crate::storage::directory::DirectorySettings;
use monitoring::MonitoringSettings;
use tls::TlsFlags;

pub(crate) use memory::MemoryBound;

/// The server's default settings, from which most flags take their defaults. The identity is only a
/// placeholder.
static DEFAULTS: LazyLock<ServerSettings> = LazyLock::new(|| {
    let node = NodeId::MAX;
    let identity =
        DirectorySettings::new(String::new(), node, Quorums::new(1, 1).expect("one of one is a quorum"));
    ServerSettings::new(identity, NodeSet::from_iter([node]), PathBuf::new())
});

/// The name of a cluster if the operator sets none.
pub(crate) const CLUSTER: &str = "quorate";

/// The data directory if the operator sets none.
pub(crate) const DATA: &str = "quorate-data";

/// The default history for watches has room for the changes of the largest entry.
const HISTORY_BYTES_MIN: usize = 4 << 20;

/// A wrong setting: what is wrong, and what to change.
#[derive(Debug)]
pub(crate) struct WrongSetting(pub(crate) String);

impl fmt::Display for WrongSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn wrong<T>(message: impl Into<String>) -> Result<T, WrongSetting> {
    Err(WrongSetting(message.into()))
}

/// All settings. Each can be set by flag, environment variable or file.
#[derive(Args, Clone, Debug)]
pub(crate) struct Settings {
    #[command(flatten, next_help_heading = "This node")]
    replica: ReplicaSettings,
    #[command(flatten, next_help_heading = "The cluster: the same for all nodes")]
    cluster: ClusterSettings,
    #[command(flatten, next_help_heading = "Security")]
    tls: TlsFlags,
    #[command(flatten, next_help_heading = "Elections, reads and sessions")]
    timing: TimingSettings,
    #[command(flatten, next_help_heading = "Disk")]
    disk: DiskSettings,
    #[command(flatten, next_help_heading = "Memory and CPU")]
    machine: MachineSettings,
    #[command(flatten, next_help_heading = "Monitoring")]
    monitoring: MonitoringSettings,
}

#[derive(Args, Clone, Debug)]
struct ReplicaSettings {
    /// This node's number, from 1 to 63
    #[arg(long, value_name = "ID", env = "QUORATE_ID")]
    id: Option<Number<u8>>,
    /// Take the number at the end of the host name, plus 1, as this node's number: quorate-0 is node 1
    #[arg(
        long,
        action = ArgAction::Set,
        env = "QUORATE_ID_FROM_HOSTNAME",
        num_args = 0..=1,
        default_missing_value = "true",
        default_value = "false",
        value_name = "BOOL"
    )]
    id_from_hostname: bool,
    /// The directory for this node's data
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA", default_value = DATA)]
    data: PathBuf,
    /// For supervisors: a file that the node creates once it runs. While it exists, the node does not start without
    /// its data
    #[arg(long, value_name = "FILE", env = "QUORATE_STARTED_FILE")]
    started_file: Option<PathBuf>,
    /// The address at which this node listens for clients
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_LISTEN", default_value = "127.0.0.1:7401")]
    listen: String,
    /// The address at which this node listens for other nodes, if that is not its own --replica address
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_LISTEN_PEERS")]
    listen_peers: Option<String>,
    /// Join a running cluster: the address at which clients reach any of its nodes. All settings of the cluster
    /// come from there, and later from the data directory. Needs --id and --listen-peers
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_JOIN")]
    join: Option<String>,
    /// The address at which clients reach this node, if that is not the address of --listen
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_ADVERTISE")]
    advertise: Option<String>,
    /// How many clients can be connected at a time
    #[arg(long, value_name = "COUNT", env = "QUORATE_CONNECTIONS", default_value_t = Number(DEFAULTS.connections_max as u32))]
    connections: Number,
}

#[derive(Args, Clone, Debug)]
struct ClusterSettings {
    /// The address at which other nodes reach a node. Give this flag once for each node, this one included. Once
    /// the cluster has formed, 'quorate members' changes the members
    #[arg(long, value_name = "ID=HOST:PORT", env = "QUORATE_REPLICAS", value_delimiter = ',')]
    replica: Vec<String>,
    /// How many nodes, the leader included, must have stored a write before it is acknowledged
    #[arg(long, value_name = "N", env = "QUORATE_QUORUM")]
    quorum: Option<Number<u8>>,
    /// The node that always leads. While it is down, there are no writes [default: the nodes elect a leader]
    #[arg(long, value_name = "ID", env = "QUORATE_LEADER")]
    leader: Option<Number<u8>>,
    /// When a write counts as stored: synced to the disk (fsync), or in the operating system's cache, which a
    /// power cut empties (os)
    #[arg(long, value_enum, value_name = "HOW", env = "QUORATE_DURABILITY", default_value = "fsync")]
    durability: DurabilityName,
    /// The number of the shard that these nodes are to be, from 1 to 4095. With 2 or more, they serve no key until
    /// 'quorate shards add' has added them [default: 1, or with --join the cluster's]
    #[arg(long, value_name = "NUMBER", env = "QUORATE_SHARD")]
    shard: Option<Number<ShardId>>,
    /// These empty nodes replace a lost shard. Even as shard 1, they serve no key before 'quorate shards repair'
    /// [default: false, or with --join the cluster's]
    #[arg(
        long,
        action = ArgAction::Set,
        env = "QUORATE_STAND_IN",
        num_args = 0..=1,
        default_missing_value = "true",
        value_name = "BOOL"
    )]
    stand_in: Option<bool>,
    /// The cluster's name. Nodes and clients of another cluster are refused
    #[arg(long, value_name = "NAME", env = "QUORATE_CLUSTER", default_value = CLUSTER)]
    cluster: String,
}

#[derive(Args, Clone, Debug)]
struct TimingSettings {
    /// Milliseconds between two heartbeats of the leader
    #[arg(long, value_name = "MS", env = "QUORATE_HEARTBEAT_MS", default_value_t = Number::ms(DEFAULTS.node.heartbeat))]
    heartbeat_ms: Number,
    /// Milliseconds without a heartbeat after which a node starts an election. The actual time is random, from this
    /// value up to twice as long
    #[arg(long, value_name = "MS", env = "QUORATE_ELECTION_TIMEOUT_MS", default_value_t = Number::ms(DEFAULTS.node.election_timeout))]
    election_timeout_ms: Number,
    /// Milliseconds for which a leader answers reads without asking the others again; 0: it always asks. All nodes
    /// need the same value, and clocks that drift apart by less than a tenth of it. Not for virtual machines that
    /// are paused, snapshotted or moved while they run: reads may be stale then [default: 0, or with --join the
    /// value that the cluster had]
    #[arg(long, value_name = "MS", env = "QUORATE_LEASE_MS")]
    lease_ms: Option<Number>,
    /// Milliseconds after which a client's unused session ends; at least 16 heartbeats
    #[arg(long, value_name = "MS", env = "QUORATE_SESSION_TIMEOUT_MS", default_value_t = Number::ms(DEFAULTS.node.session_timeout))]
    session_timeout_ms: Number,
    /// A node whose data directory was replaced may vote again as soon as it has caught up. Without this flag, it
    /// may vote only after 'quorate admit'
    #[arg(
        long,
        action = ArgAction::Set,
        env = "QUORATE_ADMIT_REPLACED",
        num_args = 0..=1,
        default_missing_value = "true",
        default_value = "false",
        value_name = "BOOL"
    )]
    admit_replaced: bool,
}

#[derive(Args, Clone, Debug)]
struct DiskSettings {
    /// Milliseconds without an answer of the disk after which writes are refused
    #[arg(long, value_name = "MS", env = "QUORATE_DISK_STALL_MS", default_value_t = Number::ms(DEFAULTS.node.disk_stall))]
    disk_stall_ms: Number,
    /// Milliseconds without an answer of the disk after which the node stops
    #[arg(long, value_name = "MS", env = "QUORATE_DISK_TIMEOUT_MS", default_value_t = Number::ms(DEFAULTS.node.disk_timeout))]
    disk_timeout_ms: Number,
    /// Size of a log file in MiB [default: 64, or less if memory is short]
    #[arg(long, value_name = "MIB", env = "QUORATE_SEGMENT_MIB")]
    segment_mib: Option<Number>,
    /// MiB of log entries between two checkpoints. A higher value lets undo reach further back, but needs more disk
    /// space. If the data is larger than this value, the size of the data is the interval. A checkpoint also begins
    /// when the log files have grown by four times the interval [default: a checkpoint after 128 MiB of finished
    /// log files, or after the size of the data if that is more]
    #[arg(long, value_name = "MIB", env = "QUORATE_CHECKPOINT_MIB")]
    checkpoint_mib: Option<Number>,
    /// MiB a second at which a checkpoint is written, unless memory runs short; 0: no limit [default: 16, or
    /// up to twice as fast as the log grows]
    #[arg(long, value_name = "MIB", env = "QUORATE_CHECKPOINT_MIB_PER_SECOND")]
    checkpoint_mib_per_second: Option<Number>,
    /// MiB a second at which a checkpoint is sent to a node that needs older entries than the log has; 0: no limit
    #[arg(long, value_name = "MIB", env = "QUORATE_TRANSFER_MIB_PER_SECOND", default_value_t = Number::mib(DEFAULTS.node.transfer_bytes_per_second))]
    transfer_mib_per_second: Number,
    /// MiB of log to keep for nodes that are behind, in addition to the log that a restart needs [default: 4096, or
    /// less if a checkpoint is much cheaper to send]
    #[arg(long, value_name = "MIB", env = "QUORATE_LOG_RETENTION_MIB")]
    log_retention_mib: Option<Number>,
}

#[derive(Args, Clone, Debug)]
struct MachineSettings {
    /// MiB of memory for the store. When it is full, writes that add data are refused. The process takes up to
    /// 1.15 times as much, plus its buffers [default: three quarters of what the machine or its cgroup has]
    #[arg(long, value_name = "MIB", env = "QUORATE_MEMORY_MIB")]
    memory_mib: Option<Number>,
    /// MiB of memory, beside the store, for the latest changes, from which watches are served; 0: no watches [default: 16,
    /// or less if memory is short]
    #[arg(long, value_name = "MIB", env = "QUORATE_WATCH_HISTORY_MIB")]
    watch_history_mib: Option<Number>,
    /// MiB of memory, beside the store, for requests that have arrived only in part. Above it, the clients that
    /// have been silent longest lose their connection [default: 256, or less if memory is short]
    #[arg(long, value_name = "MIB", env = "QUORATE_UNFINISHED_MIB")]
    unfinished_mib: Option<Number>,
    /// Microseconds for which a node polls for more traffic before its thread sleeps. Writes are faster, but a CPU
    /// core is busy. The default is 0 where a cgroup limits the CPU
    #[arg(long, value_name = "US", env = "QUORATE_BUSY_POLL_US", default_value_t = Number(DEFAULTS.busy_poll.as_micros() as u32))]
    busy_poll_us: Number,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum DurabilityName {
    Fsync,
    Os,
}

/// The value of a setting that is a whole number. If parsing fails, the error tells the operator what to
/// change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Number<T = u32>(pub(crate) T);

impl Number {
    fn ms(time: Duration) -> Self {
        Self(time.as_millis() as u32)
    }

    fn mib(bytes: u64) -> Self {
        Self((bytes >> 20) as u32)
    }

    fn as_ms(self) -> Duration {
        Duration::from_millis(self.0.into())
    }

    fn as_mib(self) -> u64 {
        u64::from(self.0) << 20
    }

    fn as_buffer(self) -> usize {
        usize::try_from(self.as_mib()).unwrap_or(usize::MAX)
    }
}

impl<T: FromStr<Err = ParseIntError>> FromStr for Number<T> {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self).map_err(|error| match error.kind() {
            IntErrorKind::PosOverflow => "the number is too large",
            _ => "give a whole number, without a unit",
        })
    }
}

impl<T: fmt::Display> fmt::Display for Number<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The replica that the settings describe.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) server: ServerSettings,
    /// The address at which to listen for clients.
    pub(crate) listen: String,
    /// The address at which the other replicas reach this one, if it was given. A cluster of one needs this
    /// address only when another replica is added.
    pub(crate) peer_address: Option<String>,
    /// The address at which to listen for HTTP requests, if there is one.
    pub(crate) http: Option<String>,
    /// The directory with the certificates, which are not loaded yet.
    pub(crate) tls: TlsFlags,
    pub(crate) started_file: Option<PathBuf>,
}

impl Settings {
    /// Reads settings from the names and values of flags, and ignores the environment.
    pub(crate) fn from_pairs<'a>(
        flags: impl Iterator<Item = (&'a str, &'a OsStr)>,
    ) -> Result<Self, WrongSetting> {
        let command = clap::Command::new("settings").no_binary_name(true).disable_help_flag(true);
        let command = Self::augment_args(command).mut_args(|flag| flag.env(Resettable::Reset));
        let arguments =
            flags.map(|(name, value)| OsString::from_iter([OsStr::new(&format!("--{name}=")), value]));
        let matches = command.try_get_matches_from(arguments);
        matches.and_then(|matches| Self::from_arg_matches(&matches)).or_else(|error| {
            let text = error.to_string();
            let lines = text.trim_start_matches("error: ").lines().map(str::trim);
            let lines = lines.take_while(|line| !line.starts_with("Usage:")).filter(|line| !line.is_empty());
            wrong(lines.collect::<Vec<_>>().join("; "))
        })
    }

    /// Converts the settings to a plan for the server. Fails if a setting is invalid, or if two contradict
    /// each other.
    pub(crate) fn plan(self) -> Result<Plan, WrongSetting> {
        self.plan_with(MemoryBound::of_machine, descriptors::hard_limit())
    }

    /// Like [`plan`](Self::plan). `memory` gets the store's limit if that is set, and says what the node may use.
    /// The process may have `files_max` open files.
    pub(crate) fn plan_with(
        mut self,
        memory: fn(Option<u64>) -> MemoryBound,
        files_max: u64,
    ) -> Result<Plan, WrongSetting> {
        self.check_texts()?;
        self.replica.take_id_from(&uname().nodename().to_string_lossy())?;
        self.check_join()?;
        let node = self.node()?;
        let mut replicas = self.cluster.replicas(node)?;
        let nodes: NodeSet = replicas.keys().copied().collect();
        let mut addresses: BTreeMap<NodeId, String> =
            replicas.iter().filter_map(|(node, address)| Some((*node, address.clone()?))).collect();
        let peer_address = replicas.remove(&node).flatten();
        // This replica can listen at `0.0.0.0`, but the others would connect to themselves there. So a change
        // of the members must not write this address to the replicated log.
        if peer_address.as_deref().is_some_and(is_unspecified) {
            addresses.remove(&node);
        }
        let identity = self.cluster.identity(node, nodes)?;
        let mut server = ServerSettings::new(identity, nodes, self.replica.data);
        server.node.replica_addresses = addresses;
        server.join = self.replica.join;
        server.peers = replicas.into_iter().filter_map(|(node, address)| Some((node, address?))).collect();
        server.connections_max = positive("connections", self.replica.connections)?.0 as usize;
        self.timing.apply(&mut server)?;
        let store = self.machine.memory_mib.map(|mib| positive("memory-mib", mib)).transpose()?;
        let memory = memory(store.map(Number::as_mib));
        self.disk.apply(memory, &mut server)?;
        self.machine.apply(memory, &mut server)?;
        if self.disk.segment_mib.is_none() {
            server.segment_bytes =
                server.segment_bytes.max(descriptors::segment_bytes_min(&server, files_max));
        }
        let http = self.monitoring.apply(&mut server)?;
        server.listen_peers = self.replica.listen_peers;
        if let (Some(address), None, None) = (&server.listen_peers, &peer_address, &server.join) {
            return wrong(format!(
                "--listen-peers is {address}, but there is no other node: give --replica for every node, \
                 this one included, or --join"
            ));
        }
        server.node.advertise = self.replica.advertise.unwrap_or_default();
        let unfinished =
            self.machine.unfinished_mib.map(|mib| positive("unfinished-mib", mib)).transpose()?;
        server.unfinished_bytes_max = unfinished.map_or(memory.fit(UNFINISHED_BYTES_MAX), Number::as_buffer);
        server.shard = self.cluster.shard.map(|Number(shard)| shard);
        if let Some(shard) = server.shard
            && !(1..=SHARD_MAX).contains(&shard)
        {
            return wrong(format!("--shard is {shard}: use a number from 1 to {SHARD_MAX}"));
        }
        server.is_stand_in = self.cluster.stand_in;
        server.trusts_network = self.tls.trust_network;
        Ok(Plan {
            server,
            listen: self.replica.listen,
            peer_address,
            http,
            tls: self.tls,
            started_file: self.replica.started_file,
        })
    }

    /// Refuses quotes and line ends in names and addresses. Such characters get there only by mistake, for
    /// example from a shell script.
    fn check_texts(&self) -> Result<(), WrongSetting> {
        let ReplicaSettings { data, listen, listen_peers, join, advertise, .. } = &self.replica;
        let ClusterSettings { replica, cluster, .. } = &self.cluster;
        let addresses = [("--listen", Some(listen)), ("--listen-peers", listen_peers.as_ref())];
        let addresses = addresses.into_iter().chain([("--join", join.as_ref())]);
        let addresses = addresses.chain([("--advertise", advertise.as_ref())]);
        let addresses: Vec<_> = addresses.filter_map(|(flag, address)| Some((flag, address?))).collect();
        let texts = addresses.iter().copied().chain([("--cluster", cluster)]);
        let texts = texts.chain(replica.iter().map(|replica| ("--replica", replica)));
        let mut texts =
            texts.map(|(flag, text)| (flag, OsStr::new(text))).chain([("--data", data.as_os_str())]);
        if let Some(dirt) = texts.find_map(|(flag, text)| arguments::dirt(flag, text)) {
            return wrong(dirt);
        }
        addresses.into_iter().try_for_each(|(flag, address)| check_address(flag, address))
    }

    fn node(&self) -> Result<NodeId, WrongSetting> {
        match self.replica.id {
            Some(id) => node_id("--id", id.0),
            None if self.cluster.replica.is_empty() => node_id("--id", 1),
            None => wrong("--id is missing: say which of the nodes this one is"),
        }
    }
}

impl ClusterSettings {
    /// The address at which the other replicas reach each replica; `None` in a cluster of one.
    fn replicas(&self, node: NodeId) -> Result<BTreeMap<NodeId, Option<String>>, WrongSetting> {
        let mut replicas = BTreeMap::<NodeId, Option<String>>::new();
        for replica in &self.replica {
            let form = || WrongSetting(format!("--replica {replica} is not of the form ID=HOST:PORT"));
            let (id, address) = replica.split_once('=').ok_or_else(form)?;
            let address = address.trim();
            let id = node_id("--replica", id.trim().parse().map_err(|_| form())?)?;
            check_address("--replica", address)?;
            // Addresses are compared as text, without DNS, because the other nodes may not exist yet.
            let spelled = |address: &str| address.to_lowercase().replace("localhost:", "127.0.0.1:");
            let is_same = |taken: &Option<String>| taken.as_deref().map(spelled) == Some(spelled(address));
            if let Some((other, _)) = replicas.iter().find(|(_, taken)| is_same(taken)) {
                return wrong(format!(
                    "--replica gives nodes {other} and {id} the same address {address}: give each its own"
                ));
            }
            if replicas.insert(id, Some(address.to_owned())).is_some() {
                return wrong(format!(
                    "--replica is given twice for node {id}: give each node its own number"
                ));
            }
        }
        if replicas.is_empty() {
            replicas.insert(node, None);
        }
        if !replicas.contains_key(&node) {
            return wrong(format!("--id is {node}, but there is no --replica {node}=HOST:PORT: add it"));
        }
        Ok(replicas)
    }

    fn identity(&self, node: NodeId, nodes: NodeSet) -> Result<DirectorySettings, WrongSetting> {
        Ok(DirectorySettings {
            cluster: self.cluster_name()?,
            node,
            quorums: self.quorums(nodes)?,
            leadership: self.leadership(nodes)?,
            durability: match self.durability {
                DurabilityName::Os => Durability::Os,
                DurabilityName::Fsync => Durability::Fsync,
            },
        })
    }

    fn cluster_name(&self) -> Result<String, WrongSetting> {
        let (name, max) = (&self.cluster, limits::CLUSTER_NAME_BYTES_MAX);
        match name.is_empty() || name.len() > max {
            true => wrong(format!("--cluster has {} bytes: a name has 1 to {max}", name.len())),
            false => Ok(name.clone()),
        }
    }

    fn quorums(&self, nodes: NodeSet) -> Result<Quorums, WrongSetting> {
        let replicas = nodes.len() as u8;
        let quorum = match self.quorum {
            Some(quorum) => quorum.0,
            None if replicas == 1 => 1,
            None => {
                return wrong(format!(
                    "--quorum is missing: say how many of the {replicas} nodes must hold a write before it is \
                     acknowledged"
                ));
            }
        };
        if quorum > 1 && self.replica.is_empty() {
            return wrong(format!(
                "--quorum is {quorum}, but there is no other node: give --replica for every node, \
                 this one included"
            ));
        }
        Quorums::new(replicas, quorum).or_else(|error| wrong(format!("--quorum {quorum}: {error}")))
    }

    fn leadership(&self, nodes: NodeSet) -> Result<Leadership, WrongSetting> {
        let Some(leader) = self.leader else { return Ok(Leadership::Elected) };
        let leader = node_id("--leader", leader.0)?;
        if !nodes.contains(leader) {
            return wrong(format!(
                "--leader is {leader}, which is none of the nodes {nodes:?}: give one of them"
            ));
        }
        Ok(Leadership::Configured(leader))
    }
}

impl TimingSettings {
    fn apply(&self, server: &mut ServerSettings) -> Result<(), WrongSetting> {
        let Self { heartbeat_ms, election_timeout_ms, session_timeout_ms, .. } = *self;
        let (heartbeat, election_timeout) = (heartbeat_ms.as_ms(), election_timeout_ms.as_ms());
        if heartbeat.is_zero() || election_timeout < heartbeat * 3 {
            return wrong(format!(
                "--election-timeout-ms is {election_timeout_ms}, and --heartbeat-ms is {heartbeat_ms}: the timeout \
                 must be three heartbeats or more, and a heartbeat at least 1"
            ));
        }
        if session_timeout_ms.as_ms() < 16 * heartbeat {
            return wrong(format!(
                "--session-timeout-ms is {session_timeout_ms}, and --heartbeat-ms is {heartbeat_ms}: sessions are \
                 checked with heartbeats, so the session timeout must be at least 16 heartbeats"
            ));
        }
        server.node = NodeSettings {
            heartbeat,
            election_timeout,
            lease: self.lease(server.identity.leadership)?,
            session_timeout: session_timeout_ms.as_ms(),
            admits_replaced: self.admit_replaced,
            ..server.node.clone()
        };
        Ok(())
    }

    /// How long a leader may answer reads without asking the other replicas (its lease); `None` if the
    /// setting is not given. Zero turns leases off.
    fn lease(&self, leadership: Leadership) -> Result<Option<Duration>, WrongSetting> {
        let Self { lease_ms, heartbeat_ms, election_timeout_ms, .. } = *self;
        let Some(lease) = lease_ms.filter(|lease| lease.0 > 0) else {
            return Ok(lease_ms.map(Number::as_ms));
        };
        if let Leadership::Configured(leader) = leadership {
            return wrong(format!(
                "--lease-ms is {lease}, and --leader is {leader}: a configured leader answers reads without a lease, \
                 as no other node can lead; leave one out"
            ));
        }
        if lease.0 > election_timeout_ms.0 {
            return wrong(format!(
                "--lease-ms is {lease}, and --election-timeout-ms is {election_timeout_ms}: no other leader may be \
                 elected while a lease runs, so it must be no longer than the election timeout"
            ));
        }
        if lease.as_ms() < heartbeat_ms.as_ms() * 2 {
            return wrong(format!(
                "--lease-ms is {lease}, and --heartbeat-ms is {heartbeat_ms}: heartbeats renew the lease, so it must \
                 last at least two heartbeats"
            ));
        }
        Ok(Some(lease.as_ms()))
    }
}

impl DiskSettings {
    fn apply(&self, memory: MemoryBound, server: &mut ServerSettings) -> Result<(), WrongSetting> {
        let Self { disk_stall_ms: stall, disk_timeout_ms: timeout, segment_mib, .. } = *self;
        if stall.0 == 0 || timeout.0 < stall.0 {
            return wrong(format!(
                "--disk-stall-ms is {stall}, and --disk-timeout-ms is {timeout}: the stall time must be at least 1, \
                 and the timeout no shorter than the stall time"
            ));
        }
        // A backup holds a whole segment in memory.
        let segment_mib =
            segment_mib.unwrap_or(Number::mib(memory.fit(server.segment_bytes as usize) as u64));
        if !(1..=1024).contains(&segment_mib.0) {
            return wrong(format!("--segment-mib is {segment_mib}: give 1 to 1024"));
        }
        server.segment_bytes = segment_mib.as_mib();
        if let Some(interval) = self.checkpoint_mib {
            server.node.checkpoint_interval_bytes = positive("checkpoint-mib", interval)?.as_mib();
        }
        if let Some(limit) = self.checkpoint_mib_per_second {
            server.checkpoint_bytes_per_second = limit.as_mib();
            server.node.checkpoint_keeps_up = false;
        }
        server.node = NodeSettings {
            disk_stall: stall.as_ms(),
            disk_timeout: timeout.as_ms(),
            transfer_bytes_per_second: self.transfer_mib_per_second.as_mib(),
            log_retention_bytes: self
                .log_retention_mib
                .map_or(server.node.log_retention_bytes, Number::as_mib),
            ..server.node.clone()
        };
        Ok(())
    }
}

impl MachineSettings {
    fn apply(&self, memory: MemoryBound, server: &mut ServerSettings) -> Result<(), WrongSetting> {
        let busy_poll = Duration::from_micros(self.busy_poll_us.0.into());
        if busy_poll > server::BUSY_POLL_MAX {
            return wrong(format!(
                "--busy-poll-us is {}: give at most {}",
                self.busy_poll_us,
                server::BUSY_POLL_MAX.as_micros()
            ));
        }
        server.busy_poll = busy_poll;
        let node = &mut server.node;
        node.memory_bytes_max = memory.store;
        for bytes in [&mut node.uncommitted_bytes_max, &mut node.window_bytes_max, &mut node.tail_bytes_max] {
            *bytes = memory.fit(*bytes);
        }
        let history = memory.fit(node.watch_history_bytes).max(HISTORY_BYTES_MIN);
        node.watch_history_bytes = self.watch_history_mib.map_or(history, Number::as_buffer);
        Ok(())
    }
}

fn node_id(flag: &str, id: u8) -> Result<NodeId, WrongSetting> {
    NodeId::try_from(id).or_else(|error| wrong(format!("{flag} is {id}: {error}")))
}

fn positive(name: &str, value: Number) -> Result<Number, WrongSetting> {
    match value.0 {
        0 => wrong(format!("--{name} is 0: give at least 1")),
        _ => Ok(value),
    }
}

fn check_address(flag: &str, address: &str) -> Result<(), WrongSetting> {
    match address.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok() => Ok(()),
        _ => wrong(format!("{flag} has the address {address:?}, which is not of the form HOST:PORT")),
    }
}

/// Whether a `HOST:PORT` stands for all addresses of a machine.
fn is_unspecified(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

/// Whether `host` can stand before a port. An IPv6 address needs brackets, because its last group would
/// otherwise be read as the port.
fn is_host(host: &str) -> bool {
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    !host.is_empty() && (is_bracketed || !host.contains(':'))
}

#[cfg(test)]
mod tests;
