//! Brings the shards into agreement after a command was interrupted, or after some were restored from backups.

use quorate_protocol::shard::{Location, Request, ShardId, Slots, Step};

use super::change::{Resharding, tell};
use super::{Shards, overtaken, users};
use crate::Error;
use crate::shards::overview::{ClusterReport, Task, decide};

/// How far the revisions of restored shards jump. Clients may know of moves that no backup has, and their maps take
/// only a higher number. The indexes that a restore skips do not ensure that: an empty stand-in skips none, and a running
/// shard may have higher revisions still. After 1,000 such jumps a revision still fits into the 48 bits of a small record.
pub(in crate::api) const REVISION_JUMP: u64 = 1 << 38;

/// What [`Shards::repair`] has found.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Repaired {
    /// The shards that were restored from backups, and serve again.
    pub resumed: Vec<ShardId>,
    /// The slots whose keys no shard had. They are empty now.
    pub emptied: Slots,
    /// The shards that lacked the newest users.
    pub users_copied_to: Vec<ShardId>,
    /// The shards whose earlier clusters were still serving, and no longer do.
    pub stopped: Vec<ShardId>,
}

impl Shards {
    /// Ends open moves, and gives all shards the same map and the newest users.
    ///
    /// A shard that was restored from a backup is a new cluster, so `restored` needs one address of each. An empty
    /// cluster with the number of a lost shard counts, too, and so does a shard whose addresses have changed. Each
    /// slot goes to the shard that has its newest keys. If none has them, the call fails unless `accept_empty` is set.
    ///
    /// If a shard has run on, this client or `restored` must name such a one. Restored shards alone become a cluster
    /// of their own, and leave the original as it is.
    pub async fn repair(&self, restored: &[String], accept_empty: bool) -> Result<Repaired, Error> {
        let task = Task::Repair { accept_empty };
        self.operation(async { self.begin(&task, restored).await?.repair(&task).await }).await
    }
}

impl Resharding<'_> {
    async fn repair(mut self, task: &Task) -> Result<Repaired, Error> {
        let mut repaired = Repaired {
            resumed: self.plan.settlement.slots.keys().copied().collect(),
            emptied: Slots::default(),
            users_copied_to: self.plan.users_to.clone(),
            stopped: self.survey.usurpers().map(ClusterReport::shard).collect(),
        };
        tell(&self.look, &self.survey).await?;
        self.plan.hindrance.clone().map_or(Ok(()), |error| Err(error.in_part()))?;
        // A restored shard may have users who have been removed since, so it gets the newest before it serves.
        let newest = self.users_source().ok_or(Error::BadAnswer)?;
        users::align(&self.look, newest, &Vec::from_iter(self.clusters())).await?;
        if repaired.resumed.is_empty() {
            self.settle().await?;
            return self.finish().await.map(|()| repaired);
        }
        self.confirm(task).await?;
        self.enter_heirs().await?;
        self.settle().await?;
        self.confirm(task).await?;
        self.resume().await?;
        repaired.emptied = self.plan.settlement.lost.clone();
        self.finish().await?;
        self.seal().await.map(|()| repaired)
    }

    /// Two repairs at once give their heirs the same version. The one that ends first raises it, so that the other's
    /// map loses however late it comes.
    async fn seal(&mut self) -> Result<(), Error> {
        let mut map = self.survey.sharded()?.clone();
        // The other has won, and this one's heirs have just been told to stop.
        if self.clusters().any(|cluster| !cluster.is_in(&map)) {
            return Err(overtaken());
        }
        for (shard, location) in
            self.plan.map.shards().filter(|(shard, _)| self.plan.settlement.slots.contains_key(shard))
        {
            map.locate(shard, &Location { version: location.version.saturating_add(1), ..location.clone() });
        }
        self.survey.map = Some(map);
        tell(&self.look, &self.survey).await
    }

    /// Looks and decides again, and fails unless the same clusters are the shards.
    async fn confirm(&mut self, task: &Task) -> Result<(), Error> {
        self.survey = self.look.again().await;
        let plan = decide(&self.survey, task, false).map_err(Error::in_part)?;
        if plan.hindrance.is_some() || self.clusters().any(|cluster| !cluster.is_in(&plan.map)) {
            return Err(overtaken());
        }
        self.plan = plan;
        self.check_permissions()
    }

    /// Gives the restored and empty clusters their places. The running shards learn of them before they serve, so
    /// that no later repair can overlook them.
    async fn enter_heirs(&self) -> Result<(), Error> {
        let (map, heirs) = (&self.plan.map, &self.plan.settlement.slots);
        for &shard in heirs.keys() {
            let (join, mut polls) = (Step::Join { shard, map: map.clone(), replaces: true }, 0);
            self.step(self.cluster(shard)?, join).await?.state.ok_or_else(overtaken)?;
            while self.mover().state(shard, Request::Report).await?.is_sweeping {
                self.mover().await_sweep(shard, &mut polls).await?;
            }
        }
        let running: Vec<_> = self.clusters().filter(|cluster| cluster.serves()).collect();
        for cluster in running {
            self.step(cluster, Step::Learn(map.clone())).await?;
            // A restored shard has forgotten its move.
            if let Some(moving) = cluster.report.moving()
                && (heirs.contains_key(&moving.id.from) || heirs.contains_key(&moving.to))
            {
                for step in [Step::Abort(moving.id), Step::Finish(moving.id), Step::Cancel(moving.id)] {
                    self.step(cluster, step).await?;
                }
            }
        }
        Ok(())
    }

    async fn resume(&self) -> Result<(), Error> {
        let map = &self.plan.map;
        let highest = self
            .clusters()
            .map(|cluster| cluster.report.token.index)
            .fold(map.last_move(&Slots::all()), u64::max);
        if self.survey.moves().next().is_some() {
            return Err(overtaken());
        }
        for (shard, slots) in &self.plan.settlement.slots {
            let resume =
                Step::Resume { slots: slots.clone(), floor: highest + REVISION_JUMP, map: map.clone() };
            let state = self.step(self.cluster(*shard)?, resume).await?.state;
            // Another repair may have given it other slots, or other neighbours.
            let is_as_planned = state.is_some_and(|state| {
                !state.is_restored
                    && state.owned == *slots
                    && self.clusters().all(|cluster| cluster.is_in(&state.map))
            });
            if !is_as_planned {
                return Err(overtaken());
            }
        }
        Ok(())
    }
}
