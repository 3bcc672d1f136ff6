//! [`Quorum`]: writes to W and reads from R of m regions, without a leader among them.
//!
//! With two rounds this is the register of Attiya, Bar-Noy and Dolev (ABD): a write first learns the latest stamp,
//! and a read answers only once W members hold what it has found.
//!
//! # Invariants
//!
//! - An answer counts only if its member has a seat by the newest view that the call has met, in any round. A member
//!   that replaces another serves only after it has copied from all others, who knew of it by then. So it has each
//!   write that was acknowledged with the help of the member before it (R39).
//! - With two rounds, a call first hears max(W, R) members. Up to W − 1 may have been removed without knowing it, so
//!   R answers alone could all be theirs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::poll_once;
use quorate_protocol::extension::ValueKind;
use quorate_protocol::region::{
    AHEAD_MAX, Answer, Content, Micros, Outcome, REGIONS_MAX, Request, Stamp, Step, Turns, Version, View,
};

use super::{Calls, ClusterIndex, Network};
use crate::cluster::deadline::{self, TIMEOUT_MAX};
use crate::model::error::{Error, ErrorKind, Unknown, Why};

/// How long a read waits before it tries again, if members have refused what it has found. Each try sends
/// the value, so the pause doubles.
const REPAIR_PAUSE: Duration = Duration::from_millis(20);
const REPAIR_PAUSE_MAX: Duration = Duration::from_millis(160);

/// How a leaderless client orders the writes to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Mode {
    /// The clocks of the clients order the writes, and the last writer wins. A write can lose against one that was
    /// acknowledged before it began, and a read can see less than an earlier one.
    OneRound,
    /// Each key is linearizable, whatever the clocks show. A write takes two round trips, and a read one or two.
    /// R + W must be more than the number of members, and each call needs the larger of W and R to answer.
    TwoRounds,
}

/// A write that W members hold.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Stored {
    /// The write's stamp.
    pub stamp: Stamp,
    /// The number of members that had answered when the call returned.
    pub copies: usize,
    /// Whether a later version is known to have won, so that nobody will read this one. With [`Mode::TwoRounds`], all of them had
    /// one that was written at the same time. With [`Mode::OneRound`], one had it, perhaps from a client with a faster clock.
    pub is_superseded: bool,
}

/// What a read has found.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Found {
    /// None if the key is absent.
    pub value: Option<Vec<u8>>,
    /// The stamp of the value or of its delete; none if the members know neither.
    pub stamp: Option<Stamp>,
}

/// The state of a leaderless client.
#[derive(Debug)]
pub struct Quorum {
    members: usize,
    w: usize,
    r: usize,
    mode: Mode,
    /// The writer in the next stamp. Each write has its own, so writes with the same time keep their order.
    writer: AtomicU64,
    /// The latest time that a write in one round has got.
    time: AtomicU64,
}

/// One member's version of a key.
struct Held {
    at: ClusterIndex,
    version: Option<Version>,
    floor: Micros,
}

/// What the rounds of one call share.
struct Call<'a> {
    network: &'a dyn Network,
    deadline: Instant,
    /// The id of the roster, once a member has answered.
    id: Option<u64>,
    /// The newest epoch of each seat in any answer.
    turns: Turns,
    /// A member whose answer counts although its time is far ahead of the client's.
    ahead: Option<ClusterIndex>,
}

impl<'a> Call<'a> {
    fn new(network: &'a dyn Network, within: Duration) -> Self {
        Self {
            network,
            deadline: network.now() + within.min(TIMEOUT_MAX),
            id: None,
            turns: Turns::default(),
            ahead: None,
        }
    }

    fn learn(&mut self, view: &View) -> Result<(), Error> {
        if *self.id.get_or_insert(view.id) != view.id {
            return Err(Error::bad_request("the members share their keys with different regions"));
        }
        self.turns = std::array::from_fn(|seat| self.turns[seat].max(view.turns[seat]));
        Ok(())
    }
}

impl Held {
    /// The time above which the next write must be.
    fn time(&self) -> Micros {
        self.version.as_ref().map_or(0, |version| version.stamp.time).max(self.floor)
    }

    fn rank(&self) -> Option<(Micros, u64, bool)> {
        self.version.as_ref().map(Version::rank)
    }
}

