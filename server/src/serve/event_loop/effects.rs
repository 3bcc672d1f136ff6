//! Carries out what the node asks for: sends messages and answers, and starts work in other threads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use std::time::SystemTime;

use event_listener::Event as Signal;
use quorate_protocol::extension::{self, Timestamp};
use quorate_protocol::peer::{Append, PeerMessage, Postscript};
use quorate_protocol::response::Response;
use quorate_protocol::{Index, NodeId, Term, frame};

use super::gathering::Gathering;
use super::in_flight::InFlight;
use super::unsent::{IDLE_BYTES, SMALL_ANSWER_BYTES, UnsentAnswers};
use super::{DirectoryWriter, Inbox};
use crate::node::{Calls, ClientId, Effects, Event, TransferCommand, TransferWorker};
use crate::replica::{HardState, LogRead, Membership, ReadFor, Time};
use crate::serve::net::stream::Stream;
use crate::serve::net::tls::TlsSettings;
use crate::serve::net::{LINK_BYTES_MAX, WATCH_OUTPUT_BYTES_MAX};
use crate::storage::checkpoint::{
    Block, BlockPace, CancelledCheckpoint, CheckpointError, CheckpointEvent, CheckpointHeader,
    CheckpointThread,
};
use crate::storage::directory::{self, DirectoryError, Identity};
use crate::storage::log::{LogCommand, ReadError, Stopped};
use crate::storage::store::{EndedSnapshot, Store};
use crate::support::thread_group;

/// A connection on which this node sends to another replica.
pub(super) struct Peer {
    pub(super) stream: Rc<Stream>,
    /// The protocol version on which both have agreed.
    pub(super) version: u16,
}

/// The connections, files and threads with which the event loop does what the node asks for.
pub(super) struct IoEffects {
    /// The time of the current iteration of the event loop.
    pub(super) now: Time,
    pub(super) writer: DirectoryWriter,
    pub(super) inbox: Arc<Inbox>,
    members: Rc<MemberAddresses>,
    pub(super) clients: BTreeMap<ClientId, Rc<ClientLink>>,
    pub(super) touched: Vec<(ClientId, Rc<ClientLink>)>,
    pub(super) unsent: UnsentAnswers,
    /// The connections on which this node sends to other replicas.
    pub(super) peers: BTreeMap<NodeId, Peer>,
    pub(super) accepted: BTreeMap<NodeId, Rc<Stream>>,
    pub(super) checkpoint: Option<CheckpointThread>,
    /// The last checkpoint that this node began and then gave up, because another replica sent it a newer
    /// one.
    pub(super) given_up: Option<CancelledCheckpoint>,
    pub(super) transfers: Arc<TransferWorker>,
    pub(super) calls: Calls,
    pub(super) gathering: Gathering,
    /// The node's certificates, if it uses TLS.
    tls: Option<TlsSettings>,
}

impl IoEffects {
    pub(super) fn new(
        writer: DirectoryWriter,
        inbox: Arc<Inbox>,
        members: Rc<MemberAddresses>,
        calls: Calls,
        tls: Option<TlsSettings>,
    ) -> Self {
        let transfers = TransferWorker::new(writer.disk.clone(), writer.directory.join("checkpoint"));
        Self {
            now: Time::ZERO,
            writer,
            transfers: Arc::new(transfers),
            inbox,
            members,
            clients: BTreeMap::new(),
            touched: Vec::new(),
            unsent: UnsentAnswers::default(),
            peers: BTreeMap::new(),
            accepted: BTreeMap::new(),
            checkpoint: None,
            given_up: None,
            calls,
            gathering: Gathering::default(),
            tls,
        }
    }

    /// Ends the threads that write the log and the checkpoints, and waits for their end for a limited time.
    pub(super) fn end_threads(&mut self) -> Stopped {
        self.gathering.interrupt();
        self.submit_to_log();
        let deadline = Instant::now() + self.writer.stop_timeout;
        let stopped = self.writer.log.stop(self.writer.time_left_until(deadline));
        let left = || self.writer.time_left_until(deadline);
        let is_given_up = self.checkpoint.take().is_none_or(|checkpoint| checkpoint.give_up(left()))
            && self.given_up.take().is_none_or(|earlier| earlier.wait(left()));
        if stopped == Stopped::Hung || !is_given_up || !self.transfers.stop(left()) {
            self.writer.abandon();
            return Stopped::Hung;
        }
        stopped
    }

