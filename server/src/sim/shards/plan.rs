//! The parts of a run that are fixed at its start, and the keys that all runs use.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use quorate_protocol::Index;
use quorate_protocol::shard::{ShardId, Slot, Slots, slot_of};

use super::seed::{MILLISECOND, Moment, one_in, one_of};

/// The number of tags. Each has a slot of its own.
pub(super) const TAGS: usize = 10;

/// The number of keys. The last one of each tag is a counter.
pub(super) const KEYS: usize = 5 * TAGS;

/// A revision for each tag.
pub(super) type Revisions = [Index; TAGS];

pub(super) type Key = [u8; 5];

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The number of replicas of each shard.
    pub(super) replicas: Vec<u8>,
    /// Whether the shards share the slots from the start. Otherwise the first one has keys before it is a shard.
    pub(super) begins_divided: bool,
    pub(super) has_lease: bool,
    pub(super) checkpoint_bytes: u64,
    pub(super) movers: usize,
    /// The longest usual time of a message, and of a write to a log.
    pub(super) delay: Moment,
    /// The most by which a wall clock is ahead.
    pub(super) skew_ms: u64,
    /// One in so many requests is lost or late, and as many answers.
    pub(super) losses: u64,
    /// One in so many requests of a move comes with a fault of a leader.
    pub(super) strikes: u64,
    /// The longest time between two other faults.
    pub(super) fault_pause: Moment,
    /// How long the faults last.
    pub(super) faulty: Moment,
}

impl Plan {
    pub(super) fn new(faulty: Moment) -> Self {
        Self {
            replicas: (0..one_of(&[2, 3, 3])).map(|_| one_of(&[1, 1, 2, 3, 3, 3])).collect(),
            begins_divided: one_in(2),
            has_lease: one_in(4),
            checkpoint_bytes: one_of(&[2, 4, 64]) << 10,
            movers: one_of(&[1, 2]),
            delay: one_of(&[1, 2, 5]) * MILLISECOND,
            skew_ms: one_of(&[1, 100, 2000]),
            losses: one_of(&[15, 40, 200]),
            strikes: one_of(&[15, 40, 200]),
            fault_pause: one_of(&[600, 1500, 4000]) * MILLISECOND,
            faulty,
        }
    }

    pub(super) fn shards(&self) -> RangeInclusive<ShardId> {
        1..=self.replicas.len() as ShardId
    }
}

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
