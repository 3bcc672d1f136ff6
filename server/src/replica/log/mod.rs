//! The replica's view of its log: which entries exist, and which of them are durable, committed and applied.
//!
//! [`ReplicaLog`] does no I/O, and knows nothing of roles or quorums. The replica decides what to append, commit or
//! truncate, and this module asserts the invariants below, some of them only in debug builds.
//!
//! ```text
//!                        applied      commit                    last
//!                           v            v                        v
//! | only on disk |  tail: in memory, and passed to the disk | batch |
//!                                  ^
//!                               durable
//! ```
//!
//! `durable` may be below `commit` and `applied`, because the copies of other replicas can commit an entry (R13).
//!
//! # Invariants
//!
//! - `applied ≤ commit ≤ last`, and `durable ≤ last`.
//! - The commit index never falls, and no committed entry is truncated (R16).
//! - Indexes have no gaps, and terms never fall. Only debug builds check the terms ([`Terms::push`]).
//! - The batch continues the tail. Together they have all entries that are not applied, or not durable.
//! - Truncating or replacing the log begins a new generation. A sync of an earlier generation does not count, because
//!   it may cover removed entries (R12).
//!
//! Only debug builds check the whole state after each change (`check_invariants`). Release builds check the index of
//! a received entry, a sync, a commit, a truncation or a checkpoint, and the first invariant once per iteration, as a
//! wrong index would acknowledge or apply an entry that does not exist. A failed check panics, so the replica must
//! validate a peer's message before it calls an operation.

mod tail;
mod terms;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_protocol::entry::Entry;
use quorate_protocol::{Index, Term, limits};
use smallvec::SmallVec;

use super::{LogCommand, Output};
use crate::support::mutant::{Mutant, is_on};

pub use tail::Tail;
pub(super) use tail::longest_prefix;
pub use terms::Terms;

/// The indexes of a replica's log, and the entries that are in memory.
#[derive(Clone, Debug)]
pub(super) struct ReplicaLog {
    /// The term of each entry, and the last index. Both include the batch.
    terms: Terms,
    tail: Tail,
    /// The entries that were appended in this iteration of the event loop, encoded.
    batch: Vec<u8>,
    /// The index at which `batch` begins.
    batch_first: Index,
    /// The last entry that is durable on this node.
    durable: Index,
    /// The last entry that this node knows to be committed.
    commit: Index,
    /// The last entry that was handed out to be applied.
    applied: Index,
    /// How often the log was truncated or replaced. Writes carry this number, and their syncs repeat it.
    generation: u64,
    /// The size of the entries that were not applied, or not durable, when the last iteration ended.
    pending_tail_bytes: usize,
}

impl ReplicaLog {
    /// Continues a recovered log. All entries are durable, but those after `applied` may be uncommitted (R17).
    pub(super) fn new(terms: Terms, tail: Tail, applied: Index) -> Self {
        let last = terms.last();
        assert_eq!(last, tail.last().unwrap_or(applied), "the terms do not end with the log");
        let log = Self {
            terms,
            tail,
            batch: Vec::new(),
            batch_first: last + 1,
            durable: last,
            commit: applied,
            applied,
            generation: 0,
            pending_tail_bytes: 0,
        };
        log.check_invariants();
        log
    }

    /// Appends an entry of `term`, and returns its index. `encode` gets that index, and adds the entry to the batch.
    #[inline]
    pub(super) fn append(&mut self, term: Term, encode: impl FnOnce(Index, &mut Vec<u8>)) -> Index {
        let index = self.last() + 1;
        encode(index, &mut self.batch);
        self.terms.push(index, term);
        self.check_invariants();
        index
    }

    /// Appends an entry that a leader has encoded.
    #[inline]
    pub(super) fn append_encoded(&mut self, entry: &Entry<'_>) {
        assert!(entry.index == self.last() + 1, "an appended entry does not follow the last one");
        self.append(entry.term, |_, batch| batch.extend_from_slice(entry.bytes));
    }

