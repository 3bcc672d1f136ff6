//! The answer of a report: what each quorum costs, and which failures it survives.
//!
//! One row merges all cases of a quorum that differ only in their load and in their faults:
//!
//! - Throughput, latency and lag are measured under one load, which is the same for all quorums. [`usual`]
//!   selects it.
//! - The highest rate is the highest throughput under any load.
//! - The time for which writes stop comes from all runs in which the leader was killed or paused.
//!
//! The [`rows`] are for programs, and have only this build of Quorate. The [`groups`] are for people.

use std::time::Duration;

use serde::Serialize;

use super::judged;
use super::names::settings_of;
use super::outages::Outages;
use super::question::{Question, compares_quorums};
use super::receipts;
use super::rows::{Row, rows as cases};
use super::waits::{self, Stage, Wait};
use crate::model::figures::{
    Better, LAG_MAX, LAG_P50, LAG_P99, Limit, READ_P50, READ_P99, READS_PER_S, STALE_SHARE, WRITE_MAX,
    WRITE_P50, WRITE_P99, WRITES_PER_S,
};
use crate::model::grouping::group_by;
use crate::model::plan::{Arrivals, Case, Plan, System};
use crate::model::report::{Report, State};
use crate::model::slo::Slo;
use crate::model::statistics::median;
use crate::model::units::{rounded, shown_us};

/// The report compares all quorums under one load. If several numbers of clients were measured, the report
/// picks the load whose number of calls in flight is nearest to this number.
const USUAL_CALLS: u64 = 64;

