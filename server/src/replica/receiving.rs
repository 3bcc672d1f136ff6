//! Receiving a checkpoint from the leader. The follower writes the pieces to a file in order. When it has all
//! of them, it checks the whole file and loads it. The follower's log then continues after the checkpoint.
//!
//! Only one disk operation for a checkpoint runs at a time. Pieces that arrive meanwhile wait in memory, up
//! to [`CHECKPOINT_WINDOW_BYTES`]. Pieces beyond that limit or out of order are dropped, and the leader asks
//! where to continue. Checkpoints at the same index are equal on all replicas. So another leader can continue
//! an unfinished transfer, also after a restart.
//!
//! While a checkpoint arrives, the follower answers appends, requests for votes, and heartbeats as usual. If
//! another leader sends the missing entries before the checkpoint is loaded, the checkpoint is no longer
//! needed.

use bytes::Bytes;
use quorate_protocol::peer::{CheckpointAck, CheckpointChunk, CheckpointState, PeerMessage};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Index, NodeId, Term};

use crate::support::mutant::{Mutant, is_on};

use super::sending::CHECKPOINT_WINDOW_BYTES;
use super::voting::CommittedChange;
use super::{Membership, Output, PieceCommand, Replica, Role, Terms, Time};

/// The state of the checkpoint that this follower receives.
#[derive(Clone, Debug, Default)]
pub(super) struct CheckpointReceiver {
    incoming: Option<IncomingCheckpoint>,
    /// Whether a disk operation for a checkpoint is running.
    is_busy: bool,
    /// The terms and members of a checkpoint that is durable and loaded. They take effect at the end of the
    /// iteration, together with the data of the checkpoint. So no read sees the new data with the old log, or the
    /// reverse.
    loaded_checkpoint: Option<(Terms, Membership)>,
}

/// A checkpoint that is being received.
#[derive(Clone, Debug)]
struct IncomingCheckpoint {
    from: NodeId,
    index: Index,
    total_bytes: u64,
    /// The length of the checkpoint's unfinished file on this node; `None` until it is known.
    written_bytes: Option<u64>,
    /// Bytes that have arrived, but are not written yet. They belong at the end of the checkpoint's file.
    buffer: Vec<u8>,
    /// The number of bytes that the disk is writing now. More bytes may arrive meanwhile.
    in_flight_bytes: u64,
    /// Whether the checkpoint's file is complete, and is being checked and loaded.
    is_installing: bool,
    /// The term and heartbeat round in which the leader asked how much of the checkpoint this node has.
    /// `None` if there is no unanswered question.
    unanswered_question: Option<(Term, u64)>,
    /// Whether bytes were written since the leader was last told how many there are.
    has_unreported_bytes: bool,
}

impl IncomingCheckpoint {
    fn matches_chunk(&self, chunk: &CheckpointChunk<'_>) -> bool {
        (self.index, self.total_bytes) == (chunk.index, chunk.total_bytes)
    }

    /// Accepts a piece of the checkpoint if it directly follows the bytes received so far.
    fn accept_chunk(&mut self, chunk: &CheckpointChunk<'_>) {
        let Some(written_bytes) = self.written_bytes else { return };
        let end = written_bytes + self.in_flight_bytes + self.buffer.len() as u64;
        let fits_window = self.buffer.len() as u64 + chunk.bytes.len() as u64 <= CHECKPOINT_WINDOW_BYTES;
        let is_within_file = chunk.offset.saturating_add(chunk.bytes.len() as u64) <= self.total_bytes;
        if chunk.offset == end && fits_window && is_within_file && !self.is_installing {
            self.buffer.extend_from_slice(chunk.bytes);
        }
    }

    fn note_question(&mut self, term: Term, round: u64) {
        // Every term counts its rounds from 1, so the term is compared first.
        let mut is_newest = self.unanswered_question.is_none_or(|question| (term, round) > question);
        if is_on(Mutant::RoundOfAnotherTerm) {
            is_newest = self.unanswered_question.is_none_or(|(_, earlier_round)| round > earlier_round);
        }
        if is_newest {
            self.unanswered_question = Some((term, round));
        }
    }

    /// The heartbeat round that the next answer to the leader must name; 0 if the leader of this term has not
    /// asked. The question of an earlier leader does not count. As every term counts its rounds from 1, an
    /// answer to it could confirm a round that the current leader has not begun yet.
    fn take_round(&mut self, current_term: Term) -> u64 {
        let question = self
            .unanswered_question
            .take()
            .filter(|(term, _)| *term == current_term || is_on(Mutant::RoundOfAnotherTerm));
        question.map_or(0, |(_, round)| round)
    }
}

