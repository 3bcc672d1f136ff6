//! Measures a synced write in a cluster of three, for each quorum.

mod in_process;

use std::cell::LazyCell;
use std::time::Duration;

use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use in_process::Calls;
use quorate_client::Client;
use quorate_client::load::{self, KeyPrefix};
use quorate_protocol::Durability;

const REPLICAS: u8 = 3;
const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[b'v'; 100];
const TIMEOUT: Duration = Duration::from_secs(10);

/// Number of writes in flight when the throughput is measured.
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

criterion_group!(benches, writes);
criterion_main!(benches);
