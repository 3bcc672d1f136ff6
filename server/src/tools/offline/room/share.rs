//! The disk as the archive sees it: full as soon as the node needs the rest.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use super::BLOCK_BYTES;
use crate::storage::disk::{Call, CutDisk, Disk, Hook};

/// A disk on which files can grow only by so much.
#[derive(Clone, Debug)]
pub(in crate::tools::offline) struct Share {
    disk: CutDisk,
    left_bytes: Arc<AtomicI64>,
}

impl Share {
    pub(super) fn new(disk: CutDisk, left_bytes: i64) -> Self {
        Self { disk, left_bytes: Arc::new(left_bytes.into()) }
    }

    /// Negative if the archive has more than its share.
    pub(super) fn left_bytes(&self) -> i64 {
        self.left_bytes.load(Relaxed)
    }

    /// Counts removed files. A new measurement would not do, as some file systems show their space late.
    pub(super) fn add(&self, bytes: u64) {
        self.left_bytes.store(self.left_bytes().saturating_add_unsigned(bytes), Relaxed);
    }

    /// Fails as a full disk does, unless so much is left.
    pub(in crate::tools::offline) fn take(&self, bytes: u64) -> io::Result<()> {
        let left = self.left_bytes().saturating_sub_unsigned(bytes);
        if left < 0 {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the node needs the rest of this disk"));
        }
        self.left_bytes.store(left, Relaxed);
        Ok(())
    }
}

impl Hook for Share {
    fn inner(&self) -> &dyn Disk {
        &self.disk
    }

    fn around<T>(&self, call: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        if let Call::Write(file, end) | Call::Allocate(file, end) = call {
            let allocated = file.length()?.next_multiple_of(BLOCK_BYTES);
            self.take(end.next_multiple_of(BLOCK_BYTES).saturating_sub(allocated))?;
        }
        pass()
    }
}
