//! [`Feeds`]: gets the changes of a range from all shards that have its keys. Every kind of watch has one.
//!
//! A watch begins with one plain [`Feed`]. If that is refused as moved, it finds its [`Legs`], and has one feed for
//! each of their shards from then on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use quorate_protocol::request::Token;
use quorate_protocol::shard::{
    self, Departure, Location, ShardId, Slots, Standing, shard_of, slot_of, unmark,
};
use quorate_protocol::{ClusterId, parse};

use super::feed::{AtShard, Feed, Subject};
use crate::api::CallFuture;
use crate::api::shards::routing::Routing;
use crate::cluster::call::{Detail, Target};
use crate::cluster::shared::Shared;
use crate::model::event::Report;
use crate::runtime::Timer;
use crate::shards::{Legs, OWNER_PAUSE_MAX, ResumePoint, join_all, no_owner, unknown};
use crate::{Consistency, Error, ErrorKind, Refusal};

pub(super) struct Feeds {
    pub(super) subject: Arc<Subject>,
    detail: Detail,
    stage: Stage,
    /// The error with which the watch has ended.
    end: Option<Error>,
}

enum Stage {
    Plain(Feed),
    Finding(Option<ResumePoint>, Option<CallFuture<'static, Sharded>>),
    Sharded(Sharded),
}

#[derive(Default)]
struct Sharded {
    legs: Legs,
    /// A shard with a leg has no feed only until the watch is polled.
    feeds: BTreeMap<ShardId, Feed>,
    /// The shard whose feed is polled first. It stays so until its page is returned, so no other feed is ever within
    /// an entry when it has to begin again.
    first: ShardId,
    /// The cluster in whose log the legs of each shard are.
    clusters: BTreeMap<ShardId, ClusterId>,
    /// The slots whose changes a shard's stream has brought before the watch has learned that they moved there.
    skipped: BTreeMap<ShardId, Slots>,
}

impl Feeds {
    pub(super) fn new(subject: Arc<Subject>, detail: Detail, from: Option<ResumePoint>) -> Self {
        let is_plain = subject.client.handle.routing.router.map().is_none() || subject.slots().is_empty();
        let stage = match from {
            Some(ResumePoint::Token(after)) if is_plain && !names_no_entry(after) => {
                Stage::Plain(Feed::new(subject.clone(), detail, Some(after), None))
            }
            None if is_plain => Stage::Plain(Feed::new(subject.clone(), detail, None, None)),
            from => Stage::Finding(from, None),
        };
        Self { subject, detail, stage, end: None }
    }

    /// The position up to which all changes were returned; none before the watch has begun.
    pub(super) fn resume_point(&self) -> Option<ResumePoint> {
        match &self.stage {
            Stage::Plain(feed) => feed.position.get().map(ResumePoint::Token),
            Stage::Finding(from, _) => from.clone(),
            Stage::Sharded(Sharded { legs, .. }) => {
                Some(legs.single().map_or_else(|| ResumePoint::Legs(legs.clone()), ResumePoint::Token))
            }
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.end.is_some()
    }

    /// Whether the changes that were returned end at one whole log entry in each shard.
    pub(super) fn is_between_entries(&self) -> bool {
        match &self.stage {
            Stage::Plain(feed) => !feed.is_within_entry,
            Stage::Finding(..) => false,
            Stage::Sharded(Sharded { legs, feeds, skipped, .. }) => {
                let has_skipped = |shard| skipped.get(&shard).is_some_and(|slots| !slots.is_empty());
                legs.are_level()
                    && !legs.shards().any(has_skipped)
                    && !feeds.values().any(|feed| feed.is_within_entry)
            }
        }
    }

    /// Since when all shards have served the watch without a warning.
    pub(super) fn quiet_since(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Plain(feed) => feed.quiet_since(),
            Stage::Finding(..) => None,
            Stage::Sharded(Sharded { legs, feeds, .. }) => {
                let of_shards = legs.shards().map(|shard| feeds.get(&shard)?.quiet_since());
                of_shards.collect::<Option<Vec<_>>>()?.into_iter().max()
            }
        }
    }

