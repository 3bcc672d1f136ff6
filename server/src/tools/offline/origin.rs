//! Chooses the index and the term at which a restored or recovered cluster begins, its *origin*. The cluster then
//! repeats no index of an earlier one, so its fencing tokens are higher, and old revisions match nothing.
//!
//! Two kinds of clusters may have used indexes that the backup lacks: its own, and those that were made from its
//! backups before. The new index is at least `last + LEAD`, so it exceeds the former. If nothing is left of the
//! latter, only the clock can order them. So the index is also at least the time, plus one `LEAD` for each
//! *generation*: each restore or takeover in the cluster's history. Its last three digits count these, as that index
//! is all that a cluster's nodes know of their history.
//!
//! A shard's revisions are its indexes plus an offset. A restore takes that back, so what it has grown by counts as used
//! indexes.
//!
//! Each node chooses by itself. The nodes take the highest choice before their cluster forms (R26).
//!
//! A packed record has 48 bits for its revision. That is enough for 50 years with 120 generations. Higher revisions
//! only take more memory.

use std::path::Path;
use std::time::Duration;

use quorate_protocol::{Index, Term};

use super::archive::Later;
use super::{Manifest, checkpoints_of, log_of};
use crate::storage::checkpoint;
use crate::storage::directory::{Identity, load_predecessors};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::inspect;

/// How far a new cluster's indexes begin above the old cluster's. The gap lasts for 115 days of 100,000 writes a
/// second.
const LEAD: Index = 1_000_000_000_000;

const WRITES_PER_MS: Index = 100;
const GENERATIONS_MAX: Index = 1000;

/// The start of 2026-01-01 (UTC), from which the time in a new cluster's first index counts.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);

/// The term of skipped indexes is a multiple of this. No cluster has so many elections.
const TERMS_PER_GENERATION: Term = 1_000_000;

/// The indexes that a cluster is known to have used.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsedIndexes {
    /// The index after which the cluster began; 0 if it began empty.
    origin: Index,
    last: Index,
}

impl UsedIndexes {
    pub(super) fn of(identity: &Identity, last: Index) -> Self {
        Self { origin: identity.origin.map_or(0, |origin| origin.index), last }
    }

    /// What a backup and its later entries show; `None` if its manifest cannot be read.
    pub(super) fn of_backup(disk: &dyn Disk, backup: &Path) -> Option<Self> {
        let manifest = Manifest::load(disk, backup).ok()?;
        let later = Later::list(disk, backup, &manifest).ok().flatten();
        Some(Self::of(&manifest.source, manifest.last.max(later.map_or(0, |later| later.progress.last))))
    }

    /// What can still be read in a data directory, which may be damaged or absent.
    pub(super) fn of_directory(disk: &dyn Disk, data: &Path) -> Self {
        let origin = Identity::load(disk, data).ok().and_then(|identity| identity.origin);
        let origin = origin.map_or(0, |origin| origin.index);
        let base = checkpoint::list(disk, &checkpoints_of(data)).unwrap_or_default().pop().unwrap_or(0);
        let in_log = inspect(disk, &log_of(data), base, true, |_| {}).map_or(0, |log| log.last);
        Self { origin, last: origin.max(base).max(in_log) }
    }

    /// As if the cluster had this many more entries.
    pub(super) fn extended(self, count: Index) -> Self {
        Self { last: self.last + count, ..self }
    }

    fn generation(self) -> Index {
        // After a restore by an earlier release, the last three digits of `origin` are arbitrary.
        (self.origin % GENERATIONS_MAX).min(self.origin / LEAD)
    }

    /// The origin of a cluster that continues this one.
    fn origin_of_successor(self, now: Duration) -> Index {
        let generation = self.generation() + 1;
        with_generation(by_clock(generation, now).max(self.last + LEAD), generation)
    }

    /// The origin of a cluster that only has to stay above this one. With a right clock that needs no further
    /// generation, so a cluster can be restored every night.
    fn origin_above(self, now: Duration) -> Index {
        let generation = self.generation();
        let by_clock = by_clock(generation, now);
        if by_clock > self.last {
            with_generation(by_clock, generation)
        } else {
            self.origin_of_successor(now)
        }
    }
}

fn by_clock(generation: Index, now: Duration) -> Index {
    now.saturating_sub(EPOCH).as_millis() as Index * WRITES_PER_MS + generation * LEAD
}

fn with_generation(index: Index, generation: Index) -> Index {
    index.next_multiple_of(GENERATIONS_MAX) + generation
}

/// Returns the index after which a new cluster begins. Its state is from the cluster `source`, and `others` are
/// further clusters whose indexes it must not repeat. `now` is the time since 1970.
pub(super) fn next_origin(source: UsedIndexes, others: &[UsedIndexes], now: Duration) -> Index {
    others.iter().map(|other| other.origin_above(now)).fold(source.origin_of_successor(now), Index::max)
}

/// The term of the indexes that are skipped after an entry of `last_term`. No entry of any cluster has it, so a
/// session token or a watch position with a skipped index is refused as lost (R23).
pub(super) fn skipped_term(last_term: Term) -> Term {
    (last_term + 1).next_multiple_of(TERMS_PER_GENERATION)
}

/// Whether the cluster of a data directory has formed from a restore of the state after the entry `last`.
pub(crate) fn was_restored_from(disk: &dyn Disk, data: &Path, last: Index) -> bool {
    let present = Identity::load(disk, data).map(Identity::into_formed);
    let Ok(Identity { formed: true, origin: Some(origin), .. }) = present else { return false };
    if load_predecessors(disk, data).is_some() {
        return false;
    }
    // Every checkpoint has all earlier terms.
    let directory = checkpoints_of(data);
    let mut newest_first = checkpoint::list(disk, &directory).unwrap_or_default().into_iter().rev();
    let terms = newest_first.find_map(|index| checkpoint::read_terms(disk, &directory, index).ok());
    restored_entry(&terms.unwrap_or_default(), origin.index) == last
}

/// The last entry of the state from which a cluster was restored. `terms` are from any of its checkpoints.
pub(super) fn restored_entry(terms: &[(Index, Term)], origin: Index) -> Index {
    match terms.iter().rfind(|(first, _)| *first <= origin) {
        Some((first_skipped, term)) if term.is_multiple_of(TERMS_PER_GENERATION) => first_skipped - 1,
        // Up to release 0.1.7, a restore skipped nothing.
        _ => origin,
    }
}

#[cfg(test)]
mod tests;
