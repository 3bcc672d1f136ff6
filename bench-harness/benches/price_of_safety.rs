//! Measures what it costs one node to keep a write: in memory only, in a log that the operating system holds,
//! and in a synced log.
//!
//! Everything runs in one thread, without network or queues. The store and the log are called in the same way
//! as by a node and its log thread. The log is in the build directory, so the disk with that directory is
//! measured.

use std::cell::LazyCell;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use bench_harness::systems::directories::on_disk;
use criterion::measurement::WallTime;
use criterion::{Bencher, BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use quorate_client::load::{self, Key, KeyPrefix};
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::extension::Item;
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Durability, Index};
use quorate_server::disk::RealDisk;
use quorate_server::storage::log::{Log, LogSettings};
use quorate_server::storage::store::Store;
use tempfile::TempDir;

/// Keys in the store. All of them exist from the start.
const KEYS: u64 = 100_000;

/// Distance between successive keys. It has no common divisor with [`KEYS`], so every key is written, each
/// far from the one before.
const KEY_STRIDE: u64 = 7919;

const VALUE: &[u8] = &[b'v'; 100];

/// The store and the log that keep the writes.
struct Storage {
    store: Store,
    log: Option<Log>,
    last: Index,
    entries: Vec<u8>,
    /// The log's directory. It is removed after the log is closed, as fields are dropped in this order.
    _directory: Option<TempDir>,
}

impl Storage {
    fn memory() -> Self {
        let mut store = Store::default();
        for number in 0..KEYS {
            store.restore(Item::plain(&load::key(&KeyPrefix::DEFAULT, number), 0, VALUE));
        }
        store.restored(0);
        Self { store, log: None, last: 0, entries: Vec::new(), _directory: None }
    }

    fn with_log(durability: Durability) -> Self {
        let directory = TempDir::new_in(on_disk(env!("CARGO_TARGET_TMPDIR")).unwrap()).unwrap();
        let settings = LogSettings { durability, ..LogSettings::default() };
        let (mut log, _) = Log::open(Arc::new(RealDisk), directory.path().to_owned(), settings, 0).unwrap();
        log.start_background().unwrap();
        Self { log: Some(log), _directory: Some(directory), ..Self::memory() }
    }

    /// Measures writes in batches of `batch`.
    fn time(&mut self, bencher: &mut Bencher<'_>, batch: u64) {
        bencher.iter_custom(|batches| {
            let start = Instant::now();
            for _ in 0..batches {
                self.keep(batch);
            }
            let elapsed = start.elapsed();
            self.drop_log();
            elapsed
        });
    }

    /// Keeps the next writes: first all of them in the log, if there is one, then each in the store.
    fn keep(&mut self, writes: u64) {
        let (first, last) = (self.last + 1, self.last + writes);
        if let Some(log) = &mut self.log {
            self.entries.clear();
            for index in first..=last {
                let key = key(index);
                entry::encode(
                    1,
                    index,
                    &Payload::Write { session: None, write: set(&key) },
                    &mut self.entries,
                );
            }
            log.append([&self.entries], first, last, self.last).unwrap();
        }
        for index in first..=last {
            black_box(self.store.apply(index, &set(&key(index))));
        }
        self.last = last;
    }

    /// Removes old log entries, as after a checkpoint. Otherwise a long run would fill the disk.
    fn drop_log(&mut self) {
        if let Some(log) = &mut self.log {
            log.drop_before(self.last).unwrap();
        }
    }
}

fn key(index: Index) -> Key {
    load::key(&KeyPrefix::DEFAULT, index * KEY_STRIDE % KEYS)
}

fn set(key: &[u8]) -> Write<'_> {
    Write::One(Mutation::Set { key, value: VALUE })
}

/// Writes a key of 16 bytes with a value of 100 bytes, one at a time and in batches of 64, to each kind of
/// storage.
///
/// The ratio of `page-cache` to `memory` is the cost of the log's code and its system calls. A design that
/// writes every entry separately pays this cost for each entry. The predecessor of this store had such a
/// design, and a ratio of 480, even before any sync.
///
/// The difference between `synced` and `page-cache` is the cost of the disk. The difference between the two
/// groups shows how much of both costs a batch saves, which is the whole benefit of group commit.
fn price_of_safety(criterion: &mut Criterion) {
    for (name, batch) in [("price-of-safety-one-write", 1), ("price-of-safety-batch-of-64", 64)] {
        let mut group = criterion.benchmark_group(name);
        group.throughput(Throughput::Elements(batch));
        measure(&mut group, "memory", batch, Storage::memory);
        measure(&mut group, "page-cache", batch, || Storage::with_log(Durability::Os));
        measure(&mut group, "synced", batch, || Storage::with_log(Durability::Fsync));
        group.finish();
    }
}

/// The storage is created when it is first needed, and never if the benchmark is filtered out.
fn measure(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, batch: u64, make: impl FnOnce() -> Storage) {
    let mut storage = LazyCell::new(make);
    group.bench_function(name, |bencher| storage.time(bencher, batch));
}

criterion_group!(benches, price_of_safety);
criterion_main!(benches);
