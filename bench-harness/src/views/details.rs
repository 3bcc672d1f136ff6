//! All that the summary leaves out: figures, spreads, remarks, and what the words mean.

use super::charts::STOP_MIN_S;
use super::document::{Block, Document};
use super::spread::Detail;
use super::{advice, remarks, summary, timeline};
use crate::analysis::answer;
use crate::analysis::rows::{Row, sections};
use crate::model::figures::{self, Figure};
use crate::model::report::{Goal, Report, Run};
use crate::model::units::count;
use crate::run::slo;

const WRITE_FIGURES: [&Figure; 9] = [
    &figures::WRITES_PER_S,
    &figures::WRITE_P50,
    &figures::WRITE_P90,
    &figures::WRITE_P99,
    &figures::WRITE_P99_9,
    &figures::WRITE_MAX,
    &figures::STOPPED,
    &figures::DISK_BYTES,
    &figures::SYNCS,
];

const LAG_AND_READ_FIGURES: [&Figure; 8] = [
    &figures::LAG_P50,
    &figures::LAG_P99,
    &figures::LAG_MAX,
    &figures::READS_PER_S,
    &figures::READ_P50,
    &figures::READ_P99,
    &figures::READ_P99_9,
    &figures::READ_MAX,
];

const TERMS: [(&str, &str); 16] = [
    ("n", "how many replicas, the leader included, hold a write durably before it is acknowledged"),
    (
        "latency",
        "the time from a call to its answer. With --rate it counts from when the call was due, so that a stall counts in full",
    ),
    ("p50, p99", "the latency that 50 or 99 of 100 calls did not exceed; p50 is the median"),
    (
        "adds",
        "the median write minus that of the n before, or else of the first line. It is within noise if its 99 % confidence \
         interval includes zero",
    ),
    ("lag", "from a write's append at the leader until it knows that the slowest follower holds it"),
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
        "results are medians over the repeats, with their range and standard deviation (σ) in brackets. But a max is \
         the greatest of any, and failed calls are added up",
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
    let more = |row: &Row<'_>| [count(row.times_floor()), row.verified()];
    table(document, "Writes", rows, &WRITE_FIGURES, ["× lower bound", "keys verified"], more);
    let behind = |run: &&Run| run.followers.iter().map(|follower| follower.entries_behind_max).max();
    let more =
        |row: &Row<'_>| [count(row.runs.iter().filter_map(behind).max().map(|entries| entries as f64))];
    table(document, "Lag and reads", rows, &LAG_AND_READ_FIGURES, ["entries behind"], more);
    document.add(Block::Folded("All figures".to_owned(), summary::figures(report, Detail::Full)));
    timeline::write(document, rows);
    advice::bad_day(document, report);
    let groups = answer::groups(report);
    let at_risk = advice::on_one_disk(advice::lines(&groups).map(|line| &line.row));
    document.list(groups.iter().filter_map(advice::waits).chain(advice::survivals(report)).chain(at_risk));
    document.list(advice::guarantees(report));
    document.list(remarks::warnings(report));
    document.list(report.goal.iter().map(tried).chain(remarks::of_rows(rows)));
}

pub(super) fn glossary(document: &mut Document) {
    document.add(Block::Terms(TERMS.into()));
}

/// Adds a table with these figures, and `more` columns after them.
fn table<const N: usize>(
    document: &mut Document,
    caption: &str,
    rows: &[Row<'_>],
    figures: &[&Figure],
    titles: [&str; N],
    more: impl Fn(&Row<'_>) -> [String; N],
) {
    let names: Vec<_> = figures.iter().map(|figure| figure.name()).collect();
    let header: Vec<_> = [""].into_iter().chain(names.iter().map(String::as_str)).chain(titles).collect();
    let cells = |row: &Row<'_>| {
        // Without a fault, a short stop is only a slow call.
        let has_downtime = !row.case.faults.is_empty() || row.figure(&figures::STOPPED) >= Some(STOP_MIN_S);
        let value =
            |figure: &Figure| row.figure(figure).filter(|_| has_downtime || *figure != figures::STOPPED);
        let figures = figures.iter().map(|figure| figure.show(value(figure)));
        [format!("n = {}", row.case.quorum)].into_iter().chain(figures).chain(more(row)).collect()
    };
    let sections = sections(rows).map(|rows| (rows[0].section.clone(), rows.iter().map(cells).collect()));
    document.sections(caption, &header, sections.collect());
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
