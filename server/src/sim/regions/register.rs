//! Checks without a search that the calls of a key are linearizable.
//!
//! Each write has a rank, and each read gets the rank of the write that it has found. If no call has a lower rank than
//! one that had ended before it began, and no write the same, then the order of the ranks is a linearization.

use std::collections::BTreeMap;

use super::oracle::Rank;

#[derive(Default)]
pub(super) struct Register {
    /// The highest rank of a call that has ended; none while the key was absent for all.
    ended: Option<Rank>,
    /// For each client, what had ended when its last call began.
    before: BTreeMap<u64, Option<Rank>>,
}

impl Register {
    pub(super) fn begins(&mut self, client: u64) {
        self.before.insert(client, self.ended);
    }

    /// Takes a write that was sent, as a read may find it whatever its client is told.
    pub(super) fn writes(&self, client: u64, rank: Rank) {
        let before = self.before[&client];
        assert!(
            Some(rank) > before,
            "not linearizable: the write {rank:?} begins after {before:?} has ended"
        );
    }

    pub(super) fn has_written(&mut self, rank: Rank) {
        self.ended = self.ended.max(Some(rank));
    }

    pub(super) fn has_read(&mut self, client: u64, rank: Rank) {
        let before = self.before[&client];
        assert!(Some(rank) >= before, "not linearizable: a read finds {rank:?} after {before:?} has ended");
        self.has_written(rank);
    }

    /// Takes a read that has found no value. It gets the first of the key's deletes that it can have seen.
    pub(super) fn has_read_nothing(&mut self, client: u64, deletes: impl Iterator<Item = Rank>) {
        let Some(before) = self.before[&client] else { return };
        let first = deletes.filter(|delete| *delete >= before).min();
        self.has_written(first.unwrap_or_else(|| panic!("not linearizable: a read misses {before:?}")));
    }
}
