//! What each kind of write reads, writes, costs and changes.
//!
//! No other module of the server names the variants of [`Mutation`]. Each question about a mutation is one
//! `match` without a wildcard. So the compiler demands every answer for a new kind of write.
//!
//! The free functions need no store. A leader asks them before it appends a write, when it does not know yet
//! which state the write will find. The methods of [`Store`] run when the write is applied. They must give the
//! same result on every replica, so they depend only on the entry and the store.

use quorate_protocol::Index;
use quorate_protocol::request::{Expected, Mutation, Write};
use quorate_protocol::response::WriteResult;
use quorate_protocol::user::{self, User};

use super::{AHEAD, Growth, Hashes, History, Store};

/// The key about which the result tells more than whether it existed. It needs the right to read.
pub(crate) fn read_key<'a>(mutation: &Mutation<'a>) -> Option<&'a [u8]> {
    match mutation {
        Mutation::Set { .. } | Mutation::Delete { .. } => None,
        // If the condition does not hold, the result tells the revision of the key.
        Mutation::CompareAndSet { key, .. } => Some(key),
    }
}

/// The key that the mutation may change. It needs the right to write.
pub(crate) fn written_key<'a>(mutation: &Mutation<'a>) -> Option<&'a [u8]> {
    match mutation {
        Mutation::Set { key, .. } | Mutation::Delete { key } | Mutation::CompareAndSet { key, .. } => {
            Some(key)
        }
    }
}

/// The most that the mutation can add to the store. If it adds no key, a leader accepts it at the memory limit.
pub(crate) fn growth(mutation: &Mutation<'_>) -> Growth {
    match mutation {
        Mutation::Set { key, value } | Mutation::CompareAndSet { key, value, .. } => Growth::of(key, value),
        Mutation::Delete { .. } => Growth::default(),
    }
}

/// The user that the mutation leaves if it writes a user's key; `None` if it removes the user. The error tells
/// the client why the leader refuses the mutation.
pub(crate) fn user_after(mutation: &Mutation<'_>) -> Result<Option<User>, String> {
    match mutation {
        Mutation::Set { value, .. } | Mutation::CompareAndSet { value, .. } => {
            User::from_value(value).map(Some).map_err(|error| error.to_string())
        }
        Mutation::Delete { .. } => Ok(None),
    }
}

/// The mutation in words. `quoted` formats a key or value.
#[cfg(any(test, feature = "tools", not(feature = "replica-only")))]
pub(crate) fn describe(mutation: &Mutation<'_>, quoted: impl Fn(&[u8]) -> String) -> String {
    match mutation {
        Mutation::Set { key, value } => format!("set {} = {}", quoted(key), quoted(value)),
        Mutation::Delete { key } => format!("delete {}", quoted(key)),
        Mutation::CompareAndSet { key, expected, value } => {
            let condition = match expected {
                Expected::Absent => "absent".into(),
                Expected::Revision(revision) => format!("at revision {revision}"),
            };
            format!("set {} = {} if {condition}", quoted(key), quoted(value))
        }
    }
}

impl Store {
    /// Executes the write of entry `index`. `hashes` are the hashes of its keys.
    pub(super) fn execute(&mut self, index: Index, write: &Write<'_>, hashes: &Hashes) -> WriteResult {
        let mutations = || write.mutations().iter().zip(hashes);
        for (at, (mutation, hash)) in mutations().enumerate() {
            // `look_ahead` has prefetched only the first keys of a batch.
            if hashes.len() > 1 && at.is_multiple_of(AHEAD) {
                self.map.look_ahead(hashes[at..].iter().copied());
            }
            if let Some(failure) = self.failure(at as u32, mutation, *hash) {
                return failure;
            }
        }
        if self.history.is_kept() {
            self.history.make_room(index, self.history_bytes(write));
        }
        let mut existed = 0;
        for (mutation, hash) in mutations() {
            if written_key(mutation).is_some_and(user::is_reserved) {
                self.reserved = index;
            }
            existed += self.change(index, mutation, *hash);
        }
        WriteResult::Applied { existed }
    }

    /// The result of the whole write if its mutation number `at` cannot be executed. Nothing has changed yet.
    fn failure(&self, at: u32, mutation: &Mutation<'_>, hash: u64) -> Option<WriteResult> {
        match mutation {
            Mutation::Set { .. } | Mutation::Delete { .. } => None,
            Mutation::CompareAndSet { key, expected, .. } => {
                let revision = self.map.get(hash, key).map(|stored| stored.revision);
                let holds = match expected {
                    Expected::Absent => revision.is_none(),
                    Expected::Revision(wanted) => revision == Some(*wanted),
                };
                (!holds).then_some(WriteResult::ConditionFailed { mutation: at, revision })
            }
        }
    }

    /// The most bytes that the changes of a write take in the history.
    pub(super) fn history_bytes(&self, write: &Write<'_>) -> usize {
        let bytes = write.mutations().iter().map(|mutation| match mutation {
            Mutation::Set { key, value } | Mutation::CompareAndSet { key, value, .. } => {
                History::record_bytes(key, value.len())
            }
            Mutation::Delete { key } => History::record_bytes(key, 0),
        });
        bytes.sum()
    }

    /// Changes the store and its history. Returns how many of the changed keys existed before.
    fn change(&mut self, index: Index, mutation: &Mutation<'_>, hash: u64) -> u32 {
        match mutation {
            Mutation::Set { key, value } | Mutation::CompareAndSet { key, value, .. } => {
                let existed = self.put(hash, key, index, value);
                self.history.record(index, key, Some(value));
                existed.into()
            }
            Mutation::Delete { key } => {
                let existed = self.remove(hash, key);
                if existed {
                    self.history.record(index, key, None);
                }
                existed.into()
            }
        }
    }
}
