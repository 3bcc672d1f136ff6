//! Tests of when checkpoints are due.

use quorate_protocol::{
    ClusterId, Configuration, ConfiguredMember, Durability, Incarnation, Leadership, Member, MemberRole,
    NodeId, Quorums,
};

use super::*;
use crate::storage::directory::DirectorySettings;

#[test]
fn checkpoints_are_due_at_indexes_that_do_not_depend_on_how_fast_they_are_written() {
    let due = |slow: bool| {
        let mut checkpoints = Checkpoints::new(100, 0, 0);
        let taken = (1..=100).filter(|index| {
            let begins = checkpoints.applied(*index, 10, 0, 0);
            if begins && !slow {
                checkpoints.written(*index, 0);
            } else if slow && index % 25 == 0 && checkpoints.is_taking() {
                checkpoints.written(checkpoints.taking.unwrap(), 0);
            }
            begins
        });
        taken.collect::<Vec<_>>()
    };
    assert_eq!(due(false), [10, 20, 30, 40, 50, 60, 70, 80, 90, 100]);
    assert_eq!(due(true), [10, 30, 60, 80], "a subset of the same indexes");
}

#[test]
fn large_files_make_a_checkpoint_due_and_after_failures_it_stays_due_with_growing_pauses() {
    let mut checkpoints = Checkpoints::new(256 << 20, 0, 0);
    let due = (1..=100).filter(|second| {
        let (now, freeable) = (Time::from_secs(*second), if *second == 10 { 1 << 30 } else { 1 << 29 });
        let is_due = checkpoints.begin_if_due(now, 1, checkpoints.is_log_long(freeable, 0, 0));
        if is_due {
            checkpoints.failed();
            checkpoints.retries.failed(now, String::new());
        }
        is_due
    });
    assert_eq!(due.collect::<Vec<_>>(), [10, 11, 13, 17, 25, 41, 71]);
}

#[test]
fn the_files_between_two_checkpoints_follow_the_data_unless_a_longer_interval_is_set() {
    // The setting, the data at the newest checkpoint, and the files that make the next one due, in MiB.
    for [set, data, due] in [[0, 0, 128], [0, 900, 900], [256, 100, 1024], [256, 900, 3600], [8, 32, 128]] {
        let mut checkpoints = Checkpoints::new(set << 20, 1, data << 20);
        checkpoints.found(0, |_| data << 20);
        assert_eq!((1..5000).find(|mib| checkpoints.is_log_long(mib << 20, u64::MAX, u64::MAX)), Some(due));
    }
}

#[test]
fn an_early_checkpoint_does_not_move_the_regular_ones() {
    let mut checkpoints = Checkpoints::new(100, 0, 0);
    let due = (1..=30).filter(|index| {
        let is_due = checkpoints.applied(*index, 10, 0, 0);
        if is_due || *index == 15 && checkpoints.begin_early(*index) {
            assert!(!checkpoints.begin_early(*index), "one is under way");
            checkpoints.written(*index, 0);
        }
        is_due
    });
    assert_eq!(due.collect::<Vec<_>>(), [10, 20, 30]);
}

#[test]
fn a_checkpoint_gives_the_configuration_or_the_members_or_those_that_formed_the_cluster() {
    let (node, incarnation) = (NodeId::try_from(1).unwrap(), Incarnation(11));
    let settings = DirectorySettings {
        cluster: "test".into(),
        node,
        quorums: Quorums::new(1, 1).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
    };
    let identity = Identity::new(settings, incarnation, None).into_formed();
    let role = MemberRole::Voter(incarnation);
    let member = ConfiguredMember { node, role, address: "host:7501".into() };
    let configuration = Configuration::new(1, vec![member]).unwrap();
    let header = |members, configuration| CheckpointHeader {
        index: 9,
        term: 1,
        cluster: ClusterId([1; 16]),
        terms: vec![(1, 1)],
        members,
        configuration,
        is_extended: false,
        is_shard: false,
    };
    let replaced = Member { node, incarnation: Incarnation(12) };
    let founder = Member { node, incarnation };
    let configured = members_at(&header(vec![founder], Some(configuration.clone())), &identity);
    assert_eq!(configured.configuration_at(9), Some(configuration));
    assert!(members_at(&header(vec![replaced], None), &identity).has(replaced));
    assert!(members_at(&header(Vec::new(), None), &identity).has(founder));
}

#[test]
fn a_large_store_is_checkpointed_less_often() {
    assert_eq!(due_at(250, |_| 250), [25, 50, 75, 100]);
}

#[test]
fn a_store_that_only_grows_gets_a_checkpoint_whenever_it_has_doubled() {
    assert_eq!(due_at(0, |index| 10 * index), [10, 20, 40, 80]);
}

#[test]
fn a_delete_causes_at_most_one_checkpoint_even_if_its_entries_are_larger_than_its_keys() {
    assert_eq!(due_at(800, |index| 800 - 8 * index), [0; 0]);
    assert_eq!(due_at(0, |index| 800 - 8 * index), [10], "the store had grown since its last checkpoint");
}

