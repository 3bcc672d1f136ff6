//! Reserves the ports of a cluster whose nodes all run on this machine.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

/// A port of 127.0.0.1 that is reserved for this cluster, even while no node listens on it.
///
/// The system also uses its free ports for outgoing connections. Without the reservation, such a connection
/// could take the port of a dead node. Even a client's attempt to reach the dead node could use this port at
/// both ends, and connect the client to itself.
pub(crate) struct Port {
    pub(crate) address: SocketAddr,
    /// A socket that is bound to the port but never listens. It keeps the port reserved, and connections are
    /// refused while the node is down. Both this socket and the node's listener have `SO_REUSEADDR`, so both
    /// can be bound to the port.
    _reservation: Socket,
}

impl Port {
    /// Reserves a port; a free one if `port` is 0. Fails if a program listens on the port.
    pub(crate) fn reserve(port: u16) -> io::Result<Self> {
        let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.bind(&wanted.into())?;
        let address = socket.local_addr()?.as_socket().unwrap_or(wanted);
        Ok(Self { address, _reservation: socket })
    }
}
