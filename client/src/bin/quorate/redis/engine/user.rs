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
    verdict: Verdict<Answer>,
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

    /// Asks a leader whether it knows the user. Concurrent callers share one request.
    pub(in crate::redis) async fn check(&self) -> Answer {
        let ask = async {
            let (_, others) = self.shards();
            let patience =
                Timer::after(if others.is_empty() { Duration::ZERO } else { self.client.deadline() });
            let ask_first = async {
                let answer = self.ask_first().await;
                // A shard that was just restored fails at once, while the others still serve the user.
                if !answer.is_verdict() {
                    patience.await;
                }
                answer
            };
            future::or(ask_first, self.ask_any(others)).await
        };
        self.verdict.since(Instant::now(), ask).await
    }

    /// Finds out whether the user is still valid, for its open connections.
    pub(in crate::redis) async fn refresh(&self) -> Result<(), Error> {
        let (_, others) = self.shards();
        let mut answer = self.ask_first().await;
        if !answer.is_verdict() && !others.is_empty() {
            answer = self.check().await;
        }
        answer.result?;
        // Without a new map, the checks of an idle user could go to a shard that was removed.
        _ = internal::router(&self.client)
            .report(answer.shard, Request::Report, self.client.deadline())
            .await;
        Ok(())
    }

    /// The lowest shard that serves keys, and the others.
    fn shards(&self) -> (ShardId, BTreeSet<ShardId>) {
        let map = internal::router(&self.client).map();
        let mut shards =
            BTreeSet::from_iter(map.iter().flat_map(|map| map.owners()).map(|(_, owner)| owner.shard));
        (shards.pop_first().unwrap_or(HOME), shards)
    }

    /// Asks the lowest shard, whose verdict is final.
    pub(in crate::redis) async fn ask_first(&self) -> Answer {
        let (shard, _) = self.shards();
        let answer =
            Answer { shard, is_final: true, result: internal::check_user(&self.client, shard).await };
        if answer.is_verdict() {
            self.refused.set(answer.result.is_err().then(Instant::now));
        }
        answer
    }

    /// Asks these shards whether they know the user. Returns only when a shard has accepted or refused the user.
    async fn ask_any(&self, shards: BTreeSet<ShardId>) -> Answer {
        Timer::after(FIRST_SHARD_WAIT).await;
        let ask = async |shard| Answer {
            shard,
            is_final: false,
            result: internal::check_user(&self.client, shard).await,
        };
        let mut asked: Vec<_> = shards.into_iter().map(ask).map(Box::pin).collect();
        future::poll_fn(|cx| {
            let mut checked = Poll::Pending;
            asked.retain_mut(|answer| {
                let Poll::Ready(answer) = answer.as_mut().poll(cx) else { return true };
                if answer.is_verdict() {
                    checked = Poll::Ready(answer);
                }
                false
            });
            checked
        })
        .await
    }
}

/// The result of asking a shard's leader whether it knows a user.
#[derive(Clone)]
pub(in crate::redis) struct Answer {
    pub(in crate::redis) shard: ShardId,
    /// Whether this is the lowest shard. The others may have missed a change of the users, so their verdicts log no
    /// connection out.
    pub(in crate::redis) is_final: bool,
    pub(in crate::redis) result: Result<(), Error>,
}

impl Answer {
    /// Whether the leader has accepted or refused the user.
    pub(in crate::redis) fn is_verdict(&self) -> bool {
        self.result.as_ref().err().is_none_or(is_unauthenticated)
    }
}
