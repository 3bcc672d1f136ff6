//! Decides how large the next segment is, and how much of its file must already be filled with zeros. The
//! next file is filled at the pace of the current segment: when the segment is half full, half of the file is
//! ready. So the zeros rarely disturb a log with few writes. A log with many writes gets its next segment in
//! time. A log that hardly grows uses little disk space.
//!
//! The first segments are small, and a busy log fills them within moments. Syncs are slower while zeros are
//! written, and with small segments a busy log would need new zeros all the time. So it soon gets a segment
//! of the configured size, whose file is filled quickly. After that, no zeros disturb the log for a while.

use super::format::SEGMENT_HEADER_BYTES;
use super::segment::Tail;

/// A log is busy if its batches have at least this many bytes on average. The file of its next segment is
/// then filled with zeros faster.
const BUSY_BATCH_BYTES: u64 = 4 << 10;

/// The number of batches after which their average size is meaningful.
const BUSY_BATCHES_MIN: u64 = 8;

/// The block size of common file systems in bytes.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// The next segment's file is filled with zeros in pieces, and each piece is synced. This is the usual size
/// of a piece in bytes. If the log syncs its current segment at the same time, it has to wait for the piece.
const PIECE_BYTES: u64 = 64 << 10;

/// The next segment's file is filled with zeros in pieces, and each piece is synced. This is the maximum size
/// of a piece in bytes. Only a busy log needs such large pieces.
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

/// Measures how far the log has filled its current segment: from the offset `from`, where the measurement
/// began, to the offset `to`, where the next segment must be ready.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    from: u64,
    /// The offset at which the next segment must be ready. It is slightly before the end of the current
    /// segment, so that the log does not have to wait for the next one.
    to: u64,
    /// The offset at which the log's last batch ends.
    at: u64,
    /// The number of batches that the log has written after the offset `from`.
    batches: u64,
    /// The size in bytes that the next segment should have. It is about twice the space that was left in the
    /// current segment when the measurement began. A much larger file could not be filled with zeros in time
    /// without slowing the log down. But a log with large batches gets the full size, `bytes_max`.
    pub(super) bytes: u64,
    /// The configured size of segments in bytes.
    bytes_max: u64,
}

impl Pace {
    /// Begins to measure the log's progress at `tail`, the end of the current segment's last batch.
    pub(super) fn new(tail: &Tail, bytes_max: u64) -> Self {
        let left = tail.size.saturating_sub(tail.offset);
        let bytes = next_bytes(left + SEGMENT_HEADER_BYTES as u64, bytes_max);
        let (from, to) = (tail.offset, tail.offset + left - left / 8);
        Self { from, to, at: from, batches: 0, bytes, bytes_max }
    }

    /// Records that the log has written a batch that ends at `offset`.
    pub(super) fn reach(&mut self, offset: u64) {
        self.at = offset;
        self.batches += 1;
        if self.is_busy() {
            self.bytes = self.bytes_max;
        }
    }

    fn is_busy(&self) -> bool {
        self.batches >= BUSY_BATCHES_MIN
            && self.at.saturating_sub(self.from) >= self.batches * BUSY_BATCH_BYTES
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
        if self.at >= self.to {
            return bytes;
        }
        if self.is_busy() {
            // For each batch that a busy log writes, the next segment's file gets at most one piece of zeros.
            // More zeros would delay the syncs of the log.
            return bytes.min(self.batches * PIECE_BYTES_MAX);
        }
        let (done, all) = (self.at.saturating_sub(self.from), self.to - self.from);
        (u128::from(bytes) * u128::from(done) / u128::from(all)) as u64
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
    fn fill(mut pace: Pace, size: u64, batch: u64) -> (Vec<u64>, bool) {
        let (mut pieces, mut zeros, bytes) = (Vec::new(), 0, pace.bytes);
        while pace.at + batch <= size {
            pace.reach(pace.at + batch);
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
                let (pieces, is_ready) = fill(Pace::new(&tail(size, from), BYTES_MAX), size, 512);
                assert!(is_ready, "{size} from {from}");
                assert!(pieces.iter().all(|piece| *piece <= PIECE_BYTES), "{pieces:?}");
            }
        }
    }

    #[test]
    fn few_writes_of_a_log_with_full_grown_segments_meet_a_piece() {
        let pace = Pace::new(&tail(BYTES_MAX, SEGMENT_HEADER_BYTES as u64), BYTES_MAX);
        let pieces = fill(pace, BYTES_MAX, 512).0.len() as u64;
        assert!(pieces * 100 < BYTES_MAX / 512, "{pieces}");
    }

    #[test]
    fn a_busy_log_causes_one_large_piece_for_each_batch_until_the_next_file_is_ready() {
        let pace = Pace::new(&tail(BYTES_MAX, SEGMENT_HEADER_BYTES as u64), BYTES_MAX);
        for batch in [BUSY_BATCH_BYTES, 1 << 20] {
            let (pieces, is_ready) = fill(pace, BYTES_MAX, batch);
            assert!(is_ready && pieces.len() <= 64 + BUSY_BATCHES_MIN as usize, "{pieces:?}");
            assert!(pieces.iter().all(|piece| *piece <= PIECE_BYTES_MAX), "{pieces:?}");
        }
    }

    #[test]
    fn a_log_that_is_busy_from_the_start_gets_a_full_grown_segment_next() {
        let mut pace = Pace::new(&tail(1 << 20, SEGMENT_HEADER_BYTES as u64), BYTES_MAX);
        for batch in 1..=BUSY_BATCHES_MIN {
            assert_eq!(pace.bytes, 2 << 20, "batch {batch}");
            pace.reach(SEGMENT_HEADER_BYTES as u64 + batch * BUSY_BATCH_BYTES);
        }
        assert_eq!((pace.bytes, pace.piece_end(BYTES_MAX, 0)), (BYTES_MAX, Some(PIECE_BYTES_MAX)));
    }

    #[test]
    fn a_log_of_a_few_entries_causes_no_zeros() {
        let mut pace = Pace::new(&tail(1 << 20, SEGMENT_HEADER_BYTES as u64), BYTES_MAX);
        pace.reach(20 << 10);
        assert_eq!(pace.piece_end(pace.bytes, 0), None);
    }

    #[test]
    fn a_full_segment_wants_the_next_at_once() {
        let pace = Pace::new(&tail(BYTES_MAX, BYTES_MAX + 512), BYTES_MAX);
        assert_eq!((pace.bytes, pace.piece_end(pace.bytes, 0)), (1 << 20, Some(1 << 20)));
    }
}
