//! Stops: the times in which calls waited or failed, and none succeeded.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_client::load::{self, FailedWrites, GAP_MIN, Gap};

use super::effects::rounded_s;
use crate::model::report::Stop;

/// A report keeps this many stops of a run.
const STOPS_MAX: usize = 32;

/// Estimates when writes stopped in a load without a journal. A stop can be too long by the time between two calls.
pub(super) fn of_writes(load: &load::Report) -> Vec<Gap> {
    let call_max = Duration::from_nanos(load.writes.service_ns.max());
    let stops = load.gaps.iter().map(|gap| stop_in_gap(*gap, load.elapsed, call_max, &load.failed_writes));
    stops.filter(|stop| length(stop, load.elapsed) >= GAP_MIN).collect()
}

/// Trims a gap between two acknowledgements, so that it begins with the first write that failed or waited in it.
fn stop_in_gap(gap: Gap, elapsed: Duration, call_max: Duration, failed: &[FailedWrites]) -> Gap {
    let waiting = gap.end.unwrap_or(elapsed).saturating_sub(call_max);
    let failing = failed.iter().find(|failed| failed.last_ended > gap.begin);
    Gap { begin: failing.map_or(waiting, |failed| failed.first_sent.min(waiting)).max(gap.begin), ..gap }
}

pub(super) fn length(stop: &Gap, elapsed: Duration) -> Duration {
    stop.end.unwrap_or(elapsed).saturating_sub(stop.begin)
}

/// The longest stops, in order of time.
pub(super) fn longest(mut stops: Vec<Gap>, elapsed: Duration) -> Vec<Stop> {
    stops.sort_by_key(|stop| Reverse(length(stop, elapsed)));
    stops.truncate(STOPS_MAX);
    stops.sort_by_key(|stop| stop.begin);
    let reported = |stop: &Gap| Stop {
        t_s: rounded_s(stop.begin),
        duration_s: rounded_s(length(stop, elapsed)),
        ended: stop.end.is_some(),
    };
    stops.iter().map(reported).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_a_stop_from_its_first_write_on_however_short_the_calls_are() {
        let s = Duration::from_secs;
        let stopped_s = |sent_s: &[u64]| {
            let failed = |sent: &u64| FailedWrites {
                first_sent: s(*sent),
                last_ended: s(sent + 2),
                refused: 0,
                unknown: 1,
            };
            let gap = Gap { begin: s(10), end: Some(s(110)) };
            length(&stop_in_gap(gap, s(120), s(2), &Vec::from_iter(sent_s.iter().map(failed))), s(120))
                .as_secs()
        };
        assert_eq!([&[9, 50][..], &[1, 30], &[1, 115], &[]].map(stopped_s), [100, 80, 2, 2]);
    }
}
