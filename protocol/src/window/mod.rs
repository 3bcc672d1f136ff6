//! Congestion control for work that cannot be taken back: requests on a connection, and entries in a leader's log.
//!
//! A [`Window`] admits work to such a *path*. The rest waits in its owner's queue, where it can still be refused. The
//! window measures only delays, so a link, a disk or a CPU may be the bottleneck. It has no clock.
//!
//! | term | meaning |
//! |---|---|
//! | load | The bytes on the path |
//! | age | How long the oldest work has been on the path |
//! | latency | How long work takes on the empty path |
//! | rate | The bytes that the path finishes in a second |
//! | target | The delay that the window aims at: two latencies, and a queue of up to a third of the timeout |
//! | full | Work has recently taken nearly its target, or has been refused, or the owner has noted congestion. A full log stays so while writes wait |
//! | late | Work has taken much longer than its target |
//! | flood | A sender that offers more than the path can finish. The owner of the window says which sender does |
//!
//! 1. The load may reach `rate × target`. By Little's law, a steady sender then never waits while its delay is below
//!    the target.
//! 2. A path that is not full and has no queue takes a burst instead, as its rate only shows what was offered so far.
//! 3. Almost nothing enters behind late work, which bounds the harm of a sudden slowdown.
//! 4. Waiting work is refused once it would miss its timeout. The rest of a flood is then refused earlier.
//!
//! This file tracks the work on the path. `admission` has rules 1 to 3, and `refusal` has rule 4. `estimates` measures
//! the latency and the rate. `log` adds the rules that only a leader's log needs.

mod admission;
mod estimates;
mod log;
mod refusal;

use std::collections::VecDeque;
use std::time::Duration;

pub use self::log::LogWindow;
use self::refusal::Refusing;

/// No timeout allows a longer queue, as renewals of locks and calls with the default timeout wait in it, too.
const QUEUE_DELAY_MAX: Seconds = 0.75;

/// The scheduler can delay a thread for this long, so a shorter delay is no sign of a queue.
const JITTER: Duration = Duration::from_millis(40);

/// A full path, a refusal and a timeout are remembered for this long, which outlasts the pauses of clients that back
/// off.
const MEMORY_PERIOD: Duration = Duration::from_secs(2);

/// Larger requests may be slow for their own bytes. A connection would take that time for distance, and allow a burst
/// of many megabytes on a thin link.
const SMALL_REQUEST_BYTES_MAX: usize = 4 << 10;

type Seconds = f64;
type BytesPerSecond = f64;

/// The loads that a window allows without a measurement, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct InitialWindow {
    /// A load that is too small to cause a queue. Only a log's probe lowers the limit further.
    pub floor: usize,
    /// The first burst on a path with a short round trip.
    pub burst: usize,
}

/// What enters the path at once: a request, or a batch of entries.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The size in bytes.
    pub size: usize,
    /// The timeout from which the target of this work follows.
    pub timeout: Duration,
    /// Whether the work is one request or one entry, and so could not have been smaller.
    pub is_single: bool,
}

/// Work on the path, and the state of the path when the work entered.
#[derive(Clone, Copy, Debug)]
struct Flight {
    id: u64,
    work: Work,
    entered_at: Duration,
    /// Includes the size of this work.
    load_at_entry: usize,
    age_at_entry: Duration,
    last_progress_at_entry: Duration,
    was_full_at_entry: bool,
}

/// The work on one path, and what the path has been seen to carry. Times count from any fixed moment.
#[derive(Debug, Default)]
pub struct Window {
    initial: InitialWindow,
    /// The longest queue in the target. A [`LogWindow`] adapts it to the disks.
    queue_delay_max: Seconds,
    /// The largest work that may raise `small_work_latency`.
    small_work_bytes_max: usize,
    /// How long a sync takes now. It is zero for a connection.
    sync_time: Seconds,

    flights: VecDeque<Flight>,
    load: usize,
    /// When work last finished, or entered the empty path.
    last_progress: Duration,

