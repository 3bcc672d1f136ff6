//! The responses to clients.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::handshake::NodeAddress;
use crate::message::bounded;
use crate::request::Token;
use crate::{Durability, Index, Leadership, Members, NodeId, NodeSet, Quorums, Term, limits};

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
    /// Warnings about the node's machine or certificates, one per line; empty if there are none. They name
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
    /// How many replicas can fail while the write stays readable. 0 while a failover may drop the write.
    pub survivable_losses: u8,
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
        "{have} of the {need} replicas that a write needs are reachable: bring back {} more",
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
    /// A limit is reached for now: one of the node, or of this connection. Try again later.
    #[error("{0}")]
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
    /// The replica has not yet applied the log entry that the session token names.
    #[error(
        "the replica that answered has only writes up to entry {applied}, but the session token needs a later one: \
         try again, or ask another replica"
    )]
    Behind {
        /// The last entry that the replica has applied.
        applied: Index,
    },
    /// The log no longer contains the entry that the session token names. Reads with this token can never
    /// succeed.
    #[error(
        "the session token names a log entry that this cluster does not have: it was lost, or the token is from \
         another cluster. Begin again without the token"
    )]
    TokenLost,
    /// The node is stopping, or was removed from the cluster. Try another one.
    #[error("the node that answered is stopping, or was removed from the cluster: use another node")]
    Stopping,
    /// The received bytes are not a request. The connection is closed after this response.
    #[error("the node closes the connection, as it cannot read a request: {0}")]
    BadFrame(String),
    /// The session refuses the write. An earlier try may have succeeded.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The replica no longer has the changes that the watch needs next. They were too old, or the watch read
    /// them too slowly.
    #[error(
        "the changes after entry {after} are no longer kept, only those after entry {oldest}: read the keys, \
         and continue the watch with the token of that read"
    )]
    HistoryLost {
        /// The watch needs the changes after this entry.
        after: Index,
        /// All changes after this entry are still available.
        oldest: Index,
    },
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
    /// The number was already used for another write.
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
pub enum Obstacle {
    /// The disk has no room for the log.
    #[error("the disk is full: free some space on it")]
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
        None => ", and knows none: an election is under way, or too few replicas can be reached to hold one"
            .to_owned(),
    }
}

/// The role of a node in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node accepts writes.
    Leader,
    /// The node receives entries from the leader.
    Follower,
    /// The node is asking for votes.
    Candidate,
}

/// The status of a node. All indexes refer to the node's own log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status<'a> {
    /// The node's number.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: &'a str,
    /// Whether the cluster has formed. It forms once all its replicas have been connected to each other.
    pub formed: bool,
    /// The node's role.
    pub role: Role,
    /// The node's current term.
    pub term: Term,
    /// The node for which this node has voted in its current term; none if it has not voted.
    pub voted_for: Option<NodeId>,
    /// The leader, if known.
    pub leader: Option<NodeAddress>,
    /// Counts of election events.
    pub elections: ElectionStatus,
    /// Messages sent to other replicas.
    pub sent: MessageCounts,
    /// Messages received from other replicas.
    pub received: MessageCounts,
    /// The number of replicas, m, and how many of them must hold a write, n.
    pub quorums: Quorums,
    /// How the leader is chosen.
    pub leadership: Leadership,
    /// Whether the node calls an entry durable once it is synced to the disk, or once it is in the page
    /// cache.
    pub durability: Durability,
    /// The index of the last entry in the node's log.
    pub last: Index,
    /// The index of the last entry that is durable on the node's own disk.
    pub durable: Index,
    /// The commit index.
    pub commit: Index,
    /// The index of the last entry that the node has applied to its store.
    pub applied: Index,
    /// The index of the last entry in the node's newest checkpoint.
    pub checkpoint: Index,
    /// The index of the first entry that the node's log still has.
    pub log_first: Index,
    /// The size of the node's log files in bytes.
    pub log_bytes: u64,
    /// The part of `log_bytes` that is kept only because followers still need it.
    pub log_bytes_held: u64,
    /// The number of keys in the node's store.
    pub keys: u64,
    /// The size of all keys and values in the node's store, in bytes.
    pub store_bytes: u64,
    /// The estimated memory that the node's store uses, in bytes. Includes pointers, tables and the
    /// allocator's overhead.
    pub memory_bytes: u64,
    /// The limit for `memory_bytes`.
    pub memory_bytes_max: u64,
    /// Why the node cannot accept writes; none if it can.
    pub obstacle: Option<Obstacle>,
    /// Whether the node votes and counts towards quorums. False if the node's data directory was replaced and
    /// the node has not been admitted again.
    pub voting: bool,
    /// Whether the node's log was found damaged, and may still lack committed entries that it had before.
    pub repairing: bool,
    /// The number of client sessions in the node's store.
    pub sessions: u64,
    /// The number of write results that the node keeps in its client sessions, to answer repeated writes.
    pub session_results: u64,
    /// The number of watches that the node serves.
    pub watches: u64,
    /// The index of the oldest entry after which a watch can begin. The node still has all later changes.
    pub history_first: Index,
    /// The size of the changes that the node keeps for watches, in bytes.
    pub history_bytes: u64,
    /// What the node's disk has written, and how long this took.
    #[serde(borrow)]
    pub disk: DiskStatus<'a>,
    /// What the leader knows about its followers; empty on other nodes.
    #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub followers: Vec<FollowerStatus<'a>>,
}

