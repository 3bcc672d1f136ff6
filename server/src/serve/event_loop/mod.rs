//! The event loop around a node. It passes messages, reports and the time to the node as events, and carries
//! out what the node asks for through [`Effects`].
//!
//! One thread runs the whole loop. Each connection has a task, which passes every message to the node as soon
//! as it has read it. The node checks a write at once, and adds it to a batch in memory. Then
//! [`EventLoop::iterate`] ends the *iteration*, which includes all events since its last call. So their entries
//! share one write to the log and one message to each follower. Other threads write the log and checkpoints and
//! read files. They report through the [`Inbox`], which wakes the loop once for any number of reports.
//!
//! - `clients`: connections of clients, with requests and answers.
//! - `in_flight`: counts the unanswered requests of a connection.
//! - `unsent`: bounds the memory of the answers that clients have not taken yet.
//! - `unauthenticated`: notices which connected clients belong to no user.
//! - `peers`: connections between replicas. Each node connects to every other one and only sends on that
//!   connection. It only receives on the connections that it has accepted.
//! - `dial`: connects to another replica, and logs the reason if that fails.
//! - `links`: keeps this node connected to the members, which may change.
//! - `effects`: carries out what the node asks for.
//! - `gathering`: decides when a leader passes new entries on, so that fewer syncs carry more of them.
//! - `certificate_warnings`: logs which clients have a certificate that expires soon.
//! - `contact`: records for backups how long this node has not been current.
//! - `pulse`, `metrics`: show other threads that the loop runs, and the state of the node.
//!
//! # Threads
//!
//! Other threads write the log, zero its next segment, write a checkpoint, read files for followers, and take the
//! page faults of a large store while it is loaded. One answers HTTP, even if the loop hangs. The program adds one
//! for log lines and one for signals. The loop waits for a disk only to store a small file, such as a vote, and no
//! longer than `--disk-timeout-ms`.
//!
//! Three things do not belong on the path of a request: a timer of its own, a task on another thread, and a wait
//! for a socket before a send was tried. Work for another thread is handed over once for a whole batch.
//!
//! # Invariants
//!
//! - No task awaits while it borrows the node or [`IoEffects`].
//! - Answers to clients are sent at the end of an iteration, in one send per connection.
//! - Messages to replicas are sent at once, unless they only carry a commit index or the leader gathers entries.

mod certificate_warnings;
pub(crate) mod clients;
pub(crate) mod contact;
pub(crate) mod dial;
mod directory_writer;
mod effects;
pub(crate) mod gathering;
mod in_flight;
mod inbox;
pub(crate) mod links;
pub(crate) mod metrics;
pub(crate) mod peers;
mod pulse;
mod stop_request;
pub(crate) mod unauthenticated;
mod unsent;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future;
use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity, Welcome};
use quorate_protocol::{Durability, Index, Member, NodeId, NodeSet};

use crate::node::{Caller, Calls, ClientId, Event, Node, NodeError};
use crate::replica::Time;
use crate::serve::net::guard::Guard;
use crate::serve::net::reactor::Reactor;
use crate::serve::net::stream::{SharedBuffers, Stream};
use crate::serve::net::tls::TlsSettings;
use crate::storage::checkpoint::{CheckpointEvent, CheckpointThread};
use crate::storage::directory;
use crate::storage::log::Stopped;
use crate::support::clock::Clock;

use certificate_warnings::CertificateWarnings;
use effects::{ClientLink, IoEffects, MemberAddresses, Peer};
use stop_request::DRAIN_TIMEOUT;

pub(crate) use directory_writer::DirectoryWriter;
pub(crate) use inbox::Inbox;
pub(crate) use pulse::Pulse;
pub(crate) use stop_request::{StopRequest, stop_timeout};

/// The node is told the time at this interval, so its timeouts are no more precise than that. While it
/// [rests](Node::rest), a tick waits until the loop wakes for another reason.
pub(crate) const TICK: Duration = Duration::from_millis(5);

/// At this interval, the loop closes the connections that have missed a deadline.
const SWEEP_EVERY: Duration = Duration::from_millis(250);

/// At this interval, the loop looks for connected clients whose certificates expire soon.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(60);

/// What the event loop does after it has finished an iteration.
#[derive(PartialEq, Eq, Debug)]
enum AfterIteration {
    /// The loop begins another iteration as soon as the other tasks have run.
    Iteration,
    /// The loop waits for the next event.
    Event,
}

