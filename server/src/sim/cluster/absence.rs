//! Checks that a follower which returns after an absence does not cost a working leader its leadership.

use quorate_protocol::{Leadership, Term};

use super::Cluster;
use super::machine::Machine;
use super::schedule::{Host, MILLISECOND, Moment, SECOND};

/// Longer than the longest election timeout.
pub(super) const SETTLING: Moment = 700 * MILLISECOND;

impl Cluster {
    /// Pauses one follower of an intact cluster. Afterwards the same leader must lead in the same term.
    pub(super) fn miss_one(&mut self) {
        // On slow disks, a leader sends no heartbeats while it stores new members, and may lose its
        // leadership for this reason.
        let is_silent_at_times = self.plan.disk.hard_state_sync > 0;
        let m = self.oracle.configurations.newest().quorums().replicas();
        if m == 1 || self.plan.leadership != Leadership::Elected || is_silent_at_times {
            return;
        }
        let (leader, term) = self.lasting_leadership();
        let members = self.oracle.configurations.newest();
        let others: Vec<Host> = members.hosts().filter(|host| *host != leader).collect();
        if others.iter().any(|host| self.members[*host].harm.is_some()) {
            return; // A node is not admitted or repaired yet, so the leader may need all others.
        }
        let missed = self.random.of(&others);
        let length = 200 * MILLISECOND + self.random.below(2 * SECOND);
        self.members[missed].paused_until = self.schedule.now + length;
        self.node_note(missed, || "is paused while no other fault is active".to_owned());
        self.run_until(self.schedule.now + length);
        self.heal_these((0..self.plan.members()).collect());
        let leadership = self.leadership();
        assert_eq!(
            leadership,
            Some((leader, term)),
            "node {} was away for a while, and that cost node {} its leadership",
            missed + 1,
            leader + 1
        );
    }

    /// Waits until all members follow one leader. Then waits a little longer, because an election may already
    /// have begun.
    pub(super) fn lasting_leadership(&mut self) -> (Host, Term) {
        let until = self.schedule.now + self.liveness_bound();
        loop {
            let before = self.leadership();
            self.run_until(self.schedule.now + SETTLING);
            let members = self.oracle.configurations.newest();
            let follow = |(_, term)| {
                let mut replicas = self.replicas().filter(|(host, _)| members.has_host(*host));
                replicas.all(|(_, replica)| replica.term() == term)
            };
            let lasts =
                |leadership: &(Host, Term)| self.leadership() == Some(*leadership) && follow(*leadership);
            if let Some(leadership) = before.filter(lasts).filter(|_| self.disks_answer() && self.all_stay())
            {
                return leadership;
            }
            assert!(self.schedule.now < until, "a healed cluster does not keep to one leader");
        }
    }

    /// Whether all disks have answered the requests from the time of the faults.
    fn disks_answer(&self) -> bool {
        let steps = self.members.iter().filter_map(|member| member.life.as_ref()?.step_began);
        steps.into_iter().all(|began| self.schedule.now - began < 100 * MILLISECOND)
    }

    /// Whether all nodes run, and none was told to stop during the faults.
    fn all_stay(&self) -> bool {
        let lives =
            |member: &Machine| member.life.as_ref().is_some_and(|life| !life.process.node.is_stopping());
        self.members.iter().all(lives)
    }

    /// The leader and its term.
    fn leadership(&self) -> Option<(Host, Term)> {
        let leader = self.leader()?;
        Some((leader, self.members[leader].life.as_ref()?.term))
    }
}
