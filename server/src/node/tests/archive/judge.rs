//! Judges what the tools answer for a time or an index.
//!
//! | asked for | an answer must | must be answered | must be refused |
//! |---|---|---|---|
//! | a time | have no later write, and what the last pass before it has found | between two good passes, unless the clock has stepped over it | in a gap, or if passes have seen it twice with different states |
//! | an index | end with that entry | if a backup has it, and only one cluster had it | if several clusters in the directory had it |
//!
//! Each answer must also have the keys and revisions that the cluster of its backup had after its last entry.

use super::clock::{ClockStep, HORIZON, StepKind};
use super::history::{History, Start, owned_keys};
use super::journal::{Backup, Journal, Mark};
use super::scenario::{NEVER_COMMITTED, Scenario};
use super::*;
use crate::storage::disk::RealDisk;
use crate::tools::offline::archive::{Before, Coverage, Later, PASS_INTERVAL, Span, choose_backup};
use crate::tools::offline::{Manifest, OfflineError, Replayed, check, scheduled_backups};

/// The numbers of times and of indexes that are asked for at the end of a run.
const TIMES: usize = 60;
const INDEXES: usize = 25;

/// How much older than its time a state may be, while neither the process nor its node is away.
const INCOMPLETE_FOR_MAX: Duration = PASS_INTERVAL.saturating_mul(3);

/// The answer for a time or an index.
#[derive(Clone, Debug)]
pub(super) struct Reached {
    pub(super) backup: PathBuf,
    pub(super) last: Index,
}

#[derive(Clone, Copy)]
pub(super) struct Judge<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) journal: &'a Journal,
    /// The directory of the backups, or a copy of it.
    pub(super) directory: &'a Path,
}

/// The times that `check` says a directory can restore.
fn promised_spans(directory: &Path) -> Vec<Span> {
    let mut coverage = Coverage::default();
    for backup in scheduled_backups(&RealDisk, directory).unwrap().iter().rev() {
        coverage.extend_back(check(&RealDisk, backup).unwrap().archive.unwrap_or_default());
    }
    coverage.spans
}

