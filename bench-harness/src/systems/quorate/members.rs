//! The nodes of a cluster with their client addresses. The leader is not stored here, as it can change at any
//! time: callers ask the nodes for it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_client::{Builder, Client, Consistency, NodeStatus, Role};
use quorate_protocol::{Index, user};
use smol::Timer;

use crate::model::units::format_duration;
use crate::systems::access::{Access, Token};

/// How long a node may take to answer a status request.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a node may take to say how many entries it has applied, before it is asked again.
const APPLIED_ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

/// Pause before the nodes are asked again for their status.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The key for reads that only ask which log entry a node applied last. The answer to every read names this
/// entry, even if the key does not exist. Every user may read this key.
pub(crate) const ANY_KEY: &[u8] = user::RESERVED;

/// The nodes' numbers and client addresses.
#[derive(Clone, Debug)]
pub struct Members {
    cluster: String,
    nodes: BTreeMap<u8, String>,
    /// The directory with the clients' certificates. `None` without TLS.
    certificates: Option<PathBuf>,
    token: Option<Token>,
}

impl Members {
    /// Nodes with their client addresses.
    pub fn new(cluster: String, nodes: BTreeMap<u8, String>) -> Self {
        Self { cluster, nodes, certificates: None, token: None }
    }

    /// Makes clients connect with the certificates in this directory, if there is one.
    #[must_use]
    pub fn with_certificates(self, certificates: Option<PathBuf>) -> Self {
        Self { certificates, ..self }
    }

    /// Makes clients connect with these certificates and this token.
    pub(super) fn with_access(self, access: &Access) -> Self {
        Self { certificates: access.certificates.clone(), token: access.token.clone(), ..self }
    }

    /// Returns these members without the given nodes.
    pub(super) fn without(mut self, nodes: &[u8]) -> Self {
        self.nodes.retain(|node, _| !nodes.contains(node));
        self
    }

