//! The data of a report: what was measured and under which conditions. All formats are made from it.
//!
//! Other programs may rely on the JSON format (`schema` 2, described in docs/report-format.md). Fields may be added
//! but are never renamed. Values that were not measured are null, never 0. No number is NaN or infinite. The
//! name of a field with a time ends with the unit.

mod backlog;
mod distribution;
mod effect;
mod environment;
mod percentile;
mod printable;
mod replication_model;
#[cfg(test)]
pub(crate) mod sample;
mod shards;
mod usage;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quorate_command_line::text::{self, TextError};
use serde::{Deserialize, Serialize};

pub use backlog::Growth;
pub use distribution::{Distribution, tenths};
pub use effect::{FaultEffect, Stop};
pub use environment::{Disk, Environment, FsyncProbe, LoopbackProbe, TimerProbe};
pub use percentile::Percentile;
pub use replication_model::{ModelMetrics, SiteCalls};
pub use shards::{Rebalance, Shard};
pub use usage::{MachineUsage, Pressure, Usage};

use super::failure::Failure;
use super::floor::LatencyFloor;
use super::plan::{Action, Case, Plan, Step, System};

/// Name of the JSON file in the output directory.
pub const FILE: &str = "report.json";

/// Highest size in bytes of a report that is read. No valid plan leads to a larger one.
const REPORT_BYTES_MAX: u64 = 4 << 30;

/// Version of the JSON format.
pub const SCHEMA: u32 = 2;

/// Everything that one command measured.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Version of the JSON format: [`SCHEMA`].
    pub schema: u32,
    /// How much of the plan was carried out.
    pub state: State,
    /// Why the plan was not carried out completely. None if it was, or while the harness measures.
    pub error: Option<String>,
    /// The machine and the software with which the report was measured.
    pub environment: Environment,
    /// The plan: all cases, the number of repeats and the seed.
    pub plan: Plan,
    /// All runs, in the order in which they were made.
    pub runs: Vec<Run>,
    /// Result of the search for the highest rate that meets a goal, if there was one.
    pub goal: Option<Goal>,
    /// The verdict of each condition of `--fail-if` on each case that it judges.
    #[serde(default)]
    pub conditions: Vec<ConditionVerdict>,
}

/// What a condition of `--fail-if` has found in one case.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ConditionVerdict {
    /// The condition as it was given: `p99>5ms`.
    pub condition: String,
    /// Position of the case in the plan, from 0.
    pub case_number: usize,
    /// The value that was judged, in the unit of the metric. None if it is infinite.
    pub value: Option<f64>,
    /// Whether the condition is true, so that the command fails.
    pub failed: bool,
}

/// How much of a plan was carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The harness is still measuring. If no harness is running any more, it was killed.
    Running,
    /// All cases were measured.
    Complete,
    /// The user stopped the harness, for example with Ctrl-C.
    Interrupted,
    /// A case could not be measured, or acknowledged writes were lost.
    Failed,
}

