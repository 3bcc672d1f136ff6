//! [`Site`]: all clusters and backups that a run has made.
//!
//! A cluster is known by its place in the list, as in `c3`. Shards that have come to serve together are a *world*.
//! The first shards are one, and each repaired copy is another.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::RangeFrom;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_protocol::shard::ShardId;

use super::super::programs::{Process, Programs};
use super::unequal::Difference;
use super::view::{Seal, View};
use crate::support::{WAIT_MAX, text};

pub(super) const POLL: Duration = Duration::from_millis(5);

/// Whoever listens at this port has the whole loopback address, as among the clusters of the harness.
const RESERVING_PORT: u16 = 7400;

/// Small nodes, which put up with a busy machine.
pub(super) const OPTIONS: &str = "--trust-network --segment-mib=1 --memory-mib=16 --watch-history-mib=1 --busy-poll-us=0 --heartbeat-ms=200 \
                       --election-timeout-ms=3000 --disk-stall-ms=30000 --disk-timeout-ms=600000";

pub(super) struct Site<'a> {
    programs: &'a Programs,
    directory: PathBuf,
    host: String,
    _reservation: TcpListener,
    ports: RangeFrom<u16>,
    pub(super) clusters: Vec<Cluster>,
    pub(super) backups: Vec<Backup>,
    /// The world that the operator wants to keep.
    pub(super) home: usize,
    /// The addresses that nodes have left for good.
    pub(super) stale: Vec<String>,
    /// The administrator's token.
    pub(super) token: String,
    /// All that has happened.
    pub(super) schedule: Vec<String>,
}

pub(super) struct Cluster {
    /// Empty if the cluster is lost.
    pub(super) nodes: Vec<Node>,
    /// The last view while it ran.
    pub(super) view: View,
    seal: Seal,
    /// The first cluster of its world; none until it has joined one.
    pub(super) world: Option<usize>,
    /// What its backup has held.
    pub(super) restored: Option<View>,
    /// The users whose removal its data has seen.
    pub(super) removals: BTreeSet<String>,
    pub(super) difference: Option<Difference>,
}

pub(super) struct Node {
    pub(super) id: u8,
    pub(super) address: String,
    pub(super) peer_address: String,
    data: String,
    options: String,
    process: Option<Process>,
}

#[derive(Clone)]
pub(super) struct Backup {
    pub(super) view: View,
    name: String,
    removals: BTreeSet<String>,
}

impl Cluster {
    pub(super) fn runs(&self) -> bool {
        self.nodes.iter().any(|node| node.process.is_some())
    }

    pub(super) fn is_at(&self, addresses: &[String]) -> bool {
        self.nodes.iter().any(|node| addresses.contains(&node.address))
    }
}

impl<'a> Site<'a> {
    pub(super) fn new(programs: &'a Programs, directory: PathBuf) -> Result<Self> {
        let reservation = reserve_host()?;
        Ok(Self {
            programs,
            directory,
            host: reservation.local_addr()?.ip().to_string(),
            _reservation: reservation,
            ports: 10_001..,
            clusters: Vec::new(),
            backups: Vec::new(),
            home: 0,
            stale: Vec::new(),
            token: String::new(),
            schedule: Vec::new(),
        })
    }

    /// Those of the clusters that are not lost for which a condition holds.
    pub(super) fn all(&self, holds: impl Fn(&Cluster) -> bool) -> Vec<usize> {
        let chosen = self
            .clusters
            .iter()
            .enumerate()
            .filter(|(_, cluster)| !cluster.nodes.is_empty() && holds(cluster));
        chosen.map(|(at, _)| at).collect()
    }

    /// The present shards of the operator's world that run.
    pub(super) fn shards(&self) -> Vec<usize> {
        self.all(|cluster| cluster.runs() && cluster.world == Some(self.home) && self.is_current(cluster))
    }

    /// Whether a cluster is a shard that its world has neither removed nor replaced.
    pub(super) fn is_current(&self, cluster: &Cluster) -> bool {
        let version = |by: &Cluster| by.view.location(cluster.view.shard).map(|location| location.version);
        let knows_better = |by: &Cluster| {
            by.world == cluster.world && version(by) >= version(cluster) && !by.view.names(&cluster.view)
        };
        cluster.view.is_shard() && self.all(knows_better).is_empty()
    }

    pub(super) fn addresses(&self, clusters: &[usize]) -> Vec<String> {
        clusters.iter().flat_map(|at| &self.clusters[*at].nodes).map(|node| node.address.clone()).collect()
    }

