//! The command `quorums`: measures what each quorum costs and survives, in emulated places or in a running cluster.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use quorate_command_line::help::usual;
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Durability, limits};

use super::load::{CLIENTS, PROBES_PER_SECOND};
use super::measure::parse_server;
use super::{OutputOptions, Quorum};
use crate::model::failure::Failure;
use crate::model::figures::Limit;
use crate::model::plan::{
    Action, Arrivals, CAN_RESTORE, Case, Distribution, ELECTIONS_MAX, Fault, FaultTarget, Load, NodeLink,
    Outage, Plan, ReadFrom, Rotation, Scenario, Spacing, System, Topology, ValueBytes, Volume,
    durability_text,
};
use crate::model::slo::Slo;
use crate::model::units::{parse_bytes, parse_count, parse_duration, parse_number, parse_percent};
use crate::run::slo::RunLength;
use crate::systems::access::Access;

/// Clients of the load at which latency is measured. With their calls in flight, none has to wait for another.
const FEW_CLIENTS: u32 = 8;

/// How many unanswered calls each client may have. While the highest rate is measured, it has as many.
const IN_FLIGHT: u32 = 64;

/// The default rate, number of keys and duration in an emulated topology.
const RATE: f64 = 1_000.0;
const KEYS: u64 = 100_000;
const DURATION: Duration = Duration::from_secs(2);

/// A load of the user's choice gets longer runs. It may have fewer writes for p99, or build up a backlog only slowly.
const CHOSEN_LOAD_DURATION: Duration = Duration::from_secs(3);

/// The defaults for a running cluster. Large values get a lower rate, and shards divide the time among them.
const CONNECTED_RATE: f64 = 250.0;
const CONNECTED_BYTES_PER_SECOND: f64 = 1e6;
const CONNECTED_KEYS: u64 = 1_000;
const CONNECTED_DURATION: Duration = Duration::from_secs(12);
const SHARD_DURATION_MIN: Duration = Duration::from_millis(4_500);
const CONNECTED_CLIENTS: u32 = 4;

/// A running cluster gets no more unanswered calls than are due in this many seconds. If it is too slow for the
/// load, the backlog grows in the harness, and not in front of its other clients.
const CONNECTED_IN_FLIGHT_S: f64 = 0.5;

/// Length of a run in which a leader is killed, without emulated delays. An election and a restart must both fit into it.
const KILL_DURATION: Duration = Duration::from_secs(2);

/// Length of a run in which a leader falls silent, and when it does. It stays so, in case no other takes over.
const PAUSE_DURATION: Duration = Duration::from_secs(3);
const PAUSE_AT: Duration = Duration::from_millis(500);

const WARMUP: Duration = Duration::from_millis(300);

