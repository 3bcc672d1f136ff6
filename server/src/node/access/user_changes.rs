//! Finds the changes to users that a write makes, and those in log entries that this node has not applied.
//!
//! After a restart or an election, a node does not know which of the last entries in its log are committed
//! (R17). A change of users among them may have been acknowledged. While too few nodes are left to commit
//! anything, no node can apply it. So the node judges each request twice: by the users in its data, and by
//! the users after all entries of its log. A change that is only in the log can therefore take rights away,
//! but never give any. So it does no harm if the change is never committed, or if its condition does not
//! hold when it is applied.
//!
//! Of several changes in the log, only the result counts. If one takes a right away and a later one gives it
//! back, clients keep the right all the time.
//!
//! A node looks for such changes when it starts, when its leader or its term changes, when its log was
//! truncated, and when a checkpoint has replaced its data. A new term counts even with the same leader: after
//! a restart, that leader may be unable to commit again what it has acknowledged before. A node does not look
//! at each entry that it appends: the leader usually commits the entry at once, and the search would make all
//! writes slower. So a node that receives the change only after the new term has begun goes by the users in
//! its data until the change is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_protocol::Index;
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::request::Write;
use quorate_protocol::user::{self, User};

use super::Node;
use crate::replica::Replica;
use crate::store::mutation::{user_after, written_key};

/// The users after all entries of the log. This exists only while some entries that change users are not
/// applied.
#[derive(Debug)]
pub(super) struct UsersInLog {
    /// The last entry that changes users.
    changed_at: Index,
    pub(super) users: BTreeMap<String, Arc<User>>,
}

impl UsersInLog {
    /// Looks for changes of users among the entries that are not applied. `applied` are the users before
    /// these entries.
    fn find(replica: &Replica, applied: &BTreeMap<String, Arc<User>>) -> Option<Self> {
        let mut found: Option<Self> = None;
        for entries in replica.unapplied() {
            for entry in entry::iterate(&entries).flatten() {
                let Ok(Payload::Write { write, .. }) = entry.payload() else { continue };
                if changes_users(&write) {
                    let found = found.get_or_insert_with(|| Self { changed_at: 0, users: applied.clone() });
                    found.changed_at = entry.index;
                    change(&mut found.users, &write);
                }
            }
        }
        found
    }
}

/// Whether a write changes reserved keys, which hold the users.
pub(super) fn changes_users(write: &Write<'_>) -> bool {
    write.mutations().iter().filter_map(written_key).any(user::is_reserved)
}

/// Applies the write to `users`, assuming that all conditions of the write hold.
pub(super) fn change(users: &mut BTreeMap<String, Arc<User>>, write: &Write<'_>) {
    for mutation in write.mutations() {
        let Some(name) = written_key(mutation).and_then(user::name_of) else { continue };
        // A user whose record cannot be read has no rights.
        match user_after(mutation).unwrap_or_else(|_| Some(User::default())) {
            Some(user) => users.insert(name.to_owned(), Arc::new(user)),
            None => users.remove(name),
        };
    }
}

impl Node {
    /// Looks again for changes of users that are in the log and not applied. The current turn of the event
    /// loop may still append or apply some, so the search is [repeated](Self::update_users_in_log) at its
    /// end.
    pub(super) fn find_users_in_log(&mut self) {
        let replica = self.replica.as_ref();
        self.users.in_log = replica.and_then(|replica| UsersInLog::find(replica, &self.users.users));
        self.users.searched_for = None;
    }

    /// Called at the end of each turn of the event loop. Looks for changes of users in the log if that is
    /// due, and forgets them once they are all applied.
    pub(super) fn update_users_in_log(&mut self) {
        let Some(replica) = &self.replica else { return };
        let (applied, current) = (replica.applied(), Some((replica.leader(), replica.term())));
        if self.users.searched_for != current {
            self.find_users_in_log();
            self.users.searched_for = current;
        }
        self.users.in_log.take_if(|in_log| in_log.changed_at <= applied);
    }
}
