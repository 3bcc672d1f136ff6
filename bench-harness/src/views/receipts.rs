//! The summary of `quorums --connect`: a table for the cluster, or for each of its shards.

use super::document::{Block, Document};
use super::troubles::waited;
use super::{advice, charts, spread};
use crate::analysis::answer;
use crate::analysis::receipts::{known_us, missed, of_runs_us, shows};
use crate::analysis::rows::{Row, rows};
use crate::analysis::waits::Wait;
use crate::model::figures::{READ_P50, READ_P99, READS_PER_S, WRITE_P50, WRITES_PER_S};
use crate::model::report::Percentile::{self, Max, P50, P99, P99_9};
use crate::model::report::{Follower, Report};
use crate::model::slo::Slo;
use crate::model::units::{NOT_MEASURED, show_count, us};

pub(super) fn write(document: &mut Document, report: &Report) {
    let charts = charts::costs::of_answers(&answer::rows(report));
    document.add(Block::Picture(charts::costs::svgs(&charts), charts::costs::legend(&charts)));
    let rows = rows(report);
    rows.iter().for_each(|row| table(document, row, report.plan.slo.as_ref()));
    advice::bad_day(document, report);
    advice::survivals(report)
        .into_iter()
        .chain(advice::on_one_disk(rows.iter()))
        .for_each(|text| document.text(text));
    advice::verified(report).into_iter().for_each(|note| document.note(note));
}

fn table(document: &mut Document, row: &Row<'_>, goal: Option<&Slo>) {
    let (run, quorums) = (row.typical(), 1..=row.case.replicas);
    let usual = [P50, P99, P99_9, Max];
    let of_goal =
        goal.and_then(|goal| goal.latency()?.figure.write_percentile()).filter(|at| !usual.contains(at));
    let line = |quorum: u8| {
        let [median, before] = [quorum, quorum - 1].map(|copies| known_us(row, copies, P50));
        let added = median.zip(before).map(|(its, before)| its - before).filter(|added| added.is_finite());
        let missed: u64 = row.runs.iter().map(|run| missed(run, quorum)).sum();
        let wait = Wait::at(quorum, run);
        let (maxima, show) = (of_runs_us(row, quorum, Max), |us| WRITE_P50.show(us));
        let time = |at| spread::of_values(&of_runs_us(row, quorum, at), show);
        [
            format!("n = {quorum}"),
            time(P50),
            added.map_or(NOT_MEASURED.to_owned(), super::summary::signed),
            of_goal.map_or(NOT_MEASURED.to_owned(), time),
            time(P99),
            time(P99_9),
            spread::below(show(maxima.iter().copied().reduce(f64::max)), &maxima, show),
            if missed > 0 && shows(row, quorum) { show_count(missed) } else { NOT_MEASURED.to_owned() },
            wait.as_ref().map_or(NOT_MEASURED.to_owned(), waited),
            lag(wait.and_then(|wait| wait.follower), P50),
            lag(wait.and_then(|wait| wait.follower), P99),
        ]
    };
    let of_goal = of_goal.map(|at| at.to_string()).unwrap_or_default();
    let header = [
        "",
        "median",
        "adds",
        &of_goal,
        "p99",
        "p99.9",
        "max",
        "missed",
        "waits for",
        "its lag",
        "its lag p99",
    ];
    document.table(&caption(row), header, quorums.clone().map(line));
    let shown: Vec<_> = quorums.filter_map(|quorum| Some(Wait::at(quorum, run)?.node)).collect();
    for follower in run.followers.iter().filter(|follower| !follower.down && !shown.contains(&follower.node))
    {
        let [median, tail] = [P50, P99].map(|at| lag(Some(follower), at));
        document.text(format!(
            "No n waits for {}, which lags by {median} (p99 {tail}).",
            waited(&Wait::of(follower, run))
        ));
    }
    if run.reads.is_some() {
        let [rate, median] = [&READS_PER_S, &READ_P50].map(|figure| row.shown(figure));
        let tail =
            row.figure(&READ_P99).map(|us| format!(" (p99 {})", READ_P99.show(us))).unwrap_or_default();
        document.text(format!("At n = {}, {rate} reads/s took {median}{tail}.", row.case.quorum));
    }
}

fn caption(row: &Row<'_>) -> String {
    let case = row.case;
    let shard = if case.place.is_empty() { String::new() } else { format!("{}: ", case.place) };
    let leader =
        row.typical().leader().map_or("no node".to_owned(), |leader| format!("node {}", leader.node));
    let rate = row.shown(&WRITES_PER_S);
    format!(
        "{shard}{leader} leads at n = {}, {}, {rate} writes/s of {}",
        case.quorum, case.durability, case.load.value_bytes
    )
}

fn lag(follower: Option<&Follower>, percentile: Percentile) -> String {
    us(follower.and_then(|follower| follower.lag_us.as_ref()?.known(percentile)))
}