    /// Moves the batch to the tail, in several parts if it is too long for one message. Returns the outputs that write
    /// these parts to the disk. The tail, the writes and the messages to followers share the bytes.
    pub(super) fn flush_batch(&mut self) -> SmallVec<Output, 1> {
        let mut writes = SmallVec::new();
        if self.batch.is_empty() {
            return writes;
        }

        // The batch is copied to a buffer of its exact size. If the tail took the vector itself, it would also
        // keep the vector's unused capacity.
        let mut rest = Bytes::copy_from_slice(&self.batch);
        self.batch.clear();
        self.batch.shrink_to(limits::APPEND_BYTES_MAX);

        while !rest.is_empty() {
            let first = self.batch_first;
            let (last, length) = match rest.len() {
                // The usual batch fits into one message, so its entries need not be parsed.
                length if length <= limits::APPEND_BYTES_MAX => (self.last(), length),
                _ => longest_prefix(&rest, first, limits::APPEND_BYTES_MAX),
            };
            let entries = rest.split_to(length);
            self.batch_first = last + 1;
            self.tail.push(first, last, entries.clone());
            let generation = self.generation;
            // The disk records the commit index, so that a restart can apply entries without a leader (R17).
            let commit = self.commit;
            writes.push(Output::Log(LogCommand::Append { generation, first, last, commit, entries }));
        }
        self.check_invariants();
        writes
    }

    /// Records that the disk has synced the entries up to `index`. Returns whether the sync counts.
    #[inline]
    pub(super) fn note_synced(&mut self, generation: u64, mut index: Index) -> bool {
        // After a truncation, other entries may have the indexes that the sync covered (R12).
        let mut is_current = generation == self.generation;
        if is_on(Mutant::StaleSyncCounted) {
            is_current = true;
            index = index.min(self.last());
        }
        if is_current {
            assert!(
                index <= self.last(),
                "the log synced entry {index}, but ends with entry {}",
                self.last()
            );
            self.durable = self.durable.max(index);
        }
        self.check_invariants();
        is_current
    }

