//! Reads beyond a sector of a segment's file that the disk cannot read.
//!
//! # Limits
//!
//! The log avoids a bad block that a start has found by beginning the next segment. It cannot do so if the segment
//! has no entry yet, if a truncation must be recorded just before the block, or if the disk is full. The write can
//! then fail, as it can at a bad block that no start has found. The node stops, and the next start takes the block
//! for damage, although no entry is lost.

use std::io;

use super::layout::Layout;
use crate::storage::disk::DiskFile;

/// The maximum number of bytes that are read from a segment file. It is twice the maximum size of a new
/// segment, [`SEGMENT_BYTES_MAX`](super::SEGMENT_BYTES_MAX).
pub(super) const FILE_BYTES_MAX: usize = 2 << 30;

/// How many bytes to skip in each attempt to read what follows a bad sector. The numbers grow because the
/// system reads many blocks at once, so the blocks around a bad sector often cannot be read either.
const SKIP_DISTANCES: [u64; 4] = [4 << 10, 32 << 10, 256 << 10, 2 << 20];

/// The offset of the first sector that the disk cannot read, and the disk's error.
pub(super) type BadSector = (u64, io::Error);

/// Whether a file of `length` bytes is blank after the unreadable sector at `bad_offset`.
pub(super) fn is_blank_after(file: &dyn DiskFile, layout: Layout, bad_offset: u64, length: u64) -> bool {
    let is_blank = SKIP_DISTANCES.into_iter().find_map(|skipped_bytes| {
        let from = bad_offset + skipped_bytes;
        let mut rest = vec![0; length.saturating_sub(from) as usize];
        let is_readable = file.read_exact_at(&mut rest, from).is_ok();
        layout.clear_stale_sectors(&mut rest, from);
        let is_zero = rest.iter().all(|byte| *byte == 0);
        // Even a failed read may have returned some data, which proves that the file is not blank. Zeros prove
        // something only if the whole read has succeeded.
        (is_readable || !is_zero).then_some(is_zero)
    });
    // A part that cannot be read at all may contain batches, so it does not count as blank.
    is_blank == Some(true)
}