/// Election events that a node has counted since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ElectionStatus {
    /// How often the node asked for pre-votes. It does so when it has not heard a leader for too long, or for
    /// a leadership transfer.
    pub pre_votes: u64,
    /// The number of elections in which the node was a candidate.
    pub stood: u64,
    /// The number of elections that the node won.
    pub won: u64,
    /// The number of votes that the node gave to other nodes.
    pub votes_given: u64,
    /// The number of votes and pre-votes that the node refused.
    pub votes_refused: u64,
    /// How often the node stopped leading.
    pub stepped_down: u64,
    /// How often the node began to follow a leader.
    pub followed: u64,
    /// How often the node removed entries from its log because a later leader did not have them.
    pub truncations: u64,
    /// How many rounds of heartbeats confirmed the node as leader.
    pub confirmations: u64,
}

/// Messages between replicas, counted by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MessageCounts {
    /// Appends, heartbeats included.
    pub append: u64,
    /// Acknowledgements of followers.
    pub ack: u64,
    /// Refusals of appends.
    pub reject: u64,
    /// Requests for votes and pre-votes.
    pub request_vote: u64,
    /// Answers to requests for votes and pre-votes.
    pub vote: u64,
    /// All other messages.
    pub other: u64,
}

/// What a node's log thread has done since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskStatus<'a> {
    /// The number of writes to the log. Each includes a sync.
    pub syncs: u64,
    /// The number of entries written.
    pub entries: u64,
    /// The number of bytes written.
    pub bytes: u64,
    /// The total time of all writes, syncs included, in microseconds.
    pub busy_us: u64,
    /// How long each write took, sync included, in microseconds: a histogram, in the format that
    /// [`FollowerStatus`] describes.
    #[serde(with = "serde_bytes")]
    pub sync_us: &'a [u8],
    /// The number of entries in each write: a histogram.
    #[serde(with = "serde_bytes")]
    pub batch_entries: &'a [u8],
    /// The number of bytes in each write: a histogram.
    #[serde(with = "serde_bytes")]
    pub batch_bytes: &'a [u8],
}

/// What the leader knows about a follower.
///
/// The histograms cover the time since the leader's term began. They have one value for each entry; only
/// `lag_entries` has one for each acknowledgement. They are HDR histograms with two significant digits in V2
/// serialisation, and empty unless requested. For each entry, `queue_us`, `network_us` and `disk_us` add up
/// to `lag_us`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowerStatus<'a> {
    /// The follower.
    pub node: NodeId,
    /// Whether the follower is a voting member, so that it counts towards quorums.
    pub voting: bool,
    /// Whether the follower would store a write that is sent now. This is the case if it has answered within
    /// the election timeout, and needs no older entries first.
    pub reachable: bool,
    /// Why the follower cannot accept entries, as it last reported; none if it can.
    pub obstacle: Option<Obstacle>,
    /// The checkpoint that is being sent to the follower, because the log no longer has all entries that the
    /// follower needs.
    pub checkpoint: Option<CheckpointTransfer>,
    /// The last entry that the follower has acknowledged as durable in the leader's term.
    pub durable: Index,
    /// The last entry that the follower has applied.
    pub applied: Index,
    /// The number of entries that the follower does not hold durably yet. Before the follower has answered a
    /// new leader, only entries of the new term are counted.
    pub entries_behind: u64,
    /// The size in bytes of the entries that the follower does not hold durably yet. This is an estimate if
    /// the leader does not have all of them in memory.
    pub bytes_behind: u64,
    /// The time since the leader appended the oldest entry that the follower has not acknowledged, in
    /// microseconds; 0 if there is none.
    pub lag_now_us: u64,
    /// The time from an entry's append at the leader to the follower's acknowledgement, in microseconds on
    /// the leader's clock: a histogram.
    #[serde(with = "serde_bytes")]
    pub lag_us: &'a [u8],
    /// The part of `lag_us` before the entry was sent to the follower: a histogram.
    #[serde(with = "serde_bytes")]
    pub queue_us: &'a [u8],
    /// The part of `lag_us` that the entry and the acknowledgement spent on the network: a histogram.
    #[serde(with = "serde_bytes")]
    pub network_us: &'a [u8],
    /// The part of `lag_us` from the follower's receipt of the entry until the entry was durable there, on
    /// the follower's clock: a histogram.
    #[serde(with = "serde_bytes")]
    pub disk_us: &'a [u8],
    /// The part of `disk_us` that the follower's write and sync took: a histogram.
    #[serde(with = "serde_bytes")]
    pub sync_us: &'a [u8],
    /// The time from the acknowledgement of an entry until the follower had applied the entry, as far as the
    /// leader can tell, in microseconds: a histogram.
    #[serde(with = "serde_bytes")]
    pub apply_us: &'a [u8],
    /// How many entries the follower lacked each time that it acknowledged one: a histogram.
    #[serde(with = "serde_bytes")]
    pub lag_entries: &'a [u8],
}

/// A checkpoint that is being sent to a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointTransfer {
    /// The last entry in the checkpoint.
    pub index: Index,
    /// How many bytes of the checkpoint the follower has reported as written.
    pub bytes_received: u64,
    /// The size of the checkpoint file in bytes.
    pub bytes_total: u64,
}
