//! [`BulkTimeout`]: when a call of bulk work gives up, such as a batch of an import, or a page of a move.
//!
//! Such a call may wait behind others, or need long on a thin link. So its timeout counts from the last *progress*: a
//! result of any bulk call at this cluster, or a part of a long message that arrives. It stays one call all the time,
//! so a write keeps its number in the session.

use std::time::{Duration, Instant};

use quorate_protocol::response::Refusal;

use super::PendingRequest;
use crate::cluster::backoff;
use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Link, TIME_PER_BYTE_MAX};
use crate::cluster::shared::Shared;
use crate::model::reply::Answer;
use crate::runtime::{self, Timer};

/// The longest time of a call while others progress. It is enough for all pages of a replicator at 16 kbit/s.
const CALL_TIME_MAX: Duration = Duration::from_secs(3600);

/// A leader that answers with back pressure gets this many timeouts. By default, that outlasts a surge of 20 s.
const BACK_PRESSURE_TIMEOUTS: u32 = 10;

/// A try waits this many timeouts for its answer. The server may use one of them, counted from the request's arrival.
/// The other is for the queues on the way. Telling the server less would make it refuse writes that commit slowly.
const ANSWER_TIMEOUTS: u32 = 2;

/// The pauses in an overload stop growing at this fraction of the timeout, so that no pause ends the call.
const PAUSES_PER_TIMEOUT: u32 = 4;

#[derive(Clone, Copy)]
pub(super) struct BulkTimeout {
    started_at: Instant,
    /// When the leader has last answered with back pressure, or else when the call began.
    back_pressure_at: Instant,
    /// When the latest try began.
    try_started_at: Instant,
    /// The caller's timeout, plus the request's time on the slowest link. A client cannot see a request arrive.
    progress_timeout: Duration,
}

impl BulkTimeout {
    #[cold]
    pub(super) fn new(timeout: Duration, request_bytes: usize) -> Box<Self> {
        let now = runtime::now();
        let progress_timeout = timeout + TIME_PER_BYTE_MAX * request_bytes as u32;
        Box::new(Self { started_at: now, back_pressure_at: now, try_started_at: now, progress_timeout })
    }

    /// Returns the deadline of another try, or none if the call has to give up.
    pub(super) fn begin_try(&mut self, shared: &Shared, deadline: Deadline) -> Option<Deadline> {
        self.try_started_at = runtime::now();
        // Back pressure shows that the leader is alive, so it restarts the timeout, but only up to a limit.
        let may_retry = time_without_progress(shared, self.back_pressure_at) < self.progress_timeout
            && time_without_progress(shared, self.started_at)
                < self.progress_timeout * BACK_PRESSURE_TIMEOUTS;
        // The link gets only the upper bound, because `wait_for_stall` ends a try that makes no progress.
        let mut deadline = deadline.until(self.started_at + CALL_TIME_MAX.max(self.progress_timeout));
        deadline.timeout = self.progress_timeout;
        may_retry.then_some(deadline)
    }

    /// Ends once the latest try has waited for too long without progress. A live server answers before that.
    pub(super) async fn wait_for_stall(self, shared: &Shared) {
        let wait_max = self.progress_timeout * ANSWER_TIMEOUTS;
        // Progress wakes no task, so the remaining time is computed again after each sleep.
        while let Some(time_left) = wait_max.checked_sub(time_without_progress(shared, self.try_started_at))
            && !time_left.is_zero()
        {
            Timer::after(time_left).await;
        }
    }

    pub(super) fn pause_after_overload(&self, timeout: Duration) -> Duration {
        backoff::pause_after_overload(runtime::elapsed(self.started_at).min(timeout / PAUSES_PER_TIMEOUT))
    }

    pub(super) fn note_answer(&mut self, link: &Link, answer: &Answer) {
        match answer {
            Answer::Reply(_) => link.note_progress(),
            Answer::Refused(Refusal::Overloaded(_)) | Answer::Uncommitted(_) => {
                self.back_pressure_at = runtime::now();
            }
            _ => {}
        }
    }
}

/// Ends a try that has stalled, as if its deadline had passed.
pub(super) fn expire(pending: &PendingRequest) -> Answer {
    // Only a request that never left the client is certain to have had no effect.
    if pending.withdraw() { Answer::LateUnsent } else { Answer::LateSent { silent: true } }
}

fn time_without_progress(shared: &Shared, since: Instant) -> Duration {
    runtime::elapsed(shared.links().iter().map(|link| link.last_progress_at()).fold(since, Instant::max))
}
