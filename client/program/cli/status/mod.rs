//! `quorate status`: asks each node for its own status and health.
//!
//! The output begins with the state of the cluster ([`summary`]). With `--verbose`, all counters of each node
//! follow ([`details`]). In a sharded cluster it does so for each shard ([`overview`]).

mod details;
mod goal;
mod json;
mod lost_data;
mod overview;
mod releases;
mod rows;
mod slow;
mod strangers;
mod summary;
#[cfg(test)]
pub(super) mod tests;
mod times;
mod wait;

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::time::Duration;

use async_net::TcpStream;
use quorate_client::internal::{self, Deadline};
use quorate_client::{
    Builder, Client, Configuration, Error, ErrorKind, Health, NodeId, NodeSet, NodeStatus, Obstacle, Problem,
    ProblemKind, Reason, Refusal, Role, Status, Timings,
};
use quorate_command_line::wrap;
use quorate_protocol::ClusterId;
use serde_json::Value as Json;
use smol::{Timer, future};

use super::arguments::{Arguments, Format};
use super::exit::{Exit, Failure};
use super::{builder, token};

use self::overview::Overview;
pub(super) use self::overview::show_shards;
pub(super) use self::summary::{checkpoint_words, entries_words, time};
pub(super) use self::wait::wait;

/// If a node does not answer within this time, the command checks whether its port refuses connections.
const PATIENCE: Duration = Duration::from_millis(50);

/// The width of the output in columns. Every terminal has at least this many.
pub(super) const COLUMNS: usize = 80;

/// A server with its answer, or with the reason why it has not answered.
struct QueriedServer {
    server: String,
    /// Whether the server is in `--servers`. Otherwise another server has given its address.
    is_named: bool,
    answer: Result<Answer, NoAnswer>,
}

