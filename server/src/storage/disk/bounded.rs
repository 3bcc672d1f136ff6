//! For tests: the real disk, but with a limited amount of free space. Removing a file frees its space.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Call, Disk, Hook, RealDisk};

const BLOCK_BYTES: u64 = 4096;

/// The real disk, for tests that use only the files in `directory`. These files can fill at most `blocks`
/// blocks.
#[derive(Clone, Debug)]
pub(crate) struct BoundedDisk {
    directory: PathBuf,
    blocks: u64,
}

fn blocks(bytes: u64) -> u64 {
    bytes.div_ceil(BLOCK_BYTES)
}

impl BoundedDisk {
    /// Creates a disk on which the files in `directory` can grow by `bytes` bytes in total.
    pub(crate) fn with_room(directory: &Path, bytes: u64) -> Self {
        let mut disk = Self { directory: directory.to_owned(), blocks: 0 };
        disk.blocks = disk.taken() + blocks(bytes);
        disk
    }

    fn taken(&self) -> u64 {
        let files = fs::read_dir(&self.directory).unwrap();
        files.map(|file| blocks(file.unwrap().metadata().unwrap().len())).sum()
    }
}

impl Hook for BoundedDisk {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(&self, call: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        if let Call::Write(file, end) | Call::Allocate(file, end) = call {
            let more = blocks(end).saturating_sub(blocks(file.length()?));
            if more > 0 && self.taken() + more > self.blocks {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        pass()
    }
}
