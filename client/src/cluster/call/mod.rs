//! Runs a call: tries one server after the other until there is a result, no time is left, or another try is
//! not allowed.
//!
//! A request stays open until its call ends, and is never sent again on a connection that owes its answer. If a server
//! falls [silent](crate::cluster::silence), the call may ask another one as well, and the first result wins.
//!
//! [`retry`](crate::cluster::retry) decides whether to try again, and [`route`](crate::cluster::route) chooses the
//! server. Neither has a clock or a connection: this module has both.

mod brief;
mod bulk;
mod failure;
mod first;
mod opening;
mod progress;
mod read;
mod watch;

use std::borrow::Borrow;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_lite::future;
use quorate_protocol::request::{SessionSequence, Token};

use crate::cluster::backoff::RetryPauses;
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::link::{Link, Outgoing, PendingAnswer};
use crate::cluster::readers::Purpose;
use crate::cluster::retry::{Attempts, RetryPolicy, TryFailure};
use crate::cluster::session::{Opening, SessionSlot};
use crate::cluster::shared::Shared;
use crate::cluster::trace::CallTrace;
use crate::model::error::Error;
use crate::model::reply::{Answer, Reply};
use crate::model::settings::Consistency;

use brief::BriefLink;
use bulk::BulkTimeout;
pub(crate) use first::FirstTry;
pub(crate) use progress::ProgressCall;
pub(crate) use watch::Detail;

type PendingRequest = PendingAnswer<Arc<Link>>;

/// Which servers may answer a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// The call goes to the leader. Calls that any node could answer, such as `ping`, go to the leader, too,
    /// unless the client may use only the servers that the caller named.
    Leader,
    /// Any replica may answer.
    Any,
}

/// How a call is tried. Under every policy, a call is sent again if it was certainly not carried out.
pub(crate) enum Policy<'a> {
    /// The call does no harm if it is carried out twice, such as a read.
    Harmless(Target),
    /// A read of the application that any replica may answer.
    ReplicaRead(Consistency),
    /// A harmless question to the leader that must not cost it a lasting connection. If a connection has to be
    /// opened, it is closed afterwards. The call fails at once if the server has too many connections.
    Brief,
    /// A change that has the same effect however often it is made.
    Idempotent,
    /// A write with a number in a session. It happens only once, however often it is sent.
    ExactlyOnce(SessionSlot<'a>),
    /// A change that is not sent again after a try that may have carried it out.
    AtMostOnce,
    /// Like `AtMostOnce`, for a change that has failed if the server answers "not ready".
    AtMostOnceIfReady,
}

impl Policy<'_> {
    #[inline]
    pub(crate) fn target(&self) -> Target {
        match self {
            Self::Harmless(target) => *target,
            Self::ReplicaRead(_) => Target::Any,
            _ => Target::Leader,
        }
    }

    fn retry_policy(&self) -> RetryPolicy {
        match self {
            Self::Harmless(_) | Self::ReplicaRead(_) | Self::Brief => RetryPolicy::Harmless,
            Self::Idempotent => RetryPolicy::Idempotent,
            Self::ExactlyOnce(slot) => RetryPolicy::InSession(slot.write_id),
            Self::AtMostOnce | Self::AtMostOnceIfReady => RetryPolicy::Never,
        }
    }

    /// Lets later session reads of the client see this committed entry.
    #[inline]
    fn note_seen(&mut self, shared: &Shared, token: Token) {
        match self {
            // The slot tells `sessions` when it is dropped. It has to lock them then anyway.
            Self::ExactlyOnce(slot) => slot.seen_position = token,
            _ => shared.sessions.note_seen(token),
        }
    }

    /// The session and sequence number that the next try has to carry.
    fn stamp(&self) -> Option<SessionSequence> {
        match self {
            Self::ExactlyOnce(slot) => Some(slot.stamp),
            _ => None,
        }
    }
}

pub(crate) struct Call<'a> {
    shared: &'a Arc<Shared>,
    deadline: Deadline,
    policy: Policy<'a>,
    attempts: Attempts,
    /// The pauses between the tries of this call. `None` until the call has to pause for the first time.
    /// Boxed, as most calls never pause.
    pauses: Option<Box<RetryPauses>>,
    /// Which servers may answer the next try.
    target: Target,
    /// Whether a try at the leader has failed.
    has_leader_failed: bool,
    /// Whether a server has answered a try, though with no result.
    was_answered: bool,
    /// Whether the last try has got no connection in time.
    lacks_connection: bool,
    brief_links: Vec<BriefLink>,
    /// The requests that are still open at silent servers.
    unanswered_requests: Vec<PendingRequest>,
    /// The link to the server for which this read has waited, because there was no connection or no capacity for
    /// more requests. That server can take the read now, so the next try goes there.
    preferred_link: Option<Arc<Link>>,
    /// The link to the last replica that has refused this read as "not ready".
    unready_replica: Option<Arc<Link>>,
    /// Only for a call that opens a session: where the call reports its errors to the writes that wait for
    /// the session.
    opening: Option<&'a Opening>,
    /// How a [`FirstTry`] has ended, until the call has handled that.
    first_try: Option<Box<(PendingRequest, Answer)>>,
    /// Only for a call of bulk work, from its first try on.
    bulk: Option<Box<BulkTimeout>>,
    trace: CallTrace,
}

