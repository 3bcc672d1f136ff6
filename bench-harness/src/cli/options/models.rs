//! The command `models`: measures one leader, multi-leader and leaderless replication side by side.

use std::time::Duration;

use quorate_command_line::help::usual;
use quorate_protocol::Durability;

use super::OutputOptions;
use crate::model::failure::Failure;
use crate::model::plan::{
    Arrivals, Case, Distribution, Fault, Load, NodeLink, Plan, ReadFrom, Replication, ReplicationModel,
    Rotation, SITES, Spacing, System, ValueBytes,
};
use crate::model::units::{parse_count, parse_duration, parse_number};

const WARMUP: Duration = Duration::from_millis(500);

const HELP: &str = "\
Each model has a node and a client in each of three sites, and all traffic between sites is delayed. Half of the \
calls are reads. The models are compared with nodes that share nothing. Then each runs alone while site 1, which has \
the leader, is cut off.";

/// A measurement of all replication models.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = HELP)]
#[command(mut_args = usual(&["link", "clock-skew", "keys", "rate", "duration", "cut", "output"]))]
pub struct Models {
    /// The delay between a site and the others, each way; between two such sites the longer one counts
    #[arg(long, value_name = "SITE=LINK", default_values = ["2=20ms", "3=40ms"], help_heading = "Cluster")]
    pub link: Vec<NodeLink>,

    /// By how much the clock of the client in site 3 is late; the clocks of the nodes are right
    #[arg(long, value_name = "T", default_value = "100ms", value_parser = parse_duration, help_heading = "Cluster")]
    pub clock_skew: Duration,

    /// The keys that all sites write; fewer have more conflicts
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = parse_count::<u64>, help_heading = "Load")]
    pub keys: u64,

    /// Calls per second of all sites together
    #[arg(long, value_name = "R", default_value_t = 600.0, value_parser = parse_number, help_heading = "Load")]
    pub rate: f64,

    /// How long each model is measured
    #[arg(long, value_name = "T", default_value = "6s", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Duration,

    /// How long each model is measured while site 1 is cut off; 0s leaves that out
    #[arg(long, value_name = "T", default_value = "5s", value_parser = parse_duration, help_heading = "Load")]
    pub cut: Duration,

    /// How often everything is measured, each time on new nodes
    #[arg(long, value_name = "R", default_value_t = 1, help_heading = "Plan")]
    pub repeats: u32,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,
}

impl Models {
    /// Makes a plan that measures the replication models in rotation, and then with one site cut off.
    pub fn plan(&self) -> Result<Plan, Failure> {
        // With ABD a call crosses a link four times, and the first one has to connect, too.
        let slowest_call =
            8 * self.link.iter().map(|node_link| node_link.link.delay).max().unwrap_or_default();
        // No call should wait for another, but each open call needs a task.
        let in_flight =
            |time: Duration| ((self.rate * time.as_secs_f64()) as u32 / u32::from(SITES)).clamp(16, 4_096);
        let load = Load {
            clients: SITES.into(),
            in_flight: in_flight(slowest_call),
            arrivals: Arrivals::Open { per_second: self.rate, spacing: Spacing::Poisson },
            reads: 0.5,
            read_from: ReadFrom::Leader,
            value_bytes: ValueBytes::fixed(100),
            keys: self.keys,
            key_bytes: None,
            distribution: Distribution::Uniform,
            deadline: slowest_call.max(Duration::from_secs(10)),
            duration: self.duration,
            warmup: WARMUP.min(self.duration / 4),
        };
        let deadline = slowest_call.max(Duration::from_secs(1));
        let cut = Load { deadline, in_flight: in_flight(deadline), duration: self.cut, ..load.clone() };
        let case = |name: ReplicationModel, load: &Load| Case {
            system: System::ReplicationModel(Replication { name, clock_skew: self.clock_skew }),
            links: self.link.clone(),
            ..Case::new(SITES, name.quorum(), Durability::Fsync, load.clone())
        };
        let models = [
            ReplicationModel::Unshared,
            ReplicationModel::Leader,
            ReplicationModel::MultiLeader,
            ReplicationModel::Leaderless,
            ReplicationModel::Abd,
        ];
        let mut cases = Vec::from(models.map(|name| case(name, &load)));
        if !self.cut.is_zero() {
            cases.extend(
                models[1..].iter().map(|name| Case { faults: vec![Fault::CUT_OFF], ..case(*name, &cut) }),
            );
        }
        let plan = Plan { repeats: self.repeats, rotation: Some(Rotation::USUAL), ..Plan::new(1, cases) };
        plan.check().map_err(Failure::WrongUse)?;
        Ok(plan)
    }
}
