//! The HTML page of a report, and its picture for other pages.

#[cfg(test)]
mod tests;

use super::document::{Block, Document};
use super::{case, charts, conditions, details, headline, html, remarks, summary};
use crate::analysis::answer;
use crate::analysis::rows::rows;
use crate::model::report::Report;

/// Everything, as one HTML page. The answer, its charts and the terminal's table are open, and the rest is folded.
pub fn page(report: &Report) -> String {
    let (mut document, rows) = (Document::default(), rows(report));
    let answer = headline::sentence(report);
    let (title, reasons) = answer.split_at(answer.find(". ").map_or(answer.len(), |stop| stop + 1));
    document.add(Block::Lead(reasons.trim_start().to_owned()));
    document
        .note([caption(report)].into_iter().chain(remarks::doubts(report)).collect::<Vec<_>>().join(". "));
    document.add(Block::Warnings(remarks::alarms(report)));
    let opening = charts::opening(report);
    let mut topics = charts::by_topic(report);
    for (_, figures) in &mut topics {
        figures.retain(|figure| !opening.contains(figure));
    }
    document.add(Block::Charts(opening));
    summary::table(&mut document, report);
    summary::notes(report).into_iter().for_each(|note| document.note(note));

    document.fold("All figures", |part| details::write(part, report, &rows));
    for (topic, figures) in topics {
        document.fold(topic, |part| part.add(Block::Charts(figures)));
    }
    document.fold("Single cases", |part| case::write_all(part, &rows));
    document.fold("Machine and plan", |part| conditions::write(part, report));
    document.fold("Glossary", details::glossary);
    document.fold("plan.json", |part| part.add(Block::Verbatim(report.plan.json())));
    html::render(title, &document)
}

/// All cases in one chart, as an SVG file.
pub fn picture(report: &Report) -> String {
    html::svg_file(&charts::picture(report, &caption(report)))
}

fn caption(report: &Report) -> String {
    summary::caption(report, &answer::groups(report))
}
