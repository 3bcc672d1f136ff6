//! Chooses a loopback address and ports for each cluster, so that several clusters can run at the same time.
//!
//! Each cluster has an address of its own in 127.0.0.0/8, all of which Linux serves on loopback. The cluster
//! reserves this address by listening on the first port of a port range. Its nodes use the other ports of the
//! range. Free ports chosen by the system would not do: while a node is stopped, another program could take
//! its port.
//!
//! Outgoing connections cannot take the ports of a cluster: they start from 127.0.0.1, an address that no
//! cluster uses. Only a program that listens on all addresses can block a port. The cluster then uses another
//! port range. On macOS, which has only 127.0.0.1, clusters differ in their port ranges alone.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::bail;
use socket2::{Domain, Socket, Type};

/// First port of the first port range that a new cluster tries. A cluster listens on the first port of its
/// range to reserve its address. If another program blocks a port of the range, the cluster tries the next
/// range. On macOS, a lower range would take the default ports of nodes and clients.
const FIRST_PORT: u16 = 7900;

/// In a cluster's port range, node i serves clients at this offset + i.
const CLIENT_PORTS: u16 = 0;

/// In a cluster's port range, node i answers HTTP requests at this offset + i.
const HTTP_PORTS: u16 = 50;

/// In a cluster's port range, the other nodes connect to node i at this offset + i.
const PEER_PORTS: u16 = 100;

/// In a cluster's port range, the proxy through which clients reach node i listens at this offset + i.
const FRONT_PORTS: u16 = 150;

/// In a cluster's port range, the proxy through which node i reaches node j listens at this offset +
/// `LINK_PORTS_PER_NODE` × i + j.
const LINK_PORTS: u16 = 200;

const LINK_PORTS_PER_NODE: u16 = 16;

const NODES_MAX: u16 = quorate_protocol::limits::REPLICAS_MAX as u16;

/// Number of ports in a cluster's port range.
const PORTS_PER_RANGE: u16 = 500;

/// How many random loopback addresses a new cluster tries with each port range. Other clusters may already
/// use some of these addresses.
const ATTEMPTS_PER_PORT: u32 = 4;

/// How many port ranges are tried before the search fails.
const PORT_RANGES_MAX: u16 = 50;

const _: () = assert!(CLIENT_PORTS + NODES_MAX < HTTP_PORTS && HTTP_PORTS + NODES_MAX < PEER_PORTS);
const _: () = assert!(PEER_PORTS + NODES_MAX < FRONT_PORTS && FRONT_PORTS + NODES_MAX < LINK_PORTS);
// All ports of a cluster must differ and lie in its port range. The last range must end below 65536.
const _: () = assert!(NODES_MAX < LINK_PORTS_PER_NODE);
const _: () = assert!(LINK_PORTS + LINK_PORTS_PER_NODE * NODES_MAX + NODES_MAX < PORTS_PER_RANGE);
const _: () = assert!(FIRST_PORT as u32 + PORT_RANGES_MAX as u32 * PORTS_PER_RANGE as u32 <= u16::MAX as u32);

/// A loopback address that no other cluster can use until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    address: Ipv4Addr,
    first_port: u16,
    /// Listens on the first port of the cluster's range, but never accepts a connection. While this socket is
    /// open, no other cluster can reserve the address.
    _listener: TcpListener,
}

impl Reservation {
    /// Reserves an address on which all ports that `replicas` nodes need are free.
    pub(crate) fn take(replicas: u8) -> anyhow::Result<Self> {
        Self::take_at((0..PORT_RANGES_MAX).map(|index| FIRST_PORT + index * PORTS_PER_RANGE), replicas)
    }

    fn take_at(first_ports: impl IntoIterator<Item = u16>, replicas: u8) -> anyhow::Result<Self> {
        let mut last = None;
        for first_port in first_ports {
            for _ in 0..ATTEMPTS_PER_PORT {
                match Self::try_take(random_address(), first_port, replicas) {
                    Ok(reservation) => return Ok(reservation),
                    Err(error) => last = Some(error),
                }
            }
        }
        let Some(error) = last else {
            bail!("the harness tried no loopback address: please report this bug")
        };
        bail!(
            "no loopback address with enough free ports was found for the nodes ({error}): end programs that use \
             many ports, such as other clusters"
        )
    }

    fn try_take(address: Ipv4Addr, first_port: u16, replicas: u8) -> io::Result<Self> {
        let listener = TcpListener::bind((address, first_port))?;
        let reservation = Self { address, first_port, _listener: listener };
        for node in 1..=replicas {
            check_free(reservation.client(node))?;
            check_free(reservation.http(node))?;
            check_free(reservation.peer(node))?;
            check_free(reservation.front(node))?;
            (1..=replicas).try_for_each(|peer| check_free(reservation.link(node, peer)))?;
        }
        Ok(reservation)
    }

