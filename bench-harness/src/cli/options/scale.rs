//! The command `scale`: measures how writes and memory scale with shards, and reads with replicas.

use std::time::Duration;

use quorate_command_line::help::usual;
use quorate_protocol::Durability;

use super::measure::parse_replicas;
use super::{List, OutputOptions};
use crate::model::failure::Failure;
use crate::model::plan::{
    Arrivals, Capacity, Case, Distribution, Load, Plan, Preparation, ReadFrom, Rotation, ValueBytes,
};
use crate::model::units::{parse_count, parse_duration};

/// Large values fill a link with few calls, so that the processors have time to spare.
const VALUE_BYTES: u64 = 4 << 10;

/// The calls in flight are enough to keep several nodes busy, but queue only briefly at one node. They are all of one
/// client, as in an application. Several clients would hide it if each used only one node.
const IN_FLIGHT: u32 = 48;

/// Highest number of keys in the read cases. Few keys suffice, as these cases do not measure memory.
const READ_KEYS_MAX: u64 = 1_000;

const HELP: &str = "\
All nodes share this machine's CPUs, so more of them cannot do more. That is why each node gets an emulated \
capacity: its link to the clients carries only --capacity each way. Values have 4 KiB. Each shard has 3 replicas. One \
client makes all calls: linearizable reads with ReadFrom::Spread, and session reads with its default settings.";

/// A measurement of both ways to scale.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = HELP)]
#[command(mut_args = usual(&["shards", "replicas", "capacity", "keys", "duration", "output"]))]
pub struct Scale {
    /// The numbers of shards for writes and memory
    #[arg(long, value_name = "N,N…", default_value = "1,2,4", help_heading = "Cluster")]
    pub shards: List<u8>,

    /// The numbers of replicas for reads
    #[arg(long, value_name = "M,M…", default_value = "1,3,5", value_parser = parse_replicas, help_heading = "Cluster")]
    pub replicas: List<u8>,

    /// What each node can exchange with its clients, each way
    #[arg(long, value_name = "RATE", default_value = "2MB/s", help_heading = "Cluster")]
    pub capacity: Capacity,

    /// Keys of all shards together
    #[arg(long, value_name = "N", default_value_t = 60_000, value_parser = parse_count::<u64>, help_heading = "Load")]
    pub keys: u64,

    /// How long each case is measured
    #[arg(long, value_name = "T", default_value = "5s", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Duration,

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

impl Scale {
    /// Makes a plan for each number of shards, and then for each kind of reads and each number of replicas.
    pub fn plan(&self) -> Result<Plan, Failure> {
        let writes = Load {
            clients: 1,
            in_flight: IN_FLIGHT,
            arrivals: Arrivals::Closed,
            reads: 0.0,
            read_from: ReadFrom::Leader,
            value_bytes: ValueBytes::fixed(VALUE_BYTES),
            keys: self.keys,
            key_bytes: None,
            distribution: Distribution::Uniform,
            deadline: Duration::from_secs(30),
            duration: self.duration,
            warmup: self.duration / 10,
        };
        let keys = self.keys.min(READ_KEYS_MAX);
        let reads = [ReadFrom::Spread, ReadFrom::Nearest].map(|read_from| Load {
            reads: 1.0,
            read_from,
            keys,
            ..writes.clone()
        });
        let case = |shards, replicas: u8, load: &Load| Case {
            shards: Some(shards),
            capacity: Some(self.capacity),
            // Polling would take the processors from the other nodes.
            busy_poll: Some(Duration::ZERO),
            preparation: Some(Preparation::Fill),
            ..Case::new(replicas, replicas / 2 + 1, Durability::Fsync, load.clone())
        };
        let cases = self.shards.0.iter().map(|shards| case(*shards, 3, &writes));
        let of_reads = |load| self.replicas.0.iter().map(move |replicas| case(1, *replicas, load));
        let cases = cases.chain(reads.iter().flat_map(of_reads));
        let rotation = Some(Rotation::USUAL);
        let plan = Plan { repeats: self.repeats, rotation, ..Plan::new(1, cases.collect()) };
        plan.check().map_err(Failure::WrongUse)?;
        Ok(plan)
    }
}
