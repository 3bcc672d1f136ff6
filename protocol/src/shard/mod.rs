//! Sharding: slots, the map of the shards, and the messages with which slots move.
//!
//! A shard is an ordinary cluster that owns some of the 16,384 slots. Clients send it the same requests as any
//! other cluster, and it refuses those for other slots as [`moved`].
//!
//! A shard names log entries by their *revision*: the index plus an offset, which rises when the shard takes
//! slots. So the revisions of a key never fall, wherever it moves. Once a cluster is divided, each shard also
//! [marks](mark) the terms that it tells clients, so that a token says where it comes from.

mod eras;
mod map;
mod slots;
mod step;

use serde::{Deserialize, Serialize};

use crate::message::bounded;
use crate::request::Token;
use crate::{ClusterId, Index, Term, limits};

pub use crate::reason::{across_slots, arriving, moved};
#[doc(hidden)]
pub use eras::{Era, Eras};
pub use map::{Location, Map, Owner, Standing};
pub use slots::{InvalidSlots, SLOTS, Slot, Slots, slot_of};
pub use step::{Copied, Departure, MoveId, Page, Secret, Step, Ticket};

/// The number of a shard, from 1 to [`SHARD_MAX`].
pub type ShardId = u16;

/// The highest number of a shard. With it, a marked term is still exact as a number of JSON.
pub const SHARD_MAX: ShardId = 4095;

/// The key that tells how new a shard's users are: a `u64` in big-endian order, 0 if absent. Administrators write it
/// when they copy users between shards. A leader of release 0.1.2 refuses that, but its followers store the key.
pub const USERS_VERSION_KEY: &[u8] = b"\0quorate\0shard\0users";

/// A term has this many bits. Those above them are the mark.
const TERM_BITS: u32 = 40;

/// A term, as this shard tells it to clients.
pub fn mark(term: Term, shard: ShardId) -> Term {
    term | Term::from(shard) << TERM_BITS
}

/// Takes a marked term apart. There is no shard if the term has no mark.
pub fn unmark(term: Term) -> (Term, Option<ShardId>) {
    let shard = ShardId::try_from(term >> TERM_BITS).ok().filter(|shard| (1..=SHARD_MAX).contains(shard));
    shard.map_or((term, None), |shard| (term & ((1 << TERM_BITS) - 1), Some(shard)))
}

/// The shard whose log a token is about. A token without a mark is from before the cluster was divided.
pub fn shard_of(token: Token) -> ShardId {
    unmark(token.term).1.unwrap_or(1)
}

/// What a client or a mover asks of a shard. All of these can be sent again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Asks for a report. The leader answers, or any node that knows none. So the answer may be old.
    Report,
    /// Lets the target of a move take its slots. Every user may do so, as only the ticket counts.
    Take(Ticket),
    /// Appends a step to the log, and asks for the report after it. This is for administrators.
    Step(Step),
    /// Asks the source of a move for its secret. This is for administrators.
    Secret(MoveId),
    /// Asks the source of a move for a page. This is for administrators.
    Read {
        /// The move.
        id: MoveId,
        /// The number of pages that the target has stored.
        pages: u64,
    },
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Answer {
    /// The state of the shard.
    Report(Box<Report>),
    /// The page that was asked for.
    Page {
        /// The page.
        page: Page,
        /// How far the copy has come with it.
        stage: Stage,
        /// The source's revision when it has answered.
        revision: Index,
    },
    /// The secret that was asked for.
    Secret(Secret),
    /// The source does not have this page or secret. Another mover is ahead, or the copy was lost with its leader.
    Missing,
}

/// How far the copy of a move has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stage {
    /// Some keys have not been read yet.
    Walking,
    /// All keys have been read, and some have changed since.
    CatchingUp,
    /// The writes to the slots wait, and nothing is left to read. The slots can be released.
    Complete,
}

/// What a node says about its shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The id of the node's cluster.
    pub cluster: ClusterId,
    /// The name of that cluster.
    pub name: String,
    /// The `HOST:PORT` at which clients reach each node that this one knows.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub addresses: Vec<String>,
    /// The shard's number. Before the cluster has joined, it is the number with which the node was started, or 1.
    pub shard: ShardId,
    /// The last entry that the node has applied.
    pub token: Token,
    /// The number of keys, without reserved ones. During a move, both of its shards count the keys that it copies.
    pub keys: u64,
    /// The batches across slots that this node has accepted as the leader, between joining and the first move.
    pub batches_across_slots: u64,
    /// The cluster's state as a shard; none until the cluster has joined.
    pub state: Option<State>,
}

/// What a shard's log says about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct State {
    /// What the shard knows about all shards.
    pub map: Map,
    /// The slots that it owns.
    pub owned: Slots,
    /// Whether the shard has ever lacked a slot. From then on it refuses batches across slots.
    pub is_divided: bool,
    /// Whether the shard was restored from a backup, and serves nothing until it [resumes](Step::Resume).
    pub is_restored: bool,
    /// Whether the shard is still removing keys of slots that it does not own. No move begins meanwhile.
    pub is_sweeping: bool,
    /// The number of the last move that it has begun as the source; 0 if there was none.
    pub last_move: Index,
    /// The move in which it takes part.
    pub moving: Option<Move>,
}

/// A move, as one of its two shards sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Move {
    /// The move's source and number.
    pub id: MoveId,
    /// The target.
    pub to: ShardId,
    /// The slots.
    pub slots: Slots,
    /// At the target: the number of pages that it has stored.
    pub pages: u64,
    /// At the source: the ticket, once it has released the slots.
    pub ticket: Option<Ticket>,
}

impl Move {
    /// Whether the move brings any of these slots to this shard.
    pub fn brings(&self, slots: &Slots, to: ShardId) -> bool {
        self.to == to && !self.slots.common(slots).is_empty()
    }
}

impl Report {
    /// The move in which the shard takes part.
    pub fn moving(&self) -> Option<&Move> {
        self.state.as_ref()?.moving.as_ref()
    }
}
