//! Checks of the nodes after each of their turns: what is committed, what they say to each other, and what
//! gives them the right to say it.
//!
//! - Enough disks of members hold each committed entry, and every acknowledgement is true.
//! - A term has one leader, which has all committed entries and the votes of e members. No hard state goes back.

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::peer::{Ack, Append, PeerMessage, RequestVote, Vote};
use quorate_protocol::{Index, Leadership, Member, NodeSet, Term};

use super::configurations::{Configurations, MemberSet};
use super::counts::Happened;
use super::holdings::Mark;
use super::{Cluster, Machine, host_of};
use crate::sim::node::node_id;
use crate::sim::process::CHECKPOINTS;
use crate::sim::world::network::Host;
use crate::sim::world::seed::count;
use crate::storage::checkpoint;
use crate::storage::store::Store;

impl Cluster {
    /// Checks the last committed entry: it must be on the disks of a quorum (R3), and every leader of this or
    /// a later term must have it.
    pub(super) fn check_commit(&self) {
        let index = self.oracle.last();
        let members = self.oracle.configurations.at(index);
        assert!(
            self.has_copies(index),
            "entry {index} is committed, but of those that count only the disks of {:?} have it",
            self.holders(index, members).iter().map(|host| host + 1).collect::<Vec<_>>()
        );
        let term = self.oracle.term(index);
        if members.quorums().quorum() == 1 || self.plan.configured_leader().is_some() {
            // A later leader commits the entry through one of its own (R14), which it may apply only in its next turn.
            let (mut leaders, mark) = (self.oracle.leaders_since(term).map(host_of), self.oracle.mark(index));
            assert!(
                leaders.any(|leader| self.machines[leader].has_ever_held(index, mark)),
                "entry {index} is committed without its leader's disk"
            ); // R13
        }
        for (host, replica) in self.replicas() {
            if replica.is_leader() && replica.term() >= term {
                let held = replica.terms().term(index).filter(|_| replica.last() >= index);
                let (leader, leads) = (host + 1, replica.term());
                assert_eq!(held, Some(term), "node {leader} leads term {leads} without entry {index}");
            }
        }
    }

    /// Checks that a leader counts copies only for entries of its own term (R14). Such a mistake seldom loses an entry.
    /// Up to `applied`, the highest index that any node has applied, it may have learnt of the commit from a follower.
    pub(super) fn check_counted(&self, host: Host, applied: Index) {
        let machine = &self.machines[host];
        let Some(leader) = machine.replica().filter(|replica| replica.is_leader()) else { return };
        let (before, term, commit) = (&machine.model, leader.term(), leader.commit());
        if before.is_leader && before.term == term && commit > before.commit.max(applied) {
            let of_entry = leader.terms().term(commit);
            assert_eq!(
                of_entry,
                Some(term),
                "{machine} counts the copies of entry {commit} of an earlier term"
            );
        }
    }

    /// Whether enough disks hold a committed entry: those of a quorum of the members at its index, or of a
    /// quorum of the members after a later change that is committed, too. The copies of that change also
    /// commit all entries before it (R27).
    fn has_copies(&self, index: Index) -> bool {
        let is_on_quorum = |members: &MemberSet| {
            self.holders(index, members).len() >= usize::from(members.quorums().quorum())
        };
        let mut later = self.machines.iter().filter_map(|member| self.known_change(member.host, index));
        is_on_quorum(self.oracle.configurations.at(index)) || later.any(|(_, members)| is_on_quorum(&members))
    }

