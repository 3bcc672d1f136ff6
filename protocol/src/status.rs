//! The status that a node reports: its role, log, store, disk and followers.
//!
//! These types are public through [`response`](crate::response).

use serde::{Deserialize, Serialize};

use crate::handshake::NodeAddress;
use crate::message::bounded;
use crate::peer::PeerMessage;
use crate::response::Obstacle;
use crate::{Durability, Index, Leadership, NodeId, Quorums, Term, limits};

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

impl MessageCounts {
    /// Counts a message.
    pub fn count(&mut self, message: &PeerMessage<'_>) {
        *match message {
            PeerMessage::Append(_) => &mut self.append,
            PeerMessage::Ack(_) => &mut self.ack,
            PeerMessage::Reject(_) => &mut self.reject,
            PeerMessage::RequestVote(_) => &mut self.request_vote,
            PeerMessage::Vote(_) => &mut self.vote,
            PeerMessage::Stored(_)
            | PeerMessage::TimeoutNow(_)
            | PeerMessage::Inquire(_)
            | PeerMessage::Position(_)
            | PeerMessage::CheckpointChunk(_)
            | PeerMessage::CheckpointAck(_)
            | PeerMessage::ReadQuestion(_)
            | PeerMessage::ReadIndex(_) => &mut self.other,
        } += 1;
    }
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
/// The histograms cover the time since the leader's term began. `lag_entries` has one value for each
/// acknowledgement, and the others have one for each log entry. All are HDR histograms with two significant
/// digits, in HdrHistogram's V2 format. They are empty unless the request asks for them. For each entry,
/// `queue_us`, `network_us` and `disk_us` add up to `lag_us`.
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
