//! Brings the shards into agreement after a command was interrupted, or after some were restored from backups.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_protocol::shard::{Location, Move, Report, Request, ShardId, Slots, Standing, Step};

use super::{Shards, users};
use crate::Error;
use crate::shards::plan::{Settlement, settle_restored};
use crate::shards::{HOME, unknown};

/// How long a shard that is to be replaced has to show that it still runs.
const OLD_SHARD_WAIT: Duration = Duration::from_secs(1);

/// How far the revisions of restored shards jump. Clients may know of moves that no backup has, and their maps take
/// only a higher number. After 1,000 such jumps a revision still fits into the 48 bits of a small record.
const REVISION_JUMP: u64 = 1 << 38;

/// What [`Shards::repair`] has found.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Repaired {
    /// The shards that were restored from backups, and serve again.
    pub resumed: Vec<ShardId>,
    /// The slots whose keys no shard had. They are empty now.
    pub emptied: Slots,
    /// The shards whose users differed from those of the first one.
    pub users_copied_to: Vec<ShardId>,
}

impl Shards {
    /// Ends open moves, and gives all shards the same map and the same users.
    ///
    /// A shard that was restored from a backup is a new cluster, so `restored` needs one address of each. An empty
    /// cluster with the number of a lost shard counts, too. Each slot then goes to the shard that has its newest
    /// keys. If none has them, the call fails unless `accept_empty` is set.
    ///
    /// If a shard has run on, this client must be connected to such a one. Backups do not know later shards.
    pub async fn repair(&self, restored: &[String], accept_empty: bool) -> Result<Repaired, Error> {
        self.locate_restored(restored).await?;
        let mut reports = Vec::new();
        for Report { shard, .. } in self.all_reports().await? {
            // Keys are thrown away on the word of these reports. A shard that has not joined is left to `add`.
            reports.extend(Some(self.tell_map(shard).await?).filter(|its| its.state.is_some()));
        }
        let is_restored = |shard| {
            reports
                .iter()
                .any(|its| its.shard == shard && its.state.as_ref().is_some_and(|its| its.is_restored))
        };
        for report in &reports {
            match report.moving() {
                // The restored shard has forgotten the move. The other one may have its slots, or still take them.
                Some(moving) if is_restored(moving.id.from) || is_restored(moving.to) => {
                    if !accept_empty && has_only_copy(moving, &reports) {
                        let (from, slots) = (report.shard, &moving.slots);
                        return Err(Error::bad_request(format!(
                            "only shard {from} has the latest keys of the slots {slots}, which it has released: back \
                             up shard {from} now and restore it, too, or give them up with --accept-empty"
                        )));
                    }
                    for step in [Step::Abort, Step::Finish, Step::Cancel] {
                        self.mover().step(report.shard, step(moving.id)).await?;
                    }
                }
                _ if is_restored(report.shard) => {
                    let mut polls = 0;
                    while self.mover().state(report.shard, Request::Report).await?.is_sweeping {
                        self.mover().await_sweep(report.shard, &mut polls).await?;
                    }
                }
                _ => _ = self.mover().settle(report.shard).await?,
            }
        }
        // A restored shard may have users who have been removed since, so it gets them before it serves. An
        // empty cluster that stands for a lost shard has no slots, and knows the users least of all.
        let doubt = |report: &&Report| {
            report.state.as_ref().filter(|its| its.is_restored).map(|its| its.owned.is_empty())
        };
        let first = reports.iter().min_by_key(doubt).ok_or(Error::BadAnswer)?.shard;
        let (source, mut repaired) = (self.client_of(first).await?, Repaired::default());
        let shards = self.known()?;
        for shard in &shards {
            if users::copy(&source, &self.client_of(*shard).await?)
                .await
                .map_err(|error| error.of_shard(*shard))?
            {
                repaired.users_copied_to.push(*shard);
            }
        }
        if shards.iter().any(|shard| is_restored(*shard)) {
            (repaired.resumed, repaired.emptied) = self.resume(&shards, accept_empty).await?;
        }
        self.spread().await.map(|()| repaired)
    }