    /// The last change of the members that a node knows to be committed, and the members after this change.
    /// `None` if the change is not after entry `index`.
    ///
    /// A node may know that a change is committed before any node has applied the change. For instance, a
    /// leader may lose power just after it has recorded the commit on its disk. After the restart, the leader
    /// counts only the new members, and so do the nodes that receive its `Settle`. Therefore the other checks
    /// must also count the new members.
    ///
    /// The node could be wrong, and the change could still be lost. So if no node has applied the change yet,
    /// this also checks that a read quorum of the old members holds the change, and also a read quorum of the
    /// new members. Then every election needs the vote of a node that holds the change, so no node that lacks
    /// the change can be elected (R27).
    pub(super) fn known_change(&self, host: Host, index: Index) -> Option<(Index, MemberSet)> {
        let members = self.machines[host].replica()?.members();
        let change = members.changes_committed_through(0);
        if change <= index {
            return None;
        }
        if change <= self.oracle.last() {
            return Some((change, self.oracle.configurations.at(change).clone()));
        }
        let roster = |index| match members.configuration_at(index) {
            Some(configuration) => MemberSet::of(&configuration),
            None => MemberSet::formed(members.at(index), self.plan.quorums()),
        };
        let rosters = [roster(change - 1), roster(change)];
        let is_held = |mark| {
            let holders = |members: &MemberSet| self.holders_of(change, Some(mark), members).len();
            rosters.iter().all(|members| holders(members) >= usize::from(members.quorums().read_quorum()))
        };
        let is_safe = self.oracle.made_at(change).any(is_held);
        let [_, after] = rosters;
        is_safe.then_some((change, after))
    }

    /// The voting members whose disks hold a committed entry, or held the entry before the disks were harmed.
    /// Of each node, only the disk with the incarnation in `members` counts.
    fn holders(&self, index: Index, members: &MemberSet) -> Vec<Host> {
        self.holders_of(index, self.oracle.mark(index), members)
    }

    pub(super) fn holders_of(&self, index: Index, mark: Option<Mark>, members: &MemberSet) -> Vec<Host> {
        let holds = |member: &&Machine| {
            let counts = members.incarnation(member.id);
            counts.is_some_and(|incarnation| member.has_held(incarnation, index, mark))
        };
        self.machines.iter().filter(holds).map(|member| member.host).collect()
    }

    /// Checks a change of the members that has just been committed: a read quorum of the old voting members
    /// and a quorum of the new ones must hold it (R27). An admitted disk does not count among the old ones.
    pub(super) fn check_change(&mut self, index: Index, change: &MembershipChange) {
        let newcomer = match change {
            MembershipChange::Settle => return count(Happened::ConfigurationsSettled),
            MembershipChange::Admit(member) => Some(host_of(member.node)),
            MembershipChange::Configure(_) => None,
        };
        let [old, new] = [index - 1, index].map(|index| self.oracle.configurations.at(index));
        let mut of_old = self.holders(index, old);
        of_old.retain(|host| Some(*host) != newcomer);
        let (of_new, r) = (self.holders(index, new), old.quorums().read_quorum());
        // Two changes may be committed at the same time. Then only the later one must be on a quorum of the
        // new members. For the earlier one, a read quorum is enough.
        let is_on_new = of_new.len() >= usize::from(new.quorums().read_quorum()) && self.has_copies(index);
        assert!(
            of_old.len() >= usize::from(r) && is_on_new,
            "entry {index} is committed ({change:?}), but is only on the disks at {of_old:?} of {old:?}, and at \
             {of_new:?} of {new:?}"
        );
        count(match newcomer {
            None => Happened::Configurations,
            Some(_) if self.plan.settings.admits_replaced => Happened::AdmissionsByLeader,
            Some(_) => Happened::AdmissionsByOperator,
        });
    }

