//! Decides when two states are the same. A state's hash covers everything that determines how a replica
//! continues, and nothing else.
//!
//! The hash of a replica leaves out the following, because no decision in the model depends on it:
//!
//! - times: each message and each timeout decides again whether a leader was heard recently;
//! - counters for the status, the random part of timeouts, and the disk times and applied indexes in
//!   acknowledgements;
//! - the numbers of generations: it only matters whether a pending write belongs to the current one;
//! - the buffers of a turn, which are empty between turns.
//!
//! Nodes are interchangeable, because nothing here depends on their numbers. So a state's hash is the lowest
//! one over all renumberings of nodes that look the same.
//!
//! Configurations name nodes by their numbers. So in models that change the configuration, only nodes of the
//! same kind are interchangeable: all configurations of the model give them the same roles. Renumbering them
//! changes no configuration.

use std::hash::{Hash, Hasher};

use bytes::Bytes;

use super::super::super::ballots::Ballots;
use super::super::super::{Membership, Progress, Replica, Role};
use super::disk::{Directory, Disk, Operation, directory_of};
use super::node::Node;
use super::{Member, NodeId};

/// A hasher whose result depends only on its input (the finaliser of splitmix64, chained).
#[derive(Default)]
pub(super) struct Digest(u64);

impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
        self.write_u64(bytes.len() as u64);
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = scramble(self.0.rotate_left(23) ^ word);
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(byte.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_isize(&mut self, word: isize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

fn scramble(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut digest = Digest::default();
    value.hash(&mut digest);
    digest.finish()
}

/// The properties of a node that distinguish it from others.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Marks {
    /// A hash of the properties that contain no node numbers.
    pub(super) own: u64,
    /// For each node, a hash of the properties that refer to that node.
    pub(super) towards: Vec<u64>,
}

impl Marks {
    pub(super) fn of(node: &Node) -> Self {
        let Node { replica, disk, .. } = node;
        let directories = Self::of_directories(node);
        let mut own = Digest::default();
        (node.kind, directories.own, configurations(replica), noted_configurations(disk)).hash(&mut own);
        hash_replica(replica, &mut own);
        hash_disk(disk, replica.log.generation(), &mut own);
        node.reads.hash(&mut own);
        node.shelf.disks.values().for_each(|disk| disk.commit.hash(&mut own));
        let towards = node.all_nodes.iter().zip(directories.towards);
        let towards = towards.map(|(other, shelved)| hash_of((towards_node(replica, disk, other), shelved)));
        Self { own: own.finish(), towards: towards.collect() }
    }

    /// Which directory a node uses, and what it would find in each of the others. This leaves out their commit
    /// indexes, which a restart with prompt messages ignores.
    pub(super) fn of_directories(node: &Node) -> Self {
        let mut own = Digest::default();
        (node.directory(), node.shelf.newest).hash(&mut own);
        for (directory, disk) in &node.shelf.disks {
            (directory, disk.hard_state.term, &disk.entries, disk.led, disk.held).hash(&mut own);
            noted_configurations(disk).hash(&mut own);
        }
        let towards = |other: NodeId| {
            let of = |disk: &Disk| (disk.hard_state.voted_for == Some(other), noted_admissions(disk, other));
            hash_of(node.shelf.disks.values().map(of).collect::<Vec<_>>())
        };
        Self { own: own.finish(), towards: node.all_nodes.iter().map(towards).collect() }
    }
}

fn hash_replica(replica: &Replica, digest: &mut Digest) {
    let indexes = (replica.last(), replica.durable(), replica.commit(), replica.applied());
    (replica.hard_state.term, indexes, replica.obstacle.is_some(), replica.held()).hash(digest);
    replica.terms().starts(replica.last()).hash(digest);
    // The hash includes the boundaries of the batches, because they determine which entries are sent
    // together.
    let first = replica.log.tail().first();
    let batches: Vec<Bytes> =
        replica.log.tail().range(first.unwrap_or(1) - 1, replica.last()).map(|(_, run)| run).collect();
    (first, batches).hash(digest);
    match &replica.role {
        Role::Leader(leader) => {
            let confirmations = (leader.confirmations.is_round_wanted, leader.confirmations.round);
            (0, leader.first_of_term, leader.round, confirmations).hash(digest);
        }
        Role::Follower(follower) => {
            let asked = follower.log_end_question.as_ref().map(|question| question.end);
            (1, follower.matched, follower.commit, asked).hash(digest);
        }
        Role::Candidate(candidate) => (2, candidate.pre_vote).hash(digest),
        Role::Inquirer(inquiry) => (3, inquiry.pre_vote, inquiry.highest_position).hash(digest),
    }
    replica.suspended_leadership.filter(|leadership| leadership.term == replica.hard_state.term).hash(digest);
    own_questions(replica).hash(digest);
}

/// A hash of what this process has asked its leaders, and of their answers (R46).
pub(super) fn own_questions(replica: &Replica) -> u64 {
    let questions = &replica.questions;
    let open: Vec<_> = questions.open.iter().map(|question| (question.number, question.index)).collect();
    let numbers = (questions.last, questions.ready, questions.given_up);
    hash_of((replica.settings.election_seed, questions.is_wanted, numbers, open))
}

/// A hash of the questions of `node` that this leader has not answered yet.
pub(super) fn questions_of(replica: &Replica, node: NodeId) -> u64 {
    let mut digest = Digest::default();
    let Role::Leader(leader) = &replica.role else { return 0 };
    for pending in leader.questions.iter().filter(|pending| pending.from == node) {
        (pending.question, pending.ticket).hash(&mut digest);
    }
    digest.finish()
}

fn hash_disk(disk: &Disk, generation: u64, digest: &mut Digest) {
    (&disk.entries, disk.commit, disk.led, disk.held).hash(digest);
    for operation in &disk.submitted {
        match operation {
            Operation::Append { generation: of, first, commit, entries } => {
                (0, *of == generation, first, commit, entries).hash(digest);
            }
            Operation::Truncate { after } => (1, after).hash(digest),
        }
    }
}

/// What a node knows about configurations: the changes in its log, which of them are committed, and the
/// members among which it counts quorums.
pub(super) fn configurations(replica: &Replica) -> u64 {
    let mut digest = Digest::default();
    replica.members.is_configured().then_some(&replica.members).hash(&mut digest);
    (replica.nodes(), replica.was_last_leader).hash(&mut digest);
    replica.counts_in_no_quorum().then_some(replica.committed_change.term).hash(&mut digest);
    replica.voters().for_each(|voters| (voters.nodes, voters.quorums).hash(&mut digest));
    digest.finish()
}

/// What a node knows about configurations after a restart, besides its log.
pub(super) fn noted_configurations(disk: &Disk) -> u64 {
    hash_of(disk.members.as_ref().filter(|noted| noted.is_configured()))
}

fn towards_node(replica: &Replica, disk: &Disk, node: NodeId) -> u64 {
    let sent = |ballots: &Ballots| -> Vec<_> {
        let of_node = ballots.0.iter().filter(|(member, _)| member.node == node);
        of_node.map(|(member, committed)| (directory_of(member.incarnation), *committed)).collect()
    };
    let ballots = match &replica.role {
        Role::Candidate(candidate) => (sent(&candidate.votes), sent(&candidate.answers)),
        Role::Inquirer(inquiry) => (Vec::new(), sent(&inquiry.answers)),
        Role::Leader(_) | Role::Follower(_) => Default::default(),
    };
    let is_voted_for = replica.hard_state.voted_for == Some(node);
    let progress = replica.follower(node).map(progress);
    let members = (members(replica, node), noted_admissions(disk, node));
    hash_of((
        is_voted_for,
        replica.leader == Some(node),
        ballots,
        progress,
        members,
        questions_of(replica, node),
    ))
}

/// A hash of the admissions of a node's directories, and of which of them are known to be committed. Once there
/// is a configuration, [`configurations`] covers them instead.
fn admissions(members: &Membership, node: NodeId) -> u64 {
    let mut digest = Digest::default();
    let Some((_, admissions, committed)) = members.admissions() else { return 0 };
    for (at, Member { incarnation, .. }) in admissions.into_iter().filter(|(_, member)| member.node == node) {
        (at, directory_of(incarnation), at <= committed).hash(&mut digest);
    }
    digest.finish()
}

/// Like [`admissions`], for the members that a node has stored beside its log.
fn noted_admissions(disk: &Disk, node: NodeId) -> Option<u64> {
    disk.members.as_ref().map(|noted| admissions(noted, node))
}

/// A hash of what this replica knows about the directories of `node`.
pub(super) fn members(replica: &Replica, node: NodeId) -> u64 {
    let linked = replica.connected_peers.get(&node).copied().map(directory_of);
    let is_told_apart = |progress: &&Progress| !progress.voting || linked > Some(0);
    let counts = replica.follower(node).filter(is_told_apart).map(|progress| progress.voting);
    hash_of((admissions(&replica.members, node), linked, counts))
}

fn progress(progress: &Progress) -> u64 {
    let in_flight: Vec<u64> = progress.in_flight.iter().map(|(last, _)| *last).collect();
    let rounds = (progress.round_answered, progress.round_sent);
    let indexes = (progress.durable, progress.next, progress.commit_sent, in_flight);
    hash_of((progress.flow, progress.connected, progress.heard.is_some(), indexes, rounds))
}

/// The parts of a state that its hash covers.
pub(super) struct Parts<'a> {
    pub(super) nodes: Vec<&'a Marks>,
    /// Messages as (from, to, content). Nodes are given by position, from 0.
    pub(super) messages: Vec<(usize, usize, u64)>,
    /// The leader of each term, with its directory.
    pub(super) leaders: &'a [Option<(usize, Directory)>],
    /// A hash of the properties that contain no node numbers.
    pub(super) rest: u64,
}

