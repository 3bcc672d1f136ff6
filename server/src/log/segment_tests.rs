//! Segments that grow and are prepared in time.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

use super::tests::{SETTINGS, append, contents, entries, indexes, open, open_at, segment_files};
use super::*;
use crate::directory::trace_disk::{self, TraceDisk};
use crate::disk::RealDisk;
use crate::disk::bounded::BoundedDisk;
use crate::disk::simulated::{Kept, Replay, SimDisk};

/// Appends batches, drops old segments, and prepares the next segment's file as far as the log wants.
fn go_on(log: &mut Log, batches: u64) {
    for _ in 0..batches {
        append(log, 1, log.last() + 1..=log.last() + 4);
        log.drop_before(log.last().saturating_sub(100)).unwrap();
        while log.prepare() {}
    }
}

#[test]
fn a_log_of_ten_entries_takes_little_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) =
        Log::open(Arc::new(RealDisk), directory.path().to_owned(), LogSettings::default(), 0).unwrap();
    log.prepare_ahead().unwrap();
    (1..=10).for_each(|index| append(&mut log, 1, index..=index));
    log.preparer.as_ref().unwrap().settle();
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
fn without_spares_the_next_segment_is_ready_when_one_is_full() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    log.prepare_in_steps();
    log.reader().set_short_of_space(true);
    go_on(&mut log, 200);
    let operations = disk.take_operations();
    let count = |what: &str| operations.iter().filter(|operation| *operation == what).count();
    assert!(count("rename next.tmp") > 5);
    // Only the first segment is created as `roll.tmp`, because no file was prepared for it. All others are
    // prepared as `next.tmp`.
    assert_eq!((count("create roll.tmp"), count("allocate roll.tmp")), (1, 0));
}

#[test]
fn a_log_whose_next_segment_does_not_get_ready_goes_on_without() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    log.prepare_in_steps();
    // The next segment's file is prepared only in part, as if the thread that does this hung. The log must
    // then create its next segments itself.
    for steps in 0..8 {
        let last = log.last();
        append(&mut log, 1, last + 1..=last + 100);
        for _ in 0..steps {
            log.prepare();
        }
        while log.last() < last + 1000 {
            let next = log.last() + 1;
            append(&mut log, 1, next..=next + 3);
        }
        log.drop_before(last).unwrap();
        let (first, last) = (log.reader().first(), log.last());
        assert_eq!(contents(&log.reader()), indexes(1, first..=last), "{steps} steps");
    }
    let last = log.last();
    drop(log);
    assert_eq!(open_at(directory.path(), last).unwrap().1.last, last);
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
fn whatever_a_crash_keeps_of_a_segment_that_is_prepared_and_taken_the_log_is_whole() {
    let disk = SimDisk::default();
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, 0).unwrap();
    log.prepare_in_steps();
    log.reader().set_short_of_space(true); // A spare would take the place of the prepared file.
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
fn the_room_of_a_segment_that_is_being_prepared_is_there_for_the_log() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    // The disk has room for one more segment and for the file `newest`.
    let disk = Arc::new(BoundedDisk::with_room(directory.path(), SETTINGS.segment_bytes + (12 << 10)));
    let (mut log, _) = Log::open(disk, directory.path().to_owned(), SETTINGS, 0).unwrap();
    log.prepare_in_steps();
    while log.prepare() {}
    for first in (1..=20).step_by(4) {
        append(&mut log, 1, first..=first + 3);
        while log.prepare() {}
    }
    // The batch does not fit into the current segment, and the file of the next segment is less than half
    // ready.
    let batch = entries(1, 21..=220);
    let mut attempt = || {
        while log.prepare() {}
        log.append([&batch], 21, 220, 0)
    };
    let waits_for_ever = (0..10).all(|_| attempt().is_err_and(|error| error.is_no_room()));
    assert!(!waits_for_ever, "there is room for one more segment");
}

