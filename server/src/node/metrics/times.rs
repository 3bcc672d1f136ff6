//! Records when each entry of the log was appended, sent or acknowledged.

use std::collections::VecDeque;

use quorate_protocol::Index;

use crate::replica::Time;

/// The greatest number of stored times. At this number, the second of each pair of neighbouring times is
/// dropped. The entries of a dropped time then get the time of the entries before them.
pub(super) const TIMES_MAX: usize = 1 << 16;

/// The time at which each entry reached a stage, for example was sent. Consecutive entries with the same time
/// are stored together, as one run. A run ends where the next one begins. The newest run contains all later
/// entries.
#[derive(Debug, Default)]
pub(super) struct Times {
    /// A run is a series of consecutive entries with the same time. This holds the first entry and the time
    /// of each run, in ascending order.
    runs: VecDeque<(Index, Time)>,
}

impl Times {
    /// Sets the time for `first` and all later entries to `now`. Their earlier times are forgotten.
    pub(super) fn push(&mut self, first: Index, now: Time) {
        while self.runs.back().is_some_and(|(known, _)| *known >= first) {
            self.runs.pop_back();
        }
        if self.runs.len() == TIMES_MAX {
            self.merge_neighbours();
        }
        self.runs.push_back((first, now));
    }

    /// Replaces all times from `since` on with `now`.
    pub(super) fn postpone(&mut self, since: Time, now: Time) {
        if let Some(&(first, _)) = self.runs.iter().rev().take_while(|(_, time)| *time >= since).last() {
            self.push(first, now);
        }
    }

    /// Returns the time of an entry, and the last entry that has the same time. An entry before the first run
    /// gets the time of the first run. `None` if no time is stored.
    pub(super) fn of(&self, index: Index) -> Option<(Time, Index)> {
        let next = self.runs.partition_point(|(first, _)| *first <= index).max(1);
        let (_, time) = self.runs.get(next - 1)?;
        Some((*time, self.runs.get(next).map_or(Index::MAX, |(first, _)| first - 1)))
    }

    /// Forgets the times that apply only to entries below `index`.
    pub(super) fn forget_below(&mut self, index: Index) {
        while self.runs.get(1).is_some_and(|(next, _)| *next <= index) {
            self.runs.pop_front();
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.runs.len()
    }

    fn merge_neighbours(&mut self) {
        let mut is_second = true;
        self.runs.retain(|_| {
            is_second = !is_second;
            !is_second
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn a_time_holds_until_the_next_run_begins() {
        let mut times = Times::default();
        assert_eq!(times.of(7), None);
        times.push(5, ms(1));
        times.push(8, ms(2));
        let known = |index| times.of(index).unwrap();
        assert_eq!([known(5), known(7)], [(ms(1), 7); 2]);
        assert_eq!([known(8), known(900)], [(ms(2), Index::MAX); 2]);
        assert_eq!(known(3), (ms(1), 7), "older than anything known");
    }

    #[test]
    fn what_happened_last_to_an_entry_counts() {
        let mut times = Times::default();
        (1..=4).for_each(|at| times.push(10 * at, ms(at)));
        times.push(25, ms(9));
        assert_eq!(
            [times.of(24), times.of(25), times.of(30)].map(|known| known.unwrap().0),
            [ms(2), ms(9), ms(9)]
        );
    }

    #[test]
    fn forgetting_keeps_the_run_that_an_entry_is_in() {
        let mut times = Times::default();
        (1..=4).for_each(|at| times.push(10 * at, ms(at)));
        times.forget_below(25);
        assert_eq!((times.len(), times.of(25)), (3, Some((ms(2), 29))));
        times.forget_below(30);
        assert_eq!((times.len(), times.of(30)), (2, Some((ms(3), 39))));
        times.forget_below(900);
        assert_eq!((times.len(), times.of(900)), (1, Some((ms(4), Index::MAX))));
    }

    #[test]
    fn beyond_the_bound_neighbours_are_merged_and_the_earlier_time_counts() {
        let mut times = Times::default();
        (1..=TIMES_MAX as u64 + 1).for_each(|at| times.push(at, ms(at)));
        assert_eq!(times.len(), TIMES_MAX / 2 + 1);
        let last = TIMES_MAX as u64;
        let known = [1, 2, 3, last, last + 1].map(|at| times.of(at).unwrap());
        let expected = [(1, 2), (1, 2), (3, 4), (last - 1, last), (last + 1, Index::MAX)];
        assert_eq!(known, expected.map(|(at, through)| (ms(at), through)));
    }
}
