//! docs/sharding.md: a second shard comes and goes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_protocol::shard::ShardId;
use serde_json::json;

use super::super::Life;
use super::super::site::{FIRST_SHARD, Member};
use super::{members, replicas};

/// The nodes of a removed shard run for this long.
const GRACE: Duration = Duration::from_secs(60);

pub(super) fn add_or_remove(life: &mut Life<'_, '_>) -> Result<()> {
    let highest = life.site.sharding.map_or(FIRST_SHARD, |(highest, _)| highest);
    let highest = if highest != FIRST_SHARD && life.site.quorums.contains_key(&highest) {
        remove(life, highest).map(|()| highest)?
    } else {
        add(life, highest + 1).map(|()| highest + 1)?
    };
    life.site.sharding = Some((highest, Instant::now()));
    Ok(())
}

/// Slots move only to a shard that has at least the m and n of their source.
fn add(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    let site = &mut life.site;
    let quorum = site.quorums[&FIRST_SHARD];
    for id in 1..=members::size(site, FIRST_SHARD) {
        site.add_machine(Member { shard, id })?;
    }
    site.quorums.insert(shard, quorum);
    let replicas = replicas(site, shard);
    for member in site.members(shard) {
        site.machine(member).edit([("replica", json!(replicas)), ("quorum", json!(quorum))])?;
        site.start_node(member)?;
    }
    site.quorate(shard, "wait")?;
    site.members(shard).into_iter().try_for_each(|member| site.start_schedule(member))?;
    site.quorate(FIRST_SHARD, &format!("shards add {}", site.servers(Some(shard))[0]))?;
    move_slots(life, "shards rebalance")
}

fn remove(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    members::grow_to(life, FIRST_SHARD, members::size(&life.site, shard))?;
    if life.site.quorums[&FIRST_SHARD] < life.site.quorums[&shard] {
        members::set_quorum(life, FIRST_SHARD, life.site.quorums[&shard])?;
    }
    move_slots(life, &format!("shards remove {shard}"))?;
    let site = &mut life.site;
    site.quorums.remove(&shard);
    for member in site.members(shard) {
        let machine = site.machines.remove(&member).context("the member has no machine")?;
        site.retired.push((Instant::now() + GRACE, machine));
    }
    Ok(())
}

/// The first try is killed at some point, which can leave a move open for a while.
fn move_slots(life: &mut Life<'_, '_>, arguments: &str) -> Result<()> {
    let site = &mut life.site;
    let mut first_try = site.spawn(&site.line(FIRST_SHARD, arguments))?;
    site.pass(Duration::from_millis(life.rng.u64(..500)))?;
    if let Some(exit) = first_try.child.try_wait()? {
        ensure!(exit.success(), "`{arguments}` has failed: {}", first_try.printed());
        return Ok(());
    }
    site.note(&format!("{}[killed]", first_try.printed()))?;
    drop(first_try);
    life.journal.count("seen", "interrupted move");
    site.pass(Duration::from_secs(life.rng.u64(..12)))?;
    site.quorate(FIRST_SHARD, arguments).map(drop)
}
