//! How messages travel: at any time, or at once or never.
//!
//! # Why prompt messages miss nothing
//!
//! Suppose that a message arrives late and still has an effect. It could just as well have arrived when it
//! was sent, unless its receiver did something meanwhile because of a later message:
//!
//! - An **append** has an effect only while its receiver has promised no later term. Until then the receiver
//!   hears only that leader, on the same link and after the append. Its other events (a sync, a crash, an
//!   answer) have the same result if the append's entries are already waiting for the disk.
//! - A **request** for a vote, or for the end of a log, has an effect only if its receiver has promised no
//!   later term and has heard no node of the sender's term. Messages from leaders of earlier terms do not
//!   depend on the request. So they could have arrived before the sender campaigned.
//! - An **answer** is counted together with others, and only the highest one matters. If it commits an entry,
//!   the entry was durable on n disks when the last answer was sent. If a late answer would break a rule, an
//!   early one would break it, too. The same applies to votes: until a vote arrives, the candidate only
//!   receives other votes, or is no longer a candidate.
//! - A **lost answer** has the same effect on the leader as a missing sync or a lost question. Whether a
//!   follower has synced without reporting it matters to no other node before the next leader contacts the
//!   follower, and it can still sync until then. So only votes are lost, and answers if reads wait for them.
//!
//! None of this depends on the members among which a receiver counts votes and answers. It learns of changes
//! from appends. Nodes that are no members vote as the others do.
//!
//! Prompt messages cannot show a leader that continues to write before an answer arrives. There, a follower
//! learns of a commit together with an entry that it has not synced. They also cannot show several pending
//! mismatches. And a node whose disk was replaced forgets its hard state. So it may answer the late append of
//! one leader after it has voted for the next one. Therefore models with replaced disks also explore one late
//! message. Tests compare the reachable states of both kinds of network, and the models with lower limits
//! include late messages. Even with prompt messages, a limited number of appends and answers may be delayed,
//! and arrive at any later time or never ([`Counts::delays`]).

use std::sync::Arc;

use quorate_protocol::peer::PeerMessage;

use super::*;

/// The times at which messages arrive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Network {
    /// Messages arrive at any time or never, in order on each link.
    InOrder,
    /// Messages arrive at any time or never, in any order.
    Unordered,
    /// Messages arrive before any other event, or never. Once an append or its answer is lost, all later
    /// messages on that link are lost until the leadership ends. A follower's question about reads, or the
    /// answer to it, is lost alone.
    Prompt,
}

impl State {
    /// The messages that may arrive next on each link.
    pub(super) fn heads(&self, network: Network) -> impl Iterator<Item = &Arc<Envelope>> {
        let is_behind = move |at: usize| {
            let is_ahead = |other: &Arc<Envelope>| is_on_link_of(&self.sent[at], other);
            network != Network::Unordered && self.sent[..at].iter().any(is_ahead)
        };
        self.sent.iter().enumerate().filter(move |(at, _)| !is_behind(*at)).map(|(_, sent)| sent)
    }

    /// Removes a pending message.
    pub(super) fn take(&mut self, message: &Arc<Envelope>) -> Option<()> {
        for messages in [&mut self.sent, &mut self.late] {
            if let Some(at) = messages.iter().position(|sent| sent == message) {
                messages.remove(at);
                return Some(());
            }
        }
        None
    }
}

impl Small {
    /// Whether the search must try a sync as a step of its own, because another node may learn of the sync.
    /// Otherwise the sync can just as well happen right before the next message.
    pub(super) fn may_sync(&self, state: &State, at: usize) -> bool {
        let own = &state.nodes[at].replica;
        let is_told = |leader: usize| {
            let replica = &state.nodes[leader].replica;
            replica.is_leader() && replica.term() == own.term() && !state.cut.has(at, leader)
        };
        self.network != Network::Prompt
            || own.leader().is_some_and(|leader| is_told(place(leader)))
            || state.late.iter().any(|late| place(late.to) == at)
    }

    /// Delivers or loses all votes at once. The search need not try other orders: until a vote arrives, a
    /// candidate only receives other votes, or is no longer a candidate.
    fn deliver_votes(&self, state: &mut State, lost: bool) {
        while let Some(first) = state.sent.iter().position(|sent| sent.is_vote()) {
            let message = state.sent.remove(first);
            if !lost {
                self.apply(state, place(message.to), &Event::Receive { message });
            }
        }
    }

