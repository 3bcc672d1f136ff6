//! The deadline of a call, and of each of its tries.

use std::time::{Duration, Instant};

use futures_lite::future;

/// The client tells the server an earlier deadline than its own. So if the server runs out of time, the
/// server's answer still arrives, and the client learns more than from a timeout. The two deadlines differ by
/// an eighth of the time that is left, but at most by this much.
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// The client tells the server an earlier deadline than its own. For a write that waits for a given number of
/// replicas, the two differ by a quarter of the time that is left, but at most by this much. The margin is
/// large because a server that still waits for replicas answers only at its deadline, even if the write is
/// committed. That answer must arrive in time, even from a distant server.
const COPIES_MARGIN_MAX: Duration = Duration::from_millis(500);

/// The longest deadline. Longer ones are cut to it, so that adding a deadline to the current time never
/// overflows.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The shortest deadline. A deadline of 0 is raised to this value, so that the call is still sent if it can
/// be sent without waiting.
const DEADLINE_MIN: Duration = Duration::from_nanos(1);

/// The shortest time for one try. Usually a try gets half of the time that is left, so that another server
/// can be tried after it.
const TRY_MIN: Duration = Duration::from_millis(100);

/// The time until which a call, or one try of it, waits.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    pub(crate) at: Instant,
    /// The time that was left when the clock was last read.
    left: Duration,
    /// Whether this is the deadline of the whole call, and not only of one try.
    pub(crate) is_last: bool,
}

impl Deadline {
    /// The deadline that is this far from now.
    pub fn after(left: Duration) -> Self {
        let left = left.clamp(DEADLINE_MIN, DEADLINE_MAX);
        Self { at: Instant::now() + left, left, is_last: true }
    }

    /// Reads the clock again, and returns how much time is left.
    pub fn refresh(&mut self) -> Duration {
        self.left = self.at.saturating_duration_since(Instant::now());
        self.left
    }

    /// The same deadline, with the clock read again.
    pub(crate) fn refreshed(mut self) -> Self {
        self.refresh();
        self
    }

    /// Whether no time was left when the clock was last read.
    pub(crate) fn is_over(&self) -> bool {
        self.left.is_zero()
    }

    /// When the clock was last read.
    pub(crate) fn looked_at(&self) -> Instant {
        self.at - self.left
    }

    /// Returns the deadline of one try. The try gets at most `max`, and leaves time for another one if
    /// possible.
    pub(crate) fn of_try(self, max: Duration) -> Self {
        let left = (self.left / 2).min(max).max(TRY_MIN).min(self.left);
        let spared = self.left - left;
        Self { at: self.at - spared, left, is_last: spared.is_zero() }
    }

    /// Returns the deadline that the client tells the server, in milliseconds from now. It is a little
    /// shorter than the time that is left, so that the server's answer comes in time.
    pub(crate) fn told_ms(&self, waits_for_copies: bool) -> u32 {
        let margin = match waits_for_copies {
            true => (self.left / 4).min(COPIES_MARGIN_MAX),
            false => (self.left / 8).min(MARGIN_MAX),
        };
        u32::try_from((self.left - margin).as_millis()).unwrap_or(u32::MAX).max(1)
    }
}

/// Returns the result of `work`, or none if the timer ends first.
pub async fn within<T>(mut timer: impl Future + Unpin, work: impl Future<Output = T>) -> Option<T> {
    let late = async {
        (&mut timer).await;
        None
    };
    future::or(async { Some(work.await) }, late).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_take_half_of_what_is_left_down_to_a_bound() {
        let max = Duration::from_secs(5);
        let left = |ms| Deadline::after(Duration::from_millis(ms)).of_try(max).left.as_millis();
        assert_eq!([60_000, 2000, 300, 150, 100, 40].map(left), [5000, 1000, 150, 100, 100, 40]);
    }

    #[test]
    fn the_server_is_told_less_than_the_caller_waits() {
        let told = |ms, copies| Deadline::after(Duration::from_millis(ms)).told_ms(copies);
        assert_eq!([2000, 80, 8, 0].map(|ms| told(ms, false)), [1900, 70, 7, 1]);
        assert_eq!([60_000, 2000, 80, 8, 0].map(|ms| told(ms, true)), [59_500, 1500, 60, 6, 1]);
    }

    #[test]
    fn a_call_that_was_given_no_time_is_not_over_before_it_has_waited() {
        let deadline = Deadline::after(Duration::ZERO);
        assert!(!deadline.is_over() && !deadline.of_try(DEADLINE_MAX).is_over());
    }
}