/// A measurement of every quorum of a cluster.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = HELP)]
#[command(mut_args = usual(&["connect", "replicas", "topology", "rate", "slo"]))]
pub struct QuorumSweep {
    /// Measure the running cluster that has a node at one of these client addresses. No setting is changed
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_server, help_heading = "Running cluster",
        conflicts_with_all = ["replicas", "quorum", "place", "link", "volume", "durability", "data_dir"])]
    pub connect: Vec<String>,

    /// The directory with the certificates [default: the variable QUORATE_TLS]
    #[arg(long, value_name = "DIR", requires = "connect", help_heading = "Running cluster")]
    pub tls: Option<PathBuf>,

    /// A file with the access token of a user who may read and write the keys that begin with bench- [default: the token
    /// in the variable QUORATE_TOKEN]
    #[arg(long, value_name = "FILE", requires = "connect", help_heading = "Running cluster")]
    pub token_file: Option<PathBuf>,

    /// Replicas of the cluster, the leader included
    #[arg(long, value_name = "M", default_value = "3", value_parser = parse_replicas, help_heading = "Cluster")]
    pub replicas: u8,

    /// The quorums to measure, each against the one before; 2,2 shows how much equal ones differ
    #[arg(long, value_name = "N,N…|all", default_value = "all", help_heading = "Cluster")]
    pub quorum: Quorum,

    /// Where the nodes are: machine, zones, regions, slow-disk, or a name with the delay to each follower, each
    /// way, such as atlantic=1ms/40ms [default: the first four; only machine with --fail-if; none with --link]
    #[arg(long = "topology", value_name = "NAME,…", value_delimiter = ',', help_heading = "Cluster")]
    pub place: Vec<Topology>,

    /// A topology of your own: delay and rate of the links to and from a node, each way, such as 3=5ms±1ms; give it
    /// once for each node. Node 1 leads
    #[arg(long, value_name = "NODE=LINK", help_heading = "Cluster")]
    pub link: Vec<NodeLink>,

    /// An emulated cloud volume for each node: "cloud" for 3000iops,125MB/s,1ms, or your own limits in that form
    #[arg(long, value_name = "LIMITS", help_heading = "Cluster")]
    pub volume: Option<Volume>,

    /// What a node must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
    /// operating system
    #[arg(long, value_name = "fsync|os", default_value = "fsync", value_parser = durability_text::parse,
        help_heading = "Cluster")]
    pub durability: Durability,

    /// Calls per second at which latency and lag are measured [default: 1000; with --connect 250, and at most 1MB/s]
    #[arg(long, value_name = "R", value_parser = parse_number, help_heading = "Load")]
    pub rate: Option<f64>,

    /// The share of calls that are reads; all keys are then written first
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent, help_heading = "Load")]
    pub reads: f64,

    /// Which nodes answer reads
    #[arg(long, value_enum, default_value_t = ReadFrom::Leader, requires = "reads", help_heading = "Load")]
    pub read_from: ReadFrom,

    /// Number of different keys [default: 100000, or 1000 with --connect]
    #[arg(long, value_name = "N", value_parser = parse_count::<u64>, help_heading = "Load")]
    pub keys: Option<u64>,

    /// Size of each key, up to 256B [default and least: 16B, or 32B with --connect]
    #[arg(long, value_name = "B", value_parser = parse_bytes, help_heading = "Load")]
    pub key_size: Option<u64>,

    /// How keys are drawn: uniform, zipfian, zipfian:EXPONENT or sequential
    #[arg(long, value_name = "HOW", default_value = "uniform", help_heading = "Load")]
    pub key_distribution: Distribution,

    /// Size of each value, such as 100B, or a range 100B-4KiB; at least 12B, as 12 bytes identify the write
    #[arg(long, value_name = "B", default_value = "100B", help_heading = "Load")]
    pub value_size: ValueBytes,

    /// How long each run lasts [default: 2s, or 3s at a given --rate or with --reads; with --connect 12s, or less for each shard]
    #[arg(long, value_name = "T", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Option<Duration>,

    /// Say which quorums meet this goal, such as p99=20ms or p95=5ms,lag=50ms, and which of them to take
    #[arg(long, value_name = "GOAL", help_heading = "Plan")]
    pub slo: Option<Slo>,

    /// How often everything is measured, each time on new clusters
    #[arg(long, value_name = "R", default_value_t = 1, help_heading = "Plan")]
    pub repeats: u32,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,
}

const HELP: &str = "\
With --connect, each write asks for a receipt of each copy, so one run shows every n while the cluster keeps its own. \
It needs no administrator, and its keys expire if the harness is killed.

Without it, topologies are emulated on this machine:

  machine    the nodes are connected directly
  zones      each message between nodes takes 0.5 ms
  regions    the followers are 5 and 35 ms away, each way
  slow-disk  each sync of one follower takes 10 ms longer

Node 1 leads, and the clients stay beside it. Two followers are as far apart as the farther one is from node 1.

In each topology, each quorum gets a run at --rate for latency and lag, and one with 4,096 calls in flight for \
the maximum throughput. In the first topology, a leader is also killed at each \
quorum, and paused at those that can replace it.

The last table shows what each quorum buys in the topology with the longest delay. For that, a follower is killed, the \
leader is killed, the leader loses its disk, and the leader and its nearest follower lose both of theirs. Nodes are cut \
off from the others for 1 s before they lose their disks. The write after a failover is that under the worst node that \
can be elected: if another one wins, the difference in delays is added.";

