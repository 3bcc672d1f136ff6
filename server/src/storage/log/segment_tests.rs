//! Segments that grow, and those that find no room.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use super::tests::{SETTINGS, append, contents, entries, indexes, open, segment_files};
use super::*;
use crate::storage::directory::trace_disk::{self, TraceDisk};
use crate::storage::disk::RealDisk;
use crate::storage::disk::bounded::BoundedDisk;
use crate::storage::disk::simulated::{Kept, Replay, SimDisk};

/// Appends batches, and drops old segments.
fn go_on(log: &mut Log, batches: u64) {
    for _ in 0..batches {
        append(log, 1, log.last() + 1..=log.last() + 4);
        log.drop_before(log.last().saturating_sub(100)).unwrap();
    }
}

#[test]
fn a_log_of_ten_entries_takes_little_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) =
        Log::open(Arc::new(RealDisk), directory.path().to_owned(), LogSettings::default(), 0).unwrap();
    (1..=10).for_each(|index| append(&mut log, 1, index..=index));
    let files = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().metadata().unwrap());
    let bytes: u64 = files.map(|file| file.blocks() * 512).sum();
    assert!(bytes < 2 << 20, "{bytes} bytes");
}

#[test]
fn the_first_segments_grow() {
    let directory = tempfile::tempdir().unwrap();
    let settings = LogSettings { segment_bytes: 4 << 20, ..SETTINGS };
    let (mut log, _) = Log::open(Arc::new(RealDisk), directory.path().to_owned(), settings, 0).unwrap();
    (1..=40_000).step_by(1000).for_each(|first| append(&mut log, 1, first..=first + 999));
    let sizes =
        segment_files(directory.path()).into_iter().map(|file| fs::metadata(file).unwrap().len() >> 20);
    assert_eq!(sizes.take(4).collect::<Vec<_>>(), [1, 2, 4, 4]);
}

#[test]
fn no_setting_makes_segments_too_long_for_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let settings = LogSettings { segment_bytes: 3 << 30, ..SETTINGS };
    let (log, _) = Log::open(Arc::new(RealDisk), directory.path().to_owned(), settings, 0).unwrap();
    assert_eq!(log.settings.segment_bytes, SEGMENT_BYTES_MAX);
}

#[test]
fn a_sync_of_the_directory_that_fails_beside_the_log_stops_it() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    (1..=2000).step_by(10).for_each(|first| append(&mut log, 1, first..=first + 9));
    disk.fail(&format!("sync directory {}", trace_disk::name(directory.path())), io::ErrorKind::Other);
    log.drop_before(2000).unwrap();
    disk.fail("nothing", io::ErrorKind::Other);
    let appended = log.append([&entries(1, 2001..=2001)], 2001, 2001, 0);
    assert!(matches!(appended, Err(LogError::Io { operation: "sync", .. })), "{appended:?}");
    assert!(matches!(log.mark(0), Err(LogError::Stopped)));
}

#[test]
fn whatever_a_crash_keeps_of_a_new_segment_and_its_zeros_the_log_is_whole() {
    let disk = SimDisk::default();
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, 0).unwrap();
    disk.allow_direct_writes();
    log.reader().set_quota(LogQuota { may_keep_spares: false, ..LogQuota::AMPLE });
    go_on(&mut log, 30);
    for round in 0..60 {
        let (before, last) = (disk.images(), log.last());
        disk.record();
        go_on(&mut log, 1);
        let changes = disk.take_recorded();
        let mut replay = Replay::new(before, &changes);
        for done in 0..=changes.len() {
            let images = replay.after(done);
            for kept in [Kept::Nothing, Kept::Everything, Kept::Random(round), Kept::Random(round + 1000)] {
                let disk = SimDisk::with(images.crashed(kept));
                let (log, recovery) = Log::open(Arc::new(disk), "/log".into(), SETTINGS, last - 50)
                    .unwrap_or_else(|error| panic!("round {round}, {done} changes, {kept:?}: {error}"));
                assert!(recovery.last >= last, "round {round}, {done} changes, {kept:?}: {recovery:?}");
                assert_eq!(contents(&log.reader()), indexes(1, recovery.first..=recovery.last));
            }
        }
    }
}

#[test]
fn a_log_waits_at_a_hard_quota_and_passes_a_soft_one_in_the_smallest_steps() {
    let (mut log, _) =
        Log::open(Arc::new(SimDisk::default()), "/log".into(), LogSettings::default(), 0).unwrap();
    let quota = LogQuota { bytes: 3 << 20, is_hard_limit: true, may_keep_spares: false, ..LogQuota::AMPLE };
    log.reader().set_quota(quota);
    let (next, error) = (1..)
        .find_map(|next| Some((next, log.append([entries(1, next..=next)], next, next, 0).err()?)))
        .unwrap();
    assert_eq!((error.shortage(), log.reader().bytes()), (Some(Shortage::Quota), 3 << 20));
    log.reader().set_quota(LogQuota { is_hard_limit: false, ..quota });
    append(&mut log, 1, next..=next);
    assert_eq!(log.reader().bytes(), 4 << 20);
}

#[test]
fn a_log_that_begins_anew_needs_no_more_room_than_it_had() {
    let directory = tempfile::tempdir().unwrap();
    let settings = LogSettings { segment_bytes: 4 << 20, ..SETTINGS };
    let open = |disk| Log::open(disk, directory.path().to_owned(), settings, 0).unwrap().0;
    append(&mut open(Arc::new(RealDisk)), 1, 1..=100);
    assert_eq!(segment_files(directory.path()).len(), 1);
    let mut log = open(Arc::new(BoundedDisk::with_room(directory.path(), 12 << 10)));
    let begun = (0..10).map(|_| log.restart(2000).map_err(|error| error.to_string()));
    // A start would create a segment of this size.
    assert_eq!(begun.last(), Some(Ok(())));
}

#[test]
fn a_mark_that_finds_no_room_for_another_segment_keeps_no_truncation_waiting() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    // The disk has room for a second segment and one more block.
    let disk = Arc::new(BoundedDisk::with_room(directory.path(), SETTINGS.segment_bytes + 4096));
    let (mut log, _) = Log::open(disk, directory.path().to_owned(), SETTINGS, 0).unwrap();
    while segment_files(directory.path()).len() < 2 || log.active.tail.offset < log.active.tail.size {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next);
    }
    let mut worker = LogWorker::new(log, 1 << 20);
    worker.request_durable_mark();
    // This frees the space of a whole segment.
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10)
        .any(|_| matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. })));
    assert!(is_done, "it waits for ever");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, 10);
}

#[test]
fn a_mark_that_finds_no_room_at_all_keeps_no_truncation_waiting() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    // The second segment takes all free space.
    let disk = Arc::new(BoundedDisk::with_room(directory.path(), SETTINGS.segment_bytes));
    let (mut log, _) = Log::open(disk, directory.path().to_owned(), SETTINGS, 0).unwrap();
    while segment_files(directory.path()).len() < 2 || log.active.tail.offset < log.active.tail.size {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next);
    }
    let mut worker = LogWorker::new(log, 1 << 20);
    worker.request_durable_mark();
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Blocked(_))), "the disk is full");
    // This frees the second segment.
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10)
        .any(|_| matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. })));
    assert!(is_done, "it waits for ever");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, 10);
}
