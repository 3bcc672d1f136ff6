//! The output of `quorate status`: a sentence about the cluster, and a table with one line for each node.

use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_protocol::ClusterId;
use quorate_protocol::response::{CheckpointTransfer, FollowerStatus, Status};

use super::super::safety::{count, nodes as nodes_words};
use super::{Answer, COLUMNS, QueriedServer, obstacle, role, wrapped};
use crate::{NodeId, Obstacle, Role};

/// The word in the table for a node without problems.
const UP: &str = "up";

/// Returns a sentence and a table for each cluster. Then come the warnings of the nodes, and the errors of the
/// servers that were not reached.
pub(super) fn text(asked: &[QueriedServer]) -> String {
    let mut text = different_clusters(asked).map_or_else(String::new, |words| wrapped("", &words));
    for servers in clusters(asked) {
        text += &Cluster::new(&servers).text();
    }
    for QueriedServer { server, answer } in asked {
        match answer {
            Ok(Answer { status, warnings, .. }) => {
                let node = status.view().node;
                let lines = warnings.iter().map(|warning| wrapped("", &format!("node {node}: {warning}")));
                text.extend(lines);
            }
            Err(error) if error.starts_with(&format!("{server} ")) => text += &wrapped("", error),
            Err(error) => {
                // The line already begins with the server's address, so remove it from the error.
                let named = error.rsplit_once(&format!("{server}: "));
                let reason = named.map_or(error.as_str(), |(_, reason)| reason);
                text += &wrapped("", &format!("{server}: {reason}"));
            }
        }
    }
    text
}

/// Returns a warning if the servers belong to different clusters.
pub(super) fn different_clusters(asked: &[QueriedServer]) -> Option<String> {
    let clusters = ids(asked).len();
    (clusters > 1).then(|| {
        format!(
            "these servers belong to {clusters} different clusters, which share no keys: list the nodes \
             of only one in --servers"
        )
    })
}

fn answers(asked: &[QueriedServer]) -> impl Iterator<Item = &Answer> {
    asked.iter().filter_map(|asked| asked.answer.as_ref().ok())
}

fn ids(asked: &[QueriedServer]) -> Vec<ClusterId> {
    let mut ids = Vec::new();
    for id in answers(asked).filter_map(|answer| answer.cluster) {
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    ids
}

/// Groups the servers by cluster. A server that has not reported its cluster is put into the cluster whose
/// nodes include its address.
fn clusters(asked: &[QueriedServer]) -> Vec<Vec<&QueriedServer>> {
    let ids = ids(asked);
    if ids.len() < 2 {
        return vec![asked.iter().collect()];
    }
    let cluster = |of: &QueriedServer| {
        let own = of.answer.as_ref().ok().and_then(|answer| answer.cluster);
        let knows_it = |answer: &&Answer| answer.nodes.iter().any(|(_, address)| **address == *of.server);
        own.or_else(|| answers(asked).find(knows_it)?.cluster).unwrap_or(ids[0])
    };
    ids.iter().map(|id| asked.iter().filter(|asked| cluster(asked) == *id).collect()).collect()
}

/// A cluster, as the servers that have answered describe it.
struct Cluster<'a> {
    /// The status that the leader reports; `None` if it has not answered.
    leader: Option<Status<'a>>,
    nodes: Vec<Node<'a>>,
}

struct Node<'a> {
    /// The number of the node; `None` if unknown.
    id: Option<NodeId>,
    /// The address of the node for clients; empty if unknown.
    server: &'a str,
    was_asked: bool,
    /// The status that the node itself reports.
    own: Option<Status<'a>>,
    /// The status that the leader reports about this node.
    seen: Option<FollowerStatus<'a>>,
    is_learner: bool,
    /// Whether the node runs, but is no member.
    is_outside: bool,
}