    /// Records that the entries up to `index` are committed.
    #[inline]
    pub(super) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last(), "a committed entry is missing");
        // The index may be lower than before, for instance in a new term, but a commit is final (R16).
        self.commit = self.commit.max(index);
        self.check_invariants();
    }

    /// Hands out the next committed entries of the tail, which then count as applied. Stops after the batch with which
    /// their size reaches `bytes_max`.
    #[inline]
    pub(super) fn take_committed(&mut self, bytes_max: usize) -> Vec<Bytes> {
        debug_assert!(self.applied < self.commit, "no committed entry waits");
        let mut batches = Vec::new();
        let mut bytes = 0;
        for (last, entries) in self.tail.range(self.applied, self.commit) {
            bytes += entries.len();
            batches.push(entries);
            self.applied = last;
            if bytes >= bytes_max {
                break;
            }
        }
        self.check_invariants();
        batches
    }

    /// Ends an iteration in which the entries up to `index` were really applied. Later ones are handed out again. Frees
    /// entries that are applied and durable, while the tail has more than `keep_bytes`.
    #[inline]
    pub(super) fn applied_through(&mut self, index: Index, keep_bytes: usize) {
        self.applied = self.applied.min(index);
        self.tail.forget(self.applied_and_durable(), keep_bytes);

        // Committed entries count towards the limit for pending writes until they are applied and durable. Otherwise
        // they could pile up, because the followers may be faster than this node's store or disk.
        self.pending_tail_bytes = self.tail.bytes_above(self.applied_and_durable());
        if is_on(Mutant::OwnDiskWithoutBound) {
            self.pending_tail_bytes = self.tail.bytes_above(self.commit);
        }

        assert!(
            self.applied <= self.commit && self.commit <= self.last() && self.durable <= self.last(),
            "the log's indexes are out of order: applied {}, commit {}, durable {}, last {}",
            self.applied,
            self.commit,
            self.durable,
            self.last()
        );
        self.check_invariants();
    }

    /// Removes the entries after the index `after`, and returns the output that removes them from the disk. The batch
    /// must have been flushed.
    #[must_use]
    pub(super) fn truncate(&mut self, after: Index) -> Output {
        assert!(
            after >= self.commit,
            "the log cannot end with entry {after}: entries up to {} are committed",
            self.commit
        );
        assert!(after < self.last(), "a truncation removes no entry");
        assert!(self.batch.is_empty(), "a truncation would miss the batch");
        self.terms.truncate(after);
        self.tail.truncate(after);
        self.batch_first = after + 1;
        self.durable = self.durable.min(after);
        self.generation += 1;
        self.check_invariants();
        Output::Log(LogCommand::Truncate { generation: self.generation, after })
    }

    /// Continues after a durable checkpoint that ends with this log's entry at `index`. Later entries are kept.
    pub(super) fn fast_forward(&mut self, index: Index) {
        assert!(index >= self.applied, "a checkpoint lacks an applied entry");
        self.commit_to(index);
        // The checkpoint is a durable copy of these entries, even if their own sync is still running.
        self.durable = self.durable.max(index);
        self.applied = index;
        self.check_invariants();
    }

    /// Replaces the log by an empty one, which continues after a durable checkpoint with these `terms`.
    pub(super) fn restore(&mut self, terms: Terms) {
        let index = terms.last();
        assert!(index >= self.commit, "a checkpoint lacks a committed entry");
        self.terms = terms;
        self.tail = Tail::default();
        self.batch.clear();
        self.batch_first = index + 1;
        self.durable = index;
        self.commit = index;
        self.applied = index;
        self.generation += 1;
        self.check_invariants();
    }

    /// Checks the whole state in debug builds. [`Terms::push`] checks the terms, also only in debug builds.
    #[inline]
    fn check_invariants(&self) {
        debug_assert!(self.applied <= self.commit, "an uncommitted entry is applied");
        debug_assert!(self.commit <= self.last(), "a committed entry is missing");
        debug_assert!(self.durable <= self.last(), "a missing entry counts as durable");
        debug_assert_eq!(self.batch.is_empty(), self.batch_entries() == 0, "the batch does not end the log");
        debug_assert!(
            self.tail.last().is_none_or(|last| last + 1 == self.batch_first),
            "the batch does not continue the tail"
        );
        debug_assert!(self.first_in_memory() <= self.applied_and_durable() + 1, "a pending entry was freed");
    }

    #[inline]
    pub(super) fn last(&self) -> Index {
        self.terms.last()
    }

    #[inline]
    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    #[inline]
    pub(super) fn commit(&self) -> Index {
        self.commit
    }

    #[inline]
    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    #[inline]
    pub(super) fn terms(&self) -> &Terms {
        &self.terms
    }

    #[inline]
    pub(super) fn tail(&self) -> &Tail {
        &self.tail
    }

    /// Whether the entry at `index` has this `term`, even if a checkpoint has replaced the entry.
    #[inline]
    pub(super) fn contains(&self, index: Index, term: Term) -> bool {
        self.terms.term(index) == Some(term)
    }

    /// The last entry that is both applied and durable. Later entries are *pending*, and must stay in memory.
    #[inline]
    pub(super) fn applied_and_durable(&self) -> Index {
        self.applied.min(self.durable)
    }

    /// The index from which on all entries are in memory.
    #[inline]
    pub(super) fn first_in_memory(&self) -> Index {
        self.tail.first().unwrap_or(self.batch_first)
    }

    #[inline]
    pub(super) fn batch_bytes(&self) -> usize {
        self.batch.len()
    }

    #[inline]
    pub(super) fn batch_entries(&self) -> u64 {
        self.last() + 1 - self.batch_first
    }

    /// The size of the batch, and of the entries that were pending when the last iteration ended.
    #[inline]
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_tail_bytes + self.batch.len()
    }
}
