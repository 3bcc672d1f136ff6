//! The plan: everything that the harness will measure, fixed before anything starts.
//!
//! A plan is a list of [`Case`]s. Each repeat measures all of them on new clusters, in continuous runs. Cases that
//! are compared run in rotation. The seed determines the order. A plan can be saved, edited and run again.
//! Every report contains its plan, so that the measurement can be repeated.
//!
//! Invariants: a plan that [`Plan::check`] accepts can be run, and the order of its runs depends on the plan
//! alone.

mod check;
mod fault;
mod leadership;
mod link;
mod load;
mod outage;
mod peer;
mod replication_model;
mod rotation;
mod scenario;
mod shards;
mod topology;
mod versus;
mod volume;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_protocol::{Durability, Quorums};
use serde::{Deserialize, Serialize};

pub(crate) use check::Location;
pub use check::{CAN_RESTORE, check_open_files};
pub use fault::{Action, Fault, FaultTarget, Trigger};
pub use leadership::LeaderSettings;
pub use link::{Capacity, LinkSettings};
pub use load::{Arrivals, Distribution, Load, ReadFrom, Spacing, ValueBytes};
pub(crate) use outage::ELECTIONS_MAX;
pub use outage::Outage;
pub use peer::PeerKind;
pub use replication_model::{Replication, ReplicationModel, SITES};
pub use rotation::Rotation;
pub use scenario::{CUT_BEFORE_DISK_LOSS, Scenario};
pub use topology::{SlowDisk, Topology};
pub use volume::Volume;

use crate::model::figures::Figure;
use crate::model::slo::Slo;
use crate::model::units::{counted, format_duration, optional_duration};

/// Version of the format of plan files.
pub const VERSION: u32 = 2;

/// The memory that a node needs for a key of the usual size with a TTL, besides its value.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// Everything that the harness will measure.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Version of the plan's format: [`VERSION`].
    pub version: u32,
    /// Seed for all random choices: keys, values, times of calls, jitter of links, and the order of runs. Two
    /// runs of one plan by the same release send the same writes.
    pub seed: u64,
    /// How often each case is measured. Only repeated runs show which differences are chance.
    pub repeats: u32,
    /// How often each case is measured, in the order of `cases`, if some need fewer repeats than others.
    /// Cases without a number here are measured `repeats` times.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub case_repeats: Vec<u32>,
    /// Whether the cases are shuffled in each round of repeats. A machine that gets slower over time, for
    /// example because its disk fills up, then slows all cases alike, on average.
    pub shuffle: bool,
    /// Whether compared cases run in rotation. None if each case is measured by itself.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "turns")]
    pub rotation: Option<Rotation>,
    /// The load makes at least this many writes for each probe, or reads if it has no writes. None if probes keep
    /// their rate at any load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_per_probe: Option<u32>,
    /// The goal by which the report judges each quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slo: Option<Slo>,
    /// The figures in which two builds are compared. Empty for the usual ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<Figure>,
    /// Whether the other build is a `quorate-server`, and no harness.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub against_server: bool,
    /// The cases to measure.
    pub cases: Vec<Case>,
}

