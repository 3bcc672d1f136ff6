//! Decides among which members a quorum is needed.
//!
//! Usually the newest members need a quorum. While the last change of the members may be uncommitted, a
//! quorum is needed among the members before it **and** among those after it. So a leader that does not have
//! the change and a leader that has it always share a voter (R27). If several changes may be uncommitted, a
//! quorum is needed among the members before and after each of them.
//!
//! A member is one data directory, so an admission is a change like any other. [`ballots`](super::ballots)
//! counts votes in these groups, and [`counting`](super::counting) counts copies and confirmations.
//!
//! # Limits
//!
//! A learner or removed node may have no entry of a candidate's last term. It then votes for a shorter log only if it
//! knows that the members were committed before that term (R8). After a restart, or a checkpoint from a later leader,
//! only an entry `Settle` in its log shows that. So an election that needs its vote may have to wait for a node that
//! is down. This takes two leaders in a row that fail before another voting member has their first entry.

use std::ops::RangeInclusive;

use quorate_protocol::peer::RequestVote;
use quorate_protocol::{Index, Member, NodeId, NodeSet, Quorums, Term};
use smallvec::SmallVec;

use crate::support::mutant::{Mutant, is_on};

use super::{Membership, Output, Replica, Role, Settings, Standing};

/// The members among which quorums are counted.
#[derive(Clone, Debug)]
pub(super) struct Voting {
    /// The newest members, even if the change to them may be uncommitted.
    pub(super) newest: Voters,
    /// The changes that may be uncommitted, in ascending order. Each has its index and the members before it.
    pub(super) pending: SmallVec<(Index, Voters), 1>,
    /// All members, learners included, and removed nodes that may not know yet that they were removed.
    nodes: NodeSet,
    /// Whether the last configuration is not known to have settled.
    is_unsettled: bool,
}

/// The voting members at one index of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Voters {
    pub(super) nodes: NodeSet,
    /// Those of them that have another data directory in the newest configuration.
    replaced_nodes: NodeSet,
    pub(super) quorums: Quorums,
    /// The last index of the log at which these are the members.
    pub(super) last: Index,
}

/// The groups of voting members to which a replica belongs. Bit 0 stands for the members before the first
/// uncommitted change, bit 1 for those after it, and each further bit for those after one more change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct GroupSet(u64);

/// The last change of the members that a node knows to be committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommittedChange {
    index: Index,
    /// The change was committed in this term or in an earlier one. This need not be the term of its entry: a
    /// later leader may have committed it (Raft, figure 8).
    pub(super) term: Term,
}

impl CommittedChange {
    /// Notes the last change in `members` that is known to be committed. `term` is the node's current term.
    pub(super) fn of(members: &Membership, term: Term) -> Self {
        Self { index: members.changes_committed_through(0), term }
    }
}

impl GroupSet {
    /// Whether the replica belongs to the group with this number.
    pub(super) fn contains(self, group: usize) -> bool {
        self.0 & (1 << group.min(63)) != 0
    }
}

impl Voters {
    /// How many of `nodes` are voting members.
    pub(super) fn count_among(&self, nodes: NodeSet) -> usize {
        self.nodes.common(nodes).len()
    }

    /// Whether an election needs the votes of all these members.
    fn need_every_vote(&self) -> bool {
        self.quorums.election_quorum() == self.quorums.replicas()
    }

    /// Whether these members elect no leader without the vote of `node`.
    pub(super) fn need_vote_of(&self, node: NodeId) -> bool {
        self.need_every_vote() && self.nodes.contains(node)
    }
}

impl Voting {
    pub(super) fn of(members: &Membership, commit: Index, settings: &Settings) -> Self {
        let voters_at = |index| {
            let roster = members.roster(index);
            let nodes = roster.voters().iter().map(|member| member.node).collect();
            let is_replaced = |member: &&Member| {
                members.incarnation(member.node).is_some_and(|newest| newest != member.incarnation)
            };
            let replaced_nodes =
                roster.voters().iter().filter(is_replaced).map(|member| member.node).collect();
            Voters { nodes, replaced_nodes, quorums: roster.quorums(settings.quorums), last: index }
        };
        let changes = members.changes_after(members.changes_committed_through(commit));
        let mut pending: SmallVec<_, _> = changes.map(|change| (change, voters_at(change - 1))).collect();
        if is_on(Mutant::SecondChangeTooEarly) {
            pending = pending.pop().into_iter().collect();
        }
        let is_unsettled = !members.is_settled(commit);
        let mut nodes = members.roster(Index::MAX).nodes(settings.nodes);
        // Removed nodes stay connected until the change has settled, so that they learn of it (R27).
        for roster_index in members.former_roster_indexes(commit) {
            members.roster(roster_index).nodes(settings.nodes).iter().for_each(|node| nodes.insert(node));
        }
        Self { newest: voters_at(Index::MAX), pending, nodes, is_unsettled }
    }

