//! [`Sessions`]: the sequence numbers of a client's writes, and the last log entry that the client has seen.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use quorate_protocol::SessionId;
use quorate_protocol::request::{SessionSequence, Token};

use crate::cluster::changes::Changes;
use crate::cluster::retry::{SequenceError, Sequences, WriteId};
use crate::model::error::Error;
use crate::model::lock;
use crate::runtime;

/// A session in which no write has begun for this long is not used again.
///
/// An idle client does not notice that its connection has died, so its next request may get no answer. For a
/// write in the old session, that is a risk: if the session expires before the write is sent again, the
/// outcome stays unknown. A request that opens a new session can be repeated without harm.
///
/// This time is half of a server's default timeout for sessions.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// What a write waits for: until it is committed, or until a given number of replicas hold it. Writes of each
/// kind have their own session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AckLevel {
    Commit,
    Copies,
}

#[derive(Default)]
pub(crate) struct Sessions {
    state: Mutex<SessionState>,
    /// Tells waiting writes that the opening of a session has ended, or that a session has expired.
    pub(crate) session_changed: Changes,
    sequence_freed: [Changes; 2],
}

#[derive(Default)]
struct SessionState {
    /// One session for writes that wait until they are committed, and one for writes that wait for a number
    /// of copies. The latter may take long. In a shared session they would hold up other writes, because only
    /// a limited number of writes can begin after the oldest unfinished one.
    by_ack_level: [Session; 2],
    /// The last log entry that any call has seen.
    seen_position: Token,
}

#[derive(Default)]
struct Session {
    sequences: Sequences,
    /// When the session was last used: when its latest write began, or when it was opened.
    used_at: Option<ClockReading>,
    /// The progress of opening the session; none while it is not being opened.
    opening: Option<Arc<Opening>>,
}

/// A time on two clocks, as neither of them always shows how much time has passed.
#[derive(Clone, Copy)]
struct ClockReading {
    /// This clock may stand still while the machine sleeps.
    monotonic: Instant,
    /// This clock goes on while the machine sleeps, but it can be set.
    wall: SystemTime,
}

impl ClockReading {
    /// Returns the time since an earlier moment, by the clock that shows more. The result is too long if the
    /// wall clock was set meanwhile, forward or back. Then the client may open a session that it does not
    /// need, which does no harm.
    fn since(self, earlier: Self) -> Duration {
        let wall = self.wall.duration_since(earlier.wall).unwrap_or_else(|set_back| set_back.duration());
        self.monotonic.saturating_duration_since(earlier.monotonic).max(wall)
    }
}

/// The progress of opening a session, as the waiting writes see it.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    /// The error of the last attempt to open the session.
    attempt_error: Mutex<Option<Error>>,
    /// The final error. It is set only if another attempt to open the session would not help.
    final_error: OnceLock<Error>,
}

impl Sessions {
    /// Tells one waiting write that its session has free numbers again, and that write tells the next. Waking all for
    /// each number would take the CPU when it is needed most.
    pub(crate) fn sequence_freed(&self, ack_level: AckLevel) -> &Changes {
        &self.sequence_freed[ack_level as usize]
    }

    /// Gives a sequence number to a write that begins at the time `now`. If no number is available, the write
    /// has to wait for [`Sessions::session_changed`] or [`Sessions::sequence_freed`].
    pub(crate) fn begin_write(
        &self,
        ack_level: AckLevel,
        now: Instant,
    ) -> Result<SessionSlot<'_>, SequenceError> {
        let now = ClockReading { monotonic: now, wall: runtime::wall_clock() };
        let mut state = lock(&self.state);
        let session = &mut state.by_ack_level[ack_level as usize];
        if session.used_at.is_some_and(|used_at| now.since(used_at) >= IDLE_MAX) {
            // The session need not be closed, because it expires at the cluster.
            session.sequences = Sequences::default();
        }
        let write_id = session.sequences.begin()?;
        session.used_at = Some(now);
        let stamp = session.sequences.stamp(write_id);
        Ok(SessionSlot { sessions: self, write_id, stamp, ack_level, seen_position: Token::default() })
    }

    pub(crate) fn is_open(&self, ack_level: AckLevel) -> bool {
        self.id(ack_level).is_some()
    }

    pub(crate) fn id(&self, ack_level: AckLevel) -> Option<SessionId> {
        lock(&self.state).by_ack_level[ack_level as usize].sequences.session()
    }

    /// Returns the progress of opening the session, and whether the caller has to start the task that opens
    /// it. Returns none if there is a session by now.
    pub(crate) fn opening(&self, ack_level: AckLevel) -> Option<(Arc<Opening>, bool)> {
        let mut state = lock(&self.state);
        let session = &mut state.by_ack_level[ack_level as usize];
        if session.sequences.session().is_some() {
            return None;
        }
        let is_new = session.opening.is_none();
        Some((session.opening.get_or_insert_default().clone(), is_new))
    }

    /// Waits until no session is being opened.
    pub(crate) async fn wait_for_openings(&self) {
        loop {
            let session_changed = self.session_changed.listen();
            if lock(&self.state).by_ack_level.iter().all(|session| session.opening.is_none()) {
                return;
            }
            session_changed.await;
        }
    }

    /// Notes that the opening of a session has ended; `session_id` is none if it failed.
    pub(crate) fn end_opening(&self, ack_level: AckLevel, session_id: Option<SessionId>) {
        let mut state = lock(&self.state);
        let session = &mut state.by_ack_level[ack_level as usize];
        session.opening = None;
        // Without this, the idle time of its predecessor would discard the new session at once.
        session.used_at = Some(ClockReading { monotonic: runtime::now(), wall: runtime::wall_clock() });
        session_id.into_iter().for_each(|id| session.sequences.note_opened(id));
        drop(state);
        self.session_changed.notify_all();
    }

    /// Notes that a server has reported a session as ended. Writes that waited for a number in it have to
    /// open another one.
    pub(crate) fn note_expired(&self, session: SessionId) {
        let mut state = lock(&self.state);
        let mut sequences = state.by_ack_level.iter_mut().map(|session| &mut session.sequences);
        // Many writes report the same expiry, and the later reports must not end the next session.
        let Some(expired_sequences) = sequences.find(|sequences| sequences.session() == Some(session)) else {
            return;
        };
        expired_sequences.note_expired(session);
        drop(state);
        self.session_changed.notify_all();
    }

    /// Removes and returns the client's sessions. No further write uses them.
    pub(crate) fn leave(&self) -> Vec<SessionId> {
        let mut state = lock(&self.state);
        let session_ids = state.by_ack_level.iter_mut().filter_map(|session| {
            let session_id = session.sequences.session()?;
            session.sequences.note_expired(session_id);
            Some(session_id)
        });
        session_ids.collect()
    }

    /// Returns the last log entry that any call has seen.
    pub(crate) fn seen(&self) -> Token {
        lock(&self.state).seen_position
    }

    /// Notes that a call has seen the log up to this position.
    pub(crate) fn note_seen(&self, token: Token) {
        lock(&self.state).note_seen(token);
    }
}

