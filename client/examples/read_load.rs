//! The application that `.ci/read-scaling` measures: one client under tokio, which reads values of 4 kB.
//!
//! | `read_load HOST:PORT,… KEYS` and | does | prints |
//! |---|---|---|
//! | `fill` | Writes the keys, under the names that `redis-benchmark -r KEYS` reads | |
//! | `busy CONSISTENCY READ_FROM WRITES SECONDS` | Keeps 48 tasks busy. `WRITES` percent of their calls write | reads a second |
//! | `paced RATE COUNT` | Makes `COUNT` session reads, `RATE` a second | the milliseconds of each |
//!
//! `CONSISTENCY` is `linearizable` or `session`, and `READ_FROM` is `default` or `spread`. Any failed call ends the program.

use std::env;
use std::error::Error;
use std::ops::Range;
use std::time::{Duration, Instant};

use async_io::Timer;
use quorate_client::{Client, Consistency, ReadFrom};
use tokio::task::JoinSet;

const TASKS: usize = 48;
const VALUE: &[u8] = &[b'x'; 4000];

/// Reads count only after this time, in which the client finds the nodes.
const WARMUP: Duration = Duration::from_secs(1);

/// A busy machine must not make a call fail.
const DEADLINE: Duration = Duration::from_secs(30);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn key(number: usize) -> String {
    format!("key:{number:012}")
}

async fn read(client: &Client, key: &str) -> Outcome<()> {
    match client.get(key).await?.value {
        Some(found) if found.value == VALUE => Ok(()),
        _ => Err(format!("{key} lacks its value: run `fill` first").into()),
    }
}

async fn fill(client: Client, numbers: impl Iterator<Item = usize>) -> Outcome<()> {
    for number in numbers {
        client.set(key(number), VALUE).await?;
    }
    Ok(())
}

/// Makes one call after the other, and returns how many reads have ended in the measured time.
async fn keep_busy(client: Client, keys: usize, write_percent: u8, measured: Range<Instant>) -> Outcome<u32> {
    let mut reads = 0;
    while Instant::now() < measured.end {
        let key = key(fastrand::usize(..keys));
        if fastrand::u8(..100) < write_percent {
            client.set(key, VALUE).await?;
        } else {
            read(&client, &key).await?;
            reads += u32::from(measured.contains(&Instant::now()));
        }
    }
    Ok(reads)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let usage = "usage: read_load HOST:PORT,… KEYS and then fill, or \
                 busy linearizable|session default|spread WRITES SECONDS, or paced RATE COUNT";
    let [servers, keys, load @ ..] = &arguments[..] else { return Err(usage.into()) };
    let keys = keys.parse::<std::num::NonZeroUsize>()?.get();
    let builder = Client::builder().servers(servers.split(',')).deadline(DEADLINE);
    match *load {
        ["fill"] => {
            let client = builder.connect()?;
            let tasks: JoinSet<_> =
                (0..TASKS).map(|first| fill(client.clone(), (first..keys).step_by(TASKS))).collect();
            tasks.join_all().await.into_iter().collect::<Outcome<()>>()?;
        }
        ["busy", consistency, read_from, writes, seconds] => {
            let builder = match consistency {
                "linearizable" => builder,
                "session" => builder.consistency(Consistency::Session),
                _ => return Err(usage.into()),
            };
            let client = match read_from {
                "default" => builder.connect()?,
                "spread" => builder.read_from(ReadFrom::Spread).connect()?,
                _ => return Err(usage.into()),
            };
            let write_percent = writes.parse()?;
            let length = Duration::try_from_secs_f64(seconds.parse()?)?;
            let start = Instant::now() + WARMUP;
            let tasks: JoinSet<_> = (0..TASKS)
                .map(|_| keep_busy(client.clone(), keys, write_percent, start..start + length))
                .collect();
            let reads = tasks.join_all().await.into_iter().sum::<Outcome<u32>>()?;
            println!("{:.1}", f64::from(reads) / length.as_secs_f64());
        }
        ["paced", rate, count] => {
            let client = builder.consistency(Consistency::Session).connect()?;
            let interval = Duration::try_from_secs_f64(rate.parse::<f64>()?.recip())?;
            for _ in 0..count.parse::<u32>()? {
                let began = Instant::now();
                read(&client, &key(fastrand::usize(..keys))).await?;
                println!("{:.1}", began.elapsed().as_secs_f64() * 1000.0);
                Timer::at(began + interval).await;
            }
        }
        _ => return Err(usage.into()),
    }
    Ok(())
}
