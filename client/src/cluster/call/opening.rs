//! Opens a client's session, in which a write can be sent again without happening twice.
//!
//! A background task opens one session for all writes that wait for it. No write does this itself: the
//! application might stop polling that write, and all other writes would then be stuck.

use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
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

/// The client tries to open a session in rounds, each with a time limit. This is the shortest time limit.
/// Even a healthy server may need this long.
const ROUND_MIN: Duration = Duration::from_millis(100);

/// The client tries to open a session in rounds, each with a time limit. This is the longest time limit.
/// Without it, a write with a deadline of hours could make other writes wait that long for a server that does
/// not answer.
const ROUND_MAX: Duration = Duration::from_secs(10);

impl<'a> Policy<'a> {
    /// The policy of a write that need not wait. Nearly all writes get it here, without the cost of a future.
    #[inline]
    pub(crate) fn of_write_now(
        shared: &'a Arc<Shared>,
        deadline: &Deadline,
        ack_level: AckLevel,
    ) -> Option<Self> {
        match shared.settings.exactly_once {
            true => shared.sessions.begin_write(ack_level, deadline.looked_at()).ok().map(Self::ExactlyOnce),
            false => Some(Self::AtMostOnce),
        }
    }

    /// The policy of a write. If the client uses sessions, this waits for a number in one.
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
    if let Ok(slot) = shared.sessions.begin_write(ack_level, deadline.looked_at()) {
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
    let mut why = None;
    loop {
        // Listen for changes before looking for a session, so that no change in between is missed.
        let changed = sessions.changed.listen();
        match sessions.begin_write(ack_level, deadline.looked_at()) {
            Ok(session_slot) => return Ok(session_slot),
            Err(SequenceError::WindowFull) => {
                // A write that is polled after its deadline cannot use a free number any more.
                if !wait_for(changed, deadline).await || deadline.is_over() {
                    return Err(Error::InFlight);
                }
                continue;
            }
            Err(SequenceError::NoSession) => {}
        }
        let Some((opening, is_new)) = sessions.opening(ack_level) else { continue };
        if is_new {
            OpeningTask::spawn(shared, ack_level, opening.clone(), *deadline);
        }
        let is_in_time = wait_for(changed, deadline).await;
        if let Some(error) = opening.failure() {
            return Err(error.clone());
        }
        why = opening.met().or(why);
        if !is_in_time {
            return Err(why.unwrap_or_else(|| shared.why_silent()));
        }
    }
}

/// Waits until the state of the client's sessions changes. Returns false if the deadline comes first.
async fn wait_for(changed: ChangeListener<'_>, deadline: &mut Deadline) -> bool {
    let has_changed = within(Timer::at(deadline.at), changed).await.is_some();
    deadline.refresh();
    has_changed
}

/// The task that opens a session. When the task is dropped, it tells the waiting writes how it has ended.
struct OpeningTask {
    shared: Arc<Shared>,
    ack_level: AckLevel,
    opening: Arc<Opening>,
    /// The time limit of the first round.
    first: Duration,
    result: Result<SessionId, Error>,
}

impl OpeningTask {
    /// Starts the task for a write that needs a session and has this deadline. The task's first round of
    /// tries lasts until about that deadline, and each try gets only a part of the round. So if a server
    /// hangs, the task tries another one before the write runs out of time.
    fn spawn(shared: &Arc<Shared>, ack_level: AckLevel, opening: Arc<Opening>, mut deadline: Deadline) {
        let first = deadline.refresh().clamp(ROUND_MIN, ROUND_MAX);
        // If the client's background tasks no longer run, the new task is dropped. The writes that wait for the
        // session then end with an error.
        shared.spawn(
            Self { shared: shared.clone(), ack_level, opening, first, result: Err(Error::Closed) }.run(),
        );
    }

    /// Tries to open the session in rounds, each twice as long as the one before. With rounds of equal
    /// length, a session that takes longer to open than one round would never open.
    async fn run(mut self) {
        let mut time = self.first;
        loop {
            self.result = self.open(time).await;
            if !self.is_late() || time == ROUND_MAX {
                return;
            }
            time = (2 * time).min(ROUND_MAX);
        }
    }

    async fn open(&self, time: Duration) -> Result<SessionId, Error> {
        // A repeated try may open a second session. This does no harm: the first one is not used, and
        // expires.
        let call = Call::new(&self.shared, Deadline::after(time), Policy::Harmless(Target::Leader));
        let mut call = Call { opening: Some(&self.opening), ..call };
        match call.run(&Operation::OpenSession).await? {
            Reply::Written(written) => Ok(written.receipt.index),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Whether the session could not be opened yet, but another round of tries may succeed.
    fn is_late(&self) -> bool {
        match &self.result {
            Ok(_) | Err(Error::Refused(Refusal::NoQuorum { .. } | Refusal::Blocked(_))) => false,
            Err(Error::InFlight) => self.shared.settings.when_full == WhenFull::Wait,
            Err(error) => error.kind() == ErrorKind::Retryable,
        }
    }
}

impl Drop for OpeningTask {
    fn drop(&mut self) {
        if let Err(error) = &self.result
            && !self.is_late()
        {
            self.opening.has_failed(error.clone());
        }
        self.shared.sessions.end_opening(self.ack_level, self.result.as_ref().ok().copied());
    }
}
