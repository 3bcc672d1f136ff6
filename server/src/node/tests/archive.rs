//! Compares what the archive of node 1 restores with a model, while its cluster fails over and catches up.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::disks::take_checkpoint;
use super::*;
use crate::disk::simulated::Mounted;
use crate::disk::{Call, Cut, Hook, RealDisk};
use crate::offline::archive::{Archiver, Before, Clock, Coverage, Later, PassError, choose_backup};
use crate::offline::{Backups, Manifest, OfflineError, Replayed, check_and_judge, scheduled_backups};

/// 2026-12-24 03:15:00 UTC.
const START: Duration = Duration::from_secs(1_798_082_100);

#[derive(Clone, Debug)]
struct UnsyncedDisk;

impl Hook for UnsyncedDisk {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(&self, _: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        pass()
    }
}

/// An acknowledged write.
struct Written {
    index: Index,
    key: String,
    value: Option<String>,
    /// When it was sent.
    at: Duration,
}

struct Scenario {
    world: World,
    random: fastrand::Rng,
    leader: u8,
    /// The clock of the backups. It also runs while the cluster's timers stand still.
    time: Duration,
    writes: Vec<Written>,
    /// How far node 1 had committed at certain times.
    commits: Vec<(Duration, Index)>,
    counts: BTreeMap<&'static str, usize>,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut world = World::led(3, 2, Leadership::Elected, |settings| {
            (settings.checkpoint_interval_bytes, settings.log_retention_bytes) = (20_000, 0);
            settings.tail_bytes_max = 0;
        })
        .form();
        let leader = world.wait_for_leader();
        let (random, counts) = (fastrand::Rng::with_seed(seed), BTreeMap::new());
        Self { world, random, leader, time: START, writes: Vec::new(), commits: Vec::new(), counts }
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn write(&mut self) {
        let key = format!("key {}", self.random.u8(..8));
        let value = (self.random.u8(..4) > 0).then(|| format!("{:1000}", self.writes.len()));
        let operation = match &value {
            Some(value) => set(&key, value),
            None => write(Mutation::Delete { key: key.as_bytes() }),
        };
        let index = self.world.ask(self.leader, operation).receipt().index;
        self.writes.push(Written { index, key, value, at: self.time });
        let commit = self.world.machine(1).node.replica().map_or(0, |replica| replica.commit());
        self.commits.push((self.time, commit));
        self.time += Duration::from_millis(self.random.u64(1..700));
        self.finish_checkpoints();
    }

    fn finish_checkpoints(&mut self) {
        for id in self.world.ids() {
            let header = std::mem::take(&mut self.world.machine(id).checkpoints).pop();
            if let Some(header) =
                header.filter(|_| self.world.machine(id).node.base.storage.checkpoints.is_taking())
            {
                take_checkpoint(&mut self.world, id, &header);
                self.count("checkpoints");
            }
            self.world.machine(id).blocks.clear();
        }
        self.world.settle();
    }

    fn run_timers(&mut self, heartbeats: usize) {
        for _ in 0..heartbeats {
            self.world.advance(HEARTBEAT);
            self.world.settle();
            self.finish_checkpoints();
        }
    }

    /// Cuts a node off. A leader first gets writes that will never be committed, and the others elect another.
    fn cut_off(&mut self, id: u8) {
        self.world.isolate(id);
        if id != self.leader {
            return;
        }
        for request in 0..3 {
            self.world.request(id, 2, request, set("never committed", "value"));
            self.world.settle();
        }
        self.count(if id == 1 { "truncations" } else { "failovers" });
        self.find_leader(Some(id));
    }

    fn find_leader(&mut self, except: Option<u8>) {
        for _ in 0..200 {
            self.run_timers(1);
            let mut others = self.world.ids().filter(|id| Some(*id) != except);
            let leads =
                |id: &u8| self.world.machine(*id).node.replica().is_some_and(|replica| replica.is_leader());
            if let Some(leader) = others.find(leads) {
                return self.leader = leader;
            }
        }
        panic!("no node is elected");
    }

    fn reconnect(&mut self, id: u8) {
        let lacks = self.world.machine(id).node.replica().unwrap().last() + 1;
        if id == 1 && self.world.status(self.leader).status().log_first > lacks {
            self.count("transfers");
        }
        if self.random.bool() {
            self.world.restart(id);
        }
        self.world.meet_all();
        self.run_timers(30);
        self.world.answers(id);
        self.find_leader(None);
    }

    /// The keys after an entry.
    fn state(&self, last: Index) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let newest: BTreeMap<_, _> = self
            .writes
            .iter()
            .filter(|write| write.index <= last)
            .map(|write| (&write.key, &write.value))
            .collect();
        newest
            .into_iter()
            .filter_map(|(key, value)| Some((key.clone().into(), value.clone()?.into())))
            .collect()
    }
}

