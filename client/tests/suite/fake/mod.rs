//! A small fake server that gives the answers a test needs.

pub(crate) mod calls;
pub(crate) mod cluster;
pub(crate) mod simulated;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::mem;
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures_lite::future::block_on;
use quorate_client::Client;
use quorate_protocol::handshake::{Hello, HelloRefusal, Limits, NodeAddress, Reply, Welcome};
use quorate_protocol::health::Health;
use quorate_protocol::request::{
    Expected, Mutation, Operation, Request, SessionSequence, Token, Write as Change,
};
use quorate_protocol::response::{
    Change as Changed, DiskStatus, ElectionStatus, FollowerStatus, Item, MessageCounts, NewValue, Outcome,
    Receipt, Refusal, Response, Role, Status, Versioned, WriteResult,
};
use quorate_protocol::{
    Durability, Incarnation, Leadership, NodeId, Quorums, VERSION, extension, frame, limits, parse, shard,
};
use rustix::net::{self, AddressFamily, SocketType};

/// One accepted connection after the handshake.
pub(crate) struct Peer {
    stream: TcpStream,
    input: Vec<u8>,
    used: usize,
    /// Whether questions for the map of shards are skipped. A script cannot know when they come.
    is_scripted: bool,
    /// The frames that another thread has read from the connection; none if no other thread reads it.
    relayed: Option<Receiver<Vec<u8>>>,
}

impl Peer {
    /// Makes the server's part of the handshake. Returns none if the client has closed the connection: on a
    /// busy machine, it may run out of time before it sends anything.
    fn accept(stream: TcpStream, refusal: Option<HelloRefusal>, in_flight_max: u32) -> Option<Self> {
        Self::accept_and_report(Vec::new(), stream, refusal, in_flight_max)
    }

    /// Like [`accept`](Self::accept), but the server also reports these nodes of the cluster.
    fn accept_and_report(
        nodes: Vec<NodeAddress>,
        mut stream: TcpStream,
        refusal: Option<HelloRefusal>,
        in_flight_max: u32,
    ) -> Option<Self> {
        let node = node_at(stream.local_addr().unwrap().port());
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut peer = Self {
            stream: stream.try_clone().unwrap(),
            input: Vec::new(),
            used: 0,
            is_scripted: false,
            relayed: None,
        };
        let body = peer.frame()?;
        Hello::parse(&body).expect("a hello");
        let reply = match refusal {
            Some(refusal) => Reply::Refused(refusal),
            None => Reply::Welcome(Welcome { nodes, ..welcome(node, in_flight_max) }),
        };
        let mut out = Vec::new();
        frame::encode(&reply, &mut out);
        stream.write_all(&out).ok()?;
        Some(peer)
    }

    /// Lets another thread answer the client's liveness pings, as a real server does even when it is busy.
    /// Such pings have no deadline, because no call waits for their answers. It also refuses the regular
    /// questions for the map of shards and for its staleness.
    fn attended(mut self) -> Self {
        let (sender, relayed) = channel();
        let stream = self.stream.try_clone().unwrap();
        thread::spawn(move || {
            while let Some(body) = self.frame() {
                if let Ok(Request { id, deadline_ms: 0, operation: Operation::Ping }) = parse(&body) {
                    self.answer(id, Outcome::Pong);
                } else if asks_for_map(&body) || asks_for_staleness(&body) {
                    self.answer(extension_id(&body), unsupported());
                } else {
                    _ = sender.send(body.clone()); // This fails if the test is over.
                }
            }
        });
        Self { stream, input: Vec::new(), used: 0, is_scripted: false, relayed: Some(relayed) }
    }