/// The loop's state, shared by its tasks.
pub(crate) struct EventLoop {
    node: RefCell<Node>,
    effects: RefCell<IoEffects>,
    inbox: Arc<Inbox>,
    members: Rc<MemberAddresses>,
    /// Notified whenever another replica has connected to this one.
    replica_connected: event_listener::Event,
    /// Notified whenever this node has refused another replica.
    replica_refused: event_listener::Event,
    /// Why the other replicas cannot connect to this one, if its own address shows that.
    out_of_reach: RefCell<Option<String>>,
    certificate_warnings: RefCell<CertificateWarnings>,
    clock: Clock,
    pulse: Arc<Pulse>,
    pub(crate) reactor: Rc<Reactor>,
    pub(crate) guard: Rc<Guard>,
    pub(crate) buffer: Rc<RefCell<SharedBuffers>>,
    in_flight_max: u32,
}

impl EventLoop {
    pub(crate) fn new(
        node: Node,
        writer: DirectoryWriter,
        inbox: Arc<Inbox>,
        reactor: Rc<Reactor>,
        connections_max: usize,
        in_flight_max: u32,
        tls: Option<TlsSettings>,
    ) -> Rc<Self> {
        let members = MemberAddresses::new(node.member_addresses().clone());
        let (pulse, calls) = (writer.pulse.clone(), Calls::new(node.slow_call()));
        Rc::new(Self {
            node: RefCell::new(node),
            effects: RefCell::new(IoEffects::new(writer, inbox.clone(), members.clone(), calls, tls)),
            inbox,
            members,
            replica_refused: event_listener::Event::new(),
            replica_connected: event_listener::Event::new(),
            out_of_reach: RefCell::default(),
            certificate_warnings: RefCell::default(),
            clock: Clock::start(),
            pulse,
            reactor,
            guard: Rc::new(Guard::new(connections_max)),
            buffer: SharedBuffers::new(),
            in_flight_max,
        })
    }

    /// Runs iterations of the event loop until the node must stop. Returns the reason for that.
    pub(crate) async fn run_iterations(&self) -> NodeError {
        let mut reports = Vec::new();
        // The first iteration must not wait for an event: a node that leads from the start begins its term in this
        // iteration.
        self.inbox.wake();
        loop {
            self.inbox.woken().await;
            let next = match self.iterate(&mut reports) {
                Ok(next) => next,
                Err(error) => return error,
            };
            self.reactor.poll_if_due();
            if next == AfterIteration::Iteration {
                future::yield_now().await; // The other tasks may have events for the next iteration.
                self.inbox.wake();
            }
        }
    }

    /// Runs one iteration of the event loop: handles the reports of other threads, and then does everything that
    /// is due.
    fn iterate(&self, reports: &mut Vec<Event<'static>>) -> Result<AfterIteration, NodeError> {
        self.handle_reports(reports);
        if self.wants_block() {
            self.handle(self.now(), Event::Checkpoint(CheckpointEvent::WantsBlock));
        }
        let now = self.now();
        let mut effects = self.effects.borrow_mut();
        effects.now = now;
        let backlog = self.node.borrow().backlog(effects.gathering.released());
        self.note_held_back(&mut effects); // An urgent message may have ended the wait.
        // Whether to wait for more writes is decided first, because the node's outputs would otherwise leave at
        // once.
        effects.gathering.decide(now, backlog);
        let finished = self.node.borrow_mut().finish_iteration(now, &mut *effects);
        effects.flush();
        if !effects.unsent.is_empty() {
            self.bound_unsent(&mut effects);
        }
        self.note_held_back(&mut effects);
        if let Some(at) = effects.gathering.take_alarm() {
            self.reactor.wake_after(at.saturating_sub(self.now()), self.inbox.clone().into());
        }
        if matches!(finished, Err(NodeError::DiskTimeout(_))) {
            effects.writer.abandon();
        }
        self.reactor.rest(self.node.borrow().rest(now, &*effects));
        drop(effects);
        self.pulse.beat();
        finished?;
        let is_due = self.node.borrow().has_more_to_do() || self.wants_block();
        Ok(if is_due { AfterIteration::Iteration } else { AfterIteration::Event })
    }

    #[cold]
    fn bound_unsent(&self, effects: &mut IoEffects) {
        let bytes_max = self.node.borrow().unsent_bytes_max();
        for remote in effects.unsent.enforce(bytes_max, effects.now) {
            if self.guard.may_log_about(remote.ip(), None, effects.now) {
                tracing::warn!(
                    %remote,
                    "closed a client's connection: it reads its answers too slowly, and memory is short; read fewer \
                     large values at a time, or give the node more memory"
                );
            }
        }
    }

    fn note_held_back(&self, effects: &mut IoEffects) {
        if let Some(since) = effects.gathering.take_ended_wait(effects.now) {
            self.node.borrow_mut().note_held_back(since, effects.now);
        }
    }

