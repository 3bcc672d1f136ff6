//! What a node lacks disk space for, and which nodes make a leader refuse writes.
//!
//! Only nodes decide that, by the rule with which they refuse. `status`, `wait` and the metrics read it here from the
//! nodes' problems. A problem has no field for it, so its text has a fixed phrase, which [`crate::reason`] parses.

use crate::health::{Health, ProblemKind};
use crate::{NodeId, NodeSet};

/// What a disk is too small for, even after all reclaimable space is freed. A greater one is worse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Lack {
    /// The disk has room, or does not tell.
    #[default]
    Nothing,
    /// Two checkpoints of more data would not fit.
    Growth,
    /// The next checkpoint does not fit.
    Checkpoint,
}

/// What a node reports about disk space. The default says that none is lacking.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Room {
    /// What the node itself lacks.
    pub own: Lack,
    /// The voting followers that lack room, if the node leads.
    pub followers: NodeSet,
    /// What each write quorum lacks, if there are such followers.
    quorum: Lack,
}

impl Room {
    /// Reads a node's report.
    pub fn of(health: &Health) -> Self {
        let followers = health.problem(ProblemKind::FollowerDiskFull).map(|problem| problem.nodes);
        let lack = |kind| health.problem(kind).map_or(Lack::Nothing, Lack::of_problem);
        Self {
            own: lack(ProblemKind::DiskLow),
            followers: followers.unwrap_or_default(),
            quorum: lack(ProblemKind::FollowerDiskFull),
        }
    }

    /// The lack for which the node refuses writes while it leads.
    pub fn lack(self) -> Lack {
        self.own.max(self.quorum)
    }

    /// The nodes whose disks cause that. The report is from the node `reporter`.
    pub fn blockers(self, reporter: NodeId) -> NodeSet {
        let followers = self.followers.iter().filter(|_| self.quorum != Lack::Nothing);
        followers.chain((self.own != Lack::Nothing).then_some(reporter)).collect()
    }
}
