//! The rows of a report: one for each case, with its repeated runs.
//!
//! A row is named after its quorum and the settings in which it differs from other rows. Interrupted runs
//! count only if a case has no complete run.

use std::rc::Rc;

use super::costs::{Cost, are_apart};
use super::names::settings_and_loads;
use crate::model::figures::{Figure, Tails, Unit, WRITE_P50};
use crate::model::grouping::group_by;
use crate::model::plan::{Arrivals, Case};
use crate::model::report::{Report, Run};
use crate::model::statistics::median;
use crate::model::units::{NOT_MEASURED, show_count};

/// A row: a case with the runs that measured it. There is at least one run.
#[derive(Clone)]
pub(crate) struct Row<'a> {
    /// The case that was measured.
    pub(crate) case: &'a Case,
    /// The runs, in the order in which they were made.
    pub(crate) runs: Vec<&'a Run>,
    /// The settings, apart from the quorum, in which this row differs from other rows. Rows with the same
    /// settings form a section of the table. Empty if there are no such settings.
    pub(crate) section: String,
    /// Name of the row: its quorum, and the settings in which it differs from other rows.
    pub(crate) name: String,
    /// Name of the row's curve in the chart of latency against throughput. Rows that differ only in the
    /// amount of load share a curve.
    pub(crate) curve: String,
    /// Position of the case in the plan.
    pub(crate) case_number: usize,
    /// The median write of the case's baseline, in microseconds.
    pub(crate) baseline_us: Option<f64>,
    /// What the case costs. None if it has no baseline, or too few pairs of measurements.
    pub(crate) cost: Option<Cost>,
    /// Whether the median write differs from that of the baseline by more than chance explains.
    pub(crate) differs_clearly: bool,
    tails: Rc<Tails<'a>>,
}

/// Returns all rows in the order of the plan, but keeps rows together that differ only in their quorum.
pub(crate) fn rows(report: &Report) -> Vec<Row<'_>> {
    // Runs with the same case number can have different settings, because a cluster that was already
    // running may have been changed between two runs.
    let by_case =
        group_by(&report.runs, |one, other| one.case_number == other.case_number && one.case == other.case);
    let mut rows: Vec<_> = by_case.into_iter().map(Row::of).collect();
    rows.sort_by_key(|row| row.case_number);
    for position in 0..rows.len() {
        let row = &rows[position];
        let baseline = report.plan.baseline(row.case_number);
        let baseline = rows.iter().find(|other| Some(other.case_number) == baseline);
        let baseline_us = baseline.and_then(|baseline| baseline.figure(&WRITE_P50));
        let cost = baseline.and_then(|baseline| Cost::of(row, baseline, &report.plan));
        rows[position].differs_clearly = cost.is_some_and(|cost| cost.p50_us.added.is_shown())
            || baseline.is_some_and(|baseline| are_apart(row, baseline));
        rows[position].cost = cost;
        rows[position].baseline_us = baseline_us;
    }
    assign_names(&mut rows);
    group_by(rows, |one, other| one.section == other.section).concat()
}

/// Divides the rows into sections. The rows of a section differ only in their quorum.
pub(crate) fn sections<'r, 'a>(rows: &'r [Row<'a>]) -> impl Iterator<Item = &'r [Row<'a>]> {
    rows.chunk_by(|one, next| one.section == next.section)
}

