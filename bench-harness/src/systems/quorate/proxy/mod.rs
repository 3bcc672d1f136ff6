//! A TCP proxy on the links between replicas. It can delay links, limit their rate, or cut them.
//!
//! Each node opens a connection to every other node, and sends its messages on this connection. The proxy has
//! a link for each of these connections:
//!
//! ```text
//! node `from` ──dials──▶ Link::address() ═══ delay, jitter, rate, cut ═══▶ target: node `to`
//! ```
//!
//! Each direction between two nodes has settings of its own. Those of `from → to` apply to all bytes that
//! node `from` sends to node `to`. If this direction is cut, messages from `to` still reach `from`, as they
//! use another connection.
//!
//! - *Delay and jitter*: a byte arrives after the delay, which varies at random by up to the jitter. Bytes
//!   stay in order.
//! - *Rate*: at most this many bytes are sent per second. The rest stays in the sender's socket. All
//!   connections share the rate of their direction.
//! - *Cut*: bytes on their way are held back, and so is the end of a connection. They arrive after the cut,
//!   as TCP would send lost packets again.
//! - *New connections* need both directions. If one is cut, the proxy accepts the connection but does not yet
//!   connect to the target. So the connecting node waits for an answer. The target sees the connection only
//!   after the cut, and never if the connecting node has closed it by then.
//!
//! Invariants:
//! - while a connection lasts, no bytes are lost or changed, and they stay in order;
//! - once [`Proxy::cut`] has returned, no byte passes in that direction until it is healed;
//! - at most [`WAITING_BYTES_MAX`] bytes wait in each direction of a connection. Beyond that the proxy stops
//!   reading, and the sender blocks as on a full socket. So a link with a long delay carries at most 4 MiB in
//!   the time of one delay;
//! - when a [`Proxy`] has been dropped, its thread has ended and all its sockets are closed.
//!
//! One thread with its own executor moves all bytes. The [`Proxy`] handle only changes settings that this
//! thread reads.
//!
//! # Limits
//!
//! The proxy does not lose, repeat or reorder packets: TCP would hide this from the nodes and show it as
//! delay. Opening a connection is not delayed. A cut never ends a connection, while TCP would give up at some
//! point. If a node resets a connection, the other node sees a normal end. New settings do not affect bytes
//! that are already on their way.

mod connection;
mod direction;
mod pipe;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};

use anyhow::{Context, anyhow};
use futures_lite::future;
use smol::channel::{Receiver, Sender};
use smol::{Async, LocalExecutor};
use socket2::{Domain, Protocol, Socket, Type};

use crate::model::plan::LinkSettings;
use connection::{LinkListener, Route};
use direction::Direction;
pub use direction::Traffic;
pub use pipe::WAITING_BYTES_MAX;

/// The number that stands for all clients together, as the end of a link to a node.
pub const CLIENTS: u8 = 0;

/// How many connections of one link may wait to be accepted.
const BACKLOG: i32 = 4096;

/// How many new links may wait until the proxy's thread serves them.
const NEW_LINKS_MAX: usize = 16;

/// A proxy with its thread, which carries bytes between nodes. Dropping this value ends the thread. Node
/// numbers serve only to name the links.
#[derive(Debug)]
pub struct Proxy {
    seed: u64,
    directions: Mutex<BTreeMap<(u8, u8), Arc<Direction>>>,
    /// The channel that hands new links to the proxy's thread. None only while the proxy is being dropped.
    links: Option<Sender<LinkListener>>,
    thread: Option<JoinHandle<()>>,
}

/// The link from one node to another.
#[derive(Clone, Debug)]
pub struct Link {
    address: SocketAddr,
}

impl Link {
    /// The proxy's address, which the connecting node uses in place of the target's.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Proxy {
    /// Starts the proxy's thread. Links are added later. The random jitter depends only on `seed`.
    pub fn start(seed: u64) -> anyhow::Result<Self> {
        let (sender, links) = smol::channel::bounded(NEW_LINKS_MAX);
        let thread = thread::Builder::new()
            .name("proxy".to_owned())
            .spawn(move || serve_links(&links))
            .context("the harness cannot start the proxy between the nodes")?;
        Ok(Self { seed, directions: Mutex::default(), links: Some(sender), thread: Some(thread) })
    }

