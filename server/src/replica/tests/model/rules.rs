//! The rules that must hold in every state. They are checked after every step.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::entry::{Entry, MembershipChange};
use quorate_protocol::peer::PeerMessage;

use super::super::super::Message;
use super::disk::Directory;
use super::node::{Event, Node, Transition};
use super::*;

/// A rule that must never be broken.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Rule {
    /// R1, R2.
    OneLeaderATerm,
    /// R6.
    OneVoteATerm,
    /// R12.
    AcksAreDurableAndMatched,
    /// R3, R13, R26, R27.
    CommittedIsOnQuorum,
    /// R14.
    OwnTermIsCounted,
    /// R8, R15.
    LeadersHoldWhatIsCommitted,
    /// R16.
    CommittedIsTheSameEverywhere,
    /// R16.
    NothingCommittedIsCut,
    /// R16.
    CommitNeverGoesBack,
    /// R21, R46.
    ReadsSeeWhatWasCommitted,
    /// R27. No node regards a change as committed before it is. A node that does so counts only the new
    /// members from then on.
    KnownChangesAreCommitted,
    /// R26. A hello that is meant for another node changes nothing.
    StrayHellosChangeNothing,
    /// The core's own assertions.
    NoAssertionFails,
}

/// An entry that some node has applied.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Committed {
    pub(super) bytes: Bytes,
    /// The term of the leader that committed it.
    pub(super) by: Term,
}

/// The past events that the rules refer to.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The leader of each term, from term 1 on. Two directories of one node are two leaders.
    pub(super) leaders: Vec<Option<(usize, Directory)>>,
    /// The committed entries, from index 1 on.
    pub(super) committed: Vec<Committed>,
}

/// The voting members, and how many of them must hold a write, as committed entries have set them.
#[derive(Clone, Debug)]
struct Voters {
    members: Vec<Member>,
    quorums: Quorums,
}

impl Voters {
    /// The members with which the cluster formed.
    fn founding(quorums: Quorums) -> Self {
        Self { members: (1..=quorums.replicas()).map(member).collect(), quorums }
    }

    /// Applies an entry. Returns whether the entry changes the members or the quorum.
    fn apply(&mut self, bytes: &[u8]) -> bool {
        match Entry::parse(bytes).unwrap().membership_change() {
            Some(MembershipChange::Admit(admitted)) => {
                self.members.retain(|member| member.node != admitted.node);
                self.members.push(admitted);
            }
            Some(MembershipChange::Configure(configuration)) => {
                let voters = configuration.voters();
                self.members = voters.map(|(node, incarnation)| Member { node, incarnation }).collect();
                self.quorums = configuration.quorums();
            }
            Some(MembershipChange::Settle) | None => return false,
        }
        true
    }
}

/// Checks a step and adds it to the history. `nodes` are the nodes after the step.
pub(super) fn check(
    nodes: &[Arc<Node>],
    before: &Node,
    event: &Event,
    transition: &Transition,
    at: usize,
    history: &mut History,
) -> Result<(), Rule> {
    transition.broken.map_or(Ok(()), Err)?;
    let node = &*nodes[at];
    let is_restart = event.is_restart();
    ensure(is_restart || node.replica.commit() >= before.replica.commit(), Rule::CommitNeverGoesBack)?;
    check_leader(node, at, history)?;
    check_applied(nodes, before, at, transition, is_restart, history)?;
    let known = node.replica.members().changes_committed_through(0);
    ensure(known <= history.committed.len() as Index, Rule::KnownChangesAreCommitted)?;
    check_leaders_hold_all(nodes, history)?;
    check_acks(nodes, node, transition)
}

fn ensure(holds: bool, rule: Rule) -> Result<(), Rule> {
    if holds { Ok(()) } else { Err(rule) }
}

fn check_leader(node: &Node, at: usize, history: &mut History) -> Result<(), Rule> {
    if !node.replica.is_leader() {
        return Ok(());
    }
    let term = node.replica.term() as usize;
    history.leaders.resize(history.leaders.len().max(term), None);
    let own = (at, node.directory());
    ensure(*history.leaders[term - 1].get_or_insert(own) == own, Rule::OneLeaderATerm)
}

