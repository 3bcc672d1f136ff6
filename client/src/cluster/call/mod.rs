//! Runs a call: tries one server after the other until there is a result, no time is left, or another try is
//! not allowed.
//!
//! [`retry`](crate::cluster::retry) decides whether to try again, and [`route`](crate::cluster::route) chooses the server.
//! Neither has a clock or a connection: this module has both.

mod failure;
mod opening;
mod progress;
mod watch;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Refusal, SessionError};

use crate::cluster::backoff::Pauses;
use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Link, Outgoing};
use crate::cluster::retry::{Attempts, RetryPolicy};
use crate::cluster::session::{AckLevel, Opening, SessionSlot};
use crate::cluster::shared::Shared;
use crate::model::error::Error;
use crate::model::reply::{Answer, Reply, Written};

pub(crate) use progress::ProgressCall;

/// The longest time for the first try of a call that any replica may answer. A replica that is cut off from
/// the leader may wait in vain for the log entry that a read needs. After this time, the client asks another
/// replica, which may have the entry. The time is long enough to receive the largest value over 1 Mbit/s.
const ANY_TRY_MAX: Duration = Duration::from_secs(10);

/// Which servers may answer a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// The call goes to the leader. Calls that any node could answer, such as `ping`, go to the leader, too,
    /// unless the client may use only the servers that the caller named.
    Leader,
    /// Any replica may answer.
    Any,
}

/// Whether a call is retried when a server refuses it because the server is not ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotReadyRetry {
    /// Do not retry: return the refusal to the caller.
    Never,
    UntilReady,
}

/// One call in progress.
pub(crate) struct Call<'a> {
    shared: &'a Arc<Shared>,
    deadline: Deadline,
    attempts: Attempts,
    /// The pauses between the tries of this call. `None` until the call has to pause for the first time.
    /// Boxed, as most calls never pause.
    pauses: Option<Box<Pauses>>,
    /// Which servers may answer the call.
    allowed: Target,
    /// Which servers may answer the next try.
    target: Target,
    /// Whether a try at the leader has failed.
    leader_failed: bool,
    /// The longest time for one try. It doubles after each try that was too short.
    try_max: Duration,
    /// The link to the server for which this read has waited, because there was no connection or no room for
    /// more requests. That server can take the read now, so the next try goes there.
    waited_at: Option<Arc<Link>>,
    /// The link to the last replica that has refused this read as "not ready".
    not_ready: Option<Arc<Link>>,
    /// Only for a call that opens a session: where the call reports its errors to the writes that wait for
    /// the session.
    opening: Option<&'a Opening>,
}

impl<'a> Call<'a> {
    pub(crate) fn new(
        shared: &'a Arc<Shared>,
        deadline: Deadline,
        target: Target,
        repeat: RetryPolicy,
    ) -> Self {
        Self {
            shared,
            deadline,
            attempts: Attempts::new(repeat),
            pauses: None,
            allowed: target,
            target,
            leader_failed: false,
            try_max: if target == Target::Any { ANY_TRY_MAX } else { Duration::MAX },
            waited_at: None,
            not_ready: None,
            opening: None,
        }
    }

    /// Runs a call that does no harm if it is carried out twice. So the call may be sent again without a
    /// session.
    pub(crate) fn run(self, operation: Operation<'_>) -> impl Future<Output = Result<Reply, Error>> {
        self.repeat(Request { id: 0, deadline_ms: 0, operation })
    }

    /// Like [`run`](Self::run), for any kind of request.
    pub(crate) async fn repeat(mut self, mut request: impl Outgoing) -> Result<Reply, Error> {
        loop {
            let link = self.choose();
            let began = Instant::now();
            let answer = link.exchange(&mut request, self.deadline.of_try(self.try_max)).await;
            match answer.map_err(|error| self.attempts.or_unknown(error))? {
                Answer::Reply(reply) => {
                    match (self.target, &reply) {
                        (Target::Any, _) => self.shared.measured(&link, began.elapsed()),
                        (Target::Leader, Reply::Status(status)) => self.shared.note_status(&link, status),
                        (Target::Leader, _) => {}
                    }
                    return Ok(reply);
                }
                answer => Box::pin(self.after(&link, answer)).await.map(drop)?,
            }
        }
    }

    /// Runs a call that is sent again only if the server has certainly not carried it out.
    pub(crate) async fn run_once(
        mut self,
        operation: Operation<'_>,
        retry: NotReadyRetry,
    ) -> Result<Reply, Error> {
        let mut request = Request { id: 0, deadline_ms: 0, operation };
        loop {
            let link = self.choose();
            match link.exchange(&mut request, self.deadline).await? {
                Answer::Reply(reply) => return Ok(reply),
                Answer::Refused(refusal @ Refusal::NotReady(_)) if retry == NotReadyRetry::Never => {
                    return Err(Error::Refused(refusal));
                }
                answer => Box::pin(self.after(&link, answer)).await.map(drop)?,
            }
        }
    }

