//! A minimal Quorate: three replicas that commit a write once n of them have it on disk.
//!
//! ```text
//! cargo run -p quorate-server --example three_replicas
//! ```
//!
//! [`Replica`] is the server's own replication core. It takes inputs and the time, and returns outputs, but does no
//! I/O. This file supplies the rest: a queue as the network, a struct as the disk, and a `BTreeMap` as the store.
//! Time is simulated, so every run prints the same.
//!
//! Read [`run`] for the scenario, and [`Node`] for how a server drives its replica. Numbers such as R12 are the rules
//! in `docs/internals/replication.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Incarnation, Index, Leadership, Member, NodeId, Quorums};
use quorate_server::replica::{
    Durable, Input, LogCommand, Membership, Message, Output, ProposeError, Recovered, Replica, Settings, Time,
};

const NODES: [u8; 3] = [1, 2, 3];
const SLOW_NODE: u8 = 3;

const TICK: Duration = Duration::from_millis(1);
const SYNC_TIME: Duration = Duration::from_millis(1);
/// The one-way delay of a message.
const DELAY: Duration = Duration::from_millis(2);
/// The one-way delay of a message to or from the slow node.
const SLOW_DELAY: Duration = Duration::from_millis(20);
/// Long enough for an election, and for all followers to catch up.
const SETTLING_TIME: Duration = Duration::from_secs(2);

fn main() {
    print!("{}", report());
}

/// Writes a key, crashes the leader, tries to write another key, and restarts the crashed node.
fn run(quorum: u8) -> Outcome {
    let mut cluster = Cluster::new(quorum);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1), "the election seed gives node 1 the shortest timeout");
    let first_write = cluster.set(1, "a").expect("the leader reaches all nodes");

    // This is the worst moment for a crash: the write is committed, but no follower knows that yet.
    cluster.crash(1);
    cluster.settle();
    let new_leader = cluster.leader();
    let copies_after_crash = cluster.copies(first_write.index);
    let second_write = new_leader.map(|leader| cluster.set(leader, "b"));

    cluster.restart(1);
    cluster.settle();
    let final_keys = NODES.map(|id| cluster.node(id).keys());
    Outcome { quorum, first_write, new_leader, copies_after_crash, second_write, final_keys }
}

struct Outcome {
    quorum: u8,
    first_write: Receipt,
    new_leader: Option<u8>,
    copies_after_crash: Vec<u8>,
    /// `None` if there was no leader to ask.
    second_write: Option<Result<Receipt, ProposeError>>,
    /// The keys in the store of each node.
    final_keys: [String; 3],
}

struct Receipt {
    index: Index,
    latency: Duration,
    /// The nodes that had the write on disk when it was committed.
    copies: Vec<u8>,
}