    /// Returns the body of the next frame; none if the client is gone.
    pub(crate) fn frame(&mut self) -> Option<Vec<u8>> {
        if let Some(relayed) = &self.relayed {
            return relayed.recv().ok();
        }
        loop {
            if let Some(frame) = frame::decode(&self.input[self.used..], limits::REQUEST_BYTES_MAX).unwrap() {
                self.used += frame.bytes;
                if self.is_scripted && asks_for_map(frame.body) {
                    continue;
                }
                let body = frame.body.to_vec();
                if self.is_scripted && asks_for_staleness(&body) {
                    self.answer(extension_id(&body), unsupported());
                    continue;
                }
                return Some(body);
            }
            self.input.drain(..mem::take(&mut self.used));
            let mut buffer = [0; 64 << 10];
            match self.stream.read(&mut buffer) {
                // A read with a timeout is interrupted when a stopped process continues.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return None,
                Ok(bytes) => self.input.extend_from_slice(&buffer[..bytes]),
            }
        }
    }

    /// Whether another frame can be read without waiting.
    fn has_frame(&self) -> bool {
        matches!(frame::decode(&self.input[self.used..], limits::REQUEST_BYTES_MAX), Ok(Some(_)))
    }

    /// Returns the id of the next request.
    pub(crate) fn id(&mut self) -> u64 {
        let body = self.frame().expect("a request");
        quorate_protocol::parse_prefix(&body).unwrap()
    }

