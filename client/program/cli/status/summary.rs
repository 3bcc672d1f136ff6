//! The output of `quorate status`: a sentence about the cluster, a table of its nodes, and what is wrong.

use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_client::{Error, NodeSet, Obstacle, Problem, ProblemKind, Role};
use quorate_command_line::size;
use quorate_protocol::ClusterId;
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::response::{CheckpointTransfer, FollowerStatus, Status};
use quorate_protocol::room::Lack;

use super::super::safety::{count, nodes as nodes_words};
use super::lost_data::LostData;
use super::rows::{NodeState, Row, rows};
use super::slow::Slow;
use super::{Answer, COLUMNS, NoAnswer, QueriedServer, obstacle, times, wrapped};

/// A leader reports full memory once it has refused a write. With this much room, smaller writes may still fit.
const ROOM_BYTES_MIN: u64 = 4096;

/// Returns a sentence, a table and the problems for each cluster. Then come the warnings of the nodes, and the
/// errors of the servers that were not reached.
pub(super) fn text(asked: &[QueriedServer]) -> String {
    let mut text = different_clusters(asked).map_or_else(String::new, |words| wrapped("", &words));
    for servers in clusters(asked) {
        text += &Cluster::new(&servers).text();
    }
    for QueriedServer { server, answer, .. } in asked {
        match answer {
            Ok(Answer { status, warnings, .. }) => {
                let node = status.view().node;
                let lines = warnings.iter().map(|warning| wrapped("", &format!("node {node}: {warning}")));
                text.extend(lines);
            }
            // The messages of the next two errors already name the server.
            Err(NoAnswer::Failed(error @ Error::HelloRefused { .. })) => {
                text += &wrapped("", &error.to_string())
            }
            Err(NoAnswer::Failed(Error::Unreachable(why))) => text += &wrapped("", &why.to_string()),
            Err(error) => text += &wrapped("", &format!("{server}: {error}")),
        }
    }
    text
}

pub(super) enum Verdict {
    Well,
    /// The cluster takes writes, but a node has a problem or could not be asked.
    HasProblems,
    /// The cluster is not known to take writes, or the data of its nodes differs.
    Unusable,
}

/// Returns the verdict on the servers of one cluster, and its sentence.
pub(super) fn verdict(asked: &[QueriedServer]) -> (Verdict, String) {
    Cluster::new(&Vec::from_iter(asked)).verdict()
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

pub(super) fn answers(asked: &[QueriedServer]) -> impl Iterator<Item = &Answer> {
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
        let knows_server = |answer: &&Answer| answer.nodes.iter().any(|(_, address)| **address == *of.server);
        own.or_else(|| answers(asked).find(knows_server)?.cluster).unwrap_or(ids[0])
    };
    ids.iter().map(|id| asked.iter().filter(|asked| cluster(asked) == *id).collect()).collect()
}

