//! Helpers for writes that bypass the page cache, each with one system call that also makes it durable. Such a
//! write must consist of whole blocks, and its memory must be aligned like one.

use std::io;

use super::ActiveSegment;
use super::layout::BLOCK_BYTES;
use crate::disk::is_shortage;

const BLOCK: usize = BLOCK_BYTES as usize;

/// The largest batch that is followed by zeros.
const SMALL_BATCH_ENTRIES_MAX: u32 = 4;
const SMALL_BATCH_BYTES_MAX: u64 = 16 << 10;

/// Zeros reach to a multiple of this. Larger pieces only move their cost from the p99 latency to the p99.9.
const ZERO_FILL_BYTES: u64 = 64 << 10;

impl ActiveSegment {
    /// The number of zeros that the next batch carries behind it, if it has this many entries and bytes.
    ///
    /// The first write to a reserved block costs one more disk operation, as the file system must record that the block
    /// is in use. Zeros save this for the next batches, but the disk gets the bytes twice. That pays only under a light
    /// load, where the time of one sync is all that matters.
    pub(super) fn zero_fill_bytes(&self, entry_count: u32, bytes: u64) -> u64 {
        let end = self.tail.offset + bytes;
        // No client waits for a mark, so a mark writes the next zeros before a batch of entries has to.
        let wanted_end = end + if entry_count == 0 { ZERO_FILL_BYTES / 4 } else { 0 };
        if wanted_end <= self.written_end
            || entry_count > SMALL_BATCH_ENTRIES_MAX
            || bytes > SMALL_BATCH_BYTES_MAX
        {
            return 0;
        }
        // The zeros end within the file, because a write that extends the file cannot be direct.
        wanted_end
            .next_multiple_of(ZERO_FILL_BYTES)
            .min(self.tail.size / BLOCK_BYTES * BLOCK_BYTES)
            .saturating_sub(end)
    }
}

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
