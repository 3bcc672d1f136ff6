//! The title and the answer of each kind of report.

use super::document::Paragraph;
use super::remarks::times;
use super::{advice, builds, faults, models, reads, scale, spread, troubles, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::models::columns;
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::analysis::scale::lines;
use crate::analysis::stores::{self, Comparison, Ratio};
use crate::model::figures::{
    GOODPUT, LAG_P50, OFFERED, READ_P50, READS_PER_S, RECOVERED, RECOVERY, WRITE_P50, WRITES_PER_S,
};
use crate::model::report::{Report, Run, State};
use crate::model::units::{listed, show_seconds};
use crate::run::slo;

pub(super) fn title(question: Question) -> &'static str {
    match question {
        Question::Quorums => "What a quorum costs",
        Question::Receipts => "What a quorum costs in your cluster",
        Question::Speed => "Latency, throughput and replication lag",
        Question::Reads => "How fast and how stale reads are",
        Question::Search => "The maximum throughput that meets a goal",
        Question::Versus => "Quorate beside other stores",
        Question::Builds => "This build beside another",
        Question::Scale => "How a cluster scales",
        Question::Models => "Replication models",
    }
}

/// The answer to a report's question.
pub(super) struct Answer {
    /// What the faults did, and what the harness did about them.
    pub(super) events: Vec<Paragraph>,
    /// What the table does not say.
    pub(super) conclusion: Vec<Paragraph>,
    /// The main figures in words, for a reader who has no table beside them.
    pub(super) figures: Vec<Paragraph>,
}

impl Answer {
    pub(super) fn of(report: &Report) -> Self {
        let groups = answer::groups(report);
        let slowness =
            groups.iter().flat_map(|group| group.lines.iter().filter_map(|line| slowness(group, line)));
        Self {
            events: slowness.chain(apart(repairs(&groups))).collect(),
            conclusion: conclusion(report, &groups),
            figures: apart(main_figures(report, &groups)),
        }
    }

    /// The text of each paragraph.
    pub(super) fn texts(self) -> impl Iterator<Item = String> {
        [self.events, self.conclusion, self.figures]
            .into_iter()
            .flatten()
            .map(|sentences| sentences.join(" "))
    }
}

/// Makes a paragraph of each sentence.
fn apart(sentences: impl IntoIterator<Item = String>) -> Vec<Paragraph> {
    sentences.into_iter().map(|sentence| vec![sentence]).collect()
}

