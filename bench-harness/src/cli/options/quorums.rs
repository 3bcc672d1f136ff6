//! The command `quorums`: measures what each quorum of a cluster costs in each place, and what it survives.

use std::time::Duration;

use quorate_protocol::{Durability, limits};

use super::load::{CLIENTS, PROBES_PER_SECOND};
use super::{OutputOptions, Quorum};
use crate::model::failure::Failure;
use crate::model::plan::{
    Arrivals, Case, Distribution, Load, NodeLink, Place, Plan, ReadFrom, Scenario, Spacing, Turns,
    ValueBytes, durability_text,
};
use crate::model::units::parse_duration;

/// Clients of the load at which latency is measured. With their calls in flight, none has to wait for another.
const FEW_CLIENTS: u32 = 8;

/// How many unanswered calls each client may have. While the highest rate is measured, it has as many.
const IN_FLIGHT: u32 = 64;

/// The highest rate is measured for this part of `--duration`.
const HIGHEST_PART: u32 = 3;

/// Length of a run in which a leader is killed. An election and a restart must both fit into it.
const KILL_DURATION: Duration = Duration::from_secs(2);

const WARMUP: Duration = Duration::from_millis(300);

/// A measurement of every quorum of a cluster.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = HELP)]
pub struct QuorumSweep {
    /// Replicas of the cluster, the leader included
    #[arg(long, value_name = "M", default_value = "3", value_parser = parse_replicas, help_heading = "Cluster")]
    pub replicas: u8,

    /// The quorums to measure, each against the one before; 2,2 shows how much equal ones differ
    #[arg(long, value_name = "N,N…|all", default_value = "all", help_heading = "Cluster")]
    pub quorum: Quorum,

    /// Where the nodes are: machine, zones, regions, slow-disk, or a name with the delay to each follower, each
    /// way, such as atlantic=1ms/40ms [default: the first four; only machine with --fail-if; none with --link]
    #[arg(long, value_name = "PLACE,…", value_delimiter = ',', help_heading = "Cluster")]
    pub place: Vec<Place>,

    /// A place of your own: delay and rate of the links to and from a node, each way, such as 3=5ms±1ms; give it
    /// once for each node. Node 1 leads
    #[arg(long, value_name = "NODE=LINK", help_heading = "Cluster")]
    pub link: Vec<NodeLink>,

    /// What a replica must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
    /// operating system
    #[arg(long, value_name = "fsync|os", default_value = "fsync", value_parser = durability_text::parse,
        help_heading = "Cluster")]
    pub durability: Durability,

    /// Writes per second at which latency and lag are measured; choose far less than the highest rate
    #[arg(long, value_name = "R", default_value_t = 1_000.0, help_heading = "Load")]
    pub rate: f64,

    /// Size of each value, such as 100B, or a range 100B-4KiB; at least 12B, as 12 bytes identify the write
    #[arg(long, value_name = "B", default_value = "100B", help_heading = "Load")]
    pub value_size: ValueBytes,

    /// How long each quorum is measured at most in each place; longer times give narrower intervals
    #[arg(long, value_name = "T", default_value = "3s", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Duration,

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
Places are emulated on this machine:

  machine    the nodes are connected directly
  zones      each message between nodes takes 0.5 ms
  regions    the followers are 5 and 35 ms away, each way
  slow-disk  each sync of one follower takes 10 ms longer

In each place the quorums take short turns on one cluster, first at --rate for latency and lag, and then with 4,096 \
calls in flight for the highest rate. In the first place, a leader is also killed at each quorum. With 3 replicas all \
this takes about 90 s.";

