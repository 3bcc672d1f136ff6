//! Tests of cases that a real server cannot produce on demand: reads during a write, and truncated logs.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quorate_protocol::entry::{MembershipChange, Payload};
use quorate_protocol::request::{Mutation, SessionSequence, Write as Change};
use quorate_protocol::{
    Configuration, ConfiguredMember, Durability, Incarnation, Index, Leadership, MemberRole, NodeId, Quorums,
    Term,
};
use tempfile::TempDir;

use super::*;
use crate::replica::Membership;
use crate::storage::directory::{DataDirectory, DirectorySettings, store_members};
use crate::storage::disk::{DiskFile, RealDisk};
use crate::storage::log::inspect::{LogItem, inspect};
use crate::storage::log::{Log, LogSettings};

/// The machine's disk, on which segments seem to change while a tool reads them.
#[derive(Clone, Debug, Default)]
struct RacingDisk {
    /// A range of segment bytes that reads as zeros, and the number of reads that still get these zeros.
    hidden: Arc<Mutex<(Range<u64>, usize)>>,
    /// Number of segments that will be gone when they are opened.
    gone: Arc<AtomicUsize>,
    /// Number of segments that will be truncated while they are read.
    cut: Arc<AtomicUsize>,
    /// Number of simulated changes so far.
    happened: Arc<AtomicUsize>,
}

struct RacingFile {
    file: Arc<dyn DiskFile>,
    disk: RacingDisk,
}

impl RacingDisk {
    fn hiding(range: Range<u64>, times: usize) -> Self {
        Self { hidden: Arc::new(Mutex::new((range, times))), ..Self::default() }
    }

    fn without(segments: usize) -> Self {
        Self { gone: Arc::new(segments.into()), ..Self::default() }
    }

    fn cutting(segments: usize) -> Self {
        Self { cut: Arc::new(segments.into()), ..Self::default() }
    }

    /// Whether the disk changes a segment now. `left` is the number of such changes that are still to come.
    fn happens(&self, left: &AtomicUsize) -> bool {
        let happens = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        self.happened.fetch_add(usize::from(happens.is_ok()), Ordering::Relaxed);
        happens.is_ok()
    }

    fn happened(&self) -> usize {
        self.happened.load(Ordering::Relaxed)
    }
}

impl Disk for RacingDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        assert!(path.ends_with("backup.tmp"), "{} is opened for writing", path.display());
        RealDisk.open(path)
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = RealDisk.open_read(path)?;
        if path.extension().is_none_or(|extension| extension != "log") {
            return Ok(file);
        }
        if self.happens(&self.gone) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Arc::new(RacingFile { file, disk: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(directory)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        panic!("{} is locked", path.display());
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        assert!(!path.ends_with("LOCK"), "the directory is locked");
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl DiskFile for RacingFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset + buffer.len() as u64 == self.file.length()? && self.disk.happens(&self.disk.cut) {
            return Ok(0);
        }
        let read = self.file.read_at(buffer, offset)?;
        let mut hidden = self.disk.hidden.lock().unwrap();
        let (range, times) = &mut *hidden;
        let from = range.start.max(offset);
        let to = range.end.min(offset + read as u64);
        if *times > 0 && from < to {
            *times -= 1;
            self.disk.happened.fetch_add(1, Ordering::Relaxed);
            buffer[(from - offset) as usize..(to - offset) as usize].fill(0);
        }
        Ok(read)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        panic!("a segment is written");
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        panic!("a segment is extended");
    }

    fn sync_data(&self) -> io::Result<()> {
        panic!("a segment is synced");
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        panic!("a segment is cut");
    }
}

fn settings() -> DirectorySettings {
    let node = NodeId::try_from(1).unwrap();
    DirectorySettings {
        cluster: "test".into(),
        node,
        quorums: Quorums::new(1, 1).unwrap(),
        leadership: Leadership::Configured(node),
        durability: Durability::Fsync,
    }
}

pub(super) fn append(log: &mut Log, term: Term, index: Index, value: &str) {
    let key = format!("key-{index}");
    let write = Change::One(Mutation::Set { key: key.as_bytes(), value: value.as_bytes() });
    append_entry(log, term, index, &Payload::Write { session: None, write });
}

