//! The problems that a node reports about itself and its links.

use serde::{Deserialize, Serialize};

use crate::message::bounded;
use crate::{Incarnation, Member, NodeId, NodeSet, limits};

/// What a node knows about its own health, and about its links to the other members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The node's data directory. Two processes with the same node number differ in it.
    pub incarnation: Incarnation,
    /// The members to which the node is connected, each with the data directory that has answered.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub reached: Vec<Member>,
    /// What is wrong, the most important first; empty if nothing is.
    #[serde(deserialize_with = "bounded::<_, _, { 4 * limits::REPLICAS_MAX as usize }>")]
    pub problems: Vec<Problem>,
}

/// One thing that is wrong with a node or its links.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// What is wrong, for programs.
    pub kind: ProblemKind,
    /// The other nodes that the problem is about.
    pub nodes: NodeSet,
    /// What is wrong and what to do, for people. It calls the reporting node "this node".
    pub text: String,
}

/// What is wrong with a node or its links.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// The node has applied other entries than a majority, so it neither serves nor votes.
    Outvoted,
    /// The node has applied other entries than some other nodes, which are no majority.
    Diverged,
    /// The node was removed or replaced, or is not added yet.
    NotMember,
    /// The node's disk or memory keeps it from taking writes, or would if the node led.
    Obstacle,
    /// The node and another member refuse each other, for example for their settings.
    Refused,
    /// The node cannot connect to another member.
    NotReached,
    /// The node is connected to another member, but that member has not connected to the node.
    NotHeard,
    /// The node's shard serves no key until `quorate shards add` or `quorate shards repair` is run.
    ShardWaits = 8,
    /// The node's wall clock differs from the time of the other members.
    ClockDiffers = 9,
    /// The node has freed its keys to load a checkpoint, and serves none until that is done.
    Loading = 10,
    /// The node's region takes no writes to shared keys, as it is being added or removed.
    RegionWaits = 11,
    /// The data of the node's region is an earlier copy, so it shares no changes until it is added again.
    RegionEarlierCopy = 12,
    /// The node's region has other shared keys than another, and lag does not explain it.
    RegionDiffers = 13,
    /// The clock of another region, or the stamps of new keys, are far ahead of the node's time.
    RegionClock = 14,
    /// Tombstones that wait for another region are filling the node's memory.
    RegionFills = 15,
    /// Changes do not get from another region to that of the node, or back.
    RegionLags = 16,
    /// The node's disk has been slow for a while.
    SlowDisk = 17,
    /// Another member has answered the node slowly or not at all for a while. Either end may be the cause.
    SlowLink = 18,
    /// The node leads, and writes have been late or refused for lack of time for a while. The problem is about the
    /// members to which its messages queue.
    SlowWrites = 19,
    /// The node's disk is too small for its data, or nearly so.
    DiskLow = 20,
    /// The node's last checkpoint has failed, so its log grows.
    CheckpointFails = 21,
    /// Two clusters run in the place of one, usually after a takeover.
    SplitBrain = 22,
    /// The node leads, and voting followers have no disk space for more data. The problem is about those followers.
    FollowerDiskFull = 23,
    /// The node began a new cluster while an existing one had it as a member, so it neither serves nor votes.
    SecondCluster = 24,
    /// A kind of problem that only a later release knows.
    // Serde needs this variant last, and numbers them by position. The discriminant stays as it was released.
    #[serde(other)]
    Other = 7,
}

impl Health {
    /// Creates the report of the node with this data directory.
    pub fn new(incarnation: Incarnation, reached: Vec<Member>, problems: Vec<Problem>) -> Self {
        Self { incarnation, reached, problems }
    }

    /// The first problem of this kind.
    pub fn problem(&self, kind: ProblemKind) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.kind == kind)
    }

    /// What is wrong with the link to or from a member; `None` if both directions work.
    pub fn link_problem(&self, node: NodeId) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.kind.is_of_link() && problem.nodes.contains(node))
    }
}

impl Problem {
    /// Creates a problem that is about these other nodes.
    pub fn new(kind: ProblemKind, nodes: impl IntoIterator<Item = NodeId>, text: impl Into<String>) -> Self {
        Self { kind, nodes: nodes.into_iter().collect(), text: text.into() }
    }
}

impl ProblemKind {
    /// Whether problems of this kind are about the keys that the node's region shares. Only its leader has them.
    pub fn is_of_region(self) -> bool {
        (Self::RegionWaits as u8..=Self::RegionLags as u8).contains(&(self as u8))
    }

    /// Whether problems of this kind are about the link to or from one other member.
    pub fn is_of_link(self) -> bool {
        matches!(self, Self::Refused | Self::NotReached | Self::NotHeard)
    }
}
