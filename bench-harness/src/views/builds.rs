//! The summary of `compare --against`: a verdict, and a line for each figure that it covers.

use super::document::{Document, Paragraph};
use super::headline;
use super::spread::{self, Detail};
use crate::analysis::answer::{self, Group};
use crate::analysis::builds::{Change, changes};
use crate::analysis::compare::Verdict;
use crate::analysis::pairs::by_repeat;
use crate::model::report::Report;
use crate::model::statistics::PAIRS_MIN;
use crate::model::units::{NOT_MEASURED, counted, listed, three_digits};

pub(super) fn table(document: &mut Document, report: &Report, detail: Detail) {
    let (groups, changes) = (answer::groups(report), changes(report));
    let cells = |change: &Change| {
        let verdict = match change.verdict {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::NoDifferenceShown | Verdict::NoVerdict => NOT_MEASURED,
        };
        let runs_of =
            |case: Option<usize>| Vec::from_iter(case.into_iter().flat_map(|case| report.repeats_of(case)));
        let [ours, other] = [Some(change.case_number), report.plan.baseline(change.case_number)].map(runs_of);
        let [ours, other] = change.pairs.shown(&by_repeat(&ours, &other));
        vec![
            change.figure.name(),
            detail.cell(Some(other), |value| change.figure.shown(value)),
            detail.cell(Some(ours), |value| change.figure.shown(value)),
            three_digits(change.amount()),
            change.ratio.map_or(NOT_MEASURED.to_owned(), |ratio| spread::range([ratio.low, ratio.high])),
            verdict.to_owned(),
        ]
    };
    let sections =
        groups.iter().map(|group| (group.title.clone(), of_group(&changes, group).map(cells).collect()));
    let header = ["", "other build", "this build", "paired ratio", "99 % interval", "verdict"];
    document.sections("", &header, sections.collect());
}

/// Names each figure that has changed.
pub(super) fn sentences(report: &Report, groups: &[Group<'_>]) -> Paragraph {
    let changes = changes(report);
    groups.iter().flat_map(|group| verdict(&changes, group)).collect()
}

fn verdict(changes: &[Change], group: &Group<'_>) -> Vec<String> {
    let named = |is_so: fn(&Change) -> bool| {
        let names: Vec<_> =
            of_group(changes, group).filter(|change| is_so(change)).map(Change::in_words).collect();
        (!names.is_empty()).then(|| listed(&names))
    };
    let load = headline::title_suffix(group);
    let judged = of_group(changes, group).filter(|change| change.verdict != Verdict::NoVerdict).count();
    let worse = named(|change| change.verdict == Verdict::Worse);
    let better = named(|change| change.verdict == Verdict::Better);
    let mut sentences = vec![match (&worse, &better) {
        _ if judged == 0 => {
            format!("There is no verdict{load}: it needs at least {PAIRS_MIN} finished --repeats.")
        }
        (Some(worse), _) => format!("This build is worse{load} in {worse}."),
        (None, Some(better)) => format!("This build is better{load} in {better}."),
        (None, None) => format!("No difference is shown{load} in {}.", counted(judged as u64, "metric")),
    }];
    if let (Some(_), Some(better)) = (worse, better) {
        sentences.push(format!("It is better in {better}."));
    }
    sentences.extend(named(Change::is_suspect).map(|names| format!("Use more --repeats to check {names}.")));
    sentences
}

fn of_group<'c>(changes: &'c [Change], group: &'c Group<'_>) -> impl Iterator<Item = &'c Change> {
    changes.iter().filter(|change| group.lines.iter().any(|line| line.row.case_number == change.case_number))
}
