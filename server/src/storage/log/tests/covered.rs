//! Tests of a start that leaves the segments before its checkpoint unread.

use std::io;
use std::sync::mpsc;

use super::*;
use crate::storage::directory::trace_disk::TraceDisk;

/// Opens a log as a node does. Also returns the entries that it has handed out as committed.
fn start(directory: &Path, base: Index) -> (Log, Vec<u8>) {
    let mut committed = Vec::new();
    let survey = Survey::read(Arc::new(RealDisk), directory.to_owned(), SETTINGS, base, |entries| {
        committed.extend_from_slice(entries);
        Ok::<_, LogError>(())
    });
    (recover(survey.unwrap()).unwrap().0, committed)
}

fn first_of(segment: &Path) -> Index {
    segment_first(segment.file_name().unwrap().to_str().unwrap()).unwrap()
}

#[test]
fn a_start_hands_out_the_committed_entries_after_its_checkpoint_and_no_truncated_one() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    log.append([entries(1, 1..=9)], 1, 9, 3).unwrap();
    log.truncate(5).unwrap();
    log.append([entries(2, 6..=12)], 6, 12, 10).unwrap();
    drop(log);
    for base in 0..=12 {
        let expected = [entries(1, base + 1..=5), entries(2, base.max(5) + 1..=10)].concat();
        assert_eq!(start(directory.path(), base).1, expected, "after {base}");
    }
}

#[test]
fn unread_segments_serve_several_readers_at_once() {
    let directory = tempfile::tempdir().unwrap();
    drop(with_rolls(directory.path()));
    let (log, _) = start(directory.path(), 990);
    std::thread::scope(|scope| {
        for reader in [log.reader(), log.reader()] {
            scope.spawn(move || assert_eq!(contents(&reader), indexes(1, 1..=1000)));
        }
    });
}

#[test]
fn intact_segments_that_a_replaced_log_has_left_are_never_served() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = with_rolls(directory.path());
    let left: Vec<_> = segment_files(directory.path())
        .into_iter()
        .take(3)
        .map(|path| (fs::read(&path).unwrap(), path))
        .collect();
    log.restart(2000).unwrap();
    drop(log);
    left.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    let (log, _) = start(directory.path(), 2000);
    assert!(matches!(log.reader().read(1, 1), Err(ReadError::Gone { first: 2001 })));
}

#[test]
fn a_truncation_to_the_end_of_an_unread_segment_keeps_the_log_whole() {
    let directory = tempfile::tempdir().unwrap();
    drop(with_rolls(directory.path()));
    let base = first_of(&segment_files(directory.path())[3]) - 1;
    let (mut log, _) = start(directory.path(), base);
    log.truncate(base).unwrap();
    append(&mut log, 2, base + 1..=base + 1);
    drop(log);
    let (log, _) = open_existing(directory.path()).unwrap();
    assert_eq!(contents(&log.reader()), [indexes(1, 1..=base), vec![(2, base + 1)]].concat());
}

#[test]
fn the_background_finds_damage_that_no_reader_asks_for() {
    let directory = tempfile::tempdir().unwrap();
    drop(with_rolls(directory.path()));
    let segments = segment_files(directory.path());
    RealDisk.open(&segments[1]).unwrap().write_all_at(b"rot", 5000).unwrap();
    let (mut log, _) = start(directory.path(), 990);
    assert_eq!(log.reader().first(), 1);
    let shared = Arc::clone(&log.shared);
    let (report, steps) = mpsc::channel();
    let step = move || shared.verify_next(0).inspect(|has_more| report.send(*has_more).unwrap()).unwrap();
    log.background.start(Duration::ZERO, step).unwrap();
    while steps.recv().unwrap() {}
    assert_eq!(log.reader().first(), first_of(&segments[2]));
}

#[test]
fn a_start_leaves_foreign_files_alone() {
    let directory = tempfile::tempdir().unwrap();
    drop(with_rolls(directory.path()));
    let foreign = ["quorate.log", "._00000000000000000001.log", "7.log", "2027.tmp"]
        .map(|name| directory.path().join(name));
    foreign.iter().for_each(|path| fs::write(path, "text").unwrap());
    let (mut log, _) = start(directory.path(), 0);
    assert_eq!(contents(&log.reader()), indexes(1, 1..=1000));
    log.restart(2000).unwrap();
    assert!(foreign.iter().all(|path| path.exists()));
}

#[test]
fn a_restart_on_a_full_disk_can_free_the_segments_that_were_verified_late() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    drop(with_rolls(directory.path()));
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 990).unwrap();
    disk.fail("create roll.tmp", io::ErrorKind::StorageFull);
    while log.reader().bytes() > 0 {
        let error = log.restart(2000).unwrap_err();
        assert!(error.is_no_room(), "{error}");
    }
}
