//! What went wrong with the measured system. A report says this directly before its answer.
//!
//! Each kind of trouble gets one sentence, about the first case that has it.

use crate::analysis::rows::{Row, rows};
use crate::analysis::waits::Wait;
use crate::model::plan::{Arrivals, System};
use crate::model::report::{Growth, Report, Run};
use crate::model::units::{count, counted, named_nodes, show_count, show_us, us};

/// A time without acknowledgements is a stall if it lasts this many microseconds, and this many times as long as
/// the quickest call.
const STALL_MIN_US: f64 = 500_000.0;
const STALL_FACTOR: f64 = 4.0;

/// Returns a warning if it finds its problem in a case.
type Check = fn(&Row<'_>) -> Option<String>;

/// All checks, the most serious first.
const CHECKS: [Check; 11] = [
    |row| in_any_run(row, lost),
    |row| in_any_run(row, no_leader),
    |row| in_any_run(row, call_backlog).filter(|_| row.often(Run::has_backlog)),
    |row| in_any_run(row, follower_backlog).filter(|_| row.often(Run::has_backlog)),
    failed,
    |row| in_any_run(row, held_back),
    |row| in_any_run(row, unchecked),
    |row| in_any_run(row, stuck),
    |row| in_any_run(row, stall),
    |row| in_any_run(row, new_leader),
    |row| in_any_run(row, missed),
];

/// The troubles of all runs.
pub fn troubles(report: &Report) -> Vec<String> {
    find(report, &CHECKS)
}

/// The troubles without what the summary has anyway: the effects of faults, and a few failed calls.
pub(super) fn unexpected(report: &Report) -> Vec<String> {
    let expected = if is_overloaded(report) { Vec::new() } else { find(report, &[failed]) };
    troubles(report).into_iter().filter(|trouble| !expected.contains(trouble)).collect()
}

fn is_overloaded(report: &Report) -> bool {
    report.runs.iter().any(|run| run.has_many_failures() && run.case.faults.is_empty())
}

/// Says how many calls were made, how many failed, and whether the replicas have all writes.
pub(super) fn outcome(report: &Report) -> Option<String> {
    let (left_out, rows): (Vec<_>, Vec<_>) =
        rows(report).into_iter().partition(|row| row.case.is_only_for_its_fault());
    let runs = || rows.iter().flat_map(|row| &row.runs);
    let [calls, failed] = [Row::calls, Row::failed].map(|count| show_count(rows.iter().map(count).sum()));
    let scope = if left_out.is_empty() { "" } else { " without a fault" };
    // An overload has its own warning, which gives the reason.
    let calls = match runs().max_by_key(|run| run.failed())?.main_failure().filter(|_| !is_overloaded(report))
    {
        Some(reason) => format!("{failed} of {calls} calls{scope} failed (main reason: {reason})."),
        None if runs().any(|run| run.failed() > 0) => format!("{failed} of {calls} calls{scope} failed."),
        None => format!("All {calls} calls{scope} succeeded."),
    };
    // With faults, the table has the lost writes. Other stores are not checked, and other models may discard writes.
    let is_whole = |run: &&Run| {
        let is_checked = run.verified.as_ref().is_some_and(|verified| verified.unchecked.is_empty());
        is_checked && !run.has_lost() && run.case.faults.is_empty() && run.style.is_none()
    };
    let mut ours = runs().filter(|run| run.is_quorate()).peekable();
    let verified = match ours.peek().is_some() && ours.all(is_whole) {
        true if report.runs.iter().any(|run| run.case.destroyed_disks() > 0) => {
            " No replica lost one of them."
        }
        true if runs().all(|run| run.is_quorate()) => " No replica lost a write.",
        true => " No replica of Quorate lost a write.",
        false => "",
    };
    Some(calls + verified)
}

fn in_any_run(row: &Row<'_>, check: fn(&Run) -> Option<String>) -> Option<String> {
    row.runs.iter().copied().find_map(check)
}

fn find(report: &Report, checks: &[Check]) -> Vec<String> {
    let mut rows = rows(report);
    rows.sort_by_key(|row| row.case_number);
    let is_judged = |row: &Row<'_>| match (&report.goal, row.case.load.arrivals) {
        _ if row.runs.iter().any(|run| run.has_lost()) => true,
        // A search overloads its cluster on purpose.
        (Some(goal), Arrivals::Open { per_second, .. }) => {
            goal.per_second.is_none_or(|found| found == per_second)
        }
        // A node without a disk stays down on purpose, and writes may stop with it.
        _ => !row.case.is_only_for_its_fault() && row.case.destroyed_disks() == 0,
    };
    let of_kind = |check: &Check| {
        let of_row = |row: &Row<'_>| Some((row.name.clone(), check(row)?));
        let mut found = rows.iter().filter(|row| is_judged(row)).filter_map(of_row);
        let (name, trouble) = found.next()?;
        Some(match found.count() {
            _ if rows.len() == 1 => format!("{trouble}."),
            0 => format!("{trouble} ({name})."),
            more => format!("{trouble} ({name}; and {}).", counted(more as u64, "more case")),
        })
    };
    checks.iter().filter_map(of_kind).collect()
}

