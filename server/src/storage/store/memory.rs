//! An estimate of the memory that a store uses.
//!
//! The estimate is a sum of all allocations. It is updated when keys are added or removed, which costs a few
//! additions per write. It depends only on the entries and on the last restart, never on the machine.
//!
//! Replicas with the same entries can have different estimates, because a restart frees memory that deleted
//! keys and forgotten results have left behind. They agree on the memory of the **data**: the keys, their
//! values and the results of sessions ([`Store::data_memory_bytes_with`]).
//!
//! # Omissions
//!
//! - The history for watches and the [old values of a snapshot](Store::saved_bytes) have their own limits.
//! - The few holes between records are not counted, nor is the unused end of the last page of each size. If
//!   all sizes are in use, they take up to 20 MiB.
//! - The hash table grows in small steps, but the estimate assumes that it doubles at once.

use std::mem::size_of;

use quorate_protocol::extension::Record;
use quorate_protocol::region::Size;

use super::Store;
use super::map::{EXPIRY_BYTES, KEYS_MAX, ORDER_KEY_BYTES, SLOT_BYTES, record_bytes, table_bytes};
use super::sessions::{Done, RESULT_BYTES_MAX, SESSION_BYTES};

use super::stored::{ATTRIBUTES_BYTES, stored_bytes};

/// The growth of a store that writes may cause: the number of new keys and sessions, and the bytes to
/// allocate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Growth {
    keys: u64,
    sessions: u64,
    bytes: u64,
    /// The memory of records that take the place of others, which are at least as large. It is needed only if an earlier
    /// write removes those.
    pub(crate) replacing_bytes: u64,
}

impl Growth {
    /// The growth that a new key with its value causes.
    pub(crate) fn of(key: &[u8], value: &[u8]) -> Self {
        Self::of_plain(key, value.len())
    }

    pub(super) fn of_plain(key: &[u8], value_bytes: usize) -> Self {
        Self { keys: 1, bytes: record_bytes(key, value_bytes), ..Self::default() }
    }

    pub(super) fn of_record(key: &[u8], record: &Record<'_>) -> Self {
        let bytes = record_bytes(key, stored_bytes(record)) + record.deadline.map_or(0, |_| EXPIRY_BYTES);
        Self { keys: 1, bytes, ..Self::default() }
    }

    /// The growth by a size that a client names. The size is capped so that no sum overflows.
    pub(crate) fn of_size(size: Size) -> Self {
        Self { keys: size.records.min(1 << 48), bytes: size.bytes.min(1 << 60), ..Self::default() }
    }

    pub(crate) fn size(self) -> Size {
        Size::new(self.keys, self.bytes)
    }

    /// The same memory, as a growth that may go beyond the limit like the result of a delete.
    pub(super) fn in_margin(self) -> Self {
        Self { keys: 0, bytes: self.bytes + self.keys * (ORDER_KEY_BYTES + SLOT_BYTES), ..self }
    }

    /// The growth that a new key causes if it has an expiry, and a value of this size.
    pub(crate) fn of_expiring(key: &[u8], value_bytes: usize) -> Self {
        let bytes = record_bytes(key, value_bytes + ATTRIBUTES_BYTES) + EXPIRY_BYTES;
        Self { keys: 1, bytes, ..Self::default() }
    }

    /// The growth that a record causes in the place of `old`; none if it takes more memory.
    pub(super) fn of_replacing(key: &[u8], old: &Record<'_>, new: &Record<'_>) -> Option<Self> {
        let bytes = |record: &Record<'_>| Self::of_record(key, record).bytes;
        (bytes(new) <= bytes(old))
            .then(|| Self { replacing_bytes: bytes(new) + ORDER_KEY_BYTES, ..Self::default() })
    }

    /// This growth, counted as if its records replaced existing ones.
    pub(crate) fn as_replacing(self) -> Self {
        Self { replacing_bytes: self.written_bytes(), ..Self::default() }
    }

    /// The growth that a new session causes.
    pub(crate) fn of_session() -> Self {
        Self { sessions: 1, bytes: SESSION_BYTES, ..Self::default() }
    }

    /// The growth that the result of a write in a session causes.
    pub(crate) fn of_result() -> Self {
        Self { bytes: RESULT_BYTES_MAX, ..Self::default() }
    }

    /// Whether keys are added.
    pub(crate) fn has_keys(&self) -> bool {
        self.keys > 0
    }

    /// The memory of the records that are written, whether they are new or not.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.replacing_bytes + if self.has_keys() { self.bytes } else { 0 }
    }

    /// The sum of two growths.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            sessions: self.sessions + other.sessions,
            bytes: self.bytes + other.bytes,
            replacing_bytes: self.replacing_bytes + other.replacing_bytes,
        }
    }

    /// This growth minus `part`, which must be contained in this growth.
    pub(crate) fn without(self, part: Self) -> Self {
        Self {
            keys: self.keys - part.keys,
            sessions: self.sessions - part.sessions,
            bytes: self.bytes - part.bytes,
            replacing_bytes: self.replacing_bytes - part.replacing_bytes,
        }
    }
}

