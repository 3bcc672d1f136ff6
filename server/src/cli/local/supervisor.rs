//! Runs the nodes of a local cluster: waits until they serve, tells what happens to them, and stops them.

use std::io::{self, Write};
use std::path::Path;
use std::process;
use std::time::{Duration, Instant};

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::request::Consistency;
use quorate_protocol::{NodeId, Quorums};
use smol::Timer;

use super::process::{NodeProcess, PidFile};
use crate::cli::EXIT_FAILURE;
use crate::cli::log_output::{Failure, LogOutput};
use crate::cli::signals::stop_request;
use crate::server::probe::{self, LOCAL_PATIENCE, Probe};

/// The pause between two looks at the nodes.
const PAUSE: Duration = Duration::from_millis(100);

/// How long the nodes may take to recover their data and elect a leader.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// After this time of a start, the user is told what it waits for.
const START_PATIENCE: Duration = Duration::from_secs(5);

/// A node that has not stopped after this time is killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// How long SIGUSR1 waits for a node to end. A script sends it directly after `kill`, when the node still runs.
const RESTART_PATIENCE: Duration = Duration::from_secs(5);

struct Supervisor<'a> {
    nodes: Vec<NodeProcess>,
    leader_file: PidFile,
    log: &'a LogOutput,
}

/// Runs the nodes until this process is told to stop. Fails only before the cluster serves.
pub(super) fn run(
    nodes: Vec<NodeProcess>,
    quorums: Quorums,
    data: &Path,
    log: &LogOutput,
) -> Result<(), Failure> {
    let no_signals = |error| (format!("cannot wait for signals: {error}"), EXIT_FAILURE);
    let stop = stop_request(log, "acknowledged writes are kept").map_err(no_signals)?;
    let restarts = Signals::new([Signal::Usr1]).map_err(no_signals)?;
    let own_file = PidFile(data.join("local.pid"));
    own_file.write(process::id())?;
    let mut supervisor = Supervisor { nodes, leader_file: PidFile(data.join("leader.pid")), log };
    let stopped = async {
        stop.await;
        Ok(())
    };
    let running = async {
        let leader = supervisor.start().await?;
        supervisor.record(Some(leader));
        let mut out = io::stdout();
        let printed =
            out.write_all(supervisor.overview(quorums, leader).as_bytes()).and_then(|()| out.flush());
        printed.map_err(|error| (format!("cannot print how to reach the cluster: {error}"), EXIT_FAILURE))?;
        supervisor.watch(leader, restarts).await
    };
    smol::block_on(future::or(stopped, running))?;
    smol::block_on(supervisor.stop());
    Ok(())
}

