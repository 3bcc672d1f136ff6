//! Decides when two clusters without pending messages are the same, as far as their future is concerned.
//!
//! This applies only to prompt messages ([`Network::Prompt`](super::Network::Prompt)). Besides everything
//! that [`digest`](super::digest) leaves out, the following does not matter:
//!
//! - the numbers of rounds, unless reads wait for them, and the position from which a leader would ask a
//!   follower again after a reconnect, because the answer gives it;
//! - the leader that a node follows, and the index up to which their logs match, once that node no longer
//!   leads or cannot exchange messages with the follower, unless a read may still make the follower ask it;
//! - the fact that a node was a candidate, because its votes have arrived or never will;
//! - a leader's knowledge of a node that it can no longer reach, except the part that counts for commits, for
//!   admissions and for accepting writes;
//! - a leadership that can have no further effect, because the leader could just as well have stepped down;
//! - votes and leaders in terms that all nodes that may campaign have promised, because no node can be
//!   elected in them any more. Nodes that are no members vote, but do not campaign. They become members only
//!   through an append, which brings them into the leader's term;
//! - the log of a node in the last term, if no leader will send it entries, it cannot restart, and no node
//!   will ask for its vote in that term;
//! - the exact term of a node whose term is lower than those of all others, because no other node votes or
//!   campaigns in a term lower than its own.
//!
//! A node that gets another directory may go back to an earlier term. So the terms of the directories that may
//! come back count like those of nodes that may campaign.
//!
//! Changes of the configuration keep leaderships relevant. While a leader may still append a configuration,
//! or must record that one is committed, its leadership always counts as one that has an effect. Then a
//! leader's knowledge of a follower also matters if the follower was removed, because it may be added again.

use super::super::super::{Flow, Progress, Role};
use super::digest::{
    Marks, configurations, hash_of, members, noted_configurations, own_questions, questions_of,
};
use super::disk::Operation;
use super::node::{Node, gives_up_alone, is_about_to_settle, may_lead};
use super::{Index, NodeId, Term};

/// The properties of a node that can affect later steps, while no message to or from the node is pending or
/// late.
#[derive(Clone, Debug, Default)]
pub(super) struct AbstractNode {
    /// See [`Small::kind_of`](super::Small::kind_of).
    kind: u64,
    /// A hash of the log, in memory and on disk, of the known commit index, and of the known configurations.
    log: u64,
    /// A hash of the configurations that the node has noted beside its log.
    noted: u64,
    /// The last term for which the node has stored that it led.
    led: Term,
    /// A hash of the properties that matter only to reads.
    reads: u64,
    /// A hash of the waiting reads, and of the questions that the node has asked.
    waiting: u64,
    /// For each node, a hash of its questions that this leader has not answered yet.
    questions: Vec<u64>,
    term: Term,
    voted_for: Option<NodeId>,
    is_leader: bool,
    /// Whether the node leads or may campaign.
    may_lead: bool,
    /// Whether the leader steps down if it hears no other node, and can then only be replaced by election.
    gives_up: bool,
    /// Whether the leader's next turn records that a configuration is committed.
    settles: bool,
    leader: Option<NodeId>,
    matched: Index,
    last: Index,
    commit: Index,
    is_syncing: bool,
    /// See [`Marks::of_directories`].
    directories: Marks,
    /// The lowest term in the directories that may come back.
    shelved_term: Option<Term>,
    /// The incarnation of each node that this node knows.
    members: Vec<u64>,
    /// The leader's knowledge of each node.
    followers: Vec<Followed>,
}

/// A leader's knowledge of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Followed {
    /// Whether the leader knows the node at all. It forgets nodes that were removed.
    is_known: bool,
    is_voting: bool,
    durable: Index,
    commit_sent: Index,
    is_reachable: bool,
    /// A hash of everything that the leader knows of the node and that matters while it sends entries.
    fed: u64,
    /// A hash of the properties that matter only to reads.
    rounds: u64,
}