    /// The latency of work of the recent size.
    recent_latency: Seconds,
    /// The latency of work that is too small for its size to matter.
    small_work_latency: Seconds,
    /// The lowest latency so far. It is zero for a log.
    round_trip_min: Seconds,
    /// When `recent_latency` is out of date. Only a [`LogWindow`] then probes the latency.
    probe_due_at: Seconds,

    rate: BytesPerSecond,
    /// The last moving average, which `rate` exceeds after a higher delivery rate.
    average_rate: BytesPerSecond,
    rate_measured_at: Duration,
    /// The bytes that have finished since `rate_measured_at`.
    unmeasured_bytes: usize,
    /// The time that the rate averages over beyond one target, because a long sync has just ended.
    extra_span: Seconds,
    /// The highest measured `rate × target` since the path was last found full, in bytes.
    peak_limit: f64,

    full_until: Duration,
    refusing: Refusing,
}

impl Window {
    /// Creates the window of an empty path. `round_trip` is the first estimate of its latency.
    pub fn new(initial: InitialWindow, round_trip: Duration) -> Self {
        let round_trip = round_trip.as_secs_f64();
        Self {
            initial,
            queue_delay_max: QUEUE_DELAY_MAX,
            small_work_bytes_max: SMALL_REQUEST_BYTES_MAX,
            recent_latency: round_trip,
            small_work_latency: round_trip,
            round_trip_min: round_trip,
            ..Self::default()
        }
    }

    /// The size of the work on the path.
    #[inline]
    pub fn load(&self) -> usize {
        self.load
    }

    /// The id, the size and the time of entry of each piece of work on the path, oldest first.
    #[inline]
    pub fn flights(&self) -> impl Iterator<Item = (u64, usize, Duration)> {
        self.flights.iter().map(|flight| (flight.id, flight.work.size, flight.entered_at))
    }

    /// How long the oldest work has been on the path.
    #[inline]
    pub fn age(&self, now: Duration) -> Duration {
        self.flights.front().map_or(Duration::ZERO, |oldest| now.saturating_sub(oldest.entered_at))
    }

    /// How long recent work takes on the empty path.
    pub fn recent_latency(&self) -> Duration {
        Duration::from_secs_f64(self.recent_latency)
    }

    fn small_work_latency(&self) -> Duration {
        Duration::from_secs_f64(self.small_work_latency)
    }

    #[inline]
    fn is_full(&self, now: Duration) -> bool {
        now < self.full_until
    }

    /// Counts the path as full for a while, so that it takes no burst.
    pub fn note_full(&mut self, now: Duration) {
        self.full_until = now + MEMORY_PERIOD;
        self.peak_limit = 0.0;
    }

    /// Adds work to the path, even beyond the limit.
    #[inline(always)]
    pub fn enter(&mut self, now: Duration, id: u64, work: Work) {
        // The idle time before this work must not count as its service time.
        if self.load == 0 {
            self.last_progress = now;
        }
        self.load += work.size;
        self.flights.push_back(Flight {
            id,
            work,
            entered_at: now,
            load_at_entry: self.load,
            age_at_entry: self.age(now),
            last_progress_at_entry: self.last_progress,
            was_full_at_entry: self.is_full(now),
        });
    }

    /// Notes that the `count` oldest pieces of work are done, and learns from their delay.
    #[inline(always)]
    pub fn finish(&mut self, now: Duration, count: usize) {
        // Every answer comes through here. To save CPU time, a quick path is measured only once in a round trip.
        if self.flights[0].entered_at >= self.rate_measured_at || self.age(now) >= JITTER {
            self.measure(now, count);
        } else {
            self.unmeasured_bytes += self.remove(count);
        }
        self.last_progress = now;
    }

    /// Removes the `count` oldest pieces of work, and returns their size.
    #[inline(always)]
    fn remove(&mut self, count: usize) -> usize {
        let size = (0..count).filter_map(|_| self.flights.pop_front()).map(|flight| flight.work.size).sum();
        self.load -= size;
        size
    }
}

#[cfg(test)]
mod tests;
