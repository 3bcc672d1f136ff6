//! The replication models, and what a case with one needs.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Action, Arrivals, Case, Fault, FaultTarget, Trigger};
use crate::model::units::duration_text;

/// The number of sites. Each has one node and one client, which have the number of the site.
pub const SITES: u8 = 3;

/// The most calls of a run. The harness keeps each in memory.
const CALLS_MAX: f64 = 2e6;

/// The most by which a clock can be late.
const SKEW_MAX: Duration = Duration::from_secs(3600);

/// Nodes in three sites, and how they replicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// The replication model.
    pub name: ReplicationModel,
    /// By how much the clock of the client in the last site is late. Only leaderless clients use their clocks.
    #[serde(with = "duration_text")]
    pub clock_skew: Duration,
}

/// A way to replicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicationModel {
    /// Three clusters of one node that share nothing: the baseline of regions.
    Unshared,
    /// One cluster.
    Leader,
    /// Three regions of one node each. Each client calls the region in its own site.
    MultiLeader,
    /// Three regions of one node each. Each client calls all regions, and the last writer wins.
    Leaderless,
    /// Leaderless replication in two rounds (the ABD algorithm), which makes calls linearizable.
    Abd,
}

impl ReplicationModel {
    /// How many nodes a write waits for.
    pub fn quorum(self) -> u8 {
        match self {
            Self::Unshared | Self::MultiLeader => 1,
            Self::Leader | Self::Leaderless | Self::Abd => 2,
        }
    }
}

impl fmt::Display for ReplicationModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unshared => "no regions",
            Self::Leader => "one leader",
            Self::MultiLeader => "multi-leader",
            Self::Leaderless => "leaderless",
            Self::Abd => "leaderless ABD",
        })
    }
}

impl Fault {
    /// The only fault of a replication model: site 1, which has the leader, is cut off for the whole measured time.
    pub const CUT_OFF: Self =
        Self { trigger: Trigger::At(Duration::ZERO), action: Action::Isolate(FaultTarget::Node(1)) };
}

impl Case {
    pub(super) fn check_model(&self, Replication { name, clock_skew }: Replication) -> Result<(), String> {
        let (load, quorum) = (&self.load, name.quorum());
        let fits = (self.replicas, self.quorum, load.clients) == (SITES, quorum, SITES.into())
            && self.leadership == Default::default()
            && (self.faults.is_empty() || self.faults == [Fault::CUT_OFF]);
        match load.arrivals {
            _ if clock_skew > SKEW_MAX => Err("--clock-skew is too long: choose at most 1h".to_owned()),
            Arrivals::Open { per_second, .. } if fits => {
                match per_second * (load.warmup + load.duration).as_secs_f64() > CALLS_MAX {
                    true => {
                        Err(format!("a model can get {CALLS_MAX} calls: choose a lower --rate, or less time"))
                    }
                    false => self.check_faults(),
                }
            }
            _ => Err(format!("this case does not fit {name}: make a new plan with models --dry-run")),
        }
    }
}
