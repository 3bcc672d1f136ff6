//! Tests of the links between replicas. Clients cannot take their connections, a follower receives no more
//! than it can apply, a replaced link has no effect any more, and a release that is too old is refused.

use std::net::{SocketAddr, TcpListener};
use std::thread;

use crate::support::{
    Addresses, PATIENCE, PROGRAM, Raw, Server, client, command, hello, node, replica_hello, wait_for,
};
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::handshake::{Hello, HelloRefusal, MAGIC, ReplicaHello, ReplicaIdentity, Reply, Role};
use quorate_protocol::peer::{Append, PeerMessage};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{
    ClusterId, Durability, Incarnation, Index, Leadership, Quorums, REPLICA_VERSION, frame,
};
use tempfile::TempDir;

const CLUSTER: &str = "links";

/// Size of a value in bytes. The server receives up to 256 KiB at once, which is about four entries with such
/// values.
const VALUE_BYTES: usize = 64 << 10;

/// These entries are several times as much as the buffers of a connection hold.
const ENTRIES: Index = 400;

/// Two replicas that are a quorum only together. The first one leads. A test may start just one of them.
struct Pair {
    addresses: Addresses,
    directory: TempDir,
}

impl Pair {
    fn new() -> Self {
        Self { addresses: Addresses::take(), directory: tempfile::tempdir().unwrap() }
    }

    fn start(&self, id: u8, options: &[&str]) -> Server {
        let mut command = command(PROGRAM);
        command.args(["--cluster", CLUSTER, "--quorum", "2", "--leader", "1", "--durability", "os"]);
        command.args(["--id", &id.to_string(), "--listen", &self.addresses.client(id).to_string()]);
        for replica in 1..=2 {
            command.args(["--replica", &format!("{replica}={}", self.addresses.peer(replica))]);
        }
        command.arg("--data").arg(self.directory.path().join(id.to_string())).args(options);
        Server::start(command, &self.directory.path().join(format!("{id}.log")))
    }
}

/// Opens a client connection; none if the server has no room for it.
fn try_client(address: SocketAddr) -> Option<Raw> {
    let mut raw = Raw::connect(address);
    raw.try_send(&hello("", Role::Client));
    match raw.message() {
        Reply::Welcome(_) => Some(raw),
        Reply::Refused(refusal) => {
            assert_eq!(refusal, HelloRefusal::TooManyConnections);
            None
        }
    }
}

#[test]
fn a_replica_has_a_place_although_clients_have_taken_all_of_theirs() {
    let pair = Pair::new();
    let leader = pair.start(1, &["--connections", "16"]);
    let follower = pair.start(2, &[]);
    let address = pair.addresses.client(1);
    let honest = client(address);
    wait_for("a write", || smol::block_on(honest.set("a", "1")).ok());
    let mut crowd: Vec<_> = std::iter::from_fn(|| try_client(address)).collect();
    drop(follower);
    wait_for("the end of the link", || leader.log().contains("lost the link").then_some(()));
    crowd.extend((0..50).filter_map(|_| try_client(address)));
    let _follower = pair.start(2, &[]);
    wait_for("a write after the follower is back", || smol::block_on(honest.set("a", "2")).ok());
    assert!(!crowd.is_empty());
}

/// A follower whose leader is played by the test.
struct Follower {
    pair: Pair,
    _server: Server,
    cluster: ClusterId,
}

impl Follower {
    /// Starts the follower. Also returns the connection on which the test sends it the leader's messages.
    fn start() -> (Self, Raw) {
        let pair = Pair::new();
        // A follower whose disk counts as stalled drops entries, and this leader never sends them again.
        let server = pair.start(2, &["--disk-stall-ms", "29000"]);
        let address = pair.addresses.peer(2);
        let (mut link, cluster) = wait_for("the follower", || introduce(Raw::try_connect(address)?));
        link.send(&framed(&PeerMessage::Stored(cluster)));
        (Self { pair, _server: server, cluster }, link)
    }

    /// Opens another link, which replaces the one before.
    fn link_again(&self) -> Raw {
        let (link, cluster) = introduce(Raw::connect(self.pair.addresses.peer(2))).unwrap();
        assert_eq!(cluster, self.cluster);
        link
    }

    /// The follower's last entry, and its last applied entry.
    fn progress(&self) -> (Index, Index) {
        // A node answers nothing while it stores its term, which takes seconds on a busy disk.
        let client = client(self.pair.addresses.client(2)).with_deadline(PATIENCE);
        let status = smol::block_on(client.status(false)).unwrap();
        (status.view().last, status.view().applied)
    }
}

fn leader() -> ReplicaIdentity {
    ReplicaIdentity {
        node: node(1),
        incarnation: Incarnation(1),
        quorums: Quorums::new(2, 2).unwrap(),
        leadership: Leadership::Configured(node(1)),
        durability: Durability::Os,
        lease_ms: 0,
        origin: None,
        stored: None,
        founders: Vec::new(),
        formed: false,
        advertise: "127.0.0.1:1".into(),
    }
}

