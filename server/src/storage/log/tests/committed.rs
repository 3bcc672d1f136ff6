//! Tests of the reader that hands out the committed entries of a running node.

use super::*;
use crate::storage::log::committed::CommittedReader;
use crate::storage::log::copy::may_have_changed;

const DIRECTORY: &str = "/log";

fn empty_log() -> (SimDisk, Log) {
    let disk = SimDisk::default();
    let (log, _) = Log::open(Arc::new(disk.clone()), DIRECTORY.into(), SETTINGS, 0).unwrap();
    (disk, log)
}

fn append_with_commit(log: &mut Log, term: Term, indexes: RangeInclusive<Index>, commit: Index) {
    log.append([entries(term, indexes.clone())], *indexes.start(), *indexes.end(), commit).unwrap();
}

/// A log with the committed entries 1 to 600. Also returns the first entries of its three or more segments.
fn long_log() -> (SimDisk, Log, Vec<Index>) {
    let (disk, mut log) = empty_log();
    for first in (1..=600).step_by(50) {
        append_with_commit(&mut log, 1, first..=first + 49, first + 49);
    }
    let names = disk.list(DIRECTORY.as_ref()).unwrap();
    let firsts = Vec::from_iter(names.iter().filter_map(|name| segment_first(name)));
    assert!(firsts.len() >= 3);
    (disk, log, firsts)
}

fn segment(first: Index) -> PathBuf {
    Path::new(DIRECTORY).join(segment_name(first))
}

/// The term and index of each entry that one read hands out.
fn read(reader: &mut CommittedReader, disk: &SimDisk) -> Result<Vec<(Term, Index)>, LogError> {
    let mut found = Vec::new();
    reader.read(disk, DIRECTORY.as_ref(), |bytes| {
        found.extend(entry::iterate(bytes).map(Result::unwrap).map(|entry| (entry.term, entry.index)));
        Ok::<_, LogError>(())
    })?;
    Ok(found)
}

#[track_caller]
fn assert_refused(reader: &mut CommittedReader, disk: &SimDisk, words: &str) {
    let error = read(reader, disk).unwrap_err();
    assert!(may_have_changed(&error) && error.to_string().contains(words), "{error}");
}

#[test]
fn each_entry_is_handed_out_once_when_the_log_records_its_commit() {
    let (disk, mut log) = empty_log();
    let mut reader = CommittedReader::new(0, None);
    append_with_commit(&mut log, 1, 1..=5, 0);
    assert_eq!(read(&mut reader, &disk).unwrap(), []);
    append_with_commit(&mut log, 1, 6..=9, 3);
    assert_eq!(read(&mut reader, &disk).unwrap(), indexes(1, 1..=3));
    assert_eq!(read(&mut reader, &disk).unwrap(), []);
    log.mark(7).unwrap();
    assert_eq!(read(&mut reader, &disk).unwrap(), indexes(1, 4..=7));
    let last = reader.read(&disk, DIRECTORY.as_ref(), |_| Ok::<_, LogError>(())).unwrap();
    assert_eq!((reader.last_committed(), last), (7, 9));
}

#[test]
fn a_truncation_drops_only_the_entries_after_it_from_those_that_await_their_commit() {
    for reads_before_truncation in [false, true] {
        let (disk, mut log) = empty_log();
        let mut reader = CommittedReader::new(0, None);
        append_with_commit(&mut log, 1, 1..=9, 2);
        let mut found = if reads_before_truncation { read(&mut reader, &disk).unwrap() } else { Vec::new() };
        log.truncate(6).unwrap();
        append_with_commit(&mut log, 2, 7..=10, 8);
        found.extend(read(&mut reader, &disk).unwrap());
        assert_eq!(found, [indexes(1, 1..=6), indexes(2, 7..=8)].concat());
    }
}

#[test]
fn a_reader_follows_the_log_through_its_segments_although_old_ones_are_dropped() {
    let (disk, mut log) = empty_log();
    let mut reader = CommittedReader::new(0, None);
    append_with_commit(&mut log, 1, 1..=50, 0);
    for first in (51..=600).step_by(50) {
        append_with_commit(&mut log, 1, first..=first + 49, first - 1);
        assert_eq!(read(&mut reader, &disk).unwrap(), indexes(1, first - 50..=first - 1));
        log.drop_before(first).unwrap();
    }
    assert!(log.reader().first() > 1);
}

