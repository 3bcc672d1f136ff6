//! The procedures of the manual, and their order. Each makes the cluster that it needs out of the one that it finds,
//! and ends with one that is well. Where the manual of 0.1.7 differs, `Site::is_old` chooses its steps.

mod access;
mod backups;
mod members;
mod nodes;
mod shards;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_protocol::shard::ShardId;
use serde_json::Value;

use super::Life;
use super::site::{FIRST_SHARD, Member, Site};

#[derive(Clone, Copy)]
struct Procedure {
    name: &'static str,
    act: fn(&mut Life<'_, '_>) -> Result<()>,
    time: Time,
}

/// When a procedure can happen.
#[derive(Clone, Copy, PartialEq)]
enum Time {
    Always,
    /// The previous release has known faults in it, or is not the one that the test can embed.
    AfterUpgrade,
    /// It also restarts all nodes.
    AfterUpgradeInYouth,
}

const fn procedure(name: &'static str, act: fn(&mut Life<'_, '_>) -> Result<()>, time: Time) -> Procedure {
    Procedure { name, act, time }
}

/// Once the programs under test are installed, this is only a rolling restart.
const UPGRADE: Procedure = procedure("upgrade", nodes::upgrade, Time::AfterUpgradeInYouth);
const GROW: Procedure = procedure("grow", members::grow, Time::Always);
const EMBED: Procedure = procedure("embed a node", nodes::embed, Time::AfterUpgrade);
const DEAD_DISK: Procedure = procedure("dead disk", nodes::replace_disk, Time::AfterUpgrade);
const RESTORE: Procedure = procedure("restore", backups::restore_newest, Time::AfterUpgradeInYouth);
const ROTATE_TOKENS: Procedure = procedure("rotate tokens", access::rotate_tokens, Time::Always);

const ALL: [Procedure; 15] = [
    UPGRADE,
    GROW,
    EMBED,
    DEAD_DISK,
    RESTORE,
    ROTATE_TOKENS,
    procedure("shrink", members::shrink, Time::Always),
    procedure("change n", members::change_quorum, Time::Always),
    procedure("move a node", members::move_node, Time::Always),
    procedure("dead machine", members::replace_machine, Time::Always),
    procedure("crash", nodes::crash, Time::Always),
    procedure("renew certificates", access::renew_certificates, Time::Always),
    procedure("add or remove a shard", shards::add_or_remove, Time::Always),
    procedure("undo a delete", backups::undo, Time::Always),
    procedure("restore twice", backups::restore_too_far_back_and_again, Time::AfterUpgradeInYouth),
];

const SAMPLE: [Procedure; 5] = [GROW, EMBED, ROTATE_TOKENS, RESTORE, DEAD_DISK];

/// The longest time between two procedures in a run of several rounds.
const CALM_MAX: Duration = Duration::from_secs(30);

pub(super) fn live(life: &mut Life<'_, '_>, is_sample: bool) -> Result<()> {
    let (began, time) = (Instant::now(), life.plan.time);
    nodes::deploy(life).context("deploy")?;
    let mut order = life.rng.fork();
    loop {
        let mut round = ALL;
        order.shuffle(&mut round);
        if life.site.installed.directory != life.programs.directory {
            // The procedures that need the upgrade come right after it.
            let upgrade = round.iter().position(|procedure| procedure.name == UPGRADE.name).unwrap_or(0);
            round[..=upgrade].rotate_right(1);
            round[..=upgrade].sort_by_key(|procedure| procedure.time != Time::Always);
        }
        for procedure in if is_sample { &SAMPLE[..] } else { &round } {
            if !time.is_zero() && began.elapsed() > time {
                break;
            }
            if !time.is_zero() && began.elapsed() > time / 2 && life.site.veteran.is_none() {
                backups::delete_leftovers(&mut life.site);
                life.site.veteran = Some(nodes::choose_veteran(life)?);
            }
            if procedure.time == Time::AfterUpgradeInYouth && life.site.veteran.is_some() {
                continue;
            }
            procedure.follow(life)?;
            life.site.pass(CALM_MAX.min(time / 100).mul_f64(order.f64()))?;
        }
        if began.elapsed() > time {
            let journal = life.journal;
            life.site.wait_until("all kinds of work are done", |_| Ok(is_sample || journal.is_complete()))?;
            return life.stop_applications();
        }
    }
}

impl Procedure {
    fn follow(self, life: &mut Life<'_, '_>) -> Result<()> {
        let began = Instant::now();
        life.journal.begin_event(self.name);
        life.site.note(&format!("# {}", self.name))?;
        (self.act)(life).and_then(|()| expect_well(&mut life.site))?;
        let shape = |(shard, n): (&ShardId, &u8)| format!("{n} of {}", life.site.members(*shard).len());
        let shapes = Vec::from_iter(life.site.quorums.iter().map(shape)).join(" and ");
        println!("seed {}: {}, in {:.0?}: {shapes}", life.plan.seed, self.name, began.elapsed());
        if life.running.as_ref().is_some_and(|running| running.has_failed()) {
            life.stop_applications()?;
        }
        Ok(())
    }
}

/// Waits until `status` says `well`. Each shard must then have the members and the n that the manual promises.
fn expect_well(site: &mut Site) -> Result<()> {
    for shard in site.shards() {
        site.quorate(shard, "wait")?;
        site.repeat_until(&site.line(shard, "status"), |printed| printed.starts_with("well"))?;
        let expected = (site.quorums[&shard], replicas(site, shard));
        let found = members_and_quorum(site, shard)?;
        // A single node may have no address for other nodes.
        let has_peers = site.machines[&site.members(shard)[0]].listens_for_peers();
        ensure!(found == expected || !has_peers, "shard {shard} has {found:?}, not {expected:?}");
    }
    Ok(())
}

/// The members as `ID=HOST:PORT`.
fn replicas(site: &Site, shard: ShardId) -> Vec<String> {
    site.members(shard).into_iter().map(|member| replica(site, member)).collect()
}

fn replica(site: &Site, member: Member) -> String {
    format!("{}={}", member.id, site.machines[&member].peer_address)
}

fn members_and_quorum(site: &mut Site, shard: ShardId) -> Result<(u8, Vec<String>)> {
    let listing: Value = serde_json::from_str(&site.quorate(shard, "members --format json 2> /dev/null")?)?;
    let members = listing["members"].as_array().context("no members are listed")?;
    let voters = members.iter().filter(|member| member["role"] == "voter");
    let replica = |member: &Value| format!("{}={}", member["node"], member["address"].as_str().unwrap_or(""));
    Ok((serde_json::from_value(listing["quorum"].clone())?, voters.map(replica).collect()))
}

impl Life<'_, '_> {
    fn any_shard(&mut self) -> ShardId {
        self.rng.choice(self.site.shards()).unwrap_or(FIRST_SHARD)
    }

    /// A member whose node may be stopped, in a shard that survives its loss.
    fn any_victim(&mut self) -> Result<Member> {
        let shard = self.any_shard();
        members::make_resilient(self, shard)?;
        let mut members = self.site.members(shard);
        members.retain(|member| Some(*member) != self.site.veteran);
        self.rng.choice(members).context("the shard has no other member than the veteran")
    }
}

/// The word after this label in a message, without the punctuation around it.
fn word_after<'a>(message: &'a str, label: &str) -> Result<&'a str> {
    let word = message.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(word
        .with_context(|| format!("\"{label}\" is missing in: {message}"))?
        .trim_end_matches([':', ',', ';']))
}
