//! A checkpoint that is sent to another replica, as the unchanged bytes of its file.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_protocol::Index;

use crate::storage::disk::{Disk, DiskFile};

use super::reader::Reader;
use super::{CheckpointError, Damage, list, path};

/// An open checkpoint file that is being sent to another replica. The file may be removed meanwhile, but its
/// disk space becomes free only when it is closed.
pub(crate) struct Outgoing {
    file: Arc<dyn DiskFile>,
    /// The index of the last entry in the checkpoint.
    pub index: Index,
    /// The size of the file in bytes.
    pub bytes: u64,
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("index", &self.index).field("bytes", &self.bytes).finish()
    }
}

impl Outgoing {
    /// Opens the newest readable checkpoint whose last entry is `at_least` or later; `None` if there is none.
    /// If `verify` is false, only the header and the footer are checked, because the receiver checks the
    /// complete file anyway.
    pub(crate) fn open_newest(
        disk: &dyn Disk,
        directory: &Path,
        at_least: Index,
        verify: bool,
    ) -> Result<Option<Self>, CheckpointError> {
        let recent = list(disk, directory)?.into_iter().rev().take_while(|index| *index >= at_least);
        for index in recent {
            let path = path(directory, index);
            match Self::open(disk, &path, index, verify) {
                Ok(outgoing) => return Ok(Some(outgoing)),
                Err(damage) => {
                    tracing::error!(
                        "cannot send the checkpoint {} to another node, so check this node's disk: {damage}",
                        path.display()
                    );
                }
            }
        }
        Ok(None)
    }

    fn open(disk: &dyn Disk, path: &Path, index: Index, verify: bool) -> Result<Self, Damage> {
        let file = disk.open_read(path)?;
        let reader = Reader::open(&*file, index)?;
        match verify {
            true => drop(reader.check()?),
            false => drop(reader.footer()?),
        }
        Ok(Self { index, bytes: file.length()?, file })
    }

    /// Reads up to `bytes_max` bytes from `offset` on. The result is empty at the end of the file.
    pub(crate) fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; bytes_max];
        let read = self.file.read_at(&mut bytes, offset)?;
        bytes.truncate(read);
        Ok(bytes.into())
    }
}
