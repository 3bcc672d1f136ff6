//! Releases before 0.1.4 report no vitals. Such a node is taken to reach what this one reaches. If that is too
//! little, a leader asks it to count pre-votes, which disturbs no other node.

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{NodeId, NodeSet};

use super::settling_time;
use crate::replica::{Progress, Replica, Time};

#[derive(Clone, Debug, Default)]
pub(super) struct PreVotePoll {
    due: Option<Time>,
    /// The followers that have found enough pre-votes since they were last asked.
    electable_followers: NodeSet,
}

impl Replica {
    pub(super) fn presumed_vitals(&self, now: Time, node: NodeId) -> Vitals {
        let own_vitals = self.own_vitals(now);
        let mut vitals = Vitals::default();
        // A node that has found enough pre-votes has shown that it reaches the replicas that it needs.
        if !self.succession.poll.electable_followers.contains(node) {
            vitals.not_voting = own_vitals.not_voting.without(node.into());
            vitals.not_storing = own_vitals.not_storing.without(node.into());
            vitals.slow = own_vitals.slow.without(node.into());
        }
        if !self.voting.newest.nodes.contains(node) {
            vitals.ceiling = Rank::Unable;
        }
        vitals
    }

    pub(super) fn poll_older_releases(&mut self, now: Time, rank: Rank) {
        if rank > Rank::Unable {
            self.succession.poll = PreVotePoll::default();
            return;
        }
        let timeout = self.settings.election_timeout;
        // A poll ends leases for the term (R22), so a short outage does not begin one.
        if now < *self.succession.poll.due.get_or_insert(now + 2 * timeout) || self.is_handing_over() {
            return;
        }
        self.succession.poll =
            PreVotePoll { due: Some(now + 2 * settling_time(timeout)), ..PreVotePoll::default() };
        // A full replica gives a pre-vote, but takes no entries. So the successor must find one more for each.
        let is_full =
            |progress: &Progress| progress.voting && progress.obstacle.is_some() && progress.may_vote();
        let full_replica_count = self.followers().filter(|(_, progress)| is_full(progress)).count() as u8
            + u8::from(self.counts_itself() && self.obstacle == Some(Obstacle::DiskFull));
        let votes_needed =
            (self.quorums().quorum() + full_replica_count).max(self.quorums().election_quorum());
        // If this leader reaches all voters, no follower can reach more.
        let reaches_all_voters = self.own_vitals(now).not_voting.common(self.voting.newest.nodes).is_empty();
        for (_, node) in self.successors(now) {
            if !reaches_all_voters && !self.succession.survey.reports.contains_key(&node) {
                self.ask_to_campaign(now, node, votes_needed);
            }
        }
    }

    pub(in crate::replica) fn note_electable_follower(&mut self, from: NodeId) {
        // Until the followers have answered, such a pre-vote may be left over from this node's own election.
        if self.follower(from).is_some_and(|progress| progress.heard.is_some()) {
            self.succession.poll.electable_followers.insert(from);
        }
    }
}
