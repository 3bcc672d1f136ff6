//! Connects to a server.
//!
//! A distant server looks like a silent one at first. So the client connects as in Happy Eyeballs (RFC 8305): **while
//! no server has answered, the next address is dialled after a short [delay](attempt_delay), and the earlier handshakes
//! go on.** The next address may be the same one, as a load balancer may choose another node, and TCP repeats a lost
//! packet ever more slowly. [`Connector::time_until_dial`] is the rule for all connections.

use std::future::poll_fn;
use std::io::{self, ErrorKind::TimedOut};
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quorate_protocol::handshake::{Hello, HelloRefusal, Reply, Role, Welcome};
use quorate_protocol::{ClusterId, VERSION, frame, limits, parse};
use quorate_tls::TlsError;
use thiserror::Error;

use super::tls::TlsChannel;
use super::{Fitness, Link};
use crate::cluster::deadline;
use crate::model::error::NOT_ENCRYPTED;
use crate::model::lock;
use crate::model::settings::Settings;
use crate::runtime::{self, Stream, Timer};

/// A connection on which requests may be sent.
pub(crate) struct Connected {
    pub(super) address: SocketAddr,
    pub(super) stream: Stream,
    /// The encryption of the connection; `None` without TLS.
    pub(super) tls: Option<TlsChannel>,
    pub(crate) welcome: Welcome,
    /// How long the server has taken to answer the hello, but at most `connect_timeout`.
    pub(crate) round_trip: Duration,
}

#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(HelloRefusal),
    #[error("another program, or another version of Quorate, listens at this address")]
    NotQuorate,
    #[error("the node has joined no cluster yet, so it may not belong to that of this client")]
    Unformed,
    #[error("{}", match .1 {
        Fitness::AcceptsAny => "its cluster accepts any token, and another of the addresses may lead to the right one",
        _ => "its cluster serves no key to this client now",
    })]
    Unfit(Option<ClusterId>, Fitness),
    /// The address has accepted the connection, but no answer came. Another program listens there, or the
    /// server hangs.
    #[error("a program listens at this address, but no Quorate server has answered")]
    Silent,
    /// The client has an access token, but does not send it: others could read it on the way to this address.
    #[error(
        "the client's access token is not sent to {0}, because the connection is not encrypted, and others could read \
         the token: use --tls, or `Builder::tls` in Rust"
    )]
    Unprotected(SocketAddr),
    #[error("{NOT_ENCRYPTED}{0}")]
    Tls(#[from] TlsError),
}

/// A handshake is given up after this time. It has three round trips, and a node waits only 5 s for one of them.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(30);

/// The most handshakes with one address at once. The oldest stays, as the server may be distant. The others are
/// replaced by new ones, which succeed sooner after an outage.
const HANDSHAKES_PER_ADDRESS_MAX: usize = 3;

/// The result of a DNS lookup is not used if it is older than this. The calls that needed the server may have
/// ended before the lookup did. The next call may come hours later, when the name may have other addresses.
const DNS_RESULT_AGE_MAX: Duration = Duration::from_secs(5);

/// How long the client waits for one address before it also dials the next: 200 ms by default.
pub(super) fn attempt_delay(settings: &Settings) -> Duration {
    settings.connect_timeout / 5
}

/// The result of a DNS lookup, and the time when the lookup ended.
type DnsResult = (io::Result<Vec<SocketAddr>>, Instant);

type DnsLookup = Pin<Box<dyn Future<Output = DnsResult> + Send>>;

/// A server's name, and the DNS lookup for its addresses. A lookup can take longer than an attempt to
/// connect, for example if a name server does not answer. So an unfinished lookup keeps running, and the next
/// attempt uses its result.
struct ServerName {
    /// `HOST:PORT`.
    server: Arc<str>,
    lookup: Option<DnsLookup>,
    /// The result of the last lookup, which all connectors of a link share.
    last_addresses: Arc<Mutex<Vec<SocketAddr>>>,
}

impl ServerName {
    /// Resolves the name within `timeout`, or else returns its last addresses. After an outage of the network, the
    /// system's resolver may take another 5 s to repeat its question.
    async fn addresses_within(&mut self, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
        let is_overdue = self.lookup.is_some() && !lock(&self.last_addresses).is_empty();
        let timer = Timer::after(if is_overdue { Duration::ZERO } else { timeout });
        let found = deadline::within(timer, self.addresses()).await;
        let mut last_addresses = lock(&self.last_addresses);
        match found {
            Some(addresses) => *last_addresses = addresses?,
            None if last_addresses.is_empty() => return Err(TimedOut.into()),
            None => {}
        }
        Ok(last_addresses.clone())
    }