impl<'a> Call<'a> {
    #[inline]
    pub(crate) fn new(shared: &'a Arc<Shared>, mut deadline: Deadline, policy: Policy<'a>) -> Self {
        let target = policy.target();
        // A replica may lack an entry that a read needs, while another one has it.
        deadline.has_fallback_replica = target == Target::Any && shared.server_count() > 1;
        Self {
            shared,
            deadline,
            attempts: Attempts::new(policy.retry_policy()),
            policy,
            pauses: None,
            target,
            has_leader_failed: false,
            was_answered: false,
            lacks_connection: false,
            brief_links: Vec::new(),
            unanswered_requests: Vec::new(),
            preferred_link: None,
            unready_replica: None,
            opening: None,
            first_try: None,
            bulk: None,
            trace: CallTrace::default(),
        }
    }

    /// Runs a call that sends the same operation in each try.
    pub(crate) fn run<O: Outgoing>(&mut self, operation: &O) -> impl Future<Output = Result<Reply, Error>> {
        self.run_tries::<O, _>(move |_| operation)
    }

    /// Runs a write. `operation` makes it for each try, with its number in a session.
    pub(crate) async fn write<O: Outgoing>(
        &mut self,
        operation: &impl Fn(Option<SessionSequence>) -> O,
    ) -> Result<Reply, Error> {
        let reply = self.run_tries::<O, O>(|call| operation(call.policy.stamp())).await?;
        let Some((receipt, is_committed)) = reply.receipt() else {
            return Err(self.attempts.bad_answer());
        };
        // If the write is committed, later session reads of this client must see it. This does not apply to an
        // uncommitted write, because a failover may still drop it.
        if is_committed {
            self.policy.note_seen(self.shared, Token { term: receipt.term, index: receipt.index });
        }
        Ok(reply)
    }

    /// Makes one try after the other, until one has a result or [`Self::retry_or_end`] ends the call.
    async fn run_tries<O: Outgoing, B: Borrow<O>>(
        &mut self,
        operation: impl Fn(&Self) -> B,
    ) -> Result<Reply, Error> {
        // The short path may have sent the request, so its answer counts like that of any other try.
        match self.first_try.take().map(|first| *first) {
            Some((_, Answer::Reply(reply))) => return Ok(reply),
            Some((pending, Answer::Silent)) => self.handle_silence(pending),
            Some((pending, answer)) => Box::pin(self.retry_or_end(&pending.link, answer)).await?,
            None => {}
        }
        loop {
            if let Some(until) = self.prefer_reader() {
                self.preferred_link =
                    Some(Box::pin(self.shared.await_reader(self.policy.read_purpose(), until)).await);
                self.deadline.refresh();
            }
            let mut link = self.choose_link();
            let timed_request = self.begin_read_at(&link);
            let operation = operation(self);
            // The rare paths are boxed, so that the future stays small for calls that succeed at once.
            let answer = match self.policy {
                Policy::Brief if !link.is_connected() => {
                    Box::pin(self.ask_on_brief_link(&link, operation.borrow())).await
                }
                _ => self.ask(&mut link, operation.borrow()).await,
            };
            if let (Some(bulk), Ok(answer)) = (&mut self.bulk, &answer) {
                bulk.note_answer(&link, answer);
                if !matches!(answer, Answer::Reply(_)) {
                    // The timeout only bounds the wait for the next try. `bulk` decides whether there is one.
                    self.deadline = self.deadline.for_next_step();
                }
            }
            // The answer may be that of a server which was asked earlier, and was silent.
            if let (Some((server_index, request)), Ok(Answer::Reply(_) | Answer::Refused(_))) =
                (timed_request, &answer)
                && server_index == link.server_index
            {
                link.note_timed_answer(request);
            }
            match answer.or_else(|error| self.handle_send_error(error))? {
                Answer::Reply(reply) => {
                    match (self.target, &reply) {
                        (Target::Any, _) => self.shared.note_answered_read(&link),
                        // A follower does not redirect this request, so only its status shows who leads.
                        (Target::Leader, Reply::Status(status)) => self.shared.note_status(&link, status),
                        (Target::Leader, _) => {}
                    }
                    return Ok(reply);
                }
                // Silence needs no pause: the next try waits for the same answer, or asks another server.
                Answer::Silent => {}
                answer => Box::pin(self.retry_or_end(&link, answer)).await?,
            }
        }
    }

