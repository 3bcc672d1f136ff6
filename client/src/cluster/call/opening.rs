//! Opens a client's session, in which a write can be sent again without happening twice.
//!
//! A background task opens one session for all writes that wait for it. No write does this itself: the
//! application might stop polling that write, and all other writes would then be stuck.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::SessionId;
use quorate_protocol::request::Operation;
use quorate_protocol::response::Refusal;

use super::{Call, Policy, Target};
use crate::cluster::changes::ChangeListener;
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::retry::SequenceError;
use crate::cluster::session::{AckLevel, Opening, SessionSlot};
use crate::cluster::shared::Shared;
use crate::model::error::{Error, ErrorKind};
use crate::model::reply::Reply;
use crate::model::settings::WhenFull;
use crate::runtime::{self, Timer};

/// How long the task tries to open a session, whatever the timeouts of the writes. So a session opens even if that
/// takes longer than each write may, and a write with hours makes no other wait that long. Writes that still wait
/// afterwards start a new task, which gets as much longer as they have waited.
const OPENING_TIME_MAX: Duration = Duration::from_secs(10);

/// A write that waits for a sequence number checks for a free one this often, even if nothing wakes it.
const SEQUENCE_POLL_INTERVAL: Duration = Duration::from_millis(500);

impl<'a> Policy<'a> {
    /// Returns a write's retry policy, or none if the write must wait for a sequence number. This fast path saves
    /// nearly all writes the cost of a future.
    #[inline]
    pub(crate) fn of_write_now(
        shared: &'a Arc<Shared>,
        deadline: &Deadline,
        ack_level: AckLevel,
    ) -> Option<Self> {
        match shared.settings.exactly_once {
            true => {
                shared.sessions.begin_write(ack_level, deadline.refreshed_at()).ok().map(Self::ExactlyOnce)
            }
            false => Some(Self::AtMostOnce),
        }
    }

    /// Returns a write's retry policy. If the client uses sessions, first waits for a sequence number.
    pub(crate) async fn of_write(
        shared: &'a Arc<Shared>,
        deadline: &mut Deadline,
        ack_level: AckLevel,
    ) -> Result<Self, Error> {
        match shared.settings.exactly_once {
            true => take_slot(shared, deadline, ack_level).await.map(Self::ExactlyOnce),
            false => Ok(Self::AtMostOnce),
        }
    }
}

/// Gets a sequence number for a write in the client's session. The clock must just have been read for
/// `deadline`, as that reading serves as the current time.
pub(super) async fn take_slot<'a>(
    shared: &'a Arc<Shared>,
    deadline: &mut Deadline,
    ack_level: AckLevel,
) -> Result<SessionSlot<'a>, Error> {
    if let Ok(slot) = shared.sessions.begin_write(ack_level, deadline.refreshed_at()) {
        return Ok(slot);
    }
    // Boxed, so that the future stays small for writes that get their number at once.
    Box::pin(wait_for_slot(shared, deadline, ack_level)).await
}

/// Waits until the write gets a sequence number in the client's session. If there is no session, starts
/// the task that opens one.
async fn wait_for_slot<'a>(
    shared: &'a Arc<Shared>,
    deadline: &mut Deadline,
    ack_level: AckLevel,
) -> Result<SessionSlot<'a>, Error> {
    let sessions = &shared.sessions;
    // The reason why there is no session yet.
    let mut last_error = None;
    let started_at = deadline.refreshed_at();
    loop {
        // Listen for changes before looking for a session, so that no change in between is missed.
        let session_changed = sessions.session_changed.listen();
        let sequence_freed = sessions.sequence_freed(ack_level).listen();
        match sessions.begin_write(ack_level, deadline.refreshed_at()) {
            Ok(session_slot) => {
                // Several numbers may be free, but only one write was woken. So each write wakes the next.
                sessions.sequence_freed(ack_level).notify_one();
                return Ok(session_slot);
            }
            Err(SequenceError::WindowFull) => {
                // The application may no longer poll the write whose turn it is.
                let poll_at = deadline.at.min(deadline.refreshed_at() + SEQUENCE_POLL_INTERVAL);
                within(Timer::at(poll_at), future::or(session_changed, sequence_freed)).await;
                // A write that is polled after its deadline cannot use a free number any more.
                if deadline.refresh().is_zero() {
                    sessions.sequence_freed(ack_level).notify_one();
                    return Err(Error::InFlight);
                }
                continue;
            }
            // A listener that is not awaited would swallow the wake-up of another write.
            Err(SequenceError::NoSession) => drop(sequence_freed),
        }
        // Another thread may have opened the session since `begin_write`.
        let Some((opening, is_new)) = sessions.opening(ack_level) else { continue };
        if is_new {
            OpeningTask::spawn(shared, ack_level, opening.clone(), *deadline, runtime::elapsed(started_at));
        }
        let is_in_time = wait_for_change(session_changed, deadline).await;
        if let Some(error) = opening.final_error() {
            return Err(error.clone());
        }
        // A new task has no error yet, and that of its predecessor says more than a timeout.
        last_error = opening.last_attempt_error().or(last_error);
        if !is_in_time {
            return Err(last_error.unwrap_or_else(|| shared.unanswered_error()));
        }
    }
}

