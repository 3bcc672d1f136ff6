//! Short measurements of the costs that every write includes: a sync, a round trip and a wake-up. They run
//! before the nodes start.
//!
//! Each probe makes a limited number of measurements in a limited time. It uses no part of Quorate, and
//! leaves no files. Its results describe only that moment: a minute later, other programs may slow the
//! machine down.

mod fsync;
mod loopback;
mod timer;

use std::time::Duration;

/// The measured times of a probe, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Times(Vec<Duration>);

impl Times {
    fn new(mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        Self(times)
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    /// The given percentile, in whole microseconds, rounded down. 0 if there are no times.
    fn us_at(&self, percent: usize) -> u64 {
        let rank = (self.count() * percent).div_ceil(100).max(1);
        self.0.get(rank - 1).map_or(0, |time| time.as_micros() as u64)
    }

    fn joined(self, other: Self) -> Self {
        Self::new([self.0, other.0].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(times: impl IntoIterator<Item = u64>) -> Times {
        Times::new(times.into_iter().map(Duration::from_micros).collect())
    }

    #[test]
    fn percentiles_are_times_that_were_measured() {
        let times = micros((1..=200).rev());
        assert_eq!([50, 90, 99, 100].map(|percent| times.us_at(percent)), [100, 180, 198, 200]);
        let few = micros([7, 5, 9]);
        assert_eq!([50, 90, 99, 100].map(|percent| few.us_at(percent)), [7, 9, 9, 9]);
        assert_eq!(micros([]).us_at(50), 0);
    }

    #[test]
    fn joined_times_are_in_order_again() {
        assert_eq!(micros([3, 9]).joined(micros([1, 5])), micros([1, 3, 5, 9]));
    }
}
