//! Congestion control for work that cannot be taken back: requests on a connection, and entries in a leader's log.
//!
//! A [`Window`] lets work onto such a path. The rest waits in its owner's queue, where it can still be refused. The
//! window measures only delays, so a link, a disk or a CPU may be the limit. It has no clock.
//!
//! 1. The *target* for the delay is two latencies, as group commit needs, and a queue of up to a third of the timeout.
//! 2. The path takes what it finishes within the target at its recent rate. By Little's law, a steady load then never
//!    waits while its delay is below the target. A path without a queue also takes a burst.
//! 3. Nothing enters behind late work, which bounds the harm of a sudden slowdown.
//! 4. Waiting work is refused once it would miss its timeout. The rest of a flood then waits less long, as in CoDel.

mod log;

use std::collections::VecDeque;
use std::time::Duration;

pub use log::LogWindow;

/// Work may queue on the path for this share of its timeout. The rest is for waiting, and for wrong estimates.
const QUEUE_SHARE: f64 = 1.0 / 3.0;

/// No timeout allows a longer queue, as renewals of locks and calls with the default timeout wait in it, too.
const QUEUE_DELAY_MAX: Seconds = 0.75;

/// The delay of a full path varies between these multiples of the target. Slower work is late.
const FULL_TARGETS: f64 = 0.8;
const LATE_TARGETS: f64 = 1.5;

/// The latency of a full path is out of date after this many targets. A probe idles the path for less than one.
const PROBE_TARGETS: f64 = 10.0;

/// The load grows by at most this factor in a round trip, as other senders may grow theirs, too.
const GROWTH_MAX: f64 = 4.0;

/// A timeout of fewer round trips leaves too little time for that growth, so the first burst is larger.
const GROWTH_ROUND_TRIPS: f64 = 20.0;

/// One of so many parts of the load is small: if its time were taken for latency, the target would hardly rise.
const SMALL_PARTS: usize = 8;

/// Work that enters this soon after other work may get into the same sync.
const SAME_BATCH: Duration = Duration::from_millis(10);

/// A late thread causes such a delay, so it shows no queue.
const NOISE: Duration = Duration::from_millis(40);

/// A full path and a refusal are remembered for this long, which outlasts the pauses of clients that back off.
const MEMORY: Duration = Duration::from_secs(2);

type Seconds = f64;

/// The loads that a window allows without a measurement, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct InitialWindow {
    /// The load that is too small to cause a queue.
    pub floor: usize,
    /// The first burst.
    pub burst: usize,
}

/// What enters the path at once: a request, or a batch of entries.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The size in bytes.
    pub size: usize,
    /// The whole time that the caller allows.
    pub timeout: Duration,
    /// Whether the work could not have been smaller.
    pub is_single: bool,
}

#[derive(Clone, Copy, Debug)]
struct Flight {
    id: u64,
    work: Work,
    entered: Duration,
    /// The size of this work and of all before it, and since when the path had been working on that.
    load: usize,
    since: Duration,
    /// How long that load has taken to enter. This caps the measured rate when answers arrive bunched up.
    entering: Duration,
    was_path_full: bool,
}

/// The work on one path, and what the path has been seen to carry. Times count from any fixed moment.
#[derive(Debug, Default)]
pub struct Window {
    initial: InitialWindow,
    round_trip: Seconds,
    queue_delay_max: Seconds,
    /// How long a sync takes now, if the path has disks.
    sync: Seconds,
    flights: VecDeque<Flight>,
    load: usize,
    /// When work was last done, or has entered the empty path.
    progressed: Duration,
    /// The delay on the empty path: of recent work, and of work that is too small for its size to matter.
    latency: Seconds,
    distance: Seconds,
    probe_due: Seconds,
    /// The bytes finished per second, when that was last computed, and the bytes finished since.
    rate: f64,
    counted: Duration,
    uncounted_bytes: usize,
    /// The time that the rate averages over beyond one target, because a long sync has just ended.
    extra_span: Seconds,
    /// The highest limit since the path was last full.
    burst: f64,
    full_until: Duration,
    /// Until when work counts as being refused, and the timeout of that work.
    refusing: (Duration, Duration),
}

impl Window {
    /// Creates the window of an empty path, on which no work takes less than `round_trip`.
    pub fn new(initial: InitialWindow, round_trip: Duration) -> Self {
        let round_trip = round_trip.as_secs_f64();
        let (latency, distance) = (round_trip, round_trip);
        Self { initial, round_trip, latency, distance, queue_delay_max: QUEUE_DELAY_MAX, ..Self::default() }
    }

