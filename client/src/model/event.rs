//! [`Event`]: what a watch says about the keys of its range.

use std::collections::BTreeMap;

use quorate_protocol::extension::{self, Record};
use quorate_protocol::{Index, response};

use crate::model::reply::{Change, Entry};

/// What has become of a key, or that all keys have been reported. [`Events`](crate::Events) is a stream of them.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The key has this value and this deadline.
    Set(Entry),
    /// A write has removed the key. After a lost history, [`with_current`](crate::Watch::with_current) says this
    /// of every key that it no longer finds, even if the key has expired.
    #[non_exhaustive]
    Deleted {
        /// The key.
        key: Vec<u8>,
        /// The log entry that removed the key. After a lost history, an entry at which the key was absent.
        index: Index,
    },
    /// The key was removed because its deadline had passed.
    #[non_exhaustive]
    Expired {
        /// The key.
        key: Vec<u8>,
        /// The log entry that removed the key.
        index: Index,
    },
    /// All keys of the range have been reported, and changes follow. Only
    /// [`with_current`](crate::Watch::with_current) says this: once at its start, and again whenever it has
    /// recovered from a lost history. The keys are no snapshot: for that, take
    /// [`batches`](crate::Events::batches).
    Current,
    /// The watch is current again after a retryable error.
    Resumed,
}

impl Event {
    /// Brings a copy of the watched range up to date with this event.
    pub fn apply_to(self, map: &mut BTreeMap<Vec<u8>, Entry>) {
        match self {
            Self::Set(entry) => drop(map.insert(entry.key.clone(), entry)),
            Self::Deleted { key, .. } | Self::Expired { key, .. } => drop(map.remove(&key)),
            Self::Current | Self::Resumed => {}
        }
    }
}

/// A change of one key, with all that a replica has said about it.
#[derive(Clone, Debug)]
pub(crate) enum Report {
    Set(Entry),
    Removed { key: Vec<u8>, index: Index, has_expired: bool },
}

impl Report {
    /// None if this client does not know the kind of the change.
    pub(crate) fn of(extension::Change { index, key, event }: extension::Change<'_>) -> Option<Self> {
        let removed = |has_expired| Self::Removed { key: key.to_vec(), index, has_expired };
        Some(match event {
            extension::Event::Set { kind, deadline, value } => {
                Self::Set(Entry::new(key, Record { revision: index, kind, deadline, value }))
            }
            extension::Event::Deleted => removed(false),
            extension::Event::Expired => removed(true),
            _ => return None,
        })
    }

    pub(crate) fn key(&self) -> &[u8] {
        let (Self::Set(Entry { key, .. }) | Self::Removed { key, .. }) = self;
        key
    }

    pub(crate) fn index(&self) -> Index {
        let (Self::Set(Entry { revision: index, .. }) | Self::Removed { index, .. }) = self;
        *index
    }
}

impl From<response::Change<'_>> for Report {
    fn from(response::Change { index, key, value }: response::Change<'_>) -> Self {
        match value {
            Some(value) => Self::Set(Entry::new(key, Record::plain(index, value.0))),
            None => Self::Removed { key: key.to_vec(), index, has_expired: false },
        }
    }
}

impl From<Report> for Event {
    fn from(report: Report) -> Self {
        match report {
            Report::Set(entry) => Self::Set(entry),
            Report::Removed { key, index, has_expired: false } => Self::Deleted { key, index },
            Report::Removed { key, index, has_expired: true } => Self::Expired { key, index },
        }
    }
}

impl From<Report> for Change {
    fn from(report: Report) -> Self {
        match report {
            Report::Set(Entry { key, revision, value, .. }) => {
                Self { index: revision, key, value: Some(value) }
            }
            Report::Removed { key, index, .. } => Self { index, key, value: None },
        }
    }
}
