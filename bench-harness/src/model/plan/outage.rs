//! Outages: the failures with which `quorums` measures what each quorum buys.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check::IN_FLIGHT_MAX;
use super::scenario::{CUT_BEFORE_DISK_LOSS, leader_disk_loss};
use super::{Action, Arrivals, Case, Fault, FaultTarget, Load};
use crate::model::distances::{HOME, link_between};

/// When the leader fails.
const FAILURE_AT: Duration = Duration::from_millis(100);

/// How long a follower is down, beside two round trips. Writes count as stopped after a second.
const FOLLOWER_DOWN_TIME: Duration = Duration::from_millis(1_100);

/// Lost writes are counted after the load, so the load need not outlast the disks for long.
const LOAD_AFTER_DISK_LOSS: Duration = Duration::from_millis(200);

/// The time that an election gets, beside its messages. It is more than the longest election timeout.
const ELECTION_TIME: Duration = Duration::from_millis(700);

/// The number of messages in a row that an election and the first write after it may need.
const ELECTION_MESSAGES: u32 = 8;

/// How many elections a failover may take. Between distant nodes, the votes are often split once or twice.
pub(crate) const ELECTIONS_MAX: u32 = 5;

/// A failure that lasts until the end of its run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outage {
    /// The follower that is nearest to the leader is killed.
    FollowerDown,
    /// The leader is killed.
    LeaderDown,
    /// The leader is cut off, and then loses its disk: alone, or together with its nearest follower.
    LeaderDiskLost,
}

impl Outage {
    /// All outages, in the order of their columns.
    pub const ALL: [Self; 3] = [Self::FollowerDown, Self::LeaderDown, Self::LeaderDiskLost];

    /// The case that measures this outage with the cluster and the rate of `usual`.
    pub fn case(self, usual: &Case) -> Case {
        let (faults, duration) = match self {
            Self::FollowerDown => {
                let target = nearest_follower(usual).map_or(FaultTarget::Follower, FaultTarget::Node);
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
                    FAILURE_AT + elections * election_time(usual),
                )
            }
            Self::LeaderDiskLost => {
                (leader_disk_loss(FAILURE_AT), FAILURE_AT + CUT_BEFORE_DISK_LOSS + LOAD_AFTER_DISK_LOSS)
            }
        };
        self.with_faults(usual, faults, duration)
    }

    /// The case in which the leader and its nearest follower lose their disks. None if no disk would be left.
    ///
    /// This is the worst pair, as it has the first two copies of each write. Until the loss, the two reach each other
    /// and no other node. So a quorum that they can fill loses the writes of that time, and not only those few that
    /// happen to be under way.
    pub(crate) fn two_disks_case(usual: &Case) -> Option<Case> {
        if usual.replicas <= 2 {
            return None;
        }
        let pair = [HOME, nearest_follower(usual)?];
        // A quorum that waits for the farthest node must have acknowledged writes, too, or it has none to lose.
        let cut_at = FAILURE_AT + 4 * usual.link_delay_max();
        let lost_at = cut_at + CUT_BEFORE_DISK_LOSS;
        let others = (1..=usual.replicas).filter(|node| !pair.contains(node));
        let cuts = others.map(|node| Fault::at(cut_at, Action::Isolate(FaultTarget::Node(node))));
        let losses = pair.map(|node| Fault::at(lost_at, Action::DestroyDisk(FaultTarget::Node(node))));
        let faults = cuts.chain(losses).collect();
        Some(Self::LeaderDiskLost.with_faults(usual, faults, lost_at + LOAD_AFTER_DISK_LOSS))
    }

    fn with_faults(self, usual: &Case, faults: Vec<Fault>, duration: Duration) -> Case {
        // Where writes stop, the run ends only when its last call has timed out.
        let deadline = election_time(usual);
        let in_flight = usual.load.in_flight.max(in_flight_after_failover(usual));
        // The delays begin with the load. A failure before the first answers would meet links that seem to have stalled.
        let warmup = 4 * usual.link_delay_max();
        let load = Load { duration, warmup, deadline, in_flight, ..usual.load.clone() };
        Case { outage: Some(self), faults, load, ..usual.clone() }
    }
}

impl Case {
    /// How much longer an election may take for the emulated delays.
    pub(crate) fn election_delay(&self) -> Duration {
        ELECTION_MESSAGES * self.link_delay_max()
    }
}

fn election_time(case: &Case) -> Duration {
    ELECTION_TIME + case.election_delay()
}

/// Twice the calls that each client has under way below the farthest leader. With fewer, the backlog of the failover
/// would stay, and the latency would be that of a queue in the harness.
fn in_flight_after_failover(case: &Case) -> u32 {
    let Arrivals::Open { per_second, .. } = case.load.arrivals else { return 0 };
    let under_way = per_second * case.longest_way_after_failover().unwrap_or_default().as_secs_f64();
    (2.0 * under_way / f64::from(case.load.clients)).ceil().min(IN_FLIGHT_MAX as f64) as u32
}

fn nearest_follower(case: &Case) -> Option<u8> {
    let followers = (1..=case.replicas).filter(|node| *node != HOME);
    followers.min_by_key(|node| link_between(&case.links, HOME, *node).delay)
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
