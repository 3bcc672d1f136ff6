//! The map from keys to their records.
//!
//! A key is stored once, in one record with its value, revision and expiry. Three indexes hold the record's
//! address of four bytes: a hash table, the order of the keys, and the order of the expiries. A read or a write of
//! an existing key is one look-up in the hash table. Nothing iterates over that table, because its order differs
//! between processes.
//!
//! With many keys, most of the cost is waiting for memory. [`Map::look_ahead`] loads the data for a batch of keys
//! before their writes begin. These loads do not depend on each other, so the processor waits for all of them at
//! once. A key's hash is computed only once, for this load and for the write.
//!
//! # Invariants
//!
//! - The hash table and the order of the keys have the address of every record, and no other. Only the last few
//!   keys of a bulk load may be missing from the table.
//! - The order of the expiries has exactly the records with an expiry.
//! - A call moves at most one other record, and puts at most [`AHEAD`] keys into their leaves. So none takes
//!   long, unless the order is [deferred](Map::defer_order).

mod backlog;
mod leaf;
mod order;
mod page;
mod pool;
mod records;
mod release;
mod starts;
mod table;
mod timeline;

use std::hint::black_box;

use quorate_protocol::Index;
use quorate_protocol::extension::{Item, Record, Timestamp};
use smallvec::SmallVec;

use super::stored::{attributes, stored_bytes};
use order::Order;
use records::{Address, Moved, Records};
use table::Table;
use timeline::Timeline;

pub(super) use order::ORDER_KEY_BYTES;
pub(super) use page::record_bytes;
pub(super) use table::{SLOT_BYTES, table_bytes};
pub(super) use timeline::EXPIRY_BYTES;
pub use timeline::ExpiryKey;

/// The number of keys to prefetch at once. It is large enough to use all memory accesses that a processor runs
/// in parallel, and small enough that the data stays in the L1 cache (32 KiB or more) until it is used.
pub(crate) const AHEAD: usize = 32;

/// The most addresses that a map may use. An address has 32 bits, and the remaining addresses are reserved for writes
/// in progress.
pub(super) const KEYS_MAX: u64 = 4_000_000_000;

/// The size of a cache line in bytes.
const LINE_BYTES: usize = 64;

/// What will probably happen to a key. It decides only what is prefetched.
#[derive(Clone, Copy)]
pub(super) enum MapChange {
    /// The key will be set. `content_bytes` is the total size of the key, its value and its attributes.
    Set {
        content_bytes: usize,
    },
    Remove,
    Other,
}

#[derive(Debug, Default)]
pub(super) struct Map {
    records: Records,
    table: Table,
    order: Order,
    expiries: Timeline,
    /// Fewer than [`AHEAD`] records of a bulk load that are not in the table yet, with their hashes.
    loading: Vec<(u64, Address)>,
    /// The size of all keys and values in bytes.
    bytes: u64,
    /// The memory of all records in bytes.
    allocated: u64,
    /// The whole KiB of the values that were removed, resized or renewed, since the store has last asked.
    pub(super) touched_kib: u64,
}

impl Map {
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// The largest number of keys that the map has held. The hash table keeps room for them.
    pub(super) fn room(&self) -> usize {
        self.table.len_max()
    }

    /// The size of all keys and values in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The memory of the records and of their expiries in bytes.
    pub(super) fn allocated(&self) -> u64 {
        self.allocated + self.expiries.len() as u64 * EXPIRY_BYTES
    }

    pub(super) fn addresses(&self) -> u64 {
        self.records.addresses()
    }

