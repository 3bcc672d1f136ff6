//! Tests of syncs, and of the marks that record what is durable.

use std::io;

use crate::storage::directory::trace_disk::TraceDisk;
use crate::storage::disk::simulated::{Images, Kept};

use super::*;

#[test]
fn what_is_left_to_the_operating_system_is_synced_segment_by_segment_and_a_failure_stops_the_log() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    drop(open(directory.path()));
    let settings = LogSettings { durability: Durability::Os, ..SETTINGS };
    let open = || {
        let (mut log, _) =
            Log::open(Arc::new(disk.clone()), directory.path().to_owned(), settings, 0).unwrap();
        log.start_background().unwrap();
        disk.take_operations();
        log
    };
    let newest = || segment_files(directory.path()).pop().unwrap();
    let fill = |log: &mut Log| {
        let full = newest();
        while newest() == full {
            append(log, 1, log.last() + 1..=log.last() + 10);
        }
        log.background.wait_for_jobs();
        format!("sync {}", crate::storage::directory::trace_disk::name(&full))
    };
    let mut log = open();
    let synced = fill(&mut log);
    assert!(disk.take_operations().contains(&synced), "little is left for the end");
    log.finish().unwrap();
    drop(log);

    let mut log = open();
    disk.fail(
        &format!("sync {}", crate::storage::directory::trace_disk::name(&newest())),
        io::ErrorKind::Other,
    );
    fill(&mut log);
    assert!(matches!(log.finish(), Err(LogError::Io { operation: "sync", .. })));
    assert!(matches!(log.finish(), Err(LogError::Stopped)));
}

