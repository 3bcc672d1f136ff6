//! The sockets at which a replica listens.

use std::io;
use std::net::{self, SocketAddr};

use async_net::TcpListener;
use smol::Async;
use socket2::{Domain, Protocol, Socket, Type};

use super::ServerError;
use crate::serve::net::address::{Resolver, joined};
use crate::support::machine;

/// Connections that may wait to be accepted at one socket. The system may allow fewer.
const BACKLOG: u32 = 1024;

/// With port 0, a replica uses the same free port at all its addresses. It tries at most this number of ports
/// until one is free at every address.
const PORT_ATTEMPTS_MAX: usize = 16;

/// A socket that can still be duplicated. It becomes a [`TcpListener`] for use.
type Listener = Async<net::TcpListener>;

/// The sockets at which a replica listens: one for each address of the given names.
pub struct Listeners {
    /// Never empty. Loopback addresses come last, because other machines cannot reach them.
    for_clients: Vec<Listener>,
    for_peers: Vec<Listener>,
    for_http: Vec<Listener>,
    /// Why a cluster of one does not listen for other replicas, although it was asked to.
    peers_error: Option<ServerError>,
}

impl Listeners {
    /// Listens for clients at `clients`, and for other replicas at `peers` if there are any. Both are
    /// `HOST:PORT`. A host name stands for all its addresses on this machine. With port 0 the system chooses
    /// a free port, the same for all addresses of the name.
    ///
    /// # Errors
    ///
    /// [`ServerError::Listen`] if an address is taken, or if none of them belongs to this machine.
    pub(super) fn bind(clients: &str, peers: Option<&str>, resolver: &Resolver) -> Result<Self, ServerError> {
        let for_clients = listen(clients, resolver)?;
        let for_peers = peers.map(|peers| listen(peers, resolver)).transpose()?.unwrap_or_default();
        if let Some(hint) = backlog_hint(machine::connections_waiting_max()) {
            tracing::info!("{hint}");
        }
        Ok(Self { for_clients, for_peers, for_http: Vec::new(), peers_error: None })
    }

    /// Like [`bind`](Self::bind), for a replica whose settings name no other replica. A cluster of one must
    /// start even if it cannot listen for other replicas, so that error is only stored. Later, the data
    /// directory shows whether the cluster has grown, and [`need_peers`](Self::need_peers) reports the error.
    pub(crate) fn bind_alone(
        clients: &str,
        peers: Option<&str>,
        resolver: &Resolver,
    ) -> Result<Self, ServerError> {
        let mut listeners = Self::bind(clients, None, resolver)?;
        match peers.map(|peers| listen(peers, resolver)).transpose() {
            Ok(sockets) => listeners.for_peers = sockets.unwrap_or_default(),
            Err(error) => listeners.peers_error = Some(error),
        }
        Ok(listeners)
    }

    /// Reports an earlier failure to listen for other replicas. Returns the error if the cluster has other
    /// replicas (`has_others`), and otherwise only logs it.
    pub(crate) fn need_peers(&mut self, has_others: bool) -> Result<(), ServerError> {
        match self.peers_error.take() {
            Some(error) if has_others => return Err(error),
            Some(error) => {
                tracing::warn!("this node serves clients, but no other node can join its cluster: {error}");
            }
            None => {}
        }
        Ok(())
    }

    /// Also listens at `address`, a `HOST:PORT`, for HTTP requests: `docs/monitoring.md` lists them.
    pub(crate) fn with_http(mut self, address: &str) -> Result<Self, ServerError> {
        self.for_http = listen(address, &Resolver::default())?;
        Ok(self)
    }

    /// The first address for clients.
    pub(crate) fn client_address(&self) -> io::Result<SocketAddr> {
        self.for_clients[0].get_ref().local_addr()
    }

    /// Whether this replica listens for other replicas.
    pub(super) fn has_peers(&self) -> bool {
        !self.for_peers.is_empty()
    }

    /// The first address for HTTP requests; none if this replica does not listen for any.
    pub(crate) fn http_address(&self) -> io::Result<Option<SocketAddr>> {
        self.for_http.first().map(|listener| listener.get_ref().local_addr()).transpose()
    }

    /// Takes all sockets for HTTP requests out of this value.
    pub(crate) fn take_http(&mut self) -> Vec<TcpListener> {
        self.for_http.drain(..).map(Into::into).collect()
    }

    /// All addresses for replicas.
    pub(crate) fn peer_addresses(&self) -> io::Result<Vec<SocketAddr>> {
        local_addresses(&self.for_peers)
    }

