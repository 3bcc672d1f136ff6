//! Tests of a node: its answers to clients, and the order in which it uses disk and network.
//!
//! Logs, votes and identities are real files in a temporary directory. Links, clients and threads are
//! simulated.

mod admission;
mod bounds;
mod clients;
mod cluster;
mod configuring;
mod copies;
mod deposed;
mod disks;
mod divergence;
mod freshness;
mod half_formed;
mod health;
mod removal;
mod repair;
mod rights;
mod session_ends;
mod sessions;
mod transfers;
mod user_changes;
mod users;
mod waiting_reads;
mod watches;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::request::{
    Acks, Consistency, Mutation, Operation, Range, RangeEnd, Request, SessionSequence, Token, Write,
    WriteOptions,
};
use quorate_protocol::response::{Obstacle, Outcome, Receipt, Refusal, Response, Role, Status, WriteResult};
use quorate_protocol::{
    Durability, Incarnation, Index, Leadership, Member, NodeId, Quorums, Term, VERSION, entry, limits, parse,
};
use serde::Serialize;
use tempfile::TempDir;

use super::*;
use crate::checkpoint::{self, Block, BlockPace, CheckpointError, CheckpointEvent, CheckpointHeader};
use crate::directory::{BootId, DirectoryError, DirectoryLock, DirectorySettings, Identity, VoteFile};
use crate::disk::{Disk, RealDisk};
use crate::log::{Durable, Log, LogCommand, LogError, LogEvent, LogSettings, ReadError, SEGMENT_BYTES_MIN};
use crate::replica::{LogRead, Membership, Promise, ReadFor};
use crate::store::EndedSnapshot;
use crate::store::Store;

const HEARTBEAT: Duration = Duration::from_millis(50);