impl Quorum {
    /// Creates a client of the first `members` clusters of a network. Its writers count up from `random`.
    pub fn new(members: usize, (w, r): (usize, usize), mode: Mode, random: u64) -> Result<Self, Error> {
        if members > REGIONS_MAX || !(1..=members).contains(&w) || !(1..=members).contains(&r) {
            let why =
                format!("W and R must be from 1 to the number of members, which is {members} of at most 8");
            return Err(Error::bad_request(why));
        }
        let writer = AtomicU64::new((random % (1 << 63)).max(REGIONS_MAX as u64));
        let quorum = Self { members, w, r, mode, writer, time: AtomicU64::new(0) };
        quorum.check_overlap(members).map(|()| quorum)
    }

    /// Reads a key.
    pub async fn get(&self, network: &dyn Network, key: &[u8], within: Duration) -> Result<Found, Error> {
        let (call, mut pause) = (&mut Call::new(network, within), REPAIR_PAUSE);
        loop {
            let mut versions = self.read(call, key).await?;
            versions.sort_by_key(Held::rank);
            let Some(Held { version: Some(latest), .. }) = versions.last() else {
                return Ok(Found { value: None, stamp: None });
            };
            let behind = versions.iter().filter(|held| held.rank() < Some(latest.rank()));
            // A member that has answered late may have forgotten a delete of this value. The others have not.
            let may_be_deleted =
                latest.content.is_some() && behind.clone().any(|held| held.floor >= latest.stamp.time);
            let put = || Request::Step(Step::Put(latest.clone()));
            if self.mode == Mode::OneRound && !may_be_deleted {
                for held in behind {
                    poll_once(network.ask(held.at, put(), within)).await;
                }
            } else if may_be_deleted || versions.len() - behind.count() < self.w {
                match self.write(call, latest.clone()).await {
                    Ok(have_later) if !(may_be_deleted && have_later.contains(&true)) => {}
                    // The replicator brings a value to the members that cannot take it from a client.
                    _ if network.now() + pause < call.deadline => {
                        network.pause(pause).await;
                        pause = REPAIR_PAUSE_MAX.min(2 * pause);
                        continue;
                    }
                    Ok(_) | Err(Error::OutcomeUnknown(_)) => return Err(Error::Deadline),
                    Err(error) => return Err(error),
                }
            }
            let value = latest.content.as_ref().map(|content| content.value.clone());
            return Ok(Found { value, stamp: Some(latest.stamp) });
        }
    }

    /// Sets a key, or deletes it if there is no value.
    pub async fn put(
        &self,
        network: &dyn Network,
        (key, value): (&[u8], Option<&[u8]>),
        within: Duration,
    ) -> Result<Stored, Error> {
        let call = &mut Call::new(network, within);
        let mut time = network.wall_clock();
        if self.mode == Mode::TwoRounds {
            time = self
                .read(call, key)
                .await?
                .iter()
                .map(|held| held.time().saturating_add(1))
                .fold(time, Micros::max);
        } else {
            // A clock that is set back a little keeps the order. After a larger step, members would refuse the time.
            match self.time.fetch_max(time, Ordering::Relaxed) {
                last if last > time + AHEAD_MAX => self.time.store(time, Ordering::Relaxed),
                last => time = time.max(last),
            }
        }
        let stamp = Stamp { time, writer: self.writer.fetch_add(1, Ordering::Relaxed), ..Stamp::default() };
        let content =
            value.map(|value| Content { kind: ValueKind::STRING, deadline: None, value: value.into() });
        let have_later = self.write(call, Version { key: key.into(), stamp, content }).await?;
        let is_superseded = match self.mode {
            Mode::OneRound => have_later.contains(&true),
            // Reads pass over a version that only a member with a wrong clock has.
            Mode::TwoRounds => !have_later.contains(&false),
        };
        Ok(Stored { stamp, copies: have_later.len(), is_superseded })
    }

    /// Reads a key's version from at least R members.
    async fn read(&self, call: &mut Call<'_>, key: &[u8]) -> Result<Vec<Held>, Error> {
        let found = |at, answer| match answer? {
            Answer::Found { version, floor, view } => Ok((view, Held { at, version, floor })),
            _ => Err(Error::BadAnswer),
        };
        let needed = if self.mode == Mode::TwoRounds { self.r.max(self.w) } else { self.r };
        // Members with the right time would refuse a stamp that follows from such an answer.
        let latest = call.network.wall_clock().saturating_add(AHEAD_MAX);
        let is_ahead = |held: &Held| held.time() > latest;
        let all = self.round(call, Request::Get(key.into()), needed, found, is_ahead).await?;
        call.ahead = all.iter().find(|held| is_ahead(held)).map(|held| held.at);
        Ok(all)
    }

