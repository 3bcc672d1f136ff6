//! Which replica a write waits for at each quorum, and in which stage.
//!
//! A copy counts as soon as it is on a disk. So no write waits for a follower to apply it: only reads there do.
//!
//! A replica or a stage is named only if it is clearly slower than another: its median is above the other's p90.

use serde::Serialize;

use crate::model::plan::System;
use crate::model::report::{Distribution, Follower, Run};

/// A leader waits at most this long for a batch to fill.
const BATCHING_MAX_US: f64 = 10_000.0;

/// The replica that makes the last copy of a quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait<'a> {
    pub(crate) node: u8,
    /// The replica's measurements as a follower. None if the replica is the leader.
    pub(crate) follower: Option<&'a Follower>,
    /// Whether this replica is clearly the one. Among equally quick replicas it is chance.
    pub(crate) is_clear: bool,
    /// The stage that clearly takes longest there.
    pub(crate) stage: Option<Stage>,
    /// How long a copy takes. None if the replica is down, or has acknowledged nothing.
    pub(crate) times: Option<&'a Distribution>,
}

/// A part of the lag. Entries also wait in the leader's queue: for a batch, or because one of these is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    Network,
    Disk,
}

impl<'a> Wait<'a> {
    /// Finds the replica whose copy completes `quorum`. None if the load has no writes, or the run has not measured lag.
    pub(crate) fn at(quorum: u8, run: &'a Run) -> Option<Self> {
        let leader = run.leader().filter(|_| run.case.shards.is_none() && run.case.load.reads < 1.0)?;
        let own = Self {
            node: leader.node,
            follower: None,
            stage: Some(Stage::Disk),
            is_clear: true,
            times: Some(&leader.log.as_ref()?.sync_us),
        };
        let mut voters = vec![own];
        voters.extend(
            run.followers.iter().filter(|follower| !follower.learner).map(|follower| Self::of(follower, run)),
        );
        voters.sort_by(|one, other| one.median_us().total_cmp(&other.median_us()));
        let mut last = *voters.get(usize::from(quorum).checked_sub(1)?)?;
        last.is_clear = voters.iter().filter(|other| other.node != last.node).all(|other| {
            last.times
                .zip(other.times)
                .is_none_or(|(one, other)| is_slower(one, other) || is_slower(other, one))
        });
        let needs_leader =
            quorum == 1 || (run.case.leadership.leader.is_some() && own.median_us() > last.median_us());
        Some(if needs_leader { own } else { last })
    }

    pub(crate) fn of(follower: &'a Follower, run: &Run) -> Self {
        let stages = follower.stages.as_ref().filter(|_| !follower.down);
        // The network's time is what the other stages leave. On loopback, it is mostly a wait for a CPU.
        let has_network = matches!(run.case.system, System::Connected(_)) || run.case.needs_proxy();
        let stage = stages.and_then(|stages| {
            let is_batching = stages.queue_us.p50 < BATCHING_MAX_US;
            let leads = |times: &Distribution, other| {
                is_slower(times, other) && !(is_batching && stages.queue_us.p50 > times.p50)
            };
            let network =
                (has_network && leads(&stages.network_us, &stages.disk_us)).then_some(Stage::Network);
            network.or(leads(&stages.disk_us, &stages.network_us).then_some(Stage::Disk))
        });
        Self {
            node: follower.node,
            follower: Some(follower),
            is_clear: true,
            stage,
            times: stages.and(follower.lag_us.as_ref()),
        }
    }

    fn median_us(&self) -> f64 {
        self.times.map_or(f64::INFINITY, |times| times.p50)
    }
}

fn is_slower(one: &Distribution, other: &Distribution) -> bool {
    one.p50 > other.p90
}

/// Whether the followers that a quorum needs have kept up. At n = 1 that is the quickest, as the data on one disk
/// would otherwise grow without end.
pub(super) fn keep_up(quorum: u8, run: &Run) -> bool {
    let behind = run
        .followers
        .iter()
        .filter(|follower| !follower.learner && (follower.down || run.backlog_of(follower).is_some()))
        .count();
    let needed = if quorum == 1 && run.followers.iter().any(|follower| !follower.learner && !follower.down) {
        2
    } else {
        quorum
    };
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
