//! Lets each user make 100 requests a minute, however many processes serve them:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! yes guest | head -102 | cargo run -p quorate-client --example rate_limiter
//! ```
//!
//! Each line of the input is a request of the user that it names.

use std::{error::Error, io, time::Duration};

use quorate_client::blocking::Wait;
use quorate_client::{Client, ErrorKind, IncrementError};

const REQUESTS_MAX: i64 = 100;
const WINDOW: Duration = Duration::from_secs(60);

/// A user's first request creates the counter, which expires at the end of the window.
async fn allows(client: &Client, user: &str) -> Result<bool, IncrementError> {
    Ok(client.increment(format!("requests/{user}"), 1).ttl(WINDOW).await? <= REQUESTS_MAX)
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::from_env()?.with_deadline(Duration::from_secs(10));
    for user in io::stdin().lines() {
        match allows(&client, &user?).wait() {
            Ok(is_allowed) => println!("{}", if is_allowed { "allowed" } else { "denied" }),
            Err(error) if error.kind() == ErrorKind::Refused => return Err(error.into()),
            Err(error) => println!("denied for now: {error}"),
        }
    }
    client.close().wait();
    Ok(())
}
