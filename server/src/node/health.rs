//! Judges what keeps this node from being well.
//!
//! `quorate status`, the health checks, the metrics and the refusals of requests all draw on
//! [`Node::health`]. A node judges only what it sees itself: its data, its membership, its disk and memory, and
//! both directions of its link to each other member. `quorate status` joins the reports of all nodes.

use std::collections::BTreeMap;

use quorate_protocol::health::{self, Problem, ProblemKind};
use quorate_protocol::request::Operation;
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::{Member, NodeId, NodeSet};

use super::{ClientId, LinkFault, LinkState, Node};
use crate::replica::{Replica, Time};

/// When a member stops or starts, its two connections do not end or begin at the same moment. If its machine
/// is lost, they may end 20 s apart. So a link that has worked may work only one way for this long.
const ONE_WAY_PATIENCE: Time = Time::from_secs(30);

/// Within this time after its start, all members that run have tried to connect to a node.
const MET_WITHIN: Time = Time::from_secs(5);

/// The log says that the memory has room again only after this time. At the limit, room comes and goes with
/// each write.
const ROOM_PATIENCE: Time = Time::from_secs(10);

/// What this node remembers to judge its health.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// For each member: the last time at which its link worked both ways, or neither way.
    symmetric_at: BTreeMap<NodeId, Time>,
    /// The last time at which the memory was at its limit; `None` once the log has said that this is over.
    full_at: Option<Time>,
}

impl Node {
    /// What keeps this node from being well.
    pub(crate) fn health(&self) -> health::Health {
        let divergence = self.divergence().map(|found| {
            let kind = if found.is_outvoted { ProblemKind::Outvoted } else { ProblemKind::Diverged };
            Problem::new(kind, found.nodes.iter(), found.to_string())
        });
        let mut problems = Vec::from_iter(divergence);
        if self.is_removed() {
            let refusal = self.others().iter().find_map(|node| match self.link(node)? {
                LinkState::Down { fault: LinkFault::NotMember, why, .. } => Some(why),
                _ => None,
            });
            let text = match refusal {
                Some(why) => format!("this node was removed or replaced, or is not added yet: {why}"),
                None => "this node was removed from the cluster: stop it".into(),
            };
            problems.push(Problem::new(ProblemKind::NotMember, None, text));
        }
        let obstacle =
            self.obstacle().or(self.memory.is_reached(&self.store).then_some(Obstacle::MemoryFull));
        problems.extend(obstacle.map(|found| Problem::new(ProblemKind::Obstacle, None, found.to_string())));
        problems.extend(self.others().iter().filter_map(|node| self.link_problem(node)));
        let reached = self.others().iter().filter_map(|node| match self.link(node)? {
            LinkState::Up { incarnation, .. } => Some(Member { node, incarnation: *incarnation }),
            LinkState::Down { .. } => None,
        });
        health::Health::new(self.formation.identity().incarnation, reached.collect(), problems)
    }

    /// Answers a client that asks for this node's health.
    pub(crate) fn health_for(&mut self, now: Time, client: ClientId) -> Result<health::Health, Refusal> {
        self.accept_request(now, client, &Operation::Status { histograms: false })?;
        Ok(self.health())
    }

    /// Whether this node has applied other entries than a majority.
    #[inline]
    pub(super) fn is_outvoted(&self) -> bool {
        self.replica.as_ref().is_some_and(Replica::has_withdrawn)
    }

    /// Whether this node will get no further entries, so that its clients must go on at another node.
    pub(super) fn is_left_behind(&self) -> bool {
        self.is_removed() || self.is_outvoted()
    }

    /// The refusal of a request that only the leader can carry out. If this node knows no leader, the refusal
    /// names the cause that waiting for an election will not remove.
    pub(super) fn not_leader(&self) -> Refusal {
        let leader = self.leader_hint();
        // Clients stay with a node that says "not ready" if they take it for the leader.
        let has_led = self.replica.as_ref().is_some_and(|replica| replica.elections().won > 0);
        if self.is_left_behind() {
            Refusal::Stopping
        } else if let Some(refusal) =
            (leader.is_none() && !has_led).then(|| self.refusal_of_member()).flatten()
        {
            Refusal::NotReady(format!("it knows no leader, and {refusal}"))
        } else {
            Refusal::NotLeader { leader }
        }
    }

