//! A leader's part in sharing keys with other regions. The store applies the steps, and a replicator outside the
//! cluster carries the pages. `docs/internals/architecture.md` has an outline.
//!
//! # Tombstones
//!
//! The last page of a run says up to where the sender has merged the receiver's changes. Once all others have
//! confirmed a tombstone in this way, no older version can come from them, as late pages are refused. The leader
//! then waits for the roster's time by its own timer, which a new leader begins again, and appends `Tidy`. That
//! removes the tombstones, and raises the store's *floor* to their stamps. Only a client can still bring an older
//! value. So a client's value at or below the floor is refused, unless the key has a value (R38).
//!
//! A leader whose memory is full waits neither for last pages nor for the timer. It appends `Purge` for the tombstones
//! that all others have swept, and itself sweeps the parcels for which it has no room (R41).
//!
//! # Clocks
//!
//! A parcel from a region whose clock is far ahead is refused, so that the error does not spread (R43).
//!
//! The lag counts from the time in the entry of the last parcel. So that entry gets the time at which the parcel was
//! read, and replicas of all releases store the same.

pub(crate) mod health;

use quorate_protocol::extension::{self, Timestamp};
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::region::{
    AHEAD_MAX, Answer, Occupant, Outcome, Page, Position, Report, Request, SKEW_MS_MAX, Stage, Step, Survey,
};
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::{Index, Term};

use super::base::{Base, Context};
use super::effects::{ClientId, Effects};
use super::operation::Operation;
use super::requester::Requester;
use super::writes::{Writes, serving_region};
use crate::replica::{Replica, Time};
use crate::storage::store::{Growth, Region, Store};

/// How long a replicator waits for a change before it gets an empty page.
const READ_WAIT: Time = Time::from_secs(1);

/// The time between two purges while there may be tombstones from a wrong clock. Each purge sends those again.
const PURGE_PAUSE: Time = Time::from_secs(30);

/// The most requests of replicators that may wait for a page. Each region needs seven at most.
const READERS_MAX: usize = 256;

/// What a leader knows about its region, beyond what the store says.
#[derive(Debug, Default)]
pub(super) struct Regions {
    readers: Vec<Reader>,
    /// The last entry that this node has appended to tidy up.
    tidied: (Term, Index),
    /// A change that all regions have, and when the tombstones up to it may go.
    ripening: Option<(Position, Time)>,
    /// Whether the memory has no room for the stamps of the keys from before the cluster was a region.
    is_full: bool,
    /// The change up to which tombstones go at once, because the memory is short.
    purging: Option<Position>,
    next_purge: Time,
    /// The node's time at its last tick.
    time: Timestamp,
}

/// A replicator that waits for a page.
#[derive(Debug)]
struct Reader {
    requester: Requester,
    to: Occupant,
    after: Position,
    until: Time,
    wants: Wanted,
}

#[derive(Clone, Copy, Debug)]
enum Wanted {
    Page,
    Parcel { compares: bool },
}

