//! Connects to another replica, and logs the reason if that fails.
//!
//! Every attempt looks up the replica's name again, because addresses change, and repeats that while it waits. If the
//! lookup is slow or fails, the name's last addresses serve, until a node refuses this one there. The one that answered
//! the last time is preferred.
//!
//! If the replica does not answer at its known address, this node also tries the address that the replica
//! gave when it connected to this node. The replica may have moved while this node was down, and may lead
//! now. It sends the log entry with its new address only after this node has answered, and this node can
//! answer only on a connection that it has opened to the new address.
//!
//! Most replicas may have moved while the whole cluster was down. With the old addresses in their logs they
//! cannot elect a leader, and only a leader could write the new addresses to the log. So while a node knows
//! no leader, it also tries the address in its settings. A node that knows a leader ignores that address,
//! because the settings may be older than the log.
//!
//! Every attempt also begins with the newest protocol version. A replica that refuses it is offered its own
//! version, unless that is too old. This node does not remember that version: the other replica may have been
//! upgraded since, and a link that began with an older version would keep it.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use async_net::TcpStream;
use futures_lite::future;
use quorate_protocol::handshake::{Hello, HelloRefusal, ReplicaHello, Reply, Role};
use quorate_protocol::{Incarnation, NodeId, REPLICA_VERSION, limits, parse, reason};
use quorate_tls::TlsError;

use super::EventLoop;
use super::peers::check_version;
use crate::node::{LinkFault, LinkState};
use crate::replica::Time;
use crate::serve::net::HELLO_TIMEOUT;
use crate::serve::net::address::{self, Name, Resolver, joined};
use crate::serve::net::redial::{Clock, MayGreet, connect, connect_to_any, within};
use crate::serve::net::stream::{Receiver, Stream, StreamError};
use crate::serve::net::tls::TlsSettings;

/// Longest time for looking up a host name. A system may need more than ten seconds if the first of its name
/// servers does not answer.
pub(crate) const NAME_TIMEOUT: Duration = Duration::from_secs(30);

/// After this time, a lookup has probably lost its packet. The system's resolver repeats that only after 5 s.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// The time between two lookups while a dial waits. The replica may return at another address.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Each address of a replica gets at least this time to answer, even if the replica has many addresses.
const ADDRESS_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Opens connections to one other replica.
pub(crate) struct PeerDialer {
    pub(crate) node: NodeId,
    /// The replica's known `HOST:PORT`, which the dialer tries first.
    pub(crate) known: Name,
    /// The replica's `HOST:PORT` in this node's settings.
    in_settings: Option<String>,
    resolver: Resolver,
    tls: Option<TlsSettings>,
    own_addresses: Rc<OwnAddresses>,
    /// The address at which the replica has answered last.
    answered: Option<SocketAddr>,
}

/// A new connection to another replica, with the replica's address and identity.
pub(super) struct Link {
    /// The `HOST:PORT` at which the replica has answered.
    pub(super) address: String,
    pub(super) remote: SocketAddr,
    pub(super) stream: Rc<Stream>,
    pub(super) receiver: Receiver,
    pub(super) incarnation: Incarnation,
    /// The protocol version on which both have agreed.
    pub(super) version: u16,
}

/// Why a replica could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("the host name cannot be looked up: {0}")]
    Name(io::Error),
    #[error("looking up the host name took longer than {} s", NAME_TIMEOUT.as_secs())]
    NameTimeout,
    #[error("the host name has a new address")]
    NewAddress,
    #[error("the old connection may still recover")]
    Unneeded,
    #[error("{0}")]
    Addresses(Failures),
}

impl DialError {
    fn fault(&self) -> LinkFault {
        let fault = match self {
            Self::Addresses(Failures(failures)) => failures.iter().map(|(_, error)| error.fault()).max(),
            Self::Name(_) | Self::NameTimeout | Self::NewAddress | Self::Unneeded => None,
        };
        fault.unwrap_or(LinkFault::NotReached)
    }

