//! Congestion control for work that cannot be taken back: requests on a connection, and entries in a leader's log.
//!
//! A [`Window`] lets in enough work to keep such a path busy. The rest waits in its owner's queue, where it can still
//! be refused. The window measures only how long work takes, so it need not know whether a link, a disk or a CPU is
//! the limit. It has no clock.
//!
//! - The *latency* is the delay of work that was alone on the path. Distance and slow syncs are latency, and no
//!   reason to wait.
//! - The *target* for the delay is twice the latency, as group commit needs, plus 100 ms. A short timeout lowers it.
//!   On a shared path only the distance counts twice, or each sender would double the queue of the others.
//!   A path that works in large batches, as a disk does, gets up to a third of the timeout, so that few syncs are needed.
//! - The path takes what it has been seen to finish within the target, as in BBR. Until there is a sign of a queue, it
//!   also takes a burst of any speed.
//! - Nothing is added behind work that is overdue, as in CoDel. That bounds the harm of a sudden slowdown.
//! - Waiting work is hopeless once it has less time left than the work before it has needed. While work is being
//!   refused, the rest waits for only a part of its time.

use std::collections::VecDeque;
use std::time::Duration;

/// The time for which work may queue on the path, so that a late thread does not leave it idle.
const QUEUE_DELAY: Seconds = 0.1;

/// A congestion is forgotten when no work has waited for this long.
const CONGESTION_MEMORY: Seconds = 2.0;

/// The lower bound for a measured delay. A simulated path may take no time at all.
const DELAY_MIN: Seconds = 1e-5;

/// The target of a path that works in batches, in latencies. Work waits for two batches, and each pays the latency once.
const BATCH_LATENCIES: f64 = 20.0;

/// Work that enters this soon after other work may get into the same batch, and so spoil its measurement.
const HEAD_START: Duration = Duration::from_millis(120);

/// Work that takes less than this shows no congestion.
const UNCONGESTED_DELAY: Duration = Duration::from_millis(25);

/// The share of a delay that counts as latency, if there was only a trickle of other work. That costs one more round at
/// most. But with half of the delay, a window of two pieces would never get room for a third.
const TRICKLE_SHARE: f64 = 0.75;

type Seconds = f64;

/// The amounts that a window allows without a measurement, in the unit of [`Work::size`].
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The load that the window always allows.
    pub floor: usize,
    /// The load that the window allows while there is no sign of congestion.
    pub burst: usize,
    /// Whether other senders may use the path, too. Their queue must not be taken for latency.
    pub is_shared: bool,
}

/// What enters the path at once: a request, or a batch of entries.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// The size of the work in any unit, such as bytes.
    pub size: usize,
    /// The whole time that the caller allows for the work.
    pub timeout: Duration,
    /// Whether the work is a single piece, which could not have been smaller.
    pub is_single: bool,
    /// Whether the work has waited for room in the window.
    pub has_waited: bool,
}

#[derive(Debug)]
struct Flight {
    id: u64,
    work: Work,
    entered: Duration,
    /// The size of this work, and of all that was before it when it entered.
    load: usize,
    /// Since when the path had been working on `load`.
    since: Duration,
    /// How long `load` has taken to enter. This time caps the measured rate when answers arrive bunched up.
    entering: Duration,
    /// Whether the work has entered while bursts were allowed.
    is_burst: bool,
}

#[derive(Debug, Default)]
struct Congestion {
    last_wait: Duration,
    /// Whether work was late while other work waited.
    is_proven: bool,
    /// The recent delay of work that had waited. A single stall does not raise it, and so makes nothing hopeless.
    delay: Seconds,
    /// When work was last done, and the size of all that was done at that moment.
    done: (Duration, usize),
    /// Until when the path counts as one that works in large batches, as a disk does.
    batches_until: Duration,
    is_batching: bool,
    /// Until when work counts as being refused, and up to which timeout.
    refusing: (Duration, Duration),
}