    /// The address at which a node serves clients.
    pub(crate) fn client(&self, node: u8) -> SocketAddr {
        (self.address, self.first_port + CLIENT_PORTS + u16::from(node)).into()
    }

    /// The address at which a node answers HTTP requests, if HTTP is enabled.
    pub(crate) fn http(&self, node: u8) -> SocketAddr {
        (self.address, self.first_port + HTTP_PORTS + u16::from(node)).into()
    }

    /// The address at which the other nodes connect to a node.
    pub(crate) fn peer(&self, node: u8) -> SocketAddr {
        (self.address, self.first_port + PEER_PORTS + u16::from(node)).into()
    }

    /// The address of the proxy through which clients reach a node.
    pub(crate) fn front(&self, node: u8) -> SocketAddr {
        (self.address, self.first_port + FRONT_PORTS + u16::from(node)).into()
    }

    /// The address of the proxy through which node `from` reaches node `to`.
    pub(crate) fn link(&self, from: u8, to: u8) -> SocketAddr {
        let port = LINK_PORTS + LINK_PORTS_PER_NODE * u16::from(from) + u16::from(to);
        (self.address, self.first_port + port).into()
    }
}

/// Fails if a program listens at `address`.
///
/// The check binds a socket to the port, but does not listen on it. If another thread starts a process at
/// this moment, that process inherits the socket for a short time. A listening socket would then still block
/// the port after this check.
fn check_free(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())
}

/// A random loopback address, different for each process and each call. Addresses that begin with 127.0 are
/// left for manual use.
fn random_address() -> Ipv4Addr {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let call = (std::process::id(), CALLS.fetch_add(1, Ordering::Relaxed));
    let [a, b, c, ..] = RandomState::new().hash_one(call).to_le_bytes();
    let address = Ipv4Addr::new(127, a.clamp(1, 254), b, c.clamp(1, 254));
    match check_free((address, 0).into()) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ipv4Addr::LOCALHOST,
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpStream;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn an_address_is_nobody_elses_while_it_is_held() {
        let first = Reservation::take(3).unwrap();
        assert!(Reservation::try_take(first.address, first.first_port, 3).is_err());
        let second = Reservation::take(3).unwrap();
        assert_ne!(first.address, second.address);
        let (address, first_port) = (first.address, first.first_port);
        drop(first);
        // A child process that another test has just forked inherits the listening socket. It holds the port
        // until it starts its program.
        let deadline = Instant::now() + Duration::from_secs(10);
        while Reservation::try_take(address, first_port, 3).is_err() {
            assert!(Instant::now() < deadline, "{address} is still held");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_taken_port_is_seen() {
        let reservation = Reservation::take(2).unwrap();
        let _somebody = TcpListener::bind(reservation.peer(3)).unwrap();
        assert!(check_free(reservation.peer(3)).is_err());
        assert!(check_free(reservation.client(3)).is_ok());
    }

    #[test]
    fn a_program_that_listens_on_all_addresses_is_avoided() {
        let somebody = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let taken = somebody.local_addr().unwrap().port() - 1;
        let reservation = Reservation::take_at([taken, FIRST_PORT, FIRST_PORT + PORTS_PER_RANGE], 1).unwrap();
        assert_ne!(reservation.first_port, taken);
    }

    #[test]
    fn outgoing_connections_take_no_port_of_a_cluster() {
        let reservation = Reservation::take(1).unwrap();
        let _node = TcpListener::bind(reservation.client(1)).unwrap();
        let client = TcpStream::connect(reservation.client(1)).unwrap();
        assert_eq!(client.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
        assert!(Ipv4Addr::LOCALHOST != reservation.address);
    }

    #[test]
    fn every_port_of_the_largest_cluster_is_another() {
        let reservation = Reservation::take(15).unwrap();
        let mut taken = BTreeSet::from([reservation.first_port]);
        for node in 1..=15 {
            let links = (1..=15).map(|peer| reservation.link(node, peer));
            let own = [reservation.client(node), reservation.http(node), reservation.peer(node)];
            for address in links.chain(own) {
                assert!(taken.insert(address.port()), "{address}");
                assert!(address.port() < reservation.first_port + PORTS_PER_RANGE, "{address}");
            }
        }
    }

    #[test]
    fn addresses_are_loopback_and_leave_the_usual_one_alone() {
        for _ in 0..1000 {
            let address = random_address();
            assert!(address.is_loopback() && address.octets()[1] != 0, "{address}");
        }
    }
}