fn append_entry(log: &mut Log, term: Term, index: Index, payload: &Payload<'_>) {
    let mut bytes = Vec::new();
    quorate_protocol::entry::encode(term, index, payload, &mut bytes);
    log.append([bytes], index, index, index.saturating_sub(1)).unwrap();
}

/// Creates a data directory whose log is written by `fill`.
pub(super) fn node(fill: impl FnOnce(&mut Log)) -> TempDir {
    node_of(Incarnation(11), fill)
}

/// Like [`node`]. Another incarnation is another cluster, as each of these clusters has one node.
pub(super) fn node_of(incarnation: Incarnation, fill: impl FnOnce(&mut Log)) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    drop(DataDirectory::open(&RealDisk, &data, &settings(), incarnation, None).unwrap());
    let log = LogSettings { segment_bytes: 64 << 10, ..LogSettings::default() };
    let (mut log, _) = Log::open(Arc::new(RealDisk), data.join("log"), log, 0).unwrap();
    fill(&mut log);
    directory
}

pub(super) fn five(log: &mut Log) {
    (1..=5).for_each(|index| append(log, 1, index, "value"));
}

/// The byte range of an entry's batch in the log.
pub(super) fn batch_of(data: &Path, index: Index) -> Range<u64> {
    let mut found = None;
    inspect(&RealDisk, &log_of(data), 0, true, |seen| {
        if let LogItem::Batch(batch) = seen
            && batch.what == (crate::storage::log::inspect::LogBatchKind::Entries { first: index, count: 1 })
        {
            found = Some(batch.offset..batch.offset + batch.bytes);
        }
    })
    .unwrap();
    found.unwrap()
}

fn back_up(disk: &RacingDisk, directory: &TempDir) -> Result<Manifest, OfflineError> {
    let to = directory.path().join("backup");
    let _ = std::fs::remove_dir_all(&to);
    Ok(backup(disk, &directory.path().join("data"), &to)?.manifest)
}

#[test]
fn a_batch_that_becomes_visible_after_a_later_one_is_taken_whole() {
    let directory = node(five);
    let batch = batch_of(&directory.path().join("data"), 3);
    // These parts of the batch read as zeros, one after the other: its header, its middle, its end, and the
    // whole batch.
    for part in
        [batch.start..batch.start + 64, batch.start + 70..batch.end - 10, batch.end - 8..batch.end, batch]
    {
        for times in 1..4 {
            let disk = RacingDisk::hiding(part.clone(), times);
            assert_eq!(back_up(&disk, &directory).unwrap().last, 5, "{part:?} hidden {times} times");
            assert_eq!(disk.happened(), times);
        }
        let disk = RacingDisk::hiding(part, usize::MAX);
        let error = back_up(&disk, &directory).unwrap_err();
        assert!(error.to_string().contains("is damaged at offset"), "{error}");
        assert!(disk.happened() > 3);
    }
}

#[test]
fn a_last_batch_that_is_being_written_is_left_out() {
    let directory = node(five);
    let batch = batch_of(&directory.path().join("data"), 5);
    let disk = RacingDisk::hiding(batch.end - 20..batch.end, usize::MAX);
    assert_eq!(back_up(&disk, &directory).unwrap().last, 4);
    let checked = check(&RealDisk, &directory.path().join("backup")).unwrap();
    assert!(checked.ok, "{:?}", checked.findings);
}

#[test]
fn a_segment_that_has_gone_makes_a_backup_begin_again_a_bounded_number_of_times() {
    let directory = node(|log| (1..=40).for_each(|index| append(log, 1, index, &"v".repeat(1000))));
    for gone in [1, 3] {
        let disk = RacingDisk::without(gone);
        let manifest = back_up(&disk, &directory).unwrap();
        assert_eq!((manifest.last, disk.happened()), (40, gone));
        assert!(manifest.segments > 1);
        assert!(check(&RealDisk, &directory.path().join("backup")).unwrap().ok);
    }
    let error = back_up(&RacingDisk::without(usize::MAX), &directory).unwrap_err();
    assert!(error.to_string().starts_with("cannot open "), "{error}");
    let unfinished = directory.path().join("backup");
    assert!(matches!(
        restore(
            &(Arc::new(RealDisk) as Arc<dyn Disk>),
            &unfinished,
            &directory.path().join("new"),
            &settings(),
            Incarnation(12),
            16 << 10
        ),
        Err(OfflineError::WrongUse(_))
    ));
}

