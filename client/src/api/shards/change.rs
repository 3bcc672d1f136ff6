//! [`Resharding`]: carries out a plan. All refusals come before it, except those that another command causes meanwhile.

use std::sync::Arc;

use quorate_protocol::reason::Reason;
use quorate_protocol::shard::{Location, Map, Report, Request, ShardId, Slots, Standing, Step};

use super::look::{Look, ask, refused_at};
use super::{Shards, overtaken, safety, secret, users};
use crate::shards::overview::{ClusterReport, FlawKind, Plan, Survey, drain, taken};
use crate::shards::plan::{PlannedMove, balance};
use crate::shards::{Boxed, Copies, Mover, Router, join_all, unknown};
use crate::{Client, Error, Explained};

/// How often a removal empties its shard while other commands give it slots.
const DRAINS_MAX: u32 = 12;

/// A plan, with all that it takes to carry it out.
pub(super) struct Resharding<'a> {
    shards: &'a Shards,
    pub(super) look: Look,
    pub(super) survey: Survey,
    pub(super) plan: Plan,
    /// A client whose router knows only the shards of the plan, whatever the operator's addresses lead to.
    client: Client,
}

impl<'a> Resharding<'a> {
    pub(super) fn new(shards: &'a Shards, look: Look, survey: Survey, plan: Plan) -> Result<Self, Error> {
        let client =
            look.at(survey.seen.iter().find(|cluster| cluster.is_in(&plan.map)).ok_or(Error::BadAnswer)?);
        client.handle.routing.router.learn(&plan.map);
        Ok(Self { shards, look, survey, plan, client })
    }

    /// Fails unless the client administers each cluster of the plan.
    pub(super) fn check_permissions(&self) -> Result<(), Error> {
        let mut needed = self.clusters().chain(self.users_source()).filter(|_| self.plan.hindrance.is_none());
        needed.try_for_each(|cluster| match cluster.users.clone() {
            Ok(_) => Ok(()),
            Err(error) if cluster.is_restored() => Err(refused_at(cluster.address(), error)),
            Err(error) => Err(error.of_shard(cluster.shard())),
        })
    }

    pub(super) async fn add(mut self) -> Result<ShardId, Error> {
        let shard = self.plan.added.ok_or(Error::BadAnswer)?;
        let (new, first) = (self.cluster(shard)?, self.cluster(self.survey.first().unwrap_or(1))?);
        let newest = self.users_source().unwrap_or(first);
        let from = self.look.at(newest);
        let to = self.look.at(new);
        let version = new.users.clone()?.version;
        // A removed shard counts as soon as it is in the map again, so it must not have its old users by then.
        if new.state().is_some() {
            users::copy(&from, &to, version).await?;
        }
        let map = match &self.survey.map {
            Some(map) => Step::Learn(map.clone()),
            None => Step::Join { shard: 1, map: Map::new(vec![self.location(1)?]), replaces: false },
        };
        self.step(first, map).await?;
        // The lowest shard decides, so that two clusters never get the same number.
        let decided = self.step(first, Step::Add { shard, location: self.location(shard)? }).await?;
        let mut map = decided.state.ok_or_else(overtaken)?.map;
        if !map.names(shard, new.report.cluster) {
            return Err(taken(shard));
        }
        map.merge(&self.plan.map);
        users::copy(&from, &to, version).await?;
        let join = match new.state() {
            Some(_) => Step::Learn(map),
            None => Step::Join { shard, map, replaces: false },
        };
        if self.step(new, join).await?.state.is_none() {
            return Err(Error::bad_request(format!(
                "shard {shard} has keys: run 'quorate shards remove {shard}'"
            )));
        }
        self.finish().await.map(|()| shard)
    }

    pub(super) async fn move_slots(mut self, slots: &Slots, to: ShardId) -> Result<(), Error> {
        self.prepare().await?;
        self.mover().move_slots(slots, to).await?;
        self.finish().await
    }

    pub(super) async fn rebalance(mut self) -> Result<(), Error> {
        self.prepare().await?;
        // The moves that were open have changed the map.
        self.make(balance(&self.map(), None)).await?;
        self.finish().await
    }

    pub(super) async fn remove(mut self, shard: ShardId) -> Result<(), Error> {
        self.prepare().await?;
        if self.cluster(shard).is_ok_and(|cluster| cluster.state().is_none()) {
            let first = self.survey.first().ok_or_else(overtaken)?;
            self.mover().step(first, self.with_standing(shard, Standing::Removed)?).await?;
        }
        self.empty(shard).await.map_err(|error| match error.reason() {
            Reason::MemoryFull => {
                let message = format!("{error}{}", self.survey.way_back(|leaving, _| leaving == shard));
                Explained::quoting(error, message).into()
            }
            _ => error,
        })?;
        self.finish().await?;
        // Another command may have left a move open, which cannot end once this shard is stopped.
        self.settle().await
    }

