//! A cluster of replicas in memory in which only the test causes events. Messages wait on their links,
//! entries wait before the disk, and completed syncs wait to be reported.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::entry::Entry;
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Incarnation, Index, Leadership, Member as NodeIdentity, NodeId, Term};

use super::super::{
    Checkpoint, HardState, Input, LogCommand, LogRead, Membership, Message, Output, PieceCommand, PieceEvent,
    ProposeError, ReadFor, Recovered, Replica, Settings, Tail, Terms, Time, led_since,
};
use super::{durable, entry, founders, node, set, settings};

/// The size of a checkpoint piece. Checkpoints are small in these tests.
const PIECE_BYTES: usize = 100;

/// Longer than any election timeout.
pub(super) const LONG: Duration = Duration::from_secs(2);

/// A test fails if its cluster is still busy after this number of rounds. In each round, all waiting messages
/// arrive and all disks sync.
const ROUNDS_MAX: usize = 10_000;

pub(super) struct Cluster {
    pub(super) now: Time,
    members: Vec<Member>,
    /// What the replicas have done, as the test scripts show it; `None` if the test does not record it.
    pub(super) trace: Option<Vec<String>>,
    links: BTreeMap<(u8, u8), Link>,
    /// How many checkpoints nodes have installed. The first number counts those after which the node kept its
    /// log, the second one those after which it began a new log.
    pub(super) restored: [usize; 2],
}

pub(super) struct Member {
    settings: Settings,
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    /// The applied entries, from entry 1 on.
    pub(super) applied: Vec<Bytes>,
    /// Log reads that are not answered yet.
    pub(super) reads: VecDeque<PendingRead>,
    /// Requests about sent or received checkpoints that are not answered yet.
    pub(super) transfers: VecDeque<Output>,
    /// The checkpoint that is open for each follower.
    outgoing: BTreeMap<NodeId, Index>,
    /// The entries of a checkpoint that was installed in this iteration.
    loaded: Option<Vec<Bytes>>,
    pub(super) reports: Vec<String>,
    pub(super) stopped: Option<String>,
}

/// A log read that is not answered yet. The answer contains the disk's entries at the time of the request,
/// because truncated entries remain in the file that is being read.
pub(super) struct PendingRead {
    pub(super) to: ReadFor,
    pub(super) from: Index,
    /// The entries from `from` on; `None` if the log no longer contains the entry at `from`.
    entries: Option<Vec<Bytes>>,
}

/// The data that a node has given to its disk, and the part of it that is durable.
#[derive(Default)]
pub(super) struct Disk {
    hard_state: HardState,
    pub(super) led: Term,
    led_since: Term,
    /// Where the log ended before it was damaged.
    pub(super) held: Option<(Term, Index)>,
    /// The members that the node has stored last.
    members: Option<Membership>,
    /// The durable entries, from entry 1 on.
    pub(super) entries: Vec<Bytes>,
    /// The commit index that the log received last.
    commit: Index,
    /// The index of the newest checkpoint. The log begins after it.
    pub(super) checkpoint: Index,
    /// The entries of an installed checkpoint, up to its index.
    installed: Vec<Bytes>,
    /// The received part of a checkpoint: its index, and its bytes so far.
    pub(super) part: (Index, Vec<u8>),
    /// Operations that are not durable yet.
    pub(super) submitted: VecDeque<Operation>,
    /// Syncs that the replica does not know of yet: (generation, index).
    pub(super) completed: VecDeque<(u64, Index)>,
}

pub(super) enum Operation {
    Append {
        generation: u64,
        first: Index,
        commit: Index,
        entries: Bytes,
    },
    Truncate {
        after: Index,
    },
    /// Restart the log after a checkpoint that contains these entries.
    Restart {
        entries: Vec<Bytes>,
    },
}

#[derive(Default)]
pub(super) struct Link {
    pub(super) is_up: bool,
    pub(super) queue: VecDeque<Message>,
}

impl Disk {
    /// The directory of a node that was told these members when it joined. It has no entry and no hard state.
    pub(super) fn joined(members: Membership) -> Self {
        Self { members: Some(members), ..Self::default() }
    }