/// A cluster configuration, with the load and the faults that it gets.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    /// The system that is measured.
    pub system: System,
    /// Number of replicas (m).
    pub replicas: u8,
    /// Quorum (n): the number of replicas, including the leader, that must hold a write durably before it is
    /// acknowledged.
    pub quorum: u8,
    /// What a replica must do with a write before it counts as durable: sync it to the disk, or only hand it
    /// to the operating system.
    #[serde(with = "durability_text")]
    pub durability: Durability,
    /// How the cluster finds its leader. Plans that were written before Quorate had elections lack this
    /// field.
    #[serde(default = "LeaderSettings::before_elections")]
    pub leadership: LeaderSettings,
    /// How long servers poll for events before their thread sleeps. None for the server's default.
    #[serde(default, with = "optional_duration")]
    pub busy_poll: Option<Duration>,
    /// Whether all connections are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    /// The load.
    pub load: Load,
    /// Delay and rate of the links of single nodes, from the start on. If this list is empty and no fault
    /// affects a link, the nodes are connected directly, without a proxy.
    #[serde(default)]
    pub links: Vec<NodeLink>,
    /// Disks whose syncs are slowed, from the start on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slow_disks: Vec<SlowDisk>,
    /// The name of the [`Topology`] that `links` and `slow_disks` emulate. If there is one, node 1 is made the
    /// leader.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub place: String,
    /// The faults that the harness causes during the measurement.
    #[serde(default)]
    pub faults: Vec<Fault>,
    /// Number of probes per second and follower. A probe measures when an acknowledged write can be read from
    /// the follower. 0 for no probes.
    pub probes_per_second: u32,
    /// What is done before the load begins. A load with reads gets its keys in any case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Preparation>,
    /// Number of shards, each a cluster of `replicas` nodes. With any number, lag is not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u8>,
    /// The emulated capacity of each node. None if only the machine limits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// The emulated volume of each node. None for the real disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Volume>,
    /// Whether each write to a running cluster asks for a receipt of each copy. One run then shows every quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub receipts: bool,
    /// Quorate writes a checkpoint after this many MiB of log. None for the server's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_mib: Option<u32>,
    /// The outage that the faults of this case stand for. Writes are meant to stop or get lost in some of these cases,
    /// so they are judged only by conditions on `lost-writes` and `downtime`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

/// What is done to a system before its load begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Preparation {
    /// Every key is written, so that reads find values.
    Fill,
    /// Every key is written. Then all servers are killed, and started again.
    Restart,
}

/// The system that is measured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum System {
    /// A Quorate cluster that the harness starts.
    Quorate,
    /// A Quorate cluster that already runs, given by the client addresses of its nodes. The number of
    /// replicas, the quorum and the durability are those of the cluster. The harness does not start or stop
    /// its nodes.
    Connected(Vec<String>),
    /// Another system, such as etcd, that the harness starts.
    Peer(PeerKind),
    /// A cluster of another build of Quorate, that the harness starts. The text is only its name: no plan can
    /// make the harness run a program.
    Build(String),
    /// Nodes and clients in three sites, with one replication model.
    #[serde(rename = "style")]
    ReplicationModel(Replication),
}

/// Delay and rate of the links between one node and all others, in both directions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeLink {
    /// The node.
    pub node: u8,
    /// Delay and rate of the node's links. The delay applies once in each direction.
    pub link: LinkSettings,
    /// Whether the node is in a site of its own: clients have the delay, too, and the slower link applies between two
    /// nodes. Plans up to release 0.1.7 lack this field. Their clients are beside every node, and the later link applies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not", rename = "site")]
    pub is_site: bool,
}

impl NodeLink {
    /// The link of a node in a site of its own.
    pub fn new(node: u8, link: LinkSettings) -> Self {
        Self { node, link, is_site: true }
    }
}

/// One planned run of one case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    /// Position of the case in the plan, from 0.
    pub case: usize,
    /// Number of the repeat, from 1.
    pub repeat: u32,
}

impl Plan {
    /// Makes a plan that measures each of these cases once, in this order.
    pub fn new(seed: u64, cases: Vec<Case>) -> Self {
        Self {
            version: VERSION,
            seed,
            repeats: 1,
            case_repeats: Vec::new(),
            shuffle: false,
            rotation: None,
            calls_per_probe: None,
            slo: None,
            metrics: Vec::new(),
            against_server: false,
            cases,
        }
    }

    /// How often a case is measured. `case` is its position in the plan, from 0.
    fn repeats_of(&self, case: usize) -> u32 {
        self.case_repeats.get(case).copied().unwrap_or(self.repeats)
    }

    /// Says how often the cases are measured: `once`, `5 times` or `2 to 5 times`.
    pub fn times(&self) -> String {
        let least = (0..self.cases.len()).map(|case| self.repeats_of(case)).min().unwrap_or(self.repeats);
        match (least, self.repeats) {
            (1, 1) => "once".to_owned(),
            (least, most) if least == most => format!("{most} times"),
            (least, most) => format!("{least} to {most} times"),
        }
    }

    /// The plan as it is saved, with a newline at the end.
    pub fn json(&self) -> String {
        let mut json = serde_json::to_string_pretty(self).expect("a plan has text keys and finite numbers");
        json.push('\n');
        json
    }
}