    /// Adds links: listens at `listen` for connections from the nodes `from` to node `to`, and carries them to
    /// `target`. Port 0 selects a free port. The links are as fast as loopback until settings are changed.
    ///
    /// Several nodes can share an address only without TLS, as the proxy tells them apart by their hellos.
    pub fn add_links(
        &self,
        from: &[u8],
        to: u8,
        listen: SocketAddr,
        target: SocketAddr,
    ) -> anyhow::Result<Link> {
        let failed = || format!("the proxy cannot listen on {listen} for connections to node {to}");
        let listener = listen_on(listen).with_context(failed)?;
        let address = listener.local_addr().with_context(failed)?;
        let listener = Async::new(listener).with_context(failed)?;
        let route = |from| Route {
            target,
            there: self.make_direction(from, to),
            back: self.make_direction(to, from),
        };
        let listening =
            LinkListener { listener, routes: from.iter().map(|&from| (from, route(from))).collect() };
        let links =
            self.links.as_ref().context("the proxy between the nodes has ended: please report this bug")?;
        links
            .send_blocking(listening)
            .map_err(|_| anyhow!("the proxy between the nodes has ended: please report this bug"))?;
        Ok(Link { address })
    }

    /// Changes the settings for bytes from node `from` to node `to`.
    pub fn set(&self, from: u8, to: u8, settings: LinkSettings) -> anyhow::Result<()> {
        settings.check().map_err(anyhow::Error::msg)?;
        self.direction(from, to)?.set(settings);
        Ok(())
    }

    /// Holds back all bytes from node `from` to node `to`, from the moment this function returns until the
    /// cut is healed.
    pub fn cut(&self, from: u8, to: u8) -> anyhow::Result<()> {
        self.direction(from, to)?.set_cut(true);
        Ok(())
    }

    /// Ends a cut. What node `from` has sent to node `to` in the meantime now arrives.
    pub fn heal(&self, from: u8, to: u8) -> anyhow::Result<()> {
        self.direction(from, to)?.set_cut(false);
        Ok(())
    }

    /// Drops the bytes of node `from` that cuts hold back, as a lost machine sends no packet again. Its connections end
    /// when their cut is healed.
    pub fn lose_held_bytes(&self, from: u8) {
        self.directions()
            .range((from, 0)..=(from, u8::MAX))
            .for_each(|(_, direction)| direction.lose_held_bytes());
    }

    /// Ends all cuts. Delays and rate limits stay.
    pub fn heal_all(&self) {
        self.directions().values().for_each(|direction| direction.set_cut(false));
    }

    /// The traffic from node `from` to node `to`.
    pub fn traffic(&self, from: u8, to: u8) -> anyhow::Result<Traffic> {
        Ok(self.direction(from, to)?.traffic())
    }

    fn directions(&self) -> MutexGuard<'_, BTreeMap<(u8, u8), Arc<Direction>>> {
        self.directions.lock().expect("nothing panics while it holds this lock")
    }

    fn direction(&self, from: u8, to: u8) -> anyhow::Result<Arc<Direction>> {
        let known = self.directions().get(&(from, to)).cloned();
        known.with_context(|| format!("the proxy has no link between nodes {from} and {to}: add it first"))
    }

    fn make_direction(&self, from: u8, to: u8) -> Arc<Direction> {
        let seed = self.seed.wrapping_add(u64::from(u16::from_be_bytes([from, to])));
        let new = if [from, to].contains(&CLIENTS) { Direction::of_clients } else { Direction::new };
        self.directions().entry((from, to)).or_insert_with(|| Arc::new(new(seed))).clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // This closes the channel for new links, which ends the thread.
        self.links = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, its connections are closed and the panic has been printed.
            let _ = thread.join();
        }
    }
}

/// Opens a listening socket. It may take an address at which connections of an earlier proxy are still
/// closing.
fn listen_on(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Main function of the proxy's thread. It serves links until the channel for new links is closed. When it
/// returns, all sockets are closed.
fn serve_links(links: &Receiver<LinkListener>) {
    let executor = LocalExecutor::new();
    smol::block_on(executor.run(async {
        while let Ok(link) = links.recv().await {
            let serving: future::BoxedLocal<()> = Box::pin(link.serve());
            executor.spawn(serving).detach();
        }
    }));
}