    /// Makes the first `count` submitted operations durable.
    pub(super) fn sync(&mut self, count: usize) {
        for operation in self.submitted.drain(..count).collect::<Vec<_>>() {
            match operation {
                Operation::Append { generation, first, commit, entries } => {
                    assert_eq!(first, self.entries.len() as Index + 1, "a log has no holes");
                    self.entries.extend(split(&entries));
                    let last = self.entries.len() as Index;
                    self.commit = self.commit.max(commit.min(last));
                    self.completed.push_back((generation, last));
                }
                Operation::Truncate { after } => {
                    assert!(after >= self.commit, "R16");
                    self.entries.truncate(after as usize);
                }
                Operation::Restart { entries } => self.restart_log(entries),
            }
        }
    }

    /// The entries `from..=through` in the log's files; `None` if a checkpoint has replaced the first one.
    fn read(&self, from: Index, through: Index) -> Option<Vec<Bytes>> {
        if from <= self.checkpoint {
            return None;
        }
        let end = self.entries.len().min(usize::try_from(through).unwrap_or(usize::MAX));
        Some(self.entries.get(from as usize - 1..end).unwrap_or_default().to_vec())
    }

    /// The highest index that the node knows to be committed after a restart.
    pub(super) fn commit(&self) -> Index {
        self.commit
    }

    /// Continues after a checkpoint with a new log, because the old one does not contain the checkpoint's
    /// last entry.
    fn restart_log(&mut self, entries: Vec<Bytes>) {
        self.entries = entries;
        self.commit = self.entries.len() as Index;
        self.checkpoint = self.commit;
    }

    /// Begins a new log, as recovery does, if the old one does not contain the checkpoint's last entry. The
    /// node was then killed before it could begin one, or its log ends before the checkpoint.
    fn restart_log_if_it_differs(&mut self) {
        let at = self.installed.len();
        if at > 0 && self.entries.get(at - 1) != self.installed.last() {
            self.restart_log(self.installed.clone());
        }
        self.commit = self.commit.max(at as Index);
    }

    fn recover(&self, applied: Index, m: u8) -> Recovered {
        let mut terms = Terms::default();
        let mut members = Membership::of_checkpoint(founders(m), 0, self.members.as_ref());
        for bytes in &self.entries {
            let entry = Entry::parse(bytes).unwrap();
            terms.push(entry.index, entry.term);
            members.set(entry.index, entry.membership_change());
        }
        if let (Some(_), Some(noted)) = (self.held, &self.members) {
            members.add_lost(noted, self.entries.len() as Index);
        }
        let mut tail = Tail::default();
        let last = self.entries.len() as Index;
        if last > applied {
            tail.push(applied + 1, last, self.entries[applied as usize..].concat().into());
        }
        let Self { hard_state, led, led_since, held, .. } = *self;
        Recovered { hard_state, led, led_since, terms, members, held, applied, tail, has_withdrawn: false }
    }
}

/// Describes an output in the words of the scripts.
fn describe(id: u8, output: &Output) -> String {
    let run = |entries: &Bytes| {
        let indexes: Vec<Index> = split(entries).map(|bytes| Entry::parse(&bytes).unwrap().index).collect();
        format!("{}..={}", indexes[0], indexes[indexes.len() - 1])
    };
    match output {
        Output::HardState(HardState { term, voted_for: Some(node) }) => {
            format!("{id}: promises term {term} to {node}")
        }
        Output::HardState(HardState { term, voted_for: None }) => format!("{id}: promises term {term}"),
        Output::Log(LogCommand::Append { first, last, .. }) => format!("{id}: appends {first}..={last}"),
        Output::Log(LogCommand::Truncate { after, .. }) => format!("{id}: truncates after {after}"),
        Output::Log(other) => panic!("only a node asks for {other:?}"),
        Output::Send { to, message } => format!("{id} → {to}: {}", super::scripts::describe(message)),
        Output::ReadLog { to, from, .. } => format!("{id}: reads its log from {from} on for {}", to.node),
        Output::Apply(entries) => format!("{id}: applies {}", run(entries)),
        Output::Report(text) => format!("{id}: reports: {text}"),
        Output::Note(text) => format!("{id}: {text}"),
        Output::Stop(text) => format!("{id}: stops: {text}"),
        Output::Lead(HardState { term, .. }) => {
            format!("{id}: promises term {term} to {id}, and notes that it leads")
        }
        Output::Held(Some((term, index))) => format!("{id}: notes that its log held {index} of term {term}"),
        Output::Members(_) => format!("{id}: stores the members"),
        Output::Held(None) => format!("{id}: notes that its log is whole again"),
        Output::OpenCheckpoint { to, verify } => {
            let checked = if *verify { ", and checks it" } else { "" };
            format!("{id}: opens its checkpoint for {}{checked}", to.node)
        }
        Output::Piece(PieceCommand::Read { to, index, offset, .. }) => {
            format!("{id}: reads checkpoint {index} from byte {offset} on for {}", to.node)
        }
        Output::Piece(PieceCommand::OpenPart { index, total_bytes }) => {
            format!("{id}: looks what it has of checkpoint {index}, of {total_bytes} bytes")
        }
        Output::Piece(PieceCommand::StorePart { index, offset, bytes }) => {
            format!("{id}: writes bytes {offset}..{} of checkpoint {index}", offset + bytes.len() as u64)
        }
        Output::InstallPart { index } => format!("{id}: checks checkpoint {index}, and loads it"),
        Output::Restore { index, generation: Some(_) } => {
            format!("{id}: continues after checkpoint {index} with a new log")
        }
        Output::Restore { index, generation: None } => format!("{id}: continues after checkpoint {index}"),
    }
}