    async fn empty(&mut self, shard: ShardId) -> Result<(), Error> {
        for round in 0..DRAINS_MAX {
            match self.location(shard)?.standing {
                Standing::Removed => return Ok(()),
                Standing::Member if round > 0 => break, // The removal was called off.
                _ => {}
            }
            // From this entry on the shard begins no move that would give it slots.
            let state = self.mover().step(shard, self.with_standing(shard, Standing::Leaving)?).await?;
            if !state.owned.is_empty() || state.moving.is_some() {
                self.mover().settle(shard).await?;
                self.finish().await?;
                let moves = drain(&self.map(), shard);
                // Another command is removing the others. This one stays, or none might ever take slots again.
                if moves.is_err() {
                    self.mover().step(shard, self.with_standing(shard, Standing::Member)?).await?;
                    self.finish().await?;
                }
                self.make(moves?).await?;
            } else if self.location(shard)?.standing == Standing::Leaving {
                // Clients that still know only this shard learn the others from it.
                self.mover().step(shard, self.with_standing(shard, Standing::Removed)?).await?;
            }
        }
        Err(overtaken())
    }

    async fn make(&mut self, moves: Vec<PlannedMove>) -> Result<(), Error> {
        // Another command may have added a shard, or moved slots, since the plan was checked.
        let is_checked = |new: &PlannedMove| {
            self.plan.moves.iter().any(|planned| (planned.from, planned.to) == (new.from, new.to))
        };
        if !moves.iter().all(is_checked) {
            self.finish().await?;
            self.shards.check_targets(&self.survey, &moves).await.map_err(Error::in_part)?;
        }
        for PlannedMove { to, slots, .. } in moves {
            self.mover().move_slots(&slots, to).await?;
        }
        Ok(())
    }

    /// Each shard must know all others before these get slots, as a later repair may hear only that one.
    async fn prepare(&self) -> Result<(), Error> {
        tell(&self.look, &self.survey).await?;
        self.settle().await
    }

    /// Ends the moves that have begun. One that the survey has not seen has just been checked by its own command.
    pub(super) async fn settle(&self) -> Result<(), Error> {
        let running: Vec<_> =
            self.survey.members().filter(|cluster| cluster.serves()).map(ClusterReport::shard).collect();
        for open in Vec::from_iter(self.survey.moves()) {
            if self.plan.calls_off(open) && running.contains(&open.id.from) && running.contains(&open.to) {
                self.mover().call_off(open).await?;
            }
        }
        for shard in running {
            self.mover().settle(shard).await?;
        }
        Ok(())
    }

    /// Looks again, and tells all shards what has changed.
    pub(super) async fn finish(&mut self) -> Result<(), Error> {
        self.survey = self.look.again().await;
        self.shards.publish(&self.look, &self.survey).await?;
        self.router().learn(self.survey.sharded()?);
        Ok(())
    }

    /// The step that tells a shard its standing. Only a change gets a new version, so a second removal does not
    /// outbid the end of the first.
    fn with_standing(&self, shard: ShardId, standing: Standing) -> Result<Step, Error> {
        let (known, mut map) = (self.location(shard)?, Map::clone(&self.map()));
        let version = known.version.saturating_add(u64::from(known.standing != standing));
        map.locate(shard, &Location { version, standing, ..known });
        Ok(Step::Learn(map))
    }

    /// The clusters that are shards by the plan.
    pub(super) fn clusters(&self) -> impl Iterator<Item = &ClusterReport> {
        self.survey.seen.iter().filter(|cluster| cluster.is_in(&self.plan.map))
    }

    pub(super) fn cluster(&self, shard: ShardId) -> Result<&ClusterReport, Error> {
        self.clusters().find(|cluster| cluster.shard() == shard).ok_or_else(|| unknown(shard))
    }

    pub(super) fn users_source(&self) -> Option<&ClusterReport> {
        self.survey.cluster(self.plan.users_from?)
    }

    pub(super) async fn step(&self, at: &ClusterReport, step: Step) -> Result<Report, Error> {
        append(&self.look, at, step).await
    }

    pub(super) fn mover(&self) -> Mover<'_> {
        let (patience, progress) = (self.client.deadline, &*self.shards.progress);
        Mover { router: self.router(), patience, secret: &secret, progress, copies: Some(self) }
    }

    fn location(&self, shard: ShardId) -> Result<Location, Error> {
        self.map().location(shard).cloned().ok_or_else(|| unknown(shard))
    }

    fn map(&self) -> Arc<Map> {
        self.router().map().expect("the router has learned the plan's map")
    }

    fn router(&self) -> &Router {
        &self.client.handle.routing.router
    }
}

impl Copies for Resharding<'_> {
    fn are_safe(&self, from: ShardId, to: ShardId) -> Boxed<'_, Result<(), Error>> {
        Box::pin(safety::await_copies(&self.client, from, to, self.shards.is_forced))
    }
}

/// Gives the survey's map to each running shard that lacks some of it. A replaced one thereby stops serving.
pub(super) async fn tell(look: &Look, survey: &Survey) -> Result<(), Error> {
    survey.check(|flaw| flaw.kind <= FlawKind::Apart && flaw.shard.is_none())?;
    let steps: Vec<_> =
        survey.news().into_iter().map(|(to, map)| append(look, to, Step::Learn(map))).collect();
    join_all(steps).await.into_iter().try_for_each(|learned| learned.map(drop))
}

async fn append(look: &Look, at: &ClusterReport, step: Step) -> Result<Report, Error> {
    ask(&look.at(at), Request::Step(step)).await.map_err(|error| error.of_shard(at.shard()))
}
