//! The window of a leader's log, whose path leads from the append of an entry to its application.
//!
//! It differs from the window of a connection in three ways:
//!
//! - All connections share the log, and only writes that wait before it can take turns. So its queue is as short as
//!   its links and disks allow.
//! - A batch mixes writes with different timeouts. So the target suits the most urgent recent write.
//! - A full log finishes only large batches, which do not show the latency. So it *probes* now and then, as in BBR: it
//!   drains, and then takes one write alone.

use std::time::Duration;

use super::estimates::GROWTH_MAX;
use super::{Flight, InitialWindow, JITTER, MEMORY_PERIOD, QUEUE_DELAY_MAX, Seconds, Window, Work};

const INITIAL_WINDOW: InitialWindow = InitialWindow { floor: 4 << 10, burst: 256 << 10 };

/// This queue keeps links busy, even if a thread is late.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(100);

/// An entry waits for two syncs. A queue of twice as many lets their batches grow.
const QUEUE_SYNCS: u32 = 4;

/// A queue of this many latencies takes two syncs, so a disk spends nine tenths of its time on bytes. A longer queue
/// would only add delay.
const QUEUE_LATENCIES_MAX: u32 = 20;

/// A timeout counts as at least this many latencies.
const TIMEOUT_LATENCIES_MIN: u32 = 8;

/// A shorter timeout is usually what a retry has left.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeouts of the writes in one period.
#[derive(Clone, Copy, Debug)]
struct TimeoutRange {
    shortest: Duration,
    longest: Duration,
}

impl Default for TimeoutRange {
    fn default() -> Self {
        Self { shortest: Duration::MAX, longest: Duration::ZERO }
    }
}

/// The batch that measures the latency.
#[derive(Clone, Copy, Debug)]
struct Probe {
    last_index: u64,
    entered_at: Duration,
}

/// A [`Window`] for batches of entries.
#[derive(Debug)]
pub struct LogWindow {
    /// The batches that are not applied, each by its last entry.
    pub window: Window,
    /// With two periods, each timeout counts for at least a whole period.
    current_timeouts: TimeoutRange,
    previous_timeouts: TimeoutRange,
    period_ends_at: Duration,
    probe: Option<Probe>,
    /// Until when writes may arrive that have piled up in their clients.
    backlog_until: Duration,
}

impl Default for LogWindow {
    fn default() -> Self {
        let mut window = Window::new(INITIAL_WINDOW, Duration::ZERO);
        window.queue_delay_max = QUEUE_DELAY_MIN.as_secs_f64();
        // A log of large writes has no other way to learn of slower syncs, and `timeout` bounds its burst.
        window.small_work_bytes_max = usize::MAX;
        Self {
            window,
            current_timeouts: TimeoutRange::default(),
            previous_timeouts: TimeoutRange::default(),
            period_ends_at: Duration::ZERO,
            probe: None,
            backlog_until: Duration::ZERO,
        }
    }
}

impl LogWindow {
    /// Notes the timeout of a new write.
    pub fn note_timeout(&mut self, timeout: Duration) {
        self.current_timeouts.shortest = self.current_timeouts.shortest.min(timeout);
        self.current_timeouts.longest = self.current_timeouts.longest.max(timeout);
    }

    /// The timeout from which the target follows.
    ///
    /// ```text
    /// timeout = the shortest recent timeout
    /// at least TIMEOUT_LATENCIES_MIN × small_work_latency
    /// at least min(TIMEOUT_LATENCIES_MIN × recent_latency, SHORT_TIMEOUT)
    /// ```
    ///
    /// Without the lower bounds, one client with a very short timeout would keep the log idle for all others. The first
    /// also limits the initial burst, to 256 KiB × (1 + (20 / 8)²), which is about 1.8 MiB. The second is for a new
    /// leader that has seen no small work yet.
    fn timeout(&self) -> Duration {
        let shortest = self.current_timeouts.shortest.min(self.previous_timeouts.shortest);
        let timeout = shortest.max(TIMEOUT_LATENCIES_MIN * self.window.small_work_latency());
        if timeout >= SHORT_TIMEOUT {
            return timeout;
        }
        (TIMEOUT_LATENCIES_MIN * self.window.recent_latency()).clamp(timeout, SHORT_TIMEOUT)
    }

