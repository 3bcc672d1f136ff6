//! The first try of a call at the leader, which is nearly always its only one.
//!
//! It has no state for retries, and decides nothing. If it does not succeed, it becomes a [`Call`] with the same
//! number in the session, and that handles the answer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quorate_protocol::request::{SessionSequence, Token};

use super::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Link, Outgoing, PendingAnswer};
use crate::cluster::shared::Shared;
use crate::cluster::trace::CallTrace;
use crate::model::reply::Answer;

pub(crate) struct FirstTry<'a> {
    pending: PendingAnswer<Arc<Link>>,
    policy: Policy<'a>,
    trace: CallTrace,
}

impl<'a> FirstTry<'a> {
    /// Begins the try, whose answer wakes `waker`. If that is not possible at once, returns a call that has sent
    /// nothing.
    #[inline]
    pub(crate) fn begin<O: Outgoing>(
        shared: &'a Arc<Shared>,
        deadline: Deadline,
        policy: Policy<'a>,
        operation: impl FnOnce(Option<SessionSequence>) -> O,
        waker: &Waker,
    ) -> Result<Self, Box<Call<'a>>> {
        debug_assert_eq!(policy.target(), Target::Leader);
        // Only a full call can count its timeout from the last progress.
        if deadline.is_bulk {
            return Err(Box::new(Call::new(shared, deadline, policy)));
        }
        let link = shared.leader_link();
        let operation = operation(policy.stamp());
        let mut trace = CallTrace::default();
        trace.note_try(&operation, &link.address);
        match link.try_send(&operation, deadline, waker) {
            Some(pending) => Ok(Self { pending, policy, trace }),
            // The full call meets the same obstacle again, and can wait for a slot or report the error.
            None => Err(Box::new(Call { trace, ..Call::new(shared, deadline, policy) })),
        }
    }

    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        Pin::new(&mut self.pending).poll(cx)
    }

    /// Lets session reads see this committed entry, at the latest once the try is dropped.
    #[inline]
    pub(crate) fn note_seen(&mut self, shared: &Shared, token: Token) {
        self.policy.note_seen(shared, token);
    }

    /// Turns the first try into a full call, which handles `answer` and can retry.
    #[cold]
    pub(crate) fn into_call(
        self,
        shared: &'a Arc<Shared>,
        deadline: Deadline,
        answer: Answer,
    ) -> Box<Call<'a>> {
        let first_try = Some(Box::new((self.pending, answer)));
        Box::new(Call { first_try, trace: self.trace, ..Call::new(shared, deadline, self.policy) })
    }
}
