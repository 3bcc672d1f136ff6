//! A cluster inside a test, for the tests of applications. Needs the default feature `testing`.
//!
//! [`TestCluster`] starts real nodes, with sockets on 127.0.0.1 and files in a temporary directory. Each node
//! runs in a thread of the test's process. The application connects to them as to any cluster, and the test
//! kills, stops, pauses and restarts them. Dropping the cluster ends the threads and removes the directory.
//!
//! ```
//! use quorate_client::Client;
//! use quorate_server::testing::TestCluster;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = TestCluster::start(3, 2)?; // Three replicas; two must hold a write.
//! let client = Client::connect(cluster.addresses())?;
//! smol::block_on(client.set("greeting", "hello"))?;
//!
//! let killed = cluster.kill_leader()?;
//! assert_ne!(cluster.leader()?, killed); // Waits for the election.
//! smol::block_on(client.set("greeting", "hello again"))?;
//!
//! cluster.restart(killed)?;
//! cluster.wait_until_ready()?; // Has caught up.
//! let found = smol::block_on(client.get("greeting"))?.value;
//! assert_eq!(found.map(|found| found.value), Some(b"hello again".to_vec()));
//! # Ok(())
//! # }
//! ```
//!
//! In a package's manifest, with the client as an ordinary dependency and your clone in `../quorate`:
//!
//! ```toml
//! [dev-dependencies]
//! quorate-server = { path = "../quorate/server", features = ["testing"] }
//! ```
//!
//! # How a node ends
//!
//! | call | is like | what the node still does |
//! |---|---|---|
//! | [`kill`](TestCluster::kill) | `kill -9` | nothing: its loop ends between two events, its connections close, its disk is taken away from its threads, all that it had not written is lost |
//! | [`stop`](TestCluster::stop) | `kill` | transfers leadership, answers what it has appended, syncs |
//! | [`pause`](TestCluster::pause) | `kill -STOP` | its loop stands still; connections stay open, and new ones are accepted by the system and not answered |
//!
//! A kill is not a power cut: data that was written stays in the system's cache, synced or not, as for any
//! killed process. A pause does not delay writes that the loop had already handed to the log's thread.
//!
//! # More nodes
//!
//! [`join`](TestCluster::join) starts one more node, as `quorate-server --join` does. The node becomes a
//! member when a client tells the cluster its [`peer_address`](TestCluster::peer_address).
//!
//! # Shards
//!
//! [`start_shards`](TestClusterBuilder::start_shards) starts a sharded cluster, as one [`TestCluster`] for each shard.
//!
//! # Invariants
//!
//! - A node keeps its addresses as long as the cluster exists, and the system gives them to no other process.
//! - Every wait has a deadline, [`TestClusterBuilder::patience`]. After the deadline the call fails, and its
//!   error says what has not happened, and why.
//! - If a node has ended by itself, every call that involves it fails with the node's error.
//!
//! # Omissions
//!
//! Slow networks and lost connections are not simulated. The nodes share the process's memory,
//! file descriptors and log subscriber with the test. Times measured here therefore say nothing about a real
//! cluster.

mod node;
mod shards;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_protocol::request::{Consistency, Token};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Durability, Leadership, NodeId, NodeSet, QuorumError, Quorums};
use tempfile::TempDir;
use thiserror::Error;

use self::node::{TestNode, free_port, load_tls};
use crate::node::NodeSettings;
use crate::serve::net::port::Port;
use crate::serve::server::{ServerError, ServerSettings, TlsError, probe};
use crate::serve::settings::descriptors;
use crate::storage::directory::{BootId, DirectorySettings};

/// The default time limit for each call on a test cluster.
const DEFAULT_PATIENCE: Duration = Duration::from_secs(10);

/// Pause between two checks of a condition.
const POLL_PAUSE: Duration = Duration::from_millis(2);

/// Size of a node's log segments. A node fills them with zeros before their use, so it starts fast if they
/// are small.
const SEGMENT_BYTES: u64 = 1 << 20;

/// A cluster of three takes about 60 files, and tests run in parallel. Every version of macOS allows this limit.
const OPEN_FILES: u64 = 10_240;

