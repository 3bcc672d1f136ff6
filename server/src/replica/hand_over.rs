//! Leadership transfer: the leader makes another replica the leader (Ongaro's thesis, §3.10).
//!
//! The leader stops accepting writes, waits until one follower holds its whole log, and asks that follower to
//! campaign at once. If no other node takes over before the deadline, the leader continues. The leader starts
//! no transfer if the reachable replicas are too few to elect another leader. The cluster would then have no
//! leader until more replicas return.
//! [`succession`](super::succession) decides when a leader begins a transfer by itself.

use quorate_protocol::NodeId;
use quorate_protocol::peer::{PeerMessage, TimeoutNow};
use thiserror::Error;

use super::{Replica, Role, Time};

/// A leadership transfer has failed this number of election timeouts after the leader's log was committed. Before
/// that, new writes would wait anyway.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 3;

/// No transfer takes more election timeouts than this, unless the leader has begun it for being late.
pub(crate) const TRANSFER_TIMEOUTS_MAX: u32 = 10;

/// The same for a late leader. If it gave up sooner, new writes would refill its queue before each attempt.
const LATE_TRANSFER_TIMEOUTS_MAX: u32 = 100;

/// The reason why leadership is not transferred.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum HandOverError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// The settings name a fixed leader.
    #[error("the leader is fixed by --leader, so leadership cannot be transferred")]
    Configured,
    /// This cluster has no such node.
    #[error("there is no node {0} in this cluster: name another node, or let the leader choose")]
    Unknown(NodeId),
    /// The requested node is this node, which leads already.
    #[error("node {0} leads already")]
    LeadsAlready(NodeId),
    /// Too few replicas could vote for another leader.
    #[error("{have} of the {need} nodes needed to elect a leader are reachable: start more of them first")]
    TooFewVoters {
        /// How many replicas could vote now. This node counts if its disk can store a vote.
        have: u8,
        /// The election quorum (e).
        need: u8,
    },
    /// No follower is reachable, or the requested one is not.
    #[error("no other node that could lead is reachable: start one first")]
    Unreachable,
}

/// A leadership transfer that is under way.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    pub(super) to: Option<NodeId>,
    began_at: Time,
    deadline: Time,
    /// The second deadline of a leader that steps down for being late. It holds while the successor answers, and
    /// neither node has an obstacle.
    late_deadline: Option<Time>,
    /// The time at which the leader last asked a follower to campaign.
    asked_at: Option<Time>,
}

impl LeadershipTransfer {
    /// Notes that a follower is asked to campaign.
    fn note_request(&mut self, now: Time, election_timeout: Time) {
        // The election's messages wait behind the heartbeats that have queued while the log drained. So they get as
        // much time again.
        if self.asked_at.replace(now).is_none() {
            let drain_time = now.saturating_sub(self.began_at);
            self.prolong_if_late(
                now + TRANSFER_ELECTION_TIMEOUTS * election_timeout + drain_time,
                election_timeout,
            );
        }
    }

    fn prolong_if_late(&mut self, until: Time, election_timeout: Time) {
        if let Some(deadline) = &mut self.late_deadline {
            *deadline = until.min(self.began_at + LATE_TRANSFER_TIMEOUTS_MAX * election_timeout);
        }
    }
}

impl Replica {
    /// Begins a leadership transfer to the node `to`. If `to` is `None`, a follower of the highest
    /// rank becomes the leader. Writes are refused until this node no longer leads or the transfer fails;
    /// see `is_handing_over`. A repeated request does not prolong the transfer.
    pub fn hand_over(&mut self, now: Time, to: Option<NodeId>) -> Result<(), HandOverError> {
        if !self.uses_elections() {
            return Err(HandOverError::Configured);
        }
        if !self.is_leader() {
            return Err(HandOverError::NotLeader);
        }
        match to {
            Some(node) if node == self.settings.node => return Err(HandOverError::LeadsAlready(node)),
            Some(node) if !self.nodes().contains(node) => return Err(HandOverError::Unknown(node)),
            _ => {}
        }
        let target = self.successor(now, to).ok_or(HandOverError::Unreachable)?;
        self.check_electable(now, target)?;
        // If each repeated request began the transfer again, writes could be refused for ever.
        if let Role::Leader(leader) = &self.role
            && leader.leadership_transfer.as_ref().is_some_and(|transfer| transfer.to == to)
        {
            return Ok(());
        }
        self.begin_leadership_transfer(now, to, false);
        self.note(match to {
            Some(node) => format!("transferring leadership to node {node}, as requested"),
            None => format!("transferring leadership to node {target}, or to another one if that fails"),
        });
        Ok(())
    }

