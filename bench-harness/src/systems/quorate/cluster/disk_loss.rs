//! Destroys disks, and repairs the cluster with the two procedures of the manual: "Replace a dead disk" and "When no
//! leader can be elected".

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures_lite::future;
use quorate_client::NodeStatus;
use quorate_protocol::{Index, NodeId, Term};
use serde::Deserialize;
use smol::Timer;

use super::Cluster;
use super::readiness::POLL_INTERVAL;
use crate::model::units::format_duration;
use crate::systems::quorate::members::ANSWER_TIME_MAX;

/// How long each step of a repair may take. A step reads or copies the data of one node.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// A stopped node that still has its disk. The greatest one holds most: terms count first, and then indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Survivor {
    last_term: Term,
    last: Index,
    /// The node certainly holds all acknowledged writes up to this index.
    pub(crate) committed: Index,
    pub(crate) node: u8,
}

/// The parts of `quorate-server check --format json` that say how much a node holds.
#[derive(Deserialize)]
struct Checked {
    log: CheckedLog,
    checkpoints: Vec<CheckedCheckpoint>,
}

#[derive(Deserialize)]
struct CheckedLog {
    last: Index,
    last_term: Term,
    committed: Index,
}

#[derive(Deserialize)]
struct CheckedCheckpoint {
    whole: Option<WholeCheckpoint>,
}

#[derive(Deserialize)]
struct WholeCheckpoint {
    term: Term,
}

impl Cluster {
    /// Kills a node, and deletes its data. What a cut has held back of its messages is lost, too.
    pub fn destroy_disk(&mut self, node: u8) -> anyhow::Result<()> {
        self.kill(node)?;
        self.proxy.iter().for_each(|proxy| proxy.lose_held_bytes(node));
        self.node(node).has_disk = false;
        self.delete_data(node)
    }

    /// The nodes whose disks were destroyed, and are not repaired yet.
    pub fn nodes_without_disk(&self) -> Vec<u8> {
        self.nodes.iter().filter(|node| !node.has_disk).map(|node| node.id).collect()
    }

    /// Gives new disks to the nodes without one. All other faults must have ended. Returns the node from which the
    /// cluster was restored, if it had to be.
    pub(crate) async fn repair(&mut self) -> anyhow::Result<Option<Survivor>> {
        let lost = self.nodes_without_disk();
        let survivors: Vec<_> = self.ids().filter(|node| !lost.contains(node)).collect();
        self.nodes.iter_mut().for_each(|node| node.has_disk = true);
        if !self.can_admit(&survivors).await? {
            return self.restore(&survivors).await.map(Some);
        }
        for node in lost {
            self.replace_disk(node)
                .await
                .with_context(|| format!("the disk of node {node} cannot be replaced"))?;
        }
        Ok(None)
    }

    /// Whether these nodes have or can elect a leader, and are enough to admit a node with a new disk.
    async fn can_admit(&self, survivors: &[u8]) -> anyhow::Result<bool> {
        let quorums = self.quorums();
        let count = survivors.len() as u8;
        let gets_leader = match self.settings.leader {
            Some(leader) => survivors.contains(&leader),
            None if count >= quorums.election_quorum() => true,
            // A leader that still has its quorum needs no election.
            None => {
                count >= quorums.quorum()
                    && self.members().find_leader(survivors, ANSWER_TIME_MAX).await?.is_some()
            }
        };
        // The leader must confirm that it still leads. The new node counts only towards the quorum of its own admission.
        Ok(gets_leader && count >= quorums.read_quorum() && count + 1 >= quorums.quorum())
    }

    async fn replace_disk(&mut self, node: u8) -> anyhow::Result<()> {
        self.restart(node)?;
        let members = self.members();
        let running: Vec<_> = self.ids().filter(|node| self.process_id(*node).is_some()).collect();
        let waits_for_admission = |(_, leader): (u8, NodeStatus)| {
            let followers = leader.view().followers;
            followers
                .iter()
                .any(|follower| follower.node.get() == node && follower.reachable && !follower.voting)
        };
        // Until the leader has heard of the new disk, it would answer that the node is a member already.
        let deadline = Instant::now() + STEP_TIME_MAX;
        while !members.find_leader(&running, ANSWER_TIME_MAX).await?.is_some_and(waits_for_admission) {
            self.check_running()?;
            ensure!(
                Instant::now() < deadline,
                "no leader reached it within {}",
                format_duration(STEP_TIME_MAX)
            );
            Timer::after(POLL_INTERVAL).await;
        }
        members.client_of_all()?.with_deadline(STEP_TIME_MAX).admit(NodeId::try_from(node)?).await?;
        Ok(())
    }

    /// Makes a new cluster from a backup of the survivor that holds most.
    async fn restore(&mut self, survivors: &[u8]) -> anyhow::Result<Survivor> {
        self.ids().try_for_each(|node| self.kill(node))?;
        let mut source = None;
        for node in survivors {
            source = source.max(Some(self.check_survivor(*node).await?));
        }
        let source = source.context("no disk is left to restore the cluster from")?;

        let backup = self.directory().join("backup");
        let mut back_up = self.tool_on_data("backup", source.node);
        back_up.arg(&backup);
        run_tool(back_up).await.with_context(|| format!("node {} cannot be backed up", source.node))?;
        for node in self.ids() {
            self.delete_data(node)?;
            let mut restore = self.command(Some("restore"), node);
            restore.arg(&backup);
            run_tool(restore).await.with_context(|| format!("node {node} cannot be restored"))?;
        }
        self.ids().try_for_each(|node| self.restart(node))?;
        Ok(source)
    }

    async fn check_survivor(&self, node: u8) -> anyhow::Result<Survivor> {
        let failed = || format!("the data of node {node} cannot be checked");
        let mut check = self.tool_on_data("check", node);
        check.arg("--format=json");
        let json = run_tool(check).await.with_context(failed)?;
        let Checked { log, checkpoints } = serde_json::from_slice(&json).with_context(failed)?;
        // A log that is empty after its checkpoint has no term.
        let terms = checkpoints.into_iter().filter_map(|checkpoint| Some(checkpoint.whole?.term));
        let last_term = terms.fold(log.last_term, Term::max);
        Ok(Survivor { last_term, last: log.last, committed: log.committed.min(log.last), node })
    }

    /// The command `quorate-server TOOL DATA`.
    fn tool_on_data(&self, tool: &str, node: u8) -> Command {
        let mut command = self.settings.program.command(&self.sync_delay_file(node));
        command.arg(tool).arg(self.data_directory(node));
        command
    }

    fn delete_data(&self, node: u8) -> anyhow::Result<()> {
        let data = self.data_directory(node);
        let emptied = fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data));
        emptied.with_context(|| format!("the directory {} cannot be emptied", data.display()))
    }
}

/// Runs a tool to its end, and returns its standard output. Dropping the future kills the tool.
async fn run_tool(mut command: Command) -> anyhow::Result<Vec<u8>> {
    // Ctrl-C must reach only the harness, or it would look like a failure of the tool.
    command.process_group(0);
    let output = smol::process::Command::from(command).kill_on_drop(true).output();
    let timeout = async {
        Timer::after(STEP_TIME_MAX).await;
        bail!("the tool did not end within {}", format_duration(STEP_TIME_MAX))
    };
    let output = future::or(async { Ok(output.await?) }, timeout).await?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}