    /// All addresses for clients and replicas.
    pub(crate) fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        local_addresses(self.for_clients.iter().chain(&self.for_peers))
    }

    /// Duplicates the sockets for clients and replicas. Their ports stay open as long as either copy does.
    pub(super) fn duplicate(&self) -> Result<Self, ServerError> {
        let one = |listener: &Listener| {
            listener.get_ref().try_clone().and_then(Async::new).map_err(listen_error("the node's ports"))
        };
        let all = |listeners: &[Listener]| listeners.iter().map(one).collect::<Result<Vec<_>, _>>();
        Ok(Self {
            for_clients: all(&self.for_clients)?,
            for_peers: all(&self.for_peers)?,
            for_http: Vec::new(),
            peers_error: None,
        })
    }

    /// All sockets for clients, and all sockets for replicas.
    pub(crate) fn into_sockets(self) -> (Vec<TcpListener>, Vec<TcpListener>) {
        let sockets = |listeners: Vec<Listener>| listeners.into_iter().map(Into::into).collect();
        (sockets(self.for_clients), sockets(self.for_peers))
    }
}

/// The line to log if the system lets fewer than [`BACKLOG`] connections wait. `None` if its limit is high
/// enough or unknown.
fn backlog_hint(waiting_max: Option<u32>) -> Option<String> {
    waiting_max.filter(|max| *max < BACKLOG).map(|max| {
        format!(
            "this system lets only {max} connections wait to be accepted: if more arrive at once, some need \
             seconds to connect; set net.core.somaxconn to {BACKLOG} or more"
        )
    })
}

fn local_addresses<'a>(listeners: impl IntoIterator<Item = &'a Listener>) -> io::Result<Vec<SocketAddr>> {
    listeners.into_iter().map(|listener| listener.get_ref().local_addr()).collect()
}

fn listen_error(address: &str) -> impl FnOnce(io::Error) -> ServerError {
    let address = address.to_owned();
    move |error| ServerError::Listen { address, error }
}

/// Puts loopback addresses last. The other replicas tell clients the first address, and other machines cannot
/// reach a loopback address.
fn reachable_first(addresses: &mut [SocketAddr]) {
    addresses.sort_by_key(|address| address.ip().is_loopback());
}

/// Listens at all addresses of `name` that belong to this machine. Fails if there is none.
fn listen(name: &str, resolver: &Resolver) -> Result<Vec<Listener>, ServerError> {
    let mut addresses = resolver.resolve(name).map_err(listen_error(name))?;
    reachable_first(&mut addresses);
    let is_port_free = addresses.iter().all(|address| address.port() == 0);
    let mut ports = 0;
    loop {
        ports += 1;
        match listen_on_one_port(name, &addresses) {
            Err(ServerError::Listen { error, .. })
                if error.kind() == io::ErrorKind::AddrInUse && is_port_free && ports < PORT_ATTEMPTS_MAX => {}
            other => return other,
        }
    }
}

fn listen_on_one_port(name: &str, addresses: &[SocketAddr]) -> Result<Vec<Listener>, ServerError> {
    let mut listeners: Vec<Listener> = Vec::new();
    let mut not_here = None;
    for address in addresses {
        let mut address = *address;
        if let Some(first) = listeners.first() {
            address.set_port(first.get_ref().local_addr().map_err(listen_error(name))?.port());
        }
        match listen_at(address, addresses.len() > 1) {
            Ok(listener) => listeners.push(listener),
            Err(error) if is_address_unavailable(&error) => {
                not_here.get_or_insert((address, error));
            }
            Err(error) => return Err(listen_error(&address.to_string())(error)),
        }
    }
    if let Some((address, error)) = not_here {
        if listeners.is_empty() {
            return Err(listen_error(&address.to_string())(error));
        }
        let others = joined(&local_addresses(&listeners).map_err(listen_error(name))?);
        tracing::info!(
            "{name} also resolves to {address}, which is not an address of this machine: the node listens \
             only at {others}"
        );
    }
    Ok(listeners)
}

/// Fails if no address of `name` belongs to this machine. The port is not tried, as a running node may have it.
pub(crate) fn check_is_local(name: &str, resolver: &Resolver) -> Result<(), ServerError> {
    let mut result = Ok(());
    for mut address in resolver.resolve(name).map_err(listen_error(name))? {
        address.set_port(0);
        result = listen_at(address, false).map(drop);
        if result.is_ok() {
            break;
        }
    }
    result.map_err(listen_error(name))
}

