//! The hash table, which finds the address of a key's record.
//!
//! A single large table would have to double when it is full, and move every key. For a million keys that
//! takes half a second. All replicas would do it at the same entry, and none would answer meanwhile. So there
//! are many small tables, called parts. A directory maps some bits of a key's hash to its part (extendible
//! hashing: Fagin and others, 1979). A full part is split in two, which moves only its own keys. So the table
//! grows by some kilobytes at a time, and a write costs at most one such split, however many keys there are.
//!
//! # Omissions
//!
//! - The table has no order that anything may rely on, because its order differs between processes.
//! - The table never shrinks: a part whose keys were deleted remains, and takes new keys.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::hint::black_box;

use hashbrown::HashTable;

use super::records::{Address, Moved, Records};

/// The size of a slot, including its control byte.
pub(in crate::storage::store) const SLOT_BYTES: u64 = size_of::<Address>() as u64 + 1;

/// The number of slots in the smallest hash table.
const SLOTS_MIN: u64 = 4;

/// The number of keys that fit into a part: 7 of 8 of its 1024 slots.
const PART_KEYS: usize = 896;

/// A part without free slots is split if it has at least this many keys. If it has fewer, deleted keys still
/// occupy slots, and the part is rebuilt without them.
const SPLIT_KEYS_MIN: usize = PART_KEYS / 8 * 7;

/// A part of the table: a small hash table. [`part_selector`] extracts from a key's hash the number that selects the
/// key's part. The lowest bits of this number are the same for all keys of a part.
#[derive(Debug, Default)]
struct Part {
    keys: HashTable<Address>,
    /// How many of the lowest bits of [`part_selector`]'s result are the same for all keys of this part.
    bits: u32,
}