impl CheckpointReceiver {
    /// Whether this node is receiving no checkpoint, and has none that must still take effect.
    pub(super) fn is_idle(&self) -> bool {
        self.incoming.is_none() && self.loaded_checkpoint.is_none()
    }

    /// Whether a complete checkpoint is being checked and loaded.
    fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.is_installing)
    }

    /// Records that a disk operation for the checkpoint at `index` has ended. Returns this checkpoint if it
    /// is still being received.
    fn finish_disk_operation(&mut self, index: Index) -> Option<&mut IncomingCheckpoint> {
        self.is_busy = false;
        self.incoming.as_mut().filter(|incoming| incoming.index == index)
    }
}

impl Replica {
    /// Handles a piece of a checkpoint from the leader of this node's term. An empty piece is a question: the
    /// leader asks how much of the checkpoint this node has.
    pub(super) fn handle_leader_chunk(&mut self, from: NodeId, chunk: &CheckpointChunk<'_>) {
        let is_question = chunk.bytes.is_empty();
        // This node already has all that the checkpoint contains, so the leader can go on with entries.
        if chunk.index <= self.log.commit() {
            if is_question {
                self.acknowledge_checkpoint(from, chunk.index, chunk.round, CheckpointState::Installed);
            }
            return;
        }
        // A checkpoint that is being installed is completely written, so an obstacle does not stop it.
        if let Some(obstacle) = self.obstacle.filter(|_| !self.receiver.is_installing()) {
            if is_question {
                let state = CheckpointState::Blocked(obstacle);
                self.acknowledge_checkpoint(from, chunk.index, chunk.round, state);
            }
            return;
        }
        match &mut self.receiver.incoming {
            Some(incoming) if incoming.matches_chunk(chunk) => {
                // Checkpoints of one index are equal on all replicas, so a new leader can continue the transfer.
                incoming.from = from;
                match is_question {
                    true => incoming.note_question(chunk.term, chunk.round),
                    false => incoming.accept_chunk(chunk),
                }
            }
            // The disk is still busy with another checkpoint, so this message is ignored. The leader will ask
            // again how much of its checkpoint this node has.
            _ if self.receiver.is_busy => {}
            // Only a question begins a transfer, because the file may exist in part, and the leader must first
            // learn its length.
            _ if is_question => self.begin_receiving(from, chunk),
            _ => {}
        }
    }

    fn begin_receiving(&mut self, from: NodeId, chunk: &CheckpointChunk<'_>) {
        let CheckpointChunk { term, index, total_bytes, round, .. } = *chunk;
        self.receiver.is_busy = true;
        self.receiver.incoming = Some(IncomingCheckpoint {
            from,
            index,
            total_bytes,
            written_bytes: None,
            buffer: Vec::new(),
            in_flight_bytes: 0,
            is_installing: false,
            unanswered_question: Some((term, round)),
            has_unreported_bytes: false,
        });
        self.outputs.push(Output::Piece(PieceCommand::OpenPart { index, total_bytes }));
    }

    /// Records that the file of the checkpoint at `index` now has this many bytes.
    pub(super) fn on_part_stored(&mut self, index: Index, bytes: u64) {
        if let Some(incoming) = self.receiver.finish_disk_operation(index) {
            let expected_bytes =
                incoming.written_bytes.unwrap_or(0) + std::mem::take(&mut incoming.in_flight_bytes);
            if bytes != expected_bytes {
                incoming.buffer.clear(); // The waiting bytes do not continue the file.
            }
            // If the file is longer than the checkpoint, it has wrong content. The final check of the
            // checksums will find that.
            incoming.written_bytes = Some(bytes.min(incoming.total_bytes));
            incoming.has_unreported_bytes = true;
        }
    }

    /// Gives up receiving a checkpoint, because this node has no space for it, and tells the leader.
    pub(super) fn on_part_blocked(&mut self, index: Index, obstacle: Obstacle) {
        let current_term = self.hard_state.term;
        if let Some(incoming) = self.receiver.finish_disk_operation(index) {
            let from = incoming.from;
            let round = incoming.take_round(current_term);
            self.receiver.incoming = None;
            self.acknowledge_checkpoint(from, index, round, CheckpointState::Blocked(obstacle));
        }
    }

    /// Gives up a checkpoint whose checksums were wrong, and tells the leader. The file was removed.
    pub(super) fn on_part_damaged(&mut self, index: Index) {
        if let Some(IncomingCheckpoint { from, .. }) = self.receiver.finish_disk_operation(index) {
            let from = *from;
            self.receiver.incoming = None;
            self.acknowledge_checkpoint(from, index, 0, CheckpointState::Damaged);
        }
    }

