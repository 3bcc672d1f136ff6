//! Tests of a log that begins again after a checkpoint, also on a full disk.

use std::io;
use std::time::Instant;

use crate::storage::directory::trace_disk::TraceDisk;
use crate::storage::disk::bounded::BoundedDisk;
use crate::storage::disk::simulated::{Kept, Replay};

use super::*;

#[test]
fn a_base_beyond_the_end_starts_the_log_again_behind_it() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=10);
    drop(log);
    let (mut log, recovery) = open_at(directory.path(), 50).unwrap();
    assert_eq!((recovery.first, recovery.last, recovery.committed), (51, 50, 50));
    append(&mut log, 2, 51..=60);
    drop(log);
    let (log, _) = open_at(directory.path(), 50).unwrap();
    assert_eq!(contents(&log.reader()), indexes(2, 51..=60));
}

#[test]
fn a_log_that_begins_anew_does_not_wait_until_all_of_a_long_one_is_removed() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    let path = directory.path();
    drop(with_rolls(path));
    let old = segment_files(path);
    assert!(old.len() > 3);
    for after in [2000, 500] {
        let (mut log, _) = Log::open(Arc::new(disk.clone()), path.to_owned(), SETTINGS, 0).unwrap();
        disk.take_operations();
        log.restart(after).unwrap();
        let operations = disk.take_operations();
        let begins = operations.iter().position(|operation| operation == "rename roll.tmp").unwrap();
        let removed = |operations: &[String]| {
            operations.iter().filter(|operation| operation.starts_with("remove ")).count()
        };
        let beyond = old.iter().filter(|old| **old > path.join(segment_name(after))).count();
        assert_eq!(removed(&operations[..begins]), beyond.max(1), "{operations:?}");
        assert_eq!(removed(&operations), old.len());
        assert_eq!(segment_files(path), [path.join(segment_name(after + 1))]);
        drop(log);
        fs::remove_dir_all(path).unwrap();
        drop(with_rolls(path));
    }
}

#[test]
fn a_log_that_finds_no_room_to_begin_anew_removes_one_segment_more_each_time() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    drop(with_rolls(directory.path()));
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    let files: Vec<_> = log.shared.lock().list.iter().map(|segment| segment.file.clone()).collect();
    disk.fail("allocate roll.tmp", io::ErrorKind::StorageFull);
    for left in (0..files.len()).rev().chain([0]) {
        assert!(log.restart(2000).unwrap_err().is_no_room());
        assert_eq!(segment_files(directory.path()).len(), left);
        let is_cut = |file: &Arc<dyn DiskFile>| file.length().unwrap() == 0;
        assert!(files[left..].iter().all(is_cut), "they are open, and would keep their room");
    }
    disk.fail("nothing", io::ErrorKind::Other);
    log.restart(2000).unwrap();
}

#[test]
fn a_log_without_room_to_note_that_it_begins_anew_removes_what_nobody_needs_first() {
    for after in [500, 2000] {
        let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
        let path = directory.path();
        drop(with_rolls(path));
        let (mut log, _) = Log::open(Arc::new(disk.clone()), path.to_owned(), SETTINGS, 0).unwrap();
        disk.fail("write newest.tmp", io::ErrorKind::StorageFull);
        let segments = segment_files(path);
        let needed = segments.iter().filter(|file| **file > path.join(segment_name(after))).count().max(1);
        for _ in &segments {
            assert!(log.restart(after).unwrap_err().is_no_room());
        }
        let left = segment_files(path);
        assert!(left.len() < segments.len() && left.len() >= needed, "{left:?}");
        assert_eq!(left.last(), segments.last(), "it is noted to be there");
        disk.fail("nothing", io::ErrorKind::Other);
        match after {
            500 => assert_eq!(open_at(path, after).unwrap().1.last, 1000, "after a crash"),
            _ => log.restart(after).unwrap(),
        }
    }
}

#[test]
fn a_log_that_begins_anew_takes_the_room_of_its_one_segment() {
    let waits_for_ever = |is_running: bool| {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        append(&mut open(path).0, 1, 1..=100);
        assert_eq!(segment_files(path).len(), 1);
        let disk = Arc::new(BoundedDisk::with_room(path, 0));
        let open_at = |base| Log::open(disk.clone(), path.to_owned(), SETTINGS, base);
        let mut log = is_running.then(|| open_at(0).unwrap().0);
        let mut attempt = || match &mut log {
            Some(log) => log.restart(2000),
            None => open_at(2000).map(drop),
        };
        (0..10).all(|_| attempt().is_err_and(|error| error.is_no_room()))
    };
    assert_eq!([true, false].map(waits_for_ever), [false; 2], "while it runs, and at a start");
}

