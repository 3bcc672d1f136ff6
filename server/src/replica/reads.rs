//! Linearizable reads (Raft's ReadIndex). After a read has arrived, other replicas confirm that this node
//! still leads (R21).
//!
//! A read notes the commit index, and waits for a heartbeat round that begins after the read has arrived.
//! A read quorum must answer the round. A new leader would need the vote of at least one of these replicas. So
//! if all of them answer in this term, no other node had been elected when they answered.
//!
//! One round serves all reads that arrived before it began. Among near replicas, the next round therefore waits
//! until the last one is confirmed. Among distant replicas, that wait would add half a round trip to the average
//! read, so rounds overlap.
//!
//! With leases, a confirmed heartbeat round also serves the reads that arrive for some time after it began.
//! During that time, the replicas that answered it vote for no other node (R22).

use std::collections::VecDeque;
use std::time::Duration;

use quorate_protocol::{Index, Term};
use thiserror::Error;

use crate::support::mutant::{Mutant, is_on};

use super::{Replica, Role, Time};

/// The maximum number of unconfirmed heartbeat rounds whose start times are remembered. The oldest are
/// forgotten first, because they would give the shortest leases.
const UNCONFIRMED_ROUNDS_MAX: usize = 256;

/// The shortest time between the starts of overlapping rounds. Near replicas answer sooner, even if they are busy.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(2);

/// The number of overlapping rounds that begin in one round trip. So rounds become rarer if the links to the read
/// quorum are congested, or if it is silent.
pub(super) const ROUNDS_PER_TRIP: u32 = 16;

/// A leader leaves one tenth of its lease unused, because clocks run at different speeds.
const CLOCK_DRIFT_DIVISOR: u32 = 10;

/// A linearizable read that waits to be answered.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ReadTicket {
    /// The term in which the read arrived.
    pub(super) term: Term,
    /// The first heartbeat round that can confirm the read; 0 if the read needs no confirmation.
    pub(super) round: u64,
    /// The entry that must be applied before the read is answered.
    pub(super) index: Index,
}

/// The state of a linearizable read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadState {
    /// The read may be answered from memory now.
    Ready,
    /// The read waits until other replicas confirm this leader, or until entries are applied.
    Waiting,
    /// This node no longer leads in the read's term, or could not ask its leader, so the client must ask another node.
    Lost,
}

/// The reason why a linearizable read was not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ReadError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// The first entry of the leader's term is not committed, and too few replicas are reachable to commit it
    /// (R15).
    #[error(
        "the new leader serves no reads until enough nodes run and have free space: see 'quorate status'"
    )]
    NotReady,
}

/// The heartbeat rounds by which this leader makes sure that it still leads, and the start of its lease.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmations {
    /// Whether a read waits for the next heartbeat round.
    pub(super) is_round_wanted: bool,
    /// The last heartbeat round that began because reads waited for it.
    pub(super) round: u64,
    /// The heartbeat rounds that are not confirmed yet, each with its start time, oldest first.
    round_starts: VecDeque<(u64, Time)>,
    /// The start time of the last confirmed heartbeat round. A lease runs from this time on.
    lease_start: Option<Time>,
    /// Whether this leader has no lease for the rest of its term, because it has asked a follower to campaign
    /// or to collect pre-votes (R22).
    pub(super) has_lease_ended: bool,
}

impl Confirmations {
    /// Records the start of a heartbeat round, which serves all reads that wait.
    pub(super) fn note_round_start(&mut self, round: u64, now: Time) {
        self.is_round_wanted = false;
        if self.round_starts.len() == UNCONFIRMED_ROUNDS_MAX {
            self.round_starts.pop_front();
        }
        self.round_starts.push_back((round, now));
    }

    /// Ends the lease until another heartbeat round is confirmed. Rounds that have begun already do not
    /// count.
    pub(super) fn end_lease(&mut self) {
        self.round_starts.clear();
        self.lease_start = None;
    }

    /// Whether another round may begin beside the unconfirmed ones.
    fn may_overlap(&self, now: Time) -> bool {
        match (self.round_starts.front(), self.round_starts.back()) {
            (Some((_, oldest)), Some((_, newest))) => may_overlap(now, *oldest, *newest),
            _ => true,
        }
    }

    fn note_round_confirmed(&mut self, round: u64) {
        // A lease runs from the start of the round, as a follower may have answered right then (R22).
        while let Some((_, start)) = self.round_starts.pop_front_if(|(number, _)| *number <= round) {
            self.lease_start = Some(start);
        }
    }
}

/// Whether another exchange may begin beside the unanswered ones, of which the `oldest` and the `newest` began at these
/// times.
pub(super) fn may_overlap(now: Time, oldest: Time, newest: Time) -> bool {
    // The age of the oldest one estimates the round trip.
    let interval = ROUND_INTERVAL_MIN.max(now.saturating_sub(oldest) / ROUNDS_PER_TRIP);
    now.saturating_sub(newest) >= interval
}

