//! Batches that are written past the page cache.

use super::*;
use crate::storage::disk::simulated::{Change, Replay};
use crate::support::mutant::shows;

/// Opens a log on a simulated disk, with or without direct writes.
fn open_simulated(disk: &SimDisk, is_direct: bool) -> Log {
    if is_direct {
        disk.allow_direct_writes();
    }
    let settings = LogSettings { salt_seed: Some(1), ..SETTINGS };
    Log::open(Arc::new(disk.clone()), "/log".into(), settings, 0).unwrap().0
}

fn is_direct(log: &Log) -> bool {
    matches!(log.active.direct_file, Some(Some(_)))
}

/// What a log has after a power cut that keeps only what is durable.
fn durable_contents(disk: &SimDisk) -> Vec<(Term, Index)> {
    contents(&open_simulated(&SimDisk::with(disk.images().crashed(Kept::Nothing)), false).reader())
}

#[test]
fn direct_writes_leave_the_same_segments_as_cached_ones() {
    let [direct, cached] = [true, false].map(|wants_direct| {
        let (disk, mut random) = (SimDisk::default(), fastrand::Rng::with_seed(1));
        for term in 1..=10 {
            let mut log = open_simulated(&disk, wants_direct);
            log.truncate(log.last().saturating_sub(random.u64(..30))).unwrap();
            for _ in 0..10 {
                let next = log.last() + 1;
                append(&mut log, term, next..=next + random.u64(..30));
                assert_eq!(is_direct(&log), wants_direct);
            }
        }
        let names = disk.list(Path::new("/log")).unwrap();
        let read =
            |name: String| disk.open(&Path::new("/log").join(name)).unwrap().read_all(1 << 20).unwrap();
        // A file that has grown ends with the zeros of its last block.
        let written = |bytes: Vec<u8>| bytes[..=bytes.iter().rposition(|byte| *byte != 0).unwrap()].to_vec();
        names.into_iter().filter(|name| name.ends_with(".log")).map(read).map(written).collect::<Vec<_>>()
    });
    assert!(direct.len() > 3 && direct == cached);
}

#[test]
fn a_direct_write_without_space_is_repeated_through_the_page_cache() {
    for (call, failure) in
        [(Call::Write, Failure::Full), (Call::Write, Failure::ShortThenFull), (Call::Sync, Failure::Full)]
    {
        let disk = SimDisk::default();
        let mut log = open_simulated(&disk, true);
        append(&mut log, 1, 1..=3);
        disk.fail(Some(Fault { call, number: 1, failure, for_ever: false }));
        let appended = log.append([entries(1, 4..=60)], 4, 60, 0);
        disk.fail(None);
        if let Err(error) = appended {
            assert!(error.is_no_room() && failure == Failure::ShortThenFull, "{error}");
            append(&mut log, 1, 4..=60);
        }
        assert!(!is_direct(&log));
        assert_eq!(durable_contents(&disk), indexes(1, 1..=60), "{call:?}, {failure:?}");
    }
}

#[test]
fn a_batch_that_extends_its_file_is_synced_by_a_call_of_its_own() {
    let disk = SimDisk::default();
    let mut log = open_simulated(&disk, true);
    append(&mut log, 1, 1..=300);
    assert!(log.active.tail.offset > log.active.tail.size && !is_direct(&log));
    assert_eq!(durable_contents(&disk), indexes(1, 1..=300));
}

#[test]
fn nothing_is_written_after_a_failed_direct_write() {
    for (call, failure, for_ever) in [
        (Call::Write, Failure::Broken, false),
        (Call::Sync, Failure::Broken, false),
        (Call::Sync, Failure::Full, true),
    ] {
        let disk = SimDisk::default();
        let mut log = open_simulated(&disk, true);
        append(&mut log, 1, 1..=3);
        disk.fail(Some(Fault { call, number: 1, failure, for_ever }));
        assert!(matches!(log.append([entries(1, 4..=4)], 4, 4, 0), Err(LogError::Io { .. })));
        disk.fail(None);
        assert!(matches!(log.append([entries(1, 4..=4)], 4, 4, 0), Err(LogError::Stopped)));
        assert_eq!(durable_contents(&disk), indexes(1, 1..=3));
    }
}

#[test]
fn a_reader_sees_each_batch_although_it_has_read_the_same_block_before() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for last in 1..=40 {
        append(&mut log, 1, last..=last);
        assert_eq!(is_direct(&log), RealDisk.open_direct(&log.active.path).is_ok());
        assert_eq!(contents(&log.reader()), indexes(1, 1..=last));
    }
}

#[test]
fn only_the_first_small_batch_in_new_space_carries_zeros() {
    shows(Mutant::OldBytesInZeros, || {
        let disk = SimDisk::default();
        let mut log = open_simulated(&disk, true);
        log.sector_buffer.bytes(SETTINGS.segment_bytes as usize).fill(1);
        disk.record();
        [1..=60, 61..=66, 67..=67].into_iter().for_each(|indexes| append(&mut log, 1, indexes));
        let ends = disk.take_recorded().into_iter().filter_map(|change| match change {
            Change::Write { offset, bytes, .. } => Some(offset + bytes.len() as u64),
            _ => None,
        });
        assert_eq!(Vec::from_iter(ends), [24_576, SETTINGS.segment_bytes, 32_768]);
        assert_eq!(durable_contents(&disk), indexes(1, 1..=67));
    });
}

/// A log whose next batch carries half a MiB of zeros, which end within the file.
fn before_a_large_piece(disk: &SimDisk) -> Log {
    disk.allow_direct_writes();
    let settings = LogSettings { salt_seed: Some(1), segment_bytes: 1 << 20, ..SETTINGS };
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), settings, 0).unwrap();
    for first in (1..=120).step_by(8) {
        append(&mut log, 1, first..=first + 7);
        log.zero_fill.record(8, entries(1, first..=first + 7).len(), Duration::from_millis(1));
    }
    log
}

#[test]
fn a_crash_within_a_large_piece_of_zeros_keeps_all_earlier_batches() {
    for failure in [None, Some(Failure::ShortThenFull)] {
        let disk = SimDisk::default();
        let mut log = before_a_large_piece(&disk);
        let before = disk.images();
        disk.record();
        disk.fail(failure.map(|failure| Fault { call: Call::Write, number: 1, failure, for_ever: false }));
        let appended = log.append([entries(1, 121..=150)], 121, 150, 0);
        disk.fail(None);
        if let Err(error) = appended {
            assert!(error.is_no_room(), "{error}");
            append(&mut log, 1, 121..=150);
        }
        assert_eq!(log.active.written_end, (64 + 512) << 10);
        assert_eq!(durable_contents(&disk), indexes(1, 1..=150));

        let changes = disk.take_recorded();
        let mut replay = Replay::new(before, &changes);
        for (done, seed) in (0..changes.len()).flat_map(|done| (0..8).map(move |seed| (done, seed))) {
            let crashed = SimDisk::with(replay.after(done).crashed(Kept::Random(seed)));
            let found = contents(&open_simulated(&crashed, true).reader());
            let is_whole = [120, 150].iter().any(|last| found == indexes(1, 1..=*last));
            assert!(is_whole, "{failure:?}, {done} changes, seed {seed}: {} entries", found.len());
        }
    }
}
