//! Empty files that keep a node out of service, also after a restart.

use std::path::Path;

use super::error::{DirectoryError, SYNC, failed};
use super::{DIVERGED, SECOND_CLUSTER};
use crate::storage::disk::Disk;

/// Why a node neither serves nor votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// The node has applied other entries than a majority of the members (R31).
    Diverged,
    /// The node began a new cluster while an existing one had it as a member (R26).
    SecondCluster,
}

impl Mark {
    fn file_name(self) -> &'static str {
        match self {
            Self::Diverged => DIVERGED,
            Self::SecondCluster => SECOND_CLUSTER,
        }
    }

    pub(crate) fn load(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, DirectoryError> {
        let names = disk.list(directory).map_err(failed("list", directory))?;
        let is_set = |mark: &Self| names.iter().any(|name| name == mark.file_name());
        Ok([Self::Diverged, Self::SecondCluster].into_iter().find(is_set))
    }

    /// Returns when the mark is durable.
    pub(crate) fn store(self, disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
        let path = directory.join(self.file_name());
        disk.create(&path).map_err(failed("create", &path))?;
        disk.sync_directory(directory).map_err(failed(SYNC, directory))
    }
}
