//! Tests of the log as a whole, on a real disk and on one that fails.

mod appending;
mod committed;
mod covered;
mod direct;
mod durability;
mod missing;
mod model;
mod reading;
mod recovery;
mod removal;
mod restart;
mod reuse;
mod stagger;
mod thread;
mod truncation;

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Durability, Index, Term};

use super::format::{BATCH_HEADER_BYTES, BatchHeader, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::*;
use crate::storage::disk::RealDisk;
use crate::storage::disk::simulated::{Call, Failure, Fault, Kept, SimDisk};

pub(super) const SETTINGS: LogSettings = LogSettings {
    segment_bytes: 64 << 10,
    durability: Durability::Fsync,
    may_lag_base: true,
    may_be_absent: true,
    salt_seed: None,
};

pub(super) fn open_at(directory: &Path, base: Index) -> Result<(Log, Recovery), LogError> {
    Log::open(Arc::new(RealDisk), directory.to_owned(), SETTINGS, base)
}

pub(super) fn open(directory: &Path) -> (Log, Recovery) {
    open_at(directory, 0).unwrap()
}

fn entry_of(term: Term, index: Index, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let write = Write::One(Mutation::Set { key: b"key", value });
    entry::encode(term, index, &Payload::Write { session: None, write }, &mut out);
    out
}

/// Entries of about 300 bytes.
pub(super) fn entries(term: Term, indexes: RangeInclusive<Index>) -> Vec<u8> {
    indexes.flat_map(|index| entry_of(term, index, &[index as u8 | 1; 256])).collect()
}

pub(super) fn append(log: &mut Log, term: Term, indexes: RangeInclusive<Index>) {
    let bytes = entries(term, indexes.clone());
    log.append([&bytes], *indexes.start(), *indexes.end(), 0).unwrap();
}

/// The term and index of every entry in the log.
pub(super) fn contents(reader: &LogReader) -> Vec<(Term, Index)> {
    let mut found = Vec::new();
    let mut next = reader.first();
    while next <= reader.last() {
        for entry in entry::iterate(&reader.read(next, 10_000).unwrap()) {
            let entry = entry.unwrap();
            assert_eq!(entry.index, next);
            found.push((entry.term, entry.index));
            next += 1;
        }
    }
    found
}

pub(super) fn indexes(term: Term, indexes: RangeInclusive<Index>) -> Vec<(Term, Index)> {
    indexes.map(|index| (term, index)).collect()
}

pub(super) fn segment_files(directory: &Path) -> Vec<PathBuf> {
    let names = RealDisk.list(directory).unwrap();
    names.iter().filter(|name| name.ends_with(".log")).map(|name| directory.join(name)).collect()
}

/// The offsets of a segment's batches, and the end of the last one.
fn batches(bytes: &[u8]) -> (Vec<usize>, usize) {
    let mut found = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES;
    while let Some((header, _)) = BatchHeader::decode(&bytes[at..]) {
        found.push(at);
        at += header.batch_bytes(SegmentHeader::decode(bytes).unwrap().layout) as usize;
    }
    (found, at)
}

/// A log of one segment, with batches of the entries 1–3, 4–6 and 7–9. It does not record the last batch as
/// durable.
fn three_batches(directory: &Path) -> (PathBuf, Vec<u8>, Vec<usize>, usize) {
    let (mut log, _) = open(directory);
    for first in [1, 4, 7] {
        append(&mut log, 1, first..=first + 2);
    }
    let file = segment_files(directory).remove(0);
    let bytes = fs::read(&file).unwrap();
    let (starts, end) = batches(&bytes);
    assert_eq!(starts.len(), 3);
    (file, bytes, starts, end)
}

/// Opens a log that must exist.
fn open_existing(directory: &Path) -> Result<(Log, Recovery), LogError> {
    let settings = LogSettings { may_be_absent: false, ..SETTINGS };
    Log::open(Arc::new(RealDisk), directory.to_owned(), settings, 0)
}

fn with_rolls(directory: &Path) -> Log {
    let (mut log, _) = open(directory);
    for first in (1..=1000).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    log
}

const FAILED_SYNC: Fault = Fault { call: Call::Sync, number: 1, failure: Failure::Broken, for_ever: true };
