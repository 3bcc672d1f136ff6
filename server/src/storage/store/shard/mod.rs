//! What a shard owns, and the keys that it holds of slots on their way in or out.
//!
//! All of it follows from the log (`steps`), and is kept in three reserved keys. So checkpoints and backups have
//! it. Only the `copy` of the slots that are leaving belongs to one process.
//!
//! | term | meaning |
//! |---|---|
//! | move | The transfer of some slots from a *source* to a *target*, in pages of keys |
//! | release, take | The steps with which the source gives the slots up, and the target becomes their owner |
//! | ticket | The source's proof that it has released the slots |
//! | sweep | The removal of the keys of slots that the shard does not own, after a move or its abort |
//! | era | A stretch of the log in which the shard's slots stay the same |
//!
//! # Invariants
//!
//! - A write changes only keys of slots that the shard owns when the write is applied (R33).
//! - The store has keys of other slots only during a move, and until the sweep after it has ended.
//! - The revisions of a slot rise, also from one shard to the next (R34).

mod copy;
mod steps;

use quorate_protocol::extension::Write;
use quorate_protocol::request::{Range, RangeEnd, Token};
use quorate_protocol::shard::{self, Eras, Map, Move, Secret, ShardId, Slots, State, slot_of};
use quorate_protocol::{ClusterId, Index, parse, user};
use serde::{Deserialize, Serialize};

use super::Store;

pub(super) use copy::SlotCopy;

const STANDING_KEY: &[u8] = b"\0quorate\0shard\0standing";
const MAP_KEY: &[u8] = b"\0quorate\0shard\0map";

/// What the log says about a cluster that is a shard.
#[derive(Debug)]
pub struct Shard {
    standing: Standing,
    eras: Eras,
    map: Map,
}

/// The small part of a shard, which each step may change. [`State`] explains most fields.
#[derive(Debug, Serialize, Deserialize)]
struct Standing {
    id: ShardId,
    owned: Slots,
    is_restored: bool,
    last_move: Index,
    moving: Option<Move>,
    /// The secret of that move.
    secret: Secret,
    /// At the target: the last entry that has stored a page of that move.
    loaded: Index,
    /// The key from which the sweep goes on; none if there is no sweep.
    sweep: Option<Vec<u8>>,
}

impl Shard {
    /// The shard's number.
    pub fn id(&self) -> ShardId {
        self.standing.id
    }

    /// The shard's number, if this is the key that has it. Its value also has the secret of a move.
    pub(crate) fn id_in(key: &[u8], value: &[u8]) -> Option<ShardId> {
        (key == STANDING_KEY).then(|| parse(value).ok()).flatten().map(|standing: Standing| standing.id)
    }

    /// The cluster that was the first shard.
    pub(crate) fn origin(&self) -> ClusterId {
        self.map.origin()
    }

    /// The slots that the shard owns.
    pub fn owned(&self) -> &Slots {
        &self.standing.owned
    }

    /// The move in which the shard takes part.
    pub fn moving(&self) -> Option<&Move> {
        self.standing.moving.as_ref()
    }

    /// Whether the shard has ever lacked a slot.
    pub fn is_divided(&self) -> bool {
        self.eras.marks.is_some()
    }

    /// Whether another shard has a slot now.
    pub(crate) fn lacks_slots(&self) -> bool {
        self.owned().len() < shard::SLOTS.into()
    }

    /// Whether the shard was restored from a backup, and has not resumed.
    pub fn is_restored(&self) -> bool {
        self.standing.is_restored
    }

    /// Whether the shard has learned that another cluster than `own` has its place. A first location replaces none.
    pub(crate) fn is_replaced(&self, own: impl FnOnce() -> Option<ClusterId>) -> bool {
        self.map
            .location(self.id())
            .is_some_and(|location| location.version > 0 && own().is_some_and(|own| own != location.cluster))
    }

    /// Whether keys of other slots are still to be removed.
    pub fn is_sweeping(&self) -> bool {
        self.standing.sweep.is_some()
    }

    /// How the shard names its log entries.
    pub(crate) fn eras(&self) -> &Eras {
        &self.eras
    }

    /// Whether a watch after the entry `index` gets all later changes of these slots, or learns where they went.
    pub(crate) fn has_owned(&self, slots: &Slots, index: Index) -> bool {
        self.eras.owned_at(index, self.owned()).covers(slots)
    }

