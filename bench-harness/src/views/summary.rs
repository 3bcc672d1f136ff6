//! The summary of a report, for one screen: its load, one table, and the answer last.

use std::collections::BTreeMap;

use super::caveats::caveats;
use super::charts::as_it_ran;
use super::document::{Block, Document};
use super::headline::Answer;
use super::spread::Detail;
use super::{advice, builds, faults, models, overview, receipts, remarks, scale, terminal, troubles, versus};
use crate::analysis::answer::{self, Group};
use crate::analysis::costs::Difference;
use crate::analysis::fail_if;
use crate::analysis::models::columns;
use crate::analysis::names::common_settings;
use crate::analysis::question::Question;
use crate::analysis::scale::lines;
use crate::analysis::versus::sections;
use crate::model::distances::link_between;
use crate::model::plan::{Case, Fault, NodeLink};
use crate::model::report::Report;
use crate::model::statistics::median;
use crate::model::units::{counted, format_duration, listed, percent, show_seconds, show_us, us};

/// A table with more lines than this is too long to be continued below itself, or to have every caveat after it.
const SHORT_LINES: usize = 6;

pub(super) fn write(document: &mut Document, report: &Report) {
    let groups = answer::groups(report);
    caption(report, &groups).into_iter().for_each(|line| document.note(line));
    table(document, report);
    let noise_max = if answer::lines(&groups).count() > SHORT_LINES { 1 } else { usize::MAX };
    notes(report).into_iter().chain(caveats(report, noise_max)).for_each(|note| document.note(note));
    document.add(Block::Warnings(remarks::alarms(report)));
    let answer = Answer { figures: Vec::new(), ..Answer::of(report) };
    answer.texts().for_each(|text| document.add(Block::Lead(text)));
    faults::cost_beside_benefit(document, report);
    document.list(fail_if::verdicts(report));
}

/// Adds the brief table. A long one has only as many columns as fit a terminal.
pub(super) fn table(document: &mut Document, report: &Report) {
    let mut lacks_calls = false;
    for mut block in figures(report, Detail::Brief).0 {
        if let Block::Table(table) = &mut block {
            if table.lines().count() > SHORT_LINES {
                *table = terminal::narrowed(table);
            }
            lacks_calls |= table.lines().flatten().any(|cell| cell == overview::TOO_FEW);
        }
        document.add(block);
    }
    if lacks_calls {
        let legend = "Too few: a percentile needs about ten values beyond it. Raise --duration.";
        document.add(Block::Legend(legend.to_owned()));
    }
}

/// The table for the report's question.
pub(super) fn figures(report: &Report, detail: Detail) -> Document {
    let mut document = Document::default();
    match Question::of(report) {
        _ if report.runs.is_empty() => {}
        Question::Scale => scale::table(&mut document, report, &lines(report), detail),
        Question::Models if detail == Detail::Brief => models::brief(&mut document, &columns(report)),
        Question::Models => models::full(&mut document, report, &columns(report)),
        Question::Receipts => receipts::tables(&mut document, report, detail),
        Question::Builds => builds::table(&mut document, report, detail),
        Question::Versus if !sections(report).is_empty() => versus::figures(&mut document, report, detail),
        // The tables of all cases have the full figures of the overview.
        _ if detail == Detail::Full => {}
        Question::Quorums | Question::Speed | Question::Reads | Question::Search | Question::Versus => {
            overview::table(&mut document, report)
        }
    }
    document
}

/// What a reader needs to judge the table.
pub(super) fn notes(report: &Report) -> Vec<String> {
    let notes = match Question::of(report) {
        Question::Scale => scale::notes(report, &lines(report)),
        Question::Models => Vec::new(),
        _ => [versus::generator_limits(&sections(report)), advice::notes(report)].concat(),
    };
    troubles::outcome(report).into_iter().chain(notes).collect()
}

