//! The requests of clients.
//!
//! A connection can carry many requests at once. The client gives each request an id, and answers come in any
//! order. Keys and values are not copied: they refer to the buffer with the received bytes.
//!
//! Numbers such as R24 are the rules in `docs/internals/replication.md`.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::message::bounded;
use crate::{ConfigurationChange, Index, NodeId, SequenceNumber, SessionId, Term, limits};

/// The `deadline_ms` of a ping that says: the client has given up calls, because this connection is too slow for them.
/// Otherwise a leader would not know of the writes that never reach it.
pub const CONGESTED_PING_MS: u32 = 1;

/// One request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request<'a> {
    /// The id of the request, which its responses repeat.
    pub id: u64,
    /// How long the client waits, in milliseconds; 0 if there is no deadline.
    pub deadline_ms: u32,
    /// What the server should do.
    #[serde(borrow)]
    pub operation: Operation<'a>,
}

/// The operation that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operation<'a> {
    /// Reads the value of a key.
    Get {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The key.
        #[serde(with = "serde_bytes")]
        key: &'a [u8],
    },
    /// Reads one page of the keys of a range, in order.
    Scan {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The range to read.
        #[serde(borrow)]
        range: Range<'a>,
        /// The most items on the page, at most [`limits::SCAN_ITEMS_MAX`].
        items_max: u32,
    },
    /// Changes the store.
    Write {
        /// How the write is acknowledged.
        options: WriteOptions,
        /// The change.
        #[serde(borrow)]
        write: Write<'a>,
    },
    /// Asks for the status of the node.
    Status {
        /// Whether to include histograms of the disk and the followers' lag.
        histograms: bool,
    },
    /// Does nothing. The answer shows that the connection is alive.
    Ping,
    /// Asks the leader to make a replica a voting member again after its data directory was replaced.
    Admit {
        /// The node of the replica.
        node: NodeId,
    },
    /// Asks the leader to transfer leadership to another replica.
    HandOver {
        /// The replica that should lead; if none is given, the one with the longest log.
        to: Option<NodeId>,
    },
    /// Opens a session. A write in a session can be sent again, and still happens only once (R24). The index
    /// of the log entry that opens the session is the session's id.
    OpenSession,
    /// Closes a session. Succeeds even if the session does not exist.
    CloseSession {
        /// The session.
        session: SessionId,
    },
    /// Reports every change of a range, in order, until the watch is cancelled. Any replica can do this.
    Watch {
        /// The range to watch.
        #[serde(borrow)]
        range: Range<'a>,
        /// Report the changes after this entry; if none is given, after the last entry that the node has
        /// applied.
        after: Option<Token>,
    },
    /// Ends a watch on this connection, or makes a write stop waiting for more copies. A watch gets no
    /// further responses. A write gets its last response at once, and is not undone. Succeeds even if there
    /// is no such request.
    Cancel {
        /// The id of the request that began the watch, or of the write.
        request: u64,
    },
    /// Asks for the members of the cluster.
    Members,
    /// Asks the leader to change the members or the quorum. The answer comes once the change is complete, so
    /// that removed nodes can be stopped.
    Configure(ConfigurationChange),
    /// Asks what is wrong with the machine or the certificates of the node.
    Warnings,
}

/// How fresh a read must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    /// The read sees every write that was committed before the read began (R21). Only the leader answers.
    Linearizable,
    /// The read sees the log at least up to the given position. The client gives the latest position that it
    /// has read or written (R23).
    Session(Token),
    /// The read sees some committed prefix of the log. Any replica answers at once.
    Local,
    /// Like [`Linearizable`](Self::Linearizable), but any member answers (R46). One that cannot do so names the leader.
    LinearizableAtMember,
}

impl Consistency {
    /// Whether the read sees every write that was committed before it began.
    #[inline]
    pub fn is_linearizable(self) -> bool {
        matches!(self, Self::Linearizable | Self::LinearizableAtMember)
    }
}

/// A log position: the last entry that a client has seen. The client's later session reads must not return
/// older data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[doc(alias = "position")]
pub struct Token {
    /// The term of the entry at `index`.
    pub term: Term,
    /// The last entry seen.
    pub index: Index,
}

