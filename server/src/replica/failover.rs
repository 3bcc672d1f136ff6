//! Replaces a leader whose process has ended, without waiting for the election timeout.
//!
//! The caller finds out that the leader is *gone*: its connections have closed, and its address refuses a new
//! one. The follower then no longer keeps its vote for that leader (R9), and asks for pre-votes early.
//! The voting members are staggered in the order of their numbers, so that they do not split the votes.
//!
//! A follower that is the better candidate refuses an early pre-vote, and campaigns early itself. So the best
//! one is not held up by a shorter log, and asks again if it was quicker than its voters.
//!
//! # Invariants
//!
//! - Only the time of an election changes. Nothing but availability depends on the leader really being gone.
//! - A follower votes early only if it has found the leader gone itself.
//! - A lease is waited out (R22).

use quorate_protocol::NodeId;
use quorate_protocol::peer::RequestVote;

use super::{Replica, Time};
use crate::support::mutant::{Mutant, is_on};

/// The number of stagger steps in an election timeout. With the default timeout a step takes 10 ms, which is enough
/// for a round of pre-votes within a region.
const STAGGER_STEPS_PER_TIMEOUT: u32 = 30;

impl Replica {
    /// Notes that the process of this node's leader has ended.
    pub(crate) fn note_leader_gone(&mut self, now: Time) {
        if !self.uses_elections() || self.is_leader() || is_on(Mutant::GoneLeaderAwaited) {
            return;
        }
        let Some(leader) = self.leader.take() else { return };
        self.gone_leader = Some(leader);
        self.note(format!("the leader, node {leader}, is gone: its address refuses connections"));
        self.stagger_pre_vote(now);
    }

    /// Notes that a node answers at its address again. If that is the leader, it may never have been gone.
    pub(super) fn cancel_failover(&mut self, now: Time, node: NodeId) {
        if self.gone_leader == Some(node) && !is_on(Mutant::ReconnectionIgnored) {
            // The stagger may have brought the election forward, and the leader needs time to be heard again.
            if self.is_in_early_failover(now) {
                self.restart_election_timer(now);
            }
            self.gone_leader = None;
        }
    }

    /// Whether the leader has gone so recently that its successor can be expected at any moment.
    pub(crate) fn expects_successor(&self, now: Time) -> bool {
        self.has_lost_leader_within(now, 2 * self.settings.election_timeout)
    }

    /// How long this node votes for no other node after it has heard its leader (R9, R22).
    pub(super) fn vote_refusal_time(&self) -> Time {
        let lease = self.settings.lease.unwrap_or_default();
        let refusal_time = match self.gone_leader {
            // A leader that only seems gone may still serve reads under its lease.
            Some(_) => lease,
            None => lease.max(self.settings.election_timeout),
        };
        if is_on(Mutant::LeaseEndsWithConnections) && self.gone_leader.is_some() {
            return Time::ZERO;
        }
        refusal_time
    }

    /// Whether this node refuses an early pre-vote because it is the better candidate.
    pub(super) fn is_better_candidate(&self, now: Time, candidate: NodeId, request: &RequestVote) -> bool {
        self.goes_before(candidate, request)
            && self.is_early_pre_vote(now, request)
            && self.takes_part_in_stagger(now)
    }

    /// Moves this node's step of the stagger after it has answered a request: it makes way for a candidate that it has
    /// granted an early pre-vote, and asks soon in the place of one that it goes before.
    pub(super) fn reschedule_pre_vote(
        &mut self,
        now: Time,
        candidate: NodeId,
        request: &RequestVote,
        is_granted: bool,
    ) {
        if self.is_better_candidate(now, candidate, request) {
            self.stagger_pre_vote(now);
        } else if is_granted && self.is_early_pre_vote(now, request) {
            self.restart_election_timer(now);
        }
    }

    /// Brings this node's next pre-vote forward to its step of the stagger. Even the first node waits one step, in
    /// which the other followers also notice that the leader is gone.
    fn stagger_pre_vote(&mut self, now: Time) {
        if !self.takes_part_in_stagger(now) {
            return;
        }
        let is_earlier_candidate =
            |node: &NodeId| *node < self.settings.node && Some(*node) != self.gone_leader;
        let steps = 1 + self.voting.newest.nodes.iter().filter(is_earlier_candidate).count() as u32;
        // Voters refuse until the lease has ended, so the steps count from then on (R22).
        let stagger_start =
            self.leader_heard_at.map_or(now, |heard_at| now.max(heard_at + self.vote_refusal_time()));
        let pre_vote_due = stagger_start + self.settings.election_timeout / STAGGER_STEPS_PER_TIMEOUT * steps;
        self.election_due = Some(self.election_due.map_or(pre_vote_due, |due| due.min(pre_vote_due)));
    }

    fn takes_part_in_stagger(&self, now: Time) -> bool {
        self.may_campaign()
            && self.repair_target.is_none()
            && !self.is_leader()
            && !self.defers_to_higher_rank(now)
    }

    fn is_early_pre_vote(&self, now: Time, request: &RequestVote) -> bool {
        request.pre_vote
            && !request.hand_over
            && request.term > self.hard_state.term
            && self.is_in_early_failover(now)
    }

    /// Whether this node would still keep its vote for its leader, if that were not gone. The stagger counts only
    /// during this time, so it never holds up an election that the timeout begins.
    fn is_in_early_failover(&self, now: Time) -> bool {
        self.has_lost_leader_within(now, self.settings.election_timeout)
    }

    fn has_lost_leader_within(&self, now: Time, period: Time) -> bool {
        self.gone_leader.is_some()
            && self.leader_heard_at.is_some_and(|heard_at| now.saturating_sub(heard_at) < period)
    }
}
