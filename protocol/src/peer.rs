//! The messages between replicas.
//!
//! Each node connects to every other node, and sends on the connection that it has opened. The handshake
//! identifies the sender, so messages do not name it. Any message may be lost with its connection, repeated,
//! or late. Therefore the receiver decides only by term and index whether a message still applies.
//!
//! A [`Postscript`] may follow a message in its frame.
//!
//! Numbers such as R8 are the rules in `docs/internals/replication.md`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::extension::Timestamp;
use crate::message::bounded;
use crate::response::Obstacle;
use crate::vitals::Vitals;
use crate::{ClusterId, Index, MessageError, NodeId, NodeSet, Term, frame, parse};

/// The largest [`Postscript::Ballast`] that a replica sends.
pub const BALLAST_BYTES_MAX: usize = 1 << 20;

/// The largest number of checksums in a [`Postscript::Checksums`].
pub const CHECKSUMS_MAX: usize = 8;

/// One message from one replica to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PeerMessage<'a> {
    /// The sender has stored the id of this cluster (R26). Sent as soon as the id is stored, on every new
    /// connection, and with the postscripts by which replicas compare checksums and clocks.
    Stored(ClusterId),
    /// Entries for a follower's log, or a heartbeat.
    Append(#[serde(borrow)] Append<'a>),
    /// Tells the leader which entries a follower holds.
    Ack(Ack),
    /// Tells the leader that a follower did not accept an append.
    Reject(Reject),
    /// A candidate's request for a vote or pre-vote.
    RequestVote(RequestVote),
    /// The answer to a request for a vote.
    Vote(Vote),
    /// The leader transfers leadership, and asks the receiver to campaign at once.
    TimeoutNow(TimeoutNow),
    /// A replica with a damaged log asks where the logs of the others end.
    Inquire(Inquire),
    /// The answer to an inquiry, from a replica whose log is intact.
    Position(Position),
    /// A piece of a checkpoint. A follower gets a checkpoint if the leader's log no longer has the entries
    /// that the follower needs.
    CheckpointChunk(#[serde(borrow)] CheckpointChunk<'a>),
    /// Tells the leader how much of a checkpoint a follower has.
    CheckpointAck(CheckpointAck),
    /// A follower asks how far it must apply the log to answer linearizable reads (R46).
    ReadQuestion(ReadQuestion),
    /// The leader's answer to that question.
    ReadIndex(ReadIndex),
}

/// What a replica adds to a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Postscript {
    /// After a [`Vote`] or a [`Position`]: the sender knows that the log is committed up to this index, and
    /// that it has become a voting member by then (R27). The term is that of the entry at this index. An index
    /// of 0 says nothing. The term is 0 if the index is that of an admission which the sender's log may lack.
    Committed(Index, Term),
    /// Never sent. It keeps the numbers of the later variants.
    Unused1,
    /// After [`PeerMessage::Stored`]: what the sender has applied (R31).
    Checksums {
        /// The sender's running checksum of its applied entries, at a few ascending indexes. The first is where
        /// its checksum begins, and the last is its last applied entry.
        #[serde(deserialize_with = "bounded::<_, _, CHECKSUMS_MAX>")]
        samples: Vec<(Index, u64)>,
        /// The nodes from which the sender differs, or may differ: all except those that it has found equal as
        /// far as its difference from the receiver.
        differs_from: NodeSet,
    },
    /// Never sent. It keeps the numbers of the later variants.
    Unused3,
    /// After [`PeerMessage::Stored`]: repeats the question of a [`Vitals`](Self::Vitals), and answers it.
    ClockAnswer(ClockQuestion, ClockAnswer),
    /// After [`PeerMessage::Stored`]: asks what the receiver's clock shows (R40), and tells the sender's
    /// vitals (R44).
    Vitals(ClockQuestion, Vitals),
    /// After [`PeerMessage::Stored`]: the sender's monotonic clock, and padding that probes the bandwidth (R44).
    Ballast(Duration, #[serde(with = "serde_bytes")] Vec<u8>),
    /// After [`PeerMessage::Stored`]: repeats the time of such a probe, and adds the receiver's monotonic clock.
    BallastArrived(Duration, Duration),
    /// After [`PeerMessage::Stored`]: an operator has named the receiver to succeed the leader of this term (R45).
    Chosen(Term),
    /// After [`PeerMessage::Stored`]: a client of the sender asks for a leadership transfer.
    HandOver(HandOverRequest),
}

/// A request for a leadership transfer that a follower passes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandOverRequest {
    /// The term whose leader is to give way.
    pub term: Term,
    /// The new leader; none if any replica may lead.
    pub to: Option<NodeId>,
    /// The last entry that the follower had applied when it checked the client's permissions.
    pub applied: Index,
}