    /// The groups of voting members that each need a quorum: first the newest members, then those before each
    /// uncommitted change.
    pub(super) fn groups_newest_first(&self) -> impl Iterator<Item = Voters> {
        std::iter::once(self.newest).chain(self.pending.iter().rev().map(|(_, voters)| *voters))
    }

    pub(super) fn nodes(&self) -> NodeSet {
        self.nodes
    }

    /// Whether a new entry could be committed without these nodes, if the others have their newest directories.
    pub(super) fn can_commit_without(&self, absent_nodes: NodeSet) -> bool {
        let has_enough = |voters: Voters, needed: u8| {
            voters.nodes.without(absent_nodes.union(voters.replaced_nodes)).len() >= needed.into()
        };
        // A commit needs n of the newest members, and r of each group (R27).
        has_enough(self.newest, self.newest.quorums.quorum())
            && self.groups_newest_first().all(|voters| has_enough(voters, voters.quorums.read_quorum()))
    }

    /// How many votes are left without these nodes, and how many an election needs; `None` if they are enough.
    pub(super) fn vote_shortfall_without(&self, absent_nodes: NodeSet) -> Option<(u8, u8)> {
        let vote_counts = self
            .groups_newest_first()
            .map(|voters| (voters.nodes.without(absent_nodes).len() as u8, voters.quorums.election_quorum()));
        vote_counts.into_iter().find(|(have, need)| have < need && !is_on(Mutant::HandOverWithoutVoters))
    }

    /// Whether the other nodes have enough votes to elect a leader.
    pub(super) fn can_elect_without(&self, absent_nodes: NodeSet) -> bool {
        self.vote_shortfall_without(absent_nodes).is_none()
    }

    /// Whether these nodes have enough votes to elect a leader.
    pub(super) fn is_election_quorum(&self, nodes: NodeSet) -> bool {
        self.can_elect_without(self.nodes.without(nodes))
    }
}

impl Replica {
    /// The number of voting members (m), and how many of them must hold a write before it is acknowledged
    /// (n).
    pub fn quorums(&self) -> Quorums {
        self.voting.newest.quorums
    }

    /// How many voting members can be lost without losing a committed entry. `holders` is the number of
    /// replicas that are known to hold it. A new leader may not know all holders of an older entry, so at
    /// least a quorum is assumed, as every committed entry has that many. While the quorum changes, the lower
    /// one counts.
    pub fn survivable_losses(&self, holders: u8) -> u8 {
        let newest_quorums = self.quorums();
        let earlier_quorums = || self.voting.pending.iter().map(|(_, voters)| voters.quorums);
        let copies =
            earlier_quorums().map(Quorums::quorum).fold(newest_quorums.quorum(), u8::min).max(holders);
        earlier_quorums()
            .map(|quorums| quorums.survivable_losses(copies))
            .fold(newest_quorums.survivable_losses(copies), u8::min)
    }

    /// This node and all nodes to which it connects: the members, and removed nodes that may not know yet
    /// that they were removed.
    pub fn nodes(&self) -> NodeSet {
        self.voting.nodes
    }

    /// The voting members of the newest configuration.
    pub(crate) fn voting_nodes(&self) -> NodeSet {
        self.voting.newest.nodes
    }

    /// The voting members among which quorums are counted now.
    pub(super) fn voters(&self) -> impl Iterator<Item = Voters> {
        self.voting.groups_newest_first()
    }

    /// Puts a change of the members into effect, and tells the caller to store the members (R26).
    pub(super) fn apply_membership(&mut self) {
        self.voting = Voting::of(&self.members, self.log.commit(), &self.settings);
        // The term moves only with a newly committed change, because the lowest bound lets this node vote for the
        // most candidates (R8).
        if self.members.changes_committed_through(0) != self.committed_change.index {
            self.committed_change = CommittedChange::of(&self.members, self.hard_state.term);
        }
        self.update_followers();
        self.outputs.push(Output::Members(self.members.clone()));
    }

    /// Stops talking to removed nodes once all members that can be elected know the new configuration.
    pub(super) fn apply_membership_if_settled(&mut self) {
        if self.voting.is_unsettled && self.members.is_settled(self.log.commit()) {
            self.apply_membership();
        }
    }

    /// The groups of voting members to which a replica belongs.
    pub(super) fn groups_of(&self, member: Member) -> GroupSet {
        let changes = self.voting.pending.iter().map(|(change, _)| *change);
        // Each group lasts until just before the next change, and the newest has no end.
        let group_ends = changes.map(|change| change - 1).chain([Index::MAX]).enumerate();
        let is_member = |(_, end): &(usize, Index)| self.members.has_at(*end, member);
        GroupSet(group_ends.filter(is_member).fold(0, |groups, (group, _)| groups | 1 << group.min(63)))
    }

