//! The keys that expire, in the order of their expiries.
//!
//! A key is *due* once its expiry is before the time in an entry. It stays in the store until an entry that
//! names it is applied (R32). The store keeps no time of its own: after a clock that jumped forward and back,
//! nothing would expire for that long.

use quorate_protocol::Index;
use quorate_protocol::extension::{Event, Timestamp};

use super::{ExpiryKey, History, MapChange, Store};
use crate::support::mutant::{Mutant, is_on};

impl Store {
    /// The number of keys that have an expiry.
    pub(crate) fn expiring_keys(&self) -> u64 {
        self.map.expiring() as u64
    }

    /// The number of keys that have expired since the store was created or loaded.
    pub(crate) fn expired_keys(&self) -> u64 {
        self.expired
    }

    /// The keys whose expiry is before `now`, the earliest first. They begin at the place `from`, if there is one.
    pub fn due(&self, from: Option<ExpiryKey>, now: Timestamp) -> impl Iterator<Item = (ExpiryKey, &[u8])> {
        self.map.due(from, now)
    }

    /// Whether the expiry of any key is before `now`.
    #[inline]
    pub(crate) fn has_due(&self, now: Timestamp) -> bool {
        self.map.earliest_expiry().is_some_and(|expiry| expiry < now)
    }

    /// Removes each of `keys` that is due. `hashes` has the hash of each key. The entry `index` may then add
    /// `later_bytes` to the history.
    pub(super) fn remove_due<'a>(
        &mut self,
        index: Index,
        now: Timestamp,
        keys: impl Iterator<Item = &'a [u8]>,
        hashes: &[u64],
        later_bytes: usize,
    ) {
        let is_spared = |revision| is_on(Mutant::BusyKeyNeverExpires) && revision + 1 == index;
        let mut due = Vec::new();
        for (at, (key, &hash)) in keys.zip(hashes).enumerate() {
            self.look_ahead_within(hashes, at, MapChange::Remove);
            let is_due = self
                .map
                .get(hash, key)
                .is_some_and(|record| record.is_due(now) && !is_spared(record.revision));
            if is_due && self.owns(key) {
                due.push((hash, key));
            }
        }
        if !due.is_empty() {
            let bytes: usize = due.iter().map(|(_, key)| History::record_bytes(key, 0)).sum();
            self.history.make_room(index, bytes + later_bytes);
        }
        for (hash, key) in due {
            self.expire(index, hash, key);
        }
    }

    /// Removes a key because of its expiry. Returns whether it existed.
    pub(super) fn expire(&mut self, index: Index, hash: u64, key: &[u8]) -> bool {
        let existed = self.remove(hash, key);
        if existed {
            self.expired += 1;
            self.history.record(index, key, Event::Expired);
            if self.region.is_some() {
                self.stamp_expiry(key);
            }
        }
        existed
    }
}