    /// Resolves the server's name. Returns at least one address.
    async fn addresses(&mut self) -> io::Result<Vec<SocketAddr>> {
        // An IP address needs no lookup, and so no blocking thread.
        if let Ok(address) = self.server.parse() {
            return Ok(vec![address]);
        }
        let addresses = loop {
            let (lookup_result, resolved_at) =
                self.lookup.get_or_insert_with(|| start_lookup(self.server.clone())).await;
            self.lookup = None;
            if runtime::elapsed(resolved_at) < DNS_RESULT_AGE_MAX {
                break lookup_result?;
            }
        };
        match addresses.is_empty() {
            true => Err(io::Error::new(io::ErrorKind::NotFound, "no address is known for this host name")),
            false => Ok(addresses),
        }
    }
}

/// Starts a DNS lookup. Unlike `async_net::resolve`, the result says when the lookup has ended.
fn start_lookup(server: Arc<str>) -> DnsLookup {
    Box::pin(smol::unblock(move || {
        let lookup_result = server.to_socket_addrs().map(Iterator::collect);
        (lookup_result, runtime::now())
    }))
}

struct Handshake<'a> {
    address: SocketAddr,
    /// Whether its attempt has stopped waiting for it.
    is_overdue: bool,
    result: Pin<Box<dyn Future<Output = Result<Connected, ConnectError>> + Send + 'a>>,
}

/// The attempts to connect to one server.
pub(crate) struct Connector<'a> {
    name: ServerName,
    settings: &'a Settings,
    /// Called when an address first accepts a connection of an attempt, even if no answer follows.
    on_accept: &'a (dyn Fn() + Sync),
    /// Chooses the next of the name's addresses.
    dial_count: usize,
    pub(crate) dialled_at: Instant,
    /// When the first dial since the last result began.
    silent_since: Option<Instant>,
    /// The unfinished handshakes, oldest first.
    handshakes: Vec<Handshake<'a>>,
}

impl<'a> Connector<'a> {
    pub(crate) fn new(link: &'a Link, on_accept: &'a (dyn Fn() + Sync)) -> Self {
        let mut connector = Self::without_link(link.address.clone(), &link.settings, on_accept);
        connector.name.last_addresses = link.last_addresses.clone();
        connector
    }

    fn without_link(server: Arc<str>, settings: &'a Settings, on_accept: &'a (dyn Fn() + Sync)) -> Self {
        let name = ServerName { server, lookup: None, last_addresses: Arc::default() };
        let (dialled_at, handshakes) = (runtime::now(), Vec::new());
        Self { name, settings, on_accept, dial_count: 0, dialled_at, silent_since: None, handshakes }
    }

    /// Begins with any address of the name, because the first one has probably led to the present node.
    pub(crate) fn with_random_first_address(self) -> Self {
        Self { dial_count: (runtime::random_fraction() * f64::from(u16::MAX)) as usize, ..self }
    }

    /// Makes one attempt. The DNS lookup may take up to `connect_timeout`, and connecting may then take as long again.
    /// `delay` is the time that a healthy server may need for its welcome.
    pub(crate) async fn connect(&mut self, delay: Duration) -> Result<Connected, ConnectError> {
        let addresses = self.name.addresses_within(self.settings.connect_timeout).await?;
        self.connect_to_any(&addresses, delay).await
    }

    /// Waits for the result of a handshake that has begun. If there is none, this never ends.
    pub(crate) async fn next_result(&mut self) -> Result<Connected, ConnectError> {
        poll_fn(|cx| self.poll_handshakes(cx)).await.1
    }

    /// Gives up the unfinished handshakes, because another one has succeeded.
    pub(crate) fn cancel_handshakes(&mut self) {
        self.handshakes.clear();
    }

    /// Each pause is as long as the silence so far, but at least `delay`. So the pauses double, until each address is
    /// dialled once in `timeout`. After a result there is no pause, as only the caller knows how urgent another dial is.
    fn time_until_dial(&self, delay: Duration, timeout: Duration, address_count: u32) -> Duration {
        let Some(silent_since) = self.silent_since else { return Duration::ZERO };
        let pause = delay.max((self.dialled_at - silent_since) / address_count).min(timeout / address_count);
        pause.saturating_sub(runtime::elapsed(self.dialled_at))
    }

