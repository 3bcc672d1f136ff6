//! Formats comparisons for a terminal, as Markdown, or as JSON.

use std::fmt::Write as _;

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, TableStyle, presets};
use serde::Serialize;

use super::{CaseComparison, Comparison, EqualCase, EqualRuns, FigureComparison, Remark, Verdict};
use crate::options::CompareFormat;
use crate::terminal::{self, OptionalColumn, fitting, glossary, kept, wrapped};
use crate::units::{counted, show_count};

/// Shown in place of a number that could not be computed.
const NONE: &str = "–";

/// Position and name of a column that is left out if the terminal is too narrow, or if the table shows only
/// the values that differ.
const NOISE: [OptionalColumn; 1] = [(4, "noise")];

const EXPLANATION: [(&str, &str); 3] = [
    ("noise", "how much equal runs of A differ: highest minus lowest value, as a fraction of the median"),
    ("may be chance", "equal runs differ as much; more repeats may still show a change"),
    ("lag, seen", "of the follower that was slowest in each run; CPU time and disk are the leader's"),
];

const DRIFT: &str = "\
If the machine got slower between A and B, that looks like a change, too. To see how much its speed drifts, run \
bench-harness compare A with a report of many repeats.";

const EQUAL_EXPLANATION: [(&str, &str); 3] = [
    ("spread", "highest minus lowest value, as a fraction of the median"),
    ("random", "how often two random groups of equal runs differ, which is only chance"),
    (
        "by time",
        "how often two groups differ that were measured one after the other. If they differ more often than \
         random groups, the machine's speed drifts, and two reports differ by as much",
    ),
];

/// If groups of earlier and later runs of the same case differ in more than this fraction of the comparisons,
/// the output says that the machine's speed drifts.
const DRIFT_SHARE: f64 = 0.05;

/// Formatting that differs between a terminal and a Markdown page.
struct Style {
    preset: TableStyle,
    heading: &'static str,
    item: &'static str,
    /// Spaces on the left and on the right of each cell.
    padding: (u16, u16),
    /// Written before and after a text to keep its line breaks, such as a code fence in Markdown.
    verbatim: &'static str,
    /// Highest number of characters in a line.
    width: usize,
}

const PAGE: Style = Style {
    preset: presets::ASCII_MARKDOWN,
    heading: "### ",
    item: "- ",
    padding: (1, 1),
    verbatim: "```\n",
    width: usize::MAX,
};

impl Style {
    /// The style of a terminal with lines of `width` characters.
    fn of_terminal(width: usize) -> Self {
        Self { preset: presets::NOTHING, heading: "", item: "", padding: (0, 2), verbatim: "", width }
    }
}

/// Formats a comparison. If `all` is true, the text also has the measured values that do not differ. Lines of
/// a table have at most `width` characters.
pub(super) fn render(comparison: &Comparison, format: CompareFormat, all: bool, width: usize) -> String {
    match format {
        CompareFormat::Table => draw(comparison, all, &Style::of_terminal(width)),
        CompareFormat::Markdown => draw(comparison, all, &PAGE),
        CompareFormat::Json => json(comparison),
    }
}

/// Formats the comparison of repeated runs. Lines of a table have at most `width` characters.
pub(super) fn render_equal_runs(equal: &EqualRuns, format: CompareFormat, width: usize) -> String {
    match format {
        CompareFormat::Table => draw_equal_runs(equal, &Style::of_terminal(width)),
        CompareFormat::Markdown => draw_equal_runs(equal, &PAGE),
        CompareFormat::Json => json(equal),
    }
}

fn json(of: &impl Serialize) -> String {
    let mut json = serde_json::to_string_pretty(of).expect("a comparison has text keys and finite numbers");
    json.push('\n');
    json
}

fn draw(comparison: &Comparison, all: bool, style: &Style) -> String {
    let mut text = wrapped(&result(comparison), style.width, 0);
    text.push('\n');
    write_item(&mut text, &format!("A: {}", comparison.before), style);
    write_item(&mut text, &format!("B: {}", comparison.after), style);
    write_remarks(&mut text, &comparison.remarks, style);
    for (name, alone) in [("A", &comparison.only_before), ("B", &comparison.only_after)] {
        alone.iter().for_each(|case| write_item(&mut text, &format!("in {name} alone: {case}"), style));
    }
    // If there were too few runs for any verdict, all measured values are shown.
    let is_judged = comparison.figures_judged > 0;
    for case in &comparison.cases {
        draw_case(&mut text, case, comparison.tolerance, all || !is_judged, style);
    }
    if all {
        write_explanation(&mut text, EXPLANATION, DRIFT, style);
    }
    if is_judged {
        let hint = if all { "\n" } else { "\n--all also shows the other figures.\n" };
        text.push_str(hint);
        write_method(&mut text, comparison.alpha, style);
    }
    text
}