    /// Delivers pending votes and answers at once, if the search need not try other times for them.
    pub(super) fn settle(&self, state: &mut State, loses_vote: bool) {
        if !self.has_pre_votes {
            self.deliver_votes(state, loses_vote);
        }
        let are_answers_sure = !self.has_reads() && state.used.delays == self.most.delays;
        if self.network == Network::Prompt && are_answers_sure {
            self.deliver_answers(state);
        }
    }

    /// Delivers the answers in the order in which they were sent. The search need not try other orders.
    /// Several answers are pending at a time only after questions about where logs match, and these answers
    /// commit nothing.
    fn deliver_answers(&self, state: &mut State) {
        while let Some(first) = state.sent.iter().position(|sent| sent.is_answer()) {
            let message = state.sent.remove(first);
            self.apply(state, place(message.to), &Event::Receive { message });
        }
    }

    pub(super) fn push_arrivals(&self, state: &State, message: &Arc<Envelope>, steps: &mut Vec<Step>) {
        let gets_vote = message.is_request() && !self.has_pre_votes;
        for loses_vote in [false, true].into_iter().take(1 + usize::from(gets_vote)) {
            steps.push(Step::Arrives { message: message.clone(), loses_vote });
        }
        if message.is_about_reads() && state.used.repeats < self.most.repeats {
            steps.push(Step::Repeated(message.clone()));
        }
    }

    /// Adds the steps in which a pending message arrives, is lost or is delayed. Questions (all messages
    /// except acknowledgements and refusals) go before answers. The search need not try other orders, because
    /// the receiver of a question hears no other node meanwhile, and its own answer is delivered later.
    pub(super) fn prompt_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let question = state.sent.iter().find(|sent| !sent.is_answer());
        let append = question.filter(|question| !question.is_request());
        if let Some(at) = append.map(|append| place(append.to))
            && !state.nodes[at].disk.submitted.is_empty()
            && !self.may_sync(state, at)
        {
            steps.push(Step::Happens { at, event: Event::Sync });
        }
        let is_next = |sent: &&Arc<Envelope>| question.is_none_or(|question| sent.to == question.to);
        for message in state.heads(self.network).filter(is_next) {
            self.push_arrivals(state, message, steps);
            if !message.is_answer() || self.has_reads() {
                steps.push(Step::Lost(message.clone()));
            }
            if state.used.delays < self.most.delays && !message.is_request() {
                steps.push(Step::Delayed(message.clone()));
            }
        }
    }

    /// Whether a message can have no effect any more, or only a refusal. That is so if its receiver has
    /// promised a higher term, no longer has the role for which the message is meant, or already has the role
    /// to which the message would lead.
    pub(super) fn says_nothing(&self, envelope: &Envelope, to: &Node) -> bool {
        let (hard_state, is_leader) = (to.replica.hard_state(), to.replica.is_leader());
        let is_answer_to_old = |term| term < hard_state.term || term == hard_state.term && !is_leader;
        match envelope.message.to_wire() {
            PeerMessage::Append(append) => self.forgets && append.term < hard_state.term,
            PeerMessage::RequestVote(request) if request.pre_vote => false,
            PeerMessage::RequestVote(request) => {
                // If another directory of the sender has got the vote, it is up to the core to refuse.
                let is_for_another = hard_state.voted_for.is_some_and(|node| node != envelope.from);
                let has_voted = request.term == hard_state.term && is_for_another;
                self.forgets && (request.term < hard_state.term || has_voted)
            }
            PeerMessage::Vote(vote) if vote.pre_vote => false,
            PeerMessage::Vote(vote) => {
                let counts = vote.granted && to.replica.is_candidate();
                vote.term < hard_state.term || vote.term == hard_state.term && !counts
            }
            PeerMessage::Ack(ack) => {
                self.mutant != Some(Mutant::AckWithoutTerm) && is_answer_to_old(ack.term)
            }
            PeerMessage::Reject(reject) => is_answer_to_old(reject.term),
            _ => false,
        }
    }
}
