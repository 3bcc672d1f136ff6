//! The command `versus`: compares Quorate with other systems.

use std::time::Duration;

use quorate_command_line::help::usual;
use quorate_protocol::Durability;

use super::OutputOptions;
use super::load::{CLIENTS, LoadOptions};
use crate::cli::pages::Pages;
use crate::model::failure::Failure;
use crate::model::plan::{Case, Fault, Load, PeerKind, Plan, Rotation, System, durability_text};
use crate::model::units::listed;

/// How long each system is measured under each load in one repeat, unless --duration is given.
const DURATION: Duration = Duration::from_secs(4);

/// The keys with which --results measures memory and restart, unless --keys is given.
const FIGURES_KEYS: u64 = 2_000_000;

/// The options that --results decides.
const DECIDED_BY_FIGURES: [&str; 12] = [
    "--fault",
    "--target",
    "--replicas",
    "--quorum",
    "--durability",
    "--clients",
    "--in-flight",
    "--rate",
    "--reads",
    "--value-size",
    "--key-size",
    "--key-distribution",
];

/// A comparison with other systems.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = VERSUS_HELP)]
#[command(mut_args = usual(&["target", "replicas", "quorum", "results", "clients", "reads", "duration", "output"]))]
pub struct Versus {
    /// Systems to compare with [default: all that are built in and installed]
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', help_heading = "Cluster")]
    pub target: Vec<PeerKind>,

    /// The clusters.
    #[command(flatten)]
    pub cluster: ClusterOptions,

    /// Measure writes, reads, disk, memory and restart beside Redis, in about 20 minutes; changes the default
    /// of --keys to 2000000
    #[arg(long = "results", help_heading = "Plan")]
    pub figures: bool,

    /// How many new clusters of each system are measured, in alternating order; each for 4s after 500ms,
    /// unless you say otherwise
    #[arg(long, value_name = "R", default_value_t = 5, help_heading = "Plan")]
    pub repeats: u32,

    /// A surge of the load for all systems, such as '1s surge 10x' and '2s surge 1x'; it needs a --rate
    #[arg(long, value_name = "FAULT", help_heading = "Load")]
    pub fault: Vec<Fault>,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// The load.
    #[command(flatten)]
    pub load: LoadOptions,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,

    /// The pages that get the results.
    #[command(flatten)]
    pub pages: Pages,
}

/// The settings that the clusters of different systems have in common.
#[derive(clap::Args, Clone, Debug)]
pub struct ClusterOptions {
    /// Replicas of each cluster, the leader included
    #[arg(long, value_name = "M", default_value_t = 3, help_heading = "Cluster")]
    pub replicas: u8,

    /// Replicas that must hold a write before it is acknowledged, the leader included
    #[arg(long, value_name = "N", default_value_t = 2, help_heading = "Cluster")]
    pub quorum: u8,

    /// What a node must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
    /// operating system
    #[arg(long, value_name = "fsync|os", default_value = "fsync", value_parser = durability_text::parse,
        help_heading = "Cluster")]
    pub durability: Durability,
}

impl ClusterOptions {
    /// A case for each system with each load. They have no probes, as all systems must get the same load.
    pub(super) fn cases(&self, systems: &[System], loads: &[Load]) -> Vec<Case> {
        let usual =
            loads.iter().map(|load| Case::new(self.replicas, self.quorum, self.durability, load.clone()));
        usual
            .flat_map(|case| {
                systems.iter().map(move |system| Case { system: system.clone(), ..case.clone() })
            })
            .collect()
    }
}

const VERSUS_HELP: &str = "\
Other systems are built in with the features redis, postgres and etcd, or peers for all:

  cargo run --profile dist --features peers -- versus

The feature etcd needs protoc to build. The systems must be installed: on Debian, redis-server, postgresql and \
etcd-server.

The target `proxy` is Quorate through `quorate redis`, and is compared with Redis. It needs the feature redis, and the \
program quorate beside the harness or on PATH.";