impl Supervisor<'_> {
    /// Starts all nodes, and returns the leader once the cluster takes writes.
    async fn start(&mut self) -> Result<NodeId, Failure> {
        self.nodes.iter_mut().try_for_each(|node| node.start().map(drop))?;
        let (began, mut has_told) = (Instant::now(), false);
        loop {
            Timer::after(PAUSE).await;
            let serving = self.serving().await;
            if let Some(failure) = self.nodes.iter_mut().find_map(NodeProcess::ended) {
                return Err(failure);
            }
            let why = match serving {
                Ok(leader) => return Ok(leader),
                Err(why) => format!("({why}): see {}", self.nodes[0].log.display()),
            };
            if began.elapsed() >= START_DEADLINE {
                let seconds = START_DEADLINE.as_secs();
                return Err((format!("the cluster takes no writes after {seconds} s {why}"), EXIT_FAILURE));
            }
            if began.elapsed() >= START_PATIENCE && !std::mem::replace(&mut has_told, true) {
                self.log.say(&format!("still waiting for the cluster {why}"));
            }
        }
    }

    /// The leader, if all nodes answer and it has committed an entry.
    async fn serving(&self) -> Result<NodeId, String> {
        for node in &self.nodes {
            let answer = Probe::connect(node.address(), None, LOCAL_PATIENCE).await;
            answer.map_err(|error| format!("node {}: {error}", node.id))?;
        }
        let leader = self.leader().await.ok_or("no node leads")?;
        // A member that was added by hand may lead, too. This process connects only to its own nodes.
        if let Some(node) = self.node(leader) {
            let answer = probe::read(node.address(), None, Consistency::Linearizable).await;
            answer.map_err(|error| format!("node {leader}: {error}"))?;
        }
        Ok(leader)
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

    /// Tells when a node ends or another one leads, and starts dead nodes on request. Never returns.
    async fn watch(&mut self, mut told: NodeId, mut restarts: Signals) -> Result<(), Failure> {
        let (mut restart_until, mut recorded) = (Instant::now(), self.pid_of(Some(told)));
        loop {
            Timer::after(PAUSE).await;
            for (how, _) in self.nodes.iter_mut().filter_map(NodeProcess::ended) {
                self.log.say(&format!("{how}: 'kill -USR1 {}' starts it again", process::id()));
            }
            if future::poll_once(restarts.next()).await.is_some() {
                restart_until = Instant::now() + RESTART_PATIENCE;
            }
            if Instant::now() < restart_until && self.restart() {
                restart_until = Instant::now();
            }
            let leader = self.leader().await;
            if recorded != self.pid_of(leader) {
                recorded = self.pid_of(leader);
                self.record(leader);
            }
            if let Some(leader) = leader.filter(|leader| *leader != told) {
                self.log.say(&format!("node {leader} leads"));
                told = leader;
            }
        }
    }

    /// Starts the nodes that have ended. Returns whether there were any.
    fn restart(&mut self) -> bool {
        let dead = self.nodes.iter_mut().filter(|node| node.pid().is_none());
        let start = |node: &mut NodeProcess| match node.start() {
            Ok(pid) => self.log.say(&format!("node {} starts again, as process {pid}", node.id)),
            Err((why, _)) => self.log.say(&why),
        };
        dead.map(start).count() > 0
    }

    /// Gives the nodes time to stop cleanly. Those that still run afterwards are killed when they are dropped.
    async fn stop(&mut self) {
        self.nodes.iter().for_each(NodeProcess::ask_to_stop);
        let deadline = Instant::now() + STOP_DEADLINE;
        while !self.nodes.is_empty() && Instant::now() < deadline {
            Timer::after(PAUSE).await;
            self.nodes.retain_mut(|node| node.ended().is_none() && node.pid().is_some());
        }
    }

    /// Keeps the leader's process id in its file, which is absent while none of these processes leads.
    fn record(&self, leader: Option<NodeId>) {
        self.leader_file.remove();
        if let Some(Err((why, _))) = self.pid_of(leader).map(|pid| self.leader_file.write(pid)) {
            self.log.say(&why);
        }
    }

    fn node(&self, id: NodeId) -> Option<&NodeProcess> {
        self.nodes.iter().find(|node| node.id == id)
    }

    fn pid_of(&self, id: Option<NodeId>) -> Option<u32> {
        self.node(id?)?.pid()
    }

    /// How to reach the cluster, and what to try with it.
    fn overview(&self, quorums: Quorums, leader: NodeId) -> String {
        let pid = |node: &NodeProcess| node.pid().unwrap_or_default();
        let row = |node: &NodeProcess| {
            format!("{:<6}{:<17}{:<9}{}\n", node.id.get(), node.address(), pid(node), node.log.display())
        };
        let rows: String = self.nodes.iter().map(row).collect();
        let servers: Vec<_> = self.nodes.iter().map(|node| node.address().to_string()).collect();
        let victim = self.node(leader).unwrap_or(&self.nodes[0]);
        format!(
            "Node {leader} leads. A write is acknowledged when {n} of {m} nodes hold it.\n\n\
             node  clients          process  log\n\
             {rows}\n\
             export QUORATE_SERVERS={servers}\n\n\
             'kill -9 {victim_pid}' kills node {victim}, and 'kill -USR1 {own_pid}' starts it again.\n\
             Ctrl-C stops all nodes. Their data stays for the next start.\n",
            n = quorums.quorum(),
            m = quorums.replicas(),
            servers = servers.join(","),
            victim_pid = pid(victim),
            victim = victim.id,
            own_pid = process::id(),
        )
    }
}