/// The troubles of one run that its figures do not show.
pub(super) fn of_run(run: &Run) -> impl Iterator<Item = String> {
    let kinds = [call_backlog, follower_backlog, unchecked, stall, missed].into_iter();
    kinds.filter(|_| run.case.destroyed_disks() == 0).filter_map(|kind| kind(run))
}

/// A replica with the stage that takes longest there, as far as they are clear.
pub(super) fn waited(wait: &Wait<'_>) -> String {
    let replica = if wait.is_clear { format!("node {}", wait.node) } else { "a replica".to_owned() };
    match (wait.stage, wait.times) {
        (Some(stage), _) if !wait.is_clear => format!("the {}", stage.name()),
        (Some(stage), _) => format!("{replica} ({})", stage.name()),
        (None, Some(_)) => replica,
        (None, None) if wait.follower.is_some_and(|follower| follower.down) => format!("{replica} (down)"),
        (None, None) => format!("{replica} (silent)"),
    }
}

fn lost(run: &Run) -> Option<String> {
    run.has_lost().then(|| {
        "ACKNOWLEDGED WRITES WERE LOST, OR REPLICAS DIFFER: do not rely on the other results".to_owned()
    })
}

fn no_leader(run: &Run) -> Option<String> {
    let silent: Vec<_> = run.nodes.iter().filter(|node| node.log.is_none()).map(|node| node.node).collect();
    let silent = if silent.is_empty() {
        String::new()
    } else {
        format!(", and {} did not answer", named_nodes(&silent))
    };
    let needs_one =
        matches!(run.case.system, System::Quorate | System::Connected(_)) && run.case.faults.is_empty();
    (needs_one && !run.nodes.is_empty() && run.leader().is_none())
        .then(|| format!("No node led at the end{silent}"))
}

fn call_backlog(run: &Run) -> Option<String> {
    let (Some(growth), Arrivals::Open { per_second, .. }) =
        (run.call_backlog().filter(|_| no_leader(run).is_none()), run.case.load.arrivals)
    else {
        return None;
    };
    let [due, done] =
        [per_second, run.all_calls().map(|calls| calls.per_second).sum()].map(|rate| count(Some(rate)));
    let wait =
        Wait::at(run.case.quorum, run).filter(|_| run.writes.acknowledged > 0 && run.case.capacity.is_none());
    let (bottleneck, cause) = match run.queues_in_cluster() {
        true => ("the cluster".to_owned(), wait.map(|wait| format!(". Writes wait for {}", waited(&wait)))),
        false if run.generator.waited_for_slot > run.generator.late => {
            (format!("with {} in flight, the load", counted(run.case.load.unanswered_max(), "call")), None)
        }
        false => ("the load generator".to_owned(), None),
    };
    Some(format!(
        "A backlog grows: {bottleneck} cannot sustain {due} calls/s. It reached {done}, and the median latency {}{}",
        describe_growth(growth),
        cause.unwrap_or_default()
    ))
}

fn follower_backlog(run: &Run) -> Option<String> {
    let behind = run.followers.iter().filter_map(|follower| Some((follower, run.backlog_of(follower)?)));
    let (follower, growth) = behind
        .max_by(|one, other| one.1.to_us.total_cmp(&other.1.to_us))
        .filter(|_| run.call_backlog().is_none())?;
    Some(format!(
        "A backlog grows: {} cannot sustain {} writes/s. Its lag {}, and it lacked {} writes at the end",
        waited(&Wait::of(follower, run)),
        count(Some(run.writes.per_second)),
        describe_growth(growth),
        show_count(follower.samples.last()?.entries)
    ))
}