#[derive(Debug)]
pub(super) struct Table {
    parts: Vec<Part>,
    /// Maps a key's hash to an index into `parts`. The lowest bits of [`part_selector`]'s result are the position in
    /// this list, whose length is a power of two.
    places: Vec<u32>,
    len: usize,
    /// The largest number of keys that the table has held.
    len_max: usize,
    /// The number of times that a key moved because its part was full.
    #[cfg(test)]
    moved: usize,
    /// The hash function. It has a random seed for each table, so that clients cannot choose keys that
    /// collide.
    hashes: RandomState,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            parts: vec![Part::default()],
            places: vec![0],
            len: 0,
            len_max: 0,
            #[cfg(test)]
            moved: 0,
            hashes: RandomState::new(),
        }
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn len_max(&self) -> usize {
        self.len_max
    }

    /// The hash of a key, by which the other methods find it.
    #[inline]
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        hash_with(&self.hashes, key)
    }

    /// The number of the part for keys with this hash.
    fn part(&self, hash: u64) -> usize {
        self.places[part_selector(hash) & (self.places.len() - 1)] as usize
    }

    #[inline(always)]
    pub(super) fn find(&self, records: &Records, hash: u64, key: &[u8]) -> Option<Address> {
        self.parts[self.part(hash)].keys.find(hash, |address| records.key(*address) == key).copied()
    }

    /// The slot that probably has the key with this hash. This reads neither the slot nor a record, because the
    /// processor would have to wait for them.
    #[inline]
    pub(super) fn probable_slot(&self, hash: u64) -> Option<&Address> {
        self.parts[self.part(hash)].keys.find(hash, |_| true)
    }

    /// Inserts a record whose key is new. It is inlined, as the stores of a call would wait behind those to the table.
    #[inline(always)]
    pub(super) fn insert(&mut self, records: &Records, hash: u64, address: Address) {
        while self.parts[self.part(hash)].is_full() {
            self.make_room(records, hash);
        }
        self.insert_into_part(records, hash, address);
        self.len += 1;
        self.len_max = self.len_max.max(self.len);
    }

    /// Inserts a few records whose keys are new, and waits for the table's memory only once.
    #[inline(never)]
    pub(super) fn insert_all(&mut self, records: &Records, new: &[(u64, Address)]) {
        for (hash, _) in new {
            black_box(self.probable_slot(*hash));
        }
        new.iter().for_each(|(hash, address)| self.insert(records, *hash, *address));
    }

    pub(super) fn remove(&mut self, records: &Records, hash: u64, key: &[u8]) -> Option<Address> {
        let part = self.part(hash);
        let found = self.parts[part].keys.find_entry(hash, |address| records.key(*address) == key).ok()?;
        self.len -= 1;
        Some(found.remove().0)
    }

    /// Updates the address of a moved record. `hash` is the hash of its key.
    pub(super) fn follow(&mut self, hash: u64, Moved { from, to }: Moved) {
        let part = self.part(hash);
        *self.parts[part].keys.find_mut(hash, |address| *address == from).expect("the table has every key") =
            to;
    }

    #[inline(always)]
    fn insert_into_part(&mut self, records: &Records, hash: u64, address: Address) {
        let (part, hashes) = (self.part(hash), &self.hashes);
        self.parts[part]
            .keys
            .insert_unique(hash, address, |address| hash_with(hashes, records.key(*address)));
    }

    /// Creates all parts for this number of keys at once, if the table is empty. Without this, the table
    /// would grow while the keys are added, and move each key about once.
    pub(super) fn make_parts(&mut self, keys: usize) {
        let parts = keys.div_ceil(PART_KEYS).next_power_of_two();
        if self.len == 0 && self.parts.len() < parts {
            let part = || Part { keys: HashTable::with_capacity(PART_KEYS), bits: parts.ilog2() };
            self.parts = std::iter::repeat_with(part).take(parts).collect();
            self.places = (0..parts as u32).collect();
        }
    }

    /// Makes room in the part for this hash. A part with many keys is split. Otherwise deleted keys occupy
    /// its slots, and it is rebuilt without them.
    #[cold]
    fn make_room(&mut self, records: &Records, hash: u64) {
        let part = self.part(hash);
        let full = std::mem::replace(&mut self.parts[part].keys, HashTable::with_capacity(PART_KEYS));
        if full.len() >= SPLIT_KEYS_MIN {
            self.split_part(part, part_selector(hash));
        }
        #[cfg(test)]
        {
            self.moved += full.len();
        }
        // The records are all over the memory. Loading them first lets the processor wait for many at once.
        records.prefetch_keys(full.iter().copied());
        for address in full {
            self.insert_into_part(records, self.hash(records.key(address)), address);
        }
    }

    /// Splits a part in two, by one more bit of the hash. The keys in whose hash that bit is set belong to
    /// the new part, and the caller must move them there. `end` is the result of [`part_selector`] for the hash of
    /// any key in the old part.
    fn split_part(&mut self, part: usize, end: usize) {
        let bit = 1 << self.parts[part].bits;
        if bit == self.places.len() {
            self.places.extend_from_within(..);
        }
        self.parts[part].bits += 1;
        let new = Part { keys: HashTable::with_capacity(PART_KEYS), bits: self.parts[part].bits };
        let first = end & (bit - 1) | bit;
        for place in self.places.iter_mut().skip(first).step_by(2 * bit) {
            *place = self.parts.len() as u32;
        }
        self.parts.push(new);
    }
}

impl Part {
    /// Whether another key would make this part larger than the maximum.
    fn is_full(&self) -> bool {
        self.keys.len() == self.keys.capacity() && self.keys.num_buckets() > PART_KEYS
    }
}

/// The estimated memory of a table with room for `room` keys, in bytes. The parts fill evenly, so they all split at
/// about the same time: when more than 7 of 8 slots are taken.
pub(in crate::storage::store) fn table_bytes(room: u64) -> u64 {
    if room == 0 { 0 } else { (room * 8).div_ceil(7).next_power_of_two().max(SLOTS_MIN) * SLOT_BYTES }
}

/// Hashes only the bytes of the key. `hash_one` would also hash their number, which is useful only if several
/// slices are hashed together.
#[inline]
fn hash_with(hashes: &RandomState, key: &[u8]) -> u64 {
    let mut hasher = hashes.build_hasher();
    hasher.write(key);
    hasher.finish()
}

/// Returns the bits of a hash that select a part. They are from the middle of the hash, because the part's
/// own hash table uses the bits at both ends.
fn part_selector(hash: u64) -> usize {
    (hash >> 24) as u32 as usize
}

#[cfg(test)]
mod tests;