impl<'a> Cluster<'a> {
    fn new(servers: &[&'a QueriedServer]) -> Self {
        let answers = || servers.iter().filter_map(|asked| asked.answer.as_ref().ok());
        // Several nodes may report that they lead, because an old leader may not know about the new one. The
        // node with the highest term is the new leader.
        let leaders =
            answers().map(|answer| answer.status.view()).filter(|status| status.role == Role::Leader);
        let leader = leaders.max_by_key(|status| status.term);
        let followers = leader.as_ref().map_or(&[][..], |leader| &leader.followers);
        let addresses: Vec<_> = answers().flat_map(|answer| &answer.nodes).collect();
        let mut nodes: Vec<Node<'a>> = servers
            .iter()
            .map(|asked| {
                let own = asked.answer.as_ref().ok().map(|answer| answer.status.view());
                let by_address = || addresses.iter().find(|(_, address)| **address == *asked.server);
                let id = own.as_ref().map(|own| own.node).or_else(|| by_address().map(|(id, _)| *id));
                // Prefer the leader's view of who is a member: the leader lists only members as its
                // followers.
                let is_outside = match &leader {
                    Some(leader) => own.as_ref().is_some_and(|own| !is_with(leader, own.node)),
                    None => asked.answer.as_ref().is_ok_and(|answer| answer.is_outside),
                };
                Node {
                    id,
                    server: &asked.server,
                    was_asked: true,
                    own,
                    seen: None,
                    is_learner: false,
                    is_outside,
                }
            })
            .collect();
        let missing = |nodes: &[Node<'a>]| {
            let is_missing = |node: &NodeId| !nodes.iter().any(|known| known.id == Some(*node));
            followers.iter().map(|follower| follower.node).filter(is_missing).collect::<Vec<_>>()
        };
        // If exactly one server has no known node, and exactly one node has no known server, they belong
        // together: the user has given an address of this node that the cluster does not use.
        if let ([left], [nameless]) = (
            &missing(&nodes)[..],
            &mut nodes.iter_mut().filter(|node| node.id.is_none()).collect::<Vec<_>>()[..],
        ) {
            nameless.id = Some(*left);
        }
        for id in missing(&nodes) {
            let address = addresses.iter().find(|(node, _)| *node == id);
            let server = address.map_or("", |(_, address)| address);
            nodes.push(Node {
                id: Some(id),
                server,
                was_asked: false,
                own: None,
                seen: None,
                is_learner: false,
                is_outside: false,
            });
        }
        for node in &mut nodes {
            node.seen = followers.iter().find(|follower| Some(follower.node) == node.id).copied();
            node.is_learner = node.id.is_some_and(|id| answers().any(|answer| answer.learners.contains(id)));
        }
        nodes.sort_by_key(|node| node.id.map_or(u8::MAX, NodeId::get));
        Self { leader, nodes }
    }

    fn text(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(["node", "server", "role", "state", "lag", "disk"]);
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
        for node in &self.nodes {
            table.add_row([
                node.id.map_or("?".into(), |id| id.to_string()),
                node.server.into(),
                node.role().into(),
                node.state(),
                node.seen.as_ref().map_or_else(String::new, lag),
                node.disk().into(),
            ]);
        }
        format!("{}{table}\n", wrapped("", &self.verdict()))
    }

    /// Returns a sentence that says whether the cluster accepts writes, and what is wrong with it.
    fn verdict(&self) -> String {
        let Some(any) = self.nodes.iter().find_map(|node| node.own.as_ref()) else {
            return "no node was reached".into();
        };
        let quorums = self.leader.as_ref().unwrap_or(any).quorums;
        if self.nodes.iter().filter_map(|node| node.own.as_ref()).all(|own| !own.formed) {
            return format!(
                "the cluster has not formed: it waits until all {} nodes have met",
                quorums.replicas()
            );
        }
        let Some(leader) = &self.leader else { return self.without_leader() };
        let leads = format!("node {} leads in term {}", leader.node, leader.term);
        if let Some(found) = leader.obstacle {
            return format!("takes no writes: {} at node {}; {leads}", obstacle(found), leader.node);
        }
        let there =
            1 + leader.followers.iter().filter(|follower| follower.reachable && follower.voting).count();
        if there < quorums.quorum().into() {
            let needed = quorums.quorum();
            return format!("takes no writes: {needed} nodes must store a write, only {there} can; {leads}");
        }
        // The leader reports on all members. So a server without a known node is no problem of the cluster.
        let ill: Vec<_> = self.nodes.iter().filter_map(|node| Some((node.id?, node.trouble()?))).collect();
        let verdict = match ill.as_slice() {
            [] => match usize::from(quorums.replicas()) + self.learners() {
                1 => format!("well: {leads}, and is the only node"),
                all => format!("well: {leads}, and all {all} nodes are up"),
            },
            [(id, trouble)] => {
                format!("takes writes, but has a problem (node {id}: {trouble}); {leads}")
            }
            _ => {
                let ill = nodes_words(ill.iter().map(|(id, _)| *id));
                format!("takes writes, but has problems (see {ill}); {leads}")
            }
        };
        match self.nodes.iter().filter(|node| node.id.is_none()).collect::<Vec<_>>()[..] {
            [] => verdict,
            [only] => format!("{verdict}; {} was not reached: check --servers", only.server),
            ref several => format!("{verdict}; {} servers were not reached: check --servers", several.len()),
        }
    }

    fn learners(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_learner).count()
    }

