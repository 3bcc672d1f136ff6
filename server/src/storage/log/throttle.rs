//! Slows the log down as it nears its [quota](super::LogQuota), so that the node has the time to free space.
//!
//! Freeing space takes as long as reading or writing a checkpoint. A log at full speed would reach its quota first, and
//! then all writes would wait. Instead, each batch is followed by a pause, and the node sees a disk that gets slower.
//! Overload control then holds heavy writers back, and no batch waits for long.
//!
//! The rate falls with the square of the remaining space. So after t seconds, 1/(1 + t) of the space is left: a large
//! checkpoint gets minutes, and a small one costs little.

use std::time::Duration;

use super::format::batch_bytes;
use super::{Durable, Log};

/// How a log slows down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Throttle {
    /// The remaining space at which the pauses begin.
    pub(crate) below_bytes: u64,
    /// A pause makes no sync longer than this, or the disk would count as stalled.
    pub(crate) sync_max: Duration,
}

impl Throttle {
    fn pause(self, batch_bytes: u64, sync: Duration, remaining_bytes: u64) -> Duration {
        if remaining_bytes >= self.below_bytes {
            return Duration::ZERO;
        }
        let bytes_per_second = (remaining_bytes as f64).powi(2) / self.below_bytes as f64;
        let pause_max = self.sync_max.saturating_sub(sync);
        Duration::from_secs_f64((batch_bytes as f64 / bytes_per_second).min(pause_max.as_secs_f64()))
    }
}

impl Log {
    /// How long to wait before the batch that was just written is reported.
    pub(super) fn pause_after(&self, batch: &Durable) -> Duration {
        let quota = self.shared.lock().quota;
        let Some(throttle) = quota.throttle else { return Duration::ZERO };
        let unwritten_bytes = self.active.end().saturating_sub(self.active.tail.offset);
        let remaining_bytes = quota.bytes.saturating_sub(self.reader().bytes()) + unwritten_bytes;
        throttle.pause(batch_bytes(self.active.layout, batch.bytes as usize), batch.sync, remaining_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const THROTTLE: Throttle = Throttle { below_bytes: 64 * MIB, sync_max: Duration::from_secs(1) };

    #[test]
    fn a_log_with_enough_space_does_not_pause() {
        assert_eq!(THROTTLE.pause(8 * MIB, Duration::ZERO, 64 * MIB), Duration::ZERO);
    }

    #[test]
    fn a_heavy_load_needs_a_minute_to_fill_the_space_and_a_light_write_waits_little_meanwhile() {
        let (mut remaining_bytes, mut time) = (64 * MIB, Duration::ZERO);
        while remaining_bytes > MIB {
            remaining_bytes -= 16 << 10;
            time += THROTTLE.pause(16 << 10, Duration::ZERO, remaining_bytes);
        }
        assert_eq!(time.as_secs(), 63);
        assert_eq!(THROTTLE.pause(4 << 10, Duration::ZERO, 8 * MIB).as_millis(), 3);
    }

    #[test]
    fn no_pause_makes_a_sync_look_like_a_stall() {
        for remaining_bytes in [0, 1, MIB] {
            let pause_after =
                |sync_ms| THROTTLE.pause(8 * MIB, Duration::from_millis(sync_ms), remaining_bytes);
            assert_eq!([0, 750, 1500].map(pause_after), [1000, 250, 0].map(Duration::from_millis));
        }
    }
}
