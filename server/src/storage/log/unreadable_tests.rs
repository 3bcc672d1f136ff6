//! Logs with a sector that the disk cannot read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{BatchHeader, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::tests::{SETTINGS, append, contents, entries, indexes};
use super::*;
use crate::storage::disk::simulated::{Call, Failure, Fault, SimDisk};

fn open(disk: &SimDisk) -> Result<(Log, Recovery), LogError> {
    Log::open(
        Arc::new(disk.clone()),
        PathBuf::from("/log"),
        LogSettings { segment_bytes: 72 << 10, ..SETTINGS },
        0,
    )
}

/// A log with several segments, and the paths of these.
fn with_segments(disk: &SimDisk) -> (Log, Vec<PathBuf>) {
    let (mut log, _) = open(disk).unwrap();
    for first in (1..=990).step_by(11) {
        append(&mut log, 1, first..=first + 10);
    }
    let mut names = disk.list(Path::new("/log")).unwrap();
    names.retain(|name| name.ends_with(".log"));
    assert!(names.len() > 2);
    (log, names.iter().map(|name| Path::new("/log").join(name)).collect())
}

#[test]
fn a_sector_that_cannot_be_read_is_damage_with_file_position_and_cause() {
    let disk = SimDisk::default();
    let (log, segments) = with_segments(&disk);
    drop(log);
    let note = Path::new("/log").join("newest");
    let (middle, last) = (&segments[1], segments.last().unwrap());
    for (path, lost) in [(middle, 0), (middle, SEGMENT_HEADER_BYTES + 8192), (last, 4096), (&note, 0)] {
        disk.lose_sector(path, lost);
        let Err(error) = open(&disk) else { panic!("{lost} in {}: opened", path.display()) };
        let LogError::Damaged { file, offset, what } = &error else { panic!("not damage: {error}") };
        assert_eq!((file, *offset), (path, lost as u64), "{error}");
        assert!(what.contains("the disk cannot read it (Input/output error"), "{error}");
    }
}

#[test]
fn a_read_that_fails_for_another_reason_is_no_damage() {
    let disk = SimDisk::default();
    drop(with_segments(&disk));
    for number in 1..=5 {
        for failure in [Failure::NoDescriptor, Failure::ReadOnly] {
            disk.fail(Some(Fault { call: Call::Read, number, failure, for_ever: true }));
            let Err(error) = open(&disk) else { panic!("opened without reading") };
            assert!(matches!(error, LogError::Io { .. } | LogError::NoRoom { .. }), "{error}");
        }
    }
}

#[test]
fn an_error_that_passes_is_no_damage() {
    let disk = SimDisk::default();
    drop(with_segments(&disk));
    for number in 1.. {
        disk.fail(Some(Fault { call: Call::Read, number, failure: Failure::Broken, for_ever: false }));
        match open(&disk) {
            Ok((log, _)) => assert_eq!(log.reader().last(), 990),
            // This start fails because of the read error, but the next one may succeed.
            Err(error) => assert!(matches!(error, LogError::Io { .. }), "read {number}: {error}"),
        }
        if disk.faults_met() == 0 {
            assert!(number > 5, "{number}");
            return;
        }
    }
}

#[test]
fn a_sector_that_nobody_needs_may_be_unreadable() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    // Batches of this size leave the last block of each segment unused.
    (1..=270).step_by(27).for_each(|first| append(&mut log, 1, first..=first + 26));
    drop(log);
    let segment = Path::new("/log").join(segment_name(1));
    let end = disk.images().contents(&segment).unwrap().len();
    disk.lose_sector(&segment, end - 512);
    let (log, _) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(contents(&log.reader()), indexes(1, 1..=270));
}

