//! Sending a checkpoint to a follower that needs entries which the leader's log no longer holds.
//!
//! The leader reads the checkpoint's file and sends it in pieces. It reads ahead of the follower's
//! acknowledgements by [`CHECKPOINT_WINDOW_BYTES`] at most.
//!
//! The leader asks the follower how many bytes it has at the beginning, after a lost connection, and after a
//! heartbeat interval without progress. (It does not ask while it reads the next bytes.) After a question, it
//! sends no further pieces until the follower has answered. So the answer is never outdated, and no piece is
//! sent twice.
//!
//! After a lost connection, a transfer continues with the same checkpoint. A newer checkpoint is sent only if
//! the leader's log no longer has all entries after the old one
//! ([`Input::CheckpointSuperseded`](super::Input::CheckpointSuperseded)).

use bytes::Bytes;
use quorate_protocol::peer::{CheckpointAck, CheckpointChunk, CheckpointState, PeerMessage};
use quorate_protocol::{Index, Member, NodeId, Term, limits};

use super::{Flow, Message, Output, PieceCommand, Progress, ReadFor, Replica, Role, Time};

/// The maximum number of checkpoint bytes that the leader has sent to a follower and that the follower has
/// not reported as written. A transfer needs this much memory on the leader, and up to twice as much on the
/// follower.
pub(crate) const CHECKPOINT_WINDOW_BYTES: u64 = 2 << 20;

/// How many bytes of a checkpoint are read at once. They are sent in smaller pieces.
const CHECKPOINT_READ_BYTES_MAX: u64 = 1 << 20;

/// If a read for a rate-limited checkpoint transfer is late, the next reads come sooner, to make up for at
/// most this much lost time. Reads are often a little late, because time advances in ticks.
const CATCH_UP_BURST_MAX: Time = Time::from_millis(20);

/// The transfer of a checkpoint to a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The checkpoint that is sent; `None` while it is being opened.
    pub checkpoint: Option<Checkpoint>,
    /// The number of bytes that the follower has reported as written.
    pub acknowledged: u64,
    /// The offset of the next piece to send.
    next_offset: u64,
    /// Whether a read of the checkpoint is under way.
    is_reading: bool,
    /// Whether the leader is asking the follower how many bytes it has. `None`: no. `Some(0)`: yes, but the
    /// question was not sent yet. Any other number: the heartbeat round in which the question was first sent.
    question_round: Option<u64>,
    /// Whether the follower has answered since the last periodic heartbeat.
    is_heard: bool,
    /// The earliest time of the next read. It keeps the transfer within its rate.
    next_read_at: Time,
}

/// A checkpoint that can be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// The index of the last entry in the checkpoint.
    pub index: Index,
    /// The size of the checkpoint's file in bytes.
    pub bytes: u64,
}

impl Transfer {
    fn opening() -> Self {
        Self {
            checkpoint: None,
            acknowledged: 0,
            next_offset: 0,
            is_reading: false,
            question_round: Some(0),
            is_heard: false,
            next_read_at: Time::ZERO,
        }
    }

    /// Restarts the transfer with a checkpoint that has just been opened.
    fn open(&mut self, checkpoint: Checkpoint) {
        // A read of the previous checkpoint may still be running, and only one may run at a time.
        *self = Self { checkpoint: Some(checkpoint), is_reading: self.is_reading, ..Self::opening() };
    }

    /// Makes the leader ask how many bytes the follower has, because pieces on their way may be lost.
    fn request_offset(&mut self) {
        self.question_round = Some(0);
    }

    /// Records that the follower has written `bytes` in total. `round` is the heartbeat round in which the
    /// leader asked for this, or 0 if the follower reports it without a question.
    fn note_received_bytes(&mut self, bytes: u64, round: u64) {
        self.is_heard = true;
        match self.question_round {
            // Pieces beyond the answer were lost, so the transfer continues from there.
            Some(first_round) if first_round > 0 && round >= first_round => {
                self.acknowledged = bytes;
                self.next_offset = bytes;
                self.question_round = None;
            }
            // This report does not answer the question, so more pieces may have arrived since.
            Some(_) => {}
            None => self.acknowledged = self.acknowledged.max(bytes.min(self.next_offset)),
        }
    }