    /// Dials the addresses in turn, until one succeeds, all have failed, or the time is over.
    async fn connect_to_any(
        &mut self,
        addresses: &[SocketAddr],
        delay: Duration,
    ) -> Result<Connected, ConnectError> {
        let is_tcp_accepted = Arc::new(AtomicBool::new(false));
        // Without any time, there would be no dial, or no pause between dials.
        let [timeout, delay] =
            [self.settings.connect_timeout, delay].map(|time| time.max(Duration::from_millis(1)));
        let (started_at, mut addresses) = (runtime::now(), addresses.to_vec());
        loop {
            let pause = self.time_until_dial(delay, timeout, addresses.len() as u32);
            let address = addresses[self.dial_count % addresses.len()];
            let time_left = timeout.saturating_sub(runtime::elapsed(started_at));
            match deadline::within(Timer::after(pause.min(time_left)), poll_fn(|cx| self.poll_handshakes(cx)))
                .await
            {
                Some((failed, Err(_))) if addresses.iter().any(|other| *other != failed) => {
                    addresses.retain(|other| *other != failed);
                }
                Some((_, result)) => return result,
                None if pause >= time_left => break,
                None => self.begin_handshake(address, is_tcp_accepted.clone()),
            }
        }
        self.handshakes.iter_mut().for_each(|handshake| handshake.is_overdue = true);
        // A timeout after TCP has connected points to the program at that address, and not to the network.
        let is_silent = is_tcp_accepted.load(Ordering::Relaxed);
        Err(if is_silent { ConnectError::Silent } else { io::Error::from(TimedOut).into() })
    }

    fn begin_handshake(&mut self, address: SocketAddr, is_tcp_accepted: Arc<AtomicBool>) {
        let same_address_indexes: Vec<_> =
            (0..self.handshakes.len()).filter(|index| self.handshakes[*index].address == address).collect();
        if same_address_indexes.len() >= HANDSHAKES_PER_ADDRESS_MAX {
            self.handshakes.remove(same_address_indexes[1]);
        }
        (self.dial_count, self.dialled_at) = (self.dial_count + 1, runtime::now());
        self.silent_since.get_or_insert(self.dialled_at);
        let Self { settings, on_accept, .. } = *self;
        let on_accept = move || {
            if !is_tcp_accepted.swap(true, Ordering::Relaxed) {
                on_accept();
            }
        };
        let time_max = HANDSHAKE_TIME_MAX.max(settings.connect_timeout);
        let result = Box::pin(within(time_max, handshake_with(address, settings, on_accept)));
        self.handshakes.push(Handshake { address, is_overdue: false, result });
    }

    fn poll_handshakes(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<(SocketAddr, Result<Connected, ConnectError>)> {
        // In reverse order, a removal shifts only handshakes that were polled already.
        for index in (0..self.handshakes.len()).rev() {
            let Poll::Ready(result) = self.handshakes[index].result.as_mut().poll(cx) else { continue };
            let handshake = self.handshakes.remove(index);
            // An overdue attempt has already counted as failed, and the server may be back by now.
            let is_result = !(handshake.is_overdue && matches!(result, Err(ConnectError::Io(_))));
            self.silent_since.take_if(|_| is_result || self.handshakes.is_empty());
            if is_result {
                return Poll::Ready((handshake.address, result));
            }
        }
        Poll::Pending
    }
}

/// Dials only to get the server's welcome, and closes the connection. A distant server may take all of `timeout`.
pub(crate) async fn ask_for_welcome(
    server: &Arc<str>,
    settings: &Settings,
    timeout: Duration,
) -> Result<Welcome, ConnectError> {
    let timer = Timer::after(timeout);
    let mut connector = Connector::without_link(server.clone(), settings, &|| {});
    let mut result = connector.connect(settings.connect_timeout).await;
    if result.is_err() && !connector.handshakes.is_empty() {
        result = deadline::within(timer, connector.next_result()).await.unwrap_or(result);
    }
    Ok(result?.welcome)
}

pub(super) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    deadline::within(Timer::after(timeout), work).await.unwrap_or(Err(io::Error::from(TimedOut).into()))
}

async fn handshake_with(
    server: SocketAddr,
    settings: &Settings,
    on_accept: impl FnOnce(),
) -> Result<Connected, ConnectError> {
    // This comes first, so that the client does not connect at all if it may not send its token.
    let authentication = token_to_send(settings, server)?;
    handshake_as(authentication, server, settings, on_accept).await
}

