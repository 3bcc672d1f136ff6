//! The keys that all runs use.

use std::sync::LazyLock;

use quorate_protocol::Index;
use quorate_protocol::shard::{Slot, Slots, slot_of};

/// The number of tags. Each has a slot of its own.
pub(super) const TAGS: usize = 10;

/// The number of keys. The last one of each tag is a counter.
pub(super) const KEYS: usize = 5 * TAGS;

/// A revision for each tag.
pub(super) type Revisions = [Index; TAGS];

pub(super) type Key = [u8; 5];

/// The key with a number. Keys are in the order of their numbers, and neighbours are in different slots.
pub(super) fn key(number: usize) -> Key {
    [b'k', b'0' + (number / TAGS) as u8, b'{', b'a' + (number % TAGS) as u8, b'}']
}

/// The number of a [`key`].
pub(super) fn number_of(key: &[u8]) -> usize {
    usize::from(key[1] - b'0') * TAGS + tag_of(key)
}

pub(super) fn tag_of(key: &[u8]) -> usize {
    usize::from(key[3] - b'a')
}

pub(super) fn slot(tag: usize) -> Slot {
    static SLOTS: LazyLock<[Slot; TAGS]> =
        LazyLock::new(|| std::array::from_fn(|tag| slot_of(&key(tag)).unwrap()));
    SLOTS[tag]
}

pub(super) fn tags_in(slots: &Slots) -> impl Iterator<Item = usize> {
    (0..TAGS).filter(|tag| slots.contains(slot(*tag)))
}
