//! The summary that a report begins with, called its answer: what each quorum costs, and which failures it
//! survives.
//!
//! The summary table has one row for each quorum, which merges all cases of this quorum. They may differ in
//! their load and in their faults:
//!
//! - Throughput, latency and lag are measured under one load, which is the same for all quorums. [`usual`]
//!   selects it.
//! - The highest rate is the highest throughput under any load.
//! - The time for which writes stop comes from all runs in which the leader was killed or paused.
//!
//! Other systems than Quorate are not part of the summary.

mod sentence;

use quorate_protocol::Durability;
use serde::Serialize;

use super::evidence;
use super::rows::{
    NOT_MEASURED, Row, count, median, rounded, rows as cases, settings_of, us, without_writes,
};
use super::{FaultEffect, Report, Run};
use crate::plan::{Arrivals, Case, durability_text};

pub(super) use sentence::{acknowledgements, found, notes, sentence, sentences, when_the_leader_failed};

/// The report compares all quorums under one load. If several numbers of clients were measured, the report
/// picks the load whose number of calls in flight is nearest to this number.
const USUAL_CALLS: u64 = 64;

/// A cluster keeps up with a given rate of calls if it acknowledges at least this fraction of them.
const KEPT_UP: f64 = 0.98;

/// What one quorum costs and survives: a row of the report's summary table.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct AnswerRow {
    /// Number of replicas (m).
    pub(super) replicas: u8,
    /// Number of replicas that must hold a write durably before it is acknowledged (n).
    pub(super) quorum: u8,
    /// What a replica must do with a write before it counts as durable.
    #[serde(with = "durability_text")]
    pub(super) durability: Durability,
    /// The settings, apart from the quorum, in which this row differs from others. Rows with the same
    /// settings form a section of the table. Empty if there are no such settings.
    pub(super) section: String,
    /// Acknowledged writes per second, under the load at which the report compares all quorums.
    pub(super) writes_per_second: Option<f64>,
    /// Median latency of writes in microseconds, under the load at which the report compares all quorums.
    pub(super) p50_us: Option<f64>,
    /// 99th percentile of the latency of writes in microseconds, under the load at which the report compares
    /// all quorums.
    pub(super) p99_us: Option<f64>,
    /// The highest rate of acknowledged writes. None if no load was high enough to show the limit of the
    /// cluster.
    pub(super) highest_per_second: Option<f64>,
    /// 99th percentile of the lag of the slowest follower, in microseconds.
    pub(super) lag_p99_us: Option<f64>,
    /// Seconds without an acknowledged write after the leader failed. If a run ended before writes went on, the
    /// time until its end counts. None if the leader never failed.
    pub(super) writes_stopped_s: Option<f64>,
    /// Whether writes went on before the end of each run in which the leader failed. None if it never failed.
    pub(super) writes_went_on: Option<bool>,
    /// Number of nodes whose failure does not stop writes, whichever nodes they are.
    pub(super) node_losses: u8,
    /// Number of disks that can be lost, whichever they are, without losing an acknowledged write.
    pub(super) disk_losses: u8,
    /// Whether writes resumed only after the failed leader had come back. None if the leader never failed.
    pub(super) until_back: Option<bool>,
}

/// A column of the report's summary table.
pub(super) struct Column {
    /// The title.
    pub(super) title: &'static str,
    /// What the column shows, if the title alone does not say it.
    pub(super) meaning: Option<&'static str>,
    /// Returns the text that a row has in this column.
    pub(super) cell: fn(&AnswerRow) -> String,
}

static COLUMNS: [Column; 9] = [
    Column::new("n of m", |row| format!("{} of {}", row.quorum, row.replicas)),
    Column::new("writes/s", |row| count(row.writes_per_second)),
    Column::new("median", |row| us(row.p50_us)),
    Column::new("p99", |row| us(row.p99_us)),
    Column::new("highest writes/s", |row| count(row.highest_per_second))
        .explained("the highest median of any of the loads"),
    Column::new("follower lag p99", |row| us(row.lag_p99_us))
        .explained("the slowest follower holds 99 of 100 writes within this time after the leader got them"),
    Column::new("no writes if leader fails", AnswerRow::stopped)
        .explained("the time until the first acknowledged write; single calls can wait longer"),
    Column::new("nodes may fail", |row| row.node_losses.to_string())
        .explained("how many, whichever they are, while writes go on"),
    Column::new("disks may be lost", |row| row.disk_losses.to_string())
        .explained("how many, whichever they are, without the loss of an acknowledged write"),
];

impl Column {
    const fn new(title: &'static str, cell: fn(&AnswerRow) -> String) -> Self {
        Self { title, meaning: None, cell }
    }

    const fn explained(self, meaning: &'static str) -> Self {
        Self { meaning: Some(meaning), ..self }
    }
}

impl AnswerRow {
    /// Says how long writes stopped after the leader failed. If writes cannot go on without the leader, the
    /// time is not shown, as it only depends on when the harness restarted the leader.
    fn stopped(&self) -> String {
        match (self.writes_stopped_s, self.writes_went_on) {
            (None, _) => NOT_MEASURED.to_owned(),
            (Some(_), _) if self.until_back == Some(true) => "until back".to_owned(),
            (Some(seconds), Some(false)) => format!("over {}", us(Some(seconds * 1e6))),
            (Some(seconds), _) => without_writes(seconds),
        }
    }
}

