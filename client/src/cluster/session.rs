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
    pub(crate) changed: Changes,
    freed: [Changes; 2],
}

#[derive(Default)]
struct SessionState {
    /// One session for writes that wait until they are committed, and one for writes that wait for a number
    /// of copies. The latter may take long. In a shared session they would hold up other writes, because only
    /// a limited number of writes can begin after the oldest unfinished one.
    by_ack_level: [Session; 2],
    /// The last log entry that any call has seen.
    seen: Token,
}

#[derive(Default)]
struct Session {
    sequences: Sequences,
    /// When the session was last used: when its latest write began, or when it was opened.
    used: Option<Moment>,
    /// The progress of opening the session; none while it is not being opened.
    opening: Option<Arc<Opening>>,
}

/// A time on two clocks, as neither of them always shows how much time has passed.
#[derive(Clone, Copy)]
struct Moment {
    /// This clock may stand still while the machine sleeps.
    steady: Instant,
    /// This clock goes on while the machine sleeps, but it can be set.
    wall: SystemTime,
}

impl Moment {
    /// Returns the time since an earlier moment, by the clock that shows more. The result is too long if the
    /// wall clock was set meanwhile, forward or back. Then the client may open a session that it does not
    /// need, which does no harm.
    fn since(self, earlier: Self) -> Duration {
        let wall = self.wall.duration_since(earlier.wall).unwrap_or_else(|set_back| set_back.duration());
        self.steady.saturating_duration_since(earlier.steady).max(wall)
    }
}

/// The progress of opening a session, as the waiting writes see it.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    /// The error of the last attempt to open the session.
    met: Mutex<Option<Error>>,
    /// The final error. It is set only if another attempt to open the session would not help.
    failure: OnceLock<Error>,
}

impl Sessions {
    /// Tells one waiting write that its session has free numbers again, and that write tells the next. Waking all for
    /// each number would take the CPU when it is needed most.
    pub(crate) fn freed(&self, ack_level: AckLevel) -> &Changes {
        &self.freed[ack_level as usize]
    }

    /// Gives a sequence number to a write that begins at the time `now`. If no number is available, the write
    /// has to wait for [`Sessions::changed`] or [`Sessions::freed`].
    pub(crate) fn begin_write(
        &self,
        ack_level: AckLevel,
        now: Instant,
    ) -> Result<SessionSlot<'_>, SequenceError> {
        let now = Moment { steady: now, wall: runtime::wall_clock() };
        let mut state = lock(&self.state);
        let session = &mut state.by_ack_level[ack_level as usize];
        if session.used.is_some_and(|used| now.since(used) >= IDLE_MAX) {
            session.sequences = Sequences::default();
        }
        let write_id = session.sequences.begin()?;
        session.used = Some(now);
        let stamp = session.sequences.stamp(write_id);
        Ok(SessionSlot { sessions: self, write_id, stamp, ack_level, seen: Token::default() })
    }

    pub(crate) fn is_open(&self, ack_level: AckLevel) -> bool {
        lock(&self.state).by_ack_level[ack_level as usize].sequences.session().is_some()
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
            let changed = self.changed.listen();
            if lock(&self.state).by_ack_level.iter().all(|session| session.opening.is_none()) {
                return;
            }
            changed.await;
        }
    }

    /// Notes that the opening of a session has ended; `opened` is none if it failed.
    pub(crate) fn end_opening(&self, ack_level: AckLevel, opened: Option<SessionId>) {
        let mut state = lock(&self.state);
        let session = &mut state.by_ack_level[ack_level as usize];
        session.opening = None;
        session.used = Some(Moment { steady: runtime::now(), wall: runtime::wall_clock() });
        opened.into_iter().for_each(|opened| session.sequences.opened(opened));
        drop(state);
        self.changed.tell_all();
    }

    /// Notes that a server has reported a session as ended. Writes that waited for a number in it have to
    /// open another one.
    pub(crate) fn expired(&self, session: SessionId) {
        let mut state = lock(&self.state);
        let mut sequences = state.by_ack_level.iter_mut().map(|session| &mut session.sequences);
        let Some(ended) = sequences.find(|sequences| sequences.session() == Some(session)) else { return };
        ended.expired(session);
        drop(state);
        self.changed.tell_all();
    }

    /// Removes and returns the client's sessions. No further write uses them.
    pub(crate) fn leave(&self) -> Vec<SessionId> {
        let mut state = lock(&self.state);
        let left = state.by_ack_level.iter_mut().filter_map(|session| {
            let left = session.sequences.session()?;
            session.sequences.expired(left);
            Some(left)
        });
        left.collect()
    }

    /// Returns the last log entry that any call has seen.
    pub(crate) fn seen(&self) -> Token {
        lock(&self.state).seen
    }

    /// Notes that a call has seen the log up to this position.
    pub(crate) fn saw(&self, token: Token) {
        lock(&self.state).saw(token);
    }
}

impl SessionState {
    fn saw(&mut self, token: Token) {
        // Compare terms first. An entry of an earlier term may have a higher index, but then a failover has
        // dropped it.
        if (token.term, token.index) > (self.seen.term, self.seen.index) {
            self.seen = token;
        }
    }
}

impl Opening {
    /// Notes an error of one attempt to open the session. Another attempt follows.
    pub(crate) fn note_attempt_error(&self, error: Error) {
        *lock(&self.met) = Some(error);
    }

    /// Returns the last error in opening the session, for writes that run out of time while they wait for it.
    pub(crate) fn last_attempt_error(&self) -> Option<Error> {
        lock(&self.met).clone()
    }

    /// Notes the error with which the opening ends.
    pub(crate) fn note_final_error(&self, error: Error) {
        self.failure.set(error).expect("it ends once");
    }

    /// Returns the final error, with which all waiting writes end. Returns none if they can keep waiting.
    pub(crate) fn failure(&self) -> Option<&Error> {
        self.failure.get()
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
    pub(crate) seen: Token,
}

impl Drop for SessionSlot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.sessions.state);
        state.saw(self.seen);
        let others_may_begin = state.by_ack_level[self.ack_level as usize].sequences.end(self.write_id);
        drop(state);
        if others_may_begin {
            self.sessions.freed(self.ack_level).tell_one();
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
            let used = Moment { steady: Instant::now(), wall };
            lock(&sessions.state).by_ack_level[AckLevel::Commit as usize].used = Some(used);
            assert_eq!(begin().err(), Some(SequenceError::NoSession));
        }
    }

    #[test]
    fn writes_that_wait_for_a_number_are_told_when_their_session_has_expired() {
        let sessions = Sessions::default();
        sessions.end_opening(AckLevel::Commit, Some(7));
        let changed = sessions.changed.listen();
        sessions.expired(7);
        assert_eq!(block_on(poll_once(changed)), Some(()));
    }
}
