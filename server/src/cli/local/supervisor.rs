//! Runs the nodes of a local cluster: waits until they serve, tells what happens to them, and stops them.

use std::io::{self, Write};
use std::path::Path;
use std::process;
use std::time::{Duration, Instant};

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::request::Consistency;
use quorate_protocol::shard::unmark;
use quorate_protocol::{NodeId, Quorums};
use smol::Timer;

use super::process::{Group, Node, PidFile, Process};
use super::regions::Regions;
use super::shards::arrange;
use crate::cli::EXIT_FAILURE;
use crate::cli::log_output::{Failure, LogOutput};
use crate::cli::signals::stop_request;
use crate::serve::server::probe::{self, LOCAL_PATIENCE, Probe};

/// The pause between two looks at the nodes.
const NODE_CHECK_PAUSE: Duration = Duration::from_millis(100);

/// How long the nodes may take to recover their data and elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// After this time of a start, the user is told what it waits for.
const START_PATIENCE: Duration = Duration::from_secs(5);

/// A node that has not stopped after this time is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long SIGUSR1 waits for a node to end. A script sends it directly after `kill`, when the node still runs.
const RESTART_PATIENCE: Duration = Duration::from_secs(5);

struct Supervisor<'a> {
    clusters: Vec<Cluster>,
    regions: Option<Regions>,
    log: &'a LogOutput,
}

/// The nodes of one group.
pub(super) struct Cluster {
    pub(super) group: Group,
    nodes: Vec<Node>,
    quorums: Quorums,
    /// The leader that the user was last told.
    told: NodeId,
    leader_file: PidFile,
    /// The process id in that file.
    recorded: Option<u32>,
}

/// Runs the nodes until this process is told to stop. Fails only before the cluster serves.
pub(super) fn run(clusters: Vec<Cluster>, is_new: bool, data: &Path, log: &LogOutput) -> Result<(), Failure> {
    let no_signals = |error| (format!("cannot wait for signals: {error}"), EXIT_FAILURE);
    let stop = stop_request(log, "acknowledged writes are kept").map_err(no_signals)?;
    let restarts = Signals::new([Signal::Usr1]).map_err(no_signals)?;
    let own_file = PidFile(data.join("local.pid"));
    own_file.write(process::id())?;
    let mut supervisor = Supervisor { regions: Regions::new(&clusters, data)?, clusters, log };
    let stopped = async {
        stop.await;
        Ok(())
    };
    let running = async {
        let mut advice = supervisor.start(is_new).await?;
        if let Some(regions) = &mut supervisor.regions {
            advice = regions.start(log).await?;
        }
        let mut out = io::stdout();
        let printed = out.write_all(supervisor.overview(&advice).as_bytes()).and_then(|()| out.flush());
        printed.map_err(|error| (format!("cannot print how to reach the cluster: {error}"), EXIT_FAILURE))?;
        supervisor.watch(restarts).await
    };
    smol::block_on(future::or(stopped, running))?;
    smol::block_on(supervisor.stop());
    Ok(())
}

