//! The disk of the backups: real files that are never synced, with a size that the test can limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fs, io};

use super::*;
use crate::storage::disk::{Call, Hook, RealDisk};

/// All files at or below a path, sorted.
pub(super) fn files_in(path: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect(),
        Err(_) => path.is_file().then(|| path.to_owned()).into_iter().collect(),
    };
    files.sort_unstable();
    files
}

/// The files with the later entries of a backup, oldest first.
pub(super) fn entry_files(backup: &Path) -> Vec<PathBuf> {
    let mut files = files_in(&backup.join("later"));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "entries"));
    files
}

#[derive(Clone, Debug)]
pub(super) struct BackupDisk {
    pub(super) directory: PathBuf,
    bytes_max: Arc<AtomicU64>,
}

impl BackupDisk {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, bytes_max: Arc::new(AtomicU64::new(u64::MAX)) }
    }

    pub(super) fn leave_free(&self, bytes: u64) {
        self.bytes_max.store(self.used_bytes() + bytes, Relaxed);
    }

    pub(super) fn enlarge(&self) {
        self.bytes_max.store(u64::MAX, Relaxed);
    }

    pub(super) fn is_small(&self) -> bool {
        self.bytes_max.load(Relaxed) < u64::MAX
    }

    /// The lock does not count, as its length depends on the id of the process.
    fn used_bytes(&self) -> u64 {
        let files = files_in(&self.directory).into_iter().filter(|file| !file.ends_with("LOCK"));
        files.map(|file| file.metadata().unwrap().len()).sum()
    }
}

impl Hook for BackupDisk {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(
        &self,
        call: Call<'_>,
        path: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        if let Call::Write(file, end) | Call::Allocate(file, end) = call
            && self.is_small()
            && !path.ends_with("LOCK")
            && self.used_bytes() + end.saturating_sub(file.length()?) > self.bytes_max.load(Relaxed)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        pass()
    }
}
