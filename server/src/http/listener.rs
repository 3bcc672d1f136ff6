//! The connections of HTTP clients. Each serves one request, and then closes.

use std::convert::Infallible;
use std::io;
use std::iter;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt, future};
use smol::channel::Receiver;
use smol::{Async, LocalExecutor, Timer};

use super::pages::Pages;
use super::request::{self, HEAD_BYTES_MAX};
use super::response::Response;

/// How many connections are served at a time. Further ones wait to be accepted.
pub(super) const CONNECTIONS_MAX: usize = 32;

/// The longest time that a connection may last.
const DEADLINE: Duration = Duration::from_secs(5);

/// The pause after a failed attempt to accept a connection. The cause is usually a lack of file descriptors
/// or memory, so the next attempt would fail at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves HTTP requests until the channel `stopped` is closed.
pub(super) fn run(listeners: &[Async<TcpListener>], pages: &Pages, stopped: &Receiver<Infallible>) {
    let executor = LocalExecutor::new();
    // Each task serves one connection after the other, so there are never more connections than tasks.
    let each = (CONNECTIONS_MAX / listeners.len()).max(1);
    let listeners = listeners.iter().flat_map(|listener| iter::repeat_n(listener, each));
    let _serving: Vec<_> = listeners.map(|listener| executor.spawn(serve(listener, pages))).collect();
    let _ = smol::block_on(executor.run(stopped.recv())); // Fails when the channel is closed.
}

/// Serves connections, one after the other. Never returns.
async fn serve(listener: &Async<TcpListener>, pages: &Pages) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let late = async {
                    Timer::after(DEADLINE).await;
                    Err(io::ErrorKind::TimedOut.into())
                };
                if let Err(error) = future::or(answer(socket, pages), late).await {
                    tracing::debug!("an HTTP connection ended: {error}");
                }
            }
            Err(error) => {
                tracing::debug!("cannot accept an HTTP connection: {error}");
                Timer::after(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Reads a request, answers it, and waits until the client closes the connection.
async fn answer(mut socket: Async<TcpStream>, pages: &Pages) -> io::Result<()> {
    let mut buffer = [0; HEAD_BYTES_MAX];
    let mut filled = 0;
    let (response, with_body) = loop {
        match request::parse(&buffer[..filled]) {
            Ok(Some(request)) => break (pages.show(&request.path).await, !request.is_head),
            Err(refusal) => break (refusal, true),
            Ok(None) if filled == buffer.len() => break (Response::head_too_long(), true),
            Ok(None) => {}
        }
        match socket.read(&mut buffer[filled..]).await? {
            0 => return Ok(()),
            received => filled += received,
        }
    };
    socket.write_all(&response.encode(with_body)).await?;
    // If the client still sends, for example the body of a refused request, closing the socket now would
    // reset the connection, and the client might lose the answer.
    socket.get_ref().shutdown(Shutdown::Write)?;
    while socket.read(&mut buffer).await? > 0 {}
    Ok(())
}
