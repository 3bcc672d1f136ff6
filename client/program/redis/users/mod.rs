//! [`Users`]: finds the user of a login. The nodes enforce the permissions of each command.
//!
//! A known token logs in at once. A background task asks again about all known tokens, and logs out those that are
//! refused. While no leader answers, the last verdict holds, so an outage logs no connection out.
//!
//! A cluster without users accepts any token. So a client that the proxy does not trust needs a [proof] for its token.

mod admission;
mod check;
mod choice;
mod proof;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use futures_lite::future::zip;
use quorate_client::internal::{Heritage, demand_users, is_same_cluster, join_all, with_token, within};
use quorate_client::{Builder, Error, Reason};
use smol::lock::Semaphore;

pub(super) use self::admission::{Admission, Denial, Login, Origin};
use self::admission::{ClusterState, admit};
use self::check::Answer;
use self::proof::Finding;
use super::engine::{Common, User};
use super::errors::is_unauthenticated;
use super::token_state::TokenState;

/// The most tokens in use. A cluster has no more, unless it has no users and takes any token.
const TOKENS_MAX: usize = quorate_protocol::user::USERS_MAX * quorate_protocol::user::TOKENS_MAX;

/// The most new tokens that are tried at once. Each takes connections to the nodes.
const CONCURRENT_LOGINS_MAX: usize = 4;

/// The least time for trying a new token. This bounds the rate of new connections to the leader.
const TRY_TIME_MIN: Duration = Duration::from_millis(10);

/// Background checks reuse an answer for this long. A login with a new token always asks again.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two checks of all known tokens. It grows with their number, which bounds the rate of checks.
const REFRESH_PAUSE_MIN: Duration = Duration::from_secs(2);
const REFRESH_PAUSE_PER_TOKEN: Duration = Duration::from_millis(5);

pub(super) struct Users {
    /// The proxy's own user, for the connections that do not log in.
    own: RefCell<Rc<User>>,
    /// When the proxy has last asked again about its own user, whom the cluster had refused.
    own_retried_at: Cell<Option<Instant>>,
    of_tokens: RefCell<HashMap<String, Rc<User>>>,
    pub(super) has_had_login: Cell<bool>,
    tries: Semaphore,
    /// Whether the cluster of the logins has users.
    finding: Cell<Finding>,
    /// Notified when connections may have lost their user.
    logout: Rc<Event>,
    common: Common,
}

impl Users {
    pub(super) fn new(
        common: Common,
        builder: Builder,
        own_token: Option<&str>,
        logout: Rc<Event>,
    ) -> Result<Self, Error> {
        let (client, driver) = demand_users(own_token.into_iter().fold(builder, Builder::token)).build()?;
        Ok(Self {
            own: Rc::new(User::new(&common, client, driver, own_token)).into(),
            own_retried_at: Cell::new(None),
            of_tokens: RefCell::default(),
            has_had_login: Cell::new(false),
            tries: Semaphore::new(CONCURRENT_LOGINS_MAX),
            finding: Cell::default(),
            logout,
            common,
        })
    }

    pub(super) fn own(&self) -> Rc<User> {
        self.own.borrow().clone()
    }

    fn all(&self) -> impl Iterator<Item = Rc<User>> + use<> {
        let of_tokens: Vec<_> = self.of_tokens.borrow().values().cloned().collect();
        of_tokens.into_iter().chain([self.own()])
    }

    pub(super) fn admit(&self, origin: Origin, login: Login) -> Admission {
        admit(origin, login, self.finding.get().cluster)
    }

    /// The user of a connection that has not logged in.
    pub(super) fn without_login(&self, origin: Origin) -> Result<Rc<User>, Denial> {
        let own = self.own();
        match self.admit(origin, Login::AsProxy(own.token_state())) {
            Admission::Denied(denial) => Err(denial),
            Admission::Granted | Admission::Undecided => Ok(own),
        }
    }

    /// Gives the proxy another token, if a leader accepts it. Commands that have begun end with the old token.
    pub(super) async fn replace_own(&self, token: &str) -> Result<(), Error> {
        let (mut new, _) = self.find_cluster(token).await?;
        // Clients do not notice the change, so they would not load their scripts again.
        new.scripts.clone_from(&self.own().scripts);
        new.cursors.clone_from(&self.own().cursors);
        self.own.replace(new.into());
        Ok(())
    }

    /// Finds out in the background whether the cluster accepts the proxy's own user again. Each refusal is a line in
    /// the log of a node, so this is done only for a client that really comes without a login.
    pub(super) fn check_again(&self) {
        if self.own_retried_at.get().is_none_or(|time| time.elapsed() > CHECK_PAUSE) {
            self.own_retried_at.set(Some(Instant::now()));
            let own = self.own();
            self.common.executor.spawn(async move { own.refresh().await }).detach();
        }
    }

    /// Regularly asks whether the known tokens are still valid. Never returns.
    pub(super) async fn keep_current(&self) {
        loop {
            let tokens = self.of_tokens.borrow().len() as u32;
            Timer::after(REFRESH_PAUSE_MIN.max(tokens * REFRESH_PAUSE_PER_TOKEN)).await;
            self.refresh_all().await;
        }
    }

