//! What the history of a replication model shows.

use serde::{Deserialize, Serialize};

use super::Distribution;

/// The figures of the calls that began in the measured time. One call is *earlier* than another if it was answered
/// before the other began.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ModelMetrics {
    /// The calls of each site, site 1 first.
    pub places: Vec<SiteCalls>,
    /// The mean number of nodes that were known to hold a write when it was acknowledged. None without such writes.
    pub copies: Option<f64>,
    /// Time from the start of a write until the last node has applied it, in microseconds. A write that was
    /// replaced before it reached all nodes does not count.
    pub visible_us: Distribution,
    /// Reads that missed an earlier write: they found nothing, or the value of a still earlier one.
    pub stale_reads: u64,
    /// Acknowledged writes that lost against an earlier one.
    pub lost_writes: u64,
    /// Acknowledged writes that any region has recorded as the loser of a conflict.
    pub conflicts: u64,
}

/// The calls of the client in one site.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SiteCalls {
    /// Time from sending a write to its acknowledgement, in microseconds.
    pub write_us: Distribution,
    /// Time from sending a read to its answer, in microseconds.
    pub read_us: Distribution,
    /// Writes that were refused, or whose outcome is unknown.
    pub failed_writes: u64,
}
