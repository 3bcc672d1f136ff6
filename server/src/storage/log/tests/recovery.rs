//! Tests of how the log opens after a crash or damage.

use super::*;

#[test]
#[ignore = "slow: tries a fault at many points"]
fn a_last_batch_cut_at_any_byte_is_torn() {
    let directory = tempfile::tempdir().unwrap();
    let (file, whole, starts, end) = three_batches(directory.path());
    for cut in (starts[2]..starts[2] + 600).chain(end - 20..end) {
        let mut bytes = whole.clone();
        bytes[cut..end].fill(0);
        fs::write(&file, &bytes).unwrap();
        let (log, recovery) = open(directory.path());
        assert_eq!(recovery.last, 6, "cut at {cut}");
        // A batch begins with a checksum that differs in each run, so its first bytes may be zeros, too.
        let has_remains = whole[starts[2]..cut].iter().any(|byte| *byte != 0);
        assert_eq!(recovery.torn.is_some(), has_remains, "cut at {cut}");
        assert_eq!(contents(&log.reader()), indexes(1, 1..=6));
        drop(log);
        assert_eq!(open(directory.path()).1.torn, None, "what was torn is gone");
    }
}

#[test]
fn a_torn_tail_is_reported_and_the_log_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let (file, mut bytes, starts, end) = three_batches(directory.path());
    bytes[starts[2] + 100..end].fill(0);
    fs::write(&file, &bytes).unwrap();
    let (mut log, recovery) = open(directory.path());
    let torn = recovery.torn.unwrap();
    assert_eq!((torn.file, torn.offset), (file, starts[2] as u64));
    assert!(torn.bytes <= 100);
    append(&mut log, 2, 7..=9);
    drop(log);
    let expected = [indexes(1, 1..=6), indexes(2, 7..=9)].concat();
    assert_eq!(contents(&open(directory.path()).0.reader()), expected);
}

#[test]
fn unwritten_sectors_anywhere_in_the_last_batch_are_torn() {
    let directory = tempfile::tempdir().unwrap();
    let (file, whole, starts, end) = three_batches(directory.path());
    for sector in (starts[2] / 512..=(end - 1) / 512).map(|number| number * 512) {
        let mut bytes = whole.clone();
        bytes[sector.max(starts[2])..(sector + 512).min(end)].fill(0);
        fs::write(&file, &bytes).unwrap();
        let (_, recovery) = open(directory.path());
        assert!(recovery.torn.is_some() && recovery.last == 6, "sector at {sector}");
    }
}

#[test]
fn damage_before_a_good_batch_is_refused_with_file_and_offset() {
    let directory = tempfile::tempdir().unwrap();
    let (file, whole, starts, _) = three_batches(directory.path());
    for damage in [starts[1]..starts[1] + 4, starts[1] + 80..starts[1] + 90, starts[1]..starts[2]] {
        let mut bytes = whole.clone();
        bytes[damage].fill(0);
        fs::write(&file, &bytes).unwrap();
        let Err(LogError::Damaged { file: named, offset, .. }) = open_at(directory.path(), 0) else {
            panic!("damage was not found")
        };
        assert_eq!((&named, offset), (&file, starts[1] as u64));
        assert_eq!(fs::read(&file).unwrap(), bytes, "nothing was changed");
    }
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn no_flipped_bit_changes_or_shortens_the_log_silently() {
    let directory = tempfile::tempdir().unwrap();
    let (file, whole, _, end) = three_batches(directory.path());
    let batches = (SEGMENT_HEADER_BYTES * 8..end * 8).step_by(29);
    for bit in (0..64 * 8).step_by(5).chain(batches) {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, &bytes).unwrap();
        match open_at(directory.path(), 0) {
            Err(LogError::Damaged { .. }) => {}
            other => panic!("bit {bit}: {:?}", other.map(|(_, recovery)| recovery)),
        }
    }
}

#[test]
fn a_file_that_was_cut_short_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (file, whole, ..) = three_batches(directory.path());
    for length in (0..whole.len()).step_by(501) {
        fs::write(&file, &whole[..length]).unwrap();
        assert!(matches!(open_at(directory.path(), 0), Err(LogError::Damaged { .. })), "{length} bytes");
    }
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn a_recovery_that_was_cut_short_is_done_again() {
    let directory = tempfile::tempdir().unwrap();
    let (file, mut bytes, starts, end) = three_batches(directory.path());
    bytes[end - 8..end].fill(0); // torn
    bytes[starts[2] + BATCH_HEADER_BYTES - 1] = 0; // the first step of the repair
    for cleared in (starts[2]..starts[2] + 600).chain(end - 20..end) {
        bytes[starts[2]..=cleared].fill(0);
        fs::write(&file, &bytes).unwrap();
        assert_eq!(open(directory.path()).1.last, 6, "cleared up to {cleared}");
    }
}

