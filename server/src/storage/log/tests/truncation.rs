//! Tests of truncations.

use super::*;

#[test]
fn a_truncated_log_goes_on_with_other_entries() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=10);
    append(&mut log, 1, 11..=20);
    log.truncate(14).unwrap();
    assert!(matches!(log.reader().read(15, 100), Err(ReadError::Beyond { last: 14 })));
    append(&mut log, 2, 15..=25);
    log.truncate(22).unwrap();
    let expected = [indexes(1, 1..=14), indexes(2, 15..=22)].concat();
    assert_eq!(contents(&log.reader()), expected);
    drop(log);
    let (log, recovery) = open(directory.path());
    assert_eq!((recovery.last, recovery.mark), (22, 22));
    assert_eq!(contents(&log.reader()), expected);
}

#[test]
fn a_truncation_removes_whole_segments() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for first in (1..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    let before = segment_files(directory.path()).len();
    log.truncate(500).unwrap();
    assert!(segment_files(directory.path()).len() < before);
    append(&mut log, 2, 501..=502);
    let expected = [indexes(1, 1..=500), indexes(2, 501..=502)].concat();
    assert_eq!(contents(&log.reader()), expected);
    drop(log);
    assert_eq!(contents(&open(directory.path()).0.reader()), expected);
}

#[test]
fn committed_entries_are_never_truncated() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    log.append([entries(1, 1..=10)], 1, 10, 6).unwrap();
    for _ in 0..2 {
        let Err(LogError::Committed { after: 5, commit: 6 }) = log.truncate(5) else { panic!("R16") };
        drop(log);
        log = open(directory.path()).0;
        assert_eq!(log.last(), 10);
    }
    log.truncate(6).unwrap();
}
