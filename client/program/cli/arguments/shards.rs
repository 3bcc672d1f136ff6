//! The arguments of `quorate shards`.

use std::ffi::OsString;

use clap::builder::RangedI64ValueParser;
use clap::{Args, Subcommand};
use quorate_protocol::shard::{SHARD_MAX, ShardId, Slots};

use super::server;

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate shards add 10.0.0.4:7401   add the nodes there as a shard
  quorate shards rebalance           give each shard the same number of slots
  quorate shards move 0-99 --to 2    move 100 slots to shard 2
  quorate shards remove 2            move its slots away, and remove it
  quorate --shard 2 members          show the members of one shard
";

#[derive(Subcommand, Debug)]
pub(in crate::cli) enum ShardsCommand {
    /// Add an empty cluster as a shard, without slots
    ///
    /// Start its nodes with `quorate-server --shard N`, where N is a free number from 2 on, and with the name and
    /// the CA of this cluster. The shard gets the users of this cluster.
    ///
    /// With the address of a shard that is being removed, this cancels the removal.
    #[command(after_help = "Example:\n  quorate shards add 10.0.0.4:7401")]
    Add {
        /// The address at which clients reach a node of the new shard
        #[arg(value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = server)]
        nodes: Vec<String>,
        /// Add the shard even if this machine does not reach the addresses that the shards advertise
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        dry: DryRun,
    },
    /// Move slots until all shards have the same number
    #[command(after_help = "Example:\n  quorate shards rebalance --dry-run")]
    Rebalance {
        #[command(flatten)]
        dry: DryRun,
        #[command(flatten)]
        force: Force,
    },
    /// Move slots with their keys to a shard
    #[command(after_help = "Example:\n  quorate shards move 0-99,200 --to 2")]
    Move {
        /// Numbers and ranges from 0 to 16383, with commas between them
        slots: Slots,
        /// The number of the shard that gets them
        #[arg(long, value_name = "N", value_parser = shard())]
        to: ShardId,
        #[command(flatten)]
        dry: DryRun,
        #[command(flatten)]
        force: Force,
    },
    /// Move all slots of a shard to the others, and remove it
    #[command(after_help = "Example:\n  quorate shards remove 2")]
    Remove {
        /// The number of the shard
        #[arg(value_name = "N", value_parser = shard())]
        number: ShardId,
        #[command(flatten)]
        dry: DryRun,
        #[command(flatten)]
        force: Force,
    },
    /// Cancel open moves, give all shards the same users and addresses, and let restored shards serve
    ///
    /// The newest users win. After a restore, each slot goes to the shard that has its newest keys. A shard that was
    /// replaced stops serving.
    ///
    /// If any shards have kept running, name one, here or in --servers. Restored shards alone become a cluster of
    /// their own, and leave the original as it is.
    #[command(after_help = "Example:\n  quorate shards repair 10.0.0.4:7401")]
    Repair {
        /// One address of each shard that was restored from a backup, has new addresses, or is empty and replaces a lost one
        #[arg(value_name = "HOST:PORT", value_delimiter = ',', value_parser = server)]
        restored: Vec<String>,
        /// Give up the keys of slots that no shard has, and serve these slots empty
        #[arg(long)]
        accept_empty: bool,
        /// Replace a shard although its nodes still take connections. If they go on, its slots have two owners. Also
        /// end a move although nodes of its target are down
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        dry: DryRun,
    },
    /// Print the slot of a key, and the shard that has it
    #[command(after_help = "Example:\n  quorate shards slot '{user/7}/name'")]
    Slot {
        /// If the key has a {tag}, only the tag counts
        key: OsString,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub(in crate::cli) struct Force {
    /// Move even if the target fails its checks, or applications send batches across slots. Without this, the
    /// command lists the reasons against the move
    #[arg(long)]
    pub(in crate::cli) force: bool,
}

#[derive(Args, Clone, Copy, Debug)]
pub(in crate::cli) struct DryRun {
    /// Print the plan, and change nothing
    #[arg(long)]
    pub(in crate::cli) dry_run: bool,
}

pub(super) fn shard() -> RangedI64ValueParser<ShardId> {
    clap::value_parser!(ShardId).range(1..=SHARD_MAX.into())
}
