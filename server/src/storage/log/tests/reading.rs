//! Tests of readers.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

#[test]
fn a_damaged_entry_is_not_served() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=10);
    let file = segment_files(directory.path()).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    bytes[SEGMENT_HEADER_BYTES + BATCH_HEADER_BYTES + entries(1, 1..=3).len() + 100] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let reader = log.reader();
    assert_eq!(reader.read(1, 1 << 20).unwrap(), entries(1, 1..=3), "those before it are");
    assert!(matches!(reader.read(4, 1 << 20), Err(ReadError::Damaged { .. })));
    assert_eq!(reader.read(5, 1 << 20).unwrap(), entries(1, 5..=10), "and those after it");
}

#[test]
fn a_reader_in_another_thread_sees_a_growing_prefix() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    let reader = log.reader();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut seen = 0;
            while !done.load(Ordering::Acquire) || seen < reader.last() {
                let last = reader.last();
                while seen < last {
                    let bytes = reader.read(seen + 1, 5000).unwrap();
                    for entry in entry::iterate(&bytes) {
                        seen += 1;
                        assert_eq!(entry.unwrap().index, seen);
                    }
                }
            }
            seen
        });
        for first in (1..=2000).step_by(20) {
            append(&mut log, 1, first..=first + 19);
        }
        done.store(true, Ordering::Release);
        assert_eq!(watcher.join().unwrap(), 2000);
    });
}

#[test]
fn a_copy_has_the_size_of_its_entries_and_keeps_truncations_and_the_commit_index() {
    let (disk, to) = (SimDisk::default(), Path::new("/copy"));
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), LogSettings::default(), 0).unwrap();
    append(&mut log, 1, 1..=3);
    log.truncate(1).unwrap();
    for index in 2..=200 {
        append(&mut log, 1, index..=index);
        log.mark(index).unwrap();
    }
    disk.create_directory(to).unwrap();
    let copied = copy::copy(&disk, Path::new("/log"), to).unwrap();
    assert!(
        copied.segments > 1 && copied.bytes < entries(1, 1..=200).len() as u64 + (12 << 10),
        "{copied:?}"
    );
    assert_eq!(contents(&inspect::open_read_only(&disk, to, 0).unwrap().reader), indexes(1, 1..=200));
    assert_eq!(inspect::inspect(&disk, to, 0, true, |_| {}).unwrap().commit, 200);
}

#[test]
fn a_log_that_grows_while_it_is_inspected_does_not_look_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=1);
    let inspected = inspect::inspect(&RealDisk, directory.path(), 0, false, |item| match item {
        inspect::LogItem::Entry(entry) if entry.index == 1 => {
            (2..=12).for_each(|index| append(&mut log, 1, index..=index))
        }
        inspect::LogItem::Problem(error) => panic!("{error}"),
        _ => {}
    });
    assert_eq!(inspected.unwrap().last, 12);
}