    /// Puts the new clusters into this client's map, in the place of the shards that they stand for.
    async fn locate_restored(&self, servers: &[String]) -> Result<(), Error> {
        let mut found = vec![(self.client.clone(), self.ask(HOME, Request::Report).await?)];
        for server in servers {
            found.push(self.meet([server]).await?);
        }
        let origin = found.iter().find_map(|(_, report)| Some(report.state.as_ref()?.map.origin()));
        for state in found.iter().filter_map(|(_, report)| report.state.as_ref()) {
            if Some(state.map.origin()) != origin {
                return Err(Error::bad_request(
                    "these are shards of different clusters: check the addresses",
                ));
            }
            self.router().learn(&state.map);
        }
        let mut map = (*self.known_map()?).clone();
        for (client, report) in found {
            let known = map.location(report.shard).ok_or_else(|| unknown(report.shard))?;
            if known.cluster == report.cluster {
                continue;
            }
            // Otherwise two clusters would serve the same slots.
            let within = self.client.deadline.min(OLD_SHARD_WAIT);
            if self.router().report(report.shard, Request::Report, within).await.is_ok() {
                return Err(Error::bad_request(format!(
                    "shard {} still runs at {}: stop its nodes before another cluster replaces it",
                    report.shard,
                    known.addresses.join(",")
                )));
            }
            // The backup of another shard may be older than the removal of this one, or newer.
            let location = Location::new(report.cluster, report.addresses);
            let standing = known.standing.min(Standing::Leaving);
            map.locate(report.shard, &Location { version: known.version + 1, standing, ..location });
            let join = Step::Join { shard: report.shard, map: map.clone(), replaces: true };
            let state = client.shards().ask(HOME, Request::Step(join)).await?.state;
            if state.is_none_or(|state| !state.is_restored) {
                return Err(Error::bad_request(format!(
                    "the cluster that calls itself shard {} is neither empty nor restored from a backup",
                    report.shard
                )));
            }
        }
        self.router().learn(&map);
        Ok(())
    }

    /// Lets the restored shards serve. Returns them, and the slots that were lost.
    async fn resume(&self, shards: &[ShardId], accept_empty: bool) -> Result<(Vec<ShardId>, Slots), Error> {
        let (mut states, mut floor) = (BTreeMap::new(), self.known_map()?.last_move(&Slots::all()));
        for shard in shards {
            let report = self.tell_map(*shard).await?;
            floor = floor.max(report.token.index);
            states.extend(report.state.map(|state| (*shard, state)));
        }
        let again =
            || Error::bad_request("another command is changing the shards: run this one again after it");
        if states.values().any(|state| state.moving.is_some()) {
            return Err(again());
        }
        let Settlement { slots, lost } = settle_restored(&*self.known_map()?, &states);
        if !lost.is_empty() && !accept_empty {
            return Err(Error::bad_request(format!(
                "no shard has the keys of the slots {lost}: restore a backup of the shard that had them at its time, \
                 or give them up with --accept-empty"
            )));
        }
        for (shard, slots) in &slots {
            let resume = Step::Resume {
                slots: slots.clone(),
                floor: floor + REVISION_JUMP,
                map: (*self.known_map()?).clone(),
            };
            if self.mover().step(*shard, resume).await?.is_restored {
                return Err(again());
            }
        }
        Ok((slots.into_keys().collect(), lost))
    }
}

/// Whether a source has released slots that no shard has owned since.
fn has_only_copy(Move { id, slots, ticket, .. }: &Move, reports: &[Report]) -> bool {
    let states = reports.iter().filter_map(|report| report.state.as_ref());
    let later = states.filter(|state| state.map.last_move(slots) >= id.number);
    ticket.is_some() && !later.fold(slots.clone(), |left, state| left.without(&state.owned)).is_empty()
}
