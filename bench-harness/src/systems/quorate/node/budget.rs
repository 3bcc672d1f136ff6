//! The arithmetic of an emulated volume: what writes cost, and when they are paid for. It reads no clock.
//!
//! Writes count in whole blocks. Adjacent blocks that are written together are one operation for each 256 KiB, as
//! on the SSD volumes of Amazon EBS. Operations and bytes are separate limits, and a write waits for both.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use crate::model::plan::Volume;

const BLOCK_BYTES: u64 = 4 << 10;
const OPERATION_BYTES_MAX: u64 = 256 << 10;

/// The most idle time that a volume makes up for. Without any, a writer that wakes late would not reach the limits.
const CREDIT_MAX: Duration = Duration::from_millis(2);

/// A file keeps about this much of the volume's work unwritten. A kernel keeps many seconds, but then a short run
/// would show a rate that cannot last.
const UNWRITTEN_MS: u64 = 10;

/// The numbers of some blocks of one file.
#[derive(Default)]
pub(super) struct Blocks(BTreeSet<u64>);

impl Blocks {
    /// The blocks that a write touches.
    pub(super) fn of(offset: u64, bytes: usize) -> Self {
        match bytes {
            0 => Self::default(),
            _ => Self((offset / BLOCK_BYTES..(offset + bytes as u64).div_ceil(BLOCK_BYTES)).collect()),
        }
    }

    /// Adds a write to the unwritten blocks of a file. Returns those that must now be written back.
    pub(super) fn buffer(&mut self, write: Self, volume: Volume) -> Self {
        self.0.extend(write.0);
        // Smaller pieces than this would use up the operations before the bytes.
        let piece = (volume.bytes_per_second / volume.operations_per_second).min(OPERATION_BYTES_MAX);
        let pieces = (volume.operations_per_second * UNWRITTEN_MS).div_ceil(1_000);
        if self.bytes() < pieces * piece + BLOCK_BYTES {
            return Self::default();
        }
        // The next append goes on in the last block, which would otherwise count twice.
        let last = Self(self.0.pop_last().into_iter().collect());
        mem::replace(self, last)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.len() as u64 * BLOCK_BYTES
    }

    fn operations(&self) -> u64 {
        let blocks: Vec<_> = self.0.iter().copied().collect();
        let runs = blocks.chunk_by(|block, next| block + 1 == *next);
        runs.map(|run| (run.len() as u64 * BLOCK_BYTES).div_ceil(OPERATION_BYTES_MAX)).sum()
    }
}

/// The times until which a volume's operations and bytes are spent, counted from its start.
#[derive(Debug, Default)]
pub(super) struct Budget {
    operations: Duration,
    bytes: Duration,
}

impl Budget {
    /// Queues blocks behind all earlier ones. Returns when the limits let the last one pass, which may be past.
    pub(super) fn spend(&mut self, blocks: &Blocks, volume: Volume, now: Duration) -> Duration {
        let time = |amount: u64, per_second: u64| Duration::from_secs_f64(amount as f64 / per_second as f64);
        let earliest = now.saturating_sub(CREDIT_MAX);
        self.operations =
            self.operations.max(earliest) + time(blocks.operations(), volume.operations_per_second);
        self.bytes = self.bytes.max(earliest) + time(blocks.bytes(), volume.bytes_per_second);
        // The limit on operations delays only the next operation, so the time of the last one is subtracted.
        self.bytes.max(self.operations.saturating_sub(time(1, volume.operations_per_second)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// The milliseconds after which writes of these sizes have passed a volume that was idle for an hour.
    fn passed_ms(volume: &str, sizes: &[usize]) -> u128 {
        let (volume, mut budget) = (volume.parse().unwrap(), Budget::default());
        let ends = sizes.iter().map(|bytes| budget.spend(&Blocks::of(0, *bytes), volume, HOUR));
        ends.max().unwrap().saturating_sub(HOUR).as_millis()
    }

    #[test]
    fn writes_count_in_whole_blocks_and_adjacent_ones_share_an_operation() {
        for (writes, operations, blocks) in [
            (&[(7, 0)][..], 0, 0),
            (&[(0, 1), (1, 100)], 1, 1),
            (&[(4_095, 2)], 1, 2),
            (&[(0, 1), (8_192, 1)], 2, 2),
            (&[(0, 256 << 10)], 1, 64),
            (&[(1, 1 << 20)], 5, 257),
        ] {
            let mut file = Blocks::default();
            for &(offset, bytes) in writes {
                file.buffer(Blocks::of(offset, bytes), Volume::CLOUD);
            }
            assert_eq!((file.operations(), file.bytes()), (operations, blocks * BLOCK_BYTES), "{writes:?}");
        }
    }

    #[test]
    fn an_idle_volume_lets_one_write_pass_at_once_but_no_burst() {
        assert_eq!(passed_ms("10iops", &[100]), 0);
        assert_eq!(passed_ms("10iops", &[100; 11]), 998);
        assert_eq!(passed_ms("1MiB/s", &[1 << 20]), 998);
    }

    #[test]
    fn both_limits_can_be_used_in_full_at_once() {
        assert_eq!(passed_ms("10iops,1MiB/s", &[996 << 10, 1, 1, 1, 1, 1, 1, 1]), 998);
    }

    #[test]
    fn appends_without_syncs_reach_the_rate_of_the_volume_and_no_more() {
        for (text, bytes) in [("cloud", 125_000_000), ("1MB/s", 1_000_000), ("100iops", 100 << 18)] {
            let (volume, mut now) = (text.parse().unwrap(), Duration::ZERO);
            let (mut budget, mut file) = (Budget::default(), Blocks::default());
            for offset in (0..bytes).step_by(3_000) {
                now = now.max(budget.spend(&file.buffer(Blocks::of(offset, 3_000), volume), volume, now));
            }
            assert!((980..=1_000).contains(&now.as_millis()), "{text}: {now:?}");
        }
    }
}