/// What one quorum costs and survives: a row of the report's summary table.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub(crate) struct AnswerRow {
    /// Number of replicas (m).
    pub(crate) replicas: u8,
    /// Number of replicas that must hold a write durably before it is acknowledged (n).
    pub(crate) quorum: u8,
    /// What a replica must do with a write before it counts as durable.
    pub(crate) durability: String,
    /// The settings, apart from the quorum, in which this row differs from others. Rows with the same
    /// settings form a section of the table. Empty if there are no such settings.
    pub(crate) section: String,
    /// Acknowledged writes per second, under the load at which the report compares all quorums.
    pub(crate) writes_per_second: Option<f64>,
    /// Median latency of writes in microseconds, under the load at which the report compares all quorums.
    pub(crate) p50_us: Option<f64>,
    /// The median of the runs' 99th percentiles of the latency of writes in microseconds, under the load at which
    /// the report compares all quorums.
    pub(crate) p99_us: Option<f64>,
    /// The highest rate of acknowledged writes. None if no load was high enough to show the limit of the
    /// cluster.
    pub(crate) highest_per_second: Option<f64>,
    /// Median lag of the slowest follower, in microseconds.
    pub(crate) lag_p50_us: Option<f64>,
    /// The median of the runs' 99th percentiles of the lag of the slowest follower, in microseconds.
    pub(crate) lag_p99_us: Option<f64>,
    /// Seconds without an acknowledged write after the leader failed. If a run ended before writes went on, the
    /// time until its end counts. Kills come before pauses. None if the leader never failed.
    pub(crate) writes_stopped_s: Option<f64>,
    /// How long writes stopped after the leader was killed, and after it fell silent.
    #[serde(skip)]
    pub(crate) stops: [Option<Stop>; 2],
    /// Whether writes went on before the end of each run in which the leader failed. None if it never failed.
    pub(crate) writes_went_on: Option<bool>,
    /// Number of nodes whose failure does not stop writes, whichever nodes they are.
    pub(crate) node_losses: u8,
    /// Number of disks that can be lost, whichever they are, without losing an acknowledged write.
    pub(crate) disk_losses: u8,
    /// Whether writes resumed only after the failed leader had come back. None if the leader never failed.
    pub(crate) until_back: Option<bool>,
    /// What this quorum adds to the median latency of its baseline, in microseconds. None if it has none.
    pub(crate) adds_us: Option<f64>,
    /// The lower end of the interval of `adds_us`. None if there are too few pairs of runs.
    pub(crate) adds_low_us: Option<f64>,
    /// The upper end of the interval of `adds_us`.
    pub(crate) adds_high_us: Option<f64>,
    /// Whether this quorum could go on under the load. None if the load had faults, or does not show it.
    pub(crate) sustained: Option<bool>,
    /// Whether this quorum sustains the load and meets the plan's latency goal. None without a goal.
    pub(crate) keeps_goal: Option<bool>,
    /// The same, apart from limits on what a fault does.
    #[serde(skip)]
    pub(crate) keeps_goal_without_faults: Option<bool>,
    /// Whether this is the quorum to take in its section. False in an incomplete report, which may lack a better one.
    pub(crate) recommended: bool,
    /// The node that led.
    pub(crate) leader: Option<u8>,
    /// The node whose copy completes the quorum, if that is clearly one.
    pub(crate) waits_for_node: Option<u8>,
    /// The longest stage in the lag of the node whose copy completes the quorum.
    pub(crate) waits_for_stage: Option<Stage>,
    /// Number of voting members that were down, but not by a fault of the harness.
    pub(crate) nodes_down: u8,
    /// Seconds without an acknowledged write after the leader fell silent. None if it never did.
    pub(crate) silent_leader_s: Option<f64>,
    /// What the median write takes at most once the fastest follower is gone. None if writes then stop or pile up, or if the next
    /// quorum was not measured.
    pub(crate) degraded_p50_us: Option<f64>,
    /// Whether the goal is still met then.
    pub(crate) degraded_keeps_goal: Option<bool>,
    /// The 99th percentile of the writes of all runs, in microseconds.
    pub(crate) merged_p99_us: Option<f64>,
    /// The slowest write of all runs, in microseconds.
    pub(crate) max_us: Option<f64>,
    /// The 99th percentile of the slowest follower's lag in all runs, in microseconds.
    pub(crate) merged_lag_p99_us: Option<f64>,
    /// The greatest lag in any run, in microseconds.
    pub(crate) lag_max_us: Option<f64>,
    /// Whether `adds_us` is more than chance explains. None without a baseline, and for receipts.
    pub(crate) adds_certain: Option<bool>,
    /// The calls that were due in all runs.
    pub(crate) calls: Option<u64>,
    /// Those of `calls` that were not acknowledged.
    pub(crate) failed: Option<u64>,
    /// The measured median write without the nearest follower, in microseconds. None if writes stopped.
    pub(crate) follower_down_p50_us: Option<f64>,
    /// The longest downtime in seconds after the leader was killed for good. None if writes did not go on.
    pub(crate) leader_down_s: Option<f64>,
    /// The most acknowledged writes that a run lost with its disks. None if no disk was destroyed.
    pub(crate) lost_writes: Option<u64>,
    /// The same with the disks of the leader and its nearest follower. None if that outage was not measured.
    pub(crate) two_disks_lost_writes: Option<u64>,
    /// The median write under the new leader in the worst run, in microseconds. None if writes did not go on.
    pub(crate) leader_down_p50_us: Option<f64>,
    /// Whether writes stopped without the nearest follower. None if that outage was not measured.
    pub(crate) follower_down_writes_stop: Option<bool>,
    /// Whether writes stopped without the leader. None if that outage was not measured.
    pub(crate) leader_down_writes_stop: Option<bool>,
    /// The longest downtime of any run in seconds, whatever the fault. None if the load had no faults.
    pub(crate) downtime_s: Option<f64>,
    /// False if a run ended before calls succeeded again.
    pub(crate) downtime_ended: Option<bool>,
    /// The longest catch-up of any run in seconds. None unless `caught_up` is true.
    pub(crate) catch_up_s: Option<f64>,
    /// Whether the followers caught up in each run. None if none had to.
    pub(crate) caught_up: Option<bool>,
    /// Answered reads per second. None if the load has no reads.
    pub(crate) reads_per_second: Option<f64>,
    /// The median latency of reads, in microseconds.
    pub(crate) read_p50_us: Option<f64>,
    /// The 99th percentile of the reads of all runs, in microseconds.
    pub(crate) read_p99_us: Option<f64>,
    /// The part of the reads that were stale. It is not rounded, so that it is 0 only if none was.
    pub(crate) stale_share: Option<f64>,
}

