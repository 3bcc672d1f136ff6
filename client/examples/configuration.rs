//! Loads a configuration from several keys, and loads it again whenever it changes:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example configuration &
//! quorate set config/shop/workers 8
//! quorate set config/shop/read_only true
//! ```
//!
//! Keys that are written in one batch take effect together.

use std::collections::BTreeMap;

use quorate_client::{Client, Entry, Error, ErrorKind, blocking, starting_with};
use serde::Deserialize;
use serde_json::{Map, Value};

const PREFIX: &str = "config/shop/";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    workers: u32,
    read_only: bool,
}

/// Each key is a field, and its value is JSON.
fn parse(keys: &BTreeMap<Vec<u8>, Entry>) -> serde_json::Result<Config> {
    let mut fields = Map::new();
    for (key, entry) in keys {
        let name = String::from_utf8_lossy(&key[PREFIX.len()..]);
        fields.insert(name.into(), serde_json::from_slice(&entry.value)?);
    }
    serde_json::from_value(Value::Object(fields))
}

fn apply(config: &Config) {
    println!("{} workers, {}", config.workers, if config.read_only { "read only" } else { "writable" });
}

fn main() -> Result<(), Error> {
    let client = Client::from_env()?;
    let mut keys = BTreeMap::new();
    // The first batch has the present keys, and no change after it is missed.
    let batches = client.watch(starting_with(PREFIX)).with_current().batches();
    for batch in blocking::iter(batches) {
        match batch {
            Ok(events) => {
                events.into_iter().for_each(|event| event.apply_to(&mut keys));
                match parse(&keys) {
                    Ok(config) => apply(&config),
                    Err(error) => println!("the configuration is ignored: {error}"),
                }
            }
            // The configuration may be out of date now. A batch with `Event::Resumed` follows when it is current again.
            Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
