//! The hash table of all keys.
//!
//! Most of the cost of a write here is waiting for memory. The table's control bytes, the key's slot and its
//! value are in three places, and with many keys each access misses every cache. [`Table::look_ahead`] loads
//! the data for a batch of keys before the writes begin. These loads do not depend on each other, so the
//! processor waits for all of them at once. A key's hash is computed only once, for this load and for the
//! write.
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
use std::ops::Index;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{Key, Stored};

/// The number of keys to prefetch at once. It is large enough to use all memory accesses that a processor runs
/// in parallel, and small enough that the data stays in the L1 cache (32 KiB or more) until it is used.
pub const AHEAD: usize = 32;

/// The size of a cache line in bytes.
const LINE_BYTES: usize = 64;

/// For each key, this number of cache lines of its value is loaded ahead. The processor itself prefetches the
/// lines after them.
const LINES: usize = 4;

/// The number of keys that fit into a part: 7 of 8 of its 1024 slots.
const PART_KEYS: usize = 896;

/// A part without free slots is split if it has at least this many keys. If it has fewer, deleted keys still
/// occupy slots, and the part is rebuilt without them.
const DIVIDED_KEYS: usize = PART_KEYS / 8 * 7;

/// A part of the table: a small hash table. [`end_of`] extracts from a key's hash the number that selects the
/// key's part. The lowest bits of this number are the same for all keys of a part.
#[derive(Debug, Default)]
struct Part {
    keys: HashTable<(Key, Stored)>,
    /// How many of the lowest bits of [`end_of`]'s result are the same for all keys of this part.
    bits: u32,
}

#[derive(Debug)]
pub(super) struct Table {
    parts: Vec<Part>,
    /// Maps a key's hash to an index into `parts`. The lowest bits of [`end_of`]'s result are the position in
    /// this list, whose length is a power of two.
    places: Vec<u32>,
    len: usize,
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

    /// The hash of a key, by which the other methods find it.
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        hash_with(&self.hashes, key)
    }

    /// The number of the part for keys with this hash.
    fn part(&self, hash: u64) -> usize {
        self.places[end_of(hash) & (self.places.len() - 1)] as usize
    }

    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<&Stored> {
        let found = self.parts[self.part(hash)].keys.find(hash, |(present, _)| present[..] == *key);
        found.map(|(_, stored)| stored)
    }

    pub(super) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Stored> {
        let part = self.part(hash);
        let found = self.parts[part].keys.find_mut(hash, |(present, _)| present[..] == *key);
        found.map(|(_, stored)| stored)
    }

    /// Looks up many keys, which must all exist. Their data is prefetched for [`AHEAD`] keys at a time.
    pub(super) fn get_all<'a>(
        &'a self,
        mut keys: impl Iterator<Item = &'a Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a Stored)> {
        let batches = std::iter::from_fn(move || {
            let batch: SmallVec<[_; AHEAD]> =
                keys.by_ref().take(AHEAD).map(|key| (self.hash(key), key)).collect();
            self.look_ahead(batch.iter().map(|(hash, _)| *hash));
            (!batch.is_empty()).then_some(batch)
        });
        batches
            .flatten()
            .map(|(hash, key)| (key, self.get(hash, key).expect("the caller knows that the key exists")))
    }

    /// Inserts a key. The caller has checked with [`get_mut`](Self::get_mut) that the key is absent.
    pub(super) fn insert(&mut self, hash: u64, key: Key, stored: Stored) {
        while self.parts[self.part(hash)].is_full() {
            self.make_room(hash);
        }
        self.place(hash, (key, stored));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Stored> {
        let part = self.part(hash);
        let found = self.parts[part].keys.find_entry(hash, |(present, _)| present[..] == *key).ok()?;
        self.len -= 1;
        Some(found.remove().0.1)
    }

    fn place(&mut self, hash: u64, key: (Key, Stored)) {
        let (part, hashes) = (self.part(hash), &self.hashes);
        self.parts[part].keys.insert_unique(hash, key, |(key, _)| hash_with(hashes, key));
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
    fn make_room(&mut self, hash: u64) {
        let part = self.part(hash);
        let full = std::mem::replace(&mut self.parts[part].keys, HashTable::with_capacity(PART_KEYS));
        if full.len() >= DIVIDED_KEYS {
            self.divide(part, end_of(hash));
        }
        #[cfg(test)]
        {
            self.moved += full.len();
        }
        // Few writes reach each part, so its keys are not in the processor's caches. This loop loads them
        // first. Its loads do not depend on each other, so the processor waits for many of them at once.
        for (key, _) in &full {
            touch(key, 1);
        }
        for key in full {
            self.place(self.hash(&key.0), key);
        }
    }

    /// Splits a part in two, by one more bit of the hash. The keys in whose hash that bit is set belong to
    /// the new part, and the caller must move them there. `end` is the result of [`end_of`] for the hash of
    /// any key in the old part.
    fn divide(&mut self, part: usize, end: usize) {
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

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = &(Key, Stored)> {
        self.parts.iter().flat_map(|part| &part.keys)
    }

    /// Loads the data of the first [`AHEAD`] keys with these hashes into the processor's caches.
    ///
    /// A look-up reads three places in turn: the hash table's control byte, the key's slot, and the value.
    /// Each loop below loads one of these for all keys. The loops are short, because the processor overlaps
    /// only loads that are at most a few hundred instructions apart.
    pub(super) fn look_ahead(&self, hashes: impl Iterator<Item = u64>) {
        let mut found = [None; AHEAD];
        for (found, hash) in found.iter_mut().zip(hashes) {
            // The keys are not compared, because the processor would have to wait for the memory of each key.
            *found = self.parts[self.part(hash)].keys.find(hash, |_| true);
        }
        let mut values = [[].as_slice(); AHEAD];
        for (value, (key, stored)) in values.iter_mut().zip(found.iter().flatten()) {
            black_box(key.len());
            *value = &stored.bytes;
        }
        for value in values {
            touch(value, LINES * LINE_BYTES);
        }
    }
}

impl Part {
    /// Whether another key would make this part larger than the maximum.
    fn is_full(&self) -> bool {
        self.keys.len() == self.keys.capacity() && self.keys.num_buckets() > PART_KEYS
    }
}

impl Index<&Key> for Table {
    type Output = Stored;

    fn index(&self, key: &Key) -> &Stored {
        self.get(self.hash(key), key).expect("the caller knows that the key exists")
    }
}

/// Hashes only the bytes of the key. `hash_one` would also hash their number, which is useful only if several
/// slices are hashed together.
fn hash_with(hashes: &RandomState, key: &[u8]) -> u64 {
    let mut hasher = hashes.build_hasher();
    hasher.write(key);
    hasher.finish()
}

/// Returns the bits of a hash that select a part. They are from the middle of the hash, because the part's
/// own hash table uses the bits at both ends.
fn end_of(hash: u64) -> usize {
    (hash >> 24) as u32 as usize
}

/// Prefetches up to `bytes_max` bytes from the start of `bytes` into the processor's caches.
pub(super) fn touch(bytes: &[u8], bytes_max: usize) {
    let bytes = &bytes[..bytes.len().min(bytes_max)];
    let lines = bytes.iter().step_by(LINE_BYTES).chain(bytes.last());
    black_box(lines.fold(0, |all, byte| all | byte));
}

#[cfg(test)]
mod tests;
