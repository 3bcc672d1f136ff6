//! Fills an empty store from a checkpoint.
//!
//! A node answers no client until its store is filled, and a large store fits into no cache. So keys enter the
//! hash table in batches whose memory is prefetched, and the tree of ordered keys is built from all keys at
//! once.

use std::mem;

use quorate_protocol::extension::Item;
use quorate_protocol::{Index, SessionId};

use super::{AHEAD, Key, Session, Store, Stored};

/// The keys of a checkpoint that are not completely in the store yet.
#[derive(Debug, Default)]
pub(super) struct Restoring {
    /// Fewer than [`AHEAD`] keys with their hashes, which are not in the hash table yet.
    batch: Vec<(u64, RestoredKey)>,
    /// The keys that are in the hash table, but not in the tree yet.
    keys: Vec<Key>,
}

/// A key of a checkpoint with its value. Both are allocated already, so the store takes them without copying.
/// The hash table and the tree each need their own copy of the key.
#[derive(Debug)]
pub(crate) struct RestoredKey {
    in_table: Key,
    in_tree: Key,
    stored: Stored,
}

impl RestoredKey {
    pub(crate) fn new(Item { key, record }: Item<'_>) -> Self {
        let stored = Stored::new(record);
        Self { in_table: Key::from_slice(key), in_tree: Key::from_slice(key), stored }
    }
}

impl Store {
    /// Allocates room for the keys of a checkpoint, before they are added to an empty store.
    pub fn make_room(&mut self, keys: u64) {
        self.map.make_parts(keys as usize);
        self.restoring.keys.reserve(keys as usize);
    }

    /// Records that the checkpoint is of a store that [is extended](Self::is_extended).
    pub fn restore_extended(&mut self) {
        self.is_extended = true;
    }

    /// Adds a session from a checkpoint.
    pub fn restore_session(&mut self, id: SessionId, session: Session) {
        self.sessions.put(id, session);
    }

    /// Adds a key from a checkpoint. The store may lack the key until [`Store::restored`] is called.
    pub fn restore(&mut self, item: Item<'_>) {
        self.restore_key(RestoredKey::new(item));
    }

    /// Like [`restore`](Self::restore), but the caller has done the allocations, perhaps in another thread.
    pub(crate) fn restore_key(&mut self, key: RestoredKey) {
        self.restoring.batch.push((self.map.hash(&key.in_table), key));
        if self.restoring.batch.len() == AHEAD {
            self.restore_batch();
        }
    }

    /// Completes the restore of a checkpoint. The next entry to apply is the one after `index`.
    pub fn restored(&mut self, index: Index) {
        self.restore_batch();
        let Restoring { keys, .. } = mem::take(&mut self.restoring);
        self.order.append(&mut keys.into_iter().collect());
        self.applied = index;
        self.history.begin_after(index);
    }

    fn restore_batch(&mut self) {
        let mut batch = mem::take(&mut self.restoring.batch);
        self.map.look_ahead(batch.iter().map(|(hash, _)| *hash));
        for (hash, RestoredKey { in_table, in_tree, stored }) in batch.drain(..) {
            if self.map.get(hash, &in_table).is_some() {
                self.put(hash, &in_table, stored.record());
            } else {
                self.insert(hash, in_table, stored);
                self.restoring.keys.push(in_tree);
            }
        }
        self.restoring.batch = batch;
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::{Mutation, Range, RangeEnd, Write};

    use super::*;

    fn everything(store: &Store) -> Vec<(Vec<u8>, Index, Vec<u8>)> {
        let items = store.scan(&Range { start: b"", end: RangeEnd::Open });
        items.map(|item| (item.key.to_vec(), item.record.revision, item.record.value.to_vec())).collect()
    }

    #[test]
    fn a_restored_store_has_every_key_whether_or_not_the_last_batch_is_full() {
        for keys in [0, 1, AHEAD - 1, AHEAD, AHEAD + 1, 3 * AHEAD + 7] {
            let (mut restored, mut written) = (Store::default(), Store::default());
            restored.make_room(keys as u64);
            for index in 1..=keys as Index {
                let key = index.to_be_bytes();
                restored.restore(Item::plain(&key, index, b"value"));
                written.apply(index, &Write::One(Mutation::Set { key: &key, value: b"value" }));
            }
            restored.restored(keys as Index);
            assert_eq!(everything(&restored), everything(&written));
            assert_eq!((restored.keys(), restored.memory_bytes()), (keys as u64, written.memory_bytes()));
        }
    }
}
