//! The operations of the log, and the calls that would break an invariant.

use std::ops::RangeInclusive;

use quorate_protocol::entry::{self, Payload};

use super::*;

fn entries(term: Term, indexes: RangeInclusive<Index>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for index in indexes {
        entry::encode(term, index, &Payload::Noop, &mut bytes);
    }
    bytes
}

fn append(log: &mut ReplicaLog, term: Term, indexes: RangeInclusive<Index>) {
    for entry in entry::iterate(&entries(term, indexes)) {
        log.append_encoded(&entry.unwrap());
    }
}

/// A log with five entries of term 1 in one batch of the tail. None is durable or applied.
fn committed_to(commit: Index) -> ReplicaLog {
    let mut log = ReplicaLog::new(Terms::default(), Tail::default(), 0);
    append(&mut log, 1, 1..=5);
    log.flush_batch();
    log.commit_to(commit);
    log
}

#[test]
fn the_commit_index_never_falls() {
    let mut log = committed_to(3);
    log.commit_to(2);
    assert_eq!(log.commit(), 3);
}

#[test]
fn a_sync_that_began_before_a_truncation_does_not_count() {
    let mut log = committed_to(2);
    assert!(log.note_synced(0, 4));
    assert_eq!(log.truncate(3), Output::Log(LogCommand::Truncate { generation: 1, after: 3 }));
    append(&mut log, 2, 4..=5);
    log.flush_batch();

    assert!(!log.note_synced(0, 5));
    assert_eq!(log.durable(), 3);
    assert!(log.note_synced(1, 5));
    assert_eq!(log.durable(), 5);
}

#[test]
fn committed_entries_are_handed_out_until_they_are_applied() {
    let mut log = committed_to(4);
    assert_eq!(log.take_committed(usize::MAX), [Bytes::from(entries(1, 1..=4))]);
    log.applied_through(2, 0);
    assert_eq!(log.take_committed(usize::MAX), [Bytes::from(entries(1, 3..=4))]);
}

#[test]
fn applied_entries_stay_in_memory_until_they_are_durable() {
    let mut log = committed_to(5);
    log.take_committed(usize::MAX);
    log.applied_through(5, 0);
    assert_eq!((log.first_in_memory(), log.pending_bytes()), (1, entries(1, 1..=5).len()));

    log.note_synced(0, 5);
    log.applied_through(5, 0);
    assert_eq!((log.first_in_memory(), log.pending_bytes()), (6, 0));
}

#[test]
fn a_checkpoint_within_the_log_keeps_later_entries_and_their_syncs() {
    let mut log = committed_to(1);
    log.fast_forward(3);
    assert_eq!([log.applied(), log.commit(), log.durable(), log.last()], [3, 3, 3, 5]);
    assert!(log.note_synced(0, 5));
}

#[test]
fn a_checkpoint_that_replaces_the_log_discards_the_batch_and_running_syncs() {
    let mut log = committed_to(1);
    append(&mut log, 1, 6..=6);
    log.restore(Terms::from_starts(vec![(1, 1), (3, 2)], 4));
    assert_eq!([log.applied(), log.commit(), log.durable(), log.last()], [4; 4]);
    assert!(log.flush_batch().is_empty());
    assert!(!log.note_synced(0, 5));
}

#[test]
#[should_panic(expected = "does not follow the last one")]
fn an_append_cannot_leave_a_gap() {
    append(&mut committed_to(0), 1, 7..=7);
}

#[test]
#[should_panic(expected = "the log synced entry 6")]
fn a_missing_entry_cannot_become_durable() {
    committed_to(0).note_synced(0, 6);
}

#[test]
#[should_panic(expected = "a committed entry is missing")]
fn a_missing_entry_cannot_be_committed() {
    committed_to(6);
}

#[test]
#[should_panic(expected = "entries up to 3 are committed")]
fn a_committed_entry_cannot_be_truncated() {
    let _ = committed_to(3).truncate(2);
}

#[test]
#[should_panic(expected = "a checkpoint lacks a committed entry")]
fn a_checkpoint_below_the_commit_index_cannot_replace_the_log() {
    committed_to(3).restore(Terms::from_starts(vec![(1, 1)], 2));
}
