//! Helpers for writes that bypass the page cache, each with one system call that also makes it durable. Such a
//! write must consist of whole blocks, and its memory must be aligned like one.

use std::io;

use super::layout::BLOCK_BYTES;
use crate::storage::disk::is_shortage;

const BLOCK: usize = BLOCK_BYTES as usize;

/// Bytes whose address is a multiple of the size of a block.
#[derive(Default)]
pub(super) struct AlignedBuffer {
    memory: Vec<u8>,
}

impl AlignedBuffer {
    /// Returns `length` bytes. They are zeros, except where earlier callers have changed them.
    pub(super) fn bytes(&mut self, length: usize) -> &mut [u8] {
        // A `Vec` cannot be asked for an alignment. With one extra block, it contains an aligned range at any
        // address.
        if self.memory.len() < length + BLOCK {
            self.memory = vec![0; length + BLOCK];
        }
        // The negated address, modulo the block size, is the distance to the next block boundary.
        let start = self.memory.as_ptr().addr().wrapping_neg() % BLOCK;
        &mut self.memory[start..start + length]
    }
}

/// Whether a direct write has failed for a reason that says nothing against the disk: the file system wants
/// another alignment, or something has run out. The same bytes may then be written through the page cache.
pub(super) fn may_retry_buffered(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput || is_shortage(error)
}
