//! Refuses a time at which the archives of two shards may be on different sides of a move.
//!
//! Each archive dates an entry only to within a pass, and each shard is exported alone. If the source's state has the release
//! and the target's lacks the take, the keys are in neither export. The other way round, they are in both, once with old values.
//!
//! ```text
//!             since      move    until
//! source  ------|---------R--------|-----------|----------      R: the release
//! target  ------------|----T------------|-----------|-----      T: the take
//!                                  ^^^^^ neither has the keys
//! ```
//!
//! The shard that is behind finds the move among the entries after its state, however long its archive has paused. The one
//! that is ahead finds it in its eras.

use std::path::Path;

use quorate_protocol::Index;
use quorate_protocol::shard::{Slots, Step};

use crate::storage::disk::Disk;
use crate::storage::store::Shard;
use crate::tools::offline::archive::{Before, Later, PASS_INTERVAL, choose_backup};
use crate::tools::offline::{Manifest, OfflineError, Replayed, display_time, scheduled_backups};

/// How much earlier or later another shard may date the same move: one pass, and as much again for the clocks.
const SKEW_SECONDS: u64 = 2 * PASS_INTERVAL.as_secs();

/// An entry with which the shard has gained or lost slots. It was written between the two times.
struct Change {
    slots: Slots,
    since: u64,
    until: u64,
}

impl Change {
    fn is_near(&self, time: u64) -> bool {
        (self.since..self.until + SKEW_SECONDS).contains(&time)
    }

    /// The last time before the change that the other shard of the move accepts, too.
    fn clear_before(&self) -> u64 {
        self.since.saturating_sub(SKEW_SECONDS)
    }

    /// The first such time after it.
    fn clear_after(&self) -> u64 {
        self.until + 2 * SKEW_SECONDS
    }

    fn may_be_near_elsewhere(&self, time: u64) -> bool {
        self.clear_before() < time && time < self.clear_after()
    }
}

/// Fails if slots have moved at about this time. `state` is what the backups in `path` have for it.
pub(super) fn refuse_time_near_move(
    disk: &dyn Disk,
    path: &Path,
    state: &Replayed,
    time: u64,
) -> Result<(), OfflineError> {
    let archives = list_archives(disk, path, &state.manifest)?;
    let mut changes = state.store.shard().map_or_else(Vec::new, |shard| earlier_changes(shard, &archives));
    add_later_changes(disk, &archives, state, time, &mut changes);
    let near = changes.iter().filter(|change| change.is_near(time));
    let slots = near.fold(Slots::default(), |slots, change| slots.with(&change.slots));
    if slots.is_empty() {
        return Ok(());
    }
    let choice =
        |time: u64, side: &str| format!("\n    --before @{time}    ({}, {side})", display_time(time));
    let is_archived = |time: u64| choose_backup(disk, path, Before::Time(time)).is_ok();
    let mut refusal = format!(
        "the slots {slots} moved at about {}, so the exports of the shards could lack their keys, or have old values. Give \
         each shard the index of an entry, or give all shards the same other time, which must be before the mistake:",
        display_time(time)
    );
    let before = clear_time(&changes, time, Change::clear_before);
    if is_archived(before) {
        refusal += &choice(before, "before the move");
    }
    let after = clear_time(&changes, time, Change::clear_after);
    let side = if is_archived(after) { "after the move" } else { "after the move, but not archived so far" };
    refusal += &choice(after, side);
    Err(OfflineError::WrongUse(refusal))
}

/// Goes on from `time` in one direction, past all changes that follow each other closely, as those of a rebalance do.
fn clear_time(changes: &[Change], mut time: u64, pass: fn(&Change) -> u64) -> u64 {
    while let Some(change) = changes.iter().find(|change| change.may_be_near_elsewhere(time)) {
        time = pass(change);
    }
    time
}

/// The later entries of a backup, and the entry that they continue.
struct Archive {
    base: Index,
    later: Later,
}

/// The archives of the cluster of `chosen`, from old to new. A move may be in the backup before or after that one.
fn list_archives(disk: &dyn Disk, path: &Path, chosen: &Manifest) -> Result<Vec<Archive>, OfflineError> {
    let mut backups = scheduled_backups(disk, path)?;
    if backups.is_empty() {
        backups.push(path.to_owned());
    }
    // Damage that the state does not depend on must not stop its export.
    let archives = backups.iter().filter_map(|backup| {
        let manifest = Manifest::load(disk, backup).ok()?;
        if manifest.source.cluster_id() != chosen.source.cluster_id() {
            return None;
        }
        Some(Archive { base: manifest.committed, later: Later::list(disk, backup, &manifest).ok()?? })
    });
    Ok(archives.collect())
}

/// The changes that a state has, as far as an archive dates them. A shard that is behind an older one refuses by itself.
fn earlier_changes(shard: &Shard, archives: &[Archive]) -> Vec<Change> {
    let dated = shard.eras().changes().filter_map(|(index, slots)| {
        let Archive { later, .. } =
            archives.iter().find(|archive| archive.base < index && index <= archive.later.progress.last)?;
        let since = later.state_time(index - 1).complete_at?;
        Some(Change { slots: slots.clone(), since, until: later.state_time(index).written_by })
    });
    dated.collect()
}

/// Adds the changes after a state, up to the first time from `time` on that is clear of them.
fn add_later_changes(
    disk: &dyn Disk,
    archives: &[Archive],
    state: &Replayed,
    time: u64,
    changes: &mut Vec<Change>,
) {
    let mut moving = state.store.shard().and_then(Shard::moving).map(|moving| moving.slots.clone());
    let mut clear = clear_time(changes, time, Change::clear_after);
    let mut next = state.last + 1;
    // The error only ends the reading.
    let _ = archives.iter().try_for_each(|archive| {
        archive.later.read(disk, next..=Index::MAX, |item| {
            let Ok((file, entry)) = item else { return Ok(()) };
            if file.since >= clear + SKEW_SECONDS {
                return Err(());
            }
            next = entry.index + 1;
            match entry.shard_step() {
                Some(Step::Begin { slots, .. } | Step::Expect { slots, .. }) => moving = Some(slots),
                Some(Step::Release { .. } | Step::Take(_)) => {
                    let change = |slots| Change { slots, since: file.since, until: file.until };
                    changes.extend(moving.take().map(change));
                    clear = clear_time(changes, clear, Change::clear_after);
                }
                _ => {}
            }
            Ok(())
        })
    });
}