    /// Returns the id of the next request, and what `look` returns for it.
    pub(crate) fn request<T>(&mut self, look: impl FnOnce(&Operation<'_>) -> T) -> (u64, T) {
        let body = self.frame().expect("a request");
        let request = plain(&body).expect("a plain request");
        (request.id, look(&request.operation))
    }

    /// Opens a session.
    pub(crate) fn open_session(&mut self, session: u64) {
        let (id, ()) = self.request(|operation| assert_eq!(operation, &Operation::OpenSession));
        self.answer(id, written(session));
    }

    /// Takes the next request, which must be a write. Returns its id, and its number in a session.
    pub(crate) fn write(&mut self) -> (u64, Option<SessionSequence>) {
        self.request(|operation| match operation {
            Operation::Write { options, .. } => options.session,
            other => panic!("{other:?} is no write"),
        })
    }

    /// Takes the next request, which must be a watch. Returns its id, and the index after which it continues.
    pub(crate) fn watch(&mut self) -> (u64, Option<u64>) {
        self.request(|operation| match operation {
            Operation::Watch { after, .. } => after.map(|after| after.index),
            other => panic!("{other:?} is no watch"),
        })
    }

    /// Answers the next request, whatever it is.
    pub(crate) fn answer_next(&mut self, outcome: Outcome<'_>) {
        let id = self.id();
        self.answer(id, outcome);
    }

    /// Answers the next request, which must be a write. Returns its number in a session.
    pub(crate) fn answer_write(&mut self, outcome: Outcome<'_>) -> Option<SessionSequence> {
        let (id, place) = self.write();
        self.answer(id, outcome);
        place
    }

    /// Answers the next request, which must be a watch. Returns the index after which it continues.
    pub(crate) fn answer_watch(&mut self, outcome: Outcome<'_>) -> Option<u64> {
        let (id, after) = self.watch();
        self.answer(id, outcome);
        after
    }

    pub(crate) fn pong(&mut self) {
        self.answer_next(Outcome::Pong);
    }

    pub(crate) fn answer(&mut self, id: u64, outcome: Outcome<'_>) {
        let mut out = Vec::new();
        frame::encode(&Response { id, outcome }, &mut out);
        self.raw(&out);
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        // This fails if the client is gone.
        let _ = self.stream.write_all(bytes);
    }

    pub(crate) fn close(self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

fn welcome(node: NodeId, in_flight_max: u32) -> Welcome {
    Welcome {
        version: VERSION,
        node,
        cluster: "test".into(),
        cluster_id: Some(quorate_protocol::ClusterId([1; 16])),
        leader: None,
        nodes: Vec::new(),
        limits: Limits {
            key_bytes_max: limits::KEY_BYTES_MAX as u32,
            value_bytes_max: limits::VALUE_BYTES_MAX as u32,
            request_bytes_max: limits::REQUEST_BYTES_MAX as u32,
            in_flight_max,
        },
        replica: None,
    }
}

/// Returns the node number for a port. Each port of a test gets another number until all are used. Then the
/// numbers repeat, because tests on a busy machine may start more servers than there are numbers.
fn node_at(port: u16) -> NodeId {
    static NODES: Mutex<BTreeMap<u16, NodeId>> = Mutex::new(BTreeMap::new());
    thread_local!(static LAST: Cell<u8> = const { Cell::new(0) });
    // Each simulation counts its ports from 1.
    if let Ok(simulated) = u8::try_from(port) {
        return node(simulated);
    }
    *NODES.lock().unwrap().entry(port).or_insert_with(|| {
        LAST.set(LAST.get() % NodeId::MAX.get() + 1);
        node(LAST.get())
    })
}

/// A server on its own port. The test takes its connections one by one.
pub(crate) struct Fake {
    pub(crate) address: String,
    peers: Receiver<Peer>,
}

impl Fake {
    pub(crate) fn start() -> Self {
        Self::with_in_flight_max(1024)
    }

    /// Starts a server with this limit on a client's calls in flight. One more slot is for the client's
    /// liveness pings.
    pub(crate) fn with_in_flight_max(calls: u32) -> Self {
        Self::serving(move |stream| Peer::accept(stream, None, calls + 1).map(Peer::attended))
    }

    /// Starts a server that does not answer liveness pings by itself.
    pub(crate) fn hung() -> Self {
        Self::hung_with_in_flight_max(1023)
    }

    pub(crate) fn hung_with_in_flight_max(calls: u32) -> Self {
        Self::serving(move |stream| Peer::accept(stream, None, calls + 1))
    }

    /// Starts a server that accepts one connection and refuses all further ones.
    pub(crate) fn once(refusal: HelloRefusal) -> Self {
        let accepted = AtomicU64::new(0);
        Self::serving(move |stream| {
            let is_first = accepted.fetch_add(1, Ordering::Relaxed) == 0;
            Peer::accept(stream, (!is_first).then(|| refusal.clone()), 1024)
        })
    }

    /// Starts a server of a cluster that grows. It reports the node at this address to its second client, and
    /// refuses all further ones.
    pub(crate) fn growing(address: &str) -> Self {
        let (accepted, new) = (AtomicU64::new(0), node_address(address));
        Self::serving(move |stream| match accepted.fetch_add(1, Ordering::Relaxed) {
            0 => Peer::accept(stream, None, 1024).map(Peer::attended),
            1 => Peer::accept_and_report(vec![new.clone()], stream, None, 1024),
            _ => Peer::accept(stream, Some(HelloRefusal::Stopping), 1024),
        })
    }

    fn serving(accept: impl Fn(TcpStream) -> Option<Peer> + Send + 'static) -> Self {
        let (sender, peers) = channel();
        let address = listen(move |stream| {
            if let Some(peer) = accept(stream) {
                let _ = sender.send(peer); // This fails if the test is over.
            }
        });
        Self { address, peers }
    }

    /// Runs a script for the next connection, in a thread of its own.
    pub(crate) fn script<T: Send + 'static>(
        self,
        script: impl FnOnce(Peer) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        thread::spawn(move || script(self.peer()))
    }

    /// Answers the client's first ping, and returns the connection.
    pub(crate) fn connected(&self, client: &Client) -> Peer {
        thread::scope(|scope| {
            scope.spawn(|| block_on(client.ping()).unwrap());
            let mut peer = self.peer();
            peer.pong();
            peer
        })
    }

    /// Returns the next connection.
    pub(crate) fn peer(&self) -> Peer {
        Peer { is_scripted: true, ..self.peers.recv_timeout(Duration::from_secs(20)).expect("a connection") }
    }
}

fn listen(mut each: impl FnMut(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    node_at(address.port()); // The number is the next one of this test, and not of the new thread.
    thread::spawn(move || listener.incoming().flatten().for_each(&mut each));
    address.to_string()
}

/// Returns an address where no server listens. Its port stays reserved, so that no other test gets it.
pub(crate) fn nobody() -> String {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = SocketAddrV4::try_from(net::getsockname(&socket).unwrap()).unwrap();
    mem::forget(socket);
    address.to_string()
}

/// A server that refuses every connection.
pub(crate) fn refusing(refusal: HelloRefusal) -> String {
    listen(move |stream| drop(Peer::accept(stream, Some(refusal.clone()), 1)))
}

/// Starts a server that refuses every request in the same way. It also reports each refusal.
pub(crate) fn always(refusal: Refusal) -> (String, Receiver<()>) {
    let (sender, refused) = channel();
    let address = listen(move |stream| {
        let (refusal, sender): (_, Sender<()>) = (refusal.clone(), sender.clone());
        thread::spawn(move || {
            let Some(mut peer) = Peer::accept(stream, None, 1024) else { return };
            while let Some(body) = peer.frame() {
                let id =
                    parse::<Request<'_>>(&body).map_or_else(|_| extension_id(&body), |request| request.id);
                // The client sends pings of its own when answers are late.
                if !matches!(parse(&body), Ok(Request { operation: Operation::Ping, .. })) {
                    let _ = sender.send(());
                }
                peer.answer(id, Outcome::Refused(refusal.clone()));
            }
        });
    });
    (address, refused)
}

type Data = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

/// Starts a server that answers one request at a time, and pauses before it answers every `nth` write. Also
/// returns the number of pauses.
pub(crate) fn stalling(nth: u64, pause: Duration) -> (String, Arc<AtomicU64>) {
    let pauses = Arc::new(AtomicU64::new(0));
    let counter = pauses.clone();
    let mut writes = 0;
    let address = listen(move |stream| {
        let Some(mut peer) = Peer::accept(stream, None, 1024) else { return };
        peer.is_scripted = true;
        while let Some(body) = peer.frame() {
            let id = parse::<Request<'_>>(&body).unwrap().id;
            writes += 1;
            if writes % nth == 0 {
                thread::sleep(pause);
                counter.fetch_add(1, Ordering::Relaxed);
            }
            peer.answer(id, written(writes));
        }
    });
    (address, pauses)
}

/// Starts a server that keeps its data in memory, like a cluster with one node.
pub(crate) fn store() -> String {
    let state: Arc<Mutex<(u64, Data)>> = Arc::default();
    listen(move |stream| {
        let state = state.clone();
        thread::spawn(move || {
            let Some(mut peer) = Peer::accept(stream, None, 65536) else { return };
            let mut out = Vec::new();
            while let Some(body) = peer.frame() {
                let (last, data) = &mut *state.lock().unwrap();
                match plain(&body) {
                    Some(Request { id, operation, .. }) => {
                        let outcome = carry_out(&operation, is_reverse_scan(&body), last, data);
                        frame::encode(&Response { id, outcome }, &mut out)
                    }
                    None => describe_node(&body, &mut out),
                }
                if !peer.has_frame() {
                    peer.raw(&out);
                    out.clear();
                }
            }
        });
    })
}

fn carry_out<'a>(
    operation: &Operation<'_>,
    is_reverse: bool,
    last: &mut u64,
    data: &'a mut Data,
) -> Outcome<'a> {
    let token = Token { term: 1, index: *last };
    match operation {
        Operation::Get { key, .. } => Outcome::Value {
            token,
            value: data.get(*key).map(|(revision, value)| Versioned { revision: *revision, value }),
        },
        Operation::Scan { range, items_max, .. } => {
            let inside = data.range(range.start.to_vec()..).filter(|(key, _)| range.end.includes(key));
            let mut inside: Box<dyn Iterator<Item = _>> =
                if is_reverse { Box::new(inside.rev()) } else { Box::new(inside) };
            let item = |(key, (revision, value)): (&'a Vec<u8>, &'a (u64, Vec<u8>))| Item {
                key,
                versioned: Versioned { revision: *revision, value },
            };
            let items = inside.by_ref().take(*items_max as usize).map(item).collect();
            Outcome::Page { token, items, more: inside.next().is_some() }
        }
        Operation::Write { write, .. } => {
            *last += 1;
            Outcome::Written { receipt: receipt(*last), result: change(write, *last, data) }
        }
        Operation::Status { .. } => status(),
        Operation::Ping => Outcome::Pong,
        Operation::Admit { .. } => {
            Outcome::Written { receipt: receipt(*last), result: WriteResult::Applied { existed: 0 } }
        }
        Operation::HandOver { .. } => Outcome::HandedOver { term: 4 },
        Operation::OpenSession | Operation::CloseSession { .. } => {
            *last += 1;
            Outcome::Written { receipt: receipt(*last), result: WriteResult::Applied { existed: 0 } }
        }
        Operation::Cancel { .. } => Outcome::Pong,
        Operation::Warnings => Outcome::Warnings(""),
        Operation::Watch { .. } | Operation::Members | Operation::Configure(_) => unsupported(),
    }
}

/// Parses a request. A scan, a watch or a write of the extension becomes its plain counterpart, whose
/// answers a client takes for it, too. Returns none for the other requests of the extension.
pub(crate) fn plain(body: &[u8]) -> Option<Request<'_>> {
    use extension::Operation::{Scan, Watch, WriteSlots};
    let Ok(extension::Request { id, deadline_ms, operation, .. }) = parse(body) else {
        return parse(body).ok();
    };
    let operation = match operation {
        Scan { consistency, range, items_max, .. } => Operation::Scan { consistency, range, items_max },
        Watch { range, after } => Operation::Watch { range, after },
        WriteSlots { options, write: extension::Write::Batch(mutations) } => {
            Operation::Write { options, write: Change::Batch(mutations) }
        }
        _ => return None,
    };
    Some(Request { id, deadline_ms, operation })
}