/// A range of keys from `start`, which is included, to `end`, which is not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Range<'a> {
    /// The first key. If empty, the range begins with the first key of the store.
    #[serde(with = "serde_bytes")]
    pub start: &'a [u8],
    /// The end of the range.
    #[serde(borrow)]
    pub end: RangeEnd<'a>,
}

/// The end of a range of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RangeEnd<'a> {
    /// The range ends with the last key of the store.
    Open,
    /// The range ends before this key.
    Before(#[serde(with = "serde_bytes")] &'a [u8]),
    /// The range ends after the last key that begins with this prefix.
    Prefix(#[serde(with = "serde_bytes")] &'a [u8]),
}

impl Range<'_> {
    /// Checks that the range can contain a key.
    #[inline]
    pub fn check(&self) -> Result<(), InvalidRequest> {
        let can_have_keys = match self.end {
            RangeEnd::Open => true,
            // No key is empty, so the lowest possible key is a single zero byte.
            RangeEnd::Before(end) => self.start.max(&[0]) < end,
            RangeEnd::Prefix(prefix) => self.start <= prefix || self.start.starts_with(prefix),
        };
        if can_have_keys { Ok(()) } else { Err(InvalidRequest::EmptyRange) }
    }
}

impl RangeEnd<'_> {
    /// Whether a key is inside the range. The key must not be below the range's start.
    pub fn includes(&self, key: &[u8]) -> bool {
        match self {
            Self::Open => true,
            Self::Before(end) => key < *end,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

/// A copy of a [`Range`] that outlives the request that contained it.
#[derive(Debug)]
pub struct OwnedRange {
    start: Vec<u8>,
    end: OwnedRangeEnd,
}

#[derive(Debug)]
enum OwnedRangeEnd {
    Open,
    Before(Vec<u8>),
    Prefix(Vec<u8>),
}

impl From<Range<'_>> for OwnedRange {
    fn from(range: Range<'_>) -> Self {
        let end = match range.end {
            RangeEnd::Open => OwnedRangeEnd::Open,
            RangeEnd::Before(end) => OwnedRangeEnd::Before(end.to_vec()),
            RangeEnd::Prefix(prefix) => OwnedRangeEnd::Prefix(prefix.to_vec()),
        };
        Self { start: range.start.to_vec(), end }
    }
}

impl OwnedRange {
    /// The range in the form that requests use.
    #[inline]
    pub fn borrowed(&self) -> Range<'_> {
        let end = match &self.end {
            OwnedRangeEnd::Open => RangeEnd::Open,
            OwnedRangeEnd::Before(end) => RangeEnd::Before(end),
            OwnedRangeEnd::Prefix(prefix) => RangeEnd::Prefix(prefix),
        };
        Range { start: &self.start, end }
    }
}

/// How a write is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WriteOptions {
    /// How many replicas must hold the write durably before it is acknowledged.
    pub acks: Acks,
    /// Whether to send a response each time that another replica holds the write durably. The last response
    /// then comes when all replicas hold the write and it is committed, whatever `acks` says. If the deadline
    /// comes first, the last response reports the copies known by then.
    pub progress: bool,
    /// The write's number in a session, if it has one. If the write is sent again with the same number, it
    /// gets the result of its first execution.
    pub session: Option<SessionSequence>,
}

/// How many replicas must hold a write durably before it is acknowledged.
///
/// If a write asks for more copies than the quorum n, the leader waits for them until the deadline, but at
/// most one minute, and only while it leads. If the write is committed by then but has too few copies, the
/// answer names the replicas that hold it. If fewer than n replicas can be reached, every write is refused,
/// even one that asks for fewer copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Acks {
    /// The cluster's quorum n.
    #[default]
    Quorum,
    /// This number of copies, from 1 to the number of replicas. Below the quorum n, the write is acknowledged
    /// before it is committed ([`Stored`](crate::response::Outcome::Stored)), and must have no condition.
    /// Above n, it is acknowledged once it is committed and has this many copies.
    Copies(u8),
    /// All replicas.
    All,
}

/// The session of a write, and the write's number in it (R24).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionSequence {
    /// The session.
    pub session: SessionId,
    /// The write's number in the session.
    pub sequence: SequenceNumber,
    /// The lowest number in the session whose answer the client still waits for.
    pub lowest_open: SequenceNumber,
}

