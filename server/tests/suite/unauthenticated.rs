//! Tests of what programs without a token can take from a real server: places, time, memory and files.

use std::fs::{self, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::http::{answer, exchange, get};
use crate::support::{
    Addresses, PATIENCE, PROGRAM, Raw, Server, assert_serves, claim, client, command, request, wait_for,
};
use quorate_client::{Client, Error};
use quorate_protocol::handshake::{Hello, HelloRefusal, Reply, Role};
use quorate_protocol::limits::{REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::parse;
use quorate_protocol::request::{Consistency, Mutation, Operation, Token, Write, WriteOptions};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::user::{ANONYMOUS, RESERVED, Right, User, key_of};
use smol::block_on;
use tempfile::TempDir;

/// The program with these arguments, and with a umask that hides nothing.
fn program(arguments: &str, directory: &Path) -> Command {
    let mut shell = command("sh");
    shell.args(["-c", &format!("umask 0; exec \"$0\" {arguments}"), PROGRAM]).current_dir(directory);
    shell
}

fn token(name: &str) -> String {
    format!("{name}.{}", "Z".repeat(43))
}

fn greeting(token: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Hello { cluster: "", authentication: token.as_bytes(), role: Role::Client }.encode(&mut bytes);
    bytes
}

/// A cluster of one.
struct Node {
    server: Server,
    address: SocketAddr,
    directory: TempDir,
}

impl Node {
    fn open(options: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let arguments = format!("--listen 127.0.0.1:0 --data data --segment-mib 4 {options}");
        let mut server = Server::start(program(&arguments, directory.path()), &directory.path().join("log"));
        let address = server.announced_address();
        wait_for("a write", || block_on(client(address).set("key", "value")).ok());
        Self { server, address, directory }
    }

    /// A node whose only user is the administrator `root`. Also returns a client of this user.
    fn closed(options: &str) -> (Self, Client) {
        let node = Self::open(options);
        let root = node.root();
        add(&root, "root", Right::Administer);
        (node, root)
    }

    fn root(&self) -> Client {
        let builder = Client::builder().servers([self.address.to_string()]).discover(false);
        builder.deadline(PATIENCE).token(token("root")).connect().unwrap()
    }

    fn greet(&self, token: &str) -> (Raw, Reply) {
        let mut raw = Raw::connect(self.address);
        raw.send(&greeting(token));
        let reply = raw.message();
        (raw, reply)
    }

    fn welcomed(&self, token: &str) -> Raw {
        let (raw, reply) = self.greet(token);
        assert!(matches!(reply, Reply::Welcome(_)), "{reply:?}");
        raw
    }

    /// Begins 100 of the largest frames, and expects that the server does not keep them all.
    fn assert_unfinished_frames_are_bounded(&self) {
        let before = self.server.memory();
        let unfinished = [claim(REQUEST_BYTES_MAX as u32), vec![7; REQUEST_BYTES_MAX - 1]].concat();
        let begin = |_| {
            let mut raw = self.welcomed("");
            raw.try_send(&unfinished);
            raw
        };
        let _crowd: Vec<_> = (0..100).map(begin).collect();
        before.assert_grown_less_than(96, self.server.memory());
        block_on(self.root().set("large", vec![7; VALUE_BYTES_MAX])).unwrap();
    }
}

fn add(root: &Client, name: &str, right: Right) {
    let user = User { tokens: vec![*blake3::hash(token(name).as_bytes()).as_bytes()], rights: vec![right] };
    block_on(root.set(key_of(name), user.to_value())).unwrap();
}

/// Whether the connection is still open.
fn pings(raw: &mut Raw) -> bool {
    raw.try_send(&request(1, Operation::Ping));
    raw.body().is_some()
}

#[test]
fn clients_without_a_valid_token_take_no_place_from_a_user() {
    let (node, root) = Node::closed("--connections 4");
    add(&root, "app", Right::Read(Vec::new()));
    let tokens = [String::new(), "malformed".into(), token("unknown"), token("root").replace('Z', "Y")];
    let mut crowd: Vec<_> = tokens.iter().cycle().take(40).map(|token| node.welcomed(token)).collect();
    assert!(pings(&mut node.welcomed(&token("app"))));
    assert!(!pings(&mut crowd[0]), "the oldest has made room");
}

#[test]
fn an_administrator_gets_in_although_other_users_have_all_places() {
    let (node, root) = Node::closed("--connections 2");
    add(&root, ANONYMOUS, Right::Administer);
    let _last_place = node.welcomed("");
    assert_eq!(node.greet("").1, Reply::Refused(HelloRefusal::TooManyConnections));
    assert_serves(&node.root());
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_hello_deadline_closes_silent_connections_and_clients_of_no_user_however_much_they_ping() {
    let addresses = Addresses::take();
    let node = Node::open(&format!("--id 1 --replica 1={}", addresses.peer(1)));
    let silent = [node.address, addresses.peer(1)].map(Raw::connect);
    let (mut before_users, mut user) = (node.welcomed(""), node.welcomed(&token("root")));
    let root = node.root();
    add(&root, "root", Right::Administer);
    let mut connections = vec![node.welcomed("")];
    for name in ["removed", "without-token"] {
        add(&root, name, Right::Read(Vec::new()));
        connections.push(node.welcomed(&token(name)));
    }
    block_on(root.delete(key_of("removed"))).unwrap();
    block_on(root.set(key_of("without-token"), User::default().to_value())).unwrap();
    for unauthenticated in connections.iter_mut().chain([&mut before_users]) {
        wait_for("the end of the connection", || (!pings(unauthenticated)).then_some(()));
    }
    for mut silent in silent {
        silent.socket.set_read_timeout(Some(PATIENCE)).unwrap();
        silent.assert_closed();
    }
    assert!(pings(&mut user));
}

#[test]
fn clients_without_a_token_give_their_places_back_when_anonymous_is_removed() {
    let (node, root) = Node::closed("--connections 2");
    add(&root, ANONYMOUS, Right::Read(Vec::new()));
    add(&root, "app", Right::Read(Vec::new()));
    let _last_place = node.welcomed("");
    block_on(root.delete(key_of(ANONYMOUS))).unwrap();
    wait_for("a place", || matches!(node.greet(&token("app")).1, Reply::Welcome(_)).then_some(()));
}

#[test]
fn unfinished_frames_of_unauthenticated_clients_share_one_limit() {
    Node::closed("").0.assert_unfinished_frames_are_bounded();
}

#[test]
fn unfinished_frames_in_an_open_cluster_share_the_limit_that_is_set() {
    let node = Node::open("--unfinished-mib 16");
    node.assert_unfinished_frames_are_bounded();
    node.server.wait_logged("raise --unfinished-mib");
}

#[test]
fn an_unauthenticated_client_cannot_fill_the_queue_of_waiting_reads() {
    let (node, root) = Node::closed("");
    let term = block_on(root.status(false)).unwrap().view().term;
    let consistency = Consistency::Session(Token { term, index: 1 << 40 });
    let reads = (1..100).flat_map(|id| request(id, Operation::Get { consistency, key: RESERVED }));
    let mut unauthenticated = node.welcomed("");
    unauthenticated.socket.set_read_timeout(Some(PATIENCE)).unwrap();
    unauthenticated.send(&reads.chain(request(100, Operation::Ping)).collect::<Vec<_>>());
    let first = unauthenticated.body().map(|body| parse::<Response<'_>>(&body).unwrap().id);
    assert_ne!(first, Some(100), "the node has taken all its reads at once");
}

#[test]
fn the_largest_first_request_is_served_with_a_token_and_clearly_refused_without() {
    let (node, _) = Node::closed("");
    let value = &vec![7; VALUE_BYTES_MAX];
    let write = Write::One(Mutation::Set { key: b"large", value });
    let set = request(1, Operation::Write { options: WriteOptions::default(), write });
    let mut user = Raw::connect(node.address);
    user.send(&[greeting(&token("root")), set].concat());
    assert!(matches!(user.message(), Reply::Welcome(_)));
    assert!(matches!(parse(&user.body().unwrap()), Ok(Response { outcome: Outcome::Written { .. }, .. })));
    match block_on(client(node.address).set("large", value)) {
        Err(Error::Refused(Refusal::BadRequest(why))) => assert!(why.contains("with a token"), "{why}"),
        other => panic!("not refused: {other:?}"),
    }
}

fn http_address(node: &Node) -> SocketAddr {
    wait_for("the address", || node.server.log().split_once("at http://")?.1.split_once('/')?.0.parse().ok())
}

#[test]
fn idle_http_connections_delay_no_health_check() {
    let node = Node::open("--http 127.0.0.1:0");
    let address = http_address(&node);
    let _idle: Vec<_> = (0..200).map(|_| TcpStream::connect(address).unwrap()).collect();
    assert_eq!([get(address, "/livez").0, get(address, "/leader").0], [200, 200]);
}

#[test]
fn the_default_check_of_haproxy_finds_the_leader() {
    let node = Node::open("--http 127.0.0.1:0");
    let check =
        |path| answer(&exchange(http_address(&node), format!("OPTIONS {path} HTTP/1.0\r\n\r\n").as_bytes()));
    assert_eq!([check("/leader").0, check("/replica").0], [200, 503]);
}

fn assert_private(path: &Path) {
    let mode = fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    fs::read_dir(path).into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

#[test]
fn data_and_backups_are_private_and_a_directory_that_is_not_gets_a_warning() {
    const WARNING: &str = "every account of this machine has access to data";
    let Node { server, directory, .. } = Node::open("");
    assert!(!server.log().contains(WARNING));
    drop(server);
    let directory = directory.path();
    for tool in ["backup data backups/first", "restore backups/first --data restored --segment-mib 4"] {
        let output = program(tool, directory).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    ["data", "backups", "restored"].iter().for_each(|name| assert_private(&directory.join(name)));
    fs::set_permissions(directory.join("data"), Permissions::from_mode(0o755)).unwrap();
    let again = program("--listen 127.0.0.1:0 --data data --segment-mib 4", directory);
    Server::start(again, &directory.join("log")).wait_logged(WARNING);
}
