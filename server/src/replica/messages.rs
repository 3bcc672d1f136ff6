//! What a replica is told ([`Input`]), and what it asks its caller to do ([`Output`]).

use bytes::Bytes;
use quorate_protocol::peer::{Append, CheckpointChunk, PeerMessage, Postscript};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Index, Member, NodeId, Term};
use thiserror::Error;

use super::{Checkpoint, HardState, Membership, Terms, Time};
use crate::replica::disk_work::{Durable, LogCommand, PieceCommand, PieceEvent, ReadFor};

/// An event that the replica handles.
#[derive(Clone, Debug)]
pub enum Input<'a> {
    /// Time has passed.
    Tick,
    /// The outgoing connection to this member is up.
    Connected(Member),
    /// The outgoing connection to the given node is down. Messages sent on it may be lost.
    Disconnected(NodeId),
    /// A message from a replica of this cluster has arrived.
    Message {
        /// The sender.
        from: Member,
        /// The message.
        message: &'a PeerMessage<'a>,
    },
    /// A vote, or where a replica's log ends, has arrived with [`Postscript::Committed`].
    Ballot {
        /// The sender.
        from: Member,
        /// The message.
        message: &'a PeerMessage<'a>,
        /// The index by which the sender knows its own admission to be committed, and that entry's term.
        committed: (Index, Term),
    },
    /// Part of a long message has arrived, which shows that the sender is alive. On a slow connection, the
    /// rest may take longer than an election timeout.
    Receiving {
        /// The sender.
        from: NodeId,
        /// When the first bytes of the message arrived.
        began: Time,
    },
    /// The log has made entries durable.
    Durable(Durable),
    /// The log was read for a follower, as [`Output::ReadLog`] asked.
    LogRead {
        /// The follower for which the log was read.
        to: ReadFor,
        /// The result.
        read: LogRead,
    },
    /// The search for a checkpoint that can be sent to a follower has ended ([`Output::OpenCheckpoint`]).
    CheckpointOpened {
        /// The follower for which the checkpoint was opened.
        to: ReadFor,
        /// The newest checkpoint; `None` if there is none that can be sent.
        checkpoint: Option<Checkpoint>,
    },
    /// An [`Output::Piece`] was carried out.
    Piece(PieceEvent),
    /// The leader's log no longer has all entries after the checkpoint that is being sent to this follower.
    /// So the leader must send a newer checkpoint.
    CheckpointSuperseded(NodeId),
    /// This node has no space for the checkpoint that it receives. This answers [`PieceCommand::OpenPart`] and
    /// [`PieceCommand::StorePart`].
    PartBlocked {
        /// The checkpoint's index.
        index: Index,
        /// The reason why there is no space. This node reports it to the leader.
        obstacle: Obstacle,
    },
    /// The checkpoint that this node has received is durable and loaded. This answers
    /// [`Output::InstallPart`].
    PartInstalled {
        /// The first index of each term, up to the checkpoint's index.
        terms: Terms,
        /// The voting members at the checkpoint's index.
        members: Membership,
    },
    /// The checkpoint at this index, which this node has received, was damaged. Its file was removed. This
    /// answers [`Output::InstallPart`].
    PartDamaged(Index),
}

impl<'a> Input<'a> {
    /// The input for a message that has arrived with this postscript.
    pub fn message(from: Member, message: &'a PeerMessage<'a>, postscript: Option<&Postscript>) -> Self {
        match postscript {
            Some(&Postscript::Committed(index, term)) => {
                Self::Ballot { from, message, committed: (index, term) }
            }
            _ => Self::Message { from, message },
        }
    }
}

/// The result of a read of the log for a follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogRead {
    /// At least one whole entry, beginning with the index that was asked for.
    Entries(Bytes),
    /// The log begins after the index that was asked for: a checkpoint has replaced the older entries.
    Dropped,
    /// The entries cannot be read now.
    Unreadable,
}

