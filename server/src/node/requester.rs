//! The client of a request: where its answer goes, and until when.

use std::time::Duration;

use quorate_protocol::Index;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Refusal, Response};

use super::effects::{ClientId, Effects};
use super::metrics::Call;
use crate::replica::Time;

/// A request that waits for its answer, and the client that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) client: ClientId,
    pub(super) request: u64,
    pub(super) deadline: Option<Time>,
    /// Whether the client can safely send the request again, to any leader. This is true for a write in a
    /// session, and for a request that opens a session.
    pub(super) is_repeatable: bool,
    pub(super) call: Call,
}

impl Requester {
    /// The client that has sent `request`, which arrives now.
    pub(super) fn new(now: Time, client: ClientId, request: &Request<'_>) -> Self {
        let Request { id, deadline_ms, operation } = request;
        Self {
            client,
            request: *id,
            // 0 stands for no deadline.
            deadline: (*deadline_ms > 0).then(|| now + Duration::from_millis((*deadline_ms).into())),
            is_repeatable: match operation {
                Operation::Write { options, .. } => options.session.is_some(),
                operation => matches!(operation, Operation::OpenSession),
            },
            call: Call::new(operation, now),
        }
    }

    pub(super) fn tell(&self, outcome: Outcome<'_>, effects: &mut impl Effects) {
        if let Some(calls) = effects.calls() {
            calls.answered(&self.call, &outcome);
        }
        effects.respond(self.client, &Response { id: self.request, outcome });
    }

    pub(super) fn refuse(&self, refusal: Refusal, effects: &mut impl Effects) {
        self.tell(Outcome::Refused(refusal), effects);
    }

    /// Tells the client that the result is unknown: the write may already be committed, or may be committed
    /// later (R20). `copies` is the number of replicas that are known to hold the write.
    pub(super) fn tell_unknown(&self, index: Index, copies: u8, effects: &mut impl Effects) {
        self.tell(Outcome::Unknown { index, copies }, effects);
    }

    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}
