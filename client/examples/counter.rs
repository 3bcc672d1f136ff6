//! Counts up without losing or repeating a step, even with many processes at once and changes of leader:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! cargo run -p quorate-client --example counter -- 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403 10
//! ```
//!
//! Each step is a compare-and-set, which is repeated if another process was faster. If the answer to a step
//! is lost with its leader, the client sends the step again and gets its first result. So the process never
//! mistakes its own step for that of another.

use std::env;
use std::time::Duration;

use quorate_client::{Client, Error, Expected};

async fn increment(client: &Client, key: &str) -> Result<u64, Error> {
    loop {
        let (count, expected) = match client.get(key).await?.value {
            None => (0, Expected::Absent),
            Some(found) => {
                let count = String::from_utf8_lossy(&found.value).parse().unwrap_or(0);
                (count, Expected::Revision(found.revision))
            }
        };
        // If it is unknown whether the write happened, the program ends with an error: trying again might
        // count twice.
        let next: u64 = count + 1;
        if client.compare_and_set(key, expected, next.to_string()).await?.applied() {
            return Ok(next);
        }
    }
}

fn main() -> Result<(), Error> {
    let mut arguments = env::args().skip(1);
    let servers = arguments.next().unwrap_or_else(|| "127.0.0.1:7401".into());
    let steps: u32 = arguments.next().and_then(|steps| steps.parse().ok()).unwrap_or(10);
    smol::block_on(async {
        let client = Client::connect(servers.split(','))?.with_deadline(Duration::from_secs(10));
        for _ in 0..steps {
            println!("{}", increment(&client, "counter").await?);
        }
        client.close().await;
        Ok(())
    })
}
