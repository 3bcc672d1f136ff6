//! The title and the answer of each kind of report.

use super::{advice, builds, faults, models, scale, spread, troubles, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::models::columns;
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::analysis::scale::lines;
use crate::model::figures::{
    GOODPUT, LAG_P50, OFFERED, READ_P50, READS_PER_S, RECOVERED, RECOVERY, WRITE_P50, WRITES_PER_S,
};
use crate::model::plan::{Arrivals, PeerKind, System};
use crate::model::report::{Report, Run, State};
use crate::model::statistics::Spread;
use crate::model::units::{listed, show_seconds};
use crate::run::slo;

pub(super) fn title(question: Question) -> &'static str {
    match question {
        Question::Quorums => "What a quorum costs",
        Question::Receipts => "What a quorum costs in your cluster",
        Question::Speed => "Latency, throughput and replication lag",
        Question::Search => "The maximum throughput that meets a goal",
        Question::Versus => "Quorate beside other stores",
        Question::Builds => "This build beside another",
        Question::Scale => "How a cluster scales",
        Question::Models => "Replication models",
    }
}

/// What the table does not say of the answer to the report's question, in parts that each begin a line.
pub(super) fn sentences(report: &Report) -> Vec<String> {
    let groups = answer::groups(report);
    let answer = match Question::of(report) {
        _ if groups.is_empty() => vec!["Nothing was measured.".to_owned()],
        Question::Quorums | Question::Receipts => {
            [advice::choice(report)].into_iter().chain(advice::risks(report)).collect()
        }
        Question::Speed => advice::lines(&groups)
            .filter_map(|line| scale::rebalance(&line.row))
            .chain(rate(&groups))
            .collect(),
        Question::Search => report.goal.iter().map(slo::sentence).collect(),
        Question::Versus => {
            versus::sentences(report).unwrap_or_else(|| groups.iter().filter_map(compare_stores).collect())
        }
        Question::Builds => vec![builds::sentence(report, &groups)],
        Question::Scale => scale::sentences(&lines(report)),
        // The best model for a need may be one that was not measured.
        Question::Models if report.state != State::Complete => Vec::new(),
        Question::Models => models::conclusion(&columns(report)),
    };
    let slowness =
        groups.iter().flat_map(|group| group.lines.iter().filter_map(|line| slowness(group, line)));
    slowness.chain(repairs(&groups)).chain(answer).collect()
}

/// Whether the main table shows what faults did.
pub(super) fn is_about_faults(report: &Report) -> bool {
    matches!(Question::of(report), Question::Speed | Question::Quorums)
        && report.runs.iter().all(|run| !run.case.faults.is_empty())
}