/// A replica with its disk and its store.
struct Node {
    id: u8,
    is_running: bool,
    replica: Replica,
    /// Everything that survives a crash, in the form from which a replica starts.
    disk: Recovered,
    store: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Node {
    fn start(id: u8, quorum: u8, disk: Recovered) -> Self {
        let replica = Replica::new(settings(id, quorum), disk.clone());
        // The store is rebuilt from the log, once the replica learns which entries are committed (R17).
        Self { id, is_running: true, replica, disk, store: BTreeMap::new() }
    }

    /// Turns an event into an input of the replica.
    fn handle(&mut self, now: Time, event: Event) {
        match event.kind {
            EventKind::Message(message) => {
                let wire = message.to_wire();
                let input = Input::message(member(event.from), &wire, message.postscript().as_ref());
                self.replica.step(now, input);
            }
            EventKind::Sync { generation, first, last, entries } => {
                for entry in parse(&entries) {
                    self.disk.terms.push(entry.index, entry.term);
                }
                let durable = Durable {
                    generation,
                    index: last,
                    disk: SYNC_TIME,
                    sync: SYNC_TIME,
                    entries: last - first + 1,
                    bytes: entries.len() as u64,
                };
                self.disk.tail.push(first, last, entries);
                // Only now does this copy count towards n (R12, R13).
                self.replica.step(now, Input::Durable(durable));
            }
        }
    }

    /// Carries out the replica's outputs. Their order matters: a vote must be on disk before it is sent (R5).
    fn carry_out(&mut self, now: Time, queue: &mut Vec<Event>) {
        let mut outputs = Vec::new();
        self.replica.finish_iteration(now, &mut outputs);
        let from = self.id;
        for output in outputs {
            match output {
                Output::Send { to, message } => {
                    let to = to.get();
                    let delay = if from == SLOW_NODE || to == SLOW_NODE { SLOW_DELAY } else { DELAY };
                    queue.push(Event { due: now + delay, from, to, kind: EventKind::Message(message) });
                }
                Output::Log(LogCommand::Append { generation, first, last, entries, .. }) => {
                    // `generation` counts how often the log was truncated or replaced. The sync reports it back, so
                    // that the replica can ignore a late sync of entries that it has removed since.
                    let kind = EventKind::Sync { generation, first, last, entries };
                    queue.push(Event { due: now + SYNC_TIME, from, to: from, kind });
                }
                Output::Apply(entries) => self.apply(&entries),
                Output::HardState(hard_state) => self.disk.hard_state = hard_state,
                // At n = 1, this record lets a restarted leader lead again without an election.
                Output::Lead(hard_state) => {
                    self.disk.hard_state = hard_state;
                    self.disk.led = hard_state.term;
                }
                // Print these lines to follow the elections.
                Output::Note(_) | Output::Report(_) => {}
                // A full server also truncates, reads and repairs its log, sends checkpoints, and changes members.
                other => panic!("this example does not handle {other:?}"),
            }
        }
    }

    fn apply(&mut self, committed_entries: &[u8]) {
        for entry in parse(committed_entries) {
            // Not every entry is a write: each leader begins with a no-op (R15).
            let payload = entry.payload().expect("a replica has encoded the payload");
            if let Payload::Write { write: Write::One(Mutation::Set { key, value }), .. } = payload {
                self.store.insert(key.to_vec(), value.to_vec());
            }
        }
    }

    fn keys(&self) -> String {
        list(self.store.keys().map(|key| key.escape_ascii()))
    }
}

/// A message on its way, or a sync in progress, which goes from a node to itself.
struct Event {
    due: Time,
    from: u8,
    to: u8,
    kind: EventKind,
}

enum EventKind {
    Message(Message),
    Sync { generation: u64, first: Index, last: Index, entries: Bytes },
}

/// The nodes, their network and their clock.
struct Cluster {
    quorum: u8,
    nodes: [Node; 3],
    /// Each link has a constant delay, so its messages arrive in order, as with TCP.
    queue: Vec<Event>,
    now: Time,
}

impl Cluster {
    fn new(quorum: u8) -> Self {
        let disk = Recovered { members: Membership::new(NODES.map(member)), ..Recovered::default() };
        let nodes = NODES.map(|id| Node::start(id, quorum, disk.clone()));
        let mut cluster = Self { quorum, nodes, queue: Vec::new(), now: Time::ZERO };
        for id in NODES {
            cluster.connect(id);
        }
        cluster
    }

    /// Advances the clock, and runs one iteration of each node's event loop: all inputs, and then all outputs.
    fn tick(&mut self) {
        self.now += TICK;
        let now = self.now;
        for node in self.nodes.iter_mut().filter(|node| node.is_running) {
            let id = node.id;
            for event in self.queue.extract_if(.., |event| event.to == id && event.due <= now) {
                node.handle(now, event);
            }
            node.replica.step(now, Input::Tick);
            node.carry_out(now, &mut self.queue);
        }
        // Whatever is still due was sent to a crashed node, and is lost.
        self.queue.retain(|event| event.due > now);
    }

    fn settle(&mut self) {
        let end = self.now + SETTLING_TIME;
        while self.now < end {
            self.tick();
        }
    }

    /// Proposes a write, and returns once it is committed. A server would then answer its client.
    fn set(&mut self, leader: u8, key: &str) -> Result<Receipt, ProposeError> {
        let start = self.now;
        let write = Write::One(Mutation::Set { key: key.as_bytes(), value: b"value" });
        let node = &mut self.nodes[usize::from(leader) - 1];
        let index = node.replica.propose(start, &Payload::Write { session: None, write })?;
        node.carry_out(start, &mut self.queue);
        while self.node(leader).replica.commit() < index {
            assert!(self.now < start + SETTLING_TIME, "entry {index} does not commit");
            self.tick();
        }
        Ok(Receipt { index, latency: self.now - start, copies: self.copies(index) })
    }

    /// Stops a node, and drops its unfinished syncs and undelivered messages. The others notice only its silence.
    fn crash(&mut self, id: u8) {
        self.node(id).is_running = false;
        self.queue.retain(|event| event.from != id);
    }

    fn restart(&mut self, id: u8) {
        let disk = self.node(id).disk.clone();
        *self.node(id) = Node::start(id, self.quorum, disk);
        self.connect(id);
    }

    fn connect(&mut self, id: u8) {
        let now = self.now;
        for peer in NODES.into_iter().filter(|peer| *peer != id) {
            self.node(id).replica.step(now, Input::Connected(member(peer)));
            self.node(peer).replica.step(now, Input::Connected(member(id)));
        }
    }

    fn leader(&self) -> Option<u8> {
        self.nodes.iter().find(|node| node.is_running && node.replica.is_leader()).map(|node| node.id)
    }

