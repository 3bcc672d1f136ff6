//! What happens to a region, or is done to it. Each act begins with all well, and ends with all nodes running.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_client::Reason;
use quorate_client::blocking::Wait;

use super::shell::{Shell, other_than};
use super::site::{NAMES, succeed};
use super::wait_until;
use crate::endurance::deployment::NODES;

type Act = fn(&mut Shell<'_>, usize) -> Result<()>;

pub(super) const ALL: [(&str, Act); 7] = [
    ("failover", failover),
    ("absence", absence),
    ("long absence", long_absence),
    ("removal", removal),
    ("removal by force", removal_by_force),
    ("earlier copy", earlier_copy),
    ("restore", restore),
];

/// Makes one region, and then adds the others with the same words as the first.
pub(super) fn set_up(shell: &mut Shell<'_>) -> Result<()> {
    let [eu, us, ap] = [0, 1, 2].map(|at| shell.site.named(at));
    shell.succeed(0, &format!("regions add {eu} --prefix=s/ --keep-tombstones=1s --conditions=local"))?;
    shell.run_carelessly(0, &format!("regions add {us} {ap} --prefix=s/"))?;
    shell.follow_advice()
}

pub(super) fn make_mistakes(shell: &mut Shell<'_>) -> Result<()> {
    let [at, about] = [(); 2].map(|()| shell.rng.usize(..NAMES.len()));
    let name = NAMES[about];
    let named = shell.site.named(about);
    let wrong = shell.site.servers(at);
    let mut lines = [
        (format!("regions add {named} --prefix=t/"), 1),
        (format!("regions add {named} --prefix=s/ --keep-tombstones=1h"), 1),
        (format!("regions add {named} {named}"), 1),
        (format!("regions add new={wrong}"), 1),
        (format!("regions add {named} --conditions=refused --dry-run"), 0),
        (format!("regions remove {name} --force --dry-run"), 0),
        (format!("regions remove {name}x --force"), 1),
        (format!("regions remove {name} --force --token-file=admin/{}/app-token", NAMES[at]), 1),
        (format!("regions remove {name} --shard=2"), 2),
    ];
    shell.rng.shuffle(&mut lines);
    lines[..3].iter().try_for_each(|(line, code)| shell.run_in_vain(at, line, *code))
}

fn failover(Shell { site, .. }: &mut Shell<'_>, at: usize) -> Result<()> {
    let leader = site.regions[at].application.status(false).wait()?.view().node.get();
    site.kill(at, &[leader])?;
    site.regions[at].writer.goes_on()?;
    site.start_nodes(at)
}

fn absence(shell: &mut Shell<'_>, at: usize) -> Result<()> {
    shell.site.regions[at].writer.pause()?;
    shell.site.kill(at, &NODES)?;
    shell.site.regions[other_than(at)].writer.goes_on()?;
    let problems = shell.problems(other_than(at), "--timeout=2s");
    ensure!(!problems.is_ok_and(|problems| problems.is_empty()), "all is said to be well");
    shell.site.start_nodes(at)
}

/// The region stays away until the tombstones of sessions have filled another.
fn long_absence(Shell { site, rng, .. }: &mut Shell<'_>, at: usize) -> Result<()> {
    site.compare()?;
    site.kill(at, &NODES)?;
    let client = &site.regions[other_than(at)].application;
    let mut session = |_| client.set(format!("s/{:01000}", rng.u64(..)), "").ttl(Duration::from_millis(1));
    let refusal = loop {
        if let Err(error) = client.batch_of((0..50).map(&mut session)).wait() {
            break error;
        }
    };
    ensure!(refusal.reason() == Reason::MemoryFull, refusal);
    site.start_nodes(at)?;
    wait_until("the tombstones are gone", || {
        let shown: serde_json::Value = succeed(site.quorate(at, "regions --format=json"))?.parse()?;
        Ok((0..NAMES.len()).all(|at| shown["regions"][at]["tombstones"] == 0))
    })
}

/// The region has writes that only the removal can send.
fn removal(shell: &mut Shell<'_>, at: usize) -> Result<()> {
    shell.site.replicators[at] = None;
    shell.site.regions[at].writer.goes_on()?;
    shell.site.regions[at].writer.pause()?;
    let (home, force) = (shell.rng.usize(..NAMES.len()), if shell.rng.bool() { "--force" } else { "" });
    shell.run_carelessly(home, &format!("regions remove {} {force}", NAMES[at]))
}

/// The region is taken for lost, and comes back.
fn removal_by_force(shell: &mut Shell<'_>, at: usize) -> Result<()> {
    lose(shell, at)?;
    shell.succeed(other_than(at), &format!("regions remove {} --force", NAMES[at]))?;
    shell.site.start_nodes(at)
}

/// A snapshot of all its machines is put back.
fn earlier_copy(shell: &mut Shell<'_>, at: usize) -> Result<()> {
    let [data, snapshot] = [NAMES[at], "snapshot"].map(|name| shell.site.directory.join(name));
    lose(shell, at)?;
    ensure!(Command::new("cp").arg("-a").args([&data, &snapshot]).status()?.success(), "cp has failed");
    shell.site.start_nodes(at)?;
    let region = &shell.site.regions[at];
    region.writer.resume(&region.application);
    region.writer.goes_on()?;
    lose(shell, at)?;
    fs::remove_dir_all(&data).and_then(|()| fs::rename(snapshot, &data))?;
    start_with_new_clients(shell, at)?;
    wait_until("the earlier copy is named", || {
        Ok(shell.problems(other_than(at), "")?.iter().any(|problem| problem.contains("earlier copy")))
    })
}

/// The region is restored at its old addresses.
fn restore(shell: &mut Shell<'_>, at: usize) -> Result<()> {
    let backup = format!("backup-{}", shell.commands);
    shell.site.tool(&format!("backup {}/1 {backup}", NAMES[at]))?;
    shell.site.regions[at].writer.goes_on()?;
    lose(shell, at)?;
    fs::remove_dir_all(shell.site.directory.join(NAMES[at]))?;
    for id in NODES {
        shell.site.tool(&format!("restore {backup} {}", shell.site.options(at, id)))?;
    }
    start_with_new_clients(shell, at)
}

/// Kills a region once the others have its writes, so that none may be missing later.
fn lose(Shell { site, .. }: &mut Shell<'_>, at: usize) -> Result<()> {
    site.compare()?;
    let others = site.regions.iter().enumerate().filter(|(other, _)| *other != at);
    others.for_each(|(_, region)| region.writer.resume(&region.application));
    site.kill(at, &NODES)
}

fn start_with_new_clients(Shell { site, .. }: &mut Shell<'_>, at: usize) -> Result<()> {
    (site.regions[at].application, site.replicators[at]) = (site.connect(at)?, None);
    site.start_nodes(at)?;
    site.start_replicators()
}
