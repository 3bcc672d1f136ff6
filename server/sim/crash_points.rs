//! Cuts the power after every change to the disk.
//!
//! A run is recorded first: the directory is created, the cluster forms, entries are appended and truncated,
//! segments fill up, checkpoints are written, the log is shortened, and promises change. The test then
//! rebuilds the disk as it was after each change, and loses the data that was not durable in every way: all
//! of it, none of it, and each combination of sectors and names (a sample if there are many). The change
//! itself is torn at every byte of a header, at the ends of sectors, and at a sample of the bytes between.
//! The [`history`](super::history) judges what a node finds then. No durable entry may be missing, no entry
//! may be invented, and the log must always be a prefix of the log that the node wrote.
//!
//! The power also fails after each change of a recovery, and the next recovery must have the same result.
//! Whatever a recovery has found counts as durable. It must survive a power loss directly afterwards, even if
//! the process was only killed before and its last pages had never been synced (R18).
//!
//! Many crashes leave exactly the same files as an earlier one, because some changes make no difference: a
//! write may repeat the old bytes, or its file may have been removed. A node always finds the same in the
//! same files, so the test remembers that. It still judges each crash, because the expectations change.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::{fmt, thread};

use crate::node::RecoveryError;
use crate::storage::disk::simulated::{Change, Images, Kept, Replay, SimDisk};

use super::history::{Expectation, History};
use super::node::{Found, Shape, SimNode, recover};
use super::script::Script;
use super::{Random, is_exhaustive};

/// If a crash can leave more different states than this, only a random sample of them is tried.
const COMBINATIONS_MAX: u64 = 256;

/// The beginning and the end of a write have this number of bytes. Thorough runs tear the write at each of
/// these bytes. No header is longer.
const EDGE_BYTES: usize = 80;

const TORN: &str = "torn";

/// The number of recoveries whose results are remembered. Older results are not needed, because only crashes
/// after neighbouring changes leave the same files.
const KNOWN_MAX: usize = 4096;

/// A recorded run.
pub(super) struct Recording {
    pub(super) shape: Shape,
    pub(super) changes: Vec<Change>,
    pub(super) history: History,
    script: Script,
    pub(super) rolls: usize,
}

/// Records a run of a node. The node creates each segment when it needs it.
pub(super) fn record(shape: Shape, seed: u64, steps: u64) -> Recording {
    record_with(shape, seed, steps, |_| ())
}

/// Like [`record`], after `prepare` has changed the disk.
fn record_with(shape: Shape, seed: u64, steps: u64, prepare: impl FnOnce(&SimDisk)) -> Recording {
    let disk = SimDisk::default();
    disk.record();
    let (mut node, _) = SimNode::open(&disk, shape, History::new()).unwrap();
    prepare(&disk);
    let mut script = Script::new(shape, seed);
    script.begin(&mut node).unwrap();
    for _ in 0..steps {
        script.step(&mut node).unwrap();
    }
    script.settle(&mut node).unwrap();
    let history = node.history;
    let changes = disk.take_recorded();
    let is_roll = |change: &&Change| matches!(change, Change::Name { path, .. } if path.extension().is_some_and(|extension| extension == "log"));
    let rolls = changes.iter().filter(is_roll).count() - 1;
    Recording { shape, changes, history, script, rolls }
}

/// How much is tried.
#[derive(Clone, Copy)]
pub(super) struct Effort {
    /// The distance between two tested changes.
    pub(super) change_stride: usize,
    /// Number of combinations per change.
    pub(super) combinations: u64,
    /// The distance in bytes between two points at which a write is torn.
    pub(super) torn_stride: usize,
    /// Whether writes are also torn at every byte of their beginning and end, and around every sector's end.
    pub(super) tears_edges: bool,
    /// One of this many crash states is also tried with crashes during its recovery.
    pub(super) recovery_stride: u64,
}

impl Effort {
    const SAMPLE: Self = Self {
        change_stride: 101,
        combinations: 2,
        torn_stride: 1999,
        tears_edges: false,
        recovery_stride: 23,
    };
    /// Enough to find a bug that shows in many places.
    pub(super) const QUICK: Self = Self {
        change_stride: 7,
        combinations: 1,
        torn_stride: 4999,
        tears_edges: false,
        recovery_stride: 997,
    };
    const EVERYTHING: Self = Self {
        change_stride: 1,
        combinations: COMBINATIONS_MAX,
        torn_stride: 61,
        tears_edges: true,
        recovery_stride: 97,
    };
}

