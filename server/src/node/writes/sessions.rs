//! The sessions of clients. This module decides which writes are answered without a new log entry, and when
//! the leader ends unused sessions (R24, R25).
//!
//! If the result of a repeated write is known, the client gets it at once. If the session no longer allows
//! the write, the write is refused at once. Both answers follow from committed entries, so they cannot
//! change. A repeated write whose entry is in the log waits until that is applied. Any other becomes a new entry.
//!
//! # Idle sessions
//!
//! A session ends when no write has used it for
//! [`NodeSettings::session_timeout`](crate::node::NodeSettings::session_timeout). The leader needs no timer for
//! each session. Instead, it regularly records the time together with its applied index. When such a record
//! is as old as the timeout, all sessions that were last used at this index or earlier have expired. The
//! leader then appends an entry that ends these sessions. For each of them, the entry names the last use that
//! the leader knows. If a session was used again since, it does not end (R25).
//!
//! Each new leader measures the age of sessions from the beginning of its leadership. A leader also restarts
//! this measurement while clients cannot use their sessions: while it reaches no quorum, or while its disk is
//! full or does not answer. It does the same after a long gap between two ticks, for example when the machine
//! was suspended. Sessions then live longer, never shorter.

use std::collections::VecDeque;

use quorate_protocol::entry::{EndedSession, Payload};
use quorate_protocol::extension::{Write, WriteResult};
use quorate_protocol::request::{SessionSequence, WriteOptions};
use quorate_protocol::response::{Receipt, Refusal, SessionError};
use quorate_protocol::{Index, SessionId, Term, limits};

use super::Writes;
use super::ack_level::{AckLevel, ack_level};
use crate::node::base::Context;
use crate::node::requester::Requester;
use crate::node::storage::Storage;
use crate::replica::Time;
use crate::storage::store::Applied;
use crate::support::mutant::{Mutant, is_on};

/// How many times the leader records the time and its applied index within one session timeout.
const RECORDS_PER_TIMEOUT: u32 = 8;

/// What a leader knows about the age of sessions.
#[derive(Debug, Default)]
pub(super) struct IdleSessions {
    /// The term in which this node leads.
    term: Term,
    /// The time of the last tick.
    looked: Time,
    /// The recorded times, each with the applied index at that time, oldest first.
    notes: VecDeque<(Time, Index)>,
    /// A session has expired if no entry after this index has used it.
    expired: Index,
    /// The value of `expired` when the leader last ended all expired sessions.
    ended: Index,
    /// The last entry that this leader has appended to end sessions. Until this entry is applied, no further
    /// sessions are ended.
    ending: Index,
}

impl IdleSessions {
    /// Records how far the leader of `term` has applied the log. Returns an index if sessions may have
    /// expired: those that no entry after this index has used.
    fn tick(&mut self, now: Time, timeout: Time, term: Term, applied: Index) -> Option<Index> {
        let pace = timeout / RECORDS_PER_TIMEOUT;
        if term != self.term || now.saturating_sub(self.looked) > pace {
            *self = Self { term, ..Self::default() };
        }
        self.looked = now;
        if self.notes.back().is_none_or(|(noted, _)| now.saturating_sub(*noted) >= pace) {
            self.notes.push_back((now, applied));
        }
        while let Some((_, index)) =
            self.notes.pop_front_if(|(noted, _)| now.saturating_sub(*noted) >= timeout)
        {
            self.expired = index;
        }
        (self.expired > self.ended && applied >= self.ending).then_some(self.expired)
    }
}

/// The sessions that may end when entries of the log are applied.
#[derive(Debug, Default)]
pub(super) struct EndingSessions {
    /// The sessions that may end, each with the index of the log entry that may end it, in log order. One
    /// entry may end several sessions.
    in_log: VecDeque<(Index, SessionId)>,
}

impl EndingSessions {
    /// Adds a session that the newest entry may end.
    pub(super) fn appended(&mut self, index: Index, session: SessionId) {
        self.in_log.push_back((index, session));
    }

    /// Whether an unapplied entry may end this session.
    pub(super) fn contains(&self, session: SessionId) -> bool {
        self.in_log.iter().any(|(_, ending)| *ending == session)
    }

    /// Forgets which sessions the entries up to `through` may end, because these entries are now applied.
    pub(super) fn applied(&mut self, through: Index) {
        while self.in_log.pop_front_if(|(index, _)| *index <= through).is_some() {}
    }