/// One measurement of one case.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Run {
    /// Position of the run's case in the plan, from 0.
    pub case_number: usize,
    /// Number of this repeat of the case, from 1.
    pub repeat: u32,
    /// The case that was measured: cluster, load and faults. If the harness connected to a running cluster,
    /// the number of replicas, the quorum and the durability are those of that cluster, not of the plan.
    pub case: Case,
    /// When the measured time began, in milliseconds since 1970 (UTC).
    pub began_unix_ms: u64,
    /// Seconds from the beginning until the planned end, or until the last acknowledgement if that came later. It
    /// is shorter than planned if the run was interrupted.
    pub duration_s: f64,
    /// Whether a signal or a failure interrupted the measurement. An interrupted run is not verified.
    pub interrupted: bool,
    /// Results of the writes that were due in the measured time.
    pub writes: Calls,
    /// Results of the reads that were due in the measured time. None if the load has no reads.
    pub reads: Option<Calls>,
    /// How well the load generator kept its schedule.
    pub generator: Generator,
    /// Calls and latencies in each second of the measured time.
    pub seconds: Vec<Second>,
    /// Lag of each follower. Empty for systems other than Quorate, and with shards.
    pub followers: Vec<Follower>,
    /// Resources that each node used.
    pub nodes: Vec<Node>,
    /// Resources that the harness itself used: for the load generator, monitoring, and the proxy if there was
    /// one.
    pub harness: Option<Usage>,
    /// Resources that the whole machine used in the measured time.
    pub machine: Option<MachineUsage>,
    /// Fraction of the machine's processor time, from 0 to 1, that was used by programs other than the nodes
    /// and the harness. A high value means that these other programs disturbed the run.
    pub others_share: Option<f64>,
    /// Faults that the harness caused, with their times.
    pub events: Vec<Event>,
    /// How long followers took to catch up after faults.
    pub catch_ups: Vec<CatchUp>,
    /// The lowest latency that a write could have on this machine. None for systems other than Quorate, and
    /// for a cluster on other machines.
    pub floor: Option<LatencyFloor>,
    /// If the system is not Quorate: its version, its settings, and what its acknowledgements mean.
    pub peer: Option<PeerDescription>,
    /// Whether all acknowledged writes were found after the run. None if this was not checked.
    pub verified: Option<Verified>,
    /// Nodes that became leader in the measured time, with the time at which the harness noticed it.
    #[serde(default)]
    pub leaders: Vec<LeaderSeen>,
    /// Times until 1, 2 and more replicas hold a write durably, measured on the same writes. These are all
    /// writes if the case has `receipts`, or else the probes. None without either.
    pub receipts: Option<Vec<Copies>>,
    /// What each fault did to the writes, in the order of the faults.
    #[serde(default)]
    pub effects: Vec<FaultEffect>,
    /// The short slices of load that releases up to 0.1.4 have measured. No figure depends on them.
    #[serde(default, rename = "turns")]
    pub slices: Vec<serde_json::Value>,
    /// The memory that the keys took, and the restart time. None unless the case's preparation is a restart.
    #[serde(default)]
    pub restart: Option<Restart>,
    /// The shards after the run. Empty if the case has none, or the run was not verified.
    #[serde(default)]
    pub shards: Vec<Shard>,
    /// What the fault `add-shard` did to the load. None without it.
    #[serde(default)]
    pub rebalance: Option<Rebalance>,
    /// What the history of a replication model shows. None for other systems.
    #[serde(default)]
    pub style: Option<ModelMetrics>,
    /// A random id of the run. A merged run has those of all its parts.
    #[serde(default)]
    pub ids: Vec<String>,
    /// Reads that found no value. None if they were not counted.
    #[serde(default)]
    pub reads_missed: Option<u64>,
    /// Reads that missed a write which was acknowledged before they were sent. None if they were not counted.
    #[serde(default)]
    pub reads_stale: Option<u64>,
    /// The longest time in which writes waited or failed and none was acknowledged, in microseconds.
    #[serde(default)]
    pub stall_max_us: Option<u64>,
    /// The 32 longest stops of at least 10 ms, in order of time. None for a load with neither writes nor faults.
    #[serde(default)]
    pub stops: Option<Vec<Stop>>,
    /// The greatest lag in any sample, in microseconds. Unlike `followers`, it covers all leaders of the run.
    #[serde(default)]
    pub sampled_lag_max_us: Option<u64>,
}

/// What a system needed to hold all keys of its load, and to load them again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restart {
    /// Resident memory of the largest server before the first write, in bytes.
    pub rss_empty_bytes: u64,
    /// Resident memory of the largest server in bytes, when all keys were written and the servers were idle.
    pub rss_filled_bytes: u64,
    /// Time from the start of the killed servers until they answered a read, in microseconds.
    pub restart_us: u64,
}

/// How long writes took until a number of replicas held them durably.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Copies {
    /// Number of replicas, the leader included.
    pub copies: u8,
    /// Time from when a write was due until this number of replicas held it, in microseconds.
    pub latency_us: Distribution,
}