    /// Must be called regularly with the time that a sync takes now.
    pub fn tick(&mut self, now: Duration, sync_time: Duration) {
        self.window.sync_time = sync_time.as_secs_f64();
        self.window.queue_delay_max = self.queue_delay_max(now, sync_time);
        // A period lasts until it has a timeout, so that an idle log remembers what its clients need.
        if now >= self.period_ends_at && self.current_timeouts.shortest < Duration::MAX {
            self.previous_timeouts = std::mem::take(&mut self.current_timeouts);
            self.period_ends_at = now + MEMORY_PERIOD;
        }
    }

    /// The longest queue in the target: what the disks can use, if the clients can afford it.
    ///
    /// ```text
    /// queue_delay_max = min(useful_queue, affordable_queue), within QUEUE_DELAY_MIN and QUEUE_DELAY_MAX
    /// ```
    fn queue_delay_max(&self, now: Duration, sync_time: Duration) -> Seconds {
        let queue = self.useful_queue(now, sync_time).min(self.affordable_queue());
        queue.max(QUEUE_DELAY_MIN).as_secs_f64().min(QUEUE_DELAY_MAX)
    }

    /// The queue up to which larger batches raise the throughput of the disks.
    ///
    /// ```text
    /// useful_queue = QUEUE_SYNCS × sync_time
    /// in a full log, at most max(QUEUE_LATENCIES_MAX × small_work_latency, recent_latency)
    /// ```
    ///
    /// In a full log, a longer queue makes larger batches, whose slower syncs would lengthen the queue again. The
    /// bound ends that feedback.
    fn useful_queue(&self, now: Duration, sync_time: Duration) -> Duration {
        let queue = QUEUE_SYNCS * sync_time;
        if self.window.is_full(now) {
            queue.min(self.small_work_latencies(QUEUE_LATENCIES_MAX))
        } else {
            queue
        }
    }

    /// The queue that the most urgent write can afford.
    ///
    /// ```text
    /// affordable_queue = timeout / 3 − 2 × (recent_latency − small_work_latency)
    /// at least max(QUEUE_SYNCS × small_work_latency, recent_latency)
    /// ```
    ///
    /// A write may wait for one target before the log, and for another in it. So the time that large writes add to
    /// the target is taken from the queue. The lower bound keeps group commit working if even small syncs are slow.
    fn affordable_queue(&self) -> Duration {
        let transfer_time = self.window.recent_latency().saturating_sub(self.window.small_work_latency());
        (self.timeout() / 3).saturating_sub(2 * transfer_time).max(self.small_work_latencies(QUEUE_SYNCS))
    }

    fn small_work_latencies(&self, count: u32) -> Duration {
        // If all writes are large, the latency of small work is out of date, and may be far too low.
        (count * self.window.small_work_latency()).max(self.window.recent_latency())
    }

    fn needs_probe(&self, now: Duration) -> bool {
        self.window.is_full(now) && now.as_secs_f64() > self.window.probe_due_at
    }

    /// The load up to which a write may enter now. The caller admits one write to a drained log at any limit.
    /// `has_waited` says that the write comes from the queue before the log.
    pub fn limit(&self, now: Duration, has_waited: bool) -> usize {
        // A probe delays writes, so it is made only if the window already holds writes back.
        if has_waited && self.needs_probe(now) {
            return 0;
        }
        // The burst suits the longest timeout. After a change of leader, the retries of a flood have little time
        // left, and a larger burst for them would congest the links for all other clients.
        let timeout = self.timeout();
        let burst_timeout = timeout.max(self.current_timeouts.longest).max(self.previous_timeouts.longest);
        let limit = self.window.limit(now, timeout, burst_timeout);
        if now >= self.backlog_until || self.window.is_full(now) {
            return limit;
        }
        limit.min(self.window.peak_limit.max(self.window.initial_burst(burst_timeout) / GROWTH_MAX) as usize)
    }

    /// Lowers the first burst for a while, by as much as one commit can make up for.
    ///
    /// After a change of leader, a flood's retries would take the whole burst. Other retries have little time left,
    /// and would miss their timeouts behind it.
    pub fn expect_backlog(&mut self, now: Duration) {
        self.backlog_until = now + MEMORY_PERIOD;
    }

    /// Like [`Window::refuses`], for a write that waits before the log.
    pub fn refuses(&mut self, now: Duration, time_left: Duration, timeout: Duration, is_flood: bool) -> bool {
        let may_wait = !is_flood && self.fits_after_probe(now, time_left);
        !may_wait && self.window.refuses(now, time_left, timeout, is_flood)
    }

