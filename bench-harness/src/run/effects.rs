//! Computes what each fault did to the writes.
//!
//! If writes stop or fail, the latest fault counts as the reason. But a fault also affects writes that were
//! sent shortly before it. So gaps and failures that begin up to [`FAULT_MARGIN`] before a fault belong to that
//! fault, too.

use std::time::Duration;

use quorate_client::load::{self, FailedWrites, GAP_MIN, Gap};

use super::faults::InjectedFault;
use crate::model::plan::{Action, FaultTarget};
use crate::model::report::{CatchUp, FaultEffect, LeaderSeen, tenths};
use crate::systems::generator::Journal;

/// A fault may affect writes that were sent up to this long before it. This is longer than a write usually
/// takes, and shorter than the time between two faults.
const FAULT_MARGIN: Duration = Duration::from_millis(100);

/// Returns what each fault did to the writes, in the order of the faults. `pulse` has the times at which the
/// small extra writes of [`pulse`](super::probes::pulse) were acknowledged.
pub(super) fn effects(
    injected: &[InjectedFault],
    load: &load::Report,
    journal: &Journal,
    stops: &[Gap],
    pulse: &[Duration],
    leaders: &[LeaderSeen],
    catch_ups: &[CatchUp],
) -> Vec<FaultEffect> {
    let gaps = common_gaps(&load.gaps, pulse, load.elapsed);
    let effect = |(number, fault): (usize, &InjectedFault)| {
        let next = injected.get(number + 1).map(|next| next.began);
        let failed =
            load.failed_writes.iter().filter(|failed| causing_fault(injected, failed) == Some(number));
        let (refused, unknown) = failed
            .fold((0, 0), |(refused, unknown), failed| (refused + failed.refused, unknown + failed.unknown));
        let longest_s = |gaps| longest_gap(gaps, load.elapsed, fault.began, next).map(rounded_s);
        let (phase, new_leader) = (&journal.phases[number], new_leader(leaders, fault.began, next));
        let has_failed_over = (fault.hit_leader || new_leader.is_some()) && !pulse.is_empty();
        FaultEffect {
            t_s: fault.t_s,
            what: fault.action.to_string(),
            hit_leader: fault.hit_leader,
            without_writes_s: longest_s(stops),
            refused,
            unknown,
            new_leader,
            failover_s: longest_s(&gaps).filter(|_| has_failed_over),
            offered_per_second: phase.offered_per_second().map(tenths),
            goodput_per_second: phase.goodput_per_second().map(tenths),
            recovery_s: journal.recovery(phase).map(rounded_s),
            caught_up_s: caught_up_s(fault, &injected[number + 1..], catch_ups),
        }
    };
    injected.iter().enumerate().map(effect).collect()
}

/// Returns the periods in which no write of any kind was acknowledged. `load` has the gaps between the writes
/// of the load generator. `pulse` has the times at which the small extra writes of [`pulse`](super::probes::pulse) were
/// acknowledged. Each of these times shortens or splits the gap in which it lies.
fn common_gaps(load: &[Gap], pulse: &[Duration], elapsed: Duration) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for gap in load {
        let mut begin = gap.begin;
        let later = &pulse[pulse.partition_point(|at| *at <= begin)..];
        for at in later.iter().take_while(|at| **at < gap.end.unwrap_or(elapsed)) {
            gaps.push(Gap { begin, end: Some(*at) });
            begin = *at;
        }
        gaps.push(Gap { begin, end: gap.end });
    }
    gaps.retain(|gap| gap.end.unwrap_or(elapsed) >= gap.begin + GAP_MIN);
    gaps
}

/// The longest time without an acknowledged write because of the fault that began at `fault`. None if no
/// write was acknowledged after the fault. Zero if no such time was as long as [`GAP_MIN`].
///
/// If an earlier fault had already stopped the writes, only the time from this fault on counts.
fn longest_gap(gaps: &[Gap], elapsed: Duration, fault: Duration, next: Option<Duration>) -> Option<Duration> {
    let mut longest = Duration::ZERO;
    for gap in gaps {
        let end = gap.end.unwrap_or(elapsed);
        let is_of_next = gap.begin > fault + FAULT_MARGIN
            && next.is_some_and(|next| gap.begin + FAULT_MARGIN >= next && end >= next);
        if end < fault || is_of_next {
            continue;
        }
        // This gap began before the fault or shortly after it, and lasted until the end of the run. So no
        // write was acknowledged after the fault, apart from answers that were already on their way.
        if gap.end.is_none() && gap.begin <= fault + FAULT_MARGIN {
            return None;
        }
        let begin = if gap.begin + FAULT_MARGIN >= fault { gap.begin } else { fault };
        longest = longest.max(end - begin);
    }
    Some(longest)
}