/// Splits encoded entries into single ones.
fn split(entries: &Bytes) -> impl Iterator<Item = Bytes> {
    quorate_protocol::entry::iterate(entries).map(|entry| entries.slice_ref(entry.unwrap().bytes))
}

impl Member {
    fn start(settings: Settings, disk: Disk, applied: Index) -> Self {
        Self {
            replica: Replica::new(settings.clone(), disk.recover(applied, settings.quorums.replicas())),
            settings,
            applied: disk.entries[..applied as usize].to_vec(),
            disk,
            reads: VecDeque::new(),
            transfers: VecDeque::new(),
            outgoing: BTreeMap::new(),
            loaded: None,
            reports: Vec::new(),
            stopped: None,
        }
    }

    /// The file of the checkpoint at an index.
    fn file(&self, index: Index) -> Vec<u8> {
        self.applied[..index as usize].concat()
    }

    /// Checks and loads a received checkpoint.
    fn install(&mut self, index: Index) -> Input<'static> {
        let (of, bytes) = mem::take(&mut self.disk.part);
        assert_eq!(of, index);
        let bytes = Bytes::from(bytes);
        let entries: Result<Vec<_>, _> = quorate_protocol::entry::iterate(&bytes).collect();
        let mut terms = Terms::default();
        let mut members = founders(self.settings.quorums.replicas());
        match entries {
            Ok(entries) if entries.len() as Index == index => {
                for entry in entries {
                    terms.push(entry.index, entry.term);
                    members.set(entry.index, entry.membership_change());
                }
            }
            _ => return Input::PartDamaged(index),
        }
        // A checkpoint holds the members at its index, but not the changes that led to them.
        let members = match members.configuration_at(index) {
            Some(configuration) => Membership::configured(configuration),
            None => Membership::new(members.at(index)),
        };
        let entries: Vec<_> = split(&bytes).collect();
        self.disk.installed = entries.clone();
        self.loaded = Some(entries);
        Input::PartInstalled { terms, members }
    }

    /// The term and index of every durable entry.
    pub(super) fn log(&self) -> Vec<(Term, Index)> {
        let entries = self.disk.entries.iter().map(|bytes| Entry::parse(bytes).unwrap());
        entries.map(|entry| (entry.term, entry.index)).collect()
    }
}

impl Cluster {
    /// Creates m replicas with empty disks and all links up. Node 1 leads, and has committed nothing yet.
    pub(super) fn new(m: u8, n: u8) -> Self {
        Self::with(m, n, |_| {})
    }

    pub(super) fn with(m: u8, n: u8, change: impl Fn(&mut Settings)) -> Self {
        let members = (1..=m).map(|id| {
            let mut settings = settings(id, m, n);
            change(&mut settings);
            Member::start(settings, Disk::default(), 0)
        });
        let ids = || 1..=m;
        let pairs = ids().flat_map(|from| ids().map(move |to| (from, to))).filter(|(from, to)| from != to);
        let mut cluster = Self {
            now: Duration::ZERO,
            members: members.collect(),
            trace: None,
            links: pairs.map(|pair| (pair, Link::default())).collect(),
            restored: [0; 2],
        };
        ids().for_each(|id| cluster.iterate(id, |_, _| {}));
        cluster.connect_all();
        cluster
    }

