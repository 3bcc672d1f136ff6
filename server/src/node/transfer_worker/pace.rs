//! Limits the rate at which a checkpoint is verified, so that the reads do not delay the syncs of the log.

use std::time::{Duration, Instant};

const BYTES_PER_SECOND: u64 = 64 << 20;

/// The bytes that are read between two pauses.
const STEP_BYTES: u64 = 1 << 20;

/// The position and the time at which the present step of a verification began.
pub(super) struct Pace {
    position: u64,
    began: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { position: 0, began: now }
    }

    /// How long to wait after the file was read up to `position`. Its first `urgent_bytes` have no limit.
    pub(super) fn pause(&mut self, position: u64, urgent_bytes: u64, now: Instant) -> Duration {
        let bytes = position - self.position;
        if bytes < STEP_BYTES {
            return Duration::ZERO;
        }
        let step = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND as f64);
        let began = if position <= urgent_bytes { now } else { now.max(self.began + step) };
        *self = Self { position, began };
        began - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The sum of all pauses in 256 MiB, on a device that needs `read_time` for each MiB.
    fn pauses(urgent_bytes: u64, read_time: Duration) -> Duration {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        let pauses = (1..=256).map(|mib| {
            let pause = pace.pause(mib * MIB, urgent_bytes, now + read_time);
            now += read_time + pause;
            pause
        });
        pauses.sum()
    }

    #[test]
    fn only_the_bytes_after_the_urgent_part_are_limited() {
        for (urgent_bytes, seconds) in [(0, 4), (192 * MIB, 1), (u64::MAX, 0)] {
            assert_eq!(pauses(urgent_bytes, Duration::ZERO), Duration::from_secs(seconds));
        }
    }

    #[test]
    fn a_device_that_is_slower_than_the_limit_gets_no_pauses() {
        assert_eq!(pauses(0, Duration::from_millis(20)), Duration::ZERO);
    }
}
