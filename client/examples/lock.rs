//! Takes turns with other processes. Each turn reads a number and writes the next, and none is lost:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example lock -- 100 &
//! cargo run -p quorate-client --example lock -- 100
//! ```

use std::{env, error::Error, time::Duration};

use quorate_client::Client;
use quorate_client::blocking::Wait;

fn main() -> Result<(), Box<dyn Error>> {
    let turns: u32 = env::args().nth(1).ok_or("usage: lock COUNT")?.parse()?;
    let client = Client::from_env()?.with_deadline(Duration::from_secs(10));
    let numbers = client.table::<String, u64>("{invoice}numbers"); // The tag keeps it in the lock's shard.
    for _ in 0..turns {
        let guard = client.lock("locks/{invoice}").wait()?;
        let number = numbers.get("invoice").wait()?.map_or(1, |last| last.value + 1);
        // If this process was paused and has lost the lock, the condition keeps its write out.
        numbers.set("invoice", &number).only_if(guard.name(), guard.condition()).wait()??;
        // Other resources get the token, and refuse one that is lower than the highest they have seen.
        println!("invoice {number} with fencing token {}", guard.token());
        guard.release().wait()?;
    }
    client.close().wait();
    Ok(())
}
