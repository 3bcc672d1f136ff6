//! What a node measures about its disk, its links and its writes, and the rank that follows from that (R44).

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::message::bounded;
use crate::{NodeId, NodeSet, limits};

/// How well a node would lead. A higher rank is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Rank {
    /// The node could not be elected, or could not commit.
    Unable,
    /// The node needs a slow disk or a slow link to commit.
    Late,
    /// The node would commit in time, but something is wrong with its disk, clock, certificate or memory.
    Handicapped,
    /// The node would commit in time.
    #[default]
    Fit,
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Unable => "unable",
            Self::Late => "late",
            Self::Handicapped => "handicapped",
            Self::Fit => "fit",
        })
    }
}

/// What a replica tells the others, so that they can rank it. The default says that nothing is wrong.
///
/// A replica that names itself in a set speaks of its own disk or log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// The highest rank that the sender's own state allows.
    pub ceiling: Rank,
    /// The nodes that could not vote for the sender.
    pub not_voting: NodeSet,
    /// The nodes that would not store the sender's entries.
    pub not_storing: NodeSet,
    /// The nodes that would store the sender's entries late.
    pub slow: NodeSet,
    /// The nodes to which the sender has sent clearly faster than its leader does.
    pub tested: NodeSet,
    /// The leader whose messages take far too long to reach the sender.
    pub clogged_leader: Option<NodeId>,
    /// The bytes per second that the sender gets from its leader, if known.
    pub load: Option<u64>,
    /// Whether the sender leads, and writes are late or refused.
    pub is_overloaded: bool,
    /// The rank with which the sender may go on leading, and the load at which that exception was made.
    pub excuse: Option<(Rank, u64)>,
    /// How long the sender's recent disk syncs took, or its last one if that was slow.
    pub sync: Duration,
    /// The sender's memory limit.
    pub memory_bytes_max: u64,
    /// Whether the sender has reached its memory limit.
    pub is_memory_full: bool,
    /// The bytes of data for which the sender's disk has room, if known.
    pub data_bytes_max: Option<u64>,
}

/// A node's recent times and its disk space, for operators.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timings {
    /// How well the node would lead.
    pub rank: Rank,
    /// How long the node's recent disk syncs took; zero if there were none.
    pub sync: Duration,
    /// How long its slowest recent write took to commit, with its wait for the log; zero unless the node leads.
    pub commit: Duration,
    /// The timings of the node's links to the connected members.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub links: Vec<LinkTimings>,
    /// The node's disk space.
    pub space: DiskSpace,
    /// The node's use of memory and disk, which is checked before slots move.
    pub usage: Usage,
}

/// How much memory and disk space a node's keys take, and how they are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The memory of the keys, without the room that deleted ones have left.
    pub memory_bytes: u64,
    /// The size of the keys and values in a checkpoint.
    pub disk_bytes: u64,
    /// The size above which the disk counts as too small; `None` if the disk does not say.
    pub disk_bytes_max: Option<u64>,
    /// Whether the node has only just started, and has yet to ask its disk.
    pub is_disk_unmeasured: bool,
    /// The batches across slots that the node has taken since it has started.
    pub batches_across_slots: u64,
}

/// The space on a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The free disk space; `None` if the disk does not report it.
    pub free_bytes: Option<u64>,
    /// The free disk space, plus the size of the node's log and checkpoints.
    pub usable_bytes: Option<u64>,
    /// The usable disk space that the node's present data needs.
    pub needed_bytes: u64,
    /// The checkpoints that have failed since the node has started.
    pub failed_checkpoints: u64,
}

/// How quickly another member answers a node. The node asks four times a second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkTimings {
    /// The other member.
    pub node: NodeId,
    /// The last round trip, or the wait for an answer if that is longer.
    pub round_trip: Duration,
    /// How long ago the last answer arrived.
    pub answer_age: Duration,
}

impl LinkTimings {
    /// Creates the timings of the link to a member.
    pub fn new(node: NodeId, round_trip: Duration, answer_age: Duration) -> Self {
        Self { node, round_trip, answer_age }
    }
}
