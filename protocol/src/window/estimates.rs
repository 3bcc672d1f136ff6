//! What finished work shows about the latency and the rate of the path.
//!
//! A delay is latency plus queueing, and the two call for opposite reactions: more load for a higher latency, and less
//! for a longer queue. So a delay raises the latency only if the window's own load cannot explain it.

use std::time::Duration;

use super::admission::LATE_TARGETS;
use super::{BytesPerSecond, Flight, JITTER, Seconds, Window};

/// The path is full once work uses this share of its target.
pub(super) const FULL_TARGETS: f64 = 0.8;

/// The latency of a full path is out of date after this many targets. A probe idles the path for less than one.
const PROBE_TARGETS: f64 = 10.0;

/// One delivery raises the limit to at most this multiple of its load, as other senders may raise theirs, too.
pub(super) const GROWTH_MAX: f64 = 4.0;

/// A quantity is negligible beside one that is this many times as large.
const NEGLIGIBLE_RATIO: usize = 8;

/// Work that enters this soon after a sync has ended may still get into the next sync.
const SAME_BATCH: Duration = Duration::from_millis(10);

/// The pieces of work that have just finished together.
struct Sample {
    now: Duration,
    oldest: Flight,
    newest: Flight,
    /// How long the oldest piece has taken.
    delay: Seconds,
    /// The load before the pieces left the path.
    load: usize,
    /// The time since the path last made progress.
    service_time: Seconds,
    /// The bytes on which the path may have spent the service time.
    served_bytes: usize,
}

impl Sample {
    fn since(&self, time: Duration) -> Seconds {
        self.now.saturating_sub(time).as_secs_f64()
    }

    /// The rate that the path has shown with the newest piece, like the delivery rate of BBR.
    ///
    /// ```text
    /// delivery_rate = load_at_entry / max(now − last_progress_at_entry, age_at_entry, target / GROWTH_MAX)
    /// ```
    ///
    /// The first term is the time in which that load has finished. The second is the time in which the load has
    /// entered, and caps the rate when answers arrive in a bunch. The third caps `rate × target` at
    /// `GROWTH_MAX × load_at_entry`.
    fn delivery_rate(&self, target: Seconds) -> BytesPerSecond {
        let time_to_finish = self.since(self.newest.last_progress_at_entry);
        let time_to_enter = self.newest.age_at_entry.as_secs_f64();
        self.newest.load_at_entry as f64 / time_to_finish.max(time_to_enter).max(target / GROWTH_MAX)
    }
}

impl Window {
    /// Removes the `count` oldest pieces of work, and updates all estimates.
    pub(super) fn measure(&mut self, now: Duration, count: usize) {
        let sample = self.sample(now, count);
        self.unmeasured_bytes += self.remove(count);

        // The work is judged before its own delay can raise the target.
        let target_usage = self.target_usage(&sample);
        self.update_latency(&sample);
        let target = self.target(sample.oldest.work.timeout);
        self.update_probe(&sample, target);
        self.update_rate(&sample, target, target_usage);
        if target_usage > FULL_TARGETS {
            self.note_full(now);
        }
    }

    /// Forgets the `count` oldest pieces of work, because they have passed the path, and wait for something else.
    ///
    /// ```text
    /// rate = max(rate, their bytes / max(age, JITTER))
    /// ```
    ///
    /// They may have passed much earlier. So they give only a lower bound for the rate, and no latency. Their bytes
    /// also count in the next average, which would otherwise take the path for idle.
    pub fn pass(&mut self, now: Duration, count: usize) {
        let age = self.age(now).max(JITTER);
        let passed_bytes = self.remove(count);
        self.unmeasured_bytes += passed_bytes;
        self.rate = self.rate.max(passed_bytes as f64 / age.as_secs_f64());
    }

    /// Like [`pass`](Self::pass), for work whose bytes have all arrived. The answer to a read has still to come.
    ///
    /// ```text
    /// peak_limit = max(peak_limit, min(rate × target, GROWTH_MAX × their bytes))
    /// ```
    ///
    /// Without this, a sender whose work always waits behind the path could never exceed its initial burst.
    pub fn deliver(&mut self, now: Duration, count: usize) {
        let Some(oldest) = self.flights.front() else { return };
        let (target, load) = (self.target(oldest.work.timeout), self.load);
        self.pass(now, count);
        let limit = (self.rate * target).min(GROWTH_MAX * (load - self.load) as f64);
        self.peak_limit = self.peak_limit.max(limit);
    }

    fn sample(&self, now: Duration, count: usize) -> Sample {
        let service_time = now.saturating_sub(self.last_progress).as_secs_f64();
        Sample {
            now,
            oldest: self.flights[0],
            newest: self.flights[count - 1],
            delay: self.age(now).as_secs_f64(),
            load: self.load,
            service_time,
            served_bytes: self.served_bytes(service_time, count),
        }
    }

    /// The bytes of the `count` finished pieces, and of unfinished pieces that may have shared their sync.
    ///
    /// A disk syncs all that has arrived, even if only a part is then on enough disks. That part alone would look
    /// like small work with a high latency. But if a sync is negligible in the service time, the other pieces were
    /// only on the links. Counting them would hide a rise in the latency of those links.
    fn served_bytes(&self, service_time: Seconds, count: usize) -> usize {
        let includes_sync = service_time < NEGLIGIBLE_RATIO as f64 * self.sync_time;
        let shared_sync =
            |flight: &&Flight| includes_sync && flight.entered_at <= self.last_progress + SAME_BATCH;
        let unfinished = self.flights.range(count..).take_while(shared_sync);
        self.flights.range(..count).chain(unfinished).map(|flight| flight.work.size).sum()
    }

