//! The users of the cluster: who each client is, and what it may do.
//!
//! The users are [keys of the store](quorate_protocol::user). This module keeps them in a parsed form, and
//! reads them again whenever an entry or a checkpoint may have changed them. So a change takes effect at
//! once, also for clients that are connected. In a cluster without users, every client has all rights.
//!
//! Nodes learn of changed rights from the log, and a node that lags behind may not know them yet. So a
//! refusal is final only if it comes from a leader that has applied all entries of earlier leaders. The other
//! nodes say that they are not ready, and the client asks the leader. If only the leader can carry out the
//! request, they name the leader instead. Otherwise a client that takes such a node for the leader would stay
//! there.
//!
//! After a restart or an election, the log may have changes of users that are not applied yet. The module
//! [`user_changes`](super::user_changes) says what they mean until then.
//!
//! # Invariants
//!
//! - Either there is no user, or there is an administrator who can connect.
//! - At most one change of users is in the log and not applied. So each change is checked against the users
//!   that it finds when it is applied.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_protocol::request::{Consistency, Operation, Write, WriteOptions};
use quorate_protocol::response::{Outcome, Refusal, SessionError};
use quorate_protocol::user::{self, ANONYMOUS, USERS_MAX, User};
use quorate_protocol::{Index, NodeId, SessionId, Term};

use super::ack_level::AckLevel;
use super::audit::{AuditLog, Cause, shown, user_change};
use super::rights::{self, MissingRight};
use super::session_owners::SessionOwners;
use super::user_changes::{UsersInLog, change};
use super::{ClientId, Effects, Node};
use crate::replica::{Replica, Time};
use crate::store::Store;
use crate::store::mutation::{user_after, written_key};

/// What a client has shown when it connected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Credentials {
    /// The client has neither a token nor a certificate, so it belongs to the user [`ANONYMOUS`].
    #[default]
    None,
    /// The name in the client's certificate, which was checked. The client has no token.
    Certificate(String),
    /// The client has sent something that cannot be a token.
    Malformed,
    /// The name in the client's token, and the hash of the token.
    Token { name: String, hash: blake3::Hash },
}

impl Credentials {
    /// Reads the field `authentication` of a hello.
    pub(crate) fn new(authentication: &[u8]) -> Self {
        if authentication.is_empty() {
            return Self::None;
        }
        match str::from_utf8(authentication).ok().and_then(user::name_in_token) {
            Some(name) => Self::Token { name: name.into(), hash: blake3::hash(authentication) },
            None => Self::Malformed,
        }
    }

    /// Adds the name in the client's certificate, if the client has shown one. The name counts only if the
    /// client has sent no token.
    pub(crate) fn or_certificate(self, name: Option<String>) -> Self {
        match (self, name) {
            (Self::None, Some(name)) => Self::Certificate(name),
            (shown, _) => shown,
        }
    }

    /// The name of the user that the client claims to be.
    fn name(&self) -> &str {
        match self {
            Self::None => ANONYMOUS,
            Self::Malformed => "",
            Self::Certificate(name) | Self::Token { name, .. } => name,
        }
    }

    /// The user that these credentials belong to.
    fn find(&self, users: &BTreeMap<String, Arc<User>>) -> Option<Arc<User>> {
        let user = users.get(self.name()).or_else(|| match self {
            // If no user has the name in the certificate, the client has the rights of `ANONYMOUS`. It would
            // also have them without its certificate.
            Self::Certificate(_) => users.get(ANONYMOUS),
            _ => None,
        })?;
        let is_valid = match self {
            Self::None | Self::Certificate(_) => true,
            Self::Malformed => false,
            // This comparison takes the same time for all hashes. So its duration tells a client nothing
            // about a valid token.
            Self::Token { hash, .. } => user.tokens.iter().any(|token| hash == token),
        };
        is_valid.then(|| user.clone())
    }

