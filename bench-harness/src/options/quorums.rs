//! The command `quorums`: measures what each quorum of a cluster costs and survives.

use std::time::Duration;

use quorate_protocol::{Durability, limits};

use super::OutputOptions;
use super::load::{CLIENTS, PROBES_PER_SECOND};
use super::measure::{REPEATS, SHORT_WARMUP};
use crate::failure::Failure;
use crate::plan::{
    Arrivals, Case, Distribution, LeaderSettings, Load, Plan, ReadFrom, Scenario, System, ValueBytes,
    durability_text,
};
use crate::units::parse_duration;

/// Number of repeats for two kinds of cases: those that measure the highest rate, and those that kill the
/// leader. The cases with the usual load are repeated more often, as quorums are compared by their latency.
const FEW_REPEATS: u32 = 2;

/// How many unanswered calls each client has while the highest rate is measured.
const IN_FLIGHT_HIGHEST: u32 = 64;

/// Shortest run in which a leader is killed. An election and a restart must both fit into it.
const KILL_DURATION_MIN: Duration = Duration::from_secs(4);

/// A measurement of every quorum of a cluster.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = HELP)]
pub struct QuorumSweep {
    /// Replicas of the cluster, the leader included; every quorum of it is measured
    #[arg(long, value_name = "M", default_value = "3", value_parser = parse_replicas, help_heading = "Cluster")]
    pub replicas: u8,

    /// What a replica must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
    /// operating system
    #[arg(long, value_name = "fsync|os", default_value = "fsync", value_parser = durability_text::parse,
        help_heading = "Cluster")]
    pub durability: Durability,

    /// Size of each value, such as 100B, or a range 100B-4KiB; at least 12B, as 12 bytes identify the write
    #[arg(long, value_name = "B", default_value = "100B", help_heading = "Load")]
    pub value_size: ValueBytes,

    /// How long each run is measured; at least 4s where the leader is killed
    #[arg(long, value_name = "T", default_value = "2s", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Duration,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,
}

const HELP: &str = "\
For each quorum, this command measures on new clusters:

  64 clients that each wait for an answer, 5 times
  the highest rate: 64 clients with 64 unanswered calls each, twice
  how long writes stop when the leader is killed, twice

With 3 replicas this takes about two minutes.";

impl QuorumSweep {
    /// Makes a plan that fills every column of the report's summary table.
    pub fn plan(&self) -> Result<Plan, Failure> {
        let cases: Vec<_> = (1..=self.replicas).flat_map(|quorum| self.cases(quorum)).collect();
        let plan = Plan {
            repeats: REPEATS,
            case_repeats: [REPEATS, FEW_REPEATS, FEW_REPEATS].repeat(self.replicas.into()),
            shuffle: true,
            ..Plan::new(1, cases)
        };
        plan.check().map_err(Failure::WrongUse)?;
        Ok(plan)
    }

    /// The cases of one quorum: the usual load, the highest rate, and a killed leader.
    fn cases(&self, quorum: u8) -> [Case; 3] {
        let usual = Case {
            system: System::Quorate,
            replicas: self.replicas,
            quorum,
            durability: self.durability,
            leadership: LeaderSettings::default(),
            busy_poll: None,
            tls: false,
            load: self.load(),
            links: Vec::new(),
            faults: Vec::new(),
            probes_per_second: PROBES_PER_SECOND,
        };
        let mut highest = usual.clone();
        highest.load.in_flight = IN_FLIGHT_HIGHEST;
        let mut killed = usual.clone();
        killed.load.duration = self.duration.max(KILL_DURATION_MIN);
        killed.faults = Scenario::LeaderKill.faults(&killed, 0);
        [usual, highest, killed]
    }

    fn load(&self) -> Load {
        Load {
            clients: CLIENTS,
            in_flight: 1,
            arrivals: Arrivals::Closed,
            reads: 0.0,
            read_from: ReadFrom::Leader,
            value_bytes: self.value_size,
            keys: 100_000,
            distribution: Distribution::Uniform,
            deadline: Duration::from_secs(5),
            duration: self.duration,
            warmup: SHORT_WARMUP,
        }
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

    fn plan_of(line: &str) -> Plan {
        let Some(Command::Quorums(sweep)) = options_of(line).unwrap().command else { panic!("{line}") };
        sweep.plan().unwrap()
    }

    #[test]
    fn every_quorum_has_the_usual_load_the_highest_rate_and_a_killed_leader() {
        let plan = plan_of("quorums --replicas 5 --durability os --value-size 1KiB");
        assert_eq!((plan.cases.len(), plan.times().as_str(), plan.shuffle), (15, "2 to 5 times", true));
        for (quorum, cases) in (1..=5).zip(plan.cases.chunks(3)) {
            let [usual, highest, killed] = cases else { panic!("{cases:?}") };
            assert!(cases.iter().all(|case| case.quorum == quorum && case.durability == Durability::Os));
            assert_eq!((usual.load.in_flight, highest.load.in_flight, killed.load.in_flight), (1, 64, 1));
            assert_eq!(killed.faults[0].to_string(), "1s kill leader");
        }
    }

    #[test]
    fn three_replicas_take_about_two_minutes() {
        // Starting, checking and stopping a cluster takes about two seconds.
        let plan = plan_of("quorums");
        let overhead = Duration::from_secs(2) * plan.steps().len() as u32;
        assert!(plan.load_time() + overhead < Duration::from_secs(140), "{:?}", plan.load_time());
    }

    #[test]
    fn a_single_replica_has_nothing_to_compare() {
        for replicas in ["0", "1", "99", "three"] {
            let refused = options_of(&format!("quorums --replicas {replicas}")).unwrap_err();
            assert!(refused.contains("choose a number from 2 to"), "{refused}");
        }
    }
}
