//! Finds what went wrong with the measured system.
//!
//! Each kind of trouble is reported once, for the first case that has it.

use super::rows::{Row, rows};
use super::waits::Wait;
use crate::model::plan::{Arrivals, System};
use crate::model::report::{Growth, Report, Run};

/// A time without acknowledgements is a stall if it lasts this many microseconds, and this many times as long as
/// the quickest call.
const STALL_MIN_US: f64 = 500_000.0;
const STALL_FACTOR: f64 = 4.0;

pub(crate) enum Trouble<'a> {
    /// Acknowledged writes were lost, or replicas differ.
    Lost,
    /// Linearizable reads have missed acknowledged writes.
    StaleReads {
        stale: u64,
    },
    NoLeader {
        silent: Vec<u8>,
    },
    /// Fewer calls per second were `done` than were `due`, so their latency grew.
    CallBacklog {
        bottleneck: Bottleneck<'a>,
        due: f64,
        done: f64,
        growth: Growth,
    },
    /// A follower's lag grew, until it `lacked` so many writes.
    FollowerBacklog {
        follower: Wait<'a>,
        writes_per_second: f64,
        growth: Growth,
        lacked: u64,
    },
    Failed {
        failed: u64,
        due: u64,
        runs: usize,
        reason: Option<&'a str>,
    },
    /// Calls queued in the harness, so the cluster got less than the planned rate.
    HeldBack {
        calls: u64,
    },
    /// Some replicas were not checked for lost writes.
    Unchecked {
        checked: usize,
        members: usize,
        down: Vec<u8>,
        out_of_reach: Vec<u8>,
    },
    /// A node has not come back from a fault.
    Stuck {
        node: u8,
        lag_us: u64,
    },
    Stall {
        us: u64,
        /// A closed loop sends nothing during a stall, which hides it from the percentiles.
        is_hidden: bool,
    },
    NewLeader {
        t_s: f64,
        node: u8,
    },
    MissedReads {
        missed: u64,
        reads: u64,
    },
}

pub(crate) enum Bottleneck<'a> {
    /// With the replica that writes wait for, if that is known.
    Cluster(Option<Wait<'a>>),
    CallsInFlight(u64),
    Generator,
}

/// A trouble, and the cases that have one of its kind.
pub(crate) struct Finding<'a> {
    pub(crate) trouble: Trouble<'a>,
    /// The name of the first such case. None if the report has only one case.
    pub(crate) case: Option<String>,
    pub(crate) more_cases: usize,
}

type Check = for<'a> fn(&Row<'a>) -> Option<Trouble<'a>>;

/// All checks, the most serious first.
const CHECKS: [Check; 12] = [
    |row| in_any_run(row, lost),
    |row| in_any_run(row, stale_reads),
    |row| in_any_run(row, no_leader),
    |row| in_any_run_of_backlog(row, call_backlog),
    |row| in_any_run_of_backlog(row, follower_backlog),
    failed,
    |row| in_any_run(row, held_back),
    |row| in_any_run(row, unchecked),
    |row| in_any_run(row, stuck),
    |row| in_any_run(row, stall),
    |row| in_any_run(row, new_leader),
    |row| in_any_run(row, missed),
];

/// The troubles of all runs, the most serious first.
pub(crate) fn all(report: &Report) -> Vec<Finding<'_>> {
    let mut rows = rows(report);
    let has_several = rows.len() > 1;
    rows.retain(|row| is_judged(row, report));
    rows.sort_by_key(|row| row.case_number);
    let of_kind = |check: &Check| {
        let mut found = rows.iter().filter_map(|row| Some((row, check(row)?)));
        let (row, trouble) = found.next()?;
        Some(Finding { trouble, case: has_several.then(|| row.name.clone()), more_cases: found.count() })
    };
    CHECKS.iter().filter_map(of_kind).collect()
}

/// Like [`all`], but omits failed calls unless the system was overloaded. The [totals](super::totals) have them anyway.
pub(crate) fn unexpected(report: &Report) -> Vec<Finding<'_>> {
    let mut findings = all(report);
    if !is_overloaded(report) {
        findings.retain(|finding| !matches!(finding.trouble, Trouble::Failed { .. }));
    }
    findings
}

/// The troubles of one run that its figures do not show.
pub(crate) fn of_run(run: &Run) -> Vec<Trouble<'_>> {
    if run.case.destroyed_disks() > 0 {
        return Vec::new();
    }
    [call_backlog, follower_backlog, unchecked, stall, missed].iter().filter_map(|kind| kind(run)).collect()
}

pub(super) fn is_overloaded(report: &Report) -> bool {
    report.runs.iter().any(|run| run.has_many_failures() && run.case.faults.is_empty())
}

fn is_judged(row: &Row<'_>, report: &Report) -> bool {
    match (&report.goal, row.case.load.arrivals) {
        _ if row.runs.iter().any(|run| run.has_lost()) => true,
        // A search overloads its cluster on purpose.
        (Some(goal), Arrivals::Open { per_second, .. }) => {
            goal.per_second.is_none_or(|found| found == per_second)
        }
        // A node without a disk stays down on purpose, and writes may stop with it.
        _ => !row.case.is_only_for_its_fault() && row.case.destroyed_disks() == 0,
    }
}

fn in_any_run<'a>(row: &Row<'a>, check: fn(&Run) -> Option<Trouble<'_>>) -> Option<Trouble<'a>> {
    row.runs.iter().copied().find_map(check)
}

