//! Checks the rounds of heartbeats: a replica may only answer rounds that its leader has begun in this term
//! (R21).
//!
//! A leader counts its rounds from 1 in each term, and takes an answer to one round as an answer to all
//! earlier ones. An answer to a future round would therefore confirm reads that the leader has not asked the
//! others about yet.

use std::collections::BTreeMap;

use quorate_protocol::Term;
use quorate_protocol::peer::{PeerMessage, RejectReason};

use crate::sim::world::network::Host;

/// The last round in which a leader has asked each replica, by term.
#[derive(Default)]
pub(super) struct Rounds(BTreeMap<(Term, Host), u64>);

impl Rounds {
    /// Checks a message when it is sent.
    pub(super) fn said(&mut self, from: Host, to: Host, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Append(append) => self.asked(to, append.term, append.round),
            PeerMessage::CheckpointChunk(chunk) => self.asked(to, chunk.term, chunk.round),
            PeerMessage::Ack(ack) => self.answered(from, ack.term, ack.round),
            PeerMessage::CheckpointAck(ack) => self.answered(from, ack.term, ack.round),
            // A refusal with one of these two reasons repeats the leader's round, but has the term of the
            // replica that refuses. So it is no answer to a round of that term.
            PeerMessage::Reject(reject)
                if !matches!(reject.reason, RejectReason::StaleTerm | RejectReason::NotLeader) =>
            {
                self.answered(from, reject.term, reject.round);
            }
            _ => {}
        }
    }

    fn asked(&mut self, host: Host, term: Term, round: u64) {
        let asked = self.0.entry((term, host)).or_default();
        *asked = round.max(*asked);
    }

    fn answered(&self, host: Host, term: Term, round: u64) {
        let (node, asked) = (host + 1, self.0.get(&(term, host)).copied().unwrap_or(0));
        assert!(
            round <= asked,
            "node {node} answers round {round} of term {term}, but was asked in {asked} at most"
        );
    }
}