/// Counts what was tried.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Tally {
    pub(super) states: u64,
    /// The crash states that were recovered. The results of the others were known.
    pub(super) recovered: u64,
    pub(super) recoveries_crashed: u64,
    pub(super) continued: u64,
}

impl Tally {
    fn and(self, other: Self) -> Self {
        Self {
            states: self.states + other.states,
            recovered: self.recovered + other.recovered,
            recoveries_crashed: self.recoveries_crashed + other.recoveries_crashed,
            continued: self.continued + other.continued,
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, recovered, recoveries_crashed, continued } = self;
        write!(
            f,
            "{states} crash states ({recovered} recovered, the others had the same files), {recoveries_crashed} \
             crashes of recovery, {continued} runs continued: 0 lost, 0 invented, always a prefix"
        )
    }
}

/// Remembers what a node has found, by the [hash](Images::hash) of the files.
#[derive(Default)]
pub(super) struct Known {
    found: HashMap<blake3::Hash, Found>,
    /// The states of the disk from which a node recovered, and then found the same data again after another
    /// power loss.
    lasting: HashSet<blake3::Hash>,
}

impl Known {
    /// What a node finds on this disk, if it is known. If `lasts` is true, it must also be known that the
    /// node finds the same after another power loss.
    pub(super) fn get(&self, images: &Images, lasts: bool) -> Option<&Found> {
        let files = images.hash();
        // Changes that are not durable are not part of the hash, but the power loss may undo them.
        let is_enough = !lasts || images.is_durable() && self.lasting.contains(&files);
        self.found.get(&files).filter(|_| is_enough)
    }

    /// Remembers what a node has found on this disk. `lasts` says whether it found the same after another
    /// power loss.
    pub(super) fn add(&mut self, images: &Images, found: &Found, lasts: bool) {
        if self.found.len() >= KNOWN_MAX {
            *self = Self::default();
        }
        let files = images.hash();
        self.found.insert(files, found.clone());
        if lasts && images.is_durable() {
            self.lasting.insert(files);
        }
    }

    /// Returns what a node finds on this disk. Starts a node only if that is not known yet.
    pub(super) fn recover(&mut self, images: &Images, shape: Shape) -> Result<Found, RecoveryError> {
        if let Some(found) = self.get(images, false) {
            return Ok(found.clone());
        }
        let found = recover(&SimDisk::with(images.clone()), shape)?;
        self.add(images, &found, false);
        Ok(found)
    }
}

/// The trial of one recording.
struct Trial<'a> {
    recording: &'a Recording,
    effort: Effort,
    tally: Tally,
    random: Random,
    known: Known,
}

/// Checks that a node recovers from the states that a crash during a recorded run can leave on its disk.
///
/// # Panics
///
/// Panics if data is lost or invented.
pub(super) fn try_crashes(recording: &Recording, effort: Effort) -> Tally {
    try_share(recording, effort, 0, 1)
}

/// Like [`try_crashes`], with one thread per processor.
fn try_crashes_in_parallel(recording: &Recording, effort: Effort) -> Tally {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let shares: Vec<_> = (0..threads)
            .map(|share| scope.spawn(move || try_share(recording, effort, share, threads)))
            .collect();
        shares.into_iter().map(|share| share.join().unwrap()).fold(Tally::default(), Tally::and)
    })
}