/// A backlog in one of many runs may be noise.
fn in_any_run_of_backlog<'a>(row: &Row<'a>, check: fn(&Run) -> Option<Trouble<'_>>) -> Option<Trouble<'a>> {
    if row.often(Run::has_backlog) { in_any_run(row, check) } else { None }
}

fn lost(run: &Run) -> Option<Trouble<'_>> {
    run.has_lost().then_some(Trouble::Lost)
}

fn no_leader(run: &Run) -> Option<Trouble<'_>> {
    let needs_one =
        matches!(run.case.system, System::Quorate | System::Connected(_)) && run.case.faults.is_empty();
    if !needs_one || run.nodes.is_empty() || run.leader().is_some() {
        return None;
    }
    let silent = run.nodes.iter().filter(|node| node.log.is_none()).map(|node| node.node).collect();
    Some(Trouble::NoLeader { silent })
}

fn call_backlog(run: &Run) -> Option<Trouble<'_>> {
    let Arrivals::Open { per_second: due, .. } = run.case.load.arrivals else { return None };
    if no_leader(run).is_some() {
        return None;
    }
    let growth = run.call_backlog()?;
    let has_real_writes = run.writes.acknowledged > 0 && run.case.capacity.is_none();
    let bottleneck = match run.queues_in_cluster() {
        true if has_real_writes => Bottleneck::Cluster(Wait::at(run.case.quorum, run)),
        true => Bottleneck::Cluster(None),
        false if run.generator.waited_for_slot > run.generator.late => {
            Bottleneck::CallsInFlight(run.case.load.unanswered_max())
        }
        false => Bottleneck::Generator,
    };
    let done = run.all_calls().map(|calls| calls.per_second).sum();
    Some(Trouble::CallBacklog { bottleneck, due, done, growth })
}

fn follower_backlog(run: &Run) -> Option<Trouble<'_>> {
    if run.call_backlog().is_some() {
        return None;
    }
    let behind = run.followers.iter().filter_map(|follower| Some((follower, run.backlog_of(follower)?)));
    let (follower, growth) = behind.max_by(|(_, one), (_, other)| one.to_us.total_cmp(&other.to_us))?;
    Some(Trouble::FollowerBacklog {
        follower: Wait::of(follower, run),
        writes_per_second: run.writes.per_second,
        growth,
        lacked: follower.samples.last()?.entries,
    })
}

fn failed<'a>(row: &Row<'a>) -> Option<Trouble<'a>> {
    // Failed calls are expected during a fault, so they are then a trouble only if there are many.
    let run = row.runs.iter().copied().find(|run| {
        run.has_many_failures() || (run.failed() > 0 && run.case.faults.is_empty() && !run.interrupted)
    })?;
    Some(Trouble::Failed {
        failed: row.failed(),
        due: row.calls(),
        runs: row.runs.len(),
        reason: run.main_failure(),
    })
}

fn held_back(run: &Run) -> Option<Trouble<'_>> {
    let calls = run.generator.waited_for_slot + run.unsent();
    let lacked_room = run.generator.waited_for_slot > 0;
    (lacked_room && calls > run.generator.scheduled / 100 && !run.keeps_up())
        .then_some(Trouble::HeldBack { calls })
}

fn unchecked(run: &Run) -> Option<Trouble<'_>> {
    let System::Connected(_) = run.case.system else { return None };
    let down: Vec<_> =
        run.followers.iter().filter(|follower| follower.down).map(|follower| follower.node).collect();
    let unchecked = run.verified.as_ref().map_or(&[][..], |verified| &verified.unchecked);
    if down.is_empty() && unchecked.is_empty() && (run.verified.is_some() || run.interrupted) {
        return None;
    }
    let out_of_reach = unchecked.iter().copied().filter(|node| !down.contains(node)).collect();
    let members = (run.followers.len() + 1).max(run.case.replicas.into());
    let checked = if run.verified.is_some() { members.saturating_sub(unchecked.len()) } else { 0 };
    Some(Trouble::Unchecked { checked, members, down, out_of_reach })
}

fn stuck(run: &Run) -> Option<Trouble<'_>> {
    if run.case.faults.is_empty() {
        return None;
    }
    let down = run.followers.iter().filter(|follower| follower.down);
    let (node, last) = down
        .filter_map(|follower| Some((follower.node, follower.samples.last()?)))
        .max_by_key(|(_, last)| last.lag_us)?;
    (last.entries > 0).then_some(Trouble::Stuck { node, lag_us: last.lag_us })
}

fn stall(run: &Run) -> Option<Trouble<'_>> {
    let us = run.stall_max_us?;
    let least_us = STALL_MIN_US.max(STALL_FACTOR * run.calls().service_us.min);
    let is_hidden = run.case.load.arrivals == Arrivals::Closed;
    (run.case.faults.is_empty() && us as f64 >= least_us).then_some(Trouble::Stall { us, is_hidden })
}

fn new_leader(run: &Run) -> Option<Trouble<'_>> {
    let seen = run.leaders.last()?;
    run.case.faults.is_empty().then_some(Trouble::NewLeader { t_s: seen.t_s, node: seen.node })
}

fn stale_reads(run: &Run) -> Option<Trouble<'_>> {
    let stale = run.reads_stale?;
    (stale > 0 && run.case.load.read_from.is_linearizable()).then_some(Trouble::StaleReads { stale })
}

fn missed(run: &Run) -> Option<Trouble<'_>> {
    let missed = run.reads_missed?;
    let reads = run.reads.as_ref()?.acknowledged;
    (missed > 0).then_some(Trouble::MissedReads { missed, reads })
}
