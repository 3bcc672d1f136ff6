//! [`User`]: the client of one token, with its scripts, cursors and lanes. Groups never mix users.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_client::{Client, Driver, internal};
use quorate_protocol::shard::{Map, Request, slot_of};
use smol::LocalExecutor;

use super::lanes::Lanes;
use super::layout::{Destination, Layout};
use super::pools::Pools;
use super::snapshot::Source;
use super::tickets::Tickets;
use super::{Splitting, Unit};
use crate::redis::counts::Counts;
use crate::redis::cursors::Cursors;
use crate::redis::keyspace_stats::KeyspaceStats;
use crate::redis::scripts::Scripts;
use crate::redis::token_state::LastCheck;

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
    pub(in crate::redis) splitting: Splitting,
    pub(in crate::redis) spreads_reads: bool,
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
    /// Only the proxy's own user may have none.
    pub(in crate::redis) token: Option<String>,
    pub(in crate::redis) created: Instant,
    pub(in crate::redis) last_check: Cell<LastCheck>,
}

impl User {
    pub(in crate::redis) fn new(
        common: &Common,
        client: Client,
        driver: Driver,
        token: Option<&str>,
    ) -> Self {
        common.executor.spawn(driver).detach();
        let scripts = common.runs_scripts.then(Rc::default);
        let common = common.clone();
        Self {
            client,
            scripts,
            cursors: Rc::default(),
            keyspace_stats: KeyspaceStats::default(),
            common,
            lanes: Lanes::default(),
            pools: Pools::default(),
            tickets: Tickets::default(),
            met_shards: Cell::default(),
            token: token.map(String::from),
            created: Instant::now(),
            last_check: Cell::default(),
        }
    }

    pub(in crate::redis) fn layout(&self) -> Layout {
        let map = self.client.is_sharded().then(|| internal::router(&self.client).map()).flatten();
        let is_divided = |map: &Map| map.owners().any(|(_, owner)| owner.shard != map.owner(0).shard);
        Layout {
            is_sharded: self.met_shards.get().is_some_and(|at| at.elapsed() < SHARDS_TIME)
                || map.as_deref().is_some_and(is_divided),
            map,
        }
    }

    /// Who answers the read of these units.
    pub(super) fn source_for<'a>(
        &self,
        destination: Destination,
        mut units: impl Iterator<Item = &'a Unit>,
    ) -> Source {
        match destination {
            Destination::Shard(shard) if self.common.spreads_reads && units.all(Unit::suits_any_member) => {
                Source::Member(shard)
            }
            _ => Source::Leader,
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
}
