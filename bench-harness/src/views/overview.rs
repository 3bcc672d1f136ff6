//! The table with a line for each case.

use super::document::{Block, Document};
use super::spread::Detail;
use super::summary::{signed, title};
use super::{faults, reads};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::missing::{self, Missing};
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::model::figures::{self, Figure, Series};
use crate::model::report::Percentile::{Max, P50, P99, P99_9};
use crate::model::report::Report;
use crate::model::statistics::{PAIRS_MIN, Spread, median};
use crate::model::units::NOT_MEASURED;

/// Stands for a percentile that has too few values beyond it.
pub(super) const TOO_FEW: &str = "too few";

/// The title of a column, and one of its cells. None if the figure does not apply.
pub(super) type Column = (String, Option<String>);

pub(super) fn table(document: &mut Document, report: &Report) {
    let groups = answer::groups(report);
    let lines: Vec<_> = groups.iter().flat_map(|group| &group.lines).collect();
    let is_single = lines.len() == 1 && report.plan.slo.is_none();
    let has_faults = lines.iter().any(|line| !line.row.case.faults.is_empty());
    if has_faults {
        several_cases(document, &groups, |_, line| faults::columns(&line.row, !is_single));
        if lines.iter().any(|line| line.row.ends_stopped()) {
            document.add(Block::Legend("Over: writes had not resumed when the load ended.".to_owned()));
        }
    }
    let question = Question::of(report);
    if is_single {
        one_case(document, &lines[0].row, question);
    } else if question == Question::Reads {
        return reads::table(document, &groups);
    } else if !has_faults {
        several_cases(document, &groups, |group, line| columns(report, question, group, line));
        let uncertain = lines.iter().find(|line| line.added_us().is_some() && !line.row.differs_clearly);
        if question != Question::Versus
            && let Some(line) = uncertain
        {
            let legend = match line.row.runs.len() {
                ..PAIRS_MIN => "? Too few runs to tell this difference from chance. Use --repeats 5.",
                PAIRS_MIN..5 => "? The ranges overlap, so this difference may be chance. Use --repeats 5.",
                _ => "? The ranges overlap, so this difference may be chance.",
            };
            document.add(Block::Legend(legend.to_owned()));
        }
    }
    // Whatever the question, the reads of followers are not to be judged without their staleness.
    if question != Question::Reads && lines.iter().any(|line| line.row.case.load.reads_at_followers()) {
        reads::table(document, &groups);
    }
}

/// A single case has room for its percentiles.
fn one_case(document: &mut Document, row: &Row<'_>, question: Question) {
    let mut series = [
        ("write latency", Series::Writes),
        ("replication lag", Series::Lag),
        ("read latency", Series::Reads),
    ];
    if question == Question::Reads {
        series.rotate_right(1);
    }
    let lines = series.into_iter().filter_map(|(name, series)| {
        let tail = if series == Series::Lag { cell } else { faults::tail };
        let [p99, p99_9] = [P99, P99_9].map(|at| tail(row, &Figure::time(series, at)));
        let max = cell(row, &Figure::time(series, Max));
        Some([name.to_owned(), median_cell(row, series)?, p99?, p99_9?, max?])
    });
    document.table("", ["", &range_title("median", row), "p99", "p99.9", "max"], lines);
}

pub(super) fn several_cases(
    document: &mut Document,
    groups: &[Group<'_>],
    columns: impl Fn(&Group<'_>, &Line<'_>) -> Vec<Column>,
) {
    let Some(first) = groups.first().map(|group| columns(group, &group.lines[0])) else { return };
    let header: Vec<_> = [""].into_iter().chain(first.iter().map(|(title, _)| title.as_str())).collect();
    let section = |group: &Group<'_>| {
        let cells = |line: &Line<'_>| {
            let cells =
                columns(group, line).into_iter().map(|(_, cell)| cell.unwrap_or(NOT_MEASURED.to_owned()));
            [line.name.clone()].into_iter().chain(cells).collect()
        };
        (title(group), group.lines.iter().map(cells).collect())
    };
    document.sections("", &header, groups.iter().map(section).collect());
}

