//! Writes zeros ahead of the log in a new file, where that makes syncs faster.
//!
//! The first write to a reserved block must also record that the block is in use. With a journal, such a sync takes
//! three serial writes of the device on ext4, and two on XFS. A batch that carries a *piece* of zeros behind it pays
//! that once for all batches that overwrite the piece. But the disk then gets each byte twice, which is a loss if
//! the disk is short of bandwidth, or records blocks cheaply.
//!
//! Which effect is larger depends on the disk and on the load. So the log measures both ways, and uses the faster one.
//! A *round* is a series of batches that are written in one way: those that use one piece, or a few without zeros.
//! The way that is not in use gets another round when its results are outdated. A reused file needs no zeros, so its
//! batches only prolong the current round.
//!
//! Nothing here matters for safety. The file is blank after its last batch, with or without these zeros.

use std::mem;
use std::time::Duration;

use super::ActiveSegment;
use super::format::{BATCH_HEADER_BYTES, BatchKind};
use super::layout::BLOCK_BYTES;
use crate::storage::stagger::Stagger;

/// A piece has this size for each entry in a batch. The sync that carries a piece is the p99 latency of a single writer,
/// so that piece stays small. Many writers gain more if pieces are rare.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// If a quorum hides the sync that carries a piece, a write is slow only when the pieces of two nodes meet. With pieces
/// of this size, that happens to about one write in a thousand.
const HIDDEN_PIECE_BYTES_MIN: u64 = 512 << 10;

/// The longest time that a piece may take, even on a disk whose syncs spend all their time on bytes.
const PIECE_TIME_MAX: Duration = Duration::from_millis(200);

/// A piece is written only if it lasts for this many batches. So large values get no zeros.
const PIECE_BATCHES_MIN: u64 = 4;

/// A load with no larger batches is light, and always gets zeros. Its disk has time to spare, so only the time of the
/// usual sync matters, and not the mean.
const LIGHT_BATCH_ENTRIES_MAX: u64 = 4;
const LIGHT_BATCH_BYTES_MAX: u64 = PIECE_BYTES_MIN / PIECE_BATCHES_MIN;

/// The length of a round without zeros.
const ROUND_BATCHES: u64 = 8;

/// The bandwidth of an ordinary cloud volume. A throttle may let bursts pass, so one round cannot prove more than this.
const BYTES_PER_SECOND_MAX: f64 = 125e6;

/// A result is outdated when the log has written this many pieces' worth of bytes. So the slower way gets about one
/// byte in 64.
const RESULT_LIFETIME_PIECES: u64 = 64;

/// A result is also outdated when batches have grown or shrunk by this factor.
const RESULT_SIZE_FACTOR: u64 = 4;

/// Decides how many zeros follow a batch.
#[derive(Default)]
pub(super) struct ZeroFill {
    pub(super) stagger: Stagger,
    /// The size of the current round's piece, before its cut; `None` in a round without zeros.
    piece_bytes: Option<u64>,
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
        // A mark is written when the log is idle, so it takes the next zeros before a batch of entries has to.
        let wanted_end = if kind == BatchKind::Entries { end } else { end + LIGHT_BATCH_BYTES_MAX };
        if wanted_end <= segment.written_end {
            return 0;
        }
        self.choose_piece(batch_bytes);
        let Some(piece_bytes) = self.piece_bytes else { return 0 };
        let extra_bytes = piece_bytes - PIECE_BYTES_MIN;
        let piece_end =
            wanted_end.next_multiple_of(PIECE_BYTES_MIN) + extra_bytes - self.stagger.wide_cut(extra_bytes);
        // The zeros end within the file, because a write that extends the file cannot be direct.
        let zero_bytes = (piece_end.min(segment.end()) / BLOCK_BYTES * BLOCK_BYTES).saturating_sub(end);
        if kind == BatchKind::Entries {
            self.round.first_zero_bytes = zero_bytes;
        }
        zero_bytes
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

