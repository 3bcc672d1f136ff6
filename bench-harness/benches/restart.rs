//! Measures how long a node takes to restore its state from its directory, with a checkpoint of a million
//! keys and 64 MiB of log, which adds keys in random order.
//!
//! The files are in the build directory, so the disk with that directory is measured. They are in the page
//! cache, as after a restart of the process, but not of the machine.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bench_harness::systems::directories::on_disk;
use criterion::{Criterion, criterion_group, criterion_main};
use quorate_client::load::{self, KeyPrefix};
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::extension;
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Incarnation, Index, Leadership, NodeId, Quorums};
use quorate_server::disk::{Disk, RealDisk};
use quorate_server::node::{self, NodeSettings, Opened};
use quorate_server::replica::HardState;
use quorate_server::storage::checkpoint::{self, Block, CheckpointHeader, CheckpointWriter};
use quorate_server::storage::directory::DirectorySettings;
use quorate_server::storage::log::{Log, LogSettings};
use tempfile::TempDir;

const KEYS: u64 = 1_000_000;
const LOG_BYTES: usize = 64 << 20;
const BATCH_ENTRIES: Index = 1000;
const VALUE: &[u8] = &[b'v'; 100];

/// Bytes of log after which a node takes a checkpoint: so many that none is due while the log is replayed.
const CHECKPOINT_BYTES: u64 = 1 << 40;

/// A node's directory with its content.
struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    keys: u64,
    _temporary: TempDir,
}

impl Directory {
    fn new() -> Self {
        let temporary = TempDir::new_in(on_disk(env!("CARGO_TARGET_TMPDIR")).unwrap()).unwrap();
        let mut new = Self {
            disk: Arc::new(RealDisk),
            path: temporary.path().join("data"),
            keys: KEYS,
            _temporary: temporary,
        };
        new.hard_state();
        new.write_checkpoint();
        new.keys += new.write_log();
        new
    }

    fn open(&self) -> Opened {
        let node = NodeId::try_from(1).unwrap();
        let mut settings = DirectorySettings::new("benchmark", node, Quorums::new(1, 1).unwrap());
        settings.leadership = Leadership::Configured(node);
        let log = LogSettings::default();
        let mut node_settings = NodeSettings::new([node].into_iter().collect());
        node_settings.checkpoint_interval_bytes = CHECKPOINT_BYTES;
        node::open(&self.disk, &self.path, &settings, Incarnation(1), log, &node_settings, None).unwrap()
    }

    /// Stores a vote for term 1, as a log must not have entries of a later term than the stored one.
    fn hard_state(&self) {
        let Opened { mut vote, state, .. } = self.open();
        vote.store(HardState { term: 1, voted_for: Some(state.identity.node) }).unwrap();
    }

    fn write_checkpoint(&self) {
        let cluster = self.open().state.identity.into_formed().cluster_id().unwrap();
        let header = CheckpointHeader {
            index: KEYS,
            term: 1,
            cluster,
            terms: vec![(1, 1)],
            members: Vec::new(),
            configuration: None,
            is_extended: false,
            is_shard: false,
        };
        let mut writer =
            CheckpointWriter::create(self.disk.clone(), &self.path.join("checkpoint"), &header).unwrap();
        let mut records = Vec::new();
        for number in 0..KEYS {
            checkpoint::encode_record(
                extension::Item::plain(&load::key(&KeyPrefix::DEFAULT, 2 * number), number + 1, VALUE),
                &mut records,
            );
            if records.len() >= checkpoint::BLOCK_BYTES {
                writer.block(&Block::Records(std::mem::take(&mut records))).unwrap();
            }
        }
        writer.block(&Block::Records(records)).unwrap();
        writer.finish().unwrap();
    }

    /// Fills the log with new keys in random order, between those of the checkpoint. Returns their number.
    fn write_log(&self) -> u64 {
        let mut numbers: Vec<_> = (0..KEYS).map(|number| 2 * number + 1).collect();
        fastrand::Rng::with_seed(1).shuffle(&mut numbers);
        let (mut log, _) =
            Log::open(self.disk.clone(), self.path.join("log"), LogSettings::default(), KEYS).unwrap();
        let (mut written, mut entries) = (0, Vec::new());
        while written < LOG_BYTES {
            entries.clear();
            let first = log.last() + 1;
            for index in first..first + BATCH_ENTRIES {
                let key = load::key(&KeyPrefix::DEFAULT, numbers.pop().unwrap());
                let write = Write::One(Mutation::Set { key: &key, value: VALUE });
                entry::encode(1, index, &Payload::Write { session: None, write }, &mut entries);
            }
            written += entries.len();
            log.append([&entries], first, first + BATCH_ENTRIES - 1, first - 1).unwrap();
        }
        log.mark(log.last()).unwrap();
        log.last() - KEYS
    }
}

fn restart(criterion: &mut Criterion) {
    let directory = std::cell::LazyCell::new(Directory::new);
    let mut group = criterion.benchmark_group("restart");
    group.sample_size(10).warm_up_time(Duration::from_secs(1));
    group.bench_function("a-million-keys-and-64-MiB-of-log", |bencher| {
        let directory = &*directory;
        bencher.iter_with_large_drop(|| {
            let opened = directory.open();
            assert_eq!(opened.state.store.keys(), directory.keys);
            opened
        });
    });
    group.finish();
}

criterion_group!(benches, restart);
criterion_main!(benches);
