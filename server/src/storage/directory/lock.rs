//! The lock that gives a data directory to one process.
//!
//! A node holds a `flock` on `DIR/LOCK` while it runs. The file's text tells people which process took the
//! lock last: `pid <number>, node <id>`, without a newline. Tools that read a directory while no node runs
//! take the same lock in shared mode.
//!
//! The directory of backups by schedule has the same lock, with the text `pid <number>, backup --every`.
//! So has the directory of `quorate-server local`.
//!
//! On a network file system, the lock may exclude only processes of the same machine.
//!
//! The lock file also shows a running node whether its directory was deleted or replaced. In that case the
//! node must stop, because nothing that it writes to its open files can be found again.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, process, thread};

use quorate_protocol::NodeId;
use tracing::warn;

use crate::storage::disk::{Disk, DiskFile, FileId};

use super::LOCK;
use super::error::{DirectoryError, failed};

/// The maximum size of the lock file's text in bytes.
const TEXT_BYTES_MAX: usize = 256;

/// A start waits for a tool's shared lock in this many pauses of this length.
const SHARED_LOCK_PAUSES: u32 = 20;
const SHARED_LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The lock of a data directory. It is held until this value is dropped or the process ends.
pub struct DirectoryLock {
    _file: Arc<dyn DiskFile>,
    location: LockLocation,
}

/// Where a lock is: its directory, and the id (device and inode) of the lock file. The id is `None` if the
/// disk has no inode numbers.
#[derive(Clone, Debug)]
pub(crate) struct LockLocation {
    directory: PathBuf,
    file: Option<FileId>,
}

impl LockLocation {
    /// Whether the lock file was deleted, moved or replaced. Another file at its path has another id, because
    /// no new file can get the id of a file that is still open. If the check itself fails, the answer is no.
    pub(crate) fn is_lost(&self, disk: &dyn Disk) -> bool {
        use io::ErrorKind::{NotADirectory, NotFound};
        match disk.file_id(&self.directory.join(LOCK)) {
            Ok(found) => self.file.is_some() && found != self.file,
            Err(error) => self.file.is_some() && matches!(error.kind(), NotFound | NotADirectory),
        }
    }

    /// The error that stops a node after its directory was deleted, moved or replaced.
    pub(crate) fn error(&self) -> DirectoryError {
        let source = io::Error::other(
            "this directory, or the file LOCK in it, was deleted, moved or replaced while this node ran, so \
             new writes would be lost. Put the directory back before you start the node again, and stop its \
             supervisor meanwhile: otherwise it begins with an empty or incomplete one",
        );
        DirectoryError::Io { doing: "continue in", path: self.directory.clone(), source }
    }
}

impl DirectoryLock {
    /// Takes the lock of an existing directory, and writes the process id and the node's number into the lock
    /// file. If the directory is locked already, the error says whether by a node or by an offline tool.
    pub fn take(disk: &dyn Disk, directory: &Path, node: NodeId) -> Result<Self, DirectoryError> {
        Self::take_for(disk, directory, &format!("node {node}"))
    }

    /// Takes the lock of an existing directory, and writes `pid <number>, <user>` into the lock file. The
    /// text `user` tells people what this process is, for example `node 2` or `backup --every`.
    pub(crate) fn take_for(disk: &dyn Disk, directory: &Path, user: &str) -> Result<Self, DirectoryError> {
        let path = directory.join(LOCK);
        let file = lock_with_patience(disk, &path).map_err(|error| match error.kind() {
            // Only tools hold the lock in shared mode. They end by themselves, so the next start can succeed.
            io::ErrorKind::WouldBlock if disk.lock_shared(&path).is_ok() => {
                let source = io::Error::other(
                    "'quorate-server check' or 'recover' reads this directory: start the node again when that \
                     has ended",
                );
                failed("lock", &path)(source)
            }
            io::ErrorKind::WouldBlock => {
                DirectoryError::InUse { path: directory.to_owned(), holder: read_lock_holder(disk, &path) }
            }
            _ => failed("lock", &path)(error),
        })?;
        let text = format!("pid {}, {user}", process::id());
        if let Err(error) = file.set_length(0).and_then(|()| file.write_all_at(text.as_bytes(), 0)) {
            // The lock works even if its file is empty, and a full disk must not prevent a start.
            warn!(
                "cannot write to {}, so this file does not show which process uses the directory: {error}",
                path.display()
            );
        }
        let id = disk.file_id(&path).unwrap_or_default();
        Ok(Self { _file: file, location: LockLocation { directory: directory.to_owned(), file: id } })
    }

    /// Where the lock file is. The caller can later use this to check whether the file was deleted or
    /// replaced.
    pub(crate) fn location(&self) -> LockLocation {
        self.location.clone()
    }
}

/// Takes the exclusive lock. `backup --follow` takes the shared lock for a moment, to see whether a node runs. That must
/// not fail a start.
fn lock_with_patience(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    for _ in 0..SHARED_LOCK_PAUSES {
        match disk.lock(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && disk.lock_shared(path).is_ok() => {
                thread::sleep(SHARED_LOCK_PAUSE);
            }
            result => return result,
        }
    }
    disk.lock(path)
}

/// A lock for tools that only read a data directory. Several tools can hold it at once, but no node can start
/// meanwhile.
pub(crate) struct SharedLock {
    _file: Option<Arc<dyn DiskFile>>,
}

impl SharedLock {
    /// Takes the shared lock of a directory without changing the directory. If there is no lock file, no node
    /// has ever used the directory, and no lock is needed.
    pub(crate) fn take(disk: &dyn Disk, directory: &Path) -> Result<Self, DirectoryError> {
        let path = directory.join(LOCK);
        match disk.lock_shared(&path) {
            Ok(file) => Ok(Self { _file: Some(file) }),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound => Ok(Self { _file: None }),
                io::ErrorKind::WouldBlock => Err(DirectoryError::InUse {
                    path: directory.to_owned(),
                    holder: read_lock_holder(disk, &path),
                }),
                _ => Err(failed("lock", &path)(error)),
            },
        }
    }
}

/// How the process that holds the lock describes itself in the lock file. The text may still be missing,
/// because that process writes it only after it has taken the lock.
fn read_lock_holder(disk: &dyn Disk, path: &Path) -> String {
    disk.open_read(path)
        .and_then(|file| file.read_all(TEXT_BYTES_MAX))
        .ok()
        .and_then(|text| String::from_utf8(text).ok())
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "an unknown process".into())
}

impl fmt::Debug for DirectoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectoryLock").finish_non_exhaustive()
    }
}
