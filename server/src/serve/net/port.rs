//! Reserves the ports of a cluster whose nodes all run on this machine.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

/// A connection on loopback fails only if a firewall drops it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients that wait for a node at the port may connect before the reserving connection does.
const BACKLOG: i32 = 128;

/// A port of 127.0.0.1 that is reserved for this cluster, even while no node listens on it.
///
/// The system also uses its free ports for outgoing connections. Without the reservation, such a connection
/// could take the port of a dead node. Even a client's attempt to reach the dead node could use this port at
/// both ends, and connect the client to itself.
pub(crate) struct Port {
    pub(crate) address: SocketAddr,
    /// Both ends of an idle connection to the port. As after the restart of any server, it keeps no listener with
    /// `SO_REUSEADDR` away, and new connections are refused while there is none. A socket that is only bound would do
    /// that on Linux, but neither on macOS (`in_pcbbind` and `tcp_input` in its kernel).
    _reservation: (TcpStream, Socket),
}

impl Port {
    /// Reserves a port; a free one if `port` is 0. Fails if a program listens on the port.
    pub(crate) fn reserve(port: u16) -> io::Result<Self> {
        let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
        listener.set_reuse_address(true)?;
        listener.bind(&wanted.into())?;
        listener.listen(BACKLOG)?;
        let address = listener.local_addr()?.as_socket().unwrap_or(wanted);
        let outgoing = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        let accepted = loop {
            let (accepted, remote) = listener.accept()?;
            if remote.as_socket() == Some(outgoing.local_addr()?) {
                break accepted;
            }
        };
        // A child that another thread has just forked would go on listening until its `exec`. macOS refuses this call.
        _ = listener.shutdown(Shutdown::Both);
        Ok(Self { address, _reservation: (outgoing, accepted) })
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_reserved_port_takes_a_node_and_is_refused_but_not_free_without_one() {
        let port = Port::reserve(0).unwrap();
        for _ in 0..2 {
            assert_eq!(
                TcpStream::connect(port.address).unwrap_err().kind(),
                io::ErrorKind::ConnectionRefused
            );
            let other = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            assert_eq!(other.bind(&port.address.into()).unwrap_err().kind(), io::ErrorKind::AddrInUse);

            let node = Socket::from(TcpListener::bind(port.address).unwrap());
            assert!(Port::reserve(port.address.port()).is_err());
            _ = node.shutdown(Shutdown::Both);
        }
    }

    /// macOS lets a node bind a port only if all other sockets with that port are connected.
    #[test]
    fn the_socket_that_reserves_a_port_is_connected() {
        let Port { address, _reservation: (_outgoing, socket) } = Port::reserve(0).unwrap();
        assert_eq!(socket.local_addr().unwrap().as_socket(), Some(address));
        socket.peer_addr().unwrap();
    }
}
