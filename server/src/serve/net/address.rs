//! Addresses as users write them: `HOST:PORT`. A host name may stand for several addresses.
//!
//! A name usually has one address per IP version, and a hosts file may give it another address on each
//! machine. Only an attempt shows which of them work (getaddrinfo(3)). A replica therefore listens on all
//! addresses of its name that belong to its machine, and tries all addresses of another replica.

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use async_net::TcpStream;
use smol::Task;

/// At most this number of addresses are used for one host name.
const ADDRESSES_MAX: usize = 16;

/// Looks up the addresses of a `HOST:PORT`.
#[derive(Clone)]
pub struct Resolver(Arc<LookUp>);

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

impl Resolver {
    /// Creates a resolver from a function, for tests. The function may block.
    pub fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(look_up))
    }

    /// Returns the addresses in the order in which to try them: at least one, and none twice. This may block
    /// as long as the system waits for its name servers.
    pub(crate) fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]); // An address needs no lookup.
        }
        let mut addresses = Vec::new();
        for found in (self.0)(address)? {
            if !addresses.contains(&found) && addresses.len() < ADDRESSES_MAX {
                addresses.push(found);
            }
        }
        match addresses.is_empty() {
            true => Err(io::Error::new(io::ErrorKind::NotFound, "no address is known for this host name")),
            false => Ok(addresses),
        }
    }
}

impl Default for Resolver {
    /// Uses the system's resolver.
    fn default() -> Self {
        Self::new(|address| Ok(address.to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

/// The `HOST:PORT` of another node, and what is known about its addresses.
pub(crate) struct Name {
    pub(crate) text: String,
    /// What the last successful lookup has found.
    pub(crate) addresses: Vec<SocketAddr>,
    lookup: Option<Task<io::Result<Vec<SocketAddr>>>>,
}

impl Name {
    pub(crate) fn new(text: String) -> Self {
        Self { text, addresses: Vec::new(), lookup: None }
    }

    /// Updates the addresses. The lookup may block, so it runs in another thread. If this future is dropped, the next
    /// call waits for the same lookup. So even a very slow name server is heard, and holds up only one thread.
    pub(crate) async fn look_up(&mut self, resolver: &Resolver) -> io::Result<()> {
        if let Ok(address) = self.text.parse() {
            self.addresses = vec![address];
            return Ok(());
        }
        let (resolver, text) = (resolver.clone(), self.text.clone());
        let found = self.lookup.get_or_insert_with(|| smol::unblock(move || resolver.resolve(&text))).await;
        self.lookup = None;
        self.addresses = found?;
        Ok(())
    }
}

/// Joins items with "and", for a log line or an error text.
pub(crate) fn joined(several: &[impl ToString]) -> String {
    several.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

/// Opens a connection to another node.
pub(crate) async fn connect(remote: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(remote).await.and_then(reject_self_connection)
}

/// Refuses a connection that leads back to its own socket. The kernel chooses the local port. If no process
/// listens on the target port of this machine, the kernel may choose that very port, and TCP then connects
/// the socket to itself.
fn reject_self_connection(stream: TcpStream) -> io::Result<TcpStream> {
    match stream.local_addr()? == stream.peer_addr()? {
        true => Err(io::ErrorKind::ConnectionRefused.into()),
        false => Ok(stream),
    }
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn each_address_of_a_name_is_found_once() {
        let [first, second] = ["[::1]:7", "127.0.0.1:7"].map(|address| address.parse().unwrap());
        let hosts = Resolver::new(move |_| Ok(vec![first, second, first]));
        assert_eq!(hosts.resolve("node:7").unwrap(), [first, second]);
        let nothing = Resolver::new(|_| Ok(Vec::new()));
        assert!(nothing.resolve("node:7").is_err());
        assert_eq!(nothing.resolve("127.0.0.1:7").unwrap(), [second], "it is no name");
    }

    #[test]
    fn a_slow_lookup_outlasts_its_caller_and_a_failed_one_keeps_the_addresses() {
        let address = "127.0.0.1:7".parse().unwrap();
        let (answer, answers) = smol::channel::unbounded();
        let slow = Resolver::new(move |_| Ok(answers.recv_blocking().unwrap()));
        let failing = Resolver::new(|_| Ok(Vec::new()));
        let mut name = Name::new("node:7".to_owned());
        assert!(smol::block_on(smol::future::poll_once(name.look_up(&slow))).is_none());
        answer.send_blocking(vec![address]).unwrap();
        smol::block_on(name.look_up(&failing)).expect("the first lookup answers");
        smol::block_on(name.look_up(&failing)).unwrap_err();
        assert_eq!(name.addresses, [address]);
    }

    #[test]
    fn a_connection_to_itself_is_refused() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&"127.0.0.1:0".parse::<SocketAddr>().unwrap().into()).unwrap();
        socket.connect(&socket.local_addr().unwrap()).unwrap();
        assert!(reject_self_connection(std::net::TcpStream::from(socket).try_into().unwrap()).is_err());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        smol::block_on(connect(listener.local_addr().unwrap())).unwrap();
    }
}