impl Supervisor<'_> {
    /// Starts all nodes, and waits until each shard takes writes. Returns what to do about the shards.
    async fn start(&mut self, is_new: bool) -> Result<String, Failure> {
        self.clusters
            .iter_mut()
            .flat_map(|cluster| &mut cluster.nodes)
            .try_for_each(|node| node.process.start().map(drop))?;
        let (began, mut has_told) = (Instant::now(), false);
        loop {
            Timer::after(NODE_CHECK_PAUSE).await;
            let serving = self.serving(is_new).await;
            if let Some(failure) = self.processes().find_map(Process::ended) {
                return Err(failure);
            }
            let why = match serving {
                Ok(advice) => return Ok(advice),
                Err((why, at)) => {
                    format!("({why}): see {}", self.clusters[at].nodes[0].process.log.display())
                }
            };
            if began.elapsed() >= START_TIMEOUT {
                let seconds = START_TIMEOUT.as_secs();
                return Err((format!("the cluster takes no writes after {seconds} s {why}"), EXIT_FAILURE));
            }
            if began.elapsed() >= START_PATIENCE && !std::mem::replace(&mut has_told, true) {
                self.log.say(&format!("still waiting for the cluster {why}"));
            }
        }
    }

    /// What to do about the shards, if all of them serve. An error has the position of its shard.
    async fn serving(&mut self, is_new: bool) -> Result<String, (String, usize)> {
        let (mut leaders, mut has_shards) = (Vec::new(), self.clusters.len() > 1 && self.regions.is_none());
        for (at, shard) in self.clusters.iter_mut().enumerate() {
            has_shards |= shard.serving().await.map_err(|why| (why, at))?;
            shard.record_leader_pid(Some(shard.told), self.log);
            leaders.push(shard.leader_or_first_node().address());
        }
        if !has_shards {
            return Ok(String::new());
        }
        arrange(&leaders, is_new).await.map_err(|error| (format!("the shards: {error}"), 0))
    }

    /// Tells when a node ends or another one leads, and starts dead nodes on request. Never returns.
    async fn watch(&mut self, mut restarts: Signals) -> Result<(), Failure> {
        let (mut restart_until, log) = (Instant::now(), self.log);
        loop {
            Timer::after(NODE_CHECK_PAUSE).await;
            for (how, _) in self.processes().filter_map(Process::ended) {
                log.say(&format!("{how}: 'kill -USR1 {}' starts it again", process::id()));
            }
            if future::poll_once(restarts.next()).await.is_some() {
                restart_until = Instant::now() + RESTART_PATIENCE;
            }
            if Instant::now() < restart_until && self.restart() {
                restart_until = Instant::now();
            }
            for shard in &mut self.clusters {
                let leader = shard.leader().await;
                shard.record_leader_pid(leader, log);
                if let Some(leader) = leader.filter(|leader| *leader != shard.told) {
                    log.say(&format!("{} leads", shard.group.name(leader)));
                    shard.told = leader;
                }
            }
        }
    }

    /// Starts the nodes that have ended. Returns whether there were any.
    fn restart(&mut self) -> bool {
        let log = self.log;
        let start = |node: &mut Process| match node.start() {
            Ok(pid) => log.say(&format!("{} starts again, as process {pid}", node.name)),
            Err((why, _)) => log.say(&why),
        };
        self.processes().filter(|node| node.pid().is_none()).map(start).count() > 0
    }

    /// Gives the nodes time to stop cleanly. Those that still run afterwards are killed when they are dropped.
    async fn stop(&mut self) {
        self.processes().for_each(|node| node.ask_to_stop());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.processes().any(|node| node.ended().is_none() && node.pid().is_some())
            && Instant::now() < deadline
        {
            Timer::after(NODE_CHECK_PAUSE).await;
        }
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        let nodes =
            self.clusters.iter_mut().flat_map(|cluster| &mut cluster.nodes).map(|node| &mut node.process);
        nodes.chain(self.regions.iter_mut().flat_map(|regions| &mut regions.replicators))
    }

    /// How to reach the cluster, and what to try with it.
    fn overview(&self, advice: &str) -> String {
        let title = |cluster: &Cluster| match cluster.group {
            _ if self.clusters.len() == 1 => String::new(),
            Group::Shard(number) => format!("Shard {number}\n"),
            Group::Region(number) => format!("Region r{number}\n"),
        };
        let tables: String = self.clusters.iter().map(|shard| title(shard) + &shard.table()).collect();
        let is_sharded = self.clusters.iter().any(|cluster| matches!(cluster.group, Group::Shard(2..)));
        let flags = if is_sharded { " --order slot --split-across-slots" } else { "" };
        let victim = self.clusters[0].leader_or_first_node();
        format!(
            "{tables}export QUORATE_SERVERS={servers}\n\n\
             For Redis libraries, run this in another terminal:\n  quorate redis --servers {servers}{flags}\n\n\
             {advice}'kill -9 {victim_pid}' kills node {victim}, and 'kill -USR1 {own_pid}' starts it again.\n\
             Ctrl-C stops all nodes. Their data stays for the next start.\n",
            servers = self.clusters[0].servers(),
            victim_pid = victim.process.pid().unwrap_or_default(),
            victim = victim.id,
            own_pid = process::id(),
        )
    }
}

impl Cluster {
    pub(super) fn new(group: Group, nodes: Vec<Node>, quorums: Quorums, data: &Path) -> Self {
        let leader_file = PidFile(group.path(data, "leader.pid"));
        Self { group, told: nodes[0].id, nodes, quorums, leader_file, recorded: None }
    }

    /// The addresses for clients, with commas between them.
    pub(super) fn servers(&self) -> String {
        self.nodes.iter().map(|node| node.address().to_string()).collect::<Vec<_>>().join(",")
    }

    /// Finds the leader, if all nodes answer and it has committed an entry. Returns whether it knows that other shards
    /// have slots.
    async fn serving(&mut self) -> Result<bool, String> {
        for node in &self.nodes {
            let answer = Probe::connect(node.address(), None, LOCAL_PATIENCE).await;
            answer.map_err(|error| format!("{}: {error}", node.process.name))?;
        }
        self.told = self.leader().await.ok_or("no node leads")?;
        // A member that was added by hand may lead, too. This process connects only to its own nodes.
        let Some(node) = self.node(self.told) else { return Ok(false) };
        let answer = probe::read(node.address(), None, Consistency::Linearizable).await;
        Ok(unmark(answer.map_err(|error| format!("{}: {error}", node.process.name))?.term).1.is_some())
    }

    /// The leader, according to the first node that knows one. No request is sent, so metrics count none.
    async fn leader(&self) -> Option<NodeId> {
        for node in &self.nodes {
            if let Ok(probe) = Probe::connect(node.address(), None, LOCAL_PATIENCE).await
                && let Some(NodeAddress { node: leader, .. }) = probe.welcome.leader
            {
                return Some(leader);
            }
        }
        None
    }

    /// Keeps the leader's process id in its file, which is absent while none of these processes leads.
    fn record_leader_pid(&mut self, leader: Option<NodeId>, log: &LogOutput) {
        let pid = leader.and_then(|leader| self.node(leader)?.process.pid());
        if std::mem::replace(&mut self.recorded, pid) != pid {
            self.leader_file.remove();
            if let Some(Err((why, _))) = pid.map(|pid| self.leader_file.write(pid)) {
                log.say(&why);
            }
        }
    }

    fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The leader, or the first node if the leader is none of these processes.
    fn leader_or_first_node(&self) -> &Node {
        self.node(self.told).unwrap_or(&self.nodes[0])
    }

    fn table(&self) -> String {
        let row = |node: &Node| {
            let pid = node.process.pid().unwrap_or_default();
            format!("{:<6}{:<17}{pid:<9}{}\n", node.id.get(), node.address(), node.process.log.display())
        };
        let rows: String = self.nodes.iter().map(row).collect();
        let leader = self.told;
        let n = self.quorums.quorum();
        let m = self.quorums.replicas();
        format!(
            "Node {leader} leads. A write is acknowledged when {n} of {m} nodes hold it.\n\n\
             node  clients          process  log\n\
             {rows}\n"
        )
    }
}
