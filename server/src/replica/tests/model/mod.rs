//! The small model: every possible order of events in a cluster of a few real replicas, within limits.
//!
//! Each node is a [`Replica`], as production runs it, with a disk and a clock in memory. `stateright` tries
//! all orders of timeouts, deliveries, syncs, crashes, writes and reads, and checks the [`rules`] after each
//! step.
//!
//! # What is modelled, and how
//!
//! - **Network**: there are two kinds ([`network`]). *Delayed* messages arrive at any time or never, but only
//!   once, either in order on each link or in any order. *Prompt* messages arrive before any other event or
//!   never, and a limited number of them arrive late. With prompt messages, states with the same possible
//!   future count as one ([`still`]). With `forgets`, a message of an ended term is lost instead of refused.
//!   A message that its receiver could only ignore is always lost, except acknowledgements while a mutant is
//!   on that counts them.
//! - **Votes**: with `has_pre_votes`, pre-votes and votes are messages. Otherwise pre-votes are always
//!   granted, which allows more than can really happen, and a vote arrives at once or never.
//! - **Time**: there is no common clock. At any time, a node may have heard no leader for its election
//!   timeout, or a leader may have heard no follower. A voter has never heard a leader recently. This allows
//!   more than can really happen, so the results hold for timeouts of any length.
//! - **Closed connections**: a follower may take its leader for gone at any time, also while the leader runs.
//! - **Disk**: operations become durable in order, as separate steps. With prompt messages, one step covers
//!   all operations since the last truncation. A crash keeps any prefix of the pending operations. A hard state
//!   is durable at once, as the core's contract requires. After a restart, the node applies the entries that
//!   its log knows to be committed (none with prompt messages). The other nodes notice the restart at once.
//! - **Admission** (R26, R27): a disk is replaced by an empty one, and its node returns as another
//!   incarnation. Any earlier directory of a node may come back in the place of the present one
//!   ([`directories`]). A leader may admit each directory whenever the core allows that. An empty directory knows
//!   only the founders, also if the members have changed since ([`outdated`]).
//! - **Addresses** (R26): a hello for one node may reach another one ([`addresses`]).
//! - **Changes of the configuration** (R27): a leader may append each configuration that the model names
//!   ([`targets`]), whenever the core allows that.
//! - **Repair** (R8, R19): a log loses any suffix while its node is down. The node knows where the log ended,
//!   and asks the others when it would otherwise campaign.
//! - **Reads** (R21, R46): a linearizable read may arrive at a leader, a follower or a learner. The questions of the
//!   last two, and the answers to them, may also arrive twice ([`follower_reads`]).
//! - **Limits** apply to terms, client entries, changes of the configuration, crashes, replaced disks,
//!   returning directories, damaged logs, closed connections, late and repeated messages, hellos, reads and heartbeats.
//!   With delayed messages they also apply to the rounds of one leader, because overtaking messages would cause
//!   mismatches without end, and each mismatch begins a round for all followers. With prompt messages they do
//!   so if a leader can resume its term. Each leader adds the first entry of its term.
//!   Deliveries and pending messages are not limited.
//!
//! # How far it goes
//!
//! `cargo test` explores the smallest clusters. This command explores all models in [`searches`],
//! [`changes`], [`directories`] and [`follower_reads`] completely. The headers of `changes` and `directories` have their own tables.
//!
//! ```text
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib replica::tests::model -- --include-ignored --nocapture --test-threads=1
//! ```
//!
//! ```text
//! prompt messages: the highest limits
//! m n   terms  entries  crashes                unique states   depth
//! 3 1     3       2        1                         608,213      48
//! 3 2     3       2        1                      51,763,335      65
//! 3 3     3       2        1                      18,048,285      64
//! 4 3     2       1        0                         537,966      54
//! 5 4     2       1        0                      42,652,309      80
//!
//! prompt messages: five nodes with a smaller quorum
//! 5 2     1       1        0                           2,360      36
//! 5 3     1       1        0                           6,491      41
//! 5 2     2       0        0                         323,921      54
//! 5 3     2       0        0                       1,668,616      65
//!
//! prompt messages: rarer events
//! 3 2     2       1        0     late 1            1,509,463      50
//! 3 2     2       0        1     late 1            1,597,283      50
//! 3 2     2       1        1     read 1            9,866,520      61
//! 3 2     2       0        0     reads 2, late 1   9,680,401      57
//! 3 2     2       0        0     replaced, late 1  1,068,371      62
//! 3 2     2       1        0     replaced 1          339,924      53
//! 3 3     2       1        0     replaced 1          129,804      53
//! 3 2     3       0        0     replaced 1          579,222      62
//! 3 2     3       1        0     damaged 1        17,356,477      70
//! 3 2     3       0        0     damaged 2         3,156,528      71
//!
//! delayed messages
//! 3 1     2       1        1                       7,401,026      51
//! 3 2     2       1        0                       1,259,310      50
//! 3 2     2       0        1                       1,603,068      45
//! 3 2     2       1        0     read 1           13,048,560      54
//! 3 2     3       0        0                       4,159,941      59
//! 3 2     2       2        0                      16,962,952      60
//! 3 3     2       1        0                         331,453      50
//! 3 3     2       0        1                         923,493      45
//! 3 3     2       2        0                       2,777,314      60
//! 3 3     3       0        0                       2,133,613      56
//! 4 2     2       0        0                       3,715,136      60
//! 4 3     2       0        0                       2,823,950      58
//! 5 4     1       1        0                         166,373      50
//! ```
//!
//! This takes about half an hour on two cores, and less than 8 GiB. Each step is cheap, because the result of
//! a node's turn is cached by node and event. The number of states differs by up to three percent between
//! runs: of several equal states, the threads determine which one is visited first, and its rounds may have
//! advanced further. If a model is small enough with both kinds of network, the tests compare the [`facts`]
//! about its nodes. They look for known bugs with both kinds.
//!
//! # Omissions
//!
//! The model leaves out leases, because they depend on clocks. It leaves out leadership transfers, because a
//! node may campaign at any time anyway. It also leaves out obstacles, batches of several writes, other
//! repeated messages, and checkpoints. Log reads are answered at once. Two directories of one node never run at
//! the same time, and all replicas are of this release.

