//! Runs one cluster after another on the same machines, and notes their states.

use std::cell::RefCell;
use std::fmt::Display;
use std::sync::Arc;

use quorate_protocol::shard::Slots;

use super::super::disks::take_checkpoint;
use super::clock::MachineClock;
use super::history::{History, Keys, Start, State, owned_keys};
use super::moves::OpenMove;
use super::*;
use crate::replica::Replica;
use crate::tools::offline::NewCluster;
use crate::tools::offline::archive::Clock;

/// The value that only leaders without a quorum get.
pub(super) const NEVER_COMMITTED: &str = "never committed";

pub(super) fn all_keys() -> impl Iterator<Item = String> {
    (0..8).map(|number| format!("key {number}"))
}

/// Large values let the log move on after few writes.
pub(super) fn padded(value: &str) -> String {
    format!("{value:>1000}")
}

pub(super) struct Scenario {
    pub(super) world: World,
    pub(super) leader: u8,
    /// The node that is cut off.
    pub(super) absent: Option<u8>,
    pub(super) open_move: Option<OpenMove>,
    /// It also runs while the cluster's timers stand still.
    pub(super) clock: MachineClock,
    /// The last is that of the running cluster.
    pub(super) histories: Vec<History>,
    /// Draws the writes. The kinds of events come from another generator, which the archiver's calls do not advance.
    pub(super) random: fastrand::Rng,
    value_count: u64,
    pub(super) seen: RefCell<BTreeSet<&'static str>>,
}

fn new_world(m: u8, n: u8) -> World {
    World::led(m, n, Leadership::Elected, |settings| {
        (settings.checkpoint_interval_bytes, settings.log_retention_bytes) = (20_000, 0);
        settings.tail_bytes_max = 0;
    })
}

fn copy_tree(from_disk: &dyn Disk, from: &Path, to_disk: &dyn Disk, to: &Path) {
    if let Ok(names) = from_disk.list(from) {
        to_disk.create_directory(to).unwrap();
        names.iter().for_each(|name| copy_tree(from_disk, &from.join(name), to_disk, &to.join(name)));
    } else {
        let bytes = from_disk.open_read(from).unwrap().read_all(usize::MAX).unwrap();
        to_disk.create(to).unwrap().write_all_at(&bytes, 0).unwrap();
    }
}

impl Scenario {
    pub(super) fn new(random: fastrand::Rng) -> Self {
        let mut scenario = Self {
            world: new_world(1, 1),
            leader: 1,
            absent: None,
            open_move: None,
            clock: MachineClock::new(),
            histories: Vec::new(),
            random,
            value_count: 0,
            seen: RefCell::default(),
        };
        scenario.begin_empty();
        scenario
    }

    pub(super) fn see(&self, what: &'static str) {
        self.seen.borrow_mut().insert(what);
    }

    /// Prints a line of the story that a failed test shows.
    pub(super) fn trace(&self, what: impl Display) {
        let time = self.clock.now().as_secs_f64();
        eprintln!("{:8.3} {time:.3} at entry {}: {what}", self.clock.uptime.as_secs_f64(), self.commit());
    }

    pub(super) fn history(&self) -> &History {
        self.histories.last().unwrap()
    }

    fn replica(&self, id: u8) -> Option<&Replica> {
        self.world.machines[usize::from(id) - 1].node.replica()
    }

    pub(super) fn leader_store(&self) -> &Store {
        self.world.machines[usize::from(self.leader) - 1].node.store()
    }

    /// How far node 1 has committed.
    pub(super) fn commit(&self) -> Index {
        self.replica(1).map_or(0, Replica::commit)
    }

    /// The first entry that the log of node 1 still has.
    pub(super) fn log_first(&self) -> Index {
        self.world.machines[0].log.reader().first()
    }

    fn incarnation(&self, id: u8) -> Incarnation {
        Incarnation(1000 * self.histories.len() as u64 + u64::from(id))
    }

