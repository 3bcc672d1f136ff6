//! Tests of a node: its answers to clients, and the order in which it uses disk and network.
//!
//! Each node is a simulated [`Process`]. The test decides when its messages arrive and its threads work.

mod admission;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod archive;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
mod backups;
mod bounds;
mod clients;
mod clocks;
mod cluster;
mod configuring;
mod copies;
mod deposed;
mod disks;
mod distance;
mod divergence;
mod expiry;
mod failover;
mod files;
mod follower_reads;
mod freshness;
mod half_formed;
mod health;
mod holds;
mod joining;
mod network;
mod overload;
mod passing_on;
mod permissions;
mod pressure;
mod ranks;
mod regions;
mod removal;
mod repair;
mod rest;
mod second_cluster;
mod session_ends;
mod sessions;
mod space;
mod steps;
mod transfers;
mod user_changes;
mod users;
mod waiting_reads;
mod watches;

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_protocol::extension;
use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::request::{
    Acks, Consistency, Mutation, Operation, Range, RangeEnd, Request, SessionSequence, Token, Write,
    WriteOptions,
};
use quorate_protocol::response::{Obstacle, Outcome, Receipt, Refusal, Response, Role, Status, WriteResult};
use quorate_protocol::{
    Durability, Incarnation, Index, Leadership, Member, NodeId, Quorums, entry, limits, parse,
};

use super::*;
use crate::replica::{Membership, ReadFor};
use crate::sim::effects::{Effect, LogRequest, Stored, encoded};
use crate::sim::process::{self, CHECKPOINTS, DATA, Process};
use crate::storage::checkpoint::{self, Block, CheckpointError, CheckpointEvent, CheckpointHeader};
use crate::storage::directory::DirectorySettings;
use crate::storage::disk::Disk;
use crate::storage::disk::simulated::SimDisk;
use crate::storage::log::{LogCommand, LogError, LogEvent, LogSettings, SEGMENT_BYTES_MIN};
use crate::storage::store::Store;

const HEARTBEAT: Duration = Duration::from_millis(50);