/// Whether the error means that this machine does not have the address, or does not support its IP version.
fn is_address_unavailable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let unsupported = Errno::AFNOSUPPORT.raw_os_error();
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(unsupported)
}

/// The end of the message about an address at which the node cannot listen: what the operator can do.
pub(super) fn advice(error: &io::Error) -> &'static str {
    if is_address_unavailable(error) { "; use an address of this machine" } else { "" }
}

/// Listens at one address. If there are several (`is_one_of_several`), an IPv6 socket accepts no IPv4
/// connections, because another socket does.
fn listen_at(address: SocketAddr, is_one_of_several: bool) -> io::Result<Listener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && is_one_of_several {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG as i32)?;
    Async::new(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    /// A resolver that gives every name these addresses, with the requested port.
    fn hosts(addresses: &'static [&str]) -> Resolver {
        Resolver::new(|address| {
            let port = address.rsplit_once(':').unwrap().1;
            Ok(addresses.iter().map(|host| format!("{host}:{port}").parse().unwrap()).collect())
        })
    }

    #[test]
    fn a_name_is_listened_on_at_all_its_addresses_with_one_port() {
        let hosts = hosts(&["127.0.0.1", "127.0.1.1", "127.0.0.1"]);
        let listeners = Listeners::bind("node:0", Some("node:0"), &hosts).unwrap();
        assert_ne!(listeners.client_address().unwrap(), listeners.peer_addresses().unwrap()[0]);
        let (clients, peers) = listeners.into_sockets();
        for sockets in [&clients, &peers] {
            let addresses: Vec<_> = sockets.iter().map(|socket| socket.local_addr().unwrap()).collect();
            let [first, second] = addresses[..] else { panic!("{addresses:?}") };
            assert_eq!((first.port(), second.ip().to_string()), (second.port(), "127.0.1.1".to_owned()));
            addresses.iter().for_each(|address| drop(TcpStream::connect(address).unwrap()));
        }
    }

    #[test]
    fn an_address_that_this_machine_lacks_matters_only_if_there_is_no_other() {
        // No machine has an address that begins with 240, because this range is reserved.
        let some = Listeners::bind("node:0", None, &hosts(&["240.0.0.1", "127.0.0.1"])).unwrap();
        assert_eq!(some.client_address().unwrap().ip().to_string(), "127.0.0.1");
        let none = Listeners::bind("node:0", None, &hosts(&["240.0.0.1", "240.0.0.2"]));
        let told = none.err().unwrap().to_string();
        assert!(told.starts_with("cannot listen on 240.0.0.1:0: "), "{told}");
        assert!(told.ends_with("; use an address of this machine"), "{told}");
    }

    #[test]
    fn a_cluster_of_one_starts_although_it_cannot_listen_for_replicas() {
        let other = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap().to_string();
        let bind = || Listeners::bind_alone("127.0.0.1:0", Some(&taken), &Resolver::default()).unwrap();
        assert!(!bind().has_peers());
        assert!(bind().need_peers(false).is_ok());
        assert!(bind().need_peers(true).is_err(), "the cluster has grown");
        let may_grow =
            Listeners::bind_alone("127.0.0.1:0", Some("127.0.0.1:0"), &Resolver::default()).unwrap();
        assert!(may_grow.has_peers());
    }

    #[test]
    fn a_system_that_lets_few_connections_wait_is_told() {
        let hint = backlog_hint(Some(128)).unwrap();
        assert!(
            hint.contains("only 128 connections") && hint.ends_with("somaxconn to 1024 or more"),
            "{hint}"
        );
        assert_eq!([Some(1024), Some(4096), None].map(backlog_hint), [None, None, None]);
    }

    #[test]
    fn an_address_that_others_reach_comes_first() {
        let mut addresses =
            ["127.0.1.1:1", "10.0.0.2:1", "[::1]:1", "[fd00::2]:1"].map(|text| text.parse().unwrap());
        reachable_first(&mut addresses);
        assert_eq!(
            addresses.map(|address| address.to_string()),
            ["10.0.0.2:1", "[fd00::2]:1", "127.0.1.1:1", "[::1]:1"]
        );
    }

    #[test]
    fn an_address_that_another_program_has_is_an_error() {
        let other = net::TcpListener::bind("127.0.1.1:0").unwrap();
        let taken = other.local_addr().unwrap();
        let name = format!("node:{}", taken.port());
        let error = Listeners::bind(&name, None, &hosts(&["127.0.0.1", "127.0.1.1"])).err().unwrap();
        assert!(error.to_string().starts_with(&format!("cannot listen on {taken}: ")), "{error}");
    }
}
