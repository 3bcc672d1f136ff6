//! Measures how late a sleeping thread wakes up.
//!
//! A load generator sleeps until it is time to send a call, so its calls are about as late as this probe
//! measures. If they are much later, the generator itself is too slow.

use std::thread;
use std::time::{Duration, Instant};

use super::Times;
use crate::model::report::TimerProbe;

/// How long each sleep is meant to last.
const SLEEP: Duration = Duration::from_millis(1);

/// Number of sleeps.
const SLEEPS: usize = 200;

/// Time limit for all sleeps together. On a busy machine, fewer sleeps are measured.
const TIME_MAX: Duration = Duration::from_millis(500);

impl TimerProbe {
    /// Measures for up to half a second.
    pub(crate) fn measure() -> Self {
        let begin = Instant::now();
        let mut times = Vec::with_capacity(SLEEPS);
        while times.len() < SLEEPS && begin.elapsed() < TIME_MAX {
            times.push(lateness());
        }
        let times = Times::new(times);
        Self { sleeps: times.count(), p50_us: times.us_at(50), p99_us: times.us_at(99) }
    }
}

fn lateness() -> Duration {
    let start = Instant::now();
    thread::sleep(SLEEP);
    start.elapsed().saturating_sub(SLEEP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_sleeps_and_wakes() {
        let start = Instant::now();
        let probe = TimerProbe::measure();
        assert!((1..=SLEEPS).contains(&probe.sleeps) && probe.p50_us <= probe.p99_us, "{probe:?}");
        assert!(start.elapsed() >= SLEEP * probe.sleeps as u32, "{probe:?}");
    }
}