/// Results of all writes, or of all reads.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Calls {
    /// Calls that were carried out and acknowledged.
    pub acknowledged: u64,
    /// Calls that were refused and certainly not carried out.
    pub refused: u64,
    /// Calls that may have been carried out: they were not answered in time, or their connection was lost.
    pub unknown: u64,
    /// Why calls were refused or have an unknown outcome, with the number of calls for each reason.
    pub reasons: BTreeMap<String, u64>,
    /// Acknowledged calls per second of the measured time, and of the time that a backlog needed after its end.
    pub per_second: f64,
    /// Latency in microseconds: the time from when a call was due to its answer. Refused calls are not
    /// included.
    pub latency_us: Distribution,
    /// Time from sending a call to its answer, in microseconds. The time that a call had to wait before it
    /// was sent does not count.
    pub service_us: Distribution,
}

/// How well the load generator kept its schedule.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Generator {
    /// Calls that were due in the measured time.
    pub scheduled: u64,
    /// Number of due calls that were made. The others still waited for a client one deadline after the end.
    pub issued: u64,
    /// How late calls were sent, in microseconds after they were due. Zero in a closed loop.
    pub schedule_lag_us: Distribution,
    /// Number of calls that had to wait because every client had reached its limit of unanswered calls.
    pub waited_for_slot: u64,
    /// Number of calls that were sent more than a millisecond late although a client was free.
    pub late: u64,
    /// Whether the load generator was too slow, so that the results may show its limits and not those of the
    /// server.
    pub fell_behind: bool,
}

/// Calls and latencies in one second. A call counts in the second in which it was due.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Second {
    /// Acknowledged writes.
    pub writes: u64,
    /// Answered reads.
    pub reads: u64,
    /// Refused calls.
    pub refused: u64,
    /// Calls whose outcome is unknown.
    pub unknown: u64,
    /// Median latency of all calls, in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the latency, in microseconds.
    pub p99_us: u64,
    /// Longest latency, in microseconds.
    pub max_us: u64,
    /// Writes that were acknowledged in this second, whenever they were due.
    #[serde(default)]
    pub answered: u64,
}

/// How far a follower was behind the leader, measured on the leader's clock.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Follower {
    /// Number of the follower.
    pub node: u8,
    /// Time from appending an entry at the leader to this follower's acknowledgement, in microseconds. Entries
    /// that it still lacks at the end count with their age. None without entries, or if it was down from the start.
    pub lag_us: Option<Distribution>,
    /// The parts of the lag. None if the follower acknowledged nothing in the measured time.
    pub stages: Option<Stages>,
    /// Highest number of log entries that the follower lacked at one moment.
    pub entries_behind_max: u64,
    /// Highest size in bytes of the log entries that the follower lacked at one moment.
    pub bytes_behind_max: u64,
    /// Time from the acknowledgement of a write until a read from this follower finds it, in microseconds.
    /// This is the lag that a client sees. None if the run had no probes, the extra writes and reads that
    /// measure this.
    pub visible_us: Option<Distribution>,
    /// Number of extra writes (probes) that a read from this follower did not find in time.
    pub probes_failed: u64,
    /// Samples of how far the follower was behind, in order of time.
    pub samples: Vec<LagSample>,
    /// Whether the follower counts towards no quorum.
    #[serde(default)]
    pub learner: bool,
    /// Whether neither the leader nor the harness reached the follower at the end.
    #[serde(default)]
    pub down: bool,
}

/// The parts of a follower's lag, in microseconds. The means of queue, network and disk add up to the mean
/// lag of the acknowledged entries.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Stages {
    /// Time from appending an entry to the leader's log until the leader sends it.
    pub queue_us: Distribution,
    /// Time for sending the entry and its acknowledgement over the network, and for waking up threads on both
    /// nodes.
    pub network_us: Distribution,
    /// Time from receiving an entry at the follower until the entry is durable there. It includes the wait
    /// for an earlier sync to end.
    pub disk_us: Distribution,
    /// The part of `disk_us` in which the entry was written to the log file and the file was synced.
    pub sync_us: Distribution,
    /// Time from the follower's acknowledgement until the follower has applied the entry.
    pub apply_us: Distribution,
}

/// How far a follower was behind at one moment.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct LagSample {
    /// Time in seconds since the measured time began.
    pub t_s: f64,
    /// Number of entries that the follower did not hold durably.
    pub entries: u64,
    /// Size of the entries that the follower did not hold durably.
    pub bytes: u64,
    /// Age of the oldest entry that the follower did not hold durably, in microseconds. 0 if the follower
    /// held all entries.
    pub lag_us: u64,
}

