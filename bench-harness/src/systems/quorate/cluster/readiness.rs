//! Polls the nodes until the cluster takes writes, or until a node has applied all entries up to an index.
//!
//! The nodes' status and a read show whether the cluster takes writes. A test write would leave an entry in
//! the log that callers do not expect.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::{Client, Consistency, NodeStatus};
use quorate_protocol::{Index, NodeId, Term};
use smol::Timer;

use super::Cluster;
use crate::model::units::format_duration;
use crate::systems::quorate::members::{ANY_KEY, wait_applied};

/// Pause between two status requests to a node.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a node may take to answer a status request. A node that is still starting refuses connections at
/// once, so it does not use up this time.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

impl Cluster {
    /// Waits until the cluster takes writes, and returns the leader. The leader has then committed an entry
    /// of its own term, and reaches every other running node and enough replicas for the quorum. Fails as
    /// soon as a node ends by itself, or when `time_max` has passed.
    pub async fn wait_ready(&mut self, time_max: Duration) -> anyhow::Result<u8> {
        let members = self.members();
        let running: Vec<_> = self.ids().filter(|node| self.process_id(*node).is_some()).collect();
        let deadline = Instant::now() + time_max;
        loop {
            self.check_running()?;
            let reason = match members.find_leader(&running, ANSWER_TIME_MAX).await? {
                None => "no node leads".to_owned(),
                Some((leader, status)) => match check_leader_ready(&status, &running) {
                    Err(reason) => reason,
                    Ok(term) => {
                        if has_committed(&members.client(leader)?, term).await {
                            return Ok(leader);
                        }
                        "the leader has not committed the first entry of its term".to_owned()
                    }
                },
            };
            if Instant::now() >= deadline {
                let logs = self.directory().display();
                bail!(
                    "the cluster was not ready within {}: {reason}; the nodes' logs are in {logs}",
                    format_duration(time_max)
                );
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    /// Like [`Cluster::wait_ready`], but transfers the leadership to `node` if another one was elected. It is still an
    /// elected leader, so it can be replaced.
    pub(crate) async fn place_leader(&mut self, node: u8, time_max: Duration) -> anyhow::Result<u8> {
        if self.wait_ready(time_max).await? == node {
            return Ok(node);
        }
        let client = self.members().client_of_all()?.with_deadline(time_max);
        let handed = client.hand_over(NodeId::try_from(node).ok()).await;
        handed.with_context(|| format!("node {node} cannot be made the leader"))?;
        self.wait_ready(time_max).await
    }

    /// Waits until a node has applied all entries up to `index`. Fails as soon as a node ends by itself, or
    /// when this node applies nothing new for `patience`.
    pub async fn wait_applied(&mut self, node: u8, index: Index, patience: Duration) -> anyhow::Result<()> {
        let client = self.client(node)?;
        let waited = wait_applied(&client, index, patience, &mut || self.check_running()).await;
        waited
            .with_context(|| format!("node {node} did not catch up with the leader{}", self.log_words(node)))
    }
}

/// Checks that the leader with this status takes writes, and reaches all other running nodes and as many
/// replicas as a write needs. Returns the leader's term. An error says what is missing.
fn check_leader_ready(status: &NodeStatus, running: &[u8]) -> Result<Term, String> {
    let status = status.view();
    if let Some(obstacle) = status.obstacle {
        return Err(format!("the leader takes no writes: {obstacle}"));
    }
    let reachable = || status.followers.iter().filter(|follower| follower.reachable);
    let is_reachable =
        |node: u8| status.node.get() == node || reachable().any(|follower| follower.node.get() == node);
    if let Some(node) = running.iter().find(|node| !is_reachable(**node)) {
        return Err(format!("the leader does not reach node {node}"));
    }
    // The 1 stands for the leader itself.
    let (have, need) = (1 + reachable().filter(|follower| follower.voting).count(), status.quorums.quorum());
    if have < usize::from(need) {
        return Err(format!("the leader reaches {have} of the {need} replicas that a write needs"));
    }
    Ok(status.term)
}

/// Whether the leader has committed an entry of its own term, `term`. A linearizable read tests this, as a
/// leader answers none before such a commit (R15 in docs/internals/replication.md). The answer names a term,
/// which must still be `term`.
async fn has_committed(leader: &Client, term: Term) -> bool {
    let leader = leader.with_consistency(Consistency::Linearizable).with_deadline(ANSWER_TIME_MAX);
    leader.get(ANY_KEY).await.is_ok_and(|read| read.token.term() == term)
}
