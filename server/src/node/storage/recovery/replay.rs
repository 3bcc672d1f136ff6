//! Reads the log back into memory: applies the entries that are known to be committed, and keeps the later
//! ones in the tail (R17).

use std::fmt::Display;

use quorate_protocol::entry::{self, Entry, EntryError};
use quorate_protocol::extension::Timestamp;
use quorate_protocol::{Index, Term, limits};

use super::base::Base;
use super::error::RecoveryError;
use crate::node::storage::checkpoints::Checkpoints;
use crate::node::storage::checksum::Checksum;
use crate::replica::{Membership, Tail, Terms};
use crate::storage::log::LogReader;
use crate::storage::log::inspect::check_order;
use crate::storage::store::{AHEAD, Decoded, Store};
use crate::support::mutant::{Mutant, is_on};

/// Bytes of log read at a time into the tail.
const READ_BYTES: usize = 4 << 20;
const _: () = assert!(READ_BYTES >= limits::ENTRY_BYTES_MAX);

/// The state while the log is read back into memory.
pub(super) struct Replay {
    pub(super) store: Store,
    pub(super) terms: Terms,
    pub(super) members: Membership,
    pub(super) tail: Tail,
    pub(super) applied: Index,
    /// The index that the next entry must have.
    next: Index,
    pub(super) last_time: Timestamp,
    pub(super) checksum: Checksum,
    pub(super) checkpoints: Checkpoints,
}

impl Replay {
    /// Begins after `base`. The later arguments are the state at `base`.
    pub(super) fn new(
        base: &Base,
        store: Store,
        members: Membership,
        checksum: Checksum,
        checkpoints: Checkpoints,
    ) -> Self {
        let applied = base.index();
        Self {
            store,
            terms: base.terms(),
            members,
            tail: Tail::default(),
            applied,
            next: if is_on(Mutant::ReplayFromCheckpoint) { applied.max(1) } else { applied + 1 },
            last_time: 0,
            checksum,
            checkpoints,
        }
    }

    /// Returns an error if `promised`, the term in the vote files, is lower than the term of the last entry
    /// (R5).
    pub(super) fn check_vote(&self, promised: Term) -> Result<(), RecoveryError> {
        let last = self.terms.last_term();
        if promised < last {
            return Err(RecoveryError::OldVote { promised, last });
        }
        Ok(())
    }

    /// Applies the next entries, which are known to be committed.
    pub(super) fn apply_committed(&mut self, entries: &[u8]) -> Result<(), RecoveryError> {
        let mut batch = Vec::with_capacity(AHEAD);
        for parsed in entry::iterate(entries) {
            let entry = self.follow(parsed)?;
            let decoded = self.store.decode(&entry).map_err(|error| unreadable(entry.index, error))?;
            batch.push((entry, decoded));
            if batch.len() == AHEAD {
                self.apply(&mut batch);
            }
        }
        self.apply(&mut batch);
        Ok(())
    }

    /// Completes the store, which cannot be scanned before, and reads the rest of the log into the tail.
    pub(super) fn read_tail(&mut self, reader: &LogReader) -> Result<(), RecoveryError> {
        self.store.replayed();
        while self.next <= reader.last() {
            let first = self.next;
            let entries = reader.read(first, READ_BYTES)?;
            for parsed in entry::iterate(&entries) {
                self.follow(parsed)?;
            }
            self.tail.push(first, self.next - 1, entries);
        }
        Ok(())
    }

    /// Checks that an entry comes next, and notes its term, its time and any change of the members.
    #[inline]
    fn follow<'a>(&mut self, parsed: Result<Entry<'a>, EntryError>) -> Result<Entry<'a>, RecoveryError> {
        let entry = parsed.map_err(|error| unreadable(self.next, error))?;
        check_order(&entry, self.next, self.terms.last_term())
            .map_err(|reason| unreadable(self.next, reason))?;
        self.terms.push(entry.index, entry.term);
        self.members.set(entry.index, entry.membership_change());
        self.last_time = entry.time().unwrap_or(self.last_time);
        self.next += 1;
        Ok(entry)
    }

    fn apply(&mut self, batch: &mut Vec<(Entry<'_>, Decoded<'_>)>) {
        self.store.look_ahead(batch.iter().map(|(_, decoded)| decoded));
        for (entry, decoded) in batch.drain(..) {
            let applied = self.store.replay(&decoded);
            self.checksum.add(&entry, &applied, &self.store);
            self.checkpoints.follow_members(&entry);
            let extra_work = self.store.take_extra_work();
            self.checkpoints.replayed(entry.index, entry.bytes.len(), extra_work, self.store.bytes());
            self.applied = entry.index;
        }
    }
}

fn unreadable(index: Index, reason: impl Display) -> RecoveryError {
    RecoveryError::Entry { index, reason: reason.to_string() }
}
