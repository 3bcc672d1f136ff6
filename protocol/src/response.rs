//! The responses to clients.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::handshake::NodeAddress;
use crate::message::bounded;
use crate::request::Token;
use crate::{Durability, Index, Members, NodeSet, Term, limits};

pub use crate::status::{
    CheckpointTransfer, DiskStatus, ElectionStatus, FollowerStatus, MessageCounts, Role, Status,
};

/// One answer to a request. Some requests get several.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Response<'a> {
    /// The id of the request.
    pub id: u64,
    /// The answer.
    #[serde(borrow)]
    pub outcome: Outcome<'a>,
}

/// The answer to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome<'a> {
    /// The write is committed.
    Written {
        /// Where the write is in the log, and how safe it is.
        receipt: Receipt,
        /// What the write did.
        result: WriteResult,
    },
    /// The value of a key.
    Value {
        /// The last log entry that the read has seen.
        token: Token,
        /// The value; none if the key is absent.
        #[serde(borrow)]
        value: Option<Versioned<'a>>,
    },
    /// One page of a scan.
    Page {
        /// The last log entry that the read has seen.
        token: Token,
        /// The items in the order of their keys.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::SCAN_ITEMS_MAX }>")]
        items: Vec<Item<'a>>,
        /// Whether the range has more keys after the last item.
        more: bool,
    },
    /// The status of the node.
    Status(#[serde(borrow)] Box<Status<'a>>),
    /// The answer to a ping.
    Pong,
    /// The request was refused: nothing was done, and nothing will be.
    Refused(Refusal),
    /// A leader has put the write into its log, but could not tell in time whether it is committed. A later
    /// leader may keep or drop it (R20).
    Unknown {
        /// The index at which the write was appended.
        index: Index,
        /// The number of replicas known to hold the write durably.
        copies: u8,
    },
    /// Leadership was transferred as requested. This node no longer leads.
    HandedOver {
        /// The new term, in which another node leads.
        term: Term,
    },
    /// The write is not committed yet, but has as many copies as it asked for, which is fewer than the quorum
    /// n. A later leader may keep or drop it.
    Stored {
        /// Where the write is in the log. A failover may drop the write.
        receipt: Receipt,
    },
    /// More replicas hold the write than last reported. More responses follow under the same id. The last one
    /// is [`Written`](Self::Written), with all replicas that hold the write by then, or
    /// [`Unknown`](Self::Unknown).
    Progress {
        /// Where the write is in the log, and how safe it is so far.
        receipt: Receipt,
    },
    /// Changes for a watch. More responses follow under the same id.
    Changes {
        /// All changes up to this entry have been reported.
        through: Token,
        /// The changes in order. All were made in the term of `through`. So a watch can continue after any of
        /// them: the log position of a change is this term and the change's index.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::SCAN_ITEMS_MAX }>")]
        changes: Vec<Change<'a>>,
    },
    /// The members of the cluster. This is also the answer to a request that changes the members or the
    /// quorum, once the change is complete.
    Members(Box<Members>),
    /// Warnings about the node's machine, certificates or links, one per line; empty if there are none. They name
    /// problems that do not stop the node, such as a data directory that is in memory.
    Warnings(&'a str),
}

impl Outcome<'_> {
    /// Whether this is the last response under the request's id.
    #[inline]
    pub fn is_last(&self) -> bool {
        !matches!(self, Self::Progress { .. } | Self::Changes { .. })
    }
}

/// What a log entry did to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change<'a> {
    /// The index of the log entry. It is the key's new revision, unless the key was removed. All changes of
    /// one batch have the same index.
    pub index: Index,
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The new value; none if the key was removed.
    #[serde(borrow)]
    pub value: Option<NewValue<'a>>,
}

/// The value of a key after a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NewValue<'a>(#[serde(with = "serde_bytes")] pub &'a [u8]);

/// Where a write is in the log, and how safe it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The term of the log entry with the write. Term and index form a [`Token`], with which later session
    /// reads see the write.
    pub term: Term,
    /// The index of the log entry with the write. It is the new revision of every key that the write has set.
    pub index: Index,
    /// The replicas known to hold the write durably.
    pub holders: NodeSet,
    /// Whether "durably" means synced to the disk, or only written to the page cache.
    pub durability: Durability,
    /// Whether the write is committed, so that every later leader has it.
    pub survives_failover: bool,
    /// How many replicas can be down while the write stays readable. 0 while a failover may drop the write. For its
    /// durability, see [`survivable_disk_losses`](Self::survivable_disk_losses).
    pub survivable_losses: u8,
}

impl Receipt {
    /// How many disks can be lost for good while a copy of the write remains. 0 while a failover may drop the write.
    ///
    /// After more than [`survivable_losses`](Self::survivable_losses), an operator has to recover the cluster from a
    /// remaining node.
    pub fn survivable_disk_losses(&self) -> u8 {
        if self.survives_failover { (self.holders.len() as u8).saturating_sub(1) } else { 0 }
    }
}

/// What a committed write did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteResult {
    /// All mutations were applied.
    Applied {
        /// How many of the write's keys existed before.
        existed: u32,
    },
    /// Nothing was changed, because a condition did not hold.
    ConditionFailed {
        /// The mutation whose condition did not hold, counted from 0.
        mutation: u32,
        /// The current revision of the mutation's key; none if the key is absent.
        revision: Option<Index>,
    },
}

/// A value and its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versioned<'a> {
    /// Index of the log entry that last wrote the key.
    pub revision: Index,
    /// The value.
    #[serde(with = "serde_bytes")]
    pub value: &'a [u8],
}

