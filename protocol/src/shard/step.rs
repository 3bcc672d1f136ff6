//! The log entries that change what a shard owns. `docs/internals/architecture.md` tells how they make a move.

use serde::{Deserialize, Serialize};

use super::{Location, Map, ShardId, Slots};
use crate::extension::Record;
use crate::message::append;
use crate::request::{Token, check_key};
use crate::{Index, limits, user};

/// The highest revision that a step may name. It leaves room for all later entries.
const REVISION_MAX: Index = 1 << 62;

/// A random number that only the mover and the two shards of a move know.
pub type Secret = [u8; 16];

/// Identifies a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveId {
    /// The source.
    pub from: ShardId,
    /// The revision of the entry with which the source has begun the move. Each move of a slot has a higher
    /// number than the one before.
    pub number: Index,
}

/// Proves that the source has released the slots of a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The move.
    pub id: MoveId,
    /// The revision of the entry that has released the slots. The target's revisions continue above it.
    pub revision: Index,
    /// A hash of this revision and the move's [`Secret`].
    pub seal: [u8; 16],
}

/// A log entry that changes what a shard owns or knows.
///
/// A step whose conditions do not hold changes nothing. So it does no harm if a step comes late or twice, and
/// the [`Report`](super::Report) after it shows what has happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// Makes a cluster a shard, with the slots that the map gives it. It must be empty, or get all slots.
    Join {
        /// The shard's number.
        shard: ShardId,
        /// The map, which must have this shard.
        map: Map,
        /// Whether the cluster stands for a shard that was lost. It then waits for [`Resume`](Self::Resume).
        replaces: bool,
    },
    /// Merges a map into the shard's own, unless it calls the shard removed while that has slots or a move.
    Learn(Map),
    /// Begins a move at its source.
    Begin {
        /// The slots.
        slots: Slots,
        /// The target.
        to: ShardId,
        /// The move's secret.
        secret: Secret,
        /// The source's [last move](super::State::last_move), so that a late copy of this step begins none.
        after: Index,
    },
    /// Begins a move at its target.
    Expect {
        /// The move.
        id: MoveId,
        /// The slots.
        slots: Slots,
        /// The move's secret.
        secret: Secret,
    },
    /// Stores the next page at the target, where its keys are hidden.
    Load(Page),
    /// Ends the source's ownership. The leader appends this only while it holds back the writes to the slots, and
    /// if the target has all pages.
    Release {
        /// The move.
        id: MoveId,
        /// The number of pages that the target has stored.
        pages: u64,
        /// The target's position when it had them.
        target: Token,
    },
    /// Begins the target's ownership.
    Take(Ticket),
    /// Ends a move at its source, after the target has taken the slots.
    Finish(MoveId),
    /// Gives up a move at its source, unless the slots are released.
    Abort(MoveId),
    /// Gives up a move at its target, after the source has.
    Cancel(MoveId),
    /// Removes the next keys of slots that the shard does not own. The leader appends this by itself.
    Sweep,
    /// Lets a shard serve again that was restored from a backup.
    Resume {
        /// The slots that it owns from now on.
        slots: Slots,
        /// A revision above all that any shard has. It counts as the number of a move of these slots.
        floor: Index,
        /// What the other shards know.
        map: Map,
    },
    /// Puts a new shard into the map, unless another has its number. With [`Learn`](Self::Learn), the second of two
    /// clusters could replace the first.
    Add {
        /// The new shard's number.
        shard: ShardId,
        /// Where it is.
        location: Location,
    },
}

impl Step {
    /// Whether the keys, values and revisions in the step are within their limits.
    pub fn is_valid(&self) -> bool {
        match self {
            Self::Load(page) => page.keys().all(|copied| copied.is_some_and(|copied| copied.is_valid())),
            Self::Take(Ticket { revision, .. }) | Self::Resume { floor: revision, .. } => {
                *revision <= REVISION_MAX
            }
            _ => true,
        }
    }
}

/// A part of the keys of a move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The move.
    pub id: MoveId,
    /// The number of the pages before this one.
    pub number: u64,
    /// One [`Copied`] after the other.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// The state of a key at the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Copied<'a> {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The key's record; none if the key is absent.
    #[serde(borrow)]
    pub record: Option<Record<'a>>,
}

impl Page {
    /// Adds a key.
    pub fn push(&mut self, copied: &Copied<'_>) {
        append(copied, &mut self.bytes);
    }

    /// The keys in order. If one cannot be read, the last item is none.
    pub fn keys(&self) -> impl Iterator<Item = Option<Copied<'_>>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let next = postcard::take_from_bytes(Some(rest).filter(|rest| !rest.is_empty())?).ok();
            rest = next.map_or(&[], |(_, rest)| rest);
            Some(next.map(|(copied, _)| copied))
        })
    }
}

impl Copied<'_> {
    fn is_valid(&self) -> bool {
        let is_valid = |record: Record<'_>| {
            (1..=REVISION_MAX).contains(&record.revision)
                && record.value.len() <= limits::VALUE_BYTES_MAX
                && record.deadline.is_none_or(|deadline| (1..=limits::DEADLINE_MAX).contains(&deadline))
        };
        check_key(self.key).is_ok() && !user::is_reserved(self.key) && self.record.is_none_or(is_valid)
    }
}

/// Tells a watch that slots have left its shard, and where their changes continue. It comes among the changes, as
/// the value of [`Departure::KEY`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Departure {
    /// The move.
    pub id: MoveId,
    /// The slots.
    pub slots: Slots,
    /// The target.
    pub to: ShardId,
    /// Where the target is.
    pub location: Location,
    /// The target's position before its first change of these slots.
    pub after: Token,
}

impl Departure {
    /// The key under which watches get departures. It never has a value in the store.
    pub const KEY: &[u8] = b"\0quorate\0shard\0departure";
}
