//! Caveats: what may have distorted the figures, and what to do about it.

use crate::analysis::answer;
use crate::analysis::rows::Row;
use crate::model::figures::{READ_P99, WRITE_P99};
use crate::model::report::{Disk, Report, Run};
use crate::model::units::{named_nodes, percent};

/// The machine was busy if other programs or its host took more than this fraction of its processor time.
const BUSY_SHARE: f64 = 0.1;

/// The caveats of a report, with at most `noise_max` of those that a quiet machine would remove.
pub(super) fn caveats(report: &Report, noise_max: usize) -> Vec<String> {
    let rows: Vec<_> =
        answer::groups(report).into_iter().flat_map(|group| group.lines).map(|line| line.row).collect();
    let mut caveats = of_setup(report);
    caveats.extend(of_noise(report, &rows).into_iter().flatten().take(noise_max));
    for limit in report.plan.slo.iter().flat_map(|goal| &goal.0) {
        let metric = &limit.words[0];
        let is_hidden = |row: &Row<'_>| {
            row.figure(&limit.figure) > Some(limit.value) && row.judged(limit) <= Some(limit.value)
        };
        if rows.iter().flat_map(|row| &row.runs).any(|run| limit.lacks_calls(run)) {
            caveats.push(format!("So few calls leave {metric} to chance: choose a longer --duration."));
        } else if limit.figure.is_tail() && rows.iter().any(is_hidden) {
            caveats.push(format!("The median run meets the goal for {metric}, but all calls together do not: choose a longer --duration."));
        }
    }
    caveats
}

fn of_setup(report: &Report) -> Vec<String> {
    let environment = &report.environment;
    let mut caveats = Vec::new();
    if environment.profile == "debug" {
        caveats.push("This is a debug build: for results that count, build with --release.".to_owned());
    } else if let Some(level) = environment.opt_level.as_ref().filter(|level| *level != "3")
        && report.runs.iter().any(|run| !run.is_quorate())
    {
        caveats.push(format!(
            "This build optimises the load on other stores less than that on Quorate (opt-level {level}). For a fair \
             comparison, run ./install --profile dist."
        ));
    }
    caveats.extend(in_memory(report));
    caveats
}

/// The disks of the nodes. Empty if the harness did not start them, as they may have their data elsewhere.
fn disks(report: &Report) -> Vec<Disk> {
    if report.plan.nodes_max() > 0 { report.environment.disks() } else { Vec::new() }
}

fn in_memory(report: &Report) -> Option<String> {
    let disks = disks(report);
    let file_system = &disks.iter().find(|disk| disk.is_in_memory())?.file_system;
    let nodes: Vec<_> =
        (1..=u8::MAX).zip(&disks).filter(|(_, disk)| disk.is_in_memory()).map(|(node, _)| node).collect();
    let data = match nodes.len() == disks.len() {
        true => "The nodes' data".to_owned(),
        false => format!("The data of {}", named_nodes(&nodes)),
    };
    Some(format!(
        "{data} was in memory ({file_system}), where a sync costs nothing: choose a --data-dir on a disk."
    ))
}

/// The signs of a noisy machine, the most serious first.
fn of_noise(report: &Report, rows: &[Row<'_>]) -> [Option<String>; 4] {
    let others =
        rows.iter().filter_map(|row| row.median(|run| run.others_share)).filter(|share| *share > BUSY_SHARE);
    let stolen = rows.iter().filter_map(|row| {
        let explains_tail = [WRITE_P99, READ_P99].iter().any(|tail| tail.may_be_steal(&row.runs));
        row.median(|run| Some(run.machine?.steal_share)).filter(|share| explains_tail || *share > BUSY_SHARE)
    });
    let runs: Vec<&Run> = rows.iter().flat_map(|row| row.runs.clone()).collect();
    let late = runs.iter().filter(|run| run.generator.fell_behind).count();
    let runs = if runs.len() > 1 { format!("{late} of {} runs", runs.len()) } else { "this run".to_owned() };
    [
        others.reduce(f64::max).map(percent).map(|share| {
            format!("Other programs used up to {share} % of the CPU time: stop them, and measure again.")
        }),
        stolen.reduce(f64::max).map(percent).map(|share| {
            format!("The VM's host took {share} % of the CPU time, which raises p99: use dedicated CPUs.")
        }),
        disks(report).iter().any(|disk| !disk.fsync.settled).then(|| {
            "The disk was not at rest before the first run: measure again when it is idle.".to_owned()
        }),
        (late > 0)
            .then(|| format!("The harness sent calls late in {runs}, which adds latency: use more cores.")),
    ]
}
