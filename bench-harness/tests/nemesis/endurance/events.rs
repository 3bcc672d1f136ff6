//! What happens to a cluster in everyday use. Each event leaves a quorum, and ends with a cluster that is well.
//! Checkpoints need no event, as the applications' writes bring them about.

use std::time::{Duration, Instant};
use std::{fs, iter};

use anyhow::Result;
use fastrand::Rng;
use quorate_client::blocking::Wait;

use super::checks::status::{expect_unwell, expect_well};
use super::deployment::{Deployment, NODES};
use super::journal::Journal;
use super::plan::Plan;

/// The process of this node lasts for the whole run, so that slow leaks add up.
const VETERAN: u8 = 1;

/// No call may fail, so this is well within their deadline.
const DISK_PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(super) struct Event {
    pub(super) name: &'static str,
    act: fn(&mut Deployment<'_>, &mut Rng) -> Result<()>,
}

const ALL: [Event; 11] = [
    Event { name: "restart", act: restart },
    Event { name: "crash", act: crash },
    Event { name: "failover", act: failover },
    Event { name: "transfer-leader", act: transfer_leadership },
    Event { name: "pause", act: pause },
    Event { name: "long absence", act: long_absence },
    Event { name: "backup", act: backup },
    Event { name: "new disk", act: new_disk },
    Event { name: "remove and add", act: remove_and_add },
    Event { name: "lone writes", act: lone_writes },
    Event { name: "pause of all disks", act: pause_disks },
];

/// The events of a run that begins now. They come in rounds, each with all kinds in a random order.
pub(super) fn schedule(plan: Plan, journal: &Journal, mut rng: Rng) -> Box<dyn Iterator<Item = Event>> {
    let events = iter::repeat(ALL).flat_map(move |mut round| {
        rng.shuffle(&mut round);
        round
    });
    if plan.time.is_zero() {
        journal.require("events", &ALL.map(|event| event.name));
        return Box::new(events.take(ALL.len()));
    }
    let began = Instant::now();
    Box::new(events.take_while(move |_| began.elapsed() < plan.time))
}

impl Event {
    pub(super) fn happen(self, deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
        deployment.journal.begin_event(self.name);
        (self.act)(deployment, rng)?;
        expect_well(deployment)
    }
}

/// A leader or a follower stops in good order, as for an upgrade.
fn restart(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = node_except(&[VETERAN], rng);
    if node == leader(deployment)? {
        deployment.change_leader(|deployment| deployment.stop(node))?;
    } else {
        deployment.stop(node)?;
    }
    bring_back(deployment, node)
}

fn crash(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = follower(deployment, rng)?;
    deployment.kill(node)?;
    bring_back(deployment, node)
}

fn failover(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    if leader(deployment)? == VETERAN {
        transfer_leadership(deployment, rng)?;
    }
    let node = leader(deployment)?;
    deployment.change_leader(|deployment| deployment.kill(node))?;
    bring_back(deployment, node)
}

fn transfer_leadership(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = node_except(&[leader(deployment)?], rng);
    deployment.change_leader(|deployment| deployment.administer(&format!("transfer-leader --to {node}")))
}

/// A follower keeps its connections and reads nothing, so the leader's buffers for it fill.
fn pause(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = node_except(&[leader(deployment)?], rng);
    deployment.cluster.pause(node)?;
    deployment.pass(deployment.plan.calm_max().mul_f64(rng.f64()))?;
    expect_unwell(deployment, node, "is paused");
    deployment.cluster.resume(node)
}

/// A follower stays away until the log is gone that it lacks. So it gets a checkpoint while its store is full.
fn long_absence(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = follower(deployment, rng)?;
    deployment.kill(node)?;
    let lacking = deployment.ask_leader(|leader| leader.last + 1)?;
    deployment.demand.set_rush(true);
    deployment.wait_until("the leader has dropped its old log", |deployment| {
        deployment.leader().is_some_and(|leader| leader.log_first > lacking)
    })?;
    deployment.demand.set_rush(false);
    bring_back(deployment, node)
}

/// Each of these writes takes a whole block of the log, which is far more than its entry.
fn lone_writes(deployment: &mut Deployment<'_>, _: &mut Rng) -> Result<()> {
    let began = Instant::now();
    loop {
        (0..20).try_for_each(|_| deployment.client.set("lone", "1").wait().map(drop))?;
        if began.elapsed() >= 3 * deployment.plan.calm_max() {
            return Ok(deployment.client.delete("lone").wait().map(drop)?);
        }
    }
}

/// Shared storage pauses. A leader whose disk comes back last may be replaced.
fn pause_disks(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let time = deployment.plan.time.min(DISK_PAUSE_MAX).mul_f64(rng.f64());
    deployment.change_leader(|deployment| {
        deployment.volumes.set_paused(true)?;
        deployment.pass(time).and(deployment.volumes.set_paused(false))
    })
}

fn backup(deployment: &mut Deployment<'_>, _: &mut Rng) -> Result<()> {
    let node = leader(deployment)?;
    let Deployment { programs, ref cluster, .. } = *deployment;
    let (data, copy) = (cluster.data_directory(node), cluster.directory().join("backup"));
    deployment.run(programs.command("quorate-server").arg("backup").args([&data, &copy]))?;
    deployment.run(programs.command("quorate-server").arg("check").arg(&copy))?;
    Ok(fs::remove_dir_all(copy)?)
}

fn new_disk(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = follower(deployment, rng)?;
    deployment.kill(node)?;
    for file in fs::read_dir(deployment.cluster.data_directory(node))? {
        let path = file?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    deployment.restart(node)?;
    deployment.wait_until("the new node has data", |deployment| {
        deployment.status(node).is_some_and(|status| status.applied > 0)
    })?;
    expect_unwell(deployment, node, "is not admitted");
    deployment.administer(&format!("members replace {node}={}", deployment.cluster.peer_address(node)))
}

fn remove_and_add(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<()> {
    let node = node_except(&[leader(deployment)?], rng);
    deployment.administer(&format!("members remove {node}"))?;
    deployment.administer(&format!("members add {node}={}", deployment.cluster.peer_address(node)))
}

fn bring_back(deployment: &mut Deployment<'_>, node: u8) -> Result<()> {
    expect_unwell(deployment, node, "is down");
    deployment.restart(node)
}

fn leader(deployment: &mut Deployment<'_>) -> Result<u8> {
    deployment.ask_leader(|leader| leader.node.get())
}

/// A follower whose process may end.
fn follower(deployment: &mut Deployment<'_>, rng: &mut Rng) -> Result<u8> {
    Ok(node_except(&[VETERAN, leader(deployment)?], rng))
}

fn node_except(spared: &[u8], rng: &mut Rng) -> u8 {
    let nodes: Vec<_> = NODES.into_iter().filter(|node| !spared.contains(node)).collect();
    rng.choice(nodes).unwrap()
}