impl Followed {
    fn of(progress: &Progress) -> Self {
        let Progress { durable, next, commit_sent, flow, .. } = *progress;
        let in_flight: Vec<u64> = progress.in_flight.iter().map(|(last, _)| *last).collect();
        let is_heard = progress.heard.is_some();
        let kind = std::mem::discriminant(&flow);
        Self {
            is_known: true,
            is_voting: progress.voting,
            durable,
            commit_sent,
            is_reachable: is_heard && flow == Flow::Streaming,
            fed: hash_of((kind, durable, is_heard, next, commit_sent, in_flight)),
            rounds: hash_of((flow, progress.round_answered, progress.round_sent)),
        }
    }
}

impl AbstractNode {
    pub(super) fn of(node: &Node) -> Self {
        let Node { replica, disk, reads, .. } = node;
        let followed = |node| replica.follower(node).map(Followed::of).unwrap_or_default();
        let indexes = (replica.last(), replica.durable(), replica.commit());
        // A leader that has stepped down may resume its leadership in the same term.
        let suspension =
            replica.suspended_leadership.filter(|leadership| leadership.term == replica.hard_state.term);
        let known = (configurations(replica), suspension.is_some());
        let mut abstraction = Self {
            kind: node.kind,
            log: hash_of((indexes, &disk.entries, replica.held(), known)),
            noted: noted_configurations(disk),
            led: disk.led,
            reads: hash_of(suspension),
            waiting: hash_of((reads, own_questions(replica))),
            questions: node.all_nodes.iter().map(|node| questions_of(replica, node)).collect(),
            term: replica.hard_state.term,
            voted_for: replica.hard_state.voted_for,
            is_leader: replica.is_leader(),
            may_lead: may_lead(replica),
            gives_up: gives_up_alone(replica) && !replica.may_be_irreplaceable(),
            settles: is_about_to_settle(replica),
            leader: replica.leader,
            last: replica.last(),
            commit: replica.commit(),
            is_syncing: !disk.submitted.is_empty(),
            directories: Marks::of_directories(node),
            shelved_term: node.shelf.disks.values().map(|disk| disk.hard_state.term).min(),
            members: node.all_nodes.iter().map(|node| members(replica, node)).collect(),
            followers: node.all_nodes.iter().map(followed).collect(),
            ..Self::default()
        };
        disk.submitted.iter().for_each(|operation| abstraction.add(operation, replica.log.generation()));
        match &replica.role {
            Role::Leader(leader) => {
                let confirmations = (leader.confirmations.is_round_wanted, leader.confirmations.round);
                abstraction.reads = hash_of((leader.round, confirmations));
            }
            Role::Follower(follower) => abstraction.matched = follower.matched,
            Role::Candidate(_) | Role::Inquirer(_) => {}
        }
        abstraction
    }

    /// The lowest term in any directory of the node.
    fn earliest_term(&self) -> Term {
        self.shelved_term.map_or(self.term, |shelved| shelved.min(self.term))
    }

    fn add(&mut self, operation: &Operation, present: u64) {
        match operation {
            Operation::Append { generation, first, entries, .. } => {
                self.log = hash_of((self.log, *generation == present, first, entries));
            }
            Operation::Truncate { after } => self.log = hash_of((self.log, after)),
        }
    }
}

/// The events that are still possible. They determine which properties of a state can affect later steps.
pub(super) struct Outlook {
    /// Whether a node may be restarted.
    pub(super) restarts: bool,
    /// Whether a node may get an empty directory.
    pub(super) wipes: bool,
    /// Whether a leader may admit a directory.
    pub(super) admits: bool,
    /// Whether reads may arrive, or are waiting.
    pub(super) reads: bool,
    /// Whether a read may still arrive at a follower, which then asks its leader.
    pub(super) asks: bool,
    /// Whether a client may write, a new member may be admitted, or the configuration may change.
    pub(super) writes: bool,
    /// Whether the configuration may change.
    pub(super) changes: bool,
    /// Whether a node may lead after a restart without an election.
    pub(super) goes_on_alone: bool,
    /// The number of replicas that a leader must reach before it can append an entry, itself included. This
    /// is n for a write. To admit a replica with a new disk or to change the configuration, fewer may be
    /// enough.
    pub(super) reached_for_writes: u8,
    /// The last term. No node campaigns for a later one.
    pub(super) last_term: Term,
}