mod addresses;
mod changes;
mod digest;
mod directories;
mod disk;
mod facts;
mod follower_reads;
mod limits;
mod network;
mod node;
mod outdated;
mod rules;
mod searches;
mod still;
mod targets;

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use stateright::{Model, Property};

use super::*;
use crate::support::mutant::{Mutant, with};
use digest::{Parts, hash_of};
use disk::Operation;
use limits::Counts;
use network::Network;
use node::{Envelope, Event, Node, Reader, Simplifications, Transition, gives_up_alone, is_about_to_settle};
use rules::{Committed, History, Rule};
use still::{Cut, Outlook, Still};
use targets::{TARGETS_MAX, Target};

/// The maximum number of cached turns in each thread. Beyond it, the cache is cleared.
const TRANSITIONS_MAX: usize = 250_000;

/// A cluster, and the limits within which it is explored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Small {
    m: u8,
    n: u8,
    /// The number of further nodes, which get the log and have no vote.
    learners: u8,
    most: Counts,
    /// The configurations to which leaders may change.
    targets: [Option<Target>; TARGETS_MAX],
    /// Whether pre-votes are modelled as messages. Otherwise a node always gets the pre-votes that it asks
    /// for.
    has_pre_votes: bool,
    network: Network,
    /// Whether a message of an ended term is lost instead of refused.
    forgets: bool,
    /// Whether the search begins in the state that [`prepare`](Self::prepare) makes.
    is_prepared: bool,
    mutant: Option<Mutant>,
    /// Whether to record [`facts`] about the nodes, for a comparison with another model.
    notes: bool,
}

/// A step of the model.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Happens {
        at: usize,
        event: Event,
    },
    Arrives {
        message: Arc<Envelope>,
        /// Whether the vote that answers this message gets lost.
        loses_vote: bool,
    },
    /// The message is lost.
    Lost(Arc<Envelope>),
    /// Other events overtake the message.
    Delayed(Arc<Envelope>),
    /// The message arrives now, and may arrive once more at any later time.
    Repeated(Arc<Envelope>),
    Greets(addresses::Hello),
}

