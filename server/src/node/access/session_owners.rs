//! Remembers which user each session belongs to, so that no user can use or end the sessions of another one.
//!
//! The id of a session is the index of a log entry, so every client can guess it. The entry does not name the
//! user. So each leader remembers the first user that it sees in a session. This is the user that opens the
//! session, unless the leader has changed since. All other users are told that the session has expired.
//!
//! After a change of the leader, another user may use the session before its owner does. The owner is then
//! told that its session has expired, and its client opens another one.
//!
//! # Bounds
//!
//! From time to time, a clean-up forgets the owners of ended sessions. It runs when the list of owners has
//! doubled since the last clean-up, and has grown by [`ENDED_MIN`] more owners. The number of sessions is
//! limited, so the number of owners is, too.

use std::collections::BTreeMap;

use quorate_protocol::{Index, SessionId};

use crate::storage::store::Store;

/// The list of owners grows by at least this number between two searches for ended sessions. So a search
/// costs little for each new session.
const ENDED_MIN: usize = 1024;

/// The name of the user that each session belongs to.
#[derive(Debug, Default)]
pub(super) struct SessionOwners {
    by_session: BTreeMap<SessionId, String>,
    /// When `by_session` reaches this size, the sessions that have ended are removed from it.
    forget_at: usize,
}

impl SessionOwners {
    /// Records who has asked for a session that is being opened. `applied` is the last entry that the store
    /// has.
    pub(super) fn opened(&mut self, session: SessionId, name: &str, store: &Store, applied: Index) {
        if self.by_session.len() >= self.forget_at {
            self.by_session.retain(|session, _| *session > applied || store.has_session(*session));
            self.forget_at = 2 * self.by_session.len() + ENDED_MIN;
        }
        self.by_session.insert(session, name.to_owned());
    }

    /// Whether a user may use a session. If the session exists and has no owner yet, the user becomes its
    /// owner. Every user may use a session that does not exist, because the store then refuses the write.
    pub(super) fn may_use(&mut self, session: SessionId, name: &str, store: &Store, applied: Index) -> bool {
        if let Some(owner) = self.by_session.get(&session) {
            return owner == name;
        }
        if store.has_session(session) {
            self.opened(session, name, store, applied);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::store::Session;

    fn store(sessions: impl IntoIterator<Item = SessionId>) -> Store {
        let mut store = Store::default();
        sessions.into_iter().for_each(|id| store.restore_session(id, Session::new(id, 0, [])));
        store
    }

    #[test]
    fn a_session_belongs_to_the_first_user_that_is_seen_in_it() {
        let (mut owners, store) = (SessionOwners::default(), store([5]));
        owners.opened(7, "ann", &store, 6);
        let mut may = |session, name| owners.may_use(session, name, &store, 6);
        assert!(!may(7, "bob") && may(7, "ann"), "it is being opened");
        assert!(may(5, "bob") && !may(5, "ann"), "an earlier leader has opened it");
        assert!(may(8, "bob") && may(8, "ann"), "there is no such session");
    }

    #[test]
    fn the_owners_of_ended_sessions_are_forgotten() {
        let (mut owners, store) = (SessionOwners::default(), store([1, 2]));
        for session in 1..=10 * ENDED_MIN as Index {
            owners.opened(session, "ann", &store, session);
        }
        assert!(owners.by_session.len() <= ENDED_MIN + 4, "{}", owners.by_session.len());
        assert!(!owners.may_use(1, "bob", &store, 1) && !owners.may_use(2, "bob", &store, 1));
    }
}