/// The position of the fault that made these writes fail. None if they failed before the first fault.
fn causing_fault(injected: &[InjectedFault], failed: &FailedWrites) -> Option<usize> {
    let began_in_time = |fault: &InjectedFault| fault.began <= failed.last_ended;
    let latest =
        |fault: &InjectedFault| began_in_time(fault) && fault.began <= failed.first_sent + FAULT_MARGIN;
    injected.iter().rposition(latest).or_else(|| injected.iter().position(began_in_time))
}

/// The first node that was seen to lead after the fault that began at `fault`, and before the next fault.
fn new_leader(leaders: &[LeaderSeen], fault: Duration, next: Option<Duration>) -> Option<u8> {
    let is_within = |seen: &&LeaderSeen| {
        let at = Duration::from_secs_f64(seen.t_s);
        at >= fault && next.is_none_or(|next| at < next)
    };
    leaders.iter().find(is_within).map(|seen| seen.node)
}

/// Seconds from a fault until all followers that fell behind because of it had caught up. None if no follower
/// had to catch up, or if the run ended earlier. `later` has the faults after this one.
fn caught_up_s(fault: &InjectedFault, later: &[InjectedFault], catch_ups: &[CatchUp]) -> Option<f64> {
    let end =
        later.iter().find(|later| !fault.action.is_end() && ends_fault(&later.action, &fault.action))?;
    let held_up = fault.action.nodes();
    let mut latest_s: Option<f64> = None;
    for catch_up in catch_ups {
        if catch_up.t_s == end.t_s && held_up.contains(&FaultTarget::Node(catch_up.node)) {
            let after_s = end.t_s + catch_up.drained_s? - fault.t_s;
            latest_s = Some(latest_s.map_or(after_s, |latest_s| latest_s.max(after_s)));
        }
    }
    latest_s.map(|latest_s| (latest_s * 1e3).round() / 1e3)
}

/// Whether `action` ends what `fault` has done to a node.
fn ends_fault(action: &Action, fault: &Action) -> bool {
    match (fault, action) {
        (Action::Kill(node), Action::Restart(back))
        | (Action::Pause(node), Action::Resume(back))
        | (Action::SlowSync(node, _), Action::SlowSync(back, Duration::ZERO))
        | (Action::Volume(node, Some(_)), Action::Volume(back, None)) => node == back,
        (Action::Cut { .. } | Action::Isolate(_) | Action::Link(..), Action::Heal) => true,
        _ => false,
    }
}