/// The result of the comparison in one sentence.
fn result(comparison: &Comparison) -> String {
    if comparison.figures_judged == 0 {
        return "no verdict: too few runs to tell a change from chance".to_owned();
    }
    let figures =
        || comparison.cases.iter().flat_map(|case| case.figures.iter().map(move |figure| (case, figure)));
    let differing: Vec<_> = figures().filter(|(_, figure)| figure.differs()).collect();
    let worse = differing.iter().filter(|(_, figure)| figure.verdict == Verdict::Worse).count();
    let judged = counted(comparison.figures_judged as u64, "figure");
    let unjudged = figures().count() - comparison.figures_judged;
    let result = match differing[..] {
        [] => format!("no difference could be shown in {judged}"),
        [(case, figure)] => format!("1 of {judged} differs: {}", change_in_words(case, figure)),
        _ => {
            let better = differing.len() - worse;
            let how = match (worse, better) {
                (_, 0) => "all got worse".to_owned(),
                (0, _) => "all got better".to_owned(),
                _ => format!("{worse} got worse, {better} better"),
            };
            format!("{} of {judged} differ: {how}", differing.len())
        }
    };
    if unjudged > 0 { format!("{result}; {unjudged} more have too few runs") } else { result }
}

/// Draws the measured values of a case: all of them if `all` is true, otherwise only those that differ. Draws
/// nothing if there is neither such a value nor a warning.
fn draw_case(text: &mut String, case: &CaseComparison, tolerance: f64, all: bool, style: &Style) {
    let figures = case.figures.iter().filter(|figure| all || figure.differs());
    let rows: Vec<_> = figures.map(|figure| row(figure, tolerance)).collect();
    let remarks = case.remarks.iter().filter(|remark| remark.warning || !rows.is_empty());
    let remarks: Vec<_> = remarks.cloned().collect();
    if rows.is_empty() && remarks.is_empty() {
        return;
    }
    write_heading(text, &case.case, style);
    if all {
        let [before, after] = case.runs.map(|runs| counted(runs as u64, "run"));
        write_item(text, &format!("{before} of A, {after} of B"), style);
    }
    write_remarks(text, &remarks, style);
    if rows.is_empty() {
        return;
    }
    let draw = |left_out: &[OptionalColumn]| {
        table(["", "A", "B", "change", "noise", "result"], &rows, left_out, style)
    };
    let table = if all { fitting(&NOISE, style.width, draw).0 } else { draw(&NOISE).trim_fmt() };
    if !text.ends_with("\n\n") {
        text.push('\n');
    }
    write_line(text, &table);
}

fn row(figure: &FigureComparison, tolerance: f64) -> [String; 6] {
    let [before, after] = figure.median.map(|median| figure.of.show(median));
    let result = match figure.verdict {
        Verdict::Better => "better",
        Verdict::Worse if figure.is_worse_than(tolerance) => "WORSE",
        Verdict::Worse => "tolerated",
        Verdict::NoDifferenceShown => "may be chance",
        Verdict::NoVerdict => "too few runs",
    };
    [
        figure.of.name.to_owned(),
        before,
        after,
        figure.change_of_medians().map_or(NONE.to_owned(), change),
        figure.spread_before.map_or(NONE.to_owned(), percent),
        result.to_owned(),
    ]
}

/// Says how a figure changed: `writes/s at n = 2 fell by 20 %`.
pub(super) fn change_in_words(case: &CaseComparison, figure: &FigureComparison) -> String {
    let [before, after] = figure.median.map(|median| figure.of.show(median));
    let how = match figure.change_of_medians() {
        None => format!("went from {before} to {after}"),
        Some(part) if part < 0.0 => format!("fell by {}", percent(-part)),
        Some(part) => format!("rose by {}", percent(part)),
    };
    format!("{} at {} {how}", figure.of.name, case.name)
}

fn draw_equal_runs(equal: &EqualRuns, style: &Style) -> String {
    let mut text = wrapped(&equal_result(equal), style.width, 0);
    text.push('\n');
    let EqualRuns { report, group_runs, .. } = equal;
    write_item(&mut text, &format!("{report}: groups of {group_runs} equal runs"), style);
    equal.left_out.iter().for_each(|case| write_item(&mut text, &format!("too few runs: {case}"), style));
    for case in &equal.cases {
        write_heading(&mut text, &case.case, style);
        write_item(&mut text, &counted(case.runs as u64, "run"), style);
        draw_equal_case(&mut text, case, equal.splits, style);
    }
    write_explanation(&mut text, EQUAL_EXPLANATION, "", style);
    text.push('\n');
    write_method(&mut text, equal.alpha, style);
    text
}

