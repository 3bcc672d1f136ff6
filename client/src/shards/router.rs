//! [`Router`]: sends each call to the shard that owns its keys.
//!
//! A client begins without a map. If a shard refuses a call as moved, it asks that shard what it knows, and tries
//! again. If the slots are on their way, it ends the move itself: so no slot waits for a mover that has died.
//!
//! A client learns a map from no restored shard. Once it has a map, it listens only to the shards that this
//! names. So a restored copy never leads it to the original, nor the original to a copy.
//!
//! # Session reads
//!
//! The client has a session token for each shard. That is not enough once slots move: a follower of the source may
//! not know yet that it has lost them. So whenever the client may have missed something, it begins a new *epoch*,
//! and its next session read at each shard is linearizable. That read raises the shard's token. One such
//! case is a slow call that a shard serves although the map names another by then: the slot has come back.

use std::collections::BTreeMap;
use std::panic::RefUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use event_listener::Event;
use futures_lite::future;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{Answer, Departure, Map, Move, Owner, Report, Request, ShardId, Slot, Slots};

use super::{Network, join_all};
use crate::cluster::deadline::Deadline;
use crate::model::error::Error;
use crate::model::lock;
use crate::model::settings::Consistency;
use crate::runtime::{self, Timer};

/// Stands for the cluster whose addresses the application has named. It gets all calls while there is no map, and
/// those for reserved keys.
pub const HOME: ShardId = 0;

/// How long calls wait while another call asks the same shard for its map. That call may no longer be polled.
const MAP_REFRESH_WAIT: Duration = Duration::from_millis(250);

/// The longest pause of a call that finds no owner.
pub(crate) const OWNER_PAUSE_MAX: Duration = Duration::from_millis(128);

/// Until when a call looks for the owner of its slots.
#[derive(Debug)]
pub struct SearchLimit {
    until: Instant,
    /// Bulk work may need longer than its timeout to reach a shard, so only the time between its attempts counts.
    is_bulk: bool,
}

impl From<Instant> for SearchLimit {
    fn from(until: Instant) -> Self {
        Self { until, is_bulk: false }
    }
}

impl From<Deadline> for SearchLimit {
    fn from(deadline: Deadline) -> Self {
        Self { until: deadline.at, is_bulk: deadline.is_bulk }
    }
}

impl SearchLimit {
    /// Runs an attempt, and postpones the limit of bulk work by the time that it takes.
    async fn run<F: Future>(&mut self, attempt: impl FnOnce() -> F) -> F::Output {
        let began = self.is_bulk.then(runtime::now);
        let result = attempt().await;
        if let Some(began) = began {
            self.until += runtime::now() - began;
        }
        result
    }
}

/// What a client knows about the shards.
pub struct Router {
    network: Arc<dyn Network>,
    known: Mutex<Known>,
    /// Rises whenever the client may have missed writes. It is 0 until the client has heard of shards.
    epoch: AtomicU64,
    followed: Event,
}

// A released `Client` may cross `catch_unwind`. The trait object only hides that its network may, too.
impl RefUnwindSafe for Router {}

#[derive(Default)]
struct Known {
    map: Option<Arc<Map>>,
    /// For each shard, the epoch in which its last linearizable read began.
    read_in: BTreeMap<ShardId, u64>,
    /// The shards that a call is asking after a refusal, and since when.
    following: BTreeMap<ShardId, Instant>,
}

