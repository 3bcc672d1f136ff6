//! The processes of a run: three nodes and a Redis proxy. Whenever the test waits for them, it also checks their
//! resources and elections.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::{Context, Result, ensure};
use bench_harness::systems::quorate::cluster::{Cluster, Links, Settings};
use quorate_client::blocking::Wait;
use quorate_client::{Builder, Client, Durability, NodeStatus, Quorums, Role, Status};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::applications::{Demand, Setup};
use super::checks::elections::Elections;
use super::checks::resources::Resources;
use super::journal::Journal;
use super::plan::Plan;
use super::programs::{Process, Programs};
use super::volumes::Volumes;
use crate::support::{WAIT_MAX, wait_for};

pub(crate) const NODES: [u8; 3] = [1, 2, 3];

/// The pause between two looks at the processes.
const POLL: Duration = Duration::from_millis(150);

/// How long a look waits for the status of a node.
const ANSWER: Duration = Duration::from_millis(500);

pub(crate) struct Deployment<'a> {
    pub(crate) plan: Plan,
    pub(crate) programs: &'a Programs,
    pub(crate) journal: &'a Journal,
    pub(crate) demand: &'a Demand,
    /// These are dropped first, as a node cannot end while its disk is paused.
    pub(crate) volumes: Volumes,
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    pub(crate) resources: Resources<'a>,
    elections: Elections<'a>,
    proxy: Process,
    /// A client of each node that runs.
    probes: BTreeMap<u8, Client>,
    /// The answers to the last look.
    statuses: BTreeMap<u8, NodeStatus>,
}

impl<'a> Deployment<'a> {
    pub(crate) fn start(
        plan: Plan,
        programs: &'a Programs,
        directory: &Path,
        journal: &'a Journal,
        demand: &'a Demand,
    ) -> Result<Self> {
        let volumes =
            plan.disk_bytes().map_or(Ok(Volumes::default()), |bytes| Volumes::mount(directory, bytes))?;
        let mut cluster = Cluster::start(Settings {
            program: programs.node().with_options(plan.options()),
            quorums: Quorums::new(NODES.len() as u8, 2)?,
            durability: Durability::Fsync,
            leader: None,
            name: "endurance".to_owned(),
            directory: directory.to_owned(),
            links: Links::Direct,
        })?;
        cluster.wait_ready(WAIT_MAX).wait()?;
        let mut proxy = quorate(programs, &cluster, "redis --listen 127.0.0.1:0", WAIT_MAX);
        Ok(Self {
            plan,
            programs,
            journal,
            demand,
            client: client(&cluster).connect()?,
            resources: Resources::new(plan, journal),
            elections: Elections::new(journal),
            proxy: Process::start(&mut proxy, directory.join("proxy.log"))?,
            probes: NODES.into_iter().map(|node| Ok((node, cluster.client(node)?))).collect::<Result<_>>()?,
            statuses: BTreeMap::new(),
            volumes,
            cluster,
        })
    }

    /// Waits until all nodes follow the first leader, and the proxy listens.
    pub(crate) fn wait_ready(&mut self) -> Result<()> {
        self.change_leader(|_| Ok(()))?;
        self.wait_until("the proxy listens", |deployment| deployment.proxy_address().is_some())
    }

