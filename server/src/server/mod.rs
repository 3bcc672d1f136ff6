//! A whole replica: starts a node from its settings, runs it, and stops it.
//!
//! - `callers`: finds a member for a new replica whose `--join` address no longer works.
//! - `joining`: a new replica takes its settings from the cluster that it joins.
//! - `members`: who the members are when a replica starts.
//! - `listeners`: the sockets for clients and for the other replicas.
//! - `network`: where a replica may listen.
//! - `probe`: a small client, for the questions that the server has to other nodes.
//! - `shards`: makes clusters on this machine the shards of one.

mod callers;
mod joining;
mod listeners;
pub(crate) mod members;
mod network;
pub(crate) mod probe;
pub(crate) mod shards;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use async_net::{TcpListener, TcpStream};
use futures_lite::future::{self, BoxedLocal};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Durability, Index, NodeId, NodeSet};
use smol::{LocalExecutor, Task};
use thiserror::Error;

use crate::checkpoint;
use crate::directory::{self, BootId, ContactFile, DirectorySettings, LockLocation};
use crate::disk::{self, Disk, RealDisk};
use crate::event_loop::dial::{OwnAddresses, PeerDialer};
use crate::event_loop::{
    self, DirectoryWriter, EventLoop, Inbox, Pulse, StopRequest, clients, links, peers, unauthenticated,
};
use crate::http::{HttpThread, Inquiries};
use crate::log::{LogSettings, LogThread, LogThreadSettings, SEGMENT_BYTES};
use crate::machine;
use crate::net::UNFINISHED_BYTES_MAX;
use crate::net::address::joined;
use crate::net::reactor::Reactor;
use crate::net::stream::{Stream, StreamError};
use crate::net::tls;
use crate::node::{self, Event, Node, NodeError, NodeSettings, Opened, Protection, RecoveryError};
use crate::thread_group::{self, ThreadGroup};

pub use crate::net::address::Resolver;
pub use crate::net::tls::TlsSettings;
pub use listeners::Listeners;
pub(crate) use listeners::check_is_local;
pub use quorate_tls::TlsError;

/// The pause after a failed attempt to accept a connection. The cause is usually a lack of file descriptors
/// or memory, so the next attempt would fail at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Longest useful time to poll before sleeping: the event loop wakes up at this interval in any case.
pub const BUSY_POLL_MAX: Duration = event_loop::TICK;

/// How long the event loop polls by default before it sleeps. This is longer than a fast disk takes to sync
/// the log.
const BUSY_POLL: Duration = Duration::from_micros(150);

/// How long a replica that is told to stop continues its recovery before it gives up. The next start repeats
/// the recovery. With durability `os`, giving up would do harm, so the replica then waits longer: see
/// [`recovery_timeout`].
const RECOVERY_PATIENCE: Duration = Duration::from_secs(1);

/// While the cluster forms, a replica checks at this interval which replicas are missing.
const FORMING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// While the cluster forms, a restored replica checks at this interval whether it must raise its origin.
const ORIGIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a replica checks that its data directory still exists, and the number of consecutive
/// checks that must fail before it stops. A single failure is allowed: an operator may move the directory and
/// put a link in its place.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DIRECTORY_MISSES_MAX: u32 = 2;

