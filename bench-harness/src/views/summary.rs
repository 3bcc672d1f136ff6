//! The summary of a report: warnings, the answer, its picture, one table, and the reasons.

use std::collections::BTreeMap;

use super::document::{Block, Document};
use super::{advice, builds, charts, headline, models, receipts, remarks, scale, spread, timeline, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::costs::Difference;
use crate::analysis::models::columns;
use crate::analysis::names::common_settings;
use crate::analysis::question::Question;
use crate::analysis::rows::rows;
use crate::analysis::scale::lines;
use crate::model::figures::{self, Figure};
use crate::model::floor::link_between;
use crate::model::plan::{Case, NodeLink, PeerKind, System};
use crate::model::report::Report;
use crate::model::statistics::median;
use crate::model::units::{NOT_MEASURED, count, counted, format_duration, listed, show_us, us};

type Column = (&'static str, fn(&Line<'_>) -> String);

/// The columns of the summary table. A column in which nothing was measured is left out.
const COLUMNS: [Column; 25] = [
    ("", |line| line.name.clone()),
    ("median", |line| spread::of_figure(&line.row, &figures::WRITE_P50)),
    ("adds", |line| line.row.cost.map_or(NOT_MEASURED.to_owned(), |cost| added(cost.p50_us))),
    ("p99", |line| spread::of_figure(&line.row, &figures::WRITE_P99)),
    ("p99.9", |line| spread::of_figure(&line.row, &figures::WRITE_P99_9)),
    ("max", |line| spread::of_figure(&line.row, &figures::WRITE_MAX)),
    ("median lag", |line| spread::of_figure(&line.row, &figures::LAG_P50)),
    ("lag p99", |line| spread::of_figure(&line.row, &figures::LAG_P99)),
    ("writes/s", |line| shown_if(!is_offered_rate(line), line, &figures::WRITES_PER_S)),
    ("max writes/s", |line| spread::of_values(&line.highest_rates, count)),
    ("reads/s", |line| spread::of_figure(&line.row, &figures::READS_PER_S)),
    ("read median", |line| spread::of_figure(&line.row, &figures::READ_P50)),
    ("read p99", |line| spread::of_figure(&line.row, &figures::READ_P99)),
    ("read p99.9", |line| spread::of_figure(&line.row, &figures::READ_P99_9)),
    ("read max", |line| spread::of_figure(&line.row, &figures::READ_MAX)),
    ("downtime", |line| shown_if(!line.row.typical().effects.is_empty(), line, &figures::STOPPED)),
    ("failover", |line| spread::of_figure(&line.row, &figures::FAILOVER)),
    ("goodput/s in fault", |line| shown_if(line.row.case.has_slowness(), line, &figures::GOODPUT)),
    ("recovered in", |line| shown_if(line.row.case.has_slowness(), line, &figures::RECOVERY)),
    ("caught up in", |line| spread::of_figure(&line.row, &figures::CATCH_UP)),
    ("refused", |line| shown_if_nonzero(line, &figures::REFUSED)),
    ("outcome unknown", |line| shown_if_nonzero(line, &figures::UNKNOWN)),
    ("not sent", |line| shown_if_nonzero(line, &figures::UNSENT)),
    ("disk / write", |line| of_disk(line, &figures::DISK_BYTES)),
    ("syncs / write", |line| of_disk(line, &figures::SYNCS)),
];

pub(super) fn write(document: &mut Document, report: &Report) {
    if let Some(figures) = versus::table(report) {
        return document.0.extend(figures.0);
    }
    document.add(Block::Warnings(remarks::warnings(report)));
    let question = Question::of(report);
    // The answer for models is a list.
    if question != Question::Models {
        document.add(Block::Lead(headline::sentence(report)));
    }
    match question {
        _ if report.runs.is_empty() => {}
        Question::Scale => scale::write(document, report, &lines(report)),
        Question::Models => models::write(document, report, &columns(report)),
        Question::Receipts => receipts::write(document, report),
        Question::Quorums | Question::Speed | Question::Search | Question::Versus => {
            cases(document, report, question)
        }
        Question::Builds => builds::write(document, report),
    }
    if !report.runs.is_empty() && !matches!(question, Question::Builds | Question::Search) {
        document.note(spread::legend(report));
    }
}

