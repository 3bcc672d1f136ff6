//! [`Operator`]: chooses commands, addresses and mishaps from a seed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use fastrand::Rng;
use quorate_client::Client;
use quorate_client::blocking::Wait;
use quorate_protocol::shard::{SLOTS, ShardId};

use super::shell::{Line, Shell};
use super::site::Cluster;
use super::unequal::{self, Difference};
use super::view::KEYS;
use crate::support::WAIT_MAX;
use crate::support::sample_or_all;

/// With this many shards, the operator removes one instead of adding one.
const SHARDS_MAX: usize = 4;

/// A write to a shard that is down waits for all of its time. The rules allow it to fail.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

/// This outlasts a run, unless a clock is wrong.
const TTL: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Operator<'a> {
    pub(super) shell: Shell<'a>,
    rng: Rng,
}

impl<'a> Operator<'a> {
    pub(super) fn new(shell: Shell<'a>, rng: Rng) -> Self {
        Self { shell, rng }
    }

    /// Makes two shards with keys, users and backups, without a mistake.
    pub(super) fn set_up(&mut self) -> Result<()> {
        let shell = &mut self.shell;
        let clusters = [shell.site.create(1)?, shell.site.create(2)?];
        let addresses = shell.site.addresses(&clusters);
        let line = |verb, arguments: &str| Line::new(addresses[..1].to_vec(), verb, arguments);
        let client = Client::builder().servers(addresses[..1].to_vec()).deadline(WAIT_MAX).connect()?;
        KEYS.into_iter().try_for_each(|key| client.set(key, "first").ttl(TTL).wait().map(drop))?;
        drop(client);
        shell.site.observe()?;
        // The clusters are observed after each command, also before the token is known.
        shell.succeed(line("users add", "anonymous --admin"))?;
        let printed = shell.succeed(line("users add", "root --admin"))?.printed;
        shell.site.token = printed.lines().find(|line| line.starts_with("root.")).context("no token")?.into();
        shell.succeed(line("users remove", "anonymous"))?;
        shell.succeed(line("users add", "user-0 --write=k"))?;
        shell.succeed(line("shards add", &addresses[1]))?;
        shell.succeed(line("shards rebalance", ""))?;
        self.back_up(clusters.into())
    }

    /// Works on sound shards, has a mishap, and works on.
    pub(super) fn make_mistakes(&mut self) -> Result<()> {
        // The sample needs no root. Another test has the small disk.
        let differences =
            [&Difference::UNPRIVILEGED[..], sample_or_all(&[][..], &[Difference::SmallDisk])].concat();
        if let Some(difference) = self.rng.choice(differences).filter(|_| self.rng.u8(..3) == 0) {
            self.try_out(difference)?;
        }
        (0..self.rng.u8(2..7)).try_for_each(|_| self.work())?;
        self.have_a_mishap()?;
        (0..self.rng.u8(3..9)).try_for_each(|_| match self.rng.u8(..10) {
            0 => self.have_a_mishap(),
            1 | 2 => self.start_an_old_cluster(),
            3 => self.repair(&[]),
            _ => self.work(),
        })
    }

    pub(super) fn try_out(&mut self, difference: Difference) -> Result<()> {
        unequal::try_out(&mut self.shell, difference, &mut self.rng)
    }

    /// Does away with some of the clusters that are no shards, and forgets the others.
    pub(super) fn tidy_up(&mut self) -> Result<()> {
        let (site, rng) = (&mut self.shell.site, &mut self.rng);
        site.all(|cluster| !site.is_current(cluster))
            .into_iter()
            .filter(|_| rng.bool())
            .for_each(|at| site.destroy(at));
        if site.backups.is_empty() || rng.bool() {
            self.back_up(self.shell.site.shards())?;
        }
        Ok(())
    }

    fn work(&mut self) -> Result<()> {
        let servers = self.servers();
        match self.rng.u8(..20) {
            0..3 => self.look(servers),
            3..6 => self.write(servers),
            6..9 if self.shell.site.shards().len() < SHARDS_MAX => self.add_a_shard(servers),
            6..9 => {
                let shard = self.number().to_string();
                self.fumble(Line::new(servers, "shards remove", &shard))
            }
            9 => self.change_members(servers),
            10 => {
                let shards = self.some(self.shell.site.shards());
                self.back_up(shards)
            }
            _ => {
                let line = self.change(servers);
                self.fumble(line)
            }
        }
    }

