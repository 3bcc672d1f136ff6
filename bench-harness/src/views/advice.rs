//! Words for the conclusion of a report: which quorum to take, what it pays for, and what the figures do not say.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::document::{Document, Paragraph};
use super::troubles::waited;
use crate::analysis::advice::{self, AtRisk, Degraded, Pitfall, Verdict};
use crate::analysis::answer::{self, AnswerRow, Group, Stop};
use crate::analysis::question::Question;
use crate::analysis::stalls::Stall;
use crate::model::report::{PeerDescription, Report};
use crate::model::statistics::Spread;
use crate::model::units::{counted, listed, named_nodes, shown_us, us, without_writes};

/// Recommends a quorum, and says if it did not survive a failure that it should.
pub(super) fn choice(report: &Report) -> Paragraph {
    let sizes: BTreeSet<_> =
        advice::recommended(report).iter().map(|row| (row.replicas, row.quorum)).collect();
    let stalls = sizes.into_iter().filter_map(|(replicas, quorum)| Stall::longest(report, replicas, quorum));
    recommendation(report).into_iter().chain(stalls.flat_map(|stall| stalled(&stall))).collect()
}

/// Says of a report with one quorum if that did not survive a failure that it should.
pub(super) fn stall(report: &Report) -> Option<Paragraph> {
    let case = report.plan.cases.iter().find(|case| case.outage.is_some())?;
    Some(stalled(&Stall::longest(report, case.replicas, case.quorum)?).into())
}

/// What was measured, and its cause.
fn stalled(stall: &Stall<'_>) -> [String; 2] {
    let Stall { case, failed, seconds } = stall;
    let place = if case.place.is_empty() { String::new() } else { format!(" with {}", case.place) };
    let measured = format!(
        "At n = {}{place}, no write succeeded for {} after {} had failed.",
        case.quorum,
        without_writes(*seconds),
        named_nodes(failed)
    );
    let cause = match stall.round_trip_beyond_timeout() {
        Some(time) => format!(
            "The others need a round trip of {}, so raise the nodes' --election-timeout-ms above that.",
            us(Some(time.as_micros() as f64))
        ),
        None => "No emulated delay explains that: measure longer, on an idle machine.".to_owned(),
    };
    [measured, cause]
}

fn recommendation(report: &Report) -> Paragraph {
    let rows = answer::rows(report);
    if let Some(best) = advice::safest(report, &rows) {
        let name = format!("n = {} of {}", best.quorum, best.replicas);
        return match best.node_losses {
            0 if best.replicas == 1 => {
                vec![format!("One replica leaves no choice: {}.", survives(best, report))]
            }
            0 => vec![
                "At each of these quorums, one failed node can stop writes.".to_owned(),
                format!("At {name}, {}.", survives(best, report)),
            ],
            _ => vec![format!("Use {name}: {}.", survives(best, report))],
        };
    }
    let verdicts = advice::verdicts(report, &rows);
    let mut sentences = Vec::new();
    for (verdict, sections) in &verdicts {
        let clause = describe(verdict, report);
        sentences.push(match verdicts.len() {
            1 => clause[..1].to_uppercase() + &clause[1..],
            _ => format!("With {}, {clause}", listed(sections)),
        });
        if let Verdict::Use { needs_fastest_follower: true, .. } = verdict {
            sentences.push("Without its fastest follower, it may miss the goal.".to_owned());
        }
    }
    sentences
}

fn describe(verdict: &Verdict, report: &Report) -> String {
    let (verb, what) = match &report.plan.slo {
        Some(goal) => ("meet", goal.to_string()),
        None => ("sustain", "this load".to_owned()),
    };
    match verdict {
        Verdict::Use { best, fitting, .. } => {
            let why = match fitting.len() {
                1 => format!("no other n {verb}s {what}"),
                _ => {
                    format!("n = {} {verb} {what}, and n = {best} tolerates failures best", numbers(fitting))
                }
            };
            format!("use n = {best}{}: {why}.", if *best == 1 { " only if you can lose writes" } else { "" })
        }
        Verdict::Implausible { best, smaller } => {
            format!(
                "measure longer: n = {best} {verb}s {what}, but n = {smaller} does not, though it waits for less."
            )
        }
        Verdict::Single { quorum, fits: true } => format!("the cluster {verb}s {what} at n = {quorum}."),
        Verdict::Single { quorum, fits: false } => {
            format!("the cluster does not {verb} {what} at n = {quorum}.")
        }
        Verdict::NoneFits => format!("no n {verb}s {what}."),
        Verdict::Incomplete => "no n is recommended, as the report is incomplete.".to_owned(),
        Verdict::LostLeader => "measure again: the cluster lost its leader meanwhile.".to_owned(),
        Verdict::TooSlow => {
            "measure again with a lower --rate: the cluster is too slow at its own n to show a smaller one."
                .to_owned()
        }
    }
}

fn numbers<'n>(numbers: impl IntoIterator<Item = &'n u8>) -> String {
    listed(&Vec::from_iter(numbers.into_iter().map(u8::to_string)))
}