/// The main figures in words, for a reader who has no table beside them.
pub(super) fn main_figures(report: &Report) -> Vec<String> {
    let groups = answer::groups(report);
    let effect = |line: &Line<'_>| {
        format!("With the fault at {}: {}.", line.name, faults::measured_effects(&line.row))
    };
    match Question::of(report) {
        _ if is_about_faults(report) => advice::lines(&groups).map(effect).collect(),
        Question::Speed => groups.iter().filter_map(speed).collect(),
        Question::Quorums | Question::Receipts => advice::latency(report).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// The answer as one text.
pub(super) fn sentence(report: &Report) -> String {
    [sentences(report), main_figures(report)].concat().join(" ")
}

/// For the JSON file: the worst trouble, and the answer.
pub(super) fn with_trouble(report: &Report) -> String {
    troubles::unexpected(report).into_iter().take(1).chain([sentence(report)]).collect::<Vec<_>>().join(" ")
}

/// The throughput of a single case, whose table has only times.
fn rate(groups: &[Group<'_>]) -> Option<String> {
    let [Line { row, .. }] = Vec::from_iter(advice::lines(groups))[..] else { return None };
    let rates =
        [(WRITES_PER_S, "writes"), (READS_PER_S, "reads")].into_iter().filter_map(|(figure, calls)| {
            Some(format!("{} {calls}", figure.show(row.figure(&figure).filter(|rate| *rate > 0.0)?)))
        });
    let rates = listed(&Vec::from_iter(rates));
    (!rates.is_empty() && !row.case.has_slowness()).then(|| format!("The throughput was {rates} a second."))
}

/// How many calls succeeded during a slowness, and how the cluster recovered.
fn slowness(group: &Group<'_>, Line { row, name, .. }: &Line<'_>) -> Option<String> {
    let goodput = GOODPUT.show(row.figure(&GOODPUT).filter(|_| row.case.has_slowness())?);
    let name = if group.lines.len() > 1 { format!(" ({name})") } else { String::new() };
    let offered = if row.is_closed() { String::new() } else { format!(" of {}", row.shown(&OFFERED)) };
    let recovery = recovery(row).map(|sentence| format!(" {sentence}")).unwrap_or_default();
    Some(format!(
        "Goodput during the fault{name}{}: {goodput}{offered} calls a second.{recovery}",
        title_suffix(group)
    ))
}

/// What the harness did about lost disks, before it counted the lost writes.
fn repairs(groups: &[Group<'_>]) -> impl Iterator<Item = String> {
    let repairs = [(true, "restored from the fullest survivor"), (false, "replaced the lost disk")];
    repairs.into_iter().filter_map(|(is_restore, repair)| {
        let had_it =
            |run: &&Run| run.disk_loss().is_some_and(|loss| loss.restored_from.is_some() == is_restore);
        let lines = advice::lines(groups).filter(|line| line.row.runs.iter().any(had_it));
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
    let (call, rate, latency) = match first.case.load.reads < 1.0 {
        true => ("write", &WRITES_PER_S, &WRITE_P50),
        false => ("read", &READS_PER_S, &READ_P50),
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

/// How Quorate differs from each other store. Its proxy stands in for Redis, and is compared with that.
fn compare_stores(group: &Group<'_>) -> Option<String> {
    let row = |system: System| group.lines.iter().map(|line| &line.row).find(|row| row.case.system == system);
    let proxy = System::Peer(PeerKind::Proxy);
    let compared = |subject: &str, ours: &Row<'_>, is_other: &dyn Fn(&System) -> bool| {
        // In an open loop all stores get the same rate, so their latency is compared instead of their throughput.
        let is_closed = ours.case.load.arrivals == Arrivals::Closed;
        let ratio = |line: &Line<'_>| {
            let figure =
                |run: &Run| Some(if is_closed { run.calls().per_second } else { run.calls().latency_us.p50 });
            let ratios = ours
                .values(figure)
                .into_iter()
                .zip(line.row.values(figure))
                .map(|(ours, other)| ours / other);
            let name = line.row.runs[0].peer.as_ref().map_or(&line.name, |peer| &peer.name);
            let ratio = Spread::of(&ratios.filter(|ratio| ratio.is_finite()).collect::<Vec<_>>())?;
            let range =
                if ratio.count > 1 { format!(" ({})", spread::range(ratio.range)) } else { String::new() };
            Some(format!("{:.2} × that of {name}{range}", ours.median(figure)? / line.row.median(figure)?))
        };
        let ratios: Vec<_> =
            group.lines.iter().filter(|line| is_other(&line.row.case.system)).filter_map(ratio).collect();
        let figure = if is_closed { "throughput" } else { "median latency" };
        (!ratios.is_empty())
            .then(|| format!("{subject}'s {figure}{} is {}.", title_suffix(group), listed(&ratios)))
    };
    let of_proxy = row(proxy.clone()).and_then(|ours| {
        compared("The Redis proxy", ours, &|system| *system == System::Peer(PeerKind::Redis))
    });
    let is_other = |system: &System| *system != System::Quorate && (*system != proxy || of_proxy.is_none());
    let of_quorate = row(System::Quorate).and_then(|ours| compared("Quorate", ours, &is_other));
    of_proxy.into_iter().chain(of_quorate).reduce(|one, other| format!("{one} {other}"))
}

pub(super) fn title_suffix(group: &Group<'_>) -> String {
    if group.title.is_empty() { String::new() } else { format!(" with {}", group.title) }
}
