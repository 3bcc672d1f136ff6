//! Linearizable reads at followers and learners (R46).
//!
//! 1. A read waits for the next question, which [`Replica::ask_for_read_index`] sends to the leader. One question
//!    serves all reads that arrived before it, so the leader's work does not grow with the reads.
//! 2. The leader treats the question like a read of its own (R21), and answers with that read's index.
//! 3. The reads are ready once this node has applied that entry.
//!
//! A question names its sender's term, so it confirms the leader as the answer to a heartbeat round would. If the
//! leader and the sender are a read quorum, the leader therefore needs no round.
//!
//! A leader that cannot answer says nothing. The reads are then given up, and their clients go to the leader.

use std::collections::VecDeque;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::peer::{PeerMessage, ReadIndex, ReadQuestion};
use quorate_protocol::{Index, Member, NodeId};

use crate::support::mutant::{Mutant, is_on};

use super::reads::may_overlap;
use super::{ReadState, ReadTicket, Replica, Role, Time};

/// The reads of a question are given up after this number of election timeouts. A node that lags by more is stale.
const PATIENCE_TIMEOUTS: u32 = 2;

/// The most questions that a leader keeps. It drops further ones. A follower has a few dozen open at most.
const PENDING_MAX: usize = 1024;

/// A linearizable read at a follower. It has the number of the first question that is sent after its arrival.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct QuestionTicket(u64);

/// The questions that this node has asked. Their numbers rise for as long as its process runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Questions {
    /// Whether a read waits for the next question.
    pub(super) is_wanted: bool,
    /// The last number that was used.
    pub(super) last: u64,
    /// The questions whose reads may still wait, oldest first. Those with an index come first.
    pub(super) open: VecDeque<OpenQuestion>,
    /// The reads up to this number are ready.
    pub(super) ready: u64,
    /// The reads up to this number are given up, unless they are ready.
    pub(super) given_up: u64,
    /// The leader's time in its last answer.
    leader_time: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OpenQuestion {
    pub(super) number: u64,
    asked_at: Time,
    /// The leader's answer.
    pub(super) index: Option<Index>,
}

/// A question that this leader has not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingQuestion {
    pub(super) from: NodeId,
    pub(super) question: ReadQuestion,
    pub(super) ticket: ReadTicket,
}

impl OpenQuestion {
    fn is_ready(&self, applied: Index) -> bool {
        self.index.is_some_and(|index| index <= applied)
    }
}

impl Questions {
    /// Gives up the reads that wait. Answers that come later are ignored.
    pub(super) fn give_up(&mut self) {
        self.last += u64::from(std::mem::take(&mut self.is_wanted));
        self.given_up = self.last;
        self.open.clear();
    }

    fn close_ready(&mut self, applied: Index) {
        while let Some(question) = self.open.pop_front_if(|question| question.is_ready(applied)) {
            self.ready = question.number;
        }
    }

    /// Among near replicas, a question waits for the answer to the last one, so that more reads share it.
    fn is_due(&self, now: Time) -> bool {
        let oldest_unanswered = self.open.iter().find(|question| question.index.is_none());
        match (oldest_unanswered, self.open.back()) {
            (Some(oldest), Some(newest)) => may_overlap(now, oldest.asked_at, newest.asked_at),
            _ => true,
        }
    }
}

impl Replica {
    /// Accepts a linearizable read at a follower. Returns `None` if this node has no leader to ask.
    pub(crate) fn request_follower_read(&mut self) -> Option<QuestionTicket> {
        let is_linked = self.leader.is_some_and(|leader| self.connected_peers.contains_key(&leader));
        if !is_linked || !matches!(self.role, Role::Follower(_)) {
            return None;
        }
        if is_on(Mutant::FollowerReadsWithoutAsking) {
            return Some(QuestionTicket(0));
        }
        let questions = &mut self.questions;
        questions.is_wanted = true;
        if is_on(Mutant::FollowerReusesAnswer) && questions.last > questions.given_up {
            return Some(QuestionTicket(questions.last));
        }
        // The leader may have answered an open question before the read arrived, so only the next one counts.
        Some(QuestionTicket(questions.last + 1))
    }