impl Case {
    /// Whether a fault may stop the leader, or cut it off.
    pub fn can_fail_over(&self) -> bool {
        let stops = self
            .faults
            .iter()
            .map(|fault| &fault.action)
            .filter(|action| !action.is_end() && !action.is_slowness());
        stops.flat_map(Action::nodes).any(|target| match target {
            FaultTarget::Leader => true,
            // A leader that lacks its quorum steps down.
            FaultTarget::Follower => self.leadership.leader.is_none() && self.quorum == self.replicas,
            FaultTarget::Node(node) => self.leadership.leader.is_none_or(|leader| leader == node),
        })
    }

    /// A case of Quorate with the server's defaults, and without probes, faults and slow links.
    pub fn new(replicas: u8, quorum: u8, durability: Durability, load: Load) -> Self {
        Self {
            system: System::Quorate,
            replicas,
            quorum,
            durability,
            leadership: LeaderSettings::default(),
            busy_poll: None,
            tls: false,
            load,
            links: Vec::new(),
            slow_disks: Vec::new(),
            place: String::new(),
            faults: Vec::new(),
            probes_per_second: 0,
            preparation: None,
            shards: None,
            capacity: None,
            volume: None,
            receipts: false,
            checkpoint_mib: None,
            outage: None,
        }
    }

    /// Converts replicas and quorum to the protocol's type. Fails if the quorum is impossible, which can
    /// happen in an edited plan.
    pub fn quorums(&self) -> anyhow::Result<Quorums> {
        Ok(Quorums::new(self.replicas, self.quorum)?)
    }

    /// How many nodes may fail at this quorum, whichever they are. The others must be enough to hold a write and to
    /// elect a leader. No node replaces a configured leader.
    pub fn node_losses(&self, quorum: u8) -> u8 {
        match (Quorums::new(self.replicas, quorum), self.leadership.leader) {
            (Ok(quorums), None) => quorums.replicas() - quorum.max(quorums.election_quorum()),
            _ => 0,
        }
    }

    /// The number of nodes that the harness starts, in all shards.
    pub fn started_nodes(&self) -> u64 {
        match self.system {
            System::Connected(_) => 0,
            _ => u64::from(self.replicas) * u64::from(self.started_shards()),
        }
    }

    /// Returns the command-line options that this case needs for its servers.
    pub fn server_options(&self) -> Vec<String> {
        let busy_poll = self.busy_poll.map(|time| format!("--busy-poll-us={}", time.as_micros()));
        let is_slowed = self.faults.iter().any(|fault| matches!(fault.action, Action::Volume(..)));
        let volume =
            self.volume.or(is_slowed.then_some(Volume::FASTEST)).map(|volume| format!("--volume={volume}"));
        let checkpoint = self.checkpoint_mib.map(|mib| format!("--checkpoint-mib={mib}"));
        self.leadership
            .server_options()
            .into_iter()
            .chain(busy_poll)
            .chain(volume)
            .chain(checkpoint)
            .collect()
    }

    /// Whether this case only shows how long writes stop after a fault. Other cases measure the latency and throughput
    /// of its topology or replication model.
    pub fn is_only_for_its_fault(&self) -> bool {
        !self.faults.is_empty()
            && (!self.place.is_empty() || matches!(self.system, System::ReplicationModel(_)))
    }

    /// Whether a fault slows a link or a disk, or raises the load.
    pub fn has_slowness(&self) -> bool {
        self.faults.iter().any(|fault| fault.action.is_slowness())
    }