/// Says how often groups of runs of the same case seemed to differ, and whether the machine's speed drifts.
fn equal_result(equal: &EqualRuns) -> String {
    let sum = |of: fn(&EqualCase) -> usize| equal.cases.iter().map(of).sum::<usize>();
    let called = sum(|case| case.figures.iter().map(|figure| figure.called).sum());
    let compared = sum(|case| case.figures.len()) * equal.splits;
    let called_by_time = sum(|case| case.figures.iter().map(|figure| figure.called_by_time).sum());
    let compared_by_time = sum(|case| case.figures.len() * case.pairs_by_time);
    let result = format!("{called} of {} figures of equal runs differ", show_count(compared as u64));
    if called_by_time as f64 <= compared_by_time as f64 * DRIFT_SHARE {
        return result;
    }
    format!(
        "{result}, but {called_by_time} of {} between groups that were measured one after the other: the \
         machine's speed drifts",
        show_count(compared_by_time as u64)
    )
}

fn draw_equal_case(text: &mut String, case: &EqualCase, splits: usize, style: &Style) {
    let (random, by_time) = (format!("random\nof {splits}"), format!("by time\nof {}", case.pairs_by_time));
    let header = ["", "median", "spread", &random, &by_time];
    let rows = case.figures.iter().map(|figure| {
        [
            figure.of.name.to_owned(),
            figure.of.show(figure.median),
            figure.spread.map_or(NONE.to_owned(), percent),
            figure.called.to_string(),
            figure.called_by_time.to_string(),
        ]
    });
    write_line(text, &format!("\n{}", table(header, &rows.collect::<Vec<_>>(), &[], style).trim_fmt()));
}

/// Builds a table with names aligned left and numbers aligned right.
fn table<const N: usize>(
    header: [&str; N],
    rows: &[[String; N]],
    left_out: &[OptionalColumn],
    style: &Style,
) -> Table {
    let mut table = Table::new();
    table.load_style(style.preset).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(kept(header, left_out));
    for row in rows {
        table.add_row(kept(row, left_out).map(Cell::new));
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding(style.padding);
        column.set_cell_alignment(if index == 0 { CellAlignment::Left } else { CellAlignment::Right });
    }
    table
}

fn write_line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push('\n');
}

fn write_heading(text: &mut String, case: &str, style: &Style) {
    text.push('\n');
    text.push_str(&wrapped(&format!("{}{case}", style.heading), style.width, 2));
    text.push('\n');
}

fn write_item(text: &mut String, item: &str, style: &Style) {
    text.push_str(&wrapped(&format!("{}{item}", style.item), style.width, 2));
}

fn write_remarks(text: &mut String, remarks: &[Remark], style: &Style) {
    remarks.iter().for_each(|remark| write_item(text, &remark.to_string(), style));
}

/// Writes the meaning of each column, and then the text `after`.
fn write_explanation<const N: usize>(
    text: &mut String,
    words: [(&str, &str); N],
    after: &str,
    style: &Style,
) {
    let width = style.width.min(terminal::WIDTH_MAX);
    let after = if after.is_empty() { String::new() } else { format!("\n{}", wrapped(after, width, 0)) };
    // Writing to a String cannot fail.
    let _ = write!(text, "\n{}{}{after}{}", style.verbatim, glossary(words, width), style.verbatim);
}

/// Writes the line that names the statistical tests.
fn write_method(text: &mut String, alpha: f64, style: &Style) {
    let alpha = (alpha * 1e6).round() / 1e4;
    let method = format!("Method: Mann-Whitney U test and t test with Holm's correction, at {alpha} %.");
    text.push_str(&wrapped(&method, style.width, 0));
}

/// Formats a change: `+3.2 %`.
fn change(part: f64) -> String {
    let sign = if part < 0.0 { "-" } else { "+" };
    format!("{sign}{}", percent(part.abs()))
}

/// Formats a fraction as a percentage with two or three digits: `0.32 %`, `3.2 %`, `32 %`, `320 %`.
fn percent(part: f64) -> String {
    match part * 100.0 {
        percent if percent < 0.995 => format!("{percent:.2} %"),
        percent if percent < 9.95 => format!("{percent:.1} %"),
        percent => format!("{} %", show_count(percent.round() as u64)),
    }
}
