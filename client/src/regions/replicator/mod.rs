//! Carries the changes of one region to another.
//!
//! The replicator runs near the sender, and sends pages without waiting for their answers. So a change needs the
//! link's delay once. It keeps no state: the receiver stores its position with each page, and refuses a page that
//! does not follow. So a replicator can die at any time, and a second one does no harm.
//!
//! A receiver without room still applies the deletes. The replicator then goes on to the last page, and only then fails.
//!
//! Regions exchange parcels only once they are [upgraded](Step::Upgrade). A new region is not, nor is one
//! whose data release 0.1.2 has left. So the replicator first upgrades both ends.
//!
//! A parcel may queue on the link. So the replicator asks for the receiver's time, lets it run on by its own timer, and
//! says by that time when a last parcel was read. A slow answer can only make the lag look longer.

use std::mem::replace;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use quorate_protocol::extension::Timestamp;
use quorate_protocol::reason::Reason;
use quorate_protocol::region::{
    Answer, Occupant, Outcome, Page, Parcel, Position, Request, Stage, State, Step,
};
use quorate_protocol::response::{Obstacle, Refusal};

use super::{Calls, ClusterIndex, Network, outcome, report, step, survey};
use crate::model::error::Error;
use crate::shards::Boxed;

/// How long a region may take for one request. This outlasts a failover.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// The pause after a page that has reached the sender's last change. Changes gather meanwhile, so the receiver
/// syncs its log once for all of them.
const PAGE_PAUSE: Duration = Duration::from_millis(5);

/// After this time an empty page is sent, too. It tells the receiver that it is up to date.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(900);

/// The longest time for which a sender waits for a change. If its answer takes longer, it was on its way.
const READ_WAIT: Duration = Duration::from_secs(1);

/// The most pages without an answer. At the [`PAGE_PAUSE`], they fill a round trip of 320 ms.
const PAGES_MAX: usize = 64;

/// The most bytes without an answer. A stream begins with one page, and each prompt answer allows some more bytes.
const WINDOW_BYTES_MAX: usize = 4 << 20;
const WINDOW_STEP_BYTES: usize = 128 << 10;

/// A later answer shrinks the window, well before the receiver would refuse a page for having waited too long. Such
/// a refusal also wastes the pages after it.
const PROMPT_ANSWER_MAX: Duration = Duration::from_secs(2);

/// About the size of a version besides its key and value.
const VERSION_BYTES: usize = 48;

/// How often the two regions compare their digests, and the receiver is asked for the time.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// When a replicator ends, if nothing fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// When the receiver has merged a page with the sender's last change.
    CaughtUp,
    /// The replicator runs until its future is dropped.
    Dropped,
}

/// Why a replicator has failed.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum ReplicationError {
    /// The receiver has lacked memory, and does not take all values yet.
    ValuesHeldBack,
    Other(Error),
}

impl ReplicationError {
    /// Whether the receiver lacks memory, or has lacked it.
    pub(super) fn is_lack_of_memory(&self) -> bool {
        match self {
            Self::ValuesHeldBack => true,
            Self::Other(error) => error.reason() == Reason::MemoryFull,
        }
    }

    pub(super) fn into_error(self) -> Error {
        match self {
            Self::ValuesHeldBack => Error::Refused(Refusal::NotReady(
                "it takes some values only once their sender has the deletes of all others".into(),
            )),
            Self::Other(error) => error,
        }
    }
}

impl From<Error> for ReplicationError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Carries changes from one region to another. `merged` is told the receiver's position after each page.
pub async fn replicate(
    network: &dyn Network,
    (from, to): (ClusterIndex, ClusterIndex),
    until: Until,
    merged: &(dyn Fn(Position) + Send + Sync),
) -> Result<(), Error> {
    run(network, (from, to), until, merged).await.map_err(ReplicationError::into_error)
}

/// Like [`replicate`], for a caller that handles a receiver's lack of memory.
pub(super) async fn run(
    network: &dyn Network,
    (from, to): (ClusterIndex, ClusterIndex),
    until: Until,
    merged: &(dyn Fn(Position) + Send + Sync),
) -> Result<(), ReplicationError> {
    let (link, position) = Link::open(network, from, to).await?;
    link.replicate_from(position, until, merged).await
}

pub(super) async fn state(network: &dyn Network, at: ClusterIndex) -> Result<State, Error> {
    report(network, at, PATIENCE).await?.state.ok_or_else(no_region)
}

fn no_region() -> Error {
    Error::bad_request("the cluster is not a region: add it with 'quorate regions add'")
}

