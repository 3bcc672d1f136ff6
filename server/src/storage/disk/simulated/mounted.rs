//! The two disks that the backup tools use: that of a running node, and that of its backups.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::storage::disk::{Disk, DiskFile};

#[derive(Debug)]
pub(crate) struct Mounted {
    /// The data directory, which is on the disk `node`.
    pub(crate) data: PathBuf,
    pub(crate) node: Arc<dyn Disk>,
    pub(crate) other: Arc<dyn Disk>,
}

impl Mounted {
    fn disk(&self, path: &Path) -> &dyn Disk {
        if path.starts_with(&self.data) { &*self.node } else { &*self.other }
    }
}

impl Disk for Mounted {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).open(path)
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).open_read(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk(path).remove(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.disk(path).remove_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk(path).list(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.disk(path).create_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.disk(path).sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk(path).lock(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk(path).free_bytes(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk(from).rename(from, to)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        match path == self.data.join("LOCK") {
            true => Err(io::ErrorKind::WouldBlock.into()),
            false => self.disk(path).lock_shared(path),
        }
    }
}
