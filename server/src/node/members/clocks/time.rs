//! The time that a node goes by. At each tick it follows the wall clock, and the other members correct it.

use std::cmp::min_by_key;

use quorate_protocol::extension::Timestamp;

use super::readings::{Interval, Offset, Reading, TOLERANCE_MS, offset};
use crate::replica::Time;
use crate::support::mutant::{Mutant, is_on};

#[derive(Debug, Default)]
pub(super) struct Timekeeper {
    /// This node's time when it was last corrected.
    offset: Offset,
    trust: Trust,
    /// Whether a majority has agreed with this time, or a leader has gone by it. Only a majority changes it then.
    is_established: bool,
    /// Whether this node had to choose its time, and no majority has agreed since.
    is_guess: bool,
    /// The last time in the log when this node started.
    last_time: Timestamp,
}

/// How far a node believes its wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Trust {
    /// The node has nothing to compare with: it has only just started, or is the only voting member.
    #[default]
    Always,
    UnlessItJumps,
    Never,
}

impl Timekeeper {
    pub(super) fn new(last_time: Timestamp) -> Self {
        Self { last_time, ..Self::default() }
    }

    /// This node's time. Each call checks for a jump of the wall clock, as a write may come before the next tick.
    #[inline]
    pub(super) fn time(&self, now: Time, wall_clock: Timestamp) -> Timestamp {
        match self.trusts_wall_clock(offset(now, wall_clock)) {
            true => wall_clock,
            false => (now.as_millis() as Timestamp).saturating_add_signed(self.offset),
        }
    }

    #[inline]
    fn trusts_wall_clock(&self, own: Offset) -> bool {
        match self.trust {
            Trust::Always => true,
            Trust::UnlessItJumps => (own - self.offset).abs() <= TOLERANCE_MS || is_on(Mutant::JumpBelieved),
            Trust::Never => false,
        }
    }

    pub(super) fn offset(&self) -> Offset {
        self.offset
    }

    pub(super) fn ignores_clock(&self) -> bool {
        self.trust == Trust::Never
    }

    pub(super) fn is_established(&self) -> bool {
        self.is_established
    }

    pub(super) fn is_guess(&self) -> bool {
        self.is_guess
    }

    /// Follows this node's `own` clock, as far as it is believed.
    pub(super) fn follow(&mut self, own: Offset) {
        if self.trusts_wall_clock(own) {
            self.offset = own;
        }
    }

    /// Finds the time after a start, when no majority may be there to tell it.
    pub(super) fn establish<'a>(
        &mut self,
        now: Time,
        median: Interval,
        others: impl Iterator<Item = &'a Reading>,
        expects_answers: bool,
        leads: bool,
    ) {
        self.is_established |= median.is_narrow();
        self.is_guess &= !median.is_narrow();
        if self.is_established {
            return;
        }
        // By the earliest time, no key that exists goes too soon. But one before the log's is late, and new keys
        // would go too soon once it is corrected.
        let logged = offset(now, self.last_time);
        let order = |time: &Offset| (*time < logged - TOLERANCE_MS, *time);
        match others.min_by_key(|reading| (!reading.answer.is_established, order(&reading.time(now).latest)))
        {
            Some(other) if other.answer.is_established => {
                (self.offset, self.is_established) = (other.time(now).nearest(self.offset), true);
            }
            _ if expects_answers => {}
            best => {
                self.offset = best
                    .map_or(self.offset, |reading| min_by_key(self.offset, reading.time(now).latest, order));
                (self.is_established, self.is_guess) = (leads, true);
            }
        }
    }

    /// Moves the time to the `median`, and goes by this node's `own` clock if that is close to it. An ignored clock
    /// has to come within `return_ms`.
    pub(super) fn correct(&mut self, own: Offset, median: Interval, return_ms: Offset, is_alone: bool) {
        let agreed =
            if is_on(Mutant::MajorityOfClocksIgnored) { self.offset } else { median.nearest(self.offset) };
        let tolerance_ms = if self.ignores_clock() { return_ms } else { TOLERANCE_MS };
        (self.offset, self.trust) = match (own - agreed).abs() <= tolerance_ms {
            _ if is_alone => (own, Trust::Always),
            true => (own, Trust::UnlessItJumps),
            false => (agreed, Trust::Never),
        };
    }
}
