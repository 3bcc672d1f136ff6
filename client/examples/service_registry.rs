//! Keeps a list of the instances of a service that are alive. Kill one, and it leaves the list within 5 s:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example service_registry -- join web-1:80 &
//! cargo run -p quorate-client --example service_registry -- join web-2:80 &
//! cargo run -p quorate-client --example service_registry -- follow
//! ```

use std::{collections::BTreeMap, env, time::Duration};

use quorate_client::blocking::Wait;
use quorate_client::{Client, Error, ErrorKind, starting_with};

const SERVICE: &str = "services/web/";

/// Only a refusal is final. Any other error ends with the outage that has caused it.
async fn outlast(error: Error) -> Result<(), Error> {
    if error.kind() == ErrorKind::Refused {
        return Err(error);
    }
    eprintln!("still trying: {error}");
    smol::Timer::after(Duration::from_secs(1)).await;
    Ok(())
}

/// A lock is a key that stays for as long as its holder lives. If it is lost, the instance joins again.
async fn join(client: &Client, address: &str) -> Result<(), Error> {
    loop {
        match client.lock(format!("{SERVICE}{address}")).ttl(Duration::from_secs(5)).await {
            Ok(guard) => guard.lost().await,
            Err(error) => outlast(error).await?,
        }
    }
}

async fn follow(client: &Client) -> Result<(), Error> {
    let mut batches = client.watch(starting_with(SERVICE)).with_current().batches();
    let (mut instances, mut shown) = (BTreeMap::new(), None);
    while let Some(batch) = batches.next().await {
        match batch {
            Ok(events) => events.into_iter().for_each(|event| event.apply_to(&mut instances)),
            Err(error) => {
                outlast(error).await?;
                continue;
            }
        }
        let addresses = instances.keys().map(|key| String::from_utf8_lossy(&key[SERVICE.len()..]));
        let list = addresses.collect::<Vec<_>>().join(" ");
        // A renewal is an event, too, but does not change the list.
        if shown.as_ref() != Some(&list) {
            println!("alive: {}", shown.insert(list));
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::from_env()?;
    match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [command, address] if command == "join" => Ok(join(&client, address).wait()?),
        [command] if command == "follow" => Ok(follow(&client).wait()?),
        _ => Err("usage: service_registry join ADDRESS, or service_registry follow".into()),
    }
}
