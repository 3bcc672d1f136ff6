//! docs/undo.md and docs/backup.md, with the archives of the scheduled backups.

use std::fs;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use quorate_protocol::shard::ShardId;
use serde_json::Value;

use super::super::Life;
use super::super::site::{Ended, FIRST_SHARD, Member, Site};
use super::{expect_well, members, word_after};
use crate::endurance::applications::Application;

/// A time is given in whole seconds.
const PRECISION: Duration = Duration::from_secs(2);

/// A time within about 10 s of a move of slots is refused.
const AFTER_MOVE: Duration = Duration::from_secs(15);

/// How long the applications work between two moments.
const WORK: Duration = Duration::from_secs(3);

/// A state to which the cluster can be restored.
struct Moment {
    unix_seconds: u64,
    /// A machine of each shard whose archive has it.
    archives: Vec<Member>,
    applications: Vec<Box<dyn Application>>,
}

pub(super) fn undo(life: &mut Life<'_, '_>) -> Result<()> {
    life.stop_applications()?;
    let prefix = life.rng.choice(["session/", "document/", "counter/"]).unwrap_or_default();
    let printed = life.site.quorate(FIRST_SHARD, &format!("delete --prefix {prefix}"))?;
    let archives = choose_archives(life)?;
    let site = &mut life.site;
    fs::write(site.directory.join("undo.keys"), "")?;
    for line in printed.lines().filter(|line| line.contains("at log entry")) {
        let shard = word_after(line, "shard").map_or(Ok(FIRST_SHARD), str::parse)?;
        let member = archives.iter().find(|member| member.shard == shard).context("an unknown shard")?;
        let (backups, entry) = (site.machine(*member).path("backups"), word_after(line, "at log entry")?);
        site.run(&format!("quorate-server export {backups} {prefix} --before {entry} >> undo.keys"))?;
    }
    site.quorate(FIRST_SHARD, "import --if-absent < undo.keys")?;
    life.audit()?;
    life.start_applications()
}

pub(super) fn restore_newest(life: &mut Life<'_, '_>) -> Result<()> {
    delete_leftovers(&mut life.site);
    update_all_settings(&mut life.site)?;
    life.stop_applications()?;
    let mut options = Vec::new();
    for member in choose_archives(life)? {
        let backups = life.site.machine(member).path("backups");
        fetch(&mut life.site, member.shard, &backups)?;
        options.push((member.shard, String::new()));
    }
    restore(life, &options)?;
    life.start_applications()
}

/// The cluster in between writes more than the first one did between the two moments. So if it began at the index of
/// its backup, it would use that of the second moment, too.
pub(super) fn restore_too_far_back_and_again(life: &mut Life<'_, '_>) -> Result<()> {
    delete_leftovers(&mut life.site);
    let too_early = remember(life)?;
    let began = Instant::now();
    work(life, WORK)?;
    let wanted = remember(life)?;
    let between = began.elapsed();
    work(life, WORK)?;
    // The backups then have other members than the settings. Each machine keeps its archive.
    life.rng.choice([members::move_node, members::change_quorum]).map_or(Ok(()), |change| change(life))?;
    update_all_settings(&mut life.site)?;
    restore_moment(life, too_early)?;
    work(life, between)?;
    restore_moment(life, wanted)?;
    life.start_applications()
}

fn work(life: &mut Life<'_, '_>, time: Duration) -> Result<()> {
    life.start_applications()?;
    life.site.pass(time)
}

/// Stops the applications for long enough that a time names their state exactly.
fn remember(life: &mut Life<'_, '_>) -> Result<Moment> {
    life.stop_applications()?;
    let archives = choose_archives(life)?;
    let since_move = life.site.sharding.map_or(AFTER_MOVE, |(_, moved_at)| moved_at.elapsed());
    life.site.pass(PRECISION.max(AFTER_MOVE.saturating_sub(since_move)))?;
    let applications = life.stopped.iter().map(|application| application.snapshot()).collect();
    Ok(Moment { unix_seconds: now(), archives, applications })
}

