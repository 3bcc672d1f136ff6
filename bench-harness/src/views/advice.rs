//! The conclusion of a report: which quorum to take, what it pays for, and what the figures do not say.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_protocol::Durability;

use super::document::Document;
use super::summary::signed;
use super::troubles::waited;
use crate::analysis::answer::{self, AnswerRow, Group, Line, Stop};
use crate::analysis::question::Question;
use crate::analysis::rows::Row;
use crate::analysis::waits::Wait;
use crate::model::grouping::group_by;
use crate::model::plan::{Arrivals, Case, System};
use crate::model::report::{Follower, PeerDescription, Report, Run, State};
use crate::model::statistics::Spread;
use crate::model::units::{counted, listed, us, without_writes};

/// Returns the sentences that recommend a quorum.
pub(super) fn choice(report: &Report) -> String {
    let rows = answer::rows(report);
    if let Some(best) = safest(report, &rows) {
        let name = format!("n = {} of {}", best.quorum, best.replicas);
        return match best.node_losses {
            0 if best.replicas == 1 => format!("One replica leaves no choice: {}.", survives(best)),
            0 => {
                format!(
                    "At each of these quorums, one failed node can stop writes. At {name}, {}.",
                    survives(best)
                )
            }
            _ => format!("Use {name}: {}.", survives(best)),
        };
    }
    // Sections with the same verdict share a sentence.
    let sections = rows.chunk_by(|one, next| one.section == next.section);
    let groups = group_by(sections, |one, other| verdict(report, one) == verdict(report, other));
    let sentences = groups.iter().map(|sections| {
        let verdict = verdict(report, sections[0]);
        let names: Vec<_> = sections.iter().map(|rows| rows[0].section.as_str()).collect();
        match groups.len() {
            1 => verdict[..1].to_uppercase() + &verdict[1..],
            _ => format!("With {}, {verdict}", listed(&names)),
        }
    });
    sentences.collect::<Vec<_>>().join(" ")
}

/// The write latency and the lag at the recommended quorums, or at all if none is recommended.
pub(super) fn latency(report: &Report) -> Option<String> {
    let mut rows = answer::rows(report);
    if let Some(best) = safest(report, &rows).cloned() {
        rows.retain(|row| (row.replicas, row.quorum) == (best.replicas, best.quorum));
    } else if rows.iter().any(|row| row.recommended) {
        rows.retain(|row| row.recommended);
    }
    rows.retain(|row| row.p50_us.is_some());
    let quorums: BTreeSet<_> = rows.iter().map(|row| row.quorum).collect();
    let quorums = listed(&Vec::from_iter(quorums.iter().map(u8::to_string)));
    let median = time_range(rows.iter().filter_map(|row| row.p50_us))?;
    let lag = time_range(rows.iter().filter_map(|row| row.lag_p50_us));
    let lag = lag.map(|lag| format!(", and the median lag is {lag}")).unwrap_or_default();
    Some(format!("At n = {quorums}, the median write takes {median}{lag}."))
}

/// What speaks against the quorums at both ends, unless the report has measured it.
pub(super) fn risks(report: &Report) -> Option<String> {
    let cases = &report.plan.cases;
    let has = |is_end: fn(&Case) -> bool| cases.iter().any(|case| case.receipts || is_end(case));
    let replicas = cases.first()?.replicas;
    let applies = cases.iter().all(|case| case.replicas == replicas && case.faults.is_empty());
    (applies && replicas > 2 && has(|case| case.quorum == 1) && has(|case| case.quorum == case.replicas))
        .then(|| {
            format!("At n = 1 a lost disk can lose writes, and at n = {replicas} any failed node stops them.")
        })
}

/// The lowest and the highest of some times, or one time if they look the same.
fn time_range(times_us: impl Iterator<Item = f64>) -> Option<String> {
    let [low, high] = Spread::of(&Vec::from_iter(times_us))?.range.map(signed);
    Some(if low == high { low } else { format!("{low}–{high}") })
}

/// The quorum that survives most, if that alone decides: there is no goal, and all quorums sustain the load.
fn safest<'r>(report: &Report, rows: &'r [AnswerRow]) -> Option<&'r AnswerRow> {
    let has_one_size = rows.iter().all(|row| row.replicas == rows[0].replicas);
    let is_one_choice = Question::of(report) == Question::Quorums
        || (Question::of(report) == Question::Receipts && has_one_size);
    let decides = is_one_choice && report.plan.slo.is_none() && rows.iter().all(AnswerRow::fits);
    if !decides || report.state != State::Complete {
        return None;
    }
    rows.iter().min_by_key(|row| (Reverse(row.merit()), row.replicas))
}