impl QuorumSweep {
    /// Makes the plan. `shards` are those of the running cluster, if it has any.
    pub fn plan(&self, shards: &[(ShardId, Vec<String>)]) -> Result<Plan, Failure> {
        if self.reads >= 1.0 {
            return Err(Failure::WrongUse(
                "quorums differ in their writes: choose --reads below 100%".to_owned(),
            ));
        }
        let (cases, rotation) = match self.connect.is_empty() {
            true => (self.emulated_cases().map_err(Failure::WrongUse)?, Some(Rotation::USUAL)),
            false => (self.connected_cases(shards), None),
        };
        let mut plan = Plan { repeats: self.repeats, rotation, slo: self.slo.clone(), ..Plan::new(1, cases) };
        plan.check().map_err(Failure::WrongUse)?;
        self.slo.iter().try_for_each(|goal| goal.check(&plan)).map_err(Failure::WrongUse)?;
        for Case { load, .. } in plan.cases.iter_mut().filter(|case| case.faults.is_empty()) {
            if let (None, Arrivals::Open { per_second, .. }) = (self.duration, load.arrivals) {
                let length = RunLength::new(self.limits(), load);
                load.duration = length.at(per_second.max(length.lowest_rate()));
            }
        }
        Ok(plan)
    }

    /// The limits of `--slo` and `--fail-if`.
    fn limits(&self) -> impl Iterator<Item = &Limit> {
        self.slo
            .iter()
            .flat_map(|goal| &goal.0)
            .chain(self.output_options.fail_if.iter().map(|condition| &condition.limit))
    }

    /// What the harness needs to reach the running cluster.
    pub fn access(&self) -> Result<Access, Failure> {
        if self.connect.is_empty() {
            Ok(Access::default())
        } else {
            Access::find(self.tls.as_deref(), self.token_file.as_deref())
        }
    }

    /// The load at which latency and lag are measured, with these defaults.
    fn load(&self, rate: f64, keys: u64, duration: Duration) -> Load {
        Load {
            clients: FEW_CLIENTS,
            in_flight: IN_FLIGHT,
            arrivals: Arrivals::Open { per_second: self.rate.unwrap_or(rate), spacing: Spacing::Poisson },
            reads: self.reads,
            read_from: self.read_from,
            value_bytes: self.value_size,
            keys: self.keys.unwrap_or(keys),
            key_bytes: self.key_size,
            distribution: self.key_distribution,
            deadline: Duration::from_secs(5),
            duration: self.duration.unwrap_or(duration),
            warmup: WARMUP,
        }
    }

    /// A case for the running cluster, or for each of its shards. Its settings are read from it later.
    fn connected_cases(&self, shards: &[(ShardId, Vec<String>)]) -> Vec<Case> {
        let modest = (CONNECTED_BYTES_PER_SECOND / self.value_size.max as f64).ceil().min(CONNECTED_RATE);
        let duration = (CONNECTED_DURATION / shards.len().max(1) as u32).max(SHARD_DURATION_MIN);
        let in_flight = self.rate.unwrap_or(modest) * CONNECTED_IN_FLIGHT_S / f64::from(CONNECTED_CLIENTS);
        let load = Load {
            clients: CONNECTED_CLIENTS,
            in_flight: (in_flight.ceil() as u32).clamp(1, 1_024),
            ..self.load(modest, CONNECTED_KEYS, duration)
        };
        let case = |place, servers: &[String]| Case {
            system: System::Connected(servers.to_vec()),
            place,
            receipts: true,
            ..Case::new(0, 0, self.durability, load.clone())
        };
        match shards {
            [] => vec![case(String::new(), &self.connect)],
            _ => shards.iter().map(|(shard, servers)| case(format!("shard {shard}"), servers)).collect(),
        }
    }

