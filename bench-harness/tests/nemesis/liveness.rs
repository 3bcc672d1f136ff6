//! Asks the running nodes all the time whether they live, as a supervisor does.
//!
//! A supervisor restarts a node whose `/livez` fails. So this page must not fail on a node that recovers by
//! itself, whatever happens to its links, its disk and the other nodes. A node need not answer only while its
//! process is killed or stopped.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use quorate_server::tools::offline::display_time;

/// A running node has to answer within this time, also on a busy machine.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// The longest time for one try.
const TRY: Duration = Duration::from_secs(2);

/// Pause between two tries, and after each node was asked.
const PAUSE: Duration = Duration::from_millis(20);

/// A thread that asks the running nodes whether they live.
pub(crate) struct LivenessCheck {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    /// The nodes that have to answer, and since when. This time differs for each run of a node.
    running: Mutex<BTreeMap<u8, Instant>>,
    stop: AtomicBool,
    /// What was wrong with the first node that did not live.
    trouble: Mutex<Option<String>>,
}

impl LivenessCheck {
    /// Begins to ask these nodes, node 1 first. All of them have to run.
    pub(crate) fn start(nodes: Vec<SocketAddr>) -> Self {
        let shared = Arc::new(Shared::default());
        let thread = thread::spawn({
            let shared = Arc::clone(&shared);
            let nodes: BTreeMap<u8, SocketAddr> = (1..).zip(nodes).collect();
            *shared.running.lock().unwrap() = nodes.keys().map(|node| (*node, Instant::now())).collect();
            move || shared.ask_until_stopped(&nodes)
        });
        Self { shared, thread: Some(thread) }
    }

    /// From now on, a node has to answer. Call this after the node has begun to run.
    pub(crate) fn expect(&self, node: u8) {
        self.shared.running.lock().unwrap().insert(node, Instant::now());
    }

    /// From now on, a node need not answer. Call this before the node is killed or stopped.
    pub(crate) fn exempt(&self, node: u8) {
        self.shared.running.lock().unwrap().remove(&node);
    }

    /// What was wrong with the first node that did not live.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.shared.trouble.lock().unwrap().clone()
    }

    /// Asks each running node once more, and ends. Returns the same as [`trouble`](Self::trouble).
    pub(crate) fn stop(&mut self) -> Option<String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
        self.trouble()
    }
}

impl Shared {
    fn ask_until_stopped(&self, nodes: &BTreeMap<u8, SocketAddr>) {
        let mut is_last = false;
        while !is_last {
            is_last = self.stop.load(Ordering::Relaxed);
            if let Some(trouble) = nodes.iter().find_map(|(node, address)| self.ask(*node, *address)) {
                *self.trouble.lock().unwrap() = Some(trouble);
                return;
            }
            thread::sleep(PAUSE);
        }
    }

    /// Asks a node until it answers, or need not answer any more. Returns what is wrong.
    fn ask(&self, node: u8, address: SocketAddr) -> Option<String> {
        let began = self.running_since(node)?;
        let asked = Instant::now();
        loop {
            let answer = livez(address);
            if self.running_since(node) != Some(began) {
                return None;
            }
            let wrong = match answer {
                Ok(answer) if answer.starts_with("HTTP/1.1 200 ") => return None,
                Ok(answer) => answer,
                Err(error) if asked.elapsed() > ANSWERED_WITHIN => error.to_string(),
                Err(_) => {
                    thread::sleep(PAUSE);
                    continue;
                }
            };
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
            let (at, runs) = (display_time(now), began.elapsed());
            return Some(format!("/livez of node {node}, which had run for {runs:.1?}, at {at}: {wrong}"));
        }
    }

    fn running_since(&self, node: u8) -> Option<Instant> {
        self.running.lock().unwrap().get(&node).copied()
    }
}

/// Asks once. Returns the whole answer.
fn livez(node: SocketAddr) -> io::Result<String> {
    let mut socket = TcpStream::connect_timeout(&node, TRY)?;
    socket.set_read_timeout(Some(TRY))?;
    socket.write_all(b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n")?;
    let mut answer = String::new();
    match socket.read_to_string(&mut answer)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(answer),
    }
}
