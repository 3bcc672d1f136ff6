//! Counts the answers that a node gets from others: votes, pre-votes, and where their logs end.
//!
//! An answer belongs to one data directory. It counts in each group of voting members that contains this
//! directory, and says nothing for another directory of the same node (R26).
//!
//! A node may not know that an admission in its log is committed. It then needs a quorum among the members
//! before the admission, too, although their directory of that node may be gone. So each answer names the index
//! of its sender's admission, if the sender knows that it is committed. The earlier directory has then lost
//! its place for good, and the answer also counts in that place (R27). The sender's commit index would not do:
//! it may have committed another entry where this node's log admits it. But a checkpoint does not say which entry
//! made the sender a member, so it can only name a later one. The answer therefore has that entry's term, too.
//!
//! A sender that knows its admission to be committed, but has not committed that far since its restart, sends term 0,
//! which no log contradicts. It names no such admission if a later configuration is committed, as a crash may have
//! brought back an entry that was cut.
//!
//! # Limits
//!
//! In that last case, a candidate that knows of neither commit and needs this vote waits for a node that is down.
//! This takes a change that began before the admission was committed. The candidate's last term cannot decide the
//! question, as a node that has joined knows no term for its members.
//!
//! A leader that won without the newcomer's vote gets no proof. If all have restarted since the admission, it may need
//! the copies of its voters to commit. If one of their disks is full or hangs, writes wait until it works or its node
//! stops.

use std::collections::BTreeMap;

use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Index, Member, NodeId, NodeSet, Quorums, Term};

use crate::support::mutant::{Mutant, is_on};

use super::voting::Voters;
use super::{Message, Output, Replica};

/// The sender of an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ballot {
    pub(super) member: Member,
    /// The sender knew that an admission of it at or before this index is committed. 0 if it did not say.
    pub(super) admitted_by: Index,
}

/// The senders of all answers to one question.
#[derive(Clone, Debug, Default)]
pub(super) struct Ballots(pub(super) BTreeMap<Member, Index>);

impl Ballots {
    pub(super) fn insert(&mut self, ballot: Ballot) {
        self.0.insert(ballot.member, ballot.admitted_by);
    }

    /// The nodes that have answered, whether they count or not.
    pub(super) fn nodes(&self) -> NodeSet {
        self.0.keys().map(|member| member.node).collect()
    }
}

impl Replica {
    /// This node's own answer, as it would send it now.
    pub(super) fn own_ballot(&self) -> Ballot {
        Ballot {
            member: self.member(),
            admitted_by: self.members.admitted_by(self.log.commit(), self.member()),
        }
    }

    /// Sends a vote, or where this node's log ends.
    pub(super) fn send_ballot(&mut self, to: NodeId, message: PeerMessage<'static>) {
        let index = self.own_ballot().admitted_by;
        // After a crash, the log may lack an admission that is known to be committed, or have another entry there.
        let committed =
            (index, self.log.terms().term(index).filter(|_| index <= self.log.commit()).unwrap_or(0));
        self.outputs.push(Output::Send { to, message: Message::Ballot { message, committed } });
    }

    /// The index of the committed entry that an answer names; 0 if this node's log does not lead to that entry.
    /// An admission in this log may then be one that was never committed.
    pub(super) fn uncontradicted_index(&self, (index, term): (Index, Term)) -> Index {
        // Terms never fall, so a shorter log can lead to the entry only if its last term is no higher.
        let is_consistent = self
            .log
            .terms()
            .term(index)
            .map_or(self.log.terms().last_term() <= term, |own_term| own_term == term);
        // Term 0 means that the sender does not know the term.
        if is_consistent || term == 0 { index } else { 0 }
    }

    /// Whether an answer counts in any group of voting members.
    pub(super) fn ballot_counts_in_any_group(&self, ballot: Ballot) -> bool {
        self.voters().any(|voters| self.ballot_counts_in(&voters, ballot))
    }

    fn ballot_counts_in(&self, voters: &Voters, Ballot { member, admitted_by }: Ballot) -> bool {
        // A directory whose admission is committed also answers for the one that it has replaced (R27).
        self.members.has_at(voters.last, member)
            || self.members.admits(voters.last, admitted_by, member)
            || is_on(Mutant::FormerDiskVotes) && self.members.admits(voters.last, Index::MAX, member)
            || is_on(Mutant::WipedNodeVotes)
    }

    /// Lets a new leader learn which admissions its voters know to be committed. Only answers count in the place of
    /// an earlier directory, so it could otherwise win with a replica that it cannot commit with. As it leads, its
    /// log has every committed entry (R8), which is not true of a candidate.
    pub(super) fn learn_admissions(&mut self, ballots: &Ballots) {
        let known_commit = self.members.changes_committed_through(self.log.commit());
        let proven_admissions =
            ballots.0.iter().filter(|(member, index)| self.members.admits(known_commit, **index, **member));
        let proven_commit = proven_admissions.map(|(_, index)| *index).max().unwrap_or(0);
        if self.members.commit(proven_commit.min(self.log.durable())) {
            self.apply_membership();
        }
    }

    /// How many members of a group have answered.
    pub(super) fn count_ballots(&self, voters: &Voters, ballots: &Ballots) -> usize {
        let ballots = ballots.0.iter().map(|(&member, &admitted_by)| Ballot { member, admitted_by });
        // The set counts a node once, even if two of its directories have answered.
        voters.count_among(
            ballots
                .filter(|ballot| self.ballot_counts_in(voters, *ballot))
                .map(|ballot| ballot.member.node)
                .collect(),
        )
    }

    /// Whether a quorum has answered in every group of voting members that counts now. `quorum_size` returns the
    /// size of such a quorum.
    pub(super) fn has_quorum(&self, ballots: &Ballots, quorum_size: fn(Quorums) -> u8) -> bool {
        self.has_quorum_in(|_| true, ballots, quorum_size)
    }

    /// Like [`has_quorum`](Self::has_quorum), but only for the groups that `needs_quorum` selects.
    pub(super) fn has_quorum_in(
        &self,
        needs_quorum: impl Fn(&Voters) -> bool,
        ballots: &Ballots,
        quorum_size: fn(Quorums) -> u8,
    ) -> bool {
        let is_changing = !self.voting.pending.is_empty();
        self.voters().enumerate().filter(|(_, voters)| needs_quorum(voters)).all(|(position, voters)| {
            let ballot_count = self.count_ballots(&voters, ballots);
            let is_newest = position == 0;
            ballot_count >= usize::from(quorum_size(voters.quorums))
                || is_on(Mutant::OldMembersNotAsked) && !is_newest
                || is_on(Mutant::NewMembersNotAsked) && is_newest && is_changing
                || is_on(Mutant::NewElectionQuorumTooEarly)
                    && ballot_count >= usize::from(quorum_size(self.quorums()))
        })
    }
}
