use std::fs;

use tempfile::TempDir;

use super::*;
use crate::storage::directory::DirectoryLock;
use crate::storage::disk::RealDisk;

const MINUTE: Duration = Duration::from_secs(60);
const WHOLE_WAIT: Duration = READ_PAUSE.saturating_mul(READ_PAUSES);

/// A directory whose node has just made this record, and the time of the record.
fn recorded(behind: Duration) -> (TempDir, ContactFile, Duration) {
    let directory = tempfile::tempdir().unwrap();
    let mut file = ContactFile::open(Arc::new(RealDisk), directory.path());
    file.record(behind);
    let time = Record::load(&RealDisk, directory.path()).unwrap().time;
    (directory, file, time)
}

fn without_waiting(directory: &TempDir, now: Duration) -> Duration {
    time_behind_with(&RealDisk, directory.path(), now, |_| panic!("the reader waits"))
}

#[test]
fn a_current_node_costs_no_wait() {
    let (directory, _file, time) = recorded(Duration::ZERO);
    assert_eq!(without_waiting(&directory, time + CONTACT_INTERVAL), Duration::ZERO);
}

#[test]
fn the_next_record_counts_whatever_the_clock_of_the_reader_says() {
    for (before, after) in [(Duration::ZERO, Duration::ZERO), (MINUTE, Duration::ZERO), (MINUTE, 2 * MINUTE)]
    {
        for ahead in [0, 100, 200] {
            let (directory, mut file, time) = recorded(before);
            let now = time - 100 * MINUTE + ahead * MINUTE;
            assert_eq!(time_behind_with(&RealDisk, directory.path(), now, |_| file.record(after)), after);
        }
    }
}

#[test]
fn a_frozen_node_falls_behind_by_the_age_of_its_last_record() {
    let (directory, _file, time) = recorded(MINUTE);
    let at = |now| time_behind_with(&RealDisk, directory.path(), now, |_| {});
    assert_eq!(at(time + 5 * MINUTE), 6 * MINUTE + WHOLE_WAIT);
    assert_eq!(at(time - MINUTE), Duration::MAX);
}

#[test]
fn the_last_record_counts_for_a_stopped_node_but_not_for_a_process_that_makes_none() {
    for behind in [Duration::ZERO, MINUTE] {
        let (directory, file, time) = recorded(behind);
        drop(file);
        assert_eq!(without_waiting(&directory, time + 100 * MINUTE), behind);
        let _lock = DirectoryLock::take_for(&RealDisk, directory.path(), "node 1").unwrap();
        assert_eq!(without_waiting(&directory, time + 100 * MINUTE), Duration::ZERO);
    }
}

#[test]
fn a_node_that_starts_is_behind_by_its_last_record_and_the_time_for_which_it_was_down() {
    let directory = tempfile::tempdir().unwrap();
    let last = Record { count: 7, time: wall_clock() - 60 * MINUTE, behind: 30 * MINUTE };
    fs::write(directory.path().join(CONTACT), last.encode()).unwrap();
    let file = ContactFile::open(Arc::new(RealDisk), directory.path());
    assert!(file.behind_at_start() >= 90 * MINUTE);
    let _lock = DirectoryLock::take_for(&RealDisk, directory.path(), "node 1").unwrap();
    let while_it_loads = time_behind_with(&RealDisk, directory.path(), wall_clock(), |_| {});
    assert!(while_it_loads >= 90 * MINUTE);
}

#[test]
fn a_damaged_file_says_nothing_and_is_overwritten() {
    for damaged in [&[][..], &[7; 100]] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(CONTACT), damaged).unwrap();
        assert_eq!(without_waiting(&directory, wall_clock()), Duration::ZERO);
        let mut file = ContactFile::open(Arc::new(RealDisk), directory.path());
        assert_eq!(file.behind_at_start(), Duration::ZERO);
        file.record(MINUTE);
        drop(file);
        assert_eq!(without_waiting(&directory, wall_clock()), MINUTE);
    }
}

#[test]
fn a_file_that_cannot_be_created_is_tried_again_with_the_next_record() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    let mut file = ContactFile::open(Arc::new(RealDisk), &directory);
    file.record(MINUTE);
    fs::create_dir(&directory).unwrap();
    file.record(2 * MINUTE);
    assert_eq!(Record::load(&RealDisk, &directory).unwrap().behind, 2 * MINUTE);
    file.remove();
    assert!(!file.exists() && RealDisk.list(&directory).unwrap().is_empty());
}