/// Says when a replica has asked for the time, so that it knows how old the answer can be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockQuestion {
    /// A random number of the process that asks.
    pub process: u64,
    /// The monotonic clock of that process, in milliseconds.
    pub asked_ms: u64,
}

/// What a replica says about its clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockAnswer {
    /// What its wall clock shows.
    pub wall_clock: Timestamp,
    /// The time that it goes by. This is its wall clock, unless it takes that for wrong.
    pub time: Timestamp,
    /// Whether a majority has agreed with that time, or a leader has gone by it.
    pub is_established: bool,
    /// No replica reads this. It keeps the length of the message.
    pub unused: bool,
}

impl<'a> PeerMessage<'a> {
    /// Appends the message and its postscript to `out`, as one frame.
    pub fn encode(&self, postscript: Option<&Postscript>, out: &mut Vec<u8>) {
        match postscript {
            Some(postscript) => frame::encode(&(self, postscript), out),
            None => frame::encode(self, out),
        }
    }

    /// Reads a message and its postscript from the body of a frame.
    pub fn parse(body: &'a [u8]) -> Result<(Self, Option<Postscript>), MessageError> {
        match parse(body) {
            Err(MessageError::TrailingBytes(_)) => {
                parse(body).map(|(message, postscript)| (message, Some(postscript)))
            }
            parsed => parsed.map(|message| (message, None)),
        }
    }
}

/// Entries that follow the entry at (`previous_index`, `previous_term`). Without entries, this is a
/// heartbeat, or a question whether the logs match up to that entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Append<'a> {
    /// The leader's term.
    pub term: Term,
    /// The index of the entry before the first one sent.
    pub previous_index: Index,
    /// The term of the entry at `previous_index`.
    pub previous_term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// The number of the leader's heartbeat. The follower repeats it in its answer. 0 if no immediate answer
    /// is needed.
    pub round: u64,
    /// Complete entries, one after the other, in the format of [`crate::entry`].
    #[serde(with = "serde_bytes")]
    pub entries: &'a [u8],
}

/// Tells the leader which entries a follower holds. It is valid only in the leader's term (R12).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ack {
    /// The follower's current term.
    pub term: Term,
    /// The follower holds all entries up to this index durably, and they match the leader's log.
    pub durable: Index,
    /// The follower has applied all entries up to this index.
    pub applied: Index,
    /// How long before this ack the follower applied the entry at `applied`, in microseconds on its own
    /// clock. At most about 71 minutes.
    pub applied_ago_us: u32,
    /// The `round` of the append that this ack answers. 0 if the ack only reports that entries became
    /// durable. Also 0 if the follower cannot accept entries now: then a [`Reject`] follows and returns the
    /// round.
    pub round: u64,
    /// How long it took the follower to make an entry durable after receiving it, in microseconds. The time
    /// is that of the oldest entry that became durable since the previous ack. If no entry became durable,
    /// the ack repeats the time of the previous one.
    pub disk_us: u32,
    /// How long the follower's last write to its log took, sync included, in microseconds.
    pub sync_us: u32,
}

/// Tells the leader that a follower did not accept an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reject {
    /// The follower's current term.
    pub term: Term,
    /// The `previous_index` of the append. With [`RejectReason::Blocked`], the last index up to which the
    /// logs are known to match.
    pub previous_index: Index,
    /// The `round` of the append. By returning it, even a follower that cannot accept entries now confirms
    /// that it recognises the leader.
    pub round: u64,
    /// The reason.
    pub reason: RejectReason,
}

