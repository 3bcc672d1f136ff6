//! Finds the health problems of this node.
//!
//! `quorate status`, the health checks and the metrics all draw on this, and the refusals of requests on the
//! same facts. A node judges only what it sees itself: its data, membership, clock, disk and memory, and both
//! directions of its link to each other member. `quorate status` joins the reports of all nodes.

use quorate_protocol::health::{Health, Problem, ProblemKind};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{ClusterId, NodeSet};

use super::base::Base;
use crate::replica::Replica;

/// The command for which a shard waits before it serves keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShardWait {
    Add,
    Repair,
    /// No command ends this wait.
    Replaced,
}

impl ShardWait {
    pub(super) fn of(base: &Base) -> Option<Self> {
        Self::of_cluster(base, || base.members.identity().cluster_id())
    }

    pub(super) fn of_cluster(base: &Base, cluster: impl FnOnce() -> Option<ClusterId>) -> Option<Self> {
        match base.storage.store.shard() {
            None => base.waits_to_join.then_some(Self::Add),
            Some(own) if own.is_restored() => Some(Self::Repair),
            Some(own) => own.is_replaced(cluster).then_some(Self::Replaced),
        }
    }

    pub(super) fn why(self) -> &'static str {
        match self {
            Self::Add => "its shard was not added yet: run 'quorate shards add', or 'repair' for a stand-in",
            Self::Repair => "its shard was restored from a backup: run 'quorate shards repair'",
            Self::Replaced => {
                "another cluster has replaced its shard: stop it, and use the other shards' addresses"
            }
        }
    }
}

pub(super) fn of_forming(base: &Base) -> Health {
    with_storage_and_link_problems(base, base.members.formation.nodes(), false, Vec::new())
}

/// The `further` problems are those of slowness and of the region.
pub(super) fn of_running(base: &Base, replica: &Replica, further: impl Iterator<Item = Problem>) -> Health {
    let members = &base.members;
    let mut problems = Vec::from_iter(members.divergence(replica).map(|found| {
        let kind = if found.is_outvoted { ProblemKind::Outvoted } else { ProblemKind::Diverged };
        Problem::new(kind, found.nodes.iter(), found.to_string())
    }));
    problems.extend(members.split_brain.problem().or_else(|| members.links.split_brain(replica.nodes())));
    if members.is_removed(replica) {
        let text = match members.links.disowned_by(members.others(replica.nodes())) {
            Some(why) => format!("this node was removed or replaced, or is not added yet: {why}"),
            None => "this node was removed from the cluster: stop it".into(),
        };
        problems.push(Problem::new(ProblemKind::NotMember, None, text));
    }
    // Without a leader, the node may not have applied the entry that has ended the wait.
    if let Some(wait) = ShardWait::of(base).filter(|_| replica.leader().is_some()) {
        let text = format!("this node serves no key, as {}", wait.why());
        problems.push(Problem::new(ProblemKind::ShardWaits, None, text));
    }
    if !base.storage.has_keys() {
        let text = "this node serves no key until it has loaded a checkpoint";
        problems.push(Problem::new(ProblemKind::Loading, None, text));
    }
    problems.extend(members.clocks.problem());
    let mut health = with_storage_and_link_problems(base, replica.nodes(), replica.is_leader(), problems);
    health.problems.extend(base.storage.problems(replica.is_leader()).chain(further));
    health
}

/// The write blocker of this node as a health problem: a full disk, a stalled disk, or full memory.
pub(super) fn obstacle(Base { storage, .. }: &Base, leads: bool) -> Option<Problem> {
    let is_full = storage.memory.is_reached(&storage.store);
    let found = storage.obstacle(leads).or(is_full.then_some(Obstacle::MemoryFull))?;
    let text = storage.disk.lack_of_process().map_or_else(|| found.to_string(), Into::into);
    Some(Problem::new(ProblemKind::Obstacle, None, text))
}

/// Adds the problems of disk, memory and the links to the members, which are `nodes`.
fn with_storage_and_link_problems(
    base: &Base,
    nodes: NodeSet,
    leads: bool,
    mut problems: Vec<Problem>,
) -> Health {
    let members = &base.members;
    problems.extend(obstacle(base, leads));
    let others = members.others(nodes);
    problems.extend(others.iter().filter_map(|node| members.links.problem(node)));
    let reached = others.iter().filter_map(|node| members.links.reached(node));
    Health::new(members.identity().incarnation, reached.collect(), problems)
}