impl AnswerRow {
    /// What a quorum survives with these settings, and whom it waits for in the runs of `row`.
    pub(super) fn new(settings: &Case, quorum: u8, section: String, row: Option<&Row<'_>>) -> Self {
        let run = row.filter(|row| row.case.faults.is_empty()).map(Row::typical);
        let wait = run.and_then(|run| Wait::at(quorum, run));
        let followers = run.iter().flat_map(|run| &run.followers);
        Self {
            replicas: settings.replicas,
            quorum,
            durability: settings.durability.to_string(),
            section,
            lag_p50_us: row.and_then(|row| row.figure(&LAG_P50)).map(rounded),
            lag_p99_us: row.and_then(|row| row.of_repeats(&LAG_P99)).map(rounded),
            merged_lag_p99_us: row.and_then(|row| row.figure(&LAG_P99)).map(rounded),
            lag_max_us: row.and_then(|row| row.figure(&LAG_MAX)).map(rounded),
            reads_per_second: row.and_then(|row| row.figure(&READS_PER_S)).map(rounded),
            read_p50_us: row.and_then(|row| row.figure(&READ_P50)).map(rounded),
            read_p99_us: row.and_then(|row| row.figure(&READ_P99)).map(rounded),
            stale_share: row.and_then(|row| row.figure(&STALE_SHARE)),
            calls: row.map(Row::calls),
            failed: row.map(Row::failed),
            node_losses: settings.node_losses(quorum),
            disk_losses: quorum.saturating_sub(1),
            leader: run.and_then(|run| Some(run.leader().filter(|_| settings.shards.is_none())?.node)),
            waits_for_node: wait.filter(|wait| wait.is_clear).map(|wait| wait.node),
            waits_for_stage: wait.and_then(|wait| wait.stage),
            nodes_down: followers.filter(|follower| follower.down && !follower.learner).count() as u8,
            ..Self::default()
        }
    }

    /// Whether this quorum was measured, and neither fell behind the load nor missed the latency goal.
    pub(crate) fn fits(&self) -> bool {
        self.sustained.unwrap_or(self.writes_per_second.is_some()) && self.keeps_goal != Some(false)
    }

    /// Orders quorums by how much they survive: first failed nodes, and then a lost disk, and a failed follower. Further
    /// copies cost time, so they count as a gain only if a goal allows for them.
    pub(crate) fn merit(&self) -> (u8, bool, bool, i16) {
        let copies = i16::from(self.quorum);
        (
            self.node_losses,
            self.quorum > 1,
            self.quorum < self.replicas,
            if self.keeps_goal.is_some() { copies } else { -copies },
        )
    }
}

/// Cases that are compared with each other: a section of the summary table.
pub(crate) struct Group<'a> {
    /// What tells this group from the others. Empty if there are no others.
    pub(crate) title: String,
    pub(crate) lines: Vec<Line<'a>>,
}

/// A case in the summary table.
pub(crate) struct Line<'a> {
    /// What tells this case from the others of its group.
    pub(crate) name: String,
    pub(crate) row: Row<'a>,
    /// The maximum throughput of its quorum, in each repeat. Empty if that was not measured.
    pub(crate) highest_rates: Vec<f64>,
}

impl Line<'_> {
    /// The median write minus that of the baseline, as both are printed.
    pub(crate) fn added_us(&self) -> Option<f64> {
        printed_difference(self.row.figure(&WRITE_P50), self.row.baseline_us)
    }
}

/// Subtracts two times as a reader does, who sees three digits of each.
pub(crate) fn printed_difference(us: Option<f64>, baseline_us: Option<f64>) -> Option<f64> {
    let printed = |us: f64| if us.is_finite() { shown_us(us).micros() } else { None };
    Some(printed(us?)? - printed(baseline_us?)?)
}

pub(crate) fn lines<'g, 'a>(groups: &'g [Group<'a>]) -> impl Iterator<Item = &'g Line<'a>> {
    groups.iter().flat_map(|group| &group.lines)
}

