//! Joins what the nodes report about themselves and about each other into one row for each data directory.

use quorate_client::{Health, NodeId, NodeSet, Obstacle, Problem, ProblemKind, Role, Timings};
use quorate_protocol::response::{FollowerStatus, Status};
use quorate_protocol::room::{Lack, Room};

use super::slow::{NOTABLE, Slow};
use super::summary::checkpoint_words;
use super::{Answer, QueriedServer, obstacle, role};

/// A follower lags behind if it lacks an entry that is this old, in microseconds. The alert has the same limit.
const LAG_US_MAX: u64 = 10_000_000;

/// A server that was asked, or a member that has not answered.
#[derive(Default)]
pub(super) struct Row<'a> {
    pub(super) id: Option<NodeId>,
    /// The address of the node for clients; empty if unknown.
    pub(super) server: &'a str,
    /// Whether the address is in `--servers`.
    pub(super) is_named: bool,
    /// The status that the node itself reports.
    pub(super) own: Option<Status<'a>>,
    /// The health that the node itself reports.
    pub(super) health: Option<&'a Health>,
    pub(super) timings: Option<&'a Timings>,
    /// Why the node has refused to report, if asking again would not help.
    pub(super) refusal: Option<String>,
    has_slow_disk: bool,
    /// Whether this node is the likely cause of a slow link.
    has_slow_link: bool,
    /// The status that the leader reports about this data directory.
    pub(super) seen: Option<FollowerStatus<'a>>,
    pub(super) is_learner: bool,
    /// Whether the node runs, but is no member. Another data directory may be the member with its number.
    pub(super) is_outside: bool,
    /// Whether the node knows no leader, and a member and the node refuse each other.
    pub(super) is_refused: bool,
    pub(super) state: NodeState,
}

#[derive(PartialEq, Eq, Default)]
pub(super) enum NodeState {
    #[default]
    Up,
    /// The node follows the leader, but could not be asked about its other links.
    UpNotReached,
    /// The follower lacks entries only because its leader's link is slow.
    WaitsForLeader,
    /// What is wrong with the node, in a few words that are only displayed.
    Unhealthy(String),
}

impl NodeState {
    pub(super) fn text(&self) -> &str {
        match self {
            Self::Up => "up",
            Self::UpNotReached => "up, not reached from here",
            Self::WaitsForLeader => "waits for leader",
            Self::Unhealthy(text) => text,
        }
    }
}

