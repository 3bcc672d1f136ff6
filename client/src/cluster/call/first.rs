//! The first try of a call, which is nearly always its only one.
//!
//! It has no state for retries, and decides nothing. If it does not succeed, it becomes a [`Call`] with the same
//! number in the session, and that handles the answer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quorate_protocol::request::{Consistency, SessionSequence, Token};

use super::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Link, Outgoing, PendingAnswer, TimedRequest};
use crate::cluster::route::Confidence;
use crate::cluster::shared::Shared;
use crate::cluster::trace::{self, CallTrace};
use crate::model::reply::Answer;

pub(crate) struct FirstTry<'a> {
    pending: PendingAnswer<Arc<Link>>,
    policy: Policy<'a>,
    /// Which servers this try was made for.
    target: Target,
    /// Only for a read that any replica may answer.
    timed_request: Option<TimedRequest>,
    trace: CallTrace,
}

impl<'a> FirstTry<'a> {
    /// Begins a try at the leader, whose answer wakes `waker`. If that is not possible at once, returns a call that has
    /// sent nothing.
    #[inline]
    pub(crate) fn begin<O: Outgoing>(
        shared: &'a Arc<Shared>,
        deadline: Deadline,
        policy: Policy<'a>,
        operation: impl FnOnce(Option<SessionSequence>) -> O,
        waker: &Waker,
    ) -> Result<Self, Box<Call<'a>>> {
        debug_assert_eq!(policy.target(), Target::Leader);
        let operation = operation(policy.stamp());
        Self::send(shared, shared.leader_link(), deadline, policy, &operation, waker)
    }

    /// Like [`begin`](Self::begin), for a read that any replica may answer.
    #[inline]
    pub(crate) fn begin_at_replica<O: Outgoing>(
        shared: &'a Arc<Shared>,
        mut deadline: Deadline,
        policy: Policy<'a>,
        consistency: Consistency,
        operation: impl FnOnce(Consistency) -> O,
        waker: &Waker,
    ) -> Result<Self, Box<Call<'a>>> {
        let reader = shared.reader(policy.read_purpose(), deadline.refreshed_at());
        if reader.confidence != Confidence::Sure {
            return Err(Box::new(Call::new(shared, deadline, policy)));
        }
        deadline.has_fallback_replica = reader.has_fallback;
        let target =
            if reader.is_leader && consistency.is_linearizable() { Target::Leader } else { Target::Any };
        let timed_request = Some(reader.link.time_request(deadline.refreshed_at()));
        let operation = operation(target.consistency(consistency));
        let first = Self::send(shared, reader.link, deadline, policy, &operation, waker)?;
        Ok(Self { target, timed_request, ..first })
    }

    #[inline]
    fn send(
        shared: &'a Arc<Shared>,
        link: Arc<Link>,
        deadline: Deadline,
        policy: Policy<'a>,
        operation: &impl Outgoing,
        waker: &Waker,
    ) -> Result<Self, Box<Call<'a>>> {
        // Only a full call can count its timeout from the last progress.
        if deadline.is_bulk {
            return Err(Box::new(Call::new(shared, deadline, policy)));
        }
        let mut trace = CallTrace::default();
        trace.note_try(operation, &link.address);
        match link.try_send(operation, deadline, waker) {
            Some(pending) => Ok(Self { pending, policy, target: Target::Leader, timed_request: None, trace }),
            // The full call meets the same obstacle again, and can wait for a slot or report the error.
            None => Err(Box::new(Call { trace, ..Call::new(shared, deadline, policy) })),
        }
    }

    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        Pin::new(&mut self.pending).poll(cx)
    }

    /// Notes that the try has succeeded. Session reads see the committed entry `seen`, at the latest once the try is
    /// dropped.
    #[inline]
    pub(crate) fn note_result(&mut self, shared: &Shared, seen: Token) {
        self.policy.note_seen(shared, seen);
        if let Some(request) = self.timed_request {
            self.pending.link.note_timed_answer(request);
        }
        trace::call_ended(shared, self.target, None);
    }

    /// Turns the first try into a full call, which handles `answer` and can retry.
    #[cold]
    pub(crate) fn into_call(
        self,
        shared: &'a Arc<Shared>,
        deadline: Deadline,
        answer: Answer,
    ) -> Box<Call<'a>> {
        if let (Some(request), Answer::Refused(_)) = (self.timed_request, &answer) {
            self.pending.link.note_timed_answer(request);
        }
        let first_try = Some(Box::new((self.pending, answer)));
        Box::new(Call {
            first_try,
            target: self.target,
            trace: self.trace,
            ..Call::new(shared, deadline, self.policy)
        })
    }
}
