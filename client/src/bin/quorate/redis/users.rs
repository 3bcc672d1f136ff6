//! [`Users`]: finds the user of a login. The cluster enforces the permissions.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use quorate_client::internal::{join_all, router, within};
use quorate_client::{Builder, Error, ErrorKind};
use smol::lock::{Semaphore, SemaphoreGuard};

use super::engine::{Common, User};
use super::errors::is_unauthenticated;

/// The most tokens in use. A cluster has no more, unless it has no users and takes any token.
const TOKENS_MAX: usize = quorate_protocol::user::USERS_MAX * quorate_protocol::user::TOKENS_MAX;

/// The most new tokens that are tried at once. Each takes connections to the nodes.
const CONCURRENT_LOGINS_MAX: usize = 4;

/// The shortest time between two questions whether the cluster takes clients without a token again.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// A token that no user has.
const UNKNOWN_USER_TOKEN: &str = "redis-face-probe.0000000000000000000000000000000000000000000";

pub(crate) type MakeBuilder = Box<dyn Fn(Option<&str>) -> Builder>;

pub(super) struct Users {
    /// The proxy's own user, for the connections that do not log in.
    pub(super) own: Rc<User>,
    of_tokens: RefCell<HashMap<String, Rc<User>>>,
    tries: Semaphore,
    /// Whether the cluster is known to have users.
    exist: Cell<bool>,
    builder: MakeBuilder,
    common: Common,
}

impl Users {
    pub(super) fn new(common: Common, builder: MakeBuilder, own_token: Option<&str>) -> Result<Self, Error> {
        let (own, tries) = (User::new(&common, builder(own_token))?, Semaphore::new(CONCURRENT_LOGINS_MAX));
        Ok(Self { own, of_tokens: RefCell::default(), tries, exist: Cell::new(false), builder, common })
    }

    /// The user of a connection that has not logged in; none if the cluster refuses it.
    pub(super) fn without_login(&self) -> Option<Rc<User>> {
        self.own.refused.get().is_none().then(|| self.own.clone())
    }

    /// Finds out in the background whether the cluster has been opened. Each refusal is a line in the log of a node, so
    /// this is done only for a client that really comes without a token.
    pub(super) fn check_again(&self) {
        if self.own.refused.get().is_some_and(|time| time.elapsed() > CHECK_PAUSE) {
            self.own.refused.set(Some(Instant::now()));
            let own = self.own.clone();
            self.common.executor.spawn(async move { own.check().await }).detach();
        }
    }

    /// Returns the user of a token, if the cluster takes it.
    pub(super) async fn log_in(&self, token: &str) -> Result<Rc<User>, Error> {
        let known = || self.of_tokens.borrow().get(token).cloned();
        if let Some(user) = known() {
            // The token may have been ended. If no node answers, its commands will find that out.
            let Some(error) = user.check().await.err().filter(|error| error.kind() == ErrorKind::Refused)
            else {
                return Ok(user);
            };
            self.of_tokens.borrow_mut().remove(token);
            return Err(error);
        }
        let _try = self.wait_to_try().await?;
        if let Some(user) = known() {
            return Ok(user);
        }
        let user = self.new_user(token)?;
        user.check().await?;
        let mut of_tokens = self.of_tokens.borrow_mut();
        if of_tokens.len() >= TOKENS_MAX {
            of_tokens.retain(|_, user| Rc::strong_count(user) > 1);
        }
        Ok(of_tokens.entry(token.into()).or_insert(user).clone())
    }

    /// Whether the cluster has users. Without them it takes any token, so a login proves nothing.
    pub(super) async fn exist(&self) -> Result<bool, Error> {
        if !self.exist.get() {
            let _try = self.wait_to_try().await?;
            match self.new_user(UNKNOWN_USER_TOKEN)?.check().await {
                Ok(()) => {}
                Err(error) if is_unauthenticated(&error) => self.exist.set(true),
                Err(error) => return Err(error),
            }
        }
        Ok(self.exist.get())
    }

    /// A new user begins with the map of another one, as the shard at the named addresses may be down.
    fn new_user(&self, token: &str) -> Result<Rc<User>, Error> {
        let (user, others) = (User::new(&self.common, (self.builder)(Some(token)))?, self.of_tokens.borrow());
        if let Some(map) =
            [&self.own].into_iter().chain(others.values()).find_map(|user| router(&user.client).map())
        {
            router(&user.client).learn(&map);
        }
        Ok(user)
    }

    async fn wait_to_try(&self) -> Result<SemaphoreGuard<'_>, Error> {
        within(Timer::after(self.own.client.deadline()), self.tries.acquire()).await.ok_or(Error::Deadline)
    }

    pub(super) async fn close(&self) {
        let all: Vec<_> = self.of_tokens.take().into_values().chain([self.own.clone()]).collect();
        join_all(all.iter().map(|user| user.client.close()).collect()).await;
    }
}
