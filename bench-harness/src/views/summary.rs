//! The summary of a report, for one screen: its load, one table, and the answer last.

use std::collections::BTreeMap;

use super::charts::as_it_ran;
use super::document::{Block, Document};
use super::spread::Detail;
use super::{advice, builds, headline, models, overview, receipts, remarks, scale, terminal, versus};
use crate::analysis::answer::{self, Group};
use crate::analysis::costs::Difference;
use crate::analysis::models::columns;
use crate::analysis::names::common_settings;
use crate::analysis::question::Question;
use crate::analysis::scale::lines;
use crate::analysis::versus::sections;
use crate::model::floor::link_between;
use crate::model::plan::{Case, NodeLink};
use crate::model::report::Report;
use crate::model::statistics::median;
use crate::model::units::{counted, format_duration, listed, show_us, us};

pub(super) fn write(document: &mut Document, report: &Report) {
    if !report.runs.is_empty() {
        document.note(caption(report, &answer::groups(report)));
    }
    table(document, report);
    notes(report).into_iter().chain(remarks::doubts(report)).for_each(|note| document.note(note));
    document.add(Block::Warnings(remarks::alarms(report)));
    headline::sentences(report).into_iter().for_each(|sentence| document.add(Block::Lead(sentence)));
}

/// Adds the brief table, with as many columns as fit a terminal.
pub(super) fn table(document: &mut Document, report: &Report) {
    for block in figures(report, Detail::Brief).0 {
        document.add(match block {
            Block::Table(table) => Block::Table(terminal::narrowed(&table)),
            other => other,
        });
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
        Question::Quorums | Question::Speed | Question::Search | Question::Versus => {
            overview::table(&mut document, report)
        }
    }
    document
}

/// What a reader needs to judge the table.
pub(super) fn notes(report: &Report) -> Vec<String> {
    match Question::of(report) {
        Question::Scale => scale::notes(report, &lines(report)),
        Question::Models => Vec::new(),
        _ => [versus::generator_limits(&sections(report)), advice::notes(report)].concat(),
    }
}

/// What all lines of the table have in common.
pub(super) fn caption(report: &Report, groups: &[Group<'_>]) -> String {
    let cases: Vec<_> = advice::lines(groups).map(|line| as_it_ran(&line.row)).collect();
    let mut words = common_settings(&Vec::from_iter(&cases));
    if let Some(column) = columns(report).first() {
        words = vec![models::caption(column.row.case)];
    } else if !cases.is_empty() && cases.iter().all(|case| case.quorum == cases[0].quorum) {
        words.insert(0, format!("n = {}", cases[0].quorum));
    }
    if report.plan.nodes_max() > 0 {
        let here = &report.environment;
        words.push(format!(
            "{}, {} per sync",
            counted(here.cores as u64, "core"),
            show_us(here.fsync.p50_us)
        ));
    }
    words.join(", ")
}

/// The title of a group. It says what the harness has emulated.
pub(super) fn title(group: &Group<'_>) -> String {
    let Case { replicas, links, slow_disks, place, .. } = group.lines[0].row.case;
    let mut delays: Vec<String> = Vec::new();
    for NodeLink { node, link } in links {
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
