//! All that the summary leaves out: figures, spreads, remarks, and what the words mean.

use super::charts::STOP_MIN_S;
use super::document::{Block, Document, Table};
use super::overview::{of_goal, with_range};
use super::spread::Detail;
use super::{advice, remarks, summary, timeline};
use crate::analysis::answer;
use crate::analysis::rows::{Row, sections};
use crate::model::figures::{self, Figure};
use crate::model::report::{Goal, Report, Run};
use crate::model::units::{NOT_MEASURED, count};
use crate::run::slo;

/// The figures that only a case with faults shows.
const OF_FAULTS: [Figure; 4] = [figures::FAILOVER, figures::GOODPUT, figures::RECOVERY, figures::RECOVERED];

const FAILURES: [Figure; 3] = [figures::REFUSED, figures::UNKNOWN, figures::UNSENT];

const TERMS: [(&str, &str); 17] = [
    ("n", "how many replicas, the leader included, hold a write durably before it is acknowledged"),
    (
        "latency",
        "the time from a call to its answer. With --rate it counts from when the call was due, so that a stall counts in full",
    ),
    ("p50, p99", "the latency that 50 or 99 of 100 calls did not exceed; p50 is the median"),
    (
        "adds",
        "the median write minus that of the n before, or else of the first line. It has a ? if the ranges of the runs \
         overlap, and its 99 % confidence interval includes zero",
    ),
    ("lag", "from a write's append at the leader until it knows that the slowest follower holds it"),
    (
        "stale read",
        "a read that missed a write which was acknowledged, to any client, before the read was sent",
    ),
    ("max writes/s", "the most writes per second under any load that was measured"),
    ("downtime", "the longest time in which writes waited or failed, and none succeeded"),
    ("failover", "the time until a leader took writes again, from probes that try again at once"),
    ("goodput", "the calls per second that succeeded within their timeout"),
    ("calls failed until", "the time from the end of a fault until calls went on, and no new one failed"),
    ("recovered", "no call fails, and the median of a second is at most twice that before the fault"),
    ("in flight", "calls that a client has sent and that are not answered yet"),
    ("unknown", "a call that was not answered in time: it may have happened or not"),
    (
        "lower bound",
        "the least that a write can take here: the round trips, link delays and the sync that it waits for, each \
         with the 10th percentile that was measured before the runs",
    ),
    (
        "repeats",
        "results are medians over the repeats, with their range and standard deviation (σ) in brackets. But tails \
         and failed calls are those of all repeats together, and the summary has the worst effect of a fault",
    ),
    (
        "emulated",
        "the harness adds the delay. Nodes that it starts share one machine and one disk with the load",
    ),
];

pub(super) fn write(document: &mut Document, report: &Report, rows: &[Row<'_>]) {
    if rows.is_empty() {
        return;
    }
    document.add(Block::Heading("All cases".to_owned()));
    sections(rows).for_each(|rows| table(document, report, rows));
    document.add(Block::Folded("Summary in full".to_owned(), summary::figures(report, Detail::Full)));
    timeline::write(document, rows);
    advice::without_fastest_follower(document, report);
    let groups = answer::groups(report);
    let at_risk = advice::on_one_disk(&groups);
    document.list(groups.iter().filter_map(advice::waits).chain(advice::survivals(report)).chain(at_risk));
    document.list(advice::guarantees(report));
    document.list(remarks::warnings(report));
    document.list(report.goal.iter().map(tried).chain(remarks::of_rows(rows)));
}

pub(super) fn glossary(document: &mut Document) {
    document.add(Block::Terms(TERMS.into()));
}

/// Adds a table with a column for each quorum of a section, and a line for each figure that was measured.
fn table(document: &mut Document, report: &Report, rows: &[Row<'_>]) {
    let line = |name: &str, cell: &dyn Fn(&Row<'_>) -> String| -> Vec<String> {
        [name.to_owned()].into_iter().chain(rows.iter().map(cell)).collect()
    };
    let reaches = |figure: &Figure, least| rows.iter().any(|row| row.figure(figure) >= Some(least));
    let has_faults = !rows[0].case.faults.is_empty();
    let mut shown = [&figures::COMPARED[..], &[figures::LAG_MAX]].concat();
    shown.extend(of_goal(report, &shown));
    // Without a fault, a short stop is only a slow call.
    shown.extend((has_faults || reaches(&figures::STOPPED, STOP_MIN_S)).then_some(figures::STOPPED));
    shown.extend(OF_FAULTS.into_iter().filter(|_| has_faults));
    let with_spread = |figure: &Figure| line(&figure.name(), &|row| with_range(row, figure, Detail::Full));
    let mut lines: Vec<_> = shown.iter().map(with_spread).collect();
    let failures = FAILURES.iter().filter(|figure| reaches(figure, 1.0));
    lines.extend(failures.map(|figure| line(&figure.name(), &|row| row.shown(figure))));
    let adds = |row: &Row<'_>| row.cost.map_or(NOT_MEASURED.to_owned(), |cost| summary::added(cost.p50_us));
    let behind = |run: &&Run| run.followers.iter().map(|follower| follower.entries_behind_max).max();
    lines.extend([
        line("adds (99 % interval)", &adds),
        line("× lower bound", &|row| count(row.times_floor())),
        line("entries behind", &|row| {
            count(row.runs.iter().filter_map(behind).max().map(|most| most as f64))
        }),
        line("keys verified", &|row| row.verified()),
    ]);
    lines.retain(|line| line[1..].iter().any(|cell| cell != NOT_MEASURED));
    let header = line("", &|row| format!("n = {}", row.case.quorum));
    let caption = rows[0].section.clone();
    document.add(Block::Table(Table { caption, header, sections: vec![(String::new(), lines)] }));
}

/// Lists the rates that a search has tried, each with the latencies of its runs.
fn tried(goal: &Goal) -> String {
    let mut trials = goal.trials.clone();
    trials.sort_by(|one, other| one.asked_per_second.total_cmp(&other.asked_per_second));
    let rates = trials.chunk_by(|one, next| one.asked_per_second == next.asked_per_second).map(|runs| {
        let latencies: Vec<_> = runs.iter().map(|run| slo::outcome(&goal.goal, run)).collect();
        format!("{} ({})", count(Some(runs[0].asked_per_second)), latencies.join(", "))
    });
    format!("Tried for {}, in calls/s: {}.", goal.goal, rates.collect::<Vec<_>>().join(", "))
}