impl Judge<'_> {
    pub(super) fn judge_all(&self, earlier_answers: &[Reached], random: &mut fastrand::Rng) {
        self.check_backups();
        let is_plain = self.scenario.histories.len() == 1 && self.scenario.clock.steps.len() == 1;
        let spans = is_plain.then(|| promised_spans(self.directory));
        for _ in 0..TIMES {
            let time = self.draw_time(random);
            let is_answered = self.judge_time(time).is_some();
            if let Some(spans) = &spans {
                let has_time = |span: &Span| (span.from_unix_seconds..=span.to_unix_seconds).contains(&time);
                assert_eq!(is_answered, spans.iter().any(has_time), "time {time}, with {spans:?}");
            }
        }
        for _ in 0..INDEXES {
            let history = random.choice(&self.scenario.histories).unwrap();
            self.judge_index(history.first() + random.u64(..history.last - history.first() + 3));
        }
        earlier_answers.iter().for_each(|reached| self.judge_again(reached));
        self.check_that_restores_have_skipped();
    }

    pub(super) fn check_backups(&self) {
        for backup in scheduled_backups(&RealDisk, self.directory).unwrap() {
            let checked = check(&RealDisk, &backup).unwrap();
            assert!(checked.ok, "{} is reported as damaged: {:?}", backup.display(), checked.findings);
        }
    }

    pub(super) fn history_of(&self, backup: &Path) -> &History {
        &self.scenario.histories[self.journal.backup_at(backup).cluster]
    }

    /// Most times were shown by the clock. Some are beside those.
    pub(super) fn draw_time(&self, random: &mut fastrand::Rng) -> u64 {
        let clock = &self.scenario.clock;
        let moment = Duration::from_secs(random.u64(HORIZON.as_secs()..=clock.uptime.as_secs()));
        let shift = if random.u8(..4) == 0 { random.i64(-30..=30) } else { 0 };
        clock.shown_at(moment).as_secs().saturating_add_signed(shift)
    }

    /// Checks that an answer is right, and that a refusal has a reason.
    pub(super) fn judge_time(&self, time: u64) -> Option<Reached> {
        let answer = self.ask_time(time);
        if self.is_required(time) {
            let reached =
                answer.unwrap_or_else(|error| panic!("{} is refused: {error}", self.describe(time)));
            self.note_required(time, &reached);
            return Some(reached);
        }
        answer.inspect_err(|error| assert_eq!(error.exit_code(), 2, "no file is damaged: {error}")).ok()
    }

    /// Checks that an answer is right. A refusal always passes.
    pub(super) fn ask_time(&self, time: u64) -> Result<Reached, OfflineError> {
        let moments = self.moments(time);
        let is_ambiguous = self.has_two_states(&moments);
        if is_ambiguous {
            self.scenario.see("time that was shown twice");
        }
        if moments.iter().all(|moment| self.journal.lacks(*moment, self.margin(*moment))) {
            self.scenario.see("time in a gap");
        }
        let (backup, before) = choose_backup(&RealDisk, self.directory, Before::Time(time))?;
        let reached = Reached { backup, last: before - 1 };
        let asked = format!("{} gives {reached:?}", self.describe(time));
        self.compare(&reached, &Replayed::read(&RealDisk, &reached.backup, Some(before)).expect(&asked));
        assert!(!is_ambiguous, "{asked}, but has two states");
        let faults: Option<Vec<_>> = moments.iter().map(|moment| self.fault(&reached, *moment)).collect();
        assert!(faults.is_none(), "{asked}, which is wrong for each of its moments: {faults:?}");
        self.judge_complete_at(time, &reached, &asked);
        Ok(reached)
    }

    /// The moments that a time may mean, oldest first. A step of the clock stands for the times that it has skipped, and
    /// for those that would have come before a pass noticed it. But a time that was shown does not mean an evident jump.
    pub(super) fn moments(&self, unix_seconds: u64) -> Vec<Duration> {
        let clock = &self.scenario.clock;
        let time = Duration::from_secs(unix_seconds);
        let mut moments = clock.showings(time);
        let was_shown = !moments.is_empty();
        let stands_for_time = |step: &&ClockStep| {
            let has_skipped = (step.before..step.after).contains(&time);
            let unnoticed_for = self.journal.next_mark_at(step.at).unwrap_or(clock.uptime) - step.at;
            let was_next = (step.before..step.before + unnoticed_for + SECOND).contains(&time);
            match step.kind {
                StepKind::Correction => has_skipped,
                StepKind::Jump if was_shown && self.journal.surrounds(step.at) => was_next,
                StepKind::Lasting | StepKind::Jump => has_skipped || was_next,
            }
        };
        moments.extend(clock.steps.iter().filter(stands_for_time).map(|step| step.at));
        moments.sort_unstable();
        moments
    }

    fn describe(&self, time: u64) -> String {
        format!("time {time} (uptime {:?})", self.moments(time))
    }

    /// Times are rounded to seconds.
    fn margin(&self, moment: Duration) -> Duration {
        SECOND + self.scenario.clock.blur(moment)
    }

    fn marks_around(&self, moment: Duration) -> Option<&[Mark]> {
        self.journal.marks_around(moment, self.margin(moment))
    }

    /// Why a state is not that of a moment.
    fn fault(&self, reached: &Reached, moment: Duration) -> Option<String> {
        let history = self.history_of(&reached.backup);
        let margin = self.margin(moment);
        let written_at = history.state_after(reached.last).at;
        let archived = self.marks_around(moment).map_or(0, |marks| marks[0].commit);
        if self.journal.lacks(moment, margin) {
            Some("the archive cannot have that moment".into())
        } else if history.ended_at.is_some_and(|ended_at| ended_at + margin < moment) {
            Some("its cluster had been replaced".into())
        } else if written_at > moment + self.scenario.clock.blur(moment) {
            Some(format!("it has a write from uptime {written_at:?}"))
        } else if reached.last < archived {
            Some(format!("entry {archived} had been archived by then"))
        } else {
            None
        }
    }

    /// Checks the time by which the tools say that the state is complete.
    fn judge_complete_at(&self, time: u64, reached: &Reached, asked: &str) {
        let manifest = Manifest::load(&RealDisk, &reached.backup).unwrap();
        let later = Later::list(&RealDisk, &reached.backup, &manifest).unwrap().unwrap();
        let complete_at = later.state_time(reached.last).complete_at;
        let clock = &self.scenario.clock;
        // It is rounded down, so the clock may have shown only the seconds after it.
        let earliest = (0..=3).filter_map(|seconds| {
            Some(self.moments(complete_at? + seconds).first()?.saturating_sub(Duration::from_secs(seconds)))
        });
        if let Some(moment) = earliest.min() {
            let committed =
                self.history_of(&reached.backup).committed_before(moment.saturating_sub(clock.blur(moment)));
            assert!(
                committed <= reached.last,
                "{asked}, but entry {committed} is from before {complete_at:?}"
            );
        }
        let is_prompt = |moment: &Duration| {
            self.marks_around(*moment).is_some_and(|marks| marks.iter().all(|mark| !mark.is_late))
        };
        if self.is_required(time) && self.moments(time).iter().all(is_prompt) {
            let is_close = complete_at.is_some_and(|at| at + INCOMPLETE_FOR_MAX.as_secs() >= time);
            assert!(is_close, "{asked}, which is said to be complete only at {complete_at:?}");
            self.scenario.see("time that is close to complete");
        }
    }

    /// Whether passes have seen two of these moments, and have archived a write that lies between them.
    fn has_two_states(&self, moments: &[Duration]) -> bool {
        // An overlap that is as small as a correction cannot be told from one.
        let marks = |moment: Duration| self.journal.marks_around(moment, self.margin(moment) + 2 * SECOND);
        let mut seen = moments.iter().filter_map(|moment| Some((*moment, marks(*moment)?[0])));
        let (Some((first_moment, _)), Some((_, last_mark))) = (seen.next(), seen.next_back()) else {
            return false;
        };
        let history = &self.scenario.histories[self.journal.backups[last_mark.backup].cluster];
        history.state_after(last_mark.commit).at > first_moment + self.margin(first_moment)
    }

    pub(super) fn is_required(&self, time: u64) -> bool {
        let clock = &self.scenario.clock;
        let may_have_crossed = |step: &ClockStep| {
            let doubt = self.journal.silence_around(step.at, clock.uptime) + 2 * SECOND;
            let crossed = step.before.min(step.after) - doubt..=step.before.max(step.after) + doubt;
            step.kind == StepKind::Lasting && crossed.contains(&Duration::from_secs(time))
        };
        let moments = self.moments(time);
        !moments.is_empty()
            && moments.iter().all(|moment| self.marks_around(*moment).is_some())
            && !clock.steps.iter().any(may_have_crossed)
    }

    fn note_required(&self, time: u64, reached: &Reached) {
        self.scenario.see("required time");
        let moment = self.moments(time)[0];
        if self.scenario.clock.steps.iter().any(|step| step.kind == StepKind::Jump && step.at < moment) {
            self.scenario.see("time after a jump");
        }
        if self.history_of(&reached.backup).ended_at.is_some() {
            self.scenario.see("time of a former cluster");
        }
    }

    /// Asks for the state after an entry: of the directory, and of a backup of each cluster that has it.
    fn judge_index(&self, last: Index) {
        let backups = || self.journal.backups.iter().filter(|backup| backup.exists);
        let history = |backup: &Backup| &self.scenario.histories[backup.cluster];
        let clusters = |has: &dyn Fn(&Backup) -> bool| {
            BTreeSet::from_iter(backups().filter(|backup| has(backup)).map(|backup| backup.cluster))
        };
        let certain = clusters(&|backup| (history(backup).first() + 1..=backup.last).contains(&last));
        let possible = clusters(&|backup| history(backup).may_have_had(last));
        match self.ask_index(self.directory, last) {
            Ok(reached) => {
                assert!(
                    certain.len() < 2,
                    "--before {} gives {reached:?}, but the clusters {certain:?} had that index",
                    last + 1
                );
                self.scenario.see("answered index");
                if self.history_of(&reached.backup).ended_at.is_some() {
                    self.scenario.see("index of a former cluster");
                }
            }
            Err(_) if certain.len() > 1 => self.scenario.see("index of several clusters"),
            Err(error) => {
                let is_there = backups().any(|backup| backup.has_state_after(last));
                // A cluster that has begun empty may be an accident, so the operator must name a backup.
                let is_after_loss = backups()
                    .next_back()
                    .is_some_and(|newest| newest.cluster > 0 && history(newest).start == Start::Empty);
                let has_reason = !is_there || possible.len() > 1 || is_after_loss;
                assert!(has_reason, "--before {} is refused: {error}", last + 1);
            }
        }
        for cluster in possible {
            if let Some(backup) = backups().find(|own| own.cluster == cluster && own.has_state_after(last)) {
                self.ask_index(&self.directory.join(&backup.name), last).unwrap();
            }
        }
    }

    /// `path` is the directory, or one backup.
    pub(super) fn ask_index(&self, path: &Path, last: Index) -> Result<Reached, OfflineError> {
        let (backup, before) = choose_backup(&RealDisk, path, Before::Entry(last + 1))?;
        let reached = Reached { backup, last };
        self.compare_unless_uncommitted(&reached, &Replayed::read(&RealDisk, &reached.backup, Some(before))?);
        Ok(reached)
    }

    /// The backup and the index that a time has led to name the same state for good.
    fn judge_again(&self, reached: &Reached) {
        let chosen = choose_backup(&RealDisk, &reached.backup, Before::Entry(reached.last + 1));
        match chosen.and_then(|(backup, before)| Replayed::read(&RealDisk, &backup, Some(before))) {
            Ok(replayed) => {
                self.compare(reached, &replayed);
                self.scenario.see("repeated answer");
            }
            Err(error) => assert!(!self.journal.backup_at(&reached.backup).is_whole, "{reached:?}: {error}"),
        }
    }

    /// A backup may end with entries that its node could not commit. They count until later entries contradict them.
    pub(super) fn compare_unless_uncommitted(&self, reached: &Reached, replayed: &Replayed) {
        let backup = self.journal.backup_at(&reached.backup);
        let is_in_tail = (backup.last + 1..=backup.manifest.last).contains(&reached.last);
        if !is_in_tail || owned_keys(&replayed.store).values().all(|(value, _)| value != NEVER_COMMITTED) {
            self.compare(reached, replayed);
        }
    }

    fn compare(&self, reached: &Reached, Replayed { store, last, .. }: &Replayed) {
        assert_eq!(*last, reached.last);
        let keys = owned_keys(store);
        assert_eq!(keys, self.history_of(&reached.backup).state_after(*last).keys, "the keys of {reached:?}");
        if store.application_keys() > keys.len() as u64 {
            self.scenario.see("state with keys of other slots");
        }
        if keys.values().any(|(_, revision)| revision > last) {
            self.scenario.see("state with revisions above its index");
        }
    }

    /// A restored cluster begins after the one that it replaces, and after all that have backups.
    fn check_that_restores_have_skipped(&self) {
        let histories = &self.scenario.histories;
        for (place, history) in histories.iter().enumerate().filter(|(_, own)| own.start == Start::Restored) {
            let with_backups = self.journal.backups.iter().filter(|backup| backup.exists);
            let formers = with_backups.map(|backup| backup.cluster).filter(|cluster| *cluster < place);
            for former in formers.chain([place - 1]) {
                assert!(
                    history.first() > histories[former].last,
                    "cluster {place} repeats indexes of {former}"
                );
            }
        }
    }
}