impl Regions {
    /// Answers a request, or lets it wait.
    #[cold]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn request(
        &mut self,
        context: &mut Context<'_>,
        writes: &mut Writes,
        requester: Requester,
        request: &Request,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        if !context.replica.is_leader() {
            return Err(context.not_leader());
        }
        if !context.replica.has_applied_earlier_terms() {
            return Err(Refusal::NotReady("it has just been elected: try again".into()));
        }
        let store = &context.base.storage.store;
        match request {
            Request::Report => tell(requester, Answer::Report(report(context, effects)?), effects),
            Request::Check(step) => {
                // A command checks its setting before the cluster has joined.
                if !matches!(step, Step::SetConditions(_)) {
                    check_and_trim_step(store, &mut step.clone(), context.time(effects)?)?;
                }
                tell(requester, Answer::Report(report(context, effects)?), effects);
            }
            Request::Survey => {
                tell(requester, Answer::Survey(survey(context.base, report(context, effects)?)), effects)
            }
            Request::Measure { prefix, from } => tell(requester, store.measure(prefix, from), effects),
            Request::Room(size) => {
                let (bytes, bytes_max) = (
                    store.memory_bytes_with(Growth::of_size(*size)),
                    context.base.storage.memory.bytes_max(),
                );
                tell(requester, Answer::Room { bytes, bytes_max }, effects);
            }
            Request::Read { .. } | Request::Fetch { .. } if self.readers.len() >= READERS_MAX => {
                return Err(Refusal::Overloaded("too many replicators wait for changes: stop some".into()));
            }
            Request::Read { .. } | Request::Fetch { .. } if self.is_full => {
                return Err(Obstacle::MemoryFull.into());
            }
            Request::Read { to, after, waits } | Request::Fetch { to, after, waits, .. } => {
                let until = context.now + if *waits { READ_WAIT } else { Time::ZERO };
                let wants = if let Request::Fetch { compares, .. } = *request {
                    Wanted::Parcel { compares }
                } else {
                    Wanted::Page
                };
                self.readers.push(Reader { requester, to: *to, after: *after, until, wants });
            }
            Request::Time => tell(requester, Answer::Time(context.time(effects)?), effects),
            Request::Deliver { parcel, read_at } => {
                // The replicator may name too early a time. That must not make the sender's clock look wrong.
                let time = parcel.now.saturating_sub(SKEW_MS_MAX).max(*read_at).min(context.time(effects)?);
                let index = propose(context, writes, Step::Deliver(parcel.clone()), time)?;
                writes.acknowledgements.wait(index, requester, 0);
            }
            Request::Step(step) => {
                let index = propose(context, writes, step.clone(), context.time(effects)?)?;
                if matches!(
                    step,
                    Step::Join { .. }
                        | Step::Learn(_)
                        | Step::Close
                        | Step::Dismiss(_)
                        | Step::SetConditions(_)
                ) {
                    context
                        .base
                        .access
                        .audit_change(requester.client, &Operation::Region(request.clone().into()));
                }
                writes.acknowledgements.wait(index, requester, 0);
            }
            Request::Get(_) => unreachable!("it is taken as a read"),
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        }
        Ok(())
    }

    /// Answers the client whose step is now applied.
    pub(super) fn applied(store: &Store, requester: Requester, outcome: Outcome, effects: &mut impl Effects) {
        match outcome.refusal() {
            Some(refusal) => requester.refuse(refusal, effects),
            None => {
                tell(requester, Answer::Stepped { outcome, view: store.region().map(Region::view) }, effects)
            }
        }
    }

    /// Sends pages to the replicators for which something has changed, or which have waited long enough. Any applied
    /// state will do for a page, so the leadership needs no confirmation.
    #[inline]
    pub(super) fn answer_due(&mut self, context: &Context<'_>, effects: &mut impl Effects) {
        let store = &context.base.storage.store;
        self.readers.retain(|&Reader { requester, to, after, until, wants }| {
            match store.region().filter(|own| own.knows(to)) {
                _ if !context.goes_on_leading() => requester.refuse(context.not_leader(), effects),
                Some(own) if own.is_earlier_copy() => Self::applied(store, requester, Outcome::EarlierCopy, effects),
                Some(own) if own.last() == after && context.now < until => return true,
                Some(own) if own.last() >= after => {
                    let now = context.base.members.clocks.time(context.now, effects);
                    let answer = match wants {
                        Wanted::Page => Answer::Page(store.page(own, to, after)),
                        Wanted::Parcel { compares } => Answer::Parcel(store.parcel(own, to, after, now, compares)),
                    };
                    tell(requester, answer, effects);
                }
                Some(_) => {
                    let why =
                        "it lacks changes that it has sent; if this lasts, its data is an older copy: replace it";
                    requester.refuse(Refusal::BadRequest(why.into()), effects);
                }
                None => {
                    let why = "the cluster does not share keys with that region: see 'quorate regions'";
                    requester.refuse(Refusal::BadRequest(why.into()), effects);
                }
            }
            false
        });
    }

    /// What is wrong with the region, if this node leads it.
    pub(super) fn problems(&self, Base { storage, .. }: &Base, replica: &Replica) -> Vec<Problem> {
        match replica.is_leader() && replica.has_applied_earlier_terms() && self.time > 0 {
            true => health::problems(&storage.store, storage.memory.bytes_max(), self.time),
            false => Vec::new(),
        }
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.readers.retain(|reader| reader.requester.client != client);
    }

    /// Begins to remove tombstones before their time, if the memory is full or they take more of it than is free.
    fn plan_purge(&mut self, context: &Context<'_>, own: &Region) {
        self.purging = own.swept_horizon().and(self.purging).filter(|through| *through > own.tidied());
        if self.purging.is_some() || context.now < self.next_purge {
            return;
        }
        let (store, memory) = (&context.base.storage.store, &context.base.storage.memory);
        if memory.is_reached(store) {
            self.purging = own.swept_horizon();
        } else if store.memory_bytes() + own.tombstone_bytes() > memory.bytes_max() {
            self.purging = own.swept_horizon().min(own.horizon());
        }
        if self.purging.is_some() && own.stamps_ahead_ms(self.time) > SKEW_MS_MAX {
            self.next_purge = context.now + PURGE_PAUSE;
        }
    }

    /// Continues the region's background work, such as removing tombstones, one entry at a time.
    pub(super) fn tick(&mut self, context: &mut Context<'_>, writes: &mut Writes, effects: &impl Effects) {
        let Some(own) = context.base.storage.store.region() else {
            self.ripening = None;
            self.purging = None;
            self.is_full = false;
            self.time = 0;
            return;
        };
        self.time = context.base.members.clocks.time(context.now, effects);
        let term = context.replica.term();
        if !context.replica.is_leader() || self.tidied > (term, context.replica.applied()) {
            return;
        }
        let keep = Time::from_millis(own.roster().keep_ms);
        self.ripening =
            (self.ripening.filter(|(through, _)| (own.tidied() + 1..=own.last()).contains(through)))
                .filter(|_| own.horizon().is_some())
                .or(own.horizon().map(|horizon| (horizon, context.now + keep)));
        let ripe = self.ripening.filter(|(_, at)| context.now >= *at).map(|(through, _)| through);
        self.plan_purge(context, own);
        let step = self.purging.map(Step::Purge).or(ripe.or(own.has_chores().then_some(0)).map(Step::Tidy));
        let proposed = step.map(|step| propose(context, writes, step, context.time(effects)?));
        // After a refusal, a later tick tries again.
        self.is_full = proposed == Some(Err(Obstacle::MemoryFull.into()));
        if let Some(Ok(index)) = proposed {
            self.tidied = (term, index);
        }
    }
}