    fn have_a_mishap(&mut self) -> Result<()> {
        let shards = self.some(self.shell.site.shards());
        match self.rng.u8(..10) {
            0 | 1 => self.outage(),
            2 => {
                self.shell.journal.count("mishaps", "new addresses");
                shards.into_iter().try_for_each(|at| self.shell.site.relocate(at))
            }
            3 | 4 => self.drill(),
            _ => self.replace(shards),
        }
    }

    /// Lets a shard miss a change.
    fn outage(&mut self) -> Result<()> {
        let mut shards = self.shell.site.shards();
        self.rng.shuffle(&mut shards);
        let [down, up, ..] = shards[..] else { return Ok(()) };
        self.shell.journal.count("mishaps", "outage");
        self.shell.site.stop(down);
        let line = self.change(self.shell.site.addresses(&[up]));
        self.fumble(line)
    }

    /// Restores all shards beside the running ones, and uses the copy before and after its repair.
    fn drill(&mut self) -> Result<()> {
        self.shell.journal.count("mishaps", "drill");
        let copies =
            self.shell.site.shards().into_iter().map(|at| self.stand_in(at)).collect::<Result<Vec<_>>>()?;
        let servers = self.shell.site.addresses(&copies);
        if servers.is_empty() {
            return Ok(());
        }
        self.write(servers.clone())?;
        self.fumble(Line::new(servers.clone(), "shards repair", "--accept-empty"))?;
        self.write(servers.clone())?;
        let line = self.change(servers);
        self.fumble(line)
    }

    /// Takes shards for lost, although some of them are only down, or not even that.
    fn replace(&mut self, shards: Vec<usize>) -> Result<()> {
        self.shell.journal.count("mishaps", "lost shards");
        let mut heirs = Vec::new();
        for at in shards {
            match self.rng.u8(..8) {
                0 => {}
                1..4 => self.shell.site.destroy(at),
                _ => self.shell.site.stop(at),
            }
            heirs.push(self.stand_in(at)?);
        }
        self.repair(&heirs)
    }

    /// Starts a cluster with the number of another: mostly from its last backup, else from any, or empty.
    fn stand_in(&mut self, at: usize) -> Result<usize> {
        let site = &mut self.shell.site;
        let shard = site.clusters[at].view.shard;
        let mut backups =
            Vec::from_iter(site.backups.iter().filter(|backup| backup.view.shard == shard).cloned());
        let backup = match self.rng.u8(..8) {
            0 => None,
            1 | 2 => self.rng.choice(backups),
            _ => backups.pop(),
        };
        match backup {
            Some(backup) => site.restore(backup, self.rng.u8(..8) > 0),
            None => site.create(shard),
        }
    }

    fn repair(&mut self, heirs: &[usize]) -> Result<()> {
        let (mut servers, mut arguments) = (self.servers(), self.shell.site.addresses(heirs));
        if arguments.is_empty() {
            arguments = self.some(self.shell.site.addresses(&self.shell.site.all(Cluster::runs)));
        } else if self.rng.bool() {
            servers.splice(..0, arguments.clone());
        }
        arguments.extend(self.rng.bool().then(|| "--accept-empty".into()));
        self.fumble(Line::new(servers, "shards repair", &arguments.join(" ")))
    }

    fn start_an_old_cluster(&mut self) -> Result<()> {
        let Some(at) = self.rng.choice(self.shell.site.all(|cluster| !cluster.runs())) else {
            return self.work();
        };
        self.shell.site.start(at)?;
        self.look(self.shell.site.addresses(&[at]))
    }

    fn back_up(&mut self, shards: Vec<usize>) -> Result<()> {
        shards.into_iter().try_for_each(|at| self.shell.site.back_up(at).map(drop))
    }

    fn look(&mut self, servers: Vec<String>) -> Result<()> {
        let verb = if self.rng.u8(..4) == 0 { "status" } else { "shards" };
        self.shell.run_in_both_orders(Line::new(servers, verb, ""))
    }

    fn write(&mut self, servers: Vec<String>) -> Result<()> {
        let arguments = format!("{} value-{}", KEYS[self.rng.usize(..KEYS.len())], self.shell.commands);
        // A move may hold a write back until after the view, and the next command would get the blame.
        if self.shell.site.all(|cluster| cluster.runs() && cluster.view.is_moving()).is_empty() {
            self.shell.run(Line { timeout: WRITE_TIMEOUT, ..Line::new(servers, "set", &arguments) })?;
        }
        Ok(())
    }