    /// The next read, if one is due: the checkpoint's index, the offset, and the maximum length.
    fn next_read(&mut self, now: Time, bytes_per_second: u64) -> Option<(Index, u64, usize)> {
        let Checkpoint { index, bytes } = self.checkpoint?;
        let bytes_left = bytes - self.next_offset;
        let window_bytes_left = CHECKPOINT_WINDOW_BYTES
            .saturating_sub(self.next_offset - self.acknowledged)
            .min(CHECKPOINT_READ_BYTES_MAX);
        // Small reads are avoided, because each read goes to another thread and back.
        let is_window_full = window_bytes_left < bytes_left.min(limits::CHECKPOINT_CHUNK_BYTES_MAX as u64);
        if self.is_reading
            || self.question_round.is_some()
            || bytes_left == 0
            || is_window_full
            || now < self.next_read_at
        {
            return None;
        }
        let length = bytes_left.min(window_bytes_left);
        if bytes_per_second > 0 {
            let send_time = Time::from_secs_f64(length as f64 / bytes_per_second as f64);
            self.next_read_at = self.next_read_at.max(now.saturating_sub(CATCH_UP_BURST_MAX)) + send_time;
        }
        self.is_reading = true;
        Some((index, self.next_offset, length as usize))
    }
}

/// The values that are the same for all transfers in one iteration of the event loop.
pub(super) struct CheckpointSender {
    pub(super) now: Time,
    pub(super) term: Term,
    pub(super) leadership: u64,
    pub(super) round: u64,
    pub(super) periodic_round: u64,
    pub(super) bytes_per_second: u64,
}

impl CheckpointSender {
    /// Asks the follower how many bytes of the checkpoint it has, or reads the next bytes to send.
    pub(super) fn advance_transfer(&self, to: NodeId, progress: &mut Progress, outputs: &mut Vec<Output>) {
        // The rounds for reads follow each other too quickly to show that a follower is silent.
        let is_new_round = progress.round_sent < self.periodic_round;
        let Some(transfer) = &mut progress.transfer else { return };
        let Some(Checkpoint { index, bytes }) = transfer.checkpoint else { return };
        let is_silent = is_new_round && !std::mem::take(&mut transfer.is_heard);
        // The leader asks the follower for its progress only if no read of the checkpoint is under way. Bytes
        // that are read while a question is unanswered are dropped, so a slow read could be wasted every
        // time.
        if is_silent && !transfer.is_reading && transfer.question_round.is_none() {
            transfer.request_offset();
        }
        if let Some(first_round) = &mut transfer.question_round {
            // The question may be lost, so it is repeated. The first round is kept, so that a slow answer still
            // counts.
            if *first_round == 0 || is_new_round {
                *first_round = if *first_round == 0 { self.round } else { *first_round };
                let question = CheckpointChunk {
                    term: self.term,
                    index,
                    total_bytes: bytes,
                    offset: transfer.next_offset,
                    round: self.round,
                    bytes: &[],
                };
                let message = Message::Small(PeerMessage::CheckpointChunk(question));
                outputs.push(Output::Send { to, message });
            }
        } else if let Some((index, offset, bytes_max)) = transfer.next_read(self.now, self.bytes_per_second) {
            let to = ReadFor { node: to, leadership: self.leadership };
            outputs.push(Output::Piece(PieceCommand::Read { to, index, offset, bytes_max }));
        }
    }
}

impl Replica {
    /// Begins to send a checkpoint to a follower, or continues an interrupted transfer. This is needed if the
    /// leader's log no longer has the entries that the follower lacks.
    pub(super) fn send_checkpoint(&mut self, to: NodeId) {
        let Some(progress) = self.progress_mut(to) else { return };
        progress.flow = Flow::Checkpoint;
        match &mut progress.transfer {
            Some(transfer) => transfer.request_offset(),
            None => self.open_checkpoint(to, false),
        }
    }