    /// Whether a fault raises the load.
    pub fn has_surge(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault.action, Action::Surge(_)))
    }

    /// Whether stale reads are counted. That needs the revisions of one Quorate store, and clients that know of all
    /// writes, which those of a surge do not.
    pub fn counts_stale_reads(&self) -> bool {
        let has_revisions = !matches!(self.system, System::Peer(_) | System::ReplicationModel(_));
        self.load.reads > 0.0 && has_revisions && !self.has_surge()
    }

    /// The same case with reads from other nodes.
    pub fn reading_from(&self, read_from: ReadFrom) -> Self {
        Self { load: Load { read_from, ..self.load.clone() }, ..self.clone() }
    }

    /// How many disks the faults destroy.
    pub fn destroyed_disks(&self) -> usize {
        self.faults.iter().filter(|fault| matches!(fault.action, Action::DestroyDisk(_))).count()
    }

    /// The longest delay of any emulated link, each way.
    pub fn link_delay_max(&self) -> Duration {
        self.links.iter().map(|node_link| node_link.link.delay).max().unwrap_or_default()
    }

    /// Whether an emulated link or disk has a limited bandwidth from the start.
    pub fn has_bandwidth(&self) -> bool {
        self.capacity.is_some()
            || self.volume.is_some()
            || self.links.iter().any(|node_link| node_link.link.bytes_per_second.is_some())
    }

    /// Whether every key is written before the load. The history of a replication model has to begin with an empty store.
    pub fn is_filled(&self) -> bool {
        self.preparation.is_some()
            || (self.load.reads > 0.0 && !matches!(self.system, System::ReplicationModel(_)))
    }

    /// How many writes are unanswered while every key is written. In a running cluster they are few, as the writes
    /// of other clients wait behind them.
    pub fn fill_in_flight(&self) -> u64 {
        let (writes, bytes) =
            if let System::Connected(_) = self.system { (128, 64 << 10) } else { (1_024, 4 << 20) };
        (bytes / self.load.value_bytes.max).clamp(1, self.load.keys.min(writes))
    }

    /// About how much memory the keys take in a node, at most.
    pub fn store_bytes(&self) -> u64 {
        let Load { keys, arrivals, duration, warmup, key_bytes, value_bytes, .. } = self.load;
        let written = match arrivals {
            Arrivals::Open { per_second, .. } if !self.is_filled() => {
                (per_second * (duration + warmup).as_secs_f64()).ceil() as u64
            }
            _ => keys,
        };
        keys.min(written)
            * (key_bytes.unwrap_or(0) + value_bytes.min.midpoint(value_bytes.max) + KEY_OVERHEAD_BYTES)
    }

    /// Whether the nodes must be connected through the harness's proxy, which can delay and block messages.
    pub fn needs_proxy(&self) -> bool {
        !self.links.is_empty() || self.faults.iter().any(|fault| fault.action.is_of_a_link())
    }

    /// Describes the system, unless it is Quorate, and then each setting of the cluster except m and n.
    pub(crate) fn description_parts(&self) -> Vec<String> {
        let mut parts = Vec::new();
        if self.system != System::Quorate {
            parts.push(self.system.to_string());
        }
        parts.push(self.durability.to_string());
        if let Some(shards) = self.shards {
            parts.push(counted(shards.into(), "shard"));
        }
        if let Some(time) = self.busy_poll {
            parts.push(format!("busy poll {}", format_duration(time)));
        }
        if self.tls {
            parts.push("TLS".to_owned());
        }
        match self.place.as_str() {
            "" => parts.extend(self.links.iter().map(NodeLink::to_string)),
            place => parts.push(place.to_owned()),
        }
        parts
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorate => f.write_str("quorate"),
            Self::Connected(servers) => f.write_str(&servers.join(",")),
            Self::Peer(peer) => write!(f, "{peer}"),
            Self::Build(name) => write!(f, "the build {name}"),
            Self::ReplicationModel(replication) => replication.name.fmt(f),
        }
    }
}

/// Parses `NODE=LINK`, such as `2=5ms±1ms,10MB/s`.
impl FromStr for NodeLink {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let advice = || format!("{text:?} is not a link of a node: write for example 2=5ms±1ms");
        let (node, link) = text.split_once('=').ok_or_else(advice)?;
        let node = node.trim().parse().map_err(|_| advice())?;
        Ok(Self::new(node, link.trim().parse()?))
    }
}

impl fmt::Display for NodeLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "link {} = {}", self.node, self.link)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = self.description_parts();
        let after_system = usize::from(self.system != System::Quorate);
        parts.insert(after_system, format!("quorum {} of {}", self.quorum, self.replicas));
        f.write_str(&parts.join(", "))
    }
}

/// Durability as plans, reports and the command line write it: `fsync` or `os`.
pub mod durability_text {
    use quorate_protocol::Durability;
    use serde::{Deserializer, Serializer};

    use crate::model::units::deserialize_text;

