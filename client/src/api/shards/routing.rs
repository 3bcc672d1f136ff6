//! [`Routing`]: joins the router with the connections to the shards, and keeps its map up to date.

use std::cmp::max_by_key;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use async_io::Timer;
use event_listener::Event;
use quorate_protocol::request::{self, Operation, Token};
use quorate_protocol::shard::{ShardId, Slots, mark, shard_of, unmark};

use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::shared::{PROBE_KEY, Shared};
use crate::model::lock;
use crate::shards::clusters::Clusters;
use crate::shards::{HOME, Router};
use crate::{Consistency, Error, ErrorKind};

/// How long a shard may take to tell its map in the background.
const REFRESH_MAX: Duration = Duration::from_secs(2);

/// The shortest time between two such questions.
const REFRESH_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Routing {
    pub(crate) router: Router,
    pub(crate) clusters: Arc<Clusters>,
    /// A shard has not answered. It may be gone, so another one is asked for the map.
    failed: Event,
    refreshes: Once,
    /// The latest token of each shard that the application has given, until a read has seen its entry.
    given: Mutex<BTreeMap<ShardId, Token>>,
}

impl Routing {
    pub(crate) fn new(home: Arc<Shared>) -> Arc<Self> {
        let clusters = Arc::new(Clusters::new(home));
        let router = Router::new(clusters.clone());
        Arc::new(Self {
            router,
            clusters,
            failed: Event::new(),
            refreshes: Once::new(),
            given: Mutex::default(),
        })
    }

    /// What talks to a shard of the map, or to [`HOME`].
    pub(crate) fn at(self: &Arc<Self>, shard: ShardId) -> Arc<Shared> {
        let map = self.router.map();
        if map.is_some() {
            self.refreshes.call_once(|| self.clusters.at(None).spawn(self.clone().refresh()));
        }
        self.clusters.at(map.as_ref().and_then(|map| Some((shard, map.location(shard)?))))
    }

    /// Runs a read at each owner of some slots. See [`Router::read`]. `token` tells what an answer has seen.
    pub(crate) async fn read<T, F: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        slots: &Slots,
        consistency: Consistency,
        deadline: Deadline,
        attempt: impl Fn(Arc<Shared>, Slots, Consistency, Deadline) -> F,
        token: fn(&T) -> Token,
    ) -> Result<Vec<(Slots, T)>, Error> {
        let (attempt, is_in_session) = (&attempt, consistency == Consistency::Session);
        let attempt = |shard, slots: Slots, raised| async move {
            let shared = self.at(shard);
            let read = |slots, consistency| attempt(shared.clone(), slots, consistency, deadline.refreshed());
            // Other calls may forget these tokens, and raise the session's own, while this one is under way.
            let given = if is_in_session { lock(&self.given).clone() } else { BTreeMap::new() };
            if given.is_empty() {
                return read(slots, raised).await;
            }
            let mut found = read(slots.clone(), raised).await?;
            let seen = token(&found);
            let Some(&given) = given.get(&shard_of(seen)) else { return Ok(found) };
            if given.index > seen.index || given.index > 0 && unmark(given.term).0 != unmark(seen.term).0 {
                self.await_given(&shared, given, deadline).await?;
                found = read(slots, Consistency::Linearizable).await?;
            }
            self.forget(given);
            Ok(found)
        };
        self.router.read(slots, consistency, deadline.at, attempt).await.inspect_err(|error| self.note(error))
    }

    /// Makes later session reads see all that is committed now, and the entry of this token.
    pub(crate) fn see(&self, token: Token) {
        let token = Token { term: mark(token.term, shard_of(token)), ..token };
        let mut given = lock(&self.given);
        let known = given.entry(shard_of(token)).or_insert(token);
        *known = max_by_key(*known, token, |its| (its.term, its.index));
        self.router.doubt();
    }

    /// Waits for the entry of a given token that a read may have missed: it may not be committed yet, or be lost.
    async fn await_given(&self, shared: &Arc<Shared>, given: Token, deadline: Deadline) -> Result<(), Error> {
        let probe = Operation::Get { consistency: request::Consistency::Session(given), key: PROBE_KEY };
        let probed =
            Call::new(shared, deadline.refreshed(), Policy::Harmless(Target::Leader)).run(&probe).await;
        if probed.as_ref().is_err_and(|error| error.kind() != ErrorKind::Retryable) {
            self.forget(given);
        }
        probed.map(drop)
    }

    fn forget(&self, given: Token) {
        lock(&self.given).retain(|_, its| *its != given);
    }

    /// Notes how a call has failed.
    pub(crate) fn note(&self, error: &Error) {
        if error.kind() != ErrorKind::Refused || matches!(error, Error::HelloRefused { .. }) {
            self.failed.notify(1);
        }
    }

    /// Ends a shard's move in the background, if its slots are released.
    pub(crate) fn follow_soon(self: &Arc<Self>, shard: ShardId) {
        let routing = self.clone();
        self.clusters.at(None).spawn(async move { _ = routing.router.follow(shard, REFRESH_MAX).await });
    }

    /// Asks one shard after the other for the map, until the client is closed. Otherwise an idle client would not
    /// learn that a shard is removed before it is stopped.
    async fn refresh(self: Arc<Self>) {
        let (pause, mut asked) = (self.clusters.at(None).settings.nodes_pause, HOME);
        loop {
            within(Timer::after(pause.mul_f64(1.0 + fastrand::f64())), self.failed.listen()).await;
            let shards: Vec<_> =
                self.router.map().iter().flat_map(|map| map.shards()).map(|(id, _)| id).collect();
            for _ in &shards {
                asked = *shards.iter().find(|shard| **shard > asked).unwrap_or(&shards[0]);
                let answered = self.router.follow(asked, REFRESH_MAX).await;
                Timer::after(REFRESH_PAUSE).await;
                if answered.is_ok() {
                    break;
                }
            }
        }
    }
}