    /// Tells a client that belongs to no user what to do.
    fn unknown(&self) -> String {
        match self {
            Self::None => {
                "this cluster takes only clients with a token or the certificate of a client: an administrator can \
                 make a token with 'quorate users add NAME'"
                    .into()
            }
            Self::Certificate(name) => format!(
                "the client has the certificate of \"{name}\", but there is no such user: an administrator can add it \
                 with 'quorate users add {name} --no-token'"
            ),
            Self::Malformed => {
                "the client's token is not complete, or has other characters: give it as 'quorate users' has printed it, \
                 NAME.SECRET"
                    .into()
            }
            Self::Token { name, .. } => format!(
                "the token of user \"{name}\" is not valid: an administrator can make a new one with 'quorate users \
                 new-token {name}', or add the user if there is none"
            ),
        }
    }
}

/// A client that is connected.
#[derive(Debug, Default)]
struct Client {
    remote: Option<SocketAddr>,
    credentials: Credentials,
    /// The client's user; `None` if it belongs to none.
    user: Option<Arc<User>>,
}

/// A change of users that this leader has appended.
#[derive(Debug)]
struct Change {
    term: Term,
    index: Index,
    /// The name and the address of the client that has asked for the change.
    by: String,
    remote: String,
}

/// All users, and the clients that are connected.
#[derive(Debug, Default)]
pub(super) struct Users {
    /// The users in this node's data.
    pub(super) users: BTreeMap<String, Arc<User>>,
    /// The users after all entries of this node's log, if some changes of users are not applied.
    pub(super) in_log: Option<UsersInLog>,
    /// The leader and the term for which this node has last searched its log for changes of users. `None` if
    /// it must search again at the end of the current turn of the event loop.
    pub(super) searched_for: Option<(Option<NodeId>, Term)>,
    /// Whether another node has said that the cluster has users. This matters only until this node has caught
    /// up for the first time since it started, so it is never reset. After catching up, the node relies on
    /// its own data and log.
    exist_elsewhere: bool,
    clients: BTreeMap<ClientId, Client>,
    /// The last change that this node has appended as a leader.
    change: Option<Change>,
    owners: SessionOwners,
    audit: AuditLog,
}

impl Users {
    /// Whether there are users in this node's data, or changes of users in its log.
    fn are_known(&self) -> bool {
        !self.users.is_empty() || self.in_log.is_some()
    }

    /// Whether the cluster has users, but this node knows none of them.
    pub(super) fn are_missing(&self) -> bool {
        self.exist_elsewhere && !self.are_known()
    }

    /// Whether all requests with these credentials are refused for lack of a user. `user` is the one that they
    /// have in this node's data.
    fn lack(&self, credentials: &Credentials, user: Option<&User>) -> bool {
        let lacks_it = |log: &UsersInLog| !log.users.is_empty() && credentials.find(&log.users).is_none();
        !self.users.is_empty() && user.is_none() || self.in_log.as_ref().is_some_and(lacks_it)
    }

