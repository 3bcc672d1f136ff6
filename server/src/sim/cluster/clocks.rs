//! The wall clocks. Each machine has its own, which is a little wrong, and may jump an hour forward or back.
//!
//! Only expiries of keys depend on them. Timeouts follow the clock of a process (`machine`). The checks are those
//! of R40:
//!
//! - Where all clocks are right, no fault makes a node report a difference.
//! - Where one clock jumps, every node keeps the true time.
//! - Whatever the clocks show, a healed cluster has a leader, removes due keys, and reports a difference. A clock
//!   that differs from a majority does not stay the leader's. The reports end when the clocks are set.

use quorate_protocol::extension::Timestamp;

use super::Cluster;
use super::schedule::{Happening, Host, MILLISECOND, Moment, SECOND};
use super::trace::Happened;

pub(super) const HOUR_MS: i64 = 3_600_000;

/// The true time at which a run begins.
const BEGINNING: Timestamp = 1_000_000_000_000;

/// Skew and drift stay below this, and a jump is far above it.
const NEAR_MS: u64 = 10_000;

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
}

/// The times that a machine's nodes have gone by: when each iteration began, and after each event in it.
#[derive(Default)]
pub(super) struct Times(Vec<(Moment, Timestamp)>);

impl Times {
    pub(super) fn note(&mut self, moment: Moment, time: Timestamp) {
        if self.0.last() != Some(&(moment, time)) {
            self.0.push((moment, time));
        }
    }

    /// The times from `moment` on, the latest first.
    pub(super) fn since(&self, moment: Moment) -> impl Iterator<Item = Timestamp> {
        self.0.iter().rev().take_while(move |(at, _)| *at >= moment).map(|(_, time)| *time)
    }

    /// The last iteration before `moment`.
    pub(super) fn iteration_before(&self, moment: Moment) -> Moment {
        self.0.iter().rfind(|(at, _)| *at < moment).map_or(0, |(at, _)| *at)
    }
}

impl Cluster {
    /// Gives each clock its first error.
    pub(super) fn start_clocks(&mut self) {
        if let Some(plan) = self.plan.steps {
            (0..self.plan.members()).for_each(|host| self.set_clock(host, 0));
            self.schedule.after(plan.jump_pause, Happening::ClockJump);
        }
    }

    /// Lets a clock jump, often that of the leader.
    pub(super) fn jump_clock(&mut self) {
        let Some(plan) = self.plan.steps.filter(|_| self.is_faulty) else { return };
        let somebody = self.step_random.below(self.plan.members() as u64) as Host;
        let host = self.leader().filter(|_| self.step_random.below(2) == 0).unwrap_or(somebody);
        self.schedule.after(1 + self.step_random.below(2 * plan.jump_pause), Happening::ClockJump);
        let host = plan.only_jumping.unwrap_or(host);
        if plan.only_jumping.is_some()
            && !self.members[host].life.as_ref().is_some_and(|life| life.has_read_clock)
        {
            return;
        }
        let (now, hours) = (self.schedule.now, self.step_random.of(&[-1, 0, 0, 1]));
        let before = self.members[host].clock.at(now);
        self.set_clock(host, hours);
        match self.members[host].clock.at(now) as i64 - before as i64 {
            jump if jump > HOUR_MS / 2 => self.counts.add(Happened::ClockJumpsForward),
            jump if jump < -HOUR_MS / 2 => self.counts.add(Happened::ClockJumpsBack),
            _ => {}
        }
    }

    /// Sets the only clock that jumps, as its node starts. A node that starts alone cannot know better than its clock.
    pub(super) fn set_clock_for_start(&mut self, host: Host) {
        if self.plan.steps.is_some_and(|plan| plan.only_jumping == Some(host)) {
            self.set_clock(host, 0);
        }
    }

    /// Checks a node's time after its turn.
    pub(super) fn check_time(&self, host: Host) {
        let (now, node) = (self.schedule.now, host + 1);
        match self.plan.steps {
            None => assert!(!self.reports_clock(host), "node {node} reports a clock, but all are right"),
            Some(plan) if plan.only_jumping.is_some() && !self.is_quiet => {
                for time in self.members[host].times.since(now) {
                    let error = time.abs_diff(WallClock::default().at(now));
                    assert!(
                        error < NEAR_MS,
                        "one wrong clock has moved the time of node {node} by {error} ms"
                    );
                }
            }
            Some(_) => {}
        }
    }

    /// Checks a healed cluster with the clocks that the faults have left, and then sets them.
    pub(super) fn check_clocks(&mut self) {
        if self.plan.steps.is_none() {
            return;
        }
        let (members, now) = (self.oracle.configurations.newest(), self.schedule.now);
        let voters: Vec<Host> = members.hosts().filter(|host| members.votes(*host)).collect();
        let clocks: Vec<_> = self.members.iter().map(|member| member.clock.at(now)).collect();
        let like =
            |host: Host| voters.iter().filter(|its| clocks[**its].abs_diff(clocks[host]) < NEAR_MS).count();
        let is_reported = |cluster: &Self| voters.iter().any(|host| cluster.reports_clock(*host));
        // A node may still start again, which sets its clock.
        let settings = |cluster: &Self| cluster.members.iter().map(|its| its.clock.0.len()).sum::<usize>();
        let settings_before = settings(self);
        let is_set = |cluster: &Self| settings(cluster) > settings_before;
        if like(voters[0]) < voters.len() {
            self.wait("no node reports that the clocks differ", |cluster| {
                is_reported(cluster) || is_set(cluster)
            });
        }
        let is_of_majority = |host| like(host) > voters.len() / 2;
        if self.plan.configured_leader().is_none() && voters.iter().copied().any(is_of_majority) {
            // Transfers may have failed during the faults, so the leader may be in its longest pause.
            let bound = self.liveness_bound() + 64 * SECOND;
            self.wait_within(bound, "a leader with a wrong clock does not give way", |cluster| {
                cluster.leader().is_some_and(is_of_majority) || is_set(cluster)
            });
        }
        let earliest =
            self.members.iter().filter_map(|member| member.times.since(0).next()).chain(clocks.clone()).min();
        self.wait("wrong clocks keep a due key", |cluster| cluster.is_swept(earliest.unwrap()));
        self.members.iter_mut().for_each(|member| member.clock.0.push((self.schedule.now, 0)));
        // A transfer that has begun must end before the next checks rely on the leader.
        self.run_until(self.schedule.now + SECOND);
        self.wait("a node still reports a clock that was set", |cluster| !is_reported(cluster));
    }

    fn reports_clock(&self, host: Host) -> bool {
        self.members[host].life.as_ref().is_some_and(|life| life.process.node.clock_problem().is_some())
    }

    /// Sets a clock so that it is about this many hours ahead of the true time.
    pub(super) fn set_clock(&mut self, host: Host, hours: i64) {
        let skew_max = self.plan.steps.map_or(0, |plan| plan.skew_ms_max);
        let ahead = hours * HOUR_MS + self.step_random.below(2 * skew_max + 1) as i64 - skew_max as i64;
        self.members[host].clock.0.push((self.schedule.now, ahead));
        self.node_note(host, || format!("has a wall clock that is {ahead} ms ahead"));
    }
}
