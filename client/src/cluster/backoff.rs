//! The pauses between the tries of a call, and between attempts to connect.

use std::time::Duration;

use quorate_protocol::{NodeId, NodeSet};

use crate::runtime;

const FIRST_PAUSE: Duration = Duration::from_millis(2);

/// This bound keeps the shift from overflowing.
const DOUBLINGS_MAX: u32 = 16;

/// The pauses between retries. Each is twice as long as the one before, up to a maximum. Each is then
/// shortened at random, by up to a half, so that clients do not all retry at the same time.
#[derive(Debug)]
pub(crate) struct Backoff {
    tries: u32,
    pause_max: Duration,
}

impl Backoff {
    pub(crate) fn new(pause_max: Duration) -> Self {
        Self { tries: 0, pause_max }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        let full_pause = FIRST_PAUSE.saturating_mul(1 << self.tries.min(DOUBLINGS_MAX)).min(self.pause_max);
        self.tries += 1;
        full_pause.mul_f64(0.5 + runtime::random_fraction() / 2.0)
    }

    pub(crate) fn reset(&mut self) {
        self.tries = 0;
    }
}

/// The pause after a refusal for overload: as long as the call has taken so far, and at random up to a half more.
/// So the pauses double, and a request that has waited for long in vain is not sent again soon.
pub(crate) fn pause_after_overload(call_time: Duration) -> Duration {
    call_time
        .clamp(Duration::from_millis(20), Duration::from_secs(1))
        .mul_f64(1.0 + runtime::random_fraction() / 2.0)
}

pub(crate) struct RetryPauses {
    backoff: Backoff,
    /// How many times the call may still go to another server without a pause.
    immediate_retries_left: usize,
    /// The leaders that servers have named to the call.
    named_leaders: NodeSet,
}

impl RetryPauses {
    /// Creates the pauses for a call of a client that knows this number of servers.
    pub(crate) fn new(pause_max: Duration, server_count: usize) -> Self {
        Self {
            backoff: Backoff::new(pause_max),
            immediate_retries_left: server_count,
            named_leaders: NodeSet::default(),
        }
    }

    /// Notes that a server has named a leader, and returns whether that leader is new to the call. If so, the next try
    /// needs no pause, and the backoff is reset. Each node is new only once, as servers may name each other.
    pub(crate) fn note_named_leader(&mut self, leader: NodeId) -> bool {
        let is_new = !self.named_leaders.contains(leader);
        if is_new {
            self.named_leaders.insert(leader);
            self.immediate_retries_left += 1;
            self.backoff.reset();
        }
        is_new
    }

    /// Leaves out the short pauses.
    pub(crate) fn skip_to_longest(&mut self) {
        self.backoff.tries = DOUBLINGS_MAX;
    }

    /// Returns the next pause. `changes_server` says whether the next try goes to another server.
    pub(crate) fn next(&mut self, changes_server: bool) -> Duration {
        // Another server may answer at once. The budget keeps a call from spinning when all servers fail.
        if changes_server && self.immediate_retries_left > 0 {
            self.immediate_retries_left -= 1;
            return Duration::ZERO;
        }
        self.backoff.next_pause()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE_MAX: Duration = Duration::from_millis(200);

    #[test]
    fn pauses_grow_and_are_bounded() {
        let mut backoff = Backoff::new(PAUSE_MAX);
        let pauses: Vec<_> = (0..40).map(|_| backoff.next_pause()).collect();
        assert!(pauses[0] >= FIRST_PAUSE / 2 && pauses[0] <= FIRST_PAUSE);
        assert!(pauses[20..].iter().all(|pause| *pause >= PAUSE_MAX / 2 && *pause <= PAUSE_MAX));
    }

    #[test]
    fn the_pause_after_an_overload_is_at_least_as_long_as_the_call_has_taken() {
        let call_time = Duration::from_millis(100);
        assert!((call_time..=call_time * 3 / 2).contains(&pause_after_overload(call_time)));
    }

    #[test]
    fn a_leader_that_is_named_for_the_first_time_ends_the_pauses() {
        let [old, new] = [1, 2].map(|node| NodeId::try_from(node).unwrap());
        let mut pauses = RetryPauses::new(PAUSE_MAX, 3);
        assert!(pauses.note_named_leader(old));
        assert!((0..20).map(|_| pauses.next(true)).max().unwrap() >= PAUSE_MAX / 2);
        assert!(pauses.note_named_leader(new));
        assert_eq!(pauses.next(true), Duration::ZERO);
        assert!(!pauses.note_named_leader(old) && !pauses.note_named_leader(new));
        assert!((FIRST_PAUSE / 2..=FIRST_PAUSE).contains(&pauses.next(true)));
    }
}
