//! A cluster of real nodes with slow links and disks, under a steady load. It checks who leads (R44, R45):
//!
//! - If some node could be elected and commit in time, all writes succeed that begin 10 s after the fault. If that
//!   node needs a slow link or the vote of a slow disk, the time for these is added. After several faults, the bound is
//!   60 s, and only the nodes without a fault count.
//! - Equal overload changes the leader at most twice. Links that are only unequal or far never change it.
//! - Once writes have failed for 5 s, a node reports slow writes, or a problem of a node that has a fault.
//! - No acknowledged write is lost.
//!
//! `plan` draws the faults, and `conditions` says what they allow. `machine`, `network` and `load` move in fixed steps.
//! `campaign` has the tests. Left out are crashes, checkpoints, ends of connections, busy CPUs and the links of clients.

mod campaign;
mod conditions;
mod load;
mod machine;
mod network;
mod plan;

use quorate_protocol::health::{Problem, ProblemKind};

use super::world::nodes::Host;
use super::world::seed::{MILLISECOND, Moment, SECOND, advance_to, below, note, now};
use crate::replica::Time;
use conditions::{Conditions, RECOVERY_MAX};
use load::{Load, TIMEOUT, WRITES_PER_SECOND};
use machine::{Machine, member};
use network::Network;
use plan::{Faults, Kind, Plan};

const STEP: Moment = 2 * MILLISECOND;

/// Writes have recovered if none has failed for this long.
const CALM: Moment = 2 * TIMEOUT;

/// The nodes must report a problem once writes have failed for this long.
const UNREPORTED_MAX: Moment = 5 * SECOND;

struct Run<'a> {
    plan: &'a Plan,
    conditions: Conditions<'a>,
    machines: Vec<Machine>,
    network: Network,
    load: Load,
    /// The last node that has led, and how often that has changed since the last fault.
    leader: Host,
    changes: u32,
    /// When a problem was first due and missing. The run goes on, so that this hides no worse failure.
    unreported: Option<Moment>,
}

/// Runs a plan, for `length` after its faults unless they are slow nodes. Returns how long writes took to recover, if
/// they had to.
fn run(plan: &Plan, length: Moment) -> Result<Option<Moment>, String> {
    let mut run = Run {
        plan,
        conditions: Conditions::healthy(plan),
        machines: Machine::all(plan),
        network: Network::new(plan.m),
        load: Load::default(),
        leader: 0,
        changes: 0,
        unreported: None,
    };
    while run.load.acknowledged.len() < 2 * WRITES_PER_SECOND as usize {
        assert!(now() < RECOVERY_MAX, "the healthy cluster takes no writes");
        run.pass(below(SECOND / 2));
    }
    for machine in &run.machines {
        assert_eq!(machine.process.node.health().problems, [], "a healthy node has no problem");
    }
    run.add(&plan.first);
    if let Some((pause_ms, faults)) = &plan.second {
        run.pass(pause_ms * MILLISECOND);
        run.add(faults);
    }
    let recovery = match plan.kind {
        Kind::SlowNodes => run.recover()?,
        Kind::EqualOverload => run.keep_leader(length, 2).map(|()| None)?,
        Kind::Healthy => run.keep_leader(length, 0).map(|()| None)?,
    };
    run.check_writes();
    run.unreported
        .map_or(Ok(recovery), |at| Err(format!("no node reports the problem at {:.1} s", seconds(at))))
}

fn seconds(time: Moment) -> f64 {
    time as f64 / SECOND as f64
}