    /// Forgets which sessions the entries above `after` may end, because these entries were truncated.
    pub(super) fn truncated(&mut self, after: Index) {
        while self.in_log.pop_back_if(|(index, _)| *index > after).is_some() {}
    }
}

impl Writes {
    /// The answer to a write in a session, if this leader knows it without a new log entry. `None` on any
    /// other node, because clients have to ask the leader.
    pub(super) fn known_in_session(
        &self,
        context: &Context<'_>,
        options: &WriteOptions,
        write: &Write<'_>,
    ) -> Option<Result<(Receipt, WriteResult), Refusal>> {
        let replica = &*context.replica;
        let at = options.session.as_ref().filter(|_| replica.is_leader())?;
        let done = match context.base.storage.store.known(at, write)? {
            Ok(done) => done,
            Err(error) => return Some(Err(error.into())),
        };
        // The client has sent this write before. The members or the quorum may have changed since. If the
        // quorum has risen, too few replicas may hold the entry of the first attempt. If members were
        // removed, the client may ask for more replicas than exist, and `ack_level` fails. The answer then
        // waits for no replica.
        let copies = match ack_level(options, write, replica.quorums()) {
            Ok(AckLevel::Commit { copies } | AckLevel::Copies { copies, .. }) => copies,
            Err(_) => 0,
        };
        // A write that was sent on needs no copies. Appended again, it could report progress and then not happen.
        let has_copies =
            replica.holders(done.index).len() >= usize::from(copies) || done.result == WriteResult::Moved;
        // If too few replicas hold the entry of the first attempt, the write is appended again, and waits for
        // the copies of the new entry.
        has_copies.then(|| self.acknowledgements.outcome(replica, done.index, Applied::Repeated(done)))
    }

    /// Appends an entry that opens a session. Its index is the session's id.
    pub(crate) fn open_session(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
    ) -> Result<(), Refusal> {
        let index = check_disk_and_propose(context, &Payload::OpenSession)?;
        let (storage, access) = (&mut context.base.storage, &mut context.base.access);
        storage.memory.opens_session(index);
        access.session_opened(requester.client, index, &storage.store, context.replica.applied());
        self.acknowledgements.wait(index, requester, 0);
        Ok(())
    }

    /// Appends an entry that ends a session, whenever it was last used.
    pub(crate) fn close_session(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        session: SessionId,
    ) -> Result<(), Refusal> {
        let index = self.end_sessions(context, vec![EndedSession { session, last_used: Index::MAX }])?;
        self.acknowledgements.wait(index, requester, 0);
        Ok(())
    }

    fn end_sessions(
        &mut self,
        context: &mut Context<'_>,
        ended: Vec<EndedSession>,
    ) -> Result<Index, Refusal> {
        let index = check_disk_and_propose(context, &Payload::EndSessions(ended.clone()))?;
        ended.iter().for_each(|ended| self.ending.appended(index, ended.session));
        Ok(index)
    }

    /// Refuses a write in a session unless it is certain to take effect when it is applied. Writes that are
    /// answered before they are applied need this certainty. The refusal is temporary while an entry that may
    /// end the session is not applied yet.
    pub(super) fn check_certain(&self, context: &Context<'_>, at: &SessionSequence) -> Result<(), Refusal> {
        let storage = &context.base.storage;
        if !context.replica.has_applied_earlier_terms()
            || self.ending.contains(at.session)
            || opening_ends_sessions(storage)
        {
            return Err(Refusal::NotReady(
                "it is not certain yet whether this session has ended: try again".into(),
            ));
        }
        if !storage.store.has_session(at.session) {
            // Another node may already lead without this node's knowledge. This node then lacks the sessions
            // that the new leader has opened.
            return Err(match at.session > context.replica.applied() {
                true => Refusal::NotReady("it does not know the session yet: try again".into()),
                false => SessionError::Expired.into(),
            });
        }
        match at.sequence - at.lowest_open {
            limits::SESSION_WINDOW.. => Err(SessionError::SequenceBeyondWindow.into()),
            _ => Ok(()),
        }
    }