/// Returns the rows of one cluster, in the order of the nodes' numbers.
pub(super) fn rows<'a>(servers: &[&'a QueriedServer], leader: Option<&'a Answer>) -> Vec<Row<'a>> {
    let answers = || leader.into_iter().chain(servers.iter().filter_map(|asked| asked.answer.as_ref().ok()));
    let addresses = || answers().flat_map(|answer| &answer.nodes);
    let followers = leader.map_or_else(Vec::new, |leader| leader.status.view().followers);
    let row = |asked: &&'a QueriedServer| {
        let row = Row { server: &asked.server, is_named: asked.is_named, ..Row::default() };
        let Ok(answer) = &asked.answer else {
            let id = addresses().find(|(_, address)| **address == *asked.server).map(|(id, _)| *id);
            return asked.is_named.then_some(Row { id, ..row });
        };
        // Only the leader surely knows who is a member.
        let is_outside = match leader {
            _ if answer.problem(ProblemKind::NotMember).is_some() => true,
            Some(leader) => !is_leader_or_its_follower(leader, answer),
            None => answer.is_outside && !answers().any(|other| knows_as_later_member(other, answer)),
        };
        let own = answer.status.view();
        Some(Row {
            id: Some(own.node),
            own: Some(own),
            health: Some(&answer.health),
            timings: Some(&answer.timings),
            is_outside,
            ..row
        })
    };
    let mut rows: Vec<Row<'a>> = servers.iter().filter_map(row).collect();
    let mut missing: NodeSet = match leader {
        Some(_) => followers.iter().map(|follower| follower.node).collect(),
        None => answers()
            .filter(|answer| !answer.is_outside)
            .flat_map(|answer| &answer.nodes)
            .map(|node| node.0)
            .collect(),
    };
    let has_row = |row: &&Row<'_>| !row.is_outside || leader.is_none();
    rows.iter().filter(has_row).filter_map(|row| row.id).for_each(|id| missing.remove(id));
    // If exactly one server has no known node, and exactly one node has no known server, they belong together:
    // the user has given an address of this node that the cluster does not use.
    let mut nameless: Vec<_> = rows.iter_mut().filter(|row| row.id.is_none()).collect();
    if let ([nameless], 1) = (&mut nameless[..], missing.len()) {
        nameless.id = std::mem::take(&mut missing).iter().next();
    }
    for id in missing.iter() {
        let server = addresses().find(|(node, _)| *node == id).map_or("", |(_, address)| address);
        rows.push(Row { id: Some(id), server, ..Row::default() });
    }
    // A second cluster refuses all members, which are not to blame.
    let stopped: NodeSet =
        rows.iter().filter(|row| row.is_second_cluster()).filter_map(|row| row.id).collect();
    for row in &mut rows {
        row.refusal =
            servers.iter().find(|asked| asked.server == row.server).and_then(|asked| asked.refusal());
        let Some(id) = row.id else { continue };
        row.is_refused =
            row.own.as_ref().is_some_and(|own| own.leader.is_none()) && row.reports_refusal(stopped);
        if !row.is_outside && row.own.as_ref().is_none_or(|own| own.formed) {
            row.seen = followers.iter().find(|follower| follower.node == id).copied();
        }
        row.is_learner = answers().any(|answer| answer.learners.contains(id));
    }
    let slow = Slow::among(&rows);
    let is_leader_slow = leader.is_some_and(|leader| slow.links.contains(leader.status.view().node));
    for row in &mut rows {
        if let Some(id) = row.id.filter(|_| !row.is_outside) {
            (row.has_slow_disk, row.has_slow_link) = (slow.disks.contains(id), slow.links.contains(id));
        }
        let differs = |answer: &Answer| {
            let others = answer.problem(ProblemKind::Diverged).map(|problem| problem.nodes);
            !row.is_outside && others.zip(row.id).is_some_and(|(others, id)| others.contains(id))
        };
        let link = leader.and_then(|leader| leader.health.link_problem(row.id?));
        row.state = row.own_state(answers().any(differs), link.map(|problem| problem.kind), is_leader_slow);
    }
    let states: Vec<_> = rows.iter().map(|row| row.link_state(&rows)).collect();
    for (row, state) in rows.iter_mut().zip(states) {
        row.state = state.unwrap_or(std::mem::take(&mut row.state));
    }
    rows.sort_by_key(|row| (row.id.map_or(u8::MAX, NodeId::get), row.is_outside));
    rows
}

/// Whether an answer is from this leader or one of its followers, and not from another data directory with the
/// same node number.
fn is_leader_or_its_follower(leader: &Answer, answer: &Answer) -> bool {
    let (status, node) = (leader.status.view(), answer.status.view().node);
    let is_listed = status.node == node || status.followers.iter().any(|follower| follower.node == node);
    is_listed && leader.may_know_as(node, answer)
}

/// Whether `other` has a longer log, and lists the node of `answer`. A node with a new disk knows only the founders
/// until it gets the log.
fn knows_as_later_member(other: &Answer, answer: &Answer) -> bool {
    let own = answer.status.view();
    other.status.view().last > own.last && other.nodes.iter().any(|(node, _)| *node == own.node)
}