impl Parts<'_> {
    /// A hash that is equal for all states that differ only in the numbers of nodes.
    pub(super) fn digest(&self) -> u64 {
        let seen: Vec<u64> = (0..self.nodes.len()).map(|node| self.seen_of(node)).collect();
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        order.sort_by_key(|node| seen[*node]);
        let mut least = u64::MAX;
        self.try_orders(&mut order, 0, &seen, &mut least);
        least
    }

    /// Finds the lowest hash over all orders of the nodes from position `from` on. Only nodes that look the
    /// same change places.
    fn try_orders(&self, order: &mut [usize], from: usize, seen: &[u64], least: &mut u64) {
        if from == order.len() {
            *least = (*least).min(self.digest_in(order));
            return;
        }
        for at in from..order.len() {
            if seen[order[at]] != seen[order[from]] {
                break;
            }
            order.swap(from, at);
            self.try_orders(order, from + 1, seen, least);
            order.swap(from, at);
        }
    }

    /// A hash of a node that does not depend on the numbers of the other nodes.
    fn seen_of(&self, node: usize) -> u64 {
        let mut sum = scramble(self.nodes[node].own);
        for (other, marks) in self.nodes.iter().enumerate() {
            let is_own = u64::from(other == node);
            let pair = scramble(self.nodes[node].towards[other]).rotate_left(7) ^ marks.towards[node];
            sum = sum.wrapping_add(scramble(pair ^ is_own));
        }
        for (from, to, what) in &self.messages {
            if *from == node {
                sum = sum.wrapping_add(scramble(what ^ 1));
            }
            if *to == node {
                sum = sum.wrapping_add(scramble(what ^ 2));
            }
        }
        for (term, leader) in self.leaders.iter().enumerate() {
            if leader.is_some_and(|(leader, _)| leader == node) {
                sum = sum.wrapping_add(scramble(term as u64 | 1 << 40));
            }
        }
        sum
    }

    fn digest_in(&self, order: &[usize]) -> u64 {
        let mut place = [0; 8];
        for (at, node) in order.iter().enumerate() {
            place[*node] = at as u64;
        }
        let term = |what: u64, a: u64, b: u64| scramble(what ^ scramble(a << 8 | b));
        let mut sum = scramble(self.rest);
        for (node, marks) in self.nodes.iter().enumerate() {
            sum = sum.wrapping_add(term(marks.own, place[node], 16));
            for (other, towards) in marks.towards.iter().enumerate() {
                sum = sum.wrapping_add(term(*towards, place[node], place[other]));
            }
        }
        for (from, to, what) in &self.messages {
            sum = sum.wrapping_add(term(*what, place[*from] | 32, place[*to]));
        }
        for (at, leader) in self.leaders.iter().enumerate() {
            if let Some((leader, directory)) = leader {
                sum = sum.wrapping_add(term(at as u64 | directory << 32, place[*leader], 64));
            }
        }
        sum
    }
}