fn stuck(run: &Run) -> Option<String> {
    let down = run.followers.iter().filter(|follower| follower.down && !run.case.faults.is_empty());
    let (node, last) = down
        .filter_map(|follower| Some((follower.node, follower.samples.last()?)))
        .max_by_key(|(_, last)| last.lag_us)?;
    (last.entries > 0)
        .then(|| format!("Node {node} was down at the end, {} behind the leader", show_us(last.lag_us)))
}

/// Warns if calls queued in the harness, so that the cluster got less than the planned rate.
fn held_back(run: &Run) -> Option<String> {
    let waited = run.generator.waited_for_slot + run.unsent();
    let lacked_room = run.generator.waited_for_slot > 0;
    (lacked_room && waited > run.generator.scheduled / 100 && !run.keeps_up()).then(|| {
        format!(
            "{} calls waited in the harness, so the cluster got less than the rate: raise --in-flight",
            show_count(waited)
        )
    })
}

fn describe_growth(Growth { from_us, to_us }: Growth) -> String {
    format!("rose from {} to {}", us(Some(from_us)), us(Some(to_us)))
}

fn failed(row: &Row<'_>) -> Option<String> {
    // Failed calls are expected during a fault, so they then cause a warning only if there are many.
    let run = row.runs.iter().find(|run| {
        run.has_many_failures() || (run.failed() > 0 && run.case.faults.is_empty() && !run.interrupted)
    })?;
    let why = run.main_failure().map(|why| format!(". The main reason: {why}")).unwrap_or_default();
    let [failed, due] = [row.failed(), row.calls()].map(show_count);
    let runs = if row.runs.len() > 1 { format!(" in {} runs", row.runs.len()) } else { String::new() };
    Some(format!("{failed} of {due} due calls{runs} were not acknowledged{why}"))
}

fn unchecked(run: &Run) -> Option<String> {
    let System::Connected(_) = run.case.system else { return None };
    let down: Vec<_> =
        run.followers.iter().filter(|follower| follower.down).map(|follower| follower.node).collect();
    let unchecked = run.verified.as_ref().map_or(&[][..], |verified| &verified.unchecked);
    let others: Vec<_> = unchecked.iter().copied().filter(|node| !down.contains(node)).collect();
    let members = (run.followers.len() + 1).max(run.case.replicas.into());
    let checked = run.verified.as_ref().map_or(0, |_| members.saturating_sub(unchecked.len()));
    let said = |nodes: &[u8], what| match nodes {
        [] => String::new(),
        [_] => format!("; {} is {what}", named_nodes(nodes)),
        _ => format!("; {} are {what}", named_nodes(nodes)),
    };
    let why = said(&down, "down") + &said(&others, "far behind, or out of the harness's reach");
    (!why.is_empty() || (run.verified.is_none() && !run.interrupted))
        .then(|| format!("{checked} of {members} replicas were checked{why}"))
}

fn stall(run: &Run) -> Option<String> {
    let least_us = STALL_MIN_US.max(STALL_FACTOR * run.calls().service_us.min);
    let stall_us = run.stall_max_us.filter(|us| *us as f64 >= least_us && run.case.faults.is_empty())?;
    let is_hidden = run.case.load.arrivals == Arrivals::Closed;
    let advice = if is_hidden { ". Percentiles show that only with --rate" } else { "" };
    Some(format!("The cluster paused: it acknowledged nothing for {}{advice}", show_us(stall_us)))
}

fn new_leader(run: &Run) -> Option<String> {
    let seen = run.leaders.last().filter(|_| run.case.faults.is_empty())?;
    Some(format!("An election after {:.1} s made node {} the leader", seen.t_s, seen.node))
}

fn missed(run: &Run) -> Option<String> {
    let [missed, reads] =
        [run.reads_missed.filter(|reads| *reads > 0)?, run.reads.as_ref()?.acknowledged].map(show_count);
    Some(format!("{missed} of {reads} reads found no value"))
}
