//! The connections of HTTP clients. Each serves one request, and then closes.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use async_net::{TcpListener, TcpStream};
use futures_lite::{AsyncReadExt, AsyncWriteExt, FutureExt, future};
use smol::channel::Receiver;
use smol::{LocalExecutor, Task, Timer};

use super::pages::Pages;
use super::request::{self, HEAD_BYTES_MAX};
use super::response::Response;
use crate::thread_group;

/// How many connections are served at a time. A further one takes the place of an old one, so that idle
/// connections cannot delay a health check.
pub(super) const CONNECTIONS_MAX: usize = 64;

/// The longest time that a connection may last.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed attempt to accept a connection. The cause is usually a lack of file descriptors
/// or memory, so the next attempt would fail at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// An open connection. Dropping this closes it.
struct Connection {
    task: Task<()>,
    /// Whether the client waits for this node. Otherwise this node waits for the client.
    waits_for_page: Rc<Cell<bool>>,
}

/// Serves HTTP requests until the channel `stopped` is closed.
pub(super) fn run(listeners: &[TcpListener], pages: &Pages, stopped: &Receiver<Infallible>) {
    let executor = LocalExecutor::new();
    let serving = async {
        let mut open: Vec<Connection> = Vec::new();
        loop {
            let socket = accept(listeners).await;
            open.retain(|connection| !connection.task.is_finished());
            if open.len() == CONNECTIONS_MAX {
                let oldest_idle = open.iter().position(|connection| !connection.waits_for_page.get());
                open.remove(oldest_idle.unwrap_or(0));
            }
            let waits_for_page = Rc::<Cell<bool>>::default();
            let task = executor.spawn(thread_group::reporting_task(Box::pin(serve(
                socket,
                pages,
                waits_for_page.clone(),
            ))));
            open.push(Connection { task, waits_for_page });
            future::yield_now().await; // Lets the new connection read its request, and the old one close.
        }
    };
    let _ = smol::block_on(executor.run(stopped.recv().or(serving))); // Fails when the channel is closed.
}

/// Waits for a connection at any of the sockets.
async fn accept(listeners: &[TcpListener]) -> TcpStream {
    loop {
        let mut accepts: Vec<_> = listeners.iter().map(|listener| Box::pin(listener.accept())).collect();
        let first = future::poll_fn(|context| {
            accepts
                .iter_mut()
                .map(|accept| accept.poll(context))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        });
        match first.await {
            Ok((socket, _)) => return socket,
            Err(error) => tracing::debug!("cannot accept an HTTP connection: {error}"),
        }
        Timer::after(ACCEPT_PAUSE).await;
    }
}

/// Serves a connection until it ends or its time is over.
async fn serve(socket: TcpStream, pages: &Pages, waits_for_page: Rc<Cell<bool>>) {
    let late = async {
        Timer::after(CONNECTION_TIMEOUT).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    if let Err(error) = answer(socket, pages, &waits_for_page).or(late).await {
        tracing::debug!("an HTTP connection ended: {error}");
    }
}

/// Reads a request, answers it, and waits until the client closes the connection.
async fn answer(mut socket: TcpStream, pages: &Pages, waits_for_page: &Cell<bool>) -> io::Result<()> {
    let mut buffer = [0; HEAD_BYTES_MAX];
    let mut filled = 0;
    let (response, with_body) = loop {
        match request::parse(&buffer[..filled]) {
            Ok(Some(request)) => {
                waits_for_page.set(true);
                let page = pages.show(&request.path).await;
                waits_for_page.set(false);
                break (page, !request.is_head);
            }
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
    socket.shutdown(Shutdown::Write)?;
    while socket.read(&mut buffer).await? > 0 {}
    Ok(())
}