/// One direction of replication between two regions.
struct Link<'a> {
    network: &'a dyn Network,
    from: ClusterIndex,
    to: ClusterIndex,
    sender: Occupant,
    receiver: Occupant,
}

enum Event {
    /// A parcel, and when the sender has read it.
    Read(Result<(Box<Parcel>, Instant), Error>),
    Timed(Result<Clock, Error>),
    /// The answer to a page, and how long it has taken.
    Answered(Result<Outcome, Error>, Sent, Duration),
}

/// A reading of the receiver's clock, which showed at least `time` when the answer arrived.
#[derive(Clone, Copy)]
struct Clock {
    time: Timestamp,
    arrived: Instant,
}

impl Clock {
    fn at(self, moment: Instant) -> Timestamp {
        let ms = |from, to: Instant| to.saturating_duration_since(from).as_millis() as u64;
        self.time.saturating_add(ms(self.arrived, moment)).saturating_sub(ms(moment, self.arrived))
    }
}

/// A page that was sent.
struct Sent {
    through: Position,
    /// Whether the page has the sender's last change.
    is_end: bool,
    bytes: usize,
}

impl<'a> Link<'a> {
    /// Opens the link between two regions. Also returns the position from which the receiver needs the changes.
    async fn open(
        network: &'a dyn Network,
        from: ClusterIndex,
        to: ClusterIndex,
    ) -> Result<(Self, Position), Error> {
        let (here, there) = (survey(network, from, PATIENCE).await?, survey(network, to, PATIENCE).await?);
        let (sender, receiver) = here.report.state.zip(there.report.state).ok_or_else(no_region)?;
        if sender.roster.id != receiver.roster.id {
            return Err(Error::bad_request("the two clusters share their keys with different regions"));
        }
        if receiver.roster.turns()[usize::from(sender.own.seat)] > sender.own.turn {
            if sender.stage != Stage::Closed {
                // The removed sender's writes would reach no other region. If dismissing it fails, the next replicator
                // tries again.
                _ = step(network, from, Step::Dismiss(sender.own), PATIENCE).await;
            }
            return Err(Error::bad_request(
                "the others have removed this region: run 'quorate regions remove' for it here, too",
            ));
        }
        let ends = [("sender", from, here.is_upgraded), ("receiver", to, there.is_upgraded)];
        for (end, at, is_upgraded) in ends {
            if !is_upgraded {
                let upgraded = step(network, at, Step::Upgrade, PATIENCE).await;
                upgraded
                    .map_err(|error| error.advised(&format!("the {end} must first upgrade its format")))?;
            }
        }
        // A receiver that has not heard of the sender yet learns of it from the first page.
        let position = receiver.peer(sender.own).map_or(0, |peer| peer.merged);
        Ok((Self { network, from, to, sender: sender.own, receiver: receiver.own }, position))
    }

    async fn replicate_from(
        &self,
        mut position: Position,
        until: Until,
        merged: &(dyn Fn(Position) + Send + Sync),
    ) -> Result<(), ReplicationError> {
        let mut is_full = false;
        while let Some(next) = self.stream(position, until, &mut is_full, merged).await? {
            position = next;
        }
        Ok(())
    }

