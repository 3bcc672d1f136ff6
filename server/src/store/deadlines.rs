//! The keys that expire, in the order of their deadlines.
//!
//! A key is *due* once its deadline is before the time in an entry. It stays in the store until an entry that
//! names it is applied (R32). The store keeps no time of its own: after a clock that jumped forward and back,
//! nothing would expire for that long.

use std::collections::BTreeSet;

use quorate_protocol::Index;
use quorate_protocol::extension::{Event, Timestamp};

use super::allocation::deadline_bytes;
use super::{History, Key, Store, Stored};
use crate::mutant::{Mutant, is_on};

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    order: BTreeSet<(Timestamp, Key)>,
    /// The estimated memory of `order` in bytes.
    pub(super) allocated: u64,
    /// The number of keys that have expired since the store was created or loaded.
    expired: u64,
}

impl Deadlines {
    /// Follows a key whose deadline changes from `old` to `new`.
    #[inline]
    pub(super) fn change(&mut self, key: &[u8], old: Option<Timestamp>, new: Option<Timestamp>) {
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.order.remove(&(old, Key::from_slice(key)));
            self.allocated -= deadline_bytes(key);
        }
        if let Some(new) = new {
            self.order.insert((new, Key::from_slice(key)));
            self.allocated += deadline_bytes(key);
        }
    }
}

impl Store {
    /// The number of keys that have a deadline.
    pub fn expiring_keys(&self) -> u64 {
        self.deadlines.order.len() as u64
    }

    /// The number of keys that have expired since the store was created or loaded.
    pub fn expired_keys(&self) -> u64 {
        self.deadlines.expired
    }

    /// The keys whose deadline is before `now`, the earliest first.
    pub fn due(&self, now: Timestamp) -> impl Iterator<Item = &[u8]> {
        self.deadlines.order.iter().take_while(move |(deadline, _)| *deadline < now).map(|(_, key)| &key[..])
    }

    /// Whether the deadline of any key is before `now`.
    #[inline]
    pub fn has_due(&self, now: Timestamp) -> bool {
        self.deadlines.order.first().is_some_and(|(deadline, _)| *deadline < now)
    }

    /// Removes those of the keys that are due. The entry `index` may then add `later_bytes` to the history.
    pub(super) fn remove_due<'a>(
        &mut self,
        index: Index,
        now: Timestamp,
        keys: impl Iterator<Item = &'a [u8]>,
        later_bytes: usize,
    ) {
        let is_due = |(hash, key): &(u64, &[u8])| {
            let is_spared = |revision| is_on(Mutant::BusyKeyNeverExpires) && revision + 1 == index;
            self.map
                .get(*hash, key)
                .map(Stored::record)
                .is_some_and(|its| its.is_due(now) && !is_spared(its.revision))
        };
        let due: Vec<_> = keys.map(|key| (self.map.hash(key), key)).filter(is_due).collect();
        if !due.is_empty() {
            let bytes: usize = due.iter().map(|(_, key)| History::record_bytes(key, 0)).sum();
            self.history.make_room(index, bytes + later_bytes);
        }
        for (hash, key) in due {
            self.expire(index, hash, key);
        }
    }

    /// Removes a key because of its deadline. Returns whether it existed.
    pub(super) fn expire(&mut self, index: Index, hash: u64, key: &[u8]) -> bool {
        let existed = self.remove(hash, key);
        if existed {
            self.deadlines.expired += 1;
            self.history.record(index, key, Event::Expired);
        }
        existed
    }
}
