//! The first screen of the HTML page: warnings, the summary table with its sentence, and one chart. It has to
//! fit on a laptop and on a phone, so everything else comes below.

use super::super::answer::{self, AnswerRow};
use super::super::rows::Row;
use super::super::{Report, headline, plots, remarks};
use super::{Escaped, Page, context, unbroken};
use crate::units::counted;

/// Number of warnings that are shown at once. The others are collapsed.
const WARNINGS_SHOWN: usize = 2;

/// Number of quorums that fit side by side on a phone.
const PHONE_QUORUMS: usize = 3;

const CAPTION: &str = "n of m replicas, the leader included, hold a write durably before it is acknowledged";

pub(super) fn write(page: &mut Page, report: &Report, rows: &[Row<'_>]) {
    page.html("<header>\n<h1>What a quorum costs</h1>\n");
    warnings(page, report);
    let sentence = |page: &mut Page, text: &str| {
        page.html(format_args!("<p class=\"answer\">{}</p>\n", Escaped(unbroken(text))));
    };
    answer::found(report).iter().for_each(|found| sentence(page, found));
    let answer = answer::rows(report);
    if !answer.is_empty() {
        table(page, &answer);
        phone_tables(page, &answer);
    }
    sentence(page, &answer::sentence(report));
    for acknowledgement in answer::acknowledgements(report) {
        page.text("p", unbroken(&acknowledgement));
    }
    if let Some(figure) = plots::latency(&answer, rows) {
        page.figure("first", &figure);
    }
    for note in answer::notes(report) {
        page.text("p", unbroken(&note));
    }
    page.text("p", context::in_one_line(report));
    page.html("</header>\n");
}

/// Adds a box with what a reader must know before any result.
fn warnings(page: &mut Page, report: &Report) {
    let mut warnings = headline::warnings(report);
    warnings.extend(remarks::of_report(report));
    if warnings.is_empty() {
        return;
    }
    let others = warnings.split_off(warnings.len().min(WARNINGS_SHOWN));
    page.html("<div class=\"warnings\">\n");
    page.list("", warnings);
    if !others.is_empty() {
        let more = counted(others.len() as u64, "more remark");
        page.html(format_args!("<details>\n<summary>{more}</summary>\n"));
        page.list("", others);
        page.html("</details>\n");
    }
    page.html("</div>\n");
}

fn table(page: &mut Page, answer: &[AnswerRow]) {
    let columns = answer::shown(answer);
    let header: Vec<_> = columns.iter().map(|column| column.title).collect();
    let cells =
        |row: &AnswerRow| -> Vec<String> { columns.iter().map(|column| (column.cell)(row)).collect() };
    let sections = answer.chunk_by(|one, next| one.section == next.section);
    let sections = sections.map(|rows| (&*rows[0].section, rows.iter().map(cells).collect::<Vec<_>>()));
    page.html("<div class=\"no-phone\">\n");
    page.sections(CAPTION, &header, &sections.collect::<Vec<_>>());
    page.html("</div>\n");
}

/// Adds the summary table again, transposed: with a column for each quorum. A phone shows only this form. In
/// the normal form, the columns about failures would lie beyond the edge of its screen.
fn phone_tables(page: &mut Page, answer: &[AnswerRow]) {
    let columns = answer::shown(answer);
    let sections = answer.chunk_by(|one, next| one.section == next.section);
    page.html("<div class=\"phone\">\n");
    for (number, rows) in sections.flat_map(|rows| rows.chunks(PHONE_QUORUMS)).enumerate() {
        let mut lines = columns.iter().map(|column| -> Vec<String> {
            std::iter::once(column.title.to_owned()).chain(rows.iter().map(column.cell)).collect()
        });
        let header = lines.next().unwrap_or_default();
        let header: Vec<_> = header.iter().map(String::as_str).collect();
        page.sections(
            if number == 0 { CAPTION } else { "" },
            &header,
            &[(&rows[0].section, lines.collect())],
        );
    }
    page.html("</div>\n");
}