/// The settings of a replica. Create them with [`new`](Self::new), and then change the fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerSettings {
    /// The identity that the data directory must have, or gets if it is new.
    pub identity: DirectorySettings,
    /// If this replica joins a running cluster: the `HOST:PORT` at which clients reach any member of that
    /// cluster. If the data directory is new, the replica then waits for an answer at this address, and takes
    /// the cluster's settings from it. Later it takes them from the directory. In both cases, the replica
    /// uses only the node number of [`identity`](Self::identity).
    pub join: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// The identifier of the machine's current boot; `None` if the system does not provide one.
    pub boot: Option<BootId>,
    /// The file system that holds the data directory.
    pub disk: Arc<dyn Disk>,
    /// The `HOST:PORT` of each other replica. An address in [`NodeSettings::replica_addresses`] or in the log
    /// takes precedence. While no leader is known, the replica tries the addresses in `peers`, too.
    pub peers: BTreeMap<NodeId, String>,
    /// The `HOST:PORT` at which this replica listens for the other replicas, if it differs from the address
    /// to which they connect: see [`listen`](Self::listen).
    pub listen_peers: Option<String>,
    /// Resolves host names to addresses.
    pub resolver: Resolver,
    /// The certificates for connections with TLS. `None`: nothing is encrypted.
    pub tls: Option<TlsSettings>,
    /// Whether every program that reaches the replica may use it. Otherwise it listens beyond loopback only
    /// if it demands TLS, and without users it serves only loopback and clients with a certificate.
    pub trusts_network: bool,
    /// The number of the shard that this replica's cluster is, or is to become. With any other than 1, the
    /// replica serves no key until its cluster was added as that shard. `None`: 1, or the number that the
    /// replica has learnt when it [joined](Self::join).
    pub shard: Option<ShardId>,
    /// Whether the replica serves no key until its cluster was added, even as shard 1, because its empty
    /// cluster is to replace a lost shard. `None`: only if the replica has learnt so when it joined.
    pub is_stand_in: Option<bool>,
    /// Settings of replication.
    pub node: NodeSettings,
    /// Bytes of one log segment, at most 1 GiB: a larger value is lowered to
    /// [`SEGMENT_BYTES_MAX`](crate::log::SEGMENT_BYTES_MAX).
    pub segment_bytes: u64,
    /// The rate at which a checkpoint is written, in bytes per second; 0 for no limit. Any other value than the
    /// default is a fixed limit. The default is exceeded to
    /// [keep up with the log](NodeSettings::checkpoint_keeps_up).
    pub checkpoint_bytes_per_second: u64,
    /// Limit of simultaneous client connections. Connections of replicas do not count.
    pub connections_max: usize,
    /// Limit of the memory for all requests that have arrived only in part. Above it, the connections that
    /// have been silent longest are closed. One request always has room.
    pub unfinished_bytes_max: usize,
    /// How long the replica polls for events before it sleeps. Zero: it does not poll, which is the default
    /// where a control group allows less than two processors.
    pub busy_poll: Duration,
    /// Called when the replica has recovered its data and takes connections, whether or not the cluster has
    /// formed. A replica that [joins](Self::join) a cluster for the first time also calls this before it
    /// waits for an answer.
    pub started: fn(),
}

impl ServerSettings {
    /// Settings with every value at its default, and without the address of any other replica.
    pub fn new(identity: DirectorySettings, nodes: NodeSet, data: PathBuf) -> Self {
        Self {
            identity,
            join: None,
            data,
            boot: BootId::of_this_machine(),
            disk: Arc::new(RealDisk),
            peers: BTreeMap::new(),
            listen_peers: None,
            resolver: Resolver::default(),
            tls: None,
            trusts_network: false,
            shard: None,
            is_stand_in: None,
            node: NodeSettings::new(nodes),
            segment_bytes: SEGMENT_BYTES,
            checkpoint_bytes_per_second: checkpoint::DEFAULT_BYTES_PER_SECOND,
            connections_max: 4096,
            unfinished_bytes_max: UNFINISHED_BYTES_MAX,
            // If a control group limits the processor, polling would take the time that the other threads
            // need.
            busy_poll: if machine::is_processor_limited() { Duration::ZERO } else { BUSY_POLL },
            started: || {},
        }
    }

