//! Writes zeros ahead of the log in a new file, where that makes syncs faster.
//!
//! The first write to a reserved block must also record that the block is in use. With a journal, such a sync takes
//! three serial writes of the device on ext4, and two on XFS. A batch that carries a *piece* of zeros behind it pays
//! that once for all batches that overwrite the piece. But the disk then gets each byte twice, which is a loss if
//! the disk is short of bandwidth, or records blocks cheaply.
//!
//! Which effect is larger depends on the disk and on the load. So the log measures both ways, and uses the faster one.
//! A *round* is a series of batches that are written in one way: those that use one piece, or a few without zeros.
//! The way that is not in use gets another round when its result is outdated.
//!
//! Nothing here matters for safety. The file is blank after its last batch, with or without these zeros.

use std::mem;
use std::time::Duration;

use super::ActiveSegment;
use super::format::{BATCH_HEADER_BYTES, BatchKind};
use super::layout::BLOCK_BYTES;

/// A piece lasts for this many batches of one entry. Larger pieces would raise the p99 latency of a single writer.
const PIECE_BATCHES: u64 = 16;

const PIECE_BYTES_MIN: u64 = PIECE_BATCHES * BLOCK_BYTES;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// The longest time that a piece may take, even on a disk whose syncs spend all their time on bytes.
const PIECE_TIME_MAX: Duration = Duration::from_millis(200);

/// A load that needs no larger piece than this is light, and always gets zeros. Its disk has time to spare, so only the
/// time of the usual sync matters, and not the mean.
const LIGHT_PIECE_BYTES_MAX: u64 = 4 * PIECE_BYTES_MIN;

/// A round without zeros has this many batches. A piece is written only if it lasts for half as many.
const ROUND_BATCHES: u64 = 8;

/// A result is outdated when the log has written this many pieces' worth of bytes. So the slower way gets at most one
/// byte in 64.
const RESULT_LIFETIME_PIECES: u64 = 64;

/// A result is also outdated when batches have grown or shrunk by this factor.
const RESULT_SIZE_FACTOR: u64 = 4;

/// Decides how many zeros follow a batch.
#[derive(Default)]
pub(super) struct ZeroFill {
    /// The size of the current round's piece; 0 in a round without zeros.
    piece_bytes: u64,
    round: Round,
    with_zeros: Results,
    without_zeros: Results,
    /// The bytes of all finished rounds. The age of a result is counted in these.
    written_bytes: u64,
}

impl ZeroFill {
    /// The number of zeros that follow the next batch of `segment`, which has `batch_bytes`.
    pub(super) fn bytes_after(&mut self, segment: &ActiveSegment, kind: BatchKind, batch_bytes: u64) -> u64 {
        let end = segment.tail.offset + batch_bytes;
        // No client waits for a mark, so a mark writes the next zeros before a batch of entries has to.
        let wanted_end = if kind == BatchKind::Entries { end } else { end + PIECE_BYTES_MIN / 4 };
        if wanted_end <= segment.written_end {
            return 0;
        }
        let Some(more_bytes) = self.next_piece_bytes(batch_bytes).checked_sub(PIECE_BYTES_MIN) else {
            return 0;
        };
        let piece_end = wanted_end.next_multiple_of(PIECE_BYTES_MIN) + more_bytes;
        // The zeros end within the file, because a write that extends the file cannot be direct.
        piece_end.min(segment.tail.size / BLOCK_BYTES * BLOCK_BYTES).saturating_sub(end)
    }

    /// Records how long a batch of entries took.
    pub(super) fn record(&mut self, entries: u64, payload_bytes: usize, time: Duration) {
        let round = &mut self.round;
        if round.batches == 0 {
            round.first_time = time;
            round.shortest_time = time;
        }
        round.batches += 1;
        round.entries += entries;
        round.bytes += ((BATCH_HEADER_BYTES + payload_bytes) as u64).next_multiple_of(BLOCK_BYTES);
        round.total_time += time;
        round.shortest_time = round.shortest_time.min(time);
    }

    /// The piece for a batch that reaches blocks which were never written; 0 for none.
    fn next_piece_bytes(&mut self, batch_bytes: u64) -> u64 {
        if self.round.batches == 0 {
            // Only this batch tells anything about the load.
            let is_light = PIECE_BATCHES * batch_bytes <= LIGHT_PIECE_BYTES_MAX;
            self.piece_bytes = if is_light { PIECE_BYTES_MIN } else { 0 };
        } else if self.piece_bytes > 0 || self.round.batches >= ROUND_BATCHES {
            let round = mem::take(&mut self.round);
            self.keep_result(&round);
            self.piece_bytes = if self.wants_zeros(&round) { round.piece_bytes() } else { 0 };
        }
        self.piece_bytes
    }

