//! A disk that another thread can cut off. After that, every new call fails and has no effect. A call that
//! has already begun is completed.
//!
//! The program that makes scheduled backups uses such a disk. When the program is told to stop, it cuts the
//! disk off. The next call of a running backup then fails, so the backup soon ends.
//!
//! A node in a thread of another program has such a disk, too. Like a process, it writes nothing more once it has
//! ended or a test has killed it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Call, Disk, Hook};

/// A switch that cuts off a disk and all files opened on it. The disk and each file hold a clone of the
/// switch, so the number of clones tells whether the disk or one of its files is still in use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cut(Arc<AtomicBool>);

impl Cut {
    /// Cuts the disk off.
    pub(crate) fn cut(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Whether the disk is cut off.
    pub(crate) fn is_cut(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }

    /// Whether this is the last clone, so that no disk, file or thread can write any more.
    pub(crate) fn is_last(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// A wrapper that passes all calls to another disk until it is [cut off](Cut::cut).
#[derive(Clone, Debug)]
pub(crate) struct CutDisk {
    disk: Arc<dyn Disk>,
    cut: Cut,
}

impl CutDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>, cut: Cut) -> Self {
        Self { disk, cut }
    }
}

impl Hook for CutDisk {
    fn inner(&self) -> &dyn Disk {
        &*self.disk
    }

    fn around<T>(&self, _: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        if self.cut.is_cut() {
            return Err(io::Error::other("the program was told to stop"));
        }
        pass()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::RealDisk;

    #[test]
    fn nothing_is_written_after_the_cut_and_the_last_file_that_is_dropped_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let cut = Cut::default();
        let disk = CutDisk::new(Arc::new(RealDisk), cut.clone());
        let file = disk.create(&path).unwrap();
        file.write_all_at(b"before", 0).unwrap();
        cut.cut();
        assert!(file.write_all_at(b"after!", 0).is_err() && file.sync_data().is_err());
        assert!(disk.remove(&path).is_err() && disk.create(&directory.path().join("other")).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"before");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        drop(disk);
        assert!(!cut.is_last());
        drop(file);
        assert!(cut.is_last());
    }
}
