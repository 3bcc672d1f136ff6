//! Loads a configuration, and loads it again whenever it changes:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example configuration &
//! quorate set config/shop '{"workers": 8}'
//! ```

use std::time::Duration;

use quorate_client::{Client, Error, Event, blocking, exactly};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    workers: u32,
    read_only: bool,
}

fn apply(config: &Config) {
    println!("{} workers, {}", config.workers, if config.read_only { "read only" } else { "writable" });
}

fn main() -> Result<(), Error> {
    let client = Client::from_env()?.with_deadline(Duration::from_secs(10));
    apply(&Config::default());
    // The first event is the present value, and no change after it is missed.
    for event in blocking::iter(client.watch(exactly("config/shop")).with_current()) {
        match event? {
            Event::Set(entry) => match serde_json::from_slice(&entry.value) {
                Ok(config) => apply(&config),
                Err(error) => println!("revision {} is ignored: {error}", entry.revision),
            },
            Event::Deleted { .. } | Event::Expired { .. } => apply(&Config::default()),
            _ => {}
        }
    }
    Ok(())
}
