//! Writes batches past the page cache, each with one system call that also makes it durable.
//!
//! Such a write must consist of whole blocks, and its memory must be aligned like one. Batches are aligned only
//! to sectors. So each write repeats the beginning of its first block, and fills its last block with the zeros
//! that are there already. The disk gets the same blocks as from the page cache, so a crash tears them in the
//! same ways.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::pace::BLOCK_BYTES;
use crate::disk::{Disk, DiskFile, is_shortage};

const BLOCK: usize = BLOCK_BYTES as usize;

/// Bytes whose address is a multiple of the size of a block.
#[derive(Default)]
pub(super) struct Aligned {
    memory: Vec<u8>,
}

impl Aligned {
    /// Returns `length` bytes. They are zeros, except where earlier callers have changed them.
    pub(super) fn bytes(&mut self, length: usize) -> &mut [u8] {
        if self.memory.len() < length + BLOCK {
            self.memory = vec![0; length + BLOCK];
        }
        let start = self.memory.as_ptr().addr().wrapping_neg() % BLOCK;
        &mut self.memory[start..start + length]
    }
}

/// A segment's file, opened for direct writes at its end.
pub(super) struct Direct {
    file: Arc<dyn DiskFile>,
    /// The bytes from the beginning of the block in which the next batch begins, up to that batch.
    head: Vec<u8>,
    blocks: Aligned,
}

impl Direct {
    /// Opens the segment at `path`, whose next batch begins at `offset`. `cached` is the same file, opened in the
    /// usual way. Returns `None` if direct writes are not possible.
    pub(super) fn open(disk: &dyn Disk, path: &Path, cached: &dyn DiskFile, offset: u64) -> Option<Self> {
        let file = disk.open_direct(path).ok()?;
        let mut head = vec![0; (offset % BLOCK_BYTES) as usize];
        cached.read_exact_at(&mut head, offset - offset % BLOCK_BYTES).ok()?;
        Some(Self { file, head, blocks: Aligned::default() })
    }

    /// Durably writes a batch at `offset`, where the previous one ends.
    pub(super) fn append(&mut self, batch: &[u8], offset: u64) -> io::Result<()> {
        let (start, end) = (self.head.len(), self.head.len() + batch.len());
        assert_eq!(start as u64, offset % BLOCK_BYTES, "a batch follows the previous one");
        let blocks = self.blocks.bytes(end.next_multiple_of(BLOCK));
        blocks[..start].copy_from_slice(&self.head);
        blocks[start..end].copy_from_slice(batch);
        blocks[end..].fill(0);
        self.file.write_all_at(blocks, offset - start as u64)?;
        self.head.clear();
        self.head.extend_from_slice(&blocks[end - end % BLOCK..end]);
        Ok(())
    }
}

/// Whether a direct write has failed for a reason that says nothing against the disk: the file system wants
/// another alignment, or something has run out. The same bytes may then be written through the page cache.
pub(super) fn is_declined(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput || is_shortage(error)
}
