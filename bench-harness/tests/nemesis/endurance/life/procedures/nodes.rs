//! What happens to nodes while the members stay the same: the first start, restarts, upgrades and dead disks.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::super::Life;
use super::super::site::{FIRST_SHARD, Member, Site};
use super::{access, members};

pub(super) fn deploy(life: &mut Life<'_, '_>) -> Result<()> {
    let (site, member) = (&mut life.site, Member { shard: FIRST_SHARD, id: 1 });
    site.run("quorate-server certificates init ca")?;
    site.add_machine(member)?;
    site.quorums.insert(FIRST_SHARD, 1);
    site.start_node(member)?;
    site.quorate(FIRST_SHARD, "wait")?;
    site.start_schedule(member)?;
    access::add_users(site)?;
    site.restart_proxy(life.programs)?;
    life.start_applications()
}

pub(super) fn upgrade(life: &mut Life<'_, '_>) -> Result<()> {
    life.site.shards().into_iter().try_for_each(|shard| members::allow_restarts(life, shard))?;
    let site = &mut life.site;
    let was_old = site.is_old;
    site.install(life.programs)?;
    if was_old && !site.is_old {
        // The steps of the changelog that apply to a cluster with TLS and users.
        site.run("quorate-server certificates issue ca --client anonymous --days 3650 --out own")?;
        for file in ["certificate.pem", "key.pem"] {
            fs::rename(site.directory.join("own").join(file), site.directory.join("ca").join(file))?;
        }
        site.shards().into_iter().try_for_each(|shard| members::update_settings(site, shard))?;
    }
    Vec::from_iter(site.machines.keys().copied()).into_iter().try_for_each(|member| restart(life, member))
}

/// One step of a rolling restart.
pub(super) fn restart(life: &mut Life<'_, '_>, member: Member) -> Result<()> {
    let (site, Member { shard, id }, began) = (&mut life.site, member, Instant::now());
    // The node may be the only one. And at n = 1, an election needs all members.
    let pauses = site.quorums[&shard] == 1;
    site.quorate(shard, &if pauses { "wait".to_owned() } else { format!("wait --may-stop {id}") })?;
    site.machine(member).stop_node()?;
    site.start_node(member)?;
    site.quorate(shard, &format!("wait --up {id}"))?;
    if pauses {
        life.journal.cause(began);
    }
    Ok(())
}

/// A member's node moves into an application, with its data. The one that was embedded becomes a server again.
pub(super) fn embed(life: &mut Life<'_, '_>) -> Result<()> {
    if life.site.is_old {
        return Ok(());
    }
    let chosen = life.any_victim()?;
    for member in Vec::from_iter(life.site.machines.keys().copied()) {
        let machine = life.site.machine(member);
        if machine.is_embedded || member == chosen {
            machine.is_embedded = member == chosen;
            members::allow_restarts(life, member.shard)?;
            restart(life, member)?;
        }
    }
    Ok(())
}

pub(super) fn crash(life: &mut Life<'_, '_>) -> Result<()> {
    let (member, time) = (life.any_victim()?, Duration::from_secs(life.rng.u64(..10)));
    kill_during(life, member, |site| {
        site.pass(time)?;
        site.start_node(member)?;
        site.quorate(member.shard, "wait").map(drop)
    })
}

/// Clients that know no other node yet may lose their locks meanwhile.
fn kill_during(
    life: &mut Life<'_, '_>,
    member: Member,
    repair: impl FnOnce(&mut Site) -> Result<()>,
) -> Result<()> {
    let (began, is_needed) = (Instant::now(), !life.site.time_to_discovery(member).is_zero());
    life.site.machine(member).kill_node();
    repair(&mut life.site)?;
    if is_needed {
        life.journal.cause(began);
    }
    Ok(())
}

pub(super) fn replace_disk(life: &mut Life<'_, '_>) -> Result<()> {
    let member = life.any_victim()?;
    if life.site.is_old {
        members::update_settings(&mut life.site, member.shard)?;
    }
    kill_during(life, member, |site| {
        site.machine(member).stop_schedule()?;
        fs::remove_dir_all(site.machine(member).path("data"))?;
        site.start_node(member)?;
        site.repeat_until(&site.line(member.shard, "status"), |printed| printed.contains("not admitted"))?;
        site.quorate(member.shard, &format!("admit {}", member.id))?;
        site.quorate(member.shard, "wait")?;
        site.start_schedule(member)
    })
}

/// It is of the first shard, as the others are removed again.
pub(super) fn choose_veteran(life: &mut Life<'_, '_>) -> Result<Member> {
    members::make_resilient(life, FIRST_SHARD)?;
    let mut members = life.site.members(FIRST_SHARD).into_iter();
    members.find(|member| !life.site.machines[member].is_embedded).context("all nodes are embedded")
}
