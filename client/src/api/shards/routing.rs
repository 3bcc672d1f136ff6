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

    /// Runs a read at each owner of some slots. See [`Router::read`].
    pub(crate) async fn read<T, F: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        slots: &Slots,
        consistency: Consistency,
        deadline: Deadline,
        attempt: impl Fn(Arc<Shared>, Slots, Consistency, Deadline) -> F,
    ) -> Result<Vec<(Slots, T)>, Error> {
        let (attempt, is_in_session) = (&attempt, consistency == Consistency::Session);
        let attempt = |shard, slots: Slots, raised| async move {
            let shared = self.at(shard);
            let read = |slots| attempt(shared.clone(), slots, raised, deadline.refreshed());
            if !is_in_session || raised != Consistency::Linearizable {
                return read(slots).await;
            }
            let found = read(slots.clone()).await?;
            if self.await_given(&shared, deadline).await? { read(slots).await } else { Ok(found) }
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

    /// After a linearizable read, waits for the entry of a given token if the read may have missed it: it may not be
    /// committed yet, or be lost. Returns whether it has waited.
    async fn await_given(&self, shared: &Arc<Shared>, deadline: Deadline) -> Result<bool, Error> {
        let seen = shared.sessions.seen();
        let Some(given) = lock(&self.given).get(&shard_of(seen)).copied() else { return Ok(false) };
        let is_missed =
            given.index > 0 && (unmark(given.term).0 != unmark(seen.term).0 || given.index > seen.index);
        let mut probed = Ok(());
        if is_missed {
            let probe = Operation::Get { consistency: request::Consistency::Session(given), key: PROBE_KEY };
            probed = Call::new(shared, deadline.refreshed(), Policy::Harmless(Target::Leader))
                .run(&probe)
                .await
                .map(drop);
        }
        if !probed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Retryable) {
            lock(&self.given).retain(|_, its| *its != given);
        }
        probed.map(|()| is_missed)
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
