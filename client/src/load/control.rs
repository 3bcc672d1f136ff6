//! Observes and stops a running load test. This uses only atomic variables, so it does not disturb the
//! measurement.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use super::generator::Found;

/// Observes and stops a load test from any thread. All clones belong to the same load test.
#[derive(Clone, Debug, Default)]
pub struct Control(Arc<ControlState>);

#[derive(Debug, Default)]
struct ControlState {
    acknowledged: AtomicU64,
    missed: AtomicU64,
    stale: AtomicU64,
    stop: AtomicBool,
    measuring_since: OnceLock<Instant>,
    /// The calls per second, as the bits of an `f64`.
    per_second: AtomicU64,
    p50_us: AtomicU64,
    p99_us: AtomicU64,
}

/// Results of a running load test for the latest complete second. They are available during the warm-up, too.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Live {
    /// Acknowledged writes and reads per second.
    pub per_second: f64,
    /// The median latency in microseconds of the calls that were due in this second and have ended; 0 if
    /// there are none.
    pub p50_us: u64,
    /// The 99th percentile of the latency in microseconds, for the same calls as `p50_us`.
    pub p99_us: u64,
}

impl Control {
    /// The number of acknowledged calls so far: writes and reads, warm-up included.
    pub fn acknowledged(&self) -> u64 {
        self.0.acknowledged.load(Ordering::Relaxed)
    }

    /// The number of reads so far that [found](super::Connection::find) no value, warm-up included.
    pub fn missed(&self) -> u64 {
        self.0.missed.load(Ordering::Relaxed)
    }

    /// The number of reads so far that missed a write which was acknowledged before they were sent, warm-up included.
    /// Only reads that tell their [revision](super::Connection::look_up) can count.
    pub fn stale(&self) -> u64 {
        self.0.stale.load(Ordering::Relaxed)
    }

    /// Ends the load test early. No further calls are made. When the calls in flight have ended,
    /// [`run`](super::run) returns the results so far.
    pub fn stop(&self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }

    /// When the measurement began; `None` during the warm-up.
    pub fn measuring_since(&self) -> Option<Instant> {
        self.0.measuring_since.get().copied()
    }

    /// Results of the latest complete second. They are all 0 during the first second.
    pub fn live(&self) -> Live {
        Live {
            per_second: f64::from_bits(self.0.per_second.load(Ordering::Relaxed)),
            p50_us: self.0.p50_us.load(Ordering::Relaxed),
            p99_us: self.0.p99_us.load(Ordering::Relaxed),
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0.stop.load(Ordering::Relaxed)
    }

    pub(super) fn acknowledge(&self) {
        self.0.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts what a read has found. `acknowledged` is the key's highest acknowledged revision when it was sent, or 0.
    pub(super) fn count_read(&self, found: Found, acknowledged: u64) {
        if matches!(found, Found::Revision(None) | Found::Unnumbered { has_value: false }) {
            self.0.missed.fetch_add(1, Ordering::Relaxed);
        }
        if matches!(found, Found::Revision(revision) if revision.unwrap_or(0) < acknowledged) {
            self.0.stale.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Stores when the measurement began. Only the first call of this function has an effect.
    pub(super) fn measure_since(&self, began: Instant) {
        self.0.measuring_since.get_or_init(|| began);
    }

    pub(super) fn show(&self, live: Live) {
        self.0.per_second.store(live.per_second.to_bits(), Ordering::Relaxed);
        self.0.p50_us.store(live.p50_us, Ordering::Relaxed);
        self.0.p99_us.store(live.p99_us, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_stale_only_if_it_finds_less_than_was_acknowledged() {
        for (found, acknowledged, missed, stale) in [
            (Found::Revision(Some(6)), 7, 0, 1),
            (Found::Revision(Some(7)), 7, 0, 0),
            (Found::Revision(Some(8)), 7, 0, 0),
            (Found::Revision(None), 7, 1, 1),
            (Found::Revision(None), 0, 1, 0),
            (Found::Unnumbered { has_value: true }, 7, 0, 0),
            (Found::Unnumbered { has_value: false }, 7, 1, 0),
        ] {
            let control = Control::default();
            control.count_read(found, acknowledged);
            assert_eq!((control.missed(), control.stale()), (missed, stale), "{found:?} of {acknowledged}");
        }
    }
}