/// Why a call on a test cluster has failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TestError {
    /// The number of replicas and the quorum do not fit together.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    /// The temporary directory for the nodes' data cannot be created.
    #[error("cannot create a temporary directory: {0}; give TMPDIR or `inside` a writable directory")]
    Directory(io::Error),
    /// The node cannot listen at its addresses.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The certificates of a node are missing or wrong.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A node's thread cannot be started.
    #[error(
        "a thread for node {node} cannot be started: {source}; raise the limit of threads ('ulimit -u'), or run \
         fewer programs"
    )]
    Thread {
        /// The node.
        node: NodeId,
        /// The system's error.
        source: io::Error,
    },
    /// The cluster has a node with this number already.
    #[error("there is a node {0} already: give the new node another number")]
    Exists(NodeId),
    /// The cluster has no such node.
    #[error("there is no node {node}: this cluster has the nodes {nodes:?}")]
    UnknownNode {
        /// The requested node.
        node: NodeId,
        /// All nodes of the cluster.
        nodes: NodeSet,
    },
    /// The node was killed or stopped, and not restarted since.
    #[error("node {0} does not run: restart it first")]
    NotRunning(NodeId),
    /// The node has ended although the test did not ask for it.
    #[error("node {node} has ended by itself: {reason}")]
    Ended {
        /// The node.
        node: NodeId,
        /// The node's error.
        reason: String,
    },
    /// The node's thread has not reacted in time, and is left running.
    #[error("node {0} did not stop or pause in time: check its disk")]
    Hung(NodeId),
    /// A condition was not met within the time limit, [`TestClusterBuilder::patience`].
    #[error("after {} s {what}: {reasons}", .patience.as_secs_f32())]
    Deadline {
        /// What was still wrong at the deadline, such as "no node leads".
        what: &'static str,
        /// How long the call has waited.
        patience: Duration,
        /// Why the condition was not met, according to the last answer of each node.
        reasons: String,
    },
}

/// Sets up a [`TestCluster`].
///
/// ```
/// use std::time::Duration;
///
/// use quorate_protocol::Durability;
/// use quorate_server::testing::TestCluster;
///
/// # fn main() -> Result<(), quorate_server::testing::TestError> {
/// let cluster = TestCluster::builder(1, 1) // A single node.
///     .name("orders")
///     .durability(Durability::Os)
///     .settings(|node| node.election_timeout = Duration::from_millis(200))
///     .start()?;
/// assert_eq!(cluster.addresses().len(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct TestClusterBuilder {
    replicas: u8,
    quorum: u8,
    name: String,
    durability: Durability,
    node: NodeSettings,
    shard: Option<ShardId>,
    tls: Option<PathBuf>,
    /// Where the cluster creates its temporary directory.
    parent: PathBuf,
    patience: Duration,
}

