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

use quorate_protocol::{ClusterId, Index};

use super::Later;
use super::step::CORRECTION_MAX;
use crate::tools::offline::Manifest;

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
    steps_back: Vec<StepBack>,
}

#[derive(Clone, Copy, Debug)]
struct StepBack {
    /// The number of stretches before it.
    place: usize,
    from: u64,
    to: u64,
}

impl BackupTimes {
    pub(super) fn of(manifest: &Manifest, later: &Later, first_lost: Option<Index>) -> Self {
        let progress = later.progress;
        let mut walk = Walk {
            time: progress.begins_at,
            earliest: progress.begins_at.min(manifest.unix_seconds),
            last: later.base,
            stretches: Vec::new(),
            steps_back: Vec::new(),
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
        let Walk { stretches, steps_back, .. } = walk;
        Self { cluster: manifest.source.cluster_id(), base: later.base, first_lost, stretches, steps_back }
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
    steps_back: Vec<StepBack>,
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
            self.steps_back.push(StepBack { place: self.stretches.len(), from: self.time, to });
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
    let mut steps_back = Vec::new();
    for (number, backup) in backups.iter().enumerate() {
        let mut own = Vec::from_iter(backup.stretches.iter().map(|own| Stretch { backup: number, ..*own }));
        if let Some(previous) = all.last()
            && own[0].from < previous.end
        {
            let is_same_cluster = backups[previous.backup].cluster == backup.cluster;
            if !is_same_cluster || !is_hand_over(previous, own[0].from) {
                steps_back.push(StepBack { place: all.len(), from: previous.end, to: own[0].from });
            } else if !backups[previous.backup].has_lost(previous) {
                begin_at(&mut own, previous.end);
            }
        }
        steps_back
            .extend(backup.steps_back.iter().map(|step| StepBack { place: all.len() + step.place, ..*step }));
        all.extend(own);
    }
    let cut = all.into_iter().enumerate().map(|(place, stretch)| before_jump(stretch, place, &steps_back));
    cut.filter(|stretch| stretch.from < stretch.end).collect()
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
fn before_jump(stretch: Stretch, place: usize, steps_back: &[StepBack]) -> Stretch {
    let unseen_from = stretch.from.max(stretch.complete_at) + 1;
    let unseen = stretch.end.saturating_sub(unseen_from);
    if unseen < JUMP_SECONDS_MIN {
        return stretch;
    }
    let is_jump = |step: &&StepBack| {
        let size = step.from - step.to;
        let shared = stretch.end.min(step.from + 1).saturating_sub(unseen_from.max(step.to));
        // The clock has run for a while between the two steps, so they do not cover quite the same times.
        let nearly_size = size - size / 10;
        let is_covered = shared >= nearly_size;
        match place < step.place {
            // A pause of another length was a real one, so its times have two meanings.
            true => is_covered && unseen <= size + size / 10,
            // The clock may have returned at any time in the pause that takes it past the step.
            false => is_covered || unseen >= nearly_size && (unseen_from..stretch.end).contains(&step.from),
        }
    };
    let jump_starts = steps_back
        .iter()
        .filter(|step| step.from - step.to >= JUMP_SECONDS_MIN)
        .filter(is_jump)
        .map(|step| unseen_from.max(step.to));
    Stretch { end: jump_starts.min().unwrap_or(stretch.end), ..stretch }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stretch of which the passes have seen only the start.
    fn stretch(from: u64, end: u64) -> Stretch {
        Stretch { from, end, last: 5, complete_at: from, backup: 0 }
    }

    fn backup(times: &[(u64, u64)]) -> BackupTimes {
        let stretches = times.iter().map(|(from, end)| stretch(*from, *end)).collect();
        BackupTimes { cluster: None, base: 5, first_lost: None, stretches, steps_back: Vec::new() }
    }

    fn times(stretches: &[Stretch]) -> Vec<(u64, u64)> {
        stretches.iter().map(|stretch| (stretch.from, stretch.end)).collect()
    }

    /// Where a stretch ends that comes before or after a step from 5000 back to 4000.
    fn end_beside_step(is_before: bool, (from, end): (u64, u64)) -> u64 {
        let step = StepBack { place: 1, from: 5000, to: 4000 };
        before_jump(stretch(from, end), usize::from(!is_before), &[step]).end
    }

    #[test]
    fn a_pause_before_a_step_back_is_a_jump_only_if_both_cover_the_same_times_within_a_tenth() {
        let end = |times| end_beside_step(true, times);
        let jumps = [(3999, 4900), (3999, 5100), (3949, 5000), (4100, 5100)];
        assert_eq!(jumps.map(end), [4000, 4000, 4000, 4101]);
        for pause in [(3999, 4899), (3999, 5101), (4101, 5100), (4499, 5400)] {
            assert_eq!(end(pause), pause.1);
        }
    }

    #[test]
    fn a_pause_after_a_step_back_is_a_jump_if_it_is_long_enough_to_undo_the_step() {
        let end = |times| end_beside_step(false, times);
        assert_eq!([(3999, 4900), (3999, 9000), (4499, 5400)].map(end), [4000, 4000, 4500]);
        for pause in [(4499, 5399), (5000, 9000), (1000, 4500)] {
            assert_eq!(end(pause), pause.1);
        }
    }

    #[test]
    fn times_that_a_pass_has_seen_and_pauses_or_steps_of_under_a_minute_are_no_jump() {
        let end = |stretch, from| before_jump(stretch, 0, &[StepBack { place: 1, from, to: 4000 }]).end;
        assert_eq!(end(stretch(3999, 4060), 4060), 4000);
        assert_eq!(end(stretch(3999, 4059), 4060), 4059);
        assert_eq!(end(stretch(3999, 4060), 4059), 4060);
        assert_eq!(end(Stretch { complete_at: 4990, ..stretch(3999, 5000) }, 5000), 5000);
    }

    #[test]
    fn a_step_within_a_later_backup_comes_after_the_pauses_before_it() {
        let mut second = backup(&[(3990, 3999), (3999, 9000), (4000, 4010)]);
        second.steps_back.push(StepBack { place: 2, from: 5000, to: 4000 });
        let all = stretches(&[backup(&[(3980, 3990)]), second]);
        assert_eq!(times(&all), [(3980, 3990), (3990, 3999), (3999, 9000), (4000, 4010)]);
    }

    #[test]
    fn a_backup_keeps_the_times_of_its_last_pass_unless_it_has_lost_their_entries() {
        let with_lost = |first_lost| {
            let first = BackupTimes { first_lost, ..backup(&[(110, 125)]) };
            times(&stretches(&[first, backup(&[(120, 122), (122, 130), (100, 105)])]))
        };
        for first_lost in [None, Some(7)] {
            assert_eq!(with_lost(first_lost), [(110, 125), (125, 130), (100, 105)]);
        }
        assert_eq!(with_lost(Some(6)), [(110, 125), (120, 122), (122, 130), (100, 105)]);
    }

    #[test]
    fn an_overlap_of_two_backups_is_a_step_back_if_one_pass_cannot_explain_it() {
        let overlaps = [(1004, 1120), (1005, 1120), (1004, 1121)];
        assert_eq!(overlaps.map(|(from, end)| is_hand_over(&stretch(from, end), 1000)), [true, false, false]);
    }

    #[test]
    fn an_earlier_reading_is_a_step_back_only_beyond_a_correction() {
        let after = |reading| {
            let mut walk =
                Walk { time: 100, earliest: 100, last: 5, stretches: Vec::new(), steps_back: Vec::new() };
            walk.advance(reading, 90);
            (times(&walk.stretches), walk.time, walk.steps_back.len())
        };
        assert_eq!(after(101), (vec![(100, 101)], 101, 0));
        assert_eq!(after(100), (vec![], 100, 0));
        assert_eq!(after(96), (vec![], 100, 0));
        assert_eq!(after(95), (vec![(100, 101)], 95, 1));
    }
}