    /// Describes a cluster whose leader has not answered, or that has no leader.
    fn without_leader(&self) -> String {
        let own = self.nodes.iter().filter(|node| !node.is_outside).filter_map(|node| node.own.as_ref());
        let Some(newest) = own.max_by_key(|own| own.term) else {
            return "no member was reached, only nodes that were removed or are not added yet: add a member to \
                    --servers"
                .into();
        };
        match &newest.leader {
            Some(leader) => {
                let (node, term) = (leader.node, newest.term);
                let was_asked = self.nodes.iter().any(|its| its.was_asked && its.server == leader.address);
                // A server that has not answered may be the leader under another name.
                let may_be_it = |its: &Node<'_>| its.own.is_none() && its.id.is_none_or(|id| id == node);
                let advice = if was_asked {
                    "see the errors below".into()
                } else if self.nodes.iter().any(may_be_it) {
                    format!("add {} to --servers, or see the errors below", leader.address)
                } else {
                    format!("add {} to --servers", leader.address)
                };
                format!("node {node} leads in term {term}, and was not reached: {advice}")
            }
            None => {
                let needed = newest.quorums.election_quorum();
                format!(
                    "takes no writes: no node leads, and {} must be up to elect one",
                    count(needed.into(), "node")
                )
            }
        }
    }
}

/// Whether a node is this leader or one of its followers.
fn is_with(leader: &Status<'_>, node: NodeId) -> bool {
    leader.node == node || leader.followers.iter().any(|follower| follower.node == node)
}

impl Node<'_> {
    /// Returns what is wrong with the node, or `None` if it has no problem.
    fn trouble(&self) -> Option<String> {
        let state = self.state();
        if state == UP { self.obstacle().map(|found| obstacle(found).into()) } else { Some(state) }
    }

    fn role(&self) -> &'static str {
        match &self.own {
            Some(_) if self.is_learner => "learner",
            Some(own) => role(own.role),
            None => "",
        }
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let own = self.own.as_ref().and_then(|own| own.obstacle);
        own.or_else(|| self.seen.as_ref()?.obstacle)
    }

    fn state(&self) -> String {
        let checkpoint = self.seen.as_ref().and_then(|seen| seen.checkpoint);
        match (&self.own, &self.seen) {
            (None, Some(seen)) if seen.reachable && self.was_asked => "up, not reached from here".into(),
            (None, Some(seen)) if !seen.reachable && checkpoint.is_none() => "down".into(),
            (None, None) => "not reached".into(),
            (Some(own), _) if !own.formed => "waits for the others".into(),
            _ if self.is_outside => "not a member".into(),
            (Some(own), _) if own.repairing => "repairs its log".into(),
            _ if checkpoint.is_some() => checkpoint.as_ref().map(checkpoint_words).unwrap_or_default(),
            (Some(Status { voting: false, .. }), _) | (_, Some(FollowerStatus { voting: false, .. }))
                if !self.is_learner =>
            {
                "not admitted".into()
            }
            _ if self.obstacle() == Some(Obstacle::MemoryFull) => "memory full".into(),
            (Some(_), Some(seen)) if !seen.reachable && seen.entries_behind > 0 => "catches up".into(),
            (Some(_), Some(seen)) if !seen.reachable => "not reached by leader".into(),
            _ => UP.into(),
        }
    }

    fn disk(&self) -> &'static str {
        match self.obstacle() {
            Some(Obstacle::DiskFull) => "full",
            Some(Obstacle::DiskStalled) => "stalled",
            _ if self.own.is_some() => "ok",
            _ => "",
        }
    }
}

pub(in crate::cli) fn checkpoint_words(checkpoint: &CheckpointTransfer) -> String {
    let CheckpointTransfer { bytes_received, bytes_total, .. } = checkpoint;
    format!("gets a checkpoint: {} of {} MiB", bytes_received >> 20, bytes_total.div_ceil(1 << 20))
}

/// Returns how many log entries a follower lacks, and how long it has lacked the oldest of them.
fn lag(follower: &FollowerStatus<'_>) -> String {
    match (follower.entries_behind, follower.lag_now_us) {
        (0, _) => "none".into(),
        (entries, 0) => entries_words(entries),
        (entries, lag_us) => format!("{}, {}", entries_words(entries), time(Duration::from_micros(lag_us))),
    }
}

pub(in crate::cli) fn entries_words(entries: u64) -> String {
    if entries == 1 { "1 entry".into() } else { format!("{entries} entries") }
}

pub(in crate::cli) fn time(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{:.1} ms", time.as_secs_f64() * 1e3),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
