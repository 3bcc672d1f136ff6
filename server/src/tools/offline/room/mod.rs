//! Divides disk space between a node, its full backups, and the archive, in that order.
//!
//! | who | may take | and then |
//! |---|---|---|
//! | a full backup | all, except what the node needs to accept writes | later entries are removed, or else it fails |
//! | an extra backup | what the archive may, except the room for the backups of the schedule | it is not made |
//! | later entries | all, except the node's planned space | those of older backups are removed, or else the pass fails |
//!
//! The node counts only if it shares the disk. `node` measures what it needs, and `share` holds a pass to the rest.
//!
//! # Invariants
//!
//! - Only later entries are removed here, never a full backup. The oldest go first, whichever cluster they are of.
//! - Those of the newest good backup go last: for a full backup, or if the node would be low on disk.
//! - They stay if they are the only copy of their writes.
//! - Nothing is removed in vain: for a node that does not run, for a lack that it would hardly reduce, or for a full
//!   backup that would be doubtful, cannot be read, or would not fit even then.

mod node;
mod share;

use std::io::{self, Read};
use std::path::Path;

use tracing::warn;

use super::archive::{LATER, has_later_entries};
use super::backup::target::Target;
use super::{Backups, Doubt, Manifest, OfflineError, Original, display_bytes};
use crate::storage::directory::{DirectoryError, SharedLock, failed};
use crate::storage::disk::{CutDisk, Disk};
use crate::storage::log::SEGMENT_BYTES;
use node::NodeSpace;
pub(super) use share::Share;

const BLOCK_BYTES: u64 = 4096;

/// Entries stay if the lack is more than this many times their size. Something else has then filled the disk.
const LACK_FACTOR_MAX: u64 = 4;

/// The space for the backups of one node.
#[derive(Clone, Copy)]
pub(crate) struct Room<'a> {
    backups: &'a Backups,
    /// The node's data directory.
    from: &'a Path,
}

impl<'a> Room<'a> {
    pub(crate) fn new(backups: &'a Backups, from: &'a Path) -> Self {
        Self { backups, from }
    }

    /// Removes the later entries whose space the node needs.
    pub(crate) fn give_back(&self) -> Result<(), OfflineError> {
        self.share_after_giving_back().map(drop)
    }

    /// Like [`give_back`](Self::give_back), and returns the disk for a pass. If even the newest entries had to go, that
    /// is full.
    pub(super) fn share_after_giving_back(&self) -> Result<Share, OfflineError> {
        let Some(node) = self.sharing_node() else { return Ok(self.share_beside(None)) };
        if !self.is_node_running() {
            // Its last entries may be all that remains of it. They only leave it the space to accept writes again.
            return Ok(Share::new(self.disk(), node.left_for_backup(node.growth_max())));
        }
        let share = self.share_beside(Some(&node));
        let left_before = share.left_bytes();
        let older = self.older_with_entries();
        if self.would_relieve(&older, -left_before) {
            self.remove_until(&older, -left_before).map(|bytes| share.add(bytes))?;
        }
        let freed = share.left_bytes() - left_before;
        // If the node stays low on disk in any case, it may still get the space to accept writes.
        let lacks = [node.above_minimum(), node.left_for_backup(node.growth_max())].map(|left| -left - freed);
        let relieved_by = |names: &[String]| lacks.into_iter().find(|lack| self.would_relieve(names, *lack));
        let mut names = self.with_entries();
        if relieved_by(&names).is_some() && !self.has_node_its_writes() {
            names = self.older_with_entries();
        }
        if let Some(lack) = relieved_by(&names) {
            self.remove_until(&names, lack)?;
        }
        Ok(share)
    }

    /// The disk for a pass that must remove nothing.
    pub(super) fn share(&self) -> Share {
        self.share_beside(self.sharing_node().as_ref())
    }

