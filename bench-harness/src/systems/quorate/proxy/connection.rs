//! The connections of one link. The proxy accepts a connection from one node, connects to the other node, and
//! passes bytes on in both directions until both have ended.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::handshake::{ReplicaHello, Role};
use quorate_protocol::{frame, limits};
use smol::{Async, LocalExecutor, Timer};

use super::CLIENTS;
use super::direction::Direction;
use super::pipe::Pipe;

/// Highest number of open connections from one node to another through the proxy. Further ones are closed at
/// once.
const CONNECTIONS_MAX: usize = 64;

/// Highest number of open client connections to one node through the proxy. A server accepts no more.
const CLIENT_CONNECTIONS_MAX: usize = 4096;

/// How long connecting to the target may take.
const TARGET_TIME_MAX: Duration = Duration::from_secs(5);

/// How long to pause if a connection cannot be accepted, because file descriptors or memory have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a connecting node may take to send its hello.
const HELLO_TIME_MAX: Duration = Duration::from_secs(60);

/// Pause before the proxy looks again at a hello of which only a part has arrived.
const HELLO_PAUSE: Duration = Duration::from_millis(1);

/// The socket at which the proxy accepts the connections to one node.
pub(super) struct LinkListener {
    pub(super) listener: Async<TcpListener>,
    /// The route of each node that connects here.
    pub(super) routes: BTreeMap<u8, Route>,
}

/// The way from one node to another.
pub(super) struct Route {
    pub(super) target: SocketAddr,
    /// The traffic from the connecting node to the target. `back` is the opposite direction.
    pub(super) there: Arc<Direction>,
    pub(super) back: Arc<Direction>,
}

impl LinkListener {
    /// Serves the link and never returns. Dropping this future closes its connections.
    pub(super) async fn serve(self) {
        let link = Rc::new(self);
        let connections = LocalExecutor::new();
        let open = Rc::new(Cell::new(0));
        let of_each =
            if link.routes.contains_key(&CLIENTS) { CLIENT_CONNECTIONS_MAX } else { CONNECTIONS_MAX };
        let accept = async {
            loop {
                let Ok((dialler, _)) = link.listener.accept().await else {
                    Timer::after(ACCEPT_PAUSE).await;
                    continue;
                };
                if open.get() == of_each * link.routes.len() {
                    continue;
                }
                open.set(open.get() + 1);
                let (link, open) = (link.clone(), open.clone());
                let connection: future::BoxedLocal<()> = Box::pin(async move {
                    // An error is ignored here: both nodes notice that the connection has ended, and log it.
                    if let Some(route) = link.route(&dialler).await {
                        let _ = route.carry(&dialler).await;
                    }
                    open.set(open.get() - 1);
                });
                connections.spawn(connection).detach();
            }
        };
        connections.run(accept).await
    }

    /// The route of the node that has connected. If there are several, its hello says which node it is. None if
    /// it is none of them.
    async fn route(&self, dialler: &Async<TcpStream>) -> Option<&Route> {
        if self.routes.len() == 1 {
            return self.routes.values().next();
        }
        let sender = async {
            let mut bytes = vec![0; 2 * limits::HELLO_BYTES_MAX];
            loop {
                let count = dialler.peek(&mut bytes).await.ok().filter(|count| *count > 0)?;
                if let Some(frame) = frame::decode(&bytes[..count], limits::HELLO_BYTES_MAX).ok()? {
                    let Role::Replica(identity) = ReplicaHello::parse(frame.body).ok()?.hello.role else {
                        return None;
                    };
                    return Some(identity.node.get());
                }
                Timer::after(HELLO_PAUSE).await;
            }
        };
        let too_late = async {
            Timer::after(HELLO_TIME_MAX).await;
            None
        };
        self.routes.get(&future::or(sender, too_late).await?)
    }
}

impl Route {
    /// Passes bytes on between the connecting node and the target, until both directions have ended.
    async fn carry(&self, dialler: &Async<TcpStream>) -> io::Result<()> {
        dialler.get_ref().set_nodelay(true)?;
        let there = Pipe::new(&self.there);
        // `filled` reads from the connecting node, and `carried` passes the bytes on. The connection ends as
        // soon as either future completes. So `filled` stays pending after the connecting node has closed its
        // side, which lets `carried` pass on the remaining bytes.
        let filled = async {
            there.fill(dialler).await;
            future::pending().await
        };
        let carried = async {
            if !self.wait_until_uncut(&there).await {
                return Ok(());
            }
            let target = self.reach_target().await?;
            let back = Pipe::new(&self.back);
            // Errors are ignored, as an error in one direction also ends the other one.
            let answers = future::zip(back.fill(&target), back.drain(dialler));
            let _ = future::zip(there.drain(&target), answers).await;
            Ok(())
        };
        future::or(carried, filled).await
    }

    /// Waits until neither direction is cut, and returns true. Returns false if the connecting node closes
    /// the connection before that.
    async fn wait_until_uncut(&self, there: &Pipe) -> bool {
        loop {
            let change = future::or(self.there.change(), self.back.change());
            if !self.there.is_cut() && !self.back.is_cut() {
                return true;
            }
            if there.has_ended() {
                return false;
            }
            future::or(change, there.wait_for_fill()).await;
        }
    }

    async fn reach_target(&self) -> io::Result<Async<TcpStream>> {
        let deadline = async {
            Timer::after(TARGET_TIME_MAX).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        let target = future::or(Async::<TcpStream>::connect(self.target), deadline).await?;
        target.get_ref().set_nodelay(true)?;
        Ok(target)
    }
}
