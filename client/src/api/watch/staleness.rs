//! [`Staleness`]: decides when a watch reports that its replica is stale.
//!
//! A stale replica warns its watches, but no replica says that it is current. So a watch counts as current once a
//! replica has served it for [`QUIET_MIN`] without a warning. One page proves nothing: a stale replica accepts
//! watches, too, and one that lags still sends changes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use crate::Error;
use crate::runtime::{self, Timer};

/// A stale replica warns a watch within a second of each other page. The rest is a margin for delays.
pub(super) const QUIET_MIN: Duration = Duration::from_millis(1500);

/// The longest time that a warned watch waits for a leader before it begins again without one. That is how it learns
/// that its replica is current again, if the client cannot reach the leader and no entry follows.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The least time before a report. An application with a very short timeout must neither hear of each election, nor
/// spin when it polls again at once.
const REPORT_DELAY_MIN: Duration = Duration::from_secs(1);

pub(super) struct Staleness {
    timeout: Duration,
    is_warned: bool,
    /// Since when replicas have served the watch without a warning. None while no replica does.
    quiet_since: Option<Instant>,
    /// Ends when the next report is due. None until the first warning.
    report: Option<Timer>,
}

impl Staleness {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout: timeout.max(REPORT_DELAY_MIN), is_warned: false, quiet_since: None, report: None }
    }

    pub(super) fn quiet_since(&self) -> Option<Instant> {
        self.quiet_since
    }

    /// Notes whether the watch has a replica, and whether the last page was a warning.
    pub(super) fn note(&mut self, has_replica: bool, is_warned: bool) {
        self.is_warned = is_warned;
        if has_replica && !is_warned {
            self.quiet_since.get_or_insert_with(runtime::now);
        } else if self.quiet_since.take().is_some_and(|since| runtime::elapsed(since) >= QUIET_MIN) {
            // The watch was current in between, so the next warning gets the whole timeout again.
            self.report = None;
        }
        if is_warned {
            self.report.get_or_insert_with(|| Timer::after(self.timeout));
        }
    }

    /// Ready one timeout after the first warning, and again after each further timeout, while the watch is stale.
    pub(super) fn poll_report(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        let Some(report) = self.report.as_mut().filter(|_| self.is_warned) else { return Poll::Pending };
        ready!(Pin::new(&mut *report).poll(cx));
        *report = Timer::after(self.timeout);
        Poll::Ready(Error::Stale(None))
    }
}

#[cfg(test)]
mod tests {
    use smol::future::{or, poll_fn};

    use super::*;
    use crate::runtime::simulation::Simulation;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// The time until the next report, if that comes within `limit`.
    fn next_report(simulation: &Simulation, staleness: &mut Staleness, limit: Duration) -> Option<Duration> {
        let began = runtime::now();
        let report = async {
            poll_fn(|cx| staleness.poll_report(cx)).await;
            Some(runtime::elapsed(began))
        };
        simulation.run(or(report, async {
            Timer::after(limit).await;
            None
        }))
    }

    #[test]
    fn only_a_replica_that_is_quiet_for_long_enough_restarts_the_timeout() {
        let simulation = Simulation::start();
        let brief = QUIET_MIN - Duration::from_millis(1);
        for (has_replica, quiet, report) in [
            (true, brief, TIMEOUT - brief),
            (true, QUIET_MIN, TIMEOUT),
            (false, QUIET_MIN, TIMEOUT - QUIET_MIN),
        ] {
            let mut staleness = Staleness::new(TIMEOUT);
            staleness.note(true, true);
            staleness.note(has_replica, false);
            assert_eq!(staleness.quiet_since(), has_replica.then(runtime::now));
            assert_eq!(next_report(simulation, &mut staleness, quiet), None);
            staleness.note(true, true);
            assert_eq!(staleness.quiet_since(), None);
            assert_eq!(next_report(simulation, &mut staleness, 2 * TIMEOUT), Some(report));
        }
    }

    #[test]
    fn reports_are_at_least_a_second_apart_and_end_with_the_warnings() {
        let simulation = Simulation::start();
        let mut staleness = Staleness::new(Duration::from_millis(1));
        staleness.note(true, true);
        for _ in 0..2 {
            assert_eq!(next_report(simulation, &mut staleness, TIMEOUT), Some(Duration::from_secs(1)));
        }
        staleness.note(true, false);
        assert_eq!(next_report(simulation, &mut staleness, TIMEOUT), None);
    }
}
