//! The nodes of a cluster that is being measured. The connections to them stay open, as they are used between
//! any two turns.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::ReadFrom::Spread;
use quorate_client::load::{KeyPrefix, QuorateTarget, Reads};
use quorate_client::{Client, ConfigurationChange, Consistency, Error, NodeStatus};
use smol::Timer;

use super::members::{ANSWER_TIME_MAX, Members, leader_of, statuses};
use crate::model::plan::{Load, ReadFrom};
use crate::model::units::format_duration;
use crate::systems::generator::Generator;

/// How long a change of the quorum may take.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(30);

/// How long followers may take to catch up after a turn.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(60);

/// Pause before the leader is asked again whether its followers have caught up.
const POLL: Duration = Duration::from_millis(2);

/// The nodes of a cluster, with what the harness knows about them.
pub struct Nodes {
    /// Their addresses.
    pub members: Members,
    /// The addresses at which the load reaches them.
    pub(super) served: Members,
    /// All keys of the harness begin with this.
    pub prefix: KeyPrefix,
    /// The node that led when the nodes were last asked.
    pub leader: u8,
    /// A client of each node.
    pub clients: BTreeMap<u8, Client>,
    /// A client that follows the leader.
    pub(super) client: Client,
    /// The cluster's quorum. None after a change whose outcome is unknown.
    quorum: Option<u8>,
}

impl Nodes {
    pub(super) fn new(members: Members, leader: u8, quorum: u8, prefix: KeyPrefix) -> anyhow::Result<Self> {
        let clients = members.clients(members.ids())?;
        let client = members.client_of_all()?.with_deadline(CHANGE_TIME_MAX);
        Ok(Self { served: members.clone(), members, prefix, leader, clients, client, quorum: Some(quorum) })
    }

    /// The status of every node that answers, with histograms.
    pub async fn statuses(&self) -> BTreeMap<u8, NodeStatus> {
        statuses(&self.clients, ANSWER_TIME_MAX, true).await
    }

    /// Starts the clients of a load. If it reads from followers, reads go to all nodes except the leader.
    pub(super) fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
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
            ReadFrom::Replicas => members.credentials().consistency(Consistency::Session).read_from(Spread),
            ReadFrom::Leader | ReadFrom::Followers => members.credentials(),
        };
        Generator::start(target.with_builder(builder), self.prefix)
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
            let statuses = statuses(&self.clients, ANSWER_TIME_MAX, false).await;
            if let Some(leader) = leader_of(&statuses) {
                let status = statuses[&leader].view();
                (self.leader, last) = (leader, last.min(status.last));
                if status.followers.iter().all(|follower| !follower.reachable || follower.durable >= last) {
                    return Ok(());
                }
            }
            Timer::after(POLL).await;
        }
        bail!(
            "the followers did not catch up within {}: choose a lower load, or --in-order",
            format_duration(CATCH_UP_TIME_MAX)
        )
    }
}
