//! The details of every case: outcomes of calls, effects of faults, timing of the load generator, lag,
//! resources of each node, and the lowest possible latency.

use super::charts::fault_in_words;
use super::document::{Block, Document};
use super::remarks::catch_up;
use crate::analysis::rows::Row;
use crate::model::figures::{WRITE_P50, WRITE_P99, WRITES_PER_S};
use crate::model::report::Percentile::{self, Max, P50, P99};
use crate::model::report::{Calls, Distribution, Node, Run};
use crate::model::units::{
    NOT_MEASURED, count, counted, percent, show_bytes, show_count, us, without_writes,
};

pub(super) fn write_all(document: &mut Document, rows: &[Row<'_>]) {
    if !rows.is_empty() {
        document.add(Block::Heading("Single cases".to_owned()));
    }
    for row in rows {
        document.fold(&row.name, |part| write_case(part, row));
    }
}

fn write_case(document: &mut Document, row: &Row<'_>) {
    document.text(format!("{}; {}.", row.case, row.case.load));
    write_faults(document, row);
    if row.runs.len() > 1 {
        write_repeats(document, row);
        let rate = match row.runs.len() {
            2 => "the lower one",
            runs if runs % 2 == 0 => "the lower of the two in the middle",
            _ => "in the middle",
        };
        document.text(format!("What follows is of repeat {}, whose rate is {rate}.", row.typical().repeat));
    }
    let run = row.typical();
    write_outcomes(document, run);
    // A closed loop has no schedule that the generator could miss.
    if !row.is_closed() {
        write_generator(document, run);
    }
    write_followers(document, run);
    write_nodes(document, run);
    write_machine(document, run);
    write_latency_floor(document, run);
    document.list(run.catch_ups.iter().map(|way_back| format!("{}.", catch_up(way_back))));
    if let Some(peer) = &run.peer {
        document.text(format!(
            "{} {}, {} servers. {}",
            peer.name, peer.version, peer.servers, peer.acknowledgement
        ));
        document.list(peer.settings.iter().cloned());
    }
}

/// Adds what each fault did to the writes. Reports of version 0.1.0 only have the faults themselves.
fn write_faults(document: &mut Document, row: &Row<'_>) {
    let events = |run: &Run| -> Vec<String> {
        let words = run.events.iter().map(|event| fault_in_words(run, event.t_s, &event.what));
        words.map(|words| format!("Injected fault: {words}.")).collect()
    };
    let effects: Vec<_> =
        row.runs.iter().flat_map(|run| run.effects.iter().map(move |effect| (run, effect))).collect();
    if effects.is_empty() {
        return document.list(events(row.typical()));
    }
    let lines = effects.into_iter().map(|(run, effect)| {
        [
            fault_in_words(run, effect.t_s, &effect.what),
            run.repeat.to_string(),
            effect.without_writes_s.map_or("until the run ended".to_owned(), without_writes),
            count(effect.offered_per_second),
            count(effect.goodput_per_second),
            show_count(effect.refused),
            show_count(effect.unknown),
            effect.new_leader.map_or("no".to_owned(), |node| format!("node {node}")),
            us(effect.failover_s.map(|seconds| seconds * 1e6)),
            effect.recovery_s.filter(|_| effect.is_end()).map_or(NOT_MEASURED.to_owned(), without_writes),
            us(effect.caught_up_s.map(|seconds| seconds * 1e6)),
        ]
    });
    let header = [
        "fault",
        "repeat",
        "longest time without a write",
        "offered/s",
        "goodput/s",
        "refused",
        "outcome unknown",
        "new leader",
        "failover",
        "calls failed until",
        "from the fault until followers caught up",
    ];
    document.table("Injected faults, and what each did to the writes", header, lines);
    document.text("A fault's downtime lasts until writes resume, even if another fault comes first. The downtime of \
         that other fault counts from then on. Refused writes, and those with an unknown outcome, count for the latest fault.",
    );
}

fn write_repeats(document: &mut Document, row: &Row<'_>) {
    let lines = row.runs.iter().map(|run| {
        let [rate, p50, p99] =
            [WRITES_PER_S, WRITE_P50, WRITE_P99].map(|figure| figure.show(figure.known(run)));
        [run.repeat.to_string(), rate, p50, p99]
    });
    document.table("Repeats", ["repeat", "writes/s", "p50", "p99"], lines);
}

fn write_outcomes(document: &mut Document, run: &Run) {
    let line = |kind: &str, calls: &Calls| {
        let latency = &calls.latency_us;
        [
            kind.to_owned(),
            show_count(calls.acknowledged),
            show_count(calls.refused),
            show_count(calls.unknown),
            mean(latency),
            show_percentile(latency, Max),
        ]
    };
    let lines = std::iter::once(line("writes", &run.writes))
        .chain(run.reads.iter().map(|reads| line("reads", reads)));
    let header = ["calls", "acknowledged", "refused", "unknown", "mean", "max"];
    document.table(&format!("Outcomes within {:.1} s", run.duration_s), header, lines);
    let reasons = run.writes.reasons.iter().chain(run.reads.iter().flat_map(|reads| &reads.reasons));
    document.list(reasons.map(|(reason, calls)| format!("{}: {reason}", show_count(*calls))));
}

fn write_generator(document: &mut Document, run: &Run) {
    let generator = &run.generator;
    let judged = match generator.fell_behind {
        true => "It fell behind, and may have shaped the results.",
        false => "It kept its schedule.",
    };
    document.text(format!(
            "Load generator: {} calls were due and {} were made; {} were due while every client had as many unanswered \
             as it may, and {} left more than a millisecond late although a client was free (p99 of the delay {}). \
             {judged}",
            show_count(generator.scheduled),
            show_count(generator.issued),
            show_count(generator.waited_for_slot),
            show_count(generator.late),
            show_percentile(&generator.schedule_lag_us, P99),
        ),
    );
}

fn write_followers(document: &mut Document, run: &Run) {
    if run.followers.is_empty() {
        return;
    }
    let lines = run.followers.iter().map(|follower| {
        let lag = follower.lag_us.as_ref();
        let stages = follower.stages.as_ref();
        [
            follower.node.to_string(),
            mean(lag),
            mean(stages.map(|stages| &stages.queue_us)),
            mean(stages.map(|stages| &stages.network_us)),
            mean(stages.map(|stages| &stages.disk_us)),
            mean(stages.map(|stages| &stages.sync_us)),
            mean(stages.map(|stages| &stages.apply_us)),
            show_percentile(lag, Max),
            show_bytes(follower.bytes_behind_max),
            show_percentile(follower.visible_us.as_ref(), P50),
            show_percentile(follower.visible_us.as_ref(), P99),
        ]
    });
    let header = [
        "node",
        "mean lag",
        "queue",
        "network",
        "disk",
        "of it sync",
        "apply",
        "max lag",
        "bytes behind",
        "visible p50",
        "visible p99",
    ];
    document.table("Lag of each follower: the means of its parts, and the most bytes behind", header, lines);
}

fn write_nodes(document: &mut Document, run: &Run) {
    if run.nodes.is_empty() {
        return;
    }
    let header = [
        "node",
        "CPU",
        "CPU per write",
        "memory",
        "disk per write",
        "syncs",
        "entries per sync",
        "sync p50",
        "sync p99",
        "log busy",
    ];
    document.table(
        "What each node used",
        header,
        run.nodes.iter().map(|node| node_cells(node, run.duration_s)),
    );
}

fn node_cells(node: &Node, duration_s: f64) -> [String; 10] {
    let log = node.log.as_ref();
    let or_dash = |shown: Option<String>| shown.unwrap_or_else(|| NOT_MEASURED.to_owned());
    [
        format!("{}{}", node.node, if node.leader { " leads" } else { "" }),
        or_dash(
            node.usage
                .as_ref()
                .filter(|_| duration_s > 0.0)
                .map(|usage| format!("{} % of a core", percent(usage.cpu_s() / duration_s))),
        ),
        or_dash(node.cpu_us_per_write.map(|us| format!("{us:.1} µs"))),
        or_dash(node.usage.as_ref().map(|usage| show_bytes(usage.rss_peak_bytes))),
        or_dash(node.disk_bytes_per_write.map(|bytes| show_bytes(bytes.round() as u64))),
        or_dash(log.map(|log| show_count(log.syncs))),
        or_dash(log.filter(|log| log.syncs > 0).map(|log| format!("{:.1}", log.batch_entries.mean))),
        show_percentile(log.map(|log| &log.sync_us), P50),
        show_percentile(log.map(|log| &log.sync_us), P99),
        or_dash(log.map(|log| format!("{} %", percent(log.busy)))),
    ]
}

fn write_machine(document: &mut Document, run: &Run) {
    let Some(machine) = &run.machine else { return };
    let harness = run.harness.as_ref().map_or(String::new(), |harness| {
        format!(" The harness itself used {:.1} s of CPU time.", harness.cpu_s())
    });
    let others = run
        .others_share
        .map_or(String::new(), |share| format!(" Other programs used {} % of the machine.", percent(share)));
    document.text(format!(
            "The machine's {} worked for {} % of the time, and waited for a disk for {} %. If this is a virtual machine, \
             its host took {} %.{harness}{others}",
            counted(machine.cores, "core"),
            percent(machine.busy_share),
            percent(machine.iowait_share),
            percent(machine.steal_share)
        ),
    );
}

fn write_latency_floor(document: &mut Document, run: &Run) {
    let Some(floor) = &run.floor else { return };
    let parts: Vec<_> =
        floor.parts.iter().map(|part| format!("{} {}", part.name, us(Some(part.us as f64)))).collect();
    document.text(format!(
        "Lower bound: {}, made of {}.",
        us(Some(floor.latency_us as f64)),
        parts.join(", ")
    ));
}

/// Formats a percentile of times in microseconds. Returns a dash if there were too few values for it.
fn show_percentile<'a>(times: impl Into<Option<&'a Distribution>>, percentile: Percentile) -> String {
    us(times.into().and_then(|times| times.known(percentile)))
}

fn mean<'a>(times: impl Into<Option<&'a Distribution>>) -> String {
    us(times.into().filter(|times| times.count > 0).map(|times| times.mean))
}