fn tell(requester: Requester, answer: Answer, effects: &mut impl Effects) {
    requester.tell_result(extension::Outcome::Region(answer.into()), effects);
}

fn report(context: &Context<'_>, effects: &impl Effects) -> Result<Report, Refusal> {
    let cluster = context.base.members.identity().cluster_id().expect("the cluster has formed");
    Ok(Report {
        cluster,
        now: context.time(effects)?,
        state: context.base.storage.store.region().map(Region::state),
    })
}

fn survey(base: &Base, report: Report) -> Survey {
    let store = &base.storage.store;
    let now = report.now;
    let mut survey = Survey::new(report);
    if let Some(own) = store.region() {
        (survey.is_upgraded, survey.conditions) = (own.is_upgraded(), own.conditions());
        survey.stamps_ahead_ms = own.stamps_ahead_ms(now);
    }
    let no_room = base
        .storage
        .space_obstacle()
        .map(|found| Problem::new(ProblemKind::Obstacle, None, found.to_string()));
    survey.problems.extend(super::health::obstacle(base, true).or(no_room));
    survey.problems.extend(health::problems(store, base.storage.memory.bytes_max(), now));
    survey
}

fn propose(
    context: &mut Context<'_>,
    writes: &mut Writes,
    mut step: Step,
    now: Timestamp,
) -> Result<Index, Refusal> {
    check_and_trim_step(&context.base.storage.store, &mut step, now)?;
    context.base.check_disk(context.now, context.replica)?;
    let growth = admit(context, &mut step, now)?;
    let index = writes.propose_step(context, &extension::Payload::Region { now, step: step.into() })?;
    context.base.storage.memory.appended(index, growth);
    Ok(index)
}

