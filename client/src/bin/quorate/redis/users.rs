//! [`Users`]: finds the user of a login. The cluster enforces the permissions.
//!
//! No verdict lasts. Each login asks a leader, and a background task asks again for all known tokens. While no
//! leader answers, the last verdict holds, so an outage logs no connection out.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future::zip;
use quorate_client::internal::{check_user, join_all, router, within};
use quorate_client::{Builder, Error, ErrorKind, Reason};
use quorate_protocol::shard::ShardId;
use quorate_protocol::user::PROBE_TOKEN;
use smol::lock::Semaphore;

use super::engine::{Answer, Common, User};
use super::verdict::Verdict;

/// The most tokens in use. A cluster has no more, unless it has no users and takes any token.
const TOKENS_MAX: usize = quorate_protocol::user::USERS_MAX * quorate_protocol::user::TOKENS_MAX;

/// The most new tokens that are tried at once. Each takes connections to the nodes.
const CONCURRENT_LOGINS_MAX: usize = 4;

/// The least time for trying a new token. This bounds the rate of new connections to the leader.
const TRY_TIME_MIN: Duration = Duration::from_millis(10);

/// The shortest time between two repetitions of a question that no login needs to be new.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two checks of all known tokens. It grows with their number, which bounds the rate of checks.
const REFRESH_PAUSE_MIN: Duration = Duration::from_secs(2);
const REFRESH_PAUSE_PER_TOKEN: Duration = Duration::from_millis(5);

/// How long the login with a known token waits for a leader. After that, the last verdict counts.
const KNOWN_TOKEN_WAIT: Duration = Duration::from_millis(500);

/// How long the lowest shard may take to confirm that the cluster has lost or gained its users.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(2);

pub(super) struct Users {
    /// The proxy's own user, for the connections that do not log in.
    own: RefCell<Rc<User>>,
    pub(super) has_own_token: bool,
    of_tokens: RefCell<HashMap<String, Rc<User>>>,
    tries: Semaphore,
    probe: Verdict<Result<Option<ShardId>, Error>>,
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
            probe: Verdict::new(),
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
        let (mut new, answer) = self.try_token(token).await?;
        answer.result?;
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

    /// Regularly asks whether the known tokens are still valid. Never returns.
    pub(super) async fn keep_current(&self) {
        loop {
            let tokens = self.of_tokens.borrow().len() as u32;
            Timer::after(REFRESH_PAUSE_MIN.max(tokens * REFRESH_PAUSE_PER_TOKEN)).await;
            self.of_tokens.borrow_mut().retain(|_, user| user.refused.get().is_none());
            // Users without connections are checked, too, as a login during an outage relies on their last verdict.
            let users = self.valid();
            let refresh = async |user: &Rc<User>| self.end_if_replaced(user, &user.refresh().await);
            // A cluster that has lost its users still accepts their tokens.
            let refresh_existence = async {
                if users.iter().any(|user| user.is_proven.get()) {
                    _ = self.existed_recently().await;
                }
            };
            zip(join_all(users.iter().map(refresh).collect()), refresh_existence).await;
        }
    }

    /// The users that the cluster has not refused, beginning with the proxy's own.
    pub(super) fn valid(&self) -> Vec<Rc<User>> {
        let of_tokens = self.of_tokens.borrow();
        let all = [self.own()].into_iter().chain(of_tokens.values().cloned());
        all.filter(|user| user.refused.get().is_none()).collect()
    }

    /// Ends the logins of a user whose cluster was replaced by a restore. The new cluster may lack that user.
    fn end_if_replaced(&self, user: &User, checked: &Result<(), Error>) {
        let is_replaced = checked.as_ref().is_err_and(|error| error.reason() == Reason::ClusterReplaced);
        if is_replaced && !std::ptr::eq(user, &*self.own()) {
            user.refused.set(Some(Instant::now()));
        }
    }

