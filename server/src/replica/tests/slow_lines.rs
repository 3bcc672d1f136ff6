//! Lines on which a large message takes longer than an election timeout.

use std::collections::{BTreeMap, VecDeque};

use super::super::Message;
use super::cluster::Cluster;
use super::*;
use crate::support::mutant::{Mutant, shows};

const TICK: Duration = Duration::from_millis(10);

/// A message on a line.
struct UnderWay {
    message: Message,
    /// When its first and its last byte arrive.
    began: Time,
    end: Time,
}

/// Replicas with a line from each one to each other.
struct Lines {
    cluster: Cluster,
    /// How many bytes per second node 1, 2 and 3 can send on each of their connections.
    bytes_per_second: [usize; 3],
    under_way: BTreeMap<(u8, u8), VecDeque<UnderWay>>,
}

fn size(message: &Message) -> usize {
    match message {
        Message::Append { entries, .. } => 50 + entries.len(),
        _ => 50,
    }
}

impl Lines {
    /// Three replicas that node 1 leads.
    fn new(bytes_per_second: [usize; 3]) -> Self {
        let cluster = Cluster::elected(3, 2, |_| {});
        let mut lines = Self { cluster, bytes_per_second, under_way: BTreeMap::new() };
        lines.pass(ELECTION_TIMEOUT);
        lines
    }

    fn pass(&mut self, time: Duration) {
        let end = self.cluster.now + time;
        while self.cluster.now < end {
            self.cluster.advance(TICK);
            self.cluster.pairs().into_iter().for_each(|line| self.carry(line));
            self.cluster.ids().for_each(|id| self.cluster.sync(id));
        }
    }

    fn carry(&mut self, (from, to): (u8, u8)) {
        let now = self.cluster.now;
        let bytes_per_second = self.bytes_per_second[usize::from(from) - 1];
        let line = self.under_way.entry((from, to)).or_default();
        for message in self.cluster.link(from, to).queue.drain(..) {
            let began = line.back().map_or(now, |before| before.end);
            let time = Duration::from_secs(1) * size(&message) as u32 / bytes_per_second as u32;
            line.push_back(UnderWay { message, began, end: began + time });
        }
        while let Some(UnderWay { message, .. }) = line.pop_front_if(|first| first.end <= now) {
            self.cluster.receive(from, to, &message);
        }
        if let Some(UnderWay { began, .. }) = line.front() {
            let part = Input::Receiving { from: node(from), began: *began };
            self.cluster.iterate(to, |replica, now| replica.step(now, part));
        }
    }
}

#[test]
fn a_large_write_on_slow_lines_does_not_cost_the_leader_its_office() {
    shows(Mutant::PartsUnheard, || {
        let mut lines = Lines::new([500_000; 3]);
        let index = lines.cluster.propose(&vec![7; 1 << 20]).unwrap();
        lines.pass(Duration::from_secs(10));
        assert_eq!((lines.cluster.leader(), lines.cluster.replica(1).term()), (Some(1), 1));
        assert_eq!(lines.cluster.commits(), [index; 3]);
    });
}

#[test]
fn a_leader_whose_lines_carry_next_to_nothing_is_replaced() {
    let mut lines = Lines::new([10_000, 500_000, 500_000]);
    lines.cluster.propose(&vec![7; 1 << 20]).unwrap();
    lines.pass(Duration::from_secs(10));
    let successor = lines.cluster.leader().filter(|leader| *leader != 1).expect("another node leads");
    let index = lines.cluster.propose_to(successor, b"afterwards").unwrap();
    lines.pass(Duration::from_secs(1));
    assert!(lines.cluster.replica(successor).commit() >= index);
}