impl QueriedServer {
    /// Why the server has refused to answer, if asking again would not help.
    fn refusal(&self) -> Option<String> {
        match &self.answer {
            Err(NoAnswer::Failed(error @ Error::Refused(_))) if error.kind() == ErrorKind::Refused => {
                Some(error.to_string())
            }
            _ => None,
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum NoAnswer {
    #[error(transparent)]
    Failed(#[from] Error),
    #[error("connection refused: no node listens there")]
    PortClosed,
    #[error("node {0} advertises this address, but another node answers there")]
    OtherNode(NodeId),
}

struct Answer {
    status: NodeStatus,
    /// The identity of the cluster. `None` until the cluster has formed.
    cluster: Option<ClusterId>,
    /// The client addresses of all nodes in the cluster.
    nodes: Vec<(NodeId, String)>,
    /// The learners: members that store all writes, but never vote.
    learners: NodeSet,
    /// Whether the node is missing from its own list of members: it was removed, or is not added yet.
    is_outside: bool,
    /// What is wrong with the node's machine, although the node works.
    warnings: Vec<String>,
    health: Health,
    timings: Timings,
    release: String,
}

impl Answer {
    fn problem(&self, kind: ProblemKind) -> Option<&Problem> {
        self.health.problem(kind)
    }

    /// Whether the node began a second cluster, and has stopped. Its status then says nothing about the real one.
    fn is_second_cluster(&self) -> bool {
        self.problem(ProblemKind::SecondCluster).is_some()
    }

    /// Whether `other` may be from the data directory that this node knows as `node`.
    fn may_know_as(&self, node: NodeId, other: &Self) -> bool {
        let known = match self.status.view().node == node {
            true => Some(self.health.incarnation),
            false => {
                self.health.reached.iter().find(|member| member.node == node).map(|member| member.incarnation)
            }
        };
        other.status.view().node == node && known.is_none_or(|known| known == other.health.incarnation)
    }
}

/// Asks all nodes at once, and prints their answers.
pub(super) async fn run(
    arguments: &Arguments,
    token: Option<&str>,
    verbose: bool,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (nodes, refusal) = survey(arguments, token, &arguments.servers, arguments.format).await;
    let overview =
        if arguments.shard.is_none() { Overview::of(arguments, token, &nodes).await } else { None };
    let has_answer = nodes.iter().any(|node| node.answer.is_ok());
    let json = |node: &QueriedServer| {
        let mut json = json::node(node);
        if let (Some(overview), Ok(answer)) = (&overview, &node.answer) {
            (json["shard"], json["whole"]) = (overview.shard_of(answer.cluster).into(), overview.json());
        }
        json
    };
    match (arguments.format, &overview) {
        (Format::Text, Some(overview)) => write!(out, "{}", overview.status(verbose))?,
        // The refusal says everything. A table would only say that no node was reached, which is wrong.
        (Format::Text, None) if !has_answer && refusal.is_some() => {}
        (Format::Text, None) => {
            write!(out, "{}", summary::text(&nodes))?;
            if releases::differ(&nodes) {
                write!(out, "{}", releases::text(&nodes))?;
            }
            if verbose {
                write!(out, "{}", details::text(&nodes))?;
            }
        }
        (Format::Json, _) => match nodes.as_slice() {
            [node] => writeln!(out, "{}", json(node))?,
            nodes => writeln!(out, "{}", Json::from_iter(nodes.iter().map(json)))?,
        },
    }
    if let Some(overview) = overview {
        return overview.reached();
    }
    if let Some(message) = summary::different_clusters(&nodes) {
        return Err(Failure::new(Exit::WrongUse, message));
    }
    match refusal {
        _ if has_answer => Ok(()),
        Some(refusal) => Err(refusal),
        None => Err(Failure::new(Exit::Later, no_answer(&nodes))),
    }
}

/// Asks the nodes of a cluster. Also returns the first refusal.
async fn survey(
    arguments: &Arguments,
    token: Option<&str>,
    servers: &[String],
    format: Format,
) -> (Vec<QueriedServer>, Option<Failure>) {
    let mut deadline = Deadline::after(arguments.timeout);
    let ask = |server: &str, timeout| smol::spawn(ask(server.into(), builder(arguments, token), timeout));
    let named = to_ask(servers, format);
    let asking: Vec<_> = named.map(|server| ask(server, arguments.timeout)).collect();
    let (mut nodes, mut refusal) = (Vec::new(), None);
    for answer in asking {
        let (node, refused) = answer.await;
        nodes.push(node);
        refusal = refusal.or(refused);
    }
    // Only a node itself knows its links to the other followers, so the verdict needs the answers of all.
    if format == Format::Text && summary::different_clusters(&nodes).is_none() {
        // A server that hangs may have used up the time.
        let left = deadline.refresh().max(arguments.timeout / 4);
        let others = unasked(&nodes).into_iter().map(|(node, server)| (node, ask(&server, left)));
        let cluster = summary::answers(&nodes).find_map(|answer| answer.cluster);
        for (node, asking) in others.collect::<Vec<_>>() {
            let QueriedServer { server, answer, .. } = asking.await.0;
            let answer = answer.and_then(|answer| {
                let is_of_cluster = answer.cluster == cluster || answer.is_second_cluster();
                match answer.status.view().node == node && is_of_cluster {
                    true => Ok(answer),
                    false => Err(NoAnswer::OtherNode(node)),
                }
            });
            nodes.push(QueriedServer { server, is_named: false, answer });
        }
    }
    (nodes, refusal)
}

/// Returns the servers to ask. The text shows a repeated server once. JSON has an element for each server that
/// was given, because scripts may rely on their positions.
fn to_ask(servers: &[String], format: Format) -> impl Iterator<Item = &String> {
    let mut seen = HashSet::new();
    servers.iter().filter(move |server| format == Format::Json || seen.insert(*server))
}

/// Returns the members that the answers name, and that were not asked, with the addresses that they advertise.
fn unasked(asked: &[QueriedServer]) -> BTreeMap<NodeId, String> {
    let mut unasked = BTreeMap::new();
    for answer in summary::answers(asked).filter(|answer| answer.cluster.is_some() && !answer.is_outside) {
        for (node, address) in &answer.nodes {
            let has_answered = summary::answers(asked).any(|other| answer.may_know_as(*node, other));
            if !has_answered && asked.iter().all(|asked| *asked.server != **address) {
                unasked.entry(*node).or_insert(address.clone());
            }
        }
    }
    unasked
}

/// Says what to check if no node has answered, and none has refused.
fn no_answer(asked: &[QueriedServer]) -> &'static str {
    let mut errors = asked.iter().filter_map(|asked| asked.answer.as_ref().err());
    match errors.any(|error| matches!(error, NoAnswer::Failed(error) if error.reason() == Reason::Tls)) {
        true => "no node has answered; check that --tls matches the nodes' TLS settings",
        false => "no node has answered; check --servers, and that the nodes run",
    }
}

/// Asks a server for its status. Also returns the reason if the server, or the client itself, has refused the
/// request for good. This happens if the client belongs to no user, or lacks `--tls`.
async fn ask(server: String, builder: Builder, timeout: Duration) -> (QueriedServer, Option<Failure>) {
    let builder = builder.servers([&server]).discover(false).deadline(timeout);
    let mut refusal = None;
    let answer = async {
        answer(builder).await.map_err(|error| {
            let reason = format!("{error}{}", token::advice(&error));
            refusal = match error {
                _ if error.kind() != ErrorKind::Refused => None,
                Error::Refused(Refusal::Unsupported(_)) => {
                    Some(Failure::new(Exit::Refused, format!("{server}: {reason}")))
                }
                Error::Refused(_) | Error::Explained(_) => Some(Failure::new(Exit::Refused, reason)),
                // Scripts expect the exit code `Later` whenever no node has reported its status.
                Error::HelloRefused { .. } => Some(Failure::new(Exit::Later, reason)),
                _ => None,
            };
            NoAnswer::Failed(error)
        })
    };
    let answer = future::or(answer, refused(&server)).await;
    (QueriedServer { server, is_named: true, answer }, refusal)
}

async fn answer(builder: Builder) -> Result<Answer, Error> {
    let client = builder.connect()?;
    // All requests together keep to the time limit of the command.
    let mut deadline = Deadline::after(client.deadline());
    let status = client.status(false).await?;
    let client = client.with_deadline(deadline.refresh());
    let problems = future::try_zip(client.warnings(), client.health());
    let facts = future::try_zip(client.timings(), internal::release(&client));
    let ((warnings, health), (timings, release)) = future::try_zip(problems, facts).await?;
    let members = match has_stopped(&health) {
        true => None, // Such a node would refuse the request.
        false => configuration(&client.with_deadline(deadline.refresh()), &status).await,
    };
    let learners = members.iter().flat_map(Configuration::members).filter(|member| !member.is_voter());
    let learners = learners.map(|member| member.node).collect();
    let is_outside = members.is_some_and(|members| members.member(status.view().node).is_none());
    let (cluster, nodes) = client.known_nodes();
    Ok(Answer { status, cluster, nodes, learners, is_outside, warnings, health, timings, release })
}

/// Whether a node neither serves nor votes, because its data is not that of the cluster.
fn has_stopped(health: &Health) -> bool {
    [ProblemKind::Outvoted, ProblemKind::SecondCluster].into_iter().any(|kind| health.problem(kind).is_some())
}

/// Returns the members that a node knows. Asks the node for them only if some node may not vote.
async fn configuration(client: &Client, status: &NodeStatus) -> Option<Configuration> {
    if !may_have_member_without_vote(&status.view()) {
        return None;
    }
    client.members().await.ok().map(|members| members.configuration)
}

/// Whether the node itself or a follower that it reports does not vote, or there is no leader to report that.
fn may_have_member_without_vote(status: &Status<'_>) -> bool {
    let all_vote = status.voting && status.followers.iter().all(|follower| follower.voting);
    status.formed && !(all_vote && status.leader.is_some())
}

/// Returns an error if the server refuses the connection. Otherwise, this future never ends. The client
/// itself would keep trying until its deadline, but `status` should show at once which nodes are down.
async fn refused<T>(server: &str) -> Result<T, NoAnswer> {
    Timer::after(PATIENCE).await;
    match TcpStream::connect(server).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Err(NoAnswer::PortClosed),
        _ => future::pending().await,
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
    }
}

fn obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::DiskFull => "disk full",
        Obstacle::MemoryFull => "memory full",
        Obstacle::DiskStalled => "disk stalled",
    }
}

/// Wraps text into lines of at most [`COLUMNS`] characters. A longer word is not broken. The first line
/// begins with the label, and all other lines are indented by its width.
pub(super) fn wrapped(label: &str, text: &str) -> String {
    let words: Vec<_> = text.split_whitespace().collect();
    wrap::wrapped(&format!("{label}{}", words.join(" ")), COLUMNS, label.chars().count())
}