    /// Listens for clients at `clients`, and for the other replicas at `own`, the address at which they
    /// connect to this replica. Both are `HOST:PORT`. If `own` does not belong to this machine, for example
    /// behind address translation or a container's published port, set [`listen_peers`](Self::listen_peers):
    /// the replica then listens there instead.
    ///
    /// If the settings have neither another replica nor a cluster to [join](Self::join), this cluster of one
    /// can still grow later. So the replica listens for others, too, but it also starts if it cannot.
    ///
    /// # Errors
    ///
    /// [`ServerError::Listen`] if an address is taken, or does not belong to this machine.
    pub fn listen(&self, clients: &str, own: Option<&str>) -> Result<Listeners, ServerError> {
        let peers = self.listen_peers.as_deref().or(own);
        match self.is_alone() {
            true => Listeners::bind_alone(clients, peers, &self.resolver),
            false => Listeners::bind(clients, peers, &self.resolver),
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.node.nodes.len() == 1 && self.join.is_none()
    }

    pub(super) fn protection(&self) -> Protection {
        Protection::of(self.tls.as_ref(), self.trusts_network)
    }

    /// Fails if the replica would be open to other machines at these sockets.
    pub(crate) fn check_network(&self, listeners: &Listeners) -> Result<(), ServerError> {
        let unknown = |error| ServerError::Listen { address: "the node's ports".into(), error };
        self.protection().check(&listeners.addresses().map_err(unknown)?)
    }

    /// Advertises the address at which the replica listens for clients, unless the settings have another one.
    pub(crate) fn complete_advertise(&mut self, listeners: &Listeners) -> Result<(), ServerError> {
        if !self.node.advertise.is_empty() {
            return Ok(());
        }
        let unknown = |error| ServerError::Listen { address: "the port for clients".into(), error };
        let clients = listeners.client_address().map_err(unknown)?;
        if clients.ip().is_unspecified() {
            if !self.is_alone() {
                return Err(ServerError::Advertise(clients));
            }
            if listeners.has_peers() {
                tracing::warn!(
                    "{clients} stands for all addresses of this machine, so other nodes could not tell \
                     clients where to find this one. Before you add a node, restart this one with \
                     --advertise HOST:PORT, the address at which clients reach it"
                );
            }
        }
        self.node.advertise = clients.to_string();
        Ok(())
    }
}

/// Why a replica could not start, or had to stop.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The address is taken or does not belong to this machine, or its host name cannot be resolved.
    #[error("cannot listen on {address}: {error}{advice}", advice = listeners::advice(.error))]
    Listen {
        /// `HOST:PORT`.
        address: String,
        /// The system's error.
        error: io::Error,
    },
    /// This replica has no address that other replicas could tell clients.
    #[error(
        "clients cannot connect to {0}: add --advertise with the HOST:PORT at which they reach this node"
    )]
    Advertise(SocketAddr),
    /// The replica would listen beyond loopback, but neither demands TLS nor trusts its network.
    #[error("this node would be open to other machines, as it takes connections without TLS at {0}:\n{advice}", advice = network::ADVICE)]
    Open(SocketAddr),
    /// The replica is one of several in a cluster with users, but neither demands TLS nor trusts its network.
    #[error(
        "the cluster has users, but without TLS any program could pose as a node and read all keys:\n{}",
        network::ADVICE
    )]
    UsersWithoutTls,
    /// The data directory cannot be used.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The node had to stop.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The system does not report which sockets are ready.
    #[error(
        "cannot wait for network connections: {0}; check the limits of this process, such as that of open \
         files"
    )]
    Reactor(io::Error),
    /// The system has no random numbers, from which a new data directory gets its identity.
    #[error("the node cannot start, as the system gives it no random numbers: {0}")]
    Random(io::Error),
}

/// Runs a replica in this thread until `shutdown` is ready or the node must stop. Most applications need only
/// [`embedded`](crate::embedded), which also has the program's defaults and checks.
///
/// If [`NodeSettings::advertise`] is empty, the replica advertises the address at which it listens for clients.
///
/// # Errors
///
/// [`ServerError::Recovery`] if the data directory cannot be used; [`ServerError::Node`] if a failing disk or
/// a broken rule of replication stops the node.
///
/// # Panics
///
/// A panic in any thread of the replica ends the replica, and continues in this thread.
pub fn run(
    mut settings: ServerSettings,
    listeners: Listeners,
    shutdown: impl Future<Output = ()> + 'static,
) -> Result<(), ServerError> {
    settings.check_network(&listeners)?;
    settings.complete_advertise(&listeners)?;
    run_until_killed(settings, listeners, Box::pin(shutdown), Box::pin(future::pending()), Inquiries::new())
}

