//! The wall clocks. Each machine has its own, which is a little wrong, and may jump an hour forward or back.
//!
//! Only deadlines of keys depend on them. Timeouts follow the clock of a process (`machine`).

use quorate_protocol::extension::Timestamp;

use super::Cluster;
use super::schedule::{Happening, MILLISECOND, Moment, Place};
use super::trace::Happened;

pub(super) const HOUR_MS: i64 = 3_600_000;

/// The true time at which a run begins.
const BEGINNING: Timestamp = 1_000_000_000_000;

/// The wall clock of a machine. It keeps each setting: the moment, and by how many milliseconds the clock was
/// ahead from then on. So a clock without settings shows the true time.
#[derive(Default)]
pub(super) struct WallClock(Vec<(Moment, i64)>);

impl WallClock {
    pub(super) fn at(&self, moment: Moment) -> Timestamp {
        let settings = &self.0[..self.0.partition_point(|(since, _)| *since <= moment)];
        let ahead = settings.last().map_or(0, |(_, ahead)| *ahead);
        (BEGINNING + moment / MILLISECOND).saturating_add_signed(ahead)
    }

    /// The time at `moment`, or the earliest time to which the clock has jumped back since.
    pub(super) fn lowest_since(&self, moment: Moment) -> Timestamp {
        let later = self.0.iter().rev().take_while(|(since, _)| *since > moment);
        later.map(|(since, _)| self.at(*since)).fold(self.at(moment), Timestamp::min)
    }
}

impl Cluster {
    /// Gives each clock its first error.
    pub(super) fn start_clocks(&mut self) {
        if let Some(plan) = self.plan.steps {
            (0..self.plan.members()).for_each(|place| self.set_clock(place, 0));
            self.schedule.after(plan.jump_pause, Happening::ClockJump);
        }
    }

    /// Lets a clock jump, often that of the leader.
    pub(super) fn jump_clock(&mut self) {
        let Some(plan) = self.plan.steps.filter(|_| self.is_faulty) else { return };
        let somebody = self.step_random.below(self.plan.members() as u64) as Place;
        let place = self.leader().filter(|_| self.step_random.below(2) == 0).unwrap_or(somebody);
        let (now, hours) = (self.schedule.now, self.step_random.of(&[-1, 0, 0, 1]));
        let before = self.members[place].clock.at(now);
        self.set_clock(place, hours);
        match self.members[place].clock.at(now) as i64 - before as i64 {
            jump if jump > HOUR_MS / 2 => self.counts.add(Happened::ClockJumpsForward),
            jump if jump < -HOUR_MS / 2 => self.counts.add(Happened::ClockJumpsBack),
            _ => {}
        }
        self.schedule.after(1 + self.step_random.below(2 * plan.jump_pause), Happening::ClockJump);
    }

    /// Sets a clock so that it is about this many hours ahead of the true time.
    pub(super) fn set_clock(&mut self, place: Place, hours: i64) {
        let skew_max = self.plan.steps.map_or(0, |plan| plan.skew_ms_max);
        let ahead = hours * HOUR_MS + self.step_random.below(2 * skew_max + 1) as i64 - skew_max as i64;
        self.members[place].clock.0.push((self.schedule.now, ahead));
        self.node_note(place, || format!("has a wall clock that is {ahead} ms ahead"));
    }
}