    /// The cases that fill every column of the report's summary table.
    fn emulated_cases(&self) -> Result<Vec<Case>, String> {
        let quorums = match &self.quorum {
            Quorum::All => (1..=self.replicas).collect(),
            Quorum::List(quorums) => quorums.clone(),
        };
        let places = self.topology_cases()?;
        let highest = places.iter().cloned().map(|mut case| {
            (case.load.clients, case.load.arrivals) = (CLIENTS, Arrivals::Closed);
            case.load.duration = self.duration.unwrap_or(DURATION);
            Case { probes_per_second: PROBES_PER_SECOND, ..case }
        });
        let with_faults = if self.limits().any(Limit::is_of_faults) { &places[..] } else { &places[..1] };
        let killed = with_faults.iter().cloned().map(|mut case| {
            // One election follows the kill, and another may follow the restart.
            case.load.duration = KILL_DURATION + 2 * case.election_delay();
            Case {
                faults: Scenario::LeaderKill.faults(&case, 0),
                probes_per_second: PROBES_PER_SECOND,
                ..case
            }
        });
        let paused = with_faults.iter().cloned().map(|mut case| {
            case.load.duration = PAUSE_DURATION + ELECTIONS_MAX * case.election_delay();
            let pause = Fault::at(PAUSE_AT, Action::Pause(FaultTarget::Leader));
            Case { faults: vec![pause], ..case }
        });
        let at_each_quorum = |case: Case| quorums.iter().map(move |&quorum| Case { quorum, ..case.clone() });
        let paused = paused.flat_map(at_each_quorum).filter(|case| case.node_losses(case.quorum) > 0);
        // The quorums differ most where the followers are farthest away.
        let farthest =
            places.iter().min_by_key(|case| Reverse(case.link_delay_max())).expect("there is a topology");
        let outages = Outage::ALL
            .into_iter()
            .flat_map(|outage| at_each_quorum(farthest.clone()).map(move |usual| outage.case(&usual)))
            .chain(at_each_quorum(farthest.clone()).filter_map(|usual| Outage::two_disks_case(&usual)))
            .filter(|case| CAN_RESTORE || case.destroyed_disks() == 0);
        Ok(places
            .iter()
            .cloned()
            .chain(highest)
            .chain(killed)
            .flat_map(at_each_quorum)
            .chain(paused)
            .chain(outages)
            .collect())
    }

    /// For each place, the case that measures latency and lag. It has no probes, which would be much of its load.
    fn topology_cases(&self) -> Result<Vec<Case>, String> {
        let duration = if self.rate.is_some() || self.reads > 0.0 { CHOSEN_LOAD_DURATION } else { DURATION };
        let case = Case {
            volume: self.volume,
            ..Case::new(self.replicas, 1, self.durability, self.load(RATE, KEYS, duration))
        };
        let mut known: Vec<Topology> =
            Topology::KNOWN.split(',').map(str::parse).collect::<Result<_, _>>()?;
        known.retain(|place| place.of(&case).is_ok());
        // A --fail-if limit that suits one topology fails in another, so only the first topology is kept.
        if !self.output_options.fail_if.is_empty() {
            known.truncate(1);
        }
        let places = if self.place.is_empty() && self.link.is_empty() { &known } else { &self.place };
        let own = Case { place: "your links".to_owned(), links: self.link.clone(), ..case.clone() };
        let mut cases: Vec<Case> = Vec::new();
        for case in
            places.iter().map(|place| place.of(&case)).chain((!self.link.is_empty()).then_some(Ok(own)))
        {
            let case = case?;
            if cases.iter().any(|known| known.place == case.place) {
                return Err(format!("the topology {:?} is given twice: name each topology once", case.place));
            }
            cases.push(case);
        }
        Ok(cases)
    }
}