impl TestClusterBuilder {
    /// The cluster's name, of 1 to 128 bytes; `test` unless set.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// The durability of the nodes; [`Durability::Fsync`] by default, as in production. [`Durability::Os`] is
    /// faster, and as safe in a test, because a test causes no power cut.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = durability;
        self
    }

    /// Changes the settings of all nodes, such as timeouts, leases and limits. The cluster itself sets
    /// `nodes`, `replica_addresses`, `advertise` and `election_seed`. The values must keep the same limits as
    /// the options of `quorate-server`, but are not checked here. Above all, the election timeout must be at
    /// least three heartbeat intervals.
    pub fn settings(mut self, change: impl FnOnce(&mut NodeSettings)) -> Self {
        change(&mut self.node);
        self
    }

    /// Encrypts all connections. The directory has the files of each node, in `node-1` and so on, as
    /// `quorate-server certificates issue` makes them for a cluster of this [name](Self::name). The nodes
    /// notice new files at once.
    pub fn tls(mut self, directory: impl Into<PathBuf>) -> Self {
        let directory = directory.into();
        self.tls = Some(std::path::absolute(&directory).unwrap_or(directory));
        self
    }

    /// Creates the temporary directory for the nodes' data inside `parent`, which must exist. The default is
    /// the system's temporary directory, which may be in memory.
    pub fn inside(mut self, parent: impl Into<PathBuf>) -> Self {
        self.parent = parent.into();
        self
    }

    /// How long a call may take before it fails; 10 s by default.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Starts all nodes, and waits until they are [ready](TestCluster::wait_until_ready). Raises the process's limit
    /// of open files to 10,240, if it is lower.
    ///
    /// # Errors
    ///
    /// - [`TestError::Quorum`] if the quorum is impossible with this number of replicas.
    /// - [`TestError::Tls`] if the certificates of a node are missing or wrong.
    /// - [`TestError::Directory`], [`TestError::Server`] or [`TestError::Thread`] if the operating system
    ///   refuses a directory, a port or a thread.
    /// - [`TestError::Ended`] if a node refuses its settings.
    /// - [`TestError::Deadline`] if the cluster is not ready in time.
    pub fn start(self) -> Result<TestCluster, TestError> {
        self.start_with(|_| {})
    }

    /// Like [`start`](Self::start), but calls `change` with the complete settings of each node first, for
    /// example to give one node a [slow disk](crate::storage::disk::DelayedDisk). `identity.node` tells the nodes
    /// apart. Do not change it, or any address. A node keeps its settings when it restarts. A node that
    /// [joins](TestCluster::join) copies those of the first running node, and shares its `disk`. A `data`
    /// outside the cluster's [directory](TestCluster::directory) is not removed with it.
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start).
    pub fn start_with(self, change: impl FnMut(&mut ServerSettings)) -> Result<TestCluster, TestError> {
        let quorums = Quorums::new(self.replicas, self.quorum)?;
        descriptors::raise_limit_to(OPEN_FILES);
        let directory =
            TempDir::with_prefix_in("quorate-test-", &self.parent).map_err(TestError::Directory)?;
        let nodes = self.nodes(quorums, directory.path(), change)?;
        let mut cluster = TestCluster { nodes, tls: self.tls, patience: self.patience, directory };
        cluster.nodes.values_mut().try_for_each(TestNode::start)?;
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    /// Creates all nodes with their ports, so that each node knows the addresses of the others before any of
    /// them starts.
    fn nodes(
        &self,
        quorums: Quorums,
        directory: &Path,
        mut change: impl FnMut(&mut ServerSettings),
    ) -> Result<BTreeMap<NodeId, TestNode>, TestError> {
        let ids = (1..=quorums.replicas()).map(|id| NodeId::try_from(id).expect("there are at most 15"));
        let peers: BTreeMap<NodeId, Port> =
            ids.clone().map(|node| Ok((node, free_port()?))).collect::<Result<_, ServerError>>()?;
        let addresses: BTreeMap<NodeId, String> =
            peers.iter().map(|(node, port)| (*node, port.address.to_string())).collect();
        peers
            .into_iter()
            .map(|(node, port)| {
                let mut settings = self.server(node, quorums, ids.clone().collect(), directory);
                settings.node.replica_addresses = addresses.clone();
                settings.peers = addresses.clone();
                settings.peers.remove(&node);
                settings.tls = load_tls(self.tls.as_deref(), node)?;
                change(&mut settings);
                Ok((node, TestNode::new(settings, free_port()?, port)))
            })
            .collect()
    }

    fn server(&self, node: NodeId, quorums: Quorums, nodes: NodeSet, directory: &Path) -> ServerSettings {
        let identity = DirectorySettings {
            cluster: self.name.clone(),
            node,
            quorums,
            leadership: Leadership::Elected,
            durability: self.durability,
        };
        let mut settings = ServerSettings::new(identity, nodes, directory.join(format!("node-{node}")));
        settings.node = NodeSettings { nodes, ..self.node.clone() };
        settings.shard = self.shard;
        settings.trusts_network = true;
        // The cluster outlasts no restart of the machine, and macOS has no boot id.
        settings.boot = settings.boot.or(BootId::new(1));
        settings.segment_bytes = SEGMENT_BYTES;
        settings.busy_poll = Duration::ZERO; // Tests share their cores, so no node may poll.
        settings
    }
}

/// The nodes of a cluster, in threads of this process. See the [module](self) for an example.
///
/// Dropping the cluster kills all nodes, waits for their threads, and removes their directories.
#[must_use = "dropping the cluster ends its nodes"]
pub struct TestCluster {
    nodes: BTreeMap<NodeId, TestNode>,
    /// The directory with the certificates of all nodes.
    tls: Option<PathBuf>,
    patience: Duration,
    directory: TempDir,
}

impl TestCluster {
    /// Starts a cluster of `replicas` nodes (m), where `quorum` nodes (n), the leader included, must hold a
    /// write. Waits until it accepts writes. `start(1, 1)` is a single node.
    ///
    /// # Errors
    ///
    /// See [`TestClusterBuilder::start`].
    pub fn start(replicas: u8, quorum: u8) -> Result<Self, TestError> {
        Self::builder(replicas, quorum).start()
    }

