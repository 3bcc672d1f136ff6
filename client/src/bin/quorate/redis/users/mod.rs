//! [`Users`]: finds the user of a login. The nodes enforce the permissions of each command.
//!
//! A known token logs in at once. A background task asks again about all known tokens, and logs out those that are
//! refused. While no leader answers, the last verdict holds, so an outage logs no connection out.
//!
//! A cluster without users accepts any token. So a client that the proxy does not trust needs a *proof* for its token:
//! one shard accepts it both before and after it has refused the *probe*, a token that no user has.

mod check;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future::zip;
use quorate_client::internal::{check_user, is_replaced, join_all, with_token, within};
use quorate_client::{Builder, Error, Reason};
use quorate_protocol::shard::ShardId;
use quorate_protocol::user::PROBE_TOKEN;
use smol::lock::Semaphore;

use self::check::Answer;
use super::engine::{Common, User};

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

/// How long the lowest shard may take to confirm that the cluster has lost or gained its users.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(2);

pub(super) struct Users {
    /// The proxy's own user, for the connections that do not log in.
    own: RefCell<Rc<User>>,
    pub(super) has_own_token: bool,
    of_tokens: RefCell<HashMap<String, Rc<User>>>,
    pub(super) has_had_login: Cell<bool>,
    tries: Semaphore,
    /// When the newest probe that has got a verdict began.
    probed_at: Cell<Option<Instant>>,
    /// Whether the last final verdict was that the cluster has no users.
    is_cluster_open: Cell<bool>,
    common: Common,
}

