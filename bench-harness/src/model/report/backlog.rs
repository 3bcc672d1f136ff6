//! Whether a system has sustained the load of a run, or has only put work off.
//!
//! Work piles up in two places: calls wait ever longer for their answers, or a follower that no write waits for
//! falls ever further behind. Either shows as a wait that grows through the run, and is still there at its end.

use super::{Follower, Run};
use crate::model::plan::Arrivals;
use crate::model::statistics::median;

/// A wait grows if it ends this much longer than it began, in microseconds. In a run of 3 s, a load that is 4 %
/// too high has this effect.
const GROWTH_MIN_US: f64 = 50_000.0;

/// A load is sustained only if at most one of this many due calls fails.
const CALLS_PER_FAILURE: u64 = 100;

/// A wait that has grown through a run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Growth {
    /// The first wait, in microseconds.
    pub from_us: f64,
    /// The last wait, in microseconds.
    pub to_us: f64,
}

impl Growth {
    /// Detects growth in a series of waits. The shortest wait of the last third counts, so a past stall is ignored.
    fn of(waits_us: &[f64]) -> Option<Self> {
        let (from_us, to_us) = (*waits_us.first()?, *waits_us.last()?);
        let third = (waits_us.len() / 3).max(1);
        let late_us = waits_us.iter().rev().take(third).copied().reduce(f64::min)?;
        (late_us > median(&waits_us[..third])? + GROWTH_MIN_US && to_us > from_us)
            .then_some(Self { from_us, to_us })
    }
}

impl Run {
    /// How the median latency has grown. A closed loop has no backlog of calls.
    pub fn call_backlog(&self) -> Option<Growth> {
        if self.case.load.arrivals == Arrivals::Closed || self.ends_a_fault() {
            return None;
        }
        let medians = self.seconds.iter().map(|second| second.p50_us as f64);
        let growth = match &medians.filter(|median| *median > 0.0).collect::<Vec<_>>()[..] {
            [only] => Growth::of(&[self.calls().latency_us.min, *only])?,
            several => Growth::of(several)?,
        };
        let overtime_us = (self.duration_s - self.case.load.duration.as_secs_f64()) * 1e6;
        (self.interrupted || self.failed() > 0 || overtime_us > growth.from_us.midpoint(growth.to_us))
            .then_some(growth)
    }

    /// Whether calls took much longer than they can once they were sent. If not, a backlog is the harness's own.
    pub fn queues_in_cluster(&self) -> bool {
        let service = &self.calls().service_us;
        service.p90 > 2.0 * service.min + GROWTH_MIN_US
    }

    /// How the lag of a follower has grown.
    pub fn backlog_of(&self, follower: &Follower) -> Option<Growth> {
        // What the clients of a closed loop still wait for cannot pile up.
        let load = &self.case.load;
        let awaited = if load.arrivals == Arrivals::Closed { load.unanswered_max() } else { 0 };
        // The lag of a distant follower needs a round trip to rise from zero, which is no growth.
        let least_us = follower.lag_us.as_ref().map_or(0.0, |lag| lag.min);
        let lags_us: Vec<_> =
            follower.samples.iter().map(|sample| least_us.max(sample.lag_us as f64)).collect();
        let is_behind = follower.samples.last()?.entries > awaited && !follower.down && !self.ends_a_fault();
        Growth::of(&lags_us).filter(|_| is_behind)
    }

    /// Whether so many of the due calls have failed that the figures of the successful calls are misleading.
    pub fn has_many_failures(&self) -> bool {
        self.failed().saturating_mul(CALLS_PER_FAILURE) > self.generator.scheduled
    }

    /// Whether the calls were answered at the rate at which they came.
    pub fn keeps_up(&self) -> bool {
        !self.has_many_failures() && self.call_backlog().is_none()
    }

    /// Whether the load could have gone on: few calls failed, and no backlog grew in the calls or at a follower.
    pub fn is_sustained(&self) -> bool {
        !self.has_many_failures() && !self.has_backlog()
    }

    /// Whether a backlog grew in the calls, or at a follower.
    pub fn has_backlog(&self) -> bool {
        self.call_backlog().is_some()
            || self.followers.iter().any(|follower| self.backlog_of(follower).is_some())
    }

    /// Whether the last planned action ends a fault. A backlog then comes from the fault, and not from the load.
    fn ends_a_fault(&self) -> bool {
        self.case.faults.last().is_some_and(|fault| fault.action.is_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten samples a second, for three seconds.
    fn grows(wait_s: impl Fn(f64) -> f64) -> bool {
        Growth::of(&Vec::from_iter((0..=30).map(|tenth| wait_s(f64::from(tenth) / 10.0) * 1e6))).is_some()
    }

    #[test]
    fn a_slight_overload_grows_also_after_a_long_warm_up() {
        assert!(grows(|t_s| 0.04 * t_s) && grows(|t_s| 0.04 * (60.0 + t_s)));
    }

    #[test]
    fn distance_stalls_and_a_backlog_that_drains_are_no_growth() {
        assert!(!grows(|_| 0.3) && !grows(|t_s| 3.0 - t_s));
        for begin_s in [0.0, 1.0, 2.0, 2.6] {
            assert!(
                !grows(|t_s| if t_s < begin_s + 0.6 { (t_s - begin_s).max(0.0) } else { 0.0 }),
                "{begin_s}"
            );
        }
    }
}
