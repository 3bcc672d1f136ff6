//! Says for how long a replica needs no tick.

use super::{Progress, Replica, Role, Time};

impl Replica {
    /// Until when ticks would change nothing, if no other input comes: until the next heartbeat of a leader, or the
    /// election timeout of a follower. `None` if anything is in progress or has failed.
    pub(crate) fn rests_until(&self) -> Option<Time> {
        let is_idle = self.log.applied() == self.log.last()
            && self.log.durable() == self.log.last()
            && self.obstacle.is_none()
            && self.repair_target.is_none()
            && self.receiver.is_idle();
        match &self.role {
            Role::Leader(leader) if leader.confirmations.is_round_wanted => None,
            Role::Leader(leader) if is_idle && self.counts_itself() && !self.is_handing_over() => {
                let next_heartbeat_at = leader.round_began_at? + self.settings.heartbeat;
                // If a follower would time out before then, a tick must notice that in time.
                let stays_reachable = |progress: &Progress| {
                    progress.is_reachable(next_heartbeat_at, self.settings.election_timeout)
                };
                leader.followers.values().all(stays_reachable).then_some(next_heartbeat_at)
            }
            Role::Follower(_) if is_idle && self.leader.is_some() => {
                // The follower of a fixed leader has no timer.
                if self.uses_elections() { self.election_due } else { Some(Time::MAX) }
            }
            _ => None,
        }
    }
}