    /// The refusal of a request that needs a cluster that has formed.
    pub(super) fn not_formed(&self) -> Refusal {
        Refusal::NotReady(match self.refusal_of_member() {
            Some(refusal) => format!("it has joined no cluster, as {refusal}"),
            None => {
                let missing: Vec<_> = self.formation.missing().iter().map(|node| node.to_string()).collect();
                let missing = missing.join(", ");
                format!("the cluster has not formed yet, as it waits for node {missing}: start all nodes")
            }
        })
    }

    /// The members that run, but whose links with this follower work only one way. Empty unless this node could
    /// not be elected in place of its leader without these links. So a member that is down, or one with broken
    /// links among many good ones, makes no other node unready, and the leader stays ready in any case.
    pub(crate) fn needed_links(&self, now: Time) -> NodeSet {
        let Some(replica) = self.replica.as_ref().filter(|replica| !replica.is_leader()) else {
            return NodeSet::default();
        };
        let voters = || self.others().iter().filter(|node| replica.members().incarnation(*node).is_some());
        let helpers = voters().filter(|node| Some(*node) != replica.leader() && self.ways(*node) == 2);
        let can_be_elected = 1 + helpers.count() >= replica.quorums().election_quorum().into();
        let has_lasted = |node: &NodeId| {
            self.health.symmetric_at.get(node).is_none_or(|at| now.saturating_sub(*at) >= ONE_WAY_PATIENCE)
        };
        voters().filter(|node| !can_be_elected && self.ways(*node) == 1 && has_lasted(node)).collect()
    }

    /// Called at each heartbeat interval. Follows the links, and logs when the memory reaches its limit.
    pub(super) fn watch_health(&mut self, now: Time) {
        for node in self.others().iter() {
            if self.ways(node) == 2 || self.ways(node) == 0 && now >= MET_WITHIN {
                self.health.symmetric_at.insert(node, now);
            }
        }
        let leads = self.replica.as_ref().is_some_and(Replica::is_leader);
        if self.memory.review_refusal(&self.store, leads) || self.memory_obstacle().is_some() {
            if self.health.full_at.replace(now).is_none() {
                let (bytes, limit) = (self.store.memory_bytes(), self.memory.bytes_max());
                tracing::error!(bytes, limit, "writes are refused, because {}", Obstacle::MemoryFull);
            }
        } else if self.health.full_at.take_if(|at| now.saturating_sub(*at) >= ROOM_PATIENCE).is_some() {
            tracing::info!("the memory has room for writes again");
        }
    }

    /// The other members, learners included.
    fn others(&self) -> NodeSet {
        let mut nodes = self.replica.as_ref().map_or(self.formation.nodes(), Replica::nodes);
        nodes.remove(self.formation.identity().node);
        nodes
    }

    /// How many of the two connections between this node and a member are open.
    fn ways(&self, node: NodeId) -> u8 {
        let is_up = matches!(self.link(node), Some(LinkState::Up { .. }));
        u8::from(is_up) + u8::from(self.accepted_from(node).is_some())
    }

    fn link_problem(&self, node: NodeId) -> Option<Problem> {
        let (kind, text) = match self.link(node) {
            Some(LinkState::Up { incarnation, .. }) if self.accepted_from(node) == Some(*incarnation) => {
                return None;
            }
            Some(LinkState::Up { .. }) => (
                ProblemKind::NotHeard,
                format!("node {node} runs, but has not connected to this node: its log says why"),
            ),
            Some(LinkState::Down { fault: LinkFault::NotReached, address, why }) => (
                ProblemKind::NotReached,
                format!("this node cannot connect to node {node} ({address}): {why}"),
            ),
            Some(LinkState::Down { why, .. }) => {
                (ProblemKind::Refused, format!("this node and node {node} refuse each other: {why}"))
            }
            None => (ProblemKind::NotReached, format!("this node is still connecting to node {node}")),
        };
        Some(Problem::new(kind, [node], text))
    }

    /// Says that a member and this node refuse each other, and why; `None` if there is no such member.
    fn refusal_of_member(&self) -> Option<String> {
        let mut problems = self.others().iter().filter_map(|node| self.link_problem(node));
        problems.find(|problem| problem.kind == ProblemKind::Refused).map(|problem| problem.text)
    }
}
