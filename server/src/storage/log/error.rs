//! The errors of the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use quorate_protocol::Index;
use thiserror::Error;

use super::format;
use crate::storage::disk::{self, Disk, is_shortage};

/// The reason why an operation of the log failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LogError {
    /// The log's files are damaged in a way that no crash causes. Nothing was changed. The operator must
    /// restore the file, or start the node with an empty directory. Other replicas then send the data.
    #[error("{file} is damaged at offset {offset}: {what}", file = file.display())]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// The kind of damage.
        what: String,
    },
    /// The end of the log is missing, or the complete log. Nothing was changed. The operator must restore the
    /// files, or start the node with an empty directory. Other replicas then send the data.
    #[error("{file}: {what}; put it back if you can", file = file.display())]
    Missing {
        /// The missing file, or the log's directory if the complete log is missing.
        file: PathBuf,
        /// A description of what is missing.
        what: String,
    },
    /// Another version of this program wrote this log. The operator must use that version.
    #[error("{file} has log format {version}; this program reads {oldest} and {newest}: use the program that wrote it", file = file.display(), oldest = format::PACKED_VERSION, newest = format::VERSION)]
    Version {
        /// The segment.
        file: PathBuf,
        /// The version of the segment's format.
        version: u16,
    },
    /// There is no space, or no free file descriptor. The operation had no effect, and the log is unchanged.
    /// The caller must repeat the same operation before any other. The operator must free space.
    #[error("cannot {operation} {file}: {source}", file = file.display())]
    NoRoom {
        /// The operation as a verb, such as `sync`.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// Like [`NoRoom`](Self::NoRoom), but the limit is the node's own, which rises when the node has freed space.
    #[error("the log has reached {} MiB, and the next checkpoint needs the rest of the disk", bytes >> 20)]
    AtQuota {
        /// The size that the log may have.
        bytes: u64,
    },
    /// The disk has failed, and the node must stop. After a failed sync, only a restart can find out what is
    /// on the disk.
    #[error("cannot {operation} {file}: {source}", file = file.display())]
    Io {
        /// The operation as a verb, such as `sync`.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A truncation would remove committed entries. Either there are two leaders, or the log is damaged. The
    /// node must stop and leave its files untouched (R16).
    #[error(
        "this node was told to remove committed entries, {} to {commit}, so the data of some node may be damaged: \
         check each node's data with 'quorate-server check'",
        after + 1
    )]
    Committed {
        /// The last entry that the truncation would have kept.
        after: Index,
        /// The commit index.
        commit: Index,
    },
    /// The caller's entries are malformed or do not continue the log. This is a bug in this program.
    #[error(
        "cannot append entries {first} to {last} to a log that ends at entry {end}, as {what}: please report \
         this bug"
    )]
    Entries {
        /// The index of the first entry, according to the caller.
        first: Index,
        /// The index of the last entry, according to the caller.
        last: Index,
        /// The index of the log's last entry.
        end: Index,
        /// Why the entries do not fit the log.
        what: &'static str,
    },
    /// An earlier write or sync has failed. The log accepts nothing until the node is restarted.
    #[error("the log has stopped after an earlier failure: restart the node")]
    Stopped,
}

impl LogError {
    /// The first entry of the segment that is damaged, if this error is about one.
    pub(crate) fn damaged_segment(&self) -> Option<Index> {
        let Self::Damaged { file, .. } = self else { return None };
        super::segment_first(file.file_name()?.to_str()?)
    }

    pub(super) fn io(operation: &'static str, file: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let file = file.to_owned();
        move |source| Self::Io { operation, file, source }
    }

    /// Turns an I/O error into [`NoRoom`](Self::NoRoom) if space or file descriptors ran out, and otherwise
    /// into [`Io`](Self::Io). This must not be used for the error of a sync, because a failed sync may have
    /// lost data.
    pub(super) fn io_or_shortage(
        operation: &'static str,
        file: &Path,
    ) -> impl FnOnce(io::Error) -> Self + use<> {
        let file = file.to_owned();
        move |source| match is_shortage(&source) {
            true => Self::NoRoom { operation, file, source },
            false => Self::Io { operation, file, source },
        }
    }

    /// Whether space or file descriptors ran out, so that the caller may repeat the operation.
    pub(crate) fn is_no_room(&self) -> bool {
        matches!(self, Self::NoRoom { .. } | Self::AtQuota { .. })
    }

    /// What the operation has lacked, if it may be repeated.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        match self {
            Self::AtQuota { .. } => Some(Shortage::Quota),
            Self::NoRoom { source, .. } if disk::is_full(source) => Some(Shortage::DiskSpace),
            Self::NoRoom { .. } => Some(Shortage::Other),
            _ => None,
        }
    }
}

/// What a write of the log waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shortage {
    /// The space that the node gives to the log.
    Quota,
    DiskSpace,
    /// Another resource, such as file descriptors.
    Other,
}

/// Describes, for an error message, that the disk cannot read a part of a file.
pub(super) fn bad_sector_message(error: &io::Error) -> String {
    format!("the disk cannot read it ({error})")
}

/// The first error of a job in the background. The log must stop because of it.
#[derive(Default)]
pub(super) struct BackgroundError(Mutex<Option<LogError>>);

impl BackgroundError {
    fn lock(&self) -> MutexGuard<'_, Option<LogError>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Stores an error. Only the first one is kept.
    pub(super) fn set(&self, error: LogError) {
        self.lock().get_or_insert(error);
    }

    pub(super) fn take(&self) -> Option<LogError> {
        self.lock().take()
    }

    /// Syncs the log's directory, for threads other than the log's own. If the sync fails, the error is
    /// stored, so that the log stops. The log could not find this error itself: the kernel reports it only
    /// once, so the next sync could succeed although a file name was lost.
    ///
    /// Without a free file descriptor, the sync was not even tried, so that error is not stored. If the disk
    /// is full, the sync was tried and has failed, so that error is stored.
    pub(super) fn sync_directory(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        disk.sync_directory(directory).inspect_err(|error| {
            if !is_shortage(error) || disk::is_full(error) {
                // The caller gets the error, too, and an `io::Error` cannot be cloned.
                let error = io::Error::new(error.kind(), error.to_string());
                self.set(LogError::io("sync", directory)(error));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::directory::trace_disk::TraceDisk;

    /// With NFS, it is possible that only a sync reports that the disk was full. Earlier changes are then
    /// lost.
    #[test]
    fn a_sync_that_finds_the_disk_full_has_failed_and_one_without_a_descriptor_was_not_tried() {
        for (kind, has_failed) in [(io::ErrorKind::StorageFull, true), (io::ErrorKind::WouldBlock, false)] {
            let disk = TraceDisk::default();
            let background_error = BackgroundError::default();
            disk.fail("sync directory log", kind);
            background_error.sync_directory(&disk, Path::new("log")).unwrap_err();
            assert_eq!(background_error.take().is_some(), has_failed, "{kind}");
        }
    }
}
