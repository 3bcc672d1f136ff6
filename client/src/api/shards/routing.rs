//! [`Routing`]: joins the router with the connections to the shards, and keeps its map up to date.

use std::cmp::max_by_key;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_protocol::request::{self, Operation, Token};
use quorate_protocol::shard::{Answer, Report, Request, SHARD_MAX, ShardId, Slots, mark, shard_of, unmark};
use quorate_protocol::{Term, extension};
use smol::channel::{self, Receiver, Sender};

use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::readers::PROBE_KEY;
use crate::cluster::shared::Shared;
use crate::model::lock;
use crate::model::reply::{NodeStatus, Reply};
use crate::model::settings::Settings;
use crate::runtime::{self, Timer};
use crate::shards::clusters::Clusters;
use crate::shards::{HOME, Router, join_all};
use crate::{Consistency, Error, ErrorKind};

/// How long a shard may take to tell its map in the background.
const REFRESH_MAX: Duration = Duration::from_secs(2);

/// The shortest time between two such questions.
const REFRESH_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Routing {
    pub(crate) router: Router,
    pub(crate) clusters: Arc<Clusters>,
    /// Asks for a refresh of the map after some time.
    refresh_after: Sender<Duration>,
    /// The latest token of each shard that the application has given, until a read has seen its entry.
    given: Mutex<BTreeMap<ShardId, Token>>,
}

impl Routing {
    pub(crate) fn new(home: Arc<Shared>) -> Arc<Self> {
        let clusters = Arc::new(Clusters::new(home.clone()));
        let (router, (refresh_after, wanted)) = (Router::new(clusters.clone()), channel::bounded(1));
        let routing = Arc::new(Self { router, clusters, refresh_after, given: Mutex::default() });
        home.spawn(routing.clone().refresh(wanted));
        routing
    }

    /// What talks to a shard of the map, or to [`HOME`].
    pub(crate) fn at(&self, shard: ShardId) -> Arc<Shared> {
        let map = self.router.map();
        self.clusters.at(map.as_ref().and_then(|map| Some((shard, map.location(shard)?))))
    }

    /// The status of the node that a shard's leader is thought to be.
    pub(crate) async fn status(&self, shard: ShardId, within: Duration) -> Result<NodeStatus, Error> {
        let shared = self.at(shard);
        let mut call = Call::new(&shared, Deadline::after(within), Policy::Harmless(Target::Leader));
        match call.run(&Operation::Status { histograms: false }).await? {
            Reply::Status(status) => Ok(status),
            _ => Err(Error::BadAnswer),
        }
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
            let read =
                |slots, consistency| attempt(shared.clone(), slots, consistency, deadline.for_next_step());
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
        let read = self.router.read(slots, consistency, deadline.for_next_step(), attempt).await;
        let found = read.inspect_err(|error| self.note(error))?;
        found.iter().for_each(|(_, answer)| self.note_term(token(answer).term));
        Ok(found)
    }

    /// Makes later session reads see all that is committed now, and the entry of this token.
    pub(crate) fn see(&self, token: Token) {
        let token = Token { term: mark(token.term, shard_of(token)), ..token };
        let mut given = lock(&self.given);
        let known = given.entry(shard_of(token)).or_insert(token);
        *known = max_by_key(*known, token, |position| (position.term, position.index));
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
        lock(&self.given).retain(|_, position| *position != given);
    }

    /// Ends a call that has begun without the router, with the term of its answer.
    #[inline]
    pub(crate) fn after_plain_call(&self, ended: Result<Term, &Error>) {
        self.router.after_plain_call();
        match ended {
            Ok(term) => self.note_term(term),
            Err(error) => self.note(error),
        }
    }

    /// A marked term shows that there are other shards. The client needs their addresses before this one fails.
    #[inline]
    fn note_term(&self, term: Term) {
        if unmark(term).1.is_some() && self.router.map().is_none() {
            _ = self.refresh_after.try_send(Duration::ZERO);
        }
    }

    /// Notes how a call has failed. Its shard may be gone, which another one would know.
    pub(crate) fn note(&self, error: &Error) {
        if error.kind() != ErrorKind::Refused || matches!(error, Error::HelloRefused { .. }) {
            // Most clusters have no shards, and one that is in trouble needs no more requests just now.
            _ = self.refresh_after.try_send(if self.router.is_plain() {
                REFRESH_PAUSE
            } else {
                Duration::ZERO
            });
        }
    }

    /// Ends a shard's move in the background, if its slots are released.
    pub(crate) fn follow_soon(self: &Arc<Self>, shard: ShardId) {
        let routing = self.clone();
        self.clusters.at(None).spawn(async move { _ = routing.router.follow(shard, REFRESH_MAX).await });
    }

    /// Keeps the map up to date until the client is closed. An idle client asks, too. Otherwise it would not learn
    /// that a shard is removed before it is stopped.
    async fn refresh(self: Arc<Self>, wanted: Receiver<Duration>) {
        let (home, mut asked) = (self.clusters.at(None), HOME);
        loop {
            let pause = home.settings.nodes_pause.mul_f64(1.0 + runtime::random_fraction());
            if let Some(Ok(delay)) = within(Timer::after(pause), wanted.recv()).await {
                Timer::after(delay).await;
            }
            if !self.ask_shards(&mut asked).await && home.settings.is_discovery_enabled {
                self.ask_named(&home).await;
            }
            Timer::after(REFRESH_PAUSE).await;
        }
    }

    /// Asks one shard of the map after the other, beginning after `asked`. Returns whether one has told its map.
    async fn ask_shards(&self, asked: &mut ShardId) -> bool {
        let shards: Vec<_> =
            self.router.map().iter().flat_map(|map| map.shards()).map(|(id, _)| id).collect();
        for _ in &shards {
            *asked = *shards.iter().find(|shard| **shard > *asked).unwrap_or(&shards[0]);
            let answered = self.router.follow(*asked, REFRESH_MAX).await;
            if answered.is_ok_and(|report| self.router.map_in(&report).is_some()) {
                return true;
            }
        }
        false
    }

    /// Asks for the map at the addresses that the application has named. Those of other clusters count only if their
    /// map has the client's own.
    async fn ask_named(&self, home: &Arc<Shared>) {
        let Some(own) = home.cluster().0 else { return };
        let ask = |shared: Arc<Shared>| async move {
            let report = ask_briefly(&shared).await?;
            // Until the first move, a client without a map may still send batches across slots.
            let is_divided = report.state.as_ref()?.is_divided;
            let map = self.router.map_in(&report).filter(|_| is_divided)?;
            let has_own = (1..=SHARD_MAX)
                .filter_map(|shard| map.location(shard))
                .any(|location| location.cluster == own);
            (has_own || report.cluster == own).then(|| self.router.learn(map))
        };
        let beside = |server| {
            home.start_for_cluster(|settings| Settings {
                servers: vec![server],
                cluster_id: None,
                ..settings
            })
        };
        let others: Vec<_> = home.foreign_servers().into_iter().map(beside).collect();
        let asked = others.iter().map(|other| &other.shared).chain([home]).cloned().map(ask).collect();
        join_all(asked).await;
    }
}

/// Asks a cluster what it is, without taking one of its leader's connections for good.
async fn ask_briefly(cluster: &Arc<Shared>) -> Option<Box<Report>> {
    let mut call = Call::new(cluster, Deadline::after(REFRESH_MAX), Policy::Brief);
    let Ok(Reply::Shard(answer)) = call.run(&extension::Operation::Shard(Request::Report)).await else {
        return None;
    };
    if let Answer::Report(report) = *answer { Some(report) } else { None }
}
