//! A network between one client and a cluster, which a test can slow down, pause and cut.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use quorate_protocol::handshake::{NodeAddress, Reply};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{frame, parse};
use quorate_server::testing::TestCluster;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Network {
    #[default]
    Whole,
    /// Requests and answers wait, and arrive when the network is whole again.
    Paused,
    /// Requests arrive, but answers wait.
    AnswersPaused,
    /// Requests that contain this text wait.
    Holding(&'static str),
    /// Each connection carries this many bytes a second in each direction.
    Thin(u32),
    /// A connection ends as soon as it carries something.
    Cut,
}

/// Has a port for each node. Answers name these ports, so that the client finds no way around them.
pub(crate) struct Proxy(Arc<Shared>);

struct Shared {
    /// The address of each node's port at the proxy, in the order of the nodes.
    addresses: Vec<String>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    network: Network,
    /// Where each port leads, in the order of the nodes.
    targets: Vec<String>,
    /// Each with the position of its node.
    requests: Vec<(usize, Vec<u8>)>,
    /// Whether a request or an answer has had to wait since the network was last set.
    is_holding: bool,
    is_dropped: bool,
}

impl Proxy {
    pub(crate) fn to(cluster: &TestCluster) -> Self {
        let listeners: Vec<_> = cluster.nodes().map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
        let state = Mutex::new(State { targets: cluster.addresses(), ..State::default() });
        let shared = Arc::new(Shared { addresses, state, changed: Condvar::new() });
        for (index, listener) in listeners.into_iter().enumerate() {
            let shared = shared.clone();
            thread::spawn(move || shared.accept(&listener, index));
        }
        Self(shared)
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.0.addresses
    }

    pub(crate) fn set(&self, network: Network) {
        let mut state = self.0.state.lock().unwrap();
        state.network = network;
        state.is_holding = false;
        self.0.changed.notify_all();
    }

    /// Gives the first ports to the nodes of another cluster. Open connections stay.
    pub(crate) fn redirect(&self, cluster: &TestCluster) {
        let mut state = self.0.state.lock().unwrap();
        state.targets.iter_mut().zip(cluster.addresses()).for_each(|(target, node)| *target = node);
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.0.state.lock().unwrap().is_holding
    }

    /// Returns the number of requests so far that contain this text.
    pub(crate) fn requests_with(&self, text: &str) -> usize {
        self.requests_by_node_with(text).iter().sum()
    }

    /// Returns the same for each node, in the order of the nodes.
    pub(crate) fn requests_by_node_with(&self, text: &str) -> Vec<usize> {
        let mut counts = vec![0; self.addresses().len()];
        for (index, request) in &self.0.state.lock().unwrap().requests {
            counts[*index] += usize::from(String::from_utf8_lossy(request).contains(text));
        }
        counts
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.0.state.lock().unwrap().is_dropped = true;
        self.set(Network::Cut);
        // A thread that waits for a connection ends only when it gets one.
        self.addresses().iter().for_each(|address| drop(TcpStream::connect(address)));
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &TcpListener, index: usize) {
        for client in listener.incoming().flatten().take_while(|_| !self.state.lock().unwrap().is_dropped) {
            let target = self.state.lock().unwrap().targets[index].clone();
            let Ok(node) = TcpStream::connect(target) else { continue };
            for (from, to, are_answers) in [(&client, &node, false), (&node, &client, true)] {
                let shared = self.clone();
                let from = from.try_clone().unwrap();
                let to = to.try_clone().unwrap();
                thread::spawn(move || {
                    let _ = shared.relay(index, &from, &to, are_answers);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    }

    fn relay(
        &self,
        index: usize,
        mut from: &TcpStream,
        mut to: &TcpStream,
        are_answers: bool,
    ) -> io::Result<()> {
        to.set_nodelay(true)?;
        loop {
            let mut bytes = vec![0; frame::HEADER_BYTES];
            from.read_exact(&mut bytes)?;
            bytes.resize(frame::HEADER_BYTES + u32::from_le_bytes(*bytes.first_chunk().unwrap()) as usize, 0);
            from.read_exact(&mut bytes[frame::HEADER_BYTES..])?;
            let waits = |state: &mut State| match state.network {
                Network::AnswersPaused => are_answers,
                Network::Holding(text) => !are_answers && String::from_utf8_lossy(&bytes).contains(text),
                network => network == Network::Paused,
            };
            let mut state = self.state.lock().unwrap();
            state.is_holding |= waits(&mut state);
            let mut state = self.changed.wait_while(state, waits).unwrap();
            match (state.network, are_answers) {
                (Network::Cut, _) => return Ok(()),
                (_, true) => bytes = self.readdressed(&bytes[frame::HEADER_BYTES..]).unwrap_or(bytes),
                (_, false) => state.requests.push((index, bytes.clone())),
            }
            let network = state.network;
            drop(state);
            match network {
                Network::Thin(bytes_per_second) => trickle(&bytes, bytes_per_second, to)?,
                _ => to.write_all(&bytes)?,
            }
        }
    }

    /// Returns the frame to send instead of an answer that names nodes.
    fn readdressed(&self, body: &[u8]) -> Option<Vec<u8>> {
        let readdress = |node: &mut NodeAddress| {
            node.address.clone_from(&self.addresses[usize::from(u8::from(node.node)) - 1]);
        };
        let mut bytes = Vec::new();
        if let Ok(Reply::Welcome(mut welcome)) = parse(body) {
            welcome.nodes.iter_mut().chain(&mut welcome.leader).for_each(readdress);
            frame::encode(&Reply::Welcome(welcome), &mut bytes);
        } else {
            let mut response: Response<'_> = parse(body).ok()?;
            let Outcome::Refused(Refusal::NotLeader { leader }) = &mut response.outcome else { return None };
            leader.iter_mut().for_each(readdress);
            frame::encode(&response, &mut bytes);
        }
        Some(bytes)
    }
}

fn trickle(bytes: &[u8], bytes_per_second: u32, mut to: &TcpStream) -> io::Result<()> {
    bytes.chunks(8 << 10).try_for_each(|piece| {
        thread::sleep(Duration::from_secs(piece.len() as u64) / bytes_per_second);
        to.write_all(piece)
    })
}
