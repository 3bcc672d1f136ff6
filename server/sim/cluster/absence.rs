//! Checks that a follower which returns after an absence does not cost a working leader its leadership.

use quorate_protocol::{Leadership, Term};

use super::healing::heal_all;
use super::{Cluster, Machine, cluster};
use crate::sim::world::network::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, now, one_of};
use crate::sim::world::tasks::sleep;

/// Longer than the longest election timeout.
pub(super) const SETTLING: Moment = 700 * MILLISECOND;

/// Pauses one follower of an intact cluster. Afterwards the same leader must lead in the same term.
pub(super) async fn miss_one() {
    // On slow disks, a leader sends no heartbeats while it stores new members, and may lose its leadership for that.
    if cluster(|cluster| {
        cluster.plan.leadership != Leadership::Elected || cluster.plan.disk.hard_state_sync > 0
    }) {
        return;
    }
    let (leader, term) = lasting_leadership().await;
    let Some(missed) = cluster(|cluster| cluster.dispensable_follower(leader)) else { return };
    let length = 200 * MILLISECOND + below(2 * SECOND);
    cluster(|cluster| {
        cluster.machines[missed].paused_until = now() + length;
        cluster.node_note(missed, || "is paused while no other fault is active".to_owned());
    });
    sleep(length).await;
    heal_all().await;
    assert_eq!(
        cluster(|cluster| cluster.leadership()),
        Some((leader, term)),
        "node {} was away for a while, and that cost node {} its leadership",
        missed + 1,
        leader + 1
    );
}

/// Waits until all members follow one leader. Then waits a little longer, because an election may already have begun.
pub(super) async fn lasting_leadership() -> (Host, Term) {
    let until = now() + cluster(|cluster| cluster.liveness_bound());
    loop {
        let before = cluster(|cluster| cluster.leadership());
        sleep(SETTLING).await;
        if let Some(leadership) = before.filter(|before| cluster(|cluster| cluster.lasts(*before))) {
            return leadership;
        }
        assert!(now() < until, "a healed cluster does not keep to one leader");
    }
}

impl Cluster {
    /// None while a node is not admitted or repaired yet, as the leader may then need all others.
    fn dispensable_follower(&self, leader: Host) -> Option<Host> {
        let others: Vec<Host> =
            self.oracle.configurations.newest().hosts().filter(|host| *host != leader).collect();
        let are_intact = others.iter().all(|host| self.machines[*host].model.harm.is_none());
        (are_intact && !others.is_empty()).then(|| one_of(&others))
    }

    fn lasts(&self, (leader, term): (Host, Term)) -> bool {
        let members = self.oracle.configurations.newest();
        let all_follow =
            self.replicas().all(|(host, replica)| !members.has_host(host) || replica.term() == term);
        self.leadership() == Some((leader, term)) && all_follow && self.disks_answer() && self.all_stay()
    }

    /// Whether all disks have answered the requests from the time of the faults.
    fn disks_answer(&self) -> bool {
        let steps = self.machines.iter().filter_map(|member| member.life.as_ref()?.threads.log_step_began);
        steps.into_iter().all(|began| now() - began < 100 * MILLISECOND)
    }

    /// Whether all nodes run, and none was told to stop during the faults.
    fn all_stay(&self) -> bool {
        let lives =
            |member: &Machine| member.life.as_ref().is_some_and(|life| !life.process.node.is_stopping());
        self.machines.iter().all(lives)
    }

    /// The leader and its term.
    fn leadership(&self) -> Option<(Host, Term)> {
        let leader = self.leader()?;
        Some((leader, self.machines[leader].model.term))
    }
}