    /// Checks that a message is true when it is sent.
    pub(super) fn check_said(&mut self, host: Host, to: Host, said: &PeerMessage<'_>) {
        let machine = &self.machines[host];
        let id = machine.id;
        let member = machine.member();
        let hard_state = machine.model.hard_state;
        let held = machine.model.held;
        match *said {
            PeerMessage::Append(Append { term, .. }) => {
                assert_eq!(hard_state.term, term, "node {id} appends in a term that it has not promised");
                self.oracle.leads(term, member);
            }
            PeerMessage::Ack(Ack { term, durable, .. }) => {
                assert_eq!(
                    hard_state.term, term,
                    "node {id} acknowledges in a term that it has not promised"
                ); // R12
                let held = machine.model.holdings.last();
                assert!(durable <= held, "node {id} acknowledges entry {durable}, but holds {held}");
                let leads = self
                    .replicas()
                    .find(|(at, replica)| *at == to && replica.is_leader() && replica.term() == term);
                if let Some((_, leader)) = leads {
                    let held = machine.model.holdings.get(durable).map_or(0, |(term, _)| term);
                    let wanted = leader.terms().term(durable);
                    assert_eq!(Some(held), wanted, "node {id} acknowledges entry {durable} of another term");
                }
            }
            PeerMessage::RequestVote(RequestVote {
                term, last_term, last_index, pre_vote: false, ..
            }) => {
                self.check_permission(host, "asks for votes", Configurations::may_campaign);
                self.oracle.stands(term, id, (last_term, last_index));
                assert_eq!(
                    (hard_state.term, hard_state.voted_for),
                    (term, Some(id)),
                    "node {id} asks for votes"
                );
            }
            PeerMessage::Vote(Vote { term, granted: true, pre_vote: false }) => {
                let candidate = node_id(to as u8 + 1);
                let wanted = (term, Some(candidate));
                assert_eq!((hard_state.term, hard_state.voted_for), wanted, "node {id} votes"); // R5
                self.check_permission(host, "votes", Configurations::may_vote);
                let has = self.oracle.log_of_candidate(term, candidate);
                assert!(
                    has >= held,
                    "node {id} held {held:?} before it was damaged, and votes for {candidate} with {has:?}"
                ); // R8
                self.oracle.voted(member, term, candidate);
            }
            PeerMessage::Position(position) if !position.pre_vote => {
                self.check_permission(host, "says what it does not have", Configurations::may_vote);
                assert!(
                    held.is_none(),
                    "node {id} says what it does not have, but its log is damaged: it held {held:?}"
                ); // R19
            }
            PeerMessage::TimeoutNow(_) => count(Happened::HandOvers),
            _ => {}
        }
    }

    /// Checks that a node may vote, become a candidate or say that it lacks entries, as far as it knows the
    /// members. A disk that was admitted may do so once its node knows that the admission is committed (R26,
    /// R27).
    fn check_permission(&self, host: Host, does: &str, may: fn(&Configurations, Member, Index) -> bool) {
        let machine = &self.machines[host];
        let replica = machine.replica();
        let commit = replica.map_or(0, |replica| replica.commit());
        // A `Settle` in the node's log says that a change is committed, even if the node's commit index is
        // still lower.
        let known = replica.map_or(0, |replica| replica.members().changes_committed_through(commit));
        // The node may have sent the message before it knew the last entries of this turn to be committed.
        let before = machine.model.commit;
        let (applied, member) = (&self.oracle.configurations, machine.member());
        // The node may know a committed change that no node has applied yet. The oracle lacks this change, so
        // it is added here.
        let may_after = |(change, members)| may(&applied.with(change, members), member, change);
        assert!(
            may(applied, member, before)
                || may(applied, member, commit)
                || may(applied, member, known)
                || machine.has_noted_admission(0)
                || self.known_change(host, self.oracle.last()).is_some_and(may_after),
            "node {} {does}, but the entries up to {commit}, which it has committed, do not allow this to {}",
            host + 1,
            machine.incarnation
        );
    }

    /// Checks the rules that hold after every iteration.
    pub(super) fn check_state(&mut self, host: Host) {
        let Machine { life: Some(life), model, .. } = &mut self.machines[host] else { return };
        let Some(replica) = life.process.node.replica() else { return };
        let term = replica.term();
        let commit = replica.commit();
        let is_leader = replica.is_leader();
        assert!(commit >= model.commit, "the commit index goes back from {} to {commit}", model.commit); // R16
        assert!(term >= model.term, "the term goes back from {} to {term}", model.term);
        assert_eq!(replica.applied(), model.applied, "what is applied");
        assert_eq!(life.process.node.divergence(), None, "node {} finds replicas that differ", host + 1); // R31
        let becomes_leader = is_leader && (!model.is_leader || term > model.term);
        let steps_down = !is_leader && model.is_leader;
        if becomes_leader {
            model.inherited_bytes = replica.bytes_above(commit.min(replica.durable()));
        }
        model.commit = commit;
        model.term = term;
        model.is_leader = is_leader;
        if becomes_leader {
            self.becomes_leader(host);
        }
        if is_leader {
            self.check_beliefs(host);
        }
        self.check_bounds(host);
        self.check_time(host);
        self.notice_intact(host);
        if steps_down {
            count(Happened::StepDowns);
            self.node_note(host, || "leads no longer".to_owned());
        }
    }