pub(crate) fn is_reverse_scan(body: &[u8]) -> bool {
    let operation = parse::<extension::Request<'_>>(body).map(|request| request.operation);
    matches!(operation, Ok(extension::Operation::Scan { reverse: true, .. }))
}

/// Answers the questions of the extension about the node, as a healthy one does. Refuses all other requests.
pub(crate) fn describe_node(body: &[u8], out: &mut Vec<u8>) {
    use extension::{Operation, Outcome};
    let extension::Request { id, operation, .. } = parse(body).unwrap();
    let outcome = match operation {
        Operation::Health => Outcome::Health(Health::new(Incarnation(1), Vec::new(), Vec::new())),
        Operation::Timings => Outcome::Timings(Box::default()),
        Operation::Release => Outcome::Release(env!("CARGO_PKG_VERSION")),
        _ => return frame::encode(&Response { id, outcome: unsupported() }, out),
    };
    frame::encode(&extension::Response::new(id, outcome), out);
}

pub(crate) fn extension_id(body: &[u8]) -> u64 {
    parse::<extension::Request<'_>>(body).unwrap().id
}

fn asks_for_map(body: &[u8]) -> bool {
    let operation = parse::<extension::Request<'_>>(body).map(|request| request.operation);
    matches!(operation, Ok(extension::Operation::Shard(shard::Request::Report)))
}

