//! What all probes share: their thread and the names of their keys. Probes are a few extra writes and reads
//! that measure a cluster while it is under load.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use hdrhistogram::Histogram;
use quorate_client::load::KeyPrefix;
use smol::Timer;

/// Marks the keys that probes write, so that they differ from the keys of the load generator. A probe's key
/// consists of the load generator's key prefix, this text and the name of the probe.
const PROBE: &str = "-probe-";

/// How often an idle thread checks whether to stop.
const STOP_CHECK: Duration = Duration::from_millis(20);

/// A thread that runs probes: a few extra writes and reads that measure the cluster under load. Dropping this
/// value stops the thread.
#[derive(Debug)]
pub struct ProbeThread<T> {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<anyhow::Result<T>>>,
}

/// Whether this key was written by a probe. Such a key begins with `prefix`, the load generator's key prefix,
/// followed by `-probe-`.
pub fn is_probe(prefix: &KeyPrefix, key: &[u8]) -> bool {
    key.strip_prefix(prefix.as_bytes()).is_some_and(|rest| rest.starts_with(PROBE.as_bytes()))
}

/// The key that the probe with this name writes.
pub fn probe_key(prefix: &KeyPrefix, name: impl Display) -> Vec<u8> {
    [prefix.as_bytes(), PROBE.as_bytes(), name.to_string().as_bytes()].concat()
}

/// An empty histogram of times in nanoseconds. Longer times than `longest` count as `longest`.
pub fn histogram_ns(longest: Duration) -> Histogram<u64> {
    Histogram::new_with_bounds(1, longest.as_nanos() as u64, 3).expect("the bounds are in order")
}

/// Waits until `time`. Returns false at once when the probes are told to stop.
pub async fn wait_until(time: Instant, stop: &AtomicBool) -> bool {
    while !stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        if now >= time {
            return true;
        }
        Timer::at(time.min(now + STOP_CHECK)).await;
    }
    false
}

impl<T: Send + 'static> ProbeThread<T> {
    /// Runs `probe` in a new thread. `probe` must return soon after the flag in its argument is set.
    pub fn start(
        name: &str,
        probe: impl FnOnce(&AtomicBool) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || probe(&stopped))
            .context("the harness cannot start another thread")?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl<T> ProbeThread<T> {
    /// Tells the probes to stop, without waiting for them.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the probes and returns their results. Once this function has returned, no probe writes to the
    /// cluster.
    pub fn finish(mut self) -> anyhow::Result<T> {
        self.stop();
        let Some(thread) = self.thread.take() else {
            bail!("the harness collected results of a measurement twice: please report this bug")
        };
        thread.join().map_err(|_| anyhow!("a thread of the harness panicked: please report this bug"))?
    }
}

impl<T> Drop for ProbeThread<T> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::load::key;

    use super::*;

    #[test]
    fn a_probes_key_is_told_from_the_loads() {
        let prefix = KeyPrefix::default();
        assert!(is_probe(&prefix, &probe_key(&prefix, 3)));
        assert!(!is_probe(&prefix, &key(&prefix, 3)));
        assert!(!is_probe(&prefix, b"other-probe-3"));
    }
}
