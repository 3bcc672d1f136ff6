//! [`Users`]: finds the user of a login. The cluster enforces the permissions.
//!
//! No verdict lasts. Each login asks a leader, and a background task asks again for the open connections. While no
//! leader answers, the last verdict holds, so an outage logs no connection out.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future::zip;
use quorate_client::internal::{join_all, router, within};
use quorate_client::{Builder, Error, ErrorKind};
use quorate_protocol::user::PROBE_TOKEN;
use smol::lock::Semaphore;

use super::engine::{Common, User};
use super::errors::is_unauthenticated;
use super::verdict::Verdict;

/// The most tokens in use. A cluster has no more, unless it has no users and takes any token.
const TOKENS_MAX: usize = quorate_protocol::user::USERS_MAX * quorate_protocol::user::TOKENS_MAX;

/// The most new tokens that are tried at once. Each takes connections to the nodes.
const CONCURRENT_LOGINS_MAX: usize = 4;

/// The least time for trying a new token. This bounds the rate of new connections to the leader.
const TRY_TIME_MIN: Duration = Duration::from_millis(10);

/// The shortest time between two repetitions of a question that no login needs to be new.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two checks of the users that have open connections.
const REFRESH_PAUSE: Duration = Duration::from_secs(2);

/// How long the login with a known token waits for a leader. After that, the last verdict counts.
const KNOWN_TOKEN_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Users {
    /// The proxy's own user, for the connections that do not log in.
    own: RefCell<Rc<User>>,
    pub(super) has_own_token: bool,
    of_tokens: RefCell<HashMap<String, Rc<User>>>,
    tries: Semaphore,
    exist: Verdict<Result<bool, Error>>,
    /// Whether a leader has last said that the cluster has no users.
    is_cluster_open: Cell<bool>,
    /// The settings of all clients, without a token.
    builder: Builder,
    common: Common,
}

impl Users {
    pub(super) fn new(common: Common, builder: Builder, own_token: Option<&str>) -> Result<Self, Error> {
        let own = User::new(&common, own_token.into_iter().fold(builder.clone(), Builder::token))?;
        Ok(Self {
            own: Rc::new(own).into(),
            has_own_token: own_token.is_some(),
            of_tokens: RefCell::default(),
            tries: Semaphore::new(CONCURRENT_LOGINS_MAX),
            exist: Verdict::new(),
            is_cluster_open: Cell::new(false),
            builder,
            common,
        })
    }

    pub(super) fn own(&self) -> Rc<User> {
        self.own.borrow().clone()
    }

    /// The user of a connection that has not logged in; none if the cluster refuses it.
    pub(super) fn without_login(&self) -> Option<Rc<User>> {
        Some(self.own()).filter(|own| own.refused.get().is_none())
    }

    pub(super) fn is_cluster_open(&self) -> bool {
        self.is_cluster_open.get()
    }

    /// Gives the proxy another token, if a leader accepts it. Commands that have begun end with the old token.
    pub(super) async fn replace_own(&self, token: &str) -> Result<(), Error> {
        let mut new = self.try_token(token).await?;
        // Clients do not notice the change, so they would not load their scripts again.
        new.scripts.clone_from(&self.own().scripts);
        new.cursors.clone_from(&self.own().cursors);
        self.own.replace(new.into());
        Ok(())
    }

    /// Finds out in the background whether the cluster accepts the proxy's own user again. Each refusal is a line in
    /// the log of a node, so this is done only for a client that really comes without a login.
    pub(super) fn check_again(&self) {
        let own = self.own();
        if own.refused.get().is_some_and(|time| time.elapsed() > CHECK_PAUSE) {
            own.refused.set(Some(Instant::now()));
            self.common.executor.spawn(async move { own.refresh().await }).detach();
        }
    }

    /// Regularly asks whether the users with open connections are still valid. Never returns.
    pub(super) async fn keep_current(&self) {
        loop {
            Timer::after(REFRESH_PAUSE).await;
            self.of_tokens.borrow_mut().retain(|_, user| user.refused.get().is_none());
            let in_use = self.in_use();
            let refresh_users = join_all(in_use.iter().map(|user| user.refresh()).collect());
            // A cluster that has lost its users still accepts their tokens.
            let refresh_existence = async {
                if in_use.iter().any(|user| user.is_proven.get()) {
                    _ = self.existed_recently().await;
                }
            };
            zip(refresh_users, refresh_existence).await;
        }
    }

