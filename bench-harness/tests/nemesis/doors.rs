//! One address for each node, at which all other nodes reach it through the proxy.
//!
//! Once the members have changed, the log names one address for each of them, and all nodes use it. But the
//! proxy has a separate address for each link, because it cannot tell who connects. So each node gets a door
//! before its links. The hello that begins every connection names the node that has sent it. The door reads
//! the hello, and passes the connection on to the link of that node. Cuts and delays then work as before.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use bench_harness::cluster::Cluster;
use quorate_protocol::handshake::{ReplicaHello, Role};
use quorate_protocol::{NodeId, frame, limits};
use smol::channel::{Receiver, Sender};
use smol::io::{self, AsyncReadExt, AsyncWriteExt};
use smol::{Async, LocalExecutor, Timer, future};

/// Pause after a connection could not be accepted. The cause is a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The doors of all nodes. A door is one address at which all other nodes reach a node through the proxy. The
/// doors close when this value is dropped.
pub(crate) struct Doors {
    /// The `HOST:PORT` of each node's door.
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// No message is ever sent. Dropping this sender ends the thread that accepts connections at `addresses`.
    _open: Sender<()>,
}

/// The door of one node: an address for connections from all other nodes. It passes them on to the proxy.
struct Door {
    listener: Async<TcpListener>,
    /// For each other node, the address at which the proxy accepts connections from that node to this one.
    links: BTreeMap<NodeId, SocketAddr>,
}

impl Doors {
    /// Gives each node one address, its door, at which all other nodes reach it through the cluster's proxy.
    pub(crate) fn open(cluster: &Cluster) -> Self {
        let proxy = cluster.proxy().unwrap();
        let nodes = 1..=cluster.quorums().replicas();
        let (mut addresses, mut doors) = (BTreeMap::new(), Vec::new());
        for to in nodes.clone() {
            let target = cluster.peer_address(to);
            let free = SocketAddr::new(target.ip(), 0);
            let others = nodes.clone().filter(|from| *from != to);
            let link = |from| (node_id(from), proxy.add_link(from, to, free, target).unwrap().address());
            let links = others.map(link).collect();
            let listener = Async::<TcpListener>::bind(free).unwrap();
            addresses.insert(node_id(to), listener.get_ref().local_addr().unwrap().to_string());
            doors.push(Door { listener, links });
        }
        let (open, closed) = smol::channel::bounded(1);
        thread::spawn(move || serve(doors, &closed));
        Self { addresses, _open: open }
    }
}

pub(crate) fn node_id(node: u8) -> NodeId {
    NodeId::try_from(node).unwrap()
}

/// Serves the doors until they are closed.
fn serve(doors: Vec<Door>, closed: &Receiver<()>) {
    let executor = LocalExecutor::new();
    for door in doors {
        executor.spawn(door.serve()).detach();
    }
    let _ = smol::block_on(executor.run(closed.recv()));
}

impl Door {
    async fn serve(self) {
        let connections = LocalExecutor::new();
        let accept = async {
            loop {
                let Ok((dialler, _)) = self.listener.accept().await else {
                    Timer::after(ACCEPT_PAUSE).await;
                    continue;
                };
                let links = self.links.clone();
                let connection = async move {
                    // An error is ignored: both nodes notice that the connection has ended, and log it.
                    let _ = pass_on(&dialler, &links).await;
                };
                connections.spawn(connection).detach();
            }
        };
        connections.run(accept).await
    }
}

/// Passes a connection on to the link of the node that has opened it, until both directions have ended.
async fn pass_on(dialler: &Async<TcpStream>, links: &BTreeMap<NodeId, SocketAddr>) -> io::Result<()> {
    let (mut reader, mut hello) = (dialler, Vec::new());
    let from = loop {
        let mut bytes = [0; 512];
        let count = reader.read(&mut bytes).await?;
        if count == 0 {
            return Ok(());
        }
        hello.extend_from_slice(&bytes[..count]);
        if let Some(from) = sender(&hello) {
            break from;
        }
    };
    let link = Async::<TcpStream>::connect(links[&from]).await?;
    dialler.get_ref().set_nodelay(true)?;
    link.get_ref().set_nodelay(true)?;
    let mut writer = &link;
    writer.write_all(&hello).await?;
    future::zip(copy(dialler, &link), copy(&link, dialler)).await;
    Ok(())
}

/// Copies bytes from one socket to the other until the sender closes its side, and then passes this on to the
/// receiver.
async fn copy(from: &Async<TcpStream>, to: &Async<TcpStream>) {
    // Errors are ignored, as an error in one direction also ends the other one.
    let _ = io::copy(from, to).await;
    let _ = to.get_ref().shutdown(Shutdown::Write);
}

/// Returns the node that has sent these first bytes of a connection, according to its hello message. None if
/// more bytes are needed.
fn sender(bytes: &[u8]) -> Option<NodeId> {
    let frame = frame::decode(bytes, limits::HELLO_BYTES_MAX).expect("only nodes connect to a door")?;
    let hello = ReplicaHello::parse(frame.body).expect("only nodes connect to a door").hello;
    match hello.role {
        Role::Replica(identity) => Some(identity.node),
        Role::Client => panic!("a client has connected to a door for nodes"),
    }
}
