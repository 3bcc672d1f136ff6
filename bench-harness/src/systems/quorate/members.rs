//! The nodes of a cluster with their client addresses. The leader is not stored here, as it can change at any
//! time: callers ask the nodes for it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use quorate_client::{Builder, Client, Consistency, Durability, Error, ErrorKind, NodeStatus, Refusal, Role};
use quorate_protocol::{Index, Leadership, Quorums, user};
use smol::Timer;

use crate::model::failure::Failure;
use crate::model::plan::Case;
use crate::model::units::format_duration;
use crate::systems::access::{Access, Token};

/// How long a node may take to answer a status request.
pub(super) const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a node may take to say how many entries it has applied, before it is asked again.
const APPLIED_ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

/// Pause before the nodes are asked again for their status.
const POLL: Duration = Duration::from_millis(20);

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

/// The settings and the leader of a cluster that is already running, as its nodes report them.
#[derive(Clone, Debug)]
pub struct ClusterInfo {
    /// The nodes whose addresses the user gave.
    pub members: Members,
    /// The node that led when the nodes were asked.
    pub leader: u8,
    /// Number of replicas (m) and quorum (n).
    pub quorums: Quorums,
    /// Whether replicas sync entries to disk before they acknowledge them.
    pub durability: Durability,
    /// The configured leader. None if the nodes elect one.
    pub configured: Option<u8>,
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

    fn builder<S: Into<String>>(&self, servers: impl IntoIterator<Item = S>) -> Builder {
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
            Timer::after(POLL).await;
        }
    }

    /// A [client](Members::client) of each of these nodes.
    pub(super) fn clients(&self, nodes: impl Iterator<Item = u8>) -> anyhow::Result<BTreeMap<u8, Client>> {
        nodes.map(|node| Ok((node, self.client(node)?))).collect()
    }

    /// Waits until every node has applied all entries that are committed now, and returns the leader. Fails
    /// when `check` fails, or when a node applies nothing new for `patience`.
    pub async fn wait_caught_up(
        &self,
        patience: Duration,
        check: &mut dyn FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<u8> {
        self.wait_leader(patience, check).await?;
        // A linearizable read returns a commit index that covers every acknowledged write, even if the leader
        // has just changed.
        let read = self.client_of_all()?.with_deadline(patience).get(ANY_KEY).await;
        let revision = read.context("the leader did not answer a read request")?.token.index();
        // In a shard, revisions can be higher than the indexes of its log.
        let (leader, status) = self.wait_leader(patience, check).await?;
        let commit = revision.min(status.view().last);
        for node in self.ids() {
            wait_applied(&self.client(node)?, commit, patience, check)
                .await
                .with_context(|| format!("node {node} did not catch up with the leader"))?;
        }
        Ok(leader)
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
        Timer::after(POLL).await;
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
        clients.iter().map(|(node, its)| (*node, ask(its.with_deadline(time_max)))).collect();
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

impl ClusterInfo {
    /// Copies the cluster's settings into a case of the plan. It keeps its quorum only if that may be changed.
    pub fn describe(&self, case: &mut Case, access: &Access) {
        if !access.may_change_quorum || case.replicas == 0 {
            case.quorum = self.quorums.quorum();
        }
        (case.replicas, case.durability) = (self.quorums.replicas(), self.durability);
        case.leadership.leader = self.configured;
    }

    /// Asks the nodes at these addresses for their settings. All of them must answer, and one must lead.
    pub async fn ask(addresses: &[String], access: &Access) -> Result<Self, Failure> {
        Self::ask_each(addresses, access).await.map_err(|error| Failure::WrongUse(format!("{error:#}")))
    }

    async fn ask_each(addresses: &[String], access: &Access) -> anyhow::Result<Self> {
        let Access { token, certificates, .. } = access;
        let unnamed = Members::new(String::new(), BTreeMap::new()).with_certificates(certificates.clone());
        let unnamed = Members { token: token.clone(), ..unnamed };
        let mut nodes = BTreeMap::new();
        let mut leading = None;
        for address in addresses {
            let client = connect(unnamed.builder([address]))?.with_deadline(ANSWER_TIME_MAX);
            let status = client.status(false).await.map_err(|error| match error {
                Error::Refused(Refusal::BadRequest(why)) if token.is_none() => anyhow!(
                    "the node at {address} refuses the harness: {why}; give the token with --token-file FILE, or in \
                     QUORATE_TOKEN"
                ),
                _ if error.kind() == ErrorKind::Refused => anyhow!("the node at {address} refuses the harness: {error}"),
                _ => anyhow!("the node at {address} does not report its status: start it, or leave it out: {error}"),
            })?;
            let view = status.view();
            if let Some(other) = nodes.insert(view.node.get(), address.clone()) {
                bail!("{address} and {other} are the same node: name only one of them");
            }
            if view.role == Role::Leader {
                if client.shards().map().await.is_ok_and(|map| map.is_some()) {
                    bail!(
                        "the cluster at {address} has shards, and the harness can verify only those that it starts: \
                         use --shards instead of --connect"
                    );
                }
                leading = Some(Self {
                    members: Members { cluster: view.cluster.to_owned(), ..unnamed.clone() },
                    leader: view.node.get(),
                    quorums: view.quorums,
                    durability: view.durability,
                    configured: match view.leadership {
                        Leadership::Configured(leader) => Some(leader.get()),
                        Leadership::Elected => None,
                    },
                });
            }
        }
        let Some(mut found) = leading else {
            bail!(
                "none of the nodes at {} leads: name all nodes of the cluster, or wait for an election",
                addresses.join(", ")
            );
        };
        found.members.nodes = nodes;
        Ok(found)
    }
}
