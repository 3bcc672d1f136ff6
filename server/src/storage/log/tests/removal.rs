//! Tests of the removal of old segments.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::storage::directory::trace_disk::{TraceDisk, name};
use crate::storage::log::removal::remove;

use super::*;

#[test]
fn dropped_entries_are_gone_and_stay_gone() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for first in (1..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    let reader = log.reader();
    let old = segment_files(directory.path()).remove(0);
    let old_bytes = fs::read(&old).unwrap();
    let (bytes, droppable) = (reader.bytes(), reader.bytes_below(501));
    log.drop_before(501).unwrap();
    assert!(droppable > 0);
    assert_eq!(reader.bytes(), bytes - droppable);
    let first = reader.first();
    assert!((2..=501).contains(&first));
    assert!(matches!(reader.read(first - 1, 1), Err(ReadError::Gone { first: f }) if f == first));
    assert_eq!(contents(&reader), indexes(1, first..=1000));
    drop(log);
    fs::write(&old, old_bytes).unwrap(); // a crash brings the segment back
    let (mut log, recovery) = open_at(directory.path(), 500).unwrap();
    assert_eq!(recovery.first, first);
    log.drop_before(1).unwrap();
    assert!(!old.exists());
    drop(log);
    assert!(matches!(open_at(directory.path(), 0), Err(LogError::Damaged { .. })));
}

/// Writes a log whose second segment is damaged. Returns the paths of all segments.
fn with_damage(directory: &Path) -> Vec<PathBuf> {
    drop(with_rolls(directory));
    let segments = segment_files(directory);
    let mut bytes = fs::read(&segments[1]).unwrap();
    bytes[SEGMENT_HEADER_BYTES + 100] ^= 1;
    fs::write(&segments[1], bytes).unwrap();
    segments
}

#[test]
fn a_damaged_segment_goes_with_those_before_it_at_the_next_drop_and_is_not_used_again() {
    let directory = tempfile::tempdir().unwrap();
    let segments = with_damage(directory.path());
    let (mut log, _) = open_at(directory.path(), 900).unwrap();
    assert!(segments[..2].iter().all(|segment| segment.exists()));
    assert_eq!(log.reader().bytes_below(1), 2 * SETTINGS.segment_bytes, "a full disk can count on them");
    log.drop_before(1).unwrap();
    assert_eq!(segment_files(directory.path()), segments[2..]);
    assert_eq!(log.reader().spare_bytes(), 0);
}

#[test]
fn a_damaged_segment_that_an_operator_has_removed_does_not_stop_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let segments = with_damage(directory.path());
    let (mut log, _) = open_at(directory.path(), 900).unwrap();
    fs::remove_file(&segments[1]).unwrap();
    log.drop_before(951).unwrap();
    assert!(!segments[0].exists());
    append(&mut log, 1, 1001..=1001);
}

#[test]
fn a_damaged_segment_that_cannot_be_removed_keeps_no_other_and_does_not_stop_the_log() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    let path = directory.path();
    let segments = with_damage(path);
    let (mut log, _) = Log::open(Arc::new(disk.clone()), path.to_owned(), SETTINGS, 900).unwrap();
    let first = Arc::downgrade(&log.shared.lock().list[0].file);
    disk.fail(&format!("remove {}", name(&segments[1])), io::ErrorKind::PermissionDenied);
    log.remove_spares();
    log.drop_before(951).unwrap();
    assert!(!segments[0].exists() && segments[1].exists() && !segments[2].exists());
    append(&mut log, 1, 1001..=1001);
    assert_eq!(first.strong_count(), 0, "the file is closed");
}

#[test]
fn the_removal_of_a_damaged_segment_stops_the_log_only_if_a_sync_has_failed() {
    // Without a free file descriptor (here `WouldBlock`), the sync is not even tried.
    for (kind, stops) in [(io::ErrorKind::WouldBlock, false), (io::ErrorKind::StorageFull, true)] {
        let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
        let path = directory.path();
        with_damage(path);
        let (mut log, _) = Log::open(Arc::new(disk.clone()), path.to_owned(), SETTINGS, 900).unwrap();
        disk.fail(&format!("sync directory {}", name(path)), kind);
        assert!(log.restart(2000).is_err(), "{kind}");
        disk.fail("nothing", io::ErrorKind::Other);
        assert_eq!(log.restart(2000).is_err(), stops, "{kind}");
    }
}

#[test]
fn a_segment_without_a_header_goes_at_the_next_drop() {
    let directory = tempfile::tempdir().unwrap();
    drop(with_rolls(directory.path()));
    let segment = segment_files(directory.path()).remove(1);
    fs::write(&segment, []).unwrap();
    let (mut log, _) = open_at(directory.path(), 900).unwrap();
    assert!(segment.exists());
    log.drop_before(951).unwrap();
    assert!(!segment.exists());
}

#[test]
fn a_log_that_ends_waits_for_one_old_segment_at_most() {
    /// Closing this file marks the log as closed.
    struct Last(Arc<AtomicBool>);
    impl Drop for Last {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    impl DiskFile for Last {
        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            unreachable!()
        }
        fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
            unreachable!()
        }
        fn sync_data(&self) -> io::Result<()> {
            unreachable!()
        }
        fn length(&self) -> io::Result<u64> {
            unreachable!()
        }
        fn set_length(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    let directory = tempfile::tempdir().unwrap();
    let log = with_rolls(directory.path());
    let mut segments: Vec<_> = log.shared.lock().list.drain(..).collect();
    let (count, is_closing) = (segments.len(), Arc::new(AtomicBool::new(false)));
    segments[0].file = Arc::new(Last(is_closing.clone()));
    remove(&RealDisk, directory.path(), segments, &is_closing, &log.background_error);
    assert_eq!(segment_files(directory.path()).len(), count - 1);
}
