//! What a call does after a try, as pure logic without clock or connection.
//!
//! - [`Sequences`] numbers the writes of a client within its session (R24), and knows which of them have not
//!   ended.
//! - [`Attempts`] is the state of one call: it learns how each try has ended, and decides whether to try
//!   again.
//!
//! # Invariants
//!
//! - A write that may have happened is sent again only with the same session and number, so it happens only
//!   once.
//! - If a try may have carried out a write, the call ends with the write's result, or says that the outcome
//!   is unknown. It never ends as refused, unless its session has recorded that it belongs to another shard.
//!
//! Sessions work as in RIFL (Lee et al., SOSP 2015), with a window of numbers as in the Raft thesis, §6.3.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::{Refusal, SessionError};
use quorate_protocol::{SequenceNumber, SessionId, limits};

use crate::model::error::{Appended, Error, LinkError, Unknown, Why, is_temporary};

/// A call gives up after this many refusals for lack of a quorum. The first may come from an old leader that does not
/// know the new one. Two long pauses lie between the others, in which TCP can repeat a follower's lost acknowledgement.
const NO_QUORUM_REFUSALS_MAX: u8 = 4;

/// The session of a write, and the write's number in it. A write keeps both for all its tries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WriteId {
    /// The session in which the write has its number.
    pub(crate) session: SessionId,
    /// The write's number in the session.
    pub(crate) sequence: SequenceNumber,
}

/// Why a new write cannot get a number now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SequenceError {
    /// There is no session. One has to be opened first.
    NoSession,
    /// The session's window of sequence numbers is full. Another write can begin only after the open write
    /// with the lowest number has ended.
    WindowFull,
}

/// Numbers the writes of a client's session.
#[derive(Debug)]
pub(crate) struct Sequences {
    session: Option<SessionId>,
    /// The lowest number whose write has not ended.
    lowest_open: SequenceNumber,
    /// For each number from `lowest_open` on: whether its write is open.
    is_open_by_offset: VecDeque<bool>,
}

impl Default for Sequences {
    fn default() -> Self {
        Self { session: None, lowest_open: 1, is_open_by_offset: VecDeque::new() }
    }
}

impl Sequences {
    /// Returns the current session, if there is one.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.session
    }

    /// Begins a newly opened session. Its first write gets the number 1.
    pub(crate) fn note_opened(&mut self, session: SessionId) {
        *self = Self { session: Some(session), ..Self::default() };
    }

    /// Notes that a session has ended. Open writes keep their numbers in it.
    pub(crate) fn note_expired(&mut self, session: SessionId) {
        if self.session == Some(session) {
            *self = Self::default();
        }
    }

    /// Gives a new write its number.
    pub(crate) fn begin(&mut self) -> Result<WriteId, SequenceError> {
        let session = self.session.ok_or(SequenceError::NoSession)?;
        // The cluster keeps the results of only this many numbers from the lowest open one on.
        if self.is_open_by_offset.len() as u64 >= limits::SESSION_WINDOW {
            return Err(SequenceError::WindowFull);
        }
        let sequence = self.lowest_open + self.is_open_by_offset.len() as u64;
        self.is_open_by_offset.push_back(true);
        Ok(WriteId { session, sequence })
    }

    /// Returns the session data that a write sends with each try.
    pub(crate) fn stamp(&self, write_id: WriteId) -> SessionSequence {
        let WriteId { session, sequence } = write_id;
        // The cluster forgets the results of writes whose numbers are below `lowest_open`. That number is
        // known only for the current session. For an earlier session, send 0, so that the cluster forgets no
        // result that the client still needs.
        let lowest_open = if self.session == Some(session) { self.lowest_open } else { 0 };
        SessionSequence { session, sequence, lowest_open }
    }

    /// Notes that a write has ended, with any result. Its number is not used again. Returns true if this
    /// frees numbers for writes that wait.
    pub(crate) fn end(&mut self, write_id: WriteId) -> bool {
        // A number from an earlier session may belong to another write in the current one.
        if self.session != Some(write_id.session) {
            return false;
        }
        let was_full = self.is_open_by_offset.len() as u64 >= limits::SESSION_WINDOW;
        // The number is missing only if a server has given the id of an earlier session out again.
        let offset = write_id.sequence.checked_sub(self.lowest_open);
        let Some(is_open) = offset.and_then(|offset| self.is_open_by_offset.get_mut(offset as usize)) else {
            return false;
        };
        *is_open = false;
        // Writes end in any order, but the window slides only up to the oldest one that may still be sent again.
        while self.is_open_by_offset.front() == Some(&false) {
            self.is_open_by_offset.pop_front();
            self.lowest_open += 1;
        }
        was_full && (self.is_open_by_offset.len() as u64) < limits::SESSION_WINDOW
    }
}