    pub(super) fn begin_leadership_transfer(&mut self, now: Time, to: Option<NodeId>, is_late: bool) {
        let timeout = self.settings.election_timeout + self.allowance_with(to);
        let deadline = now + TRANSFER_ELECTION_TIMEOUTS * timeout;
        let late_deadline = is_late.then_some(deadline);
        if let Role::Leader(leader) = &mut self.role {
            leader.leadership_transfer =
                Some(LeadershipTransfer { to, began_at: now, deadline, late_deadline, asked_at: None });
        }
    }

    /// Checks that this node or its successor reaches enough replicas that could vote. The successor's report may
    /// lack one that has just returned.
    fn check_electable(&self, now: Time, successor: NodeId) -> Result<(), HandOverError> {
        let vote_shortfall_of =
            |node| self.voting.vote_shortfall_without(self.vitals_of(now, node).not_voting);
        match vote_shortfall_of(successor).and(vote_shortfall_of(self.settings.node)) {
            Some((have, need)) => Err(HandOverError::TooFewVoters { have, need }),
            None => Ok(()),
        }
    }

    /// Whether a leadership transfer is under way.
    pub(crate) fn is_handing_over(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.leadership_transfer.is_some())
    }

    /// Continues a leadership transfer. Asks the successor to campaign as soon as it holds all entries, and
    /// gives up at the deadline.
    pub(super) fn advance_leadership_transfer(&mut self, now: Time) {
        let timeout = self.answer_timeout();
        let is_draining = self.log.commit() < self.log.last();
        let is_committing = is_draining && self.leads_quorum(now);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.leadership_transfer else { return };
        // While the log is still being committed, new writes would wait anyway, so that time does not count.
        if is_draining && transfer.asked_at.is_none() {
            let deadline = now + TRANSFER_ELECTION_TIMEOUTS * timeout;
            transfer.prolong_if_late(deadline, timeout);
            if is_committing {
                transfer.deadline = deadline.min(transfer.began_at + TRANSFER_TIMEOUTS_MAX * timeout);
            }
        }
        let LeadershipTransfer { to, began_at, deadline, late_deadline, asked_at } = *transfer;
        let may_go_on =
            || late_deadline.is_some_and(|deadline| now < deadline) && self.is_worth_waiting_for(now, to);
        if now >= deadline && !may_go_on() {
            let Role::Leader(leader) = &mut self.role else { return };
            leader.leadership_transfer = None;
            return self.note("the leadership transfer failed: this node is still the leader".into());
        }
        // For one election timeout, no other follower is asked to campaign: two candidates would take votes
        // from each other.
        if asked_at.is_some_and(|asked_at| now < asked_at + timeout) {
            return;
        }
        // If the best successor has not caught up within an election timeout, any will do.
        let accepts_any_successor = to.is_none() && now >= began_at + timeout;
        let fallback_successors =
            self.successors(now).into_iter().map(|(_, node)| node).filter(|_| accepts_any_successor);
        // Voters would refuse a successor whose log is shorter than theirs (R8).
        let has_whole_log =
            |node: &NodeId| self.follower(*node).is_some_and(|progress| progress.durable == self.log.last());
        let Some(to) = self.successor(now, to).into_iter().chain(fallback_successors).find(has_whole_log)
        else {
            return;
        };
        // A voter may have failed since the transfer began.
        if self.check_electable(now, to).is_ok() {
            self.ask_to_campaign(now, to);
        }
    }

    /// Whether only the speed of this node's links keeps a successor from taking over. On a thin link, a follower is
    /// silent for longer than an election timeout between two packets.
    fn is_worth_waiting_for(&self, now: Time, successor: Option<NodeId>) -> bool {
        let silence_max = TRANSFER_TIMEOUTS_MAX * self.settings.election_timeout;
        let progress = successor.and_then(|node| self.follower(node));
        self.obstacle.is_none()
            && progress
                .is_some_and(|progress| progress.is_heard(now, silence_max) && progress.obstacle.is_none())
    }

    pub(super) fn ask_to_campaign(&mut self, now: Time, to: NodeId) {
        let timeout = self.answer_timeout();
        if let Role::Leader(leader) = &mut self.role {
            // The others may now vote for that follower. So this leader must not rely on its lease any more
            // (R22).
            leader.confirmations.has_lease_ended = true;
            if let Some(transfer) = &mut leader.leadership_transfer {
                transfer.note_request(now, timeout);
            }
        }
        let term = self.hard_state.term;
        self.note(format!("asked node {to} to start an election"));
        self.send_small(to, PeerMessage::TimeoutNow(TimeoutNow { term, needs: 0 }));
    }

    /// The follower that should lead next: `requested_node`, or else the best. `None` if it could not take over now.
    pub(crate) fn successor(&self, now: Time, requested_node: Option<NodeId>) -> Option<NodeId> {
        self.successors(now)
            .into_iter()
            .map(|(_, node)| node)
            .find(|node| requested_node.is_none_or(|requested_node| requested_node == *node))
    }
}