    /// Writes a version to at least W members. Returns for each of them whether it already had a later version.
    async fn write(&self, call: &mut Call<'_>, version: Version) -> Result<Vec<bool>, Error> {
        let mut may_be_stored = false;
        let stored = |_, answer| {
            let stored = match answer {
                Ok(Answer::Stepped { outcome, view: Some(view) }) => {
                    Ok((view, outcome == Outcome::Superseded))
                }
                answer => answer.and(Err(Error::bad_answer_to_write(None))),
            };
            may_be_stored |= matches!(stored, Ok(_) | Err(Error::OutcomeUnknown(_)));
            stored
        };
        let answers = self.round(call, Request::Step(Step::Put(version)), self.w, stored, |_| false).await;
        let blame = |error: Error| match call.ahead {
            Some(at) => error.advised(&format!(
                "member {} has a timestamp far ahead of this client's clock: check both clocks",
                at + 1
            )),
            None => error,
        };
        match answers.map_err(blame) {
            Err(error) if may_be_stored => {
                let cause = if let Error::OutcomeUnknown(cause) = error {
                    cause.to_string()
                } else {
                    error.to_string()
                };
                Err(Error::OutcomeUnknown(Unknown { why: Why::TooFew(cause.into()), appended: None }))
            }
            ended => ended,
        }
    }

    /// Sends a request to all members, and returns what `judge` makes of the first answers that are enough. It fails only
    /// after an answer that counts, or once all have ended.
    ///
    /// Any `needed` answers will do. So if only some of them are odd, it waits a little for others to take their place.
    async fn round<T>(
        &self,
        call: &mut Call<'_>,
        request: Request,
        needed: usize,
        mut judge: impl FnMut(usize, Result<Answer, Error>) -> Result<(View, T), Error>,
        is_odd: impl Fn(&T) -> bool,
    ) -> Result<Vec<T>, Error> {
        let network = call.network;
        let within = call.deadline.saturating_duration_since(network.now());
        let ask = |at| {
            let answer = network.ask(at, request.clone(), within);
            Box::pin(async move { (at, answer.await) }) as _
        };
        let mut calls = Calls::new((0..self.members).map(ask).collect());
        let (mut answers, mut failure) = (Vec::<(View, T)>::new(), None);
        let are_enough = |answers: &[(View, T)], odd| {
            answers.iter().filter(|(_, answer)| is_odd(answer) == odd).count() >= needed
        };
        let mut patience = None;
        while !are_enough(&answers, false) && !are_enough(&answers, true) && calls.len() > 0 {
            let next = match answers.len() < needed {
                true => Some(calls.next().await),
                false => {
                    deadline::within(patience.get_or_insert_with(|| network.pause(within / 4)), calls.next())
                        .await
                }
            };
            let Some((at, answer)) = next else { break };
            match judge(at, answer) {
                Ok((view, result)) => {
                    call.learn(&view)?;
                    answers.retain(|(other, _)| other.own != view.own || epoch(other) > epoch(&view));
                    answers.push((view, result));
                    answers.retain(|(view, _)| call.turns.get(usize::from(view.own)).copied() == epoch(view));
                }
                // A refusal is more useful to the caller than an error about an unreachable member.
                Err(error) if error.kind() == ErrorKind::Refused => failure = Some(error),
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
        if answers.len() < needed {
            let replaced =
                || Error::bad_request("a member was removed, or is named twice: see 'quorate regions'");
            return Err(failure.unwrap_or_else(replaced));
        }
        if are_enough(&answers, false) {
            answers.retain(|(_, answer)| !is_odd(answer));
        }
        self.check_overlap(call.turns.iter().filter(|turn| *turn % 2 == 1).count())?;
        Ok(answers.into_iter().map(|(_, result)| result).collect())
    }

    fn check_overlap(&self, members: usize) -> Result<(), Error> {
        if self.mode == Mode::TwoRounds && self.w + self.r <= members {
            let why =
                format!("with two rounds, W + R must be more than the {members} members: raise one of them");
            return Err(Error::bad_request(why));
        }
        Ok(())
    }
}

/// The epoch with which the member that answers has taken its seat.
fn epoch(view: &View) -> Option<u32> {
    view.turns.get(usize::from(view.own)).copied()
}
