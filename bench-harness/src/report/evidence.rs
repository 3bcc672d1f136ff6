//! Decides what a report may say about its results.
//!
//! A difference between two quorums is stated only if their repeated runs show it. The statistical test is
//! that of `bench-harness compare`. A percentile is shown only if enough values lie beyond it.

use super::{Calls, Distribution};
use crate::compare::statistics::{can_show, mann_whitney_p, median, runs_needed};

/// Significance level of the test that compares the latencies at two quorums: the highest accepted
/// probability that chance alone looks like a difference.
const ALPHA: f64 = 0.01;

/// Lowest number of values that must lie beyond a percentile. With fewer values, the percentile depends on
/// chance.
pub(super) const BEYOND_MIN: u64 = 10;

/// A relative difference below this is too small to be seen in a table.
const SAME: f64 = 0.005;

/// What the repeated runs of two quorums show about the time that a write takes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Difference {
    /// Writes take longer at the larger quorum, by this fraction.
    Slower(f64),
    /// Writes take less time at the larger quorum. As waiting for more replicas cannot be faster, this has
    /// another cause.
    Faster,
    /// The runs show no difference.
    NotShown,
    /// There are too few runs to show any difference.
    Untested,
}

impl Difference {
    /// Compares the latencies of the runs at a smaller and at a larger quorum.
    pub(super) fn between(smaller: &[f64], larger: &[f64]) -> Self {
        let (Some(before), Some(after)) = (median(smaller), median(larger)) else { return Self::Untested };
        if !can_show(smaller.len(), larger.len(), ALPHA) {
            return Self::Untested;
        }
        if before <= 0.0 || before == after || mann_whitney_p(smaller, larger) > ALPHA {
            return Self::NotShown;
        }
        if after > before { Self::Slower(after / before - 1.0) } else { Self::Faster }
    }
}

/// Whether the median latency is lower at the larger quorum. This is only noise unless `Difference::between`
/// finds a difference.
pub(super) fn seems_faster(smaller: &[f64], larger: &[f64]) -> bool {
    median(smaller).zip(median(larger)).is_some_and(|(before, after)| after < before * (1.0 - SAME))
}

/// Lowest number of repeats that can show a difference between two quorums.
pub(super) fn repeats_needed() -> usize {
    runs_needed(ALPHA)
}

/// Largest difference between a run and the median of all runs, as a fraction of the median.
pub(super) fn spread(runs: &[f64]) -> f64 {
    let median = median(runs).filter(|median| *median > 0.0);
    median.map_or(0.0, |median| runs.iter().map(|run| (run - median).abs() / median).fold(0.0, f64::max))
}

/// Returns one statistic of a distribution, such as its p99. None if too few values were measured for that
/// statistic.
pub(super) fn value(distribution: &Distribution, figure: impl Fn(&Distribution) -> f64) -> Option<f64> {
    Some(figure(&known(distribution))).filter(|value| !value.is_nan())
}

/// Returns one figure about calls, such as the p99 of their latency. None if there were too few calls for it.
pub(super) fn value_of_calls(calls: &Calls, figure: impl Fn(&Calls) -> f64) -> Option<f64> {
    let calls = Calls {
        latency_us: known(&calls.latency_us),
        service_us: known(&calls.service_us),
        reasons: Default::default(),
        ..*calls
    };
    Some(figure(&calls)).filter(|value| !value.is_nan())
}

/// Replaces each statistic of a distribution, such as its p99, by NaN if too few values were measured for
/// that statistic. The result has no histogram.
fn known(distribution: &Distribution) -> Distribution {
    let count = distribution.count;
    let any = |value: f64| if count > 0 { value } else { f64::NAN };
    // `every` says how rare the values beyond the percentile are: one in 100 for the 99th percentile.
    let percentile = |every: u64, value: f64| if count / every >= BEYOND_MIN { value } else { f64::NAN };
    Distribution {
        mean: any(distribution.mean),
        min: any(distribution.min),
        p50: percentile(2, distribution.p50),
        p90: percentile(10, distribution.p90),
        p99: percentile(100, distribution.p99),
        p99_9: percentile(1_000, distribution.p99_9),
        p99_99: percentile(10_000, distribution.p99_99),
        max: any(distribution.max),
        hdr: String::new(),
        ..*distribution
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::run;
    use super::*;
    use crate::compare::statistics::tests::noisy;

    #[test]
    fn a_larger_quorum_is_slower_only_if_the_repeats_show_it() {
        let before = [100.0, 101.0, 99.0, 102.0, 98.0];
        let by = |factor: f64| Difference::between(&before, &before.map(|run| run * factor));
        assert_eq!(by(1.5), Difference::Slower(0.5));
        assert_eq!(by(1.01), Difference::NotShown);
        assert_eq!(by(0.5), Difference::Faster);
        assert_eq!(Difference::between(&before[..4], &[200.0; 4]), Difference::Untested);
        assert_eq!(Difference::between(&before, &[]), Difference::Untested);
        assert_eq!((repeats_needed(), spread(&[60.0, 100.0, 130.0]), spread(&[])), (5, 0.4, 0.0));
    }

    #[test]
    fn noise_is_seldom_called_a_difference() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut runs = || [0; 5].map(|_| noisy(&mut random, 1_000.0, 0.3));
        let mut is_slower = || matches!(Difference::between(&runs(), &runs()), Difference::Slower(_));
        let called = (0..2_000).filter(|_| is_slower());
        assert!(called.count() <= 20, "one side of a test at 1 %");
    }

    #[test]
    fn a_percentile_needs_ten_values_beyond_it() {
        let at = |count| {
            let latency = Distribution { count, ..run(2).writes.latency_us };
            let known = |figure: fn(&Distribution) -> f64| value(&latency, figure).is_some();
            [known(|of| of.max), known(|of| of.p50), known(|of| of.p99), known(|of| of.p99_9)]
        };
        assert_eq!(at(0), [false; 4]);
        assert_eq!(at(19), [true, false, false, false]);
        assert_eq!(at(999), [true, true, false, false]);
        assert_eq!(at(1_000), [true, true, true, false]);
        assert_eq!(at(10_000), [true; 4]);
    }

    #[test]
    fn calls_have_a_rate_even_if_their_latency_is_not_known() {
        let mut calls = run(2).writes;
        calls.latency_us.count = 5;
        assert_eq!(value_of_calls(&calls, |calls| calls.per_second), Some(39_000.0));
        assert_eq!(value_of_calls(&calls, |calls| calls.latency_us.p99), None);
    }
}