#[derive(Clone, Debug)]
struct State {
    nodes: Vec<Arc<Node>>,
    sent: Vec<Arc<Envelope>>,
    /// Messages that were overtaken and may still arrive.
    late: Vec<Arc<Envelope>>,
    cut: Cut,
    history: History,
    used: Counts,
    reads_answered: u8,
    /// The role of the node that has answered the last read.
    last_reader: Option<Reader>,
    broken: Option<Rule>,
    digest: u64,
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.digest);
    }
}

fn place(node: NodeId) -> usize {
    usize::from(node.get()) - 1
}

fn is_on_link_of(sent: &Envelope, other: &Envelope) -> bool {
    (sent.from, sent.to) == (other.from, other.to)
}

impl State {
    fn seal(&mut self, model: &Small) {
        let is_in_order = model.network != Network::Unordered;
        let sent = self.sent.iter().enumerate().map(|(at, sent)| {
            let is_same_link = |other: &&Arc<Envelope>| is_on_link_of(sent, other);
            let before = self.sent[..at].iter().filter(|_| is_in_order).filter(is_same_link).count() as u64;
            (sent, before)
        });
        let late = self.late.iter().map(|late| (late, 1 << 32));
        let messages = sent
            .chain(late)
            .map(|(sent, before)| (place(sent.from), place(sent.to), sent.what.wrapping_add(before)));
        let messages: Vec<_> = messages.collect();
        let is_still = model.network == Network::Prompt && messages.is_empty();
        self.digest = if is_still { self.digest_of_still(model) } else { self.digest_with(messages) };
    }

    fn digest_with(&self, messages: Vec<(usize, usize, u64)>) -> u64 {
        let rest = (&self.history.committed, self.used, self.answered(), self.broken, self.cut);
        let nodes = self.nodes.iter().map(|node| &node.marks).collect();
        Parts { nodes, messages, leaders: &self.history.leaders, rest: hash_of(rest) }.digest()
    }

    /// A hash that is equal for two states if their differences cannot affect any later step.
    fn digest_of_still(&self, model: &Small) -> u64 {
        let restarts = model.may_restart(&self.used);
        let changes = self.used.changes < model.most.changes;
        let outlook = Outlook {
            restarts,
            wipes: self.used.wipes < model.most.wipes,
            admits: model.most.wipes > 0,
            reads: model.has_reads(),
            asks: self.used.follower_reads < model.most.follower_reads,
            writes: self.used.entries < model.most.entries || model.most.wipes > 0 || changes,
            changes,
            goes_on_alone: restarts && (model.most.changes > 0 || !model.can_lose_office()),
            reached_for_writes: match model.most.changes {
                0 if model.most.wipes > 0 => 2.min(model.n),
                0 => model.n,
                _ => 1, // With another quorum, one replica may be enough.
            },
            last_term: model.most.terms,
        };
        let nodes = self.nodes.iter().map(|node| &node.abstraction).collect();
        let still = Still { nodes, cut: self.cut, outlook };
        if still.is_over() && self.broken.is_none() {
            return 0;
        }
        let is_over = |term: usize| term as Term <= still.lowest_term();
        let leaders = self.history.leaders.iter().enumerate();
        let leaders = leaders.map(|(before, leader)| if is_over(before + 1) { None } else { *leader });
        let leaders: Vec<_> = leaders.collect();
        let by = |committed: &Committed| if is_over(committed.by as usize) { 0 } else { committed.by };
        let committed: Vec<_> =
            self.history.committed.iter().map(|entry| (&entry.bytes, by(entry))).collect();
        let rest = (committed, self.used, self.answered(), self.broken);
        let marks = still.marks();
        let nodes = marks.iter().collect();
        Parts { nodes, messages: Vec::new(), leaders: &leaders, rest: hash_of(rest) }.digest()
    }

    fn answered(&self) -> (u8, Option<Reader>) {
        (self.reads_answered, self.last_reader)
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }
}

thread_local! {
    /// The results of single turns, by model, node and event. They are cached, because the same state of one
    /// node occurs in very many states of the cluster.
    static TRANSITIONS: RefCell<HashMap<u64, Option<Arc<Transition>>>> = RefCell::default();
}

