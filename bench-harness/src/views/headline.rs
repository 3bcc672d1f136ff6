//! The title and the first sentence of each kind of report.

use super::summary::added;
use super::{advice, builds, models, scale, spread, troubles, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::models::columns;
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::analysis::scale::lines;
use crate::model::figures::{
    GOODPUT, LAG_P50, OFFERED, READ_P50, READS_PER_S, RECOVERY, STOPPED, WRITE_P50, WRITES_PER_S,
};
use crate::model::plan::{Arrivals, PeerKind, System};
use crate::model::report::Report;
use crate::model::statistics::Spread;
use crate::model::units::listed;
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

/// The answer to the report's question.
pub(super) fn sentence(report: &Report) -> String {
    let groups = answer::groups(report);
    let of_each = |sentence: fn(&Group<'_>) -> Option<String>| {
        groups.iter().filter_map(sentence).collect::<Vec<_>>().join(" ")
    };
    match Question::of(report) {
        _ if groups.is_empty() => "Nothing was measured.".to_owned(),
        Question::Quorums if !of_each(slowness).is_empty() => {
            format!("{} {}", of_each(slowness), advice::choice(report))
        }
        Question::Speed | Question::Versus if !of_each(slowness).is_empty() => of_each(slowness),
        Question::Quorums | Question::Receipts => advice::choice(report),
        Question::Speed => of_each(speed),
        Question::Search => report.goal.iter().map(slo::sentence).collect(),
        Question::Versus => versus::sentence(report)
            .unwrap_or_else(|| of_each(|group| compare_stores(group).or_else(|| speed(group)))),
        Question::Builds => builds::sentence(report, &groups),
        Question::Scale => scale::sentence(&lines(report)),
        Question::Models => models::conclusion(&columns(report)).join(" "),
    }
}

/// For the JSON file, which has no table: the worst trouble, the answer, and what the first quorums cost.
pub(super) fn with_costs(report: &Report) -> String {
    let groups = answer::groups(report);
    let lines = groups.iter().take(1).flat_map(|group| &group.lines);
    let costs: Vec<_> = lines
        .filter_map(|line| Some(format!("{} adds {}", line.name, added(line.row.cost?.p50_us))))
        .collect();
    let has_costs = matches!(Question::of(report), Question::Quorums | Question::Speed) && !costs.is_empty();
    let costs = has_costs.then(|| format!("To the median write, {}.", listed(&costs)));
    troubles(report).into_iter().take(1).chain([sentence(report)]).chain(costs).collect::<Vec<_>>().join(" ")
}

/// Describes the goodput of each case during an overload or a slowdown, and its recovery afterwards.
fn slowness(group: &Group<'_>) -> Option<String> {
    let of_line = |Line { row, name, .. }: &Line<'_>| {
        let goodput = GOODPUT.show(row.figure(&GOODPUT).filter(|_| row.case.has_slowness())?);
        let name = if group.lines.len() > 1 { format!(" ({name})") } else { String::new() };
        let offered = if row.is_closed() { String::new() } else { format!(" of {}", row.shown(&OFFERED)) };
        let recovery = match row.figure(&RECOVERY) {
            None => String::new(),
            Some(f64::INFINITY) => " The cluster did not recover before the run ended.".to_owned(),
            Some(0.0) => " All calls after it succeeded.".to_owned(),
            Some(seconds) => format!(" The cluster recovered {} after it.", RECOVERY.show(seconds)),
        };
        Some(format!(
            "Goodput during the fault{name}{}: {goodput}{offered} calls a second.{recovery}",
            title_suffix(group)
        ))
    };
    group.lines.iter().filter_map(of_line).reduce(|one, other| format!("{one} {other}"))
}

/// The main figures of one case, or the range of several.
fn speed(group: &Group<'_>) -> Option<String> {
    let rebalances: Vec<_> = group.lines.iter().filter_map(|line| scale::rebalance(&line.row)).collect();
    if !rebalances.is_empty() {
        return Some(rebalances.join(" "));
    }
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
    let stop = first
        .figure(&STOPPED)
        .filter(|_| !first.typical().effects.is_empty())
        .map(|seconds| format!("Downtime: {}. ", STOPPED.show(seconds)));
    let lag =
        first.figure(&LAG_P50).map(|us| format!(", and the slowest follower lags by {}", LAG_P50.show(us)));
    let [stop, lag] = [stop, lag].map(Option::unwrap_or_default);
    Some(format!(
        "{stop}At {} {call}s a second{}, the median {call} takes {}{lag}.",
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
            let ratios = ours.runs.iter().zip(&line.row.runs).map(|(ours, its)| match is_closed {
                true => ours.calls().per_second / its.calls().per_second,
                false => ours.calls().latency_us.p50 / its.calls().latency_us.p50,
            });
            let name = line.row.runs[0].peer.as_ref().map_or(&line.name, |peer| &peer.name);
            let ratio = Spread::of(&ratios.filter(|its| its.is_finite()).collect::<Vec<_>>())?;
            let range = if ratio.count > 1 {
                format!(" ({} in {} pairs of runs)", spread::range(ratio.range), ratio.count)
            } else {
                String::new()
            };
            Some(format!("{:.2} × that of {name}{range}", ratio.median))
        };
        let ratios: Vec<_> =
            group.lines.iter().filter(|line| is_other(&line.row.case.system)).filter_map(ratio).collect();
        let figure = if is_closed { "throughput" } else { "median latency" };
        (!ratios.is_empty())
            .then(|| format!("{subject}'s {figure}{} is {}.", title_suffix(group), listed(&ratios)))
    };
    let of_proxy = row(proxy.clone())
        .and_then(|ours| compared("The Redis proxy", ours, &|its| *its == System::Peer(PeerKind::Redis)));
    let is_other = |its: &System| *its != System::Quorate && (*its != proxy || of_proxy.is_none());
    let of_quorate = row(System::Quorate).and_then(|ours| compared("Quorate", ours, &is_other));
    of_proxy.into_iter().chain(of_quorate).reduce(|one, other| format!("{one} {other}"))
}

pub(super) fn title_suffix(group: &Group<'_>) -> String {
    if group.title.is_empty() { String::new() } else { format!(" with {}", group.title) }
}