/// A cluster, as the servers that have answered describe it.
pub(super) struct Cluster<'a> {
    /// The status that the leader reports; `None` if it has not answered.
    pub(super) leader: Option<Status<'a>>,
    pub(super) rows: Vec<Row<'a>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(servers: &[&'a QueriedServer]) -> Self {
        // Several nodes may report that they lead, because an old leader may not know about the new one. The
        // node with the highest term is the new leader.
        let answers = servers.iter().filter_map(|asked| asked.answer.as_ref().ok());
        let leaders =
            answers.filter(|answer| answer.status.view().role == Role::Leader && !answer.is_second_cluster());
        let leader = leaders.max_by_key(|answer| answer.status.view().term);
        Self { leader: leader.map(|leader| leader.status.view()), rows: rows(servers, leader) }
    }

    fn text(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(["node", "server", "role", "state", "lag", "disk"]);
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
        for row in &self.rows {
            table.add_row([
                row.id.map_or("?".into(), |id| id.to_string()),
                row.server.into(),
                row.role().into(),
                row.state.text().into(),
                row.seen.as_ref().map_or_else(String::new, lag),
                row.disk().into(),
            ]);
        }
        format!("{}{table}\n{}{}", wrapped("", &self.verdict().1), times::text(&self.rows), self.causes())
    }

    /// Returns the problems that the nodes report, in their own words. Nodes that say the same share a line.
    fn causes(&self) -> String {
        let mut causes: Vec<(&str, NodeSet)> = Vec::new();
        for row in &self.rows {
            for Problem { text, .. } in row.news(&self.rows) {
                match causes.iter_mut().find(|(known, _)| known == text) {
                    Some((_, nodes)) => row.id.into_iter().for_each(|id| nodes.insert(id)),
                    None => causes.push((text, row.id.into_iter().collect())),
                }
            }
        }
        let line =
            |(text, nodes): (_, NodeSet)| wrapped("", &format!("{}: {text}", nodes_words(nodes.iter())));
        causes.into_iter().map(line).collect()
    }

    /// The numbers of the nodes whose rows meet a condition.
    fn nodes(&self, condition: impl Fn(&Row<'a>) -> bool) -> NodeSet {
        self.rows.iter().filter(|row| condition(row)).filter_map(|row| row.id).collect()
    }

    /// Returns a sentence that says whether the cluster accepts writes, and what is wrong with it.
    pub(super) fn verdict(&self) -> (Verdict, String) {
        let slow = Slow::among(&self.rows);
        let (verdict, words) = match &self.leader {
            Some(leader) => self.with_leader(leader, slow),
            None => (Verdict::Unusable, self.without_leader(slow)),
        };
        let words = match (&verdict, slow.words()) {
            (Verdict::Unusable, Some(slow)) => format!("{words}; {slow}"),
            _ => words,
        };
        if self.rows.iter().any(|row| row.problem(ProblemKind::SplitBrain).is_some()) {
            let words = "split brain: both an old and a new cluster are running; stop one side";
            return (Verdict::Unusable, words.into());
        }
        let kinds = [ProblemKind::Outvoted, ProblemKind::Diverged];
        match self.nodes(|row| kinds.iter().any(|kind| row.problem(*kind).is_some())).is_empty() {
            true => (verdict, words),
            false => (
                Verdict::Unusable,
                format!("the data of the nodes differs: repair it as described below; {words}"),
            ),
        }
    }

    fn with_leader(&self, leader: &Status<'_>, slow: Slow) -> (Verdict, String) {
        let leads = format!("node {} leads in term {}", leader.node, leader.term);
        let row =
            self.rows.iter().find(|row| row.own.as_ref() == Some(leader)).expect("each answer has a row");
        let memory_left = leader.memory_bytes_max.saturating_sub(leader.memory_bytes);
        if let Some(found) =
            row.obstacle().filter(|found| *found != Obstacle::MemoryFull || memory_left < ROOM_BYTES_MIN)
        {
            let words = format!("takes no writes: {} at node {}; {leads}", obstacle(found), leader.node);
            return (Verdict::Unusable, words);
        }
        let room = row.room();
        let full_disks = format!("disk full at {}", nodes_words(room.blockers(leader.node).iter()));
        if room.lack() == Lack::Checkpoint {
            return (Verdict::Unusable, format!("takes no writes: {full_disks}; {leads}"));
        }
        // The leader learns of a follower's obstacle only with the next write.
        let lacks_room = |other: &Row<'_>| other.room().own == Lack::Checkpoint;
        let blocked =
            self.nodes(|other| !other.is_outside && (other.obstacle().is_some() || lacks_room(other)));
        let stores = |follower: &&FollowerStatus<'_>| {
            follower.reachable && follower.voting && !blocked.contains(follower.node)
        };
        let (there, needed) = (1 + leader.followers.iter().filter(stores).count(), leader.quorums.quorum());
        if there < needed.into() {
            let words =
                format!("takes no writes: {needed} nodes must store a write, only {there} can; {leads}");
            return (Verdict::Unusable, words);
        }
        if slow.are_writes_late {
            return (
                Verdict::HasProblems,
                format!("writes are late or fail: {}; {leads}", slow.cause(leader.node)),
            );
        }
        if room.lack() == Lack::Growth {
            return (Verdict::HasProblems, format!("takes only writes that fit: {full_disks}; {leads}"));
        }
        if leader.obstacle.is_some() {
            let full = format!("memory full at node {}, with {} left", leader.node, size::text(memory_left));
            return (Verdict::HasProblems, format!("takes only writes that fit: {full}; {leads}"));
        }
        // The leader reports on all members. So a server without a known node is no problem of the cluster.
        let is_ill = |row: &Row<'_>| row.id.is_some() && matches!(row.state, NodeState::Unhealthy(_));
        let ill = self.nodes(is_ill);
        let unseen = self.nodes(|row| row.state == NodeState::UpNotReached);
        let all = usize::from(leader.quorums.replicas()) + self.nodes(|row| row.is_learner).len();
        let words = match self.rows.iter().find(|row| is_ill(row)) {
            Some(row) if ill.len() == 1 => {
                format!(
                    "takes writes, but has a problem ({}: {}); {leads}",
                    nodes_words(ill.iter()),
                    row.state.text()
                )
            }
            Some(_) => {
                let named = slow.words().filter(|_| ill.iter().all(|node| slow.contains(node)));
                let which = named.unwrap_or_else(|| format!("see {}", nodes_words(ill.iter())));
                format!("takes writes, but has problems ({which}); {leads}")
            }
            None if !unseen.is_empty() => format!(
                "takes writes, but {} could not be asked from here, so a problem may be hidden; {leads}",
                nodes_words(unseen.iter())
            ),
            None if all == 1 => format!("well: {leads}, and is the only node"),
            None => format!("well: {leads}, and all {all} nodes are up"),
        };
        let words = match self.rows.iter().filter(|row| row.id.is_none()).collect::<Vec<_>>()[..] {
            [] => words,
            [only] => format!("{words}; {} was not reached: check --servers", only.server),
            ref several => format!("{words}; {} servers were not reached: check --servers", several.len()),
        };
        (if ill.is_empty() && unseen.is_empty() { Verdict::Well } else { Verdict::HasProblems }, words)
    }

    /// Describes a cluster whose leader has not answered, or that has no leader.
    fn without_leader(&self, slow: Slow) -> String {
        let members = self.rows.iter().filter(|row| !row.is_outside && !row.is_second_cluster());
        let answers = members.filter_map(|row| row.own.as_ref());
        let Some(newest) = answers.max_by_key(|own| (own.term, own.formed, own.leader.is_some(), own.last))
        else {
            let stopped = self.nodes(Row::is_second_cluster);
            if !stopped.is_empty() {
                return format!(
                    "serves nothing: {} began a new, empty cluster beside the existing one; to see that one, add its \
                     nodes to --servers",
                    nodes_words(stopped.iter())
                );
            }
            return match self.rows.iter().any(|row| row.own.is_some()) {
                true => {
                    "no member was reached, only nodes that were removed, are not added yet, or have no data: add \
                     a member to --servers"
                }
                false => "no node was reached",
            }
            .into();
        };
        let lost_data = LostData::among(&self.rows);
        // An elected leader that was not reached may still admit the nodes.
        let may_have_leader =
            newest.leader.as_ref().is_some_and(|leader| !lost_data.lost.contains(leader.node));
        if !may_have_leader && let Some(words) = lost_data.dead_end() {
            return words;
        }
        if let Some(NodeAddress { node, address }) = &newest.leader {
            if self.nodes(|row| row.problem(ProblemKind::Outvoted).is_some()).contains(*node) {
                return format!("takes no writes: the leader, node {node}, has stopped serving");
            }
            if self.nodes(|row| !row.is_outside && row.own.is_some()).contains(*node) {
                return format!(
                    "the leader is changing: others follow node {node}, which did not lead when it was asked"
                );
            }
            let leads = format!("node {node} leads in term {}", newest.term);
            return match self.rows.iter().any(|row| row.is_named && row.id == Some(*node)) {
                _ if slow.links.contains(*node) => format!("{leads}, and has not answered in time"),
                true => format!("{leads}, and was not reached: see the errors below"),
                false => format!(
                    "{leads}, but advertises an address that cannot be reached from here, {address}: if it runs, \
                     correct its --advertise, or add its reachable address to --servers"
                ),
            };
        }
        let quorums = lost_data.newest_with_data().unwrap_or(newest).quorums;
        let (replicas, needed) = (quorums.replicas(), quorums.election_quorum());
        let up = self.nodes(|row| !row.is_outside && !row.is_learner && row.own.is_some());
        let is_refused = self.rows.iter().any(|row| !row.is_outside && row.is_refused);
        let unknown = usize::from(replicas).saturating_sub(self.rows.len());
        if !newest.formed && !is_refused {
            format!("the cluster has not formed: it waits until all {replicas} nodes are connected")
        } else if unknown >= needed.into() {
            let cause = if is_refused { ", and is refused by other members" } else { "" };
            format!("node {} knows no leader{cause}: add the other nodes to --servers", newest.node)
        } else if is_refused {
            "takes no writes: no node leads, because nodes refuse each other".into()
        } else if !lost_data.lost.is_empty() && up.len() - lost_data.lost.len() < needed.into() {
            let others = count(needed.into(), "other node");
            format!(
                "takes no writes: no node leads; {}, so {others} must be up to elect one",
                lost_data.words()
            )
        } else if up.len() >= needed.into() {
            format!("takes no writes: no node leads, although {} of {replicas} nodes are up", up.len())
        } else {
            format!(
                "takes no writes: no node leads, and {} must be up to elect one",
                count(needed.into(), "node")
            )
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
