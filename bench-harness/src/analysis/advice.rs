//! Decides which quorum to take, and finds what its figures do not say.

use std::cmp::Reverse;

use quorate_protocol::Durability;

use super::answer::{self, AnswerRow, Group, Line, lines};
use super::question::Question;
use super::waits::Wait;
use crate::model::grouping::group_by;
use crate::model::plan::{Arrivals, Case, System};
use crate::model::report::{Report, State};

/// What to do about the quorums of one section. A quorum *fits* if it sustains the load, and meets the goal, if any.
#[derive(PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Of the quorums that fit, `best` tolerates failures best.
    Use {
        best: u8,
        fitting: Vec<u8>,
        needs_fastest_follower: bool,
    },
    /// A quorum fits although a `smaller` one does not, which must be chance.
    Implausible {
        best: u8,
        smaller: u8,
    },
    /// Only one quorum was measured.
    Single {
        quorum: u8,
        fits: bool,
    },
    NoneFits,
    Incomplete,
    /// A running cluster lost its leader during the measurement.
    LostLeader,
    /// A running cluster is so slow at its own quorum that its receipts say nothing about a smaller one.
    TooSlow,
}

/// The quorum that survives most, if that alone decides: there is no goal, and all quorums sustain the load.
pub(crate) fn safest<'r>(report: &Report, rows: &'r [AnswerRow]) -> Option<&'r AnswerRow> {
    let has_one_size = rows.iter().all(|row| row.replicas == rows[0].replicas);
    let is_one_choice = Question::of(report) == Question::Quorums
        || (Question::of(report) == Question::Receipts && has_one_size);
    let decides = is_one_choice && report.plan.slo.is_none() && rows.iter().all(AnswerRow::fits);
    if !decides || report.state != State::Complete {
        return None;
    }
    rows.iter().min_by_key(|row| (Reverse(row.merit()), row.replicas))
}

/// Each verdict, with the names of the sections that have it.
pub(crate) fn verdicts<'r>(report: &Report, rows: &'r [AnswerRow]) -> Vec<(Verdict, Vec<&'r str>)> {
    let sections = rows.chunk_by(|one, next| one.section == next.section);
    let groups = group_by(sections, |one, other| verdict(report, one) == verdict(report, other));
    let names = |sections: &[&'r [AnswerRow]]| sections.iter().map(|rows| rows[0].section.as_str()).collect();
    groups.iter().map(|sections| (verdict(report, sections[0]), names(sections))).collect()
}

fn verdict(report: &Report, section: &[AnswerRow]) -> Verdict {
    let Some(best) = section.iter().find(|row| row.recommended) else {
        let is_unknown =
            |row: &AnswerRow| row.sustained.is_none() && Question::of(report) == Question::Receipts;
        return match section {
            [.., last] if is_unknown(last) => Verdict::LostLeader,
            _ if report.state != State::Complete => Verdict::Incomplete,
            [only] => Verdict::Single { quorum: only.quorum, fits: only.fits() },
            [first, ..] if is_unknown(first) => Verdict::TooSlow,
            _ => Verdict::NoneFits,
        };
    };
    match section.iter().find(|row| !row.fits() && row.quorum < best.quorum && row.merit() > best.merit()) {
        Some(smaller) => Verdict::Implausible { best: best.quorum, smaller: smaller.quorum },
        None => Verdict::Use {
            best: best.quorum,
            fitting: section.iter().filter(|row| row.fits()).map(|row| row.quorum).collect(),
            needs_fastest_follower: best.quorum > 1 && best.degraded_keeps_goal == Some(false),
        },
    }
}

/// The rows of the recommended quorums, or all if none is recommended.
pub(crate) fn recommended(report: &Report) -> Vec<AnswerRow> {
    let mut rows = answer::rows(report);
    if let Some(best) = safest(report, &rows).cloned() {
        rows.retain(|row| (row.replicas, row.quorum) == (best.replicas, best.quorum));
    } else if rows.iter().any(|row| row.recommended) {
        rows.retain(|row| row.recommended);
    }
    rows
}

/// Returns the number of replicas, if the report has both the smallest and the largest quorum, and no fault has shown
/// what speaks against them.
pub(crate) fn replicas_with_hidden_risks(report: &Report) -> Option<u8> {
    let cases = &report.plan.cases;
    let replicas = cases.first()?.replicas;
    let has = |quorum| cases.iter().any(|case| case.receipts || case.quorum == quorum);
    let applies = cases.iter().all(|case| case.replicas == replicas && case.faults.is_empty());
    (applies && replicas > 2 && has(1) && has(replicas)).then_some(replicas)
}

/// What writes do once the fastest follower is gone.
pub(crate) enum Degraded {
    Stop,
    Backlog,
    /// The most that the median write takes, if that is known.
    MedianUs(Option<f64>),
}

/// What writes would do at the quorum of `row`, which is in `section`.
pub(crate) fn degraded(row: &AnswerRow, section: &[AnswerRow]) -> Degraded {
    let is_next_overloaded =
        |next: &AnswerRow| next.quorum == row.quorum + 1 && next.sustained == Some(false);
    if row.quorum + row.nodes_down >= row.replicas || row.follower_down_writes_stop == Some(true) {
        Degraded::Stop
    } else if row.quorum > 1 && section.iter().any(is_next_overloaded) {
        Degraded::Backlog
    } else {
        Degraded::MedianUs(row.degraded_p50_us)
    }
}

/// What each quorum waits for, as far as that is clear. Empty unless the cases differ only in their quorum.
pub(crate) fn waits<'a>(group: &Group<'a>) -> Vec<(u8, Wait<'a>)> {
    let rows = group.lines.iter().map(|line| &line.row);
    let waits: Vec<_> = rows
        .filter(|row| row.case.quorum > 1 && row.case.faults.is_empty())
        .filter_map(|row| Some((row.case.quorum, Wait::at(row.case.quorum, row.typical())?)))
        .filter(|(_, wait)| wait.is_clear || wait.stage.is_some())
        .collect();
    if waits.is_sorted_by(|(one, _), (next, _)| one < next) { waits } else { Vec::new() }
}

