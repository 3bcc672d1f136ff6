//! What each quorum would cost in a running cluster, from the receipts of the same writes.

use super::answer::AnswerRow;
use super::rows::Row;
use super::{judged, waits};
use crate::model::figures::Limit;
use crate::model::report::{Distribution, Percentile, Run};
use crate::model::slo::Slo;
use crate::model::statistics::median;
use crate::model::units::rounded;

/// The answer for each n.
pub(crate) fn answers(row: &Row<'_>, goal: Option<&Slo>) -> Vec<AnswerRow> {
    let answer = |quorum| {
        let known =
            |quorum, percentile| known_us(row, quorum, percentile).filter(|us| us.is_finite()).map(rounded);
        let p50_us = known(quorum, Percentile::P50);
        let is_sustained = |run: &&Run| {
            run.keeps_up()
                && waits::keep_up(quorum, run)
                && latency_us(run, quorum, Percentile::P99).is_finite()
        };
        let sustained = row.runs.iter().all(is_sustained);
        let measured = |limit: &Limit| match limit.figure.write_percentile() {
            Some(percentile) => known_us(row, quorum, percentile)
                .or_else(|| row.runs.iter().map(|run| latency_us(run, quorum, percentile)).reduce(f64::max)),
            None => judged::value(row, limit),
        };
        let keeps_goal = goal.filter(|_| shows(row, quorum)).map(|goal| sustained && goal.is_met(measured));
        AnswerRow {
            writes_per_second: row
                .median(|run| Some(run.writes.per_second))
                .filter(|_| shows(row, quorum) && (sustained || quorum == row.case.quorum)),
            p50_us,
            p99_us: median(&of_runs_us(row, quorum, Percentile::P99))
                .filter(|us| us.is_finite())
                .map(rounded),
            merged_p99_us: known(quorum, Percentile::P99),
            max_us: known(quorum, Percentile::Max),
            adds_us: p50_us
                .zip(known(quorum - 1, Percentile::P50))
                .map(|(median, before)| rounded(median - before)),
            sustained: shows(row, quorum).then_some(sustained),
            keeps_goal,
            keeps_goal_without_faults: keeps_goal,
            ..AnswerRow::new(row.case, quorum, row.case.place.clone(), Some(row))
        }
    };
    (1..=row.case.replicas).map(answer).collect()
}

/// Whether the runs show what this quorum would do. A run that lost its leader shows no quorum. A run that fell behind
/// at the cluster's own quorum sent its writes too late to show a smaller quorum.
pub(crate) fn shows(row: &Row<'_>, quorum: u8) -> bool {
    row.runs.iter().all(|run| run.kept_its_leader() && (quorum >= row.case.quorum || run.keeps_up()))
}

/// The time to this number of copies. A tail is that of the writes of all runs. None if there were too few.
pub(crate) fn known_us(row: &Row<'_>, copies: u8, percentile: Percentile) -> Option<f64> {
    if !percentile.is_tail() {
        return median(&of_runs_us(row, copies, percentile));
    }
    let merged = Distribution::of_all(row.runs.iter().filter_map(|run| times(run, copies))).ok()?;
    let due = row.runs.iter().map(|run| run.due(&run.writes)).sum();
    (shows(row, copies) && due >= percentile.values_needed())
        .then(|| merged.of_due(percentile, merged.count, due))
}

/// The time to this number of copies, in each run that has enough writes for the percentile.
pub(crate) fn of_runs_us(row: &Row<'_>, copies: u8, percentile: Percentile) -> Vec<f64> {
    row.values(|run| {
        (shows(row, copies) && run.due(&run.writes) >= percentile.values_needed())
            .then(|| latency_us(run, copies, percentile))
    })
}

/// How many of the due writes did not get this number of copies within their deadline.
pub(crate) fn missed(run: &Run, copies: u8) -> u64 {
    run.due(&run.writes).saturating_sub(times(run, copies).map_or(0, |times| times.count))
}

/// A percentile of the time until writes had this many copies. A write that never had them is infinitely slow.
fn latency_us(run: &Run, copies: u8, percentile: Percentile) -> f64 {
    times(run, copies)
        .map_or(f64::INFINITY, |times| times.of_due(percentile, times.count, run.due(&run.writes)))
}

fn times(run: &Run, copies: u8) -> Option<&Distribution> {
    run.receipts
        .iter()
        .flatten()
        .find(|receipts| receipts.copies == copies)
        .map(|receipts| &receipts.latency_us)
}