    /// Creates a builder, for a cluster with other settings than the defaults.
    pub fn builder(replicas: u8, quorum: u8) -> TestClusterBuilder {
        TestClusterBuilder {
            replicas,
            quorum,
            name: "test".into(),
            durability: Durability::Fsync,
            node: NodeSettings::new(NodeSet::default()),
            shard: None,
            tls: None,
            parent: tempfile::env::temp_dir(),
            patience: DEFAULT_PATIENCE,
        }
    }

    /// The addresses at which clients reach the nodes, `127.0.0.1:PORT` each, in the order of
    /// [`nodes`](Self::nodes). Includes nodes that do not run.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.clients.address.to_string()).collect()
    }

    /// The address at which clients reach one node.
    ///
    /// # Errors
    ///
    /// [`TestError::UnknownNode`].
    pub fn address(&self, node: NodeId) -> Result<String, TestError> {
        Ok(self.node(node)?.clients.address.to_string())
    }

    /// The address at which the other nodes reach one node, `127.0.0.1:PORT`. A change of the members needs
    /// it.
    ///
    /// # Errors
    ///
    /// [`TestError::UnknownNode`].
    pub fn peer_address(&self, node: NodeId) -> Result<String, TestError> {
        Ok(self.node(node)?.peers.address.to_string())
    }

    /// All nodes: from 1 to m, and those that have [joined](Self::join).
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.keys().copied()
    }

    /// The directory that holds the nodes' data directories, `node-1` and so on.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Waits for a leader, and returns its number. A node counts as the leader once it has committed an entry
    /// in its term and enough other nodes confirm that they follow it.
    ///
    /// # Errors
    ///
    /// [`TestError::Deadline`] if there is no leader, for example because too few nodes run;
    /// [`TestError::Ended`].
    pub fn leader(&self) -> Result<NodeId, TestError> {
        self.wait("no node leads", || self.find_leader().map(|(leader, _)| leader))
    }

    /// Waits until all running nodes follow one leader, and have applied all entries that were committed when
    /// the leader was asked. Paused nodes are ignored.
    ///
    /// # Errors
    ///
    /// [`TestError::Deadline`], [`TestError::Ended`].
    pub fn wait_until_ready(&self) -> Result<(), TestError> {
        self.wait("not all nodes have applied the leader's committed entries", || {
            let (_, token) = self.find_leader()?;
            self.going().try_for_each(|node| ask(node, Consistency::Session(token)).map(|_| ()))
        })
    }

    /// Starts a new node, which joins this cluster: it takes its settings from a node that runs. Returns at
    /// once.
    ///
    /// The new node is no member yet. A client makes it one with two requests of the protocol: `Configure`
    /// with `SetAddress` and the node's [`peer_address`](Self::peer_address), and then `Configure` with
    /// `Promote`. [`wait_until_ready`](Self::wait_until_ready) fails before the first of them.
    ///
    /// # Errors
    ///
    /// [`TestError::Exists`], [`TestError::Tls`], [`TestError::Server`], [`TestError::Thread`].
    pub fn join(&mut self, node: NodeId) -> Result<(), TestError> {
        if self.nodes.contains_key(&node) {
            return Err(TestError::Exists(node));
        }
        let any = self.going().next().or_else(|| self.nodes.values().next()).expect("a cluster has a node");
        let tls = load_tls(self.tls.as_deref(), node)?;
        let settings = any.settings_of_new(node, tls, self.directory());
        let mut joining = TestNode::new(settings, free_port()?, free_port()?);
        joining.start()?;
        self.nodes.insert(node, joining);
        Ok(())
    }

    /// Waits for a leader, ends it at once as [`kill`](Self::kill) does, and returns its number.
    ///
    /// # Errors
    ///
    /// Those of [`leader`](Self::leader) and [`kill`](Self::kill).
    pub fn kill_leader(&mut self) -> Result<NodeId, TestError> {
        let leader = self.leader()?;
        self.kill(leader)?;
        Ok(leader)
    }

    /// Ends a node at once, as if its process was killed: see [above](self#how-a-node-ends). When this
    /// returns, the node's ports are closed and its files are no longer in use. A paused node can be killed,
    /// too.
    ///
    /// # Errors
    ///
    /// [`TestError::UnknownNode`], [`TestError::NotRunning`]; [`TestError::Ended`] if the node had already
    /// ended by itself; [`TestError::Hung`].
    pub fn kill(&mut self, node: NodeId) -> Result<(), TestError> {
        let deadline = self.deadline();
        self.node_mut(node)?.kill(deadline)
    }

    /// Stops a node as SIGTERM does, and waits until it has ended. A leader transfers its leadership first. A
    /// paused node is resumed first.
    ///
    /// # Errors
    ///
    /// Those of [`kill`](Self::kill).
    pub fn stop(&mut self, node: NodeId) -> Result<(), TestError> {
        let deadline = self.deadline();
        self.node_mut(node)?.stop(deadline)
    }

    /// Starts a node again, with the same directory and addresses. A running node is killed first. The node
    /// recovers and catches up by itself: [`wait_until_ready`](Self::wait_until_ready) waits for that.
    ///
    /// # Errors
    ///
    /// The errors of [`kill`](Self::kill) except [`TestError::NotRunning`], and also [`TestError::Server`]
    /// and [`TestError::Thread`].
    pub fn restart(&mut self, node: NodeId) -> Result<(), TestError> {
        let deadline = self.deadline();
        let node = self.node_mut(node)?;
        if node.is_running() {
            node.kill(deadline)?;
        }
        node.start()
    }

    /// Pauses a node until it is [resumed](Self::resume), like a stopped process or a frozen machine. Returns
    /// when the node has paused. Does nothing if it was paused before.
    ///
    /// # Errors
    ///
    /// Those of [`kill`](Self::kill).
    pub fn pause(&mut self, node: NodeId) -> Result<(), TestError> {
        let deadline = self.deadline();
        self.node_mut(node)?.pause(deadline)
    }

    /// Resumes a paused node. Does nothing if it is not paused.
    ///
    /// # Errors
    ///
    /// [`TestError::UnknownNode`], [`TestError::NotRunning`].
    pub fn resume(&mut self, node: NodeId) -> Result<(), TestError> {
        self.node_mut(node)?.resume()
    }

    fn node(&self, node: NodeId) -> Result<&TestNode, TestError> {
        self.nodes.get(&node).ok_or_else(|| self.unknown(node))
    }

    fn node_mut(&mut self, node: NodeId) -> Result<&mut TestNode, TestError> {
        let unknown = self.unknown(node);
        self.nodes.get_mut(&node).ok_or(unknown)
    }

    fn unknown(&self, node: NodeId) -> TestError {
        TestError::UnknownNode { node, nodes: self.nodes().collect() }
    }

    fn going(&self) -> impl Iterator<Item = &TestNode> {
        self.nodes.values().filter(|node| node.is_going())
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.patience
    }

    /// Finds the leader: the node that answers a linearizable read. Also returns the log position (`Token`)
    /// at which the read was answered. The error says why no node has answered.
    fn find_leader(&self) -> Result<(NodeId, Token), String> {
        let mut reasons = Vec::new();
        for node in self.going() {
            match ask(node, Consistency::Linearizable) {
                Ok(token) => return Ok((node.id(), token)),
                Err(reason) => reasons.push(reason),
            }
        }
        match reasons.is_empty() {
            true => Err("no node runs: restart or resume a node".into()),
            false => Err(reasons.join("; ")),
        }
    }

    /// Repeats `attempt` until it succeeds. Fails if a node has ended by itself, or if the deadline has
    /// passed.
    fn wait<T>(&self, what: &'static str, attempt: impl Fn() -> Result<T, String>) -> Result<T, TestError> {
        let deadline = self.deadline();
        loop {
            self.nodes.values().try_for_each(TestNode::check)?;
            match attempt() {
                Ok(done) => return Ok(done),
                Err(reasons) if Instant::now() >= deadline => {
                    return Err(TestError::Deadline { what, patience: self.patience, reasons });
                }
                Err(_) => std::thread::sleep(POLL_PAUSE),
            }
        }
    }
}

fn ask(node: &TestNode, consistency: Consistency) -> Result<Token, String> {
    let answer = smol::block_on(probe::read(node.clients.address, node.tls(), consistency));
    answer.map_err(|reason| format!("node {}: {reason}", node.id()))
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cluster = f.debug_struct("TestCluster");
        cluster.field("addresses", &self.addresses()).field("directory", &self.directory());
        cluster.finish_non_exhaustive()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // All nodes are killed first, so that they end in parallel.
        self.nodes.values_mut().for_each(TestNode::begin_kill);
        let deadline = self.deadline();
        for node in self.nodes.values_mut().filter(|node| node.is_running()) {
            if let Err(error) = node.kill(deadline) {
                tracing::warn!("a node of the test cluster did not end cleanly: {error}");
            }
        }
    }
}
