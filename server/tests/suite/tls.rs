//! Tests of clusters with TLS: certificates are exchanged, and a running cluster moves to TLS, while clients
//! write.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use crate::alone::alone;
use crate::support::http::get;
use crate::support::{AT_ONCE, Addresses, Cluster, PATIENCE, PROGRAM, Server, command, hello, wait_for};
use quorate_client::{Client, Error};
use quorate_protocol::handshake::{HelloRefusal, Reply, Role};
use quorate_protocol::{NodeId, frame, limits, parse};
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity};
use quorate_tls::{AUTHORITY, CERTIFICATE, Files, Identity, KEY, Owner, Tls};

/// The files of all nodes of a cluster and of a client, each in a directory of its own.
pub(crate) struct Everybody {
    pub(crate) directory: PathBuf,
}

impl Everybody {
    fn all(&self) -> impl Iterator<Item = (Identity, PathBuf)> + '_ {
        let nodes = (1..=3).map(|node| (Identity::Node(node), self.directory.join(format!("node-{node}"))));
        nodes.chain([(Identity::Client("ann".into()), self.client())])
    }

    pub(crate) fn client(&self) -> PathBuf {
        self.directory.join("ann")
    }

    /// Gives everybody a new certificate. They trust these authorities.
    pub(crate) fn issue(&self, authority: &Authority, trusted: &[&Authority]) {
        for (identity, directory) in self.all() {
            put(&directory, &Files { authority: contents(trusted), ..issue(authority, &identity) });
        }
    }

    /// Makes everybody trust these authorities.
    fn trust(&self, trusted: &[&Authority]) {
        self.all()
            .for_each(|(_, directory)| fs::write(directory.join(AUTHORITY), contents(trusted)).unwrap());
    }
}

fn issue(authority: &Authority, identity: &Identity) -> Files {
    authority.issue(identity, Validity::days(10)).unwrap()
}

fn contents(authorities: &[&Authority]) -> Vec<u8> {
    authorities.iter().flat_map(|authority| issue(authority, &Identity::Node(1)).authority).collect()
}

fn put(directory: &Path, files: &Files) {
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join(AUTHORITY), &files.authority).unwrap();
    let own = files.own.as_ref().unwrap();
    fs::write(directory.join(CERTIFICATE), &own.certificate).unwrap();
    fs::write(directory.join(KEY), &own.key).unwrap();
}

/// A client that asks one server alone.
fn client(server: &str, tls: &Path, deadline: Duration) -> Client {
    Client::builder().servers([server]).discover(false).deadline(deadline).tls(tls).connect().unwrap()
}

/// Whether a server accepts a client with these files, and soon.
pub(crate) fn accepts(server: &str, tls: &Path) -> bool {
    smol::block_on(client(server, tls, Duration::from_millis(500)).ping()).is_ok()
}

#[test]
fn no_write_fails_while_the_authority_and_all_certificates_are_exchanged() {
    let Some(()) = alone() else { return };
    let directory = tempfile::tempdir().unwrap();
    let everybody = Everybody { directory: directory.path().to_owned() };
    let [old, new] = [(); 2].map(|()| Authority::new("test", Validity::days(10)).unwrap());
    everybody.issue(&old, &[&old]);
    let mut cluster = TestCluster::builder(3, 2).tls(directory.path()).patience(PATIENCE).start().unwrap();
    let (addresses, nodes) = (cluster.addresses(), cluster.nodes().collect::<Vec<NodeId>>());
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let builder = Client::builder().servers(addresses.clone()).tls(everybody.client());
            let client = builder.deadline(PATIENCE).connect().unwrap();
            let mut writes = 0_u64;
            while !is_over.load(Ordering::Relaxed) {
                writes += 1;
                smol::block_on(client.set("writes", writes.to_string())).unwrap();
            }
            let read = smol::block_on(client.get("writes")).unwrap().value.unwrap();
            assert_eq!(read.value, writes.to_string().into_bytes());
        });
        // The writer also ends if this thread fails.
        let end = End(&is_over);
        let ann = Identity::Client("ann".into());

        // 1. Everybody trusts both authorities. A client of the new one shows when a node does.
        everybody.trust(&[&new, &old]);
        let of_new = directory.path().join("of-new");
        put(&of_new, &Files { authority: contents(&[&new, &old]), ..issue(&new, &ann) });
        for server in &addresses {
            wait_for("trust in the new CA", || accepts(server, &of_new).then_some(()));
        }
        // 2. Everybody gets a certificate of the new authority.
        everybody.issue(&new, &[&new, &old]);
        let only_new = directory.path().join("only-new");
        put(&only_new, &issue(&new, &ann));
        for server in &addresses {
            wait_for("a certificate of the new CA", || accepts(server, &only_new).then_some(()));
        }
        // 3. Nobody trusts the old authority any more.
        everybody.trust(&[&new]);
        let of_old = directory.path().join("of-old");
        put(&of_old, &Files { authority: contents(&[&new]), ..issue(&old, &ann) });
        for server in &addresses {
            wait_for("no trust in the old CA", || (!accepts(server, &of_old)).then_some(()));
        }
        // All connections between the nodes begin again, with the new files.
        for node in nodes {
            cluster.restart(node).unwrap();
            cluster.wait_until_ready().unwrap();
        }
        drop(end);
        writing.join().unwrap();
    });
}