/// Which quorums of a section meet the goal or sustain the load, and which of them to take.
fn verdict(report: &Report, section: &[AnswerRow]) -> String {
    let fit: Vec<_> = section.iter().filter(|row| row.fits()).map(|row| row.quorum.to_string()).collect();
    let (verb, what) = report
        .plan
        .slo
        .as_ref()
        .map_or(("sustain", "this load".to_owned()), |goal| ("meet", goal.to_string()));
    let Some(best) = section.iter().find(|row| row.recommended) else {
        return match section {
            [.., last] if last.sustained.is_none() && Question::of(report) == Question::Receipts => "measure again: the cluster lost its leader meanwhile.".to_owned(),
            _ if report.state != State::Complete => "no n is recommended, as the report is incomplete.".to_owned(),
            [only] if only.fits() => format!("the cluster {verb}s {what} at n = {}.", only.quorum),
            [only] => format!("the cluster does not {verb} {what} at n = {}.", only.quorum),
            [first, ..] if first.sustained.is_none() && Question::of(report) == Question::Receipts => "measure again with a lower --rate: the cluster is too slow at its own n to show a smaller one.".to_owned(),
            _ => format!("no n {verb}s {what}."),
        };
    };
    let why = match &fit[..] {
        [_] => format!("no other n {verb}s {what}"),
        _ => format!("n = {} {verb} {what}, and n = {} tolerates failures best", listed(&fit), best.quorum),
    };
    match section.iter().find(|row| !row.fits() && row.quorum < best.quorum && row.merit() > best.merit()) {
        Some(smaller) => format!(
            "measure longer: n = {} {verb}s {what}, but n = {} does not, though it waits for less.",
            best.quorum, smaller.quorum
        ),
        None if best.quorum == 1 => format!("use n = 1 only if you can lose writes: {why}."),
        None if best.degraded_keeps_goal == Some(false) => {
            format!("use n = {}: {why}. Without its fastest follower, it may miss the goal.", best.quorum)
        }
        None => format!("use n = {}: {why}.", best.quorum),
    }
}

/// Says which failures each quorum survives, and how long a failover takes.
pub(super) fn survivals(report: &Report) -> Vec<String> {
    let mut rows = answer::rows(report);
    let size = |row: &AnswerRow| (row.replicas, row.quorum);
    let has_one_size = rows.iter().all(|row| row.replicas == rows[0].replicas);
    rows.sort_by_key(|row| (size(row), Reverse(row.nodes_down)));
    rows.dedup_by_key(|row| size(row));
    let sentence = |row: &AnswerRow| {
        let of = if has_one_size { String::new() } else { format!(" of {}", row.replicas) };
        format!("At n = {}{of}, {}.{}", row.quorum, survives(row), failover(row).unwrap_or_default())
    };
    rows.iter().map(sentence).collect()
}

/// Adds a table of what a write costs at each n once the fastest follower is gone.
pub(super) fn bad_day(document: &mut Document, report: &Report) {
    let rows = answer::rows(report);
    if rows.iter().all(|row| row.degraded_p50_us.is_none())
        || report.plan.cases.iter().all(|case| !case.faults.is_empty())
    {
        return;
    }
    let quorums: BTreeSet<_> = rows.iter().map(|row| row.quorum).collect();
    let line = |section: &[AnswerRow]| {
        let cell = |quorum: &u8| match section.iter().find(|row| row.quorum == *quorum) {
            Some(row) if row.quorum + row.nodes_down >= row.replicas => "no writes".to_owned(),
            Some(row)
                if row.quorum > 1
                    && section
                        .iter()
                        .any(|next| next.quorum == row.quorum + 1 && next.sustained == Some(false)) =>
            {
                "a backlog".to_owned()
            }
            row => us(row.and_then(|row| row.degraded_p50_us)),
        };
        [section[0].section.clone()].into_iter().chain(quorums.iter().map(cell)).collect()
    };
    let titles: Vec<_> = quorums.iter().map(|quorum| format!("n = {quorum}")).collect();
    let header: Vec<_> = [""].into_iter().chain(titles.iter().map(String::as_str)).collect();
    let lines = rows.chunk_by(|one, next| one.section == next.section).map(line).collect();
    let caption = "Without the fastest follower, expect a median write of up to";
    document.sections(caption, &header, vec![(String::new(), lines)]);
}

pub(super) fn lines<'g, 'a>(groups: &'g [Group<'a>]) -> impl Iterator<Item = &'g Line<'a>> {
    groups.iter().flat_map(|group| &group.lines)
}

/// Names the section, as a failover takes longer over slower links.
fn failover(row: &AnswerRow) -> Option<String> {
    let after = |(stop, how): (Option<Stop>, &str)| {
        Some(format!(
            "{} {} if the leader {how}",
            if stop?.has_ended { "after" } else { "not within" },
            without_writes(stop?.seconds)
        ))
    };
    let stops: Vec<_> = row.stops.into_iter().zip(["is killed", "falls silent"]).filter_map(after).collect();
    let place = if row.section.is_empty() { "Here".to_owned() } else { format!("With {},", row.section) };
    (row.node_losses > 0 && !stops.is_empty()).then(|| format!(" {place} writes go on {}.", listed(&stops)))
}

