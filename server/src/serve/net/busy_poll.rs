//! Decides how long an idle event loop polls for events before it sleeps.
//!
//! A write passes through several threads, and each of them waits about 0.1 ms for the one before it. If a
//! core falls asleep during such a wait, waking it takes another 25 to 55 µs, at least in a virtual machine.
//! Polling keeps the core awake. Seastar's reactor polls for the same reason, for 200 µs.
//!
//! The loop yields its core between two polls, so polling only costs time that no other thread wants. The
//! loop does not poll:
//!
//! - if no events have come lately: polling before every tick would cost an idle loop a few percent of a
//!   core.
//! - if the node rests, and has had only a few events since a pause. Those are a heartbeat and its answers.
//! - if another program computes on the same core. After a sleep, the loop gets the core back at once. After
//!   a yield, it waits until the program's time slice ends, which takes milliseconds. On two cores with two
//!   computing programs, polling made writes take twice as long.
//!
//! The effect of a yield on a normal thread depends on the kernel (sched_yield(2)), and has changed with the
//! scheduler of Linux 6.6. The times below were measured on 6.18.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// The loop stops polling after this number of long waits in a row. A single long wait is normal: a follower
/// waits briefly for its own disk, and then longer for the next entries.
const LONG_WAITS_MAX: u32 = 2;

/// If a yield takes longer than this, another program uses the core: its time slice is about 3 ms. The node's
/// own threads give the core back sooner, even under load.
const YIELD_TIME_MAX: Duration = Duration::from_millis(2);

/// How long the loop does not poll after it has found another program on its core.
const SHARED_CORE_BACKOFF: Duration = Duration::from_secs(1);

/// A wait of this length is a pause in the traffic.
const TRAFFIC_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The messages of an idle cluster cause fewer waits than this between two pauses.
const TRAFFIC_WAITS_MIN: u32 = 32;

pub(super) struct BusyPoll {
    at_most: Duration,
    /// The number of consecutive waits that were too long for polling to help.
    long_waits: Cell<u32>,
    waits_since_pause: Cell<u32>,
    /// Until this time the loop assumes that another program wants the core.
    crowded_until: Cell<Option<Instant>>,
}

impl BusyPoll {
    /// Allows the loop to poll for `at_most` in each wait. Zero disables polling.
    pub(super) fn new(at_most: Duration) -> Self {
        Self {
            at_most,
            long_waits: Cell::new(0),
            waits_since_pause: Cell::new(0),
            crowded_until: Cell::new(None),
        }
    }

    /// How long to poll at the beginning of the next wait.
    pub(super) fn poll_duration(&self, now: Instant) -> Duration {
        let is_worth_it = self.long_waits.get() < LONG_WAITS_MAX;
        let is_crowded = self.crowded_until.get().is_some_and(|until| now < until);
        if is_worth_it && !is_crowded { self.at_most } else { Duration::ZERO }
    }

    /// Returns whether another program wants the core. `yielded` is how long the loop's last yield took: a
    /// long time means that another program ran meanwhile. In that case the loop does not poll for the
    /// duration [`SHARED_CORE_BACKOFF`].
    pub(super) fn is_crowded(&self, now: Instant, yielded: Duration) -> bool {
        if yielded < YIELD_TIME_MAX {
            return false;
        }
        self.crowded_until.set(Some(now + SHARED_CORE_BACKOFF));
        true
    }

    /// Records how long the loop has waited for an event. A wait of up to twice the polling time counts as
    /// short, because it may include the time that a sleeping loop needs to wake up.
    pub(super) fn note(&self, waited: Duration) {
        let long_waits = if waited < 2 * self.at_most { 0 } else { self.long_waits.get().saturating_add(1) };
        self.long_waits.set(long_waits);
        self.waits_since_pause
            .update(|waits| if waited < TRAFFIC_PAUSE_MIN { waits.saturating_add(1) } else { 0 });
    }

    /// Whether events keep coming. A node also counts as idle between a client's reads, but polling speeds those reads
    /// up.
    pub(super) fn has_traffic(&self) -> bool {
        self.waits_since_pause.get() >= TRAFFIC_WAITS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_MOST: Duration = Duration::from_micros(150);

    #[test]
    fn a_loop_looks_again_after_one_long_wait_and_not_after_two() {
        let (busy_poll, now) = (BusyPoll::new(AT_MOST), Instant::now());
        busy_poll.note(2 * AT_MOST);
        assert_eq!(busy_poll.poll_duration(now), AT_MOST);
        busy_poll.note(2 * AT_MOST);
        assert_eq!(busy_poll.poll_duration(now), Duration::ZERO);
    }

    #[test]
    fn a_loop_that_slept_looks_again_after_a_short_wait() {
        let (busy_poll, now) = (BusyPoll::new(AT_MOST), Instant::now());
        for _ in 0..10 {
            busy_poll.note(Duration::from_millis(5));
        }
        busy_poll.note(AT_MOST * 3 / 2);
        assert_eq!(busy_poll.poll_duration(now), AT_MOST);
    }

    #[test]
    fn heartbeats_and_their_answers_are_no_traffic() {
        let busy_poll = BusyPoll::new(AT_MOST);
        for waited in [TRAFFIC_PAUSE_MIN, AT_MOST, AT_MOST].repeat(100) {
            busy_poll.note(waited);
            assert!(!busy_poll.has_traffic());
        }
        (0..TRAFFIC_WAITS_MIN).for_each(|_| busy_poll.note(AT_MOST));
        assert!(busy_poll.has_traffic());
    }

    #[test]
    fn a_loop_leaves_a_core_alone_that_others_want() {
        let (busy_poll, now) = (BusyPoll::new(AT_MOST), Instant::now());
        assert!(!busy_poll.is_crowded(now, YIELD_TIME_MAX / 2));
        assert_eq!(busy_poll.poll_duration(now), AT_MOST);
        assert!(busy_poll.is_crowded(now, YIELD_TIME_MAX));
        assert_eq!(busy_poll.poll_duration(now + SHARED_CORE_BACKOFF / 2), Duration::ZERO);
        assert_eq!(busy_poll.poll_duration(now + SHARED_CORE_BACKOFF), AT_MOST);
    }

    #[test]
    fn a_loop_that_is_not_to_look_never_does() {
        let busy_poll = BusyPoll::new(Duration::ZERO);
        busy_poll.note(Duration::ZERO);
        assert_eq!(busy_poll.poll_duration(Instant::now()), Duration::ZERO);
    }
}
