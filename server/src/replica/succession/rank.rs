//! How well a node would lead (R44). Each node ranks all others by its own view of the members, so that it compares
//! like with like.

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{Member, NodeId, NodeSet};

use crate::replica::voting::Voting;
use crate::replica::{Replica, Time};
use crate::support::mutant::{Mutant, is_on};

/// The rank of a node with these vitals. A leader needs no votes.
fn rank(node: NodeId, vitals: &Vitals, is_leader: bool, voting: &Voting) -> Rank {
    // Faster followers can make up for a leader's slow disk, unless every commit needs the leader's copy (R13).
    let needs_own_disk = voting.groups_newest_first().any(|voters| voters.need_vote_of(node));
    let measured_rank = if vitals.not_storing.contains(node)
        || !voting.can_commit_without(vitals.not_storing)
        || !is_leader && !voting.can_elect_without(vitals.not_voting)
    {
        Rank::Unable
    } else if !voting.can_commit_without(vitals.not_storing.union(vitals.slow))
        || needs_own_disk && vitals.slow.contains(node)
    {
        Rank::Late
    } else {
        Rank::Fit
    };
    measured_rank.min(vitals.ceiling)
}

impl Replica {
    /// How well a member would lead, as far as this node knows.
    pub(crate) fn rank(&self, now: Time, node: NodeId) -> Rank {
        let is_leader = self.recent_leader() == Some(node);
        let mut vitals = self.vitals_of(now, node);
        // The leader's own report is delayed on the same links, so it may be outdated.
        if is_leader && self.is_congested(node) {
            vitals.ceiling = vitals.ceiling.min(Rank::Late);
        } else if !is_leader
            && let Some(leader) = self.late_leader(now)
            && !is_on(Mutant::IdleLinksTrusted)
        {
            let needs_leader_copy =
                !self.voting.can_commit_without(vitals.not_storing.union(vitals.slow).union(leader.into()));
            // An idle link seems faster than a loaded one, so it counts as slow until it has passed a probe (R44).
            vitals.slow = vitals.slow.union(self.nodes().without(vitals.tested).without(node.into()));
            // Only a change of leader can show what the link to this one carries once it is idle.
            if node == self.settings.node || self.succession.survey.reports.contains_key(&node) {
                vitals.not_voting.remove(leader);
                vitals.not_storing.remove(leader);
                if needs_leader_copy
                    && !self.vitals_of(now, leader).slow.contains(leader)
                    && !self.is_known_to_be_distant(node, leader)
                {
                    vitals.slow.remove(leader);
                    vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
                }
            }
        }
        rank(node, &vitals, is_leader, &self.voting)
    }

    /// Whether the link between two nodes is slow even without a load. Only its ends know that.
    fn is_known_to_be_distant(&self, one: NodeId, other: NodeId) -> bool {
        let is_measured =
            |from, to| from == self.settings.node && self.succession.survey.distant.contains(to);
        (is_measured(one, other) || is_measured(other, one)) && !is_on(Mutant::DistanceTakenForQueue)
    }

    /// The leader, if it is late.
    pub(crate) fn late_leader(&self, now: Time) -> Option<NodeId> {
        self.recent_leader().filter(|leader| self.uses_elections() && self.rank(now, *leader) == Rank::Late)
    }

    /// What a member has reported, and what each node has last said about its own disk and log.
    pub(crate) fn vitals_of(&self, now: Time, node: NodeId) -> Vitals {
        let own_node = self.settings.node;
        let survey = &self.succession.survey;
        let mut vitals = match survey.reports.get(&node) {
            Some(report) => *report,
            None if node == own_node => self.own_vitals(now),
            None => self.presumed_vitals(now, node),
        };
        if survey.wrong_clocks.contains(node) {
            vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
        }
        let mut add_faults = |node: NodeId, [cannot_vote, cannot_store, is_slow]: [bool; 3]| {
            let insert_if = |set: &mut NodeSet, has_fault: bool| _ = has_fault.then(|| set.insert(node));
            insert_if(&mut vitals.not_voting, cannot_vote);
            insert_if(&mut vitals.not_storing, cannot_store);
            insert_if(&mut vitals.slow, is_slow);
        };
        // A leader whose memory is full still takes entries.
        let is_blocked =
            self.obstacle.is_some_and(|obstacle| obstacle != Obstacle::MemoryFull || !self.is_leader());
        let cannot_vote = !self.may_change_hard_state() || self.repair_target.is_some();
        add_faults(own_node, [cannot_vote, is_blocked, survey.own.slow.contains(own_node)]);
        // A node that names itself reports on its own disk or log, which would affect every leader.
        for (node, vitals) in &survey.reports {
            add_faults(
                *node,
                [vitals.not_voting, vitals.not_storing, vitals.slow].map(|set| set.contains(*node)),
            );
        }
        for (node, progress) in self.followers().filter(|(_, progress)| progress.connected) {
            add_faults(node, [!progress.may_vote(), progress.obstacle.is_some(), false]);
        }
        vitals
    }

    /// A node that has not reported yet is taken to reach what this one reaches.
    fn presumed_vitals(&self, now: Time, node: NodeId) -> Vitals {
        let own_vitals = self.own_vitals(now);
        let mut vitals = Vitals::default();
        vitals.not_voting = own_vitals.not_voting.without(node.into());
        vitals.not_storing = own_vitals.not_storing.without(node.into());
        vitals.slow = own_vitals.slow.without(node.into());
        if !self.voting.newest.nodes.contains(node) {
            vitals.ceiling = Rank::Unable;
        }
        vitals
    }

    pub(super) fn own_vitals(&self, now: Time) -> Vitals {
        let survey = &self.succession.survey;
        let hysteresis = self.succession.hysteresis;
        let mut vitals = survey.own;
        vitals.clogged_leader = self.recent_leader().filter(|leader| survey.congested.contains(*leader));
        vitals.excuse = hysteresis.map(|hysteresis| (hysteresis.rank, hysteresis.load));
        // A removed leader goes on until its removal has settled (R27).
        let may_lead = match self.is_leader() {
            true => !(self.is_removed_leader() && self.members.is_settled(self.log.commit())),
            false => self.may_campaign() && self.repair_target.is_none() && self.standing().counts(),
        };
        if !may_lead {
            vitals.ceiling = Rank::Unable;
        } else if !self.is_leader() && now < self.succession.handicapped_until {
            vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
        }
        // A node counts only if it answers, and with the member's data directory (R26).
        let peers = self.nodes().without(self.settings.node.into());
        vitals.not_voting = peers;
        vitals.not_storing = peers;
        for member in self.responsive_members(now) {
            if self.members.standing(self.log.commit(), member).confirms() {
                vitals.not_voting.remove(member.node);
            }
            if self.members.incarnation(member.node).is_none_or(|newest| newest == member.incarnation) {
                vitals.not_storing.remove(member.node);
            }
        }
        vitals
    }

    /// The replicas that answer this node.
    pub(super) fn responsive_members(&self, now: Time) -> impl Iterator<Item = Member> {
        let connected_peers =
            self.connected_peers.iter().map(|(&node, &incarnation)| Member { node, incarnation });
        connected_peers.filter(move |member| match self.follower(member.node) {
            Some(progress) => progress.is_heard(now, self.silence_timeout()),
            None => !self.succession.survey.silent.contains(member.node),
        })
    }
}
