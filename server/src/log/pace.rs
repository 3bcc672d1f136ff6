//! Decides how large the next segment is, and how much of a new file for it must already be filled with zeros.
//!
//! A batch that is written into reserved space costs one more disk operation, as the file system must record that
//! the blocks are in use. Zeros save this, but the disk gets the bytes twice. That pays only under a light load,
//! where the time of one sync is all that matters. So only small batches count: when they have filled half of the
//! current segment, half of the next file has zeros. A busy log writes no zeros, and one that hardly grows uses little
//! disk space. Lone writes have a higher p99 latency until the log has segments to use again.

use super::format::SEGMENT_HEADER_BYTES;
use super::layout::BLOCK_BYTES;
use super::segment::Tail;

/// The largest batch for which zeros pay.
const SMALL_BATCH_ENTRIES_MAX: u32 = 4;
const SMALL_BATCH_BYTES_MAX: u64 = 16 << 10;

/// The next segment's file is filled with zeros in pieces, and each piece is synced. This is the usual size
/// of a piece in bytes. If the log syncs its current segment at the same time, it has to wait for the piece.
/// While segments double, more than one lone write in a hundred does, so larger pieces raise the p99.
const PIECE_BYTES: u64 = 128 << 10;

/// The next segment's file is filled with zeros in pieces, and each piece is synced. This is the maximum size
/// of a piece in bytes. Pieces grow only if the zeros have fallen behind.
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// The maximum size of a log's first segment in bytes. A small segment is quickly filled with zeros, so it
/// does not delay the start. It also uses little disk space while there are few entries.
const FIRST_BYTES_MAX: u64 = 1 << 20;

/// The size of a log's first segment in bytes. `bytes_max` is the configured size of segments.
pub(super) fn first_bytes(bytes_max: u64) -> u64 {
    bytes_max.min(FIRST_BYTES_MAX)
}

/// The size of the smallest segment that has room for `needed` bytes. `bytes_max` is the configured size of
/// segments.
pub(super) fn least_bytes(needed: u64, bytes_max: u64) -> u64 {
    needed.next_multiple_of(BLOCK_BYTES).clamp(first_bytes(bytes_max), bytes_max)
}

/// The size of the segment that follows a segment of `bytes` bytes: twice as large, up to the configured size
/// `bytes_max`.
pub(super) fn next_bytes(bytes: u64, bytes_max: u64) -> u64 {
    (2 * bytes).next_multiple_of(BLOCK_BYTES).clamp(first_bytes(bytes_max), bytes_max)
}

/// Measures how far small batches have filled the current segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// The bytes of small batches since the measurement began.
    done: u64,
    /// The value of `done` at which the next file must be complete, slightly before the current segment is full.
    all: u64,
    /// The size in bytes that the next segment should have. It is about twice the space that was left in the
    /// current segment when the measurement began. A much larger file could not be filled with zeros in time
    /// without slowing the log down.
    pub(super) bytes: u64,
}

impl Pace {
    /// Begins to measure the log's progress at `tail`, the end of the current segment's last batch.
    pub(super) fn new(tail: &Tail, bytes_max: u64) -> Self {
        let left = tail.size.saturating_sub(tail.offset);
        Self {
            done: 0,
            all: left - left / 8,
            bytes: next_bytes(left + SEGMENT_HEADER_BYTES as u64, bytes_max),
        }
    }

    /// Records that the log has written a batch with this many entries and bytes.
    pub(super) fn count(&mut self, entries: u32, bytes: u64) {
        if entries <= SMALL_BATCH_ENTRIES_MAX && bytes <= SMALL_BATCH_BYTES_MAX {
            self.done += bytes;
        }
    }