    /// Removes the oldest later entries so that a pass can write, but not those of the newest backup. Returns whether it
    /// has removed any.
    pub(super) fn remove_oldest(&self, share: &Share) -> Result<bool, OfflineError> {
        // What is left after giving back would not end this lack.
        if share.left_bytes() < 0 {
            return Ok(false);
        }
        let Some(oldest) = self.older_with_entries().into_iter().next() else { return Ok(false) };
        share.add(self.remove_entries(&oldest)?);
        Ok(true)
    }

    /// Calls `attempt` to make a full backup, and again each time that later entries have made room for it.
    pub(super) fn make_backup<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, OfflineError>,
    ) -> Result<T, OfflineError> {
        self.protect_node()?;
        loop {
            match attempt() {
                Err(error) if error.is_disk_full() && self.make_room_for_backup()? => {}
                result => return result,
            }
        }
    }

    /// Whether an extra backup would leave the room that the schedule needs. It stays for long, so it could otherwise
    /// prevent all further backups. Later entries count as room, and the new ones get at least that of one backup.
    pub(crate) fn has_room_for_extra_backup(&self, keep: usize) -> Result<bool, OfflineError> {
        let regular = self.backups.good(self.from).iter().filter(|backup| !backup.is_extra).count();
        // The oldest backup goes only when its successor is complete.
        let scheduled = keep.saturating_sub(regular) as u64 + 1;
        let removable = self.entry_bytes();
        let node = self.sharing_node();
        let for_archive = self.share_beside(node.as_ref()).left_bytes();
        let fits = |bytes: u64, left: i64| i128::from(bytes) <= i128::from(left) + i128::from(removable);
        let is_free = |bytes: u64| self.backups.has_room_for(bytes.saturating_sub(removable));
        let fits_archive = |size: u64| fits(2 * size, for_archive) && is_free(2 * size);
        // A trial must not take the node's space, not even for a moment.
        let fits_schedule = |bytes: u64| match &node {
            Some(node) => fits(bytes, node.left_for_backup(node.growth_max())),
            None => is_free(bytes),
        };
        let fits_both = |size: u64| fits_archive(size) && fits_schedule(size.saturating_mul(scheduled + 1));
        if NodeSpace::measure(&self.disk(), self.from).is_some_and(|node| fits_both(node.backup_bytes_max()))
        {
            return Ok(true);
        }
        let size = backup_bytes(&self.disk(), self.from)?;
        // If the disk is too small for the schedule in any case, only its next backup counts.
        Ok(fits_both(size) || fits_archive(size) && !fits_schedule(size.saturating_mul(scheduled)))
    }

    /// Says which backups are of a former cluster, and what they take. `None` if there are none.
    pub(crate) fn describe_former(&self) -> Option<String> {
        let former = self.backups.former(self.from);
        let names = former.iter().map(|backup| backup.name.clone()).reduce(|all, next| all + ", " + &next)?;
        let bytes = former.iter().map(|backup| backup.bytes() + self.entry_bytes_of(&backup.name)).sum();
        Some(format!(
            "{} in {} are backups of a former cluster, which are never removed automatically ({names}): delete them \
             when you no longer need that cluster's data",
            display_bytes(bytes),
            self.backups.directory().display()
        ))
    }

    /// What an operator can do about a full disk.
    pub(crate) fn advice(&self) -> String {
        let remedy = match self.sharing_node() {
            Some(_) => "Move the backups to another disk than the node's, or enlarge it",
            None => "Enlarge the disk of the backups",
        };
        match self.describe_former() {
            Some(former) => format!("{former}. Otherwise, {}", remedy.to_lowercase()),
            None => remedy.to_owned(),
        }
    }

    /// Sees to it that the node accepts writes beside another full backup, or fails.
    fn protect_node(&self) -> Result<(), OfflineError> {
        let lack = lack_beside_backup(&self.disk(), self.from, self.backups.directory())?;
        if lack == 0 {
            return Ok(());
        }
        if self.entry_bytes() < lack || !self.is_node_running() || self.backup_worth_entries()?.is_none() {
            return Err(node_would_stop(self.backups.directory(), lack));
        }
        self.remove_until(&self.with_entries(), lack.cast_signed()).map(drop)
    }

    /// Removes later entries until a full backup fits. Returns false, and removes nothing, if all of them would not be
    /// enough.
    fn make_room_for_backup(&self) -> Result<bool, OfflineError> {
        let candidates = self.with_entries();
        if candidates.is_empty() {
            return Ok(false);
        }
        let Some(needed) = self.backup_worth_entries()? else { return Ok(false) };
        for name in candidates {
            self.remove_entries(&name)?;
            if self.backups.has_room_for(needed) {
                break;
            }
        }
        Ok(true)
    }

    /// The size of a full backup, if it would be a good one, and would fit without the later entries. This reads all that
    /// the backup does, so it fails on a damaged log.
    fn backup_worth_entries(&self) -> Result<Option<u64>, OfflineError> {
        if Original::find(&self.disk(), self.from)?.doubt.is_some_and(Doubt::is_fault) {
            return Ok(None);
        }
        let needed = backup_bytes(&self.disk(), self.from)?;
        Ok(self.backups.has_room_for(needed.saturating_sub(self.entry_bytes())).then_some(needed))
    }

    /// Whether the node's own files still have all that it has committed. This reads them.
    fn has_node_its_writes(&self) -> bool {
        let disk = self.disk();
        let is_trusted = Original::find(&disk, self.from)
            .is_ok_and(|node| node.doubt.is_none_or(|doubt| doubt == Doubt::CutOff || !doubt.is_fault()));
        is_trusted && backup_bytes(&disk, self.from).is_ok()
    }

    /// A restore holds the same lock as a node, and may be reading the later entries.
    fn is_node_running(&self) -> bool {
        match SharedLock::take(&self.disk(), self.from) {
            Err(DirectoryError::InUse { holder, .. }) => !holder.contains("restore"),
            _ => false,
        }
    }

    /// Whether there is a lack, and the entries of these backups are a real share of it.
    fn would_relieve(&self, names: &[String], lack: i64) -> bool {
        lack > 0 && self.entry_bytes_of_all(names).saturating_mul(LACK_FACTOR_MAX) >= lack.cast_unsigned()
    }

    /// Removes the entries of one backup after the other until the lack has ended. Returns the space that they took.
    fn remove_until(&self, names: &[String], lack: i64) -> Result<u64, OfflineError> {
        let mut freed: u64 = 0;
        for name in names {
            if freed.cast_signed() >= lack {
                break;
            }
            freed += self.remove_entries(name)?;
        }
        Ok(freed)
    }

    fn share_beside(&self, node: Option<&NodeSpace>) -> Share {
        let archive_bytes = || {
            let extra = self.backups.good(self.from).into_iter().filter(|backup| backup.is_extra);
            self.entry_bytes() + extra.map(|backup| backup.bytes()).sum::<u64>()
        };
        Share::new(self.disk(), node.map_or(i64::MAX, |node| node.left_for_archive(archive_bytes)))
    }

    fn sharing_node(&self) -> Option<NodeSpace> {
        sharing_node(&self.disk(), self.from, self.backups.directory())
    }

    fn newest(&self) -> Option<String> {
        self.backups.good(self.from).pop().map(|newest| newest.name)
    }

    /// The names of all backups with later entries, in the order in which they lose them.
    fn with_entries(&self) -> Vec<String> {
        let mut names = self.backups.names();
        names.retain(|name| has_later_entries(&self.disk(), &self.backups.path(name)));
        let newest = self.newest();
        names.sort_by_key(|name| Some(name) == newest.as_ref());
        names
    }

    fn older_with_entries(&self) -> Vec<String> {
        let newest = self.newest();
        let mut names = self.with_entries();
        names.retain(|name| Some(name) != newest.as_ref());
        names
    }

    fn entry_bytes(&self) -> u64 {
        self.entry_bytes_of_all(&self.with_entries())
    }

    fn entry_bytes_of_all(&self, names: &[String]) -> u64 {
        names.iter().map(|name| self.entry_bytes_of(name)).sum()
    }

    fn entry_bytes_of(&self, name: &str) -> u64 {
        let files = file_sizes(&self.disk(), &self.backups.path(name).join(LATER));
        files.iter().map(|(_, bytes)| bytes.next_multiple_of(BLOCK_BYTES)).sum()
    }

    /// Returns the space that they took.
    fn remove_entries(&self, name: &str) -> Result<u64, OfflineError> {
        let bytes = self.entry_bytes_of(name);
        self.backups.remove_part(name, LATER)?;
        warn!(
            "the disk has no more room for the archive, so backup {name} loses its later entries. {}",
            self.advice()
        );
        Ok(bytes)
    }

    fn disk(&self) -> CutDisk {
        self.backups.stoppable_disk()
    }
}