/// Refuses a step for which there is no room, or takes out of a parcel what needs room. Returns the store's growth.
fn admit(context: &mut Context<'_>, step: &mut Step, now: Timestamp) -> Result<Growth, Refusal> {
    let growth = context.base.storage.store.growth_by_region(step);
    let on_disk = context.base.storage.check_space(growth);
    let (store, memory) = (&context.base.storage.store, &mut context.base.storage.memory);
    let admitted =
        on_disk.clone().and_then(|()| memory.admit(context.now, store, growth, false)).map(|()| growth);
    let full = store.region().filter(|_| on_disk.is_err() || admitted == Err(Obstacle::MemoryFull.into()));
    match (full, step) {
        (Some(own), Step::Deliver(parcel)) if own.may_sweep(parcel.page.from) => {
            let growth = store.make_partial(own, parcel, now);
            memory.admit(context.now, store, growth, growth.size().bytes > 0).map(|()| growth)
        }
        // A region that was full before its upgrade still has to learn that the others send parcels.
        (Some(own), Step::Deliver(parcel)) if !own.gets_parcels(parcel.page.from.seat.into()) => {
            let page = &mut parcel.page;
            page.versions = Vec::new();
            page.through = page.after;
            page.end = None;
            Ok(Growth::default())
        }
        _ => admitted,
    }
}

/// Refuses a step that cannot fit, and says why. Takes out of a page what the region has already.
fn check_and_trim_step(store: &Store, step: &mut Step, now: Timestamp) -> Result<(), Refusal> {
    let refuse = |why: &str| Err(Refusal::BadRequest(why.into()));
    match (store.region(), step) {
        (_, step) if !step.is_valid() => refuse("a key, a value or a name in the step is over its limit"),
        (_, Step::Put(version)) => {
            // The region's own time may be ahead of its clock, and a write in two rounds must get above it.
            let is_next = version.stamp.time
                <= store.next_time_of(serving_region(store, &version.key)?, &version.key, now);
            let ahead = version.stamp.time.saturating_sub(now.saturating_mul(1000));
            match ahead > AHEAD_MAX && !is_next {
                true => refuse(&format!(
                    "the client's clock is {} ms ahead of this node's, and at most {} ms are allowed: set both clocks",
                    ahead.div_ceil(1000),
                    AHEAD_MAX / 1000
                )),
                false => Ok(()),
            }
        }
        (Some(own), Step::Join { .. }) if own.stage() == Stage::Left => Err(Refusal::NotReady(
            "its cluster was a region, and still removes its timestamps: try again".into(),
        )),
        (Some(own), Step::Merge(page)) => {
            drop_known_from_page(store, own, page);
            Ok(())
        }
        (Some(own), Step::Deliver(parcel)) => {
            // The store refuses such a parcel, and needs no versions for that.
            if own.is_earlier_copy() || parcel.now.saturating_sub(now) > SKEW_MS_MAX {
                parcel.page.versions.clear();
            }
            drop_known_from_page(store, own, &mut parcel.page);
            Ok(())
        }
        (Some(_), _) => Ok(()),
        (None, Step::Join { .. }) if store.shard().is_some() => {
            refuse("the cluster has shards, so it cannot be a region")
        }
        (None, Step::Join { roster, is_first: false, .. }) if store.has_keys_in(&roster.prefix) => refuse(
            "the cluster has keys with the shared prefix, which only the first region may have: delete them",
        ),
        (None, Step::Join { .. }) => Ok(()),
        (None, _) => refuse("the cluster is not a region: see 'quorate regions'"),
    }
}

fn drop_known_from_page(store: &Store, own: &Region, page: &mut Page) {
    page.versions.retain(|version| store.is_news(version));
    page.roster.take_if(|roster| roster == own.roster());
}
