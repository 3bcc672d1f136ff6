//! The title and the answer of each kind of report.

use super::{advice, builds, models, scale, spread, troubles, versus};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::models::columns;
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::analysis::scale::lines;
use crate::model::figures::{
    CATCH_UP, GOODPUT, LAG_P50, OFFERED, READ_P50, READS_PER_S, RECOVERED, RECOVERY, STOPPED, WRITE_P50,
    WRITES_PER_S,
};
use crate::model::plan::{Arrivals, PeerKind, System};
use crate::model::report::{Report, Run};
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

/// The answer to the report's question, in parts that each begin a line.
pub(super) fn sentences(report: &Report) -> Vec<String> {
    let groups = answer::groups(report);
    let answer = match Question::of(report) {
        _ if groups.is_empty() => vec!["Nothing was measured.".to_owned()],
        Question::Quorums | Question::Receipts => [advice::choice(report)]
            .into_iter()
            .chain(advice::latency(report))
            .chain(advice::costs(report, &groups))
            .collect(),
        Question::Speed if report.runs.iter().all(|run| run.case.has_slowness()) => Vec::new(),
        Question::Speed => groups.iter().filter_map(speed).chain(advice::costs(report, &groups)).collect(),
        Question::Search => report.goal.iter().map(slo::sentence).collect(),
        Question::Versus => versus::sentences(report).unwrap_or_else(|| {
            groups.iter().filter_map(|group| compare_stores(group).or_else(|| speed(group))).collect()
        }),
        Question::Builds => vec![builds::sentence(report, &groups)],
        Question::Scale => scale::sentences(&lines(report)),
        Question::Models => models::conclusion(&columns(report)),
    };
    let faults = groups.iter().flat_map(|group| group.lines.iter().filter_map(|line| faults(group, line)));
    faults.chain(answer).collect()
}

/// The answer as one text.
pub(super) fn sentence(report: &Report) -> String {
    sentences(report).join(" ")
}

/// For the JSON file: the worst trouble, and the answer.
pub(super) fn with_trouble(report: &Report) -> String {
    troubles::unexpected(report).into_iter().take(1).chain([sentence(report)]).collect::<Vec<_>>().join(" ")
}

/// What the faults of a case did to its calls, and how the cluster recovered.
fn faults(group: &Group<'_>, Line { row, name, .. }: &Line<'_>) -> Option<String> {
    if row.case.faults.is_empty() || row.case.is_only_for_its_fault() {
        return None;
    }
    let name = if group.lines.len() > 1 { format!(" ({name})") } else { String::new() };
    let case = name + &title_suffix(group);
    let effect = match row.figure(&GOODPUT).filter(|_| row.case.has_slowness()) {
        Some(goodput) => {
            let offered =
                if row.is_closed() { String::new() } else { format!(" of {}", row.shown(&OFFERED)) };
            Some(format!(
                "Goodput during the fault{case}: {}{offered} calls a second.",
                GOODPUT.show(goodput)
            ))
        }
        None => row.figure(&STOPPED).map(|seconds| format!("Downtime{case}: {}.", STOPPED.show(seconds))),
    };
    let failed = troubles::failed_calls(row).map(|failed| failed + ".");
    let recovery = match row.case.has_slowness() {
        true => recovery(row),
        false => row
            .figure(&CATCH_UP)
            .map(|seconds| format!("Followers caught up within {}.", CATCH_UP.show(seconds))),
    };
    [effect, failed, recovery].into_iter().flatten().reduce(|one, other| format!("{one} {other}"))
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
    let lag = first.figure(&LAG_P50).map(|us| format!(", and the replication lag is {}", LAG_P50.show(us)));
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
