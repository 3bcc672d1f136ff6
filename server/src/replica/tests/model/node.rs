//! One node: the real replica, its disk and its clock, with one turn as a function.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::NodeSet;
use quorate_protocol::peer::{Ack, PeerMessage, Vote};

use super::super::super::election::Xorshift;
use super::super::super::{
    Input, LogCommand, LogRead, Membership, Message, Output, ReadState, Recovered, Replica, Role, Settings,
    Time,
};
use super::digest::{Marks, hash_of};
use super::disk::{Directory, Disk, Operation, Shelf, directory_of, incarnation_of, split};
use super::rules::Rule;
use super::still::AbstractNode;
use super::targets::Target;
use super::*;

/// Longer than every timeout of a replica.
const LONG: Time = Time::from_secs(10 * 3600);

/// An event of one node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Event {
    /// The node has heard no leader for its election timeout.
    Stand,
    /// The node leads, and has heard no follower for too long.
    StepDown,
    Heartbeat,
    Propose,
    /// A linearizable read arrives when `floor` entries are committed.
    Read {
        floor: Index,
    },
    /// The same at a node that follows a leader.
    FollowerRead {
        floor: Index,
    },
    Receive {
        message: Arc<Envelope>,
    },
    /// The disk finishes the next operation.
    Sync,
    /// The link to a node goes down and comes up again, possibly to another incarnation.
    Reconnect {
        to: Member,
    },
    /// The node's connections with its leader close, and it takes the leader for gone, rightly or not.
    LoseLeader,
    /// The node leads, and is asked to admit a node.
    Admit {
        node: NodeId,
    },
    /// The node leads, and is asked to change the configuration.
    Configure {
        target: Target,
    },
    /// The node leads, and its next turn records that a configuration is committed.
    Settle,
    /// The node is killed and restarted. The first `kept` operations that it had given to its disk are done.
    Crash {
        kept: usize,
    },
    /// The node is killed, and restarted with an empty directory. The directory that it had keeps `kept`
    /// operations, as in a crash. `None` says that no directory of this node comes back any more.
    Wipe {
        kept: Option<usize>,
    },
    /// Like `Wipe`, but the node is restarted with a directory that it had before.
    Return {
        directory: Directory,
        kept: Option<usize>,
    },
    /// The node is killed, and after the restart only the first `kept` entries of its log are readable.
    Damage {
        kept: usize,
    },
}

impl Event {
    pub(super) fn is_restart(&self) -> bool {
        self.swaps_directory() || matches!(self, Self::Crash { .. } | Self::Damage { .. })
    }

    pub(super) fn swaps_directory(&self) -> bool {
        matches!(self, Self::Wipe { .. } | Self::Return { .. })
    }
}

/// The simplifications that apply to a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Simplifications {
    /// Whether pre-votes are modelled as messages. Otherwise a node always gets the pre-votes that it asks
    /// for.
    pub(super) has_pre_votes: bool,
    /// Whether messages arrive at once or never ([`Network::Prompt`]). Then batches are synced together, log
    /// reads return one entry at a time, and a restarted node knows no committed entries.
    pub(super) is_prompt: bool,
}

/// A pending message.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) from: NodeId,
    incarnation: Incarnation,
    pub(super) to: NodeId,
    pub(super) message: Message,
    /// The hash of the message.
    pub(super) what: u64,
}

impl Envelope {
    fn new(sender: &Node, to: NodeId, message: Message) -> Arc<Self> {
        let message = without_figures(message, sender);
        let Member { node: from, incarnation } = sender.member();
        let what = hash_of((format!("{message:?}"), directory_of(incarnation)));
        Arc::new(Self { from, incarnation, to, message, what })
    }

    pub(super) fn is_pre_vote(&self) -> bool {
        match &self.message {
            Message::Small(PeerMessage::RequestVote(request)) => request.pre_vote,
            Message::Ballot { message: PeerMessage::Vote(vote), .. } => vote.pre_vote,
            _ => false,
        }
    }

    pub(super) fn is_inquiry(&self) -> bool {
        matches!(&self.message, Message::Small(PeerMessage::Inquire(_)))
    }

