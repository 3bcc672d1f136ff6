//! Tells which state each time stands for, although the clock may have been set.
//!
//! The files of an archive are in the order of their entries, and each has a reading of the clock. The state stays the same
//! from one reading to the next, which makes a *stretch*. With a steady clock, each stretch begins where the last one ends.
//! A step forwards leaves a gap. After a step back, a time lies in two stretches.
//!
//! A step forwards goes unnoticed if it happens between two processes, as it looks like a pause of the schedule. If the
//! clock also steps back over the same times, that pause was a jump, and its stretch ends before them:
//!
//! ```text
//! readings    10:00:00   10:00:05   11:00:10   11:00:15   10:00:20   10:00:25
//!                                 ^ no pass has seen this hour     ^ which the clock shows now
//! ```

use std::ops::RangeInclusive;

use quorate_protocol::{ClusterId, Index};

use super::Later;
use super::step::CORRECTION_MAX;
use crate::offline::Manifest;

/// Times are rounded up, which can add a second to a correction.
const CORRECTION_SECONDS_MAX: u64 = CORRECTION_MAX.as_secs() + 1;

/// A shorter jump cannot be told from the usual time between two passes.
const JUMP_SECONDS_MIN: u64 = 60;

/// How long the last pass of a backup may take, which begins when the next backup is copied.
const HAND_OVER_SECONDS_MAX: u64 = 120;

/// The times, in seconds since 1970, that stand for the state after one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stretch {
    pub(super) from: u64,
    /// The first time after the stretch.
    pub(super) end: u64,
    pub(super) last: Index,
    /// The state has all that the node had at this time. No pass has seen the rest of the stretch.
    pub(super) complete_at: u64,
    /// The number of the backup in the timeline.
    pub(super) backup: usize,
}

impl Stretch {
    pub(super) fn has(&self, time: u64) -> bool {
        (self.from..self.end).contains(&time)
    }
}

/// The stretches of one backup.
#[derive(Debug)]
pub(super) struct BackupTimes {
    pub(super) cluster: Option<ClusterId>,
    /// The entry that the later entries continue.
    pub(super) base: Index,
    /// The first entry that cannot be read.
    pub(super) first_lost: Option<Index>,
    pub(super) stretches: Vec<Stretch>,
    /// For each step back, the times that the clock shows again.
    repeated: Vec<RangeInclusive<u64>>,
}

impl BackupTimes {
    pub(super) fn of(manifest: &Manifest, later: &Later, first_lost: Option<Index>) -> Self {
        let progress = later.progress;
        let mut walk = Walk {
            time: progress.begins_at,
            earliest: progress.begins_at.min(manifest.unix_seconds),
            last: later.base,
            stretches: Vec::new(),
            repeated: Vec::new(),
        };
        let mut steps = later.steps.iter().peekable();
        for file in later.files.iter().map(Some).chain([None]) {
            let next_first = file.map_or(progress.last + 1, |file| file.first);
            while let Some(step) = steps.next_if(|step| step.last < next_first) {
                walk.end_with(step.from, step.complete_at);
                walk.jump(step.to);
            }
            if let Some(file) = file {
                walk.advance(file.until, file.since);
                walk.last = walk.last.max(file.last);
            }
        }
        walk.end_with(progress.ends_at, progress.next_since());
        let Walk { stretches, repeated, .. } = walk;
        Self { cluster: manifest.source.cluster_id(), base: later.base, first_lost, stretches, repeated }
    }

    /// Whether a damaged file is needed for the state of a stretch, or to know when that ends.
    pub(super) fn has_lost(&self, stretch: &Stretch) -> bool {
        self.first_lost.is_some_and(|first_lost| first_lost <= stretch.last + 1)
    }
}

/// Goes through the readings of one backup.
struct Walk {
    /// Where the next stretch begins.
    time: u64,
    /// A reading from this time on is no step back. At first it is earlier than `time`, because a backup also gets the files
    /// of the passes that were made while it was copied.
    earliest: u64,
    last: Index,
    stretches: Vec<Stretch>,
    repeated: Vec<RangeInclusive<u64>>,
}

