//! Notices that the machine's clock was set, and records that in the name of an empty file.

use std::time::Duration;

use quorate_protocol::Index;

use super::copier::Clock;
use crate::tools::offline::text::{named_time, time_name};

/// A smaller step of the clock counts as a correction, such as those of NTP, and leaves no trace.
pub(super) const CORRECTION_MAX: Duration = Duration::from_secs(3);

const EXTENSION: &str = ".step";

/// A step of the clock, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClockStep {
    /// Orders the steps of a backup.
    pub(super) number: usize,
    /// The last entry that was archived before the step.
    pub(super) last: Index,
    /// The entries up to `last` are all that the node had at this time, which is from before the step.
    pub(super) complete_at: u64,
    /// What the clock would have shown.
    pub(super) from: u64,
    pub(super) to: u64,
}

impl ClockStep {
    pub(super) fn name(&self) -> String {
        let Self { number, last, .. } = self;
        let [complete_at, from, to] = [self.complete_at, self.from, self.to].map(time_name);
        format!("{number:010}-{last:020}-{complete_at}-{from}-{to}{EXTENSION}")
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        let step = Self {
            number: name.get(..10)?.parse().ok()?,
            last: name.get(11..31)?.parse().ok()?,
            complete_at: named_time(name.get(32..50)?)?,
            from: named_time(name.get(51..69)?)?,
            to: named_time(name.get(70..88)?)?,
        };
        (step.name() == name).then_some(step)
    }
}

/// What both clocks of the machine have shown at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) time: Duration,
    pub(super) uptime: Duration,
}

impl Reading {
    pub(super) fn of(clock: &dyn Clock) -> Self {
        Self { time: clock.now(), uptime: clock.uptime() }
    }

    /// What the clock shows at another uptime, unless it is set in between.
    pub(super) fn time_at(&self, uptime: Duration) -> Duration {
        (self.time + uptime).saturating_sub(self.uptime)
    }
}
