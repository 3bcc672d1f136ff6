//! Tests a leader that works with n nodes although an election needs more. A short disturbance must not cost
//! the cluster its leader.
//!
//! No other node can take over. If the leader steps down, or transfers its leadership to a node that cannot
//! get e votes, the cluster stays without a leader although it could still write.

use std::ops::Range;

use quorate_protocol::Leadership;

use super::Cluster;
use super::absence::SETTLING;
use super::schedule::{Host, MILLISECOND, Moment};

/// Length of the disturbance, which is close to the time of an election.
const LENGTH: Range<Moment> = 250 * MILLISECOND..900 * MILLISECOND;

/// A disturbance.
#[derive(Clone, Copy, Debug)]
enum Blip {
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

impl Cluster {
    /// Leaves a leader with too few other nodes for an election, and disturbs the leader.
    pub(super) fn leave_few(&mut self) {
        let quorums = self.oracle.configurations.newest().quorums();
        let (n, e) = (quorums.quorum(), quorums.election_quorum());
        if n >= e || self.plan.leadership != Leadership::Elected {
            return;
        }
        let (leader, _) = self.lasting_leadership();
        let count = n + self.random.below(u64::from(e - n)) as u8;
        let is_intact = |host: &Host| *host != leader && self.members[*host].harm.is_none();
        let others = self.oracle.configurations.newest().hosts().filter(is_intact);
        let mut few: Vec<Host> = others.take(usize::from(count) - 1).chain([leader]).collect();
        if few.len() < usize::from(count) {
            return; // Some nodes are not admitted yet.
        }
        if self.members[leader].may_die {
            return; // A fault still waits for its disk, and these nodes could elect no other leader.
        }
        few.sort_unstable();
        self.heal_these(few.clone());
        // After this time, the leader has noticed that the other nodes are gone.
        self.run_until(self.schedule.now + SETTLING);
        let blip =
            self.random.of(&[Blip::Silence, Blip::Pause, Blip::HandOver, Blip::FullDisk, Blip::StalledDisk]);
        let length = LENGTH.start + self.random.below(LENGTH.end - LENGTH.start);
        let length = match blip {
            // A longer stall stops the node, as it should.
            Blip::StalledDisk => length.min(self.plan.settings.disk_timeout.as_nanos() as Moment / 3 * 2),
            _ => length,
        };
        self.node_note(leader, || format!("leads {} nodes, and then: {blip:?}", few.len()));
        self.pass(blip, leader, length);
        self.run_until(self.schedule.now + length);
        self.heal_these(few);
    }

    fn pass(&mut self, blip: Blip, leader: Host, length: Moment) {
        let until = self.schedule.now + length;
        match blip {
            Blip::Silence => {
                for other in (0..self.plan.members()).filter(|other| *other != leader) {
                    self.network.cut(leader, other);
                    self.network.cut(other, leader);
                }
            }
            Blip::Pause => self.members[leader].paused_until = until,
            Blip::FullDisk => self.members[leader].full_until = until,
            Blip::StalledDisk => self.members[leader].stalled_until = until,
            Blip::HandOver => self.transfer_leadership(leader, None),
        }
    }
}