    /// Sends all queued messages, those to clients first. The order matters if several nodes share a machine:
    /// a follower that gets a message may at once run on this core, and the clients would have to wait until
    /// it is done.
    pub(super) fn flush(&mut self) {
        self.submit_to_log();
        self.touched.iter().for_each(|(_, link)| link.stream.encrypt());
        let idle_bytes_max = IDLE_BYTES / self.clients.len().max(1);
        for (_, link) in self.touched.drain(..) {
            link.is_touched.set(false);
            link.stream.flush(self.now);
            link.stream.trim(idle_bytes_max);
            self.unsent.note(&link.stream);
        }
        if !self.gathering.is_holding() {
            self.peers.values().for_each(|peer| peer.stream.flush(self.now));
        }
    }

    fn submit_to_log(&mut self) {
        if let Some(commands) = self.gathering.release(self.now) {
            self.writer.log.submit_all(commands);
        }
    }
}

impl IoEffects {
    /// The connection of a client. The answers to a pipeline follow each other, so only the first needs a search.
    #[inline]
    fn link(&self, client: ClientId) -> Option<&Rc<ClientLink>> {
        match self.touched.last() {
            Some((last, link)) if *last == client => Some(link),
            _ => self.clients.get(&client),
        }
    }

    /// Queues an answer for a client. `ended` is the request's id if no more answers to that request follow.
    #[inline]
    fn queue_answer(&mut self, to: ClientId, ended: Option<u64>, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(link) = self.link(to) else { return };
        link.stream.push(encode);
        if let Some(request) = ended {
            link.in_flight.answered(request);
        }
        if !link.is_touched.replace(true) {
            self.touched.push((to, link.clone()));
        }
    }
}

impl Effects for IoEffects {
    fn version_of_link(&self, to: NodeId) -> Option<u16> {
        Some(self.peers.get(&to)?.version)
    }

    fn send(&mut self, to: NodeId, message: &PeerMessage<'_>, postscript: Option<&Postscript>) {
        let Some(Peer { stream, .. }) = self.peers.get(&to) else { return };
        stream.push(|out| message.encode(postscript, out));
        if stream.waiting() > LINK_BYTES_MAX {
            stream.close();
        }
        match message {
            // A message with only a commit index is sent at the end of the iteration.
            PeerMessage::Append(Append { entries: [], round: 0, .. }) => {}
            _ if self.gathering.holds(message) => {}
            _ => {
                self.gathering.interrupt();
                stream.flush(self.now);
            }
        }
    }

    fn respond(&mut self, to: ClientId, response: &Response<'_>) {
        self.queue_answer(to, response.outcome.is_last().then_some(response.id), |out| {
            frame::encode(response, out)
        });
    }

    fn respond_extension(&mut self, to: ClientId, response: &extension::Response<'_>) {
        self.queue_answer(to, response.outcome.is_last().then_some(response.id), |out| {
            frame::encode(response, out)
        });
    }