#[test]
fn after_a_large_delete_the_interval_follows_the_data_that_remains() {
    let after_delete = |interval_mib: u64| {
        let mut checkpoints = Checkpoints::new(interval_mib << 20, 1, 600 << 20);
        checkpoints.found(0, |_| 600 << 20);
        assert!(!checkpoints.applied(2, 1000, 600 << 15, 1 << 20));
        checkpoints
    };
    let mut checkpoints = after_delete(0);
    assert_eq!((1..5000).find(|mib| checkpoints.is_log_long(mib << 20, 1 << 20, 1 << 20)), Some(128));
    assert_eq!((1..5000).find(|mib| checkpoints.applied(2 + mib, 1 << 20, 0, 1 << 20)), Some(256));
    let mut checkpoints = after_delete(1);
    assert_eq!((1..5000).find(|mib| checkpoints.applied(2 + mib, 1 << 20, 0, 1 << 20)), Some(1));
}

#[test]
fn a_delete_of_any_size_counts_for_half_of_the_interval_with_the_padding_of_its_batches() {
    const ENTRIES: u64 = 1_000_000;
    // An entry deletes one page of keys, a shard's share of that, or a key among many pipelined ones.
    for (keys, key_bytes, entries_per_batch) in [(1000, 4, 1), (1000, 1000, 1), (60, 10, 1), (1, 100, 1000)] {
        let (entry_bytes, removed_bytes) = (keys * (key_bytes + 2), keys * (key_bytes + 1));
        let batch_bytes = u64::next_multiple_of(entries_per_batch * entry_bytes * 512 / 504 + 64, 4096);
        let file_bytes = ENTRIES / entries_per_batch * (batch_bytes + 4096);
        let mut checkpoints = Checkpoints::new(0, 1, ENTRIES * removed_bytes);
        checkpoints.found(0, |_| ENTRIES * removed_bytes);
        for left in (0..ENTRIES).rev() {
            assert!(!checkpoints.applied(2, entry_bytes as usize, 0, left * removed_bytes));
        }
        checkpoints.limit_exemption(file_bytes);
        let later_mib = (1..5000).find(|mib| checkpoints.is_log_long(file_bytes + (mib << 20), 0, 0));
        assert!(matches!(later_mib, Some(64..=70)), "{later_mib:?} with {keys} keys of {key_bytes} bytes");
    }
}

#[test]
fn writes_that_only_replace_data_count_although_some_shrink_the_store() {
    assert_eq!(due_at(250, |index| 250 - 8 * (index % 2)), [26, 52, 78], "sets and deletes alternate");
    assert_eq!(due_at(250, |index| 250 - index), [28, 53, 75, 95], "each write is a byte shorter");
}

#[test]
fn a_node_that_starts_from_a_checkpoint_takes_the_next_ones_at_the_same_indexes_as_the_others() {
    let mut checkpoints = Checkpoints::new(100, 20, 200);
    assert_eq!((21..=100).find(|index| checkpoints.applied(*index, 10, 0, 10 * index)), Some(40));
}

/// The indexes at which checkpoints are due among 100 entries of 10 bytes.
fn due_at(first_store_bytes: u64, store_bytes: fn(Index) -> u64) -> Vec<Index> {
    let mut checkpoints = Checkpoints::new(100, 0, first_store_bytes);
    let due = (1..=100).filter(|index| {
        let is_due = checkpoints.applied(*index, 10, 0, store_bytes(*index));
        if is_due {
            checkpoints.written(*index, 0);
        }
        is_due
    });
    due.collect()
}

#[test]
fn the_log_is_kept_from_the_older_of_two_checkpoints() {
    let mut checkpoints = Checkpoints::new(100, 0, 0);
    checkpoints.written(50, 0);
    assert_eq!(checkpoints.covered(), 1);
    checkpoints.written(90, 0);
    assert_eq!(checkpoints.covered(), 51);
}

#[test]
fn only_a_large_delete_postpones_the_checkpoint_that_two_segments_call_for() {
    for (deleted_bytes, is_due) in [(100, true), (100 << 20, false)] {
        let mut checkpoints = Checkpoints::new(0, 0, 100 << 20);
        assert!(!checkpoints.applied(1, deleted_bytes as usize, 0, (100 << 20) - deleted_bytes));
        assert_eq!(checkpoints.is_log_long(128 << 20, 0, 0), is_due);
    }
}

#[test]
fn nodes_take_turns_with_their_checkpoints_and_an_undo_reaches_nearly_as_far() {
    let due = Stagger::OF_THREE.map(|stagger| {
        let mut checkpoints = Checkpoints { stagger, has_history: false, ..Checkpoints::new(6000, 0, 0) };
        let due = (1..=18_000).filter(|index| {
            let is_due = checkpoints.applied(*index, 1, 0, 0);
            if is_due {
                checkpoints.written(*index, 0);
                checkpoints.has_history = true;
            }
            is_due
        });
        due.collect::<Vec<_>>()
    });
    assert_eq!(due, [[6000, 12_000, 18_000], [5000, 10_969, 16_938], [4000, 9938, 15_876]]);
}
