//! A cluster with slow links and disks, under a steady load. It checks who leads (R44, R45):
//!
//! - If some node could be elected and commit in time, all writes succeed that begin 10 s after the fault. If that
//!   node needs a slow link or the vote of a slow disk, the time for these is added. After several faults, the bound is
//!   60 s, and only the nodes without a fault count.
//! - If the leader loses packets, writes must succeed after 60 s, whoever leads then. Until then, at most a quarter
//!   of them may fail.
//! - Equal overload changes the leader at most twice. Links that are only unequal or far never change it.
//! - Once writes have failed for 5 s, a node reports slow writes, or a problem of a node that has a fault.
//!
//! `plan` draws the faults. `conditions` causes them, and says what they allow.

mod conditions;
mod plan;

use std::rc::Rc;

use quorate_protocol::health::{Problem, ProblemKind};

use super::application::{Application, Profile, TIMEOUT};
use crate::sim::cluster::{Cluster, Machine, cluster};
use crate::sim::world::campaign::{Campaign, expect, miss};
use crate::sim::world::network::Host;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, below, count, count_if, note, now, one_in, seconds,
};
use crate::sim::world::tasks::sleep;
use crate::support::mutant::Mutant;
use conditions::{Conditions, RECOVERY_MAX, SLOW_RECOVERY_MAX};
use plan::{Fault, Faults, Kind, Plan, WRITES_PER_SECOND};

/// The leader and the reports of the nodes are looked at this often.
const STEP: Moment = 50 * MILLISECOND;

/// Writes have recovered if none has failed for this long.
const CALM: Moment = 2 * TIMEOUT;

/// The nodes must report a problem once writes have failed for this long.
const UNREPORTED_MAX: Moment = 5 * SECOND;

/// The share of the writes that may fail until a cluster must have recovered from a lossy leader.
const LOSSY_FAILURES_PERCENT_MAX: u64 = 25;

const RECOVERIES: &str = "recoveries with another leader";

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::leaders::many",
    run: |length| match below(8) {
        0 => run(Kind::Healthy, length / 2),
        1 => run(Kind::EqualOverload, length),
        _ => run(Kind::SlowNodes, length),
    },
    sample: 8,
    seconds: 30,
    common_events: &[RECOVERIES, "Checkpoints"],
    events: || Fault::COUNTED.into(),
    // The links here drain too soon for `CongestedLeaderObeyed`, which `replica/tests/successors.rs` finds.
    mutants: &[Mutant::LateLeaderStays, Mutant::IdleLinksTrusted, Mutant::NoHysteresis],
};

const LONG_CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::leaders::ten_minutes",
    run: |length| run(if one_in(4) { Kind::Healthy } else { Kind::EqualOverload }, length),
    sample: 40,
    seconds: 600,
    common_events: &["Refusals", "Checkpoints"],
    events: Vec::new,
    mutants: &[],
};

struct Run<'a> {
    conditions: Conditions<'a>,
    application: Rc<Application>,
    /// The last node that has led, and how often that has changed since the last fault.
    leader: Host,
    changes: u32,
    /// When the present series of failures began. A second without one ends it.
    failing_since: Option<Moment>,
    /// When a problem was first due and missing. The run goes on, so that this hides no worse failure.
    unreported: Option<Moment>,
}

/// Runs a plan, for `length` after its faults unless they are slow nodes.
fn run(kind: Kind, length: Moment) {
    let plan = Plan::draw(kind);
    note(|| format!("PLAN: {plan:?}"));
    super::run(super::healthy_plan(plan.quorums()), async move {
        let mut run = Run {
            conditions: Conditions::healthy(&plan),
            application: Application::start(ClientMachine::new(1, 0), Profile::writes(plan.value_bytes))
                .await,
            leader: 0,
            changes: 0,
            failing_since: None,
            unreported: None,
        };
        run.conditions.impose();
        let _load = run.application.offer(WRITES_PER_SECOND);
        run.pass(2 * SECOND + below(SECOND / 2)).await;
        run.check_health();
        run.add(&plan.first);
        if let Some((pause_ms, faults)) = &plan.second {
            run.pass(pause_ms * MILLISECOND).await;
            run.add(faults);
        }
        match kind {
            Kind::SlowNodes => run.recover().await,
            Kind::EqualOverload => run.keep_leader(length, 2).await,
            Kind::Healthy => {
                run.keep_leader(length, 0).await;
                run.application.check_served_since(0, "writes fail in a healthy cluster");
            }
        }
        if let Some(at) = run.unreported {
            miss(format_args!("no node reports the problem at {:.1} s", seconds(at)));
        }
    });
}