    /// Ready once a replica of each shard has accepted the watch.
    pub(super) fn poll_begin(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let Some(error) = &self.end {
            return Poll::Ready(Err(error.clone()));
        }
        loop {
            let begun = match &mut self.stage {
                Stage::Plain(feed) => ready!(feed.poll_begin(cx)),
                Stage::Finding(from, finding) => {
                    let find = || {
                        Box::pin(find(self.subject.clone(), self.detail, from.clone())) as CallFuture<'_, _>
                    };
                    let found = ready!(finding.get_or_insert_with(find).as_mut().poll(cx));
                    *finding = None;
                    found.map(|sharded| self.stage = Stage::Sharded(sharded))
                }
                Stage::Sharded(_) => Ok(()),
            };
            match begun {
                Err(error) if error.is_moved() => self.stage = Stage::Finding(self.resume_point(), None),
                begun => return Poll::Ready(begun.map_err(|error| self.fail(error))),
            }
        }
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Report, Error>>> {
        while !self.is_over() {
            let next = match &mut self.stage {
                Stage::Plain(feed) => ready!(feed.poll_next(cx)),
                Stage::Sharded(sharded) => ready!(sharded.poll_next(&self.subject, self.detail, cx)),
                Stage::Finding(..) => {
                    ready!(self.poll_begin(cx))?;
                    continue;
                }
            };
            match next {
                Err(error) if error.is_moved() => self.stage = Stage::Finding(self.resume_point(), None),
                next => return Poll::Ready(Some(next.map_err(|error| self.fail(error)))),
            }
        }
        Poll::Ready(None)
    }

    /// Returns the error for the application. Ends the watch, unless it can be polled again after this error.
    pub(super) fn fail(&mut self, error: Error) -> Error {
        match error {
            // The client's own limits say nothing about the cluster.
            Error::Stale(_) | Error::TooManyWatches | Error::InFlight => error,
            _ if error.kind() == ErrorKind::Retryable => Error::Stale(Some(error.into())),
            _ => {
                self.stage = Stage::Finding(self.resume_point(), None);
                self.end = Some(error.clone());
                error
            }
        }
    }
}

impl Sharded {
    fn poll_next(
        &mut self,
        subject: &Arc<Subject>,
        detail: Detail,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Report, Error>> {
        let routing = &subject.client.handle.routing;
        loop {
            self.check_clusters(routing)?;
            let (shard, change) = match ready!(self.poll_any(subject, detail, cx)) {
                (shard, Ok(change)) => (shard, change),
                (shard, Err(error)) => {
                    let after = self.legs.start(shard).unwrap_or_default();
                    return Poll::Ready(Err(stream_error(routing, after, error)));
                }
            };
            let is_wanted = self.legs.wants(shard, change.key(), change.index());
            if let Report::Set(entry) = &change
                && entry.key == Departure::KEY
            {
                let departure: Departure = parse(&entry.value).or(Err(Error::BadAnswer))?;
                if departure.to == shard {
                    return Poll::Ready(Err(Error::BadAnswer));
                }
                if routing.router.learn_departure(&departure) {
                    routing.follow_soon(shard);
                }
                // The target's stream will bring these slots again, and the source no longer has them.
                for end in [shard, departure.to] {
                    self.skipped.entry(end).and_modify(|slots| *slots = slots.without(&departure.slots));
                }
                if self.legs.follow(&departure, entry.revision) {
                    self.feeds.remove(&departure.to);
                    let cluster = departure.location.cluster;
                    if self.clusters.insert(departure.to, cluster).is_some_and(|known| known != cluster) {
                        return Poll::Ready(Err(history_lost(departure.after)));
                    }
                }
            } else if !is_wanted
                && let Some(slot) = slot_of(change.key()).filter(|slot| self.legs.is_elsewhere(*slot, shard))
            {
                let skipped = self.skipped.entry(shard).or_default();
                *skipped = skipped.with(&Slots::from_iter([slot]));
            }
            self.feeds[&shard].position.get().into_iter().for_each(|through| self.legs.reach(through));
            if is_wanted {
                return Poll::Ready(Ok(change));
            }
        }
    }

    /// Fails if another cluster has taken the place of a shard with legs: it was restored, or removed and added again.
    fn check_clusters(&mut self, routing: &Routing) -> Result<(), Error> {
        let Some(map) = routing.router.map() else { return Ok(()) };
        self.clusters.retain(|shard, _| self.legs.start(*shard).is_some());
        for (_, after) in &self.legs.0 {
            let Some(Location { cluster, .. }) = map.location(shard_of(*after)) else { continue };
            if self.clusters.entry(shard_of(*after)).or_insert(*cluster) != cluster {
                return Err(history_lost(*after));
            }
        }
        Ok(())
    }

    /// The next change in the stream of any shard.
    fn poll_any(
        &mut self,
        subject: &Arc<Subject>,
        detail: Detail,
        cx: &mut Context<'_>,
    ) -> Poll<(ShardId, Result<Report, Error>)> {
        let Self { legs, feeds, first, .. } = self;
        feeds.retain(|shard, _| legs.start(*shard).is_some());
        for shard in legs.shards() {
            feeds.entry(shard).or_insert_with(|| {
                let shared = subject.client.handle.routing.at(shard);
                let at = AtShard { shared, owned: Slots::default(), target: Target::Any };
                Feed::new(subject.clone(), detail, legs.start(shard), Some(at))
            });
        }
        for range in [*first..ShardId::MAX, 0..*first] {
            for (shard, feed) in feeds.range_mut(range) {
                if let Poll::Ready(next) = feed.poll_next(cx) {
                    *first = shard + ShardId::from(!feed.has_changes());
                    return Poll::Ready((*shard, next));
                }
                feed.position.get().into_iter().for_each(|through| legs.reach(through));
            }
        }
        Poll::Pending
    }
}

/// Finds the legs with which a watch begins.
async fn find(subject: Arc<Subject>, detail: Detail, from: Option<ResumePoint>) -> Result<Sharded, Error> {
    subject.is_right.clone()?;
    let (client, slots) = (&subject.client, subject.slots());
    let first_target = subject.target;
    let (routing, deadline) =
        (&client.handle.routing, client.handle.shared.calls.enter(client.deadline)?.deadline);
    let begin = |shared, owned, after, target| {
        begin(subject.clone(), detail, after, AtShard { shared, owned, target })
    };
    let what = if matches!(from, Some(ResumePoint::Legs(_))) { "position" } else { "token" };
    let mut legs = Legs::default();
    match &from {
        None => {}
        // Reserved keys have no slot, so they get no leg.
        Some(_) if slots.is_empty() => return Err(other_slots_error(what)),
        Some(ResumePoint::Token(after)) if names_no_entry(*after) => return Err(other_slots_error(what)),
        Some(ResumePoint::Token(after)) => legs.add(slots.clone(), *after),
        Some(ResumePoint::Legs(known)) => legs = known.of(&slots).ok_or_else(|| other_slots_error(what))?,
    }
    let is_unknown = |shard: &ShardId| routing.router.map().is_none_or(|map| map.location(*shard).is_none());
    if routing.router.map().is_none() {
        client.shards().map().await?;
    }
    // All shards are asked only if the map lacks one, because asking waits for shards that are down.
    if legs.shards().any(|shard| is_unknown(&shard)) {
        client.shards().reports().await?;
        legs.shards().find(is_unknown).map_or(Ok(()), |shard| Err(unknown(shard)))?;
    }
    let begun = match from {
        None => {
            let attempt = |shared: Arc<Shared>, owned, consistency, _| {
                begin(
                    shared,
                    owned,
                    None,
                    if consistency == Consistency::Local { Target::Any } else { Target::Leader },
                )
            };
            let token = |feed: &Feed| feed.position.get().unwrap_or_default();
            routing.read(&slots, Consistency::Local, deadline, attempt, token).await?
        }
        // Each shard confirms its legs, as it may have got the number of a removed one.
        Some(_) => {
            let resume = |(slots, after): (Slots, Token)| async move {
                let attempt = |target| begin(routing.at(shard_of(after)), slots.clone(), Some(after), target);
                let mut begun = attempt(first_target).await;
                // The token may be from just before its shard has taken the slots.
                if begun.as_ref().is_err_and(Error::is_moved) {
                    let report = routing.router.follow(shard_of(after), client.deadline).await?;
                    begun = attempt(Target::Leader).await;
                    if let Err(Error::Refused(refusal)) = &begun
                        && (*refusal == shard::arriving()
                            || refusal.is_moved() && may_take(&report, &slots, after))
                    {
                        // Applications poll again at once, and the move may stay open for long.
                        Timer::after(OWNER_PAUSE_MAX).await;
                        return Err(no_owner());
                    }
                }
                match begun {
                    Ok(feed) => Ok((slots, feed)),
                    Err(error) if error.is_moved() => Err(other_slots_error(what)),
                    Err(error) => Err(stream_error(routing, after, error)),
                }
            };
            routing.router.doubt();
            join_all(legs.0.into_iter().map(resume).collect())
                .await
                .into_iter()
                .collect::<Result<_, Error>>()?
        }
    };
    let mut sharded = Sharded::default();
    for (slots, feed) in begun {
        let after = feed.position.get().ok_or(Error::BadAnswer)?;
        sharded.legs.add(slots, after);
        if sharded.legs.start(shard_of(after)) == Some(after) {
            sharded.feeds.insert(shard_of(after), feed);
        }
    }
    sharded.check_clusters(routing).map(|()| sharded)
}

async fn begin(
    subject: Arc<Subject>,
    detail: Detail,
    after: Option<Token>,
    at: AtShard,
) -> Result<Feed, Error> {
    let mut feed = Feed::new(subject, detail, after, Some(at));
    std::future::poll_fn(|cx| feed.poll_begin(cx)).await.map(|()| feed)
}

/// Whether a shard may be about to take the slots of a leg, which the refusal of a node of 0.1.7 does not say. Any node
/// answers with a report, so it may be too old to tell.
fn may_take(report: &shard::Report, slots: &Slots, after: Token) -> bool {
    report.token.index < after.index
        || report.moving().is_some_and(|moving| moving.brings(slots, report.shard))
}

/// The error of a stream that was to go on after this entry. A removed shard may never answer again.
fn stream_error(routing: &Routing, after: Token, error: Error) -> Error {
    routing.note(&error);
    match routing.router.map().and_then(|map| Some(map.location(shard_of(after))?.standing)) {
        Some(Standing::Removed) => history_lost(after),
        _ => error,
    }
}

/// Whether this is the session token of a client that has only used other shards than its first.
fn names_no_entry(token: Token) -> bool {
    token.index == 0 && unmark(token.term).1.is_some()
}

fn history_lost(after: Token) -> Error {
    Refusal::HistoryLost { after: after.index, oldest: after.index.saturating_add(1) }.into()
}

fn other_slots_error(what: &str) -> Error {
    Error::bad_request(format!(
        "this {what} does not say where all keys of the watch are, as they are in other shards: continue after the \
         position of a watch of this range, or begin the watch before you read"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_from_before_a_position_does_not_refute_that_position() {
        let at = |index| Token { term: 1, index };
        let report = shard::Report {
            cluster: ClusterId([2; 16]),
            name: "quorate".into(),
            addresses: Vec::new(),
            shard: 2,
            token: at(6),
            keys: 0,
            batches_across_slots: 0,
            state: None,
        };
        assert!(may_take(&report, &Slots::all(), at(7)));
        assert!(!may_take(&report, &Slots::all(), at(6)));
    }
}