impl Run<'_> {
    fn add(&mut self, faults: &Faults) {
        self.changes = 0;
        for (further, fault) in faults {
            let host = (self.leader + further) % self.plan.m;
            note(|| format!("node {} gets {fault:?}", host + 1));
            self.conditions.add(host, *fault);
        }
    }

    fn recover(&mut self) -> Result<Option<Moment>, String> {
        let (began, bound) = (now(), self.conditions.bound(self.newest_leader()));
        self.pass(RECOVERY_MAX + CALM);
        let Some(bound) = bound else { return Ok(None) };
        while self.load.failed < began + bound {
            if now() >= self.load.failed + CALM {
                return Ok(Some(self.load.failed.saturating_sub(began)));
            }
            self.pass(SECOND);
        }
        Err(format!("writes fail after {:.0} s and {} changes of leader", seconds(bound), self.changes))
    }

    fn keep_leader(&mut self, length: Moment, changes_max: u32) -> Result<(), String> {
        let began = now();
        self.pass(length);
        if self.changes > changes_max {
            return Err(format!("the leader changes {} times", self.changes));
        }
        if self.plan.kind == Kind::Healthy && self.load.failed >= began + RECOVERY_MAX {
            return Err("writes fail in a healthy cluster".into());
        }
        Ok(())
    }

    fn pass(&mut self, time: Moment) {
        for _ in 0..time / STEP {
            if now().is_multiple_of(SECOND / WRITES_PER_SECOND) {
                let leader = self.newest_leader();
                if let Some(new) = leader.filter(|new| *new != self.leader) {
                    (self.leader, self.changes) = (new, self.changes + 1);
                }
                self.load.write(self.plan.value_bytes, leader, &mut self.machines);
            }
            for (machine, condition) in self.machines.iter_mut().zip(&self.conditions.of) {
                machine.step(condition, &mut self.network, &mut self.load);
            }
            self.network.step(&self.conditions);
            let (first, last) = self.load.failing;
            if last == now() && last >= first + UNREPORTED_MAX && !self.is_reported() {
                self.unreported.get_or_insert(now());
            }
            if now().is_multiple_of(SECOND / 2) {
                note(|| self.describe());
            }
            advance_to(now() + STEP);
        }
    }

    fn newest_leader(&self) -> Option<Host> {
        let term = |host: Host| {
            let replica = self.machines[host].process.node.replica()?;
            replica.is_leader().then(|| (replica.term(), host))
        };
        (0..self.plan.m).filter_map(term).max().map(|(_, host)| host)
    }

    /// Whether `quorate status` would learn of a real problem. It also notices a node that does not answer.
    fn is_reported(&self) -> bool {
        let faulty = || (0..self.plan.m).filter(|host| self.conditions.of[*host].has_fault);
        self.machines.iter().enumerate().any(|(host, machine)| {
            let is_real = |problem: &Problem| {
                problem.kind == ProblemKind::SlowWrites
                    || faulty().any(|its| its == host || problem.nodes.contains(member(its).node))
            };
            machine.blocked_until > now() + TIMEOUT
                || machine.process.node.health().problems.iter().any(is_real)
        })
    }

    fn check_writes(&self) {
        for (id, index) in &self.load.acknowledged {
            let nodes = self.machines.iter().map(|machine| &machine.process.node);
            let mut applied = nodes.filter(|node| node.replica().is_some_and(|its| its.applied() >= *index));
            assert!(
                applied.all(|node| node.store().get(&id.to_be_bytes()).is_some()),
                "entry {index} is lost"
            );
        }
    }

    fn describe(&self) -> String {
        let nodes = self.machines.iter().filter_map(|machine| {
            let (node, replica) = (&machine.process.node, machine.process.node.replica()?);
            let problems: Vec<_> = node.health().problems.iter().map(|its| its.kind).collect();
            let role = if replica.is_leader() { "LEADS" } else { "term" };
            let rank = node.timings(Time::from_micros(now())).rank;
            Some(format!(
                "{role} {} {rank} {}/{} {problems:?}",
                replica.term(),
                replica.commit(),
                replica.last()
            ))
        });
        let (written, failed) = (self.load.acknowledged.len(), seconds(self.load.failed));
        format!("{written} written, last failed {failed:.1} | {}", nodes.collect::<Vec<_>>().join(" | "))
    }
}
