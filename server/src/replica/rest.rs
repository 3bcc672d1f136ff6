//! Says for how long a replica needs no tick.

use super::{Progress, Replica, Role, Time};

impl Replica {
    /// Until when ticks would change nothing, if no other input comes: until the next heartbeat of a leader, or the
    /// election timeout of a follower. `None` if anything is under way or amiss.
    pub(crate) fn rests_until(&self) -> Option<Time> {
        let is_settled = self.log.applied() == self.log.last()
            && self.log.durable() == self.log.last()
            && self.obstacle.is_none()
            && self.held.is_none()
            && self.receiver.is_idle();
        match &self.role {
            Role::Leader(leader) if is_settled && self.counts_itself() && !self.is_handing_over() => {
                let until = leader.round_began? + self.settings.heartbeat;
                let stays_reachable =
                    |progress: &Progress| progress.is_reachable(until, self.settings.election_timeout);
                leader.followers.values().all(stays_reachable).then_some(until)
            }
            Role::Follower(_) if is_settled && self.leader.is_some() => {
                if self.is_elected() {
                    self.election_due
                } else {
                    Some(Time::MAX)
                }
            }
            _ => None,
        }
    }
}