pub(crate) fn asks_for_staleness(body: &[u8]) -> bool {
    let operation = parse::<extension::Request<'_>>(body).map(|request| request.operation);
    matches!(operation, Ok(extension::Operation::Staleness))
}

pub(crate) fn unsupported() -> Outcome<'static> {
    let why = "it does not know this operation, or a value in the request is out of range";
    Outcome::Refused(Refusal::Unsupported(why.into()))
}

fn change(write: &Change<'_>, index: u64, data: &mut Data) -> WriteResult {
    for (number, mutation) in write.mutations().iter().enumerate() {
        let revision = data.get(mutation.key()).map(|(revision, _)| *revision);
        if let Mutation::CompareAndSet { expected, .. } = mutation
            && revision
                != match expected {
                    Expected::Absent => None,
                    Expected::Revision(r) => Some(*r),
                }
        {
            return WriteResult::ConditionFailed { mutation: number as u32, revision };
        }
    }
    let mut existed = 0;
    for mutation in write.mutations() {
        existed += u32::from(match mutation {
            Mutation::Set { key, value } | Mutation::CompareAndSet { key, value, .. } => {
                data.insert(key.to_vec(), (index, value.to_vec())).is_some()
            }
            Mutation::Delete { key } => data.remove(*key).is_some(),
        });
    }
    WriteResult::Applied { existed }
}