    /// Whether the message asks its receiver to promise a term or a vote.
    pub(super) fn is_request(&self) -> bool {
        matches!(&self.message, Message::Small(PeerMessage::RequestVote(_) | PeerMessage::Inquire(_)))
    }

    /// Whether the message reports a hard state.
    pub(super) fn is_vote(&self) -> bool {
        matches!(&self.message, Message::Ballot { .. })
    }

    /// Whether the message is a follower's question about reads, or the answer to one (R46).
    pub(super) fn is_about_reads(&self) -> bool {
        matches!(&self.message, Message::Small(PeerMessage::ReadQuestion(_) | PeerMessage::ReadIndex(_)))
    }

    pub(super) fn is_answer(&self) -> bool {
        matches!(&self.message, Message::Small(PeerMessage::Ack(_) | PeerMessage::Reject(_)))
    }
}

impl PartialEq for Envelope {
    fn eq(&self, other: &Self) -> bool {
        (self.from, self.to, self.what) == (other.from, other.to, other.what)
    }
}

impl Eq for Envelope {}

impl Hash for Envelope {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.from, self.to, self.what).hash(state);
    }
}

/// Removes those values of an acknowledgement that only appear in the leader's status. Also removes the commit
/// index from a ballot if no log can have an admission of its sender, as it is only compared with those. With
/// these values, the search would have to visit many more states.
fn without_figures(message: Message, sender: &Node) -> Message {
    match message {
        Message::Ballot { message, .. } if !sender.was_wiped() => {
            Message::Ballot { message, committed: (0, 0) }
        }
        Message::Small(PeerMessage::Ack(ack)) => Message::Small(PeerMessage::Ack(Ack {
            applied: 0,
            applied_ago_us: 0,
            disk_us: 0,
            sync_us: 0,
            ..ack
        })),
        other => other,
    }
}

/// The other members at the beginning of the cluster.
fn others_of(settings: &Settings) -> BTreeMap<NodeId, Incarnation> {
    let others = settings.nodes.iter().filter(|node| *node != settings.node);
    others.map(|node| (node, super::super::incarnation(node.get()))).collect()
}

fn founders_of(settings: &Settings) -> Membership {
    super::super::founders(settings.quorums.replicas())
}

/// Whether a leader steps down if it hears no other node.
pub(super) fn gives_up_alone(replica: &Replica) -> bool {
    let own = NodeSet::from_iter([replica.settings.node]);
    replica.voters().any(|voters| voters.count_among(own) < usize::from(voters.quorums.read_quorum()))
}

/// Whether a leader's next turn records that a configuration is committed.
pub(super) fn is_about_to_settle(replica: &Replica) -> bool {
    replica.is_leader()
        && replica.members.lacks_settle_entry()
        && replica.members.configured_at() <= replica.commit()
}

/// Whether a node leads or may campaign. Nodes that are not voting members never campaign, although they
/// answer requests for votes. A node whose disk was replaced counts here: some tests switch on a bug that
/// lets it campaign.
pub(super) fn may_lead(replica: &Replica) -> bool {
    replica.is_leader() || replica.is_voting() || directory_of(replica.settings.incarnation) > 0
}

/// A linearizable read that waits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Read {
    ticket: Ticket,
    /// The commit index at the time of the request.
    floor: Index,
}

/// The role in which a node answers a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Reader {
    Leader,
    Follower,
    Learner,
}