impl Store {
    /// The estimated memory of the store in bytes: keys, values and results as allocated, and the indexes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes_with(Growth::default())
    }

    /// The estimated memory of the store once it has grown by `growth`.
    pub(crate) fn memory_bytes_with(&self, growth: Growth) -> u64 {
        let table = table_bytes((self.keys() + growth.keys).max(self.map.room() as u64));
        self.key_memory_bytes_with(growth) + table + growth.replacing_bytes + self.sessions.memory_bytes()
    }

    /// The estimated memory of the keys, their values and the results of sessions, once the store has grown
    /// by `growth`. It leaves out the free slots of the hash table, so one key adds little, and the free
    /// places in the queues of results. It also leaves out the sessions themselves, whose number is bounded.
    pub(crate) fn data_memory_bytes_with(&self, growth: Growth) -> u64 {
        let results = self.session_results() * size_of::<Done>() as u64;
        let slots = (self.keys() + growth.keys) * SLOT_BYTES;
        self.key_memory_bytes_with(growth) + slots + results - growth.sessions * SESSION_BYTES
    }

    /// Whether the store can hold the keys of `growth`, however much memory there is.
    pub(crate) fn has_addresses_for(&self, growth: Growth) -> bool {
        self.map.addresses() + growth.keys <= KEYS_MAX
    }

    /// The estimated memory without the sessions and the hash table.
    fn key_memory_bytes_with(&self, growth: Growth) -> u64 {
        let keys = self.keys() + growth.keys;

        self.map.allocated() + growth.bytes + keys * ORDER_KEY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::{Mutation, Write};

    use super::*;

    fn set(store: &mut Store, key: &[u8], value: &[u8]) {
        store.apply(store.applied + 1, &Write::One(Mutation::Set { key, value }));
    }

    fn delete(store: &mut Store, key: &[u8]) {
        store.apply(store.applied + 1, &Write::One(Mutation::Delete { key }));
    }

    /// The estimate, computed from all keys.
    fn counted(store: &Store) -> u64 {
        let each = store.map.ascending(b"").map(|item| record_bytes(item.key, item.record.value.len()));
        let table = table_bytes(store.keys().max(store.map.room() as u64));
        each.sum::<u64>() + store.keys() * ORDER_KEY_BYTES + table
    }

    #[test]
    fn a_store_has_addresses_for_four_billion_keys() {
        let mut store = Store::default();
        let growth = Growth { keys: KEYS_MAX, ..Growth::default() };
        assert!(store.has_addresses_for(growth));
        set(&mut store, b"key", b"");
        assert!(!store.has_addresses_for(growth));
    }

    #[test]
    fn an_empty_store_takes_nothing() {
        assert_eq!(Store::default().memory_bytes(), 0);
    }

    #[test]
    #[ignore = "slow: tries many random cases"]
    fn the_sum_that_is_kept_is_the_sum_of_all_keys_whatever_happened() {
        let mut store = Store::default();
        // A snapshot ends at its last key. With this one, it passes all others first.
        set(&mut store, &[0xFF; 41], b"");
        let mut random = 7_u64;
        for step in 0..20_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let key = (random >> 33) % 500;
            let key = vec![key as u8; 1 + key as usize % 40];
            match random >> 60 {
                0..5 => delete(&mut store, &key),
                _ => set(&mut store, &key, &vec![0; (random >> 50) as usize % 300]),
            }
            if step % 3000 == 1000 {
                store.begin_snapshot();
            } else if step % 3000 == 2000 {
                while store.read_snapshot(|_| true) {}
                assert_eq!(store.saved_bytes(), 0, "everything was read");
                drop(store.end_snapshot());
            }
            assert_eq!(store.memory_bytes(), counted(&store), "step {step}");
        }
    }

    #[test]
    fn replicas_of_one_log_have_the_same_estimate_whatever_was_deleted() {
        let mut replicas: [Store; 3] = Default::default();
        for step in 0..30_000_u32 {
            for store in &mut replicas {
                set(store, &step.to_be_bytes(), b"value");
                // There are always about 3,500 keys, as many as fit into a table of 4096 slots, but they
                // change.
                if let Some(old) = step.checked_sub(3_500 + step % 50) {
                    delete(store, &old.to_be_bytes());
                }
            }
            let [first, others @ ..] = replicas.each_ref().map(Store::memory_bytes);
            assert!(others.iter().all(|bytes| *bytes == first), "step {step}: {first} and {others:?}");
        }
    }

    #[test]
    fn what_a_snapshot_puts_aside_counts_apart_until_it_is_read() {
        let mut store = Store::default();
        for key in 0..100_u8 {
            set(&mut store, &[key; 20], &[0; 1000]);
        }
        let before = store.memory_bytes();
        store.begin_snapshot();
        assert_eq!(store.saved_bytes(), 0, "it costs nothing to begin");
        for key in 0..100_u8 {
            set(&mut store, &[key; 20], &[1; 1000]);
        }
        assert_eq!((store.memory_bytes(), store.saved_bytes()), (before, before));
        let mut read = 0;
        store.read_snapshot(|_| {
            read += 1;
            read < 40
        });
        assert_eq!((store.saved_bytes() * 100 / before, store.snapshot_progress()), (60, Some(0.4)));
        drop(store.end_snapshot());
        assert_eq!(store.saved_bytes(), 0);
    }

    #[test]
    fn growth_is_what_the_store_takes_more_when_it_has_come() {
        let mut store = Store::default();
        for step in 0..5000_u32 {
            let (key, value) =
                (step.to_be_bytes().repeat(1 + step as usize % 9), vec![0; step as usize % 77]);
            let expected = store.memory_bytes_with(Growth::of(&key, &value));
            set(&mut store, &key, &value);
            assert_eq!(store.memory_bytes(), expected, "step {step}");
        }
    }
}
