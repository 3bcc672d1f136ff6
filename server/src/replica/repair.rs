//! Repair of a replica that has lost entries (R8, R19).
//!
//! A replica whose log was damaged has lost entries. It has noted where the log ended, which is called the
//! *repair target*. Until its log reaches that position again, the replica does not campaign. It votes only
//! for candidates whose logs reach at least as far. It never acknowledges entries that it lacks. The leader
//! sends it the missing entries, as to any other follower. The replica also asks where the leader's log ends.
//! The repair is done when the replica's log reaches the repair target or that end. Only a node that still
//! leads can give that answer.
//!
//! Sometimes no leader can be elected without the damaged replica's vote, and no other log reaches the repair
//! target. The missing entries may never have been committed. To find out, the replica asks the others
//! where their logs end. Each of them promises a new term before it answers, so that it cannot receive
//! further entries of an older term. A committed entry is on at least n of the m replicas. So any m − n + 1
//! of the others include one that has it. After that many answers, the replica lowers the repair target to
//! the highest end of their logs.
//!
//! # Omissions
//!
//! If the settings name a fixed leader and its log is damaged, the log is not repaired, because this leader
//! can never be a follower.
//!
//! If the damaged log never had the admission of another replica, that replica's answers do not count. If it never
//! had a removal, it needs as many answers as before. Enough others must then be there to elect a leader.

use quorate_protocol::peer::{Inquire, PeerMessage, Position};
use quorate_protocol::{Index, NodeId, Quorums, Term};

use crate::support::mutant::{Mutant, is_on};

use super::ballots::{Ballot, Ballots};
use super::{Follower, Output, Replica, Role, Time};

/// A request for the leader's last index. A follower with a damaged log sends it to learn how far the log
/// must be repaired.
#[derive(Clone, Debug)]
pub(super) struct LogEndQuestion {
    /// A random number, which the answer repeats. It shows whether the answer belongs to this question or to
    /// an earlier one. Earlier answers do not count, because the leader's log may have grown since.
    nonce: u64,
    sent_at: Time,
    /// The last index of the leader's log, once it has answered.
    pub(super) end: Option<Index>,
}

/// The state of a replica that asks the others where their logs end, because its own log is damaged.
#[derive(Clone, Debug)]
pub(super) struct Inquiry {
    pub(super) pre_vote: bool,
    /// The replicas that have said where their logs end.
    pub(super) answers: Ballots,
    /// The term and index of the last entry in the newest of their logs.
    pub(super) highest_position: (Term, Index),
}

impl Replica {
    /// The term and index that a candidate's log must reach to get this node's vote (R8). Usually they are
    /// those of this node's last entry. If this node's log was damaged, and reached further before, that
    /// earlier end counts.
    pub(super) fn voting_position(&self) -> (Term, Index) {
        let log_end = (self.log.terms().last_term(), self.log.last());
        match self.repair_target {
            Some(repair_target) if !is_on(Mutant::DamagedLogForgotten) => log_end.max(repair_target),
            _ => log_end,
        }
    }

    /// Asks the leader where its log ends, unless the leader has answered already or was asked a short time
    /// ago.
    pub(super) fn ask_leader_for_log_end(&mut self, now: Time) {
        let term = self.hard_state.term;
        let timeout = self.settings.election_timeout;
        let Some(leader) = self.leader else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        let needs_no_retry = |question: &LogEndQuestion| {
            question.end.is_some() || now.saturating_sub(question.sent_at) < timeout
        };
        if self.repair_target.is_none() || follower.log_end_question.as_ref().is_some_and(needs_no_retry) {
            return;
        }
        let nonce = self.random.next_u64();
        follower.log_end_question = Some(LogEndQuestion { nonce, sent_at: now, end: None });
        self.send_small(leader, PeerMessage::Inquire(Inquire { term, pre_vote: true, question: nonce }));
    }