/// Whether a call may be sent again if an earlier try may have been carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetryPolicy {
    /// The call may be sent again, because repeating it does no harm.
    Harmless,
    /// The write may be sent again. It has a number in a session, so it happens only once.
    InSession(WriteId),
    /// The call may be sent again, because it makes a change that has the same effect however often it is
    /// made. If a try gets no answer, the outcome is unknown until a later try succeeds.
    Idempotent,
    /// The call must not be sent again.
    Never,
}

/// Why a try had no result.
#[derive(Clone, Debug)]
pub(crate) enum TryFailure {
    /// The server refused.
    Refused(Refusal),
    /// The leader has the write in its log, but did not see it committed in time.
    Uncommitted(Appended),
    /// Nothing was sent. Holds the reason.
    Unsent(Arc<LinkError>),
    /// Nothing was sent, because the limit on calls in flight was reached.
    Full,
    /// The connection ended after the call was sent. Holds the reason.
    Lost(Arc<LinkError>),
    /// No answer came in time.
    Late,
}

impl TryFailure {
    /// The error of a call that ends with this failure, and has certainly changed nothing.
    fn to_error(&self) -> Error {
        match self {
            Self::Refused(refusal) => Error::Refused(refusal.clone()),
            Self::Unsent(error) | Self::Lost(error) => error.to_error(),
            Self::Full => Error::InFlight,
            Self::Late | Self::Uncommitted(_) => Error::Deadline,
        }
    }

    /// Ranks failures by how useful they are to the caller. An answer is more useful than silence, and silence more
    /// than a missing connection. A refusal that only names the leader has the lowest rank, because the call then
    /// goes to that leader.
    fn usefulness(&self) -> u8 {
        match self {
            Self::Unsent(_) | Self::Lost(_) | Self::Refused(Refusal::NotLeader { leader: Some(_) }) => 0,
            Self::Full | Self::Late | Self::Uncommitted(_) => 1,
            Self::Refused(_) => 2,
        }
    }

    /// Whether this failure only redirects to a leader that the `earlier` failure reports as unreachable.
    fn redirects_to_unreachable(&self, earlier: &Self) -> bool {
        let Self::Refused(Refusal::NotLeader { leader: Some(leader) }) = self else { return false };
        let (Self::Unsent(error) | Self::Lost(error)) = earlier else { return false };
        error.address.as_deref() == Some(leader.address.as_str())
    }
}

/// What to do after a try.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RetryDecision {
    /// End the call with this error.
    Fail(Error),
    /// Send the same request again.
    Retry,
    /// Send the write again with a number in a new session: the old session has ended, and the write did not
    /// happen in it.
    RetryInNewSession,
}

/// The state of one call: what its tries may have done, and whether it may be sent again.
#[derive(Debug)]
pub(crate) struct Attempts {
    policy: RetryPolicy,
    /// Why the call may have been carried out although no result came; none if it certainly was not.
    unknown_reason: Option<Why>,
    /// The write's last known position in a leader's log. None if no leader has reported it, or if a leader
    /// has reported the write as committed, so that only its result is unknown.
    appended: Option<Appended>,
    /// Whether a leader has reported the write as committed. This stays true if the client then sends the
    /// write to another leader, which may still report it as uncommitted.
    is_committed: bool,
    /// How often a leader has refused the call for lack of a quorum. [`NO_QUORUM_REFUSALS_MAX`] of them end the call,
    /// unless an earlier try may have been carried out.
    no_quorum_refusals: u8,
    /// The failure to report if time runs out: the latest one, unless an earlier one is more useful. Boxed, as
    /// most calls have none.
    best_failure: Option<Box<TryFailure>>,
}

