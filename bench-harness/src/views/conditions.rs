//! On which machine a report was measured, and how to repeat it.

use super::document::{Block, Document};
use crate::model::report::Report;
use crate::model::units::{counted, format_duration, show_bytes, show_us};

pub(super) fn write(document: &mut Document, report: &Report) {
    document.add(Block::Heading("Machine and plan".to_owned()));
    write_environment(document, report);
    write_plan(document, report);
}

fn write_environment(document: &mut Document, report: &Report) {
    let here = &report.environment;
    let yes_or_no = |answer: Option<bool>| match answer {
        None => "unknown",
        Some(true) => "yes",
        Some(false) => "no",
    };
    let cores = counted(here.cores as u64, "core");
    let processors = format!("{cores} ({}, governor: {})", here.cpu, here.cpu_governor);
    let machine = [
        ("Quorate", format!("{} ({} build, {})", here.version, here.profile, here.rustc)),
        ("commit", format!("{}; changed since: {}", here.commit, yes_or_no(here.dirty))),
        ("began", here.time.clone()),
        ("system", format!("{} {}", here.os, here.kernel)),
        ("CPUs", processors),
        ("memory", show_bytes(here.memory_bytes)),
        ("machine", format!("{}; virtual: {}", here.machine, yes_or_no(here.virtual_machine))),
    ];
    let disk = [
        (
            "data in",
            format!(
                "{} ({} on {}, {})",
                here.data_dir, here.file_system, here.mount_device, here.mount_options
            ),
        ),
        (
            "a sync",
            format!(
                "{} median, {} to {} (10th to 99th percentile of {}); disk at rest: {}",
                show_us(here.fsync.p50_us),
                show_us(here.fsync.p10_us),
                show_us(here.fsync.p99_us),
                here.fsync.syncs,
                yes_or_no(Some(here.fsync.settled))
            ),
        ),
    ];
    let delays = [
        (
            "a round trip",
            format!(
                "{} median, {} at the 99th percentile, over loopback",
                show_us(here.loopback.p50_us),
                show_us(here.loopback.p99_us)
            ),
        ),
        (
            "a sleep",
            format!(
                "ends {} late at the median, {} at the 99th percentile",
                show_us(here.timer.p50_us),
                show_us(here.timer.p99_us)
            ),
        ),
    ];
    // If the harness did not start the nodes, their data may be on other disks. So the lines about the disk
    // are left out.
    let is_elsewhere = report.plan.nodes_max() == 0;
    let lines = machine.into_iter().chain(disk.into_iter().filter(|_| !is_elsewhere)).chain(delays);
    document.list(lines.map(|(condition, value)| format!("{condition}: {value}")));
}

fn write_plan(document: &mut Document, report: &Report) {
    let plan = &report.plan;
    let how = match (&report.goal, plan.rotation, plan.shuffle) {
        (Some(goal), ..) => format!("the rates that a search for {} has tried", goal.goal),
        (None, Some(_), _) => {
            format!("each measured {}, beside those that it is compared with", plan.times())
        }
        (None, None, true) => format!("each measured {}, in shuffled order", plan.times()),
        (None, None, false) => format!("each measured {}, in their order", plan.times()),
    };
    document.text(format!("{}: {how}. Seed {}.", counted(plan.cases.len() as u64, "case"), plan.seed));
    document.list(plan.cases.iter().map(|case| {
        let faults: String = case.faults.iter().map(|fault| format!("; {}", fault.in_words())).collect();
        let [duration, warmup] = [case.load.duration, case.load.warmup].map(format_duration);
        format!("{case}: {}, {duration} after {warmup} of warm-up{faults}", case.load)
    }));
    document.text("To repeat it, run bench-harness --plan plan.json with the plan.json of this report.");
}