fn parse_replicas(text: &str) -> Result<u8, String> {
    let max = limits::REPLICAS_MAX;
    let replicas = text.trim().parse().ok().filter(|replicas| (2..=max).contains(replicas));
    replicas.ok_or_else(|| {
        format!("choose a number from 2 to {max}; with 1 replica there are no quorums to compare")
    })
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::super::tests::options_of;
    use super::*;
    use crate::model::plan::Step;

    fn plan_of(line: &str) -> Plan {
        let Some(Command::Quorums(sweep)) = options_of(line).unwrap().command else { panic!("{line}") };
        sweep.plan(&[]).unwrap()
    }

    /// The place of each group of cases that share a cluster, with its links, slow disks and faults.
    fn groups(line: &str) -> Vec<String> {
        let plan = plan_of(line);
        let words = |steps: &Vec<Step>| {
            let Case { place, links, slow_disks, faults, load, .. } = &plan.cases[steps[0].case];
            let links: String = links.iter().map(|link| format!(", {link}")).collect();
            let (disks, faults) = (slow_disks.len(), faults.len());
            format!(
                "{} x {} clients: {place}{links}, {disks} disks, {faults} faults",
                steps.len(),
                load.clients
            )
        };
        plan.steps().iter().map(words).collect()
    }

    #[test]
    fn each_place_has_a_low_and_the_highest_rate_and_the_first_has_killed_leaders() {
        let groups = groups("quorums");
        assert_eq!(
            groups[..5],
            [
                "3 x 8 clients: one machine, 0 disks, 0 faults",
                "3 x 8 clients: three zones, link 2 = 500us, link 3 = 500us, 0 disks, 0 faults",
                "3 x 8 clients: three regions, link 2 = 5ms, link 3 = 35ms, 0 disks, 0 faults",
                "3 x 8 clients: one slow disk, 1 disks, 0 faults",
                "1 x 64 clients: one machine, 0 disks, 0 faults",
            ]
        );
        assert_eq!(groups[16..19], ["1 x 8 clients: one machine, 0 disks, 2 faults"; 3]);
        assert_eq!(groups[19], "1 x 8 clients: one machine, 0 disks, 1 faults");
    }

    #[test]
    fn each_quorum_meets_each_outage_in_the_farthest_topology_and_no_limit_on_calls_judges_that() {
        let plan = plan_of("quorums --topology machine,far=9ms/2ms,zones");
        let outages: Vec<_> = plan.cases.iter().filter(|case| case.outage.is_some()).collect();
        assert_eq!(Vec::from_iter(outages.iter().map(|case| case.quorum)), [1, 2, 3].repeat(4));
        assert_eq!(outages[0].faults[0].to_string(), "0s kill 3");
        assert!(outages[4].load.duration > outages[3].load.duration, "only n = 2 waits for elections");
        for limit in [Limit::parse("failed", "0").unwrap(), Limit::parse("downtime", "1s").unwrap()] {
            assert!(outages.iter().all(|case| case.place == "far" && !limit.applies_to(case, &plan)));
        }
    }

    #[test]
    fn long_delays_get_more_time_and_more_calls_in_flight_after_a_failure() {
        let limits = |topology| {
            let plan = plan_of(&format!("quorums --quorum 2 --topology {topology}"));
            let with_faults = plan.cases.iter().filter(|case| !case.faults.is_empty());
            let (outages, others): (Vec<_>, Vec<_>) = with_faults.partition(|case| case.outage.is_some());
            (
                outages[1].load.in_flight,
                Vec::from_iter(others.iter().map(|case| case.load.duration.as_secs())),
            )
        };
        assert_eq!(limits("machine"), (IN_FLIGHT, vec![2, 3]));
        assert_eq!(limits("far=5ms/125ms"), (125, vec![4, 8]));
    }

    #[test]
    fn places_and_links_replace_the_usual_places() {
        assert_eq!(
            groups("quorums --link 3=2ms")[0],
            "3 x 8 clients: your links, link 3 = 2ms, 0 disks, 0 faults"
        );
        let own = groups("quorums --replicas 4 --quorum 2,2 --topology far=1ms/9ms,machine");
        assert_eq!(own[0], "2 x 8 clients: far, link 2 = 1ms, link 3 = 9ms, link 4 = 1ms, 0 disks, 0 faults");
        assert_eq!(own.len(), 18);
        assert_eq!(groups("quorums --fail-if p99>5ms"), groups("quorums --topology machine"));
        assert!(groups("quorums --durability os").iter().all(|group| group.contains("0 disks")));
    }

    #[test]
    fn a_wrong_place_is_refused_with_advice() {
        for (options, advice) in [
            ("--topology mars", "write machine, zones, regions or slow-disk"),
            ("--topology far=soon", "is not a link"),
            ("--topology zones,zones", "given twice"),
            ("--topology @far=1ms", "is no name for a topology"),
            ("--topology far=1ms/2ms/3ms", "more delays than followers"),
            ("--topology slow-disk --durability os", "needs --durability fsync"),
            ("--slo visible-p99=1s", "no probes"),
            ("--connect 127.0.0.1:1 --slo writes/s=5k", "only emulated quorums"),
            ("--link 4=1ms", "there is no node 4"),
            ("--quorum 1,4", "change --quorum or --replicas"),
        ] {
            let refused = options_of(&format!("quorums {options}")).and_then(|options| {
                let Some(Command::Quorums(sweep)) = options.command else { panic!() };
                sweep.plan(&[]).map_err(|failure| failure.to_string())
            });
            assert!(
                refused.as_ref().is_err_and(|refused| refused.contains(advice)),
                "{options}: {refused:?}"
            );
        }
    }

    #[test]
    fn a_single_replica_has_nothing_to_compare() {
        for replicas in ["0", "1", "99", "three"] {
            let refused = options_of(&format!("quorums --replicas {replicas}")).unwrap_err();
            assert!(refused.contains("choose a number from 2 to"), "{refused}");
        }
    }
}