fn conclusion(report: &Report, groups: &[Group<'_>]) -> Vec<Paragraph> {
    match Question::of(report) {
        _ if groups.is_empty() => apart(["Nothing was measured.".to_owned()]),
        Question::Quorums | Question::Receipts => {
            [advice::choice(report)].into_iter().chain(apart(advice::risks(report))).collect()
        }
        Question::Speed => advice::stall(report)
            .into_iter()
            .chain(answer::lines(groups).filter_map(|line| scale::rebalance(&line.row)))
            .chain(apart(rate(groups)))
            .collect(),
        Question::Reads => reads::conclusion(groups),
        Question::Search => apart(report.goal.iter().map(slo::sentence)),
        Question::Versus => {
            versus::paragraphs(report).unwrap_or_else(|| groups.iter().filter_map(compare_stores).collect())
        }
        Question::Builds => vec![builds::sentences(report, groups)],
        Question::Scale => apart(scale::sentences(&lines(report))),
        // The best model for a need may be one that was not measured.
        Question::Models if report.state != State::Complete => Vec::new(),
        Question::Models => apart(models::conclusion(&columns(report))),
    }
}

/// Whether the main table shows what faults did.
pub(super) fn is_about_faults(report: &Report) -> bool {
    matches!(Question::of(report), Question::Speed | Question::Quorums)
        && report.runs.iter().all(|run| !run.case.faults.is_empty())
}

fn main_figures(report: &Report, groups: &[Group<'_>]) -> Vec<String> {
    let effect = |line: &Line<'_>| {
        format!("With the fault at {}: {}.", line.name, faults::measured_effects(&line.row))
    };
    match Question::of(report) {
        _ if is_about_faults(report) => answer::lines(groups).map(effect).collect(),
        Question::Speed => groups.iter().filter_map(speed).collect(),
        Question::Quorums | Question::Receipts => advice::latency(report).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// The answer as one text.
pub(super) fn sentence(report: &Report) -> String {
    Answer::of(report).texts().collect::<Vec<_>>().join(" ")
}

/// For the JSON file: the worst trouble, and the answer.
pub(super) fn with_trouble(report: &Report) -> String {
    troubles::unexpected(report).into_iter().take(1).chain([sentence(report)]).collect::<Vec<_>>().join(" ")
}

/// The throughput of a single case, whose table has only times.
fn rate(groups: &[Group<'_>]) -> Option<String> {
    let [Line { row, .. }] = Vec::from_iter(answer::lines(groups))[..] else { return None };
    let rates =
        [(WRITES_PER_S, "writes"), (READS_PER_S, "reads")].into_iter().filter_map(|(figure, calls)| {
            Some(format!("{} {calls}", figure.show(row.figure(&figure).filter(|rate| *rate > 0.0)?)))
        });
    let rates = listed(&Vec::from_iter(rates));
    (!rates.is_empty() && !row.case.has_slowness()).then(|| format!("The throughput was {rates} a second."))
}

/// How many calls succeeded during a slowness, and how the cluster recovered.
fn slowness(group: &Group<'_>, Line { row, name, .. }: &Line<'_>) -> Option<Paragraph> {
    if !row.case.has_slowness() {
        return None;
    }
    let goodput = GOODPUT.show(row.figure(&GOODPUT)?);
    let name = if group.lines.len() > 1 { format!(" ({name})") } else { String::new() };
    let offered = if row.is_closed() { String::new() } else { format!(" of {}", row.shown(&OFFERED)) };
    let goodput =
        format!("Goodput during the fault{name}{}: {goodput}{offered} calls a second.", title_suffix(group));
    Some([goodput].into_iter().chain(recovery(row)).collect())
}

/// What the harness did about lost disks, before it counted the lost writes.
fn repairs(groups: &[Group<'_>]) -> impl Iterator<Item = String> {
    let repairs = [(true, "restored from the fullest survivor"), (false, "replaced the lost disk")];
    repairs.into_iter().filter_map(|(is_restore, repair)| {
        let had_it =
            |run: &&Run| run.disk_loss().is_some_and(|loss| loss.restored_from.is_some() == is_restore);
        let lines = answer::lines(groups).filter(|line| line.row.runs.iter().any(had_it));
        let names: Vec<_> = lines.map(|line| line.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("After the load, the harness {repair} at {}.", listed(&names)))
    })
}

fn recovery(row: &Row<'_>) -> Option<String> {
    Some(match (row.figure(&RECOVERY)?, row.figure(&RECOVERED)) {
        (f64::INFINITY, _) | (_, Some(f64::INFINITY)) => {
            "The cluster did not recover before the run ended.".to_owned()
        }
        (_, Some(seconds)) => {
            format!("Latency recovered within {} of the fault's end.", show_seconds(seconds))
        }
        (seconds, None) => format!("Calls failed until {} after the fault.", RECOVERY.show(seconds)),
    })
}

/// The main figures of one case, or the range of several.
fn speed(group: &Group<'_>) -> Option<String> {
    let first = &group.lines[0].row;
    let (call, rate, latency) = match first.case.load.is_mostly_reads() {
        true => ("read", &READS_PER_S, &READ_P50),
        false => ("write", &WRITES_PER_S, &WRITE_P50),
    };
    if group.lines.len() > 1 {
        let mut lines: Vec<_> =
            group.lines.iter().filter_map(|line| Some((line.row.figure(latency)?, &line.name))).collect();
        lines.sort_by(|one, other| one.0.total_cmp(&other.0));
        let [least, most] =
            [lines.first()?, lines.last()?].map(|(us, name)| format!("{} ({name})", latency.show(*us)));
        return Some(format!("The median {call} takes from {least} to {most}{}.", title_suffix(group)));
    }
    let lag = first.figure(&LAG_P50).map(|us| format!(", and the median lag is {}", LAG_P50.show(us)));
    let lag = lag.unwrap_or_default();
    Some(format!(
        "At {} {call}s a second{}, the median {call} takes {}{lag}.",
        first.shown(rate),
        title_suffix(group),
        latency.show(first.figure(latency)?)
    ))
}

/// How Quorate and its proxy differ from the other stores.
fn compare_stores(group: &Group<'_>) -> Option<Paragraph> {
    let sentence = |comparison: &Comparison<'_>| {
        let ratios = comparison.ratios.iter().map(|Ratio { store, of_medians, of_pairs }| {
            let range = if of_pairs.count > 1 {
                format!(" ({})", spread::range(of_pairs.range))
            } else {
                String::new()
            };
            format!("{} that of {store}{range}", times(*of_medians))
        });
        let subject = if comparison.is_of_proxy { "The Redis proxy" } else { "Quorate" };
        let figure = match (comparison.is_of_throughput, group.lines[0].row.case.load.is_mostly_reads()) {
            (true, _) => "throughput",
            (false, true) => "median read latency",
            (false, false) => "median latency",
        };
        format!("{subject}'s {figure}{} is {}.", title_suffix(group), listed(&Vec::from_iter(ratios)))
    };
    let comparisons = stores::compare(group);
    (!comparisons.is_empty()).then(|| comparisons.iter().map(sentence).collect())
}

pub(super) fn title_suffix(group: &Group<'_>) -> String {
    if group.title.is_empty() { String::new() } else { format!(" with {}", group.title) }
}