impl Reader {
    pub(super) fn of(replica: &Replica) -> Self {
        match (replica.is_leader(), replica.is_voting()) {
            (true, _) => Self::Leader,
            (false, true) => Self::Follower,
            (false, false) => Self::Learner,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) disk: Disk,
    pub(super) shelf: Shelf,
    clock: Time,
    /// See [`Small::kind_of`].
    pub(super) kind: u64,
    /// The nodes of the model. The replica may know fewer.
    pub(super) all_nodes: NodeSet,
    pub(super) reads: Vec<Read>,
    pub(super) marks: Marks,
    pub(super) abstraction: AbstractNode,
    /// A hash of everything that determines how the node continues, including its number.
    pub(super) identity: u64,
}

/// The result of an event.
#[derive(Debug)]
pub(super) struct Transition {
    pub(super) node: Arc<Node>,
    pub(super) sent: Vec<Arc<Envelope>>,
    /// The entries that were applied.
    pub(super) applied: Vec<Bytes>,
    pub(super) reads_answered: u8,
    pub(super) broken: Option<Rule>,
}

impl Node {
    /// Starts a node with an empty disk. Also returns the messages that it sends at once.
    pub(super) fn start(settings: Settings, kind: u64) -> (Arc<Self>, Vec<Arc<Envelope>>) {
        let mut node = Self {
            replica: Replica::new(
                settings.clone(),
                Recovered { members: founders_of(&settings), ..Recovered::default() },
            ),
            disk: Disk::default(),
            shelf: Shelf::default(),
            clock: LONG,
            kind,
            all_nodes: settings.nodes,
            reads: Vec::new(),
            marks: Marks::default(),
            abstraction: AbstractNode::default(),
            identity: 0,
        };
        node.connect(others_of(&node.replica.settings));
        let mut transition = Carried::default();
        node.finish(&mut transition);
        node.mark();
        (Arc::new(node), transition.sent)
    }

    /// Runs one turn with one event. Returns `None` if the event had no effect.
    pub(super) fn transition(&self, event: &Event, simplifications: Simplifications) -> Option<Transition> {
        let mut node = self.clone();
        let mut carried = Carried { simplifications, ..Carried::default() };
        if !node.happens(event, &mut carried) {
            return None;
        }
        node.finish(&mut carried);
        let reads_answered = node.answer_reads(&mut carried);
        node.mark();
        if !simplifications.has_pre_votes {
            carried.sent.retain(|envelope| !envelope.is_pre_vote());
        }
        Some(Transition {
            node: Arc::new(node),
            sent: carried.sent,
            applied: carried.applied,
            reads_answered,
            broken: carried.broken,
        })
    }

    fn id(&self) -> NodeId {
        self.replica.settings.node
    }

    pub(super) fn member(&self) -> Member {
        Member { node: self.id(), incarnation: self.replica.settings.incarnation }
    }

    /// The directory that the node uses now.
    pub(super) fn directory(&self) -> Directory {
        directory_of(self.replica.settings.incarnation)
    }

    /// Whether the node has had more than one directory.
    pub(super) fn was_wiped(&self) -> bool {
        self.shelf.newest > 0
    }

    pub(super) fn may_lead(&self) -> bool {
        may_lead(&self.replica)
    }

    fn mark(&mut self) {
        // Each question about the end of a log contains a random number. The generator starts again here, so
        // that equal questions are equal messages.
        self.replica.random = Xorshift::new(0, self.replica.settings.node);
        self.marks = Marks::of(self);
        self.abstraction = AbstractNode::of(self);
        self.identity = hash_of((self.id(), &self.marks));
    }

