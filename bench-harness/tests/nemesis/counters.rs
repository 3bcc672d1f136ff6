//! Tests exactly-once writes and sessions on real processes while leaders are killed.
//!
//! Each client counts on a key of its own, to which no other client writes. It sets the next value on
//! condition that the key still has the revision of its own last write. If a write was applied twice, or if
//! an acknowledged write was lost, the revision differs, so every answer shows such an error. At the end,
//! each key must hold the number that its client has counted. Between two writes, the client reads its key in
//! its session from a different replica each time. It must always see its own last write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::{Client, Consistency, Error, ErrorKind, Expected, ReadFrom};
use quorate_protocol::{Index, Quorums};

use super::clients::{CALL, Load};
use super::scene::{Scene, Setup};
use super::seed;
use super::support::{sample_or_all, setting, wait_for};

const COUNTERS: usize = 16;

/// Deadline of each call. It is longer than a failover.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Tally {
    stop: AtomicBool,
    counted: AtomicU64,
    reads: AtomicU64,
    unknown: AtomicU64,
}

/// A client with its key.
struct Counter {
    client: Client,
    key: String,
    value: u64,
    revision: Option<Index>,
}

impl Counter {
    async fn count(&mut self, tally: &Tally) {
        while !tally.stop.load(Ordering::Relaxed) {
            match self.step(tally).await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Retryable => {}
                Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                    tally.unknown.fetch_add(1, Ordering::Relaxed);
                    self.look().await;
                }
                Err(error) => panic!("{}: {error}", self.key),
            }
        }
    }

    async fn step(&mut self, tally: &Tally) -> Result<(), Error> {
        let next = self.value + 1;
        let expected = self.revision.map_or(Expected::Absent, Expected::Revision);
        let result = self.client.set(&self.key, next.to_string()).only_if(&self.key, expected.into()).await?;
        let written = result.unwrap_or_else(|unmet| panic!("{next} expects {expected:?}: {unmet}"));
        (self.value, self.revision) = (next, Some(written.revision()));
        tally.counted.fetch_add(1, Ordering::Relaxed);
        let found = self.client.get(&self.key).consistency(Consistency::Session).await?.value;
        let found = found.map(|found| (found.value, found.revision));
        assert_eq!(found, Some((next.to_string().into_bytes(), written.revision())), "{}", self.key);
        tally.reads.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Finds out whether a write with an unknown outcome was applied. As no other client writes to the key,
    /// its value must be the last known number or the next one.
    async fn look(&mut self) {
        let found = loop {
            match self.client.get(&self.key).await {
                Ok(lookup) => break lookup.value,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Retryable, "{error}"),
            }
        };
        let value = found.as_ref().map_or(0, |found| str::from_utf8(&found.value).unwrap().parse().unwrap());
        assert!(
            [self.value, self.value + 1].contains(&value),
            "{} is {value} after {}",
            self.key,
            self.value
        );
        (self.value, self.revision) = (value, found.map(|found| found.revision));
    }
}

/// Starts a thread that increments counters in the store until `tally.stop` is set. It returns the key and
/// the final value of each counter.
fn start(servers: &[String], tally: &Arc<Tally>) -> thread::JoinHandle<Vec<(String, u64)>> {
    let (servers, tally) = (servers.to_vec(), Arc::clone(tally));
    thread::spawn(move || {
        let executor = smol::LocalExecutor::new();
        let counters = (0..COUNTERS).map(|number| {
            let builder = Client::builder().servers(&servers).deadline(WAIT_MAX).read_from(ReadFrom::Spread);
            let client = builder.connect().unwrap();
            let mut counter = Counter { client, key: format!("counter/{number}"), value: 0, revision: None };
            let tally = &tally;
            executor.spawn(async move {
                counter.count(tally).await;
                counter.look().await;
                (counter.key, counter.value)
            })
        });
        let counters: Vec<_> = counters.collect();
        smol::block_on(executor.run(async {
            let mut counted = Vec::new();
            for counter in counters {
                counted.push(counter.await);
            }
            counted
        }))
    })
}

#[test]
fn what_is_counted_is_counted_once_and_seen_whoever_leads_and_whoever_is_asked() {
    let kills = setting("QUORATE_FAILOVERS").unwrap_or(sample_or_all(2, 10));
    let load = Load {
        connections: 1,
        callers: 1,
        keys: 2,
        counters: 0,
        pause: Duration::from_millis(1),
        deadline: CALL,
        patient: false,
        spreads: false,
        seed: seed(),
    };
    let mut scene = Scene::start(Setup { quorums: Quorums::new(3, 2).unwrap(), load, checkpoint_mib: 1 });
    let tally = Arc::new(Tally::default());
    let servers: Vec<_> = scene.cluster.addresses().iter().map(ToString::to_string).collect();
    let counting = start(&servers, &tally);
    let began = Instant::now();
    for _ in 0..kills {
        let counted = tally.counted.load(Ordering::Relaxed);
        wait_for("counters that go on", || {
            (tally.counted.load(Ordering::Relaxed) > counted + 200 || counting.is_finished()).then_some(())
        });
        let leader = wait_for("a leader", || scene.leader());
        scene.kill(leader);
        scene.wait_for_progress("after a leader was killed");
        scene.restart(leader);
    }
    tally.stop.store(true, Ordering::Relaxed);
    let counted = counting.join().unwrap();
    let sum: u64 = counted.iter().map(|(_, value)| value).sum();
    let [acknowledged, reads, unknown] =
        [&tally.counted, &tally.reads, &tally.unknown].map(|count| count.load(Ordering::Relaxed));
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&sum),
        "{sum} of {acknowledged} and {unknown} unknown"
    );
    println!(
        "{kills} leaders killed in {:.1?}: {acknowledged} counted once each, {unknown} unknown; {reads} reads in sessions \
         saw the last write",
        began.elapsed()
    );
    scene.finish();
}
