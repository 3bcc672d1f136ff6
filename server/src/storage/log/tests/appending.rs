//! Tests of appended entries across segments and restarts.

use crate::storage::log::format::SegmentHeader;

use super::*;

#[test]
fn entries_survive_rolls_and_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for first in (1..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    assert!(segment_files(directory.path()).len() > 3);
    assert_eq!(contents(&log.reader()), indexes(1, 1..=1000));
    drop(log);
    for _ in 0..3 {
        let (log, recovery) = open(directory.path());
        assert_eq!((recovery.first, recovery.last, recovery.torn), (1, 1000, None));
        assert_eq!(contents(&log.reader()), indexes(1, 1..=1000));
    }
}

#[test]
fn a_start_removes_the_file_that_an_earlier_release_has_prepared() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("next.tmp"), "what a stop leaves").unwrap();
    open(directory.path());
    assert!(!directory.path().join("next.tmp").exists());
}

#[test]
fn a_batch_larger_than_a_segment_has_one_to_itself() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=10);
    append(&mut log, 1, 11..=1000);
    append(&mut log, 1, 1001..=1010);
    assert_eq!(segment_files(directory.path()).len(), 3);
    drop(log);
    assert_eq!(contents(&open(directory.path()).0.reader()), indexes(1, 1..=1010));
}

#[test]
fn headers_are_drawn_as_they_are() {
    let directory = tempfile::tempdir().unwrap();
    let (_, bytes, starts, _) = three_batches(directory.path());
    let header = SegmentHeader::decode(&bytes).unwrap();
    assert_eq!((header.first, header.size, header.chain), (1, 64 << 10, 0));
    assert_eq!(bytes[starts[1] + 16..starts[1] + 20], bytes[starts[0]..starts[0] + 4], "the chain");
    assert_eq!(bytes[starts[0] + 8..starts[0] + 16], bytes[32..40], "the salt");
    assert_eq!(bytes[starts[1] + 40..starts[1] + 48], 3u64.to_le_bytes(), "the mark");
    let (batch, payload) = (&bytes[starts[0]..], entries(1, 1..=3));
    assert_eq!(batch[BATCH_HEADER_BYTES..504], payload[..440], "the payload is the entries");
    let file = u32::from_le_bytes(bytes[44..48].try_into().unwrap());
    assert_eq!(batch[504..512], [(file ^ 8).to_le_bytes(), [0, 0, 0xA5, 0xA5]].concat(), "the stamp");
    assert!(batch[512..].starts_with(&payload[440..]));
}