    /// Keeps a checkpoint that is durable and loaded. It takes effect at the end of this iteration.
    pub(super) fn on_part_installed(&mut self, terms: Terms, members: Membership) {
        self.receiver.loaded_checkpoint = Some((terms, members));
    }

    /// Puts the loaded checkpoint into effect, and tells the leader. A node drops the checkpoint instead if
    /// it leads by now, or has committed the same entries already. But unless it `can_apply` them, it needs the
    /// checkpoint in their place.
    pub(super) fn activate_loaded_checkpoint(&mut self, now: Time, can_apply: bool) {
        let Some((terms, members)) = self.receiver.loaded_checkpoint.take() else { return };
        let index = terms.last();
        let from = self.receiver.finish_disk_operation(index).map(|incoming| incoming.from);
        self.receiver.incoming = None;
        let is_unapplied = index > self.log.applied() && self.log.contains(index, terms.last_term());
        if index > self.log.commit() && !self.is_leader() || is_unapplied && !can_apply {
            self.continue_after_checkpoint(now, terms, members);
        }
        // Even if the checkpoint was dropped, its sender must stop the transfer.
        if let Some(from) = from {
            self.acknowledge_checkpoint(from, index, 0, CheckpointState::Installed);
        }
    }

    /// Continues with the state of a durable checkpoint, whose last entry is the last one in `terms`. If this
    /// node's log contains that entry, the later entries of the log are kept. Otherwise they are removed.
    /// They were never committed, because every leader's log contains the checkpoint's last entry.
    fn continue_after_checkpoint(&mut self, now: Time, terms: Terms, members: Membership) {
        let index = terms.last();
        let replaces_log =
            !self.log.contains(index, terms.last_term()) || is_on(Mutant::MatchingLogRestarted);
        if replaces_log {
            let members = Membership::of_checkpoint(members, index, Some(&self.members));
            let previous_members = std::mem::replace(&mut self.members, members);
            // Later changes that a damaged log has lost may be committed, so they still count.
            if self.repair_target.is_some() {
                self.members.add_lost(&previous_members, index);
            }
            self.committed_change = CommittedChange::of(&self.members, self.hard_state.term);
            self.apply_membership();
            self.log.restore(terms);
        } else {
            self.log.fast_forward(index);
        }
        self.applied_at = now;
        if let Role::Follower(follower) = &mut self.role {
            follower.note_committed_match(index);
        }
        let generation = replaces_log.then_some(self.log.generation());
        self.outputs.push(Output::Restore { index, generation });
    }

    /// Starts the next disk operation for the checkpoint, if none is running. Also tells the leader how much
    /// is written.
    pub(super) fn advance_incoming_checkpoint(&mut self) {
        let is_busy = self.receiver.is_busy;
        let current_term = self.hard_state.term;
        // Appends may have overtaken the transfer, and a leader has all committed entries (R8).
        let is_obsolete =
            |incoming: &IncomingCheckpoint| incoming.index <= self.log.commit() && !incoming.is_installing;
        if self.is_leader() || self.receiver.incoming.as_ref().is_some_and(is_obsolete) {
            self.receiver.incoming = None;
        }
        let Some(incoming) = &mut self.receiver.incoming else { return };
        let IncomingCheckpoint { from, index, total_bytes, .. } = *incoming;
        let Some(written_bytes) = incoming.written_bytes else { return };
        // The leader continues at the offset in the answer. So the answer waits until all received bytes are
        // written, or they would be sent twice.
        let is_flushed = !is_busy && incoming.buffer.is_empty();
        let is_answer_due = incoming.unanswered_question.is_some() && (is_flushed || incoming.is_installing);
        if std::mem::take(&mut incoming.has_unreported_bytes) || is_answer_due {
            let round = if is_answer_due { incoming.take_round(current_term) } else { 0 };
            self.acknowledge_checkpoint(from, index, round, CheckpointState::Received(written_bytes));
        }
        let Some(incoming) = self.receiver.incoming.as_mut().filter(|_| !is_busy) else { return };
        let output = if !incoming.buffer.is_empty() {
            let bytes = Bytes::from(std::mem::take(&mut incoming.buffer));
            incoming.in_flight_bytes = bytes.len() as u64;
            Output::Piece(PieceCommand::StorePart { index, offset: written_bytes, bytes })
        } else if written_bytes == total_bytes {
            incoming.is_installing = true;
            Output::InstallPart { index }
        } else {
            return;
        };
        self.receiver.is_busy = true;
        self.outputs.push(output);
    }

    fn acknowledge_checkpoint(&mut self, to: NodeId, index: Index, round: u64, state: CheckpointState) {
        let ack = CheckpointAck { term: self.hard_state.term, index, round, state };
        self.send_small(to, PeerMessage::CheckpointAck(ack));
    }
}
