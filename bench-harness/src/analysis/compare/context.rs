//! Lists the differences between two reports in machine, software and other conditions of the measurement.

use std::collections::BTreeSet;

use super::Remark;
use crate::model::report::Environment;
use crate::model::report::{Report, State};
use crate::model::units::{show_bytes, show_us};

/// Before the runs, the harness measures how long a sync, a round trip and a short sleep take. If one of
/// these times differs between two reports by more than this factor, the comparison says so. On equal
/// machines the times differ by less.
const PROBE_RATIO_REMARKED: f64 = 1.25;

/// A condition under which a report was made, such as the compiler: its name, how much it matters if two
/// reports differ in it, and how to read its value.
type Fact = (&'static str, Weight, fn(&Environment) -> String);

/// A time in microseconds that the harness measured before the runs: its name, and how to read it.
type Probe = (&'static str, fn(&Environment) -> u64);

/// How much it matters to a comparison that two reports were made under different conditions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Weight {
    /// The difference may be intended, such as another commit.
    Note,
    /// The difference changes the results even if the code is the same.
    Warning,
    /// The difference shows that the reports come from different machines.
    Machine,
}

const FACTS: [Fact; 15] = [
    ("version", Weight::Note, |here| here.version.clone()),
    ("commit", Weight::Note, commit),
    ("compiler", Weight::Note, |here| here.rustc.clone()),
    ("profile", Weight::Warning, |here| match (&*here.profile, &here.opt_level) {
        ("release", None) => "release or dist".to_owned(),
        _ => here.profile.clone(),
    }),
    ("machine", Weight::Machine, |here| here.machine.clone()),
    ("CPUs", Weight::Machine, |here| format!("{} × {}", here.cores, here.cpu)),
    ("memory", Weight::Machine, |here| show_bytes(here.memory_bytes)),
    ("virtual machine", Weight::Machine, |here| {
        here.virtual_machine.map_or("unknown", |is| if is { "yes" } else { "no" }).to_owned()
    }),
    ("system", Weight::Note, |here| format!("{} {}", here.os, here.kernel)),
    ("CPU clock", Weight::Warning, |here| here.cpu_governor.clone()),
    ("file system", Weight::Warning, |here| here.of_disks(|disk| disk.file_system.clone())),
    ("number of devices", Weight::Warning, |here| {
        let devices: BTreeSet<_> = here.disks().into_iter().map(|disk| disk.mount_device).collect();
        devices.len().to_string()
    }),
    ("device of the data", Weight::Note, |here| here.of_disks(|disk| disk.mount_device.clone())),
    ("mount options", Weight::Note, |here| here.of_disks(|disk| disk.mount_options.clone())),
    ("directory of the data", Weight::Note, |here| here.of_disks(|disk| disk.data_dir.clone())),
];

const PROBES: [Probe; 2] = [
    ("median round trip", |here| here.loopback.p50_us),
    ("median lateness of a short sleep", |here| here.timer.p50_us),
];

/// Lists all differences between two reports except in the measured results. Warnings come first.
pub(super) fn differences(before: &Report, after: &Report) -> Vec<Remark> {
    let mut remarks = environment(&before.environment, &after.environment);
    if before.plan.seed != after.plan.seed {
        let (before, after) = (before.plan.seed, after.plan.seed);
        remarks.push(Remark::note(format!("seed: {before} in A, {after} in B")));
    }
    remarks.extend(incomplete_warning(before, "A"));
    remarks.extend(incomplete_warning(after, "B"));
    remarks.sort_by_key(|remark| !remark.warning);
    remarks
}

fn environment(before: &Environment, after: &Environment) -> Vec<Remark> {
    let mut remarks = Vec::new();
    let mut is_other_machine = false;
    for (name, weight, fact) in FACTS {
        let (before, after) = (fact(before), fact(after));
        if before == after {
            continue;
        }
        is_other_machine |= weight == Weight::Machine;
        remarks
            .push(Remark { warning: weight != Weight::Note, text: difference_text(name, &before, &after) });
    }
    if is_other_machine {
        let text = "DIFFERENT MACHINES: a change may come from the machines, not from the code".to_owned();
        remarks.insert(0, Remark::warning(text));
    }
    if syncs_differ(before, after) {
        let [before, after] = [before, after].map(|here| here.of_disks(|disk| show_us(disk.fsync.p50_us)));
        remarks.push(Remark::note(difference_text("median sync", &before, &after)));
    }
    for (name, probe) in PROBES {
        let (before, after) = (probe(before), probe(after));
        if times_differ(before, after) {
            remarks.push(Remark::note(difference_text(name, &show_us(before), &show_us(after))));
        }
    }
    if before.profile == "debug" && after.profile == "debug" {
        remarks
            .push(Remark::warning("both reports are of debug builds, whose results mean little".to_owned()));
    }
    remarks
}

/// Compares the disks node by node. A disk that all nodes share is compared with each disk of the other report.
fn syncs_differ(before: &Environment, after: &Environment) -> bool {
    let [before, after] = [before, after].map(Environment::disks);
    let pairs = before.iter().cycle().zip(after.iter().cycle());
    pairs
        .take(before.len().max(after.len()))
        .any(|(before, after)| times_differ(before.fsync.p50_us, after.fsync.p50_us))
}

fn times_differ(one_us: u64, other_us: u64) -> bool {
    one_us.max(other_us) as f64 > one_us.min(other_us) as f64 * PROBE_RATIO_REMARKED
}

fn difference_text(name: &str, before: &str, after: &str) -> String {
    format!("{name}: {before} in A, {after} in B")
}

fn commit(here: &Environment) -> String {
    let changed = if here.dirty == Some(true) { " with changes" } else { "" };
    format!("{}{changed}", here.commit.get(..12).unwrap_or(&here.commit))
}

/// Returns a warning if some of the planned runs are missing from the report.
fn incomplete_warning(report: &Report, name: &str) -> Option<Remark> {
    let what = match report.state {
        State::Complete => return None,
        State::Running => "was never finished",
        State::Interrupted => "was interrupted",
        State::Failed => "failed",
    };
    Some(Remark::warning(format!("{name} {what}: it lacks some of the planned runs")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::sample;

    fn texts(before: &Report, after: &Report) -> Vec<String> {
        differences(before, after).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn equal_conditions_need_no_remark() {
        assert!(texts(&sample::whole(), &sample::whole()).is_empty());
    }

    #[test]
    fn another_commit_is_a_note_and_another_machine_a_warning_that_comes_first() {
        let mut after = sample::whole();
        after.environment.commit = "fedcba9876543210".to_owned();
        after.environment.dirty = Some(true);
        after.environment.cores = 64;
        assert_eq!(
            texts(&sample::whole(), &after),
            [
                "WARNING: DIFFERENT MACHINES: a change may come from the machines, not from the code",
                "WARNING: CPUs: 2 × Fast CPU in A, 64 × Fast CPU in B",
                "commit: 0123456789ab in A, fedcba987654 with changes in B",
            ]
        );
    }

    #[test]
    fn a_probe_that_differs_by_less_than_a_quarter_is_no_difference() {
        let mut after = sample::whole();
        after.environment.fsync.p50_us = 149;
        assert!(texts(&sample::whole(), &after).is_empty());
        after.environment.fsync.p50_us = 240;
        after.environment.file_system = "xfs".to_owned();
        assert_eq!(
            texts(&sample::whole(), &after),
            ["WARNING: file system: ext4 in A, xfs in B", "median sync: 120 µs in A, 240 µs in B"]
        );
    }

    #[test]
    fn disks_are_compared_node_by_node() {
        let [mut before, mut after] = [sample::whole(), sample::whole()];
        before.environment = sample::environment_with_disks(&[("ext4", 120); 3]);
        after.environment = sample::environment_with_disks(&[("ext4", 120), ("ext4", 120), ("xfs", 900)]);
        assert_eq!(
            texts(&before, &after),
            [
                "WARNING: file system: ext4 in A, ext4, ext4 and xfs in B",
                "median sync: 120 µs in A, 120 µs, 120 µs and 900 µs in B"
            ]
        );
    }

    #[test]
    fn nodes_that_share_a_device_in_only_one_report_are_a_warning() {
        let mut after = sample::whole();
        after.environment = sample::environment_with_disks(&[("ext4", 120); 2]);
        after.environment.node_disks[1].mount_device = "/dev/vdb".to_owned();
        assert_eq!(texts(&sample::whole(), &after)[0], "WARNING: number of devices: 1 in A, 2 in B");
    }

    #[test]
    fn a_report_that_is_not_whole_says_so() {
        let mut after = sample::whole();
        after.state = State::Running;
        after.plan.seed = 2;
        assert_eq!(
            texts(&sample::whole(), &after),
            ["WARNING: B was never finished: it lacks some of the planned runs", "seed: 1 in A, 2 in B"]
        );
    }
}
