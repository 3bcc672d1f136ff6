//! Histograms as the status of a node reports them.
//!
//! The benchmark harness asks for all histograms every second, and needs only quantiles. So two significant
//! digits are enough. Clients subtract an earlier histogram from a later one to get the values recorded in
//! between. So a request for a histogram does not reset it.

use std::time::Duration;

use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2Serializer};

/// The number of significant digits that a histogram keeps of each value.
const DIGITS: u8 = 2;

/// The longest time that a histogram can record: one hour. Longer times count as one hour.
const MICROS_MAX: u64 = 3_600_000_000;

/// The greatest number of entries or bytes that a histogram can record. Greater numbers count as this one.
const COUNT_MAX: u64 = 1 << 40;

/// A histogram of microseconds.
pub(super) fn of_micros() -> Histogram<u64> {
    up_to(MICROS_MAX)
}

/// A histogram of entries or bytes.
pub(super) fn of_counts() -> Histogram<u64> {
    up_to(COUNT_MAX)
}

fn up_to(max: u64) -> Histogram<u64> {
    Histogram::new_with_bounds(1, max, DIGITS).expect("the bounds are in order")
}

/// Converts a duration to whole microseconds, the unit of the histograms.
pub(super) fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Consecutive equal times, which go into a histogram together. The calls of a pipeline arrive and end together.
#[derive(Debug, Default)]
pub(super) struct EqualTimes {
    time: Duration,
    count: u64,
}

impl EqualTimes {
    /// Counts a time. If it differs from the earlier ones, those go into `histogram`.
    #[inline]
    pub(super) fn record(&mut self, time: Duration, histogram: &mut Histogram<u64>) {
        if time != self.time {
            self.add_to(histogram);
            *self = Self { time, count: 0 };
        }
        self.count += 1;
    }

    pub(super) fn add_to(&self, histogram: &mut Histogram<u64>) {
        // Even a count of zero would change the histogram's minimum.
        if self.count > 0 {
            histogram.saturating_record_n(micros(self.time), self.count);
        }
    }
}

/// Serialises histograms for the answer to a status request, and uses one buffer for all of them.
pub(super) struct Serialiser(V2Serializer);

impl Serialiser {
    pub(super) fn new() -> Self {
        Self(V2Serializer::new())
    }

    pub(super) fn bytes(&mut self, histogram: &Histogram<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.0.serialize(histogram, &mut bytes).expect("a Vec takes every byte");
        bytes
    }
}
