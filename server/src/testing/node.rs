//! One node of a test cluster: its directory and ports, which stay the same, and its thread while it runs.

use std::convert::Infallible;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use quorate_protocol::NodeId;
use smol::channel::{self, Receiver, Sender};

use super::{POLL_PAUSE, TestError};
use crate::serve::net::port::Port;
use crate::serve::server::{ServerError, ServerSettings, TlsError, TlsSettings};
use crate::serve::startup::{self, Addresses, Background};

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
    pub(super) clients: Port,
    /// The port for the other replicas.
    pub(super) peers: Port,
    running: Option<Running>,
}

struct Running {
    background: Background,
    /// The node ends at once when this sender is dropped.
    orders: Sender<Order>,
    /// The sender exists while the node is paused. Dropping it resumes the node.
    paused: Option<mpsc::Sender<Infallible>>,
}

impl TestNode {
    /// Creates a node that does not run yet.
    pub(super) fn new(mut settings: ServerSettings, clients: Port, peers: Port) -> Self {
        settings.node.advertise = clients.address.to_string();
        Self { settings, clients, peers, running: None }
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
        let mut settings = self.settings.clone();
        let addresses = Addresses { clients, peers: Some(peers), http: None };
        let listeners = startup::listen(&mut settings, &addresses)?;
        let (orders, received) = channel::unbounded();
        let background = Background::start(settings, listeners, Box::pin(carry_out(received)))
            .map_err(|source| TestError::Thread { node: self.id(), source })?;
        self.running = Some(Running { background, orders, paused: None });
        Ok(())
    }

    /// Returns an error if the node has ended by itself.
    pub(super) fn check(&self) -> Result<(), TestError> {
        match self.running.as_ref().and_then(|running| running.background.result()) {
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
        let node = self.id();
        let mut running = self.running.take().ok_or(TestError::NotRunning(node))?;
        running.background.begin_stop();
        running.paused = None;
        wait_end(node, &running.background, deadline)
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
        wait_end(node, &running.background, deadline)
    }
}

impl Running {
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
async fn carry_out(orders: Receiver<Order>) {
    while let Ok(Order::Pause { stands, goes_on }) = orders.recv().await {
        // If the test has stopped waiting for the pause, it has dropped both channels. The node then
        // continues at once.
        let _ = stands.send(());
        let Err(mpsc::RecvError) = goes_on.recv();
    }
}

fn wait_end(node: NodeId, background: &Background, deadline: Instant) -> Result<(), TestError> {
    while !background.is_released() {
        if Instant::now() >= deadline {
            return Err(TestError::Hung(node));
        }
        thread::sleep(POLL_PAUSE);
    }
    match background.result() {
        Some(Err(failure)) => Err(TestError::Ended { node, reason: failure.to_string() }),
        _ => Ok(()),
    }
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