/// A change: one mutation, or a batch that is applied completely or not at all.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Write<'a> {
    /// One mutation.
    One(#[serde(borrow)] Mutation<'a>),
    /// Several mutations, applied in order, or none of them if a condition does not hold.
    Batch(
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::BATCH_MUTATIONS_MAX }>")]
        Vec<Mutation<'a>>,
    ),
}

/// A change of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mutation<'a> {
    /// Sets the value of a key.
    Set {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: &'a [u8],
        /// The new value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
    },
    /// Removes a key. It is not an error if the key is absent.
    Delete {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: &'a [u8],
    },
    /// Sets the value of a key if a condition holds.
    CompareAndSet {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: &'a [u8],
        /// The condition.
        expected: Expected,
        /// The new value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
    },
}

/// The condition of a compare-and-set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Expected {
    /// The key does not exist.
    Absent,
    /// The key exists, and the log entry with this index was the last to write it.
    Revision(Index),
}

/// Why a request can never succeed unless it is changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidRequest {
    /// A key is empty.
    #[error("a key must have at least one byte")]
    EmptyKey,
    /// A key is longer than [`limits::KEY_BYTES_MAX`].
    #[error("a key of {0} bytes is over the limit of {max}", max = limits::KEY_BYTES_MAX)]
    KeyTooLong(usize),
    /// A value is longer than [`limits::VALUE_BYTES_MAX`].
    #[error("a value of {0} bytes is over the limit of {max}", max = limits::VALUE_BYTES_MAX)]
    ValueTooLong(usize),
    /// A batch has no mutation.
    #[error("a batch must have at least one mutation")]
    EmptyBatch,
    /// A batch has more than [`limits::BATCH_MUTATIONS_MAX`] mutations.
    #[error("a batch of {0} mutations is over the limit of {max}", max = limits::BATCH_MUTATIONS_MAX)]
    BatchTooLong(usize),
    /// A watch has a range that cannot contain any key.
    #[error("the range is empty: give an end above its start")]
    EmptyRange,
}

impl Mutation<'_> {
    /// The key that the mutation changes.
    #[inline]
    pub fn key(&self) -> &[u8] {
        match self {
            Self::Set { key, .. } | Self::Delete { key } | Self::CompareAndSet { key, .. } => key,
        }
    }

    fn value(&self) -> &[u8] {
        match self {
            Self::Set { value, .. } | Self::CompareAndSet { value, .. } => value,
            Self::Delete { .. } => &[],
        }
    }
}

impl<'a> Write<'a> {
    /// Whether the write has a condition. The result of such a write is known only once it is committed.
    pub fn is_conditional(&self) -> bool {
        self.mutations().iter().any(|mutation| match mutation {
            Mutation::Set { .. } | Mutation::Delete { .. } => false,
            Mutation::CompareAndSet { .. } => true,
        })
    }

    /// The mutations in order.
    #[inline]
    pub fn mutations(&self) -> &[Mutation<'a>] {
        match self {
            Self::One(mutation) => std::slice::from_ref(mutation),
            Self::Batch(mutations) => mutations,
        }
    }

    /// The size of all keys and values in bytes. The encoded write is larger.
    #[inline]
    pub fn data_bytes(&self) -> usize {
        self.mutations().iter().map(|mutation| mutation.key().len() + mutation.value().len()).sum()
    }

    /// Checks keys, values and counts against the limits.
    #[inline]
    pub fn check(&self) -> Result<(), InvalidRequest> {
        match self.mutations() {
            [] => return Err(InvalidRequest::EmptyBatch),
            mutations if mutations.len() > limits::BATCH_MUTATIONS_MAX => {
                return Err(InvalidRequest::BatchTooLong(mutations.len()));
            }
            _ => {}
        }
        self.mutations().iter().try_for_each(|mutation| {
            check_key(mutation.key())?;
            match mutation.value().len() {
                length if length > limits::VALUE_BYTES_MAX => Err(InvalidRequest::ValueTooLong(length)),
                _ => Ok(()),
            }
        })
    }
}

/// Checks a key against the limits.
#[inline]
pub fn check_key(key: &[u8]) -> Result<(), InvalidRequest> {
    match key.len() {
        0 => Err(InvalidRequest::EmptyKey),
        length if length > limits::KEY_BYTES_MAX => Err(InvalidRequest::KeyTooLong(length)),
        _ => Ok(()),
    }
}