/// Sets the `section` and a unique `name` of each row.
fn assign_names(rows: &mut [Row<'_>]) {
    let [settings, loads, all] = settings_and_loads(&rows.iter().map(|row| row.case).collect::<Vec<_>>());
    for (number, row) in rows.iter_mut().enumerate() {
        let named = |label: &str, section: &str| match section {
            "" => format!("{label} {}", row.case.quorum),
            section => format!("{label} {}, {section}", row.case.quorum),
        };
        // The load need not be named if all rows with the same settings have the same load.
        let mut alike = settings.iter().zip(&loads).filter(|(other, _)| **other == settings[number]);
        let is_named = alike.any(|(_, load)| *load != loads[number]);
        row.curve = named("n =", &settings[number]);
        row.section = if is_named { all[number].clone() } else { settings[number].clone() };
        row.name = named("quorum", &row.section);
    }
    let names: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    for row in rows {
        if names.iter().filter(|name| **name == row.name).count() > 1 {
            row.name = format!("{} (case {})", row.name, row.case_number + 1);
        }
    }
}

impl<'a> Row<'a> {
    pub(super) fn of(mut runs: Vec<&'a Run>) -> Self {
        if runs.iter().any(|run| !run.interrupted) {
            runs.retain(|run| !run.interrupted);
        }
        Self {
            case: &runs[0].case,
            case_number: runs[0].case_number,
            tails: Rc::new(Tails::of(runs.clone())),
            runs,
            differs_clearly: false,
            section: String::new(),
            name: String::new(),
            curve: String::new(),
            baseline_us: None,
            cost: None,
        }
    }

    /// Returns the median of a value over the runs that have it.
    pub(crate) fn median(&self, figure: impl Fn(&Run) -> Option<f64>) -> Option<f64> {
        median(&self.values(figure))
    }

    /// Returns a value of each run that has it.
    pub(crate) fn values(&self, figure: impl Fn(&Run) -> Option<f64>) -> Vec<f64> {
        self.runs.iter().filter_map(|run| figure(run)).collect()
    }

    /// Whether over a sixth of the runs show something. Of many short runs, one may end within a stall of the machine.
    pub(crate) fn often(&self, shows: impl Fn(&Run) -> bool) -> bool {
        6 * self.runs.iter().filter(|run| shows(run)).count() > self.runs.len()
    }

    /// Returns a figure as tables and charts show it. A tail or a share is that of the calls of all runs.
    pub(crate) fn figure(&self, figure: &Figure) -> Option<f64> {
        match figure.unit {
            Unit::Share if figure.counts_failures() => figure.share_of(&self.runs),
            _ if figure.is_tail() => self.tails.at(figure),
            _ => self.of_repeats(figure),
        }
    }

    /// The longest downtime of any run, up to the end of that run.
    pub(crate) fn downtime_s(&self) -> Option<f64> {
        self.values(Run::stop_max_s).into_iter().reduce(f64::max)
    }

    /// Whether calls had stopped at the end of any run.
    pub(crate) fn ends_stopped(&self) -> bool {
        self.runs.iter().any(|run| run.ends_stopped())
    }

    /// The longest catch-up of any run. Infinite if a run ended first, and None if no follower had to catch up.
    pub(crate) fn catch_up_s(&self) -> Option<f64> {
        let catch_ups = self.runs.iter().flat_map(|run| &run.catch_ups);
        catch_ups.map(|catch_up| catch_up.drained_s.unwrap_or(f64::INFINITY)).reduce(f64::max)
    }

    /// Combines the values of the runs in which a figure is known, usually to their median.
    pub(crate) fn of_repeats(&self, figure: &Figure) -> Option<f64> {
        figure.of_repeats(&self.values(|run| figure.known(run)))
    }

    /// The number of calls that were due in all runs.
    pub(crate) fn calls(&self) -> u64 {
        self.runs.iter().map(|run| run.generator.scheduled).sum()
    }

    /// The number of due calls that were not acknowledged in all runs.
    pub(crate) fn failed(&self) -> u64 {
        self.runs.iter().map(|run| run.failed()).sum()
    }

    /// The most acknowledged writes that any run lost with its disks. None unless such a run was verified.
    pub(crate) fn lost_writes(&self) -> Option<u64> {
        self.runs.iter().filter_map(|run| Some(run.disk_loss()?.lost_writes)).max()
    }

    /// A copy of the row under another name.
    pub(crate) fn named(&self, name: String) -> Self {
        Self { name, ..self.clone() }
    }

    /// Returns a figure with its unit.
    pub(crate) fn shown(&self, figure: &Figure) -> String {
        figure.show(self.figure(figure))
    }

    /// Returns the run with the median throughput. Charts show this run.
    pub(crate) fn typical(&self) -> &'a Run {
        let mut by_rate = self.runs.clone();
        by_rate.sort_by(|one, other| one.writes.per_second.total_cmp(&other.writes.per_second));
        by_rate[(by_rate.len() - 1) / 2]
    }

    /// Median latency of writes, as a multiple of the lowest latency that is possible on this machine (the
    /// floor).
    pub(crate) fn times_floor(&self) -> Option<f64> {
        self.median(|run| run.floor.as_ref()?.multiple(WRITE_P50.of_at_least(1, run)? as u64))
    }

    /// Whether the load was a closed loop: clients waited for answers instead of calling at a given rate.
    pub(crate) fn is_closed(&self) -> bool {
        self.case.load.arrivals == Arrivals::Closed
    }

    /// Returns the result of the search for lost writes: the number of checked keys, or what is wrong.
    pub(crate) fn verified(&self) -> String {
        let found: Vec<_> = self.runs.iter().filter_map(|run| run.verified.as_ref()).collect();
        let lost: u64 = found.iter().map(|verified| verified.lost).sum();
        if lost > 0 {
            return format!("{} LOST", show_count(lost));
        }
        if found.iter().any(|verified| !verified.is_clean()) {
            return "DIFFER".to_owned();
        }
        match found.first() {
            Some(_)
                if found.len() < self.runs.len()
                    || found.iter().any(|verified| !verified.unchecked.is_empty()) =>
            {
                "in part".to_owned()
            }
            Some(verified) => show_count(verified.keys),
            None if self.runs[0].is_quorate() => "no".to_owned(),
            None => NOT_MEASURED.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::figures::{LAG_MAX, READ_MAX, WRITE_MAX, WRITES_PER_S};
    use crate::model::plan::NodeLink;
    use crate::model::plan::System;
    use crate::model::report::Distribution;
    use crate::model::report::sample::{report, run, run_with_a_kill, whole};
    use crate::model::units::{count, without_writes};

    fn names(report: &Report) -> Vec<String> {
        rows(report).into_iter().map(|row| row.name).collect()
    }

    #[test]
    fn rows_are_named_after_what_tells_them_apart() {
        let mut report = whole();
        assert_eq!(names(&report), ["quorum 1", "quorum 2", "quorum 3"]);
        report.runs[1].case.links.push(NodeLink::new(2, "5ms".parse().unwrap()));
        assert_eq!(
            names(&report),
            ["quorum 1, no slow links", "quorum 3, no slow links", "quorum 2, link 2 = 5ms"],
            "rows of one section stand together"
        );
        report.runs[1].case.system = System::Peer(crate::model::plan::PeerKind::Redis);
        assert_eq!(
            names(&report),
            ["quorum 1, quorate", "quorum 3, quorate", "quorum 2, redis"],
            "what goes with the system needs no word"
        );
        report.runs[1] = report.runs[0].clone();
        report.runs[1].case_number = 1;
        assert_eq!(names(&report), ["quorum 1 (case 1)", "quorum 1 (case 2)", "quorum 3"]);
    }

    #[test]
    fn repeats_are_one_row_of_medians() {
        let mut report = report();
        report.runs = [30_000.0, 50_000.0, 40_000.0]
            .map(|rate| {
                let mut run = run(2);
                run.writes.per_second = rate;
                run
            })
            .into();
        let rows = rows(&report);
        assert_eq!(rows.len(), 1);
        assert_eq!(rows[0].shown(&WRITES_PER_S), "40,000");
        assert_eq!(rows[0].typical().writes.per_second, 40_000.0);
    }

    #[test]
    fn the_load_is_named_only_where_it_differs_and_a_fault_without_its_end() {
        let names = |restart: &str| {
            let mut report = report();
            let mut highest = run(2);
            let killed = run_with_a_kill(2, 0.5);
            let mut other = run_with_a_kill(2, 0.5);
            highest.case.load.in_flight = 64;
            other.case.faults[1] = restart.parse().unwrap();
            report.runs = vec![run(2), highest, killed, other];
            report.runs.iter_mut().zip(0..).for_each(|(run, number)| run.case_number = number);
            rows(&report).into_iter().map(|row| row.section).collect::<Vec<_>>()
        };
        let loads = ["64 clients × 1 in flight", "64 clients × 64 in flight"];
        let killed = "leader killed after 2.5 s";
        assert_eq!(names("5s restart leader"), [loads[0], loads[1], killed, killed]);
        let ends = [5, 6].map(|end| format!("{killed}, leader restarted after {end} s"));
        assert_eq!(names("6s restart leader")[2..], ends);
    }

    #[test]
    fn a_run_that_was_cut_short_counts_only_if_there_is_no_other() {
        let mut report = report();
        report.runs = vec![run(2), run(2)];
        (report.runs[1].interrupted, report.runs[1].writes.per_second) = (true, 1.0);
        assert_eq!(rows(&report)[0].runs.len(), 1);
        assert_eq!(rows(&report)[0].figure(&WRITES_PER_S), Some(39_000.0));
        report.runs.remove(0);
        assert_eq!(rows(&report)[0].figure(&WRITES_PER_S), Some(1.0));
    }

    #[test]
    fn what_is_missing_is_a_dash() {
        let mut report = report();
        report.runs = vec![run(2)];
        report.runs[0].writes.latency_us = Distribution::default();
        let rows = rows(&report);
        assert_eq!(rows[0].shown(&WRITE_P50), NOT_MEASURED);
        assert_eq!([0.0, 1.25, 12.3].map(|n| count(Some(n))), ["0", "1.2", "12"]);
        assert_eq!([0.0, 0.66].map(without_writes), ["under 10.0 ms", "660 ms"]);
    }

    #[test]
    fn a_maximum_is_the_greatest_of_all_repeats() {
        let mut report = report();
        report.runs = vec![run(2); 3];
        let worst = &mut report.runs[0];
        worst.writes.latency_us.max = 9e6;
        worst.reads = Some(worst.writes.clone());
        for follower in &mut worst.followers {
            follower.lag_us.as_mut().unwrap().max = 8e6;
        }
        let row = &rows(&report)[0];
        assert_eq!([WRITE_MAX, READ_MAX, LAG_MAX].map(|max| row.figure(&max).unwrap()), [9e6, 9e6, 8e6]);
    }
}