/// The cluster goes on while the archiver works.
impl Clock for RefCell<Scenario> {
    fn now(&self) -> Duration {
        let scenario = &mut *self.borrow_mut();
        if scenario.random.u8(..4) == 0 {
            scenario.write();
        }
        scenario.time
    }

    fn uptime(&self) -> Duration {
        self.now()
    }

    fn sleep(&self, time: Duration) {
        let scenario = &mut *self.borrow_mut();
        scenario.time += time;
        let log = &mut scenario.world.machine(1).log;
        log.request_durable_mark();
        assert!(log.step(Instant::now).unwrap().is_none());
    }
}

/// Runs the cluster and the backups of node 1. Only a node that is cut off for long leaves a gap.
fn run_cluster(scenario: &RefCell<Scenario>, backups: &Backups) {
    let new_archiver = || Archiver::new(backups, DATA.as_ref(), scenario);
    let random = |below: u8| scenario.borrow_mut().random.u8(..below);
    let mut archiver = new_archiver();
    let mut absent = None;
    for _ in 0..40 {
        let write_count = if random(12) == 0 { 70 } else { random(6) };
        (0..write_count).for_each(|_| scenario.borrow_mut().write());
        match (random(8), absent) {
            (0..=2, Some(id)) => {
                scenario.borrow_mut().reconnect(id);
                absent = None;
            }
            (0..=2, None) => {
                let id = if random(2) == 0 { 1 } else { scenario.borrow().leader };
                scenario.borrow_mut().cut_off(id);
                absent = Some(id);
            }
            (3, _) => archiver = new_archiver(),
            _ => {}
        }
        let has_gap = match archiver.pass() {
            Ok(_) => false,
            Err(PassError::NoBackup | PassError::Gap(_)) => true,
            Err(PassError::Failed(error)) => panic!("{error}"),
        };
        if has_gap || random(12) == 0 {
            let now = scenario.now().as_secs();
            archiver.add_backup(100, now, has_gap).unwrap();
        }
    }
}

/// Restores the state before a moment, and compares it with the model. Returns its last entry, and its backup.
fn restore(
    scenario: &Scenario,
    disk: &dyn Disk,
    directory: &Path,
    before: Before,
) -> Result<(Index, PathBuf), OfflineError> {
    let (backup, index) = choose_backup(disk, directory, before)?;
    let Replayed { store, last, .. } = Replayed::read(disk, &backup, Some(index)).unwrap();
    let items = store.scan(&Range { start: b"", end: RangeEnd::Open });
    let state: BTreeMap<_, _> = items.map(|item| (item.key.to_vec(), item.record.value.to_vec())).collect();
    assert!(state == scenario.state(last), "{before:?} has {:?}", state.keys());
    Ok((last, backup))
}

fn later(disk: &dyn Disk, backup: &Path) -> Later {
    Later::list(disk, backup, &Manifest::load(disk, backup).unwrap()).unwrap().unwrap()
}

