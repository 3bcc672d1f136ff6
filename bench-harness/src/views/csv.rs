//! The report for spreadsheets. One file has the summary table, one has a line for each run, and another has a
//! line for each second of each run.
//!
//! The format is RFC 4180 with a header line. Column names end with their unit and never change.
//! docs/report-format.md explains them. Each node that is a follower in any run has its own columns, such as
//! `follower_2_lag_p50_us`. Values that were not measured are empty.

use csv::Writer;

use crate::analysis::answer::{self, AnswerRow};
use crate::analysis::names::system;
use crate::model::figures::{DISK_BYTES, FAILOVER, GOODPUT, OFFERED, RECOVERY, SYNCS};
use crate::model::plan::{Arrivals, PeerKind, System};
use crate::model::report::{Calls, Distribution, Follower, Report, Run, Second};
use crate::model::units::rounded;

/// A column: its name, and a function that returns its value.
type Column<T> = (&'static str, fn(&T) -> String);

/// The columns of the summary table. Each has the name of its field in the JSON file.
const QUORUM: [Column<AnswerRow>; 50] = [
    ("quorum", |row| row.quorum.to_string()),
    ("replicas", |row| row.replicas.to_string()),
    ("durability", |row| row.durability.clone()),
    ("section", |row| row.section.clone()),
    ("writes_per_second", |row| optional(row.writes_per_second)),
    ("p50_us", |row| optional(row.p50_us)),
    ("p99_us", |row| optional(row.p99_us)),
    ("highest_per_second", |row| optional(row.highest_per_second)),
    ("lag_p99_us", |row| optional(row.lag_p99_us)),
    ("writes_stopped_s", |row| optional(row.writes_stopped_s)),
    ("writes_went_on", |row| optional(row.writes_went_on)),
    ("node_losses", |row| row.node_losses.to_string()),
    ("disk_losses", |row| row.disk_losses.to_string()),
    ("until_back", |row| optional(row.until_back)),
    ("adds_us", |row| optional(row.adds_us)),
    ("adds_low_us", |row| optional(row.adds_low_us)),
    ("adds_high_us", |row| optional(row.adds_high_us)),
    ("sustained", |row| optional(row.sustained)),
    ("keeps_goal", |row| optional(row.keeps_goal)),
    ("recommended", |row| row.recommended.to_string()),
    ("leader", |row| optional(row.leader)),
    ("waits_for_node", |row| optional(row.waits_for_node)),
    ("waits_for_stage", |row| optional(row.waits_for_stage.map(|stage| stage.name()))),
    ("nodes_down", |row| row.nodes_down.to_string()),
    ("silent_leader_s", |row| optional(row.silent_leader_s)),
    ("degraded_p50_us", |row| optional(row.degraded_p50_us)),
    ("degraded_keeps_goal", |row| optional(row.degraded_keeps_goal)),
    ("lag_p50_us", |row| optional(row.lag_p50_us)),
    ("merged_p99_us", |row| optional(row.merged_p99_us)),
    ("max_us", |row| optional(row.max_us)),
    ("merged_lag_p99_us", |row| optional(row.merged_lag_p99_us)),
    ("lag_max_us", |row| optional(row.lag_max_us)),
    ("adds_certain", |row| optional(row.adds_certain)),
    ("calls", |row| optional(row.calls)),
    ("failed", |row| optional(row.failed)),
    ("follower_down_p50_us", |row| optional(row.follower_down_p50_us)),
    ("leader_down_s", |row| optional(row.leader_down_s)),
    ("lost_writes", |row| optional(row.lost_writes)),
    ("two_disks_lost_writes", |row| optional(row.two_disks_lost_writes)),
    ("leader_down_p50_us", |row| optional(row.leader_down_p50_us)),
    ("follower_down_writes_stop", |row| optional(row.follower_down_writes_stop)),
    ("leader_down_writes_stop", |row| optional(row.leader_down_writes_stop)),
    ("downtime_s", |row| optional(row.downtime_s)),
    ("downtime_ended", |row| optional(row.downtime_ended)),
    ("catch_up_s", |row| optional(row.catch_up_s)),
    ("caught_up", |row| optional(row.caught_up)),
    ("reads_per_second", |row| optional(row.reads_per_second)),
    ("read_p50_us", |row| optional(row.read_p50_us)),
    ("read_p99_us", |row| optional(row.read_p99_us)),
    ("stale_share", |row| optional(row.stale_share)),
];

const CASE: [Column<Run>; 4] = [
    ("case_number", |run| run.case_number.to_string()),
    ("repeat", |run| run.repeat.to_string()),
    ("system", |run| match &run.case.system {
        System::Peer(PeerKind::Proxy) => PeerKind::STORED_PROXY.to_owned(),
        other => system(other),
    }),
    ("quorum", |run| run.case.quorum.to_string()),
];

const RUN: [Column<Run>; 38] = [
    ("replicas", |run| run.case.replicas.to_string()),
    ("durability", |run| run.case.durability.to_string()),
    ("leader", |run| run.case.leadership.to_string()),
    ("busy_poll_us", |run| optional(run.case.busy_poll.map(|time| time.as_micros()))),
    ("clients", |run| run.case.load.clients.to_string()),
    ("in_flight", |run| run.case.load.in_flight.to_string()),
    ("offered_per_second", |run| match run.case.load.arrivals {
        Arrivals::Closed => String::new(),
        Arrivals::Open { per_second, .. } => per_second.to_string(),
    }),
    ("reads_share", |run| run.case.load.reads.to_string()),
    ("value_bytes", |run| run.case.load.value_bytes.to_string()),
    ("keys", |run| run.case.load.keys.to_string()),
    // Excel reads a file without a byte-order mark in the system's code page, so the text keeps to ASCII.
    ("links", |run| joined(&run.case.links).replace('±', "+-")),
    ("faults", |run| joined(&run.case.faults)),
    ("began_unix_ms", |run| run.began_unix_ms.to_string()),
    ("duration_s", |run| run.duration_s.to_string()),
    ("interrupted", |run| run.interrupted.to_string()),
    ("writes_per_second", |run| run.writes.per_second.to_string()),
    ("writes_acknowledged", |run| run.writes.acknowledged.to_string()),
    ("writes_refused", |run| run.writes.refused.to_string()),
    ("writes_unknown", |run| run.writes.unknown.to_string()),
    ("write_latency_mean_us", |run| figure(&run.writes.latency_us, |latency| latency.mean)),
    ("write_latency_p50_us", |run| figure(&run.writes.latency_us, |latency| latency.p50)),
    ("write_latency_p90_us", |run| figure(&run.writes.latency_us, |latency| latency.p90)),
    ("write_latency_p99_us", |run| figure(&run.writes.latency_us, |latency| latency.p99)),
    ("write_latency_p99_9_us", |run| figure(&run.writes.latency_us, |latency| latency.p99_9)),
    ("write_latency_max_us", |run| figure(&run.writes.latency_us, |latency| latency.max)),
    ("write_service_p50_us", |run| figure(&run.writes.service_us, |service| service.p50)),
    ("write_service_p99_us", |run| figure(&run.writes.service_us, |service| service.p99)),
    ("reads_per_second", |run| reads(run, |reads| reads.per_second.to_string())),
    ("read_latency_p50_us", |run| reads(run, |reads| figure(&reads.latency_us, |latency| latency.p50))),
    ("read_latency_p99_us", |run| reads(run, |reads| figure(&reads.latency_us, |latency| latency.p99))),
    ("floor_us", |run| optional(run.floor.as_ref().map(|floor| floor.latency_us))),
    ("schedule_lag_p99_us", |run| figure(&run.generator.schedule_lag_us, |lag| lag.p99)),
    ("generator_fell_behind", |run| run.generator.fell_behind.to_string()),
    ("leader_cpu_us_per_write", |run| {
        optional(run.nodes.iter().find(|node| node.leader).and_then(|node| node.cpu_us_per_write))
    }),
    ("others_share", |run| optional(run.others_share)),
    ("verified_keys", |run| optional(run.verified.as_ref().map(|verified| verified.keys))),
    ("verified_lost", |run| optional(run.verified.as_ref().map(|verified| verified.lost))),
    ("events", |run| {
        let events: Vec<_> =
            run.events.iter().map(|event| format!("{:.1}s {}", event.t_s, event.what)).collect();
        joined(&events)
    }),
];

/// Columns that were added in later versions. They come last, so that programs that find a column by its
/// position keep working.
const RUN_LAST: [Column<Run>; 24] = [
    ("tls", |run| run.case.tls.to_string()),
    ("without_writes_max_s", |run| optional(run.without_writes_max_s().map(rounded))),
    ("place", |run| run.case.place.clone()),
    ("shards", |run| optional(run.case.shards)),
    ("capacity", |run| optional(run.case.capacity)),
    ("rebalance_s", |run| optional(run.rebalance.map(|rebalance| rebalance.duration_s))),
    ("rebalance_pause_max_us", |run| optional(run.rebalance.and_then(|rebalance| rebalance.pause_max_us))),
    ("rebalance_rate_share", |run| optional(run.rebalance.and_then(|rebalance| rebalance.rate_share))),
    ("sustained", |run| run.is_sustained().to_string()),
    ("unsent", |run| run.unsent().to_string()),
    ("reads_missed", |run| optional(run.reads_missed)),
    ("key_bytes", |run| optional(run.case.load.key_bytes)),
    ("volume", |run| optional(run.case.volume)),
    ("leader_disk_bytes_per_write", |run| optional(DISK_BYTES.known(run))),
    ("leader_syncs_per_write", |run| optional(SYNCS.known(run))),
    ("stopped_s", |run| optional(run.stop_max_s().map(rounded))),
    ("failover_s", |run| optional(FAILOVER.known(run).filter(|time| time.is_finite()))),
    ("fault_offered_per_second", |run| optional(OFFERED.known(run))),
    ("fault_goodput_per_second", |run| optional(GOODPUT.known(run))),
    ("recovered", |run| optional(RECOVERY.known(run).map(f64::is_finite))),
    ("recovery_s", |run| optional(RECOVERY.known(run).filter(|time| time.is_finite()))),
    ("lost_writes", |run| optional(run.disk_loss().map(|loss| loss.lost_writes))),
    ("read_from", |run| optional(run.reads.as_ref().map(|_| run.case.load.read_from.name()))),
    ("reads_stale", |run| optional(run.reads_stale)),
];

const FOLLOWER: [Column<Follower>; 14] = [
    ("lag_mean_us", |follower| lag(follower, |lag| lag.mean)),
    ("lag_p50_us", |follower| lag(follower, |lag| lag.p50)),
    ("lag_p99_us", |follower| lag(follower, |lag| lag.p99)),
    ("lag_max_us", |follower| lag(follower, |lag| lag.max)),
    ("queue_mean_us", |follower| optional(follower.stages.as_ref().map(|stages| stages.queue_us.mean))),
    ("network_mean_us", |follower| optional(follower.stages.as_ref().map(|stages| stages.network_us.mean))),
    ("disk_mean_us", |follower| optional(follower.stages.as_ref().map(|stages| stages.disk_us.mean))),
    ("sync_mean_us", |follower| optional(follower.stages.as_ref().map(|stages| stages.sync_us.mean))),
    ("apply_mean_us", |follower| optional(follower.stages.as_ref().map(|stages| stages.apply_us.mean))),
    ("entries_behind_max", |follower| follower.entries_behind_max.to_string()),
    ("bytes_behind_max", |follower| follower.bytes_behind_max.to_string()),
    ("visible_p50_us", |follower| visible(follower, |visible| visible.p50)),
    ("visible_p99_us", |follower| visible(follower, |visible| visible.p99)),
    ("probes_failed", |follower| follower.probes_failed.to_string()),
];

const SECOND: [Column<Second>; 7] = [
    ("writes", |second| second.writes.to_string()),
    ("reads", |second| second.reads.to_string()),
    ("refused", |second| second.refused.to_string()),
    ("unknown", |second| second.unknown.to_string()),
    ("p50_us", |second| latency(second, second.p50_us)),
    ("p99_us", |second| latency(second, second.p99_us)),
    ("max_us", |second| latency(second, second.max_us)),
];

const SECOND_LAST: [Column<Second>; 1] = [("answered", |second| second.answered.to_string())];

/// Formats the summary table: one line for each quorum and its settings.
pub fn quorums(report: &Report) -> String {
    let names = QUORUM.iter().map(|(name, _)| (*name).to_owned()).collect();
    let rows = answer::rows(report);
    render_csv(names, rows.iter().map(|row| QUORUM.iter().map(|(_, value)| value(row)).collect()))
}

/// Formats one line for each run.
pub fn runs(report: &Report) -> String {
    let nodes = follower_nodes(report);
    let names = CASE.iter().chain(&RUN).map(|(name, _)| (*name).to_owned());
    let of_followers =
        nodes.iter().flat_map(|node| FOLLOWER.iter().map(move |(name, _)| format!("follower_{node}_{name}")));
    let lines = report.runs.iter().map(|run| {
        let of_followers = nodes.iter().flat_map(|node| {
            let follower = run.followers.iter().find(|follower| follower.node == *node);
            FOLLOWER.iter().map(move |(_, value)| follower.map_or(String::new(), value))
        });
        let last = RUN_LAST.iter().map(|(_, value)| value(run));
        CASE.iter().chain(&RUN).map(|(_, value)| value(run)).chain(of_followers).chain(last).collect()
    });
    let last = RUN_LAST.iter().map(|(name, _)| (*name).to_owned());
    render_csv(names.chain(of_followers).chain(last).collect(), lines)
}

/// Formats one line for each second of each run. For each follower, the line has the highest lag within the
/// second.
pub fn seconds(report: &Report) -> String {
    let nodes = follower_nodes(report);
    let names = CASE.iter().map(|(name, _)| (*name).to_owned()).chain(["second".to_owned()]);
    let names = names.chain(SECOND.iter().map(|(name, _)| (*name).to_owned()));
    let of_followers = nodes
        .iter()
        .flat_map(|node| ["entries_behind_max", "lag_max_us"].map(|name| format!("follower_{node}_{name}")));
    let lines = report.runs.iter().flat_map(|run| {
        run.seconds.iter().enumerate().map(|(number, second)| {
            let mut line: Vec<String> = CASE.iter().map(|(_, value)| value(run)).collect();
            line.push(number.to_string());
            line.extend(SECOND.iter().map(|(_, value)| value(second)));
            line.extend(nodes.iter().flat_map(|node| greatest_of_second(run, *node, number)));
            line.extend(SECOND_LAST.iter().map(|(_, value)| value(second)));
            line
        })
    });
    let last = SECOND_LAST.iter().map(|(name, _)| (*name).to_owned());
    render_csv(names.chain(of_followers).chain(last).collect(), lines)
}

/// Returns the highest number of entries that a follower was behind within a second, and its highest lag.
fn greatest_of_second(run: &Run, node: u8, second: usize) -> [String; 2] {
    let follower = run.followers.iter().filter(|follower| follower.node == node);
    let samples: Vec<_> = follower
        .flat_map(|follower| &follower.samples)
        .filter(|sample| sample.t_s >= 0.0 && sample.t_s as usize == second)
        .collect();
    [samples.iter().map(|sample| sample.entries).max(), samples.iter().map(|sample| sample.lag_us).max()]
        .map(optional)
}

/// Returns the numbers of all nodes that are followers in any run.
fn follower_nodes(report: &Report) -> Vec<u8> {
    let mut nodes: Vec<u8> =
        report.runs.iter().flat_map(|run| &run.followers).map(|follower| follower.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

fn render_csv(names: Vec<String>, lines: impl Iterator<Item = Vec<String>>) -> String {
    let mut writer = Writer::from_writer(Vec::new());
    for line in std::iter::once(names).chain(lines) {
        writer.write_record(line).expect("all lines have a field for each name, and a Vec takes every byte");
    }
    let bytes = writer.into_inner().expect("a Vec takes every byte");
    String::from_utf8(bytes).expect("all fields are text")
}

fn joined<T: ToString>(parts: &[T]) -> String {
    parts.iter().map(T::to_string).collect::<Vec<_>>().join("; ")
}

fn optional<T: ToString>(value: Option<T>) -> String {
    value.map_or(String::new(), |value| value.to_string())
}

/// Formats one value of a distribution, such as its median. The text is empty if the distribution is empty.
fn figure(distribution: &Distribution, figure: fn(&Distribution) -> f64) -> String {
    optional((distribution.count > 0).then(|| figure(distribution)))
}

/// Formats a latency that was measured in one second of a run. The text is empty if no call in this second
/// has a latency.
fn latency(second: &Second, micros: u64) -> String {
    let has_latency = second.writes + second.reads + second.unknown > 0;
    optional(has_latency.then_some(micros))
}

fn reads(run: &Run, value: fn(&Calls) -> String) -> String {
    run.reads.as_ref().map_or(String::new(), value)
}

fn lag(follower: &Follower, of: fn(&Distribution) -> f64) -> String {
    follower.lag_us.as_ref().map_or(String::new(), |lag| figure(lag, of))
}

fn visible(follower: &Follower, of: fn(&Distribution) -> f64) -> String {
    follower.visible_us.as_ref().map_or(String::new(), |visible| figure(visible, of))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::NodeLink;
    use crate::model::report::sample::{report, run, run_with_a_kill, run_with_a_pause, whole};

    /// Reads the header line and the fields of each line.
    fn read(text: &str) -> Vec<Vec<String>> {
        let mut reader = csv::ReaderBuilder::new().has_headers(false).from_reader(text.as_bytes());
        reader.records().map(|line| line.unwrap().iter().map(str::to_owned).collect()).collect()
    }

    fn field<'a>(lines: &'a [Vec<String>], line: usize, name: &str) -> &'a str {
        let column = lines[0].iter().position(|shown| shown == name).unwrap_or_else(|| panic!("no {name}"));
        &lines[line][column]
    }

    #[test]
    fn a_run_is_a_line_with_all_its_followers() {
        let lines = read(&runs(&whole()));
        assert_eq!(lines.len(), 1 + 3);
        assert_eq!(field(&lines, 2, "quorum"), "2");
        assert_eq!(field(&lines, 2, "writes_per_second"), "39000");
        assert_eq!(field(&lines, 3, "follower_3_entries_behind_max"), "512");
        assert_eq!(field(&lines, 1, "read_latency_p50_us"), "", "there were no reads");
    }

    #[test]
    fn the_summary_table_has_the_fields_of_the_json_file() {
        let mut report = whole();
        report.runs[1] = run_with_a_kill(2, 0.66);
        let lines = read(&quorums(&report));
        assert_eq!(lines.len(), 1 + 3);
        assert_eq!([1, 2, 3].map(|line| field(&lines, line, "writes_stopped_s")), ["", "0.66", ""]);
        let json: serde_json::Value = serde_json::from_str(&crate::views::report_json(&report)).unwrap();
        let fields = json["answer"]["quorums"][0].as_object().unwrap();
        assert_eq!(lines[0].len(), fields.len());
        assert!(lines[0].iter().all(|name| fields.contains_key(name)), "{lines:?}");
    }

    #[test]
    fn commas_in_a_field_are_quoted() {
        let mut report = report();
        report.runs = vec![run(2)];
        report.runs[0].case.links = vec![NodeLink::new(2, "5ms±1ms,10MB/s".parse().unwrap())];
        let text = runs(&report);
        assert!(text.contains("\"link 2 = 5ms+-1ms,10MB/s\""), "{text}");
        assert_eq!(field(&read(&text), 1, "links"), "link 2 = 5ms+-1ms,10MB/s");
    }

    #[test]
    fn a_second_is_a_line_with_the_worst_of_its_samples() {
        let mut report = report();
        report.runs = vec![run_with_a_pause()];
        let lines = read(&seconds(&report));
        assert_eq!(lines.len(), 1 + 10);
        assert_eq!(field(&lines, 4, "second"), "3");
        let lag: u64 = field(&lines, 4, "follower_3_lag_max_us").parse().unwrap();
        assert!(lag >= 1_000_000, "node 3 stood still then: {lag}");
    }

    #[test]
    fn a_second_without_calls_has_no_latency() {
        let mut report = report();
        report.runs = vec![run(2)];
        report.runs[0].seconds[1] = Second { refused: 7, ..Second::default() };
        let lines = read(&seconds(&report));
        assert_eq!(
            ["writes", "refused", "p50_us", "max_us"].map(|name| field(&lines, 2, name)),
            ["0", "7", "", ""]
        );
    }

    #[test]
    fn without_runs_there_are_names_alone() {
        assert_eq!(read(&runs(&report())).len(), 1);
        assert_eq!(read(&seconds(&report())).len(), 1);
        assert_eq!(read(&quorums(&report())).len(), 1);
    }

    #[test]
    fn a_column_tells_a_wait_for_the_leader_from_a_failover_and_medians_are_rounded() {
        let mut report = report();
        report.runs = vec![run_with_a_kill(1, 0.1), run_with_a_kill(1, 0.2), run_with_a_kill(2, 0.4), run(3)];
        let lines = read(&quorums(&report));
        let last: Vec<_> = lines.iter().map(|line| &line[13]).collect();
        assert_eq!(last, ["until_back", "true", "false", ""]);
        assert_eq!(field(&lines, 1, "writes_stopped_s"), "0.15");
    }
}