    /// Starts a cluster of three with empty disks. It repeats indexes, as restored clusters did up to 0.1.7.
    pub(super) fn begin_empty(&mut self) {
        let mut world = new_world(3, 2);
        world.ids().for_each(|id| world.restart_on(id, &SimDisk::default(), self.incarnation(id)));
        self.replace_world(world);
        let first = State { index: 0, at: self.clock.uptime, slots: Slots::all(), keys: Keys::new() };
        self.histories.push(History::new(Start::Empty, first));
        self.note_progress();
    }

    /// Starts a cluster of one from a backup, which must have the `wanted` state.
    pub(super) fn begin_restored(&mut self, cluster: NewCluster, wanted: &State) {
        let mut world = new_world(1, 1);
        let settings = DirectorySettings {
            cluster: "test".into(),
            node: node_id(1),
            quorums: world.quorums,
            leadership: world.leadership,
            durability: Durability::Fsync,
        };
        // A restore in place writes beside the data that it replaces, and reads that.
        let old_disk: Arc<dyn Disk> = Arc::new(self.world.disk(1));
        let restored = Path::new("/restored");
        cluster.write(&old_disk, restored, &settings, self.incarnation(1), SEGMENT_BYTES_MIN).unwrap();
        let disk = SimDisk::default();
        copy_tree(&*old_disk, restored, &disk, DATA.as_ref());
        world.restart_on(1, &disk, self.incarnation(1));
        self.replace_world(world);

        // Until it resumes, a shard also has the slots of a move that was open.
        let keys = owned_keys(self.leader_store());
        let values = |keys: &Keys| {
            let owned = keys.iter().filter(|(key, _)| wanted.slots.has_key(key.as_bytes()));
            Vec::from_iter(owned.map(|(key, (value, _))| (key.clone(), value.clone())))
        };
        assert_eq!(values(&keys), values(&wanted.keys), "the restored cluster has other keys");
        let first = State { index: self.commit(), at: self.clock.uptime, slots: wanted.slots.clone(), keys };
        self.histories.push(History::new(Start::Restored, first));
        if self.leader_store().shard().is_some() {
            self.resume_shard();
        }
        self.note_progress();
    }

    fn replace_world(&mut self, world: World) {
        if let Some(former) = self.histories.last_mut() {
            former.ended_at = Some(self.clock.uptime);
        }
        self.world = world.form();
        self.leader = self.world.wait_for_leader();
        (self.absent, self.open_move) = (None, None);
        self.trace(format_args!("cluster {} begins", self.histories.len()));
    }

    pub(super) fn next_value(&mut self) -> String {
        self.value_count += 1;
        self.value_count.to_string()
    }

    /// Sets or deletes a key, and lets up to this many milliseconds pass.
    pub(super) fn write(&mut self, milliseconds_max: u64) {
        let slots = &self.history().present().slots;
        let keys: Vec<_> = all_keys().filter(|key| slots.has_key(key.as_bytes())).collect();
        let key = self.random.choice(keys).unwrap();
        if self.random.u8(..4) == 0 {
            let delete = write(Mutation::Delete { key: key.as_bytes() });
            let revision = self.world.ask(self.leader, delete).receipt().index;
            self.note_change(revision, |state| _ = state.keys.remove(&key));
        } else {
            let value = self.next_value();
            let revision = self.world.ask(self.leader, set(&key, &padded(&value))).receipt().index;
            self.note_change(revision, |state| _ = state.keys.insert(key, (value, revision)));
        }
        self.clock.uptime += Duration::from_millis(self.random.u64(1..=milliseconds_max));
        self.finish_checkpoints();
    }