/// A key, its value and its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Item<'a> {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The value and its revision.
    #[serde(borrow)]
    pub versioned: Versioned<'a>,
}

/// Why a request was not carried out. Nothing was done.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Only the leader can carry out the request.
    #[error("the node that answered is not the leader{}", leader_words(.leader))]
    NotLeader {
        /// The leader, if the node knows one.
        leader: Option<NodeAddress>,
    },
    /// Too few replicas can be reached to commit a write.
    #[error(
        "{have} of the {need} nodes that a write needs are reachable: bring back {} more",
        .need.saturating_sub(*.have)
    )]
    NoQuorum {
        /// The number of reachable replicas, the leader included.
        have: u8,
        /// The number of replicas that a write needs, also called n.
        need: u8,
    },
    /// The cluster has not formed yet, or the leader has not committed its first entry. Try again.
    #[error("the node that answered is not ready: {0}")]
    NotReady(String),
    /// The node or this connection has reached one of its limits for now. Try again later.
    #[error("{}", describe_overload(.0))]
    Overloaded(String),
    /// The request exceeds a limit or makes no sense.
    #[error("{0}")]
    BadRequest(String),
    /// The node does not support the request.
    #[error("the node that answered does not support the request: {0}")]
    Unsupported(String),
    /// The node cannot accept writes. It still answers reads, and accepts writes again once the obstacle is
    /// gone.
    #[error("the leader accepts no writes: {0}")]
    Blocked(Obstacle),
    /// The request gives a log position ([`Token`]), and the replica has not yet applied the log that far.
    #[error(
        "the node that answered has only writes up to entry {applied}, but the given position needs a later one: \
         try again, or ask another node"
    )]
    Behind {
        /// The last entry that the replica has applied.
        applied: Index,
    },
    /// The request gives a log position ([`Token`]) whose entry this cluster does not have. Reads with this
    /// position can never succeed.
    #[error(
        "the position names a log entry that this cluster does not have: it was lost, or the position is from \
         another cluster. Begin again without the position"
    )]
    TokenLost,
    /// The node is stopping, was removed from the cluster, or differs from a majority. Try another one.
    #[error(
        "the node that answered is stopping, was removed, or has other data than the cluster: use another node"
    )]
    Stopping,
    /// The received bytes are not a request. The connection is closed after this response.
    #[error("the node closes the connection, as it cannot read a request: {0}")]
    BadFrame(String),
    /// The write breaks a rule of its client session, or the session does not exist. If the client has sent
    /// the same write before, that attempt may have succeeded.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The replica no longer has the changes that the watch needs next. They were too old, or the watch read
    /// them too slowly.
    #[error(
        "the changes after entry {after} are no longer kept, only those after entry {oldest}: read the keys, \
         and continue the watch with the position of that read"
    )]
    HistoryLost {
        /// The watch needs the changes after this entry.
        after: Index,
        /// All changes after this entry are still available.
        oldest: Index,
    },
}

/// The text of [`Refusal::Overloaded`] for a write that the leader's log cannot take in time. It is this short because
/// a flood gets thousands of these, which share the leader's link with its entries.
#[doc(hidden)]
pub const LOG_OVERLOADED: &str = "overloaded";

fn describe_overload(text: &str) -> &str {
    if text == LOG_OVERLOADED { "the cluster is overloaded: write less" } else { text }
}

impl From<Obstacle> for Refusal {
    fn from(obstacle: Obstacle) -> Self {
        Self::Blocked(obstacle)
    }
}

/// Why a session refuses a write. All replicas decide this in the same way, because they decide it from the
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum SessionError {
    /// The session does not exist: it has expired after long disuse, was closed, or was never opened.
    #[error(
        "the session has expired or was closed, and an earlier try of this write may have succeeded: read the \
         key before you write it again"
    )]
    Expired,
    /// The write's sequence number was already used for another write of the session.
    #[error("the sequence number was used for another write: give each write of a session its own number")]
    SequenceReused,
    /// The client has said that it no longer waits for the answer to the write with this number.
    #[error(
        "the result of this write is no longer known, as the client had stopped waiting for it: read the key \
         before you write it again"
    )]
    SequencePassed,
    /// The write's number is too far above the lowest number whose answer the client still waits for.
    #[error(
        "the sequence number of this write is {max} or more above that of the oldest write of its session that has \
         no answer yet: wait for that answer first",
        max = limits::SESSION_WINDOW
    )]
    SequenceBeyondWindow,
}

/// Why a node cannot accept writes. The error's message says what to do, but not which node it is. Once the
/// obstacle is gone, the node accepts writes again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[doc(alias = "write blocker")]
pub enum Obstacle {
    /// The disk has no room for the log, or for the next checkpoint. At a leader, this may be the disk of a
    /// follower that writes need: the leader's [`Health`](crate::health::Health) or [`Status`] names it.
    #[error("the disk is full: free some space at the node that 'quorate status' names, or delete keys")]
    DiskFull,
    /// The store has reached its memory limit. The node still accepts deletes.
    #[error(
        "the memory is at its limit: delete keys, which still works, or restart the node with a larger --memory-mib"
    )]
    MemoryFull,
    /// A write or sync of the log takes too long. Until it ends, no further entry becomes durable on the
    /// node.
    #[error("the disk does not respond: check it, and stop the node if that does not help")]
    DiskStalled,
}

fn leader_words(leader: &Option<NodeAddress>) -> String {
    match leader {
        Some(hint) => format!(": ask node {} at {}", hint.node, hint.address),
        None => ", and knows none: an election is under way, or too few nodes can be reached to hold one"
            .to_owned(),
    }
}