/// The write latency and the lag at the recommended quorums.
pub(super) fn latency(report: &Report) -> Option<String> {
    let mut rows = advice::recommended(report);
    rows.retain(|row| row.p50_us.is_some());
    let quorums: BTreeSet<_> = rows.iter().map(|row| row.quorum).collect();
    let median = time_range(rows.iter().filter_map(|row| row.p50_us))?;
    let lag = time_range(rows.iter().filter_map(|row| row.lag_p50_us));
    let lag = lag.map(|lag| format!(", and the median lag is {lag}")).unwrap_or_default();
    Some(format!("At n = {}, the median write takes {median}{lag}.", numbers(&quorums)))
}

/// What speaks against the quorums at both ends, unless the report has measured it.
pub(super) fn risks(report: &Report) -> Option<String> {
    let replicas = advice::replicas_with_hidden_risks(report)?;
    Some(format!("At n = 1 a lost disk can lose writes, and at n = {replicas} any failed node stops them."))
}

/// The lowest and the highest of some times, or one time if they look the same.
fn time_range(times_us: impl Iterator<Item = f64>) -> Option<String> {
    let [low, high] = Spread::of(&Vec::from_iter(times_us))?.range.map(shown_us);
    Some(if low == high { low.to_string() } else { format!("{low}–{high}") })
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
        let failover = match Stall::longest(report, row.replicas, row.quorum) {
            Some(stall) => format!(" {}", stalled(&stall).join(" ")),
            None => failover(row).unwrap_or_default(),
        };
        format!("At n = {}{of}, {}.{failover}", row.quorum, survives(row, report))
    };
    rows.iter().map(sentence).collect()
}

/// Adds a table of what a write costs at each n once the fastest follower is gone.
pub(super) fn without_fastest_follower(document: &mut Document, report: &Report) {
    let rows = answer::rows(report);
    if rows.iter().all(|row| row.degraded_p50_us.is_none())
        || report.plan.cases.iter().all(|case| !case.faults.is_empty())
    {
        return;
    }
    let quorums: BTreeSet<_> = rows.iter().map(|row| row.quorum).collect();
    let line = |section: &[AnswerRow]| {
        let cell = |quorum: &u8| {
            let row = section.iter().find(|row| row.quorum == *quorum);
            match row.map_or(Degraded::MedianUs(None), |row| advice::degraded(row, section)) {
                Degraded::Stop => "no writes".to_owned(),
                Degraded::Backlog => "a backlog".to_owned(),
                Degraded::MedianUs(median) => us(median),
            }
        };
        [section[0].section.clone()].into_iter().chain(quorums.iter().map(cell)).collect()
    };
    let titles: Vec<_> = quorums.iter().map(|quorum| format!("n = {quorum}")).collect();
    let header: Vec<_> = [""].into_iter().chain(titles.iter().map(String::as_str)).collect();
    let lines = rows.chunk_by(|one, next| one.section == next.section).map(line).collect();
    let caption = "Without the fastest follower, expect a median write of up to";
    document.sections(caption, &header, vec![(String::new(), lines)]);
}

/// Says how soon writes go on after the leader fails. Names the section, as a failover takes longer over slower links.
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

fn survives(row: &AnswerRow, report: &Report) -> String {
    let writes = match row.node_losses {
        0 if row.quorum == row.replicas => "stop while any node is down".to_owned(),
        0 => "stop while the leader is down or silent".to_owned(),
        _ if Stall::longest(report, row.replicas, row.quorum).is_some() => {
            "can stop when a node fails".to_owned()
        }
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
    let waits = advice::waits(group);
    let ((quorum, wait), further) = waits.split_first()?;
    let further: String =
        further.iter().map(|(quorum, wait)| format!(", n = {quorum} for {}", waited(wait))).collect();
    Some(match group.title.as_str() {
        "" => format!("Here n = {quorum} waits for {}{further}.", waited(wait)),
        title => format!("With {title}, n = {quorum} waits for {}{further}.", waited(wait)),
    })
}

pub(super) fn on_one_disk(groups: &[Group<'_>]) -> Option<String> {
    let AtRisk { place, writes, lag_us, is_growing } = advice::at_risk(groups)?;
    let place = if place.is_empty() { String::new() } else { format!(" with {place}") };
    let growing = if is_growing { ", and more each second" } else { "" };
    Some(format!(
        "At n = 1{place}, losing the leader's disk would have lost up to {} (the last {}){growing}.",
        counted(writes, "acknowledged write"),
        us(lag_us)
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
    let peers = report.runs.iter().filter_map(|run| run.peer.as_ref());
    let weaker_guarantees: BTreeSet<_> = peers.filter(|peer| peer.is_weaker()).map(guarantee).collect();
    let pitfalls = advice::pitfalls(report).into_iter().map(|pitfall| match pitfall {
        Pitfall::FullLoad if Question::of(report) == Question::Reads => {
            "At full load, latency is mostly queueing. Try --read-from leader,spread,nearest --rate 1k next."
        }
        Pitfall::FullLoad => "At full load, latency is mostly queueing. Try --quorum all --rate 1k next.",
        Pitfall::LargerQuorumIsFaster => {
            "A larger n waits for more, so a gain comes from how the nodes share this machine."
        }
        Pitfall::DurabilityOs => {
            "With durability os, a machine that loses power or crashes counts as a lost disk."
        }
        Pitfall::ShardsShareMachine => {
            "All shards share this machine, so more of them need not be faster: see bench-harness scale."
        }
    });
    weaker_guarantees.into_iter().chain(pitfalls.map(str::to_owned)).collect()
}