    /// Notes what the entry with this revision has changed.
    pub(super) fn note_change(&mut self, revision: Index, change: impl FnOnce(&mut State)) {
        let applied = self.replica(self.leader).unwrap().applied();
        let index = revision - (self.leader_store().revision(applied) - applied);
        let mut state = State { index, at: self.clock.uptime, ..self.history().present().clone() };
        change(&mut state);
        self.histories.last_mut().unwrap().states.push(state);
        self.note_progress();
    }

    fn note_progress(&mut self) {
        let last = self.world.ids().filter_map(|id| self.replica(id)).map(Replica::last).max().unwrap_or(0);
        let commit = self.commit();
        let history = self.histories.last_mut().unwrap();
        history.commits.push((self.clock.uptime, commit));
        history.last = history.last.max(last);
    }

    fn finish_checkpoints(&mut self) {
        for id in self.world.ids() {
            let machine = self.world.machine(id);
            if let Some(header) = std::mem::take(&mut machine.checkpoints).pop()
                && machine.node.base.storage.checkpoints.is_taking()
            {
                take_checkpoint(&mut self.world, id, &header);
                self.see("checkpoint");
            }
            self.world.machine(id).blocks.clear();
        }
        self.world.settle();
    }

    pub(super) fn run_timers(&mut self, heartbeats: usize) {
        for _ in 0..heartbeats {
            self.world.advance(HEARTBEAT);
            self.world.settle();
            self.finish_checkpoints();
        }
        self.note_progress();
    }

    /// Lets time pass without a write. After an idle second, a log records its commit.
    pub(super) fn wait(&mut self, time: Duration) {
        if time >= SECOND {
            self.record_commit();
        }
        self.clock.uptime += time;
    }

    /// Node 1 learns of the commit with a heartbeat, and writes it to its log.
    fn record_commit(&mut self) {
        self.run_timers(1);
        let log = &mut self.world.machine(1).log;
        log.request_durable_mark();
        assert!(log.step(Instant::now).unwrap().is_none());
    }

    /// Cuts a node off. A leader first gets writes that will never be committed, and the others elect another.
    pub(super) fn cut_off(&mut self, id: u8) {
        self.world.isolate(id);
        self.absent = Some(id);
        if id != self.leader {
            return;
        }
        // A shard would refuse a key of another slot.
        let slots = &self.history().present().slots;
        let key = all_keys().find(|key| slots.has_key(key.as_bytes())).unwrap();
        for request in 0..3 {
            self.world.request(id, 2, request, set(&key, NEVER_COMMITTED));
            self.world.settle();
        }
        self.see(if id == 1 { "truncation" } else { "failover" });
        self.find_leader();
    }

    fn find_leader(&mut self) {
        for _ in 0..200 {
            self.run_timers(1);
            let mut present = self.world.ids().filter(|id| Some(*id) != self.absent);
            if let Some(leader) = present.find(|id| self.replica(*id).is_some_and(Replica::is_leader)) {
                return self.leader = leader;
            }
        }
        panic!("no node is elected");
    }

    pub(super) fn reconnect(&mut self, id: u8) {
        let lacks = self.replica(id).unwrap().last() + 1;
        if id == 1 && self.world.status(self.leader).status().log_first > lacks {
            self.see("transfer");
        }
        if self.random.bool() {
            self.world.restart(id);
        }
        self.absent = None;
        self.world.meet_all();
        self.run_timers(30);
        self.world.answers(id);
        self.find_leader();
    }
}

/// The cluster goes on while the archiver works.
impl Clock for RefCell<Scenario> {
    fn now(&self) -> Duration {
        let scenario = &mut *self.borrow_mut();
        if scenario.random.u8(..4) == 0 {
            // A longer time between the readings of both clocks would look like a step.
            scenario.write(40);
        }
        scenario.clock.now()
    }

    fn uptime(&self) -> Duration {
        self.borrow().clock.uptime
    }

    fn sleep(&self, time: Duration) {
        let scenario = &mut *self.borrow_mut();
        scenario.clock.uptime += time;
        scenario.record_commit();
    }
}