impl SessionState {
    fn note_seen(&mut self, token: Token) {
        // Compare terms first. An entry of an earlier term may have a higher index, but then a failover has
        // dropped it.
        if (token.term, token.index) > (self.seen_position.term, self.seen_position.index) {
            self.seen_position = token;
        }
    }
}

impl Opening {
    /// Notes an error of one attempt to open the session. Another attempt follows.
    pub(crate) fn note_attempt_error(&self, error: Error) {
        *lock(&self.attempt_error) = Some(error);
    }

    /// Returns the last error in opening the session, for writes that run out of time while they wait for it.
    pub(crate) fn last_attempt_error(&self) -> Option<Error> {
        lock(&self.attempt_error).clone()
    }

    /// Notes the error with which the opening ends.
    pub(crate) fn note_final_error(&self, error: Error) {
        self.final_error.set(error).expect("it ends once");
    }

    /// Returns the final error, with which all waiting writes end. Returns none if they can keep waiting.
    pub(crate) fn final_error(&self) -> Option<&Error> {
        self.final_error.get()
    }
}

/// A write's number in its session. Dropping this value marks the write as ended.
pub(crate) struct SessionSlot<'a> {
    sessions: &'a Sessions,
    pub(crate) write_id: WriteId,
    /// The session data that the write sends with each try.
    pub(crate) stamp: SessionSequence,
    pub(crate) ack_level: AckLevel,
    /// The log entry of the write, once it is known to be committed; index 0 before. Once the write has
    /// ended, new session reads see this entry.
    pub(crate) seen_position: Token,
}

impl Drop for SessionSlot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.sessions.state);
        state.note_seen(self.seen_position);
        let has_freed_sequence = state.by_ack_level[self.ack_level as usize].sequences.end(self.write_id);
        drop(state);
        if has_freed_sequence {
            self.sessions.sequence_freed(self.ack_level).notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn a_session_that_was_idle_for_long_is_not_used_again() {
        let sessions = Sessions::default();
        let opened = Instant::now();
        sessions.end_opening(AckLevel::Commit, Some(7));
        let begin = |halves: u32| sessions.begin_write(AckLevel::Commit, opened + IDLE_MAX / 2 * halves);
        for halves in 0..4 {
            assert!(begin(halves).is_ok(), "it is in use");
        }
        assert_eq!(begin(5).err(), Some(SequenceError::NoSession));
        assert!(sessions.opening(AckLevel::Commit).is_some_and(|(_, is_new)| is_new));
    }

    #[test]
    fn a_session_is_not_used_again_after_the_machine_has_slept_or_its_clock_was_set() {
        let sessions = Sessions::default();
        let begin = || sessions.begin_write(AckLevel::Commit, Instant::now());
        let now = SystemTime::now();
        for wall in [now - IDLE_MAX, now + 2 * IDLE_MAX] {
            sessions.end_opening(AckLevel::Commit, Some(7));
            assert!(begin().is_ok(), "it is in use");
            let used_at = ClockReading { monotonic: Instant::now(), wall };
            lock(&sessions.state).by_ack_level[AckLevel::Commit as usize].used_at = Some(used_at);
            assert_eq!(begin().err(), Some(SequenceError::NoSession));
        }
    }

    #[test]
    fn writes_that_wait_for_a_number_are_told_when_their_session_has_expired() {
        let sessions = Sessions::default();
        sessions.end_opening(AckLevel::Commit, Some(7));
        let session_changed = sessions.session_changed.listen();
        sessions.note_expired(7);
        assert_eq!(block_on(poll_once(session_changed)), Some(()));
    }
}