/// Introduces the test as the leader. Returns the link and the cluster's id.
fn introduce(mut link: Raw) -> Option<(Raw, ClusterId)> {
    link.send(&replica_hello(CLUSTER, &leader(), 2));
    let Reply::Welcome(welcome) = link.message() else { return None };
    Some((link, welcome.replica?.stored?))
}

fn framed(message: &PeerMessage<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode(message, &mut bytes);
    bytes
}

/// An append message with one committed entry.
fn append(index: Index) -> Vec<u8> {
    let mut entries = Vec::new();
    let write = Write::One(Mutation::Set { key: b"key", value: &[7; VALUE_BYTES] });
    entry::encode(1, index, &Payload::Write { session: None, write }, &mut entries);
    let previous_term = u64::from(index > 1);
    let previous_index = index - 1;
    let append =
        Append { term: 1, previous_index, previous_term, commit: index, round: 0, entries: &entries };
    framed(&PeerMessage::Append(append))
}

#[test]
fn a_follower_that_catches_up_receives_no_more_than_it_applies() {
    let (follower, mut link) = Follower::start();
    let all: Vec<u8> = (1..=ENTRIES).flat_map(append).collect();
    let sending = thread::spawn(move || {
        link.send(&all);
        link
    });
    let mut waiting_max = 0;
    wait_for("all to be applied", || {
        let (last, applied) = follower.progress();
        waiting_max = waiting_max.max(last - applied);
        (applied == ENTRIES).then_some(())
    });
    assert!(waiting_max < 50, "{waiting_max} of {ENTRIES} entries were received and not applied");
    drop(sending.join().unwrap());
}

#[test]
fn what_a_link_still_holds_when_there_is_another_is_not_heard() {
    let (follower, mut old) = Follower::start();
    let all: Vec<u8> = (1..=ENTRIES).flat_map(append).collect();
    let socket = old.socket.try_clone().unwrap();
    let sending = thread::spawn(move || {
        old.try_send(&all);
        while old.body().is_some() {}
    });
    wait_for("some entries", || (follower.progress().0 > 10).then_some(()));
    let _new = follower.link_again();
    let (last, _) = follower.progress();
    sending.join().unwrap();
    drop(socket);
    assert_eq!(follower.progress().0, last, "the old link was heard after the new one");
}

#[test]
fn a_hello_for_another_node_is_told_who_answers_and_leaves_the_link_of_its_sender_alone() {
    let (follower, mut link) = Follower::start();
    let mut stray = Raw::connect(follower.pair.addresses.peer(2));
    stray.send(&replica_hello(CLUSTER, &leader(), 4));
    assert!(matches!(stray.message(), Reply::Welcome(welcome) if welcome.node == node(2)));
    assert_eq!(stray.body(), None, "it is closed");
    link.send(&append(1));
    wait_for("the entry", || (follower.progress() == (1, 1)).then_some(()));
}

fn too_old(version: u16) -> String {
    format!(
        "node 1 runs a release that is too old, with protocol version {version}: first upgrade it to 0.1.7"
    )
}

#[test]
fn a_replica_that_dials_with_a_version_before_11_is_told_to_upgrade() {
    let pair = Pair::new();
    let server = pair.start(2, &[]);
    let reply_to = |version: u16| {
        let hello = Hello { cluster: CLUSTER, authentication: &[], role: Role::Replica(leader()) };
        let mut bytes = Vec::new();
        // Versions 6 and 7 have each added a field.
        match version {
            5 => hello.encode(&mut bytes),
            6 => frame::encode(&(MAGIC, version, hello, ""), &mut bytes),
            _ => ReplicaHello::new(version, hello, "", node(2)).encode(&mut bytes),
        }
        let mut raw = wait_for("the server", || Raw::try_connect(pair.addresses.peer(2)));
        raw.send(&bytes);
        raw.message::<Reply>()
    };
    for version in 5..=10 {
        assert_eq!(reply_to(version), Reply::Refused(HelloRefusal::OtherSettings(too_old(version))));
    }
    assert!(matches!(reply_to(11), Reply::Welcome(welcome) if welcome.version == 11));
    wait_for("the warning", || server.log().contains(&too_old(5)).then_some(()));
    assert_eq!(server.log().matches("too old").count(), 1, "{}", server.log());
}

#[test]
fn a_replica_that_answers_with_a_version_before_11_is_not_offered_it_and_is_logged_once() {
    let pair = Pair::new();
    let older = TcpListener::bind(pair.addresses.peer(1)).unwrap();
    let server = pair.start(2, &[]);
    for _ in 0..4 {
        let mut raw = Raw::over(older.accept().unwrap().0);
        assert_eq!(ReplicaHello::parse(&raw.body().unwrap()).unwrap().version, REPLICA_VERSION);
        let mut refusal = Vec::new();
        frame::encode(&Reply::Refused(HelloRefusal::Version(10)), &mut refusal);
        raw.send(&refusal);
    }
    wait_for("the warning", || server.log().contains(&too_old(10)).then_some(()));
    assert_eq!(server.log().matches("too old").count(), 1, "{}", server.log());
}