impl Attempts {
    /// Creates the state of a call before its first try.
    pub(crate) fn new(policy: RetryPolicy) -> Self {
        Self {
            policy,
            unknown_reason: None,
            appended: None,
            is_committed: false,
            no_quorum_refusals: 0,
            best_failure: None,
        }
    }

    /// Gives the write a number in a session. If the write already had a number, the caller must be certain
    /// that it did not happen under that number.
    pub(crate) fn set_write_id(&mut self, write_id: WriteId) {
        debug_assert!(self.unknown_reason.is_none(), "the write may have happened under its earlier number");
        self.policy = RetryPolicy::InSession(write_id);
    }

    /// Notes that the leader has the write in its log. `uncommitted` is the write's position there; none if
    /// the write is committed.
    pub(crate) fn note_appended(&mut self, uncommitted: Option<Appended>) {
        self.is_committed |= uncommitted.is_none();
        self.appended = uncommitted.filter(|_| !self.is_committed);
    }

    /// Whether the call may have been carried out although no result came.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.unknown_reason.is_some()
    }

    /// Whether a leader has already refused the call for lack of a quorum.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.no_quorum_refusals > 0
    }

    /// Decides what to do after a try without a result.
    pub(crate) fn note_failure(&mut self, failure: TryFailure) -> RetryDecision {
        match failure {
            TryFailure::Refused(refusal) => self.decide_after_refusal(refusal),
            TryFailure::Unsent(_) | TryFailure::Full => self.retry(failure),
            TryFailure::Lost(ref error) => {
                self.decide_after_unknown_outcome(Why::ConnectionLost(error.text()), failure)
            }
            TryFailure::Late => self.decide_after_unknown_outcome(Why::Deadline, failure),
            TryFailure::Uncommitted(appended) => {
                self.note_appended(Some(appended));
                self.decide_after_unknown_outcome(Why::Uncommitted, failure)
            }
        }
    }

    /// Returns the error for a call that has run out of time.
    pub(crate) fn timeout_error(&self) -> Error {
        self.error_or_unknown(self.best_failure.as_deref().map_or(Error::Deadline, TryFailure::to_error))
    }

    /// Returns the error for a call that cannot continue. This is `error` if the call was certainly not
    /// carried out. Otherwise the error says that the outcome is unknown.
    pub(crate) fn error_or_unknown(&self, error: Error) -> Error {
        match &self.unknown_reason {
            Some(why) => Error::OutcomeUnknown(Unknown { why: why.clone(), appended: self.appended }),
            None => error,
        }
    }

    /// Returns the error for a write that got the answer to another kind of request.
    pub(crate) fn bad_answer(&self) -> Error {
        Error::bad_answer_to_write(self.appended)
    }

    fn decide_after_refusal(&mut self, refusal: Refusal) -> RetryDecision {
        if let Refusal::Session(error) = refusal {
            return self.decide_after_session_error(error);
        }
        // The session records "moved" as the write's result, so no earlier try has happened, and none will.
        if refusal.is_moved() {
            return RetryDecision::Fail(Error::Refused(refusal));
        }
        // This leader refuses the change, but an earlier leader may have made it.
        if self.policy == RetryPolicy::Idempotent && self.unknown_reason.is_some() && !is_temporary(&refusal)
        {
            self.unknown_reason = Some(Why::Refused(refusal.to_string().into()));
            return RetryDecision::Fail(self.error_or_unknown(Error::Refused(refusal)));
        }
        let lacks_quorum = matches!(refusal, Refusal::NoQuorum { .. });
        self.no_quorum_refusals = self.no_quorum_refusals.saturating_add(lacks_quorum.into());
        let may_regain_quorum = lacks_quorum && self.no_quorum_refusals < NO_QUORUM_REFUSALS_MAX;
        // If an earlier try may have been carried out, go on in spite of the refusal: a further try can still
        // return the result.
        if is_temporary(&refusal) || may_regain_quorum || self.unknown_reason.is_some() {
            return self.retry(TryFailure::Refused(refusal));
        }
        RetryDecision::Fail(Error::Refused(refusal))
    }

    fn decide_after_session_error(&mut self, error: SessionError) -> RetryDecision {
        let is_in_session = matches!(self.policy, RetryPolicy::InSession(_));
        match (error, &self.unknown_reason) {
            // A new session cannot detect a duplicate, so only a write that has certainly not happened may move there.
            (SessionError::Expired, None) if is_in_session => RetryDecision::RetryInNewSession,
            (_, None) => RetryDecision::Fail(Error::Refused(error.into())),
            // Only the session could have said what the earlier try has done.
            (_, Some(_)) => RetryDecision::Fail(Error::OutcomeUnknown(Unknown {
                why: Why::Session(error),
                appended: self.appended,
            })),
        }
    }

    fn decide_after_unknown_outcome(&mut self, why: Why, failure: TryFailure) -> RetryDecision {
        match self.policy {
            // A harmless call has no outcome that could be unknown.
            RetryPolicy::Harmless => self.retry(failure),
            RetryPolicy::InSession(_) | RetryPolicy::Idempotent => {
                self.unknown_reason = Some(why);
                RetryDecision::Retry
            }
            RetryPolicy::Never => {
                RetryDecision::Fail(Error::OutcomeUnknown(Unknown { why, appended: self.appended }))
            }
        }
    }

    fn retry(&mut self, failure: TryFailure) -> RetryDecision {
        // Why the leader is unreachable says more than a later redirect to that leader.
        let supersedes = |best: &TryFailure| {
            best.usefulness() <= failure.usefulness() && !failure.redirects_to_unreachable(best)
        };
        if self.best_failure.as_deref().is_none_or(supersedes) {
            self.best_failure = Some(Box::new(failure));
        }
        RetryDecision::Retry
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::handshake::NodeAddress;

    use super::*;

    const WRITE_ID: WriteId = WriteId { session: 5, sequence: 1 };

    fn lost() -> TryFailure {
        TryFailure::Lost(LinkError::in_client("it broke"))
    }

    fn not_ready() -> TryFailure {
        TryFailure::Refused(Refusal::NotReady("not yet".into()))
    }

    fn is_unknown(error: &Error) -> bool {
        matches!(error, Error::OutcomeUnknown(_))
    }

    #[test]
    fn a_call_says_why_the_leader_cannot_be_reached_although_a_follower_has_answered_last() {
        let not_leader = |address: &str| Refusal::NotLeader {
            leader: Some(NodeAddress { node: 1.try_into().unwrap(), address: address.into() }),
        };
        let mut attempts = Attempts::new(RetryPolicy::Never);
        let expired = LinkError::at("a:7401", "its certificate has expired");
        attempts.note_failure(TryFailure::Unsent(expired.clone()));
        attempts.note_failure(TryFailure::Refused(not_leader("a:7401")));
        assert_eq!(attempts.timeout_error(), expired.to_error());
        attempts.note_failure(TryFailure::Refused(not_leader("a:740")));
        assert_eq!(attempts.timeout_error(), Error::Refused(not_leader("a:740")), "another node leads now");
    }

    #[test]
    fn numbers_rise_and_the_lowest_open_one_follows_what_has_ended() {
        let mut sequences = Sequences::default();
        assert_eq!(sequences.begin(), Err(SequenceError::NoSession));
        sequences.note_opened(5);
        let write_ids: Vec<_> = (0..3).map(|_| sequences.begin().unwrap()).collect();
        assert_eq!(write_ids.iter().map(|write_id| write_id.sequence).collect::<Vec<_>>(), [1, 2, 3]);
        sequences.end(write_ids[1]);
        assert_eq!(sequences.stamp(write_ids[2]).lowest_open, 1, "the first is open");
        sequences.end(write_ids[0]);
        assert_eq!(sequences.stamp(write_ids[2]).lowest_open, 3);
        assert_eq!(sequences.begin().unwrap().sequence, 4);
    }

    #[test]
    fn a_session_id_that_is_given_out_twice_causes_no_panic() {
        let mut sequences = Sequences::default();
        sequences.note_opened(5);
        let old = sequences.begin().unwrap();
        sequences.note_opened(5);
        assert!(!sequences.end(old));
    }

    #[test]
    fn a_full_window_waits_for_its_lowest_number() {
        let mut sequences = Sequences::default();
        sequences.note_opened(5);
        let write_ids: Vec<_> = (0..limits::SESSION_WINDOW).map(|_| sequences.begin().unwrap()).collect();
        assert_eq!(sequences.begin(), Err(SequenceError::WindowFull));
        assert!(!sequences.end(write_ids[1]), "the lowest holds it up");
        assert_eq!(sequences.begin(), Err(SequenceError::WindowFull));
        assert!(sequences.end(write_ids[0]));
        assert_eq!(sequences.begin().unwrap().sequence, limits::SESSION_WINDOW + 1);
    }

    #[test]
    fn what_is_open_in_an_expired_session_keeps_its_id_and_disturbs_no_other() {
        let mut sequences = Sequences::default();
        sequences.note_opened(5);
        let old = sequences.begin().unwrap();
        sequences.note_expired(5);
        assert_eq!(sequences.begin(), Err(SequenceError::NoSession));
        sequences.note_opened(9);
        let new = sequences.begin().unwrap();
        assert_eq!((old.sequence, new.sequence), (1, 1));
        assert_eq!(sequences.stamp(old).session, 5);
        sequences.end(old);
        assert_eq!(sequences.stamp(new).lowest_open, 1, "the other's number 1 is open");
    }

    #[test]
    fn a_write_in_a_session_is_repeated_and_ends_as_unknown_only() {
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        assert_eq!(attempts.note_failure(lost()), RetryDecision::Retry);
        assert_eq!(attempts.note_failure(not_ready()), RetryDecision::Retry);
        let refused = TryFailure::Refused(Refusal::NoQuorum { have: 1, need: 2 });
        assert_eq!(attempts.note_failure(refused), RetryDecision::Retry, "an earlier try may have been done");
        assert!(is_unknown(&attempts.timeout_error()));
    }

    #[test]
    fn what_was_only_refused_was_not_done() {
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        assert_eq!(attempts.note_failure(not_ready()), RetryDecision::Retry);
        let no_quorum = Refusal::NoQuorum { have: 1, need: 2 };
        let refused = || TryFailure::Refused(no_quorum.clone());
        for _ in 1..NO_QUORUM_REFUSALS_MAX {
            assert_eq!(
                attempts.note_failure(refused()),
                RetryDecision::Retry,
                "another may lead, or answer late"
            );
        }
        assert_eq!(attempts.note_failure(refused()), RetryDecision::Fail(Error::Refused(no_quorum.clone())));
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        attempts.note_failure(not_ready());
        assert!(matches!(attempts.timeout_error(), Error::Refused(Refusal::NotReady(_))));
    }

    #[test]
    fn an_expired_session_is_left_only_by_a_write_that_was_not_done_in_it() {
        let expired = || TryFailure::Refused(SessionError::Expired.into());
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        assert_eq!(attempts.note_failure(expired()), RetryDecision::RetryInNewSession);
        attempts.set_write_id(WriteId { session: 9, sequence: 1 });
        assert_eq!(attempts.note_failure(lost()), RetryDecision::Retry);
        let RetryDecision::Fail(error) = attempts.note_failure(expired()) else {
            panic!("it may have been done")
        };
        assert!(is_unknown(&error), "{error}");
    }

    #[test]
    fn a_write_that_goes_on_in_another_session_does_not_end_with_the_end_of_the_first() {
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        assert_eq!(
            attempts.note_failure(TryFailure::Refused(SessionError::Expired.into())),
            RetryDecision::RetryInNewSession
        );
        attempts.set_write_id(WriteId { session: 9, sequence: 1 });
        assert_eq!(attempts.timeout_error(), Error::Deadline);
        assert_eq!(
            attempts.note_failure(TryFailure::Unsent(LinkError::in_client("it is not there"))),
            RetryDecision::Retry
        );
        assert_eq!(attempts.timeout_error(), LinkError::in_client("it is not there").to_error());
    }

    #[test]
    fn a_write_that_was_reported_as_committed_is_not_called_uncommitted_because_of_its_repetition() {
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        attempts.note_appended(None);
        assert_eq!(attempts.note_failure(lost()), RetryDecision::Retry);
        // The next leader has a further entry for it.
        let repetition = Appended { index: 9, copies: 1 };
        attempts.note_appended(Some(repetition));
        assert_eq!(attempts.note_failure(TryFailure::Uncommitted(repetition)), RetryDecision::Retry);
        let Error::OutcomeUnknown(Unknown { appended, .. }) = attempts.timeout_error() else {
            panic!("its result is missing")
        };
        assert_eq!(appended, None);
    }

    #[test]
    fn a_write_without_a_session_is_sent_again_only_if_it_was_not_sent() {
        let mut attempts = Attempts::new(RetryPolicy::Never);
        assert_eq!(
            attempts.note_failure(TryFailure::Unsent(LinkError::in_client("no connection"))),
            RetryDecision::Retry
        );
        assert!(matches!(attempts.note_failure(lost()), RetryDecision::Fail(error) if is_unknown(&error)));
    }

    #[test]
    fn an_idempotent_change_is_repeated_until_a_leader_refuses_it_for_good() {
        let refused = || TryFailure::Refused(Refusal::BadRequest("no".into()));
        let mut attempts = Attempts::new(RetryPolicy::Idempotent);
        assert!(
            matches!(attempts.note_failure(refused()), RetryDecision::Fail(Error::Refused(_))),
            "it was never sent before"
        );
        let mut attempts = Attempts::new(RetryPolicy::Idempotent);
        assert_eq!(attempts.note_failure(lost()), RetryDecision::Retry);
        assert_eq!(attempts.note_failure(not_ready()), RetryDecision::Retry);
        assert!(is_unknown(&attempts.timeout_error()));
        let RetryDecision::Fail(error) = attempts.note_failure(refused()) else {
            panic!("it is refused for good")
        };
        assert!(is_unknown(&error) && error.to_string().contains("no"), "{error}");
    }

    #[test]
    fn a_read_is_never_unknown() {
        let mut attempts = Attempts::new(RetryPolicy::Harmless);
        assert_eq!(attempts.note_failure(lost()), RetryDecision::Retry);
        assert_eq!(attempts.note_failure(TryFailure::Late), RetryDecision::Retry);
        assert_eq!(attempts.timeout_error(), Error::Deadline);
    }

    #[test]
    fn an_answer_says_more_than_silence_and_that_more_than_that_nobody_is_there() {
        let refused = |reason: &str| Refusal::NotReady(reason.into());
        let unsent = || TryFailure::Unsent(LinkError::in_client("it is not there"));
        let mut attempts = Attempts::new(RetryPolicy::InSession(WRITE_ID));
        let mut then = |failure| {
            assert_eq!(attempts.note_failure(failure), RetryDecision::Retry);
            attempts.timeout_error()
        };
        assert_eq!(then(unsent()), LinkError::in_client("it is not there").to_error());
        assert_eq!(then(TryFailure::Full), Error::InFlight);
        assert_eq!(then(unsent()), Error::InFlight);
        for reason in ["forming", "starting"] {
            assert_eq!(
                then(TryFailure::Refused(refused(reason))),
                Error::Refused(refused(reason)),
                "the last"
            );
            assert_eq!(then(unsent()), Error::Refused(refused(reason)));
        }
    }

    #[test]
    fn what_the_leader_said_of_a_write_is_in_its_error() {
        let mut attempts = Attempts::new(RetryPolicy::Never);
        attempts.note_appended(Some(Appended { index: 7, copies: 1 }));
        let RetryDecision::Fail(error) = attempts.note_failure(lost()) else { panic!("it is not repeated") };
        let text = error.to_string();
        assert!(
            text.contains("log entry 7") && text.contains("1 replica") && text.contains("it broke"),
            "{text}"
        );
    }
}