    /// Whether the log drains for a probe, after which a write can still commit.
    ///
    /// ```text
    /// time_left > 2 × recent_latency
    /// ```
    ///
    /// The log is empty afterwards, so its present delay predicts nothing. A light client's write then waits only for
    /// the probe and for its own commit.
    fn fits_after_probe(&self, now: Duration, time_left: Duration) -> bool {
        self.needs_probe(now) && time_left > 2 * self.window.recent_latency()
    }

    /// Adds a batch that ends with the entry `last_index`.
    pub fn enter(&mut self, now: Duration, last_index: u64, size: usize, is_single: bool, has_waited: bool) {
        // Under this condition the limit is zero, so the batch is normally one write in a drained log.
        if has_waited && self.needs_probe(now) {
            self.probe = Some(Probe { last_index, entered_at: now });
        }
        // A window that works keeps its delay short. Without this, it would soon let all waiting writes in at once.
        if has_waited && self.window.is_full(now) {
            let target = Duration::from_secs_f64(self.window.target(self.timeout()));
            self.window.full_until = self.window.full_until.max(now + target);
        }
        self.window.enter(now, last_index, Work { size, timeout: self.timeout(), is_single });
    }

    /// Notes that the entries up to `applied` are done. Returns the delay of the oldest batch among them.
    #[inline]
    pub fn finish(&mut self, now: Duration, applied: u64) -> Option<Duration> {
        let count = self.window.flights().take_while(|(last_index, ..)| *last_index <= applied).count();
        let delay = (count > 0).then(|| self.window.age(now))?;
        let slow_batch = self.is_slower_than_before(now, delay).then(|| self.window.flights[count - 1]);
        if let Some(probe) = self.probe.take_if(|probe| probe.last_index <= applied) {
            self.finish_probe(now, probe);
        }
        self.window.finish(now, count);
        if let Some(batch) = slow_batch.filter(|_| self.window.load > 0) {
            self.forget_higher_rate(now, &batch);
        }
        if self.is_slow_for_its_bytes(delay) {
            self.window.note_full(now);
        }
        Some(delay)
    }

    /// Whether a log that was not full has taken clearly longer than its latency.
    #[inline]
    fn is_slower_than_before(&self, now: Duration, delay: Duration) -> bool {
        // The first comparison saves the usual batch a conversion.
        delay > JITTER && !self.window.is_full(now) && delay > self.window.recent_latency() + JITTER
    }

    /// Lowers the rate and the peak to what a slow batch has shown.
    ///
    /// ```text
    /// rate ≤ the batch's load_at_entry / its delay
    /// ```
    ///
    /// The delay has just raised the latency, and with it the target. With the rate of a quicker time, the limit would
    /// rise at the first sign of a slowdown.
    fn forget_higher_rate(&mut self, now: Duration, batch: &Flight) {
        let delay = now.saturating_sub(batch.entered_at).max(JITTER).as_secs_f64();
        self.window.rate = self.window.rate.min(batch.load_at_entry as f64 / delay);
        let limit = self.window.rate * self.window.target(self.timeout());
        self.window.peak_limit = self.window.peak_limit.min(limit);
    }

    fn finish_probe(&mut self, now: Duration, probe: Probe) {
        self.window.recent_latency = now.saturating_sub(probe.entered_at).as_secs_f64();
        self.window.postpone_probe(now, self.window.target(self.timeout()));
        // The log was idle on purpose, which says nothing about its rate.
        self.window.rate_measured_at = now;
        self.window.average_rate = self.window.rate;
    }

    /// Whether the bandwidth, and not the latency, has decided a batch's delay.
    ///
    /// ```text
    /// delay > QUEUE_DELAY_MIN + QUEUE_SYNCS × recent_latency
    /// ```
    ///
    /// The slow syncs of large batches raise the target, so such a batch may stay well within its target. The log is
    /// full nevertheless, and must take no burst.
    #[inline]
    fn is_slow_for_its_bytes(&self, delay: Duration) -> bool {
        // The first comparison saves the usual batch a conversion.
        delay > QUEUE_DELAY_MIN && delay > QUEUE_DELAY_MIN + QUEUE_SYNCS * self.window.recent_latency()
    }
}