impl Router {
    /// Creates a router without a map.
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, known: Mutex::default(), epoch: AtomicU64::new(0), followed: Event::new() }
    }

    /// Whether the client has never heard of shards, so that its calls need no router.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.epoch.load(Ordering::Acquire) == 0
    }

    /// The shard map; none until a shard has reported one.
    pub fn map(&self) -> Option<Arc<Map>> {
        lock(&self.known).map.clone()
    }

    /// Begins a new epoch, as the application knows of writes that this client has not seen.
    pub fn doubt(&self) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// Ends a call that has begun while the client was [plain](Self::is_plain).
    #[inline]
    pub(crate) fn after_plain_call(&self) {
        if !self.is_plain() {
            self.doubt();
        }
    }

    /// Merges a map into the client's own.
    pub fn learn(&self, other: &Map) {
        self.change_map(Some(other), |map| map.merge(other));
    }

    /// The map in a report, if this client may use it.
    pub(crate) fn map_in<'a>(&self, report: &'a Report) -> Option<&'a Map> {
        let state = report.state.as_ref().filter(|state| !state.is_restored)?;
        self.map().is_none_or(|own| own.names(report.shard, report.cluster)).then_some(&state.map)
    }

    /// Notes that a watch was told of a move. Returns whether the shard map has changed.
    pub fn learn_departure(&self, Departure { id, slots, to, location, .. }: &Departure) -> bool {
        self.change_map(None, |map| {
            map.locate(*to, location);
            map.assign(slots, Owner { number: id.number, shard: *to });
        })
    }

    /// The shard that probably owns a slot.
    pub fn owner(&self, slot: Option<Slot>) -> ShardId {
        lock(&self.known).map.as_ref().zip(slot).map_or(HOME, |(map, slot)| map.owner(slot).shard)
    }

    /// Runs a write at the owner of its slot. `attempt` must be a whole call to one shard, with its retries: only
    /// then does the refusal say that the write has not happened there, and never will.
    pub async fn write<T, F: Future<Output = Result<T, Error>>>(
        &self,
        slot: Option<Slot>,
        limit: impl Into<SearchLimit>,
        attempt: impl Fn(ShardId) -> F,
    ) -> Result<T, Error> {
        let mut limit = limit.into();
        for refusals in 0.. {
            let shard = self.owner(slot);
            match limit.run(|| attempt(shard)).await {
                Err(error) if error.is_moved() => {
                    self.find_owners(shard, &slot.into_iter().collect(), refusals, limit.until).await?
                }
                done => {
                    if self.owner(slot) != shard {
                        self.doubt();
                    }
                    return done;
                }
            }
        }
        Err(no_owner())
    }

    /// Runs a read at each owner of some slots, and returns the results, each with the slots that it is about.
    /// `attempt` must raise the shard's session token before it returns.
    pub async fn read<T, F: Future<Output = Result<T, Error>>>(
        &self,
        slots: &Slots,
        consistency: Consistency,
        limit: impl Into<SearchLimit>,
        attempt: impl Fn(ShardId, Slots, Consistency) -> F,
    ) -> Result<Vec<(Slots, T)>, Error> {
        let mut limit = limit.into();
        let (mut left, mut done) = (slots.clone(), Vec::new());
        for refusals in 0.. {
            // A refusal may come from a follower that does not know yet what its shard has taken.
            let (epoch, parts) =
                self.plan_read(&left, if refusals == 0 { consistency } else { Consistency::Linearizable });
            let attempts = parts
                .iter()
                .map(|(shard, slots, position)| attempt(*shard, slots.clone(), *position))
                .collect();
            let results = limit.run(|| join_all(attempts)).await;
            let mut refused = Vec::new();
            for (result, (shard, slots, consistency)) in results.into_iter().zip(parts) {
                match result {
                    Err(error) if error.is_moved() => refused.push((shard, slots)),
                    Err(error) => return Err(error),
                    Ok(result) => {
                        if consistency == Consistency::Linearizable {
                            let mut known = lock(&self.known);
                            let read_in = known.read_in.entry(shard).or_default();
                            *read_in = epoch.max(*read_in);
                        }
                        if self.epoch.load(Ordering::Acquire) != epoch
                            && self.split(&slots).keys().ne([&shard])
                        {
                            self.doubt();
                        }
                        left = left.without(&slots);
                        done.push((slots, result));
                    }
                }
            }
            if refused.is_empty() {
                return Ok(done);
            }
            for (shard, slots) in refused {
                self.find_owners(shard, &slots, refusals, limit.until).await?;
            }
        }
        Err(no_owner())
    }

    /// Prepares the next try of a call that `shard` has refused as moved. `refusals` counts the earlier ones.
    pub async fn find_owners(
        &self,
        shard: ShardId,
        slots: &Slots,
        refusals: u32,
        until: Instant,
    ) -> Result<(), Error> {
        let left = || Some(until.saturating_duration_since(runtime::now())).filter(|left| !left.is_zero());
        if refusals >= 3 {
            let pause = Duration::from_millis(1 << (refusals - 3).min(16)).min(OWNER_PAUSE_MAX);
            Timer::after(pause.min(left().ok_or_else(no_owner)?)).await;
        }
        // Usually the first of many refused calls has brought the map up to date.
        if self.split(slots).iter().all(|(owner, owned)| (*owner, owned) != (shard, slots)) {
            return left().map(drop).ok_or_else(no_owner);
        }
        let (other_is_done, now) = (self.followed.listen(), runtime::now());
        let is_first = {
            let following = &mut lock(&self.known).following;
            let is_first = following.get(&shard).is_none_or(|since| now >= *since + MAP_REFRESH_WAIT);
            following.extend(is_first.then_some((shard, now)));
            is_first
        };
        let within = left().ok_or_else(no_owner)?;
        if is_first {
            let followed = self.follow(shard, within).await;
            lock(&self.known).following.remove(&shard);
            self.followed.notify(usize::MAX);
            followed?;
        } else {
            future::or(other_is_done, Timer::after(MAP_REFRESH_WAIT.min(within))).await;
        }
        left().map(drop).ok_or_else(no_owner)
    }

    /// Learns what a shard knows, and returns its report. If the source of its move has released the slots, lets the
    /// target take them.
    pub async fn follow(&self, shard: ShardId, within: Duration) -> Result<Report, Error> {
        let until = runtime::now() + within;
        let report = self.report(shard, Request::Report, within).await?;
        if self.map_in(&report).is_none() {
            return Ok(report);
        }
        // Completing the move is optional. The call may be for a third shard, so this step gets a quarter of its time.
        let within = until.saturating_duration_since(runtime::now()) / 4;
        let source = match report.moving().map(|moving| moving.id.from).filter(|from| *from != report.shard) {
            Some(from) => self.report(from, Request::Report, within).await.ok(),
            None => None,
        };
        if let Some(Move { ticket: Some(ticket), to, .. }) = source.as_ref().unwrap_or(&report).moving() {
            _ = self.report(*to, Request::Take(*ticket), within).await;
        }
        Ok(report)
    }

    /// Sends a request that is answered with a report, and learns the map in it if it may be used.
    pub async fn report(&self, shard: ShardId, request: Request, within: Duration) -> Result<Report, Error> {
        let Answer::Report(report) = self.ask(shard, request, within).await? else {
            return Err(Error::BadAnswer);
        };
        if let Some(map) = self.map_in(&report) {
            self.learn(map);
        }
        Ok(*report)
    }

    /// Asks [`HOME`] for its map. That of a replaced shard is ignored, so that its refusal reports the outdated address.
    pub(crate) async fn learn_from_home(&self, within: Duration) -> Result<(), Error> {
        if let Answer::Report(report) = self.ask(HOME, Request::Report, within).await?
            && let Some(map) = self.map_in(&report)
            && map.names(report.shard, report.cluster)
        {
            self.learn(map);
        }
        Ok(())
    }

    pub(super) async fn ask(
        &self,
        shard: ShardId,
        request: Request,
        within: Duration,
    ) -> Result<Answer, Error> {
        let map = self.map();
        match map.as_ref().and_then(|map| map.location(shard)) {
            None if shard != HOME => Err(unknown(shard)),
            location => self.network.ask(location.map(|location| (shard, location)), request, within).await,
        }
    }

    /// Splits a read by shard, and chooses each part's consistency. Also returns the current epoch.
    fn plan_read(
        &self,
        slots: &Slots,
        consistency: Consistency,
    ) -> (u64, Vec<(ShardId, Slots, Consistency)>) {
        // The epoch is read after the map, so it is at least that of this map.
        let (parts, epoch) = (self.split(slots), self.epoch.load(Ordering::Acquire));
        let known = lock(&self.known);
        let part = |(shard, slots)| match known.read_in.get(&shard).copied().unwrap_or(0) < epoch {
            true if consistency == Consistency::Session => (shard, slots, Consistency::Linearizable),
            _ => (shard, slots, consistency),
        };
        (epoch, parts.into_iter().map(part).collect())
    }

    fn split(&self, slots: &Slots) -> BTreeMap<ShardId, Slots> {
        match self.map() {
            Some(map) if !slots.is_empty() => map.split(slots),
            _ => [(HOME, slots.clone())].into(),
        }
    }

    /// Changes the map, or takes `first` if there is none. Returns whether anything has changed.
    fn change_map(&self, first: Option<&Map>, change: impl FnOnce(&mut Map)) -> bool {
        let mut known = lock(&self.known);
        let Some(mut map) = known.map.as_deref().or(first).cloned() else { return false };
        change(&mut map);
        let has_changed = known.map.as_deref() != Some(&map);
        if has_changed {
            self.doubt();
            known.map = Some(map.into());
        }
        has_changed
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("map", &self.map()).finish_non_exhaustive()
    }
}