#[test]
fn a_new_reader_needs_only_the_segments_with_later_entries() {
    let (disk, _log, firsts) = long_log();
    let first = firsts[1];
    disk.remove(&segment(1)).unwrap();
    for after in [first - 1, first, firsts[2] - 1, firsts[2], 600] {
        let found = read(&mut CommittedReader::new(after, None), &disk).unwrap();
        assert_eq!(found, indexes(1, after + 1..=600));
    }
    let lost = format!("no longer has entries {0} to {0}", first - 1);
    assert_refused(&mut CommittedReader::new(first - 2, None), &disk, &lost);
    assert_refused(&mut CommittedReader::new(601, None), &disk, "ends before entry 601");
}

#[test]
fn a_missing_segment_or_one_of_another_log_is_not_skipped() {
    let (disk, _log, firsts) = long_log();
    let path = segment(firsts[1]);
    let (other_disk, ..) = long_log();
    disk.replace(&path, other_disk.open_read(&path).unwrap().read_all(1 << 20).unwrap());
    let mut reader = CommittedReader::new(0, None);
    assert_refused(&mut reader, &disk, "does not continue the previous segment");
    assert_eq!(reader.last_committed(), firsts[1] - 1);
    disk.remove(&path).unwrap();
    assert_refused(&mut CommittedReader::new(0, None), &disk, "does not continue the previous segment");
}

#[test]
fn another_entry_at_the_start_counts_only_if_no_truncation_has_removed_it() {
    let (disk, mut log) = empty_log();
    append_with_commit(&mut log, 1, 1..=6, 4);
    log.truncate(4).unwrap();
    append_with_commit(&mut log, 2, 5..=6, 4);
    append_with_commit(&mut log, 2, 7..=7, 5);
    let after_fifth = |term| CommittedReader::new(5, Some(entries(term, 5..=5)));
    assert_refused(&mut after_fifth(1), &disk, "entry 5 is not the one");
    log.mark(7).unwrap();
    assert_eq!(read(&mut after_fifth(2), &disk).unwrap(), indexes(2, 6..=7));
}

#[test]
fn a_damaged_batch_is_not_taken_for_the_end_of_the_log() {
    let (disk, mut log) = empty_log();
    for first in [1, 4, 7] {
        append_with_commit(&mut log, 1, first..=first + 2, first + 2);
    }
    let mut bytes = disk.open_read(&segment(1)).unwrap().read_all(1 << 20).unwrap();
    let (starts, _) = batches(&bytes);
    bytes[starts[1] + BATCH_HEADER_BYTES + 100] ^= 1;
    disk.replace(&segment(1), bytes);
    let mut reader = CommittedReader::new(0, None);
    assert_refused(&mut reader, &disk, &segment_name(1));
    assert_eq!(reader.last_committed(), 3);
}

#[test]
fn a_log_that_was_rolled_back_and_has_grown_again_is_refused() {
    let (disk, mut log) = empty_log();
    append_with_commit(&mut log, 1, 1..=3, 3);
    let (rolled_back, mut reader) = (SimDisk::with(disk.images()), CommittedReader::new(0, None));
    append_with_commit(&mut log, 1, 4..=6, 6);
    read(&mut reader, &disk).unwrap();
    let (mut log, _) = Log::open(Arc::new(rolled_back.clone()), DIRECTORY.into(), SETTINGS, 0).unwrap();
    append_with_commit(&mut log, 2, 4..=6, 6);
    assert_refused(&mut reader, &rolled_back, "the batch that was read here is gone");
}

#[test]
fn a_batch_that_is_being_written_is_read_again() {
    let (disk, mut log) = empty_log();
    for first in [1, 4] {
        append_with_commit(&mut log, 1, first..=first + 2, first + 2);
    }
    let file = disk.open(&segment(1)).unwrap();
    let bytes = file.read_all(1 << 20).unwrap();
    let at = batches(&bytes).0[1] + BATCH_HEADER_BYTES + 100;
    file.write_at(&[0], at as u64).unwrap();
    let mut reader = CommittedReader::new(0, None);
    let finish_write = |_: &[u8]| {
        file.write_at(&bytes[at..=at], at as u64).unwrap();
        Ok::<_, LogError>(())
    };
    reader.read(&disk, DIRECTORY.as_ref(), finish_write).unwrap();
    assert_eq!(reader.last_committed(), 6);
}
