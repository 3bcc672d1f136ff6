//! Limits the connections of a node in number, time and memory.
//!
//! A connection is *unauthenticated* until it has proved to be a replica, a user, or a client of a cluster without
//! users. No newcomer is turned away because of unauthenticated connections, as it may be the administrator. Unauthenticated connections are
//! closed instead: after [`HELLO_TIMEOUT`], or earlier if there are too many, or if they take too much
//! memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use quorate_protocol::NodeId;

use super::stream::{Receiver, Stream};
use super::{
    ADMINISTRATOR_CONNECTIONS, FRAME_TIMEOUT, HELLO_TIMEOUT, OUTPUT_TIMEOUT, REPLICA_UNAUTHENTICATED_MAX,
    UNAUTHENTICATED_BYTES_MAX, UNAUTHENTICATED_MAX, UNAUTHENTICATED_MIN, UNFINISHED_BYTES_MAX,
};
use crate::replica::Time;

/// Interval between two log messages about the same address.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(60);

/// The node remembers when it last logged a message about an address, for at most this many addresses. At
/// this limit, it logs nothing about further addresses.
const COMPLAINTS_MAX: usize = 1024;

/// The port at which a connection was accepted. Each port has its own limits, so that clients cannot keep a
/// replica from connecting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port {
    /// The port for clients.
    Clients,
    /// The port for replicas. It has a limit only for unauthenticated connections, because each replica keeps one connection at
    /// most.
    Replicas,
}

/// All accepted connections of a node, from clients and replicas.
pub(crate) struct Guard {
    /// The largest number of authenticated client connections.
    connections_max: usize,
    /// Limit of the memory for the unfinished frames of all authenticated clients.
    pub(crate) unfinished_bytes_max: Cell<usize>,
    next: Cell<u64>,
    /// The connections by their numbers, so the oldest comes first.
    connections: RefCell<BTreeMap<u64, Rc<Connection>>>,
    complaints: RefCell<BTreeMap<(IpAddr, Option<NodeId>), Time>>,
}

struct Connection {
    id: u64,
    stream: Rc<Stream>,
    port: Port,
    /// When the connection became unauthenticated; `None` if it is authenticated.
    unauthenticated_since: Cell<Option<Time>>,
    /// The memory that counts against a limit.
    bytes: Cell<usize>,
    /// When the node last received from the connection.
    heard: Cell<Time>,
}

impl Connection {
    fn is_unauthenticated(&self) -> bool {
        self.unauthenticated_since.get().is_some()
    }
}

/// A permit for one connection, which counts towards the limits until the permit is dropped.
pub(crate) struct Permit {
    guard: Rc<Guard>,
    connection: Rc<Connection>,
}

impl Guard {
    pub(crate) fn new(connections_max: usize) -> Self {
        Self {
            connections_max,
            unfinished_bytes_max: Cell::new(UNFINISHED_BYTES_MAX),
            next: Cell::new(0),
            connections: RefCell::default(),
            complaints: RefCell::default(),
        }
    }

    /// Returns the permit for a new connection, which is unauthenticated. Closes the oldest unauthenticated connections if there are
    /// too many.
    pub(crate) fn enter(self: &Rc<Self>, port: Port, stream: &Rc<Stream>, now: Time) -> Permit {
        let unauthenticated_max = match port {
            Port::Clients => self.places_left(0).clamp(UNAUTHENTICATED_MIN, UNAUTHENTICATED_MAX),
            Port::Replicas => REPLICA_UNAUTHENTICATED_MAX,
        };
        let waiting = self.connections_where(|other| other.port == port && other.is_unauthenticated());
        waiting.iter().rev().skip(unauthenticated_max - 1).for_each(|oldest| self.close(oldest));
        let connection = Rc::new(Connection {
            id: self.next.replace(self.next.get() + 1),
            stream: stream.clone(),
            port,
            unauthenticated_since: Cell::new(Some(now)),
            bytes: Cell::new(0),
            heard: Cell::new(now),
        });
        self.connections.borrow_mut().insert(connection.id, connection.clone());
        Permit { guard: self.clone(), connection }
    }

    /// The number of clients that are authenticated, and its limit.
    pub(crate) fn clients(&self) -> (usize, usize) {
        let has_room = |other: &&Rc<Connection>| other.port == Port::Clients && !other.is_unauthenticated();
        (self.connections.borrow().values().filter(has_room).count(), self.connections_max)
    }

    /// Whether the connection limit allows one more authenticated client.
    pub(crate) fn has_room(&self, is_administrator: bool) -> bool {
        self.places_left(if is_administrator { ADMINISTRATOR_CONNECTIONS } else { 0 }) > 0
    }

