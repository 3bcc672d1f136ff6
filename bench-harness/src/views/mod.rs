//! Writes results for people and for programs.
//!
//! What people read is first put into a [`Document`]. A small writer for each format then turns that into text
//! for a [`terminal`], into [`markdown`], or into an HTML page.

mod advice;
mod builds;
mod case;
mod charts;
pub mod comparison;
mod conditions;
pub mod csv;
mod details;
mod document;
mod headline;
mod html;
pub mod markdown;
mod models;
mod overview;
pub(crate) mod prediction;
mod receipts;
mod remarks;
mod scale;
mod spread;
mod summary;
pub mod terminal;
#[cfg(test)]
mod tests;
mod timeline;
mod troubles;
pub mod versus;

use serde::Serialize;

pub use document::Document;
pub use troubles::troubles;

use crate::analysis::answer::{self, AnswerRow};
use crate::analysis::builds::{Change, changes};
use crate::analysis::costs::Cost;
use crate::analysis::models::columns;
use crate::analysis::question::Question;
use crate::analysis::rows::rows;
use crate::analysis::scale::lines;
use crate::model::report::Report;
use document::Block;

/// One table and its conclusion. If `verbose`, all details come first, so that the summary can be read without
/// scrolling.
pub fn brief(report: &Report, verbose: bool) -> Document {
    let mut document = Document::default();
    if verbose {
        let rows = rows(report);
        details::write(&mut document, report, &rows);
        details::glossary(&mut document);
        case::write_all(&mut document, &rows);
        conditions::write(&mut document, report);
        document.add(Block::Heading(headline::title(Question::of(report)).to_owned()));
    }
    summary::write(&mut document, report);
    document
}

/// The summary and the figures of all cases, for a pull request or a wiki.
pub fn article(report: &Report) -> Document {
    let mut document = Document::default();
    document.add(Block::Heading(headline::title(Question::of(report)).to_owned()));
    summary::write(&mut document, report);
    details::write(&mut document, report, &rows(report));
    details::glossary(&mut document);
    document
}

/// Everything, as one HTML page. It opens with the advice and its picture.
pub fn page(report: &Report) -> String {
    let (mut document, rows) = (Document::default(), rows(report));
    summary::write(&mut document, report);
    details::write(&mut document, report, &rows);
    if !rows.is_empty() {
        document.add(Block::Heading("Charts".to_owned()));
        document.note(
            "Most charts show one run of each case: of several repeats, the one whose rate is in the middle.",
        );
        document.add(Block::Charts(charts::figures(&rows)));
        details::glossary(&mut document);
    }
    case::write_all(&mut document, &rows);
    conditions::write(&mut document, report);
    let plan = Document(vec![Block::Verbatim(report.plan.json())]);
    document.add(Block::Folded("plan.json".to_owned(), plan));
    html::render(headline::title(Question::of(report)), &document)
}

/// The picture with which a page without faults opens, as an SVG file.
pub fn picture(report: &Report) -> String {
    let groups = answer::groups(report);
    let caption = summary::caption(report, &groups);
    html::svg_file(&match Question::of(report) {
        Question::Models => charts::models::svg(&columns(report)),
        Question::Scale => charts::scale::svg(&lines(report)),
        Question::Receipts => {
            charts::costs::side_by_side(&charts::costs::of_answers(&answer::rows(report)), &caption)
        }
        Question::Quorums | Question::Speed | Question::Search | Question::Versus | Question::Builds => {
            charts::costs::side_by_side(&charts::costs::of_groups(&groups), &caption)
        }
    })
}

/// The report as it is saved. It begins with the field `answer`, which a harness ignores when it reads a
/// report, as it follows from the rest.
pub fn report_json(report: &Report) -> String {
    #[derive(Serialize)]
    struct Answer {
        sentence: String,
        quorums: Vec<AnswerRow>,
        costs: Vec<Cost>,
        question: Question,
        warnings: Vec<String>,
        changes: Vec<Change>,
    }
    #[derive(Serialize)]
    struct Saved<'a> {
        answer: Answer,
        #[serde(flatten)]
        report: &'a Report,
    }
    let costs = rows(report).iter().filter_map(|row| row.cost).collect();
    json(&Saved {
        answer: Answer {
            sentence: headline::with_trouble(report),
            quorums: answer::rows(report),
            costs,
            question: Question::of(report),
            warnings: remarks::warnings(report),
            changes: changes(report),
        },
        report,
    })
}

/// A result as JSON, with a newline at the end.
pub fn json(result: &impl Serialize) -> String {
    serde_json::to_string_pretty(result).expect("results have text keys and finite numbers") + "\n"
}