    /// Applies an event. Returns whether it was possible.
    fn happens(&mut self, event: &Event, carried: &mut Carried) -> bool {
        match event {
            Event::Stand => self.stand(carried.simplifications.has_pre_votes),
            Event::StepDown => {
                self.tick();
                self.clock += LONG;
                self.tick();
            }
            Event::Heartbeat => {
                self.clock += HEARTBEAT;
                self.tick();
            }
            Event::Propose => return self.replica.propose(self.clock, &set(b"value")).is_ok(),
            Event::Read { floor } => {
                self.clock += HEARTBEAT; // So the round for this read overlaps with earlier ones.
                let Ok(ticket) = self.replica.request_read(self.clock) else { return false };
                self.reads.push(Read { ticket: Ticket::Confirmation(ticket), floor: *floor });
            }
            Event::FollowerRead { floor } => {
                self.clock += HEARTBEAT; // So the question for this read overlaps with earlier ones.
                let Some(ticket) = self.replica.request_follower_read() else { return false };
                self.reads.push(Read { ticket: Ticket::Answer(ticket), floor: *floor });
            }
            Event::Receive { message } => self.receive(message),
            Event::Sync => {
                let done =
                    if carried.simplifications.is_prompt { self.disk.sync_batch() } else { self.disk.sync() };
                if let Some((generation, index)) = done {
                    let (disk, sync) = (Time::ZERO, Time::ZERO);
                    self.replica.step(self.clock, durable(generation, index, disk, sync));
                }
            }
            Event::Reconnect { to } => {
                self.replica.step(self.clock, Input::Disconnected(to.node));
                self.replica.step(self.clock, Input::Connected(*to));
            }
            Event::LoseLeader => self.replica.note_leader_gone(self.clock),
            Event::Admit { node } => return self.replica.admit(self.clock, *node).is_ok(),
            Event::Configure { target } => {
                let configuration = target.configuration(&self.replica);
                return self.replica.configure(self.clock, &configuration).is_ok();
            }
            Event::Settle => {} // Every turn of a leader does this.
            Event::Crash { kept } => {
                self.disk.crash(*kept);
                self.restart(carried);
            }
            Event::Wipe { kept } => {
                self.shelf.newest += 1;
                self.swap(self.shelf.newest, *kept, carried);
            }
            Event::Return { directory, kept } => self.swap(*directory, *kept, carried),
            Event::Damage { kept } => {
                self.disk.crash(0);
                self.disk.damage(*kept);
                self.restart(carried);
            }
        }
        true
    }

    fn tick(&mut self) {
        self.replica.step(self.clock, Input::Tick);
    }

    /// Makes the node campaign. If the model does not send pre-votes as messages, the node gets as many as it
    /// needs. Pre-votes only protect availability, so every rule that holds without them also holds with
    /// them.
    fn stand(&mut self, has_pre_votes: bool) {
        self.tick();
        self.clock += LONG;
        self.tick();
        if has_pre_votes {
            return;
        }
        let vote = Vote { term: self.replica.term(), pre_vote: true, granted: true };
        let message = PeerMessage::Vote(vote);
        for (node, incarnation) in self.replica.connected_peers.clone() {
            if !matches!(&self.replica.role, Role::Candidate(candidate) if candidate.pre_vote) {
                return;
            }
            let from = Member { node, incarnation };
            self.replica
                .step(self.clock, Input::Ballot { from, message: &message, committed: (Index::MAX, 0) });
        }
    }

    /// Receives a message. If it is a request for a vote, the node has heard no leader for a long time
    /// before. Otherwise the node would refuse, and nothing would change.
    fn receive(&mut self, envelope: &Envelope) {
        let message = envelope.message.to_wire();
        if envelope.is_request() && !self.replica.is_leader() {
            self.clock += LONG;
        }
        let from = Member { node: envelope.from, incarnation: envelope.incarnation };
        self.replica.step(self.clock, Input::message(from, &message, envelope.message.postscript().as_ref()));
        // The search treats node numbers as interchangeable, so they must break no tie. To make way for a candidate
        // only turns its pre-vote into a refusal, so the search leaves that out.
        if let Role::Candidate(candidate) = &mut self.replica.role {
            candidate.better_candidates = NodeSet::default();
        }
    }

    /// Restarts the node with another directory, which is empty unless it is on the shelf.
    fn swap(&mut self, directory: Directory, kept: Option<usize>, carried: &mut Carried) {
        let next = self.shelf.disks.remove(&directory).unwrap_or_default();
        let mut last = std::mem::replace(&mut self.disk, next);
        match kept {
            Some(kept) => {
                last.crash(kept);
                self.shelf.disks.insert(self.directory(), last);
            }
            None => self.shelf.disks.clear(),
        }
        self.replica.settings.incarnation = incarnation_of(self.id(), directory);
        // An empty directory knows only the founders, whatever its settings list, and they need not include its node.
        self.replica.settings.nodes = match directory {
            0 => self.all_nodes,
            _ => (1..=self.replica.settings.quorums.replicas()).map(super::super::node).collect(),
        };
        self.restart(carried);
    }