fn check_applied(
    nodes: &[Arc<Node>],
    before: &Node,
    at: usize,
    transition: &Transition,
    is_restart: bool,
    history: &mut History,
) -> Result<(), Rule> {
    let node = &*nodes[at];
    let first = if is_restart { 0 } else { before.replica.applied() as usize };
    let known = history.committed.len();
    for (place, bytes) in (first..).zip(&transition.applied) {
        match history.committed.get(place) {
            Some(committed) => ensure(committed.bytes == *bytes, Rule::CommittedIsTheSameEverywhere)?,
            None => {
                // Only a leader can be the first to know that an entry is committed.
                ensure(node.replica.is_leader(), Rule::CommittedIsOnQuorum)?;
                history.committed.push(Committed { bytes: bytes.clone(), by: node.replica.term() });
            }
        }
    }
    check_holders(nodes, node, history, known)?;
    let has_counted = node.replica.is_leader() && !transition.applied.is_empty() && !is_restart;
    let last_term = transition.applied.last().map(|bytes| Entry::parse(bytes).unwrap().term);
    ensure(!has_counted || last_term == Some(node.replica.term()), Rule::OwnTermIsCounted)
}

/// Checks that the entries after the first `known` ones are on enough disks. A leader has just committed them
/// together.
///
/// If a change is among them, a read quorum of the old members must hold it and all entries before it. In any
/// case, a write quorum of the members after the last change must hold every entry. The committed entries
/// alone determine the members.
fn check_holders(nodes: &[Arc<Node>], leader: &Node, history: &History, known: usize) -> Result<(), Rule> {
    let (earlier, new) = history.committed.split_at(known);
    if new.is_empty() {
        return Ok(());
    }
    let mut old = Voters::founding(leader.replica.settings.quorums);
    for entry in earlier {
        old.apply(&entry.bytes);
    }
    let (mut newest, mut last_change) = (old.clone(), None);
    for (place, entry) in (known..).zip(new) {
        last_change = if newest.apply(&entry.bytes) { Some(place) } else { last_change };
    }
    for (place, entry) in (known..).zip(new) {
        // A damaged log still counts: its node remembers where the log ended, and votes only for candidates
        // with at least as much (R8).
        let held = |node: &Node| node.disk.held.is_some_and(|(_, last)| last > place as Index);
        let holds = |node: &Node| node.disk.entries.get(place) == Some(&entry.bytes) || held(node);
        let copies = |voters: &Voters| {
            nodes.iter().filter(|node| holds(node) && voters.members.contains(&node.member())).count()
        };
        let is_with_change = last_change.is_some_and(|change| place <= change);
        let needed = usize::from(newest.quorums.quorum());
        let is_in_old = !is_with_change || copies(&old) >= usize::from(old.quorums.read_quorum());
        let is_in_new = copies(&newest) >= needed && (needed > 1 || holds(leader));
        ensure(is_in_old && is_in_new, Rule::CommittedIsOnQuorum)?;
    }
    Ok(())
}

/// Checks that a leader has every entry that was committed in an earlier term.
fn check_leaders_hold_all(nodes: &[Arc<Node>], history: &History) -> Result<(), Rule> {
    for leader in nodes.iter().filter(|node| node.replica.is_leader()) {
        for (index, committed) in (1..).zip(&history.committed) {
            let term = Entry::parse(&committed.bytes).unwrap().term;
            let holds = leader.replica.terms().term(index) == Some(term);
            ensure(holds || committed.by > leader.replica.term(), Rule::LeadersHoldWhatIsCommitted)?;
        }
    }
    Ok(())
}

fn check_acks(nodes: &[Arc<Node>], node: &Node, transition: &Transition) -> Result<(), Rule> {
    for envelope in &transition.sent {
        let Message::Small(PeerMessage::Ack(ack)) = &envelope.message else { continue };
        let leader = &*nodes[usize::from(envelope.to.get()) - 1];
        let is_durable = node.disk.entries.len() as Index >= ack.durable;
        let leads = leader.replica.is_leader() && leader.replica.term() == ack.term;
        let matches = !leads || node.agrees_with(leader, ack.durable);
        ensure(is_durable && matches, Rule::AcksAreDurableAndMatched)?;
    }
    Ok(())
}
