//! Finds what may have distorted the figures.

use super::rows::Row;
use super::{answer, judged};
use crate::model::figures::{Limit, READ_P99, WRITE_P99};
use crate::model::report::{Disk, Report};

/// The machine was busy if other programs or its host took more than this fraction of its processor time.
pub(super) const BUSY_SHARE: f64 = 0.1;

/// Disks differ if the median sync of one takes more than this many times that of another.
const UNEQUAL_SYNC_FACTOR: f64 = 1.5;

pub(crate) enum Caveat<'a> {
    DebugBuild,
    /// The load on other stores was optimised less than that on Quorate.
    UnfairBuild {
        opt_level: &'a str,
    },
    /// The data of these nodes was on a file system in memory. None stands for all nodes.
    InMemory {
        nodes: Option<Vec<u8>>,
        file_system: String,
    },
    /// Stores were compared on disks that differ. These are the median syncs, node 1 first.
    UnequalDisks {
        syncs_us: Vec<u64>,
    },
    OtherPrograms {
        cpu_share: f64,
    },
    Steal {
        cpu_share: f64,
    },
    RestlessDisk,
    LateCalls {
        late_runs: usize,
        runs: usize,
    },
    TooFewCalls(&'a Limit),
}

/// The caveats of a report, with at most `noise_max` of those that a quiet machine would remove.
pub(crate) fn of(report: &Report, noise_max: usize) -> Vec<Caveat<'_>> {
    let rows: Vec<_> =
        answer::groups(report).into_iter().flat_map(|group| group.lines).map(|line| line.row).collect();
    // A node that the harness did not start may have its data elsewhere.
    let disks = if report.plan.nodes_max() > 0 { report.environment.disks() } else { Vec::new() };
    let mut caveats: Vec<_> = of_build(report).into_iter().chain(in_memory(&disks)).collect();
    caveats.extend(unequal_disks(report, &disks));
    caveats.extend(of_noise(&rows, &disks).into_iter().flatten().take(noise_max));
    let limits = report.plan.slo.iter().flat_map(|goal| &goal.0);
    let lacks_calls = |limit: &&Limit| rows.iter().any(|row| judged::lacks_calls(row, limit));
    caveats.extend(limits.filter(lacks_calls).map(Caveat::TooFewCalls));
    caveats
}

fn of_build(report: &Report) -> Option<Caveat<'_>> {
    if report.environment.profile == "debug" {
        return Some(Caveat::DebugBuild);
    }
    let opt_level = report.environment.opt_level.as_deref()?;
    (has_other_stores(report) && opt_level != "3").then_some(Caveat::UnfairBuild { opt_level })
}

fn in_memory<'a>(disks: &[Disk]) -> Option<Caveat<'a>> {
    let file_system = disks.iter().find(|disk| disk.is_in_memory())?.file_system.clone();
    let nodes: Vec<_> =
        (1..=u8::MAX).zip(disks).filter(|(_, disk)| disk.is_in_memory()).map(|(node, _)| node).collect();
    Some(Caveat::InMemory { nodes: (nodes.len() < disks.len()).then_some(nodes), file_system })
}

/// Some stores must wait for the disk of their leader and others need not, so a slow disk changes their ratios.
fn unequal_disks<'a>(report: &Report, disks: &[Disk]) -> Option<Caveat<'a>> {
    let syncs_us: Vec<_> = disks.iter().map(|disk| disk.fsync.p50_us).collect();
    let differ = *syncs_us.iter().max()? as f64 > UNEQUAL_SYNC_FACTOR * *syncs_us.iter().min()? as f64;
    (differ && has_other_stores(report)).then_some(Caveat::UnequalDisks { syncs_us })
}

fn has_other_stores(report: &Report) -> bool {
    report.runs.iter().any(|run| !run.is_quorate())
}

/// The signs of a noisy machine, the most serious first.
fn of_noise<'a>(rows: &[Row<'_>], disks: &[Disk]) -> [Option<Caveat<'a>>; 4] {
    let others =
        rows.iter().filter_map(|row| row.median(|run| run.others_share)).filter(|share| *share > BUSY_SHARE);
    let stolen = rows.iter().filter_map(|row| {
        let share = row.median(|run| Some(run.machine?.steal_share))?;
        let explains_tail = [WRITE_P99, READ_P99].iter().any(|tail| tail.may_be_steal(&row.runs));
        (explains_tail || share > BUSY_SHARE).then_some(share)
    });
    let runs = || rows.iter().flat_map(|row| &row.runs);
    let late_runs = runs().filter(|run| run.generator.fell_behind).count();
    [
        others.reduce(f64::max).map(|cpu_share| Caveat::OtherPrograms { cpu_share }),
        stolen.reduce(f64::max).map(|cpu_share| Caveat::Steal { cpu_share }),
        disks.iter().any(|disk| !disk.fsync.settled).then_some(Caveat::RestlessDisk),
        (late_runs > 0).then(|| Caveat::LateCalls { late_runs, runs: runs().count() }),
    ]
}