    /// What clients may know of the shard.
    pub fn state(&self) -> State {
        let mut map = self.map.clone();
        // The cluster of which this is a copy may still run, and clients of 0.1.2 follow any map.
        if self.is_restored() {
            map.hide_addresses();
        }
        State {
            map,
            owned: self.owned().clone(),
            is_divided: self.is_divided(),
            is_restored: self.is_restored(),
            is_sweeping: self.is_sweeping(),
            last_move: self.standing.last_move,
            moving: self.moving().cloned(),
        }
    }
}

impl Store {
    /// What the log says about this cluster as a shard; none if it is no shard.
    #[inline]
    pub fn shard(&self) -> Option<&Shard> {
        self.shard.as_deref()
    }

    /// Whether this cluster answers for a key.
    #[inline]
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        self.shard().is_none_or(|shard| slot_of(key).is_none_or(|slot| shard.owned().contains(slot)))
    }

    /// Whether this cluster answers for all keys of a write.
    #[inline]
    pub(crate) fn owns_all(&self, write: &Write<'_>) -> bool {
        self.shard.is_none() || self.owns_each(write)
    }

    /// Checks that the shard owns each key of a write. This function is not inlined, so that the code of a write stays
    /// small in a cluster without shards.
    #[inline(never)]
    fn owns_each(&self, write: &Write<'_>) -> bool {
        write.steps().all(|step| self.owns(step.key))
    }

    /// Whether a scan or a watch that knows nothing of shards can be served.
    pub(crate) fn has_all_of(&self, range: &Range<'_>) -> bool {
        !self.shard().is_some_and(Shard::is_divided) || user::is_reserved(user::common_prefix(range))
    }

    /// The revision of an applied entry.
    pub fn revision(&self, index: Index) -> Index {
        self.shard().map_or(index, |shard| shard.eras.revision(index))
    }

    /// Converts the position of an applied entry to the form that clients see.
    #[inline]
    pub(crate) fn public(&self, token: Token) -> Token {
        self.shard().map_or(token, |shard| shard.eras.public(token))
    }

    /// The entry that a client's token names; none if the token is from another shard. If the entry is not applied
    /// yet, the index may be too high, as the offset may rise before it.
    #[inline]
    pub fn local(&self, token: Token) -> Option<Token> {
        let unmarked = Token { term: shard::unmark(token.term).0, ..token };
        match self.shard() {
            // A follower of the first shard may not know yet that its cluster is a shard.
            None => Some(if shard::shard_of(token) == 1 { unmarked } else { token }),
            Some(own) if token == Token::default() || shard::shard_of(token) == own.id() => {
                Some(own.eras.local(unmarked))
            }
            Some(_) => None,
        }
    }

    /// The number of keys that are not reserved.
    pub(crate) fn application_keys(&self) -> u64 {
        // The reserved keys of a region sort first, and are too many to be counted here.
        let others = Range { start: b"\0quorate\0s", end: RangeEnd::Prefix(user::RESERVED) };
        self.keys() - self.region_keys() - self.scan(&others).count() as u64
    }

    /// Makes a shard serve nothing until it resumes, because it is restored from a backup. The other shards may be
    /// from other times.
    pub(crate) fn suspend_shard(&mut self) {
        let Some(mut shard) = self.shard.take() else { return };
        let standing = &mut shard.standing;
        // The target's backup may lack released slots, and their keys are still here.
        if let Some(released) = standing.moving.take().filter(|moving| moving.ticket.is_some()) {
            standing.owned = standing.owned.with(&released.slots);
        }
        (standing.is_restored, standing.sweep) = (true, Some(Vec::new()));
        self.save(STANDING_KEY, &shard.standing);
        self.shard = Some(shard);
    }

    /// Reads the shard from its keys, after a checkpoint was loaded.
    pub(super) fn load_shard(&mut self) {
        let shard = || {
            let standing = self.load(STANDING_KEY)?;
            Some(Box::new(Shard { standing, eras: self.load(Eras::KEY)?, map: self.load(MAP_KEY)? }))
        };
        self.shard = self.is_extended.then(shard).flatten();
        self.offset = self.revision(self.applied) - self.applied;
    }
}

#[cfg(test)]
mod tests;
