//! Snapshots: the state at one index, read while the store continues to change.

use quorate_protocol::SessionId;
use quorate_protocol::extension::{Item, Record};

use super::map::{Map, ORDER_KEY_BYTES, table_bytes};
use super::{Key, Session, Store, sessions};

/// One call of [`Store::read_snapshot`] may skip this number of keys that were added after the snapshot
/// began. That takes about a millisecond. In addition, the call may skip as many keys as were added since the
/// previous call. Otherwise the snapshot might never end if keys are added faster than it skips them.
const KEYS_PASSED_MAX: usize = 1024;

/// What a snapshot keeps of a key that has changed.
#[derive(Clone, Copy)]
pub(super) enum Saved<'a> {
    Absent,
    /// The key was only renewed, so the store still has its value.
    WithoutValue(Record<'a>),
    Whole(Record<'a>),
}

impl<'a> Saved<'a> {
    /// A record for the map, with the variant in the last two bits of its revision.
    fn pack(self) -> Record<'a> {
        match self {
            Self::Absent => Record::plain(0, &[]),
            Self::WithoutValue(old) => Record { revision: old.revision << 2 | 1, value: &[], ..old },
            Self::Whole(old) => Record { revision: old.revision << 2 | 2, ..old },
        }
    }

    fn unpack(packed: Record<'a>) -> Self {
        let old = Record { revision: packed.revision >> 2, ..packed };
        match packed.revision % 4 {
            0 => Self::Absent,
            1 => Self::WithoutValue(old),
            _ => Self::Whole(old),
        }
    }

    /// The key's record in the snapshot, if it has this one in the store.
    fn record(self, live: Option<Record<'a>>) -> Option<Record<'a>> {
        match self {
            Self::Absent => None,
            Self::WithoutValue(old) => {
                Some(Record { value: live.expect("a value is saved before it goes").value, ..old })
            }
            Self::Whole(old) => Some(old),
        }
    }
}

/// The progress of a snapshot, and the old states that it still needs.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The last key that was read. The snapshot has read all keys up to it.
    cursor: Option<Key>,
    /// The last key of the snapshot; `None` if it has no keys.
    last: Option<Key>,
    /// The number of keys that the snapshot has not read yet. When none is left, it ends without skipping the
    /// new keys that follow. There are many of these if keys are added in ascending order.
    keys_left: usize,
    /// The old states of the keys that have changed since the snapshot began, and that it has not read yet.
    /// Each is [packed](Saved::pack). In a map, a key takes no more memory than it has left in the store.
    aside: Map,
    /// The size of the snapshot's keys and values, and that of those which were read.
    bytes: u64,
    read_bytes: u64,
    /// The number of keys added since the last call of [`Store::read_snapshot`], if that call stopped because
    /// it had skipped too many keys.
    came: Option<usize>,
    /// Encoded keys that do not fill a block of the checkpoint yet.
    unfinished: Vec<u8>,
}

impl Snapshot {
    /// Saves a copy of the state of a key that is about to change, if the snapshot still needs it.
    pub(super) fn set_aside(&mut self, key: &[u8], present: Saved<'_>) {
        let is_read = self.cursor.as_deref().is_some_and(|cursor| key <= cursor);
        if is_read || self.last.as_deref().is_none_or(|last| key > last) {
            return;
        }
        // If a key changes several times, only its state before the first change belongs to the snapshot.
        let hash = self.aside.hash(key);
        let saved = match (self.aside.get(hash, key).map(Saved::unpack), present) {
            (None, _) => present,
            (Some(Saved::WithoutValue(Record { revision, deadline, .. })), Saved::Whole(present)) => {
                Saved::Whole(Record { revision, deadline, ..present })
            }
            (Some(_), _) => return,
        };
        if let (Saved::Absent, Some(came)) = (saved, &mut self.came) {
            *came += 1;
        }
        self.aside.put(hash, &Item { key, record: saved.pack() });
    }

    fn memory_bytes(&self) -> u64 {
        let keys = self.aside.len() as u64;
        self.aside.allocated() + keys * ORDER_KEY_BYTES + table_bytes(keys)
    }

    /// Records that the snapshot has read all keys up to `last`, and drops their saved states.
    fn read_through(&mut self, last: Key) {
        let read = self.aside.ascending(b"").take_while(|item| *item.key <= last[..]);
        for key in read.map(|item| Key::from(item.key)).collect::<Vec<_>>() {
            self.aside.remove(self.aside.hash(&key), &key);
        }
        self.cursor = Some(last);
    }
}

/// The data that a snapshot still held when it ended. Dropping it frees that memory, which may take long.
#[derive(Debug)]
#[must_use = "dropping it may take long, so pass it to another thread"]
#[expect(dead_code, reason = "it is only kept until it is dropped")]
pub struct EndedSnapshot(Option<Box<Snapshot>>, Option<sessions::Snapshot>);

impl Store {
    /// Begins a snapshot of the current state. There is only one at a time: a running snapshot is discarded.
    pub(crate) fn begin_snapshot(&mut self) {
        let last = self.map.descending(None).next().map(|item| Key::from(item.key));
        let (keys_left, bytes) = (self.map.len(), self.bytes());
        self.snapshot = Some(Snapshot { last, keys_left, bytes, ..Snapshot::default() }.into());
        self.sessions.begin_snapshot();
    }

