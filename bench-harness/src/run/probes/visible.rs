//! Measures a follower's lag as a client sees it: the time from the acknowledgement of a write until a read
//! from the follower finds it.
//!
//! A separate thread regularly writes a key for each follower, and then reads it from this follower until it
//! appears. Each of these probes includes one round trip to the follower, so a shorter lag cannot be seen.
//! Probes are rare, and the pauses between reads become longer, so the cost is negligible.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_client::Client;
use smol::Timer;

use super::{Budget, Orders, ProbeThread, connect_writer, histogram_ns};
use crate::systems::quorate::keys::Keys;
use crate::systems::quorate::nodes::Nodes;

/// How long a written key may take to appear at a follower before the probe counts as failed.
const VISIBLE_TIME_MAX: Duration = Duration::from_secs(2);

/// How long one write or read of a probe may take.
const CALL_TIME_MAX: Duration = Duration::from_millis(500);

/// If a read does not find the key yet, the probe pauses before it reads again. The pause is the time since
/// the write, divided by this number. So pauses add only a small fraction to the measured time.
const PAUSE_DIVISOR: u32 = 16;

/// The results of the probes of one follower in one case.
#[derive(Clone, Debug)]
pub(in crate::run) struct Seen {
    /// Nanoseconds from the acknowledgement to the end of the read that found the key.
    pub(in crate::run) times_ns: Histogram<u64>,
    /// Probes whose key did not appear in time, or could not be read.
    pub(in crate::run) failed: u64,
}

/// The results by position of the case, and follower.
pub(in crate::run) type Results = BTreeMap<(usize, u8), Seen>;

/// Starts to measure, at every node except the current leader, how soon an acknowledged write can be read
/// there. Each node is measured `per_second` times per second.
pub(in crate::run) async fn start(
    nodes: &Nodes,
    per_second: u32,
    budget: Budget,
) -> anyhow::Result<ProbeThread<Results>> {
    let writer = connect_writer(nodes, CALL_TIME_MAX).await?;
    let probe = |follower| {
        let reader = nodes.members.client(follower)?.with_deadline(CALL_TIME_MAX);
        Ok(Probe {
            follower,
            writer: writer.clone(),
            reader,
            keys: nodes.keys,
            key: nodes.keys.of_probe(follower),
        })
    };
    let probes = nodes.members.others(nodes.leader).map(probe).collect::<anyhow::Result<Vec<_>>>()?;
    ProbeThread::start("probes", move || {
        let interval = Duration::from_secs(1) / per_second;
        let executor = smol::LocalExecutor::new();
        // The probes of the followers are spread over the interval.
        let offsets = (0..).map(|position| interval * position / probes.len() as u32);
        let repeated =
            probes.iter().zip(offsets).map(|(probe, offset)| probe.repeat(offset, interval, budget.clone()));
        let tasks: Vec<_> = repeated.map(|probe| executor.spawn(probe)).collect();
        Ok(tasks.into_iter().flat_map(|task| smol::block_on(executor.run(task))).collect())
    })
}

/// The probe of one follower.
struct Probe {
    follower: u8,
    writer: Client,
    reader: Client,
    keys: Keys,
    key: Vec<u8>,
}

impl Probe {
    async fn repeat(&self, offset: Duration, interval: Duration, mut budget: Budget) -> Results {
        let orders = &budget.orders.clone();
        let mut results = Results::new();
        let mut next = Instant::now() + offset;
        while orders.wait_until(next).await {
            // A failed write says nothing about the follower, so it is ignored.
            if let Some(case) = budget.take()
                && let Ok(written) = self.keys.set(&self.writer, self.key.clone(), b"").await
            {
                let nothing = || Seen { times_ns: histogram_ns(VISIBLE_TIME_MAX + CALL_TIME_MAX), failed: 0 };
                let seen = results.entry((case, self.follower)).or_insert_with(nothing);
                match self.wait_visible(written.revision(), orders).await {
                    Some(time) => seen.times_ns.saturating_record(time.as_nanos() as u64),
                    None => seen.failed += u64::from(!orders.is_stopped()),
                }
            }
            next = Instant::now().max(next + interval);
        }
        results
    }

    async fn wait_visible(&self, revision: u64, orders: &Orders) -> Option<Duration> {
        let acknowledged = Instant::now();
        loop {
            let found = self.reader.get(&self.key).await.ok().and_then(|lookup| lookup.value);
            let elapsed = acknowledged.elapsed();
            if found.is_some_and(|value| value.revision >= revision) {
                return Some(elapsed);
            }
            if elapsed >= VISIBLE_TIME_MAX || orders.is_stopped() {
                return None;
            }
            Timer::after(elapsed / PAUSE_DIVISOR).await;
        }
    }
}