/// An action that the caller must take. Outputs are carried out in their order.
#[derive(Clone, PartialEq, Debug)]
pub enum Output {
    /// Store this term and vote durably before carrying out any later output.
    HardState(HardState),
    /// Store this term and vote durably before carrying out any later output. The same write must also record
    /// that this node leads in that term.
    Lead(HardState),
    /// This node's damaged log must be repaired up to this entry. Store the entry's term and index durably
    /// before carrying out any later output. `None` means that the log is repaired: remove the stored values.
    Held(Option<(Term, Index)>),
    /// Store the voting members durably before carrying out any later output (R26).
    Members(Membership),
    /// Append entries to the log, or truncate it; only the node gives the log other commands. The answer to an
    /// append is [`Input::Durable`].
    Log(LogCommand),
    /// Send a message. The message may get lost.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Read entries from the log. The answer is [`Input::LogRead`]. This output never asks for entries that
    /// may still be truncated.
    ReadLog {
        /// The follower that needs the entries.
        to: ReadFor,
        /// The first entry.
        from: Index,
        /// The last entry that may be read. It is committed, and durable on this node.
        through: Index,
        /// The read stops after this many bytes, but returns at least one entry.
        bytes_max: usize,
    },
    /// Open a checkpoint to send it to a follower: the newest one after which the log has all entries. The
    /// answer is [`Input::CheckpointOpened`].
    OpenCheckpoint {
        /// The follower that needs the checkpoint.
        to: ReadFor,
        /// Whether to check the whole checkpoint first. This is done after a follower has received a damaged
        /// one.
        verify: bool,
    },
    /// Read or write a piece of a checkpoint. The answer is [`Input::Piece`]. A write that finds no space gets
    /// [`Input::PartBlocked`].
    Piece(PieceCommand),
    /// Check a checkpoint that has arrived completely, make it durable, and load it into memory, without
    /// replacing the current data yet. The answer is [`Input::PartInstalled`] or [`Input::PartDamaged`].
    InstallPart {
        /// The checkpoint's index.
        index: Index,
    },
    /// Replace the data in memory with the data of the checkpoint that was loaded.
    Restore {
        /// The index of the loaded checkpoint.
        index: Index,
        /// `None` if the current log continues after the checkpoint. `Some` means that an empty log must
        /// replace the current one. The number is the `generation` of later appends, so that late
        /// syncs of the old log do not count.
        generation: Option<u64>,
    },
    /// Apply committed entries. The first one follows the last applied entry.
    Apply(Bytes),
    /// Warn the operator about a message of another replica, for instance because it breaks a rule of
    /// replication.
    Report(String),
    /// Log a step of an election for the operator, for instance a new leader or the beginning of a campaign.
    Note(String),
    /// Stop the node and leave its files untouched, because going on would break a rule.
    Stop(String),
}

/// A message to another replica. It borrows no bytes, so it can be queued.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// An append. Its entries share their memory with the log and the messages to other followers.
    Append {
        /// The append without its entries: the field `entries` in `head` is empty.
        head: Append<'static>,
        /// Whole entries.
        entries: Bytes,
    },
    /// A piece of a checkpoint.
    Chunk {
        /// The message without the piece: the field `bytes` in `head` is empty.
        head: CheckpointChunk<'static>,
        /// The bytes of the piece.
        bytes: Bytes,
    },
    /// A vote, or where this replica's log ends.
    Ballot {
        /// The message.
        message: PeerMessage<'static>,
        /// The index by which this replica knows its own admission to be committed, and that entry's term.
        committed: (Index, Term),
    },
    /// Any other message.
    Small(PeerMessage<'static>),
}

