//! Tests of links whose packets are lost. Node 1 reaches node 2 by a name, which stands for relays. A socket filter
//! makes the kernel drop what arrives at a relay.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_protocol::Leadership;
use quorate_server::server::Resolver;
use quorate_server::testing::{TestCluster, TestClusterBuilder};
use quorate_server::tools::certificates::{Authority, Validity};
use smol::block_on;
use socket2::{SockFilter, SockRef};

use crate::support::{PATIENCE, node, wait_for};
use crate::tls::{Everybody, accepts};

/// The kernel closes a silent connection after 20 s. A node must not wait for that.
const BEFORE_THE_KERNEL: Duration = Duration::from_secs(15);

fn drop_packets(socket: SockRef<'_>) {
    socket.attach_filter(&[SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0)]).unwrap();
}

/// Passes connections on to node 2.
struct Relay {
    listener: TcpListener,
    accepted: Arc<Mutex<Vec<TcpStream>>>,
    /// The number of ended connections on which node 2 has answered.
    ended_handshakes: Arc<AtomicUsize>,
}

impl Relay {
    fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self { listener, accepted: Arc::default(), ended_handshakes: Arc::default() };
        let listener = relay.listener.try_clone().unwrap();
        let accepted = relay.accepted.clone();
        let ended_handshakes = relay.ended_handshakes.clone();
        thread::spawn(move || {
            while let Ok((caller, _)) = listener.accept() {
                let Ok(callee) = TcpStream::connect(target) else { continue };
                accepted.lock().unwrap().push(caller.try_clone().unwrap());
                let ended_handshakes = ended_handshakes.clone();
                thread::spawn(move || {
                    thread::scope(|scope| {
                        scope.spawn(|| forward(&caller, &callee));
                        let has_answered = callee.peek(&mut [0]).is_ok_and(|bytes| bytes > 0);
                        forward(&callee, &caller);
                        ended_handshakes.fetch_add(has_answered.into(), Ordering::Relaxed);
                    });
                });
            }
        });
        relay
    }

    fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Drops the packets of the open connections. Returns these connections.
    fn silence_connections(&self) -> Vec<TcpStream> {
        let accepted = self.accepted.lock().unwrap();
        accepted.iter().for_each(|stream| drop_packets(stream.into()));
        accepted.iter().map(|stream| stream.try_clone().unwrap()).collect()
    }

    /// Answers nothing any more, like a machine that has lost its power.
    fn vanish(&self) {
        drop_packets((&self.listener).into());
        self.silence_connections();
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        _ = SockRef::from(&self.listener).shutdown(Shutdown::Both);
        self.accepted.lock().unwrap().iter().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream) {
    _ = io::copy(&mut from, &mut to);
    _ = to.shutdown(Shutdown::Write);
}

/// Two nodes that must both store a write. Node 1 leads.
struct Pair {
    cluster: TestCluster,
    /// The relay that node 1 uses at first.
    used: Relay,
    spare: Relay,
    /// What the next lookups of node 2's name find. The last answer is repeated.
    answers: Arc<Mutex<Vec<Vec<SocketAddr>>>>,
}

impl Pair {
    fn start(builder: TestClusterBuilder) -> Self {
        let answers = Arc::new(Mutex::new(Vec::new()));
        let mut relays = None;
        let cluster = builder.patience(PATIENCE).start_with(|settings| {
            settings.identity.leadership = Leadership::Configured(node(1));
            let Some(address) = settings.peers.get_mut(&node(2)) else { return };
            let [used, spare] = [(); 2].map(|()| Relay::start(address.parse().unwrap()));
            answers.lock().unwrap().push(vec![used.address()]);
            relays = Some((used, spare));
            *address = "node-2:7501".to_owned();
            settings.node.replica_addresses.insert(node(2), address.clone());
            let answers = answers.clone();
            settings.resolver = Resolver::new(move |_| {
                let mut answers = answers.lock().unwrap();
                Ok(if answers.len() > 1 { answers.remove(0) } else { answers[0].clone() })
            });
        });
        let (used, spare) = relays.unwrap();
        Self { cluster: cluster.unwrap(), used, spare, answers }
    }

    fn client(&self, tls: Option<&Path>) -> Client {
        let leader = self.cluster.address(node(1)).unwrap();
        let builder = Client::builder().servers([leader]).discover(false).deadline(PATIENCE);
        let client = tls.into_iter().fold(builder, |builder, tls| builder.tls(tls)).connect().unwrap();
        block_on(client.set("key", "before")).unwrap();
        client
    }
}

fn assert_writes_resume(client: &Client) {
    let deadline = Instant::now() + BEFORE_THE_KERNEL;
    wait_for("a write", || block_on(client.set("key", "after")).ok());
    assert!(Instant::now() < deadline, "the node has waited for the kernel");
}

#[test]
#[ignore = "root: a filter on a TCP socket needs CAP_NET_ADMIN"]
fn a_node_that_returns_at_a_new_address_is_used_while_the_old_link_is_silent() {
    let pair = Pair::start(TestCluster::builder(2, 2));
    let client = pair.client(None);
    // The name changes only after the first dial has begun.
    *pair.answers.lock().unwrap() = vec![vec![pair.used.address()], vec![pair.spare.address()]];
    pair.used.vanish();
    assert_writes_resume(&client);
}

#[test]
#[ignore = "root: a filter on a TCP socket needs CAP_NET_ADMIN"]
fn the_second_address_of_a_name_is_used_while_the_first_is_silent() {
    let pair = Pair::start(TestCluster::builder(2, 2));
    let client = pair.client(None);
    *pair.answers.lock().unwrap() = vec![vec![pair.used.address(), pair.spare.address()]];
    pair.used.vanish();
    assert_writes_resume(&client);
}

#[test]
#[ignore = "root: a filter on a TCP socket needs CAP_NET_ADMIN"]
fn a_silent_link_stays_if_certificates_allow_no_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let everybody = Everybody { directory: directory.path().to_owned() };
    let [first, second] = [(); 2].map(|()| Authority::new("test", Validity::days(10)).unwrap());
    everybody.issue(&first, &[&first]);
    let pair = Pair::start(TestCluster::builder(2, 2).tls(directory.path()));
    let client = pair.client(Some(&everybody.client()));

    // A foreign certificate fails a handshake as an expired one does, and needs no race with the clock.
    let foreign = Everybody { directory: directory.path().join("foreign") };
    foreign.issue(&second, &[&second]);
    for file in std::fs::read_dir(foreign.directory.join("node-2")).unwrap().map(Result::unwrap) {
        std::fs::rename(file.path(), directory.path().join("node-2").join(file.file_name())).unwrap();
    }
    let follower = pair.cluster.address(node(2)).unwrap();
    wait_for("the foreign certificate", || accepts(&follower, &foreign.client()).then_some(()));

    let ended_handshakes = || pair.used.ended_handshakes.load(Ordering::Relaxed);
    let before = ended_handshakes();
    let silent = pair.used.silence_connections();
    wait_for("a failed handshake", || (ended_handshakes() > before).then_some(()));
    silent.iter().for_each(|stream| SockRef::from(stream).detach_filter().unwrap());
    assert_writes_resume(&client);
}