    /// The state of a read that [`request_follower_read`](Self::request_follower_read) has accepted.
    pub(crate) fn follower_read_state(&self, QuestionTicket(number): QuestionTicket) -> ReadState {
        let questions = &self.questions;
        let question = questions.open.iter().find(|question| question.number >= number);
        if number <= questions.ready || question.is_some_and(|question| question.is_ready(self.applied())) {
            ReadState::Ready
        } else if number <= questions.given_up || self.leader.is_none() || self.is_leader() {
            ReadState::Lost
        } else {
            ReadState::Waiting
        }
    }

    /// The leader's time after the arrival of all reads that are ready; `None` if the leader has named none.
    pub(crate) fn leader_time(&self) -> Option<Timestamp> {
        self.questions.leader_time
    }

    /// Sends the next question, if reads wait for it and it is due.
    #[inline]
    pub(super) fn ask_for_read_index(&mut self, now: Time) {
        if self.questions.is_wanted
            && self.questions.is_due(now)
            && let Some(leader) = self.leader
        {
            let questions = &mut self.questions;
            questions.is_wanted = false;
            questions.last += 1;
            let number = questions.last;
            questions.open.push_back(OpenQuestion { number, asked_at: now, index: None });
            let question =
                ReadQuestion { term: self.hard_state.term, process: self.settings.election_seed, number };
            self.send_small(leader, PeerMessage::ReadQuestion(question));
        }
    }

    /// Handles the leader's answer. It also serves the reads of earlier questions, whose answers may be lost.
    pub(super) fn receive_read_index(&mut self, answer: &ReadIndex) {
        // An answer for an earlier process of this node is older than all its reads.
        if answer.question.process != self.settings.election_seed && !is_on(Mutant::AnswerOfEarlierProcess) {
            return;
        }
        let questions = &mut self.questions;
        let answered = questions.open.iter_mut().filter(|open| open.number <= answer.question.number);
        for question in answered.filter(|question| question.index.is_none()) {
            question.index = Some(answer.index);
            questions.leader_time = answer.time;
        }
        questions.close_ready(self.log.applied());
    }

    /// Gives up the reads if the leader has not answered in time, or this node has not applied enough in time.
    pub(super) fn give_up_overdue_reads(&mut self, now: Time) {
        let patience = PATIENCE_TIMEOUTS * self.settings.election_timeout;
        self.questions.close_ready(self.log.applied());
        if self.questions.open.front().is_some_and(|oldest| now.saturating_sub(oldest.asked_at) >= patience) {
            self.questions.give_up();
        }
    }

    /// Drops the questions to and from a node whose link is lost. Its next process may run an older release.
    pub(super) fn drop_read_questions_with(&mut self, node: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.questions.retain(|pending| pending.from != node);
        } else if self.leader == Some(node) {
            self.questions.give_up();
        }
    }

    /// Handles a follower's question like a read at this leader.
    pub(super) fn receive_read_question(&mut self, now: Time, from: Member, question: ReadQuestion) {
        if self.progress_of_sender(now, from, question.term).is_none() {
            return;
        }
        let Ok(index) = self.read_index(now) else { return };
        let ticket = match &self.role {
            Role::Leader(leader) if leader.questions.len() >= PENDING_MAX => return,
            Role::Leader(leader) if self.is_read_quorum_with(leader, from.node) => {
                ReadTicket { term: question.term, round: 0, index }
            }
            _ => ReadTicket { index, ..self.confirm_leadership(now) },
        };
        if let Role::Leader(leader) = &mut self.role {
            leader.questions.push(PendingQuestion { from: from.node, question, ticket });
        }
    }

    /// Answers the questions for which this leader is confirmed. Its caller adds the time to the answers.
    #[cold]
    pub(super) fn answer_read_questions(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let confirmed_round = self.confirmed_round(leader);
        let Role::Leader(leader) = &mut self.role else { return };
        let confirmed: Vec<_> =
            leader.questions.extract_if(.., |pending| pending.ticket.round <= confirmed_round).collect();
        for PendingQuestion { from, question, ticket } in confirmed {
            let answer = ReadIndex { question, index: ticket.index, time: None };
            self.send_small(from, PeerMessage::ReadIndex(answer));
        }
    }
}