pub(crate) fn no_owner() -> Error {
    let why = "the key's slot is on its way to another shard; if this lasts, run 'quorate shards repair'";
    Error::Refused(Refusal::NotReady(why.into()))
}

pub(crate) fn unknown(shard: ShardId) -> Error {
    Error::bad_request(format!("the cluster has no shard {shard}: 'quorate shards' lists them"))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::ClusterId;
    use quorate_protocol::request::Token;
    use quorate_protocol::shard::{Location, State};

    use super::*;
    use crate::runtime::simulation::Simulation;
    use crate::shards::Boxed;

    struct Unused;

    impl Network for Unused {
        fn ask<'a>(
            &'a self,
            _: Option<(ShardId, &'a Location)>,
            _: Request,
            _: Duration,
        ) -> Boxed<'a, Result<Answer, Error>> {
            unreachable!("no call is refused")
        }
    }

    #[test]
    fn only_bulk_work_follows_a_move_after_a_read_that_has_outlasted_its_limit() {
        const TIMEOUT: Duration = Duration::from_millis(500);
        let sim = Simulation::start();
        for is_bulk in [true, false] {
            let router = &Router::new(Arc::new(Unused));
            let map =
                &Map::new([1, 2].map(|id| Location::new(ClusterId([id; 16]), vec!["a:1".into()])).into());
            let attempt = |shard, _, _| async move {
                if shard != HOME {
                    return Ok(());
                }
                Timer::after(TIMEOUT).await;
                router.learn(map);
                Err(Error::Refused(quorate_protocol::shard::moved()))
            };
            let limit = SearchLimit { until: runtime::now() + TIMEOUT, is_bulk };
            let read = sim.run(router.read(&Slots::from(0..1), Consistency::Local, limit, attempt));
            assert_eq!(read.err(), (!is_bulk).then(no_owner));
        }
    }

    #[test]
    fn no_map_is_taken_from_a_restored_shard_or_a_copy() {
        let map = |ids: [u8; 2]| {
            Map::new(ids.map(|id| Location::new(ClusterId([id; 16]), vec!["a:1".into()])).into())
        };
        let router = Router::new(Arc::new(Unused));
        let is_taken = |cluster, map, is_restored| {
            let owned = Slots::default();
            let state = State {
                map,
                owned,
                is_divided: true,
                is_restored,
                is_sweeping: false,
                last_move: 0,
                moving: None,
            };
            let (cluster, state) = (ClusterId([cluster; 16]), Some(state));
            router
                .map_in(&Report {
                    cluster,
                    name: String::new(),
                    addresses: Vec::new(),
                    shard: 2,
                    token: Token::default(),
                    keys: 0,
                    batches_across_slots: 0,
                    state,
                })
                .is_some()
        };
        assert!(!is_taken(2, map([1, 2]), true));
        assert!(is_taken(4, map([1, 4]), false));
        router.learn(&map([1, 2]));
        assert!(!is_taken(4, map([1, 4]), false));
        assert!(is_taken(2, map([1, 2]), false));
    }

    #[test]
    fn a_session_read_asks_the_leader_after_a_slot_has_moved_away_and_back() {
        for is_write in [true, false] {
            let router = Router::new(Arc::new(Unused));
            let slots = Slots::from(0..1);
            let until = Instant::now();
            let map =
                Map::new([1, 2].map(|id| Location::new(ClusterId([id; 16]), vec!["a:1".into()])).into());
            router.learn(&map);
            let session_read = async || {
                let attempt = |shard, _, consistency| future::ready(Ok((shard, consistency)));
                router.read(&slots, Consistency::Session, until, attempt).await.unwrap()[0].1
            };
            // The slot goes to shard 2 and comes back before shard 1 gets the call. The client learns only the former.
            let slow_call = async || {
                let mut map = map.clone();
                map.assign(&slots, Owner { number: 1, shard: 2 });
                router.learn(&map);
                assert_eq!(session_read().await, (2, Consistency::Linearizable));
                assert_eq!(session_read().await, (2, Consistency::Session));
                Ok(())
            };
            future::block_on(async {
                match is_write {
                    true => router.write(Some(0), until, |_| slow_call()).await.unwrap(),
                    false => {
                        _ = router
                            .read(&slots, Consistency::Local, until, |_, _, _| slow_call())
                            .await
                            .unwrap()
                    }
                }
                assert_eq!(session_read().await, (2, Consistency::Linearizable));
            });
        }
    }
}
