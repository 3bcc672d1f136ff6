//! Replaces all data of a directory in place. That also works on a mount point, and keeps the old data.
//!
//! ```text
//! DIR/next.tmp/      the new data is being made
//! DIR/next.ready/    it is complete; the old files move to DIR/old-N, `identity` first
//! DIR/next.moving/   the old files are gone; the new ones move to DIR, `identity` last
//! DIR/old-N/         the old data, on which a node can still start
//! ```
//!
//! The replacement counts from the moment at which `next.ready` exists and `identity` does not. After an interruption,
//! [`finish_replacement`] drops one that does not count yet, and completes any other. A directory without an identity
//! always has one of the three `next` directories, so no node takes it for empty.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{DirectoryError, SYNC, failed};
use super::{
    CHECKPOINT, DAMAGED, DATA_NAMES, DirectoryLock, IDENTITY, LOG, NEXT_MOVING, NEXT_READY, NEXT_TEMPORARY,
    create_durably, is_being_replaced, refuse_if_not_ours,
};
use crate::storage::disk::Disk;

/// A replacement that has begun. No node can start on the directory while this exists.
pub(crate) struct Replacement<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    /// The free space before any temporary file. Some file systems are slow to show that one is removed.
    free_bytes: Option<u64>,
    _lock: DirectoryLock,
}

/// Leaves the old or the new data in a directory whose replacement was interrupted.
pub(crate) fn finish_replacement(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    match disk.list(directory) {
        Ok(names) if is_being_replaced(&names) => Replacement::lock(disk, directory)?.finish(),
        _ => Ok(()),
    }
}

/// The N of a directory `old-N`.
pub(crate) fn old_number(name: &str) -> Option<u32> {
    name.strip_prefix("old-")?.parse().ok()
}

impl<'a> Replacement<'a> {
    /// Locks a data directory, which may be damaged, empty or absent.
    pub(crate) fn begin(disk: &'a dyn Disk, directory: &'a Path) -> Result<Self, DirectoryError> {
        create_durably(disk, directory)?;
        match refuse_if_not_ours(disk, directory) {
            // Old data is named only if there is no file of another program.
            Err(DirectoryError::NotOurs { found, .. }) if old_number(&found).is_some() => {}
            Err(error @ (DirectoryError::NotOurs { .. } | DirectoryError::Backup { .. })) => {
                return Err(error);
            }
            _ => {}
        }
        let mut replacement = Self::lock(disk, directory)?;
        replacement.finish()?;
        replacement.refuse_other_disks()?;
        create_durably(disk, &replacement.scratch())?;
        replacement.free_bytes = disk.free_bytes(directory).ok();
        Ok(replacement)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory
    }

