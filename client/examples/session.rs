//! Hands a session from one process to another: the second reads what the first has written, whichever
//! replica it asks.
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! token=$(cargo run -p quorate-client --example session -- $SERVERS write hello)
//! cargo run -p quorate-client --example session -- $SERVERS read "$token"
//! ```
//!
//! The token is a few bytes of text. It can be passed as a command's argument, a cookie or a message header.

use std::env;

use quorate_client::blocking::Wait;
use quorate_client::{Client, Consistency, Error, ReadFrom, SessionToken};

fn write(servers: &str, value: &str) -> Result<SessionToken, Error> {
    let client = Client::connect(servers.split(','))?;
    client.set("session/value", value).wait()?;
    let token = client.session_token();
    client.close().wait();
    Ok(token)
}

fn read(servers: &str, token: SessionToken) -> Result<String, Error> {
    let builder = Client::builder().servers(servers.split(',')).session_token(token);
    // This read may go to any replica. If the replica has not applied the write of the session yet, it waits
    // for the write, or the client asks another replica.
    let client = builder.consistency(Consistency::Session).read_from(ReadFrom::Spread).connect()?;
    let found = client.get("session/value").wait()?.value;
    Ok(found.map_or("nothing".into(), |found| String::from_utf8_lossy(&found.value).into()))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    match arguments.as_slice() {
        [servers, "write", value] => println!("{}", write(servers, value)?),
        [servers, "read", token] => println!("{}", read(servers, token.parse()?)?),
        _ => {
            return Err("usage: session HOST:PORT,… write VALUE, or session HOST:PORT,… read POSITION".into());
        }
    }
    Ok(())
}