impl QuorumSweep {
    /// Makes a plan that fills every column of the report's summary table.
    pub fn plan(&self) -> Result<Plan, Failure> {
        let quorums = match &self.quorum {
            Quorum::All => (1..=self.replicas).collect(),
            Quorum::List(quorums) => quorums.clone(),
        };
        let places = self.places().map_err(Failure::WrongUse)?;
        let highest = places.iter().cloned().map(|mut case| {
            (case.load.clients, case.load.arrivals) = (CLIENTS, Arrivals::Closed);
            case.load.duration /= HIGHEST_PART;
            Case { probes_per_second: PROBES_PER_SECOND, ..case }
        });
        let mut killed = Case { probes_per_second: PROBES_PER_SECOND, ..places[0].clone() };
        killed.load.duration = KILL_DURATION;
        killed.faults = Scenario::LeaderKill.faults(&killed, 0);
        let kinds = places.iter().cloned().chain(highest).chain([killed]);
        let cases = kinds.flat_map(|case| quorums.iter().map(move |&quorum| Case { quorum, ..case.clone() }));
        let plan =
            Plan { repeats: self.repeats, turns: Some(Turns::new(false)), ..Plan::new(1, cases.collect()) };
        plan.check().map_err(Failure::WrongUse)?;
        Ok(plan)
    }

    /// For each place, the case that measures latency and lag. It has no probes, which would be much of its load.
    fn places(&self) -> Result<Vec<Case>, String> {
        let load = Load {
            clients: FEW_CLIENTS,
            in_flight: IN_FLIGHT,
            arrivals: Arrivals::Open { per_second: self.rate, spacing: Spacing::Poisson },
            reads: 0.0,
            read_from: ReadFrom::Leader,
            value_bytes: self.value_size,
            keys: 100_000,
            distribution: Distribution::Uniform,
            deadline: Duration::from_secs(5),
            duration: self.duration,
            warmup: WARMUP,
        };
        let case = Case::new(self.replicas, 1, self.durability, load);
        let mut known: Vec<Place> = Place::KNOWN.split(',').map(str::parse).collect::<Result<_, _>>()?;
        known.retain(|place| place.of(&case).is_ok());
        // A limit that suits one place fails in another.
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
                return Err(format!("the place {:?} is given twice: name each place once", case.place));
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
        sweep.plan().unwrap()
    }

    /// The place of each group of cases that take turns, with its links, slow disks and faults.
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
                "3 x 64 clients: one machine, 0 disks, 0 faults",
            ]
        );
        assert_eq!(groups[8..], ["1 x 8 clients: one machine, 0 disks, 2 faults"; 3]);
    }

    #[test]
    fn places_and_links_replace_the_usual_places() {
        assert_eq!(
            groups("quorums --link 3=2ms")[0],
            "3 x 8 clients: your links, link 3 = 2ms, 0 disks, 0 faults"
        );
        let own = groups("quorums --replicas 4 --quorum 2,2 --place far=1ms/9ms,machine");
        assert_eq!(own[0], "2 x 8 clients: far, link 2 = 1ms, link 3 = 9ms, link 4 = 1ms, 0 disks, 0 faults");
        assert_eq!(own.len(), 6);
        assert_eq!(groups("quorums --fail-if p99>5ms"), groups("quorums --place machine"));
        assert!(groups("quorums --durability os").iter().all(|group| group.contains("0 disks")));
    }

    #[test]
    fn a_wrong_place_is_refused_with_advice() {
        for (options, advice) in [
            ("--place mars", "write machine, zones, regions or slow-disk"),
            ("--place far=soon", "is not a link"),
            ("--place zones,zones", "given twice"),
            ("--place @far=1ms", "is no name for a place"),
            ("--place far=1ms/2ms/3ms", "more delays than followers"),
            ("--place slow-disk --durability os", "needs --durability fsync"),
            ("--link 4=1ms", "there is no node 4"),
            ("--quorum 1,4", "change --quorum or --replicas"),
        ] {
            let refused = options_of(&format!("quorums {options}")).and_then(|options| {
                let Some(Command::Quorums(sweep)) = options.command else { panic!() };
                sweep.plan().map_err(|failure| failure.to_string())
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