    /// The cluster's name.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The numbers of the nodes, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = u8> {
        self.nodes.keys().copied()
    }

    /// The numbers of all nodes except `node`.
    pub fn others(&self, node: u8) -> impl Iterator<Item = u8> {
        self.ids().filter(move |other| *other != node)
    }

    /// The address at which a node serves clients. Panics if the cluster has no such node.
    pub fn address(&self, node: u8) -> &str {
        &self.nodes[&node]
    }

    /// The client addresses of all nodes. The leader's comes first, as the leader takes the writes.
    pub fn addresses_from(&self, leader: u8) -> Vec<String> {
        std::iter::once(leader).chain(self.others(leader)).map(|node| self.nodes[&node].clone()).collect()
    }

    /// A client that talks to one node only, leader or not. Its reads return this node's own data, which may
    /// be older than the leader's.
    pub fn client(&self, node: u8) -> anyhow::Result<Client> {
        let client = connect(self.builder([self.address(node)]))?;
        Ok(client.with_consistency(Consistency::Local))
    }

    /// A client of the whole cluster, which follows the leader when it changes.
    pub fn client_of_all(&self) -> anyhow::Result<Client> {
        connect(self.builder_of_all())
    }

    /// The builder of a client of the whole cluster, for callers that change its settings.
    pub fn builder_of_all(&self) -> Builder {
        self.builder(self.nodes.values())
    }

    pub(super) fn builder<S: Into<String>>(&self, servers: impl IntoIterator<Item = S>) -> Builder {
        self.credentials().servers(servers).discover(false).cluster(&self.cluster)
    }

    /// The builder of a client that has only the certificates and the token, if there are any.
    pub(crate) fn credentials(&self) -> Builder {
        let mut builder = Client::builder();
        if let Some(directory) = &self.certificates {
            builder = builder.tls(directory);
        }
        if let Some(Token(token)) = &self.token {
            builder = builder.token(token);
        }
        builder
    }

    /// The leader among `nodes`, with its status. None if no node answers within `time_max` that it leads. If
    /// several nodes claim to lead, the one in the highest term is the leader: the others have not yet heard
    /// of its term.
    pub async fn find_leader(
        &self,
        nodes: &[u8],
        time_max: Duration,
    ) -> anyhow::Result<Option<(u8, NodeStatus)>> {
        let statuses = statuses(&self.clients(nodes.iter().copied())?, time_max, false).await;
        let Some(leader) = leader_of(&statuses) else { return Ok(None) };
        Ok(statuses.into_iter().find(|(node, _)| *node == leader))
    }

    /// Repeats [`Members::find_leader`] until there is a leader. Fails when `check` fails, or when there is
    /// no leader for `patience`.
    pub async fn wait_leader(
        &self,
        patience: Duration,
        check: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<(u8, NodeStatus)> {
        let nodes: Vec<_> = self.ids().collect();
        let deadline = Instant::now() + patience;
        loop {
            check()?;
            if let Some(found) = self.find_leader(&nodes, ANSWER_TIME_MAX).await? {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                bail!("no node became leader within {}", format_duration(patience));
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    /// A [client](Members::client) of each of these nodes.
    pub(super) fn clients(&self, nodes: impl Iterator<Item = u8>) -> anyhow::Result<BTreeMap<u8, Client>> {
        nodes.map(|node| Ok((node, self.client(node)?))).collect()
    }

    /// Waits until every node has applied all entries that the leader has now, and returns the leader. Fails
    /// when `check` fails, or when a node applies nothing new for `patience`.
    pub async fn wait_caught_up(
        &self,
        patience: Duration,
        check: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<u8> {
        self.committed(patience, check).await?;
        // Writes whose outcome is unknown may still commit, unless a new leader drops them.
        let (mut last, deadline) = (Index::MAX, Instant::now() + patience);
        let (leader, commit) = loop {
            let (leader, status) = self.wait_leader(patience, check).await?;
            last = last.min(status.view().last);
            if status.view().applied >= last || Instant::now() >= deadline {
                break (leader, last);
            }
            Timer::after(POLL_INTERVAL).await;
        };
        for node in self.ids() {
            wait_applied(&self.client(node)?, commit, patience, check)
                .await
                .with_context(|| format!("node {node} did not catch up with the leader"))?;
        }
        Ok(leader)
    }

    /// The leader, and an index of its log that covers every acknowledged write.
    pub(super) async fn committed(
        &self,
        patience: Duration,
        check: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<(u8, Index)> {
        self.wait_leader(patience, check).await?;
        // A linearizable read returns a commit index that covers every acknowledged write, even if the leader
        // has just changed.
        let read = self.client_of_all()?.with_deadline(patience).get(ANY_KEY).await;
        let revision = read.context("the leader did not answer a read request")?.token.index();
        // In a shard, revisions can be higher than the indexes of its log.
        let (leader, status) = self.wait_leader(patience, check).await?;
        Ok((leader, revision.min(status.view().last)))
    }
}

/// Waits until the node that `client` talks to has applied all entries up to `index`. Fails when `check`
/// fails, or when the node applies nothing new for `patience`. The total time is not limited, as the node may
/// have many entries to catch up on.
pub(crate) async fn wait_applied(
    client: &Client,
    index: Index,
    patience: Duration,
    check: &mut dyn FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let client = client.with_deadline(APPLIED_ANSWER_TIME_MAX);
    let (mut applied, mut since) = (0, Instant::now());
    loop {
        check()?;
        let reason = match client.status(false).await {
            Ok(status) => {
                let now = status.view().applied;
                if now >= index {
                    return Ok(());
                }
                if now > applied {
                    (applied, since) = (now, Instant::now());
                }
                format!("the node has applied {now} of {index} entries")
            }
            Err(error) => error.to_string(),
        };
        if since.elapsed() >= patience {
            bail!("the node applied no new log entry for {}: {reason}", format_duration(patience));
        }
        Timer::after(POLL_INTERVAL).await;
    }
}

/// Asks nodes for their status, all at the same time. Those that do not answer within `time_max` are left out,
/// as they may have been stopped on purpose.
pub(super) async fn statuses(
    clients: &BTreeMap<u8, Client>,
    time_max: Duration,
    histograms: bool,
) -> BTreeMap<u8, NodeStatus> {
    let ask = |client: Client| smol::spawn(async move { client.status(histograms).await });
    let asking: Vec<_> =
        clients.iter().map(|(node, client)| (*node, ask(client.with_deadline(time_max)))).collect();
    let mut statuses = BTreeMap::new();
    for (node, answer) in asking {
        statuses.extend(answer.await.ok().map(|status| (node, status)));
    }
    statuses
}

fn connect(builder: Builder) -> anyhow::Result<Client> {
    builder.connect().context("the harness cannot create a client")
}

/// The leader: the node in the highest term among those that claim to lead.
pub fn leader_of(statuses: &BTreeMap<u8, NodeStatus>) -> Option<u8> {
    let leads = |(node, status): (&u8, &NodeStatus)| {
        let view = status.view();
        (view.role == Role::Leader).then_some((view.term, *node))
    };
    statuses.iter().filter_map(leads).max().map(|(_, node)| node)
}
