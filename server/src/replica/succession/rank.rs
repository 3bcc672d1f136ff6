//! How well a node would lead (R44). Each node ranks all others by its own view of the members, so that it compares
//! like with like.

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{Member, NodeId, NodeSet};

use crate::mutant::{Mutant, is_on};
use crate::replica::voting::Voting;
use crate::replica::{Replica, Time};

/// The rank of a node with these vitals. One that `leads` needs no votes.
fn rank(node: NodeId, vitals: &Vitals, leads: bool, voting: &Voting) -> Rank {
    let needs_own_disk = voting.all().any(|voters| voters.need_vote_of(node));
    let measured = if vitals.not_storing.contains(node)
        || !voting.commits_without(vitals.not_storing)
        || !leads && voting.lack_of_votes(vitals.not_voting).is_some()
    {
        Rank::Unable
    } else if !voting.commits_without(vitals.not_storing.union(vitals.slow))
        || needs_own_disk && vitals.slow.contains(node)
    {
        Rank::Late
    } else {
        Rank::Fit
    };
    measured.min(vitals.ceiling)
}

impl Replica {
    /// How well a member would lead, as far as this node knows.
    pub(crate) fn rank(&self, now: Time, node: NodeId) -> Rank {
        let leads = self.recent_leader() == Some(node);
        let mut vitals = self.vitals_of(now, node);
        if leads && self.is_congested(node) {
            vitals.ceiling = vitals.ceiling.min(Rank::Late);
        } else if !leads
            && let Some(leader) = self.late_leader(now)
            && !is_on(Mutant::IdleLinksTrusted)
        {
            let is_needed =
                !self.voting.commits_without(vitals.not_storing.union(vitals.slow).union(leader.into()));
            vitals.slow = vitals.slow.union(self.nodes().without(vitals.tested).without(node.into()));
            // Only a change of leader can show what the link to this one carries once it is idle.
            if node == self.settings.node || self.succession.survey.reports.contains_key(&node) {
                vitals.not_voting.remove(leader);
                vitals.not_storing.remove(leader);
                if is_needed && !self.vitals_of(now, leader).slow.contains(leader) {
                    vitals.slow.remove(leader);
                    vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
                }
            }
        }
        rank(node, &vitals, leads, &self.voting)
    }

    /// The leader, if it is late.
    pub(crate) fn late_leader(&self, now: Time) -> Option<NodeId> {
        self.recent_leader().filter(|leader| self.is_elected() && self.rank(now, *leader) == Rank::Late)
    }

    /// What a member has reported, and what each node has last said about its own disk and log.
    pub(crate) fn vitals_of(&self, now: Time, node: NodeId) -> Vitals {
        let (own, survey) = (self.settings.node, &self.succession.survey);
        let mut vitals = match survey.reports.get(&node) {
            Some(reported) => *reported,
            None if node == own => self.own_vitals(now),
            None => self.presumed_vitals(now, node),
        };
        if survey.wrong_clocks.contains(node) {
            vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
        }
        let mut note = |node: NodeId, [lacks_vote, lacks_room, is_slow]: [bool; 3]| {
            let add = |set: &mut NodeSet, holds: bool| _ = holds.then(|| set.insert(node));
            add(&mut vitals.not_voting, lacks_vote);
            add(&mut vitals.not_storing, lacks_room);
            add(&mut vitals.slow, is_slow);
        };
        // A leader whose memory is full still takes entries.
        let is_blocked =
            self.obstacle.is_some_and(|obstacle| obstacle != Obstacle::MemoryFull || !self.is_leader());
        note(
            own,
            [!self.may_change_hard_state() || self.held.is_some(), is_blocked, survey.own.slow.contains(own)],
        );
        for (node, vitals) in &survey.reports {
            note(*node, [vitals.not_voting, vitals.not_storing, vitals.slow].map(|set| set.contains(*node)));
        }
        for (node, progress) in self.followers().filter(|(_, progress)| progress.connected) {
            note(node, [!progress.may_vote(), progress.obstacle.is_some(), false]);
        }
        vitals
    }

    pub(super) fn own_vitals(&self, now: Time) -> Vitals {
        let (survey, hysteresis) = (&self.succession.survey, self.succession.hysteresis);
        let mut vitals = survey.own;
        vitals.clogged_leader = self.recent_leader().filter(|leader| survey.congested.contains(*leader));
        vitals.excuse = hysteresis.map(|hysteresis| (hysteresis.rank, hysteresis.load));
        let may_lead = match self.is_leader() {
            true => !(self.is_removed_leader() && self.members.is_settled(self.log.commit())),
            false => self.may_campaign() && self.held.is_none() && self.standing().counts(),
        };
        if !may_lead {
            vitals.ceiling = Rank::Unable;
        } else if !self.is_leader() && now < self.succession.suspect_until {
            vitals.ceiling = vitals.ceiling.min(Rank::Handicapped);
        }
        let others = self.nodes().without(self.settings.node.into());
        (vitals.not_voting, vitals.not_storing) = (others, others);
        for member in self.heard(now) {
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
    pub(super) fn heard(&self, now: Time) -> impl Iterator<Item = Member> {
        let connected = self.connected.iter().map(|(&node, &incarnation)| Member { node, incarnation });
        connected.filter(move |member| match self.follower(member.node) {
            Some(progress) => progress.is_heard(now, self.silence_max()),
            None => !self.succession.survey.silent.contains(member.node),
        })
    }
}