pub(crate) fn node(id: u8) -> NodeId {
    id.try_into().unwrap()
}

pub(crate) fn receipt(index: u64) -> Receipt {
    Receipt {
        term: 1,
        index,
        holders: [node(1), node(2)].into_iter().collect(),
        durability: Durability::Fsync,
        survives_failover: true,
        survivable_losses: 1,
    }
}

pub(crate) fn written(index: u64) -> Outcome<'static> {
    Outcome::Written { receipt: receipt(index), result: WriteResult::Applied { existed: 0 } }
}

pub(crate) fn value(revision: u64, value: &[u8]) -> Outcome<'_> {
    Outcome::Value { token: Token { term: 1, index: revision }, value: Some(Versioned { revision, value }) }
}

/// A position in the log, as watches report it.
pub(crate) fn token(index: u64) -> Token {
    Token { term: 3, index }
}

/// A page of a watch.
pub(crate) fn changes(through: u64, keys: &[(u64, &'static str)]) -> Outcome<'static> {
    let change = |(index, key): &(u64, &'static str)| Changed {
        index: *index,
        key: key.as_bytes(),
        value: Some(NewValue(b"v")),
    };
    Outcome::Changes { through: token(through), changes: keys.iter().map(change).collect() }
}

/// Refuses a request because another server leads. `address` is its address, if it is known.
pub(crate) fn not_leader(address: Option<&str>) -> Outcome<'static> {
    Outcome::Refused(Refusal::NotLeader { leader: address.map(node_address) })
}

fn node_address(address: &str) -> NodeAddress {
    let port = address.parse::<SocketAddrV4>().unwrap().port();
    NodeAddress { node: node_at(port), address: address.into() }
}

pub(crate) fn status() -> Outcome<'static> {
    let follower = FollowerStatus {
        node: node(2),
        voting: true,
        reachable: true,
        obstacle: None,
        checkpoint: None,
        durable: 8,
        applied: 7,
        entries_behind: 1,
        bytes_behind: 130,
        lag_now_us: 1_234_567,
        lag_us: &[],
        queue_us: &[],
        network_us: &[],
        disk_us: &[],
        sync_us: &[],
        apply_us: &[],
        lag_entries: &[],
    };
    Outcome::Status(Box::new(Status {
        node: node(1),
        cluster: "test",
        formed: true,
        role: Role::Leader,
        term: 3,
        voted_for: Some(node(1)),
        leader: Some(NodeAddress { node: node(1), address: "127.0.0.1:7401".into() }),
        elections: ElectionStatus { won: 2, ..ElectionStatus::default() },
        sent: MessageCounts { append: 1_234_567, ..MessageCounts::default() },
        received: MessageCounts::default(),
        quorums: Quorums::new(3, 2).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
        last: 9,
        durable: 9,
        commit: 8,
        applied: 8,
        checkpoint: 0,
        log_first: 1,
        log_bytes: 1000,
        log_bytes_held: 0,
        keys: 4,
        store_bytes: 40,
        memory_bytes: 120,
        memory_bytes_max: 1 << 30,
        obstacle: None,
        voting: true,
        repairing: false,
        sessions: 12,
        session_results: 0,
        watches: 3,
        history_first: 0,
        history_bytes: 0,
        disk: DiskStatus::default(),
        followers: vec![follower],
    }))
}
