//! A service that hands out ticket numbers over HTTP. Three copies of it are a Quorate cluster, so no number is given
//! twice, and the service goes on if one copy dies. Run each in a terminal of its own:
//!
//! ```text
//! export MEMBERS=1=127.0.0.1:7501,2=127.0.0.1:7502,3=127.0.0.1:7503
//! cargo run -p quorate-server --example embedded 1 data-1 127.0.0.1:8001 $MEMBERS
//! cargo run -p quorate-server --example embedded 2 data-2 127.0.0.1:8002 $MEMBERS
//! cargo run -p quorate-server --example embedded 3 data-3 127.0.0.1:8003 $MEMBERS
//! curl -X POST 127.0.0.1:8001/bakery
//! ```

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;
use std::{env, io};

use async_signal::{Signal, Signals};
use quorate_client::{Client, ErrorKind};
use quorate_server::embedded::Node;
use smol::Timer;
use smol::io::BufReader;
use smol::net::{TcpListener, TcpStream};
use smol::prelude::*;

const REQUEST_BYTES_MAX: u64 = 8 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let arguments: Vec<String> = env::args().skip(1).collect();
    let Err(error) = smol::block_on(run(&arguments)) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

/// Serves until Ctrl-C, or until the node fails.
pub(crate) async fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let [id, directory, http, members] = arguments else {
        return Err("usage: embedded ID DIRECTORY HOST:PORT MEMBERS".into());
    };
    // Signals belong to the application: the node installs no handler.
    let mut signals = Signals::new([Signal::Int, Signal::Term])?;
    let interrupted = async {
        signals.next().await;
        Ok(())
    };
    let node = Node::builder(id.parse()?, directory).members([members]).start()?;
    let failed = async { Ok(node.ended().await?) };
    serve(&node, http).or(interrupted).or(failed).await?;
    // A leader passes its leadership on first, so the other copies hardly pause.
    Ok(node.stop().await?)
}

async fn serve(node: &Node, http: &str) -> Result<(), Box<dyn Error>> {
    node.ready(Duration::from_secs(600)).await?;
    let client = Client::connect([node.address()])?;
    let listener = TcpListener::bind(http).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        let late = async {
            Timer::after(REQUEST_TIMEOUT).await;
            Ok(())
        };
        smol::spawn(answer(client.clone(), socket).or(late)).detach();
    }
}

/// Answers `POST /QUEUE` with the next number of that queue.
async fn answer(client: Client, mut socket: TcpStream) -> io::Result<()> {
    let mut lines = BufReader::new(socket.clone().take(REQUEST_BYTES_MAX)).lines();
    let request = lines.try_next().await?.unwrap_or_default();
    while lines.try_next().await?.is_some_and(|header| !header.is_empty()) {}
    let (status, body) = match request.split(' ').collect::<Vec<_>>()[..] {
        ["POST", queue, _] => match client.increment(format!("tickets{queue}"), 1).await {
            Ok(number) => ("200 OK", number.to_string()),
            Err(error) if error.kind() == ErrorKind::Refused => {
                ("500 Internal Server Error", error.to_string())
            }
            // If the outcome is unknown, a number may be skipped.
            Err(error) => ("503 Service Unavailable", error.to_string()),
        },
        _ => ("400 Bad Request", "send POST /QUEUE".into()),
    };
    socket.write_all(format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}\n").as_bytes()).await
}
