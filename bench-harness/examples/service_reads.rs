//! The application that `.ci/service-reads` measures: a tokio service whose tasks share one client of a store.
//!
//! `service_reads HOST:PORT,… REDIS_URL TASKS` fills both stores, and then reads from each in turn, so that the drift of
//! the machine affects all alike. Each run prints its store and its reads a second. Any failed call ends the program.

use std::env;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_client::{Client, Consistency};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const VALUE: &[u8] = &[b'x'; 100];

const ROUNDS: usize = 5;
const WARMUP: Duration = Duration::from_millis(500);
const LENGTH: Duration = Duration::from_secs(2);

#[derive(Clone)]
enum Store {
    Quorate(Client),
    Redis(MultiplexedConnection),
}

impl Store {
    async fn write(&mut self, key: &str) -> Result<()> {
        match self {
            Self::Quorate(client) => drop(client.set(key, VALUE).await?),
            Self::Redis(connection) => connection.set(key, VALUE).await?,
        }
        Ok(())
    }

    async fn read(&mut self, key: &str) -> Result<()> {
        let has_value = match self {
            Self::Quorate(client) => client.get(key).await?.value.is_some_and(|found| found.value == VALUE),
            Self::Redis(connection) => connection.get::<_, Vec<u8>>(key).await? == VALUE,
        };
        ensure!(has_value, "{key} lacks its value");
        Ok(())
    }
}

/// Makes one read after the other, and returns how many have ended in the measured time.
async fn keep_reading(mut store: Store, keys: Arc<[String]>, measured: Range<Instant>) -> Result<u32> {
    let mut reads = 0;
    loop {
        store.read(&keys[fastrand::usize(..keys.len())]).await?;
        let now = Instant::now();
        if now >= measured.end {
            return Ok(reads);
        }
        reads += u32::from(now >= measured.start);
    }
}

async fn reads_per_second(store: &Store, keys: &Arc<[String]>, tasks: usize) -> Result<f64> {
    let start = Instant::now() + WARMUP;
    let tasks: JoinSet<_> =
        (0..tasks).map(|_| keep_reading(store.clone(), keys.clone(), start..start + LENGTH)).collect();
    let reads = tasks.join_all().await.into_iter().sum::<Result<u32>>()?;
    Ok(f64::from(reads) / LENGTH.as_secs_f64())
}

async fn compare(servers: &str, redis_url: &str, tasks: usize) -> Result<()> {
    let connect =
        |consistency| Client::builder().servers(servers.split(',')).consistency(consistency).connect();
    let mut stores = [
        ("redis", Store::Redis(redis::Client::open(redis_url)?.get_multiplexed_async_connection().await?)),
        ("linearizable", Store::Quorate(connect(Consistency::Linearizable)?)),
        ("session", Store::Quorate(connect(Consistency::Session)?)),
    ];
    let keys: Arc<[_]> = (0..KEYS).map(|number| format!("key:{number:012}")).collect();
    // A session is sure to see only its own writes, so each client writes the keys.
    for (_, store) in &mut stores {
        for key in keys.iter() {
            store.write(key).await?;
        }
    }
    for _ in 0..ROUNDS {
        for (name, store) in &stores {
            println!("{name} {:.0}", reads_per_second(store, &keys, tasks).await?);
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let [_, servers, redis_url, tasks] = &env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: service_reads HOST:PORT,… REDIS_URL TASKS");
    };
    tokio::runtime::Runtime::new()?.block_on(compare(servers, redis_url, tasks.parse()?))
}
