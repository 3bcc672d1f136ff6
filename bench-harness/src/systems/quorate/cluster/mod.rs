//! A cluster of real server processes on this machine.
//!
//! The harness measures such clusters, and tests inject faults into them. Every node is a separate process.
//! All nodes keep their data directories and log files in one directory, and the cluster has a loopback
//! address that no other cluster uses:
//!
//! ```text
//! DIRECTORY/node-1/       data of node 1
//! DIRECTORY/node-1.log    everything that node 1 has printed, restarts included
//! DIRECTORY/node-1.sync-delay    microseconds by which each sync is slowed, if any
//! DIRECTORY/node-1.volume        the limits that a fault has given its disk, if any
//! DIRECTORY/tls/          certificates, if the cluster uses TLS
//! ```
//!
//! With [`Cluster::start_in`], `node-1/` and the other data directories can be on different disks.
//!
//! The nodes reach each other directly, or through a [proxy](crate::systems::quorate::proxy) that can slow down and cut links.
//!
//! Invariants:
//! - a node keeps its addresses, its data and its links when it is killed, stopped or restarted;
//! - dropping a [`Cluster`] ends all its processes, even paused ones.
//!
//! Start nodes from a thread that lives longer than the cluster. If the nodes run the harness's executable,
//! the kernel kills them when the *thread* that started them ends.
//!
//! This module does not measure anything, and it removes a directory only to destroy or restore a disk.

mod certificates;
mod disk_loss;
mod faults;
mod program;
mod readiness;

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::Client;
use quorate_protocol::{Durability, Quorums};
use rustix::process::Signal;

use crate::systems::address::Reservation;
use crate::systems::directories::DataDirs;
use crate::systems::process::{self, Process};
use crate::systems::quorate::members::Members;
use crate::systems::quorate::proxy::Proxy;

pub use program::Program;

/// How long nodes may take to stop after SIGTERM before they are killed.
pub const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// The name of the directory with the certificates.
const TLS: &str = "tls";

/// How many lines of a node's log an error message shows.
const LOG_LINES: usize = 10;

/// How a cluster is started.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program that each node runs.
    pub program: Program,
    /// Number of replicas (m) and quorum (n).
    pub quorums: Quorums,
    /// Whether replicas sync entries to disk before they acknowledge them.
    pub durability: Durability,
    /// Number of the node that always leads. None if the nodes elect a leader.
    pub leader: Option<u8>,
    /// The cluster's name.
    pub name: String,
    /// The directory for data and logs. It must exist.
    pub directory: PathBuf,
    /// How nodes reach each other.
    pub links: Links,
}

/// How the nodes of a cluster reach each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Links {
    /// Directly over loopback.
    Direct,
    /// The nodes reach each other through a proxy in this process. The proxy can slow down and cut every
    /// link, and adds a hop to each message.
    Proxied {
        /// Seed of the random part of the delays.
        seed: u64,
    },
}

/// Running server processes, numbered from 1. Methods panic if the cluster has no node with the given number.
#[derive(Debug)]
pub struct Cluster {
    settings: Settings,
    data_dirs: DataDirs,
    reservation: Reservation,
    nodes: Vec<Node>,
    proxy: Option<Proxy>,
    /// The proxy between the clients and the nodes.
    front: Option<Proxy>,
}

#[derive(Debug)]
struct Node {
    id: u8,
    /// None if the node was stopped or killed on request.
    process: Option<Process>,
    /// False from the destruction of its disk until the repair.
    has_disk: bool,
    is_paused: bool,
}

impl Cluster {
    /// Starts all nodes. To wait until they take writes, call [`Cluster::wait_ready`].
    pub fn start(settings: Settings) -> anyhow::Result<Self> {
        Self::start_in(DataDirs::shared(&settings.directory), settings)
    }

