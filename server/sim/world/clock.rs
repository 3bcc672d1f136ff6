//! The wall clock of a machine. Only expiries depend on it; timeouts follow the clock of a process.

use quorate_protocol::extension::Timestamp;

use super::seed::{MILLISECOND, Moment, now};

/// What a right wall clock shows.
pub(crate) fn true_time(moment: Moment) -> Timestamp {
    1_000_000_000_000 + moment / MILLISECOND
}

#[derive(Default)]
pub(crate) struct WallClock {
    pub(crate) ahead_ms: i64,
    /// The times that the machine's nodes have gone by: when each iteration began, and after each event in it.
    used: Vec<(Moment, Timestamp)>,
}

impl WallClock {
    pub(crate) fn shows(&self) -> Timestamp {
        true_time(now()).saturating_add_signed(self.ahead_ms)
    }

    pub(super) fn note_used(&mut self, time: Timestamp) {
        if self.used.last() != Some(&(now(), time)) {
            self.used.push((now(), time));
        }
    }

    /// The times that a node has gone by from `moment` on, the latest first.
    pub(crate) fn used_since(&self, moment: Moment) -> impl Iterator<Item = Timestamp> {
        self.used.iter().rev().take_while(move |(at, _)| *at >= moment).map(|(_, time)| *time)
    }

    /// The last iteration before `moment`.
    pub(crate) fn iteration_before(&self, moment: Moment) -> Moment {
        self.used.iter().rfind(|(at, _)| *at < moment).map_or(0, |(at, _)| *at)
    }
}
