//! Decides how large the next segment is.

use super::Throttle;
use super::layout::BLOCK_BYTES;
use crate::storage::stagger::Stagger;

/// The size of a log's first segment, so that a node with few entries takes little space.
const FIRST_SEGMENT_BYTES_MAX: u64 = 1 << 20;

/// A segment takes at most the remaining space divided by this, as only whole segments can be freed.
const REMAINING_SPACE_DIVISOR: u64 = 4;

/// The disk space that the node gives to the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogQuota {
    /// The bytes of all segments.
    pub(crate) bytes: u64,
    /// Whether the log waits at that limit. Otherwise it continues with segments of the smallest size.
    pub(crate) is_hard_limit: bool,
    /// How the log slows down before that limit, if it does.
    pub(crate) throttle: Option<Throttle>,
    /// Whether there is space for [spares](super::spare).
    pub(crate) may_keep_spares: bool,
}

impl LogQuota {
    pub(crate) const AMPLE: Self =
        Self { bytes: u64::MAX, is_hard_limit: false, throttle: None, may_keep_spares: true };
}

/// The size of the smallest segment that has space for `needed_bytes`. `bytes_max` is the configured size.
pub(super) fn smallest_segment_bytes(needed_bytes: u64, bytes_max: u64) -> u64 {
    needed_bytes.next_multiple_of(BLOCK_BYTES).clamp(bytes_max.min(FIRST_SEGMENT_BYTES_MAX), bytes_max)
}

/// How much earlier than its file of `bytes` the newest of `segments` segments ends.
pub(super) fn cut_bytes(stagger: Stagger, bytes: u64, segments: usize) -> u64 {
    // The growing segments double the length that the first one has used, so they need no wide cut of their own.
    let cut = match segments {
        1 => stagger.wide_cut(bytes.min(FIRST_SEGMENT_BYTES_MAX)),
        _ => stagger.narrow_cut(bytes),
    };
    cut / BLOCK_BYTES * BLOCK_BYTES
}

/// The size of the segment that follows one of `previous_bytes`, if the log may still take `remaining_bytes`.
pub(super) fn next_segment_bytes(
    previous_bytes: u64,
    needed_bytes: u64,
    remaining_bytes: u64,
    bytes_max: u64,
) -> u64 {
    // Doubling keeps a short log small, and lets a long one reach the configured size after a few segments.
    let doubled_bytes = 2 * previous_bytes.max(needed_bytes);
    let share_bytes = remaining_bytes / REMAINING_SPACE_DIVISOR;
    // The batch must fit even if that takes more than a segment's share of the remaining space.
    smallest_segment_bytes(doubled_bytes.min(share_bytes).max(needed_bytes), bytes_max)
}
