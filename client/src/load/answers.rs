//! Notes when writes were answered: how many were acknowledged in each second, the times in which none was,
//! and the failures. This shows for how long a fault has stopped the writes.
//!
//! All times count from the beginning of the measurement. Here, a write counts in the second in which its
//! answer came. In [`Series`](super::series::Series), it counts in the second in which it was due.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::report::{Failed, FailedWrites, GAP_MIN, GAPS_MAX, Gap};

/// Failed writes are counted together if they were sent within an interval of this length. The length doubles
/// each time that more than [`INTERVALS_MAX`] intervals have failures.
const INTERVAL: Duration = Duration::from_millis(10);

const INTERVALS_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Answers {
    /// The beginning of the measurement.
    begin: Instant,
    /// The planned length of the measurement.
    length: Duration,
    /// The number of writes that were acknowledged in each second.
    per_second: Vec<u64>,
    /// When the latest write was acknowledged; 0 before the first one.
    latest: Duration,
    /// The beginning and the end of each time without an acknowledged write.
    gaps: Vec<(Duration, Duration)>,
    /// The length of the shortest gap that is kept.
    gap_min: Duration,
    /// The failed writes, by the number of the interval in which they were sent.
    failed: BTreeMap<u128, FailedWrites>,
    interval: Duration,
}

impl Answers {
    pub(super) fn new(begin: Instant, length: Duration) -> Self {
        Self {
            begin,
            length,
            per_second: Vec::new(),
            latest: Duration::ZERO,
            gaps: Vec::new(),
            gap_min: GAP_MIN,
            failed: BTreeMap::new(),
            interval: INTERVAL,
        }
    }

    /// Notes that a write was acknowledged at the time `at`, which must not be before that of the previous
    /// write.
    pub(super) fn acknowledged(&mut self, at: Instant) {
        let Some(at) = at.checked_duration_since(self.begin).filter(|at| *at < self.length) else {
            return; // This was during the warm-up, or after the end.
        };
        let second = at.as_secs() as usize;
        if second >= self.per_second.len() {
            self.per_second.resize(second + 1, 0);
        }
        self.per_second[second] += 1;
        if at.saturating_sub(self.latest) >= self.gap_min {
            self.add_gap(at);
        }
        self.latest = at;
    }

    /// Notes a measured write that has failed.
    pub(super) fn failed(&mut self, sent: Instant, ended: Instant, outcome: Failed) {
        let (refused, unknown) = match outcome {
            Failed::Refused => (1, 0),
            Failed::Unknown => (0, 1),
        };
        let first_sent = sent.saturating_duration_since(self.begin);
        let last_ended = ended.saturating_duration_since(self.begin);
        self.count(FailedWrites { first_sent, last_ended, refused, unknown });
        while self.failed.len() > INTERVALS_MAX {
            self.interval *= 2;
            std::mem::take(&mut self.failed).into_values().for_each(|failed| self.count(failed));
        }
    }

    fn count(&mut self, failed: FailedWrites) {
        let number = failed.first_sent.as_nanos() / self.interval.as_nanos();
        let sum = self.failed.entry(number).or_insert(FailedWrites { refused: 0, unknown: 0, ..failed });
        *sum = FailedWrites {
            first_sent: sum.first_sent.min(failed.first_sent),
            last_ended: sum.last_ended.max(failed.last_ended),
            refused: sum.refused + failed.refused,
            unknown: sum.unknown + failed.unknown,
        };
    }

    fn add_gap(&mut self, end: Duration) {
        self.gaps.push((self.latest, end));
        if self.gaps.len() == 2 * GAPS_MAX {
            self.keep_longest_gaps();
        }
    }

    fn keep_longest_gaps(&mut self) {
        if self.gaps.len() > GAPS_MAX {
            self.gaps.select_nth_unstable_by_key(GAPS_MAX - 1, |(begin, end)| Reverse(*end - *begin));
            self.gaps.truncate(GAPS_MAX);
            let (begin, end) = self.gaps[GAPS_MAX - 1];
            self.gap_min = end - begin;
        }
    }

    /// Returns the number of writes that were acknowledged in each of the first `seconds`.
    pub(super) fn per_second(&mut self, seconds: usize) -> Vec<u64> {
        let mut per_second = std::mem::take(&mut self.per_second);
        per_second.resize(seconds, 0);
        per_second
    }

    /// Returns the gaps, which are times without an acknowledged write, in order of time. `elapsed` is the
    /// length of the measurement. Must be called only once, at the end.
    pub(super) fn gaps(&mut self, elapsed: Duration) -> Vec<Gap> {
        if elapsed.saturating_sub(self.latest) >= self.gap_min {
            self.add_gap(elapsed); // This gap lasts until the end of the measurement.
        }
        self.keep_longest_gaps();
        let mut gaps = std::mem::take(&mut self.gaps);
        // If the load test was stopped early, its last writes were answered after the end of the measurement.
        // So leave out gaps of which less than `GAP_MIN` is within the measurement.
        gaps.retain(|(begin, _)| *begin + GAP_MIN <= elapsed);
        gaps.sort_unstable();
        gaps.into_iter().map(|(begin, end)| Gap { begin, end: (end < elapsed).then_some(end) }).collect()
    }