impl Run<'_> {
    fn check_health(&self) {
        self.application.check_served_since(0, "writes fail in a healthy cluster");
        cluster(|cluster| {
            for node in cluster.machines.iter().filter_map(Machine::node) {
                let problems = node.health().problems;
                expect(problems.is_empty(), format_args!("a healthy node has the problems {problems:?}"));
            }
        });
    }

    fn add(&mut self, faults: &Faults) {
        self.changes = 0;
        for (further, fault) in faults {
            let host = (self.leader + further) % self.conditions.of.len();
            count(fault.name());
            note(|| format!("FAULT: node {} gets {fault:?}", host + 1));
            self.conditions.add(host, *fault);
        }
        self.conditions.impose();
    }

    async fn recover(&mut self) {
        let began = now();
        let leader = cluster(|cluster| cluster.leader());
        let bound = self.conditions.bound(leader);
        self.pass(RECOVERY_MAX + CALM).await;
        let Some(bound) = bound else { return };
        if leader.is_some_and(|leader| self.conditions.is_lossy(leader)) {
            self.bear_loss(began + bound).await;
        }
        loop {
            let otherwise =
                format!("writes fail after {:.0} s and {} changes of leader", seconds(bound), self.changes);
            self.application.check_served_since(began + bound, &otherwise);
            if self.is_calm() {
                return count_if(self.changes > 0, RECOVERIES);
            }
            self.pass(SECOND).await;
        }
    }

    /// Checks the share of the writes that fail while a lossy leader may stay, which is until `end`.
    async fn bear_loss(&mut self, end: Moment) {
        // Under such a leader, writes may fail again after a calm.
        while now() < end + TIMEOUT && (self.conditions.is_lossy(self.leader) || !self.is_calm()) {
            self.pass(SECOND).await;
        }
        let period = end - SLOW_RECOVERY_MAX..end;
        let failures = self.application.failures();
        let failed = failures.iter().filter(|failure| period.contains(&failure.began)).count() as u64;
        let writes = WRITES_PER_SECOND * SLOW_RECOVERY_MAX / SECOND;
        expect(
            100 * failed <= LOSSY_FAILURES_PERCENT_MAX * writes,
            format_args!("{failed} of {writes} writes fail after the leader has begun to lose packets"),
        );
    }

    fn is_calm(&self) -> bool {
        self.application.failures().iter().all(|failure| now() >= failure.began + CALM)
    }

    async fn keep_leader(&mut self, length: Moment, changes_max: u32) {
        self.pass(length).await;
        expect(self.changes <= changes_max, format_args!("the leader changes {} times", self.changes));
    }

    async fn pass(&mut self, time: Moment) {
        for step in 0..time / STEP {
            sleep(STEP).await;
            if let Some(new) = cluster(|cluster| cluster.leader()).filter(|new| *new != self.leader) {
                self.leader = new;
                self.changes += 1;
            }
            self.check_reports();
            if step.is_multiple_of(10) {
                note(|| cluster(|cluster| cluster.machines.iter().filter_map(describe_rank).collect()));
            }
        }
    }

    fn check_reports(&mut self) {
        let Some(failed) = self.application.failures().last().map(|failure| failure.ended) else { return };
        if now() > failed + SECOND {
            self.failing_since = None;
            return;
        }
        let is_due = failed >= *self.failing_since.get_or_insert(failed) + UNREPORTED_MAX;
        if is_due && now() < failed + STEP && !cluster(|cluster| self.is_reported(cluster)) {
            self.unreported.get_or_insert(now());
        }
    }

    /// Whether `quorate status` would learn of a real problem. It also notices a node that does not answer.
    fn is_reported(&self, cluster: &Cluster) -> bool {
        let faulty = || cluster.machines.iter().filter(|machine| self.conditions.of[machine.host].has_fault);
        cluster.machines.iter().any(|machine| {
            let Some(life) = &machine.life else { return true };
            let is_real = |problem: &Problem| {
                problem.kind == ProblemKind::SlowWrites
                    || faulty().any(|faulty| faulty.id == machine.id || problem.nodes.contains(faulty.id))
            };
            let condition = &self.conditions.of[machine.host];
            let is_blocked = !life.outbox.is_empty() && (condition.is_hung || 2 * condition.sync > TIMEOUT);
            is_blocked || life.process.node.health().problems.iter().any(is_real)
        })
    }
}

fn describe_rank(machine: &Machine) -> Option<String> {
    let node = machine.node()?;
    let replica = node.replica()?;
    let role = if replica.is_leader() { "LEADS" } else { "term" };
    let rank = node.timings(machine.life.as_ref()?.time()).rank;
    let problems: Vec<_> = node.health().problems.iter().map(|problem| problem.kind).collect();
    Some(format!("| {role} {} {rank} {}/{} {problems:?} ", replica.term(), replica.commit(), replica.last()))
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_slow_clusters_get_and_keep_a_leader_that_commits_in_time() {
    CAMPAIGN.run_many();
}

#[test]
#[ignore = "night: simulates seven hours"]
fn ten_minutes_of_equal_overload_or_of_health_do_not_pass_the_leadership_round() {
    LONG_CAMPAIGN.run_sample();
}

#[test]
#[ignore = "night: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
