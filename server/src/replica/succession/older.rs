//! Releases before 0.1.4 report no vitals. Such a node is taken to reach what this one reaches. If that is too
//! little, a leader asks it to count pre-votes, which disturbs no other node.

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{NodeId, NodeSet};

use super::settling_time;
use crate::replica::{Progress, Replica, Time};

#[derive(Clone, Debug, Default)]
pub(super) struct Poll {
    due: Option<Time>,
    /// The followers that have found enough pre-votes since they were last asked.
    offers: NodeSet,
}

impl Replica {
    pub(super) fn presumed_vitals(&self, now: Time, node: NodeId) -> Vitals {
        let (own, mut vitals) = (self.own_vitals(now), Vitals::default());
        if !self.succession.poll.offers.contains(node) {
            [vitals.not_voting, vitals.not_storing, vitals.slow] =
                [own.not_voting, own.not_storing, own.slow].map(|nodes| nodes.without(node.into()));
        }
        if !self.voting.newest.nodes.contains(node) {
            vitals.ceiling = Rank::Unable;
        }
        vitals
    }

    pub(super) fn poll_older(&mut self, now: Time, rank: Rank) {
        if rank > Rank::Unable {
            return self.succession.poll = Poll::default();
        }
        let timeout = self.settings.election_timeout;
        if now < *self.succession.poll.due.get_or_insert(now + 2 * timeout) || self.is_handing_over() {
            return;
        }
        self.succession.poll = Poll { due: Some(now + 2 * settling_time(timeout)), ..Poll::default() };
        // A full replica gives a pre-vote, but takes no entries. So the successor must find one more for each.
        let is_full =
            |progress: &Progress| progress.voting && progress.obstacle.is_some() && progress.may_vote();
        let full = self.followers().filter(|(_, progress)| is_full(progress)).count() as u8
            + u8::from(self.counts_itself() && self.obstacle == Some(Obstacle::DiskFull));
        let needs = (self.quorums().quorum() + full).max(self.quorums().election_quorum());
        let hears_all = self.own_vitals(now).not_voting.common(self.voting.newest.nodes).is_empty();
        for (_, node) in self.successors(now) {
            if !hears_all && !self.succession.survey.reports.contains_key(&node) {
                self.ask_to_campaign(now, node, needs);
            }
        }
    }

    pub(in crate::replica) fn note_offer(&mut self, from: NodeId) {
        // Until the followers have answered, such a pre-vote may be left over from this node's own election.
        if self.follower(from).is_some_and(|progress| progress.heard.is_some()) {
            self.succession.poll.offers.insert(from);
        }
    }
}
