//! Limits the connections of a node, and closes those that miss a deadline.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use quorate_protocol::NodeId;

use super::stream::Stream;
use super::{
    FRAME_DEADLINE, HELLO_DEADLINE, OUTPUT_DEADLINE, REFUSED_MAX, REPLICA_UNAUTHENTICATED_MAX,
    UNAUTHENTICATED_MAX,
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
    /// The port for clients. It has a limit for all connections, and another one for those whose handshake is
    /// not complete.
    Clients,
    /// The port for replicas. It has a limit only for connections whose handshake is not complete. After the
    /// handshake, each replica keeps one connection at most.
    Replicas,
    /// The port for clients, while too many of them are connected. Each further client stays connected only
    /// until it has been refused. There is a limit for such connections.
    NoPlace,
}

/// All accepted connections of a node, from clients and replicas.
pub(crate) struct Guard {
    /// Limit of client connections.
    connections_max: usize,
    next: Cell<u64>,
    /// The connections by their numbers, so the oldest comes first.
    connections: RefCell<BTreeMap<u64, Connection>>,
    complaints: RefCell<BTreeMap<(IpAddr, Option<NodeId>), Time>>,
}

struct Connection {
    stream: Rc<Stream>,
    port: Port,
    since: Time,
    is_unauthenticated: bool,
}

/// A permit for one connection, which counts towards the limits until the permit is dropped.
pub(crate) struct Permit {
    guard: Rc<Guard>,
    id: u64,
}

impl Guard {
    pub(crate) fn new(connections_max: usize) -> Self {
        Self {
            connections_max,
            next: Cell::new(0),
            connections: RefCell::default(),
            complaints: RefCell::default(),
        }
    }

    /// Returns a permit for a new connection, or `None` if too many clients are connected. If too many
    /// connections have not completed their handshake, this closes the oldest of them.
    pub(crate) fn admit(self: &Rc<Self>, port: Port, stream: &Rc<Stream>, now: Time) -> Option<Permit> {
        let mut connections = self.connections.borrow_mut();
        let is_unauthenticated =
            |connection: &Connection| connection.port == port && connection.is_unauthenticated;
        let unauthenticated =
            connections.values().filter(|connection| is_unauthenticated(connection)).count();
        if unauthenticated >= self.unauthenticated_max(port)
            && let Some(oldest) = connections.values_mut().find(|connection| is_unauthenticated(connection))
        {
            oldest.stream.close();
            // The closed connection stays in the list until its task has ended. Until then, it must not be
            // chosen again.
            oldest.is_unauthenticated = false;
        }
        if port == Port::Clients && clients(&connections) >= self.connections_max {
            return None;
        }
        let id = self.next.replace(self.next.get() + 1);
        connections
            .insert(id, Connection { stream: stream.clone(), port, since: now, is_unauthenticated: true });
        Some(Permit { guard: self.clone(), id })
    }

    /// The number of connections of clients, and its limit.
    pub(crate) fn clients(&self) -> (usize, usize) {
        (clients(&self.connections.borrow()), self.connections_max)
    }

    fn unauthenticated_max(&self, port: Port) -> usize {
        match port {
            Port::Clients => UNAUTHENTICATED_MAX.min(self.connections_max / 2),
            Port::Replicas => REPLICA_UNAUTHENTICATED_MAX,
            Port::NoPlace => REFUSED_MAX,
        }
    }

    /// Closes every connection that has missed a deadline.
    pub(crate) fn sweep(&self, now: Time) {
        let late =
            |since: Option<Time>, deadline| since.is_some_and(|since| now.saturating_sub(since) > deadline);
        for connection in self.connections.borrow().values() {
            if connection.is_unauthenticated && late(Some(connection.since), HELLO_DEADLINE)
                || late(connection.stream.frame_began(), FRAME_DEADLINE)
                || late(connection.stream.output_moved(), OUTPUT_DEADLINE)
            {
                connection.stream.close();
            }
        }
    }

    /// Whether to log a message about this address and node now. There is at most one such message a minute.
    pub(crate) fn may_complain(&self, address: IpAddr, node: Option<NodeId>, now: Time) -> bool {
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

fn clients(connections: &BTreeMap<u64, Connection>) -> usize {
    connections.values().filter(|connection| connection.port == Port::Clients).count()
}

impl Permit {
    /// The connection's number. No later connection gets the same number.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Records that the connection's handshake is complete.
    pub(crate) fn introduced(&self) {
        if let Some(connection) = self.guard.connections.borrow_mut().get_mut(&self.id) {
            connection.is_unauthenticated = false;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.guard.connections.borrow_mut().remove(&self.id);
    }
}