impl Small {
    fn settings(&self, id: u8) -> Settings {
        Settings {
            nodes: (1..=self.size()).map(super::node).collect(),
            leadership: Leadership::Elected,
            election_timeout: Time::from_secs(3600), // This is longer than any number of heartbeats.
            ..settings(id, self.m, self.n)
        }
    }

    fn transition(&self, node: &Node, event: &Event) -> Option<Arc<Transition>> {
        let key = hash_of((self, node.identity, event));
        if let Some(transition) = TRANSITIONS.with_borrow(|transitions| transitions.get(&key).cloned()) {
            return transition;
        }
        let transition = self.make_transition(node, event).map(Arc::new);
        TRANSITIONS.with_borrow_mut(|transitions| {
            if transitions.len() >= TRANSITIONS_MAX {
                transitions.clear();
            }
            transitions.insert(key, transition.clone());
        });
        transition
    }

    fn simplifications(&self) -> Simplifications {
        Simplifications { has_pre_votes: self.has_pre_votes, is_prompt: self.network == Network::Prompt }
    }

    /// Runs production code, with the known bug of this model if it has one.
    fn run<T>(&self, code: impl FnOnce() -> T) -> T {
        match self.mutant {
            Some(mutant) => with(mutant, code),
            None => code(),
        }
    }

    fn make_transition(&self, node: &Node, event: &Event) -> Option<Transition> {
        let run = || self.run(|| node.transition(event, self.simplifications()));
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
            let broken = Some(Rule::NoAssertionFails);
            let (sent, applied) = (Vec::new(), Vec::new());
            Some(Transition { node: Arc::new(node.clone()), sent, applied, reads_answered: 0, broken })
        })
    }

    fn events_at(&self, state: &State, at: usize) -> Vec<Event> {
        let node = &state.nodes[at];
        let used = &state.used;
        let most = &self.most;
        let is_leader = node.replica.is_leader();
        let floor = state.history.committed.len() as Index;
        let mut events = Vec::new();
        let mut may = |condition: bool, event: Event| {
            if condition {
                events.push(event);
            }
        };
        // A node asks for pre-votes, or where other logs end, only when no message of its previous attempt is
        // pending.
        let own = super::node(at as u8 + 1);
        let is_of_own = |sent: &Arc<Envelope>| sent.is_pre_vote() && (sent.from == own || sent.to == own);
        let asks_how_far = |sent: &Arc<Envelope>| sent.is_inquiry() && sent.from == own;
        let has_asked = state.sent.iter().any(|sent| asks_how_far(sent) || is_of_own(sent));
        let may_stand = !is_leader && node.may_lead() && node.replica.term() < most.terms;
        may(may_stand && !has_asked, Event::Stand);
        may(is_leader && gives_up_alone(&node.replica), Event::StepDown);
        let follows = !is_leader && node.replica.leader().is_some();
        may(follows && used.closings < most.closings, Event::LoseLeader);
        may(is_leader && used.heartbeats < most.heartbeats, Event::Heartbeat);
        may(is_leader && used.entries < most.entries, Event::Propose);
        may(is_leader && used.reads < most.reads, Event::Read { floor });
        may(follows && used.follower_reads < most.follower_reads, Event::FollowerRead { floor });
        may(!node.disk.submitted.is_empty() && self.may_sync(state, at), Event::Sync);
        for kept in 0..=node.disk.submitted.len() {
            may(used.crashes < most.crashes, Event::Crash { kept });
        }
        for kept in 0..node.disk.entries.len() {
            may(used.damages < most.damages, Event::Damage { kept });
        }
        for newcomer in state.nodes.iter().filter(|node| node.was_wiped()) {
            may(is_leader, Event::Admit { node: newcomer.member().node });
        }
        for target in self.targets.into_iter().flatten() {
            let is_new = is_leader && !target.is_newest_of(&node.replica);
            may(is_new && used.changes < most.changes, Event::Configure { target });
        }
        may(is_about_to_settle(&node.replica), Event::Settle);
        events.extend(self.swaps(node, used));
        events
    }

    fn may_restart(&self, used: &Counts) -> bool {
        let most = &self.most;
        let swaps = used.wipes < most.wipes || used.returns < most.returns;
        swaps || used.crashes < most.crashes || used.damages < most.damages
    }

    /// Whether a leader that hears no other replica steps down. A change of the configuration may alter this.
    fn can_lose_office(&self) -> bool {
        Quorums::new(self.m, self.n).unwrap().read_quorum() > 1
    }

    /// Applies an event to a node. Returns `None` if the event is impossible.
    fn apply(&self, state: &mut State, at: usize, event: &Event) -> Option<()> {
        let before = state.nodes[at].clone();
        let transition = self.transition(&before, event)?;
        state.nodes[at] = transition.node.clone();
        if transition.node.replica.is_leader() != before.replica.is_leader() {
            state.cut.mend(at);
        }
        for envelope in &transition.sent {
            let is_cut = state.cut.has(at, place(envelope.to)) && !envelope.is_request();
            if !is_cut && (self.network != Network::Unordered || !state.sent.contains(envelope)) {
                state.sent.push(envelope.clone());
            }
        }
        let nodes = &state.nodes;
        state.sent.retain(|sent| !self.says_nothing(sent, &nodes[place(sent.to)]));
        state.late.retain(|late| !self.says_nothing(late, &nodes[place(late.to)]));
        if transition.reads_answered > 0 {
            state.reads_answered += transition.reads_answered;
            state.last_reader = Some(Reader::of(&transition.node.replica));
        }
        let broken = rules::check(nodes, &before, event, &transition, at, &mut state.history).err();
        state.broken = state.broken.or(broken);
        Some(())
    }

    /// Makes the other nodes notice that a node was restarted.
    fn reconnect_to(&self, state: &mut State, at: usize) {
        state.cut.mend(at);
        for other in (0..state.nodes.len()).filter(|other| *other != at) {
            let to = state.nodes[at].member();
            self.apply(state, other, &Event::Reconnect { to });
        }
    }
}

