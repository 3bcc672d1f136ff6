//! What faults did to the calls of a run: stops, goodput and recovery.

use serde::{Deserialize, Serialize};

use super::Run;
use crate::model::plan::Action;
use crate::model::statistics::median;

/// Latency is back when the median of a second is at most this many times that before the first fault.
const RECOVERED_FACTOR: f64 = 2.0;

/// A stop that the run's end cuts short counts as endless from this many seconds on. Most runs end while calls wait.
const ENDLESS_MIN_S: f64 = 1.0;

/// A time in which writes waited or failed, and none succeeded. In a load without writes, reads count instead.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Stop {
    /// When the stop began, in seconds since the measured time began.
    pub t_s: f64,
    /// How long the stop lasted within the measured time, in seconds.
    pub duration_s: f64,
    /// False if the run ended before calls succeeded again.
    pub ended: bool,
}

/// What a fault did to the writes, from the fault until the next one or until the end of the run.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct FaultEffect {
    /// When the fault happened, in seconds since the measured time began.
    pub t_s: f64,
    /// The fault, written as in a plan, such as `kill 3`. It names nodes by number, never as `leader`.
    pub what: String,
    /// Whether the fault killed or paused the node that led.
    pub hit_leader: bool,
    /// The longest [`Stop`] because of the fault, in seconds. It may begin
    /// shortly before the fault. If an earlier fault had already stopped the writes, only the time after this
    /// fault counts. 0 if it was under 10 ms. None if no write was acknowledged after the fault.
    pub without_writes_s: Option<f64>,
    /// Writes that were refused.
    pub refused: u64,
    /// Writes whose outcome is unknown.
    pub unknown: u64,
    /// The first node that became leader after the fault. None if the leader did not change.
    pub new_leader: Option<u8>,
    /// Seconds from the fault until all followers that fell behind because of it had caught up. None if no
    /// follower had to catch up, or if the run ended earlier.
    pub caught_up_s: Option<f64>,
    /// Seconds in which the cluster took no write even from probes that try again at once. None unless the fault hit
    /// or replaced the leader, and writes went on.
    pub failover_s: Option<f64>,
    /// Calls that were made per second. None if the next fault came within 100 ms.
    pub offered_per_second: Option<f64>,
    /// Calls per second that succeeded within the timeout of when they were due. None if the next fault came within 100
    /// ms.
    pub goodput_per_second: Option<f64>,
    /// Seconds until calls went on, and no new one failed. None if the next fault or the end of the run came first.
    pub recovery_s: Option<f64>,
}

impl FaultEffect {
    /// Whether this is the end of an earlier fault.
    pub fn is_end(&self) -> bool {
        Action::parse(&self.what).is_some_and(|action| action.is_end())
    }

    /// Whether the fault paused a node.
    pub fn is_pause(&self) -> bool {
        matches!(Action::parse(&self.what), Some(Action::Pause(_)))
    }
}

impl Run {
    /// The downtime in seconds, up to the end of the run.
    pub fn stop_max_s(&self) -> Option<f64> {
        let of_stops =
            self.stops.as_ref().map(|stops| stops.iter().map(|stop| stop.duration_s).fold(0.0, f64::max));
        // Before release 0.1.4, probes shortened the stops of faults, but not the stall.
        of_stops
            .or_else(|| Some(self.without_writes_max_s()?.max(self.stall_max_us.unwrap_or(0) as f64 / 1e6)))
    }

    /// Whether calls had stopped, and did not go on before the run ended.
    pub fn ends_stopped(&self) -> bool {
        self.effects.iter().any(|effect| effect.without_writes_s.is_none())
            || self.stops.iter().flatten().any(|stop| !stop.ended && stop.duration_s >= ENDLESS_MIN_S)
    }

    /// The fault with the lowest goodput.
    pub fn worst_fault(&self) -> Option<&FaultEffect> {
        let faults =
            self.effects.iter().filter(|effect| !effect.is_end() && effect.goodput_per_second.is_some());
        faults.reduce(
            |worst, next| if next.goodput_per_second < worst.goodput_per_second { next } else { worst },
        )
    }

    /// The longest time for which calls failed after the end of a fault. Infinite if they kept failing.
    pub fn recovery_max_s(&self) -> Option<f64> {
        self.fault_ends().map(|end| end.recovery_s.unwrap_or(f64::INFINITY)).reduce(f64::max)
    }

    /// The longest time from the end of a fault until no call failed and latency was back, in whole seconds. Infinite if
    /// the run ended first. None without a whole second before the first fault.
    pub fn recovered_s(&self) -> Option<f64> {
        let medians: Vec<_> = self.seconds.iter().map(|second| second.p50_us as f64).collect();
        let usual_us = median(medians.get(..self.effects.first()?.t_s as usize)?).filter(|us| *us > 0.0)?;
        let slow_s = |end: &FaultEffect| {
            let is_usual = |us: &f64| *us > 0.0 && *us <= RECOVERED_FACTOR * usual_us;
            let stays_usual = |second: &usize| medians[*second..].iter().take(2).all(is_usual);
            let back = (end.t_s.round() as usize..medians.len()).find(stays_usual);
            back.map_or(f64::INFINITY, |second| (second as f64 - end.t_s).ceil().max(1.0))
        };
        Some(self.fault_ends().map(slow_s).fold(self.recovery_max_s()?.ceil(), f64::max))
    }

    /// The ends of faults after which calls were measured. Of several ends in a row, the last counts.
    fn fault_ends(&self) -> impl Iterator<Item = &FaultEffect> {
        let ends = self.effects.split(|effect| !effect.is_end()).filter_map(<[_]>::last);
        ends.filter(|end| end.goodput_per_second.is_some())
    }
}