fn node_id(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

fn encoded(message: &impl Serialize) -> Vec<u8> {
    postcard::to_io(message, Vec::new()).unwrap()
}

/// An action of a node.
enum Act {
    Promise,
    Identity { formed: bool },
    Send(NodeId, Vec<u8>),
    Respond(Answer),
    Log(LogCommand),
    ReadLog { to: ReadFor, from: Index, through: Index, bytes_max: usize },
    Transfer(TransferCommand),
    BeginCheckpoint(CheckpointHeader),
    Block(Block, bool),
}

/// An answer to a client.
struct Answer {
    client: ClientId,
    bytes: Vec<u8>,
}

impl Answer {
    fn id(&self) -> u64 {
        parse::<Response<'_>>(&self.bytes).unwrap().id
    }

    fn outcome(&self) -> Outcome<'_> {
        parse::<Response<'_>>(&self.bytes).unwrap().outcome
    }

    fn refusal(&self) -> Refusal {
        match self.outcome() {
            Outcome::Refused(refusal) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    fn receipt(&self) -> Receipt {
        match self.outcome() {
            Outcome::Written { receipt, .. } => receipt,
            other => panic!("not written: {other:?}"),
        }
    }

    fn status(&self) -> Status<'_> {
        match self.outcome() {
            Outcome::Status(status) => *status,
            other => panic!("not a status: {other:?}"),
        }
    }
}

/// A node's identity in these tests.
fn member(id: u8) -> Member {
    Member { node: node_id(id), incarnation: Incarnation(id.into()) }
}

/// The effects of one node. What the node stores is really written to files. All other effects are only
/// recorded.
struct Recorder {
    acts: VecDeque<Act>,
    vote: VoteFile,
    directory: std::path::PathBuf,
    /// Clients whose output buffer is full.
    slow: BTreeSet<ClientId>,
    /// Number of times the node has asked whether a client's output buffer has room.
    looks_for_room: Cell<usize>,
    /// Whether the next attempt to store something fails.
    fails_to_store: bool,
    /// Number of snapshots passed on to be dropped.
    snapshots_discarded: usize,
    /// Number of keys in stores passed on to be dropped.
    keys_discarded: u64,
}

impl Effects for Recorder {
    fn send(&mut self, to: NodeId, message: &PeerMessage<'_>, postscript: Option<&Postscript>) {
        self.acts.push_back(Act::Send(
            to,
            [encoded(message), postscript.map(encoded).unwrap_or_default()].concat(),
        ));
    }

    fn respond(&mut self, client: ClientId, response: &Response<'_>) {
        self.acts.push_back(Act::Respond(Answer { client, bytes: encoded(response) }));
    }

    fn log(&mut self, command: LogCommand) {
        self.acts.push_back(Act::Log(command));
    }

    fn read_log(&mut self, to: ReadFor, from: Index, through: Index, bytes_max: usize) {
        self.acts.push_back(Act::ReadLog { to, from, through, bytes_max });
    }

    fn transfer(&mut self, command: TransferCommand) {
        self.acts.push_back(Act::Transfer(command));
    }

    fn discard(&mut self, store: Store) {
        self.keys_discarded += store.keys();
    }

    fn discard_snapshot(&mut self, _: EndedSnapshot) {
        self.snapshots_discarded += 1;
    }

    fn has_room(&self, client: ClientId) -> bool {
        self.looks_for_room.set(self.looks_for_room.get() + 1);
        !self.slow.contains(&client)
    }

    fn store_promise(&mut self, promise: Promise) -> Result<(), DirectoryError> {
        self.check_storing()?;
        self.acts.push_back(Act::Promise);
        self.vote.store(promise)
    }

    fn store_led(&mut self, promise: Promise) -> Result<(), DirectoryError> {
        self.check_storing()?;
        self.vote.store_led(promise)
    }

    fn store_members(&mut self, members: &Membership) -> Result<(), DirectoryError> {
        crate::directory::store_members(&RealDisk, &self.directory, members)
    }

    fn store_diverged(&mut self) -> Result<(), DirectoryError> {
        crate::directory::store_diverged(&RealDisk, &self.directory)
    }

    fn store_checksum(&mut self, marks: &BTreeMap<Index, u32>) {
        crate::directory::store_checksum(&RealDisk, &self.directory, marks).unwrap();
    }

    fn store_held(&mut self, held: Option<(Term, Index)>) -> Result<(), DirectoryError> {
        crate::directory::store_held(&RealDisk, &self.directory, held)
    }

    fn store_identity(&mut self, identity: &Identity) -> Result<(), DirectoryError> {
        self.check_storing()?;
        self.acts.push_back(Act::Identity { formed: identity.formed });
        identity.store(&RealDisk, &self.directory)
    }

    fn begin_checkpoint(&mut self, header: CheckpointHeader) {
        self.acts.push_back(Act::BeginCheckpoint(header));
    }

    fn checkpoint_block(&mut self, block: Block, _: BlockPace, is_last: bool) {
        self.acts.push_back(Act::Block(block, is_last));
    }
}

impl Recorder {
    /// Fails as if another process held the directory.
    fn check_storing(&self) -> Result<(), DirectoryError> {
        if !self.fails_to_store {
            return Ok(());
        }
        Err(DirectoryError::InUse { path: self.directory.clone(), holder: "the test".into() })
    }
}

/// One node with its simulated surroundings.
struct Machine {
    node: Node,
    effects: Recorder,
    log: Log,
    _lock: DirectoryLock,
    answers: VecDeque<Answer>,
    inbox: VecDeque<(NodeId, Vec<u8>)>,
    commands: VecDeque<LogCommand>,
    reads: VecDeque<(ReadFor, Index, Index, usize)>,
    transfer_worker: TransferWorker,
    transfers: VecDeque<TransferCommand>,
    checkpoints: Vec<CheckpointHeader>,
    blocks: Vec<(Block, bool)>,
    /// The error with which the node has stopped.
    error: Option<NodeError>,
}

/// Nodes that can reach each other. Nothing happens unless the test causes it.
struct World {
    now: Time,
    directory: TempDir,
    settings: NodeSettings,
    quorums: Quorums,
    leadership: Leadership,
    /// The links, as pairs of sender and receiver.
    links: BTreeSet<(u8, u8)>,
    machines: Vec<Machine>,
}

impl World {
    /// Creates nodes that have not met.
    fn new(m: u8, n: u8) -> Self {
        Self::with(m, n, |_| {})
    }

    fn with(m: u8, n: u8, change: impl Fn(&mut NodeSettings)) -> Self {
        Self::led(m, n, Leadership::Configured(node_id(1)), change)
    }

    /// Creates nodes that have formed a cluster and elected a leader. Returns the leader's number, too.
    fn elected(m: u8, n: u8) -> (Self, u8) {
        let mut world = Self::led(m, n, Leadership::Elected, |_| {}).form();
        let leader = world.wait_for_leader();
        (world, leader)
    }

    fn wait_for_leader(&mut self) -> u8 {
        for _ in 0..100 {
            self.advance(HEARTBEAT);
            self.settle();
            let leads = |world: &mut Self, id| world.status_without_rest(id).status().role == Role::Leader;
            if let Some(leader) = self.ids().find(|id| leads(self, *id)) {
                return leader;
            }
        }
        panic!("no node is elected");
    }

    fn led(m: u8, n: u8, leadership: Leadership, change: impl Fn(&mut NodeSettings)) -> Self {
        let mut settings = NodeSettings {
            heartbeat: HEARTBEAT,
            election_timeout: 10 * HEARTBEAT,
            uncommitted_bytes_max: 1 << 20,
            window_bytes_max: 1 << 20,
            tail_bytes_max: 1 << 20,
            checkpoint_interval_bytes: 1 << 30,
            log_retention_bytes: 1 << 30,
            memory_bytes_max: u64::MAX,
            in_flight_max: 100,
            ..NodeSettings::new((1..=m).map(node_id).collect())
        };
        change(&mut settings);
        let mut world = Self {
            now: HEARTBEAT,
            directory: tempfile::tempdir().unwrap(),
            settings,
            quorums: Quorums::new(m, n).unwrap(),
            leadership,
            links: BTreeSet::new(),
            machines: Vec::new(),
        };
        for id in 1..=m {
            let machine = world.open(id);
            world.machines.push(machine);
            world.finish(id);
        }
        world
    }

    /// Creates nodes that have formed a cluster whose leader has committed its first entry.
    fn formed(m: u8, n: u8) -> Self {
        Self::new(m, n).form()
    }

    fn form(mut self) -> Self {
        self.meet_all();
        self.settle();
        self.advance(HEARTBEAT); // The leader learns what the others have applied.
        self.settle();
        self
    }

    fn open(&self, id: u8) -> Machine {
        self.open_as(id, Incarnation(id.into()))
    }

    fn open_as(&self, id: u8, fresh: Incarnation) -> Machine {
        let settings = DirectorySettings {
            cluster: "test".into(),
            node: node_id(id),
            quorums: self.quorums,
            leadership: self.leadership,
            // The disk's own tests cover syncs, and these tests need not wait for them.
            durability: Durability::Os,
        };
        let path = self.directory.path().join(id.to_string());
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let opened = open(
            &disk,
            &path,
            &settings,
            fresh,
            LogSettings { segment_bytes: SEGMENT_BYTES_MIN, ..LogSettings::default() },
            &self.settings,
            BootId::new(1),
        )
        .unwrap();
        let Opened { lock, vote, log, state } = opened;
        let transfer_worker = TransferWorker::new(disk, path.join("checkpoint"));
        let settings = NodeSettings { advertise: format!("host:{id}"), ..self.settings.clone() };
        Machine {
            node: Node::new(settings, state, Arc::default()),
            effects: Recorder {
                acts: VecDeque::new(),
                vote,
                directory: path,
                slow: BTreeSet::new(),
                fails_to_store: false,
                looks_for_room: Cell::new(0),
                snapshots_discarded: 0,
                keys_discarded: 0,
            },
            log,
            _lock: lock,
            answers: VecDeque::new(),
            inbox: VecDeque::new(),
            commands: VecDeque::new(),
            reads: VecDeque::new(),
            transfer_worker,
            transfers: VecDeque::new(),
            checkpoints: Vec::new(),
            blocks: Vec::new(),
            error: None,
        }
    }

    /// A node's current identity.
    fn identity(&mut self, id: u8) -> Member {
        let introduction = self.machine(id).node.introduction();
        Member { node: introduction.node, incarnation: introduction.incarnation }
    }

    fn ids(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.machines.len() as u8
    }

    fn machine(&mut self, id: u8) -> &mut Machine {
        &mut self.machines[usize::from(id) - 1]
    }

    /// Runs a turn with one event, and handles its effects.
    fn event(&mut self, id: u8, event: Event<'_>) {
        let now = self.now;
        let machine = self.machine(id);
        machine.node.handle(now, event, &mut machine.effects);
        self.finish(id);
    }

    fn finish(&mut self, id: u8) {
        let now = self.now;
        let machine = self.machine(id);
        if let Err(error) = machine.node.finish_turn(now, &mut machine.effects) {
            machine.error = Some(error);
        }
        for act in std::mem::take(&mut self.machine(id).effects.acts) {
            self.perform(id, act);
        }
    }

    fn perform(&mut self, id: u8, act: Act) {
        let machine = self.machine(id);
        match act {
            Act::Promise | Act::Identity { .. } => {}
            Act::Send(to, bytes) => {
                if self.links.contains(&(id, to.get())) {
                    self.machine(to.get()).inbox.push_back((node_id(id), bytes));
                }
            }
            Act::Respond(answer) => machine.answers.push_back(answer),
            Act::Log(command) => machine.commands.push_back(command),
            Act::ReadLog { to, from, through, bytes_max } => {
                machine.reads.push_back((to, from, through, bytes_max));
            }
            Act::Transfer(command) => machine.transfers.push_back(command),
            Act::BeginCheckpoint(header) => machine.checkpoints.push(header),
            Act::Block(block, is_last) => machine.blocks.push((block, is_last)),
        }
    }

    /// Introduces `other` to `id`, and links `id` to it.
    fn meet(&mut self, id: u8, other: u8) -> Result<(), HelloRefusal> {
        let introduction = self.machine(other).node.introduction();
        let has_users = self.machine(other).node.has_users();
        let machine = self.machine(id);
        machine.node.meet(&introduction, &mut machine.effects)?;
        if has_users {
            machine.node.note_users();
        }
        let member = self.identity(other);
        self.links.insert((id, other));
        self.event(id, Event::Connected(member));
        Ok(())
    }

    fn meet_all(&mut self) {
        for id in self.ids() {
            for other in self.ids().filter(|other| *other != id) {
                self.meet(id, other).unwrap();
            }
        }
    }

    /// Isolates a node. Messages to and from it are lost.
    fn isolate(&mut self, id: u8) {
        self.machine(id).inbox.clear();
        self.links.retain(|(from, to)| *from != id && *to != id);
        for other in self.ids().filter(|other| *other != id) {
            self.machine(other).inbox.retain(|(from, _)| from.get() != id);
            self.event(other, Event::Disconnected(node_id(id)));
            self.event(id, Event::Disconnected(node_id(other)));
        }
    }

    /// Kills a node and starts it again. The node is then connected to no other.
    fn restart(&mut self, id: u8) {
        self.isolate(id);
        let machine = self.machines.remove(usize::from(id) - 1);
        drop(machine);
        let machine = self.open(id);
        self.machines.insert(usize::from(id) - 1, machine);
        self.finish(id);
    }

    /// Kills a node and starts it with an empty directory. The new node is connected to no other.
    fn replace(&mut self, id: u8) {
        self.isolate(id);
        drop(self.machines.remove(usize::from(id) - 1));
        std::fs::remove_dir_all(self.directory.path().join(id.to_string())).unwrap();
        let machine = self.open_as(id, Incarnation(100 + u64::from(id)));
        self.machines.insert(usize::from(id) - 1, machine);
        self.finish(id);
    }

    fn deliver(&mut self, to: u8) {
        while let Some((from, bytes)) = self.machine(to).inbox.pop_front() {
            let from = self.identity(from.get());
            self.event(to, Event::message(from, &bytes).unwrap());
        }
    }

    /// Does the work of a node's log thread.
    fn work_log(&mut self, id: u8) {
        while let Some(command) = self.machine(id).commands.pop_front() {
            let log = &mut self.machine(id).log;
            let event = match command {
                LogCommand::Append { generation, first, last, commit, entries } => {
                    let bytes = entries.len() as u64;
                    log.append([entries], first, last, commit).unwrap();
                    let (disk, sync) = (Duration::from_millis(2), Duration::from_millis(1));
                    let entries = last - first + 1;
                    LogEvent::Durable(Durable { generation, index: last, disk, sync, entries, bytes })
                }
                LogCommand::Truncate { generation, after } => {
                    log.truncate(after).unwrap();
                    LogEvent::Truncated { generation, after }
                }
                LogCommand::Restart { generation, after } => {
                    log.restart(after).unwrap();
                    LogEvent::Truncated { generation, after }
                }
                LogCommand::DropBefore(index) => {
                    log.drop_before(index).unwrap();
                    LogEvent::Dropped { first: log.reader().first() }
                }
            };
            self.event(id, Event::Log(event));
        }
        while let Some((to, from, through, bytes_max)) = self.machine(id).reads.pop_front() {
            let entries = self.machine(id).log.reader().read_through(from, through, bytes_max);
            let read = match entries {
                Ok(entries) => LogRead::Entries(entries),
                Err(ReadError::Gone { .. }) => LogRead::Dropped,
                Err(_) => LogRead::Unreadable,
            };
            self.event(id, Event::LogRead { to, read });
        }
    }

    /// Does the work of the threads for checkpoint transfers.
    fn work_transfers(&mut self, id: u8) {
        while let Some(command) = self.machine(id).transfers.pop_front() {
            if let Some(event) = self.machine(id).transfer_worker.carry_out(command) {
                self.event(id, Event::Transfer(event));
            }
        }
    }

    /// Delivers messages and writes logs until no work is left. Time does not advance.
    fn settle(&mut self) {
        let is_busy = |machine: &Machine| {
            let is_idle = machine.inbox.is_empty() && machine.commands.is_empty();
            !is_idle || !machine.reads.is_empty() || !machine.transfers.is_empty()
        };
        for _ in 0..1000 {
            if !self.machines.iter().any(is_busy) {
                return;
            }
            for id in self.ids() {
                self.deliver(id);
                self.work_log(id);
                self.work_transfers(id);
            }
        }
        panic!("the cluster does not come to rest");
    }

    fn advance(&mut self, by: Duration) {
        self.now += by;
        self.ids().for_each(|id| self.event(id, Event::Tick));
    }

    fn request(&mut self, node: u8, client: ClientId, id: u64, operation: Operation<'_>) {
        self.event(node, Event::Request { client, request: Request { id, deadline_ms: 1000, operation } });
    }

    /// Sends a request, and runs the cluster until no work is left. If there is no answer by then, lets a
    /// heartbeat pass, and runs the cluster again. Returns the only answer.
    fn ask(&mut self, node: u8, operation: Operation<'_>) -> Answer {
        self.request(node, 1, 1, operation);
        self.settle();
        if self.machine(node).answers.is_empty() {
            self.advance(HEARTBEAT);
            self.settle();
        }
        let mut answers = std::mem::take(&mut self.machine(node).answers);
        assert_eq!(answers.len(), 1);
        answers.pop_front().unwrap()
    }

    /// Sends a request, and returns the answer, which must come at once.
    fn ask_without_rest(&mut self, node: u8, operation: Operation<'_>) -> Answer {
        self.request(node, 1, 1, operation);
        self.machine(node).answers.pop_back().expect("an answer at once")
    }

    fn status_without_rest(&mut self, node: u8) -> Answer {
        self.ask_without_rest(node, Operation::Status { histograms: false })
    }

    fn status(&mut self, node: u8) -> Answer {
        self.ask(node, Operation::Status { histograms: false })
    }

    fn answers(&mut self, node: u8) -> Vec<Answer> {
        self.machine(node).answers.drain(..).collect()
    }
}

fn value(answer: &Answer) -> (Token, Option<(Index, String)>) {
    let Outcome::Value { token, value } = answer.outcome() else { panic!("{:?}", answer.outcome()) };
    (token, value.map(|found| (found.revision, String::from_utf8(found.value.to_vec()).unwrap())))
}

fn set<'a>(key: &'a str, value: &'a str) -> Operation<'a> {
    write(Mutation::Set { key: key.as_bytes(), value: value.as_bytes() })
}

fn write(mutation: Mutation<'_>) -> Operation<'_> {
    Operation::Write { options: WriteOptions::default(), write: Write::One(mutation) }
}

fn get(consistency: Consistency, key: &str) -> Operation<'_> {
    Operation::Get { consistency, key: key.as_bytes() }
}
