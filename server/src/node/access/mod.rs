//! The users of the cluster: who each client is, and what it may do.
//!
//! The users are [keys of the store](quorate_protocol::user). This module keeps them in a parsed form, and
//! reads them again whenever an entry or a checkpoint may have changed them. So a change takes effect at
//! once, also for clients that are connected. In a cluster without users, each client that the
//! [`network`] lets in has all permissions.
//!
//! Nodes learn of changed permissions from the log, and a node that lags behind may not know them yet. So a
//! refusal is final only if it comes from a leader that has applied all entries of earlier leaders. The other
//! nodes say that they are not ready, and the client asks the leader. If only the leader can carry out the
//! request, they name the leader instead. Otherwise a client that takes such a node for the leader would stay
//! there.
//!
//! After a restart or an election, the log may have changes of users that are not applied yet. The module
//! [`user_changes`] says what they mean until then.
//!
//! # Invariants
//!
//! - Either there is no user, or there is an administrator who can connect.
//! - At most one change of users is in the log and not applied. So each change is checked against the users
//!   that it finds when it is applied.

mod audit;
mod credentials;
mod network;
mod permissions;
mod session_owners;
mod user_changes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_protocol::response::{Refusal, SessionError};
use quorate_protocol::user::{self, ANONYMOUS, User};
use quorate_protocol::{Index, NodeId, SessionId, Term, reason, region, shard};

use super::effects::ClientId;
use super::members::Members;
use super::operation::Operation;
use super::storage::Storage;
use crate::replica::{Replica, Time};
use crate::storage::store::Store;
use audit::{AuditLog, Cause};
use permissions::MissingPermission;
use session_owners::SessionOwners;
use user_changes::{UserChange, UsersInLog};

pub(crate) use credentials::Credentials;
pub(crate) use network::{Caller, Protection};
pub(super) use user_changes::changes_users;

/// A client that is connected.
#[derive(Debug, Default)]
struct Client {
    remote: Option<SocketAddr>,
    credentials: Credentials,
    /// Whether the client is [refused while there are no users](network).
    is_stranger: bool,
    /// The client's user; `None` if it belongs to none.
    user: Option<Arc<User>>,
}

/// All users, and the clients that are connected.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// The users in this node's data.
    users: BTreeMap<String, Arc<User>>,
    /// The users after all entries of this node's log, if some changes of users are not applied.
    in_log: Option<UsersInLog>,
    /// The leader and the term for which this node has last searched its log for changes of users. `None` if
    /// it must search again at the end of the current iteration of the event loop.
    searched_for: Option<(Option<NodeId>, Term)>,
    /// Whether another node has said that the cluster has users. This matters only until this node has caught
    /// up for the first time since it started, so it is never reset. After catching up, the node relies on
    /// its own data and log.
    exist_elsewhere: bool,
    /// Whether this node has caught up since it started, and so knows whether the cluster has users.
    pub(super) has_caught_up: bool,
    pub(super) protection: Protection,
    /// The other nodes that had no [`Protection`] when they last connected.
    unprotected: BTreeSet<NodeId>,
    clients: BTreeMap<ClientId, Client>,
    /// How many of the clients are strangers.
    strangers: usize,
    /// The last change that this node has appended as a leader.
    change: Option<UserChange>,
    owners: SessionOwners,
    audit: AuditLog,
}

impl Access {
    /// Starts with the users in the store.
    pub(super) fn new(store: &Store) -> Self {
        let mut access = Self::default();
        access.read(store);
        access
    }

    /// Whether there are users in this node's data, or changes of users in its log.
    pub(super) fn has_users(&self) -> bool {
        !self.users.is_empty() || self.in_log.is_some()
    }

    /// Whether no client that is connected can lack a permission.
    #[inline]
    pub(super) fn allows_everything(&self) -> bool {
        !self.has_users() && self.strangers == 0
    }

    /// Whether the cluster has users, but this node knows none of them.
    pub(super) fn lacks_users(&self) -> bool {
        self.exist_elsewhere && !self.has_users()
    }

    /// Whether all requests of a client are refused for lack of a user.
    fn lack(&self, client: &Client) -> bool {
        let lacks_in_data = if self.users.is_empty() { client.is_stranger } else { client.user.is_none() };
        let lacks_in_log = |log: &UsersInLog| match log.users.is_empty() {
            true => client.is_stranger,
            false => client.credentials.find(&log.users).is_none(),
        };
        lacks_in_data || self.in_log.as_ref().is_some_and(lacks_in_log)
    }

    /// Drops a client that has disconnected.
    pub(super) fn forget(&mut self, client: ClientId) {
        if self.clients.remove(&client).is_some_and(|client| client.is_stranger) {
            self.strangers -= 1;
        }
    }

    /// Forgets the owners of sessions that this node recorded when it last led. The entries that opened these
    /// sessions may have been truncated.
    pub(super) fn begin_to_lead(&mut self) {
        self.owners = SessionOwners::default();
    }