    /// Parses `fsync` or `os`. The error is a message for the user.
    pub fn parse(text: &str) -> Result<Durability, String> {
        match text {
            "fsync" => Ok(Durability::Fsync),
            "os" => Ok(Durability::Os),
            _ => Err(format!(
                "{text:?} is neither fsync nor os: write fsync to wait until each write is on the disk, or os to wait \
                 only until the operating system has it"
            )),
        }
    }

    /// Writes a durability.
    pub fn serialize<S: Serializer>(durability: &Durability, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(durability)
    }

    /// Reads a durability.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Durability, D::Error> {
        deserialize_text(deserializer, parse)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A case with three replicas, the given quorum, 64 clients and a measured time of 10 s.
    pub(crate) fn case(quorum: u8) -> Case {
        Case { probes_per_second: 10, ..Case::new(3, quorum, Durability::Fsync, load::tests::load()) }
    }

    #[test]
    fn a_plan_reads_back_from_its_json() {
        let mut slow = case(2);
        slow.durability = Durability::Os;
        slow.links.push("2=5ms±1ms".parse().unwrap());
        slow.faults.push("3s pause 2".parse().unwrap());
        slow.tls = true;
        let mut plan = Plan::new(7, vec![case(1), slow]);
        plan.repeats = 3;
        let json = plan.json();
        for text in [r#""durability": "os""#, r#""warmup": "2s""#, r#""5ms±1ms""#, r#""3s pause 2""#] {
            assert!(json.contains(text), "{text}: {json}");
        }
        assert_eq!(serde_json::from_str::<Plan>(&json).unwrap(), plan);
        assert_eq!(json.matches(r#""tls": true"#).count(), 1);
        assert_eq!(json.matches("tls").count(), 1, "a plan without TLS is read by earlier releases, too");
        assert_eq!(plan.cases[1].to_string(), "quorum 2 of 3, os, TLS, link 2 = 5ms±1ms");
    }

    #[test]
    fn a_field_that_nobody_knows_is_refused() {
        let json = Plan::new(1, vec![case(2)]).json().replace("\"repeats\"", "\"repeat\"");
        assert!(serde_json::from_str::<Plan>(&json).is_err());
    }

    #[test]
    fn every_round_has_every_case_once_in_an_order_that_the_seed_decides() {
        let mut plan = Plan::new(3, (1..=3).map(case).collect());
        (plan.repeats, plan.shuffle) = (20, true);
        let steps = plan.steps().concat();
        for (round, steps) in steps.chunks(3).enumerate() {
            let mut cases: Vec<_> = steps.iter().map(|step| step.case).collect();
            cases.sort_unstable();
            assert_eq!(cases, [0, 1, 2]);
            assert!(steps.iter().all(|step| step.repeat == round as u32 + 1));
        }
        assert_eq!(steps, plan.steps().concat());
        assert!(steps.chunks(3).any(|round| round[0].case != 0), "nothing was shuffled");
        plan.shuffle = false;
        assert!(plan.steps().concat().chunks(3).all(|round| round.is_sorted_by_key(|step| step.case)));
    }

    /// Fails if an update of `fastrand` changes the order. Then say in the changelog that saved plans are
    /// measured in another order.
    #[test]
    fn a_seed_gives_the_same_order_as_in_earlier_builds() {
        let mut plan = Plan::new(3, (1..=3).map(case).collect());
        (plan.repeats, plan.shuffle) = (4, true);
        let cases: Vec<_> = plan.steps().concat().iter().map(|step| step.case).collect();
        assert_eq!(cases, [2, 1, 0, 1, 0, 2, 0, 1, 2, 2, 1, 0]);
    }

    #[test]
    fn a_case_can_have_fewer_repeats_than_others() {
        let mut plan = Plan::new(3, (1..=3).map(case).collect());
        assert_eq!(plan.times(), "once");
        (plan.repeats, plan.shuffle) = (5, true);
        assert_eq!(plan.times(), "5 times");
        plan.case_repeats = vec![5, 2];
        assert_eq!(plan.times(), "2 to 5 times");
        let made = |case| plan.steps().concat().iter().filter(|step| step.case == case).count();
        assert_eq!([0, 1, 2].map(made), [5, 2, 5]);
        assert_eq!(serde_json::from_str::<Plan>(&plan.json()).unwrap(), plan);
        plan.case_repeats = vec![6];
        assert!(plan.check().unwrap_err().contains("case_repeats"));
    }
}
