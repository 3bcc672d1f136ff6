//! The window of a leader's log. All connections share the log, and only writes that wait before it can take turns.
//! So its queue is as short as its links and disks allow.

use std::time::Duration;

use super::{InitialWindow, MEMORY, Window, Work};

const INITIAL_WINDOW: InitialWindow = InitialWindow { floor: 4 << 10, burst: 256 << 10 };

/// This queue keeps links busy, even if a thread is late.
const QUEUE_DELAY: Duration = Duration::from_millis(100);

/// An entry waits for two syncs. A queue of twice as many lets their batches grow.
const QUEUE_SYNCS: u32 = 4;

/// With a queue of this many small syncs, a disk spends nine tenths of its time on bytes. More would only add delay.
const QUEUE_DISTANCES_MAX: u32 = 20;

/// A timeout of fewer distances counts as this many, as its target would keep the log idle for all other writes.
const TIMEOUT_DISTANCES_MIN: u32 = 8;

/// A [`Window`] whose target suits the most urgent recent write.
#[derive(Debug)]
pub struct LogWindow {
    /// The batches that are not applied, each by its last entry.
    pub window: Window,
    /// The shortest timeouts of this period and of the last one. A period lasts until it has one.
    timeouts: [Duration; 2],
    /// The longest timeouts of the same two periods.
    longest_timeouts: [Duration; 2],
    period_ends: Duration,
    /// The batch that measures the latency, and when it has entered.
    probe: Option<(u64, Duration)>,
}

impl Default for LogWindow {
    fn default() -> Self {
        let mut window = Window::new(INITIAL_WINDOW, Duration::ZERO);
        window.queue_delay_max = QUEUE_DELAY.as_secs_f64();
        Self {
            window,
            timeouts: [Duration::MAX; 2],
            longest_timeouts: [Duration::ZERO; 2],
            period_ends: Duration::ZERO,
            probe: None,
        }
    }
}

impl LogWindow {
    /// Notes the timeout of a new write.
    pub fn note_timeout(&mut self, timeout: Duration) {
        self.timeouts[0] = self.timeouts[0].min(timeout);
        self.longest_timeouts[0] = self.longest_timeouts[0].max(timeout);
    }

    fn timeout(&self) -> Duration {
        self.timeouts[0].min(self.timeouts[1]).max(TIMEOUT_DISTANCES_MIN * self.window.distance())
    }

    /// Must be called regularly with the time that a sync takes now.
    pub fn tick(&mut self, now: Duration, sync: Duration) {
        let timeout = self.timeout();
        let Self { window, .. } = self;
        window.sync = sync.as_secs_f64();
        let mut queue = QUEUE_SYNCS * sync;
        if window.is_full(now) {
            // The distance is out of date if all writes are large.
            queue = queue.min((QUEUE_DISTANCES_MAX * window.distance()).max(window.latency()));
        }
        // A write may wait for one target before the log, and for another in it. So the time that large writes
        // add to the target is taken from the queue, unless slow syncs need that queue.
        let time_for_bytes = window.latency().saturating_sub(window.distance());
        let affordable = (timeout / 3).saturating_sub(2 * time_for_bytes);
        let needed = (QUEUE_SYNCS * window.distance()).max(window.latency());
        queue = queue.min(affordable.max(needed));
        window.queue_delay_max = queue.max(QUEUE_DELAY).as_secs_f64().min(super::QUEUE_DELAY_MAX);
        if now >= self.period_ends && self.timeouts[0] < Duration::MAX {
            self.timeouts = [Duration::MAX, self.timeouts[0]];
            self.longest_timeouts = [Duration::ZERO, self.longest_timeouts[0]];
            self.period_ends = now + MEMORY;
        }
    }

    /// A full log may only have a higher latency. So it drains now and then, and takes one write alone, as in BBR.
    fn needs_probe(&self, now: Duration) -> bool {
        self.window.is_full(now) && now.as_secs_f64() > self.window.probe_due
    }

    /// The load up to which a write may enter now.
    pub fn limit(&self, now: Duration, has_waited: bool) -> usize {
        if has_waited && self.needs_probe(now) {
            return 0;
        }
        // After a change of leader, the retries of a flood have little time left. A larger burst for them would
        // congest the links for all other clients.
        let timeout = self.timeout();
        self.window.limit(now, timeout, self.longest_timeouts.into_iter().fold(timeout, Duration::max))
    }

    /// Like [`Window::refuses`], for a write that waits before the log.
    pub fn refuses(&mut self, now: Duration, left: Duration, timeout: Duration, is_flood: bool) -> bool {
        // A log that drains for a probe is empty afterwards, so its present delay predicts nothing. A light client's
        // write then waits only for the probe and for its own commit.
        let fits_after_probe = !is_flood && self.needs_probe(now) && left > 2 * self.window.latency();
        !fits_after_probe && self.window.refuses(now, left, timeout, is_flood)
    }

    /// Adds a batch that ends with the entry `last`.
    pub fn enter(&mut self, now: Duration, last: u64, size: usize, is_single: bool, has_waited: bool) {
        if has_waited && self.needs_probe(now) {
            self.probe = Some((last, now));
        }
        self.window.enter(now, last, Work { size, timeout: self.timeout(), is_single });
    }

    /// Notes that the entries up to `applied` are done. Returns the delay of the oldest batch among them.
    #[inline]
    pub fn finish(&mut self, now: Duration, applied: u64) -> Option<Duration> {
        let count = self.window.flights().take_while(|(last, ..)| *last <= applied).count();
        let age = (count > 0).then(|| self.window.age(now))?;
        if let Some((_, entered)) = self.probe.take_if(|(last, _)| *last <= applied) {
            self.window.latency = now.saturating_sub(entered).as_secs_f64();
            self.window.postpone_probe(now, self.timeout());
            self.window.counted = now; // The log was idle on purpose, which says nothing about its rate.
        }
        self.window.finish(now, count);
        // Syncs that are slow for their bytes raise the target, but leave no room for a burst.
        if age > QUEUE_DELAY && age > QUEUE_DELAY + QUEUE_SYNCS * self.window.latency() {
            self.window.note_full(now);
        }
        Some(age)
    }
}
