//! Tests of real nodes that would be open to other machines, or to programs that pose as nodes.

use std::fs;
use std::path::Path;

use quorate_client::{Client, Error};
use quorate_protocol::ConfigurationChange;
use quorate_protocol::user::{Right, User, key_of};
use quorate_server::embedded::{ErrorKind, Node};
use smol::block_on;

use crate::support::{Addresses, PATIENCE, PROGRAM, Server, command, node, wait_for};

fn start(directory: &Path, name: &str, arguments: &str) -> Server {
    let mut program = command(PROGRAM);
    program.current_dir(directory).args(["--data", name]).args(arguments.split_whitespace());
    Server::start(program, &directory.join(format!("{name}.log")))
}

fn make_certificates(directory: &Path) {
    for arguments in ["init ca", "issue ca --node 1 --out node-1"] {
        let mut program = command(PROGRAM);
        let made = program.current_dir(directory).arg("certificates").args(arguments.split(' ')).output();
        assert!(made.unwrap().status.success());
    }
}

fn assert_refuses(server: &mut Server, cause: &str) {
    assert_eq!(server.wait_end().code(), Some(2), "{}", server.log());
    let log = server.log();
    let (_, error) = log.rsplit_once("quorate-server: ").unwrap();
    let [why, advice] = error.lines().collect::<Vec<_>>()[..] else { panic!("not two lines: {error}") };
    assert!(
        why.contains(cause) && advice.contains("--tls DIR") && advice.contains("--trust-network"),
        "{log}"
    );
}

fn token() -> String {
    format!("root.{}", "Z".repeat(43))
}

fn add_root(client: &Client) -> Result<(), Error> {
    let tokens = vec![*blake3::hash(token().as_bytes()).as_bytes()];
    let root = User { tokens, rights: vec![Right::Administer] };
    block_on(client.set(key_of("root"), root.to_value())).map(drop)
}

#[test]
fn a_node_that_would_be_open_refuses_to_start_and_creates_nothing() {
    let directory = tempfile::tempdir().unwrap();
    make_certificates(directory.path());
    for arguments in [
        "--listen 0.0.0.0:0",
        "--listen 127.0.0.1:0 --id 1 --replica 1=127.0.0.1:0 --listen-peers 0.0.0.0:0",
        "--listen 0.0.0.0:0 --tls node-1 --tls-optional",
        "--listen 0.0.0.0:0 --trust-network=false",
    ] {
        assert_refuses(&mut start(directory.path(), "data", arguments), "open to other machines");
        assert!(!directory.path().join("data").exists());
    }
    let refused = Node::builder(1, directory.path().join("data")).listen("0.0.0.0:0").start().err().unwrap();
    assert_eq!(refused.kind(), ErrorKind::WrongSetting, "{refused}");
}

#[test]
fn several_nodes_without_tls_have_users_only_in_a_trusted_network() {
    let directory = tempfile::tempdir().unwrap();
    let site = Addresses::take();
    let start = |id: u8, options: &str| {
        let members = format!("--replica 1={} --replica 2={}", site.peer(1), site.peer(2));
        let arguments = format!("--id {id} --listen {} --quorum 2 {members} {options}", site.client(id));
        start(directory.path(), &format!("node-{id}"), &arguments)
    };
    let servers = [1, 2].map(|id| site.client(id).to_string());
    let client = Client::builder().servers(servers).deadline(PATIENCE).token(token()).connect().unwrap();
    let serves = || wait_for("a write", || block_on(client.set("key", "value")).ok());

    let (_first, second) = (start(1, "--trust-network"), start(2, ""));
    serves();
    let refused = add_root(&client).unwrap_err().to_string();
    assert!(refused.contains("users would protect nothing") && refused.contains("node 2"), "{refused}");

    drop(second);
    let second = start(2, "--trust-network");
    serves();
    add_root(&client).unwrap();

    drop(second);
    assert_refuses(&mut start(2, ""), "the cluster has users");
    let _second = start(2, "--trust-network");
    serves();

    // A new node learns of the users only from the log.
    let peer = site.peer(3).to_string();
    let joining =
        format!("--id 3 --listen {} --listen-peers {peer} --join {}", site.client(3), site.client(1));
    let mut third = self::start(directory.path(), "node-3", &joining);
    let add = ConfigurationChange::SetAddress { node: node(3), address: peer };
    wait_for("a third member", || block_on(client.configure(add.clone())).ok());
    assert_refuses(&mut third, "the cluster has users");
}

#[test]
#[ignore = "root: needs a network namespace, for an address that is not loopback"]
fn other_machines_need_a_certificate_or_a_user_or_a_trusted_network() {
    if std::env::var_os("HAS_OWN_NETWORK").is_none() {
        let script = "ip link set lo up && ip address add 10.0.0.1/32 dev lo && exec \"$@\"";
        let mut again = command("unshare");
        again.args(["--net", "sh", "-c", script, "sh"]).arg(std::env::current_exe().unwrap());
        again.args(["--ignored", "--exact", std::thread::current().name().unwrap()]);
        let ended = again.env("HAS_OWN_NETWORK", "1").output().unwrap();
        return assert!(String::from_utf8_lossy(&ended.stdout).contains("ok. 1 passed"), "{ended:?}");
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    make_certificates(path);
    fs::create_dir(path.join("public")).unwrap();
    fs::copy(path.join("ca/authority.pem"), path.join("public/authority.pem")).unwrap();
    let builder = |address: &str| Client::builder().servers([address]).discover(false).deadline(PATIENCE);
    let client = |address, tls| builder(address).tls(path.join(tls)).token(token()).connect().unwrap();
    let write = |client: Client| block_on(client.set("key", "value"));

    let _secure = start(path, "secure", "--listen 0.0.0.0:7401 --tls node-1");
    for (address, tls) in [("127.0.0.1:7401", "public"), ("10.0.0.1:7401", "ca"), ("10.0.0.1:7401", "node-1")]
    {
        wait_for("a write", || write(client(address, tls)).ok());
    }
    let stranger = client("10.0.0.1:7401", "public");
    for refused in [add_root(&stranger).unwrap_err(), block_on(stranger.get("key")).unwrap_err()] {
        assert!(matches!(&refused, Error::Refused(refusal) if refusal.is_stranger()), "{refused}");
    }
    add_root(&client("10.0.0.1:7401", "ca")).unwrap();
    write(stranger).unwrap();
    write(builder("10.0.0.1:7401").tls(path.join("ca")).connect().unwrap()).unwrap_err();

    let _trusting = start(path, "trusting", "--listen 10.0.0.1:7402 --trust-network");
    let embedded = Node::builder(1, path.join("embedded")).listen("10.0.0.1:7403").trust_network();
    let _embedded = embedded.start().unwrap();
    for address in ["10.0.0.1:7402", "10.0.0.1:7403"] {
        wait_for("a write", || write(builder(address).connect().unwrap()).ok());
    }
}
