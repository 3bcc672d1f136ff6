//! The conclusion of a report: which quorum to take, what it pays for, and what the figures do not say.

use std::cmp::Reverse;

use quorate_protocol::Durability;

use super::summary::added;
use super::{scale, styles};
use crate::analysis::answer::{self, AnswerRow, Group, Line};
use crate::analysis::scale::lines as scale_lines;
use crate::analysis::styles::columns;
use crate::model::plan::{Case, PeerKind, System};
use crate::model::report::{Percentile, Report, Run};
use crate::model::statistics::{Estimate, PAIRS_MIN};
use crate::model::units::{counted, listed, us, without_writes};
use crate::run::slo;

/// The answer in words, for the JSON file: the costs in the first group, and then the most important sentence.
pub(super) fn sentence(report: &Report) -> String {
    if let lines @ [_, ..] = &scale_lines(report)[..] {
        return scale::sentence(lines);
    }
    if let columns @ [_, ..] = &columns(report)[..] {
        return styles::conclusion(columns).join(" ");
    }
    let groups = answer::groups(report);
    let Some(group) = groups.first() else { return "Nothing was measured.".to_owned() };
    let costs = group
        .lines
        .iter()
        .filter_map(|line| Some(format!("{} adds {}", line.name, added(line.row.cost?.p50_us))));
    match listed(&costs.collect::<Vec<_>>()) {
        costs if costs.is_empty() => first(report, &groups),
        costs => format!("{} To the median write, {costs}.", first(report, &groups)).trim_start().to_owned(),
    }
}

