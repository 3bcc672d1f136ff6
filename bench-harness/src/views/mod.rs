//! Writes results for people and for programs.
//!
//! A view takes values from the [analysis](crate::analysis), and decides only what to show, and in which words.
//! What people read is first put into a [`Document`]. A small writer for each format then turns that into text
//! for a [`terminal`], into [`markdown`], or into an HTML page.

mod advice;
mod builds;
mod case;
mod caveats;
mod charts;
pub mod comparison;
mod conditions;
pub mod csv;
mod details;
mod document;
mod faults;
mod headline;
mod html;
pub mod markdown;
mod models;
mod overview;
mod page;
pub(crate) mod prediction;
mod reads;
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
pub use page::{headline_chart_svg, page};
pub use troubles::troubles;

use crate::analysis::answer::{self, AnswerRow};
use crate::analysis::builds::{Change, changes};
use crate::analysis::costs::Cost;
use crate::analysis::question::Question;
use crate::analysis::rows::rows;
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