impl Users {
    pub(super) fn new(common: Common, builder: Builder, own_token: Option<&str>) -> Result<Self, Error> {
        let (client, driver) = own_token.into_iter().fold(builder, Builder::token).build()?;
        Ok(Self {
            own: Rc::new(User::new(&common, client, driver)).into(),
            has_own_token: own_token.is_some(),
            of_tokens: RefCell::default(),
            has_had_login: Cell::new(false),
            tries: Semaphore::new(CONCURRENT_LOGINS_MAX),
            probed_at: Cell::new(None),
            is_cluster_open: Cell::new(false),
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

    /// The user whose client knows the cluster best. Only one that the cluster accepts keeps its map up to date.
    pub(super) fn best_informed(&self) -> Rc<User> {
        let of_tokens = self.of_tokens.borrow();
        let mut all = [self.own()].into_iter().chain(of_tokens.values().cloned());
        all.find(|user| user.is_current()).unwrap_or_else(|| self.own())
    }

    /// Gives the proxy another token, if a leader accepts it. Commands that have begun end with the old token.
    pub(super) async fn replace_own(&self, token: &str) -> Result<(), Error> {
        let (mut new, answer) = self.try_token(token, &self.best_informed(), self.timeout()).await?;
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
            // Users without connections are checked, too, as their next login relies on the last verdict.
            let users: Vec<_> =
                self.of_tokens.borrow().values().cloned().chain(self.without_login()).collect();
            // A cluster that has lost its users still accepts their tokens.
            let refresh_existence = async {
                if users.iter().any(|user| user.is_proven.get()) {
                    _ = self.exist(self.timeout()).await;
                }
            };
            zip(join_all(users.iter().map(|user| self.refresh(user)).collect()), refresh_existence).await;
        }
    }

    async fn refresh(&self, user: &Rc<User>) {
        let Err(error) = user.refresh().await else {
            if !user.knows_cluster.get() {
                user.check(self.timeout()).await;
            }
            return;
        };
        // The error needs all known nodes to refuse, but a restore often leaves one of them dead.
        if error.reason() == Reason::ClusterReplaced || is_replaced(&user.client) {
            user.knows_cluster.set(false);
        }
        // The restored cluster may lack the user. The proxy's own stays, so that its commands name the cause.
        if error.reason() == Reason::ClusterReplaced && !Rc::ptr_eq(user, &self.own()) {
            user.refused.set(Some(Instant::now()));
        }
    }

    /// Returns the user of a token, if the cluster takes it. Returns none if the client is not trusted, and the cluster has
    /// no users.
    pub(super) async fn log_in(&self, token: &str, is_trusted: bool) -> Result<Option<Rc<User>>, Error> {
        let known =
            || self.of_tokens.borrow().get(token).filter(|user| user.refused.get().is_none()).cloned();
        let needs_no_check = |user: &Rc<User>| is_trusted || user.is_proven.get() && !self.is_cluster_open();
        if let Some(user) = known().filter(needs_no_check) {
            return Ok(Some(user));
        }
        let _permit =
            within(Timer::after(self.timeout()), self.tries.acquire()).await.ok_or(Error::Deadline)?;
        if let Some(user) = known().filter(needs_no_check) {
            return Ok(Some(user));
        }
        let (new, answer) = self.try_token(token, &self.best_informed(), self.timeout()).await?;
        answer.result?;
        if !is_trusted && !self.prove(&new, answer.shard).await? {
            return Ok(None);
        }
        self.has_had_login.set(true);
        let user = known().unwrap_or_else(|| new.into());
        user.is_proven.update(|is_proven| is_proven || !is_trusted);
        let mut of_tokens = self.of_tokens.borrow_mut();
        if of_tokens.len() >= TOKENS_MAX {
            of_tokens.retain(|_, user| Rc::strong_count(user) > 1);
        }
        of_tokens.insert(token.into(), user.clone());
        Ok(Some(user))
    }

    /// Seeks the proof for a user whom the shard `first` has accepted. Returns false if the cluster has no users.
    async fn prove(&self, user: &User, first: ShardId) -> Result<bool, Error> {
        let mut accepted_by = BTreeSet::from([first]);
        // Another shard may answer the probe. Each round then adds a shard, so this ends.
        while let Some(shard) = self.probe(user, self.timeout()).await? {
            // The token may have been accepted before the first user came, or by a shard that has missed that user.
            check_user(&user.client, shard).await?;
            if !accepted_by.insert(shard) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the cluster had users within the last second.
    pub(super) async fn exist(&self, timeout: Duration) -> Result<bool, Error> {
        if self.probed_at.get().is_none_or(|time| time.elapsed() > CHECK_PAUSE) {
            self.probe(&self.best_informed(), timeout).await?;
        }
        Ok(!self.is_cluster_open())
    }

    /// Tries the probe at the cluster of `guide`. Returns a shard that has refused it; none if the cluster has no users.
    async fn probe(&self, guide: &User, timeout: Duration) -> Result<Option<ShardId>, Error> {
        let began = Some(Instant::now());
        let (probe, mut answer) = self.try_token(PROBE_TOKEN, guide, timeout).await?;
        // A distant lowest shard never answers first, but it has to confirm a change.
        if !answer.is_final && answer.result.is_ok() != self.is_cluster_open() {
            answer =
                Some(probe.ask_lowest(CONFIRMATION_WAIT).await).filter(Answer::is_verdict).unwrap_or(answer);
        }
        if !answer.is_verdict() {
            return answer.result.and(Ok(None));
        }
        // Probes can overtake each other.
        if began > self.probed_at.get() {
            self.probed_at.set(began);
            if answer.is_final {
                self.is_cluster_open.set(answer.result.is_ok());
            }
        }
        Ok((answer.result.is_err() && !self.is_cluster_open()).then_some(answer.shard))
    }

    /// Connects with a token, and asks a leader about it. The new client begins with what `guide` knows.
    async fn try_token(&self, token: &str, guide: &User, timeout: Duration) -> Result<(User, Answer), Error> {
        // A refused client cannot tell a removed shard from the cluster, so the new one must be free to choose.
        let (client, driver) = with_token(&guide.client, token, guide.is_current())?;
        let user = User::new(&self.common, client, driver);
        user.knows_cluster.set(guide.is_current());
        let (answer, _) = zip(user.check(timeout), Timer::after(TRY_TIME_MIN)).await;
        Ok((user, answer))
    }

    pub(super) fn timeout(&self) -> Duration {
        self.own.borrow().client.deadline()
    }

    pub(super) async fn close(&self) {
        let all: Vec<_> = self.of_tokens.take().into_values().chain([self.own()]).collect();
        join_all(all.iter().map(|user| user.client.close()).collect()).await;
    }
}