fn check_archive(scenario: &mut Scenario, disk: &dyn Disk, directory: &Path) {
    let mut coverage = Coverage::default();
    let backups = scheduled_backups(disk, directory).unwrap();
    for backup in backups.iter().rev() {
        let judgement = check_and_judge(disk, backup, Index::MAX).unwrap();
        assert!(judgement.checked.findings.is_empty(), "{judgement:?}");
        coverage.extend_back(judgement.archive.unwrap());
    }
    for _ in 0..40 {
        let time = scenario.random.u64(START.as_secs()..scenario.time.as_secs() + 5);
        let is_covered =
            coverage.spans.iter().any(|span| (span.from_unix_seconds..=span.to_unix_seconds).contains(&time));
        match restore(scenario, disk, directory, Before::Time(time)) {
            Ok((last, backup)) if is_covered => {
                let mut writes = scenario.writes.iter().filter(|write| write.index <= last);
                assert!(writes.all(|write| write.at <= Duration::from_secs(time)), "a write after {time}");
                let complete_at =
                    Duration::from_secs(later(disk, &backup).state_time(last).complete_at.unwrap());
                let mut commits = scenario.commits.iter().filter(|(at, _)| *at < complete_at);
                assert!(
                    commits.all(|(_, commit)| *commit <= last),
                    "a write before {complete_at:?} is missing"
                );
                scenario.count("restored times");
            }
            Err(OfflineError::WrongUse(refusal)) if !is_covered => {
                scenario.count(if refusal.contains("in a gap") { "times in gaps" } else { "times outside" });
            }
            other => panic!("{time} in {coverage:?}: {other:?}"),
        }
        let span = coverage.spans[scenario.random.usize(..coverage.spans.len())];
        let index = scenario.random.u64(span.first..=span.last);
        assert_eq!(restore(scenario, disk, directory, Before::Entry(index + 1)).unwrap().0, index);
    }
}

#[test]
fn the_state_before_a_random_moment_is_that_of_the_model() {
    // Seed 11 makes a backup before the log has recorded the last commit. Seed 17 has a gap right after a backup.
    let is_exhaustive = std::env::var_os("QUORATE_EXHAUSTIVE").is_some();
    let seeds = if is_exhaustive { Vec::from_iter(0..300) } else { vec![0, 1, 2, 3, 4, 11, 17] };
    let mut counts = BTreeMap::new();
    for seed in seeds {
        eprintln!("seed {seed}");
        let scenario = RefCell::new(Scenario::new(seed));
        let directory = tempfile::tempdir().unwrap();
        let node = Arc::new(scenario.borrow().world.disk(1));
        let disk: Arc<dyn Disk> =
            Arc::new(Mounted { data: DATA.into(), node, other: Arc::new(UnsyncedDisk) });
        run_cluster(
            &scenario,
            &Backups::open(&disk, DATA.as_ref(), directory.path(), Cut::default()).unwrap(),
        );
        let mut scenario = scenario.into_inner();
        check_archive(&mut scenario, &*disk, directory.path());
        counts.extend(scenario.counts);
    }
    for event in ["checkpoints", "failovers", "truncations", "transfers", "restored times", "times in gaps"] {
        assert!(counts.contains_key(event), "no {event}");
    }
}

#[test]
fn an_idle_log_records_that_its_last_write_is_committed_but_not_one_without_a_quorum() {
    let (mut world, leader) = World::elected(3, 2);
    let recorded_commit = |world: &mut World| {
        let log = &mut world.machine(leader).log;
        log.request_durable_mark();
        log.step(Instant::now).unwrap();
        crate::offline::check(&world.disk(leader), DATA.as_ref()).unwrap().log.unwrap().committed
    };
    let index = world.ask(leader, set("key", "value")).receipt().index;
    assert_eq!(recorded_commit(&mut world), index);
    assert!(!world.machine(leader).log.awaits_commit());
    world.isolate(leader);
    world.request(leader, 1, 1, set("key", "value"));
    world.settle();
    assert_eq!(recorded_commit(&mut world), index);
}
