//! Accepts the connections of clients and of other replicas.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use async_net::{TcpListener, TcpStream};
use futures_lite::future;

use super::spawner::Spawner;
use crate::serve::event_loop::{EventLoop, clients, peers};
use crate::serve::net::reactor::Reactor;
use crate::serve::net::stream::{Stream, StreamError};
use crate::serve::net::tls::TlsSettings;

/// The pause after a failed attempt to accept a connection. The cause is usually a lack of file descriptors
/// or memory, so the next attempt would fail at once.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The kind of peer that a listener accepts.
#[derive(Clone, Copy)]
pub(super) enum ListenerKind {
    Clients,
    Replicas,
}

/// Accepts connections, and serves each in a task of its own. Never returns.
pub(super) async fn accept(
    spawner: Spawner,
    event_loop: Rc<EventLoop>,
    listener: TcpListener,
    kind: ListenerKind,
    tls: Option<TlsSettings>,
) {
    loop {
        let accepted = listener.accept().await;
        match accepted
            .and_then(|(socket, _)| accepted_stream(&event_loop.reactor, socket, kind, tls.as_ref()))
        {
            Ok(stream) => {
                let event_loop = event_loop.clone();
                let serving = async move { serve_connection(&event_loop, Rc::new(stream), kind).await };
                spawner.spawn(Box::pin(serving)).detach();
                // Lets a closed connection end before the next one is accepted. Otherwise many connections
                // at once could take the file descriptors that log files and replicas need.
                future::yield_now().await;
            }
            // The other side ended the connection before it was accepted.
            Err(error) if affects_only_one_connection(&error) => {}
            Err(error) => {
                tracing::error!("cannot accept connections, trying again: {error}");
                event_loop.reactor.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Creates the stream of an accepted connection, with TLS if the replica has certificates.
pub(super) fn accepted_stream(
    reactor: &Rc<Reactor>,
    socket: TcpStream,
    kind: ListenerKind,
    tls: Option<&TlsSettings>,
) -> io::Result<Stream> {
    let channel = tls.map(|tls| match kind {
        ListenerKind::Clients => tls.accept_client(),
        ListenerKind::Replicas => tls.accept_node(),
    });
    Ok(Stream::new(reactor, socket)?.secured(channel.transpose()?))
}

fn affects_only_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | NotConnected | InvalidInput)
}

async fn serve_connection(event_loop: &Rc<EventLoop>, stream: Rc<Stream>, kind: ListenerKind) {
    let remote = stream.remote;
    let error = match kind {
        ListenerKind::Clients => clients::serve(event_loop, stream.clone()).await,
        ListenerKind::Replicas => peers::serve(event_loop, stream.clone()).await,
    };
    stream.close();
    if !matches!(error, StreamError::Closed) {
        tracing::debug!(%remote, "a connection ended: {error}");
    }
}
