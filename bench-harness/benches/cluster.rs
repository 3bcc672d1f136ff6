//! Measures a synced write in a cluster of three, for each quorum, and reads from its replicas.

mod in_process;

use std::cell::LazyCell;
use std::time::Duration;

use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use in_process::Calls;
use quorate_client::load::{self, KeyPrefix};
use quorate_client::{Client, Consistency, ReadFrom};
use quorate_protocol::Durability;

const REPLICAS: u8 = 3;
const KEYS: u64 = 100_000;
const READ_KEYS: u64 = 1_000;
const VALUE: &[u8] = &[b'v'; 100];
const TIMEOUT: Duration = Duration::from_secs(10);

/// Number of calls in flight when the throughput is measured.
const IN_FLIGHT: usize = 64;

async fn set(client: &Client, number: u64) {
    client.set(&load::key(&KeyPrefix::DEFAULT, number % KEYS), VALUE).await.unwrap();
}

/// Measures writes at each quorum: one at a time for the latency, and 64 at a time for the throughput.
fn writes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("write-to-3-replicas");
    group.sampling_mode(SamplingMode::Flat);
    for quorum in 1..=REPLICAS {
        // The cluster starts when it is first needed, and never if the benchmark is filtered out.
        let running = LazyCell::new(|| {
            let cluster = in_process::start(REPLICAS, quorum, Durability::Fsync);
            (Calls::new(&cluster, 1, TIMEOUT), cluster)
        });
        group.throughput(Throughput::Elements(1));
        group.bench_function(format!("n{quorum}-alone"), |bencher| {
            bencher.iter_custom(|writes| running.0.time(1, writes, set));
        });
        group.throughput(Throughput::Elements(IN_FLIGHT as u64));
        group.bench_function(format!("n{quorum}-among-64"), |bencher| {
            bencher.iter_custom(|rounds| running.0.time(IN_FLIGHT, rounds * IN_FLIGHT as u64, set));
        });
    }
    group.finish();
}

async fn get(client: &Client, number: u64) {
    let found = client.get(&load::key(&KeyPrefix::DEFAULT, number % READ_KEYS)).await.unwrap();
    assert!(found.value.is_some());
}

/// Measures the reads of one client at the leader, and in both ways that use all replicas.
fn reads(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("read-from-3-replicas");
    group.sampling_mode(SamplingMode::Flat);
    let cluster = LazyCell::new(|| in_process::start(REPLICAS, 2, Durability::Os));
    for (name, consistency, read_from) in [
        ("leader", Consistency::Linearizable, ReadFrom::Nearest),
        ("spread", Consistency::Linearizable, ReadFrom::Spread),
        ("session", Consistency::Session, ReadFrom::Nearest),
    ] {
        let calls = LazyCell::new(|| {
            let builder =
                || Client::builder().deadline(TIMEOUT).consistency(consistency).read_from(read_from);
            let calls = Calls::with(&cluster, 1, builder);
            // The client that reads also writes, so that its session reads find every key.
            calls.time(IN_FLIGHT, READ_KEYS, async |client, number| set(client, number % READ_KEYS).await);
            calls
        });
        for (load, in_flight) in [("alone", 1), ("among-64", IN_FLIGHT)] {
            group.throughput(Throughput::Elements(in_flight as u64));
            group.bench_function(format!("{name}-{load}"), |bencher| {
                bencher.iter_custom(|rounds| calls.time(in_flight, rounds * in_flight as u64, get));
            });
        }
    }
    group.finish();
}

criterion_group!(benches, writes, reads);
criterion_main!(benches);