    /// Like [`Cluster::start`], but the nodes keep their data in `data_dirs`. All other files stay in the directory of
    /// the settings.
    pub fn start_in(data_dirs: DataDirs, settings: Settings) -> anyhow::Result<Self> {
        let replicas = settings.quorums.replicas();
        if let Some(leader) = settings.leader
            && !(1..=replicas).contains(&leader)
        {
            bail!("node {leader} cannot lead: the cluster has nodes 1 to {replicas}");
        }
        if settings.program.has_tls {
            let made = certificates::make(&settings.name, replicas, &settings.directory.join(TLS));
            made.context("the harness cannot make TLS certificates for its cluster")?;
        }
        let reservation = Reservation::take(replicas)?;
        let nodes =
            (1..=replicas).map(|id| Node { id, process: None, has_disk: true, is_paused: false }).collect();
        let proxy = faults::start_proxy(&settings, &reservation)?;
        let front = faults::start_front(&settings, &reservation)?;
        let mut cluster = Self { settings, data_dirs, reservation, nodes, proxy, front };
        for id in 1..=replicas {
            let directory = cluster.data_directory(id);
            fs::create_dir_all(&directory)
                .with_context(|| format!("the directory {} cannot be created", directory.display()))?;
            cluster.restart(id)?;
        }
        Ok(cluster)
    }

    /// Number of replicas (m) and quorum (n).
    pub fn quorums(&self) -> Quorums {
        self.settings.quorums
    }

    /// The address at which a node serves clients.
    pub fn address(&self, node: u8) -> SocketAddr {
        self.assert_known(node);
        self.reservation.client(node)
    }