    /// The estimated memory of the old states that the running snapshot has saved, in bytes.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.snapshot.as_deref().map_or(0, Snapshot::memory_bytes) + self.sessions.saved_bytes()
    }

    /// The part of the running snapshot that was read, from 0 to 1; none if no snapshot runs.
    #[inline]
    pub(crate) fn snapshot_progress(&self) -> Option<f64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.read_bytes as f64 / snapshot.bytes.max(1) as f64)
    }

    /// Ends the running snapshot, if any, and returns the data that it held.
    pub(crate) fn end_snapshot(&mut self) -> EndedSnapshot {
        EndedSnapshot(self.snapshot.take(), self.sessions.end_snapshot())
    }

    /// Passes the snapshot's next sessions to `take`, in the order of their ids, until it returns false or
    /// there are no more. Returns whether there are more.
    pub(crate) fn read_snapshot_sessions(&mut self, take: impl FnMut(SessionId, &Session) -> bool) -> bool {
        self.sessions.read_snapshot(take)
    }

    /// The encoded keys that do not fill a block of the checkpoint yet. They are dropped together with the
    /// snapshot.
    ///
    /// # Panics
    ///
    /// Panics if no snapshot is under way.
    pub(crate) fn unfinished(&mut self) -> &mut Vec<u8> {
        &mut self.snapshot.as_mut().expect("a snapshot has begun").unfinished
    }

    /// Passes the snapshot's next keys to `record`, in order. It stops when `record` returns false, when
    /// there are no more keys, or when it has skipped many keys that are newer than the snapshot. Returns
    /// whether there may be more keys.
    ///
    /// # Panics
    ///
    /// Panics if no snapshot is under way.
    pub(crate) fn read_snapshot(&mut self, mut record: impl FnMut(Item<'_>) -> bool) -> bool {
        let snapshot = self.snapshot.as_mut().expect("a snapshot has begun");
        let passed_max = KEYS_PASSED_MAX + snapshot.came.take().unwrap_or(0);
        let cursor = snapshot.cursor.as_deref();
        let mut live = self.map.ascending(cursor.unwrap_or_default()).peekable();
        live.next_if(|item| Some(item.key) == cursor);
        let mut aside = snapshot.aside.ascending(b"").peekable();
        let mut last: Option<&[u8]> = None;
        let mut more = false;
        let mut passed = 0;
        while !more && snapshot.keys_left > 0 {
            // The present keys and the saved ones are merged in order. If a key is present and also saved,
            // the snapshot gets its saved state.
            let Some(key) = live.peek().into_iter().chain(aside.peek()).map(|item| item.key).min() else {
                break;
            };
            let present = live.next_if(|item| item.key == key).map(|item| item.record);
            let saved = aside.next_if(|item| item.key == key);
            let stored = saved.map_or(present, |item| Saved::unpack(item.record).record(present));
            last = Some(key);
            more = match stored {
                Some(stored) => {
                    snapshot.keys_left -= 1;
                    snapshot.read_bytes += (key.len() + stored.value.len()) as u64;
                    !record(Item { key, record: stored })
                }
                None => {
                    passed += 1;
                    passed == passed_max
                }
            };
        }
        drop(aside);
        snapshot.came = (passed == passed_max).then_some(0);
        if let Some(last) = last {
            let last = Key::from(last);
            snapshot.read_through(last);
        }
        more
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_protocol::Index;
    use quorate_protocol::request::{Mutation, Write};

    use super::*;

    fn everything(store: &Store) -> Vec<(Vec<u8>, Index)> {
        store.map.ascending(b"").map(|item| (item.key.to_vec(), item.record.revision)).collect()
    }

    #[test]
    fn a_snapshot_ends_at_its_last_key_however_many_keys_were_added_after_it() {
        let mut store = Store::default();
        for index in 1..=3 * KEYS_PASSED_MAX as Index {
            store.apply(index, &Write::One(Mutation::Set { key: &index.to_be_bytes(), value: b"" }));
            if index == 2 {
                store.begin_snapshot();
            }
        }
        assert_eq!(store.snapshot.as_ref().unwrap().memory_bytes(), 0, "it saves nothing for them");
        let mut revisions = Vec::new();
        let more = store.read_snapshot(|Item { record: Record { revision, .. }, .. }| {
            revisions.push(revision);
            true
        });
        assert_eq!((revisions, more), (vec![1, 2], false));
    }

    proptest! {
        #[test]
        fn a_snapshot_is_the_state_at_its_beginning_whatever_changes_meanwhile(
            before in prop::collection::vec((any::<bool>(), 0u8..20), 0..40),
            during in prop::collection::vec((any::<bool>(), 0u8..20, 0usize..3), 0..60),
        ) {
            let mut store = Store::default();
            let mut index = 0;
            let mut change = |store: &mut Store, is_set: bool, key: u8| {
                index += 1;
                let key = &[key][..];
                let mutation = if is_set { Mutation::Set { key, value: key } } else { Mutation::Delete { key } };
                store.apply(index, &Write::One(mutation));
            };
            before.into_iter().for_each(|(is_set, key)| change(&mut store, is_set, key));
            let expected = everything(&store);
            store.begin_snapshot();
            let mut found = Vec::new();
            for (is_set, key, read) in during {
                for _ in 0..read {
                    store.read_snapshot(|Item { key, record: Record { revision, .. } }| { found.push((key.to_vec(), revision)); false });
                }
                change(&mut store, is_set, key);
            }
            while store.read_snapshot(|Item { key, record: Record { revision, .. } }| { found.push((key.to_vec(), revision)); false }) {}
            prop_assert_eq!(found, expected);
        }
    }
}
