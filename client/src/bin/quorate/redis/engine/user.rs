//! [`User`]: the client of one token, with its scripts, cursors and lanes. Groups never mix users.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use quorate_client::shards::HOME;
use quorate_client::{Builder, Client, Error, internal};
use quorate_protocol::shard::{Map, Request, ShardId, slot_of};
use smol::LocalExecutor;

use super::Unit;
use super::lanes::Lanes;
use super::layout::Layout;
use super::pools::Pools;
use super::tickets::Tickets;
use crate::redis::counts::Counts;
use crate::redis::cursors::Cursors;
use crate::redis::errors::is_unauthenticated;
use crate::redis::keyspace_stats::KeyspaceStats;
use crate::redis::scripts::Scripts;
use crate::redis::verdict::Verdict;

/// How long a login waits for the first shard before it also asks the others.
const FIRST_SHARD_WAIT: Duration = Duration::from_millis(50);

/// How long the proxy remembers that nodes run an older release. Afterwards they may have been upgraded.
const OLD_NODES_TIME: Duration = Duration::from_secs(60);

/// How long the proxy assumes shards after a refused write across slots. By then the map shows any ongoing move.
const SHARDS_TIME: Duration = Duration::from_secs(1);

/// How long a command that is about to get `CROSSSLOT` waits for a newer map.
const MAP_WAIT: Duration = Duration::from_millis(250);

/// What all users have in common.
#[derive(Clone)]
pub(in crate::redis) struct Common {
    pub(in crate::redis) executor: Rc<LocalExecutor<'static>>,
    pub(in crate::redis) counts: Rc<Counts>,
    pub(in crate::redis) runs_scripts: bool,
    pub(in crate::redis) splits_across_slots: bool,
}

pub(in crate::redis) struct User {
    pub(in crate::redis) client: Client,
    /// None if scripts are switched off.
    pub(in crate::redis) scripts: Option<Rc<Scripts>>,
    pub(in crate::redis) cursors: Rc<Cursors>,
    pub(in crate::redis) keyspace_stats: KeyspaceStats,
    pub(super) common: Common,
    pub(super) lanes: Lanes,
    pub(super) pools: Pools,
    pub(super) tickets: Tickets,
    /// When the cluster has last refused a write across slots, although the map had one owner for all.
    pub(super) met_shards: Cell<Option<Instant>>,
    pub(super) met_old_nodes: Cell<Option<Instant>>,
    /// When a leader has last said that there is no such user; none if one has accepted the user since.
    pub(in crate::redis) refused: Cell<Option<Instant>>,
    /// Whether the cluster is known to have had users when it accepted the token.
    pub(in crate::redis) is_proven: Cell<bool>,
    verdict: Verdict<Result<ShardId, Error>>,
}

impl User {
    pub(in crate::redis) fn new(common: &Common, builder: Builder) -> Result<Self, Error> {
        let (client, driver) = builder.build()?;
        common.executor.spawn(driver).detach();
        let scripts = common.runs_scripts.then(Rc::default);
        let common = common.clone();
        Ok(Self {
            client,
            scripts,
            cursors: Rc::default(),
            keyspace_stats: KeyspaceStats::default(),
            common,
            lanes: Lanes::default(),
            pools: Pools::default(),
            tickets: Tickets::default(),
            met_shards: Cell::default(),
            met_old_nodes: Cell::default(),
            refused: Cell::default(),
            is_proven: Cell::default(),
            verdict: Verdict::new(),
        })
    }

    pub(in crate::redis) fn layout(&self) -> Layout {
        let map = self.client.is_sharded().then(|| internal::router(&self.client).map()).flatten();
        let is_divided = |map: &Map| map.owners().any(|(_, owner)| owner.shard != map.owner(0).shard);
        Layout {
            is_sharded: self.met_shards.get().is_some_and(|at| at.elapsed() < SHARDS_TIME)
                || map.as_deref().is_some_and(is_divided),
            has_old_nodes: self.met_old_nodes.get().is_some_and(|at| at.elapsed() < OLD_NODES_TIME),
            map,
        }
    }

    /// Learns the map from the shard of a unit's first key.
    pub(in crate::redis) async fn update_map(&self, unit: &Unit) {
        let router = internal::router(&self.client);
        let owner = router.owner(unit.keys().find_map(|key| slot_of(key)));
        let before = router.map();
        if router.report(owner, Request::Report, MAP_WAIT).await.is_ok() && router.map() != before {
            self.met_shards.set(None);
        }
    }

    /// Records the time if a call has failed because the cluster does not know the user.
    pub(super) fn note(&self, error: &Error) {
        // One of several shards may only have missed a change of the users.
        if is_unauthenticated(error) && !self.client.is_sharded() {
            self.refused.set(Some(Instant::now()));
        }
    }

    /// Asks a leader whether it knows the user. Returns the shard that has answered.
    pub(in crate::redis) async fn check(&self) -> Result<ShardId, Error> {
        let ask = async {
            let (first, others) = self.shards();
            future::or(self.ask_first(first), self.ask_any(others)).await
        };
        self.verdict.since(Instant::now(), ask).await
    }

    /// Finds out whether the user is still valid, for its open connections.
    pub(in crate::redis) async fn refresh(&self) {
        let (first, others) = self.shards();
        let answered = match self.ask_first(first).await {
            Err(error) if !is_unauthenticated(&error) && !others.is_empty() => self.check().await,
            answered => answered,
        };
        // Without a new map, the checks of an idle user could go to a shard that was removed.
        if let Ok(shard) = answered {
            _ = internal::router(&self.client).report(shard, Request::Report, self.client.deadline()).await;
        }
    }

    /// The lowest shard that serves keys, and the others.
    fn shards(&self) -> (ShardId, BTreeSet<ShardId>) {
        let map = internal::router(&self.client).map();
        let mut shards =
            BTreeSet::from_iter(map.iter().flat_map(|map| map.owners()).map(|(_, owner)| owner.shard));
        (shards.pop_first().unwrap_or(HOME), shards)
    }

    /// A change of the users reaches the lowest shard first, so only that shard's verdict logs connections out.
    async fn ask_first(&self, shard: ShardId) -> Result<ShardId, Error> {
        let verdict = internal::check_user(&self.client, shard).await;
        match &verdict {
            Ok(()) => self.refused.set(None),
            Err(error) if is_unauthenticated(error) => self.refused.set(Some(Instant::now())),
            Err(_) => {}
        }
        verdict.map(|()| shard)
    }

    /// Asks these shards whether they know the user. Returns only when a shard has accepted or refused the user.
    async fn ask_any(&self, shards: BTreeSet<ShardId>) -> Result<ShardId, Error> {
        Timer::after(FIRST_SHARD_WAIT).await;
        let ask = async |shard| internal::check_user(&self.client, shard).await.map(|()| shard);
        let mut asked: Vec<_> = shards.into_iter().map(ask).map(Box::pin).collect();
        future::poll_fn(|cx| {
            let mut checked = Poll::Pending;
            asked.retain_mut(|verdict| {
                let Poll::Ready(verdict) = verdict.as_mut().poll(cx) else { return true };
                if verdict.as_ref().err().is_none_or(is_unauthenticated) {
                    checked = Poll::Ready(verdict);
                }
                false
            });
            checked
        })
        .await
    }
}
