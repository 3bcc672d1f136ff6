//! The client of a request: where its answer goes, and until when.

use std::time::Duration;

use quorate_protocol::Index;
use quorate_protocol::extension::{self, WriteResult};
use quorate_protocol::response::{Outcome, Receipt, Refusal, Response, SessionError};

use super::effects::{ClientId, Effects};
use super::metrics::Call;
use super::operation::{Operation, Request};
use crate::replica::Time;

/// A request that waits for its answer, and the client that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) client: ClientId,
    pub(super) request: u64,
    pub(super) deadline: Option<Time>,
    timeout_ms: u32,
    /// Whether the client can safely send the request again, to any leader. This is true for a write in a
    /// session, for a request that opens a session, and for the steps of a shard or a region.
    pub(super) is_repeatable: bool,
    is_extension: bool,
    pub(super) may_span_slots: bool,
    pub(super) call: Call,
}

impl Requester {
    /// The client that has sent `request`, which arrives now.
    #[inline(always)]
    pub(super) fn new(now: Time, client: ClientId, request: &Request<'_>) -> Self {
        let Request { id, deadline_ms, is_extension, may_span_slots, operation } = request;
        Self {
            client,
            request: *id,
            deadline: (*deadline_ms > 0).then(|| now + Duration::from_millis((*deadline_ms).into())),
            timeout_ms: *deadline_ms,
            is_repeatable: match operation {
                Operation::Write { options, .. } => options.session.is_some(),
                operation => {
                    matches!(operation, Operation::OpenSession | Operation::Shard(_) | Operation::Region(_))
                }
            },
            is_extension: *is_extension,
            may_span_slots: *may_span_slots,
            call: Call::new(operation, now),
        }
    }

    pub(super) fn tell(&self, outcome: Outcome<'_>, effects: &mut impl Effects) {
        self.tell_about(None, outcome, effects);
    }

    /// Sends an answer about the log entry with this index, which the line about a slow request needs.
    pub(super) fn tell_about(&self, entry: Option<Index>, outcome: Outcome<'_>, effects: &mut impl Effects) {
        if let Some(calls) = effects.calls() {
            calls.answered(&self.call, entry, &outcome);
        }
        effects.respond(self.client, &Response { id: self.request, outcome });
    }

    /// Sends a result in the form in which the request came.
    pub(super) fn tell_result(&self, outcome: extension::Outcome<'_>, effects: &mut impl Effects) {
        use extension::Outcome::{Changes, Page};
        match outcome {
            Page { token, items, more, .. } if !self.is_extension => {
                self.tell(
                    Outcome::Page { token, items: items.into_iter().map(Into::into).collect(), more },
                    effects,
                );
            }
            Changes { through, changes } if !self.is_extension => {
                self.tell(
                    Outcome::Changes { through, changes: changes.into_iter().map(Into::into).collect() },
                    effects,
                );
            }
            outcome => self.tell_extension(None, outcome, effects),
        }
    }

    fn tell_extension(
        &self,
        entry: Option<Index>,
        outcome: extension::Outcome<'_>,
        effects: &mut impl Effects,
    ) {
        if let Some(calls) = effects.calls() {
            calls.answered_extension(&self.call, entry, &outcome);
        }
        effects.respond_extension(self.client, &extension::Response::new(self.request, outcome));
    }

    /// Tells the client that its write is committed. `found` is the value on which a condition has failed.
    #[inline]
    pub(super) fn tell_written(
        &self,
        entry: Index,
        (receipt, result): (Receipt, WriteResult),
        found: Option<&[u8]>,
        effects: &mut impl Effects,
    ) {
        // The answer must have the format of the request, because an older client knows no other. `released`
        // converts the result to the format that all releases know.
        match result.released() {
            _ if self.is_extension => self.tell_extension(
                Some(entry),
                extension::Outcome::Written { receipt, result, found },
                effects,
            ),
            Some(result) => self.tell_about(Some(entry), Outcome::Written { receipt, result }, effects),
            // This is the result of another write with the same number, and by chance the same checksum.
            None => self.refuse(SessionError::SequenceReused.into(), effects),
        }
    }

    pub(super) fn refuse(&self, refusal: Refusal, effects: &mut impl Effects) {
        self.tell(Outcome::Refused(refusal), effects);
    }

    /// Tells the client that the result is unknown: the write may already be committed, or may be committed
    /// later (R20). `copies` is the number of replicas that are known to hold the write.
    pub(super) fn tell_unknown(&self, index: Index, copies: u8, effects: &mut impl Effects) {
        self.tell(Outcome::Unknown { index, copies }, effects);
    }

    /// The whole time that the client allows.
    pub(super) fn timeout(&self) -> Time {
        self.deadline.map_or(Time::MAX, |_| Time::from_millis(self.timeout_ms.into()))
    }

    pub(super) fn age(&self, now: Time) -> Time {
        now.saturating_sub(self.call.arrived)
    }

    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}
