//! Finds the members and the shards of a running cluster from any of its addresses.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_client::{Client, Durability, Error, ErrorKind, NodeStatus, Refusal};
use quorate_protocol::shard::{ShardId, Slots};
use quorate_protocol::{Leadership, Quorums};

use crate::model::failure::Failure;
use crate::model::plan::Case;
use crate::systems::access::Access;
use crate::systems::quorate::members::{ANSWER_TIME_MAX, Members, leader_of};

/// A running cluster, or one shard, as its nodes report it.
#[derive(Clone, Debug)]
pub struct ClusterInfo {
    /// The members that answer the harness.
    pub members: Members,
    /// The members that do not answer the harness.
    pub(super) absent: Vec<u8>,
    pub(super) statuses: BTreeMap<u8, NodeStatus>,
    /// The node that led when the nodes were asked.
    pub(super) leader: u8,
    /// Number of replicas (m) and quorum (n).
    pub quorums: Quorums,
    durability: Durability,
    /// The configured leader. None if the nodes elect one.
    pub(super) configured: Option<u8>,
    /// The slots of this shard. None if the cluster has no shards.
    pub slots: Option<Slots>,
}

/// A node that has answered.
struct Answer {
    address: String,
    client: Client,
    status: NodeStatus,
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

    /// Asks the nodes at these addresses, and then the members that they know. One of them must lead.
    pub async fn ask(addresses: &[String], access: &Access) -> Result<Self, Failure> {
        Self::find(addresses, access).await.map_err(wrong_use)
    }

    async fn find(addresses: &[String], access: &Access) -> anyhow::Result<Self> {
        let mut nodes = find_nodes(addresses, access).await?;
        let statuses: BTreeMap<_, _> =
            nodes.iter().map(|(node, found)| (*node, found.status.clone())).collect();
        let leader = leader_of(&statuses).with_context(|| {
            format!(
                "no node that the harness reaches from {} leads: name all nodes, or wait for an election",
                addresses.join(", ")
            )
        })?;
        let view = statuses[&leader].view();
        let followers = || view.followers.iter().map(|follower| follower.node.get());
        nodes.retain(|node, _| *node == leader || followers().any(|member| member == *node));
        let client = &nodes[&leader].client;
        let slots = client.shards().map().await?.map(|map| {
            let own = map.shards().find(|(_, location)| Some(location.cluster) == client.known_nodes().0);
            own.map(|(shard, _)| map.slots_of(shard)).unwrap_or_default()
        });
        let addresses = nodes.iter().map(|(node, found)| (*node, found.address.clone()));
        Ok(Self {
            members: Members::new(view.cluster.to_owned(), addresses.collect()).with_access(access),
            absent: followers().filter(|node| !nodes.contains_key(node)).collect(),
            statuses: nodes.into_iter().map(|(node, found)| (node, found.status)).collect(),
            leader,
            quorums: view.quorums,
            durability: view.durability,
            configured: match view.leadership {
                Leadership::Configured(leader) => Some(leader.get()),
                Leadership::Elected => None,
            },
            slots,
        })
    }
}

/// The addresses of each shard that has slots. Empty if the cluster has no shards.
pub async fn shards(addresses: &[String], access: &Access) -> Result<Vec<(ShardId, Vec<String>)>, Failure> {
    let find = async {
        let first = ask_named(addresses, access).await?.remove(0);
        let known = first.client.known_nodes().1.into_iter().map(|(_, address)| address);
        let client = empty_members(access)
            .builder(addresses.iter().cloned().chain(known).collect::<BTreeSet<_>>())
            .connect()?;
        let Some(map) = client.shards().map().await? else { return Ok(Vec::new()) };
        let serving = map.shards().filter(|(shard, _)| !map.slots_of(*shard).is_empty());
        Ok(serving.map(|(shard, location)| (shard, location.addresses.clone())).collect())
    };
    find.await.map_err(wrong_use)
}

/// Finds all nodes that answer. An address that the user has named is preferred to the one that its node advertises.
async fn find_nodes(addresses: &[String], access: &Access) -> anyhow::Result<BTreeMap<u8, Answer>> {
    let named = ask_named(addresses, access).await?;
    let (cluster, first) = (named[0].client.known_nodes().0, named[0].address.clone());
    let is_ours = |answer: &Answer| answer.client.known_nodes().0 == cluster;
    let mut nodes = BTreeMap::new();
    for answer in named {
        let address = answer.address.clone();
        ensure!(
            is_ours(&answer),
            "{first} and {address} belong to different clusters or shards: name only one"
        );
        if let Some(other) = nodes.insert(answer.status.view().node.get(), answer) {
            bail!("{address} and {} are the same node: name only one of them", other.address);
        }
    }
    let mut asked: BTreeSet<_> = addresses.iter().cloned().collect();
    loop {
        let known = nodes.values().flat_map(|found| found.client.known_nodes().1);
        let further =
            known.filter(|(node, address)| !nodes.contains_key(&node.get()) && asked.insert(address.clone()));
        let further: Vec<_> = further.map(|(_, address)| address).collect();
        if further.is_empty() {
            return Ok(nodes);
        }
        for answer in ask_all(&further, access).await.into_iter().flatten().filter(is_ours) {
            nodes.entry(answer.status.view().node.get()).or_insert(answer);
        }
    }
}

/// The answers of the nodes that the user has named. Fails if one refuses the harness, or if none answers.
async fn ask_named(addresses: &[String], access: &Access) -> anyhow::Result<Vec<Answer>> {
    let (mut answers, mut silence) = (Vec::new(), anyhow!("--connect names no server"));
    for (address, answer) in addresses.iter().zip(ask_all(addresses, access).await) {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(Error::Refused(Refusal::BadRequest(why))) if access.token.is_none() => bail!(
                "the node at {address} refuses the harness: {why}; give the access token with --token-file FILE, or in \
                 QUORATE_TOKEN"
            ),
            Err(error) if error.kind() == ErrorKind::Refused => {
                bail!("the node at {address} refuses the harness: {error}")
            }
            Err(error) => silence = anyhow!("the node at {address} does not report its status: {error}"),
        }
    }
    if answers.is_empty() { Err(silence) } else { Ok(answers) }
}

async fn ask_all(addresses: &[String], access: &Access) -> Vec<Result<Answer, Error>> {
    let ask = |address: String| {
        let builder = empty_members(access).builder([&address]).deadline(ANSWER_TIME_MAX);
        smol::spawn(async move {
            let client = builder.connect()?;
            Ok(Answer { address, status: client.status(false).await?, client })
        })
    };
    let mut answers = Vec::new();
    for asking in addresses.iter().cloned().map(ask).collect::<Vec<_>>() {
        answers.push(asking.await);
    }
    answers
}

/// An empty member list with the credentials, for connecting to nodes whose cluster is not known yet.
fn empty_members(access: &Access) -> Members {
    Members::new(String::new(), BTreeMap::new()).with_access(access)
}

fn wrong_use(error: anyhow::Error) -> Failure {
    Failure::WrongUse(format!("{error:#}"))
}