#[test]
fn a_log_that_begins_anew_at_a_start_has_the_room_that_was_kept_for_its_note() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    append(&mut open(directory.path()).0, 1, 1..=100);
    disk.fail("create newest.tmp", io::ErrorKind::StorageFull);
    let opened = Log::open(Arc::new(disk), directory.path().to_owned(), SETTINGS, 2000);
    assert_eq!(opened.map(|(log, _)| log.last()).map_err(|error| error.to_string()), Ok(2000));
}

#[test]
fn a_power_cut_while_a_log_begins_anew_leaves_no_damaged_segment_as_the_newest() {
    let open_at = |disk: &SimDisk, base| Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, base);
    let disk = SimDisk::default();
    let (mut log, _) = open_at(&disk, 0).unwrap();
    while log.active.first == 1 {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next + 9);
    }
    let last = log.last();
    drop(log);
    let damaged = Path::new("/log").join(segment_name(1));
    let mut bytes = disk.images().contents(&damaged).unwrap().to_vec();
    bytes[SEGMENT_HEADER_BYTES + 100] ^= 1;
    disk.replace(&damaged, bytes);
    let after = last + 1000;
    for is_running in [true, false] {
        let disk = SimDisk::with(disk.images());
        let log = is_running.then(|| open_at(&disk, last).unwrap().0);
        let before = disk.images();
        disk.record();
        match log {
            Some(mut log) => log.restart(after).unwrap(),
            None => drop(open_at(&disk, after).unwrap()),
        }
        let changes = disk.take_recorded();
        let mut replay = Replay::new(before, &changes);
        for done in 0..=changes.len() {
            for kept in [Kept::Nothing, Kept::Everything, Kept::Random(done as u64)] {
                let opened = open_at(&SimDisk::with(replay.after(done).crashed(kept)), after);
                let how = format!("{is_running}, {done} changes, {kept:?}");
                let (log, _) = opened.unwrap_or_else(|error| panic!("{how}: {error}"));
                assert_eq!(log.last(), after, "{how}");
            }
        }
    }
}

#[test]
fn what_a_log_had_that_finds_no_room_to_begin_anew_is_gone_for_readers() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    drop(with_rolls(directory.path()));
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    disk.fail("allocate roll.tmp", io::ErrorKind::StorageFull);
    for after in [500, 2000] {
        assert!(log.restart(after).unwrap_err().is_no_room());
        let reader = log.reader();
        let read = |index| reader.read(index, 1000).unwrap_err();
        assert!(matches!(read(1), ReadError::Gone { first } if first == after + 1), "{}", read(1));
        assert!(matches!(read(after + 1), ReadError::Beyond { .. }), "{}", read(after + 1));
    }
}

#[test]
fn a_log_that_begins_anew_owes_no_mark_for_which_there_was_no_room() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    append(&mut open(directory.path()).0, 1, 1..=5);
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    append(&mut log, 1, 6..=9);
    let mut worker = LogWorker::new(log, 1 << 20);
    disk.fail(&format!("write {}", segment_name(1)), io::ErrorKind::StorageFull);
    worker.request_durable_mark();
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Blocked(_))));
    worker.push(Instant::now(), LogCommand::Restart { generation: 1, after: 10 });
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Resumed)));
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 10, .. })));
}

#[test]
fn what_a_log_that_began_anew_has_not_removed_is_removed_after_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut log = with_rolls(path);
    let kept: Vec<_> =
        segment_files(path).into_iter().map(|segment| (fs::read(&segment).unwrap(), segment)).collect();
    log.restart(2000).unwrap();
    append(&mut log, 2, 2001..=2001);
    drop(log);
    kept[..kept.len() - 1].iter().for_each(|(bytes, segment)| fs::write(segment, bytes).unwrap());
    let (mut log, _) = open_at(path, 2000).unwrap();
    log.drop_before(1).unwrap();
    assert_eq!(segment_files(path), [path.join(segment_name(2001))]);
    assert_eq!(contents(&log.reader()), indexes(2, 2001..=2001));
}