    /// The size of the work on the path.
    #[inline]
    pub fn load(&self) -> usize {
        self.load
    }

    /// The id, the size and the time of entry of each piece of work on the path, oldest first.
    #[inline]
    pub fn flights(&self) -> impl Iterator<Item = (u64, usize, Duration)> {
        self.flights.iter().map(|flight| (flight.id, flight.work.size, flight.entered))
    }

    /// How long the oldest work has been on the path.
    #[inline]
    pub fn age(&self, now: Duration) -> Duration {
        self.flights.front().map_or(Duration::ZERO, |oldest| now.saturating_sub(oldest.entered))
    }

    /// How long recent work takes on the empty path.
    pub fn latency(&self) -> Duration {
        Duration::from_secs_f64(self.latency)
    }

    /// How long the smallest work takes on the empty path.
    fn distance(&self) -> Duration {
        Duration::from_secs_f64(self.distance)
    }

    /// Whether work has recently taken about as long as its target, or been refused.
    #[inline]
    fn is_full(&self, now: Duration) -> bool {
        now < self.full_until
    }

    /// Allows no burst for a while.
    pub fn note_full(&mut self, now: Duration) {
        self.full_until = now + MEMORY;
        self.burst = 0.0;
    }

    fn target(&self, timeout: Duration) -> Seconds {
        let timeout = timeout.as_secs_f64();
        let target = 2.0 * self.latency + self.queue_delay_max.min(QUEUE_SHARE * timeout);
        // The queue of other senders looks like latency. Without a bound, they would outbid each other.
        target.min(self.round_trip.midpoint(timeout)).max(self.round_trip + NOISE.as_secs_f64())
    }

    /// Whether work may enter now. An empty path takes any size.
    #[inline]
    pub fn has_room(&self, now: Duration, size: usize, timeout: Duration) -> bool {
        let load = self.load + size;
        let is_calm = || load <= self.initial.burst && !self.is_full(now) && self.age(now) < NOISE;
        self.load == 0 || is_calm() || load <= self.limit(now, timeout, timeout)
    }

    /// The load up to which work with this timeout may enter now. The first burst suits the `longest` timeout on the path.
    fn limit(&self, now: Duration, timeout: Duration, longest: Duration) -> usize {
        let (age, target) = (self.age(now).as_secs_f64(), self.target(timeout));
        let limit = if age > LATE_TARGETS * target {
            0.0
        } else if self.is_full(now) || age > self.latency + NOISE.as_secs_f64() {
            self.rate * target
        } else {
            let haste = GROWTH_ROUND_TRIPS * self.distance / longest.as_secs_f64();
            self.burst.max(self.initial.burst as f64 * (1.0 + haste * haste))
        };
        self.initial.floor.max(limit as usize)
    }

    /// Whether waiting work was recently refused.
    pub fn is_refusing(&self, now: Duration) -> bool {
        now < self.refusing.0
    }

    /// Decides whether to refuse waiting work that has only this time `left`. Only a flood is refused early.
    pub fn refuses(&mut self, now: Duration, left: Duration, timeout: Duration, is_flood: bool) -> bool {
        let target = self.target(timeout);
        let (until, refused_timeout) = self.refusing;
        let needed = match self.flights.front() {
            // The refusal of impatient work says nothing about work with twice its timeout.
            _ if is_flood && now < until && timeout / 2 < refused_timeout => {
                target.midpoint(timeout.as_secs_f64())
            }
            // Other work may be old because of a stall, which need not recur.
            Some(oldest) if oldest.was_path_full => {
                let share = self.load.min(oldest.load) as f64 / oldest.load as f64;
                share * self.age(now).as_secs_f64().min(LATE_TARGETS * target)
            }
            _ => 0.0,
        };
        let is_hopeless = left.as_secs_f64() <= needed.max(self.round_trip);
        if is_hopeless && (now >= until || timeout > refused_timeout / 2) {
            self.refusing = (now + MEMORY, timeout);
            self.note_full(now);
        }
        is_hopeless
    }

    /// Adds work to the path, whether there is room or not.
    #[inline(always)]
    pub fn enter(&mut self, now: Duration, id: u64, work: Work) {
        if self.load == 0 {
            self.progressed = now;
        }
        self.load += work.size;
        let Self { load, progressed: since, .. } = *self;
        let (entering, was_path_full) = (self.age(now), self.is_full(now));
        self.flights.push_back(Flight { id, work, entered: now, load, since, entering, was_path_full });
    }