    /// A cluster that has elected node 1 as its first leader.
    pub(super) fn elected(m: u8, n: u8, change: impl Fn(&mut Settings)) -> Self {
        let mut cluster = Self::with(m, n, |settings| {
            settings.leadership = Leadership::Elected;
            change(settings);
        });
        cluster.elect(1);
        cluster
    }

    /// Lets a long time pass without messages. Then a node campaigns and wins.
    pub(super) fn elect(&mut self, id: u8) {
        self.now += LONG;
        self.campaign(id);
        self.settle();
        assert!(self.replica(id).is_leader(), "node {id} leads");
    }

    /// Advances the clock of one node until it campaigns or asks where other logs end. There is a limit,
    /// because some nodes never do.
    pub(super) fn campaign(&mut self, id: u8) {
        let now = self.now;
        let said = |cluster: &Self| match &cluster.trace {
            Some(trace) => trace.len() as u64,
            None => cluster.replica(id).elections().pre_votes,
        };
        let before = said(self);
        for _ in 0..10 {
            if said(self) == before {
                self.tick(id);
                self.now += LONG;
            }
        }
        self.now = now;
    }

    /// A cluster whose leader has committed its first entry, which all nodes know.
    pub(super) fn settled(m: u8, n: u8) -> Self {
        let mut cluster = Self::new(m, n);
        cluster.settle();
        assert_eq!(cluster.replica(1).commit(), 1);
        cluster
    }

    /// Creates one replica for each log, given as the terms of its entries. All replicas are needed to commit
    /// an entry. No link is up.
    pub(super) fn with_logs(logs: &[&[Term]]) -> Self {
        let m = logs.len() as u8;
        let mut cluster = Self::new(m, m);
        for (id, terms) in (1..).zip(logs) {
            cluster.give_log(id, terms);
        }
        cluster
    }

    /// The current identity of a node.
    pub(super) fn identity(&self, id: u8) -> NodeIdentity {
        let Settings { node, incarnation, .. } = self.members[usize::from(id) - 1].settings;
        NodeIdentity { node, incarnation }
    }

    /// Restarts a node with another log. Its links are down.
    pub(super) fn give_log(&mut self, id: u8, terms: &[Term]) {
        self.isolate(id);
        let disk = &mut self.member(id).disk;
        disk.submitted.clear();
        disk.hard_state = HardState { term: terms.last().copied().unwrap_or(0), voted_for: None };
        disk.entries = (1..).zip(terms).map(|(index, term)| entry(*term, index, b"value").into()).collect();
        self.restart(id, 0, 0);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.members.len() as u8
    }

    pub(super) fn followers(&self) -> impl Iterator<Item = u8> + use<> {
        self.ids().skip(1)
    }

    pub(super) fn member(&mut self, id: u8) -> &mut Member {
        &mut self.members[usize::from(id) - 1]
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter()
    }

    pub(super) fn replica(&self, id: u8) -> &Replica {
        &self.members[usize::from(id) - 1].replica
    }

    pub(super) fn commits(&self) -> Vec<Index> {
        self.members.iter().map(|member| member.replica.commit()).collect()
    }

    pub(super) fn link(&mut self, from: u8, to: u8) -> &mut Link {
        self.links.get_mut(&(from, to)).unwrap()
    }

    pub(super) fn pairs(&self) -> Vec<(u8, u8)> {
        self.links.keys().copied().collect()
    }

    /// Runs a whole turn: calls `act` on the replica, and then carries out the outputs.
    pub(super) fn iterate<R>(&mut self, id: u8, act: impl FnOnce(&mut Replica, Time) -> R) -> R {
        let now = self.now;
        let replica = &mut self.member(id).replica;
        let result = act(replica, now);
        let mut outputs = Vec::new();
        replica.finish_iteration(now, &mut outputs);
        self.carry_out(id, outputs);
        result
    }