    /// Decides for a batch that reaches new blocks. That ends a round with zeros.
    fn choose_piece(&mut self, batch_bytes: u64) {
        if self.round.batches == 0 {
            // After a start or a pause, only this batch tells anything about the load.
            self.piece_bytes = (batch_bytes <= LIGHT_BATCH_BYTES_MAX).then_some(PIECE_BYTES_MIN);
        } else if self.piece_bytes.is_some() || self.round.batches >= ROUND_BATCHES {
            let round = mem::take(&mut self.round);
            self.keep_result(&round);
            self.piece_bytes = self.wants_zeros(&round).then(|| round.next_piece_bytes(self.stagger));
        }
    }

    fn keep_result(&mut self, round: &Round) {
        self.written_bytes += round.bytes;
        let result = |sync_time| RoundResult {
            sync_time,
            batch_bytes: round.batch_bytes(),
            outdated_at: self.written_bytes + RESULT_LIFETIME_PIECES * round.suitable_piece_bytes(),
        };
        match self.piece_bytes {
            None => self.without_zeros.push(result(round.shortest_time)),
            // A piece that was chosen for a much lighter load says nothing about this one.
            Some(bytes) if 2 * bytes < round.suitable_piece_bytes() => {}
            Some(_) => self.with_zeros.push(result(round.sync_time_with_zeros())),
        }
    }

    /// Whether the next round gets zeros, if its load is like that of `last_round`.
    fn wants_zeros(&self, last_round: &Round) -> bool {
        if last_round.is_light() {
            return true;
        }
        let batch_bytes = last_round.batch_bytes();
        if last_round.suitable_piece_bytes() < PIECE_BATCHES_MIN * batch_bytes {
            return false;
        }
        let sync_time = |results: &Results| results.sync_time(batch_bytes, self.written_bytes);
        match (sync_time(&self.with_zeros), sync_time(&self.without_zeros)) {
            (None, _) => true,
            // A round without zeros stalls the node, and the small segments of a new log do that often enough. So the
            // first one can wait if the pieces add less than a sixth to a sync.
            (Some(with_zeros), None) => {
                self.written_bytes < RESULT_LIFETIME_PIECES * last_round.suitable_piece_bytes()
                    && 6 * with_zeros < 7 * last_round.shortest_time
            }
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
    /// Other work on the machine only ever slows a sync down, so the shortest one says most about the disk.
    shortest_time: Duration,
    /// The time of the first batch. In a round with zeros, this is the batch that carries them.
    first_time: Duration,
    /// The zeros that the first batch has carried.
    first_zero_bytes: u64,
}

impl Round {
    fn batch_bytes(&self) -> u64 {
        self.bytes / self.batches
    }

    fn is_light(&self) -> bool {
        self.entries / self.batches <= LIGHT_BATCH_ENTRIES_MAX && self.batch_bytes() <= LIGHT_BATCH_BYTES_MAX
    }

    /// The time of a sync, including its share of the piece.
    fn sync_time_with_zeros(&self) -> Duration {
        let measured = self.shortest_time + self.first_time.div_f64(self.batches as f64);
        let throttled = Duration::from_secs_f64(2.0 * self.batch_bytes() as f64 / BYTES_PER_SECOND_MAX);
        measured.max(throttled)
    }

    fn next_piece_bytes(&self, stagger: Stagger) -> u64 {
        if !stagger.hides_stalls() {
            return self.suitable_piece_bytes();
        }
        // The time of the last piece shows which size the disk can afford, also if its latency is high.
        let hidden_bytes =
            HIDDEN_PIECE_BYTES_MIN.min(affordable_bytes(self.first_zero_bytes, self.first_time));
        self.suitable_piece_bytes().max(hidden_bytes)
    }

    /// The size of a piece for this load.
    fn suitable_piece_bytes(&self) -> u64 {
        let wanted_bytes = PIECE_BYTES_MIN * (self.entries / self.batches);
        wanted_bytes
            .min(affordable_bytes(self.bytes, self.total_time))
            .clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}

/// The largest piece for a disk that has written `bytes` in `time`.
fn affordable_bytes(bytes: u64, time: Duration) -> u64 {
    // The conversion saturates if the write took no time.
    (bytes as f64 * PIECE_TIME_MAX.div_duration_f64(time)) as u64
}

/// The time of a sync in one round.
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