    /// Notes that the `count` oldest pieces of work are done, and learns from their delay.
    #[inline(always)]
    pub fn finish(&mut self, now: Duration, count: usize) {
        // On a quick path, one measurement for each round trip is enough.
        if self.flights[0].entered >= self.counted || self.age(now) >= NOISE {
            self.measure(now, count);
        } else {
            self.uncounted_bytes += self.remove(count);
        }
        self.progressed = now;
    }

    fn measure(&mut self, now: Duration, count: usize) {
        let since = |time| now.saturating_sub(time).as_secs_f64();
        let (oldest, newest) = (self.flights[0], self.flights[count - 1]);
        let (age, load) = (since(oldest.entered), self.load);
        let targets = (age - self.round_trip) / (self.target(oldest.work.timeout) - self.round_trip);
        let pause = since(self.progressed);
        let served = self.bytes_served(pause, count);
        let size = self.remove(count);

        // No queue explains the time for one piece, or for hardly anything.
        let small = self.initial.floor.max(load / SMALL_PARTS);
        let is_latency = served <= small || served == oldest.work.size && oldest.work.is_single;
        let is_distance = served.max(newest.load) <= small;
        self.latency = self.latency.max(if is_latency { pause } else { 0.0 }).min(since(newest.entered));
        self.distance = self.distance.max(if is_distance { pause } else { 0.0 }).min(self.latency);
        self.round_trip = self.round_trip.min(self.latency);
        let target = self.target(oldest.work.timeout);
        if age > LATE_TARGETS * target {
            self.probe_due = 0.0;
        } else if is_latency && pause > age - pause {
            self.postpone_probe(now, oldest.work.timeout);
        }

        // The rate is an average over about one target. Work that has missed its target corrects it at once.
        let bytes = (std::mem::take(&mut self.uncounted_bytes) + size) as f64;
        let average = self.average_rate(bytes, since(self.counted), target);
        let recent = if targets > 1.0 { self.rate.min(load as f64 / age) } else { average };
        let took = since(newest.since).max(newest.entering.as_secs_f64());
        self.rate = recent.max(newest.load as f64 / took.max(target / GROWTH_MAX));
        self.counted = now;
        self.burst = self.burst.max(self.rate * target);
        if targets > FULL_TARGETS {
            self.note_full(now);
        }
    }

    /// Adds `bytes` that have taken the time `elapsed` to the moving average of the rate.
    ///
    /// The entries of one sync are applied in several steps, and only the first step brings the time of the sync. So
    /// that time stays in the average for the later steps, whose bytes would otherwise count up to twice.
    fn average_rate(&mut self, bytes: f64, elapsed: Seconds, target: Seconds) -> f64 {
        let extra_span = (self.extra_span - elapsed).max(0.0);
        self.extra_span = extra_span.max(elapsed.min(self.sync).min(target));
        let span = target + extra_span;
        (self.rate * span + bytes) / (span + elapsed)
    }

    /// The bytes on which the path may have worked during a `pause` after which `count` pieces are done.
    fn bytes_served(&self, pause: Seconds, count: usize) -> usize {
        // Disks work on all that has arrived, even if only a part is then on enough of them.
        let is_batch = pause < SMALL_PARTS as f64 * self.sync;
        let in_batch = |flight: &&Flight| is_batch && flight.entered <= self.progressed + SAME_BATCH;
        let behind = self.flights.range(count..).take_while(in_batch);
        self.flights.range(..count).chain(behind).map(|flight| flight.work.size).sum()
    }

    fn postpone_probe(&mut self, now: Duration, timeout: Duration) {
        self.probe_due = now.as_secs_f64() + PROBE_TARGETS * self.target(timeout);
    }

    /// Forgets the `count` oldest pieces of work, because they have left the path, and wait for something else.
    pub fn pass(&mut self, now: Duration, count: usize) {
        let age = self.age(now).max(NOISE);
        self.rate = self.rate.max(self.remove(count) as f64 / age.as_secs_f64());
    }

    #[inline(always)]
    fn remove(&mut self, count: usize) -> usize {
        let size = (0..count).filter_map(|_| self.flights.pop_front()).map(|flight| flight.work.size).sum();
        self.load -= size;
        size
    }
}

#[cfg(test)]
mod tests;