/// The columns of a case without faults, the most important first.
fn columns(report: &Report, question: Question, group: &Group<'_>, line: &Line<'_>) -> Vec<Column> {
    let row = &line.row;
    let titled = |title: &str, figure: Figure| (title.to_owned(), cell(row, &figure));
    let mut columns = vec![
        (range_title("median write", row), median_cell(row, Series::Writes)),
        ("adds".to_owned(), adds(report, group, line).filter(|_| question != Question::Versus)),
        titled("p99", figures::WRITE_P99),
        titled("max", figures::WRITE_MAX),
        titled("median lag", figures::LAG_P50),
    ];
    let usual = [
        figures::WRITE_P50,
        figures::WRITE_P99,
        figures::WRITE_MAX,
        figures::LAG_P50,
        figures::READ_P50,
        figures::READ_P99,
    ];
    columns.extend(of_goal(report, &usual).into_iter().map(|judged| titled(&judged.name(), judged)));
    // An open loop that is sustained only repeats the rate that was asked for.
    let has_own_rate = row.is_closed() || row.often(|run| !run.keeps_up());
    let shown = |rate| figures::WRITES_PER_S.shown(rate);
    let highest = median(&line.highest_rates).map(shown);
    let shows_writes = has_own_rate && row.case.load.reads < 1.0;
    let writes = if shows_writes { row.figure(&figures::WRITES_PER_S).map(shown) } else { None };
    // The rate of an overloaded case is itself the maximum.
    let highest = if writes == highest && !row.is_closed() { None } else { highest };
    columns.extend([
        ("writes/s".to_owned(), writes.map(|rate| rate.to_string())),
        titled("median read", figures::READ_P50),
        ("reads/s".to_owned(), has_own_rate.then(|| row.shown(&figures::READS_PER_S))),
        titled("read p99", figures::READ_P99),
        ("max writes/s".to_owned(), highest.map(|rate| rate.to_string())),
    ]);
    columns
}

/// What a line adds to its baseline. The baseline is named unless it is the line above.
fn adds(report: &Report, group: &Group<'_>, line: &Line<'_>) -> Option<String> {
    let is_above =
        |position: &usize| group.lines.get(position + 1).is_some_and(|next| std::ptr::eq(next, line));
    let baseline = group.baseline(line, &report.plan).filter(|position| !is_above(position));
    let baseline = baseline.map(|position| format!(" to row {}", position + 1)).unwrap_or_default();
    Some(format!("{}{}{baseline}", signed(line.added_us()?), if line.row.differs_clearly { "" } else { "?" }))
}

/// A percentile, or the reason why it is missing. None if the case has no such times.
pub(super) fn cell(row: &Row<'_>, figure: &Figure) -> Option<String> {
    if let Some(value) = row.figure(figure) {
        return Some(figure.show(value));
    }
    let reason = match missing::why(row, figure)? {
        Missing::NoFollower => "no follower",
        Missing::NotMeasured => "not measured",
        Missing::NoLeader => "no leader",
        Missing::NoAnswer => "no answer",
        Missing::TooFew => TOO_FEW,
    };
    Some(reason.to_owned())
}

pub(super) fn median_cell(row: &Row<'_>, series: Series) -> Option<String> {
    let median = Figure::time(series, P50);
    row.figure(&median).map(|_| with_range(row, &median, Detail::Brief)).or_else(|| cell(row, &median))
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
    let spread = row.figure(figure).map(|value| Spread::around(value, &row.values(|run| figure.known(run))));
    detail.main_cell(spread, |value| figure.shown(value))
}

/// The title of the column that has a range.
pub(super) fn range_title(title: &str, row: &Row<'_>) -> String {
    if row.runs.len() == 1 { title.to_owned() } else { format!("{title} (range)") }
}