    /// Starts an empty cluster.
    pub(super) fn create(&mut self, shard: ShardId) -> Result<usize> {
        let node = self.node(shard, None);
        self.found(node, &format!("an empty shard {shard}"))
    }

    pub(super) fn unused_number(&self) -> ShardId {
        self.clusters.iter().map(|cluster| cluster.view.shard).fold(2, ShardId::max) + 1
    }

    /// Starts an empty cluster that is unlike the others. It cannot be started again.
    pub(super) fn create_unequal(&mut self, shard: ShardId, difference: Difference) -> Result<usize> {
        let mut nodes =
            Vec::from_iter((1..=difference.nodes()).map(|id| Node { id, ..self.node(shard, None) }));
        let mut options = format!("--shard={shard} --quorum={} {OPTIONS}", nodes.len().min(2));
        options.extend(nodes.iter().map(|node| format!(" --replica={}={}", node.id, node.peer_address)));
        if difference == Difference::AdvertisesClosedPort {
            options += &format!(" --advertise={}", self.new_address());
        }
        for Node { id, address, data, process, .. } in &mut nodes {
            let mut command = self.command("/usr/bin/env", "");
            command.args(difference.wrapper(data)).arg(self.programs.directory.join("quorate-server"));
            command.args(format!("--id={id} --listen={address} --data={data} {options}").split_whitespace());
            *process = Some(Process::start(&mut command, self.directory.join(format!("{data}.log")))?);
        }
        if difference == Difference::DeadNode {
            self.view(&nodes)?;
            let follower = nodes.iter().position(|node| View::take(&node.address, &self.token).is_err());
            nodes.remove(follower.context("all nodes lead")?);
        }
        self.enter(nodes, Some(difference), &format!("an empty shard {shard} that differs: {difference:?}"))
    }

    pub(super) fn back_up(&mut self, at: usize) -> Result<Backup> {
        let (name, cluster) = (format!("backup-{}", self.schedule.len()), &self.clusters[at]);
        self.tool(&format!("backup {} {name}", cluster.nodes[0].data))?;
        let backup = Backup { view: cluster.view.clone(), name, removals: cluster.removals.clone() };
        self.note(format!("{} of c{at}", backup.name));
        self.backups.push(backup.clone());
        Ok(backup)
    }

    /// Starts a cluster from a backup.
    pub(super) fn restore(&mut self, backup: Backup, with_users: bool) -> Result<usize> {
        let Backup { view, name, removals } = backup;
        let (node, flag) = (self.node(view.shard, None), if with_users { "" } else { " --without-users" });
        self.tool(&format!("restore {name}{flag} {}", node.options))?;
        let at = self.found(node, &format!("shard {} from {name}{flag}", view.shard))?;
        self.clusters[at].restored = Some(view);
        self.clusters[at].removals.extend(removals.into_iter().filter(|_| with_users));
        Ok(at)
    }

    /// Starts a node that waits for `members add`.
    pub(super) fn add_node(&mut self, at: usize) -> Result<&Node> {
        let mut node = self.node(self.clusters[at].view.shard, Some(at));
        node.process = Some(self.launch(&node)?);
        self.clusters[at].nodes.push(node);
        Ok(&self.clusters[at].nodes[1])
    }

    pub(super) fn drop_oldest_node(&mut self, at: usize) {
        self.stale.push(self.clusters[at].nodes.remove(0).address);
    }

    pub(super) fn stop(&mut self, at: usize) {
        self.note(format!("c{at} stops"));
        self.clusters[at].nodes[0].process = None;
    }

    pub(super) fn start(&mut self, at: usize) -> Result<()> {
        self.note(format!("c{at} starts at {}", self.clusters[at].nodes[0].address));
        self.clusters[at].nodes[0].process = Some(self.launch(&self.clusters[at].nodes[0])?);
        let (view, earlier) = (self.view(&self.clusters[at].nodes)?.0, &self.clusters[at].view);
        ensure!(view == *earlier, "a restart has changed c{at} from {earlier:?} to {view:?}");
        Ok(())
    }

    /// Restarts a cluster with its data at a new address.
    pub(super) fn relocate(&mut self, at: usize) -> Result<()> {
        self.stop(at);
        let address = self.new_address();
        self.stale.push(std::mem::replace(&mut self.clusters[at].nodes[0].address, address));
        self.start(at)
    }

    pub(super) fn destroy(&mut self, at: usize) {
        self.note(format!("c{at} is gone"));
        self.stale.extend(self.clusters[at].nodes.drain(..).map(|node| node.address));
    }