    /// The client addresses of all nodes, node 1 first.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| self.address(node.id)).collect()
    }

    /// The address at which a node answers HTTP requests, if [`Program::with_http`] has enabled them.
    pub fn http_address(&self, node: u8) -> SocketAddr {
        self.assert_known(node);
        self.reservation.http(node)
    }

    /// The address at which a node listens for the others.
    pub fn peer_address(&self, node: u8) -> SocketAddr {
        self.assert_known(node);
        self.reservation.peer(node)
    }

    /// The directory that holds a node's data.
    pub fn data_directory(&self, node: u8) -> PathBuf {
        self.data_dirs.of(node).join(format!("node-{node}"))
    }

    /// The file that holds a node's output.
    pub fn log(&self, node: u8) -> PathBuf {
        self.settings.directory.join(format!("node-{node}.log"))
    }

    /// The directory that holds data and logs.
    pub fn directory(&self) -> &Path {
        &self.settings.directory
    }

    /// The process id of a node. None if the node was stopped or killed.
    pub fn process_id(&self, node: u8) -> Option<u32> {
        self.nodes.iter().find(|known| known.id == node)?.process.as_ref().map(Process::id)
    }

    /// Whether a node is neither stopped, killed nor paused.
    pub fn can_answer(&self, node: u8) -> bool {
        self.nodes.iter().any(|known| known.id == node && known.process.is_some() && !known.is_paused)
    }

    /// The nodes with their client addresses.
    pub fn members(&self) -> Members {
        self.members_at(|node| self.address(node))
    }

    /// The nodes with the addresses that they tell clients. Only these are delayed and [limited](Self::limit).
    pub fn advertised(&self) -> Members {
        self.members_at(|node| match self.front.is_some() && self.settings.program.has_front(node) {
            true => self.reservation.front(node),
            false => self.address(node),
        })
    }

    fn members_at(&self, address: impl Fn(u8) -> SocketAddr) -> Members {
        let nodes = self.ids().map(|node| (node, address(node).to_string()));
        Members::new(self.settings.name.clone(), nodes.collect()).with_certificates(self.certificates())
    }

    /// The directory with the clients' certificates. `None` if the cluster does not use TLS.
    pub fn certificates(&self) -> Option<PathBuf> {
        self.settings.program.has_tls.then(|| certificates::of_clients(&self.settings.directory.join(TLS)))
    }

    /// A client that talks to one node only. Its reads return this node's own data.
    pub fn client(&self, node: u8) -> anyhow::Result<Client> {
        self.members().client(node)
    }

    /// Kills a node with SIGKILL and waits until it has ended. This is a crash of the process, not of the
    /// machine.
    pub fn kill(&mut self, node: u8) -> anyhow::Result<()> {
        if let Some(mut process) = self.node(node).process.take() {
            process.kill().with_context(|| format!("node {node} cannot be killed"))?;
        }
        Ok(())
    }

    /// Stops a node with SIGTERM and waits up to [`STOP_TIME_MAX`]. Fails if the node had to be killed, or if
    /// its exit code was not 0.
    pub fn stop(&mut self, node: u8) -> anyhow::Result<()> {
        let Some(mut process) = self.node(node).process.take() else { return Ok(()) };
        request_stop(&mut process).with_context(|| format!("node {node} cannot be signalled"))?;
        match process.wait_until(Instant::now() + STOP_TIME_MAX) {
            Some(status) if status.success() => Ok(()),
            Some(status) => bail!("node {node} did not stop cleanly: {status}{}", self.log_words(node)),
            None => bail!("node {node} did not stop within {STOP_TIME_MAX:?}{}", self.log_words(node)),
        }
    }

    /// Starts a node that was killed or stopped, or that has ended by itself. The node keeps its data and
    /// addresses.
    pub fn restart(&mut self, node: u8) -> anyhow::Result<()> {
        let command = self.command(None, node);
        let log = self.log(node);
        let known = self.node(node);
        if !known.has_disk {
            bail!("node {node} has lost its disk, and cannot start until the load has ended");
        }
        if known.process.as_mut().is_some_and(|process| process.exited().is_none()) {
            bail!("node {node} is running: stop or kill it first");
        }
        known.is_paused = false;
        known.process = Some(Process::start(command, &log)?);
        Ok(())
    }

    /// Pauses a node with SIGSTOP: it answers nothing, and its connections stay open.
    pub fn pause(&mut self, node: u8) -> anyhow::Result<()> {
        self.node(node).is_paused = true;
        self.signal(node, Signal::STOP)
    }

    /// Lets a paused node continue.
    pub fn resume(&mut self, node: u8) -> anyhow::Result<()> {
        self.node(node).is_paused = false;
        self.signal(node, Signal::CONT)
    }

    /// Fails if a node has ended by itself. The error shows the last lines of that node's log.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        let ended = self.nodes.iter_mut().find_map(|node| Some((node.id, node.process.as_mut()?.exited()?)));
        match ended {
            Some((node, status)) => bail!("{}", self.ended_words(node, status)),
            None => Ok(()),
        }
    }

    /// Asks every node to stop, waits up to [`STOP_TIME_MAX`] for all of them together, and kills those that
    /// still run. An error names the first node that did not stop cleanly.
    pub fn shut_down(mut self) -> anyhow::Result<()> {
        self.request_stops();
        let deadline = Instant::now() + STOP_TIME_MAX;
        let ends: Vec<_> = self
            .nodes
            .iter_mut()
            .filter_map(|node| Some((node.id, node.process.as_mut()?.wait_until(deadline))))
            .collect();
        for (node, status) in ends {
            match status {
                Some(status) if status.success() => {}
                Some(status) => bail!("{}", self.ended_words(node, status)),
                None => bail!("node {node} did not stop within {STOP_TIME_MAX:?}{}", self.log_words(node)),
            }
        }
        Ok(())
    }

    fn request_stops(&mut self) {
        for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            // If the signal cannot be sent, the node is killed later, when its process is dropped.
            let _ = request_stop(process);
        }
    }

    fn signal(&mut self, node: u8, signal: Signal) -> anyhow::Result<()> {
        match &mut self.node(node).process {
            Some(process) => {
                process.signal(signal).with_context(|| format!("node {node} cannot be signalled"))
            }
            None => bail!("node {node} is not running: restart it first"),
        }
    }

    fn node(&mut self, node: u8) -> &mut Node {
        let replicas = self.nodes.len();
        match self.nodes.iter_mut().find(|known| known.id == node) {
            Some(known) => known,
            None => panic!("the cluster has nodes 1 to {replicas}, not {node}"),
        }
    }

    fn ids(&self) -> impl Iterator<Item = u8> + use<> {
        1..=self.settings.quorums.replicas()
    }

    fn assert_known(&self, node: u8) {
        assert!(self.ids().any(|known| known == node), "the cluster has no node {node}");
    }

    /// The address at which `node` reaches `peer`.
    pub fn dialled_address(&self, node: u8, peer: u8) -> SocketAddr {
        match self.proxy {
            Some(_) if !self.settings.program.has_tls => self.reservation.link(peer, peer),
            Some(_) if node != peer => self.reservation.link(node, peer),
            _ => self.reservation.peer(peer),
        }
    }

    /// The command that runs a node, or a `tool` of the server with the settings of that node.
    fn command(&self, tool: Option<&str>, node: u8) -> Command {
        let Settings { program, quorums, durability, leader, name, .. } = &self.settings;
        let mut command = program.command(&self.sync_delay_file(node));
        command.args(tool).args(&program.options);
        command.args(["--id", &node.to_string()]).arg("--data").arg(self.data_directory(node));
        command.args(["--listen", &self.address(node).to_string()]);
        for peer in self.ids() {
            command.args(["--replica", &format!("{peer}={}", self.dialled_address(node, peer))]);
        }
        if self.proxy.is_some() {
            command.args(["--listen-peers", &self.peer_address(node).to_string()]);
        }
        command.args(["--quorum", &quorums.quorum().to_string()]);
        if let Some(leader) = leader {
            command.args(["--leader", &leader.to_string()]);
        }
        command.args(["--durability", &durability.to_string(), "--cluster", name]);
        if program.has_tls {
            command.arg("--tls").arg(certificates::of_node(&self.settings.directory.join(TLS), node));
        }
        if program.has_front(node) {
            command.args(["--advertise", &self.reservation.front(node).to_string()]);
        }
        if program.has_http {
            command.args(["--http", &self.http_address(node).to_string()]);
        }
        command
    }

    fn ended_words(&self, node: u8, status: ExitStatus) -> String {
        format!("node {node} ended by itself: {status}{}", self.log_words(node))
    }

    /// Text for an error: where a node's log is, and its last lines.
    fn log_words(&self, node: u8) -> String {
        let log = self.log(node);
        let mut words = format!("; its log is {}", log.display());
        for line in process::last_lines(&log, LOG_LINES) {
            let _ = write!(words, "\n    {line}"); // writing to a String cannot fail
        }
        words
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.request_stops();
        let deadline = Instant::now() + STOP_TIME_MAX;
        for process in self.nodes.iter_mut().filter_map(|node| node.process.as_mut()) {
            process.wait_until(deadline);
        }
        // After this function the processes are dropped, which kills those that still run.
    }
}

