//! When work that waits before the path is refused.
//!
//! Work that enters too late takes the path's capacity, and still ends with an unknown outcome. A refusal costs the
//! path nothing, and tells the caller that nothing has happened.

use std::time::Duration;

use super::admission::LATE_TARGETS;
use super::{MEMORY_PERIOD, Seconds, Window};

/// The last refusal that was a sign of overload.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusing {
    until: Duration,
    /// The timeout of the refused work.
    timeout: Duration,
}

impl Window {
    /// Whether waiting work was recently refused.
    pub fn is_refusing(&self, now: Duration) -> bool {
        now < self.refusing.until
    }

    /// Decides whether to refuse waiting work, and remembers a refusal.
    ///
    /// ```text
    /// refuse if time_left ≤ max(round_trip_min, time_needed)
    /// time_needed = flood_reserve    for a flood, if work with over half of its timeout was recently refused
    ///               expected_delay   otherwise
    /// ```
    pub fn refuses(&mut self, now: Duration, time_left: Duration, timeout: Duration, is_flood: bool) -> bool {
        // A refusal says nothing about work that has twice the timeout.
        let follows_refusal = self.is_refusing(now) && timeout / 2 < self.refusing.timeout;
        let time_needed = if is_flood && follows_refusal {
            self.flood_reserve(timeout)
        } else {
            self.expected_delay(now, timeout)
        };
        let is_too_late = time_left.as_secs_f64() <= time_needed.max(self.round_trip_min);
        if is_too_late {
            self.note_refusal(now, timeout);
        }
        is_too_late
    }

    /// The time that the work of a flood must have left.
    ///
    /// ```text
    /// flood_reserve = (target + timeout) / 2
    /// ```
    ///
    /// The queue of a flood never drains. If its work waited as long as possible, all of it would enter at the last
    /// moment, and any error of the estimates would make it miss its timeout. So it waits for only half of the time
    /// that it could spare. CoDel shortens a standing queue in a similar way.
    fn flood_reserve(&self, timeout: Duration) -> Seconds {
        self.target(timeout).midpoint(timeout.as_secs_f64())
    }

    /// How long work will take if it enters now.
    ///
    /// ```text
    /// expected_delay = min(1, load / the oldest work's load_at_entry) × min(age, LATE_TARGETS × target)
    /// ```
    ///
    /// New work takes as long as the oldest work has, or proportionally less behind a smaller load. But a stall need
    /// not recur. So the age is capped, and the result is zero unless the oldest work has entered a full path.
    fn expected_delay(&self, now: Duration, timeout: Duration) -> Seconds {
        let Some(oldest) = self.flights.front().filter(|oldest| oldest.was_full_at_entry) else { return 0.0 };
        let load_share = self.load.min(oldest.load_at_entry) as f64 / oldest.load_at_entry as f64;
        load_share * self.age(now).as_secs_f64().min(LATE_TARGETS * self.target(timeout))
    }

    fn note_refusal(&mut self, now: Duration, timeout: Duration) {
        // A much shorter timeout must not replace the remembered one, as that would end the early refusal of a flood.
        if !self.is_refusing(now) || timeout > self.refusing.timeout / 2 {
            self.refusing = Refusing { until: now + MEMORY_PERIOD, timeout };
            self.note_full(now);
        }
    }
}