/// The most acknowledged data that was on the leader's disk alone at n = 1: what the quickest follower lacked.
pub(crate) struct AtRisk<'a> {
    pub(crate) place: &'a str,
    pub(crate) writes: u64,
    pub(crate) lag_us: Option<f64>,
    pub(crate) is_growing: bool,
}

pub(crate) fn at_risk<'a>(groups: &[Group<'a>]) -> Option<AtRisk<'a>> {
    let (run, quickest) = lines(groups)
        .map(|line| &line.row)
        .filter(|row| (row.case.quorum == 1 || row.case.receipts) && row.case.faults.is_empty())
        .flat_map(|row| row.runs.iter().copied())
        .filter_map(|run| {
            Some((run, run.followers.iter().min_by_key(|follower| follower.entries_behind_max)?))
        })
        .max_by_key(|(_, follower)| follower.entries_behind_max)?;
    let sampled_us = quickest.samples.iter().map(|sample| sample.lag_us as f64);
    Some(AtRisk {
        place: &run.case.place,
        writes: quickest.entries_behind_max,
        lag_us: sampled_us.chain(quickest.lag_us.as_ref().map(|lag| lag.max)).reduce(f64::max),
        is_growing: run.backlog_of(quickest).is_some(),
    })
}

/// A way in which the table could mislead.
pub(crate) enum Pitfall {
    FullLoad,
    LargerQuorumIsFaster,
    DurabilityOs,
    ShardsShareMachine,
}

pub(crate) fn pitfalls(report: &Report) -> Vec<Pitfall> {
    let groups = answer::groups(report);
    let has = |is_so: fn(&Case) -> bool| lines(&groups).any(|line| is_so(line.row.case));
    let is_full_load = |case: &Case| {
        case.system == System::Quorate && case.load.arrivals == Arrivals::Closed && case.faults.is_empty()
    };
    let pitfalls = [
        matches!(&report.plan.cases[..], [only] if is_full_load(only)).then_some(Pitfall::FullLoad),
        lines(&groups)
            .any(|line| beats_smaller_quorum(line, report))
            .then_some(Pitfall::LargerQuorumIsFaster),
        has(|case| case.durability == Durability::Os).then_some(Pitfall::DurabilityOs),
        has(|case| case.started_shards() > 1 && case.capacity.is_none())
            .then_some(Pitfall::ShardsShareMachine),
    ];
    pitfalls.into_iter().flatten().collect()
}

fn beats_smaller_quorum(Line { row, .. }: &Line<'_>, report: &Report) -> bool {
    let Some(cost) = row.cost else { return false };
    let baseline = &report.plan.cases[cost.baseline];
    cost.p50_us.added.high < 0.0
        && baseline.quorum < row.case.quorum
        && Case { quorum: baseline.quorum, ..row.case.clone() } == *baseline
}