impl Versus {
    /// Makes a plan that measures Quorate and other systems, such as etcd, with the same loads. Also returns
    /// why some of the other systems are left out.
    pub fn plan(&self) -> Result<(Plan, Vec<String>), Failure> {
        self.load.check_read_from(true).map_err(Failure::WrongUse)?;
        if self.figures {
            return Ok((self.plan_of_figures().map_err(Failure::WrongUse)?, Vec::new()));
        }
        if !self.pages.update.is_empty() {
            return Err(Failure::WrongUse(
                "--update writes what --results measures: add --results".to_owned(),
            ));
        }
        let (peers, left_out) = self.peers()?;
        let systems: Vec<_> =
            std::iter::once(System::Quorate).chain(peers.into_iter().map(System::Peer)).collect();
        let mut loads = self.load.loads(&[1, CLIENTS], false);
        loads.iter_mut().for_each(|load| self.load.shorten(load, DURATION));
        let mut cases = self.cluster.cases(&systems, &loads);
        for case in &mut cases {
            case.faults.clone_from(&self.fault);
            if self.load.in_flight.is_none() && case.has_slowness() {
                case.load.make_room();
            }
        }
        let rotation = Some(Rotation::USUAL);
        let plan =
            Plan { repeats: self.repeats, shuffle: true, rotation, ..Plan::new(self.load.seed, cases) };
        plan.check().map_err(Failure::WrongUse)?;
        Ok((plan, left_out))
    }

    fn plan_of_figures(&self) -> Result<Plan, String> {
        let decided = self.load.given(|given| DECIDED_BY_FIGURES.contains(&given));
        if !decided.is_empty() {
            return Err(format!("--results has its own clusters and loads: leave out {}", listed(&decided)));
        }
        let mut load = self.load.loads(&[CLIENTS], false).remove(0);
        self.load.shorten(&mut load, DURATION);
        load.keys = if self.load.has("--keys") { load.keys } else { FIGURES_KEYS };
        let plan = Plan::figures(self.load.seed, self.repeats, &load);
        plan.check().map(|()| plan)
    }

    /// Returns the other systems to measure: those of --target, or else all that can be started. Also returns
    /// why some are left out.
    fn peers(&self) -> Result<(Vec<PeerKind>, Vec<String>), Failure> {
        if !self.target.is_empty() {
            // The proxy is compared with Redis, and a baseline comes first.
            let mut peers = self.target.clone();
            peers.sort_by_key(|peer| *peer == PeerKind::Proxy);
            return Ok((peers, Vec::new()));
        }
        let ClusterOptions { replicas, quorum, durability } = self.cluster;
        let mut left_out = Vec::new();
        let is_there = |peer: &PeerKind| match peer.check(replicas, quorum, durability) {
            Ok(()) => true,
            Err(reason) => {
                left_out.push(reason.to_string());
                false
            }
        };
        let peers: Vec<_> = PeerKind::ALL.into_iter().filter(is_there).collect();
        if peers.is_empty() {
            let reasons = left_out.join("; ");
            return Err(Failure::WrongUse(format!("there is nothing to compare with: {reasons}")));
        }
        Ok((peers, left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::super::tests::options_of;
    use super::*;

    fn plan_of(line: &str) -> Result<Plan, String> {
        let Some(Command::Versus(versus)) = options_of(line)?.command else { panic!("{line}") };
        versus.plan().map(|(plan, _)| plan).map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_figures_compare_writes_of_clusters_reads_with_a_single_redis_and_restarts_of_single_servers() {
        let plan = plan_of("versus --results").unwrap();
        let of_pair = |pair: &[Case]| {
            assert!(pair[0].is_compared_with(&pair[1]) && pair[0].preparation == pair[1].preparation);
            let load = &pair[0].load;
            (load.clients, load.in_flight, load.reads, load.keys, [pair[0].replicas, pair[1].replicas])
        };
        assert_eq!(
            plan.cases.chunks(2).map(of_pair).collect::<Vec<_>>(),
            [
                (64, 1, 0.0, 100_000, [3, 3]),
                (16, 64, 0.0, 100_000, [3, 3]),
                (64, 64, 0.0, 100_000, [3, 3]),
                (1, 1, 0.0, 100_000, [3, 3]),
                (1_000, 1, 0.0, 100_000, [3, 3]),
                (64, 1, 0.0, 10_000, [3, 3]),
                (64, 1, 1.0, 100_000, [3, 1]),
                (16, 64, 1.0, 100_000, [3, 1]),
                (1, 1, 1.0, 2_000_000, [1, 1]),
            ]
        );
        assert!(plan.cases.iter().all(|case| case.is_filled() == (case.load.reads > 0.0)));
    }

    #[test]
    fn options_that_do_not_go_with_the_figures_are_refused() {
        for (line, advice) in [
            ("versus --results --quorum 3 --clients 8", "leave out --quorum and --clients"),
            ("versus --results --keys 0", "--keys 0"),
            ("versus --update README.md", "add --results"),
        ] {
            assert!(plan_of(line).unwrap_err().contains(advice), "{line}");
        }
    }
}
