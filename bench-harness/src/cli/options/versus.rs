//! The command `versus`: compares Quorate with other systems.

use quorate_protocol::Durability;

use super::OutputOptions;
use super::load::{CLIENTS, LoadOptions};
use crate::model::failure::Failure;
use crate::model::plan::{Case, Load, PeerKind, Plan, System, Turns, durability_text};

/// A comparison with other systems.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = VERSUS_HELP)]
pub struct Versus {
    /// Systems to compare with [default: all that are built in and installed]
    #[arg(long, value_name = "SYSTEM,…", value_delimiter = ',', help_heading = "Cluster")]
    pub target: Vec<PeerKind>,

    /// The clusters.
    #[command(flatten)]
    pub cluster: ClusterOptions,

    /// How many new clusters of each system are measured; the systems take short turns
    #[arg(long, value_name = "R", default_value_t = 3, help_heading = "Plan")]
    pub repeats: u32,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// The load.
    #[command(flatten)]
    pub load: LoadOptions,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,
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

    /// What a replica must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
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
            .flat_map(|case| systems.iter().map(move |its| Case { system: its.clone(), ..case.clone() }))
            .collect()
    }
}

const VERSUS_HELP: &str = "\
Other systems are built in with the features redis, postgres and etcd, or peers for all:

  cargo run --release --features peers -- versus

The feature etcd needs protoc to build. The systems must be installed: on Debian, redis-server, postgresql and \
etcd-server.";

impl Versus {
    /// Makes a plan that measures Quorate and other systems, such as etcd, with the same loads. Also returns
    /// why some of the other systems are left out.
    pub fn plan(&self) -> Result<(Plan, Vec<String>), Failure> {
        let (peers, left_out) = self.peers()?;
        let systems: Vec<_> =
            std::iter::once(System::Quorate).chain(peers.into_iter().map(System::Peer)).collect();
        let cases = self.cluster.cases(&systems, &self.load.loads(&[1, CLIENTS], false));
        let turns = Some(Turns::new(self.load.has("--duration")));
        let plan = Plan { repeats: self.repeats, shuffle: true, turns, ..Plan::new(self.load.seed, cases) };
        plan.check().map_err(Failure::WrongUse)?;
        Ok((plan, left_out))
    }

    /// Returns the other systems to measure: those of --target, or else all that can be started. Also returns
    /// why some are left out.
    fn peers(&self) -> Result<(Vec<PeerKind>, Vec<String>), Failure> {
        if !self.target.is_empty() {
            return Ok((self.target.clone(), Vec::new()));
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
