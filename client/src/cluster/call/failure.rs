//! What a call does after a try without a result: it tries again, at once or after a pause, or ends.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::response::{Refusal, SessionError};

use super::{Call, Policy, Target, opening};
use crate::cluster::backoff::{self, Pauses};
use crate::cluster::link::Link;
use crate::cluster::retry::{RetryDecision, RetryPolicy, TryFailure};
use crate::cluster::route::Route;
use crate::model::error::Error;
use crate::model::reply::{Answer, Awaited};
use crate::runtime::Timer;

impl Call<'_> {
    /// Handles a try without a result: prepares the next try, or ends the call.
    pub(super) async fn after(&mut self, link: &Arc<Link>, answer: Answer) -> Result<(), Error> {
        match (&self.policy, &answer) {
            // Later writes need another session, even if the outcome of this write stays unknown.
            (Policy::ExactlyOnce(slot), Answer::Refused(Refusal::Session(SessionError::Expired))) => {
                self.shared.sessions.expired(slot.write_id.session);
            }
            (Policy::AtMostOnceIfReady, Answer::Refused(refusal @ Refusal::NotReady(_))) => {
                return Err(Error::Refused(refusal.clone()));
            }
            // Each further try would make another connection to the server that already has too many.
            (Policy::Brief, Answer::Unsent(error))
                if error.refusal == Some(HelloRefusal::TooManyConnections) =>
            {
                return Err(Error::Unreachable(error.text()));
            }
            (_, Answer::Refused(refusal @ Refusal::Overloaded(_))) => link.note_overload(refusal),
            _ => {}
        }
        let is_overloaded = matches!(answer, Answer::Refused(Refusal::Overloaded(_)) | Answer::Hopeless);
        let lacks_connection = matches!(answer, Answer::Unconnected(_));
        let failed = match answer {
            Answer::Refused(refusal) => TryFailure::Refused(refusal),
            Answer::Uncommitted(appended) => TryFailure::Uncommitted(appended),
            Answer::Unsent(how) => TryFailure::Unsent(how),
            Answer::Full | Answer::Hopeless => self.why_no_room(link),
            Answer::Lost(how) => TryFailure::Lost(how),
            Answer::Silent => TryFailure::Late,
            Answer::LateSent { silent } => {
                if silent {
                    self.shared.mark(link, Route::mark_silent);
                } else if self.policy.target() == Target::Any {
                    // The replica is alive, but has not answered in time. Perhaps it lacks an entry that the
                    // read needs, and its refusal is still on the way. So send reads to other replicas.
                    self.shared.mark(link, Route::mark_slow);
                }
                TryFailure::Late
            }
            Answer::Unconnected(how) => {
                self.shared.mark(link, Route::mark_unreachable);
                TryFailure::Unsent(how)
            }
            Answer::LateUnsent => return Err(self.out_of_time()),
            Answer::Closed => return Err(self.attempts.or_unknown(Error::Closed)),
            Answer::Proceed(_) | Answer::Reply(_) => {
                self.deadline.refresh();
                // A call that has used up its time waiting for room ends as if it had got none.
                if self.deadline.is_over() && matches!(answer, Answer::Proceed(Awaited::Room)) {
                    self.why_no_room(link)
                } else {
                    self.waited_at = (self.target == Target::Any).then(|| link.clone());
                    return self.check_time_for_retry();
                }
            }
        };
        self.lacks_connection = lacks_connection;
        let elsewhere = match &failed {
            // A replica that is not ready may have no data for a long time, so reads go elsewhere. A leader
            // is ready after a moment, so it is not avoided.
            TryFailure::Refused(refusal @ Refusal::NotReady(_)) if self.target == Target::Any => {
                self.shared.mark(link, Route::avoid);
                self.shared.note_refusal(link, refusal);
                self.not_ready = Some(link.clone());
                true
            }
            // This leader reaches no quorum. The other replicas may have elected a new leader that this one
            // does not know, so ask them next. After a second refusal for this reason, do not avoid the
            // leader any more: there is probably no other one.
            TryFailure::Refused(Refusal::NoQuorum { .. }) if !self.attempts.lacks_quorum() => {
                self.shared.mark(link, Route::avoid_without_quorum);
                true
            }
            TryFailure::Refused(refusal) => self.shared.note_refusal(link, refusal),
            TryFailure::Unsent(_)
            | TryFailure::Lost(_)
            | TryFailure::Full
            | TryFailure::Late
            | TryFailure::Uncommitted(_) => true,
        };
        let is_news = match &failed {
            TryFailure::Refused(Refusal::NotLeader { leader: Some(leader) }) => {
                self.pauses().note_named_leader(leader.node)
            }
            _ => false,
        };
        let is_disconnected = matches!(failed, TryFailure::Unsent(_) | TryFailure::Lost(_));
        self.was_answered |= matches!(failed, TryFailure::Refused(_) | TryFailure::Uncommitted(_));
        self.trace.failed(&failed);
        let next = self.attempts.failed(failed);
        // After a failed try, ask the leader next, instead of a replica that may be slow or hang. If the
        // leader has failed, too, a read may go to any replica again.
        if self.shared.settings.discovers {
            self.leader_failed |= Arc::ptr_eq(link, &self.shared.leader_link());
            self.target = if self.leader_failed { self.policy.target() } else { Target::Leader };
        }
        match next {
            RetryDecision::Fail(error) => {
                // The call has failed for good. If a replica refused this read earlier as "not ready", the
                // client has avoided that replica since. Stop avoiding it, as the read itself was probably at
                // fault. For example, a follower answers "not ready" if it is unsure whether the user has the
                // right to read.
                if let Some(replica) = &self.not_ready {
                    self.shared.mark_available(replica);
                }
                Err(error)
            }
            RetryDecision::RetryInNewSession => {
                self.deadline.refresh();
                let Policy::ExactlyOnce(slot) = &mut self.policy else {
                    unreachable!("only a session can have ended")
                };
                *slot = opening::take_slot(self.shared, &mut self.deadline, slot.ack_level).await?;
                self.attempts.set_write_id(slot.write_id);
                self.deadline.refresh();
                self.check_time_for_retry()
            }
            RetryDecision::Retry => {
                // This check must come after `attempts.failed` above, which records a lost connection.
                // Otherwise a call that may have been carried out could be reported as refused.
                if is_disconnected && let Some(error) = self.shared.refused_by_all() {
                    return Err(self.attempts.or_unknown(error));
                }
                let left = self.deadline.refresh();
                let pause = match (is_overloaded, &self.bulk) {
                    (true, Some(bulk)) => bulk.pause_after_overload(self.deadline.timeout),
                    (true, None) => backoff::pause_after_overload(self.deadline.timeout.saturating_sub(left)),
                    (false, _) => self.pauses().next(elsewhere || is_news),
                };
                // The request would wait in the server's queue as before, so it would only add load.
                if is_overloaded && left <= 2 * pause {
                    return Err(self.out_of_time());
                }
                self.pause(pause).await?;
                self.check_time_for_retry()
            }
        }
    }

    /// Ends a call that was refused, if the answer to another try could come too late.
    fn check_time_for_retry(&self) -> Result<(), Error> {
        // A late answer would turn a refusal into an unknown outcome. Other calls lose nothing by trying.
        let has_certainty = self.policy.retry() != RetryPolicy::Harmless && !self.attempts.is_unknown();
        let round_trip = if has_certainty { self.shared.leader_link().round_trip() } else { Duration::ZERO };
        if self.was_answered && self.deadline.is_too_close(round_trip) {
            return Err(self.out_of_time());
        }
        Ok(())
    }

    fn why_no_room(&self, link: &Link) -> TryFailure {
        match (link.why_no_room(), &self.policy) {
            // The refusal advises to write less, which does not explain why a read was held.
            (TryFailure::Refused(_), Policy::Harmless(_)) => TryFailure::Full,
            (failure, _) => failure,
        }
    }

    pub(crate) fn out_of_time(&self) -> Error {
        self.shared.explain(self.attempts.out_of_time())
    }

    fn pauses(&mut self) -> &mut Pauses {
        self.pauses.get_or_insert_with(|| {
            Pauses::new(self.shared.settings.pause_max, self.shared.servers_known()).into()
        })
    }

    /// Pauses before the next try, or ends the call if no time is left for one.
    async fn pause(&mut self, pause: Duration) -> Result<(), Error> {
        // A connection that is only overdue may still succeed, and would then not explain why there is no session.
        if let Some(opening) = self.opening.filter(|_| !self.lacks_connection) {
            opening.note_attempt_error(self.out_of_time());
        }
        if self.deadline.refresh() <= pause {
            return Err(self.out_of_time());
        }
        if !pause.is_zero() {
            Timer::after(pause).await;
            self.deadline.refresh();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::cluster::deadline::Deadline;
    use crate::cluster::shared::Shared;
    use crate::model::settings::Settings;

    #[test]
    fn only_a_write_that_finds_no_room_in_time_repeats_the_refusal_of_another() {
        // The driver does not run, so nothing connects.
        let (handle, _driver) =
            Shared::start(Settings { servers: vec!["a:1".into()], ..Settings::default() });
        let link = handle.shared.leader_link();
        let refusal = Refusal::Overloaded("write less".into());
        let error = |policy, answer| {
            link.note_overload(&refusal);
            let passed = Deadline::after(Duration::ZERO).until(Instant::now());
            async_io::block_on(Call::new(&handle.shared, passed, policy).after(&link, answer)).unwrap_err()
        };
        for answer in [|| Answer::Full, || Answer::Proceed(Awaited::Room)] {
            assert_eq!(error(Policy::AtMostOnce, answer()), Error::Refused(refusal.clone()));
            assert_eq!(error(Policy::Harmless(Target::Leader), answer()), Error::InFlight);
        }
    }
}