#[test]
fn the_room_of_a_prepared_segment_that_is_too_small_is_there_for_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let settings = LogSettings { segment_bytes: 4 << 20, ..SETTINGS };
    let open = |disk| Log::open(disk, directory.path().to_owned(), settings, 0).unwrap().0;
    let mut log = open(Arc::new(RealDisk));
    // Fills the first segment almost completely. The next segment, of one mebibyte, is then prepared.
    while log.active.tail.offset < log.active.tail.size - (100 << 10) {
        let last = log.last();
        append(&mut log, 1, last + 1..=last + 100);
    }
    drop(log);
    let mut log = open(Arc::new(BoundedDisk::with_room(directory.path(), (4 << 20) + (12 << 10))));
    log.prepare_in_steps();
    while log.active.tail.offset < log.active.tail.size - (8 << 10) {
        let last = log.last();
        append(&mut log, 1, last + 1..=last + 4);
        while log.prepare() {}
    }
    let (first, last) = (log.last() + 1, log.last() + 6000);
    let batch = entries(1, first..=last);
    let mut attempt = || {
        while log.prepare() {}
        log.append([&batch], first, last, 0)
    };
    let waits_for_ever = (0..10).all(|_| attempt().is_err_and(|error| error.is_no_room()));
    assert!(!waits_for_ever, "there is room for one more segment of the full size");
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

/// A log on a full disk. Its segment is full to the last byte, and the next segment is ready.
fn full_beside_a_ready_segment(directory: &Path) -> LogWorker {
    drop(open(directory));
    let disk = Arc::new(BoundedDisk::with_room(directory, SETTINGS.segment_bytes));
    let (mut log, _) = Log::open(disk, directory.to_owned(), SETTINGS, 0).unwrap();
    log.prepare_in_steps();
    while log.active.tail.offset < log.active.tail.size {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next);
        while log.prepare() {}
    }
    assert_eq!((log.active.tail.offset, segment_files(directory).len()), (SETTINGS.segment_bytes, 1));
    LogWorker::new(log, 1 << 20)
}

#[test]
fn a_mark_does_not_wait_for_room_while_the_next_segment_has_some() {
    let directory = tempfile::tempdir().unwrap();
    let mut worker = full_beside_a_ready_segment(directory.path());
    worker.push_mark();
    assert!(worker.step(Instant::now).unwrap().is_none(), "nothing is asked of it");
    let next = worker.reader().last() + 1;
    let entries = entries(1, next..=next).into();
    worker.push(
        Instant::now(),
        LogCommand::Append { generation: 1, first: next, last: next, commit: 0, entries },
    );
    let event = worker.step(Instant::now).unwrap();
    assert!(matches!(event, Some(LogEvent::Durable(Durable { index, .. })) if index == next), "{event:?}");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, next);
}

#[test]
fn a_truncation_does_not_wait_for_the_room_that_the_next_segment_has() {
    let directory = tempfile::tempdir().unwrap();
    let mut worker = full_beside_a_ready_segment(directory.path());
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10).any(|_| {
        while worker.prepare() {}
        matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. }))
    });
    assert!(is_done, "it waits for ever");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, 10);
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
    worker.push_mark();
    // This frees the space of a whole segment.
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10)
        .any(|_| matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. })));
    assert!(is_done, "it waits for ever");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, 10);
}

#[test]
fn a_truncation_that_finds_no_room_for_its_note_has_that_of_the_next_segment() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    let disk = Arc::new(BoundedDisk::with_room(directory.path(), 2 * SETTINGS.segment_bytes));
    let (mut log, _) = Log::open(disk, directory.path().to_owned(), SETTINGS, 0).unwrap();
    log.prepare_in_steps();
    while segment_files(directory.path()).len() < 2 || log.active.tail.offset < log.active.tail.size - 1024 {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next);
        while log.prepare() {}
    }
    // Another program has taken the block that `newest.tmp` had reserved.
    fs::write(directory.path().join("newest.tmp"), []).unwrap();
    fs::write(directory.path().join("other"), [1]).unwrap();
    let mut worker = LogWorker::new(log, 1 << 20);
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10).any(|_| {
        while worker.prepare() {}
        matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. }))
    });
    assert!(is_done, "it waits for ever");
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
    worker.push_mark();
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Blocked(_))), "the disk is full");
    // This frees the second segment.
    worker.push(Instant::now(), LogCommand::Truncate { generation: 1, after: 10 });
    let is_done = (0..10)
        .any(|_| matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. })));
    assert!(is_done, "it waits for ever");
    drop(worker);
    assert_eq!(open(directory.path()).1.last, 10);
}