    pub(crate) fn setup(&self) -> Result<Setup<'a>> {
        let Self { plan, journal, demand, .. } = *self;
        let proxy = self.proxy_address().context("the proxy does not listen")?;
        Ok(Setup { plan, journal, demand, client: client(&self.cluster), proxy, is_light: false })
    }

    fn proxy_address(&self) -> Option<String> {
        Some(self.proxy.printed().split_once("listening on ")?.1.split_once('\n')?.0.to_owned())
    }

    /// Checks all processes once.
    pub(crate) fn look(&mut self) -> Result<()> {
        self.cluster.check_running()?;
        ensure!(self.proxy.child.try_wait()?.is_none(), "the proxy has ended: {}", self.proxy.printed());
        self.resources.check_proxy(self.proxy.child.id());
        self.statuses.clear();
        for (&node, probe) in &self.probes {
            if let Ok(status) = probe.with_deadline(ANSWER).status(false).wait() {
                self.elections.check(&status.view());
                self.resources.note(&status.view());
                self.statuses.insert(node, status);
            }
            self.resources.check_node(&self.cluster, node);
        }
        Ok(())
    }

    /// What a node has said at the last look, if it has answered.
    pub(crate) fn status(&self, node: u8) -> Option<Status<'_>> {
        self.statuses.get(&node).map(NodeStatus::view)
    }

    /// The status of the leader, if all nodes that run have followed it at the last look.
    pub(crate) fn leader(&self) -> Option<Status<'_>> {
        let leader =
            self.statuses.values().map(NodeStatus::view).find(|status| status.role == Role::Leader)?;
        let follows = |status: Status<'_>| status.term == leader.term && status.leader.is_some();
        self.probes.keys().all(|node| self.status(*node).is_some_and(follows)).then_some(leader)
    }

    /// Waits for a leader, and reads something from its status.
    pub(crate) fn ask_leader<T>(&mut self, read: impl Fn(Status<'_>) -> T) -> Result<T> {
        self.wait_for("all nodes follow one leader", |deployment| deployment.leader().map(&read))
    }

    fn wait_for<T>(&mut self, what: &str, mut ask: impl FnMut(&Self) -> Option<T>) -> Result<T> {
        let (began, patience) = (Instant::now(), self.plan.patience());
        loop {
            self.look()?;
            if let Some(answer) = ask(self) {
                return Ok(answer);
            }
            ensure!(began.elapsed() < patience, "not true after {patience:?}: {what}");
            thread::sleep(POLL);
        }
    }

    pub(crate) fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) -> Result<()> {
        self.wait_for(what, |deployment| holds(deployment).then_some(()))
    }

    /// Lets the applications work for this time.
    pub(crate) fn pass(&mut self, time: Duration) -> Result<()> {
        let began = Instant::now();
        self.wait_until("the time is over", |_| began.elapsed() >= time)
    }

    /// Does something that causes an election, and waits for the next leader.
    pub(crate) fn change_leader(&mut self, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let began = Instant::now();
        self.elections.allow();
        let term = act(self).and_then(|()| self.ask_leader(|leader| leader.term));
        self.journal.cause(began);
        self.elections.forbid_after(term?);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: u8) -> Result<()> {
        self.check_a_last_time(node);
        self.cluster.kill(node)
    }

    /// Stops a node with SIGTERM. It gets more time than [`Cluster::stop`] gives it, as the disk is busy.
    pub(crate) fn stop(&mut self, node: u8) -> Result<()> {
        self.check_a_last_time(node);
        let id = self.cluster.process_id(node).and_then(|id| Pid::from_raw(id as i32));
        let id = id.context("the node does not run")?;
        kill_process(id, Signal::TERM)?;
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        wait_for("the end of a node after SIGTERM", || waitid(WaitId::Pid(id), peek).unwrap());
        self.cluster.stop(node)
    }

    /// The peak of a node's memory is lost with its process.
    fn check_a_last_time(&mut self, node: u8) {
        self.resources.check_node(&self.cluster, node);
        self.probes.remove(&node);
    }

    pub(crate) fn restart(&mut self, node: u8) -> Result<()> {
        self.cluster.restart(node)?;
        self.resources.restarted(node);
        self.probes.insert(node, self.cluster.client(node)?);
        Ok(())
    }

    /// Runs `quorate` with these arguments. It has to succeed.
    pub(crate) fn administer(&mut self, arguments: &str) -> Result<()> {
        self.run(&mut quorate(self.programs, &self.cluster, arguments, WAIT_MAX))
    }

    /// Runs a command that has to succeed.
    pub(crate) fn run(&mut self, command: &mut Command) -> Result<()> {
        let mut process = Process::start(command, self.cluster.directory().join("command.log"))?;
        let exit = self.wait_for("the command has ended", |_| process.child.try_wait().unwrap())?;
        ensure!(exit.success(), "{command:?} has ended with {exit}: {}", process.printed());
        Ok(())
    }

    pub(crate) fn copy_logs(&self, target: &Path) -> io::Result<()> {
        for file in fs::read_dir(self.cluster.directory())?.flatten() {
            if file.path().extension().is_some_and(|extension| extension == "log") {
                fs::copy(file.path(), target.join(file.file_name()))?;
            }
        }
        Ok(())
    }
}

/// A client whose calls outlast every event.
fn client(cluster: &Cluster) -> Builder {
    Client::builder().servers(servers(cluster)).deadline(WAIT_MAX)
}

/// The command `quorate` for this cluster.
pub(crate) fn quorate(programs: &Programs, cluster: &Cluster, arguments: &str, timeout: Duration) -> Command {
    let mut command = programs.command("quorate");
    command.args(["--servers", &servers(cluster).join(",")]);
    command.arg(format!("--timeout={}ms", timeout.as_millis())).args(arguments.split(' '));
    command
}

fn servers(cluster: &Cluster) -> Vec<String> {
    cluster.addresses().iter().map(ToString::to_string).collect()
}