    /// Logs the number of requests that got no log message of their own.
    pub(super) fn tick(&mut self, now: Time) {
        self.audit.tick(now);
    }

    /// Reads all users from the store. Returns the users from before.
    fn read(&mut self, store: &Store) -> BTreeMap<String, Arc<User>> {
        let users = store.scan(&user::USERS_RANGE).filter_map(|item| {
            let name = user::name_of(item.key)?;
            let user = User::from_value(item.record.value).unwrap_or_else(|error| {
                tracing::warn!(
                    user = name,
                    "a user has no permissions, because its record cannot be read: {error}"
                );
                User::default()
            });
            Some((name.to_owned(), Arc::new(user)))
        });
        let earlier = std::mem::replace(&mut self.users, users.collect());
        for client in self.clients.values_mut() {
            client.user = client.credentials.find(&self.users);
        }
        earlier
    }

    /// If a client may not carry out an operation, returns the reason, and logs the refusal.
    fn refuse(&mut self, client: ClientId, operation: &Operation<'_>) -> Option<Refusal> {
        let unregistered;
        let client = match self.clients.get(&client) {
            Some(client) => client,
            None => {
                let user = self.users.get(ANONYMOUS).cloned();
                unregistered = Client { user, ..Client::default() };
                &unregistered
            }
        };
        // Two lists of users count: the one in this node's data, and the one after all entries of its log.
        // The client needs the right in both.
        let in_log = self.in_log.as_ref().map(|in_log| &in_log.users);
        let user_in_log = in_log.and_then(|users| client.credentials.find(users));
        let states = [(Some(&self.users), client.user.as_deref()), (in_log, user_in_log.as_deref())];
        // An empty node cannot check a token yet, and an operator who has only a token must see how it catches up.
        let are_users_known = self.exist_elsewhere || in_log.is_some_and(|users| !users.is_empty());
        let awaits_users = are_users_known && !self.has_caught_up;
        let needs_users = client.is_stranger && !(awaits_users && is_about_this_node(operation));
        let (users, missing) = states.into_iter().find_map(|(users, user)| {
            let users = users.filter(|users| needs_users || !users.is_empty())?;
            Some((users, permissions::check(user, operation).err()?))
        })?;
        let name = client.credentials.name();
        let (cause, told) = if users.is_empty() {
            (Cause::NoUser, reason::stranger())
        } else if missing == MissingPermission::Any || !users.contains_key(name) {
            // If no user has the name in the client's certificate, that is why it lacks the permission.
            (Cause::NoUser, client.credentials.unknown())
        } else {
            (Cause::NoPermission, missing.told_to(name))
        };
        if !client.credentials.is_probe() {
            self.audit.refused(cause, name, permissions::name(operation), client.remote);
        }
        Some(told)
    }

    /// Whether a client asks for a write in the session of another user, or for the end of that session. An
    /// administrator may do so.
    fn disturbs_session(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
        store: &Store,
        applied: Index,
    ) -> bool {
        let session = match operation {
            Operation::Write { options, .. } => options.session.map(|at| at.session),
            Operation::CloseSession { session } => Some(*session),
            _ => None,
        };
        let Some(session) = session else { return false };
        let (name, user, remote) = match self.clients.get(&client) {
            Some(client) => (client.credentials.name(), client.user.as_deref(), client.remote),
            None => (ANONYMOUS, self.users.get(ANONYMOUS).map(|user| &**user), None),
        };
        if self.owners.may_use(session, name, store, applied) || user.is_some_and(User::administers) {
            return false;
        }
        self.audit.refused(Cause::NoPermission, name, permissions::name(operation), remote);
        true
    }

    fn client_of(&self, caller: &Caller) -> Client {
        Client {
            remote: Some(caller.remote),
            credentials: caller.credentials.clone(),
            is_stranger: self.is_stranger(caller),
            user: caller.credentials.find(&self.users),
        }
    }

    /// Registers a client that has connected. One that is not registered belongs to the user [`ANONYMOUS`].
    pub(super) fn client_connected(&mut self, id: ClientId, caller: &Caller) {
        self.forget(id);
        let client = self.client_of(caller);
        self.strangers += usize::from(client.is_stranger);
        self.clients.insert(id, client);
    }

    /// Whether this node would refuse all requests of a client, because it knows no user for it.
    pub(super) fn is_unauthenticated(&self, caller: &Caller) -> bool {
        self.lack(&self.client_of(caller))
    }

    /// Each connected client, and whether it is [unauthenticated](Self::is_unauthenticated).
    pub(super) fn judge_clients(&self) -> impl Iterator<Item = (ClientId, bool)> {
        self.clients.iter().map(|(id, client)| (*id, self.lack(client)))
    }

    /// Whether these credentials prove that a client is an administrator. The permissions of [`ANONYMOUS`] do not
    /// count, because every client can have them.
    pub(super) fn is_administrator(&self, credentials: &Credentials) -> bool {
        let name = credentials.name();
        name != ANONYMOUS
            && self.users.contains_key(name)
            && credentials.find(&self.users).is_some_and(|user| user.administers())
    }