    /// Whether the thread that writes a checkpoint is ready for another block of it. Each iteration asks the
    /// node only once, so that requests do not wait long.
    fn wants_block(&self) -> bool {
        self.effects.borrow().checkpoint.as_ref().is_some_and(CheckpointThread::wants_block)
    }

    /// Tells the node the time at every tick. Never returns.
    pub(crate) async fn tick(&self) {
        let (mut swept, mut checked) = (self.now(), self.now());
        loop {
            self.reactor.sleep(TICK).await;
            let now = self.now();
            self.handle(now, Event::Tick);
            self.inbox.wake();
            if now >= swept + SWEEP_EVERY {
                swept = now;
                self.guard.sweep(now);
                let misled = self.node.borrow().misled_links();
                misled.into_iter().for_each(|node| self.remove_peer(node));
            }
            if now >= checked + CERTIFICATES_EVERY {
                checked = now;
                self.check_certificates();
            }
        }
    }

    /// Logs which connected clients have a certificate that expires soon. An application may stay connected for
    /// months, so its certificate must not be checked only when it connects.
    fn check_certificates(&self) {
        let effects = self.effects.borrow();
        let mut log = self.certificate_warnings.borrow_mut();
        let now = self.now();
        for (name, expiry) in effects.clients.values().filter_map(|link| link.certificate.as_ref()) {
            log.check(name, *expiry, now);
        }
    }

    /// Refuses new requests, and waits until the writes in the log are answered, for at most
    /// [`DRAIN_TIMEOUT`].
    pub(crate) async fn drain(&self) {
        let deadline = self.now() + DRAIN_TIMEOUT;
        self.node.borrow_mut().stop(self.now());
        self.inbox.wake();
        while self.node.borrow().is_busy() && self.now() < deadline {
            self.reactor.sleep(TICK).await;
        }
    }

    /// Ends the node's threads after a failure. A thread that waits for a hanging disk is left running.
    pub(crate) fn abort(&self) {
        self.effects.borrow_mut().end_threads();
        self.free_store_in_background();
    }

    /// Ends the node's threads after the last iteration. With durability `os`, this also records in the data
    /// directory that the node has stopped and that everything it wrote is synced.
    pub(crate) fn stop(&self) -> Result<(), NodeError> {
        let stopped = self.end_run();
        self.free_store_in_background();
        stopped
    }

    /// Frees the store's memory in another thread. That takes seconds for millions of keys, and a process
    /// that ends need not wait for it.
    fn free_store_in_background(&self) {
        self.node.borrow_mut().discard_store(&mut *self.effects.borrow_mut());
    }

    fn end_run(&self) -> Result<(), NodeError> {
        let begun = Instant::now();
        let stopped = self.effects.borrow_mut().end_threads();
        if stopped == Stopped::Hung {
            return Err(NodeError::DiskTimeout(begun.elapsed()));
        }
        if stopped == Stopped::Unfinished {
            self.handle_reports(&mut Vec::new());
            return self.node.borrow_mut().finish_iteration(self.now(), &mut *self.effects.borrow_mut());
        }
        let writer = &mut self.effects.borrow_mut().writer;
        let (disk, directory) = (writer.disk.clone(), writer.directory.clone());
        match writer.durability {
            Durability::Os => Ok(writer
                .store("record the clean stop in", move || directory::end_run(&*disk, &directory))??),
            // Only a node with durability `os` records in its directory that it is running. With `fsync`
            // there is no such record to remove.
            Durability::Fsync => Ok(()),
        }
    }

    /// Passes an event to the node. Some effects of the event follow only in the next iteration, which the caller
    /// may have to start with [`Inbox::wake`].
    fn handle(&self, now: Time, event: Event<'_>) {
        self.node.borrow_mut().handle(now, event, &mut *self.effects.borrow_mut());
    }

    /// Monotonic time since the loop began, including time in which the machine was suspended.
    pub(crate) fn now(&self) -> Time {
        self.clock.elapsed()
    }

    pub(crate) fn in_flight_max(&self) -> u32 {
        self.in_flight_max
    }

    pub(crate) fn cluster(&self) -> String {
        self.node.borrow().cluster().to_owned()
    }

    pub(crate) fn introduction(&self) -> ReplicaIdentity {
        self.node.borrow().introduction()
    }

    /// Welcomes a client that asked for the cluster of this name. An empty name stands for any cluster.
    pub(crate) fn welcome_client(&self, cluster: &str) -> Result<Welcome, HelloRefusal> {
        let node = self.node.borrow();
        if node.is_stopping() {
            return Err(HelloRefusal::Stopping);
        }
        if !cluster.is_empty() && cluster != node.cluster() {
            return Err(HelloRefusal::OtherCluster(node.cluster().to_owned()));
        }
        Ok(node.welcome(false))
    }