    async fn refresh_all(&self) {
        // Other checks, such as that of readiness, find refusals, too, and wake no connection.
        if self.of_tokens.borrow_mut().extract_if(|_, user| user.token_state().is_refused()).count() > 0 {
            self.logout.notify(usize::MAX);
        }
        // Users without connections are checked, too, as their next login relies on the last verdict.
        let users: Vec<_> = self.all().filter(|user| !user.token_state().is_refused()).collect();
        // A cluster that has lost its users still accepts their tokens.
        let refresh_existence = async {
            if self.finding.get().cluster != ClusterState::Unknown
                && users.iter().any(|user| user.token_state() == TokenState::Proven)
            {
                _ = self.exist(self.timeout()).await;
            }
        };
        let cluster = self.finding.get().cluster;
        zip(join_all(users.iter().map(|user| self.refresh(user)).collect()), refresh_existence).await;
        if cluster != self.finding.get().cluster || users.iter().any(|user| user.token_state().is_refused()) {
            self.logout.notify(usize::MAX);
        }
    }

    /// Asks at once about a user whose command was refused for its token. The refusal alone is no verdict, as it may come
    /// from a shard that has missed the user.
    pub(super) async fn check_after_refusal(&self, user: &User) {
        if user.token_state().is_refused() {
            return;
        }
        user.ask_lowest(self.timeout()).await;
        if user.token_state().is_refused() {
            self.logout.notify(usize::MAX);
        }
    }

    async fn refresh(&self, user: &Rc<User>) {
        match user.refresh().await {
            Ok(()) if user.token_state() == TokenState::Unchecked => _ = user.check(self.timeout()).await,
            // The proxy's own user stays, so that its commands name the cause.
            Err(_) if Rc::ptr_eq(user, &self.own()) => {}
            // A restored cluster may lack the user, and a stranded one has to choose again.
            Err(error) if error.reason() == Reason::ClusterReplaced || user.is_stranded() => {
                user.update_token_state(TokenState::after_refusal);
            }
            _ => {}
        }
    }

    /// Returns the user of a token. The outer error says that the cluster has given no verdict.
    pub(super) async fn log_in(
        &self,
        token: &str,
        origin: Origin,
    ) -> Result<Result<Rc<User>, Denial>, Error> {
        let known = || self.of_tokens.borrow().get(token).cloned();
        let admission = |user: &User| self.admit(origin, Login::WithToken(user.token_state()));
        // A denial is not final, as the users may have changed since the last check.
        let admitted = || known().filter(|user| admission(user) == Admission::Granted);
        if let Some(user) = admitted() {
            return Ok(Ok(user));
        }
        let _permit =
            within(Timer::after(self.timeout()), self.tries.acquire()).await.ok_or(Error::Deadline)?;
        if let Some(user) = admitted() {
            return Ok(Ok(user));
        }
        let check = async {
            let (new, shard) = self.find_cluster(token).await?;
            if admission(&new) != Admission::Granted {
                self.prove(&new, shard).await?;
            }
            Ok(new)
        };
        let new = match check.await {
            Err(error) if is_unauthenticated(&error) => return Ok(Err(Denial::UnknownUser)),
            result => result?,
        };
        Ok(match admission(&new) {
            Admission::Granted => Ok(self.remember(token, new)),
            Admission::Denied(denial) => Err(denial),
            // The proof has failed at a shard that has missed the first user.
            Admission::Undecided => Err(Denial::NoUsers),
        })
    }

    /// Keeps the user of a login. If the token has one already, that stays, with its scripts and cursors.
    fn remember(&self, token: &str, new: User) -> Rc<User> {
        self.has_had_login.set(true);
        let mut of_tokens = self.of_tokens.borrow_mut();
        if let Some(known) = of_tokens.get(token)
            && known.token_state().is_accepted()
            && is_same_cluster(&known.client, &new.client)
        {
            if new.token_state() == TokenState::Proven {
                known.note_proof();
            }
            return known.clone();
        }
        if of_tokens.len() >= TOKENS_MAX {
            of_tokens.retain(|_, user| Rc::strong_count(user) > 1);
        }
        let new = Rc::new(new);
        if let Some(old) = of_tokens.insert(token.into(), new.clone()) {
            // No check would reach it any more.
            old.update_token_state(TokenState::after_refusal);
            self.logout.notify(usize::MAX);
        }
        new
    }

    /// Connects with a token, and asks a leader about it. The new client begins with what `guide` knows.
    async fn try_token(
        &self,
        token: &str,
        guide: &User,
        heritage: Heritage,
        timeout: Duration,
    ) -> Result<(User, Answer), Error> {
        let (client, driver) = with_token(&guide.client, token, heritage)?;
        let user = User::new(&self.common, client, driver, Some(token));
        let (answer, _) = zip(user.check_with(heritage, timeout), Timer::after(TRY_TIME_MIN)).await;
        Ok((user, answer))
    }

    pub(super) fn timeout(&self) -> Duration {
        self.own.borrow().client.deadline()
    }

    pub(super) async fn close(&self) {
        let all: Vec<_> = self.all().collect();
        join_all(all.iter().map(|user| user.client.close()).collect()).await;
    }
}

#[cfg(test)]
mod tests;