    fn wall_clock(&self) -> Timestamp {
        SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as Timestamp)
    }

    fn calls(&mut self) -> Option<&mut Calls> {
        Some(&mut self.calls)
    }

    fn certificate_problem(&self) -> Option<String> {
        self.tls.as_ref()?.problem()
    }

    fn is_certificate_out_of_date(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_out_of_date())
    }

    fn has_room(&self, client: ClientId) -> bool {
        let bytes_max = self.answer_bytes_max().unwrap_or(WATCH_OUTPUT_BYTES_MAX);
        self.link(client).is_some_and(|link| link.stream.waiting() < bytes_max)
    }

    #[inline]
    fn answer_bytes_max(&self) -> Option<usize> {
        self.unsent.is_above_limit().then_some(SMALL_ANSWER_BYTES)
    }

    fn log(&mut self, command: LogCommand) {
        self.gathering.push(command);
        self.submit_to_log();
    }

    fn read_log(&mut self, to: ReadFor, from: Index, through: Index, bytes_max: usize) {
        let (reader, inbox) = (self.writer.reader.clone(), self.inbox.clone());
        in_background(move || {
            let read = match reader.read_through(from, through, bytes_max) {
                Ok(entries) => LogRead::Entries(entries),
                Err(ReadError::Gone { .. }) => LogRead::Dropped,
                Err(error) => {
                    tracing::error!(
                        to = %to.node, entry = from,
                        "cannot read log entries that another node needs: check this node's disk ({error}). The \
                         other node gets a checkpoint instead, as soon as a checkpoint has these entries"
                    );
                    LogRead::Unreadable
                }
            };
            inbox.push(Event::LogRead { to, read });
        });
    }

    fn transfer(&mut self, command: TransferCommand) {
        let (worker, inbox) = (self.transfers.clone(), self.inbox.clone());
        let given_up = match command {
            TransferCommand::InstallPart { .. } => self.checkpoint.take(),
            _ => None,
        };
        if let Some(checkpoint) = &given_up {
            self.given_up = Some(checkpoint.begin_to_give_up());
        }
        in_background(move || {
            drop(given_up); // The drop waits for the checkpoint's thread.
            if let Some(event) = worker.carry_out(command) {
                inbox.push(Event::Transfer(event));
            }
        });
    }

    fn pace_verification(&mut self, urgent_bytes: u64) {
        self.transfers.pace_verification(urgent_bytes);
    }

    fn verify_checkpoint(&mut self) {
        self.checkpoint.iter().for_each(CheckpointThread::verify);
    }

    fn measure_disk(&mut self) {
        let disk = self.writer.disk.clone();
        let directory = self.writer.directory.clone();
        let inbox = self.inbox.clone();
        in_background(move || inbox.push(Event::FreeSpace(disk.free_bytes(&directory).ok())));
    }

    fn discard(&mut self, store: Store) {
        in_background(move || drop(store));
    }

    fn discard_snapshot(&mut self, snapshot: EndedSnapshot) {
        in_background(move || drop(snapshot));
    }

    fn store_hard_state(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        self.writer.store_vote("store the term and the vote in", move |vote| vote.store(hard_state))
    }

    fn store_led(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        self.writer.store_vote("record the leadership in", move |vote| vote.store_led(hard_state))
    }

    fn store_mark(&mut self, mark: directory::Mark) -> Result<(), DirectoryError> {
        let (disk, directory) = (self.writer.disk.clone(), self.writer.directory.clone());
        self.writer.store("record why the node stops in", move || mark.store(&*disk, &directory))?
    }

    fn store_checksum(&mut self, marks: &BTreeMap<Index, u64>) {
        let disk = self.writer.disk.clone();
        let directory = self.writer.directory.clone();
        let marks = marks.clone();
        // An error is ignored, because the checkpoint that begins now reports a full or failing disk.
        in_background(move || drop(directory::store_checksum(&*disk, &directory, &marks)));
    }

    fn store_held(&mut self, held: Option<(Term, Index)>) -> Result<(), DirectoryError> {
        let DirectoryWriter { disk, directory, .. } = &self.writer;
        let (disk, directory) = (disk.clone(), directory.clone());
        if held.is_some() {
            let store = move || directory::store_held(&*disk, &directory, held);
            return self.writer.store("record the end of the damaged log in", store)?;
        }
        let (disk_for_files, directory_of_files) = (disk.clone(), directory.clone());
        self.writer.store("remove the record of a damaged log from", move || {
            directory::forget_held(&*disk, &directory)
        })??;
        in_background(move || {
            if let Err(error) = directory::remove_damaged(&*disk_for_files, &directory_of_files) {
                tracing::warn!(
                    "cannot remove a damaged log that is no longer needed; the next start tries again: {error}"
                );
            }
        });
        Ok(())
    }

    fn store_members(&mut self, members: &Membership) -> Result<(), DirectoryError> {
        let DirectoryWriter { disk, directory, .. } = &self.writer;
        let members = members.clone();
        let disk = disk.clone();
        let directory = directory.clone();
        let store = move || directory::store_members(&*disk, &directory, &members);
        self.writer.store("record the members in", store)?
    }

    fn connect_to(&mut self, members: &BTreeMap<NodeId, String>) {
        self.members.set(members);
    }

    fn store_identity(&mut self, identity: &Identity) -> Result<(), DirectoryError> {
        let DirectoryWriter { disk, directory, .. } = &self.writer;
        let identity = identity.clone();
        let disk = disk.clone();
        let directory = directory.clone();
        self.writer.store("store an identity in", move || identity.store(&*disk, &directory))?
    }

    fn begin_checkpoint(&mut self, header: CheckpointHeader) {
        let (inbox, directory) = (self.inbox.clone(), self.writer.directory.join("checkpoint"));
        let rate = self.writer.checkpoint_bytes_per_second;
        let report = move |event| match event {
            // The checkpoint's thread wants the next block of data. Each iteration of the event loop checks that,
            // so it is enough to begin an iteration.
            CheckpointEvent::WantsBlock => inbox.wake(),
            last => inbox.push(Event::Checkpoint(last)),
        };
        match CheckpointThread::start(self.writer.disk.clone(), directory.clone(), header, rate, report) {
            Ok(thread) => self.checkpoint = Some(thread),
            Err(source) => {
                let error = CheckpointError::Io { doing: "start a thread for", path: directory, source };
                self.inbox.push(Event::Checkpoint(CheckpointEvent::Failed(error)));
            }
        }
    }

    fn give_up_checkpoint(&mut self) {
        if let Some(thread) = &self.checkpoint {
            thread.abandon();
        }
    }

    fn checkpoint_block(&mut self, block: Block, pace: BlockPace, is_last: bool) {
        let Some(thread) = &self.checkpoint else { return };
        if !block.is_empty() {
            thread.block(block, pace);
        }
        if is_last {
            thread.complete();
        }
    }
}

