//! Restores a large checkpoint on two cores.
//!
//! About half of the time goes into reading the file and allocating the values. The other half goes into the
//! hash table. A node that starts has nothing else to do, so a second thread takes that half.

use std::mem;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, Scope};

use quorate_protocol::extension;

use super::block::Item;
use crate::store::{RestoredKey, Store};

/// A second thread is used from this number of keys on. A smaller checkpoint takes only a few milliseconds.
const TWO_THREADS_KEYS_MIN: u64 = 10_000;

/// The second thread gets this many keys at a time, so that it is seldom woken.
const BATCH_KEYS: usize = 4096;

/// The number of batches that may wait for the second thread.
const WAITING_BATCHES_MAX: usize = 8;

/// Calls `read` with a callback, which adds the items of one checkpoint to `store`. The caller must then call
/// [`Store::restored`].
pub(crate) fn restore_all<T>(store: &mut Store, read: impl FnOnce(&mut dyn FnMut(Item<'_>)) -> T) -> T {
    let store = Mutex::new(store);
    thread::scope(|scope| {
        let mut inserter: Option<Inserter> = None;
        let result = read(&mut |item| {
            if matches!(item, Item::Keys(TWO_THREADS_KEYS_MIN..)) {
                assert!(inserter.is_none(), "a store is restored from only one checkpoint");
                inserter = Inserter::start(scope, &store);
            }
            match (item, &mut inserter) {
                (Item::Record(record), Some(inserter)) => inserter.push(record),
                (item, _) => item.restore(&mut lock(&store)),
            }
        });
        if let Some(mut inserter) = inserter {
            inserter.send();
        }
        result
    })
}

/// Passes keys to the second thread. That thread ends when this is dropped and all keys are inserted.
struct Inserter {
    sender: SyncSender<Vec<RestoredKey>>,
    batch: Vec<RestoredKey>,
}

impl Inserter {
    /// Starts the thread. `None` if the process may start no more threads.
    fn start<'scope>(scope: &'scope Scope<'scope, '_>, store: &'scope Mutex<&mut Store>) -> Option<Self> {
        let (sender, batches) = sync_channel::<Vec<RestoredKey>>(WAITING_BATCHES_MAX);
        let insert = move || {
            for batch in batches {
                let mut store = lock(store);
                batch.into_iter().for_each(|key| store.restore_key(key));
            }
        };
        thread::Builder::new().name("restore".into()).spawn_scoped(scope, insert).ok()?;
        Some(Self { sender, batch: Vec::with_capacity(BATCH_KEYS) })
    }

    fn push(&mut self, item: extension::Item<'_>) {
        self.batch.push(RestoredKey::new(item));
        if self.batch.len() == BATCH_KEYS {
            self.send();
        }
    }

    fn send(&mut self) {
        let batch = mem::replace(&mut self.batch, Vec::with_capacity(BATCH_KEYS));
        self.sender.send(batch).expect("the thread runs until the sender is dropped");
    }
}

fn lock<'a, 'store>(store: &'a Mutex<&'store mut Store>) -> MutexGuard<'a, &'store mut Store> {
    store.lock().expect("nothing panics while it holds this lock")
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::{Range, RangeEnd};

    use super::*;

    #[test]
    fn the_second_thread_inserts_the_keys_so_the_reader_needs_no_lock() {
        let mut store = Store::default();
        let shared = Mutex::new(&mut store);
        thread::scope(|scope| {
            let mut inserter = Inserter::start(scope, &shared).unwrap();
            let _held = lock(&shared);
            inserter.push(extension::Item::plain(b"key", 1, b"value"));
            inserter.send();
        });
        store.restored(1);
        assert_eq!(store.get(b"key").unwrap().value, b"value");
    }

    #[test]
    fn an_error_in_the_middle_of_a_checkpoint_is_returned_and_the_second_thread_ends() {
        let read = restore_all(&mut Store::default(), |on_item| {
            on_item(Item::Keys(TWO_THREADS_KEYS_MIN));
            on_item(Item::Record(extension::Item::plain(b"key", 1, b"value")));
            Err::<(), _>("the disk has failed")
        });
        assert_eq!(read, Err("the disk has failed"));
    }

    #[test]
    fn a_store_gets_every_key_of_a_checkpoint_with_one_thread_and_with_two() {
        let many_batches = (BATCH_KEYS * (WAITING_BATCHES_MAX + 2)) as u64;
        for keys in [0, TWO_THREADS_KEYS_MIN - 1, TWO_THREADS_KEYS_MIN, many_batches, many_batches + 1] {
            let mut store = Store::default();
            restore_all(&mut store, |on_item| {
                on_item(Item::Keys(keys));
                for revision in 1..=keys {
                    let (key, value) = (&revision.to_be_bytes(), &revision.to_le_bytes());
                    on_item(Item::Record(extension::Item::plain(key, revision, value)));
                }
            });
            store.restored(keys);
            let found = store.scan(&Range { start: b"", end: RangeEnd::Open }).map(|item| {
                let revision = item.record.revision;
                assert_eq!(item.key, revision.to_be_bytes());
                assert_eq!(item.record.value, revision.to_le_bytes());
                revision
            });
            assert!(found.eq(1..=keys), "{keys} keys");
            assert_eq!((store.keys(), store.bytes()), (keys, 16 * keys));
        }
    }
}