fn restore_moment(life: &mut Life<'_, '_>, moment: Moment) -> Result<()> {
    life.stop_applications()?;
    let mut options = Vec::new();
    for member in moment.archives {
        let site = &mut life.site;
        wait_for_archive(site, member, now())?;
        let (backups, settings) =
            (site.machine(member).path("backups"), site.machine(member).path("main.toml"));
        let time = moment.unix_seconds;
        let line =
            format!("quorate-server restore {backups} --before @{time} --in-place --config {settings}");
        let found = dry_run(site, &line)?;
        let backup = if site.is_old { &backups } else { word_after(&found, "and the backup")? };
        fetch(site, member.shard, backup)?;
        options.push((member.shard, format!("--before={}", word_after(&found, "as with --before")?)));
    }
    life.stopped = moment.applications;
    restore(life, &options)
}

/// Deletes the old data and backups that the last restore has left.
pub(super) fn delete_leftovers(site: &mut Site) {
    for leftover in site.leftovers.drain(..) {
        // It may be gone with its disk.
        let _ = fs::remove_dir_all(leftover);
    }
}

fn update_all_settings(site: &mut Site) -> Result<()> {
    site.shards().into_iter().try_for_each(|shard| members::update_settings(site, shard))
}

/// Chooses a machine of each shard, and waits until its archive has all that was written by now.
fn choose_archives(life: &mut Life<'_, '_>) -> Result<Vec<Member>> {
    let (mut chosen, unix_seconds) = (Vec::new(), now());
    for shard in life.site.shards() {
        let member = life.rng.choice(life.site.members(shard)).context("the shard has no member")?;
        wait_for_archive(&mut life.site, member, unix_seconds)?;
        chosen.push(member);
    }
    Ok(chosen)
}

fn wait_for_archive(site: &mut Site, member: Member, unix_seconds: u64) -> Result<()> {
    let check =
        format!("quorate-server check {} --format json 2> /dev/null", site.machine(member).path("backups"));
    site.repeat_until(&check, |printed| {
        let report: Value = serde_json::from_str(printed).unwrap_or_default();
        report["ok"] == true && report["archive"]["complete_unix_seconds"].as_u64() > Some(unix_seconds)
    })
}

fn fetch(site: &mut Site, shard: ShardId, backup: &str) -> Result<()> {
    site.run(&format!("quorate-server backup {backup} - > restore-{shard}.tar"))?;
    site.run(&format!("quorate-server check restore-{shard}.tar")).map(drop)
}

/// Restores each shard from its tar file, with these options, and compares the result with the models.
fn restore(life: &mut Life<'_, '_>, options: &[(ShardId, String)]) -> Result<()> {
    let site = &mut life.site;
    let mut lines = Vec::new();
    for (shard, before) in options {
        for member in site.members(*shard) {
            let settings = site.machine(member).path("main.toml");
            lines.push(format!(
                "quorate-server restore - {before} --in-place --config {settings} < restore-{shard}.tar"
            ));
        }
    }
    lines.iter().try_for_each(|line| dry_run(site, line).map(drop))?;
    site.machines.values_mut().try_for_each(|machine| machine.stop_node())?;
    for machine in site.machines.values() {
        // A machine that was just added may have no backup yet.
        let backups = fs::read_dir(machine.path("backups")).into_iter().flatten().flatten();
        site.leftovers.extend(backups.map(|backup| backup.path()));
    }
    for line in lines {
        let printed = site.run(&line)?;
        site.leftovers.push(word_after(&printed, "The old data is in")?.into());
    }
    Vec::from_iter(site.machines.keys().copied())
        .into_iter()
        .try_for_each(|member| site.start_node(member))?;
    site.shards().into_iter().try_for_each(|shard| site.quorate(shard, "wait").map(drop))?;
    if site.sharding.is_some() {
        site.run(&format!("quorate --servers {} --timeout 60s shards repair", site.servers(None).join(",")))?;
    }
    expect_well(site)?;
    site.restart_proxy(life.programs)?;
    life.audit()
}

/// The operator accepts only the warning that the cluster has changed since the backup.
fn dry_run(site: &mut Site, line: &str) -> Result<String> {
    let Ended { is_done, printed } = site.attempt(&format!("{line} --dry-run"))?;
    let warnings = Vec::from_iter(printed.lines().filter(|line| line.contains("warning:")));
    let is_expected =
        !warnings.is_empty() && warnings.iter().all(|warning| warning.contains("in the backup"));
    ensure!(is_done || is_expected, "the dry run of `{line}` has failed: {printed}");
    Ok(printed)
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
