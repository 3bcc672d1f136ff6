//! Log lines about refused requests. A client may send thousands of them in a second, so most are only
//! counted.

use std::net::SocketAddr;
use std::time::Duration;

use crate::replica::Time;

/// The greatest number of refused requests that are logged in each [`PERIOD`].
const LINES_MAX: u32 = 10;

/// The length of a period in which only a few refused requests are logged. Further ones are counted, and
/// their number is logged when the period ends.
const PERIOD: Duration = Duration::from_secs(1);

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The client has no valid token or certificate of the user that it claims to be.
    NoUser,
    /// The client's user lacks a right.
    NoRight,
}

/// The requests that were refused in the current [`PERIOD`].
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    began: Time,
    lines: u32,
    left_out: u64,
}

impl RefusalLog {
    /// Logs that a request was refused, or only counts it if too many were logged lately. The log line
    /// contains neither the requested key nor the client's token.
    pub(super) fn refused(
        &mut self,
        cause: Cause,
        user: &str,
        operation: &'static str,
        remote: Option<SocketAddr>,
    ) {
        if self.has_room() {
            let why = match cause {
                Cause::NoRight => "the user lacks the right for it",
                Cause::NoUser => "the client has no valid token or certificate of this user",
            };
            tracing::warn!(user, operation, remote = shown(remote), "refused a request, because {why}");
        }
    }

    /// Ends the period if it is over, and logs how many refusals were only counted in it.
    pub(super) fn tick(&mut self, now: Time) {
        if let Some(refusals) = self.end_period(now) {
            tracing::warn!(
                refusals,
                "more requests were refused for lack of a user or a right: the log shows only the first \
                 {LINES_MAX} in each second"
            );
        }
    }

    /// Whether another refusal may be logged. Otherwise, the refusal is counted.
    fn has_room(&mut self) -> bool {
        let has_room = self.lines < LINES_MAX;
        match has_room {
            true => self.lines += 1,
            false => self.left_out += 1,
        }
        has_room
    }

    /// Returns how many refusals were only counted, if there are any and the period is over.
    fn end_period(&mut self, now: Time) -> Option<u64> {
        if now.saturating_sub(self.began) < PERIOD {
            return None;
        }
        let left_out = self.left_out;
        *self = Self { began: now, ..Self::default() };
        (left_out > 0).then_some(left_out)
    }
}

/// A client's address, for the log. Only tests have clients without one.
pub(super) fn shown(remote: Option<SocketAddr>) -> String {
    remote.map_or_else(|| "unknown".into(), |remote| remote.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_refusals_a_second_are_logged_and_the_others_are_counted() {
        let mut log = RefusalLog::default();
        let logged = |log: &mut RefusalLog| (0..25).filter(|_| log.has_room()).count();
        assert_eq!(logged(&mut log), 10);
        assert_eq!(log.end_period(PERIOD / 2), None);
        assert_eq!(logged(&mut log), 0, "the second is not over");
        assert_eq!(log.end_period(PERIOD), Some(40));
        assert_eq!(logged(&mut log), 10);
        assert_eq!((log.end_period(2 * PERIOD), log.end_period(3 * PERIOD)), (Some(15), None));
    }
}
