//! The results of a load test.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use thiserror::Error;

use super::record::Record;
use super::workload::DURATION_MAX;

/// The longest time that a histogram can hold. No call takes longer, including the time that it waits before
/// it is sent.
pub(super) const TIME_MAX: Duration = Duration::from_secs(3 * DURATION_MAX.as_secs());

/// The most reasons for failures that are counted separately. All further reasons are counted together, as
/// [`OTHER_REASONS`].
pub const REASONS_MAX: usize = 32;

/// The name under which failures are counted together when there are more than [`REASONS_MAX`] reasons.
pub const OTHER_REASONS: &str = "other";

/// A time without an acknowledged write is reported only if it lasts this long.
pub const GAP_MIN: Duration = Duration::from_millis(10);

/// The most gaps in a report. A gap is a time without an acknowledged write. If there were more gaps, the
/// report has the longest ones.
pub const GAPS_MAX: usize = 10_000;

/// The results of a load test. They include only calls whose intended start is within the measurement, even
/// if the calls ended after it. In a closed loop, the intended start is when a call is sent.
#[derive(Debug)]
pub struct Report {
    /// The length of the measurement. It is shorter than planned if the load test was stopped.
    pub elapsed: Duration,
    /// The time in which the measured calls were made: `elapsed`, or the time until the last of them was
    /// acknowledged, if that is longer. A rate computed from `elapsed` would be too high for a store that is behind.
    pub taken: Duration,
    /// The results of writes.
    pub writes: Calls,
    /// The results of reads.
    pub reads: Calls,
    /// The number of calls that should have been made.
    pub scheduled: u64,
    /// The number of calls that were made. It equals `scheduled`, unless an open loop was stopped while it
    /// was behind its schedule.
    pub issued: u64,
    /// The results of each second of the measurement. The last second may be shorter.
    pub seconds: Vec<Second>,
    /// The number of writes that were acknowledged in each second of the measurement, even if they were due
    /// earlier.
    pub answered: Vec<u64>,
    /// The times without an acknowledged write, in their order. Those shorter than [`GAP_MIN`] are left out.
    pub gaps: Vec<Gap>,
    /// The writes that failed, in the order in which they were sent.
    pub failed_writes: Vec<FailedWrites>,
    /// The record of all writes. [`Record::verify`] can check the store with it.
    pub record: Record,
    /// How well the load generator has kept to the schedule of an open loop.
    pub generator: Generator,
    /// The reason of the last failure, warm-up included; `None` if no call has failed.
    pub last_error: Option<String>,
}

/// The results of all writes, or of all reads.
#[derive(Debug)]
pub struct Calls {
    /// Calls that succeeded.
    pub acknowledged: u64,
    /// Calls that were certainly not executed.
    pub refused: u64,
    /// Calls whose outcome is unknown.
    pub unknown: u64,
    /// The number of failed calls for each reason. At most [`REASONS_MAX`] reasons are counted separately.
    pub reasons: BTreeMap<String, u64>,
    /// The latency in nanoseconds, with three significant digits. It counts from the intended start of a call
    /// to its answer. So it includes the time that the call had to wait before it was sent. Refused calls are
    /// left out.
    pub latency_ns: Histogram<u64>,
    /// The time from sending a call to its answer, for the same calls as `latency_ns`. It does not include
    /// the time that a call had to wait before it was sent.
    pub service_ns: Histogram<u64>,
}

/// How well the load generator has kept to the schedule of an open loop. For a closed loop, nothing is
/// counted here.
#[derive(Debug)]
pub struct Generator {
    /// The time from the intended start of a call until it was sent, in nanoseconds with three significant
    /// digits.
    pub schedule_lag_ns: Histogram<u64>,
    /// The number of calls that were due while all tasks of all clients were busy. If there are many, the
    /// store is too slow, or the workload allows too few calls in flight.
    pub waited_for_slot: u64,
    /// The number of calls that were sent more than 1 ms late although a task was free. If there are many,
    /// the load generator is too slow, or gets too little processor time.
    pub late_wakes: u64,
}

