//! The settings of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::{NodeId, NodeSet};

/// The settings of a node, apart from its identity.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeSettings {
    /// All replicas of the cluster, including this node.
    pub nodes: NodeSet,
    /// The `HOST:PORT` at which the other replicas connect to each replica that formed the cluster, including
    /// this one. A change of the members writes these addresses to the log.
    pub replica_addresses: BTreeMap<NodeId, String>,
    /// The `HOST:PORT` at which clients reach this node. If it is empty, the server takes the address at which it listens.
    pub advertise: String,
    /// The longest time between two messages from a leader to a follower.
    pub heartbeat: Duration,
    /// A follower that hears no leader for this time may become a candidate. The exact time is random, up to
    /// twice as long. A leader counts a follower as unreachable if it has not answered for this time.
    pub election_timeout: Duration,
    /// Seed of the random part of the election timeouts.
    pub election_seed: u64,
    /// The lease of a leader: a replica that has heard the leader votes for no other node during this time
    /// (R22). It must be the same on all replicas. If it is `None` or zero, each linearizable read waits for
    /// a round of heartbeats. If it is `None`, a replica that [joins](crate::serve::server::ServerSettings::join) a
    /// cluster takes the cluster's lease.
    pub lease: Option<Duration>,
    /// The limit in bytes for entries that are not committed, not applied, or not durable on the leader's own
    /// disk. Above it, the leader refuses writes.
    pub uncommitted_bytes_max: usize,
    /// The limit of bytes that are sent to one follower but not acknowledged yet. The leader sends more after
    /// an acknowledgement.
    pub window_bytes_max: usize,
    /// Bytes of applied entries that a leader keeps in memory for its followers.
    pub tail_bytes_max: usize,
    /// The bytes of entries between two checkpoints, or the store's size if that is more. Four times as many bytes in the
    /// log's files count, too. With 0, the default, the node keeps its files within the disk space that the manual plans.
    pub checkpoint_interval_bytes: u64,
    /// Whether a checkpoint exceeds its usual rate, up to twice the rate at which the log grows. Otherwise many
    /// writes make the node skip checkpoints: its log then grows, and its starts are slow.
    pub checkpoint_keeps_up: bool,
    /// Bytes of log kept for followers that still need it, beyond what the newest two checkpoints need. The default is
    /// [`LOG_RETENTION_AUTOMATIC`](Self::LOG_RETENTION_AUTOMATIC).
    pub log_retention_bytes: u64,
    /// The limit in bytes per second for sending a checkpoint to a follower; 0 for no limit.
    pub transfer_bytes_per_second: u64,
    /// The memory limit of the store in bytes, as the store estimates its own size. Above it, writes other
    /// than deletes are refused.
    pub memory_bytes_max: u64,
    /// The bytes of memory for the history of changes, from which clients that watch keys are served. With 0,
    /// no client can watch keys. This memory comes on top of `memory_bytes_max`.
    pub watch_history_bytes: usize,
    /// Whether a replica with a replaced data directory becomes a voting member again as soon as it has
    /// caught up. Otherwise an operator has to request that (R27).
    pub admits_replaced: bool,
    /// A client's session ends when it was not used for this time (R25), or later if the leader changes. The
    /// time must be at least 16 heartbeats. Only the leader's value counts.
    pub session_timeout: Duration,
    /// Limit of unanswered requests per connection.
    pub in_flight_max: u32,
    /// If the log has not answered for this time, the node refuses writes.
    pub disk_stall: Duration,
    /// If the log has not answered for this time, the node stops.
    pub disk_timeout: Duration,
    /// Requests that take at least this time are logged, with the steps that took the time. If it is zero,
    /// none are logged.
    pub slow_call: Duration,
    /// Problems with this node's machine, one per line, for example a file system that may lose synced data.
    /// The server finds them when it starts. The node works all the same, and tells clients that ask.
    pub warnings: String,
}

impl NodeSettings {
    /// Keeps up to 4 GiB of log for followers that are catching up, but only while a checkpoint would not be much
    /// cheaper to send. The extra byte tells this value from a setting of 4 GiB.
    pub const LOG_RETENTION_AUTOMATIC: u64 = (4 << 30) + 1;

    /// Settings with every value at its default, without a memory limit or an address for clients.
    pub fn new(nodes: NodeSet) -> Self {
        Self {
            nodes,
            replica_addresses: BTreeMap::new(),
            advertise: String::new(),
            heartbeat: Duration::from_millis(50),
            election_timeout: Duration::from_millis(300),
            election_seed: 0,
            lease: None,
            uncommitted_bytes_max: 64 << 20,
            window_bytes_max: 8 << 20,
            tail_bytes_max: 16 << 20,
            checkpoint_interval_bytes: 0,
            checkpoint_keeps_up: true,
            log_retention_bytes: Self::LOG_RETENTION_AUTOMATIC,
            transfer_bytes_per_second: 64 << 20,
            memory_bytes_max: u64::MAX,
            watch_history_bytes: 16 << 20,
            admits_replaced: false,
            session_timeout: Duration::from_secs(600),
            in_flight_max: 16 << 10,
            disk_stall: Duration::from_secs(2),
            disk_timeout: Duration::from_secs(30),
            // This is half of the time that clients wait for an answer by default. Requests to a healthy
            // cluster take less, even while it replaces a dead leader.
            slow_call: Duration::from_secs(1),
            warnings: String::new(),
        }
    }
}
