//! The HTML page of a report, and its headline chart for other pages.

#[cfg(test)]
mod tests;

use super::caveats::caveats;
use super::document::{Block, Document};
use super::headline::Answer;
use super::{case, charts, conditions, details, faults, headline, html, remarks, summary};
use crate::analysis::question::Question;
use crate::analysis::rows::rows;
use crate::analysis::{answer, fail_if};
use crate::model::report::Report;

/// Everything, as one HTML page. The answer, its charts and the terminal's table are open, and the rest is folded.
pub fn page(report: &Report) -> String {
    let mut document = Document::default();
    let rows = rows(report);
    let (title, rest) = title_and_rest(report);
    document.add(Block::Warnings(remarks::alarms(report)));
    let conditions_note = [vec![caption(report)], caveats(report, usize::MAX)].concat().join(" ");
    let answer = |document: &mut Document| {
        rest.into_iter().for_each(|text| document.add(Block::Lead(text)));
        document.list(fail_if::verdicts(report));
    };
    // The effects of faults are too many figures for sentences, and no chart has them all.
    let opens_with_table = headline::is_about_faults(report);
    if opens_with_table {
        document.note(conditions_note);
        summary::table(&mut document, report);
        answer(&mut document);
    } else {
        answer(&mut document);
        document.note(conditions_note);
    }
    faults::cost_beside_benefit(&mut document, report);
    let opening = charts::opening(report);
    let mut topics = charts::by_topic(report);
    for (_, figures) in &mut topics {
        figures.retain(|figure| !opening.contains(figure));
    }
    document.add(Block::Charts(opening));
    if !opens_with_table {
        summary::table(&mut document, report);
    }
    summary::notes(report).into_iter().for_each(|note| document.note(note));

    document.fold("All cases", |part| details::write(part, report, &rows));
    for (topic, figures) in topics {
        document.fold(topic, |part| part.add(Block::Charts(figures)));
    }
    document.fold("Single cases", |part| case::write_all(part, &rows));
    document.fold("Machine and plan", |part| conditions::write(part, report));
    document.fold("Glossary", details::glossary);
    document.fold("plan.json", |part| part.add(Block::Verbatim(report.plan.json())));
    html::render(&title, &document)
}

/// All cases in one chart, as an SVG file.
pub fn headline_chart_svg(report: &Report) -> String {
    html::svg_file(&charts::headline_chart(report, &caption(report)))
}

/// Divides the answer. The title has the first sentence of each of its main parts.
fn title_and_rest(report: &Report) -> (String, Vec<String>) {
    let question = Question::of(report);
    let mut answer = Answer::of(report);
    // A title with the figures of one of several rows would seem to speak for all.
    let has_several = answer.figures.len() > 1;
    if has_several && headline::is_about_faults(report) {
        answer.figures.clear();
    }
    let Answer { events, conclusion, figures } = &mut answer;
    let main_parts = match question {
        Question::Quorums | Question::Receipts if answer::groups(report).is_empty() => [None, None],
        Question::Quorums | Question::Receipts => [conclusion.first_mut(), figures.first_mut()],
        // Each need has its own best model, and a title would favour one.
        Question::Models => [None, None],
        Question::Reads if answer::groups(report).len() > 1 => [None, None],
        _ if has_several => [None, None],
        _ => [figures.first_mut().or(events.first_mut()).or(conclusion.first_mut()), None],
    };
    let main_parts = main_parts.into_iter().flatten().filter(|sentences| !sentences.is_empty());
    let title: Vec<_> = main_parts.map(|sentences| sentences.remove(0)).collect();
    let title = if title.is_empty() { headline::title(question).to_owned() } else { title.join(" ") };
    (title, answer.texts().collect())
}

fn caption(report: &Report) -> String {
    let mut sentences = summary::caption(report, &answer::groups(report));
    if report.plan.nodes_max() > 0 {
        sentences
            .push(format!("All nodes shared one machine, with {} per sync", report.environment.sync_time()));
    }
    sentences.join(". ") + "."
}