/// The picture and the table with a line for each case.
fn cases(document: &mut Document, report: &Report, question: Question) {
    let groups = answer::groups(report);
    let rows = rows(report);
    if charts::opens_with_time(&rows) {
        timeline::write(document, &rows);
    } else {
        let charts = charts::costs::of_groups(&groups);
        document.add(Block::Picture(charts::costs::svgs(&charts), charts::costs::legend(&charts)));
    }
    let of_goal = percentiles_of_goal(report);
    let cells = |line: &Line<'_>| {
        let more = of_goal.iter().map(|(_, figure)| spread::of_figure(&line.row, figure));
        COLUMNS.iter().map(|(_, cell)| cell(line)).chain(more).collect()
    };
    let sections = groups.iter().map(|group| (title(group), group.lines.iter().map(cells).collect()));
    let mut titles = COLUMNS.map(|(title, _)| title).to_vec();
    titles.extend(of_goal.iter().map(|(title, _)| title.as_str()));
    let is_of_quorums = |line: &Line<'_>| {
        line.row.cost.is_none_or(|cost| report.plan.cases[cost.baseline].quorum != line.row.case.quorum)
    };
    if groups.iter().flat_map(|group| &group.lines).all(is_of_quorums) {
        titles[2] = "adds to the n before";
    }
    document.sections(&caption(report, &groups), &titles, sections.collect());
    advice::bad_day(document, report);
    let waits = groups
        .iter()
        .filter(|_| matches!(question, Question::Quorums | Question::Speed))
        .filter_map(advice::waits);
    let at_risk = advice::on_one_disk(advice::lines(&groups).map(|line| &line.row));
    waits.chain(advice::survivals(report)).chain(at_risk).for_each(|sentence| document.text(sentence));
    advice::notes(report, &groups).into_iter().for_each(|note| document.note(note));
}

/// The percentiles that the goal judges and the usual columns lack, with their titles.
fn percentiles_of_goal(report: &Report) -> Vec<(String, Figure)> {
    let Some((goal, run)) = report.plan.slo.clone().zip(report.runs.first()) else { return Vec::new() };
    let judged = goal.for_load(&run.case.load).0.into_iter().map(|limit| limit.figure);
    let has_column = |figure: &Figure| {
        let name = figure.name();
        [figures::WRITE_P50, figures::READ_P50, figures::LAG_P50].contains(figure)
            || COLUMNS.iter().any(|(title, _)| *title == name.trim_start_matches("write "))
    };
    judged.filter(|its| its.percentile().is_some() && !has_column(its)).map(|its| (its.name(), its)).collect()
}

/// What all lines of the table have in common.
pub(super) fn caption(report: &Report, groups: &[Group<'_>]) -> String {
    let lines = || groups.iter().flat_map(|group| &group.lines);
    let cases: Vec<_> = lines().map(|line| line.row.case).collect();
    let mut words = common_settings(&cases);
    if cases.iter().all(|case| case.quorum == cases[0].quorum) && cases.len() > 1 {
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
            .filter(|its| its.node == node)
            .filter_map(|its| its.stages.as_ref());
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
    format!("{} ± {}", signed(added.amount), signed((added.high - added.amount).ceil()))
}

/// A difference of times in microseconds.
pub(super) fn signed(us: f64) -> String {
    format!("{}{}", if us.round() < 0.0 { "-" } else { "" }, show_us(us.abs().round() as u64))
}

/// Whether the write rate in an emulated topology only repeats the offered rate, and so need not be shown.
fn is_offered_rate(Line { row, .. }: &Line<'_>) -> bool {
    !row.is_closed() && !row.case.place.is_empty() && row.runs.iter().all(|run| run.keeps_up())
}

/// Formats a figure of disk use. Tables of topologies and slowdowns lack the room, and leave it to the details.
fn of_disk(line: &Line<'_>, figure: &Figure) -> String {
    // PostgreSQL's disk use is unknown, as the measured main process leaves the writing to its child processes.
    let is_known = line.row.case.system != System::Peer(PeerKind::Postgres);
    shown_if(is_known && line.row.case.place.is_empty() && !line.row.case.has_slowness(), line, figure)
}

fn shown_if(is_shown: bool, line: &Line<'_>, figure: &Figure) -> String {
    if is_shown { spread::of_figure(&line.row, figure) } else { NOT_MEASURED.to_owned() }
}

fn shown_if_nonzero(line: &Line<'_>, figure: &Figure) -> String {
    figure.show(line.row.figure(figure).filter(|calls| *calls > 0.0))
}