    /// Returns the failed writes in the order in which they were sent.
    pub(super) fn failures(&mut self) -> Vec<FailedWrites> {
        std::mem::take(&mut self.failed).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn gap(begin_ms: u64, end_ms: u64) -> Gap {
        Gap { begin: ms(begin_ms), end: Some(ms(end_ms)) }
    }

    /// Returns `Answers` for writes that were acknowledged at these times, counted from the beginning of the
    /// measurement. The measurement begins 100 ms after `start`.
    fn acknowledged_at(start: Instant, times_ms: impl IntoIterator<Item = u64>) -> Answers {
        let mut answers = Answers::new(start + ms(100), Duration::MAX);
        times_ms.into_iter().for_each(|at_ms| answers.acknowledged(start + ms(100 + at_ms)));
        answers
    }

    #[test]
    fn a_write_counts_in_the_second_in_which_it_was_acknowledged() {
        let start = Instant::now();
        let mut answers = Answers::new(start + ms(100), ms(3500));
        for at_ms in [0, 99, 100, 1099, 1100, 3100, 3600, 4200] {
            answers.acknowledged(start + ms(at_ms));
        }
        assert_eq!(answers.per_second(4), [2, 1, 0, 1], "without the warm-up, and what came after the end");
        assert_eq!(acknowledged_at(start, [5]).per_second(2), [1, 0]);
    }

    #[test]
    fn times_without_an_acknowledged_write_are_gaps_if_they_last_10_ms() {
        let mut answers = acknowledged_at(Instant::now(), [9, 18, 28, 30, 700, 705, 709]);
        assert_eq!(answers.gaps(ms(715)), [gap(18, 28), gap(30, 700)]);
    }

    #[test]
    fn a_gap_that_no_write_has_ended_within_the_measurement_is_open() {
        let open = |begin_ms| Gap { begin: ms(begin_ms), end: None };
        let start = Instant::now();
        assert_eq!(acknowledged_at(start, [5, 30]).gaps(ms(40)), [gap(5, 30), open(30)]);
        assert_eq!(acknowledged_at(start, [5, 90]).gaps(ms(40)), [open(5)], "its end came too late");
        assert_eq!(acknowledged_at(start, [5, 38, 90]).gaps(ms(40)), [gap(5, 38)]);
        assert_eq!(acknowledged_at(start, []).gaps(ms(40)), [open(0)]);
    }

    #[test]
    fn of_too_many_gaps_the_longest_are_kept() {
        let many = 5 * GAPS_MAX as u64;
        let times_ms = (1..=many).map(|number| number * 20 + if number % 1000 == 0 { 9 } else { 0 });
        let gaps = acknowledged_at(Instant::now(), times_ms).gaps(ms(many * 20 + 9));
        assert_eq!(gaps.len(), GAPS_MAX);
        let longest = gaps.iter().filter(|gap| gap.end.is_none_or(|end| end - gap.begin == ms(29)));
        assert_eq!(longest.count() as u64, many / 1000);
        assert!(gaps.is_sorted_by_key(|gap| gap.begin));
    }

    #[test]
    fn failures_are_counted_by_when_they_were_sent() {
        let start = Instant::now();
        let mut answers = Answers::new(start, Duration::MAX);
        for (sent_ms, ended_ms, outcome) in
            [(57, 60, Failed::Refused), (12, 900, Failed::Unknown), (55, 58, Failed::Unknown)]
        {
            answers.failed(start + ms(sent_ms), start + ms(ended_ms), outcome);
        }
        let failed = |first_ms, last_ms, refused, unknown| FailedWrites {
            first_sent: ms(first_ms),
            last_ended: ms(last_ms),
            refused,
            unknown,
        };
        assert_eq!(answers.failures(), [failed(12, 900, 0, 1), failed(55, 60, 1, 1)]);
    }

    #[test]
    fn failures_of_a_long_time_are_counted_in_longer_intervals() {
        let start = Instant::now();
        let mut answers = Answers::new(start, Duration::MAX);
        let many = 3 * INTERVALS_MAX as u64;
        for number in 0..many {
            let sent = start + ms(number * INTERVAL.as_millis() as u64);
            answers.failed(sent, sent, Failed::Refused);
        }
        let failures = answers.failures();
        assert!((INTERVALS_MAX / 2..=INTERVALS_MAX).contains(&failures.len()), "{}", failures.len());
        assert_eq!(failures.iter().map(|failed| failed.refused).sum::<u64>(), many);
    }
}
