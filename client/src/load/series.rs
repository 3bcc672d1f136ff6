//! The results of a load test for each second. A call counts in the second of its intended start.
//!
//! A second is open until all its calls have ended, because they still change its results. Calls begin in the
//! order of their intended starts. So only the seconds since the oldest call in flight are open, and the time
//! limit of calls keeps their number small. The measurement begins at the start of a second. All earlier
//! seconds belong to the warm-up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::report::{Second, TIME_MAX};

/// The number of unused histograms that are kept for later seconds.
const SPARE_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallEnd {
    Written,
    Read,
    Refused,
    Unknown,
}

#[derive(Debug)]
pub(super) struct Series {
    start: Instant,
    /// Results are counted in intervals of one second, but the first interval is shorter by this time. With a
    /// warm-up of 1.5 s it lasts only 0.5 s, so that the measurement begins with a new interval.
    lead: Duration,
    /// The number of seconds in the warm-up, including a shortened first one.
    warmup: usize,
    closed: Vec<Second>,
    /// The seconds whose results may still change: from the oldest one with calls in flight to the newest
    /// one.
    open: VecDeque<OpenSecond>,
    spare: Vec<Histogram<u32>>,
}

#[derive(Debug)]
struct OpenSecond {
    begun: u64,
    ended: u64,
    counts: Second,
    latency_us: Histogram<u32>,
}

impl Series {
    pub(super) fn new(start: Instant, warmup: Duration) -> Self {
        let whole = warmup.as_secs() + u64::from(warmup.subsec_nanos() > 0);
        Self {
            start,
            lead: Duration::from_secs(whole) - warmup,
            warmup: whole as usize,
            closed: Vec::new(),
            open: VecDeque::new(),
            spare: Vec::new(),
        }
    }

    /// Returns in which second the time `at` is, counted from 0.
    pub(super) fn number(&self, at: Instant) -> usize {
        (at.saturating_duration_since(self.start) + self.lead).as_secs() as usize
    }

    /// Counts a call that begins. Calls must begin in the order of their intended starts.
    pub(super) fn begin(&mut self, intended: Instant) {
        let number = self.number(intended);
        debug_assert!(number + 1 >= self.closed.len() + self.open.len(), "calls begin in order");
        while self.closed.len() + self.open.len() <= number {
            let latency_us = self.spare.pop().unwrap_or_else(empty);
            self.open.push_back(OpenSecond { begun: 0, ended: 0, counts: Second::default(), latency_us });
            self.close_ended();
        }
        self.open[number - self.closed.len()].begun += 1;
    }

    /// Counts a call that has ended, with its latency.
    pub(super) fn end(&mut self, intended: Instant, ended: CallEnd, latency: Duration) {
        let index = self.number(intended) - self.closed.len();
        self.open[index].end(ended, latency);
        if index == 0 {
            self.close_ended();
        }
    }

    /// Returns the results of a second. They may still change if the second has calls in flight.
    pub(super) fn second(&self, number: usize) -> Second {
        match number.checked_sub(self.closed.len()) {
            None => self.closed[number],
            Some(index) => self.open.get(index).map(OpenSecond::sum).unwrap_or_default(),
        }
    }

    /// Returns the results for each second of the measurement, whose length is `elapsed`. All calls must have
    /// ended.
    pub(super) fn measured(mut self, elapsed: Duration) -> Vec<Second> {
        self.closed.extend(self.open.iter().map(OpenSecond::sum));
        let seconds = elapsed.as_secs() + u64::from(elapsed.subsec_nanos() > 0);
        self.closed.resize(self.warmup + seconds as usize, Second::default());
        self.closed.split_off(self.warmup)
    }

    /// Closes the oldest seconds whose calls have all ended. The newest second stays open, because more calls
    /// may begin in it.
    fn close_ended(&mut self) {
        while self.open.len() > 1 && self.open[0].begun == self.open[0].ended {
            let Some(mut front) = self.open.pop_front() else { return };
            self.closed.push(front.sum());
            if self.spare.len() < SPARE_MAX {
                front.latency_us.reset();
                self.spare.push(front.latency_us);
            }
        }
    }
}

impl OpenSecond {
    fn end(&mut self, ended: CallEnd, latency: Duration) {
        self.ended += 1;
        match ended {
            CallEnd::Written => self.counts.writes += 1,
            CallEnd::Read => self.counts.reads += 1,
            CallEnd::Unknown => self.counts.unknown += 1,
            CallEnd::Refused => {
                self.counts.refused += 1;
                return;
            }
        }
        let latency_us = latency.as_micros() as u64;
        self.counts.max_us = self.counts.max_us.max(latency_us);
        self.latency_us.saturating_record(latency_us);
    }

    fn sum(&self) -> Second {
        let quantile = |quantile| self.latency_us.value_at_quantile(quantile);
        Second { p50_us: quantile(0.5), p99_us: quantile(0.99), ..self.counts }
    }
}

/// Returns an empty histogram for times in microseconds, with two significant digits.
fn empty() -> Histogram<u32> {
    Histogram::new_with_bounds(1, TIME_MAX.as_micros() as u64, 2)
        .expect("the bounds are constants that a histogram can have")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn seconds_are_counted_from_the_end_of_the_warmup() {
        let start = Instant::now();
        let mut series = Series::new(start, Duration::from_millis(1500));
        for at_ms in [0, 1499, 1500, 2499, 2500, 4600] {
            let at = start + at_ms * MILLISECOND;
            series.begin(at);
            series.end(at, CallEnd::Written, at_ms * MILLISECOND);
        }
        let seconds = series.measured(Duration::from_millis(3200));
        assert_eq!(seconds.iter().map(|second| second.writes).collect::<Vec<_>>(), [2, 1, 0, 1]);
        assert_eq!(
            seconds.iter().map(|second| second.max_us).collect::<Vec<_>>(),
            [2_499_000, 2_500_000, 0, 4_600_000]
        );
    }

    #[test]
    fn a_call_that_ends_long_after_its_second_still_belongs_to_it() {
        let start = Instant::now();
        let mut series = Series::new(start, Duration::ZERO);
        series.begin(start);
        for second in 1..20 {
            let at = start + Duration::from_secs(second);
            series.begin(at);
            series.end(at, CallEnd::Read, MILLISECOND);
        }
        assert_eq!((series.closed.len(), series.second(5).reads), (0, 1));
        series.end(start, CallEnd::Unknown, Duration::from_secs(19));
        assert_eq!((series.closed.len(), series.open.len(), series.spare.len()), (19, 1, SPARE_MAX));
        let first = series.measured(Duration::from_secs(20))[0];
        assert_eq!((first.unknown, first.reads, first.max_us), (1, 0, 19_000_000));
        assert!((18_900_000..19_200_000).contains(&first.p50_us), "{first:?}");
    }

    #[test]
    fn refused_calls_have_no_latency() {
        let start = Instant::now();
        let mut series = Series::new(start, Duration::ZERO);
        series.begin(start);
        series.end(start, CallEnd::Refused, MILLISECOND);
        let seconds = series.measured(MILLISECOND);
        assert_eq!(seconds, [Second { refused: 1, ..Second::default() }]);
    }
}
