//! What a run with shards adds to a report.

use serde::{Deserialize, Serialize};

/// A shard after the run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// Number of the shard.
    pub shard: u8,
    /// The numbers that its nodes have in the run.
    pub nodes: Vec<u8>,
    /// Number of its slots.
    pub slots: usize,
    /// Number of its keys.
    pub keys: u64,
    /// The memory of the store on the shard's leader, by the store's own estimate.
    pub store_memory_bytes: u64,
}

/// What the fault `add-shard` did to the load. A figure is None if the load did not last long enough for it.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Rebalance {
    /// Seconds from the fault until the slots were even, and their sources had removed the keys.
    pub duration_s: f64,
    /// The longest latency of the calls that were due in the seconds of the rebalance, in microseconds.
    pub pause_max_us: Option<u64>,
    /// The longest latency of the calls that were due before the rebalance, in microseconds.
    pub pause_max_before_us: Option<u64>,
    /// The acknowledged calls per second during the rebalance, as a part of those before it.
    pub rate_share: Option<f64>,
    /// The acknowledged calls per second after the rebalance, as a fraction of those before the rebalance.
    pub rate_after_share: Option<f64>,
}