    /// The space that the old data leaves for the new, if the disk tells it.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.free_bytes
    }

    /// Fails if a file of this size does not fit beside the old data.
    pub(crate) fn try_to_reserve(&self, bytes: u64) -> Result<(), DirectoryError> {
        let path = self.scratch().join("reserve");
        // The kernel refuses a length of 0.
        let reserved = self.disk.create(&path).and_then(|file| file.allocate(bytes.max(1)));
        reserved
            .and(self.disk.remove(&path))
            .map_err(failed("reserve disk space for the new node in", self.directory))
    }

    /// The directories with the bulk of the old data, also that of earlier replacements.
    pub(crate) fn kept_directories(&self) -> Vec<PathBuf> {
        let mut names = self.list(self.directory).unwrap_or_default();
        names
            .retain(|name| [CHECKPOINT, LOG, DAMAGED].contains(&name.as_str()) || old_number(name).is_some());
        let paths = names.iter().map(|name| self.directory.join(name));
        paths.filter(|path| self.list(path).is_ok_and(|files| !files.is_empty())).collect()
    }

    /// An empty directory that is removed when the replacement ends.
    pub(crate) fn scratch(&self) -> PathBuf {
        self.directory.join(NEXT_TEMPORARY)
    }

    /// Where the caller makes the new data directory.
    pub(crate) fn new_data_path(&self) -> PathBuf {
        self.scratch().join("data")
    }

    /// Puts the new data in place. Returns where the old data is, if there was any.
    pub(crate) fn commit(self) -> Result<Option<PathBuf>, DirectoryError> {
        let old = if self.data_in(self.directory)?.is_empty() { None } else { Some(self.old_data_path(1)?) };
        old.iter().try_for_each(|old| create_durably(self.disk, old))?;
        self.rename(&self.new_data_path(), &self.directory.join(NEXT_READY))?;
        if let Some(old) = &old
            && self.has_entry(IDENTITY)?
        {
            self.rename(&self.directory.join(IDENTITY), &old.join(IDENTITY))?;
        }
        self.finish().map(|()| old)
    }

    fn lock(disk: &'a dyn Disk, directory: &'a Path) -> Result<Self, DirectoryError> {
        let lock = DirectoryLock::take_for(disk, directory, "restore or recover")?;
        Ok(Self { disk, directory, free_bytes: None, _lock: lock })
    }

    fn finish(&self) -> Result<(), DirectoryError> {
        let [ready, moving] = [NEXT_READY, NEXT_MOVING].map(|name| self.directory.join(name));
        // A process that was killed may not have synced its last step.
        self.sync(self.directory)?;
        if self.has_entry(NEXT_READY)? && !self.has_entry(IDENTITY)? {
            self.move_data(self.directory, &self.old_data_path(0)?)?;
            self.rename(&ready, &moving)?;
        }
        if self.has_entry(NEXT_MOVING)? {
            self.move_data(&moving, self.directory)?;
        }
        // An empty `old-N` is removed, because a node could be started on it by mistake.
        let old = self.old_data_path(0)?;
        if self.disk.list(&old).is_ok_and(|names| names.is_empty()) {
            self.remove(&old)?;
        }
        [ready, moving].iter().try_for_each(|path| self.remove(path))?;
        self.clear_scratch()?;
        self.sync(self.directory)
    }

    fn clear_scratch(&self) -> Result<(), DirectoryError> {
        if self.has_entry(IDENTITY)? {
            return self.remove(&self.scratch());
        }
        let names = self.disk.list(&self.scratch()).unwrap_or_default();
        names.iter().try_for_each(|name| self.remove(&self.scratch().join(name)))
    }

    /// Fails if a subdirectory is on another disk. Such a subdirectory could not be renamed, or would leave that disk
    /// unused.
    fn refuse_other_disks(&self) -> Result<(), DirectoryError> {
        let device = |path: &Path| self.disk.file_id(path).ok().flatten().map(|id| id.device);
        let mut parts = self.data_in(self.directory)?.into_iter().map(|name| self.directory.join(name));
        match parts.find(|part| self.disk.list(part).is_ok() && device(part) != device(self.directory)) {
            Some(part) => Err(failed("replace", &part)(io::Error::other(
                "it is on another file system than its data directory, so use a new directory",
            ))),
            None => Ok(()),
        }
    }

    /// The directory `old-N` whose number is `above` the highest.
    fn old_data_path(&self, above: u32) -> Result<PathBuf, DirectoryError> {
        let highest = self.list(self.directory)?.iter().filter_map(|name| old_number(name)).max();
        Ok(self.directory.join(format!("old-{}", highest.unwrap_or(0).saturating_add(above))))
    }

    /// The names of a node's own files, with the identity last.
    fn data_in(&self, directory: &Path) -> Result<Vec<String>, DirectoryError> {
        let mut names = self.list(directory)?;
        names.retain(|name| DATA_NAMES.contains(&name.as_str()));
        names.sort_by_key(|name| name == IDENTITY);
        Ok(names)
    }

    fn move_data(&self, from: &Path, to: &Path) -> Result<(), DirectoryError> {
        self.data_in(from)?.iter().try_for_each(|name| self.rename(&from.join(name), &to.join(name)))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DirectoryError> {
        self.disk.rename(from, to).map_err(failed("rename", from))?;
        [to, from].iter().filter_map(|path| path.parent()).try_for_each(|parent| self.sync(parent))
    }

    fn remove(&self, directory: &Path) -> Result<(), DirectoryError> {
        match self.disk.remove_directory(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove", directory)),
        }
    }

    fn sync(&self, directory: &Path) -> Result<(), DirectoryError> {
        self.disk.sync_directory(directory).map_err(failed(SYNC, directory))
    }

    fn has_entry(&self, name: &str) -> Result<bool, DirectoryError> {
        Ok(self.list(self.directory)?.iter().any(|file_name| file_name == name))
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, DirectoryError> {
        self.disk.list(directory).map_err(failed("list", directory))
    }
}

impl Drop for Replacement<'_> {
    fn drop(&mut self) {
        // If this fails, the next start or replacement frees the space.
        _ = self.clear_scratch();
    }
}