impl Row<'_> {
    pub(super) fn is_second_cluster(&self) -> bool {
        self.problem(ProblemKind::SecondCluster).is_some()
    }

    pub(super) fn problem(&self, kind: ProblemKind) -> Option<&Problem> {
        self.health?.problem(kind)
    }

    /// Whether this node receives a checkpoint, or the entries for its admission. Any other lag may be the fault of
    /// the leader's link.
    pub(super) fn catches_up(&self) -> bool {
        self.seen.is_some_and(|seen| {
            let is_admitted = seen.voting || self.is_learner;
            seen.checkpoint.is_some() || seen.entries_behind > 0 && !is_admitted
        })
    }

    /// Whether either end says that the link between two nodes is slow.
    pub(super) fn has_slow_link_with(&self, other: &Row<'_>) -> bool {
        self.reports_slow_link_to(other) || other.reports_slow_link_to(self)
    }

    /// Whether this node reports its link to `other` as slow. Late writes count only if the round trip is long.
    fn reports_slow_link_to(&self, other: &Row<'_>) -> bool {
        let mut links = self.timings.iter().flat_map(|timings| &timings.links);
        let is_long = links.any(|link| Some(link.node) == other.id && link.round_trip > NOTABLE);
        self.problems_about(other)
            .any(|kind| kind == ProblemKind::SlowLink || kind == ProblemKind::SlowWrites && is_long)
    }

    /// Whether either end says that two nodes are not connected both ways.
    pub(super) fn lacks_link_with(&self, other: &Row<'_>) -> bool {
        self.problems_about(other).chain(other.problems_about(self)).any(ProblemKind::is_of_link)
    }

    fn problems_about(&self, about: &Row<'_>) -> impl Iterator<Item = ProblemKind> {
        let problems = self.health.iter().flat_map(|health| &health.problems);
        problems
            .filter(|problem| about.id.is_some_and(|id| problem.nodes.contains(id)))
            .map(|problem| problem.kind)
    }

    fn is_leader(&self) -> bool {
        !self.is_learner && self.own.as_ref().is_some_and(|own| own.role == Role::Leader)
    }

    pub(super) fn role(&self) -> &'static str {
        match &self.own {
            _ if self.is_second_cluster() => "",
            Some(own) if self.is_outside && own.role != Role::Leader => "",
            Some(_) if self.is_learner => "learner",
            Some(own) => role(own.role),
            None => "",
        }
    }

    pub(super) fn room(&self) -> Room {
        self.health.map(Room::of).unwrap_or_default()
    }

    /// The node's write blocker, apart from a lack of [room](Self::room), with which it still stores entries.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let only_lacks_room =
            self.room().lack() != Lack::Nothing && self.problem(ProblemKind::Obstacle).is_none();
        let own = self.own.as_ref().and_then(|own| own.obstacle).filter(|_| !only_lacks_room);
        own.or_else(|| self.seen.as_ref()?.obstacle)
    }

    pub(super) fn disk(&self) -> &'static str {
        match self.obstacle() {
            Some(Obstacle::DiskFull) => "full",
            Some(Obstacle::DiskStalled) => "stalled",
            _ if self.room().own != Lack::Nothing => "full",
            _ if self.has_slow_disk => "slow",
            _ if self.own.is_some() => "ok",
            _ => "",
        }
    }

    /// Whether this node and a member refuse each other, apart from the members in `except`.
    fn reports_refusal(&self, except: NodeSet) -> bool {
        let mut problems = self.health.iter().flat_map(|health| &health.problems);
        problems
            .any(|problem| problem.kind == ProblemKind::Refused && problem.nodes.common(except).is_empty())
    }

    /// Returns the state of the node, apart from its links to other followers. `differs` says whether another
    /// node has applied other entries, and `link` what is wrong with the leader's link to this node.
    fn own_state(&self, differs: bool, link: Option<ProblemKind>, is_leader_slow: bool) -> NodeState {
        let has = |kind| self.problem(kind).is_some();
        let checkpoint = self.seen.as_ref().and_then(|seen| seen.checkpoint.as_ref());
        let is_reachable = self.seen.is_some_and(|seen| seen.reachable);
        let words = match (&self.own, &self.seen, self.obstacle(), checkpoint) {
            _ if has(ProblemKind::Outvoted) => "stopped: data differs",
            _ if self.is_second_cluster() => "stopped: second cluster",
            _ if has(ProblemKind::SplitBrain) => "split brain",
            _ if differs => "data differs",
            _ if self.is_outside => "not a member",
            _ if self.is_refused || link == Some(ProblemKind::Refused) => "refused",
            _ if link == Some(ProblemKind::NotHeard) => "cannot reach leader",
            (None, _, None, None) if self.has_slow_link && !is_reachable && link.is_none() => {
                "down or slow link"
            }
            (None, None, ..) => "not reached",
            (None, Some(seen), None, None) if !seen.reachable => "down",
            (Some(own), ..) if !own.formed => "waits for the others",
            _ if link.is_some() => "not reached by leader",
            (_, _, Some(found), _) => obstacle(found),
            (Some(own), ..) if own.repairing => "repairs its log",
            (.., Some(checkpoint)) => return NodeState::Unhealthy(checkpoint_words(checkpoint)),
            _ if self.has_slow_disk => "slow disk",
            _ if self.has_slow_link => "slow link",
            (Some(own), Some(seen), ..)
                if is_leader_slow
                    && (own.leader.is_none() || !is_reachable || seen.lag_now_us > LAG_US_MAX) =>
            {
                return NodeState::WaitsForLeader;
            }
            (Some(Status { leader: None, .. }), Some(_), ..) => "not reached by leader",
            (Some(Status { voting: false, .. }), ..)
            | (_, Some(FollowerStatus { voting: false, .. }), ..)
                if !self.is_learner =>
            {
                "not admitted"
            }
            (_, Some(seen), ..) if !seen.reachable && seen.entries_behind > 0 => "catches up",
            (_, Some(seen), ..) if !seen.reachable => "not reached by leader",
            (_, Some(seen), ..) if seen.lag_now_us > LAG_US_MAX => "lags behind",
            (None, ..) => return NodeState::UpNotReached,
            // A follower takes entries beyond its limit, but would refuse writes as the leader.
            _ if has(ProblemKind::Obstacle) => obstacle(Obstacle::MemoryFull),
            _ if has(ProblemKind::ShardWaits) || has(ProblemKind::Loading) => "serves no key",
            _ if self.room().own != Lack::Nothing => obstacle(Obstacle::DiskFull),
            _ if has(ProblemKind::DiskLow) => "low on disk",
            _ if has(ProblemKind::CheckpointFails) => "checkpoint fails",
            _ if has(ProblemKind::ClockDiffers) => "clock differs",
            _ if self
                .health
                .is_some_and(|health| health.problems.iter().any(|problem| problem.kind.is_of_region())) =>
            {
                "see below"
            }
            _ if has(ProblemKind::Other) => "see below",
            _ => return NodeState::Up,
        };
        NodeState::Unhealthy(words.into())
    }

    /// Returns the state of a node that is up, but lacks a link to another one that is up. If one end has a
    /// problem of its own, only that end shows a problem.
    fn link_state(&self, rows: &[Row<'_>]) -> Option<NodeState> {
        let health = self.health.filter(|_| self.state == NodeState::Up)?;
        let is_up = |row: &&Row<'_>| matches!(row.state, NodeState::Up | NodeState::UpNotReached);
        rows.iter().filter(is_up).find_map(|other| {
            let id = other.id?;
            match health.link_problem(id)?.kind {
                ProblemKind::NotHeard if other.explains_link_to(self) => None,
                ProblemKind::NotHeard => Some(NodeState::Unhealthy(format!("not reached by node {id}"))),
                _ => Some(NodeState::Unhealthy(format!("cannot reach node {id}"))),
            }
        })
    }

    /// Whether this node itself says why it cannot connect to the other one.
    fn explains_link_to(&self, other: &Row<'_>) -> bool {
        let problem = self.health.zip(other.id).and_then(|(health, id)| health.link_problem(id));
        problem.is_some_and(|problem| problem.kind != ProblemKind::NotHeard)
    }

    /// Returns the problems of this node that tell the reader something new. `rows` are all rows.
    pub(super) fn news<'a>(&'a self, rows: &[Row<'_>]) -> Vec<&'a Problem> {
        let causes = [
            ProblemKind::Outvoted,
            ProblemKind::SecondCluster,
            ProblemKind::SplitBrain,
            ProblemKind::NotMember,
        ];
        if let Some(cause) = causes.into_iter().find_map(|kind| self.problem(kind)) {
            return vec![cause];
        }
        let is_told_by = |other: &Row<'_>, problem: &Problem| match problem.kind {
            ProblemKind::Diverged => other.problem(ProblemKind::Outvoted).is_some(),
            ProblemKind::Refused => other.is_second_cluster() || other.is_refused && !self.is_refused,
            // The leader says where it looks for a learner, whose address no node may ever have reached.
            ProblemKind::NotReached if other.is_learner && self.is_leader() => false,
            ProblemKind::NotReached => other.own.is_none() && other.seen.is_none_or(|seen| !seen.reachable),
            ProblemKind::FollowerDiskFull => {
                self.room().lack() == Lack::Nothing && other.room().own != Lack::Nothing
            }
            ProblemKind::NotHeard => other.explains_link_to(self),
            // The slow node's own reports would point at its healthy peers.
            ProblemKind::SlowLink => {
                !other.has_slow_link && other.problems_about(self).any(|kind| kind == problem.kind)
            }
            _ => false,
        };
        let is_news = |problem: &&Problem| {
            let mut others = rows.iter().filter(|row| row.id.is_some_and(|id| problem.nodes.contains(id)));
            // All members usually refuse a node for the same reason.
            let is_repeated =
                problem.kind == ProblemKind::Refused && self.problem(problem.kind) != Some(problem);
            !is_repeated && !others.any(|other| !other.is_outside && is_told_by(other, problem))
        };
        self.health.iter().flat_map(|health| &health.problems).filter(is_news).collect()
    }
}
