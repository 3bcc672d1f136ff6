//! Says in plain words which faults happened, and how long each lasted.

use std::ops::Range;

use super::chart::Periods;
use crate::analysis::rows::Row;
use crate::model::plan::{Action, Case, FaultTarget};
use crate::model::report::{FaultEffect, Run};
use crate::model::units::{listed, show_seconds};

/// An event and an effect belong to the same fault if their times differ by at most this many seconds.
const SAME_FAULT_S: f64 = 0.05;

/// Describes a fault and its time, such as `leader (node 3) killed at 1.52 s`.
pub(in crate::views) fn fault_in_words(run: &Run, t_s: f64, what: &str) -> String {
    format!("{} at {}", action_in_words(run, t_s, what), show_seconds(t_s))
}

/// Describes an event of a run, such as `kill 3`, in words. Text that is not a fault stays as it is.
fn action_in_words(run: &Run, t_s: f64, what: &str) -> String {
    let Some(action) = Action::parse(what) else { return what.to_owned() };
    let is_this = |effect: &FaultEffect| effect.what == what && (effect.t_s - t_s).abs() <= SAME_FAULT_S;
    let hit_leader = run.effects.iter().any(|effect| effect.hit_leader && is_this(effect));
    action.in_words(|target| match target {
        FaultTarget::Node(number) if hit_leader => format!("leader (node {number})"),
        other => other.in_words(),
    })
}

/// The case of a row without the planned faults that happened in none of its runs.
pub(in crate::views) fn as_it_ran(row: &Row<'_>) -> Case {
    let actions = row.runs.iter().flat_map(|run| &run.events).filter_map(|event| event.action());
    let happened: Vec<_> = actions.map(|action| of_any_node(&action)).collect();
    let mut case = row.case.clone();
    case.faults.retain(|fault| happened.contains(&of_any_node(&fault.action)));
    case
}

/// Makes a planned action comparable with an event. A plan may name a node by its role, but an event has its number.
fn of_any_node(action: &Action) -> Action {
    action.of_nodes(|_| FaultTarget::Leader)
}

/// The faults of the cases in a chart. A fault that only some of them had names these cases.
pub(super) fn periods(rows: &[Row<'_>]) -> Vec<Periods> {
    let mut faults: Vec<_> = rows
        .iter()
        .enumerate()
        .flat_map(|(case, row)| of_run(row.typical()).map(move |(words, time)| (words, case, time)))
        .collect();
    faults.sort_by(|(one, ..), (other, ..)| one.cmp(other));
    let mut periods = Vec::new();
    for alike in faults.chunk_by(|(one, ..), (next, ..)| one == next) {
        let mut cases: Vec<_> = alike.iter().map(|(_, case, _)| *case).collect();
        cases.dedup();
        let names: Vec<_> = cases.iter().map(|case| rows[*case].name.as_str()).collect();
        let (words, ..) = &alike[0];
        let name =
            if cases.len() == rows.len() { words.clone() } else { format!("{}: {words}", listed(&names)) };
        periods.push(Periods { name, times_s: alike.iter().map(|(.., time)| time.clone()).collect() });
    }
    periods.sort_by(|one, other| one.times_s[0].start.total_cmp(&other.times_s[0].start));
    periods
}

/// Each fault of a run in words, and the time until it or the run ended.
fn of_run(run: &Run) -> impl Iterator<Item = (String, Range<f64>)> {
    run.events.iter().enumerate().filter_map(|(position, event)| {
        let end_s = match event.action() {
            Some(action) if action.is_end() => return None,
            None | Some(Action::AddShard) => event.t_s,
            Some(fault) => run.events[position + 1..]
                .iter()
                .find(|later| later.action().is_some_and(|later| is_ended_by(&fault, &later)))
                .map_or(run.duration_s, |end| end.t_s),
        };
        // Another node may lead in each run, so only the words of the plan let the cases share a label.
        let planned = run.case.faults.get(position).map(|fault| &fault.action);
        let words = match planned.zip(event.action()) {
            Some((planned, action)) if of_any_node(planned) == of_any_node(&action) => {
                planned.in_words(FaultTarget::in_words)
            }
            _ => action_in_words(run, event.t_s, &event.what),
        };
        Some((words, event.t_s..end_s))
    })
}

/// Whether a later action undoes or replaces a fault.
fn is_ended_by(fault: &Action, later: &Action) -> bool {
    use Action::{Cut, Heal, Isolate, Kill, Link, Pause, Restart, Resume, SlowSync, Surge, Volume};
    match (fault, later) {
        (Pause(node), Resume(other) | Kill(other))
        | (Pause(node) | Kill(node) | Isolate(node), Action::DestroyDisk(other))
        | (Kill(node) | Pause(node), Restart(other))
        | (SlowSync(node, _), SlowSync(other, _))
        | (Volume(node, _), Volume(other, _))
        | (Link(node, _), Link(other, _)) => node == other,
        (Link(..) | Cut { .. } | Isolate(_), Heal) | (Surge(_), Surge(_)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::report::Event;
    use crate::model::report::sample::{report, run, run_with_a_kill};

    fn run_with(quorum: u8, events: &[(f64, &str)]) -> Run {
        let events = events.iter().map(|(t_s, what)| Event { t_s: *t_s, what: (*what).to_owned() });
        Run { events: events.collect(), duration_s: 9.0, ..run(quorum) }
    }

    #[test]
    fn a_fault_lasts_until_its_own_end_or_that_of_the_run() {
        let run = run_with(
            2,
            &[(1.0, "pause 2"), (2.0, "pause 3"), (3.0, "cut 1>2"), (4.0, "resume 3"), (5.0, "heal")],
        );
        assert_eq!(of_run(&run).map(|(_, time)| time).collect::<Vec<_>>(), [1.0..9.0, 2.0..4.0, 3.0..5.0]);
    }

    #[test]
    fn a_fault_names_its_cases_unless_all_had_it() {
        let mut report = report();
        report.runs = vec![run_with(1, &[(1.0, "pause 3")]), run_with_a_kill(2, 0.5)];
        report.runs[1].events.insert(0, Event { t_s: 1.1, what: "pause 3".to_owned() });
        report.runs[1].case.faults.clear();
        let names: Vec<_> = periods(&rows(&report)).into_iter().map(|fault| fault.name).collect();
        assert_eq!(names, ["node 3 paused", "quorum 2: leader (node 1) killed"]);
    }

    #[test]
    fn every_fault_has_words_and_other_text_stays() {
        for (what, words) in [
            ("restart 3", "node 3 restarted at 1 s"),
            ("slow-sync 3 20ms", "each sync of node 3 delayed by 20ms at 1 s"),
            ("slow-sync 3 0s", "syncs of node 3 no longer delayed at 1 s"),
            ("link 2 5ms", "links of node 2 set to 5ms at 1 s"),
            ("cut 1>2", "messages from node 1 to node 2 blocked at 1 s"),
            ("isolate 2", "node 2 cut off from all others at 1 s"),
            ("heal", "all links restored at 1 s"),
            ("somebody <tripped>", "somebody <tripped> at 1 s"),
        ] {
            assert_eq!(fault_in_words(&run(2), 1.0, what), words);
        }
    }
}
