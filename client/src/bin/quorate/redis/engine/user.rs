//! [`User`]: the client of one token, with its scripts, cursors and lanes. Groups never mix users.

use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use quorate_client::{Builder, Client, Error, internal};
use quorate_protocol::shard::{Map, Request, slot_of};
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
    pub(in crate::redis) scripts: Option<Scripts>,
    pub(in crate::redis) cursors: Cursors,
    pub(in crate::redis) keyspace_stats: KeyspaceStats,
    pub(super) common: Common,
    pub(super) lanes: Lanes,
    pub(super) pools: Pools,
    pub(super) tickets: Tickets,
    /// When the cluster has last refused a write across slots, although the map had one owner for all.
    pub(super) met_shards: Cell<Option<Instant>>,
    pub(super) met_old_nodes: Cell<Option<Instant>>,
    /// When the cluster has last said that there is no such user; none if it has taken a call since.
    pub(in crate::redis) refused: Cell<Option<Instant>>,
}

impl User {
    pub(in crate::redis) fn new(common: &Common, builder: Builder) -> Result<Rc<Self>, Error> {
        let (client, driver) = builder.build()?;
        common.executor.spawn(driver).detach();
        let scripts = common.runs_scripts.then(Scripts::default);
        let common = common.clone();
        Ok(Rc::new(Self {
            client,
            scripts,
            cursors: Cursors::default(),
            keyspace_stats: KeyspaceStats::default(),
            common,
            lanes: Lanes::default(),
            pools: Pools::default(),
            tickets: Tickets::default(),
            met_shards: Cell::default(),
            met_old_nodes: Cell::default(),
            refused: Cell::default(),
        }))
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
        if is_unauthenticated(error) {
            self.refused.set(Some(Instant::now()));
        }
    }

    /// Asks the cluster whether it knows the user.
    pub(in crate::redis) async fn check(&self) -> Result<(), Error> {
        let first = async { self.client.status(false).await.map(drop) };
        let checked = future::or(first, self.check_at_any_shard()).await;
        checked.map(|()| self.refused.set(None)).inspect_err(|error| self.note(error))
    }

    /// Asks all shards whether they know the user. Returns only when a shard has accepted or refused the user.
    async fn check_at_any_shard(&self) -> Result<(), Error> {
        Timer::after(FIRST_SHARD_WAIT).await;
        let router = internal::router(&self.client);
        let Some(map) = router.map() else { return future::pending().await };
        let ask = |(shard, _)| Box::pin(router.report(shard, Request::Report, self.client.deadline()));
        let mut asked: Vec<_> = map.shards().map(ask).collect();
        future::poll_fn(|cx| {
            let mut checked = Poll::Pending;
            asked.retain_mut(|report| {
                let Poll::Ready(report) = report.as_mut().poll(cx) else { return true };
                if report.as_ref().err().is_none_or(is_unauthenticated) {
                    checked = Poll::Ready(report.map(drop));
                }
                false
            });
            checked
        })
        .await
    }
}