impl Walk {
    /// Goes on to a reading at which the state may change.
    fn advance(&mut self, reading: u64, complete_at: u64) {
        if reading + CORRECTION_SECONDS_MAX < self.earliest {
            // No file records this step, as in an archive of 0.1.7.
            self.push(self.time + 1, complete_at.min(self.time));
            self.jump(reading);
        } else if reading > self.time {
            self.push(reading, complete_at);
            self.earliest = reading;
        }
    }

    /// Goes on to a reading at which the state is still the same.
    fn end_with(&mut self, reading: u64, complete_at: u64) {
        self.advance(reading, complete_at);
        self.push(self.time + 1, complete_at);
    }

    fn jump(&mut self, to: u64) {
        if to < self.time {
            self.repeated.push(to..=self.time);
        }
        (self.time, self.earliest) = (to, to);
    }

    fn push(&mut self, end: u64, complete_at: u64) {
        self.stretches.push(Stretch { from: self.time, end, last: self.last, complete_at, backup: 0 });
        self.time = end;
    }
}

/// The stretches of several backups, which are ordered from old to new.
pub(super) fn stretches(backups: &[BackupTimes]) -> Vec<Stretch> {
    let mut all: Vec<Stretch> = Vec::new();
    let mut repeated = Vec::new();
    for (number, backup) in backups.iter().enumerate() {
        let mut own = Vec::from_iter(backup.stretches.iter().map(|own| Stretch { backup: number, ..*own }));
        if let Some(previous) = all.last()
            && own[0].from < previous.end
        {
            let is_same_cluster = backups[previous.backup].cluster == backup.cluster;
            if !is_same_cluster || !is_hand_over(previous, own[0].from) {
                repeated.push(own[0].from..=previous.end);
            } else if !backups[previous.backup].has_lost(previous) {
                begin_at(&mut own, previous.end);
            }
        }
        repeated.extend_from_slice(&backup.repeated);
        all.extend(own);
    }
    all.into_iter().map(|stretch| before_jump(stretch, &repeated)).filter(|own| own.from < own.end).collect()
}

/// Whether the end of a backup overlaps the start of the next one only because of its last pass.
fn is_hand_over(end: &Stretch, next_begins_at: u64) -> bool {
    end.complete_at <= next_begins_at + CORRECTION_SECONDS_MAX
        && end.end <= next_begins_at + HAND_OVER_SECONDS_MAX
}

/// Takes the earlier times from the first stretches of a backup, up to its first step.
fn begin_at(stretches: &mut [Stretch], time: u64) {
    let mut previous_end = stretches[0].from;
    for stretch in stretches {
        if stretch.from != previous_end {
            break;
        }
        previous_end = stretch.end;
        stretch.from = stretch.from.max(time);
        stretch.end = stretch.end.max(time);
    }
}

/// The part of a stretch before the times that the clock has only jumped over. The part after them does not count either:
/// if the jump was the return from a step back, the clock has shown those times before the state was written.
fn before_jump(stretch: Stretch, repeated: &[RangeInclusive<u64>]) -> Stretch {
    let unseen_from = stretch.from.max(stretch.complete_at) + 1;
    // Nearly all stretches are short, and a faulty clock may have made many steps.
    let repeated = if stretch.end < unseen_from + JUMP_SECONDS_MIN { &[] } else { repeated };
    let jumps = repeated.iter().filter_map(|times| {
        let length = times.end() - times.start();
        let from = unseen_from.max(*times.start());
        let end = stretch.end.min(times.end() + 1);
        // The clock has run for a while between the two steps, so they do not cover quite the same times.
        (end.saturating_sub(from) >= JUMP_SECONDS_MIN.max(length - length / 10)).then_some(from)
    });
    Stretch { end: jumps.min().unwrap_or(stretch.end), ..stretch }
}
