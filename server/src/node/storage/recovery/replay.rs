//! Reads the log back into memory: applies the entries that are known to be committed, and keeps the later
//! ones in the tail (R17).

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::Timestamp;
use quorate_protocol::{Index, Term, limits};

use super::base::Base;
use super::error::RecoveryError;
use crate::log::inspect::check_order;
use crate::log::{LogReader, Recovery};
use crate::mutant::{Mutant, is_on};
use crate::node::storage::checkpoints::Checkpoints;
use crate::node::storage::checksum::Checksum;
use crate::replica::{Membership, Tail, Terms};
use crate::store::{AHEAD, Decoded, Store};

/// Bytes of log read at a time during replay.
const READ_BYTES: usize = 4 << 20;
const _: () = assert!(READ_BYTES >= limits::ENTRY_BYTES_MAX);

/// The state while the log is read back into memory.
pub(super) struct Replay {
    pub(super) store: Store,
    pub(super) terms: Terms,
    pub(super) members: Membership,
    pub(super) tail: Tail,
    pub(super) applied: Index,
    committed: Index,
    pub(super) last_time: Timestamp,
    pub(super) checksum: Checksum,
    pub(super) checkpoints: Checkpoints,
}

impl Replay {
    /// Replays all entries after `base`. The later arguments are the state at `base`.
    pub(super) fn run(
        reader: &LogReader,
        recovery: &Recovery,
        base: &Base,
        store: Store,
        members: Membership,
        checksum: Checksum,
        checkpoints: Checkpoints,
    ) -> Result<Self, RecoveryError> {
        let (terms, applied, committed) = (base.terms(), base.index(), recovery.committed);
        let tail = Tail::default();
        let mut replay =
            Self { store, terms, members, tail, applied, committed, last_time: 0, checksum, checkpoints };
        let from = if is_on(Mutant::ReplayFromCheckpoint) { applied.saturating_sub(1) } else { applied };
        replay.read(reader, from, recovery.last)?;
        Ok(replay)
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

    fn read(&mut self, reader: &LogReader, base: Index, last: Index) -> Result<(), RecoveryError> {
        let mut next = base + 1;
        while next <= last {
            let entries = reader.read(next, READ_BYTES)?;
            let first_maybe = self.take(&entries, &mut next)?;
            let maybe = entries.slice(first_maybe..);
            if !maybe.is_empty() {
                self.tail.push(self.tail.last().unwrap_or(self.applied) + 1, next - 1, maybe);
            }
        }
        Ok(())
    }

    /// Applies the entries that are known to be committed. Returns the offset in `entries` at which the
    /// remaining entries begin.
    fn take(&mut self, entries: &[u8], next: &mut Index) -> Result<usize, RecoveryError> {
        let mut applied_bytes = 0;
        let mut batch = Vec::with_capacity(AHEAD);
        for found in entry::iterate(entries) {
            let wrong = |reason: String| RecoveryError::Entry { index: *next, reason };
            let found = found.map_err(|error| wrong(error.to_string()))?;
            check_order(&found, *next, self.terms.last_term()).map_err(wrong)?;
            self.terms.push(found.index, found.term);
            self.members.set(found.index, found.membership_change());
            self.last_time = found.time().unwrap_or(self.last_time);
            if found.index <= self.committed {
                batch.push((found, self.store.decode(&found).map_err(|error| wrong(error.to_string()))?));
                applied_bytes += found.bytes.len();
            }
            if batch.len() == AHEAD {
                self.apply(&mut batch);
            }
            *next += 1;
        }
        self.apply(&mut batch);
        Ok(applied_bytes)
    }

    fn apply(&mut self, batch: &mut Vec<(Entry<'_>, Decoded<'_>)>) {
        self.store.look_ahead(batch.iter().map(|(_, decoded)| decoded));
        for (entry, decoded) in batch.drain(..) {
            let applied = self.store.apply_decoded(&decoded);
            self.checksum.add(&entry, &applied, &self.store);
            self.checkpoints.follow_members(&entry);
            let work = entry.bytes.len() + self.store.take_extra_work();
            self.checkpoints.replayed(entry.index, work, self.store.bytes());
            self.applied = entry.index;
        }
    }
}