    /// Adds a new cluster, whose number may be taken, or any that runs.
    fn add_a_shard(&mut self, servers: Vec<String>) -> Result<()> {
        let site = &mut self.shell.site;
        let highest = site.unused_number() - 1;
        let new = match self.rng.u8(..6) {
            0 | 1 => self.rng.choice(site.all(Cluster::runs)).context("no cluster runs")?,
            2 => site.create(self.rng.u16(2..=highest))?,
            _ => site.create(highest + 1)?,
        };
        let address = site.addresses(&[new]).join(" ");
        self.fumble(Line::new(servers.clone(), "shards add", &address))?;
        self.fumble(Line::new(servers, "shards rebalance", ""))
    }

    /// Gives a shard a new node, and removes the old one. The first attempts do not say which shard is meant.
    fn change_members(&mut self, servers: Vec<String>) -> Result<()> {
        let site = &mut self.shell.site;
        let Some(at) = self.rng.choice(site.shards()) else { return Ok(()) };
        let (own, old) = (site.addresses(&[at]), site.clusters[at].nodes[0].id.to_string());
        let new = site.add_node(at).map(|node| format!("{}={}", node.id, node.peer_address))?;
        for (verb, argument) in [("members add", new), ("members remove", old)] {
            if !self.shell.run(Line::new([&servers[..], &own[..]].concat(), verb, &argument))?.is_done() {
                self.shell.succeed(Line::new(own.clone(), verb, &argument))?;
            }
        }
        self.shell.site.drop_oldest_node(at);
        Ok(())
    }

    /// A change of slots or users.
    fn change(&mut self, servers: Vec<String>) -> Line {
        let (shard, site) = (self.number(), &self.shell.site);
        let users =
            site.clusters.iter().filter(|cluster| cluster.runs()).flat_map(|cluster| &cluster.view.users);
        let user = self.rng.choice(BTreeSet::from_iter(users.filter(|name| name.starts_with("user-"))));
        let (verb, arguments) = match (self.rng.u8(..12), user) {
            (0..3, _) => {
                let first = self.rng.u16(..SLOTS);
                ("shards move", format!("{first}-{} --to={shard}", self.rng.u16(first..SLOTS)))
            }
            (3, _) => ("shards rebalance", String::new()),
            (4 | 5, _) => ("shards remove", shard.to_string()),
            (6, _) => ("shards repair", String::new()),
            (7..10, Some(user)) => ("users remove", user.clone()),
            // No name is used twice, so a removed user has no reason to come back.
            _ => ("users add", format!("user-{} --write=k", self.shell.commands)),
        };
        Line::new(servers, verb, &arguments)
    }

    /// Runs a command that changes something, in one of the ways that people do.
    fn fumble(&mut self, line: Line) -> Result<()> {
        let servers = self.servers();
        match self.rng.u8(..10) {
            0 | 1 => self.shell.interrupt(line, self.rng.u64(1..8)),
            2 => self.shell.run_at_once([line.clone(), line]),
            3 => {
                let other = self.change(servers);
                self.shell.run_at_once([line, other])
            }
            4 | 5 => {
                self.shell.run_in_both_orders(line.clone().with("--dry-run"))?;
                self.shell.run(line).map(drop)
            }
            _ => self.shell.run(line).map(drop),
        }
    }

    /// Addresses for `--servers`. One of them answers, as a command would only wait otherwise.
    fn servers(&mut self) -> Vec<String> {
        let site = &self.shell.site;
        let (shards, running) = (site.shards(), site.all(Cluster::runs));
        let silent = [site.addresses(&site.all(|cluster| !cluster.runs())), site.stale.clone()].concat();
        let clusters = match self.rng.u8(..6) {
            0 => Vec::from_iter(self.rng.choice(running)),
            2.. if !shards.is_empty() => self.some(shards),
            _ => self.some(running),
        };
        let mut servers = self.shell.site.addresses(&clusters);
        servers.extend(self.rng.choice(silent).filter(|_| self.rng.u8(..4) == 0));
        self.rng.shuffle(&mut servers);
        servers
    }

    /// The number of a cluster, which need not be a shard.
    fn number(&mut self) -> ShardId {
        let site = &self.shell.site;
        self.rng.choice(site.all(|_| true)).map_or(1, |at| site.clusters[at].view.shard)
    }

    /// At least one of these, if there is any, in any order.
    fn some<T>(&mut self, mut all: Vec<T>) -> Vec<T> {
        self.rng.shuffle(&mut all);
        all.truncate(self.rng.usize(1..=all.len().max(1)));
        all
    }
}