    /// Records where the leader's log ends, if the leader has answered the latest question.
    fn note_leader_log_end(&mut self, from: NodeId, position: &Position) {
        let is_from_leader = self.leader == Some(from) && position.term == self.hard_state.term;
        if let Role::Follower(Follower { log_end_question: Some(question), .. }) = &mut self.role
            && is_from_leader
            && question.nonce == position.question
        {
            question.end = Some(position.last_index);
        }
    }

    /// Whether the log again contains every lost entry that may have been committed.
    ///
    /// `end` is the last index that the leader's log had when this node asked. The leader's log has every
    /// entry that was committed before its term. Entries that the leader appended after `end` do not matter,
    /// because the damaged log never had them.
    fn has_all_committed_entries(&self) -> bool {
        let Role::Follower(Follower { log_end_question: Some(question), matched, .. }) = &self.role else {
            return false;
        };
        question.end.is_some_and(|end| end <= (*matched).min(self.log.durable()))
    }

    /// Ends the repair when the log is durable up to the index at which it ended before the damage, or has
    /// every committed entry again.
    pub(super) fn finish_repair_if_complete(&mut self) {
        let Some(repair_target) = self.repair_target else { return };
        // Only durable entries count, because a crash could lose the others after the repair target is erased.
        let durable = self.log.durable();
        let durable_end = (self.log.terms().term(durable).unwrap_or(0), durable);
        if durable_end >= repair_target || self.has_all_committed_entries() {
            self.repair_target = None;
            self.forget_lost_members(self.log.last());
            self.note(format!("the damaged log is repaired, and complete up to entry {durable}"));
            self.outputs.push(Output::Held(None));
        }
    }

    /// Forgets the changes of the members after the index `after`. The log had them before it was damaged,
    /// but they were never committed.
    fn forget_lost_members(&mut self, after: Index) {
        if self.members.truncate(after) {
            self.apply_membership();
        }
    }

    /// Logs what the repair waits for: a leader, or the answers of other replicas whose logs are intact.
    pub(super) fn log_repair_status(&mut self) {
        let own_node = self.settings.node;
        let answers_min =
            self.voters().map(|voters| Self::log_ends_needed(voters.quorums)).max().unwrap_or(0);
        let peers: Vec<_> = self.nodes().iter().filter(|node| *node != own_node).collect();
        let responders: Vec<_> = match &self.role {
            Role::Inquirer(inquiry) => inquiry.answers.nodes().iter().collect(),
            _ => Vec::new(),
        };
        let responders_text = if responders.is_empty() { "none".into() } else { node_list_text(&responders) };
        self.note(format!(
            "this node's log was damaged. Its repair needs a leader, or {answers_min} of the other nodes ({}) must \
             say where their logs end (answered so far: {responders_text}). If fewer than {answers_min} of these \
             have an undamaged log, restore a backup as a new cluster",
            node_list_text(&peers)
        ));
    }

    /// The number of other replicas that must say where their logs end. Each committed entry is on at least
    /// one replica of any group of this size.
    ///
    /// If a write needs only one copy (n = 1), such a group would be all replicas, this node included. But
    /// the answers of all other replicas are enough. A log is repaired at n = 1 only while this node does not
    /// know whether the change to n = 1 is committed. If that change is committed, another node was the
    /// leader, and that node has every committed entry.
    fn log_ends_needed(quorums: Quorums) -> u8 {
        (quorums.replicas() - quorums.quorum() + 1).min(quorums.replicas() - 1)
    }

    /// Asks the other replicas where their logs end. With `pre_vote`, it only asks whether they would answer,
    /// and none of them enters a new term.
    pub(super) fn ask_for_log_ends(&mut self, now: Time, pre_vote: bool) {
        self.leader = None;
        self.role =
            Role::Inquirer(Inquiry { pre_vote, answers: Ballots::default(), highest_position: (0, 0) });
        self.restart_election_timer(now);
        let term = if pre_vote { self.hard_state.term + 1 } else { self.hard_state.term };
        let nonce = self.random.next_u64();
        self.send_to_others(&PeerMessage::Inquire(Inquire { term, pre_vote, question: nonce }));
    }

