//! Which replica a write waits for at each quorum, and in which stage.
//!
//! A copy counts as soon as it is on a disk. So no write waits for a follower to apply it: only reads there do.

use serde::Serialize;

use crate::model::report::{Follower, Run};

/// The replica that makes the last copy of a quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait<'a> {
    pub(crate) node: u8,
    /// The replica's measurements as a follower. None if the replica is the leader.
    pub(crate) follower: Option<&'a Follower>,
    /// The longest stage of the replica's lag. None if the replica is down, or has acknowledged nothing.
    pub(crate) stage: Option<Stage>,
    median_us: f64,
}

/// A part of the lag. Entries wait in the leader's queue only because one of these is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    Network,
    Disk,
}

impl<'a> Wait<'a> {
    /// Finds the replica whose copy completes `quorum`. None if the run has not measured lag.
    pub(crate) fn at(quorum: u8, run: &'a Run) -> Option<Self> {
        let leader = run.leader().filter(|_| run.case.shards.is_none())?;
        let own = Self {
            node: leader.node,
            follower: None,
            stage: Some(Stage::Disk),
            median_us: leader.log.as_ref()?.sync_us.p50,
        };
        let mut voters = vec![own];
        voters.extend(run.followers.iter().filter(|follower| !follower.learner).map(Self::of));
        voters.sort_by(|one, other| one.median_us.total_cmp(&other.median_us));
        let last = *voters.get(usize::from(quorum).checked_sub(1)?)?;
        let needs_leader =
            quorum == 1 || (run.case.leadership.leader.is_some() && own.median_us > last.median_us);
        Some(if needs_leader { own } else { last })
    }

    pub(crate) fn of(follower: &'a Follower) -> Self {
        let measured = follower.lag_us.as_ref().zip(follower.stages.as_ref()).filter(|_| !follower.down);
        Self {
            node: follower.node,
            follower: Some(follower),
            stage: measured.map(|(_, its)| {
                if its.network_us.p50 > its.disk_us.p50 { Stage::Network } else { Stage::Disk }
            }),
            median_us: measured.map_or(f64::INFINITY, |(lag, _)| lag.p50),
        }
    }
}

/// Whether the followers that a quorum needs have kept up. At n = 1 that is the quickest, as the data on one disk
/// would otherwise grow without end.
pub(super) fn keep_up(quorum: u8, run: &Run) -> bool {
    let behind = run
        .followers
        .iter()
        .filter(|its| !its.learner && (its.down || run.backlog_of(its).is_some()))
        .count();
    let needed =
        if quorum == 1 && run.followers.iter().any(|its| !its.learner && !its.down) { 2 } else { quorum };
    behind + usize::from(needed) <= run.case.replicas.into()
}

impl Stage {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Disk => "disk",
        }
    }
}
