//! Decides whether a node may be stopped, or is up again.

use quorate_client::{NodeId, NodeSet, Obstacle, ProblemKind, Status};
use quorate_protocol::room::Lack;
use quorate_protocol::{Index, Leadership};

use super::super::exit::{Exit, Failure};
use super::super::safety::{count, nodes};
use super::rows::Row;
use super::slow::Slow;
use super::summary::Cluster;

/// A follower has not caught up if it lacks an entry that is this old, in microseconds. `/readyz` allows the same.
const LAG_US_MAX: u64 = 1_000_000;

/// What `quorate wait` waits for.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    MayStop(NodeId),
    Up(NodeId),
    AllUp,
}

impl Goal {
    /// Says that the goal is reached, or fails with [`Exit::Later`] if waiting can help. A node counts only if it
    /// has applied the entry `applied_min`.
    pub(super) fn judge(self, cluster: &Cluster<'_>, applied_min: Index) -> Result<String, Failure> {
        let leader = cluster.leader.as_ref().ok_or_else(|| later(cluster.verdict().1))?;
        let members =
            cluster.rows.iter().filter(|row| !row.is_outside).filter_map(|row| Some((row.id?, row)));
        let mut members = Vec::from_iter(members);
        // Two addresses may lead to one node.
        members.sort_by_key(|(id, row)| (*id, row.own.is_none()));
        members.dedup_by_key(|(id, _)| *id);
        let view = ClusterView { leader, members, slow: Slow::among(&cluster.rows), applied_min };
        match self {
            Self::MayStop(id) => {
                let row = view.member(id)?;
                Ok(format!("node {id} at {} may be stopped: {}", row.server, view.may_stop(id, row)?))
            }
            Self::Up(id) => {
                let row = view.member(id)?;
                // A node without room for more data must not hold up the restarts of others that have none either.
                view.check_up(id, row, Lack::Growth)
                    .map(|()| format!("node {id} at {} is up, and has caught up", row.server))
            }
            Self::AllUp => {
                view.members.iter().try_for_each(|(id, row)| view.check_up(*id, row, Lack::Nothing))?;
                Ok("all nodes are up, and have caught up".into())
            }
        }
    }
}

pub(super) fn later(why: impl Into<String>) -> Failure {
    Failure::new(Exit::Later, why)
}

/// Why a node may lack more disk space than `lack_max`; `None` if it does not, or cannot tell.
fn why_no_room(row: &Row<'_>, lack_max: Lack) -> Option<&'static str> {
    if row.timings.is_some_and(|timings| timings.usage.is_disk_unmeasured) {
        return Some("has not measured its disk yet");
    }
    (row.room().own > lack_max).then_some(super::obstacle(Obstacle::DiskFull))
}

/// A cluster with a leader, at one moment.
struct ClusterView<'a> {
    leader: &'a Status<'a>,
    members: Vec<(NodeId, &'a Row<'a>)>,
    slow: Slow,
    applied_min: Index,
}

impl<'a> ClusterView<'a> {
    fn member(&self, id: NodeId) -> Result<&'a Row<'a>, Failure> {
        self.members.iter().find(|member| member.0 == id).map(|member| member.1).ok_or_else(|| {
            let all = nodes(self.members.iter().map(|member| member.0));
            Failure::new(Exit::Refused, format!("node {id} is not a member: this cluster has {all}"))
        })
    }

    fn check_up(&self, id: NodeId, row: &Row<'_>, lack_max: Lack) -> Result<(), Failure> {
        if let Some(why) =
            self.why_absent(row).or_else(|| self.why_lagging(row)).or(why_no_room(row, lack_max))
        {
            return Err(later(format!("node {id}: {why}")));
        }
        match self
            .members
            .iter()
            .find(|(_, other)| self.why_absent(other).is_none() && row.lacks_link_with(other))
        {
            Some((other, _)) => Err(later(format!("nodes {id} and {other} are not connected both ways"))),
            None => Ok(()),
        }
    }

