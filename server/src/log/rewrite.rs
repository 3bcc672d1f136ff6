//! Makes bytes durable that an earlier process has written (R18).
//!
//! A sync is not enough. After a failed sync, pages count as clean although the disk lacks them, so they must be
//! written again. But a power cut during a write may destroy its block, which may have acknowledged entries. So
//! where the page cache can be bypassed, a block is written only if the disk has something else.

use std::io;
use std::ops::Range;

use super::direct::Aligned;
use super::layout::BLOCK_BYTES;
use crate::disk::DiskFile;

/// The maximum number of bytes that recovery writes at once.
pub(super) const REWRITE_BYTES: u64 = 1 << 20;

/// Makes a range of `file` durable. `direct` is the same file without the page cache.
pub(super) fn rewrite(
    file: &dyn DiskFile,
    direct: Option<&dyn DiskFile>,
    range: Range<u64>,
) -> io::Result<()> {
    const BLOCK: usize = BLOCK_BYTES as usize;
    let (mut cached, mut stored) = (Vec::new(), Aligned::default());
    let start = if direct.is_some() { range.start - range.start % BLOCK_BYTES } else { range.start };
    for offset in (start..range.end).step_by(REWRITE_BYTES as usize) {
        cached.resize((range.end - offset).min(REWRITE_BYTES) as usize, 0);
        file.read_exact_at(&mut cached, offset)?;
        let stored = stored.bytes(cached.len().next_multiple_of(BLOCK));
        if direct.is_none_or(|direct| direct.read_exact_at(stored, offset).is_err()) {
            file.write_all_at(&cached, offset)?;
            continue;
        }
        let blocks = cached.chunks(BLOCK).zip(stored.chunks(BLOCK));
        for ((cached, stored), offset) in blocks.zip((offset..).step_by(BLOCK)) {
            if !stored.starts_with(cached) {
                file.write_all_at(cached, offset)?;
            }
        }
    }
    // What the disk has shown may be only in its own cache.
    file.sync_data()
}
