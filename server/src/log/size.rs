//! Decides how large the next segment is.

use super::layout::BLOCK_BYTES;

/// The size of a log's first segment, so that a node with few entries takes little space.
const FIRST_BYTES_MAX: u64 = 1 << 20;

/// A segment takes at most this part of the space that is left, as only whole segments can be freed.
const LEFT_PART: u64 = 4;

/// The disk space that the node gives to the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogQuota {
    /// The bytes of all segments.
    pub(crate) bytes: u64,
    /// Whether the log waits at that limit. Otherwise it goes on with segments of the smallest size.
    pub(crate) is_hard_limit: bool,
    /// Whether there is room for [spares](super::spare).
    pub(crate) keeps_spares: bool,
}

impl LogQuota {
    pub(crate) const AMPLE: Self = Self { bytes: u64::MAX, is_hard_limit: false, keeps_spares: true };
}

/// The size of the smallest segment that has room for `needed` bytes. `bytes_max` is the configured size.
pub(super) fn least_bytes(needed: u64, bytes_max: u64) -> u64 {
    needed.next_multiple_of(BLOCK_BYTES).clamp(bytes_max.min(FIRST_BYTES_MAX), bytes_max)
}

/// The size of the segment that follows one of `bytes`, if the log may still take `left` bytes.
pub(super) fn next_bytes(bytes: u64, needed: u64, left: u64, bytes_max: u64) -> u64 {
    least_bytes((2 * bytes.max(needed)).min(left / LEFT_PART).max(needed), bytes_max)
}
