//! Makes bytes durable that an earlier process has written (R18).
//!
//! A sync is not enough. After a failed sync, pages count as clean although the disk lacks them, so they must be
//! written again. But a power cut during a write may destroy its block, which may have acknowledged entries. So
//! where the page cache can be bypassed, a block is written only if the disk has something else.

use std::io;
use std::ops::Range;

use super::direct::AlignedBuffer;
use super::layout::BLOCK_BYTES;
use crate::storage::disk::DiskFile;

/// The maximum number of bytes that recovery writes at once.
pub(super) const REWRITE_BYTES_MAX: u64 = 1 << 20;

/// Makes a range of `file` durable. `direct_file` is the same file without the page cache.
pub(super) fn rewrite(
    file: &dyn DiskFile,
    direct_file: Option<&dyn DiskFile>,
    range: Range<u64>,
) -> io::Result<()> {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let mut cached_bytes = Vec::new();
    let mut direct_buffer = AlignedBuffer::default();
    // A direct read must begin and end at a block boundary.
    let start = if direct_file.is_some() { range.start - range.start % BLOCK_BYTES } else { range.start };
    for offset in (start..range.end).step_by(REWRITE_BYTES_MAX as usize) {
        cached_bytes.resize((range.end - offset).min(REWRITE_BYTES_MAX) as usize, 0);
        file.read_exact_at(&mut cached_bytes, offset)?;
        let disk_bytes = direct_buffer.bytes(cached_bytes.len().next_multiple_of(BLOCK));
        // Without a direct read, it is unknown which blocks the disk lacks, so all are written.
        if direct_file.is_none_or(|direct_file| direct_file.read_exact_at(disk_bytes, offset).is_err()) {
            file.write_all_at(&cached_bytes, offset)?;
            continue;
        }
        let blocks = cached_bytes.chunks(BLOCK).zip(disk_bytes.chunks(BLOCK));
        for ((cached_block, disk_block), offset) in blocks.zip((offset..).step_by(BLOCK)) {
            // In a packed segment the range may end within a block, so the last cached block may be shorter.
            if !disk_block.starts_with(cached_block) {
                file.write_all_at(cached_block, offset)?;
            }
        }
    }
    // What the disk has shown may be only in its own cache.
    file.sync_data()
}
