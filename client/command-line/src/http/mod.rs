//! A small HTTP server for metrics and health checks. Each connection serves one request, and then closes.
//!
//! The server is one future, without threads or tasks. There is no TLS and no authentication.

mod request;
mod response;

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use async_io::Timer;
use async_net::{TcpListener, TcpStream};
use futures_lite::{AsyncReadExt, AsyncWriteExt, FutureExt, future};

pub use self::request::HEAD_BYTES_MAX;
pub use self::response::Response;

/// The longest time that a connection may last.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed attempt to accept a connection. The cause is usually a lack of file descriptors
/// or memory, so the next attempt would fail at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// An open connection. Dropping this closes it.
struct Connection<'a> {
    served: Pin<Box<dyn Future<Output = ()> + 'a>>,
    /// Whether the client waits for the server. Otherwise the server waits for the client.
    waits_for_page: Rc<Cell<bool>>,
}

/// Answers each request with the page that `show` returns for its path, until this future is dropped.
///
/// Beyond `connections_max`, a new connection takes the place of an old one, so that idle ones cannot delay a health check.
pub async fn serve(
    listeners: &[TcpListener],
    connections_max: usize,
    show: impl AsyncFn(&str) -> Response,
) -> Infallible {
    let mut open: Vec<Connection<'_>> = Vec::new();
    loop {
        // This comes first, so that a new connection has read its request before the next could take its place.
        let serve_open = future::poll_fn(|context| {
            open.retain_mut(|connection| connection.served.poll(context).is_pending());
            Poll::Pending
        });
        let socket = serve_open.or(accept(listeners)).await;
        if open.len() == connections_max {
            let oldest_idle = open.iter().position(|connection| !connection.waits_for_page.get());
            open.remove(oldest_idle.unwrap_or(0));
        }
        let waits_for_page = Rc::<Cell<bool>>::default();
        let served = Box::pin(serve_one(socket, &show, waits_for_page.clone()));
        open.push(Connection { served, waits_for_page });
        // A flood of connections must not hold up the other work of this thread.
        future::yield_now().await;
    }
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
        if let Ok((socket, _)) = first.await {
            return socket;
        }
        Timer::after(ACCEPT_PAUSE).await;
    }
}

/// Serves a connection until it ends or its time is over. An error concerns only its client, which notices it.
async fn serve_one(socket: TcpStream, show: &impl AsyncFn(&str) -> Response, waits_for_page: Rc<Cell<bool>>) {
    let answered = async { _ = answer(socket, show, &waits_for_page).await };
    answered.or(async { _ = Timer::after(CONNECTION_TIMEOUT).await }).await;
}

/// Reads a request, answers it, and waits until the client closes the connection.
async fn answer(
    mut socket: TcpStream,
    show: &impl AsyncFn(&str) -> Response,
    waits_for_page: &Cell<bool>,
) -> io::Result<()> {
    let mut buffer = [0; HEAD_BYTES_MAX];
    let mut filled = 0;
    let (response, with_body) = loop {
        match request::parse(&buffer[..filled]) {
            Ok(Some(request)) => {
                waits_for_page.set(true);
                let page = show(&request.path).await;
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