    /// The replicas that this node has not met yet while the cluster forms; empty once the cluster has
    /// formed.
    pub(crate) fn awaited(&self) -> NodeSet {
        self.node.borrow().awaited()
    }

    pub(crate) fn higher_origin(&self) -> Option<Index> {
        self.node.borrow().higher_origin()
    }

    /// Welcomes a replica that has connected with this protocol version.
    pub(crate) fn welcome_replica(&self, version: u16) -> Welcome {
        Welcome { version, ..self.node.borrow().welcome(true) }
    }

    /// The `HOST:PORT` at which the other replicas connect to this one; empty if it is not known.
    pub(crate) fn own_address(&self) -> String {
        let node = self.node.borrow();
        node.member_addresses().get(&node.introduction().node).cloned().unwrap_or_default()
    }

    pub(crate) fn meet(&self, peer: &ReplicaIdentity) -> Result<(), HelloRefusal> {
        let result = self.node.borrow_mut().meet(peer, &mut *self.effects.borrow_mut());
        self.inbox.wake();
        result
    }

    /// Like [`meet`](Self::meet), for a replica that has connected to this node, and gives `address` as its own.
    fn meet_caller(&self, peer: &ReplicaIdentity, address: &str) -> Result<(), HelloRefusal> {
        let result = self.node.borrow_mut().meet_caller(peer, address, &mut *self.effects.borrow_mut());
        result.inspect_err(|_| _ = self.replica_refused.notify(usize::MAX))
    }

    /// Waits until the node serves nothing, because it has begun a second cluster. Returns the explanation.
    pub(crate) async fn wait_for_second_cluster(&self) -> String {
        loop {
            let refused = self.replica_refused.listen();
            if let Some(reason) = self.node.borrow().second_cluster() {
                return reason;
            }
            refused.await;
        }
    }

    pub(crate) fn add_client(&self, client: ClientId, link: Rc<ClientLink>, caller: &Caller) {
        if let Some((name, expiry)) = &link.certificate {
            self.certificate_warnings.borrow_mut().check(name, *expiry, self.now());
        }
        self.node.borrow_mut().client_connected(client, caller);
        self.effects.borrow_mut().clients.insert(client, link);
    }

    pub(crate) fn remove_client(&self, client: ClientId) {
        self.effects.borrow_mut().clients.remove(&client);
        self.handle(self.now(), Event::ClientClosed(client));
    }

    pub(crate) fn add_peer(&self, member: Member, stream: Rc<Stream>, version: u16) {
        self.effects.borrow_mut().peers.insert(member.node, Peer { stream, version });
        self.handle(self.now(), Event::Connected(member));
        self.inbox.wake();
    }

    pub(crate) fn remove_peer(&self, node: NodeId) {
        if let Some(peer) = self.effects.borrow_mut().peers.remove(&node) {
            peer.stream.close();
        }
        self.handle(self.now(), Event::Disconnected(node));
        self.inbox.wake();
    }

    /// Registers a connection that another replica has opened to this one. It replaces that replica's earlier
    /// connection.
    pub(crate) fn add_accepted_peer(&self, member: Member, stream: &Rc<Stream>) {
        if let Some(old) = self.effects.borrow_mut().accepted.insert(member.node, stream.clone()) {
            old.close();
        }
        // Two replicas may claim this node number, each with its own data directory. `member` is the right
        // one, because its handshake was accepted. If this node's outgoing connection leads to the wrong one,
        // this node closes it and connects again.
        if self.node.borrow().is_linked_to_other_incarnation(member) {
            self.remove_peer(member.node);
        }
        self.handle(self.now(), Event::Accepted(member));
        self.replica_connected.notify(usize::MAX);
    }

    /// Handles the end of a connection that another replica had opened, unless a newer one has replaced it.
    pub(crate) fn remove_accepted_peer(&self, node: NodeId, stream: &Rc<Stream>) {
        let mut effects = self.effects.borrow_mut();
        if effects.accepted.get(&node).is_some_and(|current| Rc::ptr_eq(current, stream)) {
            effects.accepted.remove(&node);
            drop(effects);
            self.handle(self.now(), Event::Closed(node));
        }
    }

    /// Passes the reports of other threads to the node. `reports` is an empty buffer for them. The thread
    /// that writes a checkpoint reports only once, when the checkpoint is written or has failed.
    fn handle_reports(&self, reports: &mut Vec<Event<'static>>) {
        self.inbox.take(reports);
        for report in reports.drain(..) {
            let ends_checkpoint = matches!(report, Event::Checkpoint(_));
            self.handle(self.now(), report);
            if ends_checkpoint {
                self.effects.borrow_mut().checkpoint = None;
            }
        }
    }
}

#[cfg(test)]
mod tests;
