//! What the store holds for a key.
//!
//! Most values are strings that never expire, and they pay nothing for kinds and expiries. Any other value is
//! followed by its *attributes*, in the store, in the history and in checkpoints. One bit elsewhere says so.
//!
//! ```text
//! 0   1   kind
//! 1   8   expiry   u64 LE; 0 if there is none
//! ```

use quorate_protocol::Index;
use quorate_protocol::extension::{Record, Timestamp, ValueKind};

pub(crate) const ATTRIBUTES_BYTES: usize = 9;

/// The size of a record's value and attributes in bytes.
#[inline]
pub(crate) fn stored_bytes(record: &Record<'_>) -> usize {
    record.value.len() + if record.is_plain() { 0 } else { ATTRIBUTES_BYTES }
}

/// The bytes that follow the value of a record; none for a string that never expires.
#[inline]
pub(crate) fn attributes(record: &Record<'_>) -> Option<[u8; ATTRIBUTES_BYTES]> {
    (!record.is_plain()).then(|| {
        let mut bytes = [record.kind.0; ATTRIBUTES_BYTES];
        bytes[1..].copy_from_slice(&record.deadline.unwrap_or(0).to_le_bytes());
        bytes
    })
}

/// The record for a value, which ends with its attributes if it `has_attributes`.
#[inline]
pub(crate) fn unpack(revision: Index, bytes: &[u8], has_attributes: bool) -> Record<'_> {
    match bytes.split_last_chunk::<ATTRIBUTES_BYTES>().filter(|_| has_attributes) {
        None => Record::plain(revision, bytes),
        Some((value, [kind, deadline @ ..])) => {
            let deadline = Some(Timestamp::from_le_bytes(*deadline)).filter(|deadline| *deadline != 0);
            Record { revision, kind: ValueKind(*kind), deadline, value }
        }
    }
}