pub(super) async fn handshake_as(
    authentication: &[u8],
    server: SocketAddr,
    settings: &Settings,
    on_accept: impl FnOnce(),
) -> Result<Connected, ConnectError> {
    let stream = Stream::connect(server).await?;
    on_accept();
    let mut hello = Vec::new();
    Hello { cluster: &settings.cluster, authentication, role: Role::Client }.encode(&mut hello);
    let mut tls = None;
    match &settings.tls {
        Some(files) => tls.insert(TlsChannel::begin(files).await?).send(&stream, &hello).await?,
        None => stream.send(&hello).await?,
    }
    let sent_at = runtime::now();
    let reply = read_frame(&stream, tls.as_mut(), limits::HELLO_BYTES_MAX).await?;
    match parse(&reply).map_err(|_| ConnectError::NotQuorate)? {
        Reply::Welcome(welcome) if welcome.version == VERSION => {
            // The server may have been frozen. A long round trip would delay the detection of its next silence.
            let round_trip = runtime::elapsed(sent_at).min(settings.connect_timeout);
            Ok(Connected { address: server, stream, tls, welcome, round_trip })
        }
        Reply::Welcome(_) => Err(ConnectError::NotQuorate),
        Reply::Refused(refusal) => Err(ConnectError::Refused(refusal)),
    }
}

/// Returns the access token to send to a server; empty if the client has none. Fails if others could read the
/// token on the way.
fn token_to_send(settings: &Settings, server: SocketAddr) -> Result<&[u8], ConnectError> {
    // With TLS, the client sends the token only after the server has shown that it belongs to the cluster.
    let is_protected = settings.tls.is_some() || server.ip().to_canonical().is_loopback();
    match &settings.token {
        None => Ok(&[]),
        Some(token) if is_protected => Ok(token.as_bytes()),
        Some(_) => Err(ConnectError::Unprotected(server)),
    }
}