/// What all lines of the table have in common: one line with the cluster and the load, and then any further settings
/// and faults.
pub(super) fn caption(report: &Report, groups: &[Group<'_>]) -> Vec<String> {
    let rows: Vec<_> = answer::lines(groups).map(|line| &line.row).collect();
    let Some(first) = rows.first() else { return Vec::new() };
    let mut cases: Vec<_> = rows.iter().map(|row| as_it_ran(row)).collect();
    let mut faults = cases[0].faults.clone();
    for case in &mut cases {
        faults.retain(|fault| case.faults.contains(fault));
        case.faults.clear();
    }
    let [mut words, mut further] = common_settings(&Vec::from_iter(&cases));
    if let Some(column) = columns(report).first() {
        further = vec![models::caption(column.row.case)];
    } else if cases.iter().all(|case| case.quorum == first.case.quorum) {
        words.insert(0, format!("n = {}", first.case.quorum));
    }
    if groups[0].compares_reads() {
        further.insert(0, format!("{} % reads", percent(first.case.load.reads)));
    }
    if rows
        .iter()
        .all(|row| (row.runs.len(), row.case.load.duration) == (first.runs.len(), first.case.load.duration))
    {
        let runs =
            if first.runs.len() > 1 { format!("{} runs of ", first.runs.len()) } else { String::new() };
        let seconds = if first.runs[0].interrupted {
            first.runs[0].duration_s
        } else {
            first.case.load.duration.as_secs_f64()
        };
        words.push(runs + &show_seconds(seconds));
    }
    let fits = |words: &[String]| words.join(", ").chars().count() <= terminal::WIDTH;
    while !fits(&words) {
        further.splice(..0, words.pop());
    }
    // The page names the machine in any case.
    let with_machine = [&words[..], &[counted(report.environment.cores as u64, "core")]].concat();
    let words = if report.plan.nodes_max() > 0 && fits(&with_machine) { with_machine } else { words };
    let extras = [("Settings", further), ("Faults", faults.iter().map(Fault::in_words).collect())];
    let extras = extras.into_iter().filter(|(_, items)| !items.is_empty());
    [words.join(", ")]
        .into_iter()
        .chain(extras.map(|(label, items)| format!("{label}: {}", items.join(", "))))
        .collect()
}

/// The title of a group. It says what the harness has emulated.
pub(super) fn title(group: &Group<'_>) -> String {
    let Case { replicas, links, slow_disks, place, .. } = group.lines[0].row.case;
    let mut delays: Vec<String> = Vec::new();
    for NodeLink { node, link, .. } in links {
        let is_one_of_few = links.len() + 1 < usize::from(*replicas);
        let delay = if is_one_of_few { format!("{link} to node {node}") } else { link.to_string() };
        if !delays.contains(&delay) {
            delays.push(delay);
        }
    }
    let links =
        (!links.is_empty()).then(|| format!("{} each way{}", delays.join(" and "), round_trips(group)));
    let disks = slow_disks.iter().map(|disk| format!("{} more per sync", format_duration(disk.delay)));
    let emulated: Vec<_> = links.into_iter().chain(disks).collect();
    match emulated.is_empty()
        || (place.is_empty() && group.lines.iter().any(|line| line.row.case.links.is_empty()))
    {
        true => group.title.clone(),
        false => format!("{} (emulated {})", group.title, emulated.join(", ")).trim_start().to_owned(),
    }
}

/// The round trips that the leader has measured, as the emulation adds time of its own to a delay.
fn round_trips(group: &Group<'_>) -> String {
    let to = |node: u8| {
        let runs = group.lines.iter().flat_map(|line| &line.row.runs);
        let stages = runs
            .flat_map(|run| &run.followers)
            .filter(|follower| follower.node == node)
            .filter_map(|follower| follower.stages.as_ref());
        median(&stages.map(|stages| stages.network_us.p50).collect::<Vec<_>>())
    };
    let case = group.lines[0].row.case;
    let leader = case.leadership.leader.unwrap_or(1);
    let delayed = (1..=case.replicas)
        .filter(|node| *node != leader)
        .map(|node| (link_between(&case.links, leader, node).delay, node));
    let by_delay: BTreeMap<_, _> = delayed.filter(|(delay, _)| !delay.is_zero()).collect();
    let times: Vec<_> = by_delay.into_values().filter_map(to).map(|time| us(Some(time))).collect();
    if times.is_empty() { String::new() } else { format!("; round trip {}", listed(&times)) }
}

/// What a case adds to the latency, with its confidence interval.
pub(super) fn added(Difference { added, .. }: Difference) -> String {
    format!("{} ({} to {})", signed(added.amount), signed(added.low), signed(added.high))
}

/// A difference of times in microseconds.
pub(super) fn signed(us: f64) -> String {
    format!("{}{}", if us.round() < 0.0 { "-" } else { "" }, show_us(us.abs().round() as u64))
}