fn try_share(recording: &Recording, effort: Effort, share: usize, shares: usize) -> Tally {
    let tally = Tally::default();
    let random = Random::new(3);
    let known = Known::default();
    let mut trial = Trial { recording, effort, tally, random, known };
    let mut replay = Replay::new(Images::default(), &recording.changes);
    let mut marks = recording.history.marks.iter().peekable();
    let mut expectation = &Expectation::default();
    for changes in 0..=recording.changes.len() {
        while let Some(mark) = marks.next_if(|mark| mark.changes <= changes) {
            expectation = &mark.expectation;
        }
        let images = replay.after(changes);
        if !changes.is_multiple_of(effort.change_stride) || changes / effort.change_stride % shares != share {
            continue;
        }
        trial.after_change(images, expectation, changes);
        if let Some(bytes) = replay.next_write_bytes() {
            let begin = trial.random.below(effort.torn_stride as u64) as usize;
            let is_torn_at =
                |at: &usize| at % effort.torn_stride == begin || effort.tears_edges && is_edge(*at, bytes);
            for torn in (0..bytes).filter(is_torn_at) {
                let torn = replay.torn(torn).expect("the next change is a write");
                trial.check(&torn.crashed(Kept::Everything), expectation, changes, TORN);
            }
        }
    }
    trial.tally
}

/// Whether a write of `bytes` bytes that is torn at `at` is torn near its beginning or end, or at the end of
/// a sector. The rest is payload, whose checksum detects any missing part.
fn is_edge(at: usize, bytes: usize) -> bool {
    let in_sector = at % 512;
    at < EDGE_BYTES || bytes - at <= EDGE_BYTES || in_sector <= 1 || in_sector == 511
}

impl Trial<'_> {
    fn after_change(&mut self, images: &Images, expectation: &Expectation, changes: usize) {
        // A killed process leaves all that it has written, synced or not.
        self.check(images, expectation, changes, "killed");
        self.check(&images.crashed(Kept::Nothing), expectation, changes, "nothing kept");
        self.check(&images.crashed(Kept::Everything), expectation, changes, "everything kept");
        match images.combinations() {
            Some(all @ 3..=COMBINATIONS_MAX) if all <= self.effort.combinations => {
                for number in 1..all - 1 {
                    let crashed = images.crashed(Kept::Combination(number));
                    self.check(&crashed, expectation, changes, "some kept");
                }
            }
            Some(0..=2) => {}
            _ => {
                for _ in 0..self.effort.combinations {
                    let crashed = images.crashed(Kept::Random(self.random.next()));
                    self.check(&crashed, expectation, changes, "some kept");
                }
            }
        }
    }

    fn check(&mut self, images: &Images, expectation: &Expectation, changes: usize, how: &str) {
        self.tally.states += 1;
        let wrong = |what: String| -> ! {
            panic!("after {changes} of {} changes, {how}: {what}", self.recording.changes.len())
        };
        // There are many torn states, and they are similar. Only a sample of them is recovered a second time.
        let lasts = how != TORN || self.tally.states.is_multiple_of(16);
        let goes_on = lasts && self.tally.states.is_multiple_of(self.effort.recovery_stride);
        if !goes_on && let Some(found) = self.known.get(images, lasts) {
            if let Err(what) = self.recording.history.judge(expectation, found) {
                wrong(what);
            }
            return;
        }
        self.tally.recovered += 1;
        let disk = SimDisk::with(images.clone());
        disk.record();
        let shape = self.recording.shape;
        let found = recover(&disk, shape).unwrap_or_else(|error| wrong(format!("refused: {error}")));
        if let Err(what) = self.recording.history.judge(expectation, &found) {
            wrong(what);
        }
        if lasts {
            // The node may acknowledge the recovered entries at once, so they must survive the next power
            // loss (R18).
            let again = self
                .known
                .recover(&disk.images().crashed(Kept::Nothing), shape)
                .unwrap_or_else(|error| wrong(format!("refused when recovered again: {error}")));
            if !found.is_same(&again) {
                wrong(format!("{} entries were found, and then {}", found.log.len(), again.log.len()));
            }
        }
        self.known.add(images, &found, lasts);
        if goes_on {
            self.crash_recovery(images, &disk.take_recorded(), expectation, &found, |what| wrong(what));
            self.go_on(images, expectation, &found, changes, how);
        }
    }

    /// Cuts the power or kills the process after each change of a recovery, and recovers again. The result
    /// must be the same, with one exception: data that a killed process had not synced may be lost if the
    /// power fails before the first recovery has completed.
    fn crash_recovery(
        &mut self,
        images: &Images,
        recovery: &[Change],
        expectation: &Expectation,
        found: &Found,
        wrong: impl Fn(String),
    ) {
        let mut replay = Replay::new(images.clone(), recovery);
        for done in 0..recovery.len() {
            let now = replay.after(done).clone();
            let kept = [Kept::Nothing, Kept::Everything, Kept::Random(self.random.next())];
            let torn = replay.next_write_bytes().and_then(|bytes| {
                let torn = replay.torn(self.random.below(bytes as u64) as usize)?;
                Some(torn.crashed(Kept::Everything))
            });
            let killed = Some(now.clone());
            for crashed in kept.map(|kept| now.crashed(kept)).into_iter().chain(torn).chain(killed) {
                self.tally.recoveries_crashed += 1;
                match self.known.recover(&crashed, self.recording.shape) {
                    Err(error) => wrong(format!("refused after {done} changes of recovery: {error}")),
                    Ok(again) if found.is_same(&again) => {}
                    Ok(_) if images.is_durable() => {
                        wrong(format!("{done} changes of recovery make another state"));
                    }
                    Ok(again) => {
                        if let Err(what) = self.recording.history.judge(expectation, &again) {
                            wrong(format!("after {done} changes of recovery: {what}"));
                        }
                    }
                }
            }
        }
    }

    /// Continues to run the node, and then cuts the power.
    fn go_on(
        &mut self,
        images: &Images,
        expectation: &Expectation,
        found: &Found,
        changes: usize,
        how: &str,
    ) {
        self.tally.continued += 1;
        let shape = self.recording.shape;
        let mut script = self.recording.script.clone();
        let disk = SimDisk::with(images.clone());
        let history = self.recording.history.at(expectation).resume(found);
        let (mut node, _) = SimNode::open(&disk, shape, history).unwrap();
        script.resume(&mut node, found.applied);
        let going_on = script.begin(&mut node).and_then(|()| {
            (0..20).try_for_each(|_| script.step(&mut node))?;
            script.settle(&mut node)
        });
        if let Err(error) = going_on {
            panic!("after {changes} changes, {how}: it cannot go on: {error}");
        }
        let history = node.history;
        let crashed = SimDisk::with(disk.images().crashed(Kept::Nothing));
        let judged = recover(&crashed, shape)
            .map_err(|error| error.to_string())
            .and_then(|found| history.judge(history.expectation(), &found));
        if let Err(what) = judged {
            panic!("after {changes} changes, {how}, and going on: {what}");
        }
    }
}

