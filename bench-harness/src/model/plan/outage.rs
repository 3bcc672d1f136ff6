//! Outages: the three failures with which `quorums` measures what each quorum buys.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::scenario::{CUT_BEFORE_DISK_LOSS, leader_disk_loss};
use super::{Action, Case, Fault, FaultTarget, Load};
use crate::model::floor::link_between;

/// When the leader fails.
const FAILURE_AT: Duration = Duration::from_millis(100);

/// How long a follower is down, beside two round trips. Writes count as stopped after a second.
const FOLLOWER_DOWN_TIME: Duration = Duration::from_millis(1_100);

/// The time that an election gets, beside its messages. It is more than the longest election timeout.
const ELECTION_TIME: Duration = Duration::from_millis(700);

/// The number of messages in a row that an election and the first write after it may need.
const ELECTION_MESSAGES: u32 = 8;

/// How many elections a failover may take. Between distant nodes, the votes are often split once or twice.
const ELECTIONS_MAX: u32 = 5;

/// A failure that lasts until the end of its run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outage {
    /// The follower that is nearest to the leader is killed.
    FollowerDown,
    /// The leader is killed.
    LeaderDown,
    /// The leader is cut off, and then loses its disk.
    LeaderDiskLost,
}

impl Outage {
    /// All outages, in the order of their columns.
    pub const ALL: [Self; 3] = [Self::FollowerDown, Self::LeaderDown, Self::LeaderDiskLost];

    /// The case that measures this outage with the cluster and the rate of `usual`.
    pub fn case(self, usual: &Case) -> Case {
        let election = ELECTION_TIME + ELECTION_MESSAGES * usual.link_delay_max();
        let (faults, duration) = match self {
            Self::FollowerDown => {
                let nearest =
                    (2..=usual.replicas).min_by_key(|node| link_between(&usual.links, 1, *node).delay);
                let target = nearest.map_or(FaultTarget::Follower, FaultTarget::Node);
                (
                    vec![Fault::at(Duration::ZERO, Action::Kill(target))],
                    FOLLOWER_DOWN_TIME + 4 * usual.link_delay_max(),
                )
            }
            Self::LeaderDown => {
                // Without a failover, the run only has to show that writes stop.
                let elections = if usual.node_losses(usual.quorum) > 0 { ELECTIONS_MAX } else { 2 };
                (
                    vec![Fault::at(FAILURE_AT, Action::Kill(FaultTarget::Leader))],
                    FAILURE_AT + elections * election,
                )
            }
            // The loss is counted after the load, so the load need not outlast the disk for long.
            Self::LeaderDiskLost => (leader_disk_loss(FAILURE_AT), CUT_BEFORE_DISK_LOSS + 3 * FAILURE_AT),
        };
        // Where writes stop, the run ends only when its last call has timed out.
        let load = Load { duration, warmup: Duration::ZERO, deadline: election, ..usual.load.clone() };
        Case { outage: Some(self), faults, load, ..usual.clone() }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FollowerDown => "nearest follower down",
            Self::LeaderDown => "leader down",
            Self::LeaderDiskLost => "leader's disk lost",
        })
    }
}