/// Sends SIGTERM, then SIGCONT, as a paused process handles SIGTERM only after it continues.
fn request_stop(process: &mut Process) -> std::io::Result<()> {
    process.signal(Signal::TERM)?;
    process.signal(Signal::CONT)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A cluster whose nodes are shell scripts. Each script gets the arguments that a server would get.
    fn cluster_of(script: &str, directory: &Path) -> anyhow::Result<Cluster> {
        cluster_with(Links::Direct, script, directory)
    }

    fn cluster_with(links: Links, script: &str, directory: &Path) -> anyhow::Result<Cluster> {
        let program = directory.join("program");
        fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Cluster::start(Settings {
            program: Program::server(program),
            quorums: Quorums::new(2, 1).unwrap(),
            durability: Durability::Os,
            leader: Some(1),
            name: "test".to_owned(),
            directory: directory.to_owned(),
            links,
        })
    }

    fn exists(process: u32) -> bool {
        Path::new(&format!("/proc/{process}")).exists()
    }

    /// Waits until a node has printed `line`.
    fn wait_for_line(cluster: &Cluster, node: u8, line: &str) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !process::last_lines(&cluster.log(node), LOG_LINES).iter().any(|said| said == line) {
            assert!(Instant::now() < deadline, "node {node} never printed {line:?}");
            std::thread::yield_now();
        }
    }

    const SERVES: &str = "trap 'echo stopping; exit 0' TERM; echo ready; while :; do sleep 0.01; done";

    #[test]
    fn a_node_gets_the_command_line_of_the_server() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = cluster_of("echo \"$@\"", directory.path()).unwrap();
        let data = cluster.data_directory(2);
        let expected = format!(
            "--id 2 --data {} --listen {} --replica 1={} --replica 2={} --quorum 1 --leader 1 --durability os \
             --cluster test",
            data.display(),
            cluster.address(2),
            cluster.peer_address(1),
            cluster.peer_address(2),
        );
        wait_for_line(&cluster, 2, &expected);
        assert!(data.is_dir());
    }

    #[test]
    fn a_proxied_node_dials_links_and_listens_where_it_always_does() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster =
            cluster_with(Links::Proxied { seed: 7 }, "echo $7 $8 $9 ${10} ${11} ${12}", directory.path())
                .unwrap();
        let dialled = cluster.dialled_address(2, 1);
        assert_ne!(dialled, cluster.peer_address(1));
        for line in ["first", "second"] {
            assert!(TcpStream::connect(dialled).is_ok(), "the link does not listen at the {line} start");
            let expected = format!(
                "--replica 1={dialled} --replica 2={} --listen-peers {}",
                cluster.dialled_address(1, 2),
                cluster.peer_address(2)
            );
            wait_for_line(&cluster, 2, &expected);
            fs::remove_file(cluster.log(2)).unwrap();
            cluster.kill(2).unwrap();
            cluster.restart(2).unwrap();
        }
    }

    #[test]
    fn only_a_distant_node_is_reached_through_a_proxy() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = cluster_of("echo \"$@\"", directory.path()).unwrap().settings.clone();
        settings.program = settings.program.with_distant_nodes([2]);
        let cluster = Cluster::start(settings).unwrap();
        let is_direct = |node| cluster.advertised().address(node) == cluster.members().address(node);
        let advertises =
            |node| cluster.command(None, node).get_args().any(|argument| argument == "--advertise");
        assert_eq!([1, 2].map(|node| (is_direct(node), advertises(node))), [(true, false), (false, true)]);
    }

    #[test]
    fn faults_that_a_cluster_cannot_have_are_refused_with_the_reason() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = cluster_of(SERVES, directory.path()).unwrap();
        let refused = [cluster.isolate(2), cluster.cut(1, 2), cluster.heal_all()];
        for refused in refused {
            let refused = refused.unwrap_err().to_string();
            assert_eq!(
                refused,
                "links cannot be slowed or cut, as this cluster has no proxy: start it with `Links::Proxied`"
            );
        }
        let refused = cluster.slow_sync(2, Duration::from_millis(1)).unwrap_err().to_string();
        assert!(refused.contains("start the cluster with `Program::harness`"), "{refused}");
    }

    #[test]
    fn a_cluster_that_is_shut_down_has_stopped_every_node_cleanly() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster_of(SERVES, directory.path()).unwrap();
        (1..=2).for_each(|node| wait_for_line(&cluster, node, "ready"));
        cluster.pause(2).unwrap();
        let processes: Vec<_> = (1..=2).map(|node| cluster.process_id(node).unwrap()).collect();
        let log = cluster.log(2);
        cluster.shut_down().unwrap();
        assert!(!processes.into_iter().any(exists));
        assert_eq!(process::last_lines(&log, 1), ["stopping"]);
    }

    #[test]
    fn a_dropped_cluster_leaves_no_process() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = cluster_of(SERVES, directory.path()).unwrap();
        let processes: Vec<_> = (1..=2).map(|node| cluster.process_id(node).unwrap()).collect();
        assert!(processes.iter().copied().all(exists));
        drop(cluster);
        assert!(!processes.into_iter().any(exists));
    }

    #[test]
    fn a_killed_node_starts_again_with_its_data_and_addresses() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster_of(SERVES, directory.path()).unwrap();
        let (address, first) = (cluster.address(2), cluster.process_id(2).unwrap());
        fs::write(cluster.data_directory(2).join("kept"), "x").unwrap();
        cluster.kill(2).unwrap();
        assert!(!exists(first) && cluster.process_id(2).is_none());
        cluster.check_running().expect("a node that was killed on request is no surprise");
        cluster.restart(2).unwrap();
        assert!(cluster.restart(2).unwrap_err().to_string().contains("stop or kill it first"));
        assert!(cluster.process_id(2).is_some_and(exists));
        assert_eq!(cluster.address(2), address);
        assert!(cluster.data_directory(2).join("kept").exists());
    }

    #[test]
    fn a_node_that_ends_by_itself_is_reported_with_the_end_of_its_log() {
        let directory = tempfile::tempdir().unwrap();
        let script = "[ \"$2\" = 2 ] && { echo the disk is gone; exit 5; }; exec sleep 60";
        let mut cluster = cluster_of(script, directory.path()).unwrap();
        wait_for_line(&cluster, 2, "the disk is gone");
        let error = smol::block_on(cluster.wait_ready(Duration::from_secs(60))).unwrap_err().to_string();
        assert!(error.starts_with("node 2 ended by itself: exit status: 5; its log is"), "{error}");
        assert!(error.ends_with("\n    the disk is gone"), "{error}");
    }

    #[test]
    fn a_cluster_that_never_serves_is_given_up_with_the_reason() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster_of("exec sleep 60", directory.path()).unwrap();
        let error = smol::block_on(cluster.wait_ready(Duration::from_millis(100))).unwrap_err().to_string();
        assert!(error.starts_with("the cluster was not ready within 100ms: "), "{error}");
    }
}