/// The work on one path, and what the path has been seen to carry. Times count from any fixed moment.
#[derive(Debug)]
pub struct Window {
    allowance: Allowance,
    flights: VecDeque<Flight>,
    load: usize,
    latency: Seconds,
    /// The lower of the last two measured latencies, which a single stall does not raise.
    steady_latency: Seconds,
    /// The delay of the smallest work. On a shared path it never rises, as a queue of others would look the same.
    distance: Seconds,
    /// The size that the path finishes in a second, at least.
    rate: f64,
    /// A load that may be tried whatever the rate, until the delay rises.
    trial: usize,
    /// When work was last done, or has entered the empty path.
    progressed: Duration,
    /// When the most recently finished work had entered, or when work has entered the empty path.
    last_entered: Duration,
    /// Whether the newest work measures the latency.
    is_probing: bool,
    /// The size and the delay of the last work that was alone on the path.
    lone: Option<(usize, Seconds)>,
    congestion: Option<Congestion>,
}

impl Window {
    /// Creates the window of an empty path, on which no work takes less than `distance`.
    pub fn new(allowance: Allowance, distance: Duration) -> Self {
        let distance = distance.as_secs_f64();
        Self {
            allowance,
            flights: VecDeque::new(),
            load: 0,
            latency: distance,
            steady_latency: distance,
            distance,
            rate: 0.0,
            trial: 0,
            progressed: Duration::ZERO,
            last_entered: Duration::ZERO,
            is_probing: false,
            lone: None,
            congestion: None,
        }
    }

    /// The size of the work on the path.
    #[inline]
    pub fn load(&self) -> usize {
        self.load
    }

    /// How many pieces of work on the path have entered by this time.
    pub fn count_until(&self, time: Duration) -> usize {
        self.flights.iter().take_while(|flight| flight.entered <= time).count()
    }