/// Returns the summary table. Cases that only measure the highest rate or a failover of another case have no
/// line of their own.
pub(crate) fn groups(report: &Report) -> Vec<Group<'_>> {
    let quorums = quorums(report);
    let usual = usual(report, &quorums);
    let mut lines = Vec::new();
    let mut rows = cases(report);
    rows.retain(|row| row.case.outage.is_none());
    rows.sort_by_key(|row| row.case_number);
    for row in rows {
        let found = quorums.iter().find(|quorum| quorum.settings == without_load(row.case)).zip(usual);
        let kind = |case: &Case| (case.load.saturates(), case.faults.is_empty());
        if found.is_some_and(|(candidate, usual)| {
            kind(row.case) != kind(usual) && candidate.with_usual_load(usual).is_some()
        }) {
            continue;
        }
        let highest = found.and_then(|(quorum, usual)| quorum.highest(usual));
        let highest_rates = highest.map(|row| WRITES_PER_S.of_runs(&row.runs)).unwrap_or_default();
        lines.push(Line { name: String::new(), row, highest_rates });
    }
    let mut groups = group_by(lines, |one, other| one.row.case.is_compared_with(other.row.case));
    // A list of rates, for example, is easier to read as one group.
    if groups.len() > 1 && groups.iter().all(|group| group.len() == 1) {
        groups = vec![groups.into_iter().flatten().collect()];
    }
    let titles = settings_of(&groups.iter().map(|group| group[0].row.case).collect::<Vec<_>>());
    groups.into_iter().zip(titles).map(|(lines, title)| Group::named(title, lines)).collect()
}

impl<'a> Group<'a> {
    /// The position of a line's baseline in the group.
    pub(crate) fn baseline(&self, line: &Line<'_>, plan: &Plan) -> Option<usize> {
        let case_number = plan.baseline(line.row.case_number)?;
        self.lines.iter().position(|other| other.row.case_number == case_number)
    }

    /// Whether there are several lines, and they differ only in where they read.
    pub(crate) fn compares_reads(&self) -> bool {
        differ_only_in_reads(&Vec::from_iter(self.lines.iter().map(|line| line.row.case)))
    }

    fn named(title: String, mut lines: Vec<Line<'a>>) -> Self {
        let cases: Vec<_> = lines.iter().map(|line| line.row.case).collect();
        let has_builds = cases.iter().any(|case| matches!(case.system, System::Build(_)));
        let has_one_quorum = !compares_quorums(cases.iter().copied());
        let compares_reads = differ_only_in_reads(&cases);
        for ((line, settings), case) in lines.iter_mut().zip(settings_of(&cases)).zip(&cases) {
            line.name = match &case.system {
                System::Build(_) => "other build".to_owned(),
                _ if has_builds => "this build".to_owned(),
                _ if compares_reads => {
                    format!("{} ({})", case.load.read_from.name(), case.load.read_from.consistency())
                }
                _ if settings.is_empty() => format!("n = {}", case.quorum),
                _ if has_one_quorum => settings,
                _ => format!("n = {}, {settings}", case.quorum),
            };
        }
        Self { title: if title.is_empty() { cases[0].place.clone() } else { title }, lines }
    }
}

fn differ_only_in_reads(cases: &[&Case]) -> bool {
    let [first, others @ ..] = cases else { return false };
    let differs = |case: &&Case| case != first && case.reading_from(first.load.read_from) == **first;
    !others.is_empty() && others.iter().all(differs)
}

/// Returns the rows of the summary table. Rows with the same settings follow each other, by rising quorum.
/// Empty if no run has measured Quorate.
pub(crate) fn rows(report: &Report) -> Vec<AnswerRow> {
    let quorums = quorums(report);
    let Some(usual) = usual(report, &quorums) else { return Vec::new() };
    let cases = cases(report);
    let mut rows: Vec<_> = match Question::of(report) {
        Question::Receipts => {
            cases.iter().flat_map(|row| receipts::answers(row, report.plan.slo.as_ref())).collect()
        }
        _ => {
            let answer = |quorum: &Quorum<'_>| {
                quorum.answer(usual, &report.plan, &Outages::of(&quorum.settings, &cases))
            };
            quorums.iter().map(answer).collect()
        }
    };
    for section in
        rows.chunk_by_mut(|one, next| one.section == next.section).filter(|section| section.len() > 1)
    {
        if let Some(best) = section.iter_mut().filter(|row| row.fits()).max_by_key(|row| row.merit()) {
            best.recommended = report.state == State::Complete;
        }
        for at in 0..section.len() {
            // Without its fastest follower, a write waits for the copy that the next quorum waits for now.
            let like = if section[at].quorum == 1 { 1 } else { section[at].quorum + 1 };
            let like = section.iter().find(|row| row.quorum == like && row.replicas > 1);
            (section[at].degraded_p50_us, section[at].degraded_keeps_goal) = like
                .map_or((None, None), |row| {
                    (row.p50_us.filter(|_| row.sustained != Some(false)), row.keeps_goal_without_faults)
                });
        }
    }
    rows
}