fn node_id(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

/// An answer to a client.
struct Answer {
    client: ClientId,
    bytes: Vec<u8>,
}

impl Answer {
    fn id(&self) -> u64 {
        quorate_protocol::parse_prefix(&self.bytes).unwrap()
    }

    fn outcome(&self) -> Outcome<'_> {
        parse::<Response<'_>>(&self.bytes).unwrap().outcome
    }

    /// The result of an extension.
    fn result(&self) -> extension::Outcome<'_> {
        let response = parse::<extension::Response<'_>>(&self.bytes);
        response.unwrap_or_else(|_| panic!("no result: {:?}", self.outcome())).outcome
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

/// A node's process, and the work that waits for it.
struct Machine {
    process: Process,
    answers: VecDeque<Answer>,
    inbox: VecDeque<(NodeId, Vec<u8>)>,
    commands: VecDeque<LogCommand>,
    reads: VecDeque<LogRequest>,
    checkpoints: Vec<CheckpointHeader>,
    blocks: Vec<(Block, bool)>,
    /// How long the log says that a sync has taken.
    sync: Duration,
    /// The error with which the node has stopped.
    error: Option<NodeError>,
}

impl Deref for Machine {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Nodes that can reach each other. Nothing happens unless the test causes it.
struct World {
    now: Time,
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
            settings,
            quorums: Quorums::new(m, n).unwrap(),
            leadership,
            links: BTreeSet::new(),
            machines: Vec::new(),
        };
        for id in 1..=m {
            let machine = world.open(id, &SimDisk::default(), Incarnation(id.into())).unwrap();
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

    /// Starts a node on a disk. If the disk is empty, its directory gets the incarnation `fresh`.
    fn open(&self, id: u8, disk: &SimDisk, fresh: Incarnation) -> Result<Machine, RecoveryError> {
        let directory = DirectorySettings {
            cluster: "test".into(),
            node: node_id(id),
            quorums: self.quorums,
            leadership: self.leadership,
            durability: Durability::Fsync,
        };
        let log = LogSettings { segment_bytes: SEGMENT_BYTES_MIN, ..LogSettings::default() };
        let settings = NodeSettings { advertise: format!("host:{id}"), ..self.settings.clone() };
        let opened = process::open(disk, &directory, fresh, log, &settings)?;
        Ok(Machine {
            process: Process::new(disk, opened, settings, usize::MAX),
            answers: VecDeque::new(),
            inbox: VecDeque::new(),
            commands: VecDeque::new(),
            reads: VecDeque::new(),
            checkpoints: Vec::new(),
            blocks: Vec::new(),
            sync: Duration::from_millis(1),
            error: None,
        })
    }

    fn disk(&self, id: u8) -> SimDisk {
        self.machines[usize::from(id) - 1].effects.disk.clone()
    }

    /// The files in a folder of a node's data directory, sorted.
    fn files(&self, id: u8, folder: &str) -> Vec<PathBuf> {
        let folder = Path::new(DATA).join(folder);
        self.disk(id).list(&folder).unwrap().iter().map(|name| folder.join(name)).collect()
    }

    /// Flips a bit in a node's file, in the byte that `find` selects. Returns false if it selects none.
    fn flip(&self, id: u8, file: &Path, find: impl FnOnce(&[u8]) -> Option<usize>) -> bool {
        let file = self.disk(id).open(file).unwrap();
        let bytes = file.read_all(usize::MAX).unwrap();
        let Some(at) = find(&bytes) else { return false };
        file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
        true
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

    /// Runs an iteration with one event, and handles its effects.
    fn event(&mut self, id: u8, event: Event<'_>) {
        let now = self.now;
        self.machine(id).handle(now, event);
        self.finish(id);
    }

    fn finish(&mut self, id: u8) {
        let now = self.now;
        let machine = self.machine(id);
        if let Err(error) = machine.finish_iteration(now) {
            machine.error = Some(error);
        }
        for effect in machine.effects.take() {
            self.perform(id, effect);
        }
    }

    fn perform(&mut self, id: u8, effect: Effect) {
        let is_linked = |to: NodeId| self.links.contains(&(id, to.get()));
        match effect {
            Effect::Send { to, message } if is_linked(to) => {
                self.machine(to.get()).inbox.push_back((node_id(id), message));
            }
            Effect::Respond { client, message } => {
                self.machine(id).answers.push_back(Answer { client, bytes: message });
            }
            Effect::Log(command) => self.machine(id).commands.push_back(command),
            Effect::ReadLog(request) => self.machine(id).reads.push_back(request),
            Effect::Checksums(marks) => {
                crate::storage::directory::store_checksum(&self.disk(id), Path::new(DATA), &marks).unwrap();
            }
            Effect::CheckpointBegins(header) => self.machine(id).checkpoints.push(header),
            Effect::CheckpointBlock { block, is_last } => self.machine(id).blocks.push((block, is_last)),
            _ => {}
        }
    }

    /// Introduces `other` to `id`, and links `id` to it.
    fn meet(&mut self, id: u8, other: u8) -> Result<(), HelloRefusal> {
        let introduction = self.machine(other).node.introduction();
        let announcement = self.machine(other).node.announcement();
        let machine = self.machine(id);
        machine.meet(&introduction)?;
        machine.node.note_announcement(introduction.node, announcement);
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
        self.mute(id);
        for other in self.ids().filter(|other| *other != id) {
            self.machine(other).inbox.retain(|(from, _)| from.get() != id);
            self.event(other, Event::Disconnected(node_id(id)));
            self.event(id, Event::Disconnected(node_id(other)));
        }
    }

    /// Drops all further messages to and from a node, whose connections seem to stay open.
    fn mute(&mut self, id: u8) {
        self.links.retain(|(from, to)| *from != id && *to != id);
    }

    /// Kills a node and starts it again. The node is then connected to no other.
    fn restart(&mut self, id: u8) {
        self.restart_on(id, &self.disk(id), Incarnation(id.into()));
    }

    /// Kills a node and starts it with an empty directory. The new node is connected to no other.
    fn replace(&mut self, id: u8) {
        self.restart_on(id, &SimDisk::default(), Incarnation(100 + u64::from(id)));
    }

    fn restart_on(&mut self, id: u8, disk: &SimDisk, fresh: Incarnation) {
        self.isolate(id);
        let wall_clock = self.machines.remove(usize::from(id) - 1).effects.wall_clock;
        let mut machine = self.open(id, disk, fresh).unwrap();
        machine.effects.wall_clock = wall_clock;
        self.machines.insert(usize::from(id) - 1, machine);
        self.finish(id);
    }

    fn deliver(&mut self, to: u8) {
        while let Some((from, bytes)) = self.machine(to).inbox.pop_front() {
            let from = self.identity(from.get());
            self.event(to, Event::message(from, &bytes).unwrap());
        }
    }

    /// Does the work of a node's log thread. Each append waits for one sync, and then takes another one.
    fn work_log(&mut self, id: u8) {
        while let Some(command) = self.machine(id).commands.pop_front() {
            let clock = Cell::new(Instant::now());
            let Machine { process: Process { log, .. }, sync, .. } = self.machine(id);
            log.push(clock.get(), command);
            let event = log.step(|| {
                clock.update(|now| now + *sync);
                clock.get()
            });
            self.event(id, Event::Log(event.unwrap().expect("each command has a result")));
        }
        while let Some(request) = self.machine(id).reads.pop_front() {
            let read = self.machine(id).read_log(request);
            self.event(id, Event::LogRead { to: request.to, read });
        }
    }

    /// Does the work of the threads for checkpoint transfers.
    fn work_transfers(&mut self, id: u8) {
        while let Some(command) = self.machine(id).effects.transfers.pop_front() {
            self.transfer(id, command);
        }
    }

    fn transfer(&mut self, id: u8, command: TransferCommand) {
        if let Some(event) = self.machine(id).transfer(command) {
            self.event(id, Event::Transfer(event));
        }
    }

    /// Delivers messages and writes logs until no work is left. Time does not advance.
    fn settle(&mut self) {
        let is_busy = |machine: &Machine| {
            let is_idle = machine.inbox.is_empty() && machine.commands.is_empty();
            !is_idle || !machine.reads.is_empty() || !machine.effects.transfers.is_empty()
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
        self.machines.iter_mut().for_each(|machine| machine.effects.wall_clock += by.as_millis() as u64);
        self.ids().for_each(|id| self.event(id, Event::Tick));
    }

    fn request(&mut self, node: u8, client: ClientId, id: u64, operation: Operation<'_>) {
        self.event(
            node,
            Event::Request { client, request: Request { id, deadline_ms: 1000, operation }.into() },
        );
    }

    fn request_extension(&mut self, node: u8, client: ClientId, operation: extension::Operation<'_>) {
        let mut request = extension::Request::new(operation);
        (request.id, request.deadline_ms) = (1, 1000);
        self.event(node, Event::Request { client, request: request.into() });
    }

    /// Like [`ask`](Self::ask).
    fn ask_extension(&mut self, node: u8, client: ClientId, operation: extension::Operation<'_>) -> Answer {
        self.request_extension(node, client, operation);
        self.only_answer(node)
    }

    /// Sends a request, and runs the cluster until no work is left. If there is no answer by then, lets a
    /// heartbeat pass, and runs the cluster again. Returns the only answer.
    fn ask(&mut self, node: u8, operation: Operation<'_>) -> Answer {
        self.request(node, 1, 1, operation);
        self.only_answer(node)
    }

    fn only_answer(&mut self, node: u8) -> Answer {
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
