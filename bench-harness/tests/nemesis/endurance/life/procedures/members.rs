//! docs/changing-a-cluster.md, and the replacement of a machine.

use std::time::Instant;

use anyhow::{Context, Result};
use quorate_protocol::shard::ShardId;
use serde_json::{Value, json};

use super::super::Life;
use super::super::site::{Member, Site};
use super::{expect_well, members_and_quorum, nodes, replica};

const MEMBERS_MAX: u8 = 5;

/// There are few numbers to choose from, so those of removed nodes return.
const ID_MAX: u8 = 7;

/// A shard that has enough members loses one instead.
pub(super) fn grow(life: &mut Life<'_, '_>) -> Result<()> {
    let shard = life.any_shard();
    match size(&life.site, shard) {
        MEMBERS_MAX => remove(life, shard),
        size => {
            let count = life.rng.u8(1..=2).min(MEMBERS_MAX - size);
            add(life, shard, count)
        }
    }
}

pub(super) fn shrink(life: &mut Life<'_, '_>) -> Result<()> {
    let shard = life.any_shard();
    (0..life.rng.u8(1..=2)).try_for_each(|_| remove(life, shard))
}

pub(super) fn change_quorum(life: &mut Life<'_, '_>) -> Result<()> {
    let shard = life.any_shard();
    grow_to(life, shard, 3)?;
    let others = (1..=size(&life.site, shard)).filter(|quorum| *quorum != life.site.quorums[&shard]);
    let quorum = life.rng.choice(Vec::from_iter(others)).context("there is no other quorum")?;
    set_quorum(life, shard, quorum)
}

pub(super) fn move_node(life: &mut Life<'_, '_>) -> Result<()> {
    let member = life.any_victim()?;
    let site = &mut life.site;
    site.pass(site.time_to_discovery(member))?;
    let (old, address, peer_address) = (replica(site, member), site.new_address()?, site.new_address()?);
    let machine = site.machine(member);
    machine.stop_node()?;
    let mut listed = machine.settings.get("replica").cloned().unwrap_or_default();
    for own in listed.as_array_mut().into_iter().flatten().filter(|replica| **replica == old) {
        *own = json!(format!("{}={peer_address}", member.id));
    }
    let listen_peers = json!(machine.settings.get("listen-peers").map(|_| &peer_address));
    machine.edit([("listen", json!(address)), ("listen-peers", listen_peers), ("replica", listed)])?;
    (machine.address, machine.peer_address, machine.placed_at) = (address, peer_address, Instant::now());
    site.start_node(member)?;
    site.quorate(member.shard, &format!("members replace {}", replica(site, member)))?;
    after_change(life, member.shard)
}

pub(super) fn replace_machine(life: &mut Life<'_, '_>) -> Result<()> {
    let member = life.any_victim()?;
    life.site.pass(life.site.time_to_discovery(member))?;
    let dead = life.site.machines.remove(&member).context("the member has no machine")?;
    let is_embedded = dead.is_embedded;
    dead.destroy();
    let contact = life.rng.choice(life.site.servers(Some(member.shard))).context("no member runs")?;
    start_with_join(&mut life.site, member, &contact, is_embedded)?;
    life.site.quorate(member.shard, &format!("members replace {}", replica(&life.site, member)))?;
    life.site.start_schedule(member)?;
    after_change(life, member.shard)
}

/// Gives a shard the members and the n with which it survives the loss of any disk, and takes writes meanwhile.
pub(super) fn make_resilient(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    grow_to(life, shard, 3)?;
    let size = size(&life.site, shard);
    if (2..size).contains(&life.site.quorums[&shard]) {
        Ok(())
    } else {
        set_quorum(life, shard, majority(size))
    }
}

/// If writes need all of several members, they are refused while one restarts.
pub(super) fn allow_restarts(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    let size = size(&life.site, shard);
    if size > 1 && life.site.quorums[&shard] == size { set_quorum(life, shard, size - 1) } else { Ok(()) }
}

pub(super) fn grow_to(life: &mut Life<'_, '_>, shard: ShardId, members: u8) -> Result<()> {
    match members.saturating_sub(size(&life.site, shard)) {
        0 => Ok(()),
        count => add(life, shard, count),
    }
}

pub(super) fn set_quorum(life: &mut Life<'_, '_>, shard: ShardId, quorum: u8) -> Result<()> {
    life.site.quorate(shard, &format!("quorum {quorum}"))?;
    life.site.quorums.insert(shard, quorum);
    after_change(life, shard)
}

