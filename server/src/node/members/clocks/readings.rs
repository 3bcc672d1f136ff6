//! What the clocks of the other replicas show.
//!
//! A replica reads its clock at some moment between the question and the arrival of its answer. So a reading is an
//! interval. Delays and pauses make it wider, but never wrong. It also widens with age. A member that is down
//! still counts against a clock that runs ahead, but never for one.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::peer::{ClockAnswer, ClockQuestion};
use quorate_protocol::{NodeId, NodeSet, limits};
use smallvec::SmallVec;

use crate::node::members::links::{LinkState, Links};
use crate::replica::Time;
use crate::support::mutant::{Mutant, is_on};

/// Clocks agree if they are at most this far apart.
pub(super) const TOLERANCE_MS: Offset = 1000;

/// The interval between two questions to a replica, and that before its first answer.
pub(crate) const ASK_EVERY: Time = Time::from_millis(250);
const ASK_FIRST_EVERY: Time = Time::from_millis(50);

/// A slower answer is dropped, as the reading before it says more.
const ROUND_TRIP_MAX: Time = Time::from_millis(TOLERANCE_MS as u64);

/// A replica counts as silent after this time without an answer. One that runs connects within a second.
const SILENT_AFTER: Time = Time::from_secs(2);

/// Two clocks are taken to drift apart by at most one part in this many.
const DRIFT_ONE_IN: Offset = 50;

/// A time minus this node's monotonic clock, in milliseconds. It stays the same while a clock runs evenly.
pub(super) type Offset = i64;

#[inline]
pub(super) fn offset(now: Time, time: Timestamp) -> Offset {
    time.min(limits::DEADLINE_MAX) as Offset - now.as_millis() as Offset
}

/// The bounds within which a clock lies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    earliest: Offset,
    pub(super) latest: Offset,
}

impl Interval {
    pub(super) fn nearest(self, to: Offset) -> Offset {
        to.clamp(self.earliest, self.latest)
    }

    pub(super) fn is_far_from(self, other: Offset) -> bool {
        (self.nearest(other) - other).abs() > TOLERANCE_MS
    }

    pub(super) fn is_narrow(self) -> bool {
        self.latest.saturating_sub(self.earliest) <= TOLERANCE_MS
    }
}

impl From<Offset> for Interval {
    fn from(exact: Offset) -> Self {
        Self { earliest: exact, latest: exact }
    }
}

/// Where the median clock of the `voters` lies, of which only these `clocks` are known. A majority is ahead of any
/// earlier time, and behind any later one. As two majorities share a member, the interval is never empty.
pub(super) fn median(clocks: impl Iterator<Item = Interval>, voters: usize) -> Interval {
    let mut clocks: SmallVec<_, { limits::REPLICAS_MAX as usize }> = clocks.collect();
    clocks.sort_unstable_by_key(|interval| Reverse(interval.earliest));
    let earliest = clocks.get(voters / 2).map_or(Offset::MIN, |interval| interval.earliest);
    clocks.sort_unstable_by_key(|interval| interval.latest);
    Interval { earliest, latest: clocks.get(voters / 2).map_or(Offset::MAX, |interval| interval.latest) }
}

/// An answer, and the times between which it was given.
#[derive(Debug)]
pub(super) struct Reading {
    asked: Time,
    arrived: Time,
    pub(super) answer: ClockAnswer,
}

impl Reading {
    /// The replica's wall clock.
    pub(super) fn clock(&self, now: Time) -> Interval {
        self.interval(now, self.answer.wall_clock)
    }

    /// The time that the replica goes by.
    pub(super) fn time(&self, now: Time) -> Interval {
        self.interval(now, self.answer.time)
    }

    /// What the replica adds to the [`median`]. A silent one may have been stopped for its wrong clock. So it only
    /// says that it is no later than its time.
    pub(super) fn vote(&self, now: Time) -> Interval {
        if self.is_fresh(now) {
            self.clock(now)
        } else {
            Interval { earliest: Offset::MIN, ..self.time(now) }
        }
    }

    fn is_fresh(&self, now: Time) -> bool {
        now < self.arrived + SILENT_AFTER
    }

    pub(super) fn ignores_clock(&self) -> bool {
        self.answer.time != self.answer.wall_clock
    }

    fn interval(&self, now: Time, shown: Timestamp) -> Interval {
        let drift = now.saturating_sub(self.asked).as_millis() as Offset / DRIFT_ONE_IN;
        Interval { earliest: offset(self.arrived, shown) - drift, latest: offset(self.asked, shown) + drift }
    }
}

/// The questions to each replica, and its latest answer.
#[derive(Debug)]
pub(super) struct Readings {
    process: u64,
    started: Option<Time>,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug)]
struct Peer {
    awaited_since: Time,
    next_question: Time,
    reading: Option<Reading>,
}

impl Readings {
    pub(super) fn new(process: u64) -> Self {
        Self { process, started: None, peers: BTreeMap::new() }
    }

    /// Returns a request for a clock reading, and the replicas that are due to get it.
    pub(super) fn ask(&mut self, now: Time, links: &Links) -> (ClockQuestion, NodeSet) {
        self.started.get_or_insert(now);
        let mut due = NodeSet::default();
        for &node in links.connected.keys() {
            let peer = self.peers.entry(node).or_insert(Peer {
                awaited_since: now,
                next_question: now,
                reading: None,
            });
            if now >= peer.next_question {
                peer.next_question = now + if peer.reading.is_some() { ASK_EVERY } else { ASK_FIRST_EVERY };
                due.insert(node);
            }
        }
        (ClockQuestion { process: self.process, asked_ms: now.as_millis() as u64 }, due)
    }

    pub(super) fn take(&mut self, now: Time, from: NodeId, question: ClockQuestion, answer: ClockAnswer) {
        let asked = if is_on(Mutant::DelayTakenForSkew) { now } else { Time::from_millis(question.asked_ms) };
        if let Some(peer) = self.peers.get_mut(&from)
            && question.process == self.process
            && now.checked_sub(asked).is_some_and(|took| took <= ROUND_TRIP_MAX)
            && peer.reading.as_ref().is_none_or(|last| last.asked < asked)
        {
            peer.reading = Some(Reading { asked, arrived: now, answer });
        }
    }

    /// Begins the wait for the first answers again.
    pub(super) fn restart_wait(&mut self, now: Time) {
        self.peers.values_mut().for_each(|peer| peer.awaited_since = now);
    }

    /// Whether one of these nodes is about to give its first answer.
    pub(super) fn expects(&self, now: Time, nodes: NodeSet, links: &Links) -> bool {
        nodes.iter().any(|node| match (self.peers.get(&node), links.attempts.get(&node)) {
            (_, Some(LinkState::Down { .. })) => false,
            (Some(peer), _) => peer.reading.is_none() && now < peer.awaited_since + SILENT_AFTER,
            (None, _) => now < self.started.unwrap_or(now) + SILENT_AFTER,
        })
    }

    pub(super) fn of(&self, nodes: NodeSet) -> impl Iterator<Item = (NodeId, &Reading)> {
        nodes.iter().filter_map(|node| Some((node, self.peers.get(&node)?.reading.as_ref()?)))
    }

    /// The readings of those of the nodes that still answer.
    pub(super) fn fresh(&self, now: Time, nodes: NodeSet) -> impl Iterator<Item = (NodeId, &Reading)> {
        self.of(nodes).filter(move |(_, reading)| reading.is_fresh(now))
    }
}
