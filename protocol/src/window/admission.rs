//! How much work may be on the path.

use std::time::Duration;

use super::{JITTER, Seconds, Window};

/// Work may queue on the path for this share of its timeout. The rest is for waiting, and for wrong estimates.
const QUEUE_SHARE: f64 = 1.0 / 3.0;

/// A timeout of fewer round trips leaves the limit too little time to grow, so the first burst must be larger.
const GROWTH_ROUND_TRIPS: f64 = 20.0;

/// What looks like a queue may be a higher latency, and the rate may only show what a light sender has offered. So a
/// path that is not full still takes its burst divided by this number. More would let several floods congest a link.
const DOUBTFUL_BURST_PARTS: f64 = 32.0;

/// The delay of a full path varies up to this multiple of the target. Slower work is late.
pub(super) const LATE_TARGETS: f64 = 1.5;

impl Window {
    /// Whether work may enter now. An empty path takes any size, or work above the limit would never enter.
    #[inline]
    pub fn admits(&self, now: Duration, size: usize, timeout: Duration) -> bool {
        let load = self.load + size;
        // The limit would admit such work, too. This shortcut saves the usual request its computation.
        let fits_burst = || load <= self.initial.burst && !self.is_full(now) && self.age(now) < JITTER;
        self.load == 0 || fits_burst() || load <= self.limit(now, timeout, timeout)
    }

    /// Whether the oldest work can afford to queue on the path for this long.
    pub fn affords(&self, delay: Duration) -> bool {
        self.flights.front().is_some_and(|oldest| delay.as_secs_f64() < self.queue_delay(oldest.work.timeout))
    }

    /// The load up to which work may enter now. The first case that applies counts:
    ///
    /// ```text
    /// the oldest work is late   floor
    /// the path is full          max(floor, rate × target)
    /// the path has a queue      max(floor, rate × target, initial.burst / DOUBTFUL_BURST_PARTS)
    /// otherwise                 max(floor, peak_limit, initial_burst)
    /// ```
    ///
    /// The rate falls while a sender is quiet, although the path is as fast as before. So a path without a queue
    /// keeps its peak. The target follows from `timeout`, and the initial burst from `burst_timeout`. These differ
    /// only in a log.
    pub(super) fn limit(&self, now: Duration, timeout: Duration, burst_timeout: Duration) -> usize {
        let age = self.age(now).as_secs_f64();
        let target = self.target(timeout);
        let has_queue = age > self.recent_latency + JITTER.as_secs_f64();
        let limit = if age > LATE_TARGETS * target {
            0.0
        } else if self.is_full(now) {
            self.rate * target
        } else if has_queue {
            (self.rate * target).max(self.initial.burst as f64 / DOUBTFUL_BURST_PARTS)
        } else {
            self.peak_limit.max(self.initial_burst(burst_timeout))
        };
        self.initial.floor.max(limit as usize)
    }

    /// The delay on the path that work with this timeout can afford.
    ///
    /// ```text
    /// target = 2 × recent_latency + min(queue_delay_max, timeout / 3)
    /// at most (round_trip_min + timeout) / 2, but in any case at least round_trip_min + JITTER
    /// ```
    ///
    /// With group commit, a write waits for the running sync and then for its own, which makes two latencies. The
    /// queue keeps the bottleneck busy. For a latency of 10 ms and a timeout of 2 s, a connection's target is 687 ms.
    pub(super) fn target(&self, timeout: Duration) -> Seconds {
        let queue_delay = self.queue_delay(timeout);
        let timeout = timeout.as_secs_f64();
        // The queue of other senders looks like latency. Without a bound, all would raise their targets in turn.
        let target_max = self.round_trip_min.midpoint(timeout);
        // With a lower target, even work on the empty path could count as late.
        let target_min = self.round_trip_min + JITTER.as_secs_f64();
        (2.0 * self.recent_latency + queue_delay).min(target_max).max(target_min)
    }

    fn queue_delay(&self, timeout: Duration) -> Seconds {
        self.queue_delay_max.min(QUEUE_SHARE * timeout.as_secs_f64())
    }

    /// The bytes that a path without a queue takes, whatever its measured rate.
    ///
    /// ```text
    /// initial_burst = initial.burst × (1 + (GROWTH_ROUND_TRIPS × small_work_latency / timeout)²)
    /// ```
    ///
    /// The limit grows once in a round trip. If a timeout has few round trips, work that the path could carry would
    /// expire before the limit has grown. The square is a heuristic: it keeps the burst small on near paths, which a
    /// large one could congest, and makes it large on distant paths. With a timeout of 2 s, a latency of 10 ms gives
    /// the factor 1.01, 100 ms gives 2, and 1 s gives 101.
    pub(super) fn initial_burst(&self, timeout: Duration) -> f64 {
        let timeouts_for_growth = GROWTH_ROUND_TRIPS * self.small_work_latency / timeout.as_secs_f64();
        self.initial.burst as f64 * (1.0 + timeouts_for_growth * timeouts_for_growth)
    }
}
