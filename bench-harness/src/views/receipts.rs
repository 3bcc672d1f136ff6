//! The summary of `quorums --connect`: a table for the cluster, or for each of its shards.

use super::document::Document;
use super::overview::{TOO_FEW, range_title};
use super::spread::Detail;
use super::troubles::waited;
use crate::analysis::answer::printed_difference;
use crate::analysis::receipts::{known_us, missed, of_runs_us, shows};
use crate::analysis::rows::{Row, rows};
use crate::analysis::waits::Wait;
use crate::model::figures::{READ_P50, READ_P99, READS_PER_S, WRITE_P50, WRITES_PER_S};
use crate::model::report::Percentile::{self, Max, P50, P99, P99_9};
use crate::model::report::{Follower, Report};
use crate::model::slo::Slo;
use crate::model::statistics::Spread;
use crate::model::units::{NOT_MEASURED, show_count, us};

pub(super) fn tables(document: &mut Document, report: &Report, detail: Detail) {
    rows(report).iter().for_each(|row| table(document, row, report.plan.slo.as_ref(), detail));
}

fn table(document: &mut Document, row: &Row<'_>, goal: Option<&Slo>, detail: Detail) {
    let (run, quorums) = (row.typical(), 1..=row.case.replicas);
    let usual: &[_] = if detail == Detail::Full { &[P50, P99, P99_9, Max] } else { &[P50, P99, Max] };
    let if_full = |cell| if detail == Detail::Full { cell } else { NOT_MEASURED.to_owned() };
    let of_goal =
        goal.and_then(|goal| goal.latency()?.figure.write_percentile()).filter(|at| !usual.contains(at));
    let line = |quorum: u8| {
        let [median, before] = [quorum, quorum - 1].map(|copies| known_us(row, copies, P50));
        let missed: u64 = row.runs.iter().map(|run| missed(run, quorum)).sum();
        let wait = Wait::at(quorum, run);
        let show = |us| WRITE_P50.shown(us);
        let time =
            |at| match known_us(row, quorum, at).map(|us| Spread::around(us, &of_runs_us(row, quorum, at))) {
                None if shows(row, quorum) => TOO_FEW.to_owned(),
                spread if at == P50 => detail.main_cell(spread, show),
                spread => detail.cell(spread, show),
            };
        [
            format!("n = {quorum}"),
            time(P50),
            printed_difference(median, before).map_or(NOT_MEASURED.to_owned(), super::summary::signed),
            of_goal.map_or(NOT_MEASURED.to_owned(), time),
            time(P99),
            if_full(time(P99_9)),
            time(Max),
            if missed > 0 && shows(row, quorum) { show_count(missed) } else { NOT_MEASURED.to_owned() },
            wait.as_ref().map_or(NOT_MEASURED.to_owned(), waited),
            lag(wait.and_then(|wait| wait.follower), P50),
            if_full(lag(wait.and_then(|wait| wait.follower), P99)),
        ]
    };
    let of_goal = of_goal.map(|at| at.to_string()).unwrap_or_default();
    let median = range_title("median write", row);
    let header =
        ["", &median, "adds", &of_goal, "p99", "p99.9", "max", "missed", "waits for", "its lag", "lag p99"];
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
    format!("{shard}{leader} leads at n = {}, with {rate} writes/s", case.quorum)
}

fn lag(follower: Option<&Follower>, percentile: Percentile) -> String {
    us(follower.and_then(|follower| follower.lag_us.as_ref()?.known(percentile)))
}