    fn carry_out(&mut self, id: u8, outputs: Vec<Output>) {
        let mut has_sent = false;
        for output in outputs {
            if let Some(trace) = &mut self.trace {
                trace.push(describe(id, &output));
            }
            let member = self.member(id);
            match output {
                Output::HardState(hard_state) => {
                    assert!(!has_sent && hard_state.may_follow(&member.disk.hard_state), "R5, R6");
                    member.disk.hard_state = hard_state;
                }
                Output::Lead(hard_state) => {
                    let known = member.disk.hard_state;
                    assert!(hard_state == known || !has_sent && hard_state.may_follow(&known), "R5, R6");
                    let disk = &mut member.disk;
                    disk.led_since = led_since(disk.led_since, disk.led, hard_state.term);
                    (disk.hard_state, disk.led) = (hard_state, hard_state.term);
                }
                Output::Held(held) => member.disk.held = held,
                Output::Members(members) => member.disk.members = Some(members),
                Output::Log(LogCommand::Append { generation, first, commit, entries, .. }) => {
                    let append = Operation::Append { generation, first, commit, entries };
                    member.disk.submitted.push_back(append);
                }
                Output::Log(LogCommand::Truncate { after, .. }) => {
                    member.disk.submitted.push_back(Operation::Truncate { after });
                }
                Output::Log(other) => panic!("only a node asks for {other:?}"),
                Output::Send { to, message } => {
                    has_sent = true;
                    let link = self.link(id, to.get());
                    if link.is_up {
                        link.queue.push_back(message);
                    }
                }
                Output::ReadLog { to, from, through, .. } => {
                    let entries = member.disk.read(from, through);
                    member.reads.push_back(PendingRead { to, from, entries });
                }
                Output::OpenCheckpoint { .. } | Output::Piece(_) | Output::InstallPart { .. } => {
                    member.transfers.push_back(output)
                }
                Output::Restore { index, generation } => {
                    member.applied = member.loaded.take().expect("what is restored was just loaded");
                    assert_eq!(member.applied.len() as Index, index);
                    if generation.is_some() {
                        let entries = member.disk.installed.clone();
                        member.disk.submitted.clear();
                        member.disk.submitted.push_back(Operation::Restart { entries });
                    }
                    self.restored[usize::from(generation.is_some())] += 1;
                }
                Output::Apply(entries) => {
                    for bytes in split(&entries) {
                        let index = Entry::parse(&bytes).unwrap().index;
                        member.applied.push(bytes);
                        assert_eq!(index, member.applied.len() as Index, "applied in order, without holes");
                    }
                }
                Output::Report(report) => member.reports.push(report),
                Output::Note(_) => {}
                Output::Stop(reason) => {
                    member.stopped = Some(reason);
                    return;
                }
            }
        }
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<u8> {
        let leaders = self.ids().filter(|id| self.replica(*id).is_leader());
        leaders.max_by_key(|id| self.replica(*id).term())
    }

    /// Proposes a write to the leader, or to node 1 if there is none.
    pub(super) fn propose(&mut self, value: &[u8]) -> Result<Index, ProposeError> {
        self.propose_to(self.leader().unwrap_or(1), value)
    }

    pub(super) fn propose_to(&mut self, id: u8, value: &[u8]) -> Result<Index, ProposeError> {
        self.iterate(id, |replica, now| replica.propose(now, &set(value)))
    }

    pub(super) fn set_obstacle(&mut self, id: u8, obstacle: Option<Obstacle>) {
        self.iterate(id, |replica, _| replica.set_obstacle(obstacle));
    }

    /// Gives a message to a node without taking it from a link.
    pub(super) fn receive(&mut self, from: u8, to: u8, message: &Message) {
        let from = self.identity(from);
        let on_wire = message.to_wire();
        let postscript = message.postscript();
        self.iterate(to, |replica, now| {
            replica.step(now, Input::message(from, &on_wire, postscript.as_ref()))
        });
    }

    /// Delivers the waiting messages of a link, each in its own iteration.
    pub(super) fn deliver(&mut self, from: u8, to: u8) {
        while let Some(message) = self.link(from, to).queue.pop_front() {
            self.receive(from, to, &message);
        }
    }

    /// Delivers everything that the leader has sent.
    pub(super) fn deliver_appends(&mut self) {
        self.followers().for_each(|id| self.deliver(1, id));
    }

    /// Delivers everything that the followers have sent.
    pub(super) fn deliver_answers(&mut self) {
        self.followers().for_each(|id| self.deliver(id, 1));
    }

    /// Makes everything durable that a node has given to its disk, and reports it to the node.
    pub(super) fn sync(&mut self, id: u8) {
        let disk = &mut self.member(id).disk;
        disk.sync(disk.submitted.len());
        self.tell_synced(id);
    }

    /// Reports completed syncs to a node, in one iteration.
    pub(super) fn tell_synced(&mut self, id: u8) {
        let completed = mem::take(&mut self.member(id).disk.completed);
        self.iterate(id, |replica, now| {
            for (generation, index) in completed {
                let (disk, sync) = (Duration::from_millis(2), Duration::from_millis(1));
                replica.step(now, durable(generation, index, disk, sync));
            }
        });
    }

    /// Answers the oldest log read with up to `count` entries.
    pub(super) fn answer_read(&mut self, id: u8, count: usize) {
        if let Some(read) = self.member(id).reads.pop_front() {
            self.answer(id, read, count);
        }
    }

    /// Answers a log read with up to `count` entries, even long after the request.
    pub(super) fn answer(&mut self, id: u8, PendingRead { to, entries, .. }: PendingRead, count: usize) {
        let read = match entries {
            None => LogRead::Dropped,
            Some(entries) => LogRead::Entries(entries[..count.min(entries.len())].concat().into()),
        };
        self.iterate(id, |replica, now| replica.step(now, Input::LogRead { to, read }));
    }

    /// Takes a checkpoint of the applied entries if they are in the log, and drops the log up to it.
    pub(super) fn take_checkpoint(&mut self, id: u8) {
        let member = self.member(id);
        if !member.disk.entries.starts_with(&member.applied) {
            return;
        }
        let checkpoint = member.applied.len() as Index;
        member.disk.checkpoint = checkpoint;
        let superseded: Vec<_> = self
            .replica(id)
            .followers()
            .filter_map(|(node, progress)| {
                let sent = progress.transfer?.checkpoint?;
                (sent.index < checkpoint).then_some(node)
            })
            .collect();
        for node in superseded {
            self.iterate(id, |replica, now| replica.step(now, Input::CheckpointSuperseded(node)));
        }
    }

    /// Carries out the oldest request about checkpoints, and reports the result.
    pub(super) fn work_transfer(&mut self, id: u8) -> bool {
        let Some(asked) = self.member(id).transfers.pop_front() else { return false };
        let member = self.member(id);
        let input = match asked {
            Output::OpenCheckpoint { to, .. } => {
                let index = member.disk.checkpoint;
                member.outgoing.insert(to.node, index);
                let bytes = member.file(index).len() as u64;
                Input::CheckpointOpened { to, checkpoint: Some(Checkpoint { index, bytes }) }
            }
            Output::Piece(PieceCommand::Read { to, index, offset, bytes_max }) => {
                let is_open = member.outgoing.get(&to.node) == Some(&index);
                let bytes = is_open.then(|| {
                    let file = member.file(index).split_off(offset as usize);
                    Bytes::copy_from_slice(&file[..file.len().min(bytes_max).min(PIECE_BYTES)])
                });
                Input::Piece(PieceEvent::Read { to, index, offset, bytes })
            }
            Output::Piece(PieceCommand::OpenPart { index, .. }) => {
                if member.disk.part.0 != index {
                    member.disk.part = (index, Vec::new());
                }
                Input::Piece(PieceEvent::Stored { index, bytes: member.disk.part.1.len() as u64 })
            }
            Output::Piece(PieceCommand::StorePart { index, offset, bytes }) => {
                assert_eq!((member.disk.part.0, member.disk.part.1.len() as u64), (index, offset));
                member.disk.part.1.extend_from_slice(&bytes);
                Input::Piece(PieceEvent::Stored { index, bytes: offset + bytes.len() as u64 })
            }
            Output::InstallPart { index } => member.install(index),
            other => panic!("not about checkpoints: {other:?}"),
        };
        self.iterate(id, |replica, now| replica.step(now, input));
        self.member(id).loaded = None;
        true
    }

    /// Delivers, syncs and reads until the cluster is idle. Time does not advance.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let is_busy = self.links.values().any(|link| !link.queue.is_empty())
                || self.members.iter().any(|member| {
                    !member.disk.submitted.is_empty()
                        || !member.disk.completed.is_empty()
                        || !member.reads.is_empty()
                        || !member.transfers.is_empty()
                });
            if !is_busy {
                return;
            }
            for (from, to) in self.pairs() {
                self.deliver(from, to);
            }
            for id in self.ids() {
                self.sync(id);
                self.answer_read(id, usize::MAX);
                self.work_transfer(id);
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Advances the time for all nodes.
    pub(super) fn advance(&mut self, by: Duration) {
        self.now += by;
        self.ids().for_each(|id| self.tick(id));
    }

    /// Gives each node the vitals of those that have a link to it, as the node around a replica does.
    pub(super) fn exchange_vitals(&mut self) {
        for (from, to) in self.pairs() {
            let vitals = self.replica(from).vitals_of(self.now, node(from));
            let is_up = self.link(from, to).is_up;
            self.iterate(to, |replica, _| {
                let reports = &mut replica.survey().reports;
                _ = if is_up { reports.insert(node(from), vitals) } else { reports.remove(&node(from)) };
            });
        }
    }

    /// Sends a tick to a node.
    pub(super) fn tick(&mut self, id: u8) {
        self.iterate(id, |replica, now| replica.step(now, Input::Tick));
    }

    pub(super) fn connect(&mut self, from: u8, to: u8) {
        self.link(from, to).is_up = true;
        let to = self.identity(to);
        self.iterate(from, |replica, now| replica.step(now, Input::Connected(to)));
    }

    /// Takes a link down. Messages that were sent may still arrive.
    pub(super) fn disconnect(&mut self, from: u8, to: u8) {
        self.link(from, to).is_up = false;
        self.iterate(from, |replica, now| replica.step(now, Input::Disconnected(node(to))));
    }

    pub(super) fn connect_all(&mut self) {
        for (from, to) in self.pairs() {
            if !self.link(from, to).is_up {
                self.connect(from, to);
            }
        }
    }

    /// Takes all links of a node down, in both directions. Messages on them are lost.
    pub(super) fn isolate(&mut self, id: u8) {
        for (from, to) in self.pairs() {
            if from == id || to == id {
                self.disconnect(from, to);
                self.link(from, to).queue.clear();
            }
        }
    }

    /// Kills and restarts a node. The first `kept` operations that it had given to its disk are done. Its
    /// links are down, and the messages on them remain. The node treats entries up to `applied` as committed.
    pub(super) fn restart(&mut self, id: u8, kept: usize, applied: Index) {
        for (from, to) in self.pairs() {
            if from == id || to == id {
                self.link(from, to).is_up = false;
            }
            if to == id {
                self.iterate(from, |replica, now| replica.step(now, Input::Disconnected(node(id))));
            }
        }
        let member = self.member(id);
        let mut disk = mem::take(&mut member.disk);
        disk.sync(kept);
        disk.submitted.clear();
        disk.completed.clear();
        disk.restart_log_if_it_differs();
        let applied = applied.max(disk.checkpoint).max(disk.installed.len() as Index);
        *member = Member::start(member.settings.clone(), disk, applied);
        self.iterate(id, |_, _| {});
    }

    /// Kills and restarts a node whose log is damaged after the first `left` entries. Its unfinished disk
    /// operations and the messages on its links are lost.
    pub(super) fn damage(&mut self, id: u8, left: usize) {
        self.isolate(id);
        let disk = &mut self.member(id).disk;
        // Entries in a checkpoint are not in the log.
        let left = left.max(disk.checkpoint as usize).max(disk.installed.len()).min(disk.entries.len());
        disk.held = disk.held.max(Some((disk.hard_state.term, Index::MAX))); // Its exact end is unknown.
        disk.entries.truncate(left);
        disk.commit = disk.commit.min(left as Index);
        let applied = disk.commit;
        self.restart(id, 0, applied);
    }

    /// Kills a node and restarts it with an empty disk, which gives it a new incarnation. Returns the data
    /// directory that it had.
    pub(super) fn wipe(&mut self, id: u8) -> (Incarnation, Disk) {
        let next = Incarnation(self.identity(id).incarnation.0 + 100);
        self.swap(id, (next, Disk::default()))
    }

    /// Kills a node and restarts it with another data directory. Returns the one that it had.
    pub(super) fn swap(&mut self, id: u8, (incarnation, disk): (Incarnation, Disk)) -> (Incarnation, Disk) {
        self.isolate(id);
        let (member, applied) = (self.member(id), disk.commit());
        let had = (
            mem::replace(&mut member.settings.incarnation, incarnation),
            mem::replace(&mut member.disk, disk),
        );
        self.restart(id, 0, applied);
        had
    }

    /// Kills and restarts a node. Everything that was not durable is lost, and so are the messages on its
    /// links.
    pub(super) fn crash(&mut self, id: u8) {
        self.isolate(id);
        let applied = self.member(id).disk.commit();
        self.restart(id, 0, applied);
    }
}
