//! The deadline of a call, and the shorter deadline that its server gets.

use std::time::{Duration, Instant};

use futures_lite::future;

use crate::runtime;

/// The client tells the server an earlier deadline than its own. So if the server runs out of time, the
/// server's answer still arrives, and the client learns more than from a timeout. The two deadlines differ by
/// the round trip, and by a sixteenth of the time that is left, but at most this much.
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// The client tells the server an earlier deadline than its own. For a write that waits for a given number of
/// replicas, the two differ by a quarter of the time that is left, but at most by this much. The margin is
/// large because a server that still waits for replicas answers only at its deadline, even if the write is
/// committed. That answer must arrive in time, even from a distant server.
const COPIES_MARGIN_MAX: Duration = Duration::from_millis(500);

/// The longest timeout. Longer ones are cut to it, so that adding a timeout to the current time never
/// overflows.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The shortest timeout. A timeout of 0 is raised to this value, so that the call is still sent if it can
/// be sent without waiting.
const TIMEOUT_MIN: Duration = Duration::from_nanos(1);

/// One wait for a connection, and one round trip, count as at most this fraction of the timeout. So a call can pass
/// three silent addresses, and a handshake with a stalled server does not rule out all retries.
const STEPS_PER_TIMEOUT: u32 = 4;

/// The longest time for which a replica is asked to wait for an entry, if another one may have it.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(10);

/// The time until which a call waits.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    pub(crate) at: Instant,
    /// The time that was left when the clock was last read.
    time_left: Duration,
    refreshed_at: Instant,
    /// The whole time that the caller allows.
    pub(crate) timeout: Duration,
    /// Whether the server should refuse after half of the time, so that another one can be asked.
    pub(crate) has_fallback_replica: bool,
    /// Whether the call is bulk work, whose timeout counts from the last progress.
    pub(crate) is_bulk: bool,
}

impl Deadline {
    /// The deadline that is this far from now.
    pub fn after(time_left: Duration) -> Self {
        let time_left = time_left.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let refreshed_at = runtime::now();
        Self {
            at: refreshed_at + time_left,
            time_left,
            refreshed_at,
            timeout: time_left,
            has_fallback_replica: false,
            is_bulk: false,
        }
    }

    /// Reads the clock again, and returns how much time is left.
    pub fn refresh(&mut self) -> Duration {
        self.refreshed_at = runtime::now().min(self.at);
        self.time_left = self.at - self.refreshed_at;
        self.time_left
    }

    /// The same deadline, with the clock read again.
    pub(crate) fn refreshed(mut self) -> Self {
        self.refresh();
        self
    }

    /// The same deadline, moved to another time.
    pub(crate) fn until(self, at: Instant) -> Self {
        Self { at, ..self }.refreshed()
    }

    /// The deadline for the next step of a call, such as another shard. Bulk work gets its whole timeout again.
    pub(crate) fn for_next_step(self) -> Self {
        if self.is_bulk { self.until(runtime::now() + self.timeout) } else { self.refreshed() }
    }

    /// Whether no time was left when the clock was last read.
    pub(crate) fn is_over(&self) -> bool {
        self.time_left.is_zero()
    }

    /// When the clock was last read.
    pub(crate) fn refreshed_at(&self) -> Instant {
        self.refreshed_at
    }

    /// Until when the call waits for a connection that should take at most `delay`.
    pub(crate) fn connect_deadline(&self, delay: Duration) -> Instant {
        self.refreshed_at + delay.min(self.timeout / STEPS_PER_TIMEOUT).min(self.time_left)
    }

    /// Whether the answer to a request that is sent now could come too late.
    pub(crate) fn is_too_close(&self, round_trip: Duration) -> bool {
        // The server's deadline is rounded down to a millisecond.
        let margin = (self.timeout / 16).min(MARGIN_MAX) + Duration::from_millis(1);
        self.time_left <= round_trip.min(self.timeout / STEPS_PER_TIMEOUT) + margin
    }

    /// Returns the deadline that the client tells the server, in milliseconds from now. It is a little shorter than the
    /// time that is left, so that the server's answer comes in time. Only a write that waits for copies has a
    /// `commit_time`: what a commit has taken before. Its larger margin must not cut the commit short.
    pub(crate) fn server_deadline_ms(&self, round_trip: Duration, commit_time: Option<Duration>) -> u32 {
        let to_us = |time: Duration| time.as_micros() as u64;
        // The deadline of bulk work is only a distant upper bound, so the server gets one timeout.
        let left_us = to_us(if self.is_bulk { self.time_left.min(self.timeout) } else { self.time_left });
        // The round trip is capped, because a stalled handshake may have inflated it.
        let default_us = left_us - (left_us / 16).min(to_us(MARGIN_MAX)) - to_us(round_trip).min(left_us / 4);
        let server_us = match commit_time {
            // The larger margin applies only as far as it leaves the time of two commits.
            Some(commit) => {
                (left_us - (left_us / 4).min(to_us(COPIES_MARGIN_MAX))).max(2 * to_us(commit)).min(default_us)
            }
            None if self.has_fallback_replica => (left_us / 2).min(to_us(REPLICA_WAIT_MAX)),
            None => default_us,
        };
        // On the wire, 0 means that the request has no deadline of its own.
        u32::try_from(server_us / 1000).unwrap_or(u32::MAX).max(1)
    }
}

/// Returns the result of `work`, or none if the timer ends first.
pub async fn within<T>(mut timer: impl Future + Unpin, work: impl Future<Output = T>) -> Option<T> {
    let timeout = async {
        (&mut timer).await;
        None
    };
    // The work is polled first, so a result that is ready counts even if the timer has ended, too.
    future::or(async { Some(work.await) }, timeout).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_waits_for_a_connection_for_at_most_a_quarter_of_its_timeout() {
        let wait_ms = |timeout_ms| {
            let deadline = Deadline::after(Duration::from_millis(timeout_ms));
            (deadline.connect_deadline(Duration::from_millis(200)) - deadline.refreshed_at()).as_millis()
        };
        assert_eq!([60_000, 2000, 400].map(wait_ms), [200, 200, 100]);
    }

    #[test]
    fn a_retry_needs_a_round_trip_and_the_margin() {
        let ms = Duration::from_millis;
        for (timeout, round_trip, needed) in
            [(2000, 0, 101), (2000, 80, 181), (2000, 1000, 601), (160, 20, 31)]
        {
            let deadline = |time_left| Deadline { time_left: ms(time_left), ..Deadline::after(ms(timeout)) };
            assert!(deadline(needed).is_too_close(ms(round_trip)));
            assert!(!deadline(needed + 1).is_too_close(ms(round_trip)));
        }
    }

    #[test]
    fn the_server_is_told_less_than_the_caller_waits() {
        let server_ms = |ms, copies: bool| {
            Deadline::after(Duration::from_millis(ms))
                .server_deadline_ms(Duration::ZERO, copies.then_some(Duration::ZERO))
        };
        assert_eq!([2000, 80, 8, 0].map(|ms| server_ms(ms, false)), [1900, 75, 7, 1]);
        assert_eq!([60_000, 2000, 80, 8, 0].map(|ms| server_ms(ms, true)), [59_500, 1500, 60, 6, 1]);
    }

    #[test]
    fn a_call_that_was_given_no_time_is_not_over_before_it_has_waited() {
        let deadline = Deadline::after(Duration::ZERO);
        assert!(!deadline.is_over());
    }
}
