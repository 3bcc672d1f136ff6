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
//! - Nothing is removed for a full backup that would not fit even then.

mod node;
mod share;

use std::io::{self, Read};
use std::path::Path;

use tracing::warn;

use super::archive::{LATER, has_later_entries};
use super::backup::target::Target;
use super::{Backups, Manifest, OfflineError, Original, display_bytes};
use crate::directory::failed;
use crate::disk::{CutDisk, Disk};
use crate::log::SEGMENT_BYTES;
use node::NodeSpace;
pub(super) use share::Share;

const BLOCK_BYTES: u64 = 4096;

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
        let node = self.sharing_node();
        let share = self.share_beside(node.as_ref());
        let left_before = share.left_bytes();
        while share.left_bytes() < 0 && self.remove_oldest(&share)? {}
        let freed = share.left_bytes() - left_before;
        if node.is_some_and(|node| node.above_minimum() + freed < 0) {
            self.with_entries().iter().try_for_each(|name| self.remove_entries(name).map(drop))?;
        }
        Ok(share)
    }

    /// The disk for a pass that must remove nothing.
    pub(super) fn share(&self) -> Share {
        self.share_beside(self.sharing_node().as_ref())
    }

    /// Removes the oldest later entries, unless they are those of the newest backup. Returns whether there were any.
    pub(super) fn remove_oldest(&self, share: &Share) -> Result<bool, OfflineError> {
        let newest = self.newest();
        let oldest = self.with_entries().into_iter().find(|name| Some(name) != newest.as_ref());
        let Some(oldest) = oldest else { return Ok(false) };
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
        let mut lack = lack_beside_backup(&self.disk(), self.from, self.backups.directory())?;
        if lack == 0 {
            return Ok(());
        }
        if self.entry_bytes() < lack {
            return Err(node_would_stop(self.backups.directory(), lack));
        }
        for name in self.with_entries() {
            lack = lack.saturating_sub(self.remove_entries(&name)?);
            if lack == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Removes later entries until a full backup fits. Returns false, and removes nothing, if all of them would not be
    /// enough.
    fn make_room_for_backup(&self) -> Result<bool, OfflineError> {
        let candidates = self.with_entries();
        if candidates.is_empty() {
            return Ok(false);
        }
        let needed = backup_bytes(&self.disk(), self.from)?;
        if !self.backups.has_room_for(needed.saturating_sub(self.entry_bytes())) {
            return Ok(false);
        }
        for name in candidates {
            self.remove_entries(&name)?;
            if self.backups.has_room_for(needed) {
                break;
            }
        }
        Ok(true)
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

    fn entry_bytes(&self) -> u64 {
        self.with_entries().iter().map(|name| self.entry_bytes_of(name)).sum()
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
