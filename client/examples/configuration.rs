//! Loads a configuration, and loads it again whenever it changes:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example configuration &
//! quorate set config/shop '{"workers": 8}'
//! ```

use quorate_client::{Client, Error, ErrorKind, Event, blocking, exactly};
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
    let client = Client::from_env()?;
    apply(&Config::default());
    // The first event is the present value, and no change after it is missed.
    for event in blocking::iter(client.watch(exactly("config/shop")).with_current()) {
        match event {
            Ok(Event::Set(entry)) => match serde_json::from_slice(&entry.value) {
                Ok(config) => apply(&config),
                Err(error) => println!("revision {} is ignored: {error}", entry.revision),
            },
            Ok(Event::Deleted { .. } | Event::Expired { .. }) => apply(&Config::default()),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