#[test]
fn a_segment_that_is_cut_while_it_is_read_makes_a_backup_begin_again() {
    let (directory, disk) = (node(five), RacingDisk::cutting(2));
    assert_eq!(back_up(&disk, &directory).unwrap().last, 5);
    assert_eq!(disk.happened(), 2);
}

#[test]
fn what_a_truncation_took_back_is_neither_printed_nor_restored() {
    let directory = node(|log| {
        five(log);
        log.truncate(4).unwrap();
        append(log, 2, 5, "other");
        append(log, 2, 6, "last");
    });
    let data = directory.path().join("data");
    let dumped = |batches| {
        let mut out = Vec::new();
        let settings = DumpSettings { entries: 1..=Index::MAX, batches, full: false, checkpoint: None };
        assert_eq!(dump(&RacingDisk::default(), &data, &settings, &mut out).unwrap(), 0);
        String::from_utf8(out).unwrap()
    };
    let lines: Vec<_> = dumped(false).lines().map(str::to_owned).collect();
    assert_eq!(lines.len(), 6, "{lines:?}");
    assert_eq!(lines[4].trim(), "5  term 2  set \"key-5\" = \"other\"");
    let all = dumped(true);
    assert!(all.contains("set \"key-5\" = \"value\"  (removed by a later truncation)"), "{all}");
    assert!(all.contains("truncates the log after entry 4"), "{all}");

    let manifest = back_up(&RacingDisk::default(), &directory).unwrap();
    assert_eq!((manifest.last, manifest.last_term), (6, 2));
    let real: Arc<dyn Disk> = Arc::new(RealDisk);
    let restored = |name: &str| {
        let to = directory.path().join(name);
        restore(&real, &directory.path().join("backup"), &to, &settings(), Incarnation(12), 16 << 10).unwrap()
    };
    let (first, second) = (restored("first"), restored("second"));
    let index = first.checkpoint.index;
    assert_eq!(first.checkpoint.bytes, second.checkpoint.bytes);
    let path = crate::storage::checkpoint::path(&checkpoints_of(&directory.path().join("first")), index);
    let mut records = Vec::new();
    crate::storage::checkpoint::read_intact(&RealDisk, &path, index, |item| {
        if let crate::storage::checkpoint::Item::Record(quorate_protocol::extension::Item {
            record, ..
        }) = item.unwrap()
        {
            records.push((String::from_utf8_lossy(record.value).into_owned(), record.revision));
        }
    });
    assert_eq!(records[4..], [("other".to_owned(), 5), ("last".to_owned(), 6)]);
}

#[test]
fn users_are_restored_with_their_cluster_unless_they_are_left_out() {
    let user = quorate_protocol::user::key_of("root");
    let set = |key| Payload::Write { session: None, write: Change::One(Mutation::Set { key, value: b"" }) };
    let directory = node(|log| {
        append_entry(log, 1, 1, &set(&user));
        append_entry(log, 1, 2, &set(b"key"));
    });
    back_up(&RacingDisk::default(), &directory).unwrap();
    let real: Arc<dyn Disk> = Arc::new(RealDisk);
    let from = directory.path().join("backup");
    let (with, without) = (directory.path().join("with"), directory.path().join("without"));
    let with = restore(&real, &from, &with, &settings(), Incarnation(12), 16 << 10).unwrap();
    let without =
        restore_without_users(&real, &from, &without, &settings(), Incarnation(12), 16 << 10).unwrap();
    assert_eq!((with.checkpoint.keys, without.checkpoint.keys), (2, 1));
    for without_users in [false, true] {
        let (to, changes) = (
            directory.path().join(without_users.to_string()),
            Changes { without_users, ..Changes::default() },
        );
        let cluster = NewCluster::read(&*real, &from, changes).unwrap();
        let contents = cluster.write(&real, &to, &settings(), Incarnation(12), 16 << 10).unwrap().contents;
        assert_eq!(contents, Contents { has_users: !without_users, shard: None, region: None });
    }
}