pub(super) const FOLLOWER: Shape = Shape { id: 2, m: 3, n: 2 };
pub(super) const ALONE: Shape = Shape { id: 1, m: 1, n: 1 };

/// The recorded runs: a follower whose leaders change, and a leader with clients.
pub(super) fn recordings() -> impl Iterator<Item = Recording> {
    [(FOLLOWER, 1, 700), (ALONE, 2, 500)].into_iter().map(|(shape, seed, steps)| record(shape, seed, steps))
}

/// A follower whose leaders change, and whose small batches carry zeros.
fn recording_with_direct_writes() -> Recording {
    record_with(FOLLOWER, 1, 700, SimDisk::allow_direct_writes)
}

#[test]
fn whatever_a_crash_keeps_a_node_finds_everything_durable_and_nothing_else() {
    let effort = if is_exhaustive() { Effort::EVERYTHING } else { Effort::SAMPLE };
    for recording in recordings().chain([recording_with_direct_writes()]) {
        let Recording { history, changes, rolls, .. } = &recording;
        println!(
            "{:?}: {} changes to the disk, {rolls} rolls, {} checkpoints, {} truncations, {} promises, {} entries \
             acknowledged",
            recording.shape,
            changes.len(),
            history.checkpoints.len(),
            history.truncations,
            history.hard_states,
            recording.script.acknowledged(),
        );
        let is_spare = |path: &Path| {
            path.to_string_lossy().contains("log/0")
                && path.extension().is_some_and(|extension| extension == "tmp")
        };
        let reuses = changes
            .iter()
            .filter(|change| matches!(change, Change::Name { from: Some(from), .. } if is_spare(from)));
        assert!(reuses.count() >= 3, "old files are used again");
        assert!(*rolls >= 3 && history.checkpoints.len() >= 3);
        assert!(recording.shape.id == 1 || history.truncations >= 3 && history.hard_states >= 3);
        println!("{}", try_crashes_in_parallel(&recording, effort));
    }
}