/// Like [`run`], but ends as soon as `killed` is ready, as if the process was killed. The node then transfers
/// no leadership, answers no request and closes its connections. Its other threads still complete their
/// current work, unless the caller has made their disk fail.
pub(crate) fn run_until_killed(
    settings: ServerSettings,
    mut listeners: Listeners,
    shutdown: BoxedLocal<()>,
    killed: BoxedLocal<()>,
    inquiries: Inquiries,
) -> Result<(), ServerError> {
    ThreadGroup::run_in_new(|group| {
        // The HTTP thread ends with this function.
        let _http = start_http(&mut listeners, &inquiries, settings.tls.clone())?;
        let stop = StopRequest::new(shutdown);
        let group = group.clone();
        let killed = Box::pin(future::or(killed, async move { group.panicked().await }));
        let mut next = Some(Start { settings, listeners, killed, higher_origin: None });
        while let Some(start) = next {
            let reactor = Reactor::new(start.settings.busy_poll).map_err(ServerError::Reactor)?;
            // All connections end with their executor, and only then is the directory unlocked.
            let executor = Rc::new(LocalExecutor::new());
            // `serve` runs as a task of its own. The executor polls its main future each time any task wakes, which
            // would be too often for `serve`.
            let spawner = Spawner(Rc::downgrade(&executor));
            let main =
                executor.spawn(serve(spawner, reactor.clone(), start, stop.clone(), inquiries.clone()));
            next = reactor.block_on(&executor, main).map_err(ServerError::Reactor)??;
        }
        Ok(())
    })
}

/// What a replica starts with. A restored replica starts a second time if it has to raise its origin.
struct Start {
    settings: ServerSettings,
    listeners: Listeners,
    killed: BoxedLocal<()>,
    /// The index to which the origin rises first.
    higher_origin: Option<Index>,
}

/// Starts to answer HTTP requests, if the replica listens for any.
fn start_http(
    listeners: &mut Listeners,
    inquiries: &Inquiries,
    tls: Option<TlsSettings>,
) -> Result<HttpThread, ServerError> {
    let address = listeners.http_address().ok().flatten().map(|address| address.to_string());
    let address = address.unwrap_or_default();
    if !address.is_empty() {
        tracing::info!("metrics and health checks at http://{address}/");
    }
    HttpThread::start(listeners.take_http(), inquiries, tls)
        .map_err(|error| ServerError::Listen { address, error })
}

/// Starts tasks. A task that owned its executor would keep all tasks alive after a panic, with their sockets and files.
#[derive(Clone)]
struct Spawner(Weak<LocalExecutor<'static>>);

impl Spawner {
    /// Tasks are boxed, so that the executor's code is compiled only once and not for each kind of task.
    fn spawn<T: 'static>(&self, task: BoxedLocal<T>) -> Task<T> {
        self.0.upgrade().expect("the executor runs the caller").spawn(thread_group::reporting_task(task))
    }
}

/// Why a running replica ends.
enum EndReason {
    Stopped,
    Killed,
    UsersWithoutTls,
    HigherOrigin(Index),
    Failed(NodeError),
}