    /// The hash of a key, by which the other methods find it.
    #[inline]
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        self.table.hash(key)
    }

    #[inline]
    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<Record<'_>> {
        self.table.find(&self.records, hash, key).map(|address| self.records.get(address).record)
    }

    /// The keys from `start` on, in order.
    pub(super) fn ascending<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.order.ascending(&self.records, start).map(|address| self.records.get(address))
    }

    /// The keys before `end`, or all keys if `end` is `None`, from the last to the first.
    pub(super) fn descending<'a>(&'a self, end: Option<&[u8]>) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.order.descending(&self.records, end).map(|address| self.records.get(address))
    }

    /// The number of keys that have an expiry.
    pub(super) fn expiring(&self) -> usize {
        self.expiries.len()
    }

    #[inline]
    pub(super) fn earliest_expiry(&self) -> Option<Timestamp> {
        self.expiries.earliest()
    }

    /// The keys whose expiry is before `now`, the earliest first. They begin at the place `from`, if there is one.
    pub(super) fn due(
        &self,
        from: Option<ExpiryKey>,
        now: Timestamp,
    ) -> impl Iterator<Item = (ExpiryKey, &[u8])> {
        let due = self.expiries.ascending(from).take_while(move |place| place.expiry < now);
        due.map(|place| (place, self.records.key(place.address)))
    }

    /// Loads the data for the first [`AHEAD`] of these changes into the processor's caches.
    ///
    /// A look-up reads three places in turn: the hash table's control byte, the address, and the record. Each loop
    /// loads one of these for all keys. The loops are short, because the processor overlaps only loads that are at
    /// most a few hundred instructions apart.
    pub(super) fn look_ahead(&self, changes: impl Iterator<Item = (u64, MapChange)>) {
        let (mut found, mut count) = ([(None, MapChange::Other); AHEAD], 0);
        changes.take(AHEAD).for_each(|(hash, change)| {
            found[count] = (self.table.probable_slot(hash), change);
            count += 1;
        });
        let found = found[..count].iter().filter_map(|(address, change)| Some((*(*address)?, change)));
        self.records.look_ahead(found.clone().map(|(address, _)| address));
        let mut leaves = SmallVec::<_, AHEAD>::new();
        for (address, change) in found {
            match change {
                MapChange::Set { content_bytes } if self.records.keeps_address(address, *content_bytes) => {}
                MapChange::Set { .. } | MapChange::Remove => leaves.push(self.records.leaf(address)),
                MapChange::Other => {}
            }
        }
        self.order.look_ahead(&leaves);
    }

    /// Sets a key. Returns whether it existed before.
    #[inline]
    pub(super) fn put(&mut self, hash: u64, item: &Item<'_>) -> bool {
        self.index_loaded();
        let Some(address) = self.table.find(&self.records, hash, item.key) else {
            self.insert(hash, item);
            return false;
        };
        if !self.records.overwrite_alike(address, item) {
            self.replace(hash, address, item);
        }
        true
    }

    #[inline(never)]
    fn replace(&mut self, hash: u64, address: Address, item: &Item<'_>) {
        let old = self.records.get(address).record;
        let (old_bytes, old_expiry) = (Size::of(&old), old.deadline);
        let new_bytes = Size::of(&item.record);
        if old_bytes != new_bytes {
            self.subtract_from_totals(item.key, old_bytes);
            self.add_to_totals(item.key, new_bytes);
        }
        if old_expiry != item.record.deadline {
            self.change_expiry(address, old_expiry, item.record.deadline);
        }
        if !self.records.overwrite(address, item) {
            self.relocate(hash, address, item);
        }
    }

    /// Gives a key that exists another revision and expiry. Its value is copied only if the record gains or loses its
    /// attributes.
    pub(super) fn retime(&mut self, hash: u64, key: &[u8], revision: Index, expiry: Option<Timestamp>) {
        let address = self.table.find(&self.records, hash, key).expect("the key exists");
        let old = self.records.get(address).record;
        let (new, old_expiry) =
            (Record { revision, deadline: expiry, kind: old.kind, value: &[] }, old.deadline);
        self.touched_kib += old.value.len() as u64 >> 10;
        if let Some(attributes) = attributes(&new).filter(|_| !old.is_plain())
            && self.records.relabel(address, revision, attributes)
        {
            return self.change_expiry(address, old_expiry, expiry);
        }
        let value = &self.records.get(address).record.value.to_vec();
        self.replace(hash, address, &Item { key, record: Record { value, ..new } });
    }

    /// Removes a key. Returns whether it existed.
    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        self.index_loaded();
        let Some(address) = self.table.remove(&self.records, hash, key) else { return false };
        let old = self.records.get(address).record;
        let (bytes, expiry) = (Size::of(&old), old.deadline);
        self.subtract_from_totals(key, bytes);
        self.change_expiry(address, expiry, None);
        self.order.remove(&mut self.records, address);
        self.free(address);
        true
    }

    /// Begins a bulk load of this number of keys into an empty map.
    pub(super) fn begin_load(&mut self, keys: usize) {
        self.records.begin_load();
        self.table.make_parts(keys);
    }

    /// Like [`put`](Self::put), but much faster for ascending keys, as each is known to be new and to come last.
    /// A look-up may miss the key until [`end_load`](Self::end_load) is called.
    pub(super) fn load(&mut self, item: &Item<'_>) {
        let hash = self.hash(item.key);
        if !self.order.is_beyond(&self.records, item.key) {
            self.put(hash, item);
            return;
        }
        let address = self.add(item);
        self.order.push(&mut self.records, address);
        self.loading.push((hash, address));
        if self.loading.len() == AHEAD {
            self.index_loaded();
        }
    }

    pub(super) fn end_load(&mut self) {
        self.index_loaded();
        self.records.end_load();
    }

    /// Lets new keys stay unsorted. Nothing may scan the map or [`load`](Self::load) it until
    /// [`resume_order`](Self::resume_order) is called.
    #[inline]
    pub(super) fn defer_order(&mut self) {
        self.order.defer();
    }

    /// Sorts the keys whose order was deferred. This can take seconds.
    pub(super) fn resume_order(&mut self) {
        self.order.resume(&mut self.records);
    }

    #[inline]
    fn index_loaded(&mut self) {
        if !self.loading.is_empty() {
            self.table.insert_all(&self.records, &self.loading);
            self.loading.clear();
        }
    }

    #[inline(never)]
    fn insert(&mut self, hash: u64, item: &Item<'_>) {
        let address = self.add(item);
        self.order.insert(&mut self.records, item.key, address);
        self.table.insert(&self.records, hash, address);
    }

    /// Adds a record, which is neither in the table nor in the order of the keys yet.
    fn add(&mut self, item: &Item<'_>) -> Address {
        let address = self.records.add(item);
        self.add_to_totals(item.key, Size::of(&item.record));
        self.change_expiry(address, None, item.record.deadline);
        address
    }

    /// Replaces the record at `from` by one of another class.
    fn relocate(&mut self, hash: u64, from: Address, item: &Item<'_>) {
        let to = self.records.add(item);
        self.records.set_leaf(to, self.records.leaf(from));
        self.follow(hash, Moved { from, to });
        self.free(from);
    }

    /// Removes a record that no index has any more.
    fn free(&mut self, address: Address) {
        let Some(moved) = self.records.remove(address) else { return };
        self.follow(self.hash(self.records.key(moved.to)), moved);
        // While a class shrinks, its last records move one after the other.
        let mut next = moved.from.next_to_move().peekable();
        if next.peek().is_some() {
            self.look_ahead(next.map(|address| (self.hash(self.records.key(address)), MapChange::Remove)));
        }
    }

    /// Gives all indexes the new address of a record.
    fn follow(&mut self, hash: u64, moved: Moved) {
        let expiry = self.records.get(moved.to).record.deadline;
        self.table.follow(hash, moved);
        self.order.follow(self.records.leaf(moved.to), moved);
        self.change_expiry(moved.from, expiry, None);
        self.change_expiry(moved.to, None, expiry);
    }

    fn change_expiry(&mut self, address: Address, old: Option<Timestamp>, new: Option<Timestamp>) {
        if let Some(old) = old {
            self.expiries.remove(ExpiryKey { expiry: old, address });
        }
        if let Some(new) = new {
            self.expiries.insert(ExpiryKey { expiry: new, address });
        }
    }

    fn add_to_totals(&mut self, key: &[u8], size: Size) {
        self.bytes += (key.len() + size.value) as u64;
        self.allocated += record_bytes(key, size.stored);
    }

    fn subtract_from_totals(&mut self, key: &[u8], size: Size) {
        self.bytes -= (key.len() + size.value) as u64;
        self.allocated -= record_bytes(key, size.stored);
        self.touched_kib += size.value as u64 >> 10;
    }
}

/// The size of a value in bytes, without and with its attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Size {
    value: usize,
    stored: usize,
}

impl Size {
    #[inline]
    fn of(record: &Record<'_>) -> Self {
        Self { value: record.value.len(), stored: stored_bytes(record) }
    }
}

/// Prefetches up to `bytes_max` bytes from the start of `bytes` into the processor's caches.
#[inline]
pub(super) fn touch(bytes: &[u8], bytes_max: usize) {
    let bytes = &bytes[..bytes.len().min(bytes_max)];
    let (mut all, mut at) = (bytes.last().copied().unwrap_or(0), 0);
    while let Some(byte) = bytes.get(at) {
        all |= byte;
        at += LINE_BYTES;
    }
    black_box(all);
}

#[cfg(test)]
mod tests;