#[test]
fn a_check_shows_the_members_and_the_quorum_of_today() {
    let directory = node(five);
    let data = directory.path().join("data");
    let formed = check(&RealDisk, &data).unwrap().membership.unwrap();
    assert_eq!((formed.replicas, formed.quorum, formed.members.len()), (1, 1, 1));

    let member = |id: u8, role| ConfiguredMember {
        node: NodeId::try_from(id).unwrap(),
        role,
        address: format!("host-{id}:7501"),
    };
    let voter = |incarnation| MemberRole::Voter(Incarnation(incarnation));
    let all = vec![member(1, voter(11)), member(2, voter(22)), member(3, MemberRole::Learner)];
    let mut members = Membership::new([]);
    members.set(4, Some(MembershipChange::Configure(Configuration::new(2, all).unwrap())));
    store_members(&RealDisk, &data, &members).unwrap();
    let now = check(&RealDisk, &data).unwrap().membership.unwrap();
    assert_eq!((now.replicas, now.quorum), (2, 2));
    let shown: Vec<_> = now.members.iter().map(|member| member.incarnation.is_some()).collect();
    assert_eq!(shown, [true, true, false]);
    assert_eq!(now.members[2].address.as_deref(), Some("host-3:7501"));
}

#[test]
fn sessions_are_printed_in_a_checkpoint_and_end_with_their_cluster() {
    let session = SessionSequence { session: 1, sequence: 7, lowest_open: 7 };
    let write = Change::One(Mutation::Set { key: b"key", value: b"value" });
    let write = Payload::Write { session: Some(session), write };
    let entries = [Payload::OpenSession, write.clone(), write];
    let directory = node(|log| {
        for (index, payload) in (1..).zip(&entries) {
            append_entry(log, 1, index, payload);
        }
    });
    back_up(&RacingDisk::default(), &directory).unwrap();
    let real: Arc<dyn Disk> = Arc::new(RealDisk);
    let to = directory.path().join("restored");
    let from = directory.path().join("backup");
    let restored = restore(&real, &from, &to, &settings(), Incarnation(12), 16 << 10).unwrap();
    let crate::storage::checkpoint::CheckpointInfo { sessions, keys, .. } = restored.checkpoint;
    assert_eq!((sessions, keys), (0, 1));

    let mut store = crate::storage::store::Store::default();
    for (index, payload) in (1..).zip(&entries) {
        let mut bytes = Vec::new();
        quorate_protocol::entry::encode(1, index, payload, &mut bytes);
        store.apply_entry(&quorate_protocol::entry::Entry::parse(&bytes).unwrap()).unwrap();
    }
    let header = crate::storage::checkpoint::CheckpointHeader {
        index: 3,
        term: 1,
        cluster: quorate_protocol::ClusterId([1; 16]),
        terms: vec![(1, 1)],
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let checkpoints = checkpoints_of(&directory.path().join("data"));
    let mut writer =
        crate::storage::checkpoint::CheckpointWriter::create(real, &checkpoints, &header).unwrap();
    store.begin_snapshot();
    for _ in 0..2 {
        writer.block(&crate::storage::checkpoint::next_block(&mut store).0).unwrap();
    }
    writer.finish().unwrap();
    let mut out = Vec::new();
    let settings = DumpSettings { entries: 1..=3, batches: false, full: true, checkpoint: Some(None) };
    assert_eq!(dump(&RealDisk, &directory.path().join("data"), &settings, &mut out).unwrap(), 0);
    let text = String::from_utf8(out).unwrap();
    let lines: Vec<_> = text.lines().skip(1).map(str::trim).collect();
    let wanted = [
        "session 1: last used by entry 3, lowest unanswered write 7, 1 results",
        "write 7, entry 2: done, 0 of its keys existed",
        "2  \"key\" = \"value\"",
    ];
    assert_eq!(lines, wanted, "{text}");
    assert!(text.contains("1 sessions, 1 keys"), "{text}");
}