    /// The share of its target that the work has used.
    ///
    /// ```text
    /// target_usage = (delay − round_trip_min) / (target − round_trip_min)
    /// ```
    ///
    /// The round trip is left out, or a distant path would count as full while it is empty. The lower bound of the
    /// target makes the divisor at least `JITTER`.
    fn target_usage(&self, sample: &Sample) -> f64 {
        (sample.delay - self.round_trip_min) / (self.target(sample.oldest.work.timeout) - self.round_trip_min)
    }

    /// Work up to this size is *small*: if its time is mistaken for latency, the target hardly rises.
    ///
    /// ```text
    /// small_bytes_max = max(floor, load / NEGLIGIBLE_RATIO)
    /// ```
    fn small_bytes_max(&self, sample: &Sample) -> usize {
        self.initial.floor.max(sample.load / NEGLIGIBLE_RATIO)
    }

    /// Whether a lower load could not have shortened the service time, because the work was small or indivisible.
    fn shows_latency(&self, sample: &Sample) -> bool {
        let is_indivisible = sample.served_bytes == sample.oldest.work.size && sample.oldest.work.is_single;
        sample.served_bytes <= self.small_bytes_max(sample) || is_indivisible
    }

    /// Moves the latencies just far enough to lie within the bounds that the sample gives.
    ///
    /// ```text
    /// recent_latency     ≥ service_time, if the work was small or indivisible
    /// small_work_latency ≥ service_time, if the work was small even with the load before it (on a connection, up to 4 KiB)
    /// recent_latency     ≤ the delay of the newest piece
    /// small_work_latency ≤ recent_latency
    /// round_trip_min     ≤ recent_latency
    /// ```
    ///
    /// The upper bounds take precedence, as no work is faster than on the empty path.
    fn update_latency(&mut self, sample: &Sample) {
        if self.shows_latency(sample) {
            self.recent_latency = self.recent_latency.max(sample.service_time);
        }
        let bytes = sample.served_bytes.max(sample.newest.load_at_entry);
        if bytes <= self.small_bytes_max(sample).min(self.small_work_bytes_max) {
            self.small_work_latency = self.small_work_latency.max(sample.service_time);
        }
        self.recent_latency = self.recent_latency.min(sample.since(sample.newest.entered_at));
        self.small_work_latency = self.small_work_latency.min(self.recent_latency);
        self.round_trip_min = self.round_trip_min.min(self.recent_latency);
    }

    /// Decides when the latency must be probed.
    fn update_probe(&mut self, sample: &Sample, target: Seconds) {
        let queue_time = sample.delay - sample.service_time;
        if sample.delay > LATE_TARGETS * target {
            // The path has changed. Only a probe can tell a higher latency from a lower rate, so one is due at once.
            self.probe_due_at = 0.0;
        } else if self.shows_latency(sample) && sample.service_time > queue_time {
            // Most of this work's delay was latency, so the work replaces a probe.
            self.postpone_probe(sample.now, target);
        }
    }

    pub(super) fn postpone_probe(&mut self, now: Duration, target: Seconds) {
        self.probe_due_at = now.as_secs_f64() + PROBE_TARGETS * target;
    }

    /// Updates the rate, and the peak of the limit.
    ///
    /// ```text
    /// within the target   rate = max(delivery_rate, average_rate)
    /// beyond the target   rate = max(delivery_rate, min(rate, load / delay))
    /// ```
    ///
    /// The average needs about one target to follow a change, which is too slow in both directions. So a higher
    /// delivery rate counts at once. So does a missed target, with the rate that follows from Little's law.
    fn update_rate(&mut self, sample: &Sample, target: Seconds, target_usage: f64) {
        let elapsed = sample.since(self.rate_measured_at);
        self.update_average_rate(elapsed, target);
        let rate = if target_usage > 1.0 {
            self.rate.min(sample.load as f64 / sample.delay)
        } else {
            self.average_rate
        };
        self.rate = rate.max(sample.delivery_rate(target));
        self.rate_measured_at = sample.now;
        self.unmeasured_bytes = 0;
        self.peak_limit = self.peak_limit.max(self.rate * target);
    }

    /// Updates a moving average in which the old rate counts as if it had lasted for `span`.
    ///
    /// ```text
    /// average_rate = (old_rate × span + unmeasured_bytes) / (span + elapsed)
    /// old_rate     = rate, but during an extra span min(rate, average_rate)
    /// ```
    ///
    /// Weighting by time makes the average independent of how often work finishes.
    ///
    /// The first step of a sync can set the rate from the whole load. That rate already contains the bytes of the
    /// later steps, so adding them to it would count them twice.
    fn update_average_rate(&mut self, elapsed: Seconds, target: Seconds) {
        let span = self.advance_span(elapsed, target);
        let follows_long_sync = span - target > JITTER.as_secs_f64();
        let old_rate = if follows_long_sync { self.rate.min(self.average_rate) } else { self.rate };
        self.average_rate = (old_rate * span + self.unmeasured_bytes as f64) / (span + elapsed);
    }

    /// Returns the span of this average, and notes the extra span for the next.
    ///
    /// ```text
    /// remainder  = max(0, extra_span − elapsed)
    /// span       = target + remainder
    /// extra_span = max(remainder, min(elapsed, sync_time, target))
    /// ```
    ///
    /// The entries of one sync are applied in several steps, and only the first step sees the sync's time elapse.
    /// Its bytes are divided by `target + sync_time`. Without the extra span, those of the later steps would be divided
    /// by `target` alone, and so count up to twice as much.
    fn advance_span(&mut self, elapsed: Seconds, target: Seconds) -> Seconds {
        let remainder = (self.extra_span - elapsed).max(0.0);
        self.extra_span = remainder.max(elapsed.min(self.sync_time).min(target));
        target + remainder
    }
}