/// Why a follower did not accept an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RejectReason {
    /// The sender's term is lower than the follower's (R7).
    StaleTerm,
    /// The sender is not the leader of this term (R7).
    NotLeader,
    /// The follower has no entry at `previous_index`, or its entry there has another term.
    Mismatch {
        /// The last index at which the logs could match. The leader should continue with the entry after it.
        hint: Index,
    },
    /// The follower cannot accept entries now. The leader should ask again with a heartbeat.
    Blocked(Obstacle),
}

/// Asks the leader for the index of the linearizable reads that a follower has received so far.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ReadQuestion {
    /// The follower's current term.
    pub term: Term,
    /// A random number of the process that asks.
    pub process: u64,
    /// The number of the question. It rises while that process runs.
    pub number: u64,
}

/// The answer to a [`ReadQuestion`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReadIndex {
    /// The question.
    pub question: ReadQuestion,
    /// No later entry was committed when the question was sent.
    pub index: Index,
    /// The time by which the leader removes expired keys (R32); none while it still compares its clock (R40).
    pub time: Option<Timestamp>,
}

/// A candidate's request for a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RequestVote {
    /// The term in which the candidate wants to lead.
    pub term: Term,
    /// Whether this is a pre-vote, which only asks whether the receiver would vote for the candidate (R9).
    pub pre_vote: bool,
    /// Whether the candidate campaigns because of a leadership transfer. Then a replica may vote for it
    /// although it still hears the leader (R9).
    pub hand_over: bool,
    /// The index of the candidate's last entry.
    pub last_index: Index,
    /// The term of the candidate's last entry. With `last_index` it shows whether the candidate's log is at
    /// least as new as the receiver's. If it is older, the receiver does not vote for the candidate (R8).
    pub last_term: Term,
}

/// Asks a follower to campaign, because the leader is transferring its leadership. The follower already has
/// all of the leader's entries, and may campaign although it still hears the leader. If `needs` is not 0, the
/// message only asks whether the follower could be elected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
    /// If this is 0, the follower campaigns, beginning with a pre-vote as in any election.
    ///
    /// Any other value is the number of pre-votes that the follower must collect, its own included. If it
    /// gets them, it only offers to lead, and does not start an election yet. Only a leader of release 0.1.7
    /// asks this, of a follower whose vitals it lacks.
    pub needs: u8,
}

/// A replica that has lost entries, and does not hear a leader, asks the others where their logs end (R19).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquire {
    /// The receiver raises its own term to this one before it answers. From then on it refuses entries from
    /// leaders of earlier terms. So those leaders cannot extend its log after it has answered.
    pub term: Term,
    /// Whether the receiver answers without raising its own term. A sender that has no contact with a leader
    /// sets this in its first inquiry, to learn whether enough replicas would answer (R9). A sender that has
    /// contact with its leader also sets it, but asks only that leader, in the current term.
    pub pre_vote: bool,
    /// A random number that identifies this inquiry. The answer repeats it.
    pub question: u64,
}

/// Tells where a replica's log ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The current term of the replica that answers.
    pub term: Term,
    /// The field `pre_vote` of the [`Inquire`] that this answers.
    pub pre_vote: bool,
    /// The random number of the [`Inquire`] that this answers.
    pub question: u64,
    /// The index of the last entry in the log of the replica that answers.
    pub last_index: Index,
    /// The term of the last entry in the log of the replica that answers.
    pub last_term: Term,
}

/// The answer to a [`RequestVote`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vote {
    /// The voter's current term.
    pub term: Term,
    /// Whether this answers a request for a pre-vote.
    pub pre_vote: bool,
    /// Whether the vote is given.
    pub granted: bool,
}

/// A piece of a checkpoint file. If `bytes` is empty, the message only asks how much of the file the follower
/// has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointChunk<'a> {
    /// The leader's term.
    pub term: Term,
    /// The last entry in the checkpoint. It identifies the file, because all replicas have equal files for
    /// the same entry.
    pub index: Index,
    /// The size of the whole file in bytes.
    pub total_bytes: u64,
    /// The position of the piece in the file.
    pub offset: u64,
    /// 0 if the message carries bytes of the file. A message without bytes asks how much of the file the
    /// follower has. This number identifies that question, and the ack repeats it.
    pub round: u64,
    /// The bytes of the piece, at most [`crate::limits::CHECKPOINT_CHUNK_BYTES_MAX`].
    #[serde(with = "serde_bytes")]
    pub bytes: &'a [u8],
}

