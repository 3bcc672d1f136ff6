//! Writes that are acknowledged as soon as one disk has them, and a later check whether they were kept.
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run --release -p quorate-client --example low_latency -- $SERVERS write
//! cargo run --release -p quorate-client --example low_latency -- $SERVERS check TOKEN
//! ```
//!
//! With `acks(1)`, a write is acknowledged before it is committed, so the next leader may not have it. The
//! write was kept if the log still has an entry with its term at its index. Its token contains both, and a
//! session read with the token checks this. If the last write was kept, so were all earlier writes through
//! the same leader. Therefore one check is enough.

use std::env;
use std::time::{Duration, Instant};

use quorate_client::{Acks, Client, Consistency, Error, Refusal, SessionToken};

const KEY: &str = "low-latency";

/// Makes writes one after the other. Returns the median of their latencies, and the token of the last write.
async fn write(client: &Client, acks: Acks) -> Result<(Duration, SessionToken), Error> {
    let mut took = Vec::new();
    let mut last = SessionToken::default();
    for i in 0..200 {
        let began = Instant::now();
        last = client.set(KEY, i.to_string()).acks(acks).await?.token();
        took.push(began.elapsed());
    }
    took.sort();
    Ok((took[took.len() / 2], last))
}

/// Whether the cluster has kept the write with this token. The answer comes once a leader has committed
/// either the write or another entry in its place.
async fn is_kept(servers: &str, token: SessionToken) -> Result<bool, Error> {
    let builder = Client::builder().servers(servers.split(',')).deadline(Duration::from_secs(10));
    let client = builder.session_token(token).consistency(Consistency::Session).connect()?;
    match client.get(KEY).await {
        Ok(_) => Ok(true),
        Err(Error::Refused(Refusal::TokenLost)) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn run(arguments: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    match arguments {
        [servers, "write"] => {
            let client = Client::connect(servers.split(','))?;
            let (safe, _) = write(&client, Acks::Quorum).await?;
            let (quick, token) = write(&client, Acks::Copies(1)).await?;
            println!("half of the writes within {safe:?} at a quorum, {quick:?} at one copy");
            println!("{token}");
            client.close().await;
        }
        [servers, "check", token] => match is_kept(servers, token.parse()?).await? {
            true => println!("kept, like everything before it"),
            false => println!("lost: a failover has dropped it"),
        },
        _ => {
            return Err(
                "usage: low_latency HOST:PORT,… write, or low_latency HOST:PORT,… check POSITION".into()
            );
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    smol::block_on(run(&arguments))
}