/// Runs a replica until it ends. Returns its next start, if it needs one.
async fn serve(
    spawner: Spawner,
    reactor: Rc<Reactor>,
    start: Start,
    stop_request: Rc<StopRequest>,
    inquiries: Inquiries,
) -> Result<Option<Start>, ServerError> {
    let Start { settings: mut given, mut listeners, mut killed, higher_origin } = start;
    let spawn = |task: BoxedLocal<()>| spawner.spawn(task);
    let starting = spawn(Box::pin(inquiries.clone().answer_starting(reactor.clone())));
    // While a replica waits to join a cluster, it must notice new certificates, too.
    let keep_current = |tls| spawn(Box::pin(tls::keep_current(tls, reactor.clone())));
    let keeping_current = given.tls.clone().map(keep_current);
    let joining = joining::complete(given.clone(), &listeners, &reactor, &inquiries);
    let Some(settings) = unless_interrupted(killed.as_mut(), stop_request.wait(), joining).await else {
        return Ok(None);
    };
    let mut settings = settings?;
    // If the replica is told to stop during its recovery, it soon gives the recovery up. The next start
    // repeats it.
    let stopped = async {
        stop_request.wait().await;
        reactor.sleep(recovery_timeout(&settings)).await;
    };
    let recovering = recover(&settings, higher_origin);
    let Some(opened) = unless_interrupted(killed.as_mut(), stopped, recovering).await else {
        return Ok(None);
    };
    let (opened, contact, election_seed, warnings) = opened?;
    settings.node.election_seed = election_seed;
    settings.node.warnings = warnings;
    settings.node.checkpoint_keeps_up &=
        settings.checkpoint_bytes_per_second == checkpoint::DEFAULT_BYTES_PER_SECOND;
    members::adopt_stored_members(&mut settings, &opened.state);
    listeners.need_peers(settings.node.nodes.len() > 1)?;
    let may_start_again = opened.state.identity.origin.is_some() && !opened.state.identity.formed;
    let spare_listeners = may_start_again.then(|| listeners.duplicate()).transpose()?;
    let lock = opened.lock.location();
    let pulse = inquiries.pulse.clone();
    let event_loop = start_event_loop(&settings, opened, reactor.clone(), stop_request.clone(), pulse)?;
    starting.cancel().await;
    if event_loop.exposes_users() {
        return shut_down(&event_loop, Vec::new(), EndReason::UsersWithoutTls).await.map(|()| None);
    }
    let mut tasks = start_tasks(&spawner, &settings, &event_loop, listeners, keeping_current, inquiries);
    tasks.push(spawn(Box::pin(event_loop::contact::keep_recording(event_loop.clone(), contact))));
    let iterating = event_loop.clone();
    let iterations = spawner.spawn(Box::pin(async move { iterating.run_iterations().await }));
    (settings.started)();

    let gone = directory_gone(&reactor, &settings, lock);
    // After a panic, too, the node has to end its threads before it unlocks its directory.
    let ending =
        thread_group::reporting_task(Box::pin(wait_for_end(&event_loop, &stop_request, iterations, gone)));
    let killing = async {
        killed.as_mut().await;
        EndReason::Killed
    };
    let reason = future::or(killing, ending).await;
    given.started = || {};
    let next = spare_listeners.and_then(|listeners| match reason {
        EndReason::HigherOrigin(index) => {
            Some(Start { settings: given, listeners, killed, higher_origin: Some(index) })
        }
        _ => None,
    });
    shut_down(&event_loop, tasks, reason).await.map(|()| next)
}

/// Starts the background tasks, such as those that accept connections. Returns them in the order in which
/// they must be cancelled. The list includes `keeping_current`, the running task that reloads the
/// certificates.
fn start_tasks(
    spawner: &Spawner,
    settings: &ServerSettings,
    event_loop: &Rc<EventLoop>,
    listeners: Listeners,
    keeping_current: Option<Task<()>>,
    inquiries: Inquiries,
) -> Vec<Task<()>> {
    let spawn = |task: BoxedLocal<()>| spawner.spawn(task);
    let dialer = dialer_factory(settings, &listeners);
    let (for_clients, for_peers) = listeners.into_sockets();
    let for_clients = for_clients.into_iter().map(|listener| (listener, ListenerKind::Clients));
    let for_peers = for_peers.into_iter().map(|listener| (listener, ListenerKind::Replicas));
    let accepting = |(listener, kind)| {
        spawn(Box::pin(accept(spawner.clone(), event_loop.clone(), listener, kind, settings.tls.clone())))
    };
    let mut tasks: Vec<_> = for_clients.chain(for_peers).map(accepting).collect();
    tasks.extend(keeping_current);
    tasks.push(spawn(Box::pin(links::keep_links(event_loop.clone(), dialer))));
    tasks.push(spawn(Box::pin(inquiries.answer(event_loop.clone()))));
    let (ticking, forming) = (event_loop.clone(), event_loop.clone());
    tasks.push(spawn(Box::pin(async move { ticking.tick().await })));
    tasks.push(spawn(Box::pin(async move { log_awaited_replicas(&forming).await })));
    tasks
}

