//! Decides what the schedule does next. This reads no clock and no file.

use std::time::Duration;

use quorate_protocol::Incarnation;

use super::timetable::{Clocks, Timetable};

/// The first and the longest pause after a failure. It doubles each time.
const RETRY_PAUSE_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(15 * 60));

/// Under a supervisor, the program ends if it cannot copy entries for this long. Until it is started again, nothing is
/// copied, so a short failure must not end it.
const FAILURE_PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    /// Makes at most one backup, and ends at any failure.
    Once,
    /// Ends at a failure, so that the supervisor shows it, and tries again.
    Supervised,
    /// Tries again by itself.
    Alone,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ArchiveState {
    Content,
    WantsBackup,
    FailingFor(Duration),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BackupCause {
    Schedule,
    /// The archive cannot go on without it. This makes an extra backup.
    Gap,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    BackUp(BackupCause),
    /// A backup has failed, and is tried again after this time.
    Pause(Duration),
    /// The next backup is due after this time.
    Idle(Duration),
    Fail(&'static str),
}

/// What became of the last backup that this process has begun.
#[derive(Clone, Copy)]
enum Attempt {
    None,
    Succeeded,
    Failed { at: Duration, pause: Duration },
}

pub(super) struct Schedule {
    timetable: Timetable,
    mode: Mode,
    /// The data directory that the timetable is for.
    node: Option<Incarnation>,
    last: Attempt,
}

impl Schedule {
    pub(super) fn new(mut timetable: Timetable, mode: Mode, node: Option<Incarnation>) -> Self {
        if mode == Mode::Once {
            timetable.patience = Duration::ZERO;
        }
        Self { timetable, mode, node, last: Attempt::None }
    }

    pub(super) fn next(&self, now: Clocks, node: Option<Incarnation>, archive: ArchiveState) -> Step {
        let wait = self.timetable.wait(now);
        // After a restore, the backups are those of another cluster.
        let cause = if wait.is_zero() || node != self.node {
            Some(BackupCause::Schedule)
        } else {
            (archive == ArchiveState::WantsBackup).then_some(BackupCause::Gap)
        };
        match (cause, self.last, self.mode) {
            (_, Attempt::Failed { .. }, Mode::Once | Mode::Supervised) => {
                Step::Fail("a backup is due, but no good one could be made")
            }
            (None, ..) | (_, Attempt::Succeeded, Mode::Once) => self.without_backup(wait, archive),
            (_, Attempt::Failed { at, pause }, _) if now.running < at + pause => {
                Step::Pause(at + pause - now.running)
            }
            (Some(cause), ..) => Step::BackUp(cause),
        }
    }

    fn without_backup(&self, wait: Duration, archive: ArchiveState) -> Step {
        let failure = Step::Fail("the node's entries cannot be copied");
        match (archive, self.mode) {
            (ArchiveState::FailingFor(_), Mode::Once) => failure,
            (ArchiveState::FailingFor(time), Mode::Supervised) if time >= FAILURE_PATIENCE => failure,
            _ => Step::Idle(wait),
        }
    }

    pub(super) fn record_success(
        &mut self,
        cause: BackupCause,
        node: Option<Incarnation>,
        begun: Clocks,
        now: Clocks,
    ) {
        if cause == BackupCause::Schedule {
            self.timetable.record(begun, now);
        }
        self.node = node;
        self.last = Attempt::Succeeded;
    }

    /// Returns the pause until the next attempt, if this process makes one.
    pub(super) fn record_failure(&mut self, now: Clocks) -> Option<Duration> {
        let pause = match self.last {
            Attempt::Failed { pause, .. } => (pause * 2).min(RETRY_PAUSE_RANGE.1),
            _ => RETRY_PAUSE_RANGE.0,
        };
        let pause = pause.min(self.timetable.every);
        self.last = Attempt::Failed { at: now.running, pause };
        (self.mode == Mode::Alone).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::ArchiveState::{Content, FailingFor, WantsBackup};
    use super::*;

    const EVERY: Duration = Duration::from_secs(3600);
    const NODE: Option<Incarnation> = Some(Incarnation(1));

    fn at(seconds: u64) -> Clocks {
        Clocks { unix_seconds: 1_000_000 + seconds, running: Duration::from_secs(seconds) }
    }

    /// A schedule whose newest backup is 10 s old.
    fn schedule(mode: Mode) -> Schedule {
        Schedule::new(Timetable::begin(EVERY, Some(at(0).unix_seconds - 10), at(0)), mode, NODE)
    }

    #[test]
    fn an_extra_backup_does_not_move_the_next_regular_one_but_a_restore_does() {
        let mut schedule = schedule(Mode::Alone);
        assert_eq!(schedule.next(at(0), NODE, WantsBackup), Step::BackUp(BackupCause::Gap));
        schedule.record_success(BackupCause::Gap, NODE, at(0), at(1));
        assert_eq!(schedule.next(at(3589), NODE, Content), Step::Idle(Duration::from_secs(1)));
        assert_eq!(schedule.next(at(3590), NODE, WantsBackup), Step::BackUp(BackupCause::Schedule));
        assert_eq!(schedule.next(at(2), Some(Incarnation(2)), Content), Step::BackUp(BackupCause::Schedule));
    }

    #[test]
    fn a_failed_backup_is_repeated_after_growing_pauses_unless_another_program_does_that() {
        let mut alone = schedule(Mode::Alone);
        let pauses = [(); 10].map(|()| alone.record_failure(at(4000)).unwrap().as_secs());
        assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 320, 640, 900, 900]);
        assert_eq!(alone.next(at(4899), NODE, Content), Step::Pause(Duration::from_secs(1)));
        assert_eq!(alone.next(at(4900), NODE, Content), Step::BackUp(BackupCause::Schedule));
        for mut schedule in [Mode::Once, Mode::Supervised].map(schedule) {
            assert_eq!(schedule.record_failure(at(4000)), None);
            assert!(matches!(schedule.next(at(4000), NODE, Content), Step::Fail(_)));
        }
    }

    #[test]
    fn a_single_run_makes_one_backup_at_most() {
        let mut schedule = schedule(Mode::Once);
        schedule.record_success(BackupCause::Gap, NODE, at(0), at(1));
        assert!(matches!(schedule.next(at(4000), NODE, WantsBackup), Step::Idle(_)));
    }

    #[test]
    fn a_failing_archive_ends_a_single_run_at_once_and_a_supervised_one_after_a_minute() {
        let fails = |mode, seconds| {
            matches!(
                schedule(mode).next(at(0), NODE, FailingFor(Duration::from_secs(seconds))),
                Step::Fail(_)
            )
        };
        assert!(fails(Mode::Once, 0) && fails(Mode::Supervised, 60));
        assert!(!fails(Mode::Supervised, 59) && !fails(Mode::Alone, 9999));
    }
}