#[test]
fn rubbish_behind_the_last_batch_is_cleared() {
    let directory = tempfile::tempdir().unwrap();
    let (file, mut bytes, _, end) = three_batches(directory.path());
    bytes[end + 600..end + 900].fill(7);
    fs::write(&file, &bytes).unwrap();
    let (log, recovery) = open(directory.path());
    assert_eq!((recovery.last, recovery.torn.unwrap().bytes), (9, 900));
    drop(log);
    assert!(fs::read(&file).unwrap()[end + 4096..].iter().all(|byte| *byte == 0));
}

#[test]
fn values_that_hold_a_copy_of_the_log_are_not_taken_for_log() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    append(&mut log, 1, 1..=30);
    append(&mut log, 1, 31..=60);
    let file = segment_files(directory.path()).remove(0);
    let bytes = fs::read(&file).unwrap();
    let (starts, end) = batches(&bytes);
    let copy = entry_of(1, 61, &bytes[starts[0]..end]);
    log.append([&copy], 61, 61, 0).unwrap();
    drop(log);
    let (log, recovery) = open(directory.path());
    assert_eq!(recovery.last, 61);
    drop(log);
    // The value of entry 61 contains a copy of the log. Recovery must not take this copy for batches, even if
    // the header of the batch with entry 61 is missing.
    let mut bytes = fs::read(&file).unwrap();
    let (starts, mark) = (batches(&bytes).0, batches(&bytes).1);
    bytes[starts[2]..starts[2] + BATCH_HEADER_BYTES].fill(0);
    bytes[starts[3]..mark].fill(0);
    fs::write(&file, &bytes).unwrap();
    let (_, recovery) = open(directory.path());
    assert_eq!(recovery.last, 60);
}

/// A file system or a disk may show the blocks of another file in a new one.
#[test]
fn batches_of_a_used_segment_are_never_taken_for_log() {
    let written = |term, batches| {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path());
        (0..batches).for_each(|batch| append(&mut log, term, 3 * batch + 1..=3 * batch + 3));
        let file = segment_files(directory.path()).remove(0);
        (fs::read(&file).unwrap(), file, directory)
    };
    // Each of these batches has the place, the number and the first index that the next new one would have.
    let (used, ..) = written(1, 6);
    for count in 0..6 {
        for zeros in [0, 512, 1024] {
            let (mut bytes, file, directory) = written(1, count);
            let old_from = batches(&bytes).1 + zeros;
            bytes[old_from..].copy_from_slice(&used[old_from..]);
            fs::write(&file, &bytes).unwrap();
            match open_existing(directory.path()) {
                Ok((log, _)) => assert_eq!(contents(&log.reader()), indexes(1, 1..=3 * count)),
                Err(error) => assert!(matches!(error, LogError::Damaged { .. }), "{error}"),
            }
        }
    }
}

#[test]
fn a_missing_segment_in_the_middle_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for first in (1..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    drop(log);
    fs::remove_file(&segment_files(directory.path())[1]).unwrap();
    let Err(LogError::Damaged { file, what, .. }) = open_at(directory.path(), 0) else { panic!("a gap") };
    assert_eq!(file, segment_files(directory.path())[0]);
    assert!(what.contains("follows"), "{what}");
}

#[test]
fn a_damaged_segment_below_the_checkpoints_stays_with_those_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open(directory.path());
    for first in (1..=2000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    drop(log);
    let segments = segment_files(directory.path());
    let mut bytes = fs::read(&segments[2]).unwrap();
    bytes[SEGMENT_HEADER_BYTES + 100] ^= 1;
    fs::write(&segments[2], bytes).unwrap();
    for _ in 0..2 {
        let (log, recovery) = open_at(directory.path(), 1900).unwrap();
        assert_eq!((recovery.last, recovery.segments_removed), (2000, 0));
        assert_eq!(contents(&log.reader()), indexes(1, recovery.first..=2000));
        assert_eq!(segment_files(directory.path())[..segments.len()], segments);
    }
}

#[test]
fn another_format_is_refused_by_file_and_version() {
    let directory = tempfile::tempdir().unwrap();
    let (file, mut bytes, ..) = three_batches(directory.path());
    fs::remove_file(directory.path().join("newest")).unwrap(); // Version 2 had no such file.
    for other in [2_u16, 5] {
        bytes[8..10].copy_from_slice(&other.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..60]);
        bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
        fs::write(&file, &bytes).unwrap();
        let Err(error) = open_existing(directory.path()) else { panic!("another format was read") };
        let LogError::Version { file: named, version } = &error else { panic!("{error}") };
        assert_eq!((named, *version), (&file, other), "{error}");
    }
}