/// Waits until the replica fails, or is told to stop. If it is told to stop, this also lets the
/// event loop finish its pending work.
async fn wait_for_end(
    event_loop: &Rc<EventLoop>,
    stop_request: &StopRequest,
    iterations: Task<NodeError>,
    gone: impl Future<Output = NodeError>,
) -> EndReason {
    let told = async {
        stop_request.wait().await;
        EndReason::Stopped
    };
    let exposed = async {
        unauthenticated::keep_checking_clients(event_loop.clone()).await;
        EndReason::UsersWithoutTls
    };
    let stop = async {
        let reason = future::or(told, exposed).await;
        tracing::info!("stopping");
        event_loop.drain().await;
        reason
    };
    let failed = async { EndReason::Failed(iterations.await) };
    let gone = async { EndReason::Failed(gone.await) };
    let must_rise = async { EndReason::HigherOrigin(wait_for_higher_origin(event_loop).await) };
    future::or(failed, future::or(gone, future::or(stop, must_rise))).await
}

/// Waits until this restored replica must raise its origin, which may be never.
async fn wait_for_higher_origin(event_loop: &EventLoop) -> Index {
    while !event_loop.awaited().is_empty() {
        if let Some(index) = event_loop.higher_origin() {
            tracing::info!(
                index,
                "the restored nodes have agreed on their first index: loading the data again"
            );
            return index;
        }
        event_loop.reactor.sleep(ORIGIN_CHECK_INTERVAL).await;
    }
    future::pending().await
}

/// Ends the tasks, and then the event loop.
async fn shut_down(
    event_loop: &EventLoop,
    tasks: Vec<Task<()>>,
    reason: EndReason,
) -> Result<(), ServerError> {
    // Every task is cancelled and awaited, so that the ports close before the node waits for its disk.
    for task in tasks {
        task.cancel().await;
    }
    match reason {
        EndReason::Stopped | EndReason::HigherOrigin(_) => Ok(event_loop.stop()?),
        EndReason::UsersWithoutTls => {
            event_loop.stop()?;
            Err(ServerError::UsersWithoutTls)
        }
        EndReason::Killed => {
            event_loop.abort();
            Ok(())
        }
        EndReason::Failed(error) => {
            event_loop.abort();
            Err(error.into())
        }
    }
}

/// Returns a function that creates the dialer for another member. Also logs the addresses at which this
/// replica listens for the other members, and those at which it connects to them.
fn dialer_factory(
    settings: &ServerSettings,
    listeners: &Listeners,
) -> impl Fn(NodeId, String) -> PeerDialer + use<> {
    // An error is ignored: a socket without an address is not listening either.
    let addresses = listeners.peer_addresses().unwrap_or_default();
    members::log_peer_addresses(settings, &addresses);
    let own_addresses = OwnAddresses::new(addresses, settings.node.advertise.clone());
    let (resolver, in_settings) = (settings.resolver.clone(), settings.peers.clone());
    let tls = settings.tls.clone();
    move |node, address| {
        let dialer = PeerDialer::new(node, address, resolver.clone(), own_addresses.clone());
        dialer.with_fallback_address(in_settings.get(&node).cloned()).secured(tls.clone())
    }
}