    /// Checks the entries that a leader believes to be durable on the followers of its term. These entries
    /// must be on the followers' disks, or have been there before the disks were harmed (R12).
    fn check_beliefs(&self, host: Host) {
        let Some(leader) = self.machines[host].replica() else { return };
        for (node, progress) in leader.followers() {
            let Some(follower) = self.machines.get(host_of(node)) else { continue };
            let is_of_term = follower.model.hard_state.term == leader.term();
            let is_this_disk = progress.incarnation == Some(follower.incarnation);
            if progress.durable == 0 || !is_of_term || !is_this_disk {
                continue;
            }
            assert!(
                follower.has_had(progress.durable, leader.terms().term(progress.durable)),
                "node {} leads term {} and counts entry {} as held by node {node}, which has another or none",
                host + 1,
                leader.term(),
                progress.durable
            );
        }
    }

    /// Checks that a new leader has everything that was committed in earlier terms. Entries that were
    /// committed in later terms do not count: a slow node may begin to lead when another node already leads a
    /// later term.
    fn becomes_leader(&mut self, host: Host) {
        let Some(replica) = self.machines[host].replica() else { return };
        let term = replica.term();
        let is_earlier = |index: &Index| self.oracle.committed(*index).is_some_and(|entry| entry.by < term);
        let earlier = (1..=self.oracle.last()).rev().find(is_earlier);
        let last = earlier.unwrap_or(0);
        assert!(replica.last() >= last, "node {} leads term {term} without entry {last}", host + 1);
        for index in replica.applied() + 1..=last {
            let held = replica.terms().term(index);
            let wanted = Some(self.oracle.term(index));
            assert_eq!(held, wanted, "node {} leads term {term} with another entry {index}", host + 1);
        }
        self.scenario.oracle.leads(term, self.machines[host].member());
        if self.oracle.wins(term) {
            count(Happened::LeaderChanges);
            // A leader that leads again in its term needs no votes (R10a), and the members may have changed.
            self.check_votes(host, term, last);
        }
        self.node_note(host, || format!("leads term {term}"));
    }

    /// Checks that an elected leader has the votes of an election quorum of the voting members after entry
    /// `last` (R2, R26). If an election needs the votes of all members, a restarted leader may continue
    /// without votes (docs/internals/replication.md#at-n--1). A vote counts only if its disk is among these members, or has
    /// replaced one of them for good.
    fn check_votes(&self, host: Host, term: Term, last: Index) {
        let later = self.known_change(host, last).map(|(_, members)| members);
        let members = later.as_ref().unwrap_or_else(|| self.oracle.configurations.at(last));
        let counts =
            |voter: &Member| members.has(*voter) || self.oracle.configurations.has_after(last, *voter);
        let voters = self.oracle.voters(term, node_id(host as u8 + 1));
        let voters: NodeSet = voters.filter(counts).map(|voter| voter.node).collect();
        let needed = members.quorums().election_quorum();
        let is_elected = self.plan.leadership == Leadership::Elected && needed < members.quorums().replicas();
        assert!(
            !is_elected || members.among(voters) >= usize::from(needed),
            "node {} leads term {term} with the votes of {voters:?}, and needs {needed} of {members:?}",
            host + 1
        );
    }

    /// Checks the content of a checkpoint that a node has just written.
    pub(super) fn check_checkpoint(&self, host: Host, index: Index) {
        let (path, mut store) = (checkpoint::path(CHECKPOINTS.as_ref(), index), Store::default());
        checkpoint::read_intact(&self.machines[host].disk, &path, index, |item| {
            item.expect("a new checkpoint can be read").restore(&mut store);
        });
        store.restored(index);
        self.oracle.check_store(index, &store, &format!("the checkpoint of node {}", host + 1));
    }

    pub(super) fn check_store(&self, host: Host, applied: Index) {
        let Some(life) = self.machines[host].life.as_ref().filter(|life| life.process.node.has_keys()) else {
            return;
        };
        let what = format!("the store of node {}", host + 1);
        self.oracle.check_store(applied, life.process.node.store(), &what);
    }
}