/// Sets a flag when it is dropped.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Connects to a node as a client with TLS. Returns the answer to the hello, and keeps the connection.
fn greet(node: SocketAddr, tls: &Tls) -> (TcpStream, Reply) {
    let mut socket = TcpStream::connect(node).unwrap();
    socket.set_read_timeout(Some(AT_ONCE)).unwrap();
    let mut session = tls.connect().unwrap();
    let (mut output, mut received) = (Vec::new(), Vec::new());
    session.send(&hello("", Role::Client), &mut output).unwrap();
    loop {
        if let Some(frame) = frame::decode(&received, limits::RESPONSE_BYTES_MAX).unwrap() {
            return (socket, parse(frame.body).unwrap());
        }
        socket.write_all(&output).unwrap();
        let mut buffer = [0; 4 << 10];
        let read = socket.read(&mut buffer).unwrap();
        assert!(read > 0, "the node has closed the connection without an answer");
        session.receive(&mut buffer[..read], &mut received).unwrap();
        output.clear();
        session.send(&[], &mut output).unwrap();
    }
}

#[test]
fn a_client_with_tls_is_told_that_there_are_too_many() {
    let directory = tempfile::tempdir().unwrap();
    let everybody = Everybody { directory: directory.path().to_owned() };
    let authority = Authority::new("quorate", Validity::days(10)).unwrap();
    everybody.issue(&authority, &[&authority]);
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0", "--connections", "1", "--tls", "node-1"]);
    command.current_dir(directory.path());
    let mut server = Server::start(command, &directory.path().join("log"));
    let address = server.announced_address();
    let tls = Tls::load(&everybody.client(), Owner::Client).unwrap();
    let (_first, reply) = greet(address, &tls);
    assert!(matches!(reply, Reply::Welcome(_)), "{reply:?}");
    let (_, reply) = greet(address, &tls);
    assert_eq!(reply, Reply::Refused(HelloRefusal::TooManyConnections));
}

#[test]
fn a_node_tells_clients_and_its_log_which_certificates_expire_soon() {
    let directory = tempfile::tempdir().unwrap();
    let everybody = Everybody { directory: directory.path().to_owned() };
    let authority = Authority::new("quorate", Validity::days(10)).unwrap();
    everybody.issue(&authority, &[&authority]); // For 10 days.
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0", "--tls", "node-1"]).current_dir(directory.path());
    let mut server = Server::start(command, &directory.path().join("log"));
    let client = client(&server.announced_address().to_string(), &everybody.client(), PATIENCE);
    let warnings = smol::block_on(client.warnings()).unwrap().join("\n");
    assert!(warnings.contains("certificate.pem expires in 9 days: make another"), "{warnings}");
    server.wait_logged("the certificate of the client \"ann\" expires in 9 days: make another");
}

#[test]
fn a_node_whose_certificate_is_not_valid_now_lives_but_is_not_ready() {
    let days = |days: u64| Duration::from_secs(days * 24 * 60 * 60);
    for from in [SystemTime::now() - days(2), SystemTime::now() + days(1)] {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new("quorate", Validity::days(10)).unwrap();
        let files = authority.issue(&Identity::Node(1), Validity { from, days: 1 }).unwrap();
        put(&directory.path().join("node-1"), &files);
        let addresses = Addresses::take();
        let page = addresses.peer(1);
        let mut command = command(PROGRAM);
        command.args(["--listen", "127.0.0.1:0", "--tls", "node-1", "--http", &page.to_string()]);
        command.current_dir(directory.path());
        let mut server = Server::start(command, &directory.path().join("log"));
        server.announced_address();
        for path in ["/readyz", "/leader"] {
            let (status, reason) = wait_for("no other reason", || {
                Some(get(page, path)).filter(|(_, reasons)| reasons.lines().count() == 1)
            });
            assert!(status == 503 && reason.contains("has expired or is not valid yet"), "{status} {reason}");
        }
        assert_eq!(get(page, "/livez").0, 200);
    }
}

/// Starts a node again, with more options.
fn restart(cluster: &mut Cluster, node: u8, options: &[&str], tls: &Path) {
    let position = usize::from(node) - 1;
    drop(cluster.servers.remove(position)); // Frees its ports.
    let mut command = command(PROGRAM);
    command.args(cluster.arguments(node)).arg("--tls").arg(tls).args(options);
    let log = cluster.directory.path().join(format!("node-{node}.log"));
    cluster.servers.insert(position, Server::start(command, &log));
}

#[test]
fn a_running_cluster_moves_to_tls_with_two_restarts_of_each_node() {
    let directory = tempfile::tempdir().unwrap();
    let everybody = Everybody { directory: directory.path().to_owned() };
    let authority = Authority::new("hostile", Validity::days(10)).unwrap();
    everybody.issue(&authority, &[&authority]);
    let mut cluster = Cluster::ready();
    let leader = cluster.addresses.client(1).to_string();
    let with_tls = client(&leader, &everybody.client(), AT_ONCE);
    let plain = cluster.client();
    let hasty = with_tls.with_deadline(Duration::from_secs(2));
    let error = smol::block_on(hasty.ping()).unwrap_err().to_string();
    assert!(error.contains("the other side does not use TLS"));

    for options in [&["--tls-optional"][..], &[]] {
        for node in [2, 3, 1] {
            restart(&mut cluster, node, options, &directory.path().join(format!("node-{node}")));
            // The leader is the last one, so clients without TLS reach it until the end.
            let client = if node == 1 { &with_tls } else { &plain };
            wait_for("all nodes in touch with the leader", || {
                let status = smol::block_on(client.status(false)).ok()?;
                let followers = &status.view().followers;
                (followers.len() == 2 && followers.iter().all(|follower| follower.reachable)).then_some(())
            });
            smol::block_on(client.set("key", "value")).unwrap();
        }
    }
    let refused = smol::block_on(cluster.client().ping()).unwrap_err();
    assert!(matches!(refused, Error::HelloRefused { .. }), "{refused}");
    let said = "this port is for connections with TLS: the client or node that connects needs --tls";
    assert!(refused.to_string().contains(said), "{refused}");
}
