//! The summary of a report: warnings, the picture, one table, and its conclusion.

use super::document::{Block, Document};
use super::{advice, charts, remarks, scale, styles, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::costs::Difference;
use crate::analysis::names::common_settings;
use crate::analysis::scale::lines;
use crate::analysis::styles::columns;
use crate::model::figures::{self, Figure};
use crate::model::plan::{Arrivals, Case, NodeLink};
use crate::model::report::Report;
use crate::model::units::{NOT_MEASURED, count, counted, format_duration, percent, show_us};

/// A cluster keeps up with a given rate if it acknowledges at least this fraction of the calls in time.
const KEPT_UP: f64 = 0.9;

type Column = (&'static str, fn(&Line<'_>) -> String);

/// The table leaves out those in which nothing was measured.
const COLUMNS: [Column; 15] = [
    ("", |line| line.name.clone()),
    ("median", |line| line.row.shown(&figures::WRITE_P50)),
    ("adds (interval)", |line| line.row.cost.map_or(NOT_MEASURED.to_owned(), |cost| added(cost.p50_us))),
    ("p99", |line| line.row.shown(&figures::WRITE_P99)),
    ("median lag", |line| line.row.shown(&figures::LAG_P50)),
    ("lag p99", |line| line.row.shown(&figures::LAG_P99)),
    ("writes/s", |line| count(line.row.figure(&figures::WRITES_PER_S).filter(|rate| !is_given(line, *rate)))),
    ("highest writes/s", |line| count(line.answer.as_ref().and_then(|answer| answer.highest_per_second))),
    ("reads/s", |line| line.row.shown(&figures::READS_PER_S)),
    ("read median", |line| line.row.shown(&figures::READ_P50)),
    ("read p99", |line| line.row.shown(&figures::READ_P99)),
    ("longest stop", |line| line.row.shown(&figures::STOPPED)),
    ("caught up in", |line| line.row.shown(&figures::CATCH_UP)),
    ("refused", |line| if_any(line, &figures::REFUSED)),
    ("outcome unknown", |line| if_any(line, &figures::UNKNOWN)),
];

pub(super) fn write(document: &mut Document, report: &Report) {
    if let Some(figures) = versus::table(report) {
        return document.0.extend(figures.0);
    }
    if let lines @ [_, ..] = &lines(report)[..] {
        return scale::write(document, report, lines);
    }
    if let columns @ [_, ..] = &columns(report)[..] {
        return styles::write(document, report, columns);
    }
    let groups = answer::groups(report);
    document.add(Block::Warnings(remarks::warnings(report)));
    document.add(Block::Picture(charts::costs::charts(&groups), charts::costs::legend()));
    if groups.is_empty() {
        return document.text("Nothing was measured.");
    }
    document.add(Block::Lead(advice::first(report, &groups)));
    let cells = |line| COLUMNS.iter().map(|(_, cell)| cell(line)).collect();
    let sections = groups.iter().map(|group| (title(group), group.lines.iter().map(cells).collect()));
    let mut titles = COLUMNS.map(|(title, _)| title);
    let is_of_quorums = |line: &Line<'_>| {
        line.row.cost.is_none_or(|cost| report.plan.cases[cost.baseline].quorum != line.row.case.quorum)
    };
    if groups.iter().flat_map(|group| &group.lines).all(is_of_quorums) {
        titles[2] = "adds to the n before";
    }
    document.sections(&caption(report, &groups), &titles, sections.collect());
    advice::reasons(&groups).into_iter().for_each(|sentence| document.text(sentence));
    advice::notes(report, &groups).into_iter().for_each(|note| document.note(note));
}

/// What all lines of the table have in common.
fn caption(report: &Report, groups: &[Group<'_>]) -> String {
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
    let links = (!links.is_empty()).then(|| format!("links of {} each way", delays.join(" and ")));
    let disks = slow_disks.iter().map(|disk| format!("{} more per sync", format_duration(disk.delay)));
    let emulated: Vec<_> = links.into_iter().chain(disks).collect();
    match emulated.is_empty()
        || (place.is_empty() && group.lines.iter().any(|line| line.row.case.links.is_empty()))
    {
        true => group.title.clone(),
        false => format!("{} (emulated {})", group.title, emulated.join(", ")).trim_start().to_owned(),
    }
}

/// What a case adds to the latency: an amount with its interval, or a bound if the interval includes zero.
pub(super) fn added(difference: Difference) -> String {
    let time = |us: f64| format!("{}{}", if us < 0.0 { "-" } else { "" }, show_us(us.abs().round() as u64));
    let (added, relative) = (difference.added, difference.relative());
    if !added.is_shown() {
        return format!("less than {}", time(added.high.ceil().max(1.0)));
    }
    if relative.amount >= 1.0 {
        return format!("{} (±{})", time(added.amount), time(added.high - added.amount));
    }
    let [amount, low, high] = [relative.amount, relative.low, relative.high].map(percent);
    format!("{} ({amount} %, {low} to {high})", time(added.amount))
}

/// Whether a rate of writes only repeats the rate at which the load has sent them.
fn is_given(line: &Line<'_>, rate: f64) -> bool {
    let load = &line.row.case.load;
    matches!(load.arrivals, Arrivals::Open { per_second, .. } if rate >= per_second * (1.0 - load.reads) * KEPT_UP)
        && !line.row.case.place.is_empty()
}

fn if_any(line: &Line<'_>, figure: &Figure) -> String {
    figure.show(line.row.figure(figure).filter(|calls| *calls > 0.0))
}