/// Tells the leader how much of a checkpoint a follower has. The follower sends it after writing each piece,
/// and as the answer to a question.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointAck {
    /// The follower's current term.
    pub term: Term,
    /// The last entry in the checkpoint.
    pub index: Index,
    /// The number of the question that this ack answers; 0 if it answers none.
    pub round: u64,
    /// The follower's progress.
    pub state: CheckpointState,
}

/// A follower's progress with a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CheckpointState {
    /// The follower has written this many bytes from the start of the file. Once it has the whole file, it
    /// checks and loads it.
    Received(u64),
    /// The follower has installed the checkpoint, or does not need it. The leader should send entries.
    Installed,
    /// The checksums of the complete file are wrong, and the follower has deleted it. The leader should start
    /// again.
    Damaged,
    /// The follower cannot accept the checkpoint now. The leader should ask again later.
    Blocked(Obstacle),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vitals::Rank;

    #[test]
    fn a_postscript_follows_the_bytes_of_its_message() {
        let vote = PeerMessage::Vote(Vote { term: 4, pre_vote: false, granted: true });
        let checksums =
            Postscript::Checksums { samples: vec![(7, 1 << 35)], differs_from: NodeSet::default() };
        let question = ClockQuestion { process: 6, asked_ms: 7 };
        let answer = ClockAnswer { wall_clock: 8, time: 9, is_established: true, unused: false };
        let node = |id: u8| crate::NodeId::try_from(id).unwrap();
        let [not_voting, not_storing, slow, tested] = [1, 2, 3, 4].map(|id| node(id).into());
        let vitals = Vitals {
            ceiling: Rank::Handicapped,
            not_voting,
            not_storing,
            slow,
            tested,
            clogged_leader: Some(node(5)),
            load: Some(9),
            is_overloaded: false,
            excuse: Some((Rank::Late, 10)),
            sync: Duration::new(11, 12),
            memory_bytes_max: 13,
            is_memory_full: true,
            data_bytes_max: Some(14),
        };
        for (postscript, body) in [
            (None, &[5, 4, 0, 1][..]),
            (Some(Postscript::Committed(9, 3)), &[5, 4, 0, 1, 0, 9, 3]),
            (Some(checksums), &[5, 4, 0, 1, 2, 1, 7, 0x80, 0x80, 0x80, 0x80, 0x80, 1, 0]),
            (
                Some(Postscript::HandOver(HandOverRequest { term: 6, to: None, applied: 7 })),
                &[5, 4, 0, 1, 9, 6, 0, 7],
            ),
            (Some(Postscript::ClockAnswer(question, answer)), &[5, 4, 0, 1, 4, 6, 7, 8, 9, 1, 0]),
            (
                Some(Postscript::Vitals(question, vitals)),
                &[5, 4, 0, 1, 5, 6, 7, 2, 2, 4, 8, 16, 1, 5, 1, 9, 0, 1, 1, 10, 11, 12, 13, 1, 1, 14],
            ),
            (Some(Postscript::Ballast(Duration::new(1, 2), vec![0; 3])), &[5, 4, 0, 1, 6, 1, 2, 3, 0, 0, 0]),
            (
                Some(Postscript::BallastArrived(Duration::new(1, 2), Duration::ZERO)),
                &[5, 4, 0, 1, 7, 1, 2, 0, 0],
            ),
            (Some(Postscript::Chosen(3)), &[5, 4, 0, 1, 8, 3]),
        ] {
            let mut framed = Vec::new();
            vote.encode(postscript.as_ref(), &mut framed);
            assert_eq!(&framed[frame::HEADER_BYTES..], body);
            assert_eq!(PeerMessage::parse(body), Ok((vote.clone(), postscript)));
        }
    }

    #[test]
    fn too_many_checksums_and_bytes_after_a_postscript_are_refused() {
        let too_many = [&[5, 4, 0, 1, 2, CHECKSUMS_MAX as u8 + 1][..], &[0; 2 * CHECKSUMS_MAX + 3]].concat();
        assert!(PeerMessage::parse(&too_many).is_err());
        assert_eq!(PeerMessage::parse(&[5, 4, 0, 1, 0, 9, 3, 9]), Err(MessageError::TrailingBytes(1)));
    }
}