    /// Drops a client that has disconnected.
    pub(super) fn forget(&mut self, client: ClientId) {
        self.clients.remove(&client);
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
    pub(super) fn read(&mut self, store: &Store) -> BTreeMap<String, Arc<User>> {
        let records = store.scan(&user::USERS_RANGE);
        let users = records.filter_map(|record| {
            let name = user::name_of(record.key)?;
            let user = User::from_value(record.versioned.value).unwrap_or_else(|error| {
                tracing::warn!(
                    user = name,
                    "a user has no rights, because its record cannot be read: {error}"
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
    fn refuse(&mut self, client: ClientId, operation: &Operation<'_>) -> Option<String> {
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
        let (users, missing) = states.into_iter().find_map(|(users, user)| {
            let users = users.filter(|users| !users.is_empty())?; // Without users, clients have all rights.
            Some((users, rights::check(user, operation).err()?))
        })?;
        let name = client.credentials.name();
        // If no user has the name in the client's certificate, that is why it lacks the right.
        let (cause, told) = match matches!(missing, MissingRight::Any) || !users.contains_key(name) {
            true => (Cause::NoUser, client.credentials.unknown()),
            false => (Cause::NoRight, missing.told_to(name)),
        };
        self.audit.refused(cause, name, rights::name(operation), client.remote);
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
        self.audit.refused(Cause::NoRight, name, rights::name(operation), remote);
        true
    }

    /// Checks whether the users would be valid after a write. The client that sends the write must still be
    /// an administrator then. This proves that at least one administrator can connect, even if the tokens of
    /// all others are lost. The error says what is wrong.
    fn check(&self, client: ClientId, write: &Write<'_>) -> Result<(), String> {
        for mutation in write.mutations() {
            let Some(key) = written_key(mutation).filter(|key| user::is_reserved(key)) else { continue };
            if user::name_of(key).is_none() {
                return Err("keys that begin with \"\\0quorate\\0\" are reserved: use another key".into());
            }
            user_after(mutation)?;
        }
        let mut users = self.users.clone();
        change(&mut users, write);
        if users.len() > USERS_MAX {
            return Err(format!("a cluster has at most {USERS_MAX} users: remove one first"));
        }
        if !users.is_empty() && !users.iter().any(|(name, user)| can_administer(name, user)) {
            let why = "no administrator would be left who has a token: first let another user with a token \
                       administer, with 'quorate users allow NAME --admin'";
            return Err(why.into());
        }
        let sender = match self.clients.get(&client) {
            Some(client) => client.credentials.find(&users),
            None => Credentials::None.find(&users),
        };
        if users.is_empty() || sender.is_some_and(|user| user.administers()) {
            return Ok(());
        }
        let why = match self.users.is_empty() {
            true => {
                "the client that adds the first user has to stay an administrator: run 'quorate users add NAME \
                 --admin' without a token"
            }
            false => {
                "after this change, this client could not administer the cluster: make the change with \
                 'quorate --token-file FILE' and the token of an administrator who remains one"
            }
        };
        Err(why.into())
    }
}

/// Whether a client can surely connect as this user, and then do everything. A certificate is not enough: it
/// may have expired, or the cluster may not use TLS.
fn can_administer(name: &str, user: &User) -> bool {
    user.administers() && (name == ANONYMOUS || !user.tokens.is_empty())
}

impl Node {
    /// Registers a client that has connected, with what it has shown in its hello. A client that is not
    /// registered belongs to the user [`ANONYMOUS`].
    pub(crate) fn client_connected(
        &mut self,
        client: ClientId,
        remote: SocketAddr,
        credentials: Credentials,
    ) {
        let user = credentials.find(&self.users.users);
        self.users.clients.insert(client, Client { remote: Some(remote), credentials, user });
    }

    /// Whether the cluster has users, and a client with these credentials belongs to none that this node knows.
    pub(crate) fn is_stranger(&self, now: Time, credentials: &Credentials) -> bool {
        self.awaits_users(now) || self.users.lack(credentials, credentials.find(&self.users.users).as_deref())
    }

    /// Each connected client, and whether it is a [stranger](Self::is_stranger).
    pub(crate) fn judge_clients(&self, now: Time) -> impl Iterator<Item = (ClientId, bool)> {
        let awaits_users = self.awaits_users(now);
        self.users.clients.iter().map(move |(id, Client { credentials, user, .. })| {
            (*id, awaits_users || self.users.lack(credentials, user.as_deref()))
        })
    }

    /// Whether the cluster has users, and this node must catch up before it knows any.
    fn awaits_users(&self, now: Time) -> bool {
        self.users.are_missing() && self.behind(now).is_none()
    }

    /// Whether these credentials prove that a client is an administrator. The rights of [`ANONYMOUS`] do not
    /// count, because every client can have them.
    pub(crate) fn is_administrator(&self, credentials: &Credentials) -> bool {
        let (name, users) = (credentials.name(), &self.users.users);
        name != ANONYMOUS
            && users.contains_key(name)
            && credentials.find(users).is_some_and(|user| user.administers())
    }

    /// Whether there are users in this node's data, or changes of users in its log.
    pub(crate) fn has_users(&self) -> bool {
        self.users.are_known()
    }

    /// Records that another node has said that the cluster has users.
    pub(crate) fn note_users(&mut self) {
        self.users.exist_elsewhere = true;
    }

    /// Refuses a request that the client's user may not make. A new leader also refuses changes until it
    /// knows whether the rights of users have changed. In a cluster without users, this costs only two
    /// comparisons.
    #[inline]
    pub(super) fn check_request(
        &mut self,
        now: Time,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        if self.has_users() { self.judge(now, client, operation) } else { Ok(()) }
    }

    fn judge(&mut self, now: Time, client: ClientId, operation: &Operation<'_>) -> Result<(), Refusal> {
        self.check_user(client, operation)?;
        self.check_settled(now, operation)?;
        self.check_session(client, operation)
    }

    /// Logs who has asked for a change of the leader, the members or n that this node has just begun. A cluster
    /// without users has no audit lines.
    pub(super) fn audit_change(&mut self, client: ClientId, operation: &Operation<'_>) {
        if self.has_users()
            && let Some(Client { credentials, remote, .. }) = self.users.clients.get(&client)
        {
            self.users.audit.changing(credentials.name(), operation, *remote);
        }
    }

    /// Refuses an operation for which the client's user lacks the right now.
    #[inline]
    pub(super) fn check_rights(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        if self.has_users() { self.check_user(client, operation) } else { Ok(()) }
    }

    fn check_user(&mut self, client: ClientId, operation: &Operation<'_>) -> Result<(), Refusal> {
        let Some(why) = self.users.refuse(client, operation) else { return Ok(()) };
        let follows = self.replica.as_ref().is_some_and(|replica| !replica.is_leader());
        if follows && needs_leader(operation) {
            return Err(Refusal::NotLeader { leader: self.leader_hint() });
        }
        let is_current = self.replica.as_ref().is_some_and(Replica::has_applied_earlier_terms);
        // No other node can answer a request for the status of this node, so this refusal is final.
        let is_about_this_node = matches!(operation, Operation::Status { .. } | Operation::Warnings);
        Err(match is_current || is_about_this_node {
            true => Refusal::BadRequest(why),
            false => {
                Refusal::NotReady(format!("it may lack the latest changes of users, and without them {why}"))
            }
        })
    }

    /// Refuses writes and other changes until this new leader has applied all entries of earlier leaders,
    /// because those may change the rights of users. A leader that reaches too few nodes to commit anything
    /// is an exception: it judges requests by the users in its log. It must accept a change of the quorum or
    /// the members, because only such a change makes commits possible again.
    fn check_settled(&self, now: Time, operation: &Operation<'_>) -> Result<(), Refusal> {
        let waits = |replica: &Replica| !replica.has_applied_earlier_terms() && replica.leads_quorum(now);
        // If the disk is full or stalled, a later check refuses the change and names that reason.
        let can_append = self.disk_watch.obstacle().is_none();
        match is_change(operation) && can_append && self.replica.as_ref().is_some_and(waits) {
            true => Err(Refusal::NotReady(
                "it has just become the leader, and does not know yet whether the rights of users have \
                 changed: try again"
                    .into(),
            )),
            false => Ok(()),
        }
    }

    /// Refuses a request that uses or ends another user's session. The answer says that the session has
    /// expired.
    fn check_session(&mut self, client: ClientId, operation: &Operation<'_>) -> Result<(), Refusal> {
        // Only the leader checks this. Other nodes refuse these requests anyway, and name the leader.
        let Some(leader) = self.replica.as_ref().filter(|replica| replica.is_leader()) else { return Ok(()) };
        match self.users.disturbs_session(client, operation, &self.store, leader.applied()) {
            true => Err(SessionError::Expired.into()),
            false => Ok(()),
        }
    }

    /// Records which client has asked for a session that is being opened, if there are users.
    pub(super) fn session_opened(&mut self, client: ClientId, session: SessionId) {
        if self.has_users() {
            let client = self.users.clients.get(&client);
            let name = client.map_or(ANONYMOUS, |client| client.credentials.name());
            let applied = self.replica.as_ref().map_or(0, Replica::applied);
            self.users.owners.opened(session, name, &self.store, applied);
        }
    }

    /// Appends a write that changes users. Refuses it if the users would not be valid afterwards.
    pub(super) fn write_users(
        &mut self,
        now: Time,
        client: ClientId,
        options: &WriteOptions,
        write: &Write<'_>,
    ) -> Result<(Index, AckLevel), Refusal> {
        // If this node does not lead, or reaches no quorum, `self.write` refuses the write without these
        // checks.
        if let Some(leader) = self.replica.as_ref().filter(|replica| replica.leads_quorum(now)) {
            let is_pending =
                |change: &Change| change.term == leader.term() && change.index > leader.applied();
            if !leader.has_applied_earlier_terms() || self.users.change.as_ref().is_some_and(is_pending) {
                return Err(Refusal::NotReady(
                    "an earlier change of users is not complete: try again".into(),
                ));
            }
            self.users.check(client, write).map_err(Refusal::BadRequest)?;
            let older = self.older_than(quorate_protocol::CONFIGURATION_VERSION).next();
            if let Some(node) = older.filter(|_| !self.has_users()) {
                return Err(Refusal::NotReady(format!(
                    "node {node} runs an older release, which ignores the rights of users: upgrade it first"
                )));
            }
        }
        let (index, ack_level) = self.write(now, options, write)?;
        let term = self.replica.as_ref().map_or(0, Replica::term);
        let client = self.users.clients.get(&client);
        let by = client.map_or(ANONYMOUS, |client| client.credentials.name()).to_owned();
        let remote = shown(client.and_then(|client| client.remote));
        self.users.change = Some(Change { term, index, by, remote });
        Ok((index, ack_level))
    }

    /// Reads the users again after an entry may have changed them. Logs each change, and ends the watches
    /// whose users have lost the right to read.
    pub(super) fn users_changed(&mut self, index: Index, effects: &mut impl Effects) {
        let earlier = self.users.read(&self.store);
        let term = self.replica.as_ref().and_then(|replica| replica.terms().term(index));
        let is_it = |change: &&Change| change.index == index && Some(change.term) == term;
        let change = self.users.change.as_ref().filter(is_it);
        let (by, remote) = (change.map(|its| its.by.as_str()), change.map(|its| its.remote.as_str()));
        let (users, nothing) = (&self.users.users, Arc::default());
        for user in users.keys().chain(earlier.keys().filter(|name| !users.contains_key(*name))) {
            let (what, before, after) = match (earlier.get(user), users.get(user)) {
                (before, after) if before == after => continue,
                (Some(before), Some(after)) => ("changed", before, after),
                (Some(before), None) => ("removed", before, &nothing),
                (None, after) => ("added", &nothing, after.unwrap_or(&nothing)),
            };
            tracing::info!(user, change = user_change(before, after), by, remote, index, "a user was {what}");
        }
        self.end_forbidden_watches(effects);
    }

    /// Reads the users again after a checkpoint has replaced the store.
    pub(super) fn users_replaced(&mut self, effects: &mut impl Effects) {
        self.users.read(&self.store);
        self.find_users_in_log();
        self.end_forbidden_watches(effects);
    }

    /// Ends the watches of ranges that their users may not read any more.
    fn end_forbidden_watches(&mut self, effects: &mut impl Effects) {
        let mut watches = std::mem::take(&mut self.watches);
        watches.retain(|requester, range| {
            match self.check_rights(requester.client, &Operation::Watch { range, after: None }) {
                Ok(()) => true,
                Err(refusal) => {
                    requester.tell(Outcome::Refused(refusal), effects);
                    false
                }
            }
        });
        self.watches = watches;
    }
}

/// Whether an operation changes something in the cluster.
fn is_change(operation: &Operation<'_>) -> bool {
    matches!(
        operation,
        Operation::Write { .. }
            | Operation::Admit { .. }
            | Operation::HandOver { .. }
            | Operation::Configure(_)
    )
}

/// Whether only the leader can carry out an operation.
fn needs_leader(operation: &Operation<'_>) -> bool {
    match operation {
        Operation::OpenSession | Operation::CloseSession { .. } => true,
        Operation::Get { consistency, .. } | Operation::Scan { consistency, .. } => {
            *consistency == Consistency::Linearizable
        }
        operation => is_change(operation),
    }
}
