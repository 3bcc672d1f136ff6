//! Versions of shared keys, and their order.

use serde::{Deserialize, Serialize};

use super::{REGIONS_MAX, Seat};
use crate::extension::{Timestamp, ValueKind};

/// A time in microseconds since 1970-01-01 00:00 UTC.
pub type Micros = u64;

/// The latest time of a stamp. It leaves room for all later writes.
const TIME_MAX: Micros = 1 << 62;

/// The lowest writer of a [renewal](Stamp::renewed). Those of clients begin below it.
const RENEWAL: u64 = 1 << 63;

/// Says when and where a version was written, and which writes it has replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[doc(alias = "hybrid timestamp")]
pub struct Stamp {
    /// The writer's clock, or just above the latest time that the writer has seen. It is 0 for a key from before
    /// there were regions.
    pub time: Micros,
    /// The seat of a region, or a higher number that only this write of a leaderless client, or this renewal, has.
    pub writer: u64,
    /// For each seat, the time of its latest write that this version includes.
    pub seen: [Micros; REGIONS_MAX],
}

/// A shared key at one time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Version {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: Vec<u8>,
    /// When and where it was written.
    pub stamp: Stamp,
    /// None if the key is deleted or has expired. The version is then a *tombstone*.
    pub content: Option<Content>,
}

/// What a key holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Content {
    /// How the value is to be read.
    pub kind: ValueKind,
    /// The last millisecond in which the key exists; none if it does not expire.
    pub deadline: Option<Timestamp>,
    /// The value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
}

impl Stamp {
    /// The seat of the region that has written the version; none if a client has.
    pub fn seat(&self) -> Option<Seat> {
        (self.writer < REGIONS_MAX as u64).then_some(self.writer as Seat)
    }

    /// Like [`seat`](Self::seat), but a renewal has the seat of the write that it renews.
    pub fn author(&self) -> Option<Seat> {
        let renewed = || (0..).zip(self.seen).find(|(_, time)| *time == self.time && self.writer >= RENEWAL);
        self.seat().or_else(|| Some(renewed()?.0))
    }

    /// The stamp of the same value after a region has given it a new expiry. Only the writer rises. So a renewal
    /// beats earlier renewals and their expiry, and loses against each write that has replaced the value.
    pub fn renewed(self, seat: Seat, now: Micros) -> Self {
        const SEATS: u64 = REGIONS_MAX as u64;
        let turn = (self.writer / SEATS + 1).max((RENEWAL / SEATS).saturating_add(now));
        Self { writer: turn.saturating_mul(SEATS) | u64::from(seat), ..self }
    }

    /// Whether the version knows of another. A client's version counts as known, as nobody keeps track of those.
    pub fn includes(&self, other: &Self) -> bool {
        other.seat().is_none_or(|seat| self.seen[usize::from(seat)] >= other.time)
    }

    /// This stamp, after it has come to include all that the other includes.
    pub fn including(self, other: &Self) -> Self {
        Self { seen: std::array::from_fn(|seat| self.seen[seat].max(other.seen[seat])), ..self }
    }

    /// Of two versions, the one with the higher rank wins. An expiry keeps its stamp, so it wins against the value
    /// that has expired, and against no later one.
    pub fn rank(&self, is_tombstone: bool) -> (Micros, u64, bool) {
        (self.time, self.writer, is_tombstone)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.time <= TIME_MAX && self.seen.iter().all(|time| *time <= self.time)
    }
}

impl Version {
    /// See [`Stamp::rank`].
    pub fn rank(&self) -> (Micros, u64, bool) {
        self.stamp.rank(self.content.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_cannot_include_later_writes_and_so_hide_their_conflicts() {
        assert!(Stamp { time: 5, writer: 9, seen: [5; REGIONS_MAX] }.is_valid());
        assert!(!Stamp { time: 5, writer: 9, seen: [6; REGIONS_MAX] }.is_valid());
    }
}