/// A node that became leader.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LeaderSeen {
    /// When the harness noticed the new leader, in seconds since the measured time began. This may be some
    /// tenths of a second after the election.
    pub t_s: f64,
    /// Number of the node.
    pub node: u8,
    /// The term in which the node leads.
    pub term: u64,
}

/// What one node did and used in the measured time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// Number of the node.
    pub node: u8,
    /// Whether the node was the leader at the end of the run.
    pub leader: bool,
    /// Resources that the node's process used. None if the node runs on another machine.
    pub usage: Option<Usage>,
    /// Processor time per acknowledged write, in microseconds.
    pub cpu_us_per_write: Option<f64>,
    /// Bytes written to the disk per acknowledged write.
    pub disk_bytes_per_write: Option<f64>,
    /// Syncs of the log for each of its entries, whichever client wrote them.
    #[serde(default)]
    pub syncs_per_write: Option<f64>,
    /// Whether the node completed a checkpoint during the run. None for other stores, and before release 0.1.4.
    #[serde(default)]
    pub checkpointed: Option<bool>,
    /// How the node wrote its log. None for systems other than Quorate.
    pub log: Option<LogUsage>,
}

/// How a node wrote its log in the measured time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LogUsage {
    /// Number of writes to the log. Each ends with a sync.
    pub syncs: u64,
    /// Number of entries that were written.
    pub entries: u64,
    /// Size of the entries that were written.
    pub bytes: u64,
    /// Fraction of the time that the log thread spent writing and syncing, from 0 to 1.
    pub busy: f64,
    /// Number of entries in each write to the log.
    pub batch_entries: Distribution,
    /// Duration of a write to the log with its sync, in microseconds.
    pub sync_us: Distribution,
}

/// The result of checking all replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Verified {
    /// Number of keys that were checked on every replica.
    pub keys: u64,
    /// Number of keys for which a replica lacks an acknowledged write, or has a value that no write can have
    /// left there. A loss that the quorum permits counts in `disk_loss` instead.
    pub lost: u64,
    /// Nodes whose keys, revisions or values differ from those of the leader.
    pub differing: Vec<u8>,
    /// Description of the first wrong or missing value that was found.
    pub first: Option<String>,
    /// Members of a running cluster that could not be checked, as they were out of reach or too far behind.
    #[serde(default)]
    pub unchecked: Vec<u8>,
    /// What followed the fault `destroy-disk`. None without that fault.
    #[serde(default)]
    pub disk_loss: Option<DiskLoss>,
}

/// How a cluster was repaired after it had lost disks, and what it lacked afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskLoss {
    /// The nodes whose disks were destroyed.
    pub nodes: Vec<u8>,
    /// The node from which all nodes were restored. None if the others had a leader, which filled the new disks.
    pub restored_from: Option<u8>,
    /// Acknowledged writes that are missing, and that the quorum did not promise to keep.
    pub lost_writes: u64,
}

impl Verified {
    /// Whether nothing is lost and all replicas are equal.
    pub fn is_clean(&self) -> bool {
        self.lost == 0 && self.differing.is_empty()
    }
}

/// What readers of a report have to know about a store to understand its results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerDescription {
    /// The product's name.
    pub name: String,
    /// The version that the servers report.
    pub version: String,
    /// What an acknowledged write survives, in one line. The line begins with a warning if replicas should
    /// sync a write before it is acknowledged, but the store cannot confirm that they did.
    pub acknowledgement: String,
    /// Settings that differ from the defaults, and settings whose defaults depend on the version.
    pub settings: Vec<String>,
    /// Number of servers.
    pub servers: usize,
}

impl PeerDescription {
    /// Begins the warning in `acknowledgement`. Stored reports have no other field for it, so it must not change.
    pub const WEAKER: &str = "WEAKER THAN QUORATE";

    /// Whether the store's acknowledgement promises less than that of Quorate in the same case.
    pub fn is_weaker(&self) -> bool {
        self.acknowledgement.starts_with(Self::WEAKER)
    }
}