/// The result of `work`; `None` if the replica is killed or stopped first.
async fn unless_interrupted<T>(
    killed: impl Future<Output = ()>,
    stopped: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let killed = async {
        killed.await;
        None
    };
    let stopped = async {
        stopped.await;
        None
    };
    future::or(killed, future::or(async { Some(work.await) }, stopped)).await
}

/// While the cluster forms, logs which replicas are still missing, whenever that changes. Logs nothing if the
/// cluster has formed before the first check.
async fn log_awaited_replicas(event_loop: &EventLoop) {
    let mut told = NodeSet::default();
    loop {
        event_loop.reactor.sleep(FORMING_CHECK_INTERVAL).await;
        let awaited = event_loop.awaited();
        if awaited.is_empty() {
            break;
        }
        if awaited != told {
            let nodes: Vec<_> = awaited.iter().map(|node| format!("node {node}")).collect();
            tracing::info!(
                "a new cluster begins when all of its nodes are connected: waiting for {}",
                joined(&nodes)
            );
            told = awaited;
        }
    }
    if !told.is_empty() {
        tracing::info!("the cluster has formed");
    }
}

/// Waits until the data directory is gone. Another thread checks this, because the disk may hang.
async fn directory_gone(reactor: &Reactor, settings: &ServerSettings, lock: LockLocation) -> NodeError {
    let mut misses = 0;
    while misses < DIRECTORY_MISSES_MAX {
        reactor.sleep(DIRECTORY_CHECK_INTERVAL).await;
        let (disk, lock) = (settings.disk.clone(), lock.clone());
        let is_lost = smol::unblock(move || lock.is_lost(&*disk)).await;
        misses = if is_lost { misses + 1 } else { 0 };
    }
    lock.error().into()
}

/// How long a replica that is told to stop waits for the end of its recovery. With durability `os`, it waits
/// longer: the recovery marks the data directory as in use, and only a clean stop removes that mark. If the
/// mark remained, the directory would be refused after the machine's next boot.
fn recovery_timeout(settings: &ServerSettings) -> Duration {
    let deadline = event_loop::stop_timeout(&settings.node);
    match settings.identity.durability {
        Durability::Os => deadline,
        Durability::Fsync => deadline.min(RECOVERY_PATIENCE),
    }
}

/// Recovers the node from its directory in another thread, and draws a seed for its election timeouts. Also
/// returns what is wrong with the machine, one warning a line.
async fn recover(
    settings: &ServerSettings,
    higher_origin: Option<Index>,
) -> Result<(Opened, ContactFile, u64, String), ServerError> {
    let fresh = directory::random_incarnation().map_err(ServerError::Random)?;
    let seed = directory::random_incarnation().map_err(ServerError::Random)?;
    let ServerSettings { identity, data, boot, disk, segment_bytes, node, .. } = settings.clone();
    let log = LogSettings { segment_bytes, ..LogSettings::default() };
    let open = move || {
        if let Some(index) = higher_origin {
            node::raise_origin(&disk, &data, &identity, fresh, boot, index)?;
        }
        let caveats = machine::caveats(&data, identity.durability);
        caveats.iter().for_each(|caveat| tracing::warn!("{caveat}"));
        let contact = ContactFile::open(disk.clone(), &data);
        let opened = node::open(&disk, &data, &identity, fresh, log, &node, boot);
        if opened.is_ok() && disk::is_open_to_all(&data) {
            tracing::warn!(
                "every account of this machine has access to {}, which holds all keys and values: close this \
                 directory with 'chmod 700'",
                data.display()
            );
        }
        opened.map(|opened| (opened, contact, caveats.join("\n")))
    };
    let (opened, contact, warnings) = smol::unblock(open).await?;
    Ok((opened, contact, seed.0, warnings))
}