    fn open_checkpoint(&mut self, to: NodeId, verify: bool) {
        let Some(progress) = self.progress_mut(to) else { return };
        let is_reading = progress.transfer.is_some_and(|transfer| transfer.is_reading);
        progress.transfer = Some(Transfer { is_reading, ..Transfer::opening() });
        self.outputs.push(Output::OpenCheckpoint { to: self.read_for(to), verify });
    }

    pub(super) fn on_checkpoint_opened(&mut self, to: NodeId, checkpoint: Option<Checkpoint>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let round = leader.round;
        let Some(progress) = leader.followers.get_mut(&to) else { return };
        match (&mut progress.transfer, checkpoint) {
            (Some(transfer), Some(checkpoint)) => transfer.open(checkpoint),
            // No checkpoint can be sent now. The leader retries as after a failed read of its log.
            (transfer, None) => {
                *transfer = None;
                if progress.flow == Flow::Checkpoint {
                    progress.flow = Flow::Unreadable { round };
                }
            }
            (None, Some(_)) => {}
        }
    }

    pub(super) fn on_checkpoint_read(&mut self, to: NodeId, index: Index, offset: u64, bytes: Option<Bytes>) {
        let term = self.hard_state.term;
        let Some(progress) = self.progress_mut(to) else { return };
        let flow = progress.flow;
        let Some(transfer) = &mut progress.transfer else { return };
        transfer.is_reading = false;
        let Some(checkpoint) = transfer.checkpoint.filter(|checkpoint| checkpoint.index == index) else {
            return; // These bytes belong to the previous checkpoint.
        };
        let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
            return self.open_checkpoint(to, true); // The caller has logged why the read failed.
        };
        if flow != Flow::Checkpoint || transfer.question_round.is_some() || transfer.next_offset != offset {
            return; // The connection was lost meanwhile, so the leader asks the follower how much it has.
        }
        transfer.next_offset += bytes.len() as u64;
        let total_bytes = checkpoint.bytes;
        for start in (0..bytes.len()).step_by(limits::CHECKPOINT_CHUNK_BYTES_MAX) {
            let bytes = bytes.slice(start..bytes.len().min(start + limits::CHECKPOINT_CHUNK_BYTES_MAX));
            let offset = offset + start as u64;
            let head = CheckpointChunk { term, index, total_bytes, offset, round: 0, bytes: &[] };
            self.outputs.push(Output::Send { to, message: Message::Chunk { head, bytes } });
        }
    }

    /// Sends a newer checkpoint instead of the current one, because the log no longer has all entries after
    /// the current one.
    pub(super) fn on_checkpoint_superseded(&mut self, to: NodeId) {
        let Some(progress) = self.progress_mut(to) else { return };
        // A transfer that has not opened its checkpoint yet has nothing to replace.
        if progress.transfer.is_none_or(|transfer| transfer.checkpoint.is_none()) {
            return;
        }
        if progress.flow == Flow::Checkpoint {
            self.open_checkpoint(to, false);
        } else {
            progress.transfer = None;
        }
    }

    pub(super) fn receive_checkpoint_ack(&mut self, now: Time, from: Member, ack: &CheckpointAck) {
        let Some(progress) = self.progress_of_sender(now, from, ack.term) else { return };
        let from = from.node;
        let round = progress.note_answer(now, ack.round);
        let flow = progress.flow;
        let Some(transfer) = &mut progress.transfer else { return };
        let Some(checkpoint) = transfer.checkpoint.filter(|checkpoint| checkpoint.index == ack.index) else {
            return;
        };
        if flow != Flow::Checkpoint {
            return; // The connection was lost since, so the leader will ask the follower again.
        }
        match ack.state {
            CheckpointState::Received(bytes) => {
                progress.obstacle = None;
                // The number comes from a peer, and must not move the offset beyond the file.
                transfer.note_received_bytes(bytes.min(checkpoint.bytes), round);
            }
            CheckpointState::Installed => {
                progress.transfer = None;
                progress.next = checkpoint.index + 1;
                progress.probe();
            }
            CheckpointState::Damaged => {
                self.report(format!(
                    "checkpoint {} arrived at node {from} damaged: sending it again",
                    ack.index
                ));
                // The damage may be in this node's own file, so that file is verified first.
                self.open_checkpoint(from, true);
            }
            CheckpointState::Blocked(obstacle) => {
                // The leader pauses as after a failed read, because the follower would refuse again at once.
                let round = self.next_round();
                self.with_progress(from, |progress| {
                    progress.obstacle = Some(obstacle);
                    progress.flow = Flow::Unreadable { round };
                });
            }
        }
    }

    fn progress_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        match &mut self.role {
            Role::Leader(leader) => leader.followers.get_mut(&node),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A transfer whose follower has reported that it has no bytes yet.
    fn transfer(bytes: u64) -> Transfer {
        let mut transfer = Transfer::opening();
        transfer.open(Checkpoint { index: 9, bytes });
        transfer.question_round = Some(1);
        transfer.note_received_bytes(0, 1);
        transfer
    }

    /// Reads and sends as much as is allowed, and returns the number of bytes.
    fn send(transfer: &mut Transfer, now: Time, bytes_per_second: u64) -> u64 {
        let before = transfer.next_offset;
        while let Some((_, offset, bytes)) = transfer.next_read(now, bytes_per_second) {
            assert_eq!(offset, transfer.next_offset);
            transfer.is_reading = false;
            transfer.next_offset += bytes as u64;
        }
        transfer.next_offset - before
    }

    #[test]
    fn no_more_than_the_window_is_under_way_and_all_of_it_in_the_end() {
        let total = 3 * CHECKPOINT_WINDOW_BYTES + 5;
        let mut transfer = transfer(total);
        while transfer.next_offset < total {
            assert!(send(&mut transfer, Time::ZERO, 0) > 0);
            assert!(transfer.next_offset - transfer.acknowledged <= CHECKPOINT_WINDOW_BYTES);
            let received = (transfer.acknowledged + 1_000_000).min(transfer.next_offset);
            transfer.note_received_bytes(received, 0);
        }
        assert_eq!(send(&mut transfer, Time::ZERO, 0), 0);
    }

    #[test]
    fn one_read_is_under_way_at_a_time() {
        let mut transfer = transfer(CHECKPOINT_WINDOW_BYTES);
        assert!(transfer.next_read(Time::ZERO, 0).is_some());
        assert_eq!(transfer.next_read(Time::ZERO, 0), None);
    }

    #[test]
    fn a_transfer_keeps_to_its_rate_and_gives_no_credit_for_idle_time() {
        let mib = 1 << 20;
        let mut transfer = transfer(100 * mib);
        for started in [1, 1000] {
            let mut sent = 0;
            for tick in 0..200 {
                sent += send(&mut transfer, Time::from_secs(started) + Time::from_millis(5) * tick, 8 * mib);
                transfer.note_received_bytes(transfer.next_offset, 0);
            }
            assert!((7 * mib..=9 * mib).contains(&sent), "{sent} bytes in a second");
        }
    }

    #[test]
    fn nothing_is_sent_before_the_question_is_answered() {
        let mut transfer = transfer(1000);
        send(&mut transfer, Time::ZERO, 0);
        transfer.request_offset();
        assert_eq!(transfer.next_read(Time::ZERO, 0), None);
        transfer.question_round = Some(7);
        transfer.note_received_bytes(1000, 6);
        assert_eq!(transfer.question_round, Some(7), "the answer to an earlier question");
        transfer.note_received_bytes(300, 8);
        assert_eq!((transfer.acknowledged, transfer.next_offset, transfer.question_round), (300, 300, None));
    }
}
