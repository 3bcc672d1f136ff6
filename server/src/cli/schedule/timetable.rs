//! Decides when the next backup is due, even if the clock is wrong or is set.

use std::time::Duration;

/// How long the program waits after its start if the newest backup is dated in the future. This gives a time
/// server the chance to correct the machine's clock. After the wait, the program makes a backup anyway.
const CLOCK_PATIENCE: Duration = Duration::from_secs(5 * 60);

/// What both clocks of the machine show.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    /// The time of day, in seconds since 1970. It may be wrong, and may be set at any time.
    pub(super) unix_seconds: u64,
    /// The time since the start of the program. It cannot be set, but may stand still while the machine
    /// sleeps.
    pub(super) running: Duration,
}

/// Decides when the next backup is due.
pub(super) struct Timetable {
    pub(super) every: Duration,
    /// When the last backup was begun; `None` if there is none.
    last: Option<Clocks>,
    /// The longest wait for the next backup if the last backup is dated in the future.
    pub(super) patience: Duration,
}

impl Timetable {
    /// `newest` is when the newest existing backup was begun, in seconds since 1970.
    pub(super) fn begin(every: Duration, newest: Option<u64>, now: Clocks) -> Self {
        let last = newest.map(|unix_seconds| Clocks { unix_seconds, ..now });
        Self { every, last, patience: every.min(CLOCK_PATIENCE) }
    }

    /// The time until the next backup is due.
    pub(super) fn wait(&self, now: Clocks) -> Duration {
        let Some(last) = self.last else { return Duration::ZERO };
        let running = now.running.saturating_sub(last.running);
        match now.unix_seconds.checked_sub(last.unix_seconds) {
            Some(age) => self.every.saturating_sub(running.max(Duration::from_secs(age))),
            None => self.patience.saturating_sub(running),
        }
    }

    /// Records a backup that was begun at the time `begun` and has just ended. If the
    /// backup took longer than the interval, the backups that were due meanwhile are skipped.
    pub(super) fn record(&mut self, begun: Clocks, now: Clocks) {
        let took = now.running.saturating_sub(begun.running);
        let since_due = Duration::from_nanos((took.as_nanos() % self.every.as_nanos()) as u64);
        let left_out = took - since_due;
        self.last = Some(Clocks {
            unix_seconds: begun.unix_seconds + left_out.as_secs(),
            running: begun.running + left_out,
        });
        // If the clock is set back later, this backup seems to be from the future. The program must then
        // still wait the full interval, which it measures by its own running time.
        self.patience = self.every;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;
    const EVERY: Duration = Duration::from_secs(24 * HOUR);
    /// The time of day at which the program starts.
    const START: u64 = 1_798_082_100;

    /// Both clocks, some seconds after the start.
    fn after(seconds: u64) -> Clocks {
        Clocks { unix_seconds: START + seconds, running: Duration::from_secs(seconds) }
    }

    /// The seconds to wait, if the clocks show `now`, and the newest backup at the start was begun at
    /// `newest`.
    fn wait(newest: Option<u64>, now: Clocks) -> u64 {
        Timetable::begin(EVERY, newest, after(0)).wait(now).as_secs()
    }

    #[test]
    fn a_start_waits_until_the_newest_backup_is_one_interval_old() {
        assert_eq!(wait(None, after(0)), 0);
        assert_eq!(wait(Some(START), after(0)), 24 * HOUR);
        assert_eq!(wait(Some(START - 23 * HOUR), after(0)), HOUR);
        assert_eq!(wait(Some(START - 23 * HOUR), after(HOUR)), 0);
        // The machine was off for longer than the interval.
        assert_eq!(wait(Some(START - 100 * HOUR), after(0)), 0);
    }

    #[test]
    fn a_backup_from_the_future_delays_the_next_one_only_until_the_clock_had_time_to_be_set() {
        let patience = CLOCK_PATIENCE.as_secs();
        let newest = Some(START + 100_000 * HOUR);
        assert_eq!(wait(newest, after(0)), patience);
        assert_eq!(wait(newest, after(patience)), 0);
        // The clock was hours behind at the start, and is set a minute later.
        let set = Clocks { unix_seconds: START + 5 * HOUR, running: Duration::from_secs(60) };
        assert_eq!(wait(Some(START + 4 * HOUR), set), 23 * HOUR);
    }

    #[test]
    fn the_interval_ends_by_the_clock_that_shows_more() {
        let mut timetable = Timetable::begin(EVERY, None, after(0));
        timetable.record(after(0), after(10));
        assert_eq!(timetable.wait(after(10)).as_secs(), 24 * HOUR - 10);
        let shown = |unix_seconds, running| Clocks { unix_seconds, running: Duration::from_secs(running) };
        // The machine slept for 20 hours.
        assert_eq!(timetable.wait(shown(START + 21 * HOUR, HOUR)).as_secs(), 3 * HOUR);
        // The time of day was set back, by hours or by years.
        assert_eq!(timetable.wait(shown(START + HOUR, 21 * HOUR)).as_secs(), 3 * HOUR);
        assert_eq!(timetable.wait(shown(0, 21 * HOUR)).as_secs(), 3 * HOUR);
    }

    #[test]
    fn backups_are_due_at_multiples_of_the_interval_however_long_they_take() {
        let wait = |took| {
            let mut timetable = Timetable::begin(Duration::from_secs(60), None, after(0));
            timetable.record(after(0), after(took));
            timetable.wait(after(took)).as_secs()
        };
        assert_eq!([0, 1, 59, 60, 61, 150].map(wait), [60, 59, 1, 60, 59, 30]);
    }
}
