//! On which machine a report was measured, and how to repeat it.

use super::document::{Block, Document};
use crate::model::distances::link_between;
use crate::model::grouping::group_by;
use crate::model::plan::{Case, LinkSettings, System};
use crate::model::report::{Disk, Report};
use crate::model::units::{counted, format_duration, show_bytes, show_us};

pub(super) fn write(document: &mut Document, report: &Report) {
    document.add(Block::Heading("Machine and plan".to_owned()));
    write_environment(document, report);
    write_plan(document, report);
    write_distances(document, report);
}

/// Adds a table of the delays that were used, for each set of emulated links.
fn write_distances(document: &mut Document, report: &Report) {
    // The replication models have clients in every site, and their caption names the delays.
    let has_links =
        |case: &&Case| !case.links.is_empty() && !matches!(case.system, System::ReplicationModel(_));
    let cases = report.plan.cases.iter().filter(has_links);
    for cases in group_by(cases, |one, other| (one.replicas, &one.links) == (other.replicas, &other.links)) {
        let Case { replicas, links, place, .. } = cases[0];
        let names = Vec::from_iter((1..=*replicas).map(|node| format!("node {node}")));
        let line = |name: &str, link_to: &dyn Fn(u8) -> LinkSettings| {
            [name.to_owned()].into_iter().chain((1..=*replicas).map(|to| link_to(to).to_string())).collect()
        };
        let client_links = cases[0].client_links();
        let of_clients = line("clients", &|to| client_links.get(&to).copied().unwrap_or_default());
        let of_nodes = (1..).zip(&names).map(|(from, name)| {
            line(name, &|to| if to == from { LinkSettings::default() } else { link_between(links, from, to) })
        });
        let header = Vec::from_iter([""].into_iter().chain(names.iter().map(String::as_str)));
        let place = if place.is_empty() { String::new() } else { format!(" with {place}") };
        let lines = [of_clients].into_iter().chain(of_nodes).collect();
        document.sections(&format!("Emulated links{place}, each way"), &header, vec![(String::new(), lines)]);
    }
}

fn write_environment(document: &mut Document, report: &Report) {
    let here = &report.environment;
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
    let disks = if report.plan.nodes_max() == 0 { Vec::new() } else { here.disks() };
    let line = |(condition, value): (&str, String)| format!("{condition}: {value}");
    let of_disks =
        (1..).zip(&disks).flat_map(|(node, disk)| disk_lines(disk, (disks.len() > 1).then_some(node)));
    document.list(machine.map(line).into_iter().chain(of_disks).chain(delays.map(line)));
}

/// `node` is None for a disk that all nodes share.
fn disk_lines(disk: &Disk, node: Option<usize>) -> [String; 2] {
    let Disk { data_dir, file_system, mount_device, mount_options, fsync } = disk;
    let whose = node.map(|node| format!(" of node {node}")).unwrap_or_default();
    [
        format!("data{whose} in: {data_dir} ({file_system} on {mount_device}, {mount_options})"),
        format!(
            "a sync{whose}: {} median, {} to {} (10th to 99th percentile of {}); disk at rest: {}",
            show_us(fsync.p50_us),
            show_us(fsync.p10_us),
            show_us(fsync.p99_us),
            fsync.syncs,
            yes_or_no(Some(fsync.settled))
        ),
    ]
}

fn yes_or_no(answer: Option<bool>) -> &'static str {
    match answer {
        None => "unknown",
        Some(true) => "yes",
        Some(false) => "no",
    }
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
