//! Tests that no output of a cluster with TLS and users has anything secret in it.

use std::fs;
use std::net::SocketAddr;

use crate::support::http::get;
use crate::support::{Cluster, PATIENCE, PROGRAM, Server, client, command, wait_for};
use quorate_client::Client;
use quorate_protocol::user::{ANONYMOUS, Right, User, key_of};
use quorate_server::tools::certificates::{self, Authority, Validity};
use quorate_server::tools::offline::hex;
use quorate_tls::Identity;
use rustix::process::Signal;
use smol::block_on;

/// Starts three nodes with TLS, HTTP and all log lines. Returns their addresses for HTTP, too.
fn start() -> (Cluster, [SocketAddr; 3]) {
    let mut cluster = Cluster::start(0);
    let directory = cluster.directory.path().to_owned();
    let authority = Authority::new("hostile", Validity::days(10)).unwrap();
    authority.save(&directory.join("ca"), None).unwrap();
    let nodes = [1, 2, 3].map(|node| (format!("tls-{node}"), Identity::Node(node)));
    for (name, identity) in nodes.into_iter().chain([("ann".into(), Identity::Client("ann".into()))]) {
        let files = authority.issue(&identity, Validity::days(10)).unwrap();
        certificates::save(&files, &directory.join(name)).unwrap();
    }
    let http = |node: u8| SocketAddr::new(cluster.addresses.client(node).ip(), 7600 + u16::from(node));
    let pages = [1, 2, 3].map(http);
    for (node, page) in (1..).zip(pages) {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node)).args(["--slow-ms", "1", "--http", &page.to_string()]);
        command.arg("--tls").arg(directory.join(format!("tls-{node}"))).env("RUST_LOG", "trace");
        cluster.servers.push(Server::start(command, &directory.join(format!("node-{node}.log"))));
    }
    (cluster, pages)
}

/// The text of all private keys, without the first and the last line of their files.
fn private_keys(cluster: &Cluster) -> Vec<String> {
    let files = ["ca/authority-key.pem", "tls-1/key.pem", "tls-2/key.pem", "tls-3/key.pem", "ann/key.pem"];
    let texts = files.map(|file| fs::read_to_string(cluster.directory.path().join(file)).unwrap());
    let lines = texts.iter().flat_map(|text| text.lines());
    lines.filter(|line| !line.starts_with('-')).map(str::to_owned).collect()
}

#[test]
fn no_log_status_or_page_has_a_token_a_private_key_or_data() {
    let (mut cluster, pages) = start();
    let tokens = [("root", "R"), ("app", "A"), ("app", "W")].map(|(name, letter)| (name, letter.repeat(43)));
    let [root, app, wrong] = tokens.clone().map(|(name, secret)| format!("{name}.{secret}"));
    let connect = |node: u8, token: Option<&str>| {
        let builder = Client::builder().servers([cluster.addresses.client(node).to_string()]);
        let builder = builder.discover(false).deadline(PATIENCE).tls(cluster.directory.path().join("ann"));
        token.into_iter().fold(builder, |builder, token| builder.token(token)).connect().unwrap()
    };

    let anyone = connect(1, None);
    wait_for("a write", || block_on(anyone.set("ready", "x")).ok());
    let user = |tokens: &[&str], right| {
        let tokens = tokens.iter().map(|token| *blake3::hash(token.as_bytes()).as_bytes()).collect();
        User { tokens, rights: vec![right] }.to_value()
    };
    let users = [
        (key_of(ANONYMOUS), user(&[], Right::Administer)),
        (key_of("root"), user(&[&root], Right::Administer)),
        (key_of("app"), user(&[&app], Right::Read(b"other/".into()))),
    ];
    let added = users.iter().map(|(key, value)| anyone.set(key, value));
    block_on(anyone.batch_of(added)).unwrap();
    let administrator = connect(1, Some(&root));
    block_on(administrator.delete(key_of(ANONYMOUS))).unwrap();
    block_on(administrator.set("hidden/key", "hidden value")).unwrap();
    for refused in [anyone, connect(1, Some(&app)), connect(1, Some(&wrong))] {
        block_on(refused.set("hidden/key", "hidden value")).unwrap_err();
        block_on(refused.get("hidden/key")).unwrap_err();
    }
    block_on(client(cluster.addresses.client(1)).ping()).expect_err("it does not use TLS");

    let mut output = String::new();
    for (node, page) in (1..).zip(pages) {
        for path in ["/", "/livez", "/readyz", "/leader", "/replica", "/metrics"] {
            output += &get(page, path).1;
        }
        let administrator = connect(node, Some(&root));
        // A follower may not know the users yet.
        let status = wait_for("a status", || block_on(administrator.status(true)).ok());
        output += &format!("{:?}{:?}", status.view(), block_on(administrator.members()).unwrap());
    }
    cluster.servers.iter().for_each(|server| server.signal(Signal::TERM));
    for server in &mut cluster.servers {
        server.wait_end();
        output += &server.log();
    }
    for part in ["quorate_keys ", "user=\"app\"", "refused a request", "refused a connection"] {
        assert!(output.contains(part), "the output is not complete, as it lacks {part}");
    }
    // The same user was refused once with its token, and once with a wrong one.
    for cause in ["the user lacks the permission", "the client has no valid token"] {
        let is_logged = output.lines().any(|line| line.contains(cause) && line.contains("user=\"app\""));
        assert!(is_logged, "no refusal of the user app says that {cause}");
    }
    let secrets = tokens.into_iter().map(|(_, secret)| secret).chain(private_keys(&cluster));
    for secret in secrets.chain(["hidden".into()]) {
        let numbers = format!("{:?}", secret.as_bytes());
        for form in [secret.as_str(), &numbers[1..numbers.len() - 1], &hex(secret.as_bytes())] {
            assert!(!output.contains(form), "the output has {form}");
        }
    }
}
