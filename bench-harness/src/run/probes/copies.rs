//! Measures how long a write takes until 1, 2 and more replicas hold it durably. So a single run shows the
//! latency of every quorum, on the same writes.
//!
//! During the measured time, a separate thread makes a few extra writes per second. It gets a receipt
//! whenever one more replica holds such a write. The thread sends the writes at random times, so that they do
//! not fall into step with the load. It does not wait for one write before it sends the next. The calls of
//! the load are still acknowledged at the run's own quorum.
//!
//! Each receipt passes through two threads: the client's own thread and the separate thread. The measured
//! time includes the wake-ups of both, while the load generator uses only one thread. So compare the times
//! from this module only with each other, and not with the latency of the load.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quorate_client::Client;

use smol::{LocalExecutor, Task};

use super::{Budget, Orders, ProbeThread, connect_writer};
use crate::model::report::Copies;
use crate::systems::quorate::copies::Times;
use crate::systems::quorate::keys::Keys;
use crate::systems::quorate::nodes::Nodes;

/// How long to wait until all replicas hold a write. If a replica is down, the wait ends after this time, and
/// the results include only the copies on the other replicas.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);

/// The results by position of the case.
pub(in crate::run) type Results = BTreeMap<usize, Vec<Copies>>;

/// Starts a thread that makes `per_second` writes per second, and measures how soon replicas hold them.
pub(in crate::run) async fn start(
    nodes: &Nodes,
    per_second: u32,
    budget: Budget,
) -> anyhow::Result<ProbeThread<Results>> {
    let client = connect_writer(nodes, WRITE_TIME_MAX).await?;
    let writes =
        Writes { client, keys: nodes.keys, orders: budget.orders.clone(), times: RefCell::default() };
    ProbeThread::start("copies", move || {
        let executor = LocalExecutor::new();
        smol::block_on(executor.run(writes.repeat(per_second, budget, &executor)));
        Ok(writes.times.take().into_iter().map(|(case, times)| (case, times.into_copies())).collect())
    })
}

/// The extra writes that measure how soon replicas hold a write.
struct Writes {
    client: Client,
    keys: Keys,
    orders: Orders,
    times: RefCell<BTreeMap<usize, Times>>,
}

impl Writes {
    /// Makes writes until the probes are stopped, and then waits for the writes that are still unfinished.
    async fn repeat<'w>(&'w self, per_second: u32, mut budget: Budget, executor: &LocalExecutor<'w>) {
        let mut open: VecDeque<Task<()>> = VecDeque::new();
        for number in 1_u64.. {
            if !self.orders.wait_until(Instant::now() + random_pause(per_second)).await {
                break;
            }
            while open.front().is_some_and(Task::is_finished) {
                open.pop_front();
            }
            open.extend(budget.take().map(|case| executor.spawn(self.write(case, number))));
        }
        // Wait for the unfinished writes. They must not change the data while the harness verifies it.
        for write in open {
            write.await;
        }
    }

    /// Makes one write, to a key of its own, and records after what time 1, 2 and more replicas held it.
    async fn write(&self, case: usize, number: u64) {
        let key = self.keys.of_probe(format!("copies-{number}"));
        let mut receipts = self.keys.set(&self.client, key, b"").progress();
        let sent = Instant::now();
        let mut copies = 0;
        // If the write fails, the copies that were reported before the error stay recorded.
        while let Some(Ok(receipt)) = receipts.next().await {
            let holders = receipt.holders.len() as u8;
            // Copies that arrive after the run do not count, as the harness has undone its faults by then.
            if self.orders.case() == Some(case) {
                let mut times = self.times.borrow_mut();
                (copies + 1..=holders)
                    .for_each(|copies| times.entry(case).or_default().record(copies, sent.elapsed()));
            }
            copies = copies.max(holders);
        }
    }
}

/// A random pause before the next write. It makes every moment equally likely for a write (a Poisson
/// process).
fn random_pause(per_second: u32) -> Duration {
    Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln() / f64::from(per_second.max(1)))
}