/// Waits until the state of the client's sessions changes. Returns false if the deadline comes first.
async fn wait_for_change(session_changed: ChangeListener<'_>, deadline: &mut Deadline) -> bool {
    if deadline.is_bulk {
        // The opening is bulk work, too, and decides when to give up.
        session_changed.await;
        *deadline = deadline.for_next_step();
        return true;
    }
    let has_changed = within(Timer::at(deadline.at), session_changed).await.is_some();
    deadline.refresh();
    has_changed
}

/// The task that opens a session. When the task is dropped, it tells the waiting writes how it has ended.
struct OpeningTask {
    shared: Arc<Shared>,
    ack_level: AckLevel,
    opening: Arc<Opening>,
    deadline: Deadline,
    result: Result<SessionId, Error>,
}

impl OpeningTask {
    /// Starts the task for a write that needs a session and has this deadline.
    fn spawn(
        shared: &Arc<Shared>,
        ack_level: AckLevel,
        opening: Arc<Opening>,
        mut deadline: Deadline,
        time_waited: Duration,
    ) {
        if !deadline.is_bulk {
            deadline = deadline.until(runtime::now() + OPENING_TIME_MAX + time_waited);
            // The write's timeout decides how soon the task leaves a server that hangs.
            deadline.timeout = deadline.timeout.min(OPENING_TIME_MAX);
        }
        // If the client's background tasks no longer run, the new task is dropped. The writes that wait for the
        // session then end with an error.
        shared.spawn(
            Self { shared: shared.clone(), ack_level, opening, deadline, result: Err(Error::Closed) }.run(),
        );
    }

    async fn run(mut self) {
        self.result = self.open().await;
    }

    async fn open(&self) -> Result<SessionId, Error> {
        // A repeated try may open a second session. This does no harm: the first one is not used, and
        // expires.
        let call = Call::new(&self.shared, self.deadline.refreshed(), Policy::Harmless(Target::Leader));
        let mut call = Call { opening: Some(&self.opening), ..call };
        match call.run(&Operation::OpenSession).await? {
            Reply::Written(written) => {
                // Opening a session takes exactly one commit, and the index of that entry is the session's id.
                self.shared.leader_link().note_commit_time(runtime::elapsed(call.deadline.refreshed_at()));
                Ok(written.receipt.index)
            }
            _ => Err(Error::BadAnswer),
        }
    }

    /// Whether the session could not be opened yet, but another task may succeed.
    fn is_retryable(&self) -> bool {
        match &self.result {
            // Bulk writes have no timer while they wait, so they must end with this task.
            _ if self.deadline.is_bulk => false,
            // A write would not wait for these refusals to end either.
            Ok(_) | Err(Error::Refused(Refusal::NoQuorum { .. } | Refusal::Blocked(_))) => false,
            Err(Error::InFlight) => self.shared.settings.when_full == WhenFull::Wait,
            Err(error) => error.kind() == ErrorKind::Retryable,
        }
    }
}

impl Drop for OpeningTask {
    fn drop(&mut self) {
        if let Err(error) = &self.result
            && !self.is_retryable()
        {
            self.opening.note_final_error(error.clone());
        }
        self.shared.sessions.end_opening(self.ack_level, self.result.as_ref().ok().copied());
    }
}