    /// The ids of the work on the path, oldest first.
    #[inline]
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.flights.iter().map(|flight| flight.id)
    }

    /// Whether work may enter now. An empty path takes any size.
    #[inline]
    pub fn has_room(&self, now: Duration, size: usize, timeout: Duration) -> bool {
        self.load == 0 || self.is_calm(now, size) || self.load + size <= self.limit(now, timeout)
    }

    /// Whether the path is so quick, and its load with this size so light, that nothing needs to be computed.
    #[inline(always)]
    fn is_calm(&self, now: Duration, size: usize) -> bool {
        self.congestion.is_none()
            && self.load + size <= self.allowance.burst / 2
            && self.latency < UNCONGESTED_DELAY.as_secs_f64()
            && self.age(now) < UNCONGESTED_DELAY
    }

    /// The load up to which work with this timeout may enter now.
    pub fn limit(&self, now: Duration, timeout: Duration) -> usize {
        if self.is_probing && self.load > 0 && self.age(now) < HEAD_START {
            return 0;
        }
        if self.is_overdue(now) || self.latency > timeout.as_secs_f64() {
            return self.allowance.floor;
        }
        let least = self.allowance.floor.max(self.burst(now, timeout));
        least.max(self.trial).max((self.rate * self.target_delay(timeout)) as usize)
    }

    /// The load that may enter without a measurement. It is 0 from the first sign of a queue.
    fn burst(&self, now: Duration, timeout: Duration) -> usize {
        let age = self.age(now).as_secs_f64();
        if self.is_congested(now) || age > self.own_latency().min(self.steady_latency) + QUEUE_DELAY / 2.0 {
            return 0;
        }
        // The fewer round trips a timeout allows, the less a window can grow in time for work that comes at once.
        let share = if age < QUEUE_DELAY / 2.0 { self.distance / timeout.as_secs_f64() } else { 0.0 };
        (self.allowance.burst as f64 * (1.0 + 100.0 * share * share)) as usize
    }

    /// The part of the latency that is surely no queue of other senders.
    fn own_latency(&self) -> Seconds {
        if self.allowance.is_shared { self.distance } else { self.latency }
    }

    #[inline]
    fn is_congested(&self, now: Duration) -> bool {
        self.congestion.as_ref().is_some_and(|its| its.is_proven && !its.is_over(now))
    }

    /// Whether waiting work should enter as a single piece now, to show the latency.
    #[inline]
    pub fn wants_probe(&self) -> bool {
        self.load == 0
            && !self.is_probing
            && !self.allowance.is_shared
            && self.congestion.as_ref().is_some_and(|its| its.is_proven)
    }

    /// How long the oldest work has been on the path.
    #[inline]
    pub fn age(&self, now: Duration) -> Duration {
        self.flights.front().map_or(Duration::ZERO, |oldest| now.saturating_sub(oldest.entered))
    }

    /// The longest delay that the latency may explain.
    pub fn delay_without_queue(&self) -> Duration {
        Duration::from_secs_f64(self.latency / TRICKLE_SHARE)
    }

    /// Whether the oldest work has clearly missed its target.
    fn is_overdue(&self, now: Duration) -> bool {
        self.flights.front().is_some_and(|oldest| {
            let age = oldest.age(now);
            age > QUEUE_DELAY / 2.0 && age > self.target_delay(oldest.work.timeout) + QUEUE_DELAY / 2.0
        })
    }

    fn target_delay(&self, timeout: Duration) -> Seconds {
        let (timeout, latency) = (timeout.as_secs_f64(), self.latency);
        let queue = QUEUE_DELAY.min(timeout / 4.0);
        match self.congestion.as_ref().is_some_and(|its| its.is_batching) {
            true => {
                // Larger batches do not save the time that the bytes themselves take.
                let overhead = latency - self.lone.map_or(0.0, |(size, _)| size as f64 / self.rate);
                queue + (BATCH_LATENCIES * overhead).min(timeout / 3.0).max(2.0 * latency)
            }
            false => queue + latency + self.own_latency().min(0.7 * timeout - latency).max(0.0),
        }
    }

    /// Notes that work waits for room.
    pub fn note_waiting(&mut self, now: Duration) {
        self.congestion.take_if(|its| its.is_over(now));
        self.congestion.get_or_insert_default().last_wait = now;
    }

    /// Allows no burst for a while, as the path is likely to be slow.
    pub fn expect_congestion(&mut self, now: Duration) {
        self.note_waiting(now);
        self.congestion.get_or_insert_default().is_proven = true;
    }

    /// Decides whether to refuse waiting work that has only this time `left`.
    pub fn refuses(&mut self, now: Duration, left: Duration, timeout: Duration) -> bool {
        let target = self.target_delay(timeout);
        let congestion = self.congestion.get_or_insert_default();
        let (delay, whole) = (congestion.delay, timeout.as_secs_f64());
        // A delay above the target may come from a stall that is over.
        let mut needed = self.distance.max(1.25 * delay.min(target) + whole / 32.0);
        // Once such work is being refused anyway, the path takes no risks with the oldest: CoDel's dropping state.
        let (until, timeout_max) = congestion.refusing;
        if now < until && timeout <= timeout_max {
            let patience = if self.allowance.is_shared { 0.25 } else { 0.5 };
            needed = needed.max(1.25 * delay).max(whole - patience * (whole - delay));
        }
        let is_hopeless = left.as_secs_f64() <= needed;
        if is_hopeless && delay > 0.0 && (now >= until || timeout >= timeout_max / 2) {
            congestion.refusing =
                (now + Duration::from_secs_f64(CONGESTION_MEMORY / 2.0), timeout.saturating_add(timeout / 4));
        }
        is_hopeless
    }

    /// Adds work to the path, whether there is room or not.
    #[inline(always)]
    pub fn enter(&mut self, now: Duration, id: u64, work: Work) {
        self.is_probing = self.wants_probe() && work.has_waited && work.is_single;
        if self.load == 0 {
            (self.progressed, self.last_entered) = (now, now);
        }
        self.load += work.size;
        self.flights.push_back(Flight {
            id,
            work,
            entered: now,
            since: self.progressed,
            entering: now.saturating_sub(self.last_entered),
            load: self.load,
            is_burst: !self.is_congested(now),
        });
    }

    /// Notes that the oldest work is done, and learns from its delay.
    #[inline]
    pub fn finish(&mut self, now: Duration) {
        // Work that was alone on the path measures the latency, and gives a first estimate of the rate.
        let has_news =
            !self.is_calm(now, 0) || self.flights.front().is_some_and(|its| its.load == its.work.size);
        let Some(flight) = self.flights.pop_front() else { return };
        if has_news {
            self.update_estimates(now, &flight);
        }
        (self.progressed, self.last_entered) = (now, flight.entered);
        self.load -= flight.work.size;
    }

    fn update_estimates(&mut self, now: Duration, flight: &Flight) {
        let (Flight { work, load, .. }, delay) = (flight, flight.age(now).max(DELAY_MIN));
        let was_late = delay > self.target_delay(work.timeout);
        if let Some(congestion) = &mut self.congestion {
            congestion.is_proven |= was_late;
            congestion.note_finished_work(now, flight, delay);
            congestion.is_batching &= !self.allowance.is_shared; // Answers also arrive together for other reasons.
        }
        self.measure_latency(flight, delay, was_late);
        let rate =
            *load as f64 / now.saturating_sub(flight.since).max(flight.entering).as_secs_f64().max(delay);
        self.rate = match was_late {
            true if delay > self.target_delay(work.timeout) => rate,
            // The latency has risen. That says little of the rate, but the path has carried no more than its load.
            true => self.rate.min(self.load as f64 / delay).max(rate),
            false => self.rate.max(rate),
        };
        let gain = self.slow_start_factor(flight, delay).filter(|_| !was_late);
        self.trial = gain.map_or(0, |gain| self.trial.max(gain * load));
        self.congestion.take_if(|its| its.is_over(now));
    }

    fn measure_latency(&mut self, flight: &Flight, delay: Seconds, was_late: bool) {
        let (Allowance { floor, is_shared, .. }, Work { size, is_single, .. }) =
            (self.allowance, flight.work);
        if flight.load == size && (is_single || size <= floor) {
            let close_behind =
                self.flights.iter().take_while(|its| its.entered < flight.entered + HEAD_START);
            let is_telling = match is_shared {
                // A queue of other senders grows or drains, while latency stays the same.
                true => self.lone.is_none_or(|(_, before)| (delay - before).abs() < delay / 8.0),
                false => close_behind.map(|its| its.work.size).sum::<usize>() <= floor,
            };
            if is_telling {
                (self.latency, self.steady_latency) = (delay, delay.min(self.latency));
                if !is_shared && size <= floor {
                    self.distance = self.steady_latency;
                }
            }
            self.lone = Some((size, delay));
        } else if was_late && !is_shared && is_single && self.load.max(flight.load) - size <= floor {
            // A trickle of other work may never leave the path empty.
            self.latency = self.latency.max(TRICKLE_SHARE * delay);
        }
        (self.latency, self.distance) = (self.latency.min(delay), self.distance.min(delay));
    }

    /// The factor by which the load may grow next, if it has added hardly any delay, as in TCP's slow start.
    fn slow_start_factor(&self, &Flight { load, work, .. }: &Flight, delay: Seconds) -> Option<usize> {
        let congestion = self.congestion.as_ref()?;
        let rounds = if congestion.is_batching { 2.0 } else { 1.0 };
        let is_telling =
            load <= 4 * self.allowance.floor || self.lone.is_some_and(|(size, _)| load >= 4 * size);
        let is_harmless = delay < work.timeout.as_secs_f64() / 3.0 || load <= 16 * self.allowance.floor;
        match delay / rounds / self.latency {
            ..1.02 if is_telling => Some(4),
            ..1.1 if is_telling => Some(2),
            // The target of a shared path has no room for a second piece after the latency has risen.
            ..1.02 if self.allowance.is_shared && (load > work.size || is_harmless) => Some(2),
            _ => None,
        }
    }

    /// Forgets the `count` oldest pieces of work, because they wait for something else than the path.
    pub fn pass(&mut self, count: usize) {
        let size: usize = self.flights.drain(..count).map(|flight| flight.work.size).sum();
        self.load -= size;
        // Without a measurement, the window could never grow again.
        self.trial = self.trial.max(2 * size);
    }
}

impl Flight {
    fn age(&self, now: Duration) -> Seconds {
        now.saturating_sub(self.entered).as_secs_f64()
    }
}

impl Congestion {
    fn is_over(&self, now: Duration) -> bool {
        now.saturating_sub(self.last_wait).as_secs_f64() > CONGESTION_MEMORY + self.delay
    }

    fn note_finished_work(&mut self, now: Duration, flight: &Flight, delay: Seconds) {
        let Work { size, has_waited, .. } = flight.work;
        let with_others = if self.done.0 == now { self.done.1 } else { 0 };
        self.done = (now, with_others + size);
        if with_others > 0 && 3 * self.done.1 > flight.load {
            self.batches_until = now + Duration::from_secs_f64(3.0 * delay);
        }
        self.is_batching = now < self.batches_until;
        // The window will not be as full again as it was in the burst that has proven the congestion.
        if has_waited && !(flight.is_burst && self.is_proven) || delay < self.delay {
            self.delay = delay.max(delay.midpoint(self.delay));
        }
    }
}

#[cfg(test)]
mod tests;