/// The most important sentence: the result of a search, how two builds differ, what a rebalance did, or which quorum to take.
pub(super) fn first(report: &Report, groups: &[Group<'_>]) -> String {
    if let Some(goal) = &report.goal {
        return slo::sentence(goal);
    }
    let rebalances = lines(groups).filter_map(|line| scale::rebalance(&line.row));
    let results: Vec<_> =
        groups.iter().filter_map(|group| builds(group).or(face(group))).chain(rebalances).collect();
    match &quorums(groups)[..] {
        _ if !results.is_empty() => results.join(" "),
        [] => String::new(),
        [best, _, ..] if best.node_losses > 0 => format!("Take {}: {}.", name(best), survives(best)),
        [only] => format!("At {}, {}.", name(only), survives(only)),
        [best, ..] => format!(
            "None of these quorums goes on whichever node fails. At {}, {}.",
            name(best),
            survives(best)
        ),
    }
}

/// What the other quorums survive, and what each place pays for.
pub(super) fn reasons(groups: &[Group<'_>]) -> Vec<String> {
    let mut others = quorums(groups).into_iter().skip(1).collect::<Vec<_>>();
    others.sort_by_key(|row| (row.replicas, row.quorum));
    let others = others.into_iter().map(|row| format!("At {}, {}.", name(row), survives(row)));
    groups.iter().filter_map(pays_for).chain(others).chain(on_one_disk(groups)).collect()
}

/// One answer for each quorum that was measured. The first is that at which writes go on with the most failed
/// nodes. Of several such quorums, it is the smallest.
fn quorums<'g>(groups: &'g [Group<'_>]) -> Vec<&'g AnswerRow> {
    let mut rows: Vec<_> = lines(groups).filter_map(|line| line.answer.as_ref()).collect();
    rows.sort_by_key(|row| (Reverse(row.node_losses), row.replicas, row.quorum));
    rows.dedup_by_key(|row| (row.replicas, row.quorum));
    rows
}

fn lines<'g, 'a>(groups: &'g [Group<'a>]) -> impl Iterator<Item = &'g Line<'a>> {
    groups.iter().flat_map(|group| &group.lines)
}

fn name(row: &AnswerRow) -> String {
    format!("n = {} of {}", row.quorum, row.replicas)
}

fn survives(row: &AnswerRow) -> String {
    let failover = match (row.writes_stopped_s, row.writes_went_on) {
        (Some(seconds), Some(true)) => format!(" (after {} if it led)", without_writes(seconds)),
        (Some(seconds), _) => format!(" (but not within {} when the leader failed)", without_writes(seconds)),
        (None, _) => String::new(),
    };
    let writes = match row.node_losses {
        0 if row.quorum == row.replicas => "stop while any node is down".to_owned(),
        0 => "stop while the leader is down".to_owned(),
        1 => format!("go on when any node fails{failover}"),
        nodes => format!("go on when any {nodes} nodes fail{failover}"),
    };
    match row.disk_losses {
        0 => format!("writes {writes}, and a lost disk can lose data"),
        1 => format!("writes {writes}, and a lost disk loses no data"),
        disks => format!("writes {writes}, and {disks} lost disks lose no data"),
    }
}

/// How this build differs from another one.
fn builds(group: &Group<'_>) -> Option<String> {
    let [other, this] = &group.lines[..] else { return None };
    let cost = this.row.cost.filter(|_| matches!(other.row.case.system, System::Build(_)))?;
    let change = |change: Estimate| {
        let [amount, low, high] =
            [change.amount, change.low, change.high].map(|part| format!("{:+.1}", part * 100.0));
        format!("{amount} % ({low} to {high})")
    };
    let (latency, rate) = (cost.p50_us.relative(), cost.per_second.relative());
    let verdict = match (latency.low > 0.0 || rate.high < 0.0, latency.high < 0.0 || rate.low > 0.0) {
        (true, _) => "This build is slower",
        (false, true) => "This build is faster",
        (false, false) => "The builds may be equally fast",
    };
    let load = if group.title.is_empty() { String::new() } else { format!(" with {}", group.title) };
    Some(format!("{verdict}{load}: median {}, calls/s {}.", change(latency), change(rate)))
}

/// How the face differs from Redis.
fn face(group: &Group<'_>) -> Option<String> {
    let row =
        |kind| group.lines.iter().map(|line| &line.row).find(|row| row.case.system == System::Peer(kind));
    let redis = row(PeerKind::Redis)?.case_number;
    let rate = row(PeerKind::Face)?.cost.filter(|cost| cost.baseline == redis)?.per_second.relative();
    let [amount, low, high] = [rate.amount, rate.low, rate.high].map(|part| 1.0 + part);
    let load = if group.title.is_empty() { String::new() } else { format!(" with {}", group.title) };
    Some(format!(
        "The face answers {amount:.2} × ({low:.2} to {high:.2}) as many calls as its baseline Redis{load}."
    ))
}

/// Which follower each quorum waits for, in a place whose followers differ. It says so only if the measurement
/// shows it.
fn pays_for(group: &Group<'_>) -> Option<String> {
    let Case { replicas, links, slow_disks, place, .. } = group.lines[0].row.case;
    let costs_more = |quorum: u8| {
        let is_shown = |line: &Line<'_>| line.row.cost.is_some_and(|cost| cost.p50_us.added.low > 0.0);
        group.lines.iter().any(|line| line.row.case.quorum == quorum && is_shown(line))
    };
    // The first quorum that the nearer followers cannot make alone.
    let farthest = links.iter().map(|its| its.link.delay).max();
    let far = 2 + links.iter().filter(|its| Some(its.link.delay) < farthest).count() as u8;
    let has_all_links = links.len() + 1 == usize::from(*replicas);
    match slow_disks[..] {
        _ if place.is_empty() => None,
        [_] if costs_more(*replicas) => {
            Some(format!("With {place}, only n = {replicas} waits for that disk."))
        }
        _ if has_all_links && far > 2 && costs_more(2) && costs_more(far) => {
            Some(format!("With {place}, n = 2 pays for the nearest follower, n = {far} for the farthest."))
        }
        _ => None,
    }
}

/// How much acknowledged data is on the leader's disk alone at n = 1: what the quickest follower lacks.
fn on_one_disk(groups: &[Group<'_>]) -> Option<String> {
    let quickest = |run: &Run| {
        let lags =
            run.followers.iter().filter_map(|follower| follower.lag_us.as_ref()?.known(Percentile::P99));
        lags.reduce(f64::min)
    };
    let alone = lines(groups).filter(|line| line.row.case.quorum == 1 && line.row.case.faults.is_empty());
    let lags = alone.filter_map(|line| Some((line, line.row.median(quickest)?)));
    let (line, lag_us) = lags.max_by(|one, other| one.1.total_cmp(&other.1))?;
    let writes = (line.row.typical().writes.per_second * lag_us / 1e6).ceil() as u64;
    let place = &line.row.case.place;
    let place = if place.is_empty() { String::new() } else { format!(" with {place}") };
    Some(format!(
        "At n = 1, the last {} of acknowledged writes (p99) are on one disk only{place}: {} at this rate.",
        us(Some(lag_us)),
        counted(writes, "write")
    ))
}

/// What a reader needs to judge the table.
pub(super) fn notes(report: &Report, groups: &[Group<'_>]) -> Vec<String> {
    let mut notes: Vec<String> = Vec::new();
    for peer in report.runs.iter().filter_map(|run| run.peer.as_ref()) {
        let note = format!("{} {}: {}", peer.name, peer.version, peer.acknowledgement);
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    let is_faster = |line: &Line<'_>| {
        let Some((cost, baseline)) =
            line.row.cost.and_then(|cost| Some((cost, report.plan.cases.get(cost.baseline)?)))
        else {
            return false;
        };
        cost.p50_us.added.high < 0.0
            && baseline.quorum < line.row.case.quorum
            && baseline.shares_cluster_with(line.row.case)
    };
    let lacks_cost =
        |line: &Line<'_>| line.row.cost.is_none() && report.plan.baseline(line.row.case_number).is_some();
    let is_clean = |run: &Run| run.verified.as_ref().map(|verified| verified.is_clean());
    let checks: Vec<_> = report.runs.iter().filter(|run| run.is_quorate()).map(is_clean).collect();
    let too_few =
        format!("Cases that take no turns need --repeats {PAIRS_MIN} or more to show what they cost.");
    let conditional = [
        (
            lines(groups).any(lacks_cost) && report.runs.iter().all(|run| run.turns.is_empty()),
            too_few.as_str(),
        ),
        (
            lines(groups).any(is_faster),
            "A larger n waits for more, so a gain comes from how the nodes share this machine.",
        ),
        (
            lines(groups).any(|line| line.row.case.durability == Durability::Os),
            "With durability os, a machine that loses power or crashes counts as a lost disk.",
        ),
        (
            lines(groups).any(|line| line.row.case.started_shards() > 1 && line.row.case.capacity.is_none()),
            "All shards share this machine, so more of them need not be faster: see bench-harness scale.",
        ),
        (
            !checks.is_empty() && checks.iter().all(|clean| *clean == Some(true)),
            "Every replica of Quorate had every acknowledged write afterwards.",
        ),
    ];
    notes.extend(conditional.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    notes
}