#[test]
fn a_sector_that_the_log_has_not_reached_may_be_unreadable_and_is_never_written() {
    const LOST: usize = 40 << 10;
    let disk = SimDisk::default();
    let (log, segments) = with_segments(&disk);
    let newest = segments.last().unwrap();
    assert!(log.active.tail.offset + 4096 < LOST as u64);
    drop(log);
    disk.lose_sector(newest, LOST);
    let (mut log, _) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(contents(&log.reader()), indexes(1, 1..=990));
    disk.create_directory(Path::new("/copy")).unwrap();
    let copied = copy::copy(&disk, Path::new("/log"), Path::new("/copy"));
    assert_eq!(copied.unwrap_or_else(|error| panic!("{error}")).last, 990);

    for first in (991..=1650).step_by(11) {
        append(&mut log, 1, first..=first + 10);
    }
    drop(log);
    assert!(disk.images().contents(newest).unwrap()[LOST..].iter().all(|byte| *byte == 0));
    let (log, _) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(contents(&log.reader()), indexes(1, 1..=1650));
}

#[test]
fn a_log_that_goes_on_after_zeros_and_a_sector_that_cannot_be_read_is_damaged() {
    let disk = SimDisk::default();
    let (log, segments) = with_segments(&disk);
    drop(log);
    let newest = segments.last().unwrap();
    let mut bytes = disk.images().contents(newest).unwrap().to_vec();
    let (first, _) = BatchHeader::decode(&bytes[SEGMENT_HEADER_BYTES..]).unwrap();
    let batch_bytes = first.batch_bytes(SegmentHeader::decode(&bytes).unwrap().layout) as usize;
    // The second of five batches has become zeros. The beginning of the third, which would show that, cannot
    // be read.
    let (second, third) = (SEGMENT_HEADER_BYTES + batch_bytes, SEGMENT_HEADER_BYTES + 2 * batch_bytes);
    bytes[second..third].fill(0);
    disk.replace(newest, bytes);
    disk.lose_sector(newest, third);
    let Err(error) = open(&disk) else { panic!("entries are cut off") };
    let block = third as u64 / 4096 * 4096;
    assert!(matches!(error, LogError::Damaged { offset, .. } if offset == block), "{error}");
}

#[test]
fn the_entries_before_a_sector_that_cannot_be_read_are_served() {
    let disk = SimDisk::default();
    let (log, segments) = with_segments(&disk);
    disk.lose_sector(&segments[0], SEGMENT_HEADER_BYTES + 4096);
    let reader = log.reader();
    let before = reader.read(1, 1 << 20).unwrap();
    assert_eq!(before, entries(1, 1..=11));
    let error = reader.read(12, 1 << 20).unwrap_err();
    assert!(matches!(error, ReadError::Damaged { offset: 8192, .. }), "{error}");
}

#[test]
fn a_start_leaves_the_last_block_before_one_that_cannot_be_read_free() {
    let disk = SimDisk::default();
    let (mut log, _) = open(&disk).unwrap();
    append(&mut log, 1, 1..=11);
    let end = log.active.tail.offset;
    drop(log);
    assert_eq!(end, 8192);
    disk.lose_sector(&Path::new("/log").join(segment_name(1)), 12_288);
    for _ in 0..2 {
        let (mut log, _) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
        assert!(log.needs_mark());
        log.finish().unwrap();
    }
    let (mut log, _) = open(&disk).unwrap();
    log.mark(0).unwrap();
    append(&mut log, 1, 12..=22);
    drop(log);
    let (log, recovery) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((contents(&log.reader()), recovery.mark), (indexes(1, 1..=22), 11));
}

#[test]
fn a_truncation_may_fill_the_last_block_before_one_that_cannot_be_read() {
    for has_next_segment in [false, true] {
        let disk = SimDisk::default();
        append(&mut open(&disk).unwrap().0, 1, 1..=11);
        disk.lose_sector(&Path::new("/log").join(segment_name(1)), 12_288);
        if has_next_segment {
            open(&disk).unwrap().0.mark(0).unwrap();
        }
        open(&disk).unwrap().0.truncate(7).unwrap();
        let (log, _) = open(&disk).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(contents(&log.reader()), indexes(1, 1..=7));
    }
}