    /// Returns the reason why a node may be stopped.
    fn may_stop(&self, id: NodeId, row: &Row<'_>) -> Result<String, Failure> {
        let (quorums, leads) = (self.leader.quorums, self.leader.node == id);
        let is_fixed = self.leader.leadership != Leadership::Elected;
        let mut others = self.members.iter().filter(|(_, other)| other.own.is_some());
        if row.is_learner {
            return Ok("it is a learner".into());
        }
        if row.own.is_none() && others.all(|(_, other)| row.lacks_link_with(other)) {
            return Ok("it is down already".into());
        }
        if quorums.quorum() == quorums.replicas() || leads && is_fixed {
            let why = if leads && is_fixed { "is the fixed leader" } else { "must store every write" };
            let advice = "to accept that pause, run `quorate wait` without --may-stop";
            let message = format!("node {id} {why}, so writes stop while it is down: {advice}");
            return Err(Failure::new(Exit::Refused, message));
        }
        // At n = 1 an election needs all nodes. A leader needs none to stay, and votes for its successor as it stops.
        let votes = if is_fixed { 1 } else { quorums.election_quorum().min(quorums.replicas() - 1) };
        // Writes do not depend on a follower that stores none. If all followers are full, one must restart first.
        if !leads && row.obstacle().is_some() {
            self.quorum_without(id, votes, |other| self.why_absent(other))?;
            return Ok("it stores no writes now".into());
        }
        let flaw = |other: &'a Row<'a>| {
            let is_slow = other.id.is_some_and(|other| self.slow.disks.contains(other));
            self.why_absent(other).or(is_slow.then_some("slow disk")).or_else(|| self.why_lagging(other))
        };
        let rest = self.quorum_without(id, votes.max(quorums.quorum()), flaw)?;
        // A vote needs no room. If all disks are full, a stop loses nothing, and may be needed to enlarge one.
        let with_room = |lack_max| {
            self.quorum_without(id, quorums.quorum(), |other| flaw(other).or(why_no_room(other, lack_max)))
        };
        with_room(row.room().own)?;
        if self.slow.are_writes_late && !self.slow.contains(id) {
            return Err(later(format!("writes are late: {}", self.slow.cause(self.leader.node))));
        }
        let needs_its_vote = !is_fixed && rest.len() < quorums.election_quorum().into();
        let limit = if needs_its_vote { ", but no leader can be elected while it is down" } else { "" };
        Ok(match with_room(Lack::Nothing) {
            Ok(storing) => format!("writes go on with {}{limit}", nodes(storing.iter())),
            Err(_) => format!("the disks are too full for new data already, and deletes go on{limit}"),
        })
    }

    /// Returns at least `needed` voters without a `flaw`: one that would lead, and those with a good link to it.
    fn quorum_without(
        &self,
        id: NodeId,
        needed: u8,
        flaw: impl Fn(&'a Row<'a>) -> Option<&'a str>,
    ) -> Result<NodeSet, Failure> {
        let others = || self.members.iter().copied().filter(|(other, row)| *other != id && !row.is_learner);
        let able = || others().filter(|(_, row)| flaw(row).is_none());
        let around = |(_, head): (NodeId, &Row<'_>)| {
            let linked =
                able().filter(|(_, row)| !row.lacks_link_with(head) && !row.has_slow_link_with(head));
            NodeSet::from_iter(linked.map(|member| member.0))
        };
        let heads = able().filter(|(head, _)| [id, *head].contains(&self.leader.node));
        heads.map(around).find(|rest| rest.len() >= needed.into()).ok_or_else(|| {
            let flaws = others().filter_map(|(other, row)| Some(format!("node {other}: {}", flaw(row)?)));
            let why = flaws.reduce(|all, next| format!("{all}; {next}")).unwrap_or_else(|| {
                format!("links between {} are missing or slow", nodes(able().map(|member| member.0)))
            });
            later(format!(
                "without node {id}, the cluster needs {} ({why})",
                count(needed.into(), "healthy node")
            ))
        })
    }

    /// Why a node takes no part in the cluster; `None` if it does.
    fn why_absent<'r>(&self, row: &'r Row<'_>) -> Option<&'r str> {
        let Some(own) = &row.own else { return Some(row.refusal.as_deref().unwrap_or(row.state.text())) };
        let votes = own.voting && row.seen.is_none_or(|seen| seen.voting);
        let is_hung = row.obstacle() == Some(Obstacle::DiskStalled);
        if !(votes || row.is_learner)
            || own.repairing
            || is_hung
            || row.health.is_some_and(super::has_stopped)
        {
            return Some(row.state.text());
        }
        (own.term != self.leader.term || own.leader.is_none()).then_some("does not follow the leader")
    }

    /// Why a node would not store and apply a write in time; `None` if it would.
    fn why_lagging(&self, row: &Row<'_>) -> Option<&'static str> {
        // A leader at its memory limit still stores all that it accepts.
        let blocks = |found: &Obstacle| *found != Obstacle::MemoryFull || row.id != Some(self.leader.node);
        let is_behind = row.seen.is_some_and(|seen| !seen.reachable || seen.lag_now_us > LAG_US_MAX)
            || row.own.as_ref().is_none_or(|own| own.applied.min(own.durable) < self.applied_min)
            || row.problem(ProblemKind::Loading).is_some();
        row.obstacle().filter(blocks).map(super::obstacle).or(is_behind.then_some("has not caught up"))
    }
}