/// Starts the log thread and the event loop of a recovered node.
fn start_event_loop(
    settings: &ServerSettings,
    opened: Opened,
    reactor: Rc<Reactor>,
    stop: Rc<StopRequest>,
    pulse: Arc<Pulse>,
) -> Result<Rc<EventLoop>, ServerError> {
    let disk = settings.disk.clone();
    let inbox = Arc::new(Inbox::default());
    let report = inbox.clone();
    // The log keeps two buffers of the size of its largest batch.
    let mut batches = LogThreadSettings::default();
    batches.batch_bytes_max = batches.batch_bytes_max.min(settings.node.window_bytes_max);
    let log = LogThread::start(opened.log, batches, move |event| report.push(Event::Log(event)))
        .map_err(NodeError::Log)?;
    let counters = log.counters().clone();
    let writer = DirectoryWriter {
        disk,
        directory: settings.data.clone(),
        durability: settings.identity.durability,
        vote: Some(opened.vote),
        log,
        lock: Some(opened.lock),
        reader: opened.state.reader.clone(),
        checkpoint_bytes_per_second: settings.checkpoint_bytes_per_second,
        disk_timeout: settings.node.disk_timeout,
        stop_timeout: event_loop::stop_timeout(&settings.node),
        stop,
        pulse,
    };
    let in_flight_max = settings.node.in_flight_max;
    let node = Node::new(settings.node.clone(), opened.state, counters)
        .of_shard(settings.shard.unwrap_or(1))
        .waiting_if(settings.is_stand_in == Some(true))
        .protected_by(settings.protection());
    let tls = settings.tls.clone();
    let event_loop =
        EventLoop::new(node, writer, inbox, reactor, settings.connections_max, in_flight_max, tls);
    event_loop.guard.unfinished_bytes_max.set(settings.unfinished_bytes_max);
    Ok(event_loop)
}

/// The kind of peer that a listener accepts.
#[derive(Clone, Copy)]
enum ListenerKind {
    Clients,
    Replicas,
}

/// Accepts connections, and serves each in a task of its own. Never returns.
async fn accept(
    spawner: Spawner,
    event_loop: Rc<EventLoop>,
    listener: TcpListener,
    kind: ListenerKind,
    tls: Option<TlsSettings>,
) {
    loop {
        let accepted = listener.accept().await;
        match accepted
            .and_then(|(socket, _)| accepted_stream(&event_loop.reactor, socket, kind, tls.as_ref()))
        {
            Ok(stream) => {
                let event_loop = event_loop.clone();
                let serving = async move { serve_connection(&event_loop, Rc::new(stream), kind).await };
                spawner.spawn(Box::pin(serving)).detach();
                // Lets a closed connection end before the next one is accepted. Otherwise many connections
                // at once could take the file descriptors that log files and replicas need.
                future::yield_now().await;
            }
            // The other side ended the connection before it was accepted.
            Err(error) if affects_only_one_connection(&error) => {}
            Err(error) => {
                tracing::error!("cannot accept connections, trying again: {error}");
                event_loop.reactor.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Creates the stream of an accepted connection, with TLS if the replica has certificates.
fn accepted_stream(
    reactor: &Rc<Reactor>,
    socket: TcpStream,
    kind: ListenerKind,
    tls: Option<&TlsSettings>,
) -> io::Result<Stream> {
    let channel = tls.map(|tls| match kind {
        ListenerKind::Clients => tls.accept_client(),
        ListenerKind::Replicas => tls.accept_node(),
    });
    Ok(Stream::new(reactor, socket)?.secured(channel.transpose()?))
}

fn affects_only_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | NotConnected | InvalidInput)
}

async fn serve_connection(event_loop: &Rc<EventLoop>, stream: Rc<Stream>, kind: ListenerKind) {
    let remote = stream.remote;
    let error = match kind {
        ListenerKind::Clients => clients::serve(event_loop, stream.clone()).await,
        ListenerKind::Replicas => peers::serve(event_loop, stream.clone()).await,
    };
    stream.close();
    if !matches!(error, StreamError::Closed) {
        tracing::debug!(%remote, "a connection ended: {error}");
    }
}