    /// The explanation with which the other node has reported a split brain.
    fn split_brain(&self) -> Option<&str> {
        let Self::Addresses(Failures(failures)) = self else { return None };
        failures.iter().find_map(|(_, error)| match error {
            AddressError::Refused(HelloRefusal::OtherSettings(why)) => reason::split_brain_explanation(why),
            _ => None,
        })
    }

    /// The state of a link whose attempt to connect to `address` has ended with this error.
    pub(super) fn link_state(&self, address: &str) -> LinkState {
        let split_brain = self.split_brain().map(str::to_owned);
        LinkState::Down {
            address: address.to_owned(),
            fault: self.fault(),
            why: self.to_string(),
            split_brain,
        }
    }
}

/// The error at each address.
#[derive(Debug)]
pub(super) struct Failures(Vec<(SocketAddr, AddressError)>);

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (address, error)) in self.0.iter().enumerate() {
            let separator = if number == 0 { "" } else { "; " };
            write!(f, "{separator}at {address} {error}")?;
        }
        Ok(())
    }
}

/// The error at one address.
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("the node cannot be reached: {0}")]
    Io(#[from] io::Error),
    #[error("the connection failed: {0}")]
    Stream(#[from] StreamError),
    #[error("the node did not answer in time")]
    Deadline,
    #[error("the other node refused this node: {0}")]
    Refused(HelloRefusal),
    #[error("the program that answers is not a Quorate node: correct the address")]
    Malformed,
    #[error("this node refuses the other node: {0}")]
    NotOurs(HelloRefusal),
    #[error("node {0} answers instead of the expected one: correct the address")]
    OtherNode(NodeId),
    #[error("{0}")]
    Certificate(String),
}

impl AddressError {
    fn fault(&self) -> LinkFault {
        use HelloRefusal::{NodeTaken, Stopping, TooManyConnections, UnknownNode};
        match self {
            Self::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused => LinkFault::NotListening,
            Self::Refused(UnknownNode(_) | NodeTaken { .. }) => LinkFault::NotMember,
            Self::Refused(Stopping | TooManyConnections) => LinkFault::NotReached,
            Self::Refused(_)
            | Self::NotOurs(_)
            | Self::Certificate(_)
            | Self::Stream(StreamError::Tls(_)) => LinkFault::Refused,
            _ => LinkFault::NotReached,
        }
    }
}

impl PeerDialer {
    pub(crate) fn new(
        node: NodeId,
        address: String,
        resolver: Resolver,
        own_addresses: Rc<OwnAddresses>,
    ) -> Self {
        let known = Name::new(address);
        Self { node, known, in_settings: None, resolver, tls: None, own_addresses, answered: None }
    }

    /// Makes the dialer use TLS, if there are settings for it.
    pub(crate) fn secured(self, tls: Option<TlsSettings>) -> Self {
        Self { tls, ..self }
    }

    /// Adds the `HOST:PORT` that this node's settings contain for the replica. While no leader is known, the
    /// dialer tries this address, too.
    pub(crate) fn with_fallback_address(self, in_settings: Option<String>) -> Self {
        Self { in_settings, ..self }
    }

    /// Connects to the replica at its known address. If that fails, tries the other addresses to which the
    /// replica may have moved. An error is always about the known address.
    pub(super) async fn dial(
        &mut self,
        event_loop: &EventLoop,
        may_greet: MayGreet<'_>,
    ) -> Result<Link, DialError> {
        let failure = match self.dial_at(None, event_loop, may_greet).await {
            Err(error) => error,
            linked => return linked,
        };
        for other in self.other_addresses(event_loop) {
            // Each other address gets little time. It may be out of date, and must not hold up the next
            // attempt.
            let dialing = self.dial_at(Some(Name::new(other)), event_loop, may_greet);
            if let Some(Ok(link)) = within(event_loop, ADDRESS_TIMEOUT_MIN, dialing).await {
                let known = &self.known.text;
                tracing::info!(node = %self.node, "a node has moved: it answers at {}, not {known}", link.address);
                return Ok(link);
            }
        }
        Err(failure)
    }

    /// Each other `HOST:PORT` to which the replica may have moved.
    fn other_addresses(&self, event_loop: &EventLoop) -> Vec<String> {
        let has_no_leader = event_loop.node.borrow().has_no_leader();
        let in_settings = self.in_settings.clone().filter(|_| has_no_leader);
        let others = in_settings.into_iter().chain(event_loop.stated_address(self.node));
        others.filter(|other| *other != self.known.text).collect()
    }

    /// Connects to the replica at the `other` name, or else at the known one.
    async fn dial_at(
        &mut self,
        mut other: Option<Name>,
        event_loop: &EventLoop,
        may_greet: MayGreet<'_>,
    ) -> Result<Link, DialError> {
        let name = other.as_mut().unwrap_or(&mut self.known);
        let patience = if name.addresses.is_empty() { NAME_TIMEOUT } else { SLOW_LOOKUP };
        let lookup = within(event_loop, patience, name.look_up(&self.resolver)).await;
        let lookup_error = lookup.and_then(Result::err).map(DialError::Name);
        if name.addresses.is_empty() {
            return Err(lookup_error.unwrap_or(DialError::NameTimeout));
        }
        if let Some(warning) = self.own_addresses.warn_if_out_of_reach(self.node, &name.addresses) {
            event_loop.out_of_reach.replace(Some(warning));
        }
        let mut addresses = name.addresses.clone();
        addresses.sort_by_key(|address| Some(*address) != self.answered);
        let open =
            async |remote, socket| open_link(event_loop, self.node, remote, socket, self.tls.as_ref()).await;
        let new_address = async {
            while name.addresses.iter().all(|address| addresses.contains(address)) {
                event_loop.sleep(LOOKUP_INTERVAL).await;
                _ = name.look_up(&self.resolver).await;
            }
            Err(DialError::NewAddress)
        };
        let link =
            future::or(try_addresses(event_loop, &addresses, address::connect, may_greet, open), new_address);
        let link = match link.await {
            // Another cluster may have that address by now, so the next dial depends on its lookup.
            Err(error) if error.fault() >= LinkFault::Refused => {
                name.addresses.clear();
                return Err(error);
            }
            link => link.map_err(|error| lookup_error.unwrap_or(error))?,
        };
        self.answered = Some(link.remote);
        Ok(Link { address: name.text.clone(), ..link })
    }
}

impl Clock for EventLoop {
    async fn sleep(&self, duration: Duration) {
        self.reactor.sleep(duration).await;
    }
}

/// Tries the addresses in the order in which they answer, until `open` succeeds. The handshakes follow each other,
/// because two hellos at the same node would close each other's connections.
async fn try_addresses<Socket, T>(
    clock: &impl Clock,
    addresses: &[SocketAddr],
    attempt: impl AsyncFn(SocketAddr) -> io::Result<Socket>,
    may_greet: MayGreet<'_>,
    open: impl AsyncFn(SocketAddr, Socket) -> Result<T, AddressError>,
) -> Result<T, DialError> {
    let deadline = (HELLO_TIMEOUT / addresses.len() as u32).max(ADDRESS_TIMEOUT_MIN);
    let mut untried = addresses.to_vec();
    let mut failures = Vec::new();
    while !untried.is_empty()
        && let Some((remote, socket)) =
            within(clock, deadline, connect_to_any(clock, &untried, &attempt)).await
    {
        if socket.is_ok() && !may_greet(remote) {
            return Err(DialError::Unneeded);
        }
        let opened = within(clock, deadline, async { open(remote, socket?).await }).await;
        match opened.unwrap_or(Err(AddressError::Deadline)) {
            Ok(link) => return Ok(link),
            Err(error) => failures.push((remote, error)),
        }
        untried.retain(|address| *address != remote);
    }
    failures.extend(untried.into_iter().map(|silent| (silent, AddressError::Deadline)));
    Err(DialError::Addresses(Failures(failures)))
}

/// Makes the handshake on a new connection. Connects again if the replica needs an older protocol version, or if TLS
/// is optional and the replica does not use it.
async fn open_link(
    event_loop: &EventLoop,
    node: NodeId,
    remote: SocketAddr,
    mut socket: TcpStream,
    mut tls: Option<&TlsSettings>,
) -> Result<Link, AddressError> {
    let mut version = REPLICA_VERSION;
    loop {
        match shake_hands(event_loop, node, remote, socket, tls, version).await {
            Err(AddressError::Stream(StreamError::Tls(TlsError::NotTls)))
                if tls.is_some_and(|tls| tls.is_optional) =>
            {
                tls = None;
            }
            Err(AddressError::Refused(HelloRefusal::Version(older))) if older < version => {
                check_version(node, older).map_err(AddressError::NotOurs)?;
                version = older;
            }
            result => return result,
        }
        socket = connect(event_loop, async || address::connect(remote).await).await?;
    }
}

async fn shake_hands(
    event_loop: &EventLoop,
    node: NodeId,
    remote: SocketAddr,
    socket: TcpStream,
    tls: Option<&TlsSettings>,
    version: u16,
) -> Result<Link, AddressError> {
    let session = tls.map(TlsSettings::connect).transpose().map_err(StreamError::from)?;
    let stream = Stream::new(&event_loop.reactor, socket)?.secured(session.map(Into::into));
    let stream = Rc::new(stream);
    let cluster = event_loop.cluster();
    let authentication = event_loop.node.borrow().announcement();
    let hello = Hello { cluster: &cluster, authentication, role: Role::Replica(event_loop.introduction()) };
    let address = event_loop.own_address();
    stream.push(|out| ReplicaHello::new(version, hello, &address, node).encode(out));
    stream.flush(event_loop.now());
    let mut receiver = Receiver::new(event_loop.buffer.clone());
    let mut reply = None;
    while reply.is_none() {
        let take = |_, body: &[u8]| {
            reply = Some(parse::<Reply>(body));
            false
        };
        stream.receive(&mut receiver, limits::HELLO_BYTES_MAX, || event_loop.now(), take).await?;
    }
    match reply {
        Some(Ok(Reply::Welcome(welcome))) => {
            let identity = welcome.replica.ok_or(AddressError::Malformed)?;
            if identity.node != node {
                return Err(AddressError::OtherNode(identity.node));
            }
            stream.check_node(node).map_err(AddressError::Certificate)?;
            check_version(node, welcome.version).map_err(AddressError::NotOurs)?;
            event_loop.meet(&identity).map_err(AddressError::NotOurs)?;
            let (address, incarnation) = (remote.to_string(), identity.incarnation);
            Ok(Link { address, remote, stream, receiver, incarnation, version: welcome.version })
        }
        Some(Ok(Reply::Refused(refusal))) => Err(AddressError::Refused(refusal)),
        _ => Err(AddressError::Malformed),
    }
}

/// The addresses at which replicas and clients connect to this replica.
pub(crate) struct OwnAddresses {
    /// The addresses at which this replica listens for the other replicas.
    for_peers: Vec<SocketAddr>,
    /// The address to which clients are told to connect, as `HOST:PORT`.
    for_clients: String,
    is_checked: Cell<bool>,
}

impl OwnAddresses {
    pub(crate) fn new(for_peers: Vec<SocketAddr>, for_clients: String) -> Rc<Self> {
        Rc::new(Self { for_peers, for_clients, is_checked: Cell::new(false) })
    }

    /// Logs a warning if other machines cannot reach this replica. `others` are the addresses of replica
    /// `node`. The check is made only once, as soon as another replica is known to be on another machine. Returns the
    /// warning if it is about the other replicas.
    fn warn_if_out_of_reach(&self, node: NodeId, others: &[SocketAddr]) -> Option<String> {
        if has_loopback(others) || self.is_checked.replace(true) {
            return None;
        }
        let of_peers = self.out_of_reach_of_peers(node, others);
        for warning in of_peers.iter().chain(&self.out_of_reach_of_clients()) {
            tracing::warn!("{warning}");
        }
        of_peers
    }

    /// Returns a warning if this replica listens only at loopback addresses, which other machines cannot
    /// reach. That happens easily on Debian and Ubuntu: there, /etc/hosts gives a machine's own name the
    /// address 127.0.1.1.
    fn out_of_reach_of_peers(&self, node: NodeId, others: &[SocketAddr]) -> Option<String> {
        let port = self.for_peers.first()?.port();
        let any = if others.iter().any(SocketAddr::is_ipv4) { "0.0.0.0" } else { "[::]" };
        self.for_peers.iter().all(|address| address.ip().is_loopback()).then(|| {
            format!(
                "other machines cannot connect to this node: it listens for other nodes only at {}, which is a \
                 loopback address, but node {node} is on another machine, at {}; add --listen-peers \
                 {any}:{port} (the loopback address may come from /etc/hosts)",
                joined(&self.for_peers),
                joined(others),
            )
        })
    }

    fn out_of_reach_of_clients(&self) -> Option<String> {
        let address: SocketAddr = self.for_clients.parse().ok()?;
        address.ip().is_loopback().then(|| {
            format!(
                "clients on other machines cannot connect to this node: they are told to use {address}, \
                 which is a loopback address; set --listen or --advertise to an address that they can reach"
            )
        })
    }
}

fn has_loopback(addresses: &[SocketAddr]) -> bool {
    addresses.iter().any(|address| address.ip().is_loopback())
}

/// Decides which failures to reach a replica are logged. The first failure is logged. After that, a failure
/// with a new reason is logged only after a pause, which doubles with each logged failure. The same reason is
/// logged again only after ten minutes ([`SAME_REASON_PAUSE`](Self::SAME_REASON_PAUSE)), because a replica may be
/// down for days.
#[derive(Default)]
pub(crate) struct WarningLimiter {
    last: Option<(Time, String)>,
    pause: Duration,
}

impl WarningLimiter {
    const SAME_REASON_PAUSE: Duration = Duration::from_secs(600);

    /// Whether to log a failure for this reason now. If so, the failure counts as logged.
    pub(crate) fn is_due(&mut self, now: Time, reason: &str) -> bool {
        let is_due = self.last.as_ref().is_none_or(|(then, last)| {
            let silence = now.saturating_sub(*then);
            silence >= if last == reason { Self::SAME_REASON_PAUSE } else { self.pause }
        });
        if is_due {
            self.last = Some((now, reason.to_owned()));
            self.pause = (self.pause * 2).clamp(Duration::from_secs(1), Self::SAME_REASON_PAUSE);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses<const N: usize>(texts: [&str; N]) -> [SocketAddr; N] {
        texts.map(|text| text.parse().unwrap())
    }

    /// A clock on which a sleep takes one poll for each millisecond.
    struct Polls;

    impl Clock for Polls {
        async fn sleep(&self, duration: Duration) {
            for _ in 0..duration.as_millis() {
                future::yield_now().await;
            }
        }
    }

    const REFUSING: &str = "[::1]:7502";
    const SILENT: &str = "10.0.0.1:7502";
    const OTHER: &str = "127.0.0.1:7502";
    const RIGHT: &str = "10.0.0.2:7502";

    /// Returns the result of a dial, and the addresses that it has sent a hello to.
    fn dial<const N: usize>(texts: [&str; N], may_greet: bool) -> (Result<(), DialError>, Vec<String>) {
        let greeted = std::cell::RefCell::new(Vec::new());
        let attempt = async |address: SocketAddr| match address.to_string().as_str() {
            REFUSING => Err(io::ErrorKind::ConnectionRefused.into()),
            SILENT => future::pending().await,
            text => Ok(text.to_owned()),
        };
        let open = async |_, text: String| {
            greeted.borrow_mut().push(text.clone());
            if text == OTHER { Err(AddressError::OtherNode(NodeId::try_from(3).unwrap())) } else { Ok(()) }
        };
        let result =
            future::block_on(try_addresses(&Polls, &addresses(texts), attempt, &|_| may_greet, open));
        (result, greeted.into_inner())
    }

    #[test]
    fn no_hello_is_sent_while_the_old_connection_may_recover() {
        let (result, greeted) = dial([REFUSING, RIGHT], false);
        assert!(matches!(result, Err(DialError::Unneeded)) && greeted.is_empty());
    }

    #[test]
    fn only_the_first_address_that_works_gets_a_hello() {
        assert_eq!(dial([RIGHT, OTHER], true).1, [RIGHT]);
    }

    #[test]
    fn every_address_is_tried_until_the_right_node_answers() {
        let (result, greeted) = dial([SILENT, REFUSING, OTHER, RIGHT], true);
        result.unwrap();
        assert_eq!(greeted, [OTHER, RIGHT]);
        let failures = dial([SILENT, REFUSING, OTHER], true).0.unwrap_err().to_string();
        assert_eq!(
            failures,
            "at [::1]:7502 the node cannot be reached: connection refused; at 127.0.0.1:7502 node 3 \
             answers instead of the expected one: correct the address; at 10.0.0.1:7502 the node did not \
             answer in time"
        );
    }

    #[test]
    fn nothing_listens_only_if_every_address_refuses_the_connection() {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable};
        let fault = |kinds: [io::ErrorKind; 2]| {
            let errors = kinds.map(|kind| AddressError::Io(kind.into()));
            let failures = addresses(["[::1]:7502", "127.0.0.1:7502"]).into_iter().zip(errors).collect();
            match DialError::Addresses(Failures(failures)).link_state("node2:7502") {
                LinkState::Down { fault, .. } => fault,
                up => panic!("{up:?}"),
            }
        };
        assert_eq!(fault([ConnectionRefused, ConnectionRefused]), LinkFault::NotListening);
        assert_eq!(fault([ConnectionRefused, ConnectionReset]), LinkFault::NotReached);
        assert_eq!(fault([HostUnreachable, ConnectionRefused]), LinkFault::NotReached);
    }

    #[test]
    fn a_replica_that_other_machines_cannot_reach_says_so() {
        let node = NodeId::try_from(2).unwrap();
        let warning = |own: &str, other: &str| {
            OwnAddresses::new(addresses([own]).into(), String::new())
                .out_of_reach_of_peers(node, &addresses([other]))
        };
        let said = warning("127.0.1.1:7501", "10.0.0.2:7502").unwrap();
        for part in ["127.0.1.1:7501", "node 2", "10.0.0.2:7502", "--listen-peers 0.0.0.0:7501"] {
            assert!(said.contains(part), "{said}");
        }
        assert!(warning("[::1]:7501", "[fd00::2]:7502").unwrap().contains("--listen-peers [::]:7501"));
        assert_eq!(warning("10.0.0.1:7501", "10.0.0.2:7502"), None);
        assert_eq!(warning("0.0.0.0:7501", "10.0.0.2:7502"), None);

        let for_clients = |at: &str| OwnAddresses::new(Vec::new(), at.to_owned()).out_of_reach_of_clients();
        assert!(for_clients("127.0.0.1:7401").is_some_and(|said| said.contains("127.0.0.1:7401")));
        assert_eq!(for_clients("10.0.0.1:7401"), None);
        assert_eq!(for_clients("node1:7401"), None);
    }

    #[test]
    fn only_a_replica_on_another_machine_has_it_checked() {
        let node = NodeId::try_from(2).unwrap();
        let own_addresses =
            OwnAddresses::new(addresses(["127.0.1.1:7501"]).into(), "127.0.0.1:7401".to_owned());
        own_addresses.warn_if_out_of_reach(node, &addresses(["[fd00::2]:7502", "127.0.0.1:7502"]));
        assert!(!own_addresses.is_checked.get(), "all may be on one machine");
        own_addresses.warn_if_out_of_reach(node, &addresses(["10.0.0.2:7502"]));
        assert!(own_addresses.is_checked.get());
    }

    #[test]
    fn a_failure_is_logged_once_and_then_rarely() {
        let mut warnings = WarningLimiter::default();
        let seconds = Duration::from_secs;
        assert!(warnings.is_due(seconds(5), "refused"));
        assert!(!warnings.is_due(seconds(6), "refused"));
        assert!(warnings.is_due(seconds(6), "late"), "it is another reason");
        assert!(warnings.is_due(seconds(700), "late"));
        let mut one_after_another = WarningLimiter::default();
        let reasons = (0..3600)
            .filter(|at| one_after_another.is_due(seconds(*at), ["refused", "late"][*at as usize % 2]));
        assert!(reasons.count() < 20, "reasons that alternate fill no log");
    }
}