#[test]
fn with_os_durability_what_a_killed_process_left_outlives_a_clean_stop_and_a_power_cut() {
    let settings = LogSettings { durability: Durability::Os, ..SETTINGS };
    let open = |images| {
        let disk = SimDisk::with(images);
        let (log, recovery) = Log::open(Arc::new(disk.clone()), "/log".into(), settings, 0).unwrap();
        (disk, log, recovery)
    };
    let (disk, mut log, _) = open(Images::default());
    for first in (1..=400).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    drop(log);
    let images = disk.images();
    assert!(!images.is_durable(), "the fault is possible");
    let (disk, mut log, recovery) = open(images); // Killed: all data is only in the cache.
    assert_eq!((recovery.last, recovery.mark), (400, 0));
    // Recovery has recorded that the entries up to 400 are durable. The following entries are in several
    // segments, and only in the page cache.
    for first in (401..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    drop(log); // The process is killed again.
    let (disk, log, recovery) = open(disk.images());
    assert_eq!((recovery.last, recovery.mark), (1000, 400));
    drop(log);
    let (disk, mut log, recovery) = open(disk.images().crashed(Kept::Nothing));
    assert_eq!((recovery.last, recovery.mark), (1000, 1000), "what was found was made durable");
    append(&mut log, 1, 1001..=1010);
    log.finish().unwrap();
    drop(log);
    let (_, log, recovery) = open(disk.images().crashed(Kept::Nothing));
    assert_eq!((recovery.last, recovery.mark), (1010, 1010));
    assert_eq!(contents(&log.reader()), indexes(1, 1..=1010));
}

#[test]
fn what_no_mark_covers_is_written_again_and_marked() {
    let directory = tempfile::tempdir().unwrap();
    let (_, _, starts, end) = three_batches(directory.path());
    let (log, recovery) = open(directory.path());
    assert_eq!((recovery.last, recovery.mark), (9, 6));
    assert_eq!(recovery.rewritten_bytes, (end - starts[2]) as u64);
    assert_eq!(log.durable(), 9);
    drop(log);
    let (_, recovery) = open(directory.path());
    assert_eq!(recovery.mark, 9);
}

#[test]
fn with_os_durability_marks_state_real_syncs_only() {
    let directory = tempfile::tempdir().unwrap();
    let settings = LogSettings { durability: Durability::Os, ..SETTINGS };
    let reopen = || Log::open(Arc::new(RealDisk), directory.path().to_owned(), settings, 0).unwrap();
    let (mut log, _) = reopen();
    for first in (1..=400).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    assert_eq!(log.durable(), 0); // R30
    drop(log);
    let (log, recovery) = reopen();
    assert_eq!((recovery.mark, recovery.last, log.durable()), (0, 400, 400));
    assert!(recovery.rewritten_bytes > 100_000, "every segment was written again");
}

#[test]
fn a_log_that_is_finished_is_synced_in_all_its_segments_and_marked() {
    let directory = tempfile::tempdir().unwrap();
    let disk = TraceDisk::default();
    let settings = LogSettings { durability: Durability::Os, ..SETTINGS };
    let reopen = || Log::open(Arc::new(disk.clone()), directory.path().to_owned(), settings, 0).unwrap();
    let (mut log, _) = reopen();
    let write = |log: &mut Log, from: Index| {
        (from..from + 400).step_by(10).for_each(|first| append(log, 1, first..=first + 9));
        disk.take_operations();
        segment_files(directory.path()).len()
    };
    // Every segment was created under the name `roll.tmp`. The recorded operations still use this name.
    let finished = |segments| {
        let mut expected = vec!["sync roll.tmp"; segments];
        expected.extend(["write roll.tmp", "sync roll.tmp"]);
        expected
    };
    let first = write(&mut log, 1);
    assert!(first > 1, "there are several segments");
    log.finish().unwrap();
    assert_eq!(disk.take_operations(), finished(first), "R30: every segment, and then the mark");
    log.finish().unwrap();
    assert_eq!(disk.take_operations(), Vec::<String>::new(), "nothing is left to do");
    let second = write(&mut log, 401);
    log.finish().unwrap();
    let durable = log.shared.lock().count_below(401);
    assert!(durable >= first - 1);
    assert_eq!(disk.take_operations(), finished(second - durable), "what is durable is not synced again");
    drop(log);
    let (_, recovery) = reopen();
    assert_eq!((recovery.last, recovery.mark), (800, 800));
    assert_eq!(recovery.rewritten_bytes, 512, "the mark itself");
}

#[test]
fn a_log_whose_last_sync_fails_is_not_marked() {
    let directory = tempfile::tempdir().unwrap();
    let disk = TraceDisk::default();
    let settings = LogSettings { durability: Durability::Os, ..SETTINGS };
    let reopen = || Log::open(Arc::new(disk.clone()), directory.path().to_owned(), settings, 0).unwrap();
    let (mut log, _) = reopen();
    append(&mut log, 1, 1..=10);
    disk.fail("sync roll.tmp", io::ErrorKind::Other);
    assert!(matches!(log.finish(), Err(LogError::Io { operation: "sync", .. })));
    assert!(matches!(log.finish(), Err(LogError::Stopped)), "it is not tried again");
    drop(log);
    disk.fail("", io::ErrorKind::Other);
    assert_eq!(reopen().1.mark, 0);
}

#[test]
fn nothing_is_written_after_a_failed_sync() {
    let disk = SimDisk::default();
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, 0).unwrap();
    append(&mut log, 1, 1..=3);
    disk.fail(Some(FAILED_SYNC));
    assert!(matches!(log.append([entries(1, 4..=4)], 4, 4, 0), Err(LogError::Io { operation: "sync", .. })));
    disk.fail(None);
    assert!(matches!(log.append([entries(1, 4..=4)], 4, 4, 0), Err(LogError::Stopped)));
    assert!(matches!(log.truncate(1), Err(LogError::Stopped)));
    assert!(matches!(log.mark(0), Err(LogError::Stopped)));
    assert_eq!(disk.calls(Call::Write), 0);
    assert_eq!(log.reader().last(), 3);
}
