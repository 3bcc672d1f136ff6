//! Shows other threads that the event loop runs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// When the event loop was last seen to run.
#[derive(Debug)]
pub(crate) struct Pulse {
    /// The time from which `last_ms` counts. An `Instant` does not count the time in which the machine is
    /// suspended, so the loop does not look dead after a suspension.
    origin: Instant,
    /// Milliseconds since `origin`.
    last_ms: AtomicU64,
}

impl Default for Pulse {
    fn default() -> Self {
        Self { origin: Instant::now(), last_ms: AtomicU64::new(0) }
    }
}

impl Pulse {
    /// The event loop calls this in each iteration, and regularly while it waits for the disk.
    pub(crate) fn beat(&self) {
        self.last_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    /// The time since the last beat.
    pub(crate) fn age(&self) -> Duration {
        let last_ms = self.last_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.elapsed_ms().saturating_sub(last_ms))
    }

    fn elapsed_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }
}