/// A quorum with all cases in which it was measured.
struct Quorum<'a> {
    /// The settings that all cases of this quorum share.
    settings: Case,
    section: String,
    rows: Vec<Row<'a>>,
}

/// Groups all cases of Quorate by their quorum and their settings.
fn quorums(report: &Report) -> Vec<Quorum<'_>> {
    let is_this_quorate = |row: &Row<'_>| matches!(row.case.system, System::Quorate | System::Connected(_));
    let rows = cases(report).into_iter().filter(|row| is_this_quorate(row) && row.case.outage.is_none());
    let groups = group_by(rows, |one, other| without_load(one.case) == without_load(other.case));
    let settings: Vec<_> = groups.iter().map(|rows| without_load(rows[0].case)).collect();
    let sections = settings_of(&Vec::from_iter(&settings));
    let quorum = |((rows, settings), section)| Quorum { settings, section, rows };
    let mut quorums: Vec<_> = groups.into_iter().zip(settings).zip(sections.clone()).map(quorum).collect();
    quorums.sort_by_key(|quorum| {
        let section = sections.iter().position(|section| *section == quorum.section);
        (section, quorum.settings.replicas, quorum.settings.quorum)
    });
    quorums
}

/// Returns the case with its faults, durations, amount of load and rate of extra writes (probes) cleared.
/// Cases that differ only in these fields then compare equal, and can be grouped.
fn without_load(case: &Case) -> Case {
    let mut settings = case.clone();
    settings.load.clients = 0;
    settings.load.in_flight = 0;
    settings.load.arrivals = Arrivals::Closed;
    settings.load.duration = Duration::ZERO;
    settings.load.warmup = Duration::ZERO;
    settings.load.deadline = Duration::ZERO;
    settings.faults = Vec::new();
    settings.probes_per_second = 0;
    settings
}

/// Selects the load under which the report compares all quorums, and returns a case with this load.
///
/// Cases without faults are preferred. Among them, clients that wait for each answer come first, then open loops
/// (calls are sent at a given rate), and then closed loops with several calls per client. The best closed loop has the number of calls in flight that
/// is nearest to [`USUAL_CALLS`]. The best open loop has the rate that a search for a latency goal has found,
/// or else the lowest rate.
fn usual<'a>(report: &Report, quorums: &[Quorum<'a>]) -> Option<&'a Case> {
    let found = report.goal.as_ref().and_then(|goal| goal.per_second).unwrap_or(0.0);
    let rank = |case: &&Case| {
        let (is_open, distance) = match case.load.arrivals {
            Arrivals::Closed => (false, case.load.unanswered_max().abs_diff(USUAL_CALLS)),
            Arrivals::Open { per_second, .. } => (true, (per_second - found).abs() as u64),
        };
        (!case.faults.is_empty(), case.load.saturates(), is_open, distance)
    };
    quorums.iter().flat_map(|quorum| &quorum.rows).map(|row| row.case).min_by_key(rank)
}

/// Whether two cases have the same amount of load and the same faults.
fn is_same_load(one: &Case, other: &Case) -> bool {
    let amount = |case: &Case| (case.load.clients, case.load.in_flight, case.load.arrivals);
    amount(one) == amount(other) && one.faults == other.faults
}

