//! Accepts the connections of Redis clients, up to a limit, and gives them to the proxy.

use std::cell::Cell;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::{Async, Timer};
use futures_lite::future;
use quorate_tls::{HostTls, Tls};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use smol::channel::Sender;
use socket2::{SockRef, TcpKeepalive};

use super::connection;
use super::proxy::{Peer, Proxy};
use super::tls;

/// The most clients that may be connected, as in Redis. A further client gets an error.
pub(crate) const CONNECTIONS_MAX: u64 = 10_000;

/// How many connections may wait to be accepted. Linux allows no more than `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// The pause after a failed `accept`. The cause is usually a lack of files or memory, which lasts.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The least time between two warnings about clients that were not accepted.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// Linux closes the idle connection of a vanished client after this time and 9 unanswered probes.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));

pub(crate) struct Listener {
    pub(crate) proxy: Rc<Proxy>,
    pub(crate) address: SocketAddr,
    /// The certificate that Redis clients see.
    pub(crate) certificate: Option<HostTls>,
    /// The certificates for the connections to nodes.
    pub(crate) cluster_tls: Option<Tls>,
    /// Whether those named a user when the proxy started.
    pub(crate) has_certificate_of_user: bool,
    pub(crate) failed_handshakes: Cell<u64>,
    pub(crate) connections_max: u64,
    /// Unlike the count of the proxy, this includes connections during their handshake.
    pub(crate) open: Cell<u64>,
    pub(crate) refused: Cell<u64>,
}

impl Listener {
    /// Accepts clients for ever. When the future is dropped, the socket closes, and the open connections go on.
    pub(crate) async fn run(self: &Rc<Self>, socket: Async<TcpListener>, warnings: &Sender<String>) {
        let mut warned: Option<Instant> = None;
        let mut warn = |why: String| {
            if warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
                warned = Some(Instant::now());
                let _ = warnings.try_send(format!("cannot accept further clients: {why}"));
            }
        };
        loop {
            let stream = accept(&socket, &mut warn).await;
            if self.open.get() < self.connections_max {
                self.open.update(|open| open + 1);
                let listener = self.clone();
                let served = async move {
                    // An error concerns only this client, which notices it.
                    let _ = listener.serve(stream).await;
                    listener.open.update(|open| open - 1);
                };
                self.proxy.executor.spawn(served).detach();
                continue;
            }
            self.refused.update(|refused| refused + 1);
            warn(format!("{} are connected, which is the limit", self.connections_max));
            // A client that expects TLS could not read the error.
            if self.certificate.is_none() {
                let _ = stream.get_ref().write(b"-ERR max number of clients reached\r\n");
            }
        }
    }

    async fn serve(&self, stream: Async<TcpStream>) -> io::Result<()> {
        let socket = stream.get_ref();
        socket.set_nodelay(true)?;
        SockRef::from(socket).set_tcp_keepalive(&KEEPALIVE)?;
        let (local, remote) = (socket.local_addr()?, socket.peer_addr()?);
        let peer = Peer { local, remote, is_encrypted: self.certificate.is_some() };
        let (proxy, stream) = (&self.proxy, async_net::TcpStream::from(stream));
        // The state of TLS is on the heap, so that the tasks of other connections need no room for it.
        match &self.certificate {
            Some(certificate) => {
                let stream = Box::pin(tls::accept(certificate, stream))
                    .await
                    .map(Box::new)
                    .inspect_err(|_| self.failed_handshakes.update(|failed| failed + 1))?;
                connection::serve(proxy, stream, peer).await;
            }
            None => connection::serve(proxy, stream, peer).await,
        }
        Ok(())
    }
}

pub(crate) fn bind(address: SocketAddr) -> io::Result<Async<TcpListener>> {
    let socket = TcpListener::bind(address)?;
    SockRef::from(&socket).listen(BACKLOG)?;
    Async::new(socket)
}

/// Waits for a connection. Errors only go to `warn`.
async fn accept(socket: &Async<TcpListener>, mut warn: impl FnMut(String)) -> Async<TcpStream> {
    // A flood of connections must not hold up the open ones.
    future::yield_now().await;
    loop {
        match socket.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => warn(error.to_string()),
        }
        Timer::after(ACCEPT_PAUSE).await;
    }
}

/// Raises the limit on open files, and returns how many connections it allows. A quarter of the files is left for
/// the connections to nodes, and for metrics.
pub(crate) fn allow_connections() -> u64 {
    let (wanted, Rlimit { current, maximum }) = (2 * CONNECTIONS_MAX, getrlimit(Resource::Nofile));
    let mut files = current.unwrap_or(wanted).min(wanted);
    let raised = maximum.unwrap_or(wanted).min(wanted);
    if files < raised && setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok() {
        files = raised;
    }
    CONNECTIONS_MAX.min(files * 3 / 4)
}