    /// Sends the request, unless this server owes its answer already, and waits for that answer. If a server that was
    /// asked earlier has a result first, `link` becomes that one's.
    async fn ask(&mut self, link: &mut Arc<Link>, operation: &impl Outgoing) -> Result<Answer, Error> {
        // A change that must not be repeated keeps waiting for its open request, whichever server was chosen.
        let may_repeat = self.policy.retry_policy() != RetryPolicy::Never;
        let open_request = self
            .unanswered_requests
            .iter()
            .position(|request| Arc::ptr_eq(&request.link, link) || !may_repeat);
        let mut pending = match open_request {
            Some(index) => self.unanswered_requests.swap_remove(index),
            None => {
                if !self.unanswered_requests.is_empty() {
                    // A silent server may still carry out the request, so a refusal no longer proves that the call had
                    // no effect.
                    self.attempts.note_failure(TryFailure::Late);
                    self.trace.note_failure(&TryFailure::Late);
                }
                let Some(deadline) = self.deadline_of_try(operation) else { return Ok(Answer::LateUnsent) };
                self.trace.note_try(operation, &link.address);
                match Link::send(link.clone(), operation, deadline).await? {
                    Ok(pending) => pending,
                    Err(answer) => return Ok(answer),
                }
            }
        };
        link.clone_from(&pending.link);
        // The link enforces only fixed deadlines, and the timeout of bulk work restarts with each progress.
        let stall_timer = self.bulk.as_ref().map(|bulk| Box::pin(bulk.wait_for_stall(self.shared)));
        let answer = future::or(poll_fn(|cx| self.poll_unanswered(link, cx)), &mut pending);
        let answer = match stall_timer {
            None => answer.await,
            Some(stall_timer) => within(stall_timer, answer).await.unwrap_or_else(|| bulk::expire(&pending)),
        };
        if matches!(answer, Answer::Silent) {
            self.handle_silence(pending);
        }
        Ok(answer)
    }

    /// Returns the deadline of a try that begins now, or none if bulk work has to give up.
    fn deadline_of_try(&mut self, operation: &impl Outgoing) -> Option<Deadline> {
        if !self.deadline.is_bulk {
            return Some(self.deadline);
        }
        let bulk =
            self.bulk.get_or_insert_with(|| BulkTimeout::new(self.deadline.timeout, operation.data_bytes()));
        bulk.begin_try(self.shared, self.deadline)
    }

    /// Waits for a result from a server that was silent. Its other answers no longer matter.
    fn poll_unanswered(&mut self, link: &mut Arc<Link>, cx: &mut Context<'_>) -> Poll<Answer> {
        // In reverse order, `swap_remove` moves only requests that were polled already.
        for index in (0..self.unanswered_requests.len()).rev() {
            match Pin::new(&mut self.unanswered_requests[index]).poll(cx) {
                Poll::Pending | Poll::Ready(Answer::Silent) => {}
                Poll::Ready(answer) => {
                    let request = self.unanswered_requests.swap_remove(index);
                    if matches!(answer, Answer::Reply(_)) {
                        link.clone_from(&request.link);
                        return Poll::Ready(answer);
                    }
                }
            }
        }
        Poll::Pending
    }

    /// Lets the next try choose a server again. The request at the silent one stays open if it may have been sent.
    fn handle_silence(&mut self, pending: PendingRequest) {
        // An unsent request keeps its place in the queue, unless there is a better server.
        if !self.prefers_other_server(&pending.link) || !pending.withdraw() {
            self.unanswered_requests.push(pending);
        }
    }

    /// Whether the next try would go to another server than this silent one.
    fn prefers_other_server(&mut self, silent_link: &Arc<Link>) -> bool {
        self.deadline.refresh();
        self.target = self.policy.target();
        let next_link = self.choose_link();
        let is_other_server = !Arc::ptr_eq(&next_link, silent_link);
        // Choosing again could give a read a different replica.
        self.preferred_link = Some(next_link);
        is_other_server
    }

    /// Handles an error that kept a try from being sent. Usually the call ends with this error. There is one
    /// exception: if too many calls are in flight, a write that may already have happened is tried again.
    fn handle_send_error(&self, error: Error) -> Result<Answer, Error> {
        match (error, &self.policy) {
            (Error::InFlight, Policy::ExactlyOnce(_)) if self.attempts.is_outcome_unknown() => {
                Ok(Answer::Full)
            }
            (error, _) => Err(self.attempts.error_or_unknown(error)),
        }
    }

    fn choose_link(&mut self) -> Arc<Link> {
        // Of the replicas that a read has dialled, the first that answers gets it.
        if self.lacks_connection
            && self.policy.target() == Target::Any
            && let Some(link) = self.shared.connected_reader()
        {
            self.target = Target::Any;
            self.preferred_link = Some(link);
        }
        match self.target {
            // Find the leader again for each try: another one may be known by now.
            Target::Leader => self.shared.leader_link(),
            // Prefer the server that has just accepted a connection for this read, because another server
            // might hang.
            Target::Any => {
                let choose = || self.shared.reader(Purpose::Other, self.deadline.refreshed_at()).link;
                self.preferred_link.take().unwrap_or_else(choose)
            }
        }
    }
}
