//! Tests of logs that get the same batches, and begin their segments at different ones.

use super::*;
use crate::storage::stagger::Stagger;

/// A new segment stalls a node for about this many batches.
const STALL_BATCHES: u64 = 13;

fn open_staggered(disk: &SimDisk, segment_bytes: u64, stagger: Stagger) -> Log {
    let settings = LogSettings { segment_bytes, ..SETTINGS };
    let (log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), settings, 0).unwrap();
    log.reader().set_stagger(stagger);
    log
}

/// Appends single entries, and drops old segments. Returns the entries that have begun a segment.
fn rolls(log: &mut Log, batches: u64) -> Vec<Index> {
    let indexes = log.last() + 1..=log.last() + batches;
    let begins_segment = |index: &Index| {
        append(log, 1, *index..=*index);
        log.drop_before(index.saturating_sub(600)).unwrap();
        log.active.first == *index && *index > 1
    };
    indexes.filter(begins_segment).collect()
}

#[test]
fn no_two_nodes_begin_a_growing_a_full_or_a_reused_segment_together() {
    let mut all = Vec::new();
    for stagger in Stagger::OF_THREE {
        let mut log = open_staggered(&SimDisk::default(), 2 << 20, stagger);
        all.extend(rolls(&mut log, 3000));
        assert!(log.active.layout.stamp().unwrap().generation > 0, "the last file is reused");
    }
    all.sort_unstable();
    assert!(all.len() >= 18 && all.windows(2).all(|pair| pair[1] - pair[0] > STALL_BATCHES), "{all:?}");
}

#[test]
fn logs_that_are_in_step_move_apart_and_waste_less_than_a_64th() {
    let lengths = Stagger::OF_THREE.map(|stagger| {
        let mut log = open_staggered(&SimDisk::default(), 2 << 20, Stagger::NONE);
        rolls(&mut log, 300);
        log.reader().set_stagger(stagger);
        let rolls = rolls(&mut log, 1100);
        rolls[1] - rolls[0]
    });
    assert_eq!(lengths, [511, 509, 506]);
}

#[test]
fn a_log_with_cut_segments_is_whole_after_a_crash_and_goes_on_with_another_cut() {
    let [first, _, last] = Stagger::OF_THREE;
    let disk = SimDisk::default();
    assert_eq!(rolls(&mut open_staggered(&disk, 1 << 20, last), 500).len(), 2);

    let mut log = open_staggered(&SimDisk::with(disk.images().crashed(Kept::Nothing)), 1 << 20, first);
    assert_eq!(contents(&log.reader()), indexes(1, 1..=500));
    rolls(&mut log, 300);
    assert_eq!(contents(&log.reader()), indexes(1, log.reader().first()..=800));
}

#[test]
fn a_batch_that_has_found_no_space_keeps_its_place_although_the_cut_has_changed() {
    let disk = SimDisk::default();
    let mut log = open_staggered(&disk, 1 << 20, Stagger::NONE);
    rolls(&mut log, 200);
    disk.fail(Some(Fault { call: Call::Write, number: 1, failure: Failure::Full, for_ever: true }));
    assert!(log.append([entries(1, 201..=201)], 201, 201, 0).unwrap_err().is_no_room());
    disk.fail(None);
    log.reader().set_stagger(Stagger::OF_THREE[2]);
    assert_eq!(rolls(&mut log, 2), [202]);
}