    /// Runs a call like [`run`](Self::run). If a connection has to be opened for this call, it is closed
    /// afterwards. The call fails at once if a server refuses because it has too many connections.
    pub(crate) async fn run_briefly(mut self, operation: Operation<'_>) -> Result<Reply, Error> {
        let mut request = Request { id: 0, deadline_ms: 0, operation };
        loop {
            let link = self.choose();
            match self.shared.ask_briefly(&link, &mut request, self.deadline).await? {
                Answer::Reply(reply) => return Ok(reply),
                // Each further try would make another connection to the server that already has too many.
                Answer::Unsent(why) if why.ends_with(&HelloRefusal::TooManyConnections.to_string()) => {
                    return Err(Error::Unreachable(why));
                }
                answer => Box::pin(self.after(&link, answer)).await.map(drop)?,
            }
        }
    }

    /// Runs a write until it has a result. If the client uses sessions, the write gets a sequence number in a
    /// session, so that it happens only once even if it is sent again.
    pub(crate) async fn write(
        &mut self,
        request: &mut Request<'_>,
        ack_level: AckLevel,
    ) -> Result<Written, Error> {
        let mut session_slot = self.take_session_slot(ack_level).await?;
        loop {
            // Find the leader again for each try: another one may be known by now.
            let link = self.shared.leader_link();
            if let Operation::Write { options, .. } = &mut request.operation {
                options.session = session_slot.as_ref().map(|slot| slot.stamp);
            }
            let deadline = match (&session_slot, ack_level) {
                (Some(_), AckLevel::Commit) => self.deadline.of_try(self.try_max),
                // Give this try all of the remaining time. A write without a session may get no second try.
                // And if a write waits for more replicas than can be reached, the server answers only at the
                // deadline.
                _ => self.deadline,
            };
            let answer = link.exchange(request, deadline).await.or_else(|error| self.begin_failed(error))?;
            match answer {
                Answer::Reply(Reply::Written(written)) => {
                    // If the write is committed, later session reads of this client must see it. This does
                    // not apply to an uncommitted write, because a failover may still drop it.
                    if written.result.is_some() {
                        let token = written.token().0;
                        match &mut session_slot {
                            // The slot passes the write's log position to `sessions` when it is dropped. Its
                            // `drop` locks `sessions` anyway, so no extra lock is needed here.
                            Some(slot) => slot.seen = token,
                            None => self.shared.sessions.saw(token),
                        }
                    }
                    return Ok(written);
                }
                Answer::Reply(_) => return Err(self.attempts.bad_answer()),
                // Boxed, so that the future stays small for writes that succeed at once.
                answer => Box::pin(self.after_write(&link, answer, &mut session_slot)).await?,
            }
        }
    }

    /// Gets a sequence number for the write in a session. Opens a session if there is none. Returns none if
    /// the client uses no sessions.
    async fn take_session_slot(&mut self, ack_level: AckLevel) -> Result<Option<SessionSlot<'a>>, Error> {
        if !self.shared.settings.exactly_once {
            return Ok(None);
        }
        // The clock was just read to set the deadline, so that reading (`looked_at`) serves as the current
        // time.
        let session_slot = match self.shared.sessions.begin_write(ack_level, self.deadline.looked_at()) {
            Ok(session_slot) => session_slot,
            // Boxed, so that the future stays small for writes that get their number at once.
            Err(_) => Box::pin(self.wait_for_session_slot(ack_level)).await?,
        };
        self.attempts.set_write_id(session_slot.write_id);
        Ok(Some(session_slot))
    }

    /// Handles an error that kept a try from being sent. Usually the call ends with this error. There is one
    /// exception: if too many calls are in flight, a write that may already have happened is tried again.
    fn begin_failed(&self, error: Error) -> Result<Answer, Error> {
        match error {
            Error::InFlight if self.attempts.is_unknown() => Ok(Answer::Full),
            error => Err(self.attempts.or_unknown(error)),
        }
    }

    /// Handles a try of a write that had no result. If the session has ended, gets a sequence number for the
    /// write in another session.
    async fn after_write(
        &mut self,
        link: &Arc<Link>,
        answer: Answer,
        session_slot: &mut Option<SessionSlot<'a>>,
    ) -> Result<(), Error> {
        if let Some(slot) = session_slot
            && matches!(answer, Answer::Refused(Refusal::Session(SessionError::Expired)))
        {
            // Later writes need another session, even if the outcome of this write stays unknown.
            self.shared.sessions.expired(slot.write_id.session);
        }
        if self.after(link, answer).await? {
            let left = session_slot.take().expect("only a session can have ended");
            *session_slot = self.take_session_slot(left.ack_level).await?;
        }
        Ok(())
    }

    fn choose(&mut self) -> Arc<Link> {
        match self.target {
            // Find the leader again for each try: another one may be known by now.
            Target::Leader => self.shared.leader_link(),
            // Prefer the server that has just accepted a connection for this read, because another server
            // might hang.
            Target::Any => self.waited_at.take().unwrap_or_else(|| self.shared.read_link()),
        }
    }
}
