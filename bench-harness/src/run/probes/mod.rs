//! Probes: a few extra writes and reads that measure a cluster while it is under load. Each kind has a thread,
//! which lives as long as the cluster, and works only during the continuous runs of its cases.

pub(super) mod copies;
pub(super) mod pulse;
pub(super) mod visible;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use hdrhistogram::Histogram;
use quorate_client::load::Control;
use quorate_client::{Client, internal};
use smol::Timer;

use crate::systems::quorate::nodes::Nodes;

/// How often an idle thread checks whether to stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What the probes of one cluster are to do. Clones share this state.
#[derive(Clone, Debug, Default)]
pub(super) struct Orders(Arc<Mutex<Order>>);

#[derive(Clone, Debug, Default)]
pub(super) enum Order {
    #[default]
    Wait,
    /// The case at this position of the plan is measured with this load.
    Measure(usize, Control),
    Stop,
}

impl Orders {
    pub(super) fn give(&self, order: Order) {
        *self.order() = order;
    }

    /// The position of the case that is measured.
    fn case(&self) -> Option<usize> {
        let Order::Measure(case, _) = *self.order() else { return None };
        Some(case)
    }

    fn is_stopped(&self) -> bool {
        matches!(*self.order(), Order::Stop)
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

/// Keeps the probes of one writer to a small share of the load. On an idle cluster, a call of the load would otherwise
/// often wait for the sync of a probe.
#[derive(Clone)]
pub(super) struct Budget {
    orders: Orders,
    calls_per_probe: u64,
    probes_by_case: BTreeMap<usize, u64>,
}

impl Budget {
    pub(super) fn new(orders: Orders, calls_per_probe: u64) -> Self {
        Self { orders, calls_per_probe, probes_by_case: BTreeMap::new() }
    }

    /// Returns the position of the case that is measured, if its load has made enough calls for another probe.
    fn take(&mut self) -> Option<usize> {
        let Order::Measure(case, load) = self.orders.order().clone() else { return None };
        let probes = self.probes_by_case.entry(case).or_default();
        (load.acknowledged() >= (*probes + 1) * self.calls_per_probe).then(|| {
            *probes += 1;
            case
        })
    }
}

/// Returns a client whose session is open, so that its first write takes no longer than the others.
async fn connect_writer(nodes: &Nodes, timeout: Duration) -> anyhow::Result<Client> {
    let client = nodes.members.client_of_all()?.with_deadline(timeout);
    // After an error, the first write opens the session.
    let _ = internal::open_session(client.set(nodes.keys.of_probe(""), b"")).await;
    Ok(client)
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
