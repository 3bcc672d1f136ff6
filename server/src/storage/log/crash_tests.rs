//! The log on a disk that loses power after any operation, and then loses any sectors that were not synced.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Durability, Index, Term};

use super::tests::append;
use super::*;
use crate::sim::sample;
use crate::storage::disk::simulated::{Call, Failure, Fault, Images, Kept, Replay, SimDisk, next_random};

const SETTINGS: LogSettings = LogSettings {
    segment_bytes: SEGMENT_BYTES_MIN,
    durability: Durability::Fsync,
    may_lag_base: true,
    may_be_absent: false,
    salt_seed: Some(1),
};

fn contents(log: &Log) -> Vec<(Term, Index)> {
    let reader = log.reader();
    let mut found = Vec::new();
    let mut next = reader.first();
    while next <= reader.last() {
        for entry in entry::iterate(&reader.read(next, 1 << 16).unwrap()) {
            let entry = entry.unwrap();
            found.push((entry.term, entry.index));
            next += 1;
        }
    }
    found
}

/// Several times: works with a log until the disk stops, and then checks the remaining data.
fn run(seed: u64) {
    let mut random = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut next = move || {
        random = next_random(random);
        random
    };
    let mut images = Images::default();
    let mut before: Vec<(Term, Index)> = Vec::new();
    let mut after = before.clone();
    let mut base = 0;
    let mut term = 0;
    let mut was_open = false;
    for life in 0..12 {
        let disk = SimDisk::with(images);
        if !(seed + life).is_multiple_of(3) {
            disk.allow_direct_writes();
        }
        disk.cut_power_after(next() % 60);
        let settings = LogSettings { may_be_absent: !was_open, ..SETTINGS };
        let opened = Log::open(Arc::new(disk.clone()), PathBuf::from("/log"), settings, base);
        let Ok((mut log, _)) = opened else {
            let error = opened.err().unwrap();
            assert!(matches!(error, LogError::Io { .. }), "seed {seed}: {error}");
            images = disk.images().crashed(Kept::Random(next()));
            continue;
        };
        was_open = true;
        let found = contents(&log);
        let first = log.reader().first();
        assert!(first <= base + 1, "seed {seed}");
        let kept = |model: &[(Term, Index)], length: usize| found == model[first as usize - 1..length];
        let length = log.last() as usize;
        let shorter = before.len().min(after.len());
        assert!(
            (length == after.len() && kept(&after, length))
                || ((shorter..=before.len()).contains(&length) && kept(&before, length)),
            "seed {seed}: {length} entries of {} or {}",
            before.len(),
            after.len()
        );
        let source = if length == after.len() && kept(&after, length) { &after } else { &before };
        before = source[..length].to_vec();
        after.clone_from(&before);
        loop {
            term += 1;
            let choice = next();
            let last = before.len() as u64;
            let amount = (choice >> 8) % 40;
            let done = match choice % 8 {
                0 | 1 => {
                    after.truncate(last.saturating_sub(amount).max(base) as usize);
                    log.truncate(after.len() as u64)
                }
                2 => {
                    base = base.max(last.saturating_sub(amount));
                    log.drop_before(base + 1)
                }
                3 => log.mark(0),
                4 if choice >> 60 == 0 => {
                    base = last + amount; // A received checkpoint contains the entries that this log lacks.
                    after.resize(base as usize, (0, 0));
                    log.restart(base)
                }
                _ => {
                    let mut bytes = Vec::new();
                    for index in last + 1..=last + 1 + amount {
                        let value = &[index as u8; 700][..(choice >> 16) as usize % 700];
                        let write = Write::One(Mutation::Set { key: b"k", value });
                        entry::encode(term, index, &Payload::Write { session: None, write }, &mut bytes);
                        after.push((term, index));
                    }
                    log.append([&bytes], last + 1, last + 1 + amount, 0)
                }
            };
            if done.is_err() {
                break;
            }
            before.clone_from(&after);
        }
        drop(log);
        images = disk.images().crashed(Kept::Random(next()));
    }
}

#[test]
fn what_was_durable_survives_every_crash_and_nothing_else_appears() {
    for seed in sample(1..=1000, 50) {
        run(seed);
    }
}

#[test]
fn a_truncation_that_found_room_for_its_first_bytes_only_is_written_again_before_anything_follows() {
    let settings = LogSettings { may_be_absent: true, ..SETTINGS };
    let open = |disk: SimDisk| Log::open(Arc::new(disk), PathBuf::from("/log"), settings, 0);
    let disk = SimDisk::default();
    let (mut log, _) = open(disk.clone()).unwrap();
    while log.active.first == 1 {
        let next = log.last() + 1;
        append(&mut log, 1, next..=next + 15);
    }
    // This truncation removes the second segment. Then a batch that records the truncation is written to the
    // first segment, which has room for it.
    let after = log.active.first - 1;
    // The first two writes are for the file `newest`. The third one writes the truncation.
    disk.fail(Some(Fault { call: Call::Write, number: 3, failure: Failure::ShortThenFull, for_ever: false }));
    assert!(log.truncate(after).unwrap_err().is_no_room());
    disk.fail(None);
    log.truncate(after).unwrap();
    let before = disk.images();
    disk.record();
    append(&mut log, 2, after + 1..=after + 3);
    let changes = disk.take_recorded();
    let mut replay = Replay::new(before, &changes);
    let unsynced = replay.after(changes.len() - 1);
    for seed in 0..100 {
        let opened = open(SimDisk::with(unsynced.crashed(Kept::Random(seed))));
        let (log, _) = opened.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!([after, after + 3].contains(&log.last()), "seed {seed}: {}", log.last());
    }
}

#[test]
fn a_torn_batch_whose_removal_failed_is_removed_by_the_next_start() {
    let settings = LogSettings { may_be_absent: true, ..SETTINGS };
    let open = |disk: SimDisk| Log::open(Arc::new(disk), PathBuf::from("/log"), settings, 0);
    for failing in 1..=3 {
        let disk = SimDisk::default();
        let (mut log, _) = open(disk.clone()).unwrap();
        append(&mut log, 1, 1..=10);
        let before = disk.images();
        disk.record();
        append(&mut log, 1, 11..=20);
        let changes = disk.take_recorded();
        let torn = Replay::new(before, &changes).torn(1536).unwrap().crashed(Kept::Everything);
        let disk = SimDisk::with(torn);
        disk.fail(Some(Fault {
            call: Call::Sync,
            number: failing,
            failure: Failure::Broken,
            for_ever: false,
        }));
        assert!(open(disk.clone()).is_err());
        // The machine has not restarted, so its page cache still has the bytes that the disk lacks.
        assert_eq!(open(disk.clone()).unwrap().1.last, 10);
        let opened = open(SimDisk::with(disk.images().crashed(Kept::Nothing)));
        let (log, _) = opened.unwrap_or_else(|error| panic!("sync {failing}: {error}"));
        assert_eq!(log.last(), 10);
    }
}