    /// Takes new views, and returns the earlier ones.
    pub(super) fn observe(&mut self) -> Result<Vec<View>> {
        let before = Vec::from_iter(self.clusters.iter().map(|cluster| cluster.view.clone()));
        for at in self.all(Cluster::runs) {
            if !self.clusters[at].seal.is_intact() {
                (self.clusters[at].view, self.clusters[at].seal) = self.view(&self.clusters[at].nodes)?;
            }
        }
        for at in self.all(|cluster| cluster.world.is_none() && cluster.view.joined().is_some()) {
            let peers = self.clusters.iter().filter(|cluster| self.clusters[at].view.names(&cluster.view));
            self.clusters[at].world = peers.filter_map(|cluster| cluster.world).min().or(Some(at));
        }
        // A removed shard belongs to whichever world adds it again.
        for at in self.all(|cluster| cluster.view.is_shard()).into_iter().filter(|at| !before[*at].is_shard())
        {
            let view = &self.clusters[at].view;
            if let Some(peer) = before.iter().position(|earlier| earlier.is_shard() && view.names(earlier)) {
                self.clusters[at].world = self.clusters[peer].world;
            }
        }
        Ok(before)
    }

    /// Adds a line to the schedule, in which an address shows its cluster in the place of the host.
    pub(super) fn note(&mut self, mut line: String) {
        for at in 0..self.clusters.len() {
            for address in self.addresses(&[at]) {
                line = line.replace(&address, &address.replace(&self.host, &format!("c{at}")));
            }
        }
        self.schedule.push(line.replace(&self.host, "stale"));
    }

    pub(super) fn spawn(&self, program: &str, arguments: &str, log: &str) -> Result<Process> {
        Ok(Process::start(&mut self.command(program, arguments), self.directory.join(format!("{log}.log")))?)
    }

    fn command(&self, program: &str, arguments: &str) -> Command {
        let mut command = self.programs.command(program);
        command.current_dir(&self.directory).args(arguments.split_whitespace());
        command.envs((!self.token.is_empty()).then_some(("QUORATE_TOKEN", &self.token)));
        command
    }

    fn tool(&self, arguments: &str) -> Result<()> {
        let output = self.command("quorate-server", arguments).output()?;
        ensure!(output.status.success(), "`{arguments}` has failed: {}", text(&output.stderr));
        Ok(())
    }

    fn new_address(&mut self) -> String {
        format!("{}:{}", self.host, self.ports.next().unwrap())
    }

    fn node(&mut self, shard: ShardId, joins: Option<usize>) -> Node {
        let data = format!("node-{}", self.ports.start);
        let (address, peer_address) = (self.new_address(), self.new_address());
        let (id, cluster) = match joins.map(|at| &self.clusters[at].nodes[0]) {
            Some(old) => (old.id + 1, format!("--join={} --listen-peers={peer_address}", old.address)),
            None => (1, format!("--replica=1={peer_address} --quorum=1")),
        };
        let options = format!("--id={id} --data={data} --shard={shard} {cluster} {OPTIONS}");
        Node { id, address, peer_address, data, options, process: None }
    }

    fn launch(&self, node: &Node) -> Result<Process> {
        self.spawn("quorate-server", &format!("--listen={} {}", node.address, node.options), &node.data)
    }

    fn found(&mut self, mut node: Node, what: &str) -> Result<usize> {
        node.process = Some(self.launch(&node)?);
        self.enter(vec![node], None, what)
    }

    fn enter(&mut self, nodes: Vec<Node>, difference: Option<Difference>, what: &str) -> Result<usize> {
        let ((view, seal), at) = (self.view(&nodes)?, self.clusters.len());
        self.clusters.push(Cluster {
            nodes,
            view,
            seal,
            world: None,
            restored: None,
            removals: BTreeSet::new(),
            difference,
        });
        self.note(format!("c{at} starts as {what}"));
        Ok(at)
    }

    /// Waits until one of the nodes leads, and is at rest.
    fn view(&self, nodes: &[Node]) -> Result<(View, Seal)> {
        let began = Instant::now();
        for node in nodes.iter().cycle() {
            match View::take(&node.address, &self.token) {
                Err(_) if began.elapsed() < WAIT_MAX => thread::sleep(4 * POLL),
                view => return view,
            }
        }
        unreachable!("a cluster that runs has a node")
    }
}

/// Takes a loopback address that no other test uses.
pub(crate) fn reserve_host() -> Result<TcpListener> {
    let byte = || fastrand::u8(1..255);
    let reserve = |_| TcpListener::bind((Ipv4Addr::new(127, byte(), byte(), byte()), RESERVING_PORT)).ok();
    (0..8).find_map(reserve).context("no loopback address is free")
}
