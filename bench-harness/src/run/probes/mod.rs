//! Probes: a few extra writes and reads that measure a cluster while it is under load. Each kind has a thread,
//! which lives as long as the cluster, and works only during the continuous runs of its cases.

pub(super) mod copies;
pub(super) mod pulse;
pub(super) mod visible;

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use hdrhistogram::Histogram;
use smol::Timer;

/// How often an idle thread checks whether to stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What the probes of one cluster are to do. Clones share this state.
#[derive(Clone, Debug, Default)]
pub(super) struct Orders(Arc<Mutex<Order>>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Order {
    #[default]
    Wait,
    /// The case at this position of the plan is measured.
    Measure(usize),
    Stop,
}

impl Orders {
    pub(super) fn give(&self, order: Order) {
        *self.order() = order;
    }

    /// The position of the case that is measured.
    fn case(&self) -> Option<usize> {
        let Order::Measure(case) = *self.order() else { return None };
        Some(case)
    }

    fn is_stopped(&self) -> bool {
        *self.order() == Order::Stop
    }

    fn order(&self) -> MutexGuard<'_, Order> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Waits until `time`. Returns false at once when the probes are told to stop.
    async fn wait_until(&self, time: Instant) -> bool {
        while !self.is_stopped() {
            let now = Instant::now();
            if now >= time {
                return true;
            }
            Timer::at(time.min(now + STOP_CHECK_INTERVAL)).await;
        }
        false
    }
}

/// The thread of one kind of probes.
#[derive(Debug)]
pub(super) struct ProbeThread<T>(JoinHandle<anyhow::Result<T>>);

impl<T: Send + 'static> ProbeThread<T> {
    /// Runs `probe` in a new thread. It must return soon after it is told to stop.
    fn start(name: &str, probe: impl FnOnce() -> anyhow::Result<T> + Send + 'static) -> anyhow::Result<Self> {
        let thread = thread::Builder::new().name(name.to_owned()).spawn(probe);
        Ok(Self(thread.context("the harness cannot start another thread")?))
    }

    /// Returns the results of probes that were told to stop. Afterwards none of them writes to the cluster.
    pub(super) fn finish(self) -> anyhow::Result<T> {
        self.0.join().map_err(|_| anyhow!("a thread of the harness panicked: please report this bug"))?
    }
}

/// An empty histogram of times in nanoseconds. Longer times than `longest` count as `longest`.
fn histogram_ns(longest: Duration) -> Histogram<u64> {
    Histogram::new_with_bounds(1, longest.as_nanos() as u64, 3).expect("the bounds are in order")
}
