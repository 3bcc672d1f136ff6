//! Changes of users: which ones a leader accepts, and what those mean that this node has not applied yet.
//!
//! After a restart or an election, a node does not know which of the last entries in its log are committed
//! (R17). A change of users among them may have been acknowledged. While too few nodes are left to commit
//! anything, no node can apply it. So the node judges each request twice: by the users in its data, and by
//! the users after all entries of its log. A change that is only in the log can therefore take permissions away,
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

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::Write;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::USERS_VERSION_KEY;
use quorate_protocol::user::{self, ANONYMOUS, USERS_MAX, User};
use quorate_protocol::{Index, Term, parse};

use super::audit::{shown, user_change};
use super::{Access, Client};
use crate::node::effects::ClientId;
use crate::node::members::Members;
use crate::replica::Replica;
use crate::storage::store::Store;
use crate::storage::store::mutation::{user_after, written_key};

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
                let Some(Ok(write)) = entry.any_write().map(|(_, _, bytes)| parse(bytes)) else { continue };
                if changes_users(&write) {
                    let found = found.get_or_insert_with(|| Self { changed_at: 0, users: applied.clone() });
                    found.changed_at = entry.index;
                    apply_to_users(&mut found.users, &write);
                }
            }
        }
        found
    }
}

/// Whether a write changes reserved keys, which hold the users.
#[inline]
pub(crate) fn changes_users(write: &Write<'_>) -> bool {
    write.steps().filter_map(|step| written_key(&step)).any(user::is_reserved)
}

/// Applies the write to `users`, assuming that all conditions of the write hold.
fn apply_to_users(users: &mut BTreeMap<String, Arc<User>>, write: &Write<'_>) {
    for step in write.steps() {
        let Some(name) = written_key(&step).and_then(user::name_of) else { continue };
        // A user whose record cannot be read has no permissions.
        match user_after(&step).unwrap_or_else(|_| Some(User::default())) {
            Some(user) => users.insert(name.to_owned(), Arc::new(user)),
            None => users.remove(name),
        };
    }
}

/// A change of users that this leader has appended.
#[derive(Debug)]
pub(super) struct UserChange {
    term: Term,
    index: Index,
    /// The name and the address of the client that has asked for the change.
    by: String,
    remote: String,
}

impl Access {
    /// Looks again for changes of users that are in the log and not applied. The current iteration of the event
    /// loop may still append or apply some, so the search is [repeated](Self::update_users_in_log) at its
    /// end.
    pub(crate) fn find_users_in_log(&mut self, replica: &Replica) {
        self.in_log = UsersInLog::find(replica, &self.users);
        self.searched_for = None;
    }

    /// Called at the end of each iteration of the event loop. Looks for changes of users in the log if that is
    /// due, and forgets them once they are all applied.
    pub(crate) fn update_users_in_log(&mut self, replica: &Replica) {
        let current = Some((replica.leader(), replica.term()));
        if self.searched_for != current {
            self.find_users_in_log(replica);
            self.searched_for = current;
        }
        self.in_log.take_if(|in_log| in_log.changed_at <= replica.applied());
    }

    /// Refuses a write that changes users if they would not be valid afterwards. Only for a leader that reaches
    /// a quorum: any other node refuses the write anyway.
    pub(crate) fn check_change(
        &self,
        client: ClientId,
        write: &Write<'_>,
        leader: &Replica,
        members: &Members,
    ) -> Result<(), Refusal> {
        let is_pending =
            |change: &UserChange| change.term == leader.term() && change.index > leader.applied();
        if !leader.has_applied_earlier_terms() || self.change.as_ref().is_some_and(is_pending) {
            return Err(Refusal::NotReady("an earlier change of users is not complete: try again".into()));
        }
        self.check_users_after(client, write).map_err(Refusal::BadRequest)?;
        if !self.has_users() && write.steps().any(|step| written_key(&step).and_then(user::name_of).is_some())
        {
            self.check_protected(members.identity().node, leader.nodes())?;
        }
        Ok(())
    }

