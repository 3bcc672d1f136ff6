//! What more shards and more replicas give, if each node has an emulated capacity.

use super::rows::{Row, rows};
use crate::model::plan::Case;
use crate::model::report::{Report, Run};
use crate::model::statistics::median;
use crate::model::units::counted;

/// The processors may have limited a rate if they worked for more than this part of the time.
const SATURATED_SHARE: f64 = 0.8;

/// A case, beside the first of those with the same load.
pub(crate) struct Line<'a> {
    pub(crate) row: Row<'a>,
    pub(crate) first: Row<'a>,
}

/// The lines of a report. Empty unless all cases are compared and have a capacity, and those with the same load differ
/// only in their size.
pub(crate) fn lines(report: &Report) -> Vec<Line<'_>> {
    let (rows, cases) = (rows(report), &report.plan.cases);
    let size = |case: &Case| (case.shards, case.replicas);
    let is_of_size = |(at, case): (usize, &Case)| {
        let differs_in_size = |other: &Case| {
            let shards = case.shards;
            let replicas = case.replicas;
            let quorum = case.quorum;
            size(other) != size(case) && Case { shards, replicas, quorum, ..other.clone() } == *case
        };
        let mut earlier = cases[..at].iter().filter(|other| other.is_compared_with(case));
        case.capacity.is_some()
            && case.shards.is_some()
            && case.faults.is_empty()
            && earlier.all(differs_in_size)
    };
    if report.plan.rotation.is_none() || !cases.iter().enumerate().all(is_of_size) {
        return Vec::new();
    }
    let line = |row: &Row<'_>| rows.iter().find(|first| first.case.is_compared_with(row.case)).cloned();
    rows.iter().filter_map(|row| Some(Line { row: row.clone(), first: line(row)? })).collect()
}

impl Line<'_> {
    /// Whether the load has only reads.
    pub(crate) fn reads(&self) -> bool {
        self.row.case.load.reads >= 1.0
    }

    /// The calls in words, such as `session reads`.
    pub(crate) fn calls(&self) -> String {
        if self.reads() {
            format!("{} reads", self.row.case.load.read_from.consistency())
        } else {
            "writes".to_owned()
        }
    }

    /// The size of a case in words. It has the replicas if they matter.
    pub(crate) fn size(&self, case: &Case) -> String {
        let shards = counted(case.shards.unwrap_or(1).into(), "shard");
        match (case.shards, self.reads()) {
            (Some(1), true) => counted(case.replicas.into(), "replica"),
            (_, false) if case.replicas == self.first.case.replicas => shards,
            _ => format!("{shards} of {}", case.replicas),
        }
    }

    /// The median ratio of the rates in the two runs of a repeat.
    pub(crate) fn ratio(&self) -> Option<f64> {
        median(&self.ratios())
    }

    /// The ratio of the rates in the two runs of each repeat.
    pub(crate) fn ratios(&self) -> Vec<f64> {
        let runs = self.row.runs.iter().zip(&self.first.runs);
        let ratios = runs.map(|(run, first)| run.calls().per_second / first.calls().per_second);
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }

    /// A figure of this case, divided by that of the first.
    pub(crate) fn ratio_of(&self, figure: fn(&Run) -> Option<f64>) -> Option<f64> {
        Some(self.row.median(figure)? / self.first.median(figure).filter(|first| *first > 0.0)?)
    }
}

/// The memory of the largest store, by its own estimate.
pub(crate) fn store_bytes(run: &Run) -> Option<f64> {
    run.shards.iter().map(|shard| shard.store_memory_bytes).max().map(|bytes| bytes as f64)
}

/// The resident memory of the largest node at the end.
pub(crate) fn resident_bytes(run: &Run) -> Option<f64> {
    run.nodes.iter().filter_map(|node| Some(node.usage.as_ref()?.rss_bytes)).max().map(|bytes| bytes as f64)
}

/// The number of cores that the harness kept busy.
fn harness_cores(run: &Run) -> Option<f64> {
    Some(run.harness.as_ref().filter(|_| run.duration_s > 0.0)?.cpu_s() / run.duration_s)
}

/// The part of all cores that the nodes and the harness kept busy.
pub(crate) fn cpu_share(report: &Report, run: &Run) -> Option<f64> {
    let nodes_s: Option<f64> = run.nodes.iter().map(|node| Some(node.usage.as_ref()?.cpu_s())).sum();
    Some((harness_cores(run)? + nodes_s? / run.duration_s) / report.environment.cores as f64)
}

/// The parts of all cores that were busy, and of the one that the harness's load can use.
pub(crate) struct CpuUse {
    pub(crate) all: f64,
    pub(crate) harness: f64,
}

impl CpuUse {
    pub(crate) fn highest(report: &Report, lines: &[Line<'_>]) -> Option<Self> {
        let most = |figure: &dyn Fn(&Run) -> Option<f64>| {
            lines.iter().filter_map(|line| line.row.median(figure)).reduce(f64::max)
        };
        Some(Self { all: most(&|run| cpu_share(report, run))?, harness: most(&harness_cores)? })
    }

    pub(crate) fn may_be_limit(&self) -> bool {
        self.all.max(self.harness) > SATURATED_SHARE
    }
}