    /// The offset up to which the next segment's file should now be filled with zeros; `None` if the file has
    /// enough zeros for now. The complete file will have `bytes` bytes, and the first `zeros` of them are
    /// written already.
    pub(super) fn piece_end(&self, bytes: u64, zeros: u64) -> Option<u64> {
        let due = self.due(bytes);
        let missing = due.saturating_sub(zeros);
        let worth_it = (bytes / 4).clamp(BLOCK_BYTES, PIECE_BYTES);
        if missing == 0 || missing < worth_it && due < bytes {
            return None;
        }
        let piece = missing.min(PIECE_BYTES_MAX);
        Some(zeros + if piece < worth_it { piece } else { piece - piece % worth_it })
    }

    /// The number of zero bytes that the next segment's file should contain by now. The complete file will
    /// have `bytes` bytes.
    fn due(&self, bytes: u64) -> u64 {
        if self.done >= self.all { bytes } else { bytes * self.done / self.all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: u64 = 64 << 20;

    fn tail(size: u64, offset: u64) -> Tail {
        Tail { size, is_shortened: false, offset, sequence: 0, chain: 0 }
    }

    /// Fills the log's current segment with batches of `batch` bytes. Returns the sizes of the pieces of
    /// zeros that the next segment's file gets meanwhile, and whether that file is ready at the end.
    fn fill(tail: Tail, entries: u32, batch: u64) -> (Vec<u64>, bool) {
        let mut pace = Pace::new(&tail, BYTES_MAX);
        let (mut pieces, mut zeros, bytes) = (Vec::new(), 0, pace.bytes);
        for _ in 0..(tail.size - tail.offset) / batch {
            pace.count(entries, batch);
            while let Some(end) = pace.piece_end(bytes, zeros) {
                assert!(end > zeros);
                pieces.push(end - zeros);
                zeros = end;
            }
        }
        (pieces, zeros == bytes)
    }

    #[test]
    fn segments_grow_from_one_mebibyte_to_their_full_size() {
        let mut bytes = first_bytes(BYTES_MAX);
        let mut sizes = vec![bytes >> 20];
        while bytes < BYTES_MAX {
            bytes = next_bytes(bytes, BYTES_MAX);
            sizes.push(bytes >> 20);
        }
        assert_eq!(sizes, [1, 2, 4, 8, 16, 32, 64]);
    }

    #[test]
    fn the_next_file_is_ready_before_the_segment_is_full_and_comes_in_small_pieces() {
        for size in [1 << 20, 8 << 20, BYTES_MAX, BYTES_MAX - 4096] {
            for from in [SEGMENT_HEADER_BYTES as u64, size / 2, size - size / 10] {
                let (pieces, is_ready) = fill(tail(size, from), 1, BLOCK_BYTES);
                assert!(is_ready, "{size} from {from}");
                assert!(pieces.iter().all(|piece| *piece <= PIECE_BYTES), "{pieces:?}");
            }
        }
    }

    #[test]
    fn large_batches_cause_no_zeros() {
        let tail = tail(BYTES_MAX, SEGMENT_HEADER_BYTES as u64);
        assert_eq!(fill(tail, 1, SMALL_BATCH_BYTES_MAX + BLOCK_BYTES), (vec![], false));
        assert_eq!(fill(tail, SMALL_BATCH_ENTRIES_MAX + 1, BLOCK_BYTES), (vec![], false));
    }

    #[test]
    fn a_log_of_a_few_entries_causes_no_zeros() {
        let mut pace = Pace::new(&tail(1 << 20, SEGMENT_HEADER_BYTES as u64), BYTES_MAX);
        (0..4).for_each(|_| pace.count(1, BLOCK_BYTES));
        assert_eq!(pace.piece_end(pace.bytes, 0), None);
    }

    #[test]
    fn a_full_segment_wants_the_next_at_once() {
        let pace = Pace::new(&tail(BYTES_MAX, BYTES_MAX + 512), BYTES_MAX);
        assert_eq!((pace.bytes, pace.piece_end(pace.bytes, 0)), (1 << 20, Some(1 << 20)));
    }
}
