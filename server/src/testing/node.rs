//! One node of a test cluster: its directory and ports, which stay the same, and its thread while it runs.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_protocol::NodeId;
use quorate_protocol::shard::ShardId;
use smol::channel::{self, Receiver, Sender};

use super::{POLL_PAUSE, TestError};
use crate::disk::{Cut, CutDisk};
use crate::net::port::Port;
use crate::server::{self, Listeners, ServerError, ServerSettings, TlsError, TlsSettings};

/// The interval at which a node checks whether its certificates were replaced. It is short, so that no test
/// has to wait long.
const LOOK_FOR_CERTIFICATES: Duration = Duration::from_millis(20);

pub(super) fn free_port() -> Result<Port, ServerError> {
    Port::reserve(0).map_err(|error| ServerError::Listen { address: "127.0.0.1:0".into(), error })
}

/// An order for a running node.
enum Order {
    /// Pause: confirm it through `stands`, then do nothing until the sender of `goes_on` is dropped.
    Pause { stands: mpsc::Sender<()>, goes_on: mpsc::Receiver<Infallible> },
    /// End at once.
    Kill,
}

/// A node of a cluster.
pub(super) struct TestNode {
    settings: ServerSettings,
    shard: ShardId,
    pub(super) clients: Port,
    /// The port for the other replicas.
    pub(super) peers: Port,
    running: Option<Running>,
}

struct Running {
    /// Dropping this sender stops the node.
    stop: Sender<Infallible>,
    orders: Sender<Order>,
    cut: Cut,
    thread: JoinHandle<()>,
    /// The node's result, once it has ended.
    ended: Arc<OnceLock<Result<(), ServerError>>>,
    /// The sender exists while the node is paused. Dropping it resumes the node.
    paused: Option<mpsc::Sender<Infallible>>,
}

impl TestNode {
    /// Creates a node that does not run yet.
    pub(super) fn new(mut settings: ServerSettings, shard: ShardId, clients: Port, peers: Port) -> Self {
        settings.node.advertise = clients.address.to_string();
        Self { settings, shard, clients, peers, running: None }
    }

    /// The settings of a new node that joins the cluster of this one. `directory` holds the data directories
    /// of all nodes.
    pub(super) fn settings_of_new(
        &self,
        node: NodeId,
        tls: Option<TlsSettings>,
        directory: &Path,
    ) -> ServerSettings {
        let mut settings = self.settings.clone();
        settings.identity.node = node;
        settings.tls = tls;
        settings.join = Some(self.clients.address.to_string());
        settings.data = directory.join(format!("node-{node}"));
        settings.peers.clear();
        settings.node.nodes = [node].into_iter().collect();
        settings.node.replica_addresses.clear();
        settings
    }

    /// The node's certificates. A connection to the node can use them, too.
    pub(super) fn tls(&self) -> Option<&TlsSettings> {
        self.settings.tls.as_ref()
    }

    pub(super) fn id(&self) -> NodeId {
        self.settings.identity.node
    }

    /// Whether the node runs and is not paused. This does not notice a node that has ended by itself;
    /// [`check`](Self::check) does.
    pub(super) fn is_going(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.paused.is_none())
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts the node on its reserved ports.
    pub(super) fn start(&mut self) -> Result<(), TestError> {
        let [clients, peers] = [&self.clients, &self.peers].map(|port| port.address.to_string());
        let listeners = Listeners::bind(&clients, Some(&peers))?;
        self.running = Some(Running::start(self.settings.clone(), self.shard, listeners)?);
        Ok(())
    }

    /// Returns an error if the node has ended by itself.
    pub(super) fn check(&self) -> Result<(), TestError> {
        match self.running.as_ref().and_then(|running| running.ended.get()) {
            Some(Err(error)) => Err(TestError::Ended { node: self.id(), reason: error.to_string() }),
            Some(Ok(())) => Err(TestError::Ended { node: self.id(), reason: "it was stopped".into() }),
            None => Ok(()),
        }
    }

    /// Pauses the node, and waits until it stands still.
    pub(super) fn pause(&mut self, deadline: Instant) -> Result<(), TestError> {
        let node = self.id();
        self.check()?;
        let running = self.running.as_mut().ok_or(TestError::NotRunning(node))?;
        if running.paused.is_some() {
            return Ok(());
        }
        let (stands, has_stood) = mpsc::channel();
        let (paused, goes_on) = mpsc::channel();
        running.order(Order::Pause { stands, goes_on });
        has_stood.recv_timeout(left(deadline)).map_err(|_| TestError::Hung(node))?;
        running.paused = Some(paused);
        Ok(())
    }

