//! The keys and values that all runs use.

use std::sync::LazyLock;

use quorate_protocol::Index;
use quorate_protocol::extension::{Action, Write};
use quorate_protocol::shard::{Slot, Slots, slot_of};

use super::oracle::Call;
use crate::sim::world::seed::among;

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

/// A value that names the call which writes it.
pub(super) fn value(call: Call) -> Vec<u8> {
    format!("{call:.<0$}", among(100)).into()
}

/// A key that never exists. A call without a value deletes it first, so that its entry names the call.
pub(super) fn absent_key(tag: usize, call: Call) -> Vec<u8> {
    [&key(tag), call.to_string().as_bytes()].concat()
}

/// The call that has sent a write; none if that is not an application's.
pub(super) fn call_of(write: &Write<'_>) -> Option<Call> {
    let first = write.steps().next().filter(|step| step.key.starts_with(b"k"))?;
    let text = match first.action {
        Action::Add { amount, .. } => return Some(amount.cast_unsigned()),
        Action::Put { value, .. } => value,
        _ => first.key.get(size_of::<Key>()..)?,
    };
    str::from_utf8(text).ok()?.trim_end_matches('.').parse().ok()
}
