//! The empty file `diverged`: the node has applied other entries than a majority of the members (R31).

use std::path::Path;

use super::DIVERGED;
use super::error::{DirectoryError, failed};
use crate::disk::Disk;

/// Whether the node of this directory was found to differ from a majority.
pub(crate) fn is_diverged(disk: &dyn Disk, directory: &Path) -> Result<bool, DirectoryError> {
    Ok(disk.list(directory).map_err(failed("list", directory))?.iter().any(|name| name == DIVERGED))
}

/// Durably records that the node differs from a majority. Only a new directory ends that.
pub(crate) fn store_diverged(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let path = directory.join(DIVERGED);
    disk.create(&path).map_err(failed("create", &path))?;
    disk.sync_directory(directory).map_err(failed("sync", directory))
}