/// Reads the server's answer, which is exactly one frame. A server sends nothing more before the next
/// request.
pub(super) async fn read_frame(
    stream: &Stream,
    mut tls: Option<&mut TlsChannel>,
    bytes_max: usize,
) -> Result<Vec<u8>, ConnectError> {
    let mut buffer = vec![0; frame::HEADER_BYTES + limits::HELLO_BYTES_MAX];
    let mut input = Vec::new();
    loop {
        let read_bytes = stream.receive(&mut buffer).await?;
        match &mut tls {
            _ if read_bytes == 0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Some(tls) => tls.receive(stream, &mut buffer[..read_bytes], &mut input).await??,
            None => input.extend_from_slice(&buffer[..read_bytes]),
        }
        match frame::decode(&input, bytes_max) {
            Ok(Some(frame)) if frame.bytes == input.len() => return Ok(frame.body.into()),
            Ok(None) => {}
            Ok(Some(_)) | Err(_) => return Err(ConnectError::NotQuorate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::welcome;
    use super::*;
    use crate::model::credentials::{AccessToken, TlsFiles, TlsSource};
    use crate::runtime::simulation::Simulation;

    const DELAY: Duration = Duration::from_millis(200);

    /// Starts a server that accepts each client after a delay.
    fn welcoming(sim: &'static Simulation, takes: Duration) -> SocketAddr {
        sim.listen(async move |endpoint| {
            endpoint.receive(frame::HEADER_BYTES).await;
            Timer::after(takes).await;
            endpoint.send(&Reply::Welcome(welcome()));
        })
    }

    fn settings(connect_timeout: Duration) -> Settings {
        Settings { connect_timeout, ..Settings::default() }
    }

    fn connector(settings: &Settings, lookup: Option<DnsLookup>) -> Connector<'_> {
        let mut connector = Connector::without_link("a:1".into(), settings, &|| {});
        connector.name.lookup = lookup;
        connector
    }

    #[test]
    fn of_a_name_with_several_addresses_one_that_hangs_and_one_that_is_not_there_are_passed() {
        let sim = Simulation::start();
        let hung = welcoming(sim, Duration::MAX);
        let nobody = SocketAddr::from(([127, 0, 0, 1], 0));
        let addresses = [hung, nobody, welcoming(sim, Duration::ZERO)];
        let settings = Settings::default();
        let connected = sim.run(connector(&settings, None).connect_to_any(&addresses, DELAY));
        assert_eq!(connected.unwrap().welcome.node.get(), 3);
    }

    #[test]
    fn of_a_name_with_several_addresses_one_that_is_far_away_is_reached() {
        let sim = Simulation::start();
        let timeout = Duration::from_secs(3);
        let hung = welcoming(sim, Duration::MAX);
        let addresses = [welcoming(sim, timeout * 3 / 5), hung];
        sim.run(connector(&settings(timeout), None).connect_to_any(&addresses, DELAY)).unwrap();
    }

    #[test]
    fn a_late_welcome_counts_as_a_round_trip_of_one_attempt() {
        let sim = Simulation::start();
        let timeout = Duration::from_millis(1);
        let server = welcoming(sim, 100 * timeout);
        let connected = sim.run(handshake_with(server, &settings(timeout), || {}));
        assert_eq!(connected.unwrap().round_trip, timeout);
    }

    #[test]
    fn a_token_is_not_shown_to_another_machine_without_encryption() {
        let shown = format!("app.{}", "Z".repeat(43));
        let settings = Settings { token: Some(AccessToken::new(&shown)), ..Settings::default() };
        for local in ["127.0.0.1:7401", "[::1]:7401", "[::ffff:127.0.0.1]:7401"] {
            assert_eq!(token_to_send(&settings, local.parse().unwrap()).unwrap(), shown.as_bytes());
        }
        let other = "192.0.2.1:7401".parse().unwrap();
        let error = token_to_send(&settings, other).unwrap_err().to_string();
        assert!(error.contains("is not sent to 192.0.2.1:7401") && !error.contains("ZZZ"), "{error}");
        assert!(error.contains("--tls"), "{error}");
        assert!(token_to_send(&Settings::default(), other).unwrap().is_empty(), "there is nothing to hide");
        let files = Some(Arc::new(TlsFiles::new(TlsSource::Directory(
            "certificates".into(),
            quorate_tls::Owner::Client,
        ))));
        let settings = Settings { tls: files, ..settings };
        assert_eq!(token_to_send(&settings, other).unwrap(), shown.as_bytes());
    }

    #[test]
    fn a_server_whose_address_is_found_too_late_for_one_attempt_is_reached_by_the_next() {
        let sim = Simulation::start();
        let (sender, receiver) = smol::channel::bounded(1);
        let lookup = async move { (Ok(vec![receiver.recv().await.expect("it is found")]), runtime::now()) };
        let [brief, patient] = [Duration::from_millis(10), Duration::from_secs(20)].map(settings);
        let mut connector = connector(&brief, Some(Box::pin(lookup)));
        assert!(sim.run(connector.connect(DELAY)).is_err());
        sender.try_send(welcoming(sim, Duration::ZERO)).unwrap();
        connector.settings = &patient;
        sim.run(connector.connect(DELAY)).unwrap();
    }

    #[test]
    fn the_last_address_of_a_name_serves_while_its_lookup_hangs() {
        let sim = Simulation::start();
        let (server, settings) = (welcoming(sim, Duration::ZERO), Settings::default());
        let mut connector =
            connector(&settings, Some(Box::pin(async move { (Ok(vec![server]), runtime::now()) })));
        sim.run(connector.connect(DELAY)).unwrap();
        connector.name.lookup = Some(Box::pin(std::future::pending()));
        let began = runtime::now();
        sim.run(connector.connect(DELAY)).unwrap();
        assert_eq!(runtime::now(), began);
    }

    #[test]
    fn an_address_that_refuses_does_not_end_the_wait_for_a_slow_one() {
        let sim = Simulation::start();
        let addresses = [SocketAddr::from(([127, 0, 0, 1], 0)), welcoming(sim, 2 * DELAY)];
        sim.run(connector(&Settings::default(), None).connect_to_any(&addresses, DELAY)).unwrap();
    }

    #[test]
    fn an_attempt_at_a_silent_address_ends_even_without_any_timeout() {
        let sim = Simulation::start();
        let (hung, settings) = (welcoming(sim, Duration::MAX), settings(Duration::ZERO));
        assert!(sim.run(connector(&settings, None).connect_to_any(&[hung], Duration::ZERO)).is_err());
    }

    #[test]
    fn an_address_that_was_found_long_ago_is_looked_for_again() {
        let long_ago =
            Instant::now().checked_sub(DNS_RESULT_AGE_MAX).expect("the machine has run for longer");
        let moved = io::Error::other("it was not there then");
        let lookup: DnsLookup = Box::pin(async move { (Err(moved), long_ago) });
        let mut name =
            ServerName { server: "localhost:1".into(), lookup: Some(lookup), last_addresses: Arc::default() };
        let lookup_result = async_io::block_on(name.addresses()).unwrap();
        assert!(lookup_result.iter().all(|address| address.ip().is_loopback()), "{lookup_result:?}");
    }

    #[test]
    fn a_server_whose_address_is_found_late_has_time_to_answer() {
        let sim = Simulation::start();
        let timeout = Duration::from_secs(3);
        let takes = timeout * 3 / 5;
        let server = welcoming(sim, takes);
        let lookup = async move {
            Timer::after(takes).await;
            (Ok(vec![server]), runtime::now())
        };
        sim.run(connector(&settings(timeout), Some(Box::pin(lookup))).connect(DELAY)).unwrap();
    }
}