/// A client's connection after the handshake.
pub(crate) struct ClientLink {
    pub(crate) stream: Rc<Stream>,
    /// The name in the client's certificate, and when the certificate expires, in seconds since 1970. `None`
    /// if the client has shown no certificate, or a node's certificate.
    pub(super) certificate: Option<(String, u64)>,
    pub(super) in_flight: InFlight,
    /// Whether this link is already in the list of links whose answers are sent at the end of the loop's
    /// iteration.
    pub(crate) is_touched: Cell<bool>,
    /// Whether the client carries the changes of another region, over a link that may be very slow.
    pub(super) is_replicator: Cell<bool>,
}

impl ClientLink {
    pub(super) fn new(stream: Rc<Stream>) -> Self {
        Self {
            certificate: stream.client_name().zip(stream.peer_expiry()),
            stream,
            in_flight: InFlight::default(),
            is_replicator: Cell::new(false),
            is_touched: Cell::new(false),
        }
    }
}

/// The `HOST:PORT` of each member. Whenever these addresses change, the node connects to the new ones: see
/// [`links`](super::links).
pub(super) struct MemberAddresses {
    pub(super) addresses: RefCell<BTreeMap<NodeId, String>>,
    /// The `HOST:PORT` that each replica gave for itself when it last connected to this node.
    pub(super) stated: RefCell<BTreeMap<NodeId, String>>,
    pub(super) changed: Signal,
}

impl MemberAddresses {
    pub(super) fn new(addresses: BTreeMap<NodeId, String>) -> Rc<Self> {
        Rc::new(Self {
            addresses: RefCell::new(addresses),
            stated: RefCell::default(),
            changed: Signal::new(),
        })
    }

    pub(super) fn set(&self, addresses: &BTreeMap<NodeId, String>) {
        self.addresses.borrow_mut().clone_from(addresses);
        self.changed.notify(1);
    }
}

/// Runs work in another thread, and does not wait for it.
fn in_background(work: impl FnOnce() + Send + 'static) {
    // The work is boxed, so that the task's code is compiled only once and not for each kind of work.
    let work: Box<dyn FnOnce() + Send> = Box::new(work);
    smol::unblock(thread_group::reporting(work)).detach();
}