fn survives(row: &AnswerRow) -> String {
    let writes = match row.node_losses {
        0 if row.quorum == row.replicas => "stop while any node is down".to_owned(),
        0 => "stop while the leader is down or silent".to_owned(),
        nodes if nodes <= row.nodes_down => "can stop if one more node fails".to_owned(),
        nodes if row.nodes_down > 0 => {
            format!("go on with {} down", counted((nodes - row.nodes_down).into(), "more node"))
        }
        1 => "go on when any node fails".to_owned(),
        nodes => format!("go on when any {nodes} nodes fail"),
    };
    match row.disk_losses {
        0 => format!("writes {writes}, and a lost disk can lose data"),
        1 => format!("writes {writes}, and a lost disk loses no data"),
        disks => format!("writes {writes}, and {disks} lost disks lose no data"),
    }
}

/// Which replica and stage each further copy waits for, if the cases of a group differ only in their quorum.
pub(super) fn waits(group: &Group<'_>) -> Option<String> {
    let rows = group
        .lines
        .iter()
        .map(|line| &line.row)
        .filter(|row| row.case.quorum > 1 && row.case.faults.is_empty());
    let waits: Vec<_> = rows
        .filter_map(|row| Some((row.case.quorum, Wait::at(row.case.quorum, row.typical())?)))
        .filter(|(_, wait)| wait.is_clear || wait.stage.is_some())
        .collect();
    let ((quorum, wait), further) =
        waits.split_first().filter(|_| waits.is_sorted_by(|one, next| one.0 < next.0))?;
    let further: String =
        further.iter().map(|(quorum, wait)| format!(", n = {quorum} for {}", waited(wait))).collect();
    Some(match group.title.as_str() {
        "" => format!("Here n = {quorum} waits for {}{further}.", waited(wait)),
        title => format!("With {title}, n = {quorum} waits for {}{further}.", waited(wait)),
    })
}

/// The most acknowledged data that is on the leader's disk alone at n = 1: what the quickest follower lacks.
pub(super) fn on_one_disk<'r>(rows: impl Iterator<Item = &'r Row<'r>>) -> Option<String> {
    let at_risk =
        |run: &'r Run| Some((run, run.followers.iter().min_by_key(|follower| follower.entries_behind_max)?));
    let alone = rows.filter(|row| (row.case.quorum == 1 || row.case.receipts) && row.case.faults.is_empty());
    let (run, quickest) = alone
        .flat_map(|row| row.runs.iter().copied())
        .filter_map(at_risk)
        .max_by_key(|(_, follower)| follower.entries_behind_max)?;
    let Follower { entries_behind_max, samples, lag_us, .. } = quickest;
    let lags_us = samples.iter().map(|sample| sample.lag_us as f64).chain(lag_us.as_ref().map(|lag| lag.max));
    let place = if run.case.place.is_empty() { String::new() } else { format!(" with {}", run.case.place) };
    let growing = if run.backlog_of(quickest).is_some() { ", and more each second" } else { "" };
    Some(format!(
        "At n = 1{place}, losing the leader's disk would have lost up to {} (the last {}){growing}.",
        counted(*entries_behind_max, "acknowledged write"),
        us(lags_us.reduce(f64::max))
    ))
}

/// What an acknowledged write survives in each other store.
pub(super) fn guarantees(report: &Report) -> BTreeSet<String> {
    report.runs.iter().filter_map(|run| run.peer.as_ref()).map(guarantee).collect()
}

fn guarantee(peer: &PeerDescription) -> String {
    format!("{} {}: {}", peer.name, peer.version, peer.acknowledgement)
}

/// What a reader needs to judge the table.
pub(super) fn notes(report: &Report) -> Vec<String> {
    let groups = &answer::groups(report);
    let peers = report.runs.iter().filter_map(|run| run.peer.as_ref());
    let weaker_guarantees: BTreeSet<_> = peers.filter(|peer| peer.is_weaker()).map(guarantee).collect();
    let mut notes = Vec::from_iter(weaker_guarantees);
    let is_faster = |line: &Line<'_>| {
        let Some(cost) = line.row.cost else { return false };
        let baseline = &report.plan.cases[cost.baseline];
        cost.p50_us.added.high < 0.0
            && baseline.quorum < line.row.case.quorum
            && Case { quorum: baseline.quorum, ..line.row.case.clone() } == *baseline
    };
    let is_full_load = |case: &Case| {
        case.system == System::Quorate && case.load.arrivals == Arrivals::Closed && case.faults.is_empty()
    };
    let conditional = [
        (
            matches!(&report.plan.cases[..], [only] if is_full_load(only)),
            "At full load, latency is mostly queueing. Try --quorum all --rate 1k next.",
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
    ];
    notes.extend(conditional.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
    notes
}