impl Replica {
    /// Accepts a linearizable read. It may be answered once [`read_state`](Self::read_state) returns
    /// [`ReadState::Ready`].
    pub(crate) fn request_read(&mut self, now: Time) -> Result<ReadTicket, ReadError> {
        let index = self.read_index(now)?;
        Ok(ReadTicket { index, ..self.confirm_leadership(now) })
    }

    /// The entry that a linearizable read must see if it arrives now.
    #[inline]
    pub(super) fn read_index(&self, now: Time) -> Result<Index, ReadError> {
        let Role::Leader(leader) = &self.role else { return Err(ReadError::NotLeader) };
        let commit = self.log.commit();
        let first_of_term = leader.first_of_term;
        // A read waits for the no-op. If that cannot be committed, a refusal is better than a timeout.
        let may_commit = || self.reachable(now) >= self.quorums().quorum();
        if commit < first_of_term && !may_commit() && !is_on(Mutant::ReadBeforeNoop) {
            return Err(ReadError::NotReady);
        }
        // Until its no-op is committed, a leader's commit index may lack writes of earlier leaders (R15).
        Ok(if is_on(Mutant::ReadBeforeNoop) { commit } else { commit.max(first_of_term) })
    }

    /// Accepts a linearizable read that is answered from the leader's log, not from the keys in memory.
    /// Unlike with [`request_read`](Self::request_read), the answer need not wait until entries are applied,
    /// because the log has every committed entry.
    pub(crate) fn confirm_leadership(&mut self, now: Time) -> ReadTicket {
        let own_node = self.settings.node;
        // If this node is a read quorum by itself, no other can be elected without its vote (R2).
        let needs_peer_confirmation = self
            .voters()
            .any(|voters| voters.quorums.read_quorum() > u8::from(voters.nodes.contains(own_node)));
        let needs_round = self.uses_elections() && needs_peer_confirmation && !self.has_lease(now);
        // A running round may have been answered before the read arrived, so only the next one counts (R21).
        let mut round = if needs_round { self.next_round() } else { 0 };
        if is_on(Mutant::ReadJoinsRunningRound)
            && needs_round
            && let Role::Leader(leader) = &self.role
        {
            round = self.confirmed_round(leader) + 1;
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.confirmations.is_round_wanted |= needs_round;
        }
        ReadTicket { term: self.hard_state.term, round, index: 0 }
    }

    /// The state of a read that [`request_read`](Self::request_read) has accepted.
    pub(crate) fn read_state(&self, ticket: &ReadTicket) -> ReadState {
        match &self.role {
            Role::Leader(leader) if self.hard_state.term == ticket.term => {
                let is_confirmed = ticket.round == 0 || self.confirmed_round(leader) >= ticket.round;
                match is_confirmed && self.log.applied() >= ticket.index {
                    true => ReadState::Ready,
                    false => ReadState::Waiting,
                }
            }
            _ => ReadState::Lost,
        }
    }

    /// Whether reads wait until other replicas confirm this leader, or it has a lease to renew.
    pub(super) fn wants_confirmation(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.confirmations.is_round_wanted || self.settings.lease.is_some()
    }

    /// Renews the lease. If reads wait for a heartbeat round, also begins one when it is due.
    pub(super) fn advance_reads(&mut self, now: Time) {
        let Role::Leader(leader) = &self.role else { return };
        let confirmed_round = self.confirmed_round(leader);
        let Role::Leader(leader) = &mut self.role else { return };
        let confirmations = &mut leader.confirmations;
        confirmations.note_round_confirmed(confirmed_round);
        // Waiting for the last round lets more reads share the next, but would delay them on a long link.
        if confirmations.is_round_wanted
            && (confirmed_round >= confirmations.round || confirmations.may_overlap(now))
        {
            leader.begin_round(now);
            leader.confirmations.round = leader.round;
            self.elections.confirmations += 1;
        }
    }

    /// Whether this leader's lease still runs, so that it can answer reads without a heartbeat round. A
    /// leader that is being removed has no lease: if only one other member remains, that member may restart
    /// and lead at once, although it has just confirmed this leader.
    fn has_lease(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let Some(lease) = self.settings.lease else { return false };
        let confirmations = &leader.confirmations;
        let usable_lease: Duration = lease - lease / CLOCK_DRIFT_DIVISOR;
        let is_unexpired =
            confirmations.lease_start.is_some_and(|start| now.saturating_sub(start) < usable_lease);
        let may_hold_lease = self.counts_itself() && !confirmations.has_lease_ended;
        is_unexpired && may_hold_lease && self.log.applied() >= leader.first_of_term.max(self.log.commit())
    }
}
