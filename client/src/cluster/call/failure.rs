//! What a call does after a try without a result: it tries again, at once or after a pause, or ends.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::response::{Refusal, SessionError};

use super::{Call, Policy, Target, opening};
use crate::cluster::backoff::{self, RetryPauses};
use crate::cluster::link::Link;
use crate::cluster::retry::{RetryDecision, RetryPolicy, TryFailure};
use crate::cluster::route::Route;
use crate::model::error::Error;
use crate::model::reply::{Answer, Awaited};
use crate::runtime::Timer;

impl Call<'_> {
    /// Handles a try without a result: prepares the next try, or ends the call.
    pub(super) async fn retry_or_end(&mut self, link: &Arc<Link>, answer: Answer) -> Result<(), Error> {
        self.note_answer(link, &answer);
        let is_overloaded = matches!(answer, Answer::Refused(Refusal::Overloaded(_)) | Answer::Shed);
        let lacks_connection = matches!(answer, Answer::Unconnected(_));
        let Some(failure) = self.classify(link, answer)? else {
            // This server can take the request now, whereas a read might have to wait again at another one.
            self.preferred_link = (self.target == Target::Any).then(|| link.clone());
            return self.check_time_for_retry();
        };
        self.lacks_connection = lacks_connection;
        self.was_answered |= matches!(failure, TryFailure::Refused(_) | TryFailure::Uncommitted(_));
        let is_disconnected = matches!(failure, TryFailure::Unsent(_) | TryFailure::Lost(_));

        // The route comes first, because it depends on what `attempts` knew before this failure.
        let changes_server = self.update_route(link, &failure);
        self.trace.note_failure(&failure);
        self.update_target(link, &failure);
        let decision = self.attempts.note_failure(failure);

        match decision {
            RetryDecision::Fail(error) => {
                // A replica that has refused this read as "not ready" need not be avoided, as the read itself was
                // probably at fault. For example, a follower answers so if it is unsure of the user's permissions.
                if let Some(replica) = &self.unready_replica {
                    self.shared.mark_available(replica);
                }
                return Err(error);
            }
            RetryDecision::RetryInNewSession => self.move_to_new_session().await?,
            RetryDecision::Retry => {
                // This check must come after `attempts` has recorded a lost connection. Otherwise a call that may have
                // been carried out could be reported as refused.
                if is_disconnected && let Some(error) = self.shared.error_if_all_refused() {
                    return Err(self.attempts.error_or_unknown(error));
                }
                let pause = self.next_pause(is_overloaded, changes_server)?;
                self.pause_or_end(pause).await?;
            }
        }
        self.check_time_for_retry()
    }

    /// Records what an answer shows about the session or the server, in the state that all calls share.
    fn note_answer(&self, link: &Arc<Link>, answer: &Answer) {
        match (answer, &self.policy) {
            // Later writes need another session, even if the outcome of this write stays unknown.
            (Answer::Refused(Refusal::Session(SessionError::Expired)), Policy::ExactlyOnce(slot)) => {
                self.shared.sessions.note_expired(slot.write_id.session);
            }
            (Answer::Refused(refusal @ Refusal::Overloaded(_)), _) => link.note_overload(refusal),
            (Answer::Unconnected(_), _) => self.shared.mark(link, Route::mark_unreachable),
            (Answer::LateSent { silent: true }, _) => self.shared.mark(link, Route::mark_silent),
            // The replica is alive, but has not answered in time. Perhaps it lacks an entry that the read needs, and
            // its refusal is still on the way. So send reads to other replicas.
            (Answer::LateSent { silent: false }, policy) if policy.target() == Target::Any => {
                self.shared.mark(link, Route::mark_slow);
            }
            _ => {}
        }
    }

    /// Returns why the try has failed, or none if it has only waited until it can be sent. An error ends the call.
    fn classify(&mut self, link: &Link, answer: Answer) -> Result<Option<TryFailure>, Error> {
        let failure = match answer {
            Answer::Refused(refusal @ Refusal::NotReady(_))
                if matches!(self.policy, Policy::AtMostOnceIfReady) =>
            {
                return Err(Error::Refused(refusal));
            }
            // Each further try would make another connection to the server that already has too many.
            Answer::Unsent(error)
                if matches!(self.policy, Policy::Brief)
                    && error.refusal == Some(HelloRefusal::TooManyConnections) =>
            {
                return Err(error.to_error());
            }
            Answer::LateUnsent => return Err(self.timeout_error()),
            Answer::Closed => return Err(self.attempts.error_or_unknown(Error::Closed)),
            // A node that does not know reads at members is one that cannot ask its leader.
            Answer::Refused(Refusal::Unsupported(_)) if self.asks_member() => {
                TryFailure::Refused(Refusal::NotLeader { leader: None })
            }
            Answer::Refused(refusal) => TryFailure::Refused(refusal),
            Answer::Uncommitted(appended) => TryFailure::Uncommitted(appended),
            Answer::Unsent(error) | Answer::Unconnected(error) => TryFailure::Unsent(error),
            Answer::Lost(error) => TryFailure::Lost(error),
            Answer::Silent | Answer::LateSent { .. } => TryFailure::Late,
            Answer::Full | Answer::Shed => self.congestion_cause(link),
            Answer::Proceed(_) | Answer::Reply(_) => {
                self.deadline.refresh();
                // A call that has used up its time waiting for buffer space ends as if it had got none.
                let is_too_late =
                    self.deadline.is_over() && matches!(answer, Answer::Proceed(Awaited::BufferSpace));
                return Ok(is_too_late.then(|| self.congestion_cause(link)));
            }
        };
        Ok(Some(failure))
    }

    /// Steers calls away from a server that has refused. Returns whether the next try may go to another server or to a
    /// newly named leader, and so may skip its pause.
    fn update_route(&mut self, link: &Arc<Link>, failure: &TryFailure) -> bool {
        let TryFailure::Refused(refusal) = failure else { return true };
        match refusal {
            // A replica that is not ready may have no data for a long time, so reads go elsewhere. A leader
            // is ready after a moment, so it is not avoided.
            Refusal::NotReady(_) if self.target == Target::Any => {
                self.shared.mark(link, Route::avoid);
                self.shared.note_refusal(link, refusal);
                self.unready_replica = Some(link.clone());
                true
            }
            // This leader reaches no quorum. The other replicas may have elected a new leader that this one
            // does not know, so ask them next. After a second refusal for this reason, do not avoid the
            // leader any more: there is probably no other one.
            Refusal::NoQuorum { .. } if !self.attempts.lacks_quorum() => {
                self.shared.mark(link, Route::avoid_without_quorum);
                true
            }
            // Each try uploads the write again, so there are few, and they wait as long as they may.
            Refusal::NoQuorum { .. } => {
                self.pauses().skip_to_longest();
                self.shared.note_refusal(link, refusal)
            }
            // A new leader is worth a try at once, even at the same address: the server may have just been elected.
            Refusal::NotLeader { leader: Some(leader) } => {
                let changes_server = self.shared.note_refusal(link, refusal);
                let is_new_leader = self.pauses().note_named_leader(leader.node);
                changes_server || is_new_leader
            }
            _ => self.shared.note_refusal(link, refusal),
        }
    }

    /// Directs the next try to the leader, instead of a replica that may be slow or hang. If the leader has failed,
    /// too, a read may go to any replica again.
    fn update_target(&mut self, failed_link: &Arc<Link>, failure: &TryFailure) {
        if self.asks_member() && matches!(failure, TryFailure::Refused(Refusal::NotLeader { .. })) {
            // Perhaps no other node can ever answer this read.
            self.target = Target::Leader;
        } else if self.shared.settings.is_discovery_enabled || self.policy.is_linearizable_at_any() {
            // Without discovery, a read stays with the servers that the caller has named, unless it may need the leader.
            self.has_leader_failed |= Arc::ptr_eq(failed_link, &self.shared.leader_link());
            self.target = if self.has_leader_failed { self.policy.target() } else { Target::Leader };
        }
    }

    /// Renumbers a write that has certainly not happened in its expired session.
    async fn move_to_new_session(&mut self) -> Result<(), Error> {
        self.deadline.refresh();
        let Policy::ExactlyOnce(slot) = &mut self.policy else {
            unreachable!("only a session can have ended")
        };
        *slot = opening::take_slot(self.shared, &mut self.deadline, slot.ack_level).await?;
        self.attempts.set_write_id(slot.write_id);
        self.deadline.refresh();
        Ok(())
    }

    /// Returns the pause before the next try. Fails if that try would only add to an overload.
    fn next_pause(&mut self, is_overloaded: bool, changes_server: bool) -> Result<Duration, Error> {
        let time_left = self.deadline.refresh();
        if !is_overloaded {
            return Ok(self.pauses().next(changes_server));
        }
        let pause = match &self.bulk {
            // The deadline of bulk work restarts after each try, so it does not show how long the call has taken.
            Some(bulk) => bulk.pause_after_overload(self.deadline.timeout),
            None => backoff::pause_after_overload(self.deadline.timeout.saturating_sub(time_left)),
        };
        // The pause also estimates how long the request would queue again, so the call needs that time twice.
        if time_left <= 2 * pause {
            return Err(self.timeout_error());
        }
        Ok(pause)
    }

    /// Ends a call that was refused, if the answer to another try could come too late.
    fn check_time_for_retry(&self) -> Result<(), Error> {
        // A late answer would turn a refusal into an unknown outcome. Other calls lose nothing by trying.
        let is_unapplied_change =
            self.policy.retry_policy() != RetryPolicy::Harmless && !self.attempts.is_outcome_unknown();
        let round_trip =
            if is_unapplied_change { self.shared.leader_link().round_trip() } else { Duration::ZERO };
        if self.was_answered && self.deadline.is_too_close(round_trip) {
            return Err(self.timeout_error());
        }
        Ok(())
    }

    fn congestion_cause(&self, link: &Link) -> TryFailure {
        match (link.congestion_cause(), &self.policy) {
            // The refusal advises to write less, which does not explain why a read was held.
            (TryFailure::Refused(_), Policy::Harmless(_) | Policy::ReplicaRead(_)) => TryFailure::Full,
            (failure, _) => failure,
        }
    }

    pub(crate) fn timeout_error(&self) -> Error {
        self.shared.refine_error(self.attempts.timeout_error())
    }

    fn pauses(&mut self) -> &mut RetryPauses {
        self.pauses.get_or_insert_with(|| {
            RetryPauses::new(self.shared.settings.pause_max, self.shared.server_count()).into()
        })
    }

    /// Pauses before the next try, or ends the call if no time is left for one.
    async fn pause_or_end(&mut self, pause: Duration) -> Result<(), Error> {
        // A connection that is only overdue may still succeed, and would then not explain why there is no session.
        if let Some(opening) = self.opening.filter(|_| !self.lacks_connection) {
            opening.note_attempt_error(self.timeout_error());
        }
        if self.deadline.refresh() <= pause {
            return Err(self.timeout_error());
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
    fn not_ready_ends_only_a_change_that_needs_a_ready_server() {
        let (handle, _driver) =
            Shared::start(Settings { servers: vec!["a:1".into()], ..Settings::default() });
        let link = handle.shared.leader_link();
        let refusal = Refusal::NotReady("not yet".into());
        for (policy, expected) in
            [(Policy::AtMostOnce, Ok(())), (Policy::AtMostOnceIfReady, Err(Error::Refused(refusal.clone())))]
        {
            let mut call = Call::new(&handle.shared, Deadline::after(Duration::from_secs(3600)), policy);
            let result = async_io::block_on(call.retry_or_end(&link, Answer::Refused(refusal.clone())));
            assert_eq!(result, expected);
        }
    }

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
            async_io::block_on(Call::new(&handle.shared, passed, policy).retry_or_end(&link, answer))
                .unwrap_err()
        };
        for answer in [|| Answer::Full, || Answer::Proceed(Awaited::BufferSpace)] {
            assert_eq!(error(Policy::AtMostOnce, answer()), Error::Refused(refusal.clone()));
            assert_eq!(error(Policy::Harmless(Target::Leader), answer()), Error::InFlight);
        }
    }
}
