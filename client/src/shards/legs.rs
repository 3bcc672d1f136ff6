//! Where a watch is in each of its slots.
//!
//! A *leg* is a set of slots, and the position up to which their changes were reported. Its token says at which
//! shard they continue. A watch has one stream for each shard, from the earliest of its legs there. That stream has
//! all changes of the range, and the legs say which of them are new.
//!
//! When slots leave a shard, the stream has a [`Departure`] after their last change. They then become a leg at the
//! target, from before its first change of them.

use std::fmt;
use std::str::FromStr;

use quorate_protocol::Index;
use quorate_protocol::request::Token;
use quorate_protocol::shard::{Departure, ShardId, Slot, Slots, mark, shard_of, slot_of, unmark};
use thiserror::Error;

use super::Seen;
use crate::model::token::SessionToken;

/// The legs of a watch: sets of slots, each with the position that the watch has reached. No slot is in two legs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Legs(pub(crate) Vec<(Slots, Token)>);

impl Legs {
    /// Adds a leg: a set of slots whose changes were reported up to the position `after`.
    pub(crate) fn add(&mut self, slots: Slots, after: Token) {
        match self.0.iter_mut().find(|(_, leg_after)| *leg_after == after) {
            Some((known, _)) => *known = known.with(&slots),
            None => self.0.extend((!slots.is_empty()).then_some((slots, after))),
        }
    }

    /// The shard of each leg.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.0.iter().map(|(_, after)| shard_of(*after))
    }

    /// The entry after which the stream of a shard has to begin; none if the watch has no leg there.
    pub(crate) fn start(&self, shard: ShardId) -> Option<Token> {
        self.at(shard).map(|(_, after)| *after).min_by_key(|after| after.index)
    }

    /// Whether all legs at a shard have the same position. After a move they differ, until the target's stream has
    /// reached the later one.
    pub(crate) fn are_level(&self) -> bool {
        self.0.iter().all(|(_, after)| self.at(shard_of(*after)).all(|(_, other)| other.index == after.index))
    }

    /// Whether the watch follows this slot at another shard.
    pub(crate) fn is_elsewhere(&self, slot: Slot, shard: ShardId) -> bool {
        self.0.iter().any(|(slots, after)| shard_of(*after) != shard && slots.contains(slot))
    }

    /// Whether a change in the stream of a shard has to be reported.
    pub(crate) fn wants(&self, shard: ShardId, key: &[u8], revision: Index) -> bool {
        let slot = slot_of(key);
        self.at(shard)
            .any(|(slots, after)| after.index < revision && slot.is_some_and(|slot| slots.contains(slot)))
    }

    /// Notes that a stream has brought all changes up to this entry.
    pub(crate) fn reach(&mut self, through: Token) {
        let is_passed = |after: &Token| shard_of(*after) == shard_of(through) && after.index < through.index;
        if self.0.iter().any(|(_, after)| is_passed(after)) {
            for (slots, after) in std::mem::take(&mut self.0) {
                self.add(slots, if is_passed(&after) { through } else { after });
            }
        }
    }

    /// Follows slots that have left their shard at this revision. Returns whether the watch had some of them there.
    /// The target's stream has to begin again then, because it may have passed their first changes.
    pub(crate) fn follow(&mut self, departure: &Departure, revision: Index) -> bool {
        let mut moved = Slots::default();
        for (slots, after) in &mut self.0 {
            if shard_of(*after) == departure.id.from && after.index < revision {
                moved = moved.with(&slots.common(&departure.slots));
                *slots = slots.without(&departure.slots);
            }
        }
        self.0.retain(|(slots, _)| !slots.is_empty());
        let (has_moved, term) = (!moved.is_empty(), mark(unmark(departure.after.term).0, departure.to));
        self.add(moved, Token { term, ..departure.after });
        has_moved
    }

    /// The token of the only leg; none if there are several.
    pub(crate) fn single(&self) -> Option<Token> {
        if let [(_, after)] = self.0[..] { Some(after) } else { None }
    }

    /// The legs of these slots; none if some of them have no leg.
    pub(crate) fn of(&self, slots: &Slots) -> Option<Self> {
        let (mut legs, mut left) = (Self::default(), slots.clone());
        for (leg_slots, after) in &self.0 {
            legs.add(leg_slots.common(&left), *after);
            left = left.without(leg_slots);
        }
        left.is_empty().then_some(legs)
    }

    fn at(&self, shard: ShardId) -> impl Iterator<Item = &(Slots, Token)> {
        self.0.iter().filter(move |(_, after)| shard_of(*after) == shard)
    }
}

/// Where a watch is. Another watch of the same range can [continue](crate::Watch::after_position) there, even in
/// another process.
///
/// A [`SessionToken`] names an entry of one log. A position also does for a range whose keys are in several shards.
/// The text form is opaque: print it with [`Display`](fmt::Display), and read it with [`FromStr`], which also takes
/// the text of a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchPosition(pub(crate) ResumePoint);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ResumePoint {
    /// The shard of this token has to confirm that it owned all slots of the watch then.
    Token(Token),
    Legs(Legs),
}

impl ResumePoint {
    /// Whether all changes were reported that a read has seen.
    pub(crate) fn has_passed(&self, seen: &Seen) -> bool {
        seen.0.iter().all(|(read, token)| match self {
            Self::Token(after) => token.index <= after.index,
            Self::Legs(Legs(legs)) => {
                legs.iter().all(|(slots, after)| token.index <= after.index || read.common(slots).is_empty())
            }
        })
    }
}

/// The error for a text that is not the position of a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a position: pass it exactly as it was printed")]
#[non_exhaustive]
pub struct InvalidPosition;

impl From<SessionToken> for WatchPosition {
    fn from(token: SessionToken) -> Self {
        Self(ResumePoint::Token(token.0))
    }
}

impl fmt::Display for WatchPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ResumePoint::Token(token) => SessionToken(*token).fmt(f),
            ResumePoint::Legs(Legs(legs)) => legs.iter().enumerate().try_for_each(|(at, (slots, after))| {
                write!(f, "{}{}@{slots}", if at == 0 { "" } else { "+" }, SessionToken(*after))
            }),
        }
    }
}

impl FromStr for WatchPosition {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let leg = |leg: &str| {
            let (token, slots) = leg.split_once('@')?;
            Some((slots.parse().ok()?, token.parse::<SessionToken>().ok()?.0))
        };
        let legs = || {
            text.split('+').map(leg).collect::<Option<_>>().map(|legs| Self(ResumePoint::Legs(Legs(legs))))
        };
        text.parse::<SessionToken>().ok().map(Self::from).or_else(legs).ok_or(InvalidPosition)
    }
}