/// A fault that the harness caused.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// Time in seconds since the measured time began.
    pub t_s: f64,
    /// The fault, written as in a plan, such as `kill 3`. It names nodes by number, never as `leader`.
    pub what: String,
}

impl Event {
    /// What the fault did. None if this release does not know the fault.
    pub fn action(&self) -> Option<Action> {
        Action::parse(&self.what)
    }
}

/// How a follower caught up with the leader after a fault, such as a pause, had ended.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CatchUp {
    /// Number of the follower.
    pub node: u8,
    /// When the follower began to catch up, in seconds since the measured time began.
    pub t_s: f64,
    /// Number of entries that the follower lacked when it began to catch up.
    pub entries: u64,
    /// Size of the entries that the follower lacked when it began to catch up.
    pub bytes: u64,
    /// Seconds until the follower lacked no more entries than before the first fault. None if the run ended
    /// earlier.
    pub drained_s: Option<f64>,
}

/// Result of a search for the highest rate that meets a goal.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Goal {
    /// The goal as it was given: `p99=5ms`.
    pub goal: String,
    /// The highest rate that met the goal, in calls per second. None if no rate that was tried met it, if the
    /// runs contradict each other, or if the search has not ended.
    pub per_second: Option<f64>,
    /// The rates that were tried, one for each run of the search, in order.
    pub trials: Vec<Trial>,
}

/// A rate that was tried in the search.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Trial {
    /// Requested calls per second.
    pub asked_per_second: f64,
    /// Acknowledged calls per second.
    pub per_second: f64,
    /// The latency that the goal limits, in microseconds.
    pub latency_us: f64,
    /// Whether the goal was met and all calls were acknowledged.
    pub kept: bool,
}

/// The version of a report's format. Reports of all versions have this field.
#[derive(Deserialize)]
struct Schema {
    schema: Option<u32>,
}

impl Report {
    /// Reads a report from its file or from its directory.
    pub fn load(path: &Path) -> Result<Self, Failure> {
        let file = if path.is_dir() { path.join(FILE) } else { path.to_owned() };
        let wrong = |what: String| Failure::WrongUse(format!("{}: {what}", file.display()));
        let text = text::read(&file, REPORT_BYTES_MAX).map_err(|error| match error {
            TextError::Io(error) if error.kind() == io::ErrorKind::NotFound => {
                wrong("there is no report: name a report.json, or the directory it is in".to_owned())
            }
            _ => wrong(format!("the report cannot be read: {error}")),
        })?;
        let read = serde_json::from_str::<Schema>(&text);
        let no_report =
            "this is not a report of bench-harness: name a report.json, or the directory it is in";
        match read.map(|read| read.schema) {
            Ok(Some(SCHEMA)) => {}
            Ok(Some(other)) => {
                return Err(wrong(format!(
                    "the report has schema {other}, but this harness reads only schema {SCHEMA}: use the harness that \
                     wrote it, or measure again"
                )));
            }
            Ok(None) | Err(_) => return Err(wrong(no_report.to_owned())),
        }
        serde_json::from_str(&printable::printable(&text)).map_err(|error| {
            wrong(format!("the report is damaged ({error}): copy it again, or measure again"))
        })
    }

    /// A report without any runs.
    pub fn new(environment: Environment, plan: Plan) -> Self {
        Self {
            schema: SCHEMA,
            state: State::Running,
            error: None,
            environment,
            plan,
            runs: Vec::new(),
            goal: None,
            conditions: Vec::new(),
        }
    }

    /// Marks the report as finished. `end` has the reason if the harness stopped early.
    pub fn close(&mut self, end: Result<(), &Failure>) {
        self.state = match end {
            Ok(()) => State::Complete,
            Err(Failure::Interrupted) => State::Interrupted,
            Err(_) => State::Failed,
        };
        self.error = end.err().map(ToString::to_string);
    }

    /// Prepares an unfinished report for the runs that are still missing. Interrupted runs are removed, so
    /// that they are measured again.
    pub fn reopen(&mut self) {
        self.runs.retain(|run| !run.interrupted);
        self.conditions.clear();
        (self.state, self.error) = (State::Running, None);
    }

