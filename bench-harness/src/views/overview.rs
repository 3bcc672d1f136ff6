//! The table with a line for each case.

use super::document::Document;
use super::spread::Detail;
use super::summary::{signed, title};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::model::figures::{self, Figure, Series};
use crate::model::report::Percentile::{Max, P50, P99, P99_9};
use crate::model::report::Report;
use crate::model::statistics::Spread;
use crate::model::units::NOT_MEASURED;

pub(super) fn table(document: &mut Document, report: &Report) {
    let groups = answer::groups(report);
    match &groups[..] {
        [group] if group.lines.len() == 1 && report.plan.slo.is_none() => {
            one_case(document, &group.lines[0].row)
        }
        _ => several_cases(document, report, &groups),
    }
}

/// A single case has room for its percentiles.
fn one_case(document: &mut Document, row: &Row<'_>) {
    let series = [
        ("write latency", Series::Writes),
        ("replication lag", Series::Lag),
        ("read latency", Series::Reads),
    ];
    let lines = series.into_iter().filter_map(|(name, series)| {
        let median = with_range(row, &Figure::time(series, P50), Detail::Brief);
        let [p99, p99_9, max] = [P99, P99_9, Max].map(|at| row.shown(&Figure::time(series, at)));
        (max != NOT_MEASURED).then(|| [name.to_owned(), median, p99, p99_9, max])
    });
    document.table("", ["", &range_title("median", row), "p99", "p99.9", "max"], lines);
}

fn several_cases(document: &mut Document, report: &Report, groups: &[Group<'_>]) {
    let question = Question::of(report);
    let cells = |line| {
        let cells = columns(report, question, line).into_iter();
        cells.map(|(_, cell)| cell.unwrap_or(NOT_MEASURED.to_owned())).collect()
    };
    let first = columns(report, question, &groups[0].lines[0]);
    let header: Vec<_> = first.iter().map(|(title, _)| title.as_str()).collect();
    let sections = groups.iter().map(|group| (title(group), group.lines.iter().map(cells).collect()));
    document.sections("", &header, sections.collect());
}

/// The title and the cell of each column, the most important first.
fn columns(report: &Report, question: Question, line: &Line<'_>) -> Vec<(String, Option<String>)> {
    let Line { row, name, highest_rates } = line;
    let case = row.case;
    let figure = |figure: Figure, is_shown: bool| (figure.name(), is_shown.then(|| row.shown(&figure)));
    let adds =
        line.added_us().map(|us| if line.is_within_noise() { "within noise".to_owned() } else { signed(us) });
    let mut columns = vec![
        (String::new(), Some(name.clone())),
        (range_title("median write", row), Some(with_range(row, &figures::WRITE_P50, Detail::Brief))),
        ("adds".to_owned(), adds.filter(|_| question != Question::Versus)),
        figure(figures::WRITE_P99, true),
        ("median lag".to_owned(), Some(row.shown(&figures::LAG_P50))),
    ];
    let usual =
        [figures::WRITE_P50, figures::WRITE_P99, figures::LAG_P50, figures::READ_P50, figures::READ_P99];
    columns.extend(of_goal(report, &usual).into_iter().map(|judged| figure(judged, true)));
    // An open loop that is sustained only repeats the rate that was asked for.
    let has_own_rate = row.is_closed() || row.often(|run| !run.keeps_up());
    let highest = Detail::Brief.cell(Spread::of(highest_rates), |rate| figures::WRITES_PER_S.show(rate));
    let shows_writes = has_own_rate && case.load.reads < 1.0 && !case.has_slowness();
    // The rate of an overloaded case is itself the maximum.
    let is_repeated = shows_writes && highest == row.shown(&figures::WRITES_PER_S) && !row.is_closed();
    let losses = |losses: u8| (question == Question::Quorums).then(|| losses.to_string());
    columns.extend([
        ("median read".to_owned(), Some(row.shown(&figures::READ_P50))),
        figure(figures::WRITES_PER_S, shows_writes),
        figure(figures::READS_PER_S, has_own_rate),
        figure(figures::READ_P99, true),
        ("max writes/s".to_owned(), (!is_repeated).then_some(highest)),
        ("nodes may fail".to_owned(), losses(case.node_losses(case.quorum))),
        ("disks may be lost".to_owned(), losses(case.quorum.saturating_sub(1))),
    ]);
    columns
}

/// The percentiles that the goal judges, apart from those that are `shown` anyway.
pub(super) fn of_goal(report: &Report, shown: &[Figure]) -> Vec<Figure> {
    let limits = report.plan.slo.iter().flat_map(|goal| goal.clone().for_load(&report.runs[0].case.load).0);
    limits
        .map(|limit| limit.figure)
        .filter(|figure| figure.percentile().is_some() && !shown.contains(figure))
        .collect()
}

pub(super) fn with_range(row: &Row<'_>, figure: &Figure, detail: Detail) -> String {
    let spread = Spread::of(&row.values(|run| figure.known(run)));
    let spread = spread.zip(row.figure(figure)).map(|(spread, median)| Spread { median, ..spread });
    detail.main_cell(spread, |value| figure.show(value))
}

/// The title of the column that has a range.
pub(super) fn range_title(title: &str, row: &Row<'_>) -> String {
    match row.runs.len() {
        1 => title.to_owned(),
        runs => format!("{title}, with range of {runs} runs"),
    }
}