    pub(super) fn receive_inquire(&mut self, now: Time, from: NodeId, inquire: &Inquire) {
        // A leader's log has every committed entry, so its answer alone is enough (R19).
        if self.is_leader() && inquire.term == self.hard_state.term {
            return self.send_position(from, inquire);
        }
        // A damaged log cannot prove that an entry is absent (R19). And a new term must not depose a leader (R9).
        let is_intact = self.repair_target.is_none() || is_on(Mutant::CorruptCountedAsAbsent);
        if !self.uses_elections() || !self.may_change_hard_state() || !is_intact || self.hears_leader(now) {
            return;
        }
        if inquire.term <= self.hard_state.term {
            // The question names an old term. The answer tells the sender the current one. It must not repeat
            // the number of the question, or the sender could take it for its leader's. This node may have led
            // the term, and have lost committed entries in a restart because its own disk lacked them.
            let unrelated_inquire = Inquire { pre_vote: true, question: !inquire.question, ..*inquire };
            return self.send_position(from, &unrelated_inquire);
        }
        // In the new term, no earlier leader can extend this log after the answer (R19).
        if !inquire.pre_vote {
            self.enter_term(now, inquire.term, None);
        }
        self.send_position(from, inquire);
    }

    fn send_position(&mut self, to: NodeId, inquire: &Inquire) {
        let Inquire { pre_vote, question, .. } = *inquire;
        let term = self.hard_state.term;
        let last_index = self.log.last();
        let last_term = self.log.terms().last_term();
        let position = Position { term, pre_vote, question, last_index, last_term };
        // A leader does not rely on this follower's vote until the follower has stored these entries.
        self.with_progress(to, |progress| progress.repair_target = last_index);
        self.send_ballot(to, PeerMessage::Position(position));
    }

    pub(super) fn receive_position(&mut self, now: Time, from: Ballot, position: &Position) {
        if position.term > self.hard_state.term {
            return self.enter_term(now, position.term, None);
        }
        self.note_leader_log_end(from.member.node, position);
        let term = self.hard_state.term;
        let Role::Inquirer(inquiry) = &mut self.role else { return };
        // A final answer counts only if its sender has entered the term of this inquiry.
        if position.pre_vote != inquiry.pre_vote || !position.pre_vote && position.term != term {
            return;
        }
        inquiry.answers.insert(from);
        inquiry.highest_position = inquiry.highest_position.max((position.last_term, position.last_index));
        let Inquiry { pre_vote, answers, highest_position } = inquiry.clone();
        if !self.has_quorum(&answers, Self::log_ends_needed) {
            return;
        }
        if pre_vote {
            // While its disk is stalled, this node cannot store a new term. It asks again later.
            if self.may_change_hard_state() {
                self.enter_term(now, term + 1, None);
                self.ask_for_log_ends(now, false);
            }
            return;
        }
        self.lower_repair_target(now, highest_position);
    }

    /// Records that no entry after `highest_position` was committed. So the damaged log needs repair only up to there,
    /// even if it was longer before the damage.
    fn lower_repair_target(&mut self, now: Time, highest_position: (Term, Index)) {
        let Some(repair_target) = self.repair_target else { return };
        if highest_position < repair_target {
            self.note(format!(
                "the damaged log needs repair only up to entry {} of term {}, because no later entry was \
                 committed",
                highest_position.1, highest_position.0
            ));
            self.repair_target = Some(highest_position);
            self.forget_lost_members(self.log.last().max(highest_position.1));
            self.outputs.push(Output::Held(Some(highest_position)));
            self.failed_inquiries = 0;
        } else {
            // Another log reaches far enough, so its node can get this vote. The backoff gives that node time.
            self.failed_inquiries += 1;
        }
        self.follow(None);
        self.restart_election_timer(now);
    }
}

pub(super) fn node_list_text(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
