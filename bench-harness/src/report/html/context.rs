//! The part of the HTML page that says what was measured, on which machine, how to repeat it, and what the
//! terms mean.

use super::super::Report;
use super::super::rows::{percent, us};
use super::{Escaped, Page};
use crate::plan::{Case, System};
use crate::units::{counted, format_duration, show_bytes, show_seconds};

/// The terms that the page explains.
const GLOSSARY: [(&str, &str); 14] = [
    (
        "replica",
        "a node that holds a full copy of the data. One of them leads: it takes all writes and sends them to \
                 the others, its followers.",
    ),
    (
        "quorum, n of m",
        "the number n of the m replicas, the leader included, that must hold a write durably before its client is \
                told that it is done. 1 is asynchronous replication, all of them is fully synchronous.",
    ),
    (
        "durable",
        "synced to the disk (fsync), so that a power cut does not take it; with durability os, given to the \
                 operating system, which survives a killed process but not a power cut.",
    ),
    ("acknowledged", "a write whose client was told that it is done."),
    ("latency", "the time from when a client's write was due to when its answer was there."),
    (
        "p50, p99, p99.9",
        "percentiles: the latency that 50, 99 or 99.9 of a hundred calls did not exceed. p50 is the \
                         median. High percentiles are what unlucky callers see.",
    ),
    (
        "lag",
        "how far a follower is behind: the time from a write's append at the leader to when the follower's \
             durable copy is known there, measured on the leader's clock alone.",
    ),
    ("entry", "an item of the log, such as a write. The leader sends its entries to the followers."),
    (
        "in flight",
        "calls that a client has sent and that are not answered yet. 64 clients × 1 in flight are 64 calls at a time.",
    ),
    (
        "closed loop",
        "clients that call again as soon as they are answered. A slow server is asked less, so the load \
                     gives way to it.",
    ),
    (
        "open loop",
        "calls that come at a given rate, whether or not earlier ones are answered, as those of many \
                   independent users do.",
    ),
    (
        "coordinated omission",
        "the mistake of not counting the wait of calls that could not be made while a server \
                              stood still. Here latency counts from when a call was due, not from when it was sent.",
    ),
    (
        "floor",
        "about the least that a write can take on this machine, made of round trips and a sync measured before.",
    ),
    (
        "unknown outcome",
        "a call that was not answered in time: it may have happened or not, and is never called a \
                         failure.",
    ),
];

/// Describes the code and the machine in one line, for the top of the page.
pub(super) fn in_one_line(report: &Report) -> String {
    let here = &report.environment;
    let machine = format!(
        "with Quorate {} on {} ({}) with {} of memory, from {} on",
        here.version,
        counted(here.cores as u64, "core"),
        here.cpu,
        show_bytes(here.memory_bytes),
        here.time
    );
    let is_elsewhere = |case: &Case| matches!(case.system, System::Connected(_));
    if report.plan.cases.iter().any(is_elsewhere) {
        return format!("The load was generated {machine}. The nodes may have other machines.");
    }
    let (disk, sync) = (&here.file_system, us(Some(here.fsync.p50_us as f64)));
    format!("Measured {machine}. Before that, a sync of the disk ({disk}) took {sync} at the median.")
}

pub(super) fn write(page: &mut Page, report: &Report) {
    page.html("<section>\n<h2>Machine and plan</h2>\n");
    environment(page, report);
    plan(page, report);
    page.html("</section>\n<section>\n<h2>Glossary</h2>\n<dl>\n");
    for (word, meaning) in GLOSSARY {
        page.html(format_args!("<dt>{}</dt><dd>{}</dd>\n", Escaped(word), Escaped(meaning)));
    }
    page.html("</dl>\n</section>\n");
}

fn environment(page: &mut Page, report: &Report) {
    let here = &report.environment;
    let yes_or_no = |answer: Option<bool>| match answer {
        None => "unknown",
        Some(true) => "yes",
        Some(false) => "no",
    };
    let cores = counted(here.cores as u64, "core");
    let processors = format!("{cores} ({}, governor: {})", here.cpu, here.cpu_governor);
    let lines = [
        ("Quorate", format!("{} ({} build, {})", here.version, here.profile, here.rustc)),
        ("commit", format!("{}; changed since: {}", here.commit, yes_or_no(here.dirty))),
        ("began", here.time.clone()),
        ("system", format!("{} {}", here.os, here.kernel)),
        ("processors", processors),
        ("memory", show_bytes(here.memory_bytes)),
        ("machine", format!("{}; virtual: {}", here.machine, yes_or_no(here.virtual_machine))),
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
                us(Some(here.fsync.p50_us as f64)),
                us(Some(here.fsync.p10_us as f64)),
                us(Some(here.fsync.p99_us as f64)),
                here.fsync.syncs,
                yes_or_no(Some(here.fsync.settled))
            ),
        ),
        (
            "a round trip",
            format!(
                "{} median, {} at the 99th percentile, over loopback",
                us(Some(here.loopback.p50_us as f64)),
                us(Some(here.loopback.p99_us as f64))
            ),
        ),
        (
            "a sleep",
            format!(
                "ends {} late at the median, {} at the 99th percentile",
                us(Some(here.timer.p50_us as f64)),
                us(Some(here.timer.p99_us as f64))
            ),
        ),
    ];
    // If the harness did not start the nodes, their data may be on other disks. So the lines about the disk
    // are left out.
    let is_elsewhere = report.plan.replicas_max() == 0;
    let is_true =
        |(condition, _): &(&str, String)| !is_elsewhere || !["data in", "a sync"].contains(condition);
    let lines = lines.into_iter().filter(is_true);
    page.html("<div class=\"words\">\n");
    page.table(
        "Conditions",
        ["condition", "value"],
        lines.map(|(condition, value)| [condition.to_owned(), value]),
    );
    page.html("</div>\n");
}

fn plan(page: &mut Page, report: &Report) {
    let plan = &report.plan;
    let cases = counted(plan.cases.len() as u64, "case");
    page.text(
        "p",
        match &report.goal {
            Some(goal) => {
                format!("{cases}: the rates that a search for {} has tried. Seed {}.", goal.goal, plan.seed)
            }
            None => format!(
                "{cases}, each measured {}{}; seed {}. The load takes {} in all.",
                plan.times(),
                if plan.shuffle { ", in an order drawn from the seed" } else { ", in their order" },
                plan.seed,
                show_seconds(plan.load_time().as_secs_f64())
            ),
        },
    );
    let cases = plan.cases.iter().map(|case| {
        let faults: String = case.faults.iter().map(|fault| format!("; {}", fault.in_words())).collect();
        let load = &case.load;
        let times = format!("{} after {}", format_duration(load.duration), format_duration(load.warmup));
        let reads =
            if load.reads > 0.0 { format!(" ({} % reads)", percent(load.reads)) } else { String::new() };
        format!("{case}: {load}{reads}, {times} of warm-up{faults}")
    });
    page.list("", cases);
    page.html(
        "<p>To repeat it, run <code>bench-harness --plan plan.json</code> with the plan.json beside this page\
         <span class=\"screen\">, or save what is below under that name</span>.</p>\n\
         <details class=\"screen\">\n<summary>plan.json</summary>\n<pre>",
    );
    page.html(Escaped(plan.json()));
    page.html("</pre>\n</details>\n");
}
