//! Measures a follower's lag as a client sees it: the time from the acknowledgement of a write until a read
//! from the follower finds it.
//!
//! A separate thread regularly writes a key for each follower, and then reads it from this follower until it
//! appears. Each of these probes includes one round trip to the follower, so a shorter lag cannot be seen.
//! Probes are rare, and the pauses between reads become longer, so the cost is negligible.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_client::Client;
use quorate_client::load::KeyPrefix;
use smol::Timer;

use crate::members::Members;
use crate::probes::{ProbeThread, histogram_ns, probe_key, wait_until};

/// How long a written key may take to appear at a follower before the probe counts as failed.
const VISIBLE_TIME_MAX: Duration = Duration::from_secs(2);

/// How long one write or read of a probe may take.
const CALL_TIME_MAX: Duration = Duration::from_millis(500);

/// If a read does not find the key yet, the probe pauses before it reads again. The pause is the time since
/// the write, divided by this number. So pauses add only a small fraction to the measured time.
const PAUSE_PART: u32 = 16;

/// The results of the probes of one follower.
#[derive(Clone, Debug)]
pub struct ProbeResults {
    /// Nanoseconds from the acknowledgement to the end of the read that found the key.
    pub times_ns: Histogram<u64>,
    /// Probes whose key did not appear in time, or could not be read.
    pub failed: u64,
}

/// The thread that measures how soon writes can be read from followers. It returns results for each follower.
pub type Probes = ProbeThread<BTreeMap<u8, ProbeResults>>;

/// Starts to measure, at every node except the current leader, how soon an acknowledged write can be read
/// there. Each node is measured `per_second` times per second.
pub fn start(members: Members, leader: u8, prefix: KeyPrefix, per_second: u32) -> anyhow::Result<Probes> {
    ProbeThread::start("probes", move |stop| probe_all(&members, leader, &prefix, per_second, stop))
}

fn probe_all(
    members: &Members,
    leader: u8,
    prefix: &KeyPrefix,
    per_second: u32,
    stop: &AtomicBool,
) -> anyhow::Result<BTreeMap<u8, ProbeResults>> {
    let writer = members.client_of_all()?.with_deadline(CALL_TIME_MAX);
    let interval = Duration::from_secs(1) / per_second.max(1);
    let probes = members.others(leader).map(|follower| {
        let reader = members.client(follower)?.with_deadline(CALL_TIME_MAX);
        let key = probe_key(prefix, follower);
        Ok((follower, Probe { writer: writer.clone(), reader, key }))
    });
    let probes = probes.collect::<anyhow::Result<Vec<_>>>()?;
    let executor = smol::LocalExecutor::new();
    let tasks: Vec<_> = probes
        .into_iter()
        .enumerate()
        .map(|(position, (follower, probe))| {
            // Spreads the probes of the followers over the interval.
            let offset = interval * position as u32 / members.ids().count() as u32;
            executor.spawn(async move { (follower, probe.repeat(offset, interval, stop).await) })
        })
        .collect();
    let found = async {
        let mut found = BTreeMap::new();
        for task in tasks {
            let (follower, visible) = task.await;
            found.insert(follower, visible);
        }
        found
    };
    Ok(smol::block_on(executor.run(found)))
}

/// The probe of one follower.
struct Probe {
    writer: Client,
    reader: Client,
    key: Vec<u8>,
}

impl Probe {
    async fn repeat(&self, offset: Duration, interval: Duration, stop: &AtomicBool) -> ProbeResults {
        let times_ns = histogram_ns(VISIBLE_TIME_MAX + CALL_TIME_MAX);
        let mut visible = ProbeResults { times_ns, failed: 0 };
        let mut next = Instant::now() + offset;
        while wait_until(next, stop).await {
            // A failed write says nothing about the follower, so it is ignored.
            if let Ok(written) = self.writer.set(&self.key, b"").await {
                match self.wait_visible(written.revision(), stop).await {
                    Some(time) => visible.times_ns.saturating_record(time.as_nanos() as u64),
                    None if stop.load(Ordering::Relaxed) => {}
                    None => visible.failed += 1,
                }
            }
            next = Instant::now().max(next + interval);
        }
        visible
    }

    async fn wait_visible(&self, revision: u64, stop: &AtomicBool) -> Option<Duration> {
        let acknowledged = Instant::now();
        loop {
            let found = self.reader.get(&self.key).await.ok().and_then(|lookup| lookup.value);
            let elapsed = acknowledged.elapsed();
            if found.is_some_and(|value| value.revision >= revision) {
                return Some(elapsed);
            }
            if elapsed >= VISIBLE_TIME_MAX || stop.load(Ordering::Relaxed) {
                return None;
            }
            Timer::after(elapsed / PAUSE_PART).await;
        }
    }
}
