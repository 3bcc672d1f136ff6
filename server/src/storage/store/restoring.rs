//! Fills an empty store from a checkpoint, and from the log after it.
//!
//! A node answers no client until its store is filled. A checkpoint has its keys in order, so they are loaded in
//! bulk: none is looked up, and none is searched for in the ordered index. The new keys of the log are sorted
//! once, at its end.

use quorate_protocol::extension::Item;
use quorate_protocol::{Index, SessionId};

use super::{Applied, Decoded, Effect, Session, Store};

impl Store {
    /// Allocates room for the keys of a checkpoint, before they are added to an empty store.
    pub(crate) fn make_room(&mut self, keys: u64) {
        self.map.begin_load(keys as usize);
    }

    /// Records that the checkpoint is of a store that [is extended](Self::is_extended).
    pub(crate) fn restore_extended(&mut self) {
        self.is_extended = true;
    }

    /// Adds a session from a checkpoint.
    pub(crate) fn restore_session(&mut self, id: SessionId, session: Session) {
        self.sessions.put(id, session);
    }

    /// Adds a key from a checkpoint. The store may lack the key until [`Store::restored`] is called.
    pub fn restore(&mut self, item: Item<'_>) {
        self.map.load(&item);
    }

    /// Completes the restore of a checkpoint. The next entry to apply is the one after `index`.
    pub fn restored(&mut self, index: Index) {
        self.map.end_load();
        self.applied = index;
        self.history.begin_after(index);
        self.load_shard();
        self.load_region();
    }

    /// Like [`apply_decoded`](Self::apply_decoded), but faster for new keys in random order. The caller must not scan
    /// the store, or apply an entry in another way, until it has called [`replayed`](Self::replayed).
    #[inline]
    pub(crate) fn replay(&mut self, entry: &Decoded<'_>) -> Applied {
        match entry.effect {
            // Only the steps of shards and regions scan the store.
            Effect::Step(_) | Effect::Region(..) => self.map.resume_order(),
            Effect::Write { .. } => self.map.defer_order(),
            Effect::Nothing
            | Effect::Expire(..)
            | Effect::Admit(_)
            | Effect::OpenSession
            | Effect::EndSessions(_) => {}
        }
        self.apply_decoded(entry)
    }

    /// Completes a replay.
    pub(crate) fn replayed(&mut self) {
        self.map.resume_order();
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::entry::{self, Entry, Payload};
    use quorate_protocol::request::{Mutation, Range, RangeEnd, Write};

    use super::*;
    use crate::storage::store::AHEAD;

    fn everything(store: &Store) -> Vec<(Vec<u8>, Index, Vec<u8>)> {
        let items = store.scan(&Range { start: b"", end: RangeEnd::Open });
        items.map(|item| (item.key.to_vec(), item.record.revision, item.record.value.to_vec())).collect()
    }

    #[test]
    fn a_replayed_store_has_the_keys_and_the_memory_of_one_that_applied_the_entries() {
        let (mut replayed, mut applied) = (Store::default(), Store::default());
        let mut random = fastrand::Rng::with_seed(0);
        for index in 1..2000 {
            let (key, mut bytes) = (&random.u16(..1000).to_be_bytes(), Vec::new());
            let write = Write::One(match random.u8(..4) {
                0 => Mutation::Delete { key },
                _ => Mutation::Set { key, value: b"value" },
            });
            entry::encode(1, index, &Payload::Write { session: None, write }, &mut bytes);
            let entry = Entry::parse(&bytes).unwrap();
            assert_eq!(
                replayed.replay(&replayed.decode(&entry).unwrap()),
                applied.apply_entry(&entry).unwrap()
            );
        }
        replayed.replayed();
        assert_eq!(everything(&replayed), everything(&applied));
        assert_eq!(replayed.memory_bytes(), applied.memory_bytes());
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