    /// Refuses a request that the client may not make. A new leader also refuses changes until it knows whether
    /// the permissions of users have changed. In a cluster without users, this costs only three comparisons.
    #[inline]
    pub(super) fn check_request(
        &mut self,
        now: Time,
        client: ClientId,
        operation: &Operation<'_>,
        replica: &Replica,
        members: &Members,
        storage: &Storage,
    ) -> Result<(), Refusal> {
        if !self.has_users() {
            return self.check_permissions(client, operation, replica, members);
        }
        self.check_user(client, operation, replica, members)?;
        // If the disk is full or stalled, a later check refuses the change and names that reason.
        if storage.disk.obstacle().is_none() {
            check_settled(now, operation, replica)?;
        }
        // Only the leader checks sessions. Other nodes refuse these requests anyway, and name the leader.
        match replica.is_leader()
            && self.disturbs_session(client, operation, &storage.store, replica.applied())
        {
            true => Err(SessionError::Expired.into()),
            false => Ok(()),
        }
    }

    /// Refuses an operation for which the client's user lacks the right now.
    #[inline]
    pub(super) fn check_permissions(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
        replica: &Replica,
        members: &Members,
    ) -> Result<(), Refusal> {
        if self.allows_everything() { Ok(()) } else { self.check_user(client, operation, replica, members) }
    }

    fn check_user(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
        replica: &Replica,
        members: &Members,
    ) -> Result<(), Refusal> {
        let Some(why) = self.refuse(client, operation) else { return Ok(()) };
        Err(match !replica.is_leader() && needs_leader(operation) {
            true => Refusal::NotLeader { leader: members.leader_hint(replica) },
            false => refusal(why, operation, replica.has_applied_earlier_terms()),
        })
    }

    /// Like [`check_permissions`](Self::check_permissions), before the cluster has formed. A backup may have brought users.
    pub(super) fn check_while_forming(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        self.refuse(client, operation).map_or(Ok(()), |why| Err(refusal(why, operation, false)))
    }

    /// Logs who has asked for a change of the leader, the members, n or the slots that this node has just begun. A
    /// cluster without users has no audit lines.
    pub(super) fn audit_change(&mut self, client: ClientId, operation: &Operation<'_>) {
        if self.has_users()
            && let Some(Client { credentials, remote, .. }) = self.clients.get(&client)
        {
            self.audit.changing(credentials.name(), operation, *remote);
        }
    }

    /// Records which client has asked for a session that is being opened, if there are users.
    pub(super) fn session_opened(
        &mut self,
        client: ClientId,
        session: SessionId,
        store: &Store,
        applied: Index,
    ) {
        if self.has_users() {
            let name = self.clients.get(&client).map_or(ANONYMOUS, |client| client.credentials.name());
            self.owners.opened(session, name, store, applied);
        }
    }
}

/// The refusal of an operation for lack of a permission. It is final if this node knows the present users.
fn refusal(why: Refusal, operation: &Operation<'_>, is_current: bool) -> Refusal {
    match is_current || is_about_this_node(operation) {
        true => why,
        false => {
            Refusal::NotReady(format!("it may lack the latest changes of users, and without them {why}"))
        }
    }
}

/// Refuses writes and other changes until this new leader has applied all entries of earlier leaders, because
/// those may change the permissions of users. A leader that reaches too few nodes to commit anything is an
/// exception: it judges requests by the users in its log. It must accept a change of the quorum or the
/// members, because only such a change makes commits possible again.
fn check_settled(now: Time, operation: &Operation<'_>, replica: &Replica) -> Result<(), Refusal> {
    match is_change(operation) && !replica.has_applied_earlier_terms() && replica.leads_quorum(now) {
        true => Err(Refusal::NotReady(
            "it has just become the leader, and does not know yet whether the permissions of users have changed: try \
             again"
                .into(),
        )),
        false => Ok(()),
    }
}

/// Whether no other node can answer an operation.
pub(super) fn is_about_this_node(operation: &Operation<'_>) -> bool {
    matches!(
        operation,
        Operation::Status { .. }
            | Operation::Warnings
            | Operation::Health
            | Operation::Timings
            | Operation::Release
    )
}

/// Whether an operation changes something in the cluster.
fn is_change(operation: &Operation<'_>) -> bool {
    matches!(
        operation,
        Operation::Write { .. }
            | Operation::Admit { .. }
            | Operation::HandOver { .. }
            | Operation::Configure(_)
    ) || matches!(operation, Operation::Shard(request) if **request != shard::Request::Report)
        || matches!(operation, Operation::Region(request) if !matches!(**request, region::Request::Report | region::Request::Survey))
}

/// Whether only the leader can refuse an operation for good.
fn needs_leader(operation: &Operation<'_>) -> bool {
    match operation {
        Operation::OpenSession | Operation::CloseSession { .. } => true,
        Operation::Read { consistency, .. } => consistency.is_linearizable(),
        Operation::HandOver { may_pass_on, .. } => !may_pass_on,
        operation => is_change(operation),
    }
}
