//! Says what may have distorted the figures, and what to do about it.

use crate::analysis::caveats::{self, Caveat};
use crate::model::report::Report;
use crate::model::units::{listed, named_nodes, percent, show_us};

/// The caveats of a report, with at most `noise_max` of those that a quiet machine would remove.
pub(super) fn caveats(report: &Report, noise_max: usize) -> Vec<String> {
    caveats::of(report, noise_max).into_iter().map(describe).collect()
}

fn describe(caveat: Caveat<'_>) -> String {
    match caveat {
        Caveat::DebugBuild => {
            "This is a debug build: for results that count, build with --release.".to_owned()
        }
        Caveat::UnfairBuild { opt_level } => format!(
            "This build optimises the load on other stores less than that on Quorate (opt-level {opt_level}). For a \
             fair comparison, run ./install --profile dist."
        ),
        Caveat::InMemory { nodes, file_system } => {
            let data = nodes
                .map_or("The nodes' data".to_owned(), |nodes| format!("The data of {}", named_nodes(&nodes)));
            format!(
                "{data} was in memory ({file_system}), where a sync costs nothing: choose a --data-dir on a disk."
            )
        }
        Caveat::UnequalDisks { syncs_us } => format!(
            "The disks differ, with {} per sync. That affects each store in its own way: compare them on equal disks.",
            listed(&Vec::from_iter(syncs_us.into_iter().map(show_us)))
        ),
        Caveat::OtherPrograms { cpu_share } => format!(
            "Other programs used up to {} % of the CPU time: stop them, and measure again.",
            percent(cpu_share)
        ),
        Caveat::Steal { cpu_share } => format!(
            "The VM's host took {} % of the CPU time, which raises p99: use dedicated CPUs.",
            percent(cpu_share)
        ),
        Caveat::RestlessDisk => {
            "The disk was not at rest before the first run: measure again when it is idle.".to_owned()
        }
        Caveat::LateCalls { late_runs, runs } => {
            let runs = if runs > 1 { format!("{late_runs} of {runs} runs") } else { "this run".to_owned() };
            format!("The harness sent calls late in {runs}, which adds latency: use more cores.")
        }
        Caveat::TooFewCalls(limit) => {
            format!("So few calls leave {} to chance: choose a longer --duration.", limit.words[0])
        }
    }
}