    /// Whether `self` is the report `earlier`, or a later state of that report. For this, `self` must have
    /// every complete run of `earlier` and the same environment, which includes the harness's start time.
    pub fn continues(&self, earlier: &Self) -> bool {
        let is_kept = |run: &Run| run.interrupted || self.runs.contains(run);
        self.environment == earlier.environment && earlier.runs.iter().all(is_kept)
    }

    /// Whether the report has a complete run for this step of the plan.
    pub fn has(&self, step: Step) -> bool {
        self.repeats_of(step.case).any(|run| run.repeat == step.repeat)
    }

    /// Returns the runs of one case, without interrupted ones.
    pub fn repeats_of(&self, case_number: usize) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.case_number == case_number && !run.interrupted)
    }
}

impl Run {
    /// What followed the loss of disks. None if no disk was destroyed, or if the run was not verified.
    pub fn disk_loss(&self) -> Option<&DiskLoss> {
        self.verified.as_ref()?.disk_loss.as_ref()
    }

    /// Whether acknowledged writes were lost although the quorum had to keep them, or replicas differ.
    pub fn has_lost(&self) -> bool {
        self.verified.as_ref().is_some_and(|verified| !verified.is_clean())
    }

    /// The longest time without an acknowledged write after a fault, in seconds. If writes never resumed
    /// after a fault, the time until the end of the run counts. None if the run had no faults.
    pub fn without_writes_max_s(&self) -> Option<f64> {
        let time_s = |effect: &FaultEffect| effect.without_writes_s.unwrap_or(self.duration_s - effect.t_s);
        self.effects.iter().map(time_s).reduce(f64::max)
    }

    /// The writes, or the reads if the load has nothing else.
    pub fn calls(&self) -> &Calls {
        self.reads.as_ref().filter(|_| self.case.load.reads >= 1.0).unwrap_or(&self.writes)
    }

    /// The results of the writes, and those of the reads if there were any.
    pub fn all_calls(&self) -> impl Iterator<Item = &Calls> {
        std::iter::once(&self.writes).chain(&self.reads)
    }

    /// Calls that were due and never sent.
    pub fn unsent(&self) -> u64 {
        self.generator.scheduled.saturating_sub(self.generator.issued)
    }

    /// Calls that were due and not acknowledged, for whatever reason.
    pub fn failed(&self) -> u64 {
        self.unsent() + self.all_calls().map(|calls| calls.refused + calls.unknown).sum::<u64>()
    }

    /// The most frequent reason for which calls were not acknowledged.
    pub fn main_failure(&self) -> Option<&str> {
        let why = match self.generator.fell_behind && self.generator.waited_for_slot == 0 {
            true => "they were never sent, as the load generator was too slow",
            false => "they were never sent, as all clients still waited for answers",
        };
        let unsent = (why, self.unsent());
        let reasons =
            self.all_calls().flat_map(|calls| &calls.reasons).map(|(why, calls)| (why.as_str(), *calls));
        reasons
            .chain([unsent])
            .filter(|(_, calls)| *calls > 0)
            .max_by_key(|(_, calls)| *calls)
            .map(|(why, _)| why)
    }

    /// How many of these writes or reads were due. Calls that were never sent are divided like the others.
    pub fn due(&self, calls: &Calls) -> u64 {
        let made = calls.acknowledged + calls.refused + calls.unknown;
        made + (self.unsent() as f64 * made as f64 / self.generator.issued.max(1) as f64).round() as u64
    }

    /// The latency of these writes or reads as their callers saw it: a call that failed is infinitely slow.
    pub fn latency_of_due(&self, calls: &Calls, percentile: Percentile) -> f64 {
        calls.latency_us.of_due(percentile, calls.acknowledged, self.due(calls))
    }

    /// Whether one node has led all the time.
    pub fn kept_its_leader(&self) -> bool {
        self.leader().is_some() && self.leaders.is_empty()
    }

    /// The node that led at the end.
    pub fn leader(&self) -> Option<&Node> {
        self.nodes.iter().find(|node| node.leader)
    }

    /// Whether Quorate was measured, rather than another system.
    pub fn is_quorate(&self) -> bool {
        !matches!(self.case.system, System::Peer(_))
    }
}