    fn places_left(&self, extra: usize) -> usize {
        self.connections_max.saturating_add(extra).saturating_sub(self.clients().0)
    }

    /// Records whether a client is unauthenticated now. At the connection limit, an unauthenticated client stays
    /// unauthenticated.
    pub(crate) fn judge(&self, id: u64, is_unauthenticated: bool, now: Time) {
        if let Some(connection) = self.connections.borrow().get(&id)
            && connection.is_unauthenticated() != is_unauthenticated
            && (is_unauthenticated || self.has_room(false))
        {
            connection.unauthenticated_since.set(is_unauthenticated.then_some(now));
        }
    }

    /// Closes every connection that has missed a deadline.
    pub(crate) fn sweep(&self, now: Time) {
        let late =
            |since: Option<Time>, deadline| since.is_some_and(|since| now.saturating_sub(since) > deadline);
        let overdue = self.connections_where(|connection| {
            late(connection.unauthenticated_since.get(), HELLO_TIMEOUT)
                || late(connection.stream.frame_began(), FRAME_TIMEOUT)
                || late(connection.stream.output_moved(), OUTPUT_TIMEOUT)
        });
        overdue.iter().for_each(|connection| self.close(connection));
    }

    /// Closes other connections until the memory of `grown` fits into its limit. The connections that have been silent
    /// longest are closed first, so that stalled frames cannot block frames that are still arriving.
    fn make_room(&self, grown: &Connection, now: Time) {
        let is_unauthenticated = grown.is_unauthenticated();
        let bytes_max =
            if is_unauthenticated { UNAUTHENTICATED_BYTES_MAX } else { self.unfinished_bytes_max.get() };
        let mut others = self.connections_where(|other| {
            other.bytes.get() > 0 && other.is_unauthenticated() == is_unauthenticated && other.id != grown.id
        });
        others.sort_by_key(|other| other.heard.get());
        let mut bytes = grown.bytes.get();
        for other in others.iter().rev() {
            bytes += other.bytes.get();
            if bytes > bytes_max {
                self.close(other);
                let remote = other.stream.remote;
                if !is_unauthenticated && self.may_log_about(remote.ip(), None, now) {
                    tracing::warn!(
                        %remote,
                        "closed a client's connection: too many large requests have arrived only in part; send \
                         fewer at a time, or raise --unfinished-mib"
                    );
                }
            }
        }
    }

    /// The connections that meet a condition, the oldest first.
    fn connections_where(&self, is_wanted: impl Fn(&Connection) -> bool) -> Vec<Rc<Connection>> {
        self.connections.borrow().values().filter(|connection| is_wanted(connection)).cloned().collect()
    }

    /// Closes a connection. It stops counting at once, although its task ends a moment later.
    fn close(&self, connection: &Connection) {
        connection.stream.close();
        self.connections.borrow_mut().remove(&connection.id);
    }

    /// Whether to log a message about this address and node now. There is at most one such message a minute.
    pub(crate) fn may_log_about(&self, address: IpAddr, node: Option<NodeId>, now: Time) -> bool {
        let about = (address, node);
        let mut complaints = self.complaints.borrow_mut();
        complaints.retain(|_, last| now.saturating_sub(*last) < COMPLAINT_INTERVAL);
        let is_first = !complaints.contains_key(&about) && complaints.len() < COMPLAINTS_MAX;
        if is_first {
            complaints.insert(about, now);
        }
        is_first
    }
}

impl Permit {
    /// The connection's number. No later connection gets the same number.
    pub(crate) fn id(&self) -> u64 {
        self.connection.id
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.connection.is_unauthenticated()
    }

    /// Records that the hello has shown the connection to be authenticated.
    pub(crate) fn mark_authenticated(&self) {
        self.connection.unauthenticated_since.set(None);
    }

    /// Counts the memory of a client from which the node has just received: all buffers of an unauthenticated
    /// connection, and the unfinished frame of an authenticated one.
    pub(crate) fn count_memory(&self, receiver: &Receiver, now: Time) {
        let Connection { stream, bytes, heard, .. } = &*self.connection;
        let held = match self.is_unauthenticated() {
            true => receiver.capacity() + stream.capacity(),
            false => stream.frame_began().map_or(0, |_| receiver.capacity()),
        };
        heard.set(now);
        if bytes.replace(held) < held {
            self.guard.make_room(&self.connection, now);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.guard.connections.borrow_mut().remove(&self.id());
    }
}

#[cfg(test)]
mod tests;