    fn in_use(&self) -> Vec<Rc<User>> {
        let of_tokens = self.of_tokens.borrow();
        of_tokens.values().filter(|user| has_connections(user)).cloned().chain(self.without_login()).collect()
    }

    /// Returns the user of a token, if the cluster takes it.
    pub(super) async fn log_in(&self, token: &str) -> Result<Rc<User>, Error> {
        let known =
            || self.of_tokens.borrow().get(token).filter(|user| user.refused.get().is_none()).cloned();
        if let Some(user) = known() {
            return match within(Timer::after(KNOWN_TOKEN_WAIT), user.check()).await {
                Some(Err(error)) if error.kind() == ErrorKind::Refused => {
                    // After a restore, for example, only a new client can use the token.
                    if !is_unauthenticated(&error) {
                        user.refused.set(Some(Instant::now()));
                    }
                    Err(error)
                }
                _ => Ok(user),
            };
        }
        let permit = within(Timer::after(self.own().client.deadline()), self.tries.acquire());
        let _permit = permit.await.ok_or(Error::Deadline)?;
        if let Some(user) = known() {
            return Ok(user);
        }
        let new = self.try_token(token).await?;
        let user = known().unwrap_or_else(|| new.into());
        let mut of_tokens = self.of_tokens.borrow_mut();
        if of_tokens.len() >= TOKENS_MAX {
            of_tokens.retain(|_, user| has_connections(user));
        }
        of_tokens.insert(token.into(), user.clone());
        Ok(user)
    }

    /// Like [`log_in`](Self::log_in), for a client that the proxy does not trust. Returns none if the cluster has no
    /// users, because it then accepts any token.
    pub(super) async fn log_in_with_proof(&self, token: &str) -> Result<Option<Rc<User>>, Error> {
        if self.is_cluster_open() && !self.exist(Instant::now()).await? {
            return Ok(None);
        }
        let user = self.log_in(token).await?;
        if user.is_proven.get() {
            within(Timer::after(KNOWN_TOKEN_WAIT), self.existed_recently()).await;
        } else {
            // An answer from before the login would admit a made-up token just after the last user has gone.
            user.is_proven.set(self.exist(Instant::now()).await?);
        }
        Ok(Some(user).filter(|user| user.is_proven.get() && !self.is_cluster_open()))
    }

    /// Whether the cluster had users within the last second.
    pub(super) async fn existed_recently(&self) -> Result<bool, Error> {
        let now = Instant::now();
        self.exist(now.checked_sub(CHECK_PAUSE).unwrap_or(now)).await
    }

    /// Whether the cluster has users, according to a question that was asked no earlier than `since`.
    async fn exist(&self, since: Instant) -> Result<bool, Error> {
        let ask = async {
            // A new client reaches the cluster that new logins reach, also after a restore.
            let exist = match self.try_token(PROBE_TOKEN).await {
                Ok(_) => false,
                Err(error) if is_unauthenticated(&error) => true,
                Err(error) => return Err(error),
            };
            self.is_cluster_open.set(!exist);
            Ok(exist)
        };
        self.exist.since(since, ask).await
    }

    /// Connects with a token, and returns its user if a leader accepts it.
    async fn try_token(&self, token: &str) -> Result<User, Error> {
        let user = User::new(&self.common, self.builder.clone().token(token))?;
        // The user begins with the map of another one, as the shard at the named addresses may be down.
        let map_of = |user: &Rc<User>| router(&user.client).map();
        let newest = self.in_use().iter().find_map(map_of);
        if let Some(map) =
            newest.or_else(|| self.of_tokens.borrow().values().chain([&self.own()]).find_map(map_of))
        {
            router(&user.client).learn(&map);
        }
        zip(user.check(), Timer::after(TRY_TIME_MIN)).await.0?;
        Ok(user)
    }

    pub(super) async fn close(&self) {
        let all: Vec<_> = self.of_tokens.take().into_values().chain([self.own()]).collect();
        join_all(all.iter().map(|user| user.client.close()).collect()).await;
    }
}

fn has_connections(user: &Rc<User>) -> bool {
    Rc::strong_count(user) > 1
}
