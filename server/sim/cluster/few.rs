//! Tests a leader that works with n nodes although an election needs more. A short disturbance must not cost
//! the cluster its leader.
//!
//! No other node can take over. If the leader steps down, or transfers its leadership to a node that cannot
//! get e votes, the cluster stays without a leader although it could still write.

use std::ops::Range;

use quorate_protocol::Leadership;

use super::absence::{SETTLING, lasting_leadership};
use super::healing::heal_these;
use super::{Cluster, cluster};
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, among, below, micros, now, one_of};
use crate::sim::world::tasks::sleep;

/// Length of the disturbance, which is close to the time of an election.
const LENGTH: Range<Moment> = 250 * MILLISECOND..900 * MILLISECOND;

/// A disturbance.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    /// The leader reaches no other node.
    Silence,
    /// The leader's process is paused.
    Pause,
    /// The leader is asked to transfer its leadership.
    HandOver,
    /// The leader's disk is full.
    FullDisk,
    /// The leader's disk does not answer.
    StalledDisk,
}

/// Leaves a leader with too few other nodes for an election, and disturbs the leader.
pub(super) async fn leave_few() {
    let quorums = cluster(|cluster| cluster.oracle.configurations.newest().quorums());
    let (n, e) = (quorums.quorum(), quorums.election_quorum());
    if n >= e || cluster(|cluster| cluster.plan.leadership) != Leadership::Elected {
        return;
    }
    let (leader, _) = lasting_leadership().await;
    let size = usize::from(n) + among(usize::from(e - n));
    let Some(few) = cluster(|cluster| cluster.group_around(leader, size)) else { return };
    heal_these(&few).await;
    // After this time, the leader has noticed that the other nodes are gone.
    sleep(SETTLING).await;
    sleep(cluster(|cluster| cluster.disturb(leader))).await;
    heal_these(&few).await;
}

impl Cluster {
    /// None if too few nodes are admitted yet, or if a fault still waits for the leader's disk.
    fn group_around(&mut self, leader: Host, size: usize) -> Option<Vec<Host>> {
        let is_intact = |host: &Host| *host != leader && self.machines[*host].model.harm.is_none();
        let others = self.oracle.configurations.newest().hosts().filter(is_intact);
        let few: Vec<Host> = others.take(size - 1).chain([leader]).collect();
        (few.len() == size && !self.life(leader).may_die).then_some(few)
    }

    /// Returns the length of the disturbance, which lasts until the next healing.
    fn disturb(&mut self, leader: Host) -> Moment {
        let disturbance = one_of(&[
            Disturbance::Silence,
            Disturbance::Pause,
            Disturbance::HandOver,
            Disturbance::FullDisk,
            Disturbance::StalledDisk,
        ]);
        let length = LENGTH.start + below(LENGTH.end - LENGTH.start);
        self.node_note(leader, || format!("leads few nodes, and then: {disturbance:?}"));
        match disturbance {
            Disturbance::Silence => network(|network| network.cut(&self.links_across(&[leader]))),
            Disturbance::Pause => self.machines[leader].paused_until = now() + length,
            Disturbance::FullDisk => self.machines[leader].drive.full_until = now() + length,
            Disturbance::HandOver => self.transfer_leadership(leader, None),
            Disturbance::StalledDisk => {
                self.machines[leader].drive.stalled_until = now() + length;
                // A longer stall stops the node, as it should.
                return length.min(micros(self.plan.settings.disk_timeout) / 3 * 2);
            }
        }
        length
    }
}