    fn restart(&mut self, carried: &mut Carried) {
        self.reads.clear();
        // Each process has another number. That matters only if a question has carried the last one.
        self.replica.settings.election_seed += u64::from(self.replica.questions.last > 0);
        let others = std::mem::take(&mut self.replica.connected_peers);
        self.replica = Replica::new(
            self.replica.settings.clone(),
            self.disk.recover(founders_of(&self.replica.settings), carried.simplifications.is_prompt),
        );
        carried.applied = self.disk.entries[..self.replica.applied() as usize].to_vec();
        self.connect(others);
    }

    fn connect(&mut self, others: BTreeMap<NodeId, Incarnation>) {
        for (node, incarnation) in others {
            self.replica.step(self.clock, Input::Connected(Member { node, incarnation }));
        }
    }

    /// Ends the turn, and answers log reads at once.
    fn finish(&mut self, carried: &mut Carried) {
        loop {
            let mut outputs = Vec::new();
            self.replica.finish_iteration(self.clock, &mut outputs);
            let mut log_reads = Vec::new();
            for output in outputs {
                if let Output::ReadLog { to, from, through, .. } = output {
                    log_reads.push((to, from, through));
                } else {
                    self.carry_out(output, carried);
                }
            }
            if log_reads.is_empty() {
                return;
            }
            for (to, from, through) in log_reads {
                let found = self
                    .disk
                    .entries
                    .get(from as usize - 1..through as usize)
                    .filter(|found| !found.is_empty());
                let found =
                    found.map(|found| if carried.simplifications.is_prompt { &found[..1] } else { found });
                let read = found.map_or(LogRead::Unreadable, |found| LogRead::Entries(found.concat().into()));
                self.replica.step(self.clock, Input::LogRead { to, read });
            }
        }
    }

    fn carry_out(&mut self, output: Output, carried: &mut Carried) {
        match output {
            Output::HardState(hard_state) => {
                if !hard_state.may_follow(&self.disk.hard_state) {
                    carried.broken = Some(Rule::OneVoteATerm);
                }
                self.disk.hard_state = hard_state;
            }
            Output::Log(LogCommand::Append { generation, first, commit, entries, .. }) => {
                self.disk.submitted.push_back(Operation::Append { generation, first, commit, entries });
            }
            Output::Log(LogCommand::Truncate { after, .. }) => {
                self.disk.submitted.push_back(Operation::Truncate { after });
            }
            // A node may campaign at any time anyway.
            Output::Send { message: Message::Small(PeerMessage::TimeoutNow(_)), .. } => {}
            Output::Send { to, message } => carried.sent.push(Envelope::new(self, to, message)),
            Output::Apply(entries) => carried.applied.extend(split(&entries)),
            Output::Stop(_) => carried.broken = Some(Rule::NothingCommittedIsCut),
            Output::Held(held) => self.disk.held = held,
            Output::Members(members) => self.disk.members = Some(members),
            Output::Lead(hard_state) => (self.disk.hard_state, self.disk.led) = (hard_state, hard_state.term),
            // Nothing else needs an answer: the model has no checkpoints, and `finish` answers log reads.
            _ => {}
        }
    }

    fn answer_reads(&mut self, carried: &mut Carried) -> u8 {
        let (replica, mut answered) = (&self.replica, 0);
        self.reads.retain(|read| match read.ticket.state(replica) {
            ReadState::Ready => {
                answered += 1;
                if replica.applied() < read.floor {
                    carried.broken = Some(Rule::ReadsSeeWhatWasCommitted);
                }
                false
            }
            ReadState::Waiting => true,
            ReadState::Lost => false,
        });
        answered
    }

    /// Whether both logs have the same terms up to `last`.
    pub(super) fn agrees_with(&self, other: &Self, last: Index) -> bool {
        let term = |node: &Self, index| node.replica.terms().term(index);
        (1..=last).all(|index| term(self, index).is_some() && term(self, index) == term(other, index))
    }
}

/// The results of a turn so far.
#[derive(Default)]
struct Carried {
    simplifications: Simplifications,
    sent: Vec<Arc<Envelope>>,
    applied: Vec<Bytes>,
    broken: Option<Rule>,
}