    /// Sends the pages after a position. Returns another if the receiver needs those from there: pages can overtake
    /// each other after a failover, and a receiver that `was_full` may have swept later ones already.
    async fn stream(
        &self,
        mut sent: Position,
        until: Until,
        was_full: &mut bool,
        merged: &(dyn Fn(Position) + Send + Sync),
    ) -> Result<Option<Position>, ReplicationError> {
        let (mut reading, mut sending) = (self.read(sent, Duration::ZERO, true), Calls::new(Vec::new()));
        let mut stored = sent;
        let mut end_due = self.network.now();
        let mut digest_due = self.network.now();
        let (mut bytes_under_way, mut window) = (0, 0);
        let (mut clock, mut clock_due) = (self.clock().await?, self.network.now() + CHECK_EVERY);
        loop {
            let has_room = sending.len() < PAGES_MAX && bytes_under_way <= window;
            match if has_room { or(sending.next(), &mut reading).await } else { sending.next().await } {
                Event::Read(parcel) => {
                    let ((mut parcel, read), now) = (parcel?, self.network.now());
                    // The pages since the last one that was sent have had nothing for the receiver.
                    let after = replace(&mut parcel.page.after, sent);
                    let page @ Sent { through, is_end, bytes } = Sent::of(&parcel.page);
                    if bytes > 0 || is_end && (until == Until::CaughtUp || now >= end_due) {
                        end_due = if is_end { now + HEARTBEAT_INTERVAL } else { end_due };
                        digest_due = if parcel.digest.is_empty() { digest_due } else { now + CHECK_EVERY };
                        (sent, bytes_under_way) = (through, bytes_under_way + bytes);
                        let read_at = is_end.then(|| clock.at(read));
                        sending.running.push(self.send(parcel, read_at, page));
                    }
                    if now >= clock_due {
                        clock_due = now + CHECK_EVERY;
                        sending.running.push(Box::pin(async move { Event::Timed(self.clock().await) }));
                    }
                    let pause = if !is_end && through > after { Duration::ZERO } else { PAGE_PAUSE };
                    // Another replicator may be ahead.
                    reading = self.read(through.max(stored), pause, now >= digest_due);
                }
                Event::Timed(answer) => clock = answer.unwrap_or(clock),
                Event::Answered(answer, page, took) => {
                    bytes_under_way -= page.bytes;
                    window = match took <= PROMPT_ANSWER_MAX {
                        true => WINDOW_BYTES_MAX.min(window + WINDOW_STEP_BYTES),
                        false => window.saturating_sub(page.bytes),
                    };
                    match answer? {
                        Outcome::Merged(position) => {
                            merged(position);
                            if position < page.through {
                                return Ok(Some(position));
                            } else if until == Until::CaughtUp && self.has_caught_up(&page).await? {
                                return Ok(None);
                            }
                            stored = stored.max(position);
                        }
                        Outcome::Swept { through, is_full } => {
                            *was_full |= is_full;
                            if page.is_end {
                                return Err(missing_values_error(*was_full));
                            } else if through > sent {
                                return Ok(Some(through));
                            }
                        }
                        _ => return Err(Error::BadAnswer.into()),
                    }
                }
            }
        }
    }

    /// Reads the receiver's clock.
    async fn clock(&self) -> Result<Clock, Error> {
        match self.network.ask(self.to, Request::Time, PATIENCE).await? {
            Answer::Time(time) => Ok(Clock { time, arrived: self.network.now() }),
            _ => Err(Error::BadAnswer),
        }
    }

    fn read(&self, after: Position, pause: Duration, compares: bool) -> Boxed<'_, Event> {
        let waits = !pause.is_zero();
        let request = Request::Fetch { to: self.receiver, after, waits, compares };
        Box::pin(async move {
            if waits {
                self.network.pause(pause).await;
            }
            let asked = self.network.now();
            let parcel = match self.network.ask(self.from, request, PATIENCE).await {
                Ok(Answer::Parcel(parcel)) => parcel,
                answer => return Event::Read(answer.and(Err(Error::BadAnswer))),
            };
            Event::Read(match parcel.page.from == self.sender {
                true => Ok((parcel.into(), self.network.now().min(asked + READ_WAIT))),
                // A region that was added again numbers its changes from the start.
                false => Err(Error::bad_request("the sender was removed and added again")),
            })
        })
    }

    fn send(&self, parcel: Box<Parcel>, read_at: Option<Timestamp>, page: Sent) -> Boxed<'_, Event> {
        let request = match read_at {
            Some(read_at) => Request::Deliver { parcel, read_at },
            None => Request::Step(Step::Deliver(parcel)),
        };
        Box::pin(async move {
            let began = self.network.now();
            let answer = self.network.ask(self.to, request, PATIENCE).await;
            Event::Answered(answer.and_then(outcome), page, self.network.now() - began)
        })
    }

    /// Whether the receiver has had all changes, now that it has merged this page.
    async fn has_caught_up(&self, page: &Sent) -> Result<bool, Error> {
        // Only the receiver knows: a last parcel does not count after another that was read later, and
        // another replicator may always be ahead.
        let has_had_end =
            |state: State| state.peer(self.sender).is_some_and(|peer| peer.caught_up_at.is_some());
        Ok(page.is_end && has_had_end(state(self.network, self.to).await?))
    }
}

impl Sent {
    fn of(page: &Page) -> Self {
        let sizes = page.versions.iter().map(|version| {
            VERSION_BYTES
                + version.key.len()
                + version.content.as_ref().map_or(0, |content| content.value.len())
        });
        Self { through: page.through, is_end: page.end.is_some(), bytes: sizes.sum() }
    }
}

fn missing_values_error(is_full: bool) -> ReplicationError {
    match is_full {
        true => Error::Refused(Obstacle::MemoryFull.into()).into(),
        false => ReplicationError::ValuesHeldBack,
    }
}

#[cfg(test)]
mod tests;
