//! What the store holds for a key, and how that changes.

use serde::{Deserialize, Serialize};

use crate::Index;
use crate::response::{self, NewValue, Versioned};

/// A time of a wall clock: milliseconds since 1970-01-01 00:00 UTC, without leap seconds.
pub type Timestamp = u64;

/// How a value is to be read. The store keeps this byte, and only [`Add`](super::Action::Add) looks at it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ValueKind(pub u8);

impl ValueKind {
    /// Plain bytes. All values have this kind unless their write has named another.
    pub const STRING: Self = Self(0);
    /// Fields with their values, as in a hash of Redis.
    pub const HASH: Self = Self(1);
}

/// All that the store holds for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record<'a> {
    /// The index of the log entry that last wrote the key.
    pub revision: Index,
    /// How the value is to be read.
    pub kind: ValueKind,
    /// The last millisecond in which the key exists; none if it does not expire.
    pub deadline: Option<Timestamp>,
    /// The value; empty if the read has asked for none.
    #[serde(with = "serde_bytes")]
    pub value: &'a [u8],
}

/// A key and its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Item<'a> {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// What the store holds for it.
    #[serde(borrow)]
    pub record: Record<'a>,
}

/// What a log entry did to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change<'a> {
    /// The index of the log entry. It is the key's new revision, unless the key was removed.
    pub index: Index,
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// What became of the key.
    #[serde(borrow)]
    pub event: Event<'a>,
}

/// What became of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event<'a> {
    /// The key has got a value, or another expiry.
    Set {
        /// How the value is to be read.
        kind: ValueKind,
        /// The last millisecond in which the key exists; none if it does not expire.
        deadline: Option<Timestamp>,
        /// The value.
        #[serde(with = "serde_bytes")]
        value: &'a [u8],
    },
    /// A write has removed the key.
    Deleted,
    /// The key was removed because its expiry had passed.
    Expired,
}

impl<'a> Item<'a> {
    /// Creates the item of a string that does not expire.
    pub fn plain(key: &'a [u8], revision: Index, value: &'a [u8]) -> Self {
        Self { key, record: Record::plain(revision, value) }
    }
}

impl<'a> Record<'a> {
    /// Creates the record of a string that does not expire.
    pub fn plain(revision: Index, value: &'a [u8]) -> Self {
        Self { revision, kind: ValueKind::STRING, deadline: None, value }
    }

    /// Whether this is a string that does not expire.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.kind == ValueKind::STRING && self.deadline.is_none()
    }

    /// Whether the expiry is before `now`.
    #[inline]
    pub fn is_due(&self, now: Timestamp) -> bool {
        self.deadline.is_some_and(|deadline| deadline < now)
    }
}

impl<'a> From<Record<'a>> for Versioned<'a> {
    #[inline]
    fn from(record: Record<'a>) -> Self {
        Self { revision: record.revision, value: record.value }
    }
}

impl<'a> From<Item<'a>> for response::Item<'a> {
    #[inline]
    fn from(item: Item<'a>) -> Self {
        Self { key: item.key, versioned: item.record.into() }
    }
}

impl<'a> From<Change<'a>> for response::Change<'a> {
    #[inline]
    fn from(Change { index, key, event }: Change<'a>) -> Self {
        let value = match event {
            Event::Set { value, .. } => Some(NewValue(value)),
            Event::Deleted | Event::Expired => None,
        };
        Self { index, key, value }
    }
}