impl<'a> Quorum<'a> {
    /// The runs of this quorum that had the same load as the case `usual`. The report compares all quorums
    /// under this load. None if this quorum was measured only with other loads.
    fn with_usual_load(&self, usual: &Case) -> Option<&Row<'a>> {
        self.rows.iter().find(|row| is_same_load(row.case, usual))
    }

    fn answer(&self, usual: &Case, plan: &Plan, outages: &Outages<'_, '_>) -> AnswerRow {
        let (quorum, row) = (self.settings.quorum, self.with_usual_load(usual));
        let base = AnswerRow::new(&self.settings, quorum, self.section.clone(), row);
        let healthy = row.filter(|row| row.case.faults.is_empty());
        let with_faults = row.filter(|row| !row.case.faults.is_empty());
        let catch_up_s = with_faults.and_then(Row::catch_up_s);
        let sustained = healthy.map(|row| !row.often(|run| !run.keeps_up() || !waits::keep_up(quorum, run)));
        let goal = plan.slo.as_ref().filter(|_| row.is_some());
        let keeps = |goal: &Slo| sustained != Some(false) && goal.is_met(|limit| self.worst(limit, plan));
        let stops @ [killed, paused] = [false, true].map(|is_pause| self.stop(is_pause));
        let stop = killed.or(paused);
        let figure = |figure| row?.figure(figure).map(rounded);
        let added = row.and_then(|row| row.cost).map(|cost| cost.p50_us.added);
        let difference_us = || Some(row?.figure(&WRITE_P50)? - row?.baseline_us?);
        AnswerRow {
            writes_per_second: figure(&WRITES_PER_S),
            p50_us: figure(&WRITE_P50),
            p99_us: row.and_then(|row| row.of_repeats(&WRITE_P99)).map(rounded),
            merged_p99_us: figure(&WRITE_P99),
            max_us: figure(&WRITE_MAX),
            adds_certain: difference_us().and(row).map(|row| row.differs_clearly),
            follower_down_p50_us: outages.follower_down_p50_us().filter(|us| us.is_finite()).map(rounded),
            leader_down_s: outages.leader_down_s().filter(|seconds| seconds.is_finite()),
            lost_writes: outages.leader_disk_lost.or(row).and_then(Row::lost_writes),
            two_disks_lost_writes: outages.two_disks_lost.and_then(Row::lost_writes),
            leader_down_p50_us: outages.leader_down_p50_us().map(rounded),
            follower_down_writes_stop: outages.follower_down.map(Row::ends_stopped),
            leader_down_writes_stop: outages.leader_down.map(Row::ends_stopped),
            downtime_s: with_faults.and_then(Row::downtime_s).map(rounded),
            downtime_ended: with_faults.map(|row| !row.ends_stopped()),
            catch_up_s: catch_up_s.filter(|seconds| seconds.is_finite()).map(rounded),
            caught_up: catch_up_s.map(f64::is_finite),
            highest_per_second: self.highest(usual).and_then(|row| row.figure(&WRITES_PER_S)).map(rounded),
            stops,
            writes_stopped_s: stop.map(|stop| stop.seconds),
            writes_went_on: stop.map(|stop| stop.has_ended),
            until_back: stop.map(|_| base.node_losses == 0),
            silent_leader_s: paused.map(|stop| stop.seconds),
            adds_us: added.map(|added| added.amount).or_else(|| difference_us().map(rounded)),
            adds_low_us: added.map(|added| added.low),
            adds_high_us: added.map(|added| added.high),
            sustained,
            keeps_goal: goal.map(keeps),
            keeps_goal_without_faults: goal.map(|goal| {
                keeps(&Slo(goal.0.iter().filter(|limit| !limit.is_of_faults()).cloned().collect()))
            }),
            ..base
        }
    }

    /// The worst value among the cases that a limit judges. A quorum that cannot replace its leader has no bound on what
    /// a fault does.
    fn worst(&self, limit: &Limit, plan: &Plan) -> Option<f64> {
        let rows = self.rows.iter().filter(|row| {
            limit.applies_to(row.case, plan) && (limit.is_of_faults() || row.case.faults.is_empty())
        });
        let worse = if limit.figure.better() == Better::Lower { f64::max } else { f64::min };
        let is_bounded = !limit.is_of_faults() || self.settings.node_losses(self.settings.quorum) > 0;
        rows.filter_map(|row| judged::value(row, limit)).reduce(worse).filter(|_| is_bounded)
    }

    /// How long writes stopped when the leader was paused, or else when it failed in another way.
    fn stop(&self, is_pause: bool) -> Option<Stop> {
        let (mut seconds, mut has_ended) = (Vec::new(), true);
        for run in self.rows.iter().flat_map(|row| &row.runs) {
            for effect in
                run.effects.iter().filter(|effect| effect.hit_leader && effect.is_pause() == is_pause)
            {
                // Before release 0.1.4, an effect had the time of the probes, which notice a silent leader sooner.
                let of_load = run.stop_max_s().filter(|_| is_pause && run.stops.is_none());
                seconds.push(of_load.or(effect.without_writes_s).unwrap_or(run.duration_s - effect.t_s));
                has_ended &= effect.without_writes_s.is_some();
            }
        }
        Some(Stop { seconds: rounded(median(&seconds)?), has_ended })
    }

    /// The case without faults that has the highest rate of acknowledged writes. None if no load was high
    /// enough to show the limit of the cluster.
    fn highest(&self, usual: &Case) -> Option<&Row<'a>> {
        let rows = || self.rows.iter().filter(|row| row.case.faults.is_empty());
        let asks_for_more = |row: &Row<'_>| match row.case.load.arrivals {
            Arrivals::Closed => row.case.load.unanswered_max() > usual.load.unanswered_max(),
            // Calls that waited for a free client, or for a late generator, show no limit of the cluster.
            Arrivals::Open { .. } => {
                row.typical().call_backlog().is_some() && row.typical().queues_in_cluster()
            }
        };
        let rate = |row: &Row<'_>| row.figure(&WRITES_PER_S).unwrap_or(0.0);
        let highest = || rows().max_by(|one, other| rate(one).total_cmp(&rate(other)));
        rows().any(asks_for_more).then(highest).flatten()
    }
}