    fn keep_result(&mut self, round: &Round) {
        self.written_bytes += round.bytes;
        // Other work on the machine only ever slows a sync down, so the shortest one says most about the disk.
        let result = RoundResult {
            sync_time: round.shortest_time,
            batch_bytes: round.batch_bytes(),
            outdated_at: self.written_bytes + RESULT_LIFETIME_PIECES * round.piece_bytes(),
        };
        // A piece that was planned for a much lighter load says nothing about this one.
        let was_piece_suitable = 2 * self.piece_bytes >= round.piece_bytes();
        if self.piece_bytes == 0 {
            self.without_zeros.push(result);
        } else if was_piece_suitable {
            let share_of_piece = round.first_time.div_f64(round.batches as f64);
            self.with_zeros.push(RoundResult { sync_time: result.sync_time + share_of_piece, ..result });
        }
    }

    /// Whether the next round gets zeros, if its load is like that of `last_round`.
    fn wants_zeros(&self, last_round: &Round) -> bool {
        if last_round.wanted_piece_bytes() <= LIGHT_PIECE_BYTES_MAX {
            return true;
        }
        let batch_bytes = last_round.batch_bytes();
        if last_round.piece_bytes() < ROUND_BATCHES / 2 * batch_bytes {
            return false;
        }
        let sync_time = |results: &Results| results.sync_time(batch_bytes, self.written_bytes);
        match (sync_time(&self.with_zeros), sync_time(&self.without_zeros)) {
            (None, _) => true,
            (_, None) => false,
            // Zeros also cost CPU time and wear, so they must save a quarter of the time.
            (Some(with_zeros), Some(without_zeros)) => 4 * with_zeros < 3 * without_zeros,
        }
    }
}

/// The batches of entries in a round.
#[derive(Default)]
struct Round {
    batches: u64,
    entries: u64,
    bytes: u64,
    total_time: Duration,
    shortest_time: Duration,
    /// The time of the first batch. In a round with zeros, this is the batch that carries them.
    first_time: Duration,
}

impl Round {
    fn batch_bytes(&self) -> u64 {
        self.bytes / self.batches
    }

    /// The piece that suits this load. Each entry counts as at least a block, as it would if it were written alone.
    /// So the cost of beginning a piece falls as more clients wait for each sync.
    fn wanted_piece_bytes(&self) -> u64 {
        PIECE_BATCHES * self.bytes.max(self.entries * BLOCK_BYTES) / self.batches
    }

    /// The wanted piece, within its limits of size and time.
    fn piece_bytes(&self) -> u64 {
        // The conversion saturates if the round took no time.
        let affordable_bytes = (self.bytes as f64 * PIECE_TIME_MAX.div_duration_f64(self.total_time)) as u64;
        let bytes = self.wanted_piece_bytes().min(affordable_bytes).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
        bytes / BLOCK_BYTES * BLOCK_BYTES
    }
}

/// The time of a sync in one round, including its share of the zeros.
#[derive(Clone, Copy)]
struct RoundResult {
    sync_time: Duration,
    batch_bytes: u64,
    /// A value of [`ZeroFill::written_bytes`].
    outdated_at: u64,
}

/// The last results of one way, of which the best counts. A new segment spoils two of them, as it cuts one round short
/// and delays the next, and a stall may spoil a third.
#[derive(Default)]
struct Results([Option<RoundResult>; 4]);

impl Results {
    fn push(&mut self, result: RoundResult) {
        self.0.rotate_right(1);
        self.0[0] = Some(result);
    }

    /// The time of a sync with `batch_bytes`; `None` if the results are outdated.
    fn sync_time(&self, batch_bytes: u64, written_bytes: u64) -> Option<Duration> {
        let similar_sizes = batch_bytes / RESULT_SIZE_FACTOR..=batch_bytes * RESULT_SIZE_FACTOR;
        let is_current = |result: &&RoundResult| {
            written_bytes < result.outdated_at && similar_sizes.contains(&result.batch_bytes)
        };
        self.0.iter().flatten().filter(is_current).map(|result| result.sync_time).min()
    }
}

#[cfg(test)]
mod tests;
