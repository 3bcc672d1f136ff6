//! Measures a call through the client, the loopback interface and the event loop of one server that does not
//! sync.

mod in_process;

use std::cell::LazyCell;
use std::time::Duration;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use in_process::Calls;
use quorate_client::Client;
use quorate_client::load::{self, KeyPrefix};
use quorate_protocol::Durability;

const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[b'v'; 100];
const TIMEOUT: Duration = Duration::from_secs(10);

async fn ping(client: &Client, _: u64) {
    client.ping().await.unwrap();
}

async fn set(client: &Client, number: u64) {
    client.set(&load::key(&KeyPrefix::DEFAULT, number % KEYS), VALUE).await.unwrap();
}

async fn get(client: &Client, number: u64) {
    client.get(&load::key(&KeyPrefix::DEFAULT, number % KEYS)).await.unwrap();
}

/// Measures pings, writes and reads, for several numbers of clients and of unanswered calls per client. A
/// ping shows the cost of the way to the server and back, as the server has nothing to do for it.
fn calls(criterion: &mut Criterion) {
    let cluster = LazyCell::new(|| in_process::start(1, 1, Durability::Os));
    for (clients, in_flight) in [(1, 1), (1, 256), (64, 1)] {
        let calls = LazyCell::new(|| Calls::new(&cluster, clients, TIMEOUT));
        let mut group = criterion.benchmark_group(format!("client-{clients}x{in_flight}"));
        group.sampling_mode(SamplingMode::Flat);
        let together = (clients * in_flight) as u64;
        group.throughput(Throughput::Elements(together));
        // Writes come first, so that reads find something.
        measure(&mut group, "ping", |rounds| calls.time(in_flight, rounds * together, ping));
        measure(&mut group, "set", |rounds| calls.time(in_flight, rounds * together, set));
        measure(&mut group, "get", |rounds| calls.time(in_flight, rounds * together, get));
        group.finish();
    }
}

/// Measures rounds. In each round, every concurrent caller makes one call.
fn measure(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, mut rounds: impl FnMut(u64) -> Duration) {
    group.bench_function(name, |bencher| bencher.iter_custom(&mut rounds));
}

criterion_group!(benches, calls);
criterion_main!(benches);