/// The median time without acknowledged writes after the leader failed.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Stop {
    pub(crate) seconds: f64,
    /// False if a run ended before writes went on.
    pub(crate) has_ended: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::PeerKind;
    use crate::model::plan::System;
    use crate::model::report::Run;
    use crate::model::report::sample::{large, report, run, run_with_a_kill, whole};

    /// A report with these runs, each of a case of its own.
    pub(super) fn report_of(runs: Vec<Run>) -> Report {
        let mut report = report();
        report.runs = runs;
        for (number, run) in report.runs.iter_mut().enumerate() {
            run.case_number = number;
        }
        report
    }

    #[test]
    fn a_row_merges_all_cases_of_a_quorum() {
        let mut highest = run(2);
        highest.case.load.in_flight = 64;
        highest.writes.per_second = 119_000.0;
        let mut killed = run_with_a_kill(2, 0.66);
        killed.writes.per_second = 20_000.0;
        let rows = rows(&report_of(vec![killed, highest, run(2)]));
        assert_eq!(rows.len(), 1);
        let row = &rows[0];
        assert_eq!(
            (row.writes_per_second, row.highest_per_second, row.writes_stopped_s),
            (Some(39_000.0), Some(119_000.0), Some(0.66))
        );
        assert!(row.p99_us > row.p50_us && row.lag_p99_us > Some(0.0), "{row:?}");
    }

    #[test]
    fn writes_that_did_not_go_on_stopped_for_longer_than_the_run_or_until_the_leader_is_back() {
        let stopped = |quorum| {
            let mut killed = run_with_a_kill(quorum, 0.5);
            killed.effects.truncate(1);
            killed.effects[0].without_writes_s = None;
            let row = rows(&report_of(vec![killed])).remove(0);
            (row.writes_stopped_s.unwrap(), row.writes_went_on.unwrap(), row.until_back.unwrap())
        };
        assert_eq!([1, 2, 3].map(stopped), [(7.5, false, true), (7.5, false, false), (7.5, false, true)]);
        assert_eq!(rows(&whole())[1].writes_stopped_s, None);
    }

    #[test]
    fn the_highest_rate_is_unknown_if_no_load_asked_for_more() {
        let with = |change: fn(&mut Case)| {
            let mut other = run(2);
            change(&mut other.case);
            rows(&report_of(vec![run(2), other]))[0].highest_per_second
        };
        let open = |per_second| Arrivals::Open { per_second, spacing: crate::model::plan::Spacing::Poisson };
        assert_eq!(with(|case| case.load.clients = 8), None);
        assert_eq!(with(|case| case.load.clients = 128), Some(39_000.0));
        assert_eq!(rows(&whole())[0].highest_per_second, None);
        let mut late = run(2);
        late.case.load.arrivals = open(41_000.0);
        let by_chance = rows(&report_of(vec![run(2), late.clone()]))[0].highest_per_second;
        assert_eq!(by_chance, None, "fewer calls were due than the rate says, and all were acknowledged");
        late.generator.scheduled = 410_000;
        assert_eq!(
            rows(&report_of(vec![run(2), late.clone()]))[0].highest_per_second,
            None,
            "calls were only not sent"
        );
        late.writes.service_us.p90 = 1e6;
        late.seconds.iter_mut().zip(1..).for_each(|(second, number)| second.p50_us = number * 100_000);
        assert_eq!(rows(&report_of(vec![run(2), late]))[0].highest_per_second, Some(39_000.0));
    }

    #[test]
    fn rows_are_in_rising_order_and_a_quorum_without_the_usual_load_has_no_figures() {
        let mut few = run(1);
        few.case.load.clients = 2;
        let rows = rows(&report_of(vec![run(3), run(2), few]));
        let shown: Vec<_> = rows.iter().map(|row| (row.quorum, row.p50_us.is_some())).collect();
        assert_eq!(shown, [(1, false), (2, true), (3, true)]);
    }

    #[test]
    fn the_answer_says_how_many_nodes_and_disks_may_be_lost() {
        let losses = |replicas, quorum| {
            let mut run = run(1);
            (run.case.replicas, run.case.quorum) = (replicas, quorum);
            let row = rows(&report_of(vec![run])).remove(0);
            (row.node_losses, row.disk_losses)
        };
        assert_eq!([1, 2, 3].map(|quorum| losses(3, quorum)), [(0, 0), (1, 1), (0, 2)]);
        assert_eq!([1, 2, 3, 4, 5].map(|quorum| losses(5, quorum)), [(0, 0), (1, 1), (2, 2), (1, 3), (0, 4)]);
        let mut fixed = run(2);
        fixed.case.leadership.leader = Some(1);
        assert_eq!(rows(&report_of(vec![fixed]))[0].node_losses, 0);
    }

    #[test]
    fn other_systems_are_no_part_of_the_answer() {
        let mut redis = run(2);
        redis.case.system = System::Peer(PeerKind::Redis);
        assert!(rows(&report_of(vec![redis])).is_empty());
        assert_eq!(rows(&large()).iter().map(|row| row.quorum).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn the_file_begins_with_the_answer_and_the_page_explains_it() {
        let json = crate::views::report_json(&whole());
        assert!(json.starts_with("{\n  \"answer\": {\n    \"sentence\": "), "{}", &json[..200]);
        assert_eq!(serde_json::from_str::<Report>(&json).unwrap(), whole());
        let read: serde_json::Value = serde_json::from_str(&json).unwrap();
        let page = include_str!("../../../docs/report-format.md");
        let row = read["answer"]["quorums"][1].as_object().unwrap();
        assert_eq!((row.len(), &row["quorum"], &row["durability"]), (50, &2.into(), &"fsync".into()));
        for name in row.keys() {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn the_lag_is_that_of_the_slowest_follower() {
        let lag = |lags_us: [f64; 2]| {
            let mut run = run(2);
            for (follower, p99) in run.followers.iter_mut().zip(lags_us) {
                follower.lag_us.as_mut().unwrap().p99 = p99;
            }
            rows(&report_of(vec![run]))[0].lag_p99_us
        };
        assert_eq!([[900.0, 100.0], [100.0, 900.0]].map(lag), [Some(900.0); 2]);
    }
}
