//! Commands for the log and for the files of checkpoints, and their results.
//!
//! The replica decides on most commands, the node passes them on, and other threads carry them out. All three
//! use the types here, so a command keeps its form on its way. They are plain data, so the replica stays pure.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{Index, NodeId};

/// A command for the log. Commands are executed in order, except that [`DropBefore`](Self::DropBefore) comes
/// first, because it frees space. But `DropBefore` leaves the entries that a queued `Truncate` will remove,
/// because the log cannot be truncated at a point before its first segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogCommand {
    /// Append entries.
    Append {
        /// A number that the resulting event repeats. The replica raises it with each truncation. So the
        /// replica can ignore events about entries that were truncated meanwhile (R12).
        generation: u64,
        /// The index of the first entry.
        first: Index,
        /// The index of the last entry.
        last: Index,
        /// The highest known commit index.
        commit: Index,
        /// The entries, without gaps.
        entries: Bytes,
    },
    /// Remove every entry after `after`.
    Truncate {
        /// The new `generation`, which later appends carry and the resulting event repeats (R12).
        generation: u64,
        /// The last entry that remains.
        after: Index,
    },
    /// Remove the segments that contain only entries before this index.
    DropBefore(Index),
    /// Replace the log with an empty one that begins after `after`. A durable checkpoint contains all earlier
    /// entries. Other commands that are still in the queue are discarded.
    Restart {
        /// The resulting event repeats this number, so that the node knows which command has
        /// been executed.
        generation: u64,
        /// The last entry in the checkpoint.
        after: Index,
    },
}

/// The log's report that a batch of entries is durable, together with all entries before it. With the
/// durability setting `os`, they are only written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Durable {
    /// The `generation` in the append commands. The replica ignores this report if it has truncated the log
    /// after these commands (R12).
    pub generation: u64,
    /// The index of the batch's last entry.
    pub index: Index,
    /// The time from the submission of the batch's oldest append to the end of the batch's sync.
    pub disk: Duration,
    /// The time that the write and the sync took. This is a part of `disk`.
    pub sync: Duration,
    /// The number of entries in the batch.
    pub entries: u64,
    /// The size of the batch's entries in bytes.
    pub bytes: u64,
}

/// Identifies a read of the leader's log or checkpoint for a follower. If this node has stopped leading since
/// it asked for the read, the data that was read is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ReadFor {
    /// The follower.
    pub node: NodeId,
    /// The number of times that this replica had become leader, since its start, when it asked for the read.
    /// If it has become leader again since, the read is outdated.
    pub leadership: u64,
}

/// A command for a piece of a checkpoint that a leader sends to a follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PieceCommand {
    /// Read from the checkpoint that was opened for a follower.
    Read {
        /// The follower that needs the bytes.
        to: ReadFor,
        /// The checkpoint's index.
        index: Index,
        /// The offset of the first byte to read.
        offset: u64,
        /// The maximum number of bytes to read.
        bytes_max: usize,
    },
    /// Find out how much of this checkpoint an interrupted transfer has stored on this node. Remove the
    /// unfinished files of all other checkpoints.
    OpenPart {
        /// The checkpoint's index.
        index: Index,
        /// The size of the whole checkpoint in bytes.
        total_bytes: u64,
    },
    /// Write the next received piece of a checkpoint to its unfinished file.
    StorePart {
        /// The checkpoint's index.
        index: Index,
        /// The offset of the piece in the file.
        offset: u64,
        /// The bytes of the piece.
        bytes: Bytes,
    },
}

/// The result of a [`PieceCommand`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PieceEvent {
    /// The result of [`PieceCommand::Read`].
    Read {
        /// The follower for which the checkpoint was read.
        to: ReadFor,
        /// The checkpoint's index.
        index: Index,
        /// The offset at which `bytes` begin in the checkpoint's file.
        offset: u64,
        /// At least one byte; `None` if the bytes cannot be read.
        bytes: Option<Bytes>,
    },
    /// The result of [`PieceCommand::OpenPart`] and [`PieceCommand::StorePart`].
    Stored {
        /// The checkpoint's index.
        index: Index,
        /// The number of bytes that this node has stored, from the beginning of the file.
        bytes: u64,
    },
}