    /// Ends the sessions that have expired, if this node leads.
    pub(crate) fn end_idle_sessions(&mut self, context: &mut Context<'_>) {
        let Context { now, replica, base } = context;
        if !replica.leads_quorum(*now) || base.storage.disk.obstacle().is_some() {
            return self.idle = IdleSessions::default();
        }
        let timeout = base.settings.session_timeout;
        let Some(since) = self.idle.tick(*now, timeout, replica.term(), replica.applied()) else { return };
        let unused = base.storage.store.unused_sessions(since, limits::ENDED_SESSIONS_MAX);
        let (count, are_all) = (unused.len(), unused.len() < limits::ENDED_SESSIONS_MAX);
        if count > 0 {
            // If this fails, a later tick tries again.
            let Ok(index) = self.end_sessions(context, unused) else { return };
            self.idle.ending = index;
            tracing::info!(
                count,
                "ending client sessions that were idle for longer than --session-timeout-ms"
            );
        }
        if are_all {
            self.idle.ended = since;
        }
    }
}

fn check_disk_and_propose(context: &mut Context<'_>, payload: &Payload<'_>) -> Result<Index, Refusal> {
    context.base.check_disk(context.now, context.replica)?;
    context.propose(payload)
}

/// Whether the sessions that are being opened will exceed the limit. Each session above the limit ends an
/// older one.
fn opening_ends_sessions(storage: &Storage) -> bool {
    let sessions = storage.store.sessions() + storage.memory.sessions_opening();
    sessions > limits::SESSIONS_MAX as u64 && !is_on(Mutant::OpenedSessionForgotten)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Time = Duration::from_secs(8);

    /// Calls `IdleSessions::tick` for these ticks, four a second, while the log grows by one entry per tick.
    /// Returns the ticks at which sessions expire, each with the last entry that can have used these
    /// sessions.
    fn expired(ticks: impl IntoIterator<Item = (u32, Term)>) -> Vec<(u32, Index)> {
        let mut idle = IdleSessions::default();
        let mut found = Vec::new();
        for (tick, term) in ticks {
            let now = tick * Duration::from_millis(250);
            if let Some(since) = idle.tick(now, TIMEOUT, term, tick.into()) {
                idle.ended = since;
                found.push((tick, since));
            }
        }
        found
    }

    #[test]
    fn a_session_expires_when_it_was_not_used_for_the_timeout_and_an_eighth_of_it_later_at_most() {
        let found = expired((100..150).map(|tick| (tick, 1)));
        assert_eq!(found, [(132, 100), (136, 104), (140, 108), (144, 112), (148, 116)]);
    }

    #[test]
    fn the_clock_begins_anew_with_a_term_and_after_ticks_that_were_away() {
        let change = expired((100..164).map(|tick| (tick, 1 + u64::from(tick / 120))));
        assert_eq!(change.first(), Some(&(152, 120)));
        let gap = expired((100..125).chain(130..163).map(|tick| (tick, 1)));
        assert_eq!(gap.first(), Some(&(162, 130)));
        let short_gap = expired((100..125).chain(128..135).map(|tick| (tick, 1)));
        assert_eq!(short_gap.first(), Some(&(132, 100)));
    }

    #[test]
    fn nothing_more_is_ended_before_the_last_end_is_applied() {
        let mut idle = IdleSessions::default();
        let mut tick = |second: u64, applied, ending: Option<Index>| {
            idle.ending = ending.unwrap_or(idle.ending);
            idle.tick(Duration::from_secs(second), TIMEOUT, 1, applied)
        };
        (1..9).for_each(|second| assert_eq!(tick(second, 10, None), None));
        assert_eq!(tick(9, 10, None), Some(10));
        assert_eq!(tick(10, 10, Some(11)), None);
        assert_eq!(tick(11, 11, None), Some(10), "there may be more than one entry ends");
    }

    #[test]
    fn a_session_is_ending_until_every_entry_that_may_end_it_is_applied_or_truncated() {
        let mut ending = EndingSessions::default();
        for (index, session) in [(5, 1), (6, 2), (6, 1), (8, 2), (9, 3)] {
            ending.appended(index, session);
        }
        let which = |ending: &EndingSessions| [1, 2, 3, 4].map(|session| ending.contains(session));
        assert_eq!(which(&ending), [true, true, true, false]);
        ending.applied(5);
        assert_eq!(which(&ending), [true, true, true, false]);
        ending.applied(6);
        assert_eq!(which(&ending), [false, true, true, false]);
        ending.truncated(8);
        assert_eq!(which(&ending), [false, true, false, false]);
        ending.truncated(7);
        assert_eq!(which(&ending), [false; 4]);
    }
}