    /// Waits briefly for the answer to a question. The question then goes on, because other logins share it.
    async fn wait_briefly<T: 'static>(&self, question: impl Future<Output = T> + 'static) -> Option<T> {
        let mut task = self.common.executor.spawn(question);
        let answer = within(Timer::after(KNOWN_TOKEN_WAIT), &mut task).await;
        task.detach();
        answer
    }

    /// Returns the user of a token, if the cluster takes it.
    pub(super) async fn log_in(&self, token: &str) -> Result<Rc<User>, Error> {
        let known =
            || self.of_tokens.borrow().get(token).filter(|user| user.refused.get().is_none()).cloned();
        if let Some(user) = known() {
            let asked = user.clone();
            let answer = self.wait_briefly(async move { asked.check().await }).await;
            let checked = answer.filter(|answer| answer.is_final).map_or(Ok(()), |answer| answer.result);
            self.end_if_replaced(&user, &checked);
            return checked.err().filter(|error| error.kind() == ErrorKind::Refused).map_or(Ok(user), Err);
        }
        let permit = within(Timer::after(self.own().client.deadline()), self.tries.acquire());
        let _permit = permit.await.ok_or(Error::Deadline)?;
        if let Some(user) = known() {
            return Ok(user);
        }
        let (new, answer) = self.try_token(token).await?;
        answer.result?;
        let user = known().unwrap_or_else(|| new.into());
        let mut of_tokens = self.of_tokens.borrow_mut();
        if of_tokens.len() >= TOKENS_MAX {
            of_tokens.retain(|_, user| Rc::strong_count(user) > 1);
        }
        of_tokens.insert(token.into(), user.clone());
        Ok(user)
    }

    /// Like [`log_in`](Self::log_in), for a client that the proxy does not trust. Returns none if the cluster has no
    /// users, because it then accepts any token.
    pub(super) async fn log_in_with_proof(self: &Rc<Self>, token: &str) -> Result<Option<Rc<User>>, Error> {
        if self.is_cluster_open() && self.shard_with_users(Instant::now()).await?.is_none() {
            return Ok(None);
        }
        let user = self.log_in(token).await?;
        if user.is_proven.get() {
            let users = self.clone();
            self.wait_briefly(async move { users.existed_recently().await }).await;
        } else {
            // An answer from before the login would admit a made-up token just after the last user has gone.
            let Some(shard) = self.shard_with_users(Instant::now()).await? else { return Ok(None) };
            // The shard that has accepted the token may be one that has missed the first user.
            check_user(&user.client, shard).await?;
            user.is_proven.set(true);
        }
        Ok(Some(user).filter(|_| !self.is_cluster_open()))
    }

    /// Whether the cluster had users within the last second.
    pub(super) async fn existed_recently(&self) -> Result<bool, Error> {
        let now = Instant::now();
        Ok(self.shard_with_users(now.checked_sub(CHECK_PAUSE).unwrap_or(now)).await?.is_some())
    }

    /// Returns a shard that has refused an unknown token no earlier than `since`; none if the shard has accepted it.
    async fn shard_with_users(&self, since: Instant) -> Result<Option<ShardId>, Error> {
        let ask = async {
            // A new client reaches the cluster that new logins reach, also after a restore.
            let (probe, mut answer) = self.try_token(PROBE_TOKEN).await?;
            // A distant lowest shard never answers first, but it has to confirm a change.
            if !answer.is_final && answer.result.is_ok() != self.is_cluster_open() {
                let confirmed = within(Timer::after(CONFIRMATION_WAIT), probe.ask_first()).await;
                answer = confirmed.filter(Answer::is_verdict).unwrap_or(answer);
            }
            if !answer.is_verdict() {
                return answer.result.and(Ok(None));
            }
            if answer.is_final {
                self.is_cluster_open.set(answer.result.is_ok());
            }
            Ok(answer.result.is_err().then_some(answer.shard))
        };
        self.probe.since(since, ask).await
    }

    /// Connects with a token, and asks a leader about it.
    async fn try_token(&self, token: &str) -> Result<(User, Answer), Error> {
        let user = User::new(&self.common, self.builder.clone().token(token))?;
        // The user begins with the map of another one, as the shard at the named addresses may be down.
        if let Some(map) =
            self.valid().iter().chain([&self.own()]).find_map(|other| router(&other.client).map())
        {
            router(&user.client).learn(&map);
        }
        let (answer, _) = zip(user.check(), Timer::after(TRY_TIME_MIN)).await;
        Ok((user, answer))
    }

    pub(super) async fn close(&self) {
        let all: Vec<_> = self.of_tokens.take().into_values().chain([self.own()]).collect();
        join_all(all.iter().map(|user| user.client.close()).collect()).await;
    }
}