impl Message {
    /// Returns the message in the form that can be encoded and sent.
    pub fn to_wire(&self) -> PeerMessage<'_> {
        match self {
            Self::Append { head, entries } => PeerMessage::Append(Append { entries, ..head.clone() }),
            Self::Chunk { head, bytes } => {
                PeerMessage::CheckpointChunk(CheckpointChunk { bytes, ..head.clone() })
            }
            Self::Ballot { message, .. } | Self::Small(message) => message.clone(),
        }
    }

    /// What is sent after the message.
    pub fn postscript(&self) -> Option<Postscript> {
        match self {
            Self::Ballot { committed: (index, term), .. } => Some(Postscript::Committed(*index, *term)),
            _ => None,
        }
    }

    /// The index of the first entry in the message, if there is one.
    pub fn first_entry(&self) -> Option<Index> {
        match self {
            Self::Append { head, entries } if !entries.is_empty() => Some(head.previous_index + 1),
            _ => None,
        }
    }
}

/// The reason why a write was not appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ProposeError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// Too few replicas are reachable.
    #[error("{have} of the {need} nodes that a write needs are reachable: start more of them first")]
    NoQuorum {
        /// Reachable replicas, this node included.
        have: u8,
        /// The quorum (n).
        need: u8,
    },
    /// This leader was elected just now, and does not know yet which replicas are reachable.
    #[error("the leader was elected just now, and has not heard from the other nodes yet: try again")]
    JustElected,
    /// Too many bytes wait for other replicas, for this node's disk, or to be applied.
    #[error(
        "too many bytes of writes wait to be committed, applied, or stored on the leader's disk: try again"
    )]
    Overloaded,
    /// A leadership transfer is under way.
    #[error("leadership is being transferred to another node: try again")]
    HandingOver,
}

/// The reason why a member was not admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum AdmitError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// This cluster has no such node.
    #[error(
        "there is no node {0} in this cluster: give the number of the node whose data directory was replaced"
    )]
    Unknown(NodeId),
    /// The node is a learner.
    #[error("node {0} is a learner: make it a voting member with 'quorate members add {0}=HOST:PORT'")]
    Learner(NodeId),
    /// The node is the leader, which is a member already.
    #[error("node {0} leads, so it is a voting member already")]
    Leads(NodeId),
    /// The node is a voting member already.
    #[error("node {0} is a voting member already")]
    IsMember(NodeId),
    /// The node is not connected, or lacks entries.
    #[error("node {0} cannot be reached, or has not caught up yet: start it, or try again later")]
    NotCaughtUp(NodeId),
    /// The previous admission or the first entry of the leader's term is not committed yet, or a leadership
    /// transfer is under way.
    #[error(
        "another change of the members is not complete yet, or the leader has just changed or is about to \
         change: try again"
    )]
    Busy,
    /// Too few voting replicas are reachable to commit the admission.
    #[error(
        "{have} of the {need} voting nodes needed to admit a node are reachable: start more of them first"
    )]
    NoQuorum {
        /// How many voting replicas are reachable, this node included.
        have: u8,
        /// How many voting replicas must be reachable. The new member does not count.
        need: u8,
    },
}

/// The reason why the configuration was not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ConfigureError {
    /// This node does not lead.
    #[error("this node is not the leader: ask the leader")]
    NotLeader,
    /// The settings name a fixed leader.
    #[error("the leader is fixed by --leader, so the members and the quorum cannot be changed")]
    Fixed,
    /// The change would remove the leader.
    #[error("node {0} leads: transfer the leadership to another node first")]
    Leads(NodeId),
    /// A new voting member is not connected, or lacks entries.
    #[error("node {0} cannot be reached, or has not caught up yet: start it, or try again later")]
    NotCaughtUp(NodeId),
    /// Another change or the first entry of the leader's term is not committed yet, or a leadership transfer
    /// is under way.
    #[error(
        "another change of the members is not complete yet, or the leader has just changed or is about to \
         change: try again"
    )]
    Busy,
    /// Too few voting replicas are reachable to commit the change.
    #[error(
        "{have} of the {need} voting nodes needed for this change are reachable: start more of them first. \
         If too few nodes are left for writes, lower the quorum with 'quorate quorum'"
    )]
    NoQuorum {
        /// How many voting replicas are reachable, this node included.
        have: u8,
        /// How many voting replicas must be reachable.
        need: u8,
    },
}