    pub(super) fn resume(&mut self) -> Result<(), TestError> {
        let running = self.running.as_mut().ok_or(TestError::NotRunning(self.settings.identity.node))?;
        running.paused = None;
        Ok(())
    }

    /// Stops the node, and waits until it has ended.
    pub(super) fn stop(&mut self, deadline: Instant) -> Result<(), TestError> {
        let Running { stop, orders, cut, thread, ended, paused } =
            self.running.take().ok_or(TestError::NotRunning(self.settings.identity.node))?;
        drop((stop, paused));
        let result = wait_end(self.id(), thread, &ended, &cut, deadline);
        drop(orders); // Dropped only now, because the node ends at once when the channel of orders closes.
        result
    }

    /// Kills the node, without waiting for its end.
    pub(super) fn begin_kill(&mut self) {
        if let Some(running) = &mut self.running {
            running.order(Order::Kill);
            running.paused = None;
        }
    }

    /// Kills the node, and waits until it has ended.
    pub(super) fn kill(&mut self, deadline: Instant) -> Result<(), TestError> {
        self.begin_kill();
        let node = self.id();
        let running = self.running.take().ok_or(TestError::NotRunning(node))?;
        wait_end(node, running.thread, &running.ended, &running.cut, deadline)
    }
}

impl Running {
    fn start(mut settings: ServerSettings, shard: ShardId, listeners: Listeners) -> Result<Self, TestError> {
        let node = settings.identity.node;
        let cut = Cut::default();
        settings.disk = Arc::new(CutDisk::new(settings.disk, cut.clone()));
        let settings = server::ExtendedSettings { shard, ..settings.into() };
        let (stop, stopped) = channel::bounded(1);
        // Nothing is ever sent through this channel. The future ends when the sender is dropped.
        let shutdown = async move {
            let Err(channel::RecvError) = stopped.recv().await;
        };
        let (orders, received) = channel::unbounded();
        let killed = carry_out(received, cut.clone());
        let ended = Arc::new(OnceLock::new());
        let result = ended.clone();
        let run = move || {
            // An error is impossible, because nothing else sets the result.
            let _ = result.set(server::run_until_killed(settings, listeners, shutdown, killed));
        };
        let thread = thread::Builder::new()
            .name(format!("quorate-node-{node}"))
            .spawn(run)
            .map_err(|source| TestError::Thread { node, source })?;
        Ok(Self { stop, orders, cut, thread, ended, paused: None })
    }

    fn order(&self, order: Order) {
        // An error is ignored: it means that the node has already ended.
        let _ = self.orders.try_send(order);
    }
}

/// Loads the certificates of a node from its subdirectory `node-N`. `None` if the cluster uses no
/// certificates.
pub(super) fn load_tls(directory: Option<&Path>, node: NodeId) -> Result<Option<TlsSettings>, TlsError> {
    let Some(directory) = directory else { return Ok(None) };
    let mut tls = TlsSettings::load(&directory.join(format!("node-{node}")), node, None)?;
    tls.look_every = LOOK_FOR_CERTIFICATES;
    Ok(Some(tls))
}

/// Carries out orders in the node's own thread until one of them ends the node. The thread does nothing else
/// during a pause.
async fn carry_out(orders: Receiver<Order>, cut: Cut) {
    while let Ok(Order::Pause { stands, goes_on }) = orders.recv().await {
        // If the test has stopped waiting for the pause, it has dropped both channels. The node then
        // continues at once.
        let _ = stands.send(());
        let Err(mpsc::RecvError) = goes_on.recv();
    }
    cut.cut();
}

/// Waits until the node's thread has ended and its disk is no longer in use. Other threads may still use the
/// disk for a moment after the node's own thread has ended.
fn wait_end(
    node: NodeId,
    thread: JoinHandle<()>,
    ended: &OnceLock<Result<(), ServerError>>,
    cut: &Cut,
    deadline: Instant,
) -> Result<(), TestError> {
    while !(thread.is_finished() && cut.is_last()) {
        if Instant::now() >= deadline {
            return Err(TestError::Hung(node));
        }
        thread::sleep(POLL_PAUSE);
    }
    let reason = match (thread.join(), ended.get()) {
        (Ok(()), Some(Ok(()))) => return Ok(()),
        (Ok(()), Some(Err(error))) => error.to_string(),
        _ => "it panicked".into(),
    };
    Err(TestError::Ended { node, reason })
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