/// The space of the node in `from`, if what is written to `to` reduces it.
fn sharing_node(disk: &dyn Disk, from: &Path, to: &Path) -> Option<NodeSpace> {
    // If much more is free in `to`, a quota bounds the node, and not the pool.
    let has_own_quota = || match (disk.free_bytes(from), disk.free_bytes(to)) {
        (Ok(node), Ok(backups)) => backups.saturating_sub(node) > SEGMENT_BYTES,
        _ => false,
    };
    if disk.shares_space(from, to) && !has_own_quota() { NodeSpace::measure(disk, from) } else { None }
}

/// How many bytes the node in `from` would lack to accept writes, after a full backup to the directory `to`.
fn lack_beside_backup(disk: &dyn Disk, from: &Path, to: &Path) -> Result<u64, OfflineError> {
    let Some(node) = sharing_node(disk, from, to) else { return Ok(0) };
    let lack = |backup: u64, growth: u64| {
        (backup.cast_signed() - node.left_for_backup(growth)).max(0).cast_unsigned()
    };
    if lack(node.backup_bytes_max(), node.growth_max()) == 0 {
        return Ok(0);
    }
    let growth = node.read_growth(disk, from);
    Ok(lack(backup_bytes(disk, from)?, growth))
}

fn node_would_stop(to: &Path, lack: u64) -> OfflineError {
    let why =
        format!("the node uses this disk, too, and would lack {} to accept writes", display_bytes(lack));
    failed("write a backup to", to)(io::Error::new(io::ErrorKind::StorageFull, why)).into()
}

/// The names and lengths of the files in a directory, in the order of the names.
fn file_sizes(disk: &dyn Disk, directory: &Path) -> Vec<(String, u64)> {
    let with_size = |name: String| {
        let bytes = disk.open_read(&directory.join(&name)).and_then(|file| file.length()).ok()?;
        Some((name, bytes))
    };
    disk.list(directory).unwrap_or_default().into_iter().filter_map(with_size).collect()
}

/// The size of a full backup. This reads all that a backup does.
fn backup_bytes(disk: &dyn Disk, from: &Path) -> Result<u64, OfflineError> {
    let mut size = Size(0);
    Original::find(disk, from)?.copy(&mut size)?;
    Ok(size.0)
}

/// Adds up the bytes of a backup, and writes nothing.
struct Size(u64);

impl Target for Size {
    fn put(&mut self, _: &Path, length: u64, _: &mut dyn Read) -> Result<(), OfflineError> {
        self.0 += length;
        Ok(())
    }

    fn clear(&mut self) -> Result<bool, OfflineError> {
        self.0 = 0;
        Ok(true)
    }

    fn finish(&mut self, _: &Manifest) -> Result<(), OfflineError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