/// The results of one second. A call counts in the second of its intended start, even if it ends later.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Second {
    /// Acknowledged writes.
    pub writes: u64,
    /// Acknowledged reads.
    pub reads: u64,
    /// Calls that were certainly not executed.
    pub refused: u64,
    /// Calls whose outcome is unknown.
    pub unknown: u64,
    /// The median latency in microseconds, with two significant digits. Refused calls are left out. It is 0
    /// if there were no other calls.
    pub p50_us: u64,
    /// The 99th percentile of the latency in microseconds, for the same calls as `p50_us`.
    pub p99_us: u64,
    /// The longest latency in microseconds, for the same calls as `p50_us`. This value is exact.
    pub max_us: u64,
}

/// A time in which no write was acknowledged. `begin` and `end` count from the beginning of the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gap {
    /// When the last write before the gap was acknowledged; 0 if that was before the measurement.
    pub begin: Duration,
    /// When the next write was acknowledged; `None` if the measurement ended first.
    pub end: Option<Duration>,
}

/// Writes that failed and were sent within a short time: 10 ms, or longer if very many writes failed. Times
/// count from the beginning of the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailedWrites {
    /// When the first of these writes was sent.
    pub first_sent: Duration,
    /// When the last of these writes ended.
    pub last_ended: Duration,
    /// Writes that were certainly not executed.
    pub refused: u64,
    /// Writes whose outcome is unknown.
    pub unknown: u64,
}

impl Report {
    /// The number of acknowledged writes and reads per second, computed from the time [`taken`](Self::taken).
    pub fn per_second(&self) -> f64 {
        let acknowledged = self.writes.acknowledged + self.reads.acknowledged;
        if self.taken.is_zero() { 0.0 } else { acknowledged as f64 / self.taken.as_secs_f64() }
    }
}

impl Calls {
    pub(super) fn new() -> Self {
        Self {
            acknowledged: 0,
            refused: 0,
            unknown: 0,
            reasons: BTreeMap::new(),
            latency_ns: times(),
            service_ns: times(),
        }
    }

    pub(super) fn fail(&mut self, error: &CallError) {
        match error.outcome {
            Failed::Refused => self.refused += 1,
            Failed::Unknown => self.unknown += 1,
        }
        if let Some(calls) = self.reasons.get_mut(&error.reason) {
            *calls += 1;
        } else if self.reasons.len() < REASONS_MAX {
            self.reasons.insert(error.reason.clone(), 1);
        } else {
            *self.reasons.entry(OTHER_REASONS.to_owned()).or_default() += 1;
        }
    }
}

impl Generator {
    pub(super) fn new() -> Self {
        Self { schedule_lag_ns: times(), waited_for_slot: 0, late_wakes: 0 }
    }
}

/// Returns an empty histogram for times in nanoseconds, with three significant digits.
fn times() -> Histogram<u64> {
    Histogram::new_with_bounds(1, TIME_MAX.as_nanos() as u64, 3)
        .expect("the bounds are constants that a histogram can have")
}

/// Why a call was not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{reason}")]
pub struct CallError {
    /// What is known about the call's outcome.
    pub outcome: Failed,
    /// The reason in words. It must not contain details that differ from call to call, such as a key, because
    /// failures are counted by reason.
    pub reason: String,
}

/// What is known about a call that was not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failed {
    /// The call was certainly not executed.
    Refused,
    /// The call may have been executed, for example if it timed out or the connection was lost.
    Unknown,
}

/// Adds a time to a histogram of nanoseconds.
pub(super) fn record_time(histogram: &mut Histogram<u64>, time: Duration) {
    histogram.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_are_told_apart() {
        let mut histogram = times();
        let hour = Duration::from_secs(3600);
        [hour, 2 * hour, DURATION_MAX].into_iter().for_each(|time| record_time(&mut histogram, time));
        let at = |quantile| Duration::from_nanos(histogram.value_at_quantile(quantile)).as_secs_f64();
        for (quantile, time) in [(0.3, hour), (0.6, 2 * hour), (1.0, DURATION_MAX)] {
            assert!((at(quantile) / time.as_secs_f64() - 1.0).abs() < 0.001, "{}", at(quantile));
        }
    }
}