    /// Whether every election needs the vote of every voting member, and so the vote of this node.
    pub(super) fn needs_every_vote(&self) -> bool {
        self.voters().all(|voters| voters.need_vote_of(self.settings.node))
    }

    /// Whether no other node can be elected before this node knows that a change of the members is committed.
    /// `terms_led` are the last consecutive terms that this node has led.
    ///
    /// Two conditions must hold. First, this node has proposed all uncommitted changes itself, so it is the
    /// first to know when one is committed. Second, the members before these changes can elect a leader only
    /// unanimously, and this node is one of them.
    pub(super) fn is_needed_until_own_change(&self, terms_led: &RangeInclusive<Term>) -> bool {
        let own_node = self.settings.node;
        let is_own_change = |(change, _): &(Index, Voters)| {
            self.log.terms().term(*change).is_some_and(|term| terms_led.contains(&term))
        };
        self.voting.pending.first().is_some_and(|(_, old_voters)| old_voters.need_vote_of(own_node))
            && self.voting.pending.iter().all(is_own_change)
    }

    /// Whether these nodes could commit the last change, if it is not committed yet.
    pub(super) fn could_commit_change(&self, reachable_nodes: NodeSet) -> bool {
        self.voting.newest.count_among(reachable_nodes) >= usize::from(self.quorums().quorum())
            && self.voters().all(|voters| {
                voters.count_among(reachable_nodes) >= usize::from(voters.quorums.read_quorum())
            })
    }

    /// The number of changes of the members that are not known to be committed.
    pub(super) fn pending_change_count(&self) -> usize {
        self.voting.pending.len()
    }

    /// Whether an election needs the vote of every member, before or after an uncommitted change of the
    /// members. In such a cluster, a restarted leader can lead again without an election. So no entry is
    /// allowed to commit without the leader's own copy.
    pub(super) fn may_need_every_vote(&self) -> bool {
        self.voters().any(|voters| voters.need_every_vote())
    }

    /// The last entry that this leader may send. Usually it sends entries while it writes them. But during a
    /// change to or from a quorum of 1, it sends only durable entries. The reason is that after a crash this
    /// node may be the only one that can be elected, and a follower with a longer log would not vote for it.
    /// During a leadership transfer, the leader does not wait for its disk, which may be full.
    pub(super) fn last_sendable_index(&self) -> Index {
        let is_changing = !self.voting.pending.is_empty();
        let has_quorum_of_1 = || self.voters().any(|voters| voters.quorums.quorum() == 1);
        match is_changing && has_quorum_of_1() && !self.needs_every_vote() && !self.is_handing_over() {
            true => self.log.durable(),
            false => self.log.last(),
        }
    }

    /// Whether this node's own copy of a new write counts. It does not if this node leads although a
    /// configuration removes it.
    pub(super) fn counts_itself(&self) -> bool {
        !matches!(&self.role, Role::Leader(leader) if !leader.standing.counts())
    }

    /// Whether a candidate has every entry that may have been committed with the help of this node's copy
    /// (R8).
    ///
    /// If this node is a learner or was removed, its copies do not help to commit entries. A candidate can
    /// still need this node's vote, if the candidate does not know that the removal is committed, or if the
    /// candidate's log makes this node a voting member. Such a candidate need not have all entries of this
    /// node, but only the changes of the members that this node knows to be committed.
    pub(super) fn is_candidate_up_to_date(&self, candidate: &RequestVote) -> bool {
        let RequestVote { last_term, last_index, .. } = *candidate;
        // All entries of one term come from one leader. So the two logs are equal up to this index.
        let common_index = self.log.terms().last_of(last_term).min(last_index);
        // This node's log may have no entry of the candidate's last term. The candidate still has the changes
        // of the members if that term began after they were committed.
        let has_committed_changes = common_index >= self.members.changes_committed_through(self.log.commit())
            || last_term > self.members_commit_term_max();
        (last_term, last_index) >= self.voting_position()
            || self.counts_in_no_quorum() && has_committed_changes
    }

    /// An upper bound for the term in which the last committed change of the members was committed. It is the
    /// lower of two terms: the term in which this node learned of the commit, and the term of the log entry
    /// that records the commit, if there is one.
    fn members_commit_term_max(&self) -> Term {
        let settle_term = self.members.settle_entry().and_then(|index| self.log.terms().term(index));
        settle_term.unwrap_or(Term::MAX).min(self.committed_change.term)
    }

    /// Whether this node counts in no quorum: it is not a voting member, either before or after the
    /// uncommitted changes. Always false while its log is damaged.
    pub(super) fn counts_in_no_quorum(&self) -> bool {
        self.repair_target.is_none() && self.voters().all(|voters| !voters.nodes.contains(self.settings.node))
    }

    /// Whether this node leads although a committed configuration has removed it.
    pub(super) fn is_removed_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_)) && self.standing() == Standing::NonMember
    }
}