/// Returns all columns of the report's summary table.
pub(super) fn columns() -> &'static [Column] {
    &COLUMNS
}

/// Returns the columns that have a value in at least one row.
pub(super) fn shown(rows: &[AnswerRow]) -> Vec<&'static Column> {
    let is_measured = |column: &&Column| rows.iter().any(|row| (column.cell)(row) != NOT_MEASURED);
    columns().iter().filter(is_measured).collect()
}

/// The summary of a report, as it stands in the JSON file.
#[derive(Serialize)]
pub(super) struct Answer {
    sentence: String,
    quorums: Vec<AnswerRow>,
}

impl Answer {
    /// Computes the summary of a report.
    pub(super) fn of(report: &Report) -> Self {
        Self { sentence: found(report).unwrap_or_else(|| sentence(report)), quorums: rows(report) }
    }
}

/// Returns the rows of the summary table. Rows with the same settings follow each other, by rising quorum.
/// Empty if no run has measured Quorate.
pub(super) fn rows(report: &Report) -> Vec<AnswerRow> {
    let quorums = quorums(report);
    let Some(usual) = usual(report, &quorums) else { return Vec::new() };
    quorums.iter().map(|quorum| quorum.answer(usual)).collect()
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
    let mut quorums: Vec<Quorum<'_>> = Vec::new();
    for row in cases(report).into_iter().filter(|row| row.runs[0].is_quorate()) {
        let settings = without_load(row.case);
        match quorums.iter_mut().find(|quorum| quorum.settings == settings) {
            Some(quorum) => quorum.rows.push(row),
            None => quorums.push(Quorum { settings, section: String::new(), rows: vec![row] }),
        }
    }
    let sections = settings_of(&quorums.iter().map(|quorum| &quorum.settings).collect::<Vec<_>>());
    for (quorum, section) in quorums.iter_mut().zip(&sections) {
        quorum.section.clone_from(section);
    }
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
    (settings.load.clients, settings.load.in_flight, settings.load.arrivals) = (0, 0, Arrivals::Closed);
    (settings.load.duration, settings.load.warmup, settings.load.deadline) = Default::default();
    (settings.faults, settings.probes_per_second) = Default::default();
    settings
}

/// Selects the load under which the report compares all quorums, and returns a case with this load.
///
/// Cases without faults are preferred. Among them, closed loops (clients wait for answers) are preferred to
/// open loops (calls are sent at a given rate). The best closed loop has the number of calls in flight that
/// is nearest to [`USUAL_CALLS`]. The best open loop has the rate that a search for a latency goal has found,
/// or else the lowest rate.
fn usual<'a>(report: &Report, quorums: &[Quorum<'a>]) -> Option<&'a Case> {
    let found = report.goal.as_ref().and_then(|goal| goal.per_second).unwrap_or(0.0);
    let rank = |case: &&Case| {
        let (is_open, distance) = match case.load.arrivals {
            Arrivals::Closed => (false, unanswered(case).abs_diff(USUAL_CALLS)),
            Arrivals::Open { per_second, .. } => (true, (per_second - found).abs() as u64),
        };
        (!case.faults.is_empty(), is_open, distance)
    };
    quorums.iter().flat_map(|quorum| &quorum.rows).map(|row| row.case).min_by_key(rank)
}

/// Highest number of unanswered calls of all clients together.
fn unanswered(case: &Case) -> u64 {
    u64::from(case.load.clients) * u64::from(case.load.in_flight)
}

/// Whether two cases have the same amount of load and the same faults.
pub(super) fn is_same_load(one: &Case, other: &Case) -> bool {
    let amount = |case: &Case| (case.load.clients, case.load.in_flight, case.load.arrivals);
    amount(one) == amount(other) && one.faults == other.faults
}