/// The time in seconds, rounded to a millisecond.
pub(super) fn rounded_s(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::super::faults::tests::injected;
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn gap(begin_ms: u64, end_ms: u64) -> Gap {
        Gap { begin: ms(begin_ms), end: Some(ms(end_ms)) }
    }

    /// The longest gaps in ms that belong to faults which began at these times, in a run of 10 s.
    fn longest_gaps<const N: usize>(gaps: &[Gap], faults_ms: [u64; N]) -> [Option<u64>; N] {
        std::array::from_fn(|number| {
            let next = faults_ms.get(number + 1).copied().map(ms);
            let longest = longest_gap(gaps, ms(10_000), ms(faults_ms[number]), next);
            longest.map(|longest| longest.as_millis() as u64)
        })
    }

    #[test]
    fn a_write_of_the_pulse_ends_a_gap_of_the_load() {
        let common = |load: &[Gap], pulse_ms: &[u64]| {
            let pulse: Vec<_> = pulse_ms.iter().copied().map(ms).collect();
            common_gaps(load, &pulse, ms(10_000))
        };
        let load = [gap(500, 900), gap(2_497, 3_150)];
        assert_eq!(common(&load, &[]), load);
        assert_eq!(
            common(&load, &[400, 504, 895, 950, 2_499, 3_000]),
            [gap(504, 895), gap(2_499, 3_000), gap(3_000, 3_150)]
        );
        let open = |begin_ms| Gap { begin: ms(begin_ms), end: None };
        assert_eq!(
            common(&[open(2_497)], &[3_000, 9_980, 10_005]),
            [gap(2_497, 3_000), gap(3_000, 9_980), open(9_980)]
        );
        assert_eq!(common(&[open(9_980)], &[9_995]), [gap(9_980, 9_995)]);
    }

    #[test]
    fn the_last_write_before_a_fault_begins_the_time_without_writes() {
        let gaps = [gap(500, 900), gap(2_497, 3_150), gap(3_400, 3_450)];
        assert_eq!(longest_gaps(&gaps, [2_500]), [Some(653)]);
        assert_eq!(longest_gaps(&gaps, [1_000, 2_500, 5_000]), [Some(0), Some(653), Some(0)]);
    }

    #[test]
    fn writes_that_stop_until_the_node_is_back_count_for_the_fault_and_its_end_tells_how_long_they_took() {
        let gaps = [gap(2_499, 5_600)];
        assert_eq!(longest_gaps(&gaps, [2_500, 5_000]), [Some(3_101), Some(600)]);
    }

    #[test]
    fn writes_that_stop_some_time_after_a_fault_count_for_it_and_not_for_the_next() {
        let gaps = [gap(2_800, 5_600)];
        assert_eq!(longest_gaps(&gaps, [2_500, 5_000]), [Some(2_800), Some(600)]);
    }

    #[test]
    fn a_fault_after_which_no_write_was_acknowledged_has_no_time() {
        let open = |begin_ms| Gap { begin: ms(begin_ms), end: None };
        assert_eq!(longest_gaps(&[open(2_499)], [1_000, 2_500, 5_000]), [Some(0), None, None]);
        assert_eq!(longest_gaps(&[open(2_503)], [2_500]), [None], "the last answer was on its way");
        assert_eq!(longest_gaps(&[open(9_980)], [2_500]), [Some(20)], "the run ended");
    }

    #[test]
    fn two_faults_at_a_time_have_stopped_the_writes_together() {
        assert_eq!(longest_gaps(&[gap(2_501, 3_101)], [2_500, 2_502]), [Some(600), Some(600)]);
    }

    #[test]
    fn failed_writes_belong_to_the_fault_that_met_them_or_came_before_them() {
        let faults = [injected(1.0, "pause 2"), injected(2.5, "kill 1"), injected(5.0, "restart 1")];
        let position = |first_ms, last_ms| {
            let (first_sent, last_ended) = (ms(first_ms), ms(last_ms));
            causing_fault(&faults, &FailedWrites { first_sent, last_ended, refused: 1, unknown: 0 })
        };
        assert_eq!(position(400, 420), None);
        assert_eq!(position(400, 1_200), Some(0), "a slow write");
        assert_eq!(position(2_400, 2_410), Some(0));
        assert_eq!(position(2_490, 7_490), Some(1));
        assert_eq!(position(3_000, 8_000), Some(1));
        assert_eq!(position(5_100, 5_200), Some(2));
    }

    #[test]
    fn a_killed_node_has_caught_up_some_time_after_it_is_back() {
        let caught_up = |node, t_s, drained_s| CatchUp { node, t_s, entries: 9, bytes: 900, drained_s };
        let later = [injected(3.0, "restart 2"), injected(5.0, "restart 1"), injected(6.0, "kill 1")];
        let of = |fault: &str, catch_ups: &[CatchUp]| caught_up_s(&injected(2.5, fault), &later, catch_ups);
        assert_eq!(of("kill 1", &[caught_up(2, 3.0, Some(0.1)), caught_up(1, 5.0, Some(0.4))]), Some(2.9));
        assert_eq!(of("kill 1", &[caught_up(1, 5.0, None)]), None, "the run ended first");
        assert_eq!(of("kill 1", &[]), None, "it lacked nothing");
        assert_eq!(of("kill 3", &[caught_up(1, 5.0, Some(0.4))]), None, "it never came back");
        assert_eq!(of("restart 1", &[caught_up(1, 5.0, Some(0.4))]), None, "it held no node up");
    }

    #[test]
    fn the_new_leader_is_the_first_one_before_the_next_fault() {
        let leaders = [(3.1, 3, 2), (4.0, 2, 3)].map(|(t_s, node, term)| LeaderSeen { t_s, node, term });
        assert_eq!(new_leader(&leaders, ms(1_000), Some(ms(2_500))), None);
        assert_eq!(new_leader(&leaders, ms(2_500), Some(ms(5_000))), Some(3));
        assert_eq!(new_leader(&leaders, ms(5_000), None), None);
    }
}