impl Model for Small {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let started = (1..=self.size()).map(|id| Node::start(self.settings(id), self.kind_of(id)));
        let (nodes, sent): (Vec<_>, Vec<_>) = started.unzip();
        let mut state = State {
            nodes,
            sent: sent.concat(), // A cluster of one has a leader from the start.
            late: Vec::new(),
            cut: Cut::default(),
            history: History::default(),
            used: Counts::default(),
            reads_answered: 0,
            last_reader: None,
            broken: None,
            digest: 0,
        };
        state.seal(self);
        vec![if self.is_prepared { self.prepare(state) } else { state }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.broken.is_some() {
            return;
        }
        if self.network == Network::Prompt && !state.sent.is_empty() {
            return self.prompt_steps(state, steps);
        }
        for at in 0..state.nodes.len() {
            let events = self.events_at(state, at).into_iter();
            steps.extend(events.map(|event| Step::Happens { at, event }));
        }
        for message in state.heads(self.network).chain(&state.late) {
            self.push_arrivals(state, message, steps);
        }
        steps.extend(self.hellos(state).map(Step::Greets));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut next = last.clone();
        match step {
            Step::Happens { at, event } => {
                next.used.count(&event);
                if event.swaps_directory() {
                    next.sent.retain(|sent| place(sent.to) != at); // The link led to the old incarnation.
                    next.late.retain(|late| place(late.to) != at);
                }
                self.apply(&mut next, at, &event)?;
                if event.is_restart() {
                    self.reconnect_to(&mut next, at);
                }
                self.settle(&mut next, false);
            }
            Step::Arrives { message, loses_vote } => {
                next.take(&message)?;
                self.apply(&mut next, place(message.to), &Event::Receive { message })?;
                self.settle(&mut next, loses_vote);
            }
            Step::Lost(message) => {
                next.take(&message)?;
                if !message.is_request() && !message.is_about_reads() {
                    next.cut.add(place(message.from), place(message.to));
                    next.sent.retain(|sent| !is_on_link_of(&message, sent));
                }
            }
            Step::Delayed(message) => {
                next.take(&message)?;
                next.used.delays += 1;
                next.late.push(message);
            }
            Step::Repeated(message) => {
                next.take(&message)?;
                next.used.repeats += 1;
                next.late.push(message.clone());
                self.apply(&mut next, place(message.to), &Event::Receive { message })?;
                self.settle(&mut next, false);
            }
            Step::Greets(hello) => self.greet(&mut next, hello),
        }
        next.seal(self);
        if self.notes {
            facts::note(&next);
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one leader a term", |_, state: &State| state.keeps(Rule::OneLeaderATerm)),
            Property::always("one vote a term", |_, state: &State| state.keeps(Rule::OneVoteATerm)),
            Property::always("acks are durable and matched", |_, state: &State| {
                state.keeps(Rule::AcksAreDurableAndMatched)
            }),
            Property::always("committed is on n disks", |_, state: &State| {
                state.keeps(Rule::CommittedIsOnQuorum)
            }),
            Property::always("own entries are counted", |_, state: &State| {
                state.keeps(Rule::OwnTermIsCounted)
            }),
            Property::always("leaders hold what is committed", |_, state: &State| {
                state.keeps(Rule::LeadersHoldWhatIsCommitted)
            }),
            Property::always("committed is the same everywhere", |_, state: &State| {
                state.keeps(Rule::CommittedIsTheSameEverywhere)
            }),
            Property::always("nothing committed is cut", |_, state: &State| {
                state.keeps(Rule::NothingCommittedIsCut)
            }),
            Property::always("commit never goes back", |_, state: &State| {
                state.keeps(Rule::CommitNeverGoesBack)
            }),
            Property::always("reads see what was committed", |_, state: &State| {
                state.keeps(Rule::ReadsSeeWhatWasCommitted)
            }),
            Property::always("known changes are committed", |_, state: &State| {
                state.keeps(Rule::KnownChangesAreCommitted)
            }),
            Property::always("stray hellos change nothing", |_, state: &State| {
                state.keeps(Rule::StrayHellosChangeNothing)
            }),
            Property::always("no assertion fails", |_, state: &State| state.keeps(Rule::NoAssertionFails)),
            Property::sometimes("a second leader commits", |_, state: &State| {
                state.history.committed.iter().any(|committed| committed.by > 1)
            }),
            Property::sometimes("a client's entry is committed", |_, state: &State| {
                state.history.committed.iter().any(|committed| committed.bytes.ends_with(b"value"))
            }),
            Property::sometimes("a log is cut", |_, state: &State| {
                let cuts = |node: &Arc<Node>| {
                    node.disk
                        .submitted
                        .iter()
                        .any(|operation| matches!(operation, Operation::Truncate { .. }))
                };
                state.nodes.iter().any(cuts)
            }),
            Property::sometimes("a newcomer counts", |_, state: &State| {
                let counts = |node: &Arc<Node>| node.directory() > 0 && node.replica.is_voting();
                state.nodes.iter().any(counts)
            }),
            Property::sometimes("a former directory is admitted again", |_, state: &State| {
                state.history.committed.iter().any(directories::admits_a_founder)
            }),
            Property::sometimes("a link is replaced", |_, state: &State| state.used.hellos > 0),
            Property::sometimes("a damaged log is whole again", |_, state: &State| {
                let is_intact = |node: &Arc<Node>| node.replica.held().is_none();
                state.used.damages > 0 && state.nodes.iter().all(is_intact)
            }),
            Property::sometimes("a change settles", |_, state: &State| {
                let has_settled = |node: &Arc<Node>| {
                    let (members, commit) = (node.replica.members(), node.replica.commit());
                    members.is_configured() && members.is_settled(commit)
                };
                state.nodes.iter().any(has_settled)
            }),
            Property::sometimes("a read is answered", |_, state: &State| state.reads_answered > 0),
            Property::sometimes("a follower answers a read", |_, state: &State| {
                state.last_reader == Some(Reader::Follower)
            }),
            Property::sometimes("a learner answers a read", |_, state: &State| {
                state.last_reader == Some(Reader::Learner)
            }),
        ]
    }

    fn within_boundary(&self, state: &State) -> bool {
        self.is_within(state)
    }
}
