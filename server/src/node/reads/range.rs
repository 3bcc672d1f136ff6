//! What a node does with the ranges of waiting reads and watches: it limits their size, and matches keys.

use quorate_protocol::request::{InvalidRequest, OwnedRange, Range, RangeEnd};
use quorate_protocol::shard::{Slot, Slots};
use quorate_protocol::{limits, user};

/// Copies a range, with its start and end shortened to one byte more than the longest allowed key. The copy
/// still includes the same keys.
pub(super) fn bounded_copy(range: &Range<'_>) -> OwnedRange {
    let end = match range.end {
        RangeEnd::Open => RangeEnd::Open,
        RangeEnd::Before(end) => RangeEnd::Before(shorten(end)),
        RangeEnd::Prefix(prefix) => RangeEnd::Prefix(shorten(prefix)),
    };
    OwnedRange::from(Range { start: shorten(range.start), end })
}

fn shorten(bound: &[u8]) -> &[u8] {
    &bound[..bound.len().min(limits::KEY_BYTES_MAX + 1)]
}

/// Bytes of memory that a range takes.
pub(super) fn bytes(range: &OwnedRange) -> usize {
    let range = range.borrowed();
    range.start.len() + end_bytes(range.end)
}

/// Bytes of memory that a set of slots takes.
pub(super) fn slots_bytes(slots: Option<&Slots>) -> usize {
    slots.map_or(0, |slots| slots.ranges().count() * 2 * size_of::<Slot>())
}

fn end_bytes(end: RangeEnd<'_>) -> usize {
    match end {
        RangeEnd::Open => 0,
        RangeEnd::Before(end) | RangeEnd::Prefix(end) => end.len(),
    }
}

/// Whether a watch of a range reports changes of a key.
pub(super) fn includes(range: &OwnedRange, key: &[u8]) -> bool {
    let range = range.borrowed();
    key >= range.start && range.end.includes(key) && !user::is_hidden(&range, key)
}

/// Checks that the start and the end of a range are not too long.
pub(super) fn check(range: &Range<'_>) -> Result<(), InvalidRequest> {
    match range.start.len().max(end_bytes(range.end)) {
        // A range may begin directly after the longest possible key. Its start is then one byte longer than
        // that key.
        length if length > limits::KEY_BYTES_MAX + 1 => Err(InvalidRequest::KeyTooLong(length)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_that_is_kept_takes_no_more_than_the_longest_keys_and_includes_the_same() {
        let long = [&[7; limits::KEY_BYTES_MAX][..], &[9; 100_000]].concat();
        let longest = &long[..limits::KEY_BYTES_MAX];
        let ranges = [
            (&long[..], RangeEnd::Open),
            (&[], RangeEnd::Before(&long)),
            (&[], RangeEnd::Prefix(&long)),
            (&long, RangeEnd::Before(&long)),
        ];
        for (start, end) in ranges {
            let range = Range { start, end };
            let owned = bounded_copy(&range);
            assert!(bytes(&owned) <= 2 * (limits::KEY_BYTES_MAX + 1), "{} bytes", bytes(&owned));
            for key in [&longest[..1], longest, &[7; 10], &[8], &[6; limits::KEY_BYTES_MAX]] {
                assert_eq!(includes(&owned, key), key >= range.start && range.end.includes(key));
            }
        }
    }
}
