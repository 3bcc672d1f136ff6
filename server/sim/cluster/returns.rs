//! A leader that loses its leadership and gets it back. Only then does it receive the messages that a
//! follower sent in its earlier term (R12).
//!
//! Random faults hardly ever cause this. The follower must acknowledge entries that are truncated later, and
//! the leader must write the same number of entries again before it really reaches that follower.

use std::rc::Rc;

use quorate_protocol::{Leadership, Member};

use super::Cluster;
use super::counts::Happened;
use crate::sim::node::node_id;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, now};

/// About this many of the follower's messages are delivered again, each twice.
const HEARD_MAX: usize = 16;

/// The progress of the fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The old leader reaches one follower, and the others are about to elect another leader.
    Deposed,
    /// The new leader was asked to transfer its leadership back.
    Succeeded,
}

/// A leader that loses its leadership and gets it back.
pub(super) struct Return {
    leader: Host,
    follower: Host,
    stage: Stage,
    /// The links that are cut.
    cut: Vec<(Host, Host)>,
    /// The follower's messages to the old leader since the two were isolated.
    heard: Vec<(Member, Rc<[u8]>)>,
    /// The time at which the attempt is given up.
    until: Moment,
}

impl Cluster {
    /// Isolates a leader with one follower, if the others can elect another leader.
    pub(super) fn lose_leadership(&mut self) {
        let members = self.oracle.configurations.newest();
        let (quorums, voters) = (members.quorums(), members.hosts().collect::<Vec<_>>());
        let is_possible = self.plan.leadership == Leadership::Elected
            && usize::from(quorums.election_quorum()) + 2 <= voters.len()
            && quorums.quorum() > 2;
        let Some(leader) = self.leader().filter(|_| is_possible && self.returning.is_none()) else { return };
        let Some(at) = voters.iter().position(|host| *host == leader) else { return };
        let next = at + 1 + below(voters.len() as u64 - 1) as usize;
        let follower = voters[next % voters.len()];
        let cut = self.links_across(&[leader, follower]);
        network(|network| network.cut(&cut));
        self.node_note(leader, || format!("reaches only node {}", follower + 1));
        let until = now() + 3 * SECOND;
        self.returning =
            Some(Return { leader, follower, stage: Stage::Deposed, cut, heard: Vec::new(), until });
        self.during_faults(10 * MILLISECOND, Self::return_leadership);
    }

    /// Records a message from the follower to the old leader.
    pub(super) fn hears(&mut self, from: Member, to: Host, message: &Rc<[u8]>) {
        if let Some(returning) = &mut self.returning
            && (returning.leader, returning.stage) == (to, Stage::Deposed)
            && from.node == node_id(returning.follower as u8 + 1)
        {
            returning.heard.push((from, message.clone()));
        }
    }

    /// Checks the progress, and does the next step.
    fn return_leadership(&mut self) {
        let Some(mut returning) = self.returning.take() else { return };
        let now = now();
        let leader = self.leader();
        let is_back = returning.stage == Stage::Succeeded && leader == Some(returning.leader);
        if now >= returning.until || is_back {
            network(|network| network.mend(&std::mem::take(&mut returning.cut)));
            if is_back {
                self.hears_again(returning);
            }
            return;
        }
        if let Some(other) = leader.filter(|other| *other != returning.leader) {
            network(|network| network.mend(&std::mem::take(&mut returning.cut)));
            returning.stage = Stage::Succeeded;
            self.transfer_leadership(other, Some(node_id(returning.leader as u8 + 1)));
        }
        self.returning = Some(returning);
        self.during_faults(10 * MILLISECOND, Self::return_leadership);
    }

    /// Delivers the follower's messages from the earlier term to the leader. Also cuts links, so that the
    /// leader lacks one replica for each write. If the leader counted these messages, it would commit writes
    /// that too few replicas hold.
    fn hears_again(&mut self, returning: Return) {
        let Return { leader, follower, heard, .. } = returning;
        count(Happened::Returns);
        self.node_note(leader, || format!("leads again, and hears what node {} said before", follower + 1));
        for (from, message) in heard.iter().chain(heard.iter().rev()).step_by(heard.len() / HEARD_MAX + 1) {
            let after = below(200 * MILLISECOND);
            let (from, message) = (*from, message.clone());
            self.during_faults(after, move |cluster| cluster.deliver(from, leader, message));
        }
        let members = self.oracle.configurations.newest();
        let others = members.hosts().filter(|host| ![leader, follower].contains(host));
        let reached = usize::from(members.quorums().quorum()).saturating_sub(2);
        let cut: Vec<_> = others.skip(reached).chain([follower]).map(|other| (leader, other)).collect();
        self.cut_for(cut, 300 * MILLISECOND);
    }
}
