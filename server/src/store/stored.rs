//! What the store holds for a key.
//!
//! Most values are strings that never expire, and they pay nothing for kinds and deadlines. Any other value is
//! followed by its *attributes*, in the store, in the history and in checkpoints. One bit elsewhere says so.
//!
//! ```text
//! 0   1   kind
//! 1   8   deadline   u64 LE; 0 if there is none
//! ```

use quorate_protocol::Index;
use quorate_protocol::extension::{Record, Timestamp, ValueKind};

pub(crate) const ATTRIBUTES_BYTES: usize = 9;

/// The bit beside a revision that says that the value has attributes. No log gets that long.
const HAS_ATTRIBUTES: u64 = 1 << 63;

/// A record without its key, in an allocation of its own: a large one, or one that a snapshot has saved.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Stored {
    revision_and_flag: u64,
    /// The value, and its attributes if it has any.
    pub(super) bytes: Box<[u8]>,
}

impl Stored {
    #[inline]
    pub(super) fn new(record: Record<'_>) -> Self {
        match attributes(&record) {
            None => Self { revision_and_flag: record.revision, bytes: record.value.into() },
            Some(attributes) => Self {
                revision_and_flag: record.revision | HAS_ATTRIBUTES,
                bytes: [record.value, &attributes].concat().into(),
            },
        }
    }

    #[inline]
    pub(super) fn record(&self) -> Record<'_> {
        unpack(self.revision_and_flag & !HAS_ATTRIBUTES, &self.bytes, !self.is_plain())
    }

    fn is_plain(&self) -> bool {
        self.revision_and_flag & HAS_ATTRIBUTES == 0
    }

    /// Replaces the record. A plain value of the same size needs no allocation.
    pub(super) fn replace(&mut self, record: &Record<'_>) {
        if record.is_plain() && self.bytes.len() == record.value.len() {
            self.revision_and_flag = record.revision;
            self.bytes.copy_from_slice(record.value);
        } else {
            *self = Self::new(*record);
        }
    }
}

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
