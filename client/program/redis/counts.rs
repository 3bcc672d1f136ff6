//! [`Counts`]: the counters of the proxy, and the memory budget of each connection.

use std::cell::Cell;

use quorate_client::{Error, ErrorKind};

use super::errors;
use super::refusals::Refusals;
use super::resp::Reply;

/// The memory for the commands and replies of all connections. The fuller it is, the less each one gets.
const BYTES_HELD_MAX: usize = 512 << 20;

/// The smallest and the largest memory budget of a connection.
const ROOM_BYTES_MIN: usize = 64 << 10;
const ROOM_BYTES_MAX: usize = 64 << 20;

/// The proxy's totals since it started. Only `connections` and `bytes_held` are current values.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) connections: Cell<u64>,
    pub(crate) connections_total: Cell<u64>,
    pub(crate) commands: Cell<u64>,
    pub(crate) commits: Cell<u64>,
    pub(crate) conflicts: Cell<u64>,
    pub(crate) tickets: Cell<u64>,
    /// The number of script runs, including repeated ones.
    pub(crate) scripts: Cell<u64>,
    pub(crate) unavailable: Cell<u64>,
    pub(crate) unknown: Cell<u64>,
    pub(crate) failed_logins: Cell<u64>,
    pub(crate) protocol_errors: Cell<u64>,
    pub(crate) bytes_held: Cell<u64>,
    pub(super) refusals: Refusals,
}

/// A part of [`Counts::bytes_held`], until this is dropped.
pub(super) struct Held<'a> {
    counts: &'a Counts,
    bytes: usize,
}

impl Held<'_> {
    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.counts.bytes_held.update(|held| held + bytes as u64 - before as u64);
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Counts {
    /// How many bytes one connection may hold now.
    pub(super) fn room(&self) -> usize {
        (BYTES_HELD_MAX.saturating_sub(self.bytes_held.get() as usize) / 4)
            .clamp(ROOM_BYTES_MIN, ROOM_BYTES_MAX)
    }

    pub(super) fn hold(&self) -> Held<'_> {
        Held { counts: self, bytes: 0 }
    }

    /// Counts a command whose call has failed, and returns its answer.
    pub(super) fn failed(&self, error: &Error) -> Reply {
        match error.kind() {
            ErrorKind::Retryable => self.unavailable.update(|count| count + 1),
            ErrorKind::OutcomeUnknown => self.unknown.update(|count| count + 1),
            ErrorKind::Refused => {}
        }
        errors::of_call(error)
    }
}