impl<'a> Quorum<'a> {
    /// The runs of this quorum that had the same load as the case `usual`. The report compares all quorums
    /// under this load. None if this quorum was measured only with other loads.
    fn with_usual_load(&self, usual: &Case) -> Option<&Row<'a>> {
        self.rows.iter().find(|row| is_same_load(row.case, usual))
    }

    fn answer(&self, usual: &Case) -> AnswerRow {
        let Case { replicas, quorum, durability, .. } = self.settings;
        let row = self.with_usual_load(usual);
        let stops: Vec<_> = self.rows.iter().flat_map(|row| &row.runs).flat_map(|run| stops(run)).collect();
        AnswerRow {
            replicas,
            quorum,
            durability,
            section: self.section.clone(),
            writes_per_second: row.and_then(Row::writes_per_second).map(rounded),
            p50_us: row.and_then(|row| row.latency_us(|latency| latency.p50)).map(rounded),
            p99_us: row.and_then(|row| row.latency_us(|latency| latency.p99)).map(rounded),
            highest_per_second: self.highest(usual).and_then(Row::writes_per_second).map(rounded),
            lag_p99_us: row.and_then(|row| row.median(slowest_lag)).map(rounded),
            writes_stopped_s: median(stops.iter().map(|stop| stop.seconds).collect()).map(rounded),
            writes_went_on: (!stops.is_empty()).then(|| stops.iter().all(|stop| stop.has_ended)),
            node_losses: self.node_losses(),
            disk_losses: quorum.saturating_sub(1),
            until_back: (!stops.is_empty()).then(|| self.node_losses() == 0),
        }
    }

    /// The case without faults that has the highest rate of acknowledged writes. None if no load was high
    /// enough to show the limit of the cluster.
    fn highest(&self, usual: &Case) -> Option<&Row<'a>> {
        let rows = || self.rows.iter().filter(|row| row.case.faults.is_empty());
        let asks_for_more = |row: &Row<'_>| match row.case.load.arrivals {
            Arrivals::Closed => unanswered(row.case) > unanswered(usual),
            Arrivals::Open { per_second, .. } => {
                let offered = per_second * (1.0 - row.case.load.reads);
                row.writes_per_second().is_some_and(|rate| rate < offered * KEPT_UP)
            }
        };
        let rate = |row: &Row<'_>| row.writes_per_second().unwrap_or(0.0);
        let highest = || rows().max_by(|one, other| rate(one).total_cmp(&rate(other)));
        rows().any(asks_for_more).then(highest).flatten()
    }

    /// Number of nodes whose failure does not stop writes, whichever nodes they are. The remaining nodes must
    /// be enough to hold a write and to elect a leader. If `--leader` fixes the leader, the number is 0, as
    /// no other node can replace it.
    fn node_losses(&self) -> u8 {
        match (self.settings.quorums(), self.settings.leadership.leader) {
            (Ok(quorums), None) => quorums.replicas() - quorums.quorum().max(quorums.election_quorum()),
            _ => 0,
        }
    }
}

/// A time without acknowledged writes after the leader failed.
struct Stop {
    seconds: f64,
    /// False if the run ended before writes went on.
    has_ended: bool,
}

/// Returns how long writes stopped after each failure of the leader in a run.
fn stops(run: &Run) -> Vec<Stop> {
    let failures = run.effects.iter().filter(|effect| effect.hit_leader);
    let stop = |effect: &FaultEffect| match effect.without_writes_s {
        Some(seconds) => Stop { seconds, has_ended: true },
        None => Stop { seconds: run.duration_s - effect.t_s, has_ended: false },
    };
    failures.map(stop).collect()
}

/// Returns the p99 of the slowest follower's lag. None if a follower acknowledged too few entries for a p99,
/// as this follower may be the slowest one.
fn slowest_lag(run: &Run) -> Option<f64> {
    let lags = run.followers.iter().map(|follower| evidence::value(follower.lag_us.as_ref()?, |lag| lag.p99));
    lags.collect::<Option<Vec<_>>>()?.into_iter().reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use super::super::sample::{large, report, run, run_with_a_kill, whole};
    use super::*;
    use crate::peers::PeerKind;
    use crate::plan::System;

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
            rows(&report_of(vec![killed]))[0].stopped()
        };
        assert_eq!([1, 2, 3].map(stopped), ["until back", "over 7.50 s", "until back"]);
        assert_eq!(rows(&whole())[1].stopped(), NOT_MEASURED);
    }

    #[test]
    fn the_highest_rate_is_unknown_if_no_load_asked_for_more() {
        let with = |change: fn(&mut Case)| {
            let mut other = run(2);
            change(&mut other.case);
            rows(&report_of(vec![run(2), other]))[0].highest_per_second
        };
        let open = |per_second| Arrivals::Open { per_second, spacing: crate::plan::Spacing::Poisson };
        assert_eq!(with(|case| case.load.clients = 8), None);
        assert_eq!(with(|case| case.load.clients = 128), Some(39_000.0));
        assert_eq!(rows(&whole())[0].highest_per_second, None);
        let mut late = run(2);
        late.case.load.arrivals = open(100_000.0);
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
        let json = whole().json();
        assert!(json.starts_with("{\n  \"answer\": {\n    \"sentence\": "), "{}", &json[..200]);
        assert_eq!(serde_json::from_str::<Report>(&json).unwrap(), whole());
        let read: serde_json::Value = serde_json::from_str(&json).unwrap();
        let page = include_str!("../../../../docs/report.md");
        let row = read["answer"]["quorums"][1].as_object().unwrap();
        assert_eq!((row.len(), &row["quorum"], &row["durability"]), (14, &2.into(), &"fsync".into()));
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

    #[test]
    fn a_single_quorum_is_told_by_its_level() {
        let mut run = run(2);
        run.writes.per_second = 38_832.0;
        (run.writes.latency_us.p50, run.writes.latency_us.p99) = (1_700.0, 2_700.0);
        let row = rows(&report_of(vec![run])).remove(0);
        let cells: Vec<_> = columns().iter().map(|column| (column.cell)(&row)).collect();
        assert_eq!(cells[..4], ["2 of 3", "38,832", "1.70 ms", "2.70 ms"]);
    }
}