    /// The nodes that have an entry on disk. The index identifies the entry, as logs never conflict in this scenario.
    fn copies(&self, index: Index) -> Vec<u8> {
        self.nodes.iter().filter(|node| node.disk.terms.last() >= index).map(|node| node.id).collect()
    }

    fn node(&mut self, id: u8) -> &mut Node {
        &mut self.nodes[usize::from(id) - 1]
    }
}

fn settings(id: u8, quorum: u8) -> Settings {
    let Member { node, incarnation } = member(id);
    Settings {
        node,
        incarnation,
        nodes: NODES.into_iter().map(|id| member(id).node).collect(),
        quorums: Quorums::new(NODES.len() as u8, quorum).expect("n is 1, 2 or 3"),
        leadership: Leadership::Elected,
        heartbeat: Duration::from_millis(50),
        election_timeout: Duration::from_millis(300),
        election_seed: 38,
        lease: None,
        uncommitted_bytes_max: 1 << 20,
        window_bytes_max: 1 << 20,
        tail_bytes_max: 1 << 20,
        transfer_bytes_per_second: 0,
    }
}

/// A node's identity. The incarnation would change if its disk were replaced (R26).
fn member(id: u8) -> Member {
    Member { node: NodeId::try_from(id).expect("a valid node id"), incarnation: Incarnation(id.into()) }
}

fn parse(entries: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    entry::iterate(entries).map(|entry| entry.expect("nothing here damages an entry"))
}

/// Runs the scenario at each quorum, and returns a table with one column for each.
fn report() -> String {
    let outcomes = [1, 2, 3].map(run);
    let row = |label: &str, cell: fn(&Outcome) -> String| {
        let [first, second, third] = outcomes.each_ref().map(cell);
        format!("  {label:<28}{first:<12}{second:<12}{third}\n")
    };
    [
        format!("A sync takes {SYNC_TIME:?}. A message takes {DELAY:?}, "),
        format!("or {SLOW_DELAY:?} to or from node {SLOW_NODE}.\n\n"),
        row("", |outcome| format!("n = {}", outcome.quorum)),
        "Node 1 leads, and writes key a.\n".into(),
        row("commit latency", |outcome| format!("{:?}", outcome.first_write.latency)),
        row("nodes with key a on disk", |outcome| list(&outcome.first_write.copies)),
        format!("\nNode 1 crashes right after the commit. {SETTLING_TIME:?} later:\n"),
        row("new leader", |outcome| outcome.new_leader.map_or("none".into(), |id| format!("node {id}"))),
        row("nodes with key a on disk", |outcome| list(&outcome.copies_after_crash)),
        row("a write of key b", |outcome| match &outcome.second_write {
            Some(Ok(receipt)) => format!("{:?}", receipt.latency),
            Some(Err(_)) => "refused".into(),
            None => "no leader".into(),
        }),
        format!("\nNode 1 restarts from its disk. {SETTLING_TIME:?} later:\n"),
        row("keys in node 1's store", |outcome| outcome.final_keys[0].clone()),
        row("keys in node 2's store", |outcome| outcome.final_keys[1].clone()),
        row("keys in node 3's store", |outcome| outcome.final_keys[2].clone()),
    ]
    .concat()
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_only_for_the_n_fastest_copies() {
        for (quorum, round_trip) in [(1, Duration::ZERO), (2, 2 * DELAY), (3, 2 * SLOW_DELAY)] {
            let receipt = run(quorum).first_write;
            assert_eq!(receipt.latency, round_trip + SYNC_TIME);
            assert_eq!(receipt.copies, &NODES[..usize::from(quorum)]);
        }
    }

    #[test]
    fn at_n_1_there_is_no_failover_and_the_write_depends_on_one_disk() {
        let outcome = run(1);
        assert_eq!(outcome.new_leader, None);
        assert_eq!(outcome.copies_after_crash, [1]);
        assert_eq!(outcome.final_keys, ["a"; 3]);
    }

    #[test]
    fn at_n_2_the_follower_with_the_write_takes_over() {
        let outcome = run(2);
        assert_eq!(outcome.new_leader, Some(2));
        assert_eq!(outcome.second_write.unwrap().unwrap().copies, [2, 3]);
        assert_eq!(outcome.final_keys, ["a, b"; 3]);
    }

    #[test]
    fn at_n_3_the_new_leader_keeps_the_write_but_refuses_another() {
        let outcome = run(3);
        assert_eq!(outcome.second_write.unwrap().err(), Some(ProposeError::NoQuorum { have: 2, need: 3 }));
        assert_eq!(outcome.final_keys, ["a"; 3]);
    }

    #[test]
    fn the_architecture_page_shows_the_real_output() {
        let page = include_str!("../../docs/internals/architecture.md");
        let block = format!("```text\n{}```\n", report());
        assert!(page.contains(&block), "docs/internals/architecture.md must show:\n{block}");
    }
}