fn add(life: &mut Life<'_, '_>, shard: ShardId, count: u8) -> Result<()> {
    let old = life.site.members(shard);
    if !life.site.machine(old[0]).listens_for_peers() {
        let listed = json!([replica(&life.site, old[0])]);
        life.site.machine(old[0]).edit([("replica", listed), ("quorum", json!(1))])?;
        nodes::restart(life, old[0])?;
    }
    let mut new =
        Vec::from_iter((1..=ID_MAX).map(|id| Member { shard, id }).filter(|new| !old.contains(new)));
    life.rng.shuffle(&mut new);
    new.truncate(count.into());
    let (line, mut replicas) = (life.site.line(shard, "members add"), Vec::new());
    let contact = life.site.machine(old[life.rng.usize(..old.len())]).address.clone();
    for member in &new {
        start_with_join(&mut life.site, *member, &contact, false)?;
        replicas.push(replica(&life.site, *member));
    }
    life.site.run(&format!("{line} {}", replicas.join(" ")))?;
    new.into_iter().try_for_each(|member| life.site.start_schedule(member))?;
    follow_members(&mut life.site, shard, old.len() as u8)?;
    after_change(life, shard)
}

fn remove(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    let removable = |site: &Site| {
        let mut members = site.members(shard);
        members.retain(|member| Some(*member) != site.veteran && !site.machines[member].is_embedded);
        members
    };
    if size(&life.site, shard) == 1 || removable(&life.site).is_empty() {
        add(life, shard, 1)?;
    }
    let member = life.rng.choice(removable(&life.site)).context("no member can be removed")?;
    life.site.pass(life.site.time_to_discovery(member))?;
    let (size, mut options) = (size(&life.site, shard), String::new());
    if life.site.quorums[&shard] == size {
        if life.site.is_old {
            set_quorum(life, shard, majority(size - 1))?;
        } else {
            options = format!("--quorum {}", majority(size - 1));
        }
        life.site.quorums.insert(shard, majority(size - 1));
    }
    life.site.quorate(shard, &format!("members remove {} {options}", member.id))?;
    let mut machine = life.site.machines.remove(&member).context("the member has no machine")?;
    machine.stop_node()?;
    machine.destroy();
    follow_members(&mut life.site, shard, size)?;
    after_change(life, shard)
}

/// A quorum that was the majority stays the majority. In 0.1.7, the operator sees to that.
fn follow_members(site: &mut Site, shard: ShardId, size_before: u8) -> Result<()> {
    if site.quorums[&shard] == majority(size_before) {
        let quorum = majority(size(site, shard));
        site.quorums.insert(shard, quorum);
        if site.is_old {
            site.quorate(shard, &format!("quorum {quorum}"))?;
        }
    }
    Ok(())
}

fn start_with_join(site: &mut Site, member: Member, contact: &str, is_embedded: bool) -> Result<()> {
    let machine = site.add_machine(member)?;
    machine.is_embedded = is_embedded;
    machine.edit([("join", json!(contact)), ("listen-peers", json!(machine.peer_address))])?;
    site.start_node(member)
}

/// The operator sometimes puts off the update of the settings, as the manual lets those be outdated when a disk is
/// replaced. But it warns of a node that lists only itself.
fn after_change(life: &mut Life<'_, '_>, shard: ShardId) -> Result<()> {
    let lists_only_itself = |member| {
        let listed = life.site.machines[&member].settings.get("replica");
        listed.and_then(Value::as_array).is_some_and(|listed| listed.len() == 1)
    };
    if life.rng.bool() || life.site.members(shard).into_iter().any(lists_only_itself) {
        update_settings(&mut life.site, shard)?;
    }
    expect_well(&mut life.site)
}

pub(super) fn update_settings(site: &mut Site, shard: ShardId) -> Result<()> {
    let (quorum, replicas) = members_and_quorum(site, shard)?;
    for member in site.members(shard) {
        let machine = site.machine(member);
        if machine.listens_for_peers() {
            machine.edit([("quorum", json!(quorum)), ("replica", json!(replicas)), ("join", Value::Null)])?;
        }
    }
    Ok(())
}

pub(super) fn size(site: &Site, shard: ShardId) -> u8 {
    site.members(shard).len() as u8
}

fn majority(size: u8) -> u8 {
    size / 2 + 1
}