    /// Checks whether the users would be valid after a write. The client that sends the write must still be
    /// an administrator then, or be let in without users. This proves that at least one administrator can connect,
    /// even if the tokens of all others are lost. The error says what is wrong.
    fn check_users_after(&self, client: ClientId, write: &Write<'_>) -> Result<(), String> {
        for step in write.steps() {
            let Some(key) = written_key(&step).filter(|key| user::is_reserved(key)) else { continue };
            if key == USERS_VERSION_KEY {
                continue;
            }
            if user::name_of(key).is_none() {
                return Err("keys that begin with \"\\0quorate\\0\" are reserved: use another key".into());
            }
            user_after(&step)?;
        }
        let mut users = self.users.clone();
        apply_to_users(&mut users, write);
        if users.len() > USERS_MAX {
            return Err(format!("a cluster has at most {USERS_MAX} users: remove one first"));
        }
        if !users.is_empty() && !users.iter().any(|(name, user)| can_administer(name, user)) {
            let why = "no administrator would be left who has a token: first let another user with a token \
                       administer, with 'quorate users allow NAME --admin'";
            return Err(why.into());
        }
        let unregistered = Client::default();
        let sender = self.clients.get(&client).unwrap_or(&unregistered);
        let may_administer = match users.is_empty() {
            true => !sender.is_stranger,
            false => sender.credentials.find(&users).is_some_and(|user| user.administers()),
        };
        if may_administer {
            return Ok(());
        }
        let why = if users.is_empty() {
            "without users, this client would be refused: make the change from 127.0.0.1, or with a certificate \
             that 'quorate-server certificates issue ca --client NAME --out DIR' has made"
        } else if self.users.is_empty() {
            "the client that adds the first user has to show its token, as 'quorate users add NAME --admin' does"
        } else {
            "after this change, this client could not administer the cluster: make the change with \
             'quorate --token-file FILE' and the token of an administrator who remains one"
        };
        Err(why.into())
    }

    /// Records that this leader has appended a client's change of users.
    pub(crate) fn change_appended(&mut self, client: ClientId, term: Term, index: Index) {
        let client = self.clients.get(&client);
        let by = client.map_or(ANONYMOUS, |client| client.credentials.name()).to_owned();
        let remote = shown(client.and_then(|client| client.remote));
        self.change = Some(UserChange { term, index, by, remote });
    }

    /// Reads the users again after an entry may have changed them, and logs each change.
    pub(crate) fn users_changed(&mut self, entry: &Entry<'_>, store: &Store) {
        let earlier = self.read(store);
        let index = entry.index;
        let change = self.change.as_ref().filter(|change| (change.term, change.index) == (entry.term, index));
        let (by, remote) =
            (change.map(|change| change.by.as_str()), change.map(|change| change.remote.as_str()));
        let (users, nothing) = (&self.users, Arc::default());
        for user in users.keys().chain(earlier.keys().filter(|name| !users.contains_key(*name))) {
            let (what, before, after) = match (earlier.get(user), users.get(user)) {
                (before, after) if before == after => continue,
                (Some(before), Some(after)) => ("changed", before, after),
                (Some(before), None) => ("removed", before, &nothing),
                (None, after) => ("added", &nothing, after.unwrap_or(&nothing)),
            };
            tracing::info!(user, change = user_change(before, after), by, remote, index, "a user was {what}");
        }
    }

    /// Reads the users again after a checkpoint has replaced the store.
    pub(crate) fn store_replaced(&mut self, store: &Store, replica: &Replica) {
        self.read(store);
        self.find_users_in_log(replica);
    }
}

/// Whether a client can surely connect as this user, and then do everything. A certificate is not enough: it
/// may have expired, or the cluster may not use TLS.
fn can_administer(name: &str, user: &User) -> bool {
    user.administers() && (name == ANONYMOUS || !user.tokens.is_empty())
}