/// The properties that can affect later steps of a cluster without pending messages.
pub(super) struct Still<'a> {
    pub(super) nodes: Vec<&'a AbstractNode>,
    pub(super) cut: Cut,
    pub(super) outlook: Outlook,
}

impl Still<'_> {
    pub(super) fn marks(&self) -> Vec<Marks> {
        (0..self.nodes.len()).map(|node| self.marks_of(node)).collect()
    }

    /// The lowest promised term of the nodes that may campaign. No node can be elected in it any more.
    pub(super) fn lowest_term(&self) -> Term {
        let shelved = self.nodes.iter().filter_map(|node| node.shelved_term);
        self.electable().map(|node| self.term(node)).chain(shelved).min().unwrap_or(0)
    }

    /// The nodes that lead or may campaign.
    fn electable(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(move |node| self.nodes[*node].may_lead)
    }

    /// The term of a node, as the hash of a state contains it. If all other nodes have higher terms, the
    /// exact term does not matter, because no node votes or campaigns in a term lower than its own. So the
    /// hash then contains the same term for each such node.
    fn term(&self, node: usize) -> Term {
        let own = self.nodes[node];
        if own.is_leader || self.outlook.goes_on_alone {
            return own.term;
        }
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let lowest = others.map(|other| self.nodes[other].earliest_term()).min().unwrap_or(0);
        own.term.max(lowest.saturating_sub(1))
    }

    fn marks_of(&self, node: usize) -> Marks {
        let own = self.nodes[node];
        let stored = if self.outlook.restarts { (own.led, own.noted) } else { (0, 0) };
        let reads = if self.outlook.reads { (own.reads, own.waiting) } else { (0, 0) };
        let leads = self.leads(node);
        let log = if self.is_out(node) { 0 } else { own.log };
        let towards = (0..self.nodes.len()).map(|other| self.towards(node, other));
        Marks {
            own: hash_of((own.kind, log, stored, reads, own.directories.own, self.term(node), leads)),
            towards: towards.collect(),
        }
    }

    fn towards(&self, node: usize, other: usize) -> u64 {
        let own = self.nodes[node];
        let is = |id: Option<NodeId>| id.is_some_and(|id| usize::from(id.get()) - 1 == other);
        let is_voted_for = own.term > self.lowest_term() && is(own.voted_for);
        let matched = self.follows(node, other).then_some(own.matched);
        let followed = self.leads(node).then(|| self.followed(node, other));
        // A node asks the leader that it knows, whatever has become of that node.
        let may_ask = self.outlook.asks && is(own.leader) && node != other && !self.cut.has(node, other);
        let questions = (may_ask, own.questions[other]);
        hash_of((
            is_voted_for,
            matched,
            followed,
            questions,
            own.members[other],
            own.directories.towards[other],
        ))
    }

    fn followed(&self, leader: usize, node: usize) -> u64 {
        let (own, outlook) = (self.nodes[leader], &self.outlook);
        let followed = &own.followers[node];
        let rounds = if outlook.reads { followed.rounds } else { 0 };
        if self.is_fed(leader, node) {
            return hash_of((self.cut.has(node, leader), followed.fed, rounds));
        }
        let may_be_admitted = outlook.admits && !followed.is_voting;
        let is_counted = outlook.restarts || own.commit < own.last || may_be_admitted;
        let durable = is_counted.then_some(followed.durable);
        let is_reachable = outlook.writes && followed.is_reachable;
        hash_of((durable, is_reachable, rounds, self.answers(node, leader)))
    }

    /// Whether a node will not restart, vote, lead or receive entries any more. Its log then cannot affect
    /// later steps.
    fn is_out(&self, node: usize) -> bool {
        let (own, last_term) = (self.nodes[node], self.outlook.last_term);
        let stays = own.term == last_term && !self.outlook.restarts;
        let may_vote = own.voted_for.is_none() && self.lowest_term() < last_term;
        let is_fed = (0..self.nodes.len()).any(|leader| self.follows(node, leader));
        stays && !may_vote && !self.leads(node) && !is_fed
    }

    /// Whether a node leads, and its leadership can still affect later steps. If it cannot, the hash of the
    /// state treats the node as a follower.
    fn leads(&self, node: usize) -> bool {
        let (own, outlook) = (self.nodes[node], &self.outlook);
        let reachable = 1 + own.followers.iter().filter(|followed| followed.is_reachable).count();
        let may_write = outlook.writes && reachable >= usize::from(outlook.reached_for_writes);
        let may_commit = own.is_syncing && own.commit < own.last;
        let may_feed = |other: usize| {
            let is_linked_again =
                outlook.wipes || outlook.restarts && self.nodes[other].earliest_term() <= own.term;
            is_linked_again || self.is_fed(node, other) || self.answers(other, node)
        };
        let mut others = (0..self.nodes.len()).filter(|other| *other != node);
        let stays = outlook.reads || !own.gives_up || own.settles;
        own.is_leader && (stays || may_write || may_commit || others.any(may_feed))
    }

    /// Whether no later step can break a rule, because no node can be elected any more, and no leadership can
    /// have a further effect.
    pub(super) fn is_over(&self) -> bool {
        let is_last = |term: Term| term == self.outlook.last_term;
        self.electable().all(|node| is_last(self.nodes[node].term))
            && self.nodes.iter().all(|node| node.shelved_term.is_none_or(is_last))
            && (0..self.nodes.len()).all(|node| !self.leads(node))
    }

    /// Whether a message from this leader may still reach the node and be accepted.
    fn is_fed(&self, leader: usize, node: usize) -> bool {
        let (own, to) = (self.nodes[leader], self.nodes[node]);
        let outlook = &self.outlook;
        let followed = &own.followers[node];
        let knows_all =
            own.commit == own.last && followed.durable == own.last && followed.commit_sent == own.commit;
        let is_through = knows_all && !outlook.writes && !outlook.reads && !own.settles;
        let is_follower = followed.is_known || outlook.changes;
        let is_linked = is_follower && to.term <= own.term && !self.cut.has(leader, node);
        own.is_leader && is_linked && !is_through
    }

    /// Whether the follower will tell the leader that its current sync has ended, and this answer can affect
    /// later steps.
    fn answers(&self, node: usize, leader: usize) -> bool {
        let of = self.nodes[leader];
        let matters = of.commit < of.last || self.is_fed(leader, node) || self.outlook.reads;
        self.nodes[node].is_syncing && self.obeys(node, leader) && !self.cut.has(node, leader) && matters
    }

    /// Whether a node follows this leader, and this can still affect later steps.
    fn follows(&self, node: usize, leader: usize) -> bool {
        self.is_fed(leader, node) && self.obeys(node, leader) || self.answers(node, leader)
    }

    fn obeys(&self, node: usize, leader: usize) -> bool {
        let (own, of) = (self.nodes[node], self.nodes[leader]);
        let is_in_office = of.is_leader && of.term == own.term && node != leader;
        is_in_office && own.leader.is_some_and(|id| usize::from(id.get()) - 1 == leader)
    }
}

/// Links on which no message arrives until the leadership ends.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Cut(u64);

impl Cut {
    pub(super) fn has(self, from: usize, to: usize) -> bool {
        self.0 >> (from * 8 + to) & 1 == 1
    }

    pub(super) fn add(&mut self, from: usize, to: usize) {
        self.0 |= 1 << (from * 8 + to);
    }

    /// Restores the links between a node and all others, in both directions.
    pub(super) fn mend(&mut self, node: usize) {
        for other in 0..8 {
            self.0 &= !(1 << (node * 8 + other) | 1 << (other * 8 + node));
        }
    }
}
