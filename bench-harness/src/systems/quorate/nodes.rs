//! The nodes of a cluster that is being measured. The connections to them stay open, as they are used between
//! any two runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::ReadFrom::Spread;
use quorate_client::load::{QuorateConnection, QuorateTarget, Reads, Target};
use quorate_client::{Client, ConfigurationChange, Consistency, Error, NodeStatus, Role};
use smol::Timer;

use super::keys::Keys;
use super::members::{ANSWER_TIME_MAX, Members, leader_of, statuses};
use crate::model::plan::{Load, ReadFrom};
use crate::model::units::format_duration;

/// How long a change of the quorum may take.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(30);

/// How long followers may take to catch up after a load.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(60);

/// Pause before the leader is asked again whether its followers have caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The nodes of a cluster, with what the harness knows about them.
pub struct Nodes {
    /// The nodes' client addresses.
    pub members: Members,
    /// The addresses at which the load generator reaches the nodes.
    pub(super) served: Members,
    /// The keys of the harness.
    pub keys: Keys,
    /// The node that led when the nodes were last asked.
    pub leader: u8,
    /// A client of each node.
    pub clients: BTreeMap<u8, Client>,
    /// A client that follows the leader.
    pub(super) client: Client,
    /// The cluster's quorum. None after a change whose outcome is unknown.
    pub(super) quorum: Option<u8>,
}

impl Nodes {
    pub(super) fn new(members: Members, leader: u8, quorum: u8, keys: Keys) -> anyhow::Result<Self> {
        let clients = members.clients(members.ids())?;
        let client = members.client_of_all()?.with_deadline(CHANGE_TIME_MAX);
        Ok(Self { served: members.clone(), members, keys, leader, clients, client, quorum: Some(quorum) })
    }

    /// The status of every node that answers, with histograms.
    pub async fn statuses(&self) -> BTreeMap<u8, NodeStatus> {
        statuses(&self.clients, ANSWER_TIME_MAX, true).await
    }

    /// The status of the leader, without histograms. Each node has `time_max` to answer.
    pub(super) async fn leader_status(&mut self, time_max: Duration) -> Option<NodeStatus> {
        // Asking all nodes would wait for those that are down.
        let known = self.clients[&self.leader].with_deadline(time_max).status(false).await;
        if let Some(status) = known.ok().filter(|status| status.view().role == Role::Leader) {
            return Some(status);
        }
        let mut all = statuses(&self.clients, time_max, false).await;
        self.leader = leader_of(&all)?;
        all.remove(&self.leader)
    }

    /// The target of a load. If it reads from followers, reads go to all nodes except the leader.
    pub(super) fn target(&self, load: &Load) -> impl Target<Connection = QuorateConnection> + Send + use<> {
        let members = self.served.clone();
        let followers: Vec<_> =
            members.others(self.leader).map(|node| members.address(node).into()).collect();
        let target = QuorateTarget {
            servers: members.addresses_from(self.leader),
            deadline: load.deadline,
            cluster: Some(members.cluster().to_owned()),
            reads: match load.read_from {
                ReadFrom::Followers if !followers.is_empty() => Reads::Follower { servers: followers },
                _ => Reads::Leader,
            },
            exactly_once: true,
        };
        let read_from = load.read_from;
        let builder = move || match read_from {
            ReadFrom::Spread => members.credentials().read_from(Spread),
            ReadFrom::Nearest => members.credentials().consistency(Consistency::Session),
            ReadFrom::Replicas => members.credentials().consistency(Consistency::Session).read_from(Spread),
            ReadFrom::Leader | ReadFrom::Followers => members.credentials(),
        };
        target.with_builder(builder)
    }

    /// Changes the quorum, unless it is this one already.
    pub(super) async fn set_quorum(&mut self, quorum: u8) -> anyhow::Result<()> {
        if self.quorum != Some(quorum) {
            let before = self.quorum.take();
            let changed = self.client.configure(ConfigurationChange::SetQuorum(quorum)).await;
            self.quorum = match changed {
                Ok(_) => Some(quorum),
                Err(Error::Refused(_)) => before,
                Err(_) => None,
            };
            changed.with_context(|| format!("the quorum cannot be set to {quorum}"))?;
        }
        Ok(())
    }

    /// Waits until the followers that the leader reaches hold all entries that it has now. Fails when `check`
    /// fails.
    pub(super) async fn catch_up(
        &mut self,
        mut check: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        let mut last = u64::MAX;
        while Instant::now() < deadline {
            check()?;
            if let Some(status) = self.leader_status(ANSWER_TIME_MAX).await {
                let status = status.view();
                last = last.min(status.last);
                if status.followers.iter().all(|follower| !follower.reachable || follower.durable >= last) {
                    return Ok(());
                }
            }
            Timer::after(POLL_INTERVAL).await;
        }
        bail!(
            "the followers did not catch up within {}: choose a lower load",
            format_duration(CATCH_UP_TIME_MAX)
        )
    }
}
