//! The wall clocks. Each machine has its own, which is a little wrong, and may jump an hour forward or back.
//!
//! Only expiries of keys depend on them. The checks are those
//! of R40:
//!
//! - Where all clocks are right, no fault makes a node report a difference.
//! - Where one clock jumps, every node keeps the true time.
//! - Whatever the clocks show, a healed cluster has a leader, removes due keys, and reports a difference. A clock
//!   that differs from a majority does not stay the leader's. The reports end when the clocks are set.

use quorate_protocol::vitals::{Rank, Vitals};

use super::counts::Happened;
use super::healing::wait;
use super::plan::StepPlan;
use super::{Cluster, Machine, cluster};
use crate::sim::world;
use crate::sim::world::clock::true_time;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{SECOND, below, count, now, one_of};
use crate::sim::world::tasks::sleep;

pub(super) const HOUR_MS: i64 = 3_600_000;

/// Skew and drift stay below this, and a jump is far above it.
const NEAR_MS: u64 = 10_000;

impl Cluster {
    /// Gives each clock its first error.
    pub(super) fn start_clocks(&mut self) {
        if let Some(plan) = self.workload.steps {
            (0..self.machines.len()).for_each(|host| self.set_clock(host, 0));
            plan.jump_pause.into_iter().for_each(|pause| self.during_faults(pause, Self::jump_clock));
        }
    }

    /// Lets a clock jump, often that of the leader.
    fn jump_clock(&mut self) {
        let Some(plan @ StepPlan { jump_pause: Some(pause), .. }) = self.workload.steps else { return };
        let somebody = below(self.machines.len() as u64) as Host;
        let host = self.leader().filter(|_| below(2) == 0).unwrap_or(somebody);
        self.during_faults(1 + below(2 * pause), Self::jump_clock);
        let host = plan.only_jumping.unwrap_or(host);
        if plan.only_jumping.is_some()
            && !self.machines[host].life.as_ref().is_some_and(|life| life.has_read_clock)
        {
            return;
        }
        let hours = one_of(&[-1, 0, 0, 1]);
        let before = self.machines[host].clock.shows();
        self.set_clock(host, hours);
        match self.machines[host].clock.shows() as i64 - before as i64 {
            jump if jump > HOUR_MS / 2 => count(Happened::ClockJumpsForward),
            jump if jump < -HOUR_MS / 2 => count(Happened::ClockJumpsBack),
            _ => {}
        }
    }

    /// Sets the only clock that jumps, as its node starts. A node that starts alone cannot know better than its clock.
    pub(super) fn set_clock_for_start(&mut self, host: Host) {
        if self.workload.steps.is_some_and(|plan| plan.only_jumping == Some(host)) {
            self.set_clock(host, 0);
        }
    }

    /// Checks a node's time after its turn.
    pub(super) fn check_time(&self, host: Host) {
        let (now, node) = (now(), host + 1);
        match self.workload.steps {
            None => assert!(!self.reports_clock(host), "node {node} reports a clock, but all are right"),
            Some(plan) if plan.only_jumping.is_some() && !self.is_quiet => {
                for time in self.machines[host].clock.used_since(now) {
                    let error = time.abs_diff(true_time(now));
                    assert!(
                        error < NEAR_MS,
                        "one wrong clock has moved the time of node {node} by {error} ms"
                    );
                }
            }
            Some(_) => {}
        }
    }

    fn reports_clock(&self, host: Host) -> bool {
        self.machines[host].life.as_ref().is_some_and(|life| life.process.node.clock_problem().is_some())
    }

    /// What a node says of itself.
    fn vitals(&self, host: Host) -> Option<Vitals> {
        let machine = &self.machines[host];
        Some(machine.replica()?.vitals_of(machine.life.as_ref()?.time(), machine.id))
    }

    /// A leader that an operator has named stays until its rank gets worse.
    fn was_chosen_with_handicap(&self, host: Host) -> bool {
        matches!(self.vitals(host).and_then(|vitals| vitals.excuse), Some((Rank::Handicapped, _)))
    }

    /// A node that was late as a leader ranks no higher than one with a wrong clock, for 15 minutes (R44).
    fn has_other_handicap(&self, host: Host) -> bool {
        !self.reports_clock(host)
            && self.vitals(host).is_some_and(|vitals| vitals.ceiling == Rank::Handicapped)
    }

    /// Sets a clock so that it is about this many hours ahead of the true time.
    pub(super) fn set_clock(&mut self, host: Host, hours: i64) {
        let skew_max = self.workload.steps.map_or(0, |plan| plan.skew_ms_max);
        let ahead = hours * HOUR_MS + below(2 * skew_max + 1) as i64 - skew_max as i64;
        self.machines[host].clock.ahead_ms = ahead;
        self.node_note(host, || format!("has a wall clock that is {ahead} ms ahead"));
    }
}

/// Checks a healed cluster with the clocks that the faults have left, and then sets them.
pub(super) async fn check_clocks() {
    let errors_of =
        |cluster: &Cluster| Vec::from_iter(cluster.machines.iter().map(|machine| machine.clock.ahead_ms));
    let errors = cluster(|cluster| errors_of(cluster));
    let began = true_time(now());
    let voters: Vec<Host> = cluster(|cluster| cluster.oracle.configurations.newest().hosts().collect());
    let like =
        |host: Host| voters.iter().filter(|voter| errors[**voter].abs_diff(errors[host]) < NEAR_MS).count();
    let is_reported = |cluster: &Cluster| voters.iter().any(|host| cluster.reports_clock(*host));
    // A node may still start again, which sets its clock.
    let is_set = |cluster: &Cluster| errors_of(cluster) != errors;
    if like(voters[0]) < voters.len() {
        wait("no node reports that the clocks differ", |cluster| is_reported(cluster) || is_set(cluster))
            .await;
    }
    let is_of_majority = |host| like(host) > voters.len() / 2;
    if cluster(|cluster| cluster.plan.configured_leader().is_none())
        && voters.iter().copied().any(is_of_majority)
    {
        // Transfers may have failed during the faults, so the leader may be in its longest pause.
        let bound = cluster(|cluster| cluster.liveness_bound()) + 64 * SECOND;
        let has_given_way = |cluster: &Cluster| {
            let may_stay = |leader| is_of_majority(leader) || cluster.was_chosen_with_handicap(leader);
            let mut successors = voters.iter().copied().filter(|host| is_of_majority(*host));
            let is_none_better = successors.all(|host| cluster.has_other_handicap(host));
            cluster.leader().is_some_and(|leader| may_stay(leader) || is_none_better) || is_set(cluster)
        };
        world::wait(bound, "a leader with a wrong clock does not give way", has_given_way).await;
    }
    let shown = errors.iter().map(|error| began.saturating_add_signed(*error));
    let used = |machine: &Machine| machine.clock.used_since(0).next();
    let earliest = cluster(|cluster| cluster.machines.iter().filter_map(used).chain(shown).min().unwrap());
    wait("wrong clocks keep a due key", |cluster| cluster.is_swept(earliest)).await;
    cluster(|cluster| cluster.machines.iter_mut().for_each(|machine| machine.clock.ahead_ms = 0));
    // A transfer that has begun must end before the next checks rely on the leader.
    sleep(SECOND).await;
    wait("a node still reports a clock that was set", |cluster| !is_reported(cluster)).await;
}
