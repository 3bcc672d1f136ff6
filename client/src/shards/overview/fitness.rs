//! Whether the target of a move keeps the keys as well as their source does.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::Durability;
use quorate_protocol::health::Problem;
use quorate_protocol::reason::Reason;
use quorate_protocol::response::{FollowerStatus, Role, Status};
use quorate_protocol::shard::{ShardId, Slots, Standing};
use quorate_protocol::vitals::Usage;

use super::{ClusterReport, Survey};
use crate::model::error::{Error, ErrorKind, Explained};
use crate::model::reply::NodeStatus;
use crate::shards::plan::PlannedMove;

/// The replicas of one cluster allow their clocks the same difference.
const CLOCK_TOLERANCE_MS: i64 = 1000;

/// A move leaves one part in this many of the target's memory free, as its hash table grows in steps.
const SPARE_MEMORY_PARTS: u64 = 8;

/// What one node has said about itself.
pub(crate) struct Inspected {
    pub(crate) status: NodeStatus,
    pub(crate) problems: Vec<Problem>,
    pub(crate) usage: Usage,
}

/// The answers of the nodes of some shards.
pub(crate) type Inspection = BTreeMap<ShardId, Vec<Result<Inspected, Error>>>;

/// The source or target of a move.
struct Side<'a> {
    seen: &'a ClusterReport,
    nodes: &'a [Result<Inspected, Error>],
}

/// Refuses unsafe moves. The error lists all objections, as `--force` overrides them all. The error is temporary if all
/// objections are about the health of nodes.
pub(crate) fn check(survey: &Survey, inspection: &Inspection, moves: &[PlannedMove]) -> Result<(), Error> {
    let side = |shard| Some(Side { seen: survey.member(shard)?, nodes: inspection.get(&shard)? });
    let mut lasting = Vec::new();
    let mut passing = Vec::new();
    let mut gains = BTreeMap::<_, Usage>::new();
    for PlannedMove { from, to, slots } in moves {
        let (source, target) = side(*from).zip(side(*to)).ok_or(Error::BadAnswer)?;
        // The target may have the keys of an open move already. All slots are taken to be equally large.
        let slots = survey
            .moves()
            .filter(|open| open.to == *to)
            .fold(slots.clone(), |left, open| left.without(&open.slots));
        let share = |bytes| bytes * slots.len() as u64 / survey.slots_of(*from).len().max(1) as u64;
        if let Some(leader) = source.leader() {
            let gain = gains.entry(*to).or_default();
            gain.memory_bytes += share(leader.usage.memory_bytes);
            gain.disk_bytes += share(leader.usage.disk_bytes);
        }
        lasting.extend([source.seen, target.seen].map(wrong_address_warning));
        lasting.extend([
            clocks_differ(source.seen, target.seen),
            target.durability_objection(&source),
            source.batch_objection(),
        ]);
        passing.extend([
            source.leader().map_or_else(|| source.health_objection(), |_| None),
            target.health_objection(),
        ]);
    }
    let lacks: Vec<_> = gains.iter().filter_map(|(to, gain)| side(*to)?.lack_of_space(gain)).collect();
    lasting.splice(..0, lacks.iter().map(|lack| Some(lack.to_string())));
    let mut said = BTreeSet::new();
    let all: Vec<_> = lasting
        .iter()
        .chain(&passing)
        .flatten()
        .map(String::as_str)
        .filter(|warning| said.insert(*warning))
        .collect();
    let way_back = survey.way_back(|_, standing| standing == Standing::Leaving);
    let text = format!("{}. To move anyway, use --force{way_back}", all.join(". Also, "));
    match lacks.into_iter().next() {
        Some(lack) => Err(Explained { message: text, ..lack }.into()),
        None if lasting.iter().any(Option::is_some) => Err(Error::bad_request(text)),
        None if all.is_empty() => Ok(()),
        None => Err(Explained::new(ErrorKind::Retryable, Reason::Unavailable, text).into()),
    }
}

impl Side<'_> {
    fn leader(&self) -> Option<&Inspected> {
        let leaders = self.nodes.iter().flatten().filter(|node| node.status.view().role == Role::Leader);
        leaders.max_by_key(|node| node.status.view().term)
    }

    /// Why `quorate status` would not call the shard well.
    fn health_objection(&self) -> Option<String> {
        let own = self.nodes.iter().find_map(|node| match node {
            Ok(node) if node.usage.is_disk_unmeasured => {
                Some(format!("node {} is starting", node.status.view().node))
            }
            Ok(node) => Some(format!("node {}: {}", node.status.view().node, node.problems.first()?.text)),
            Err(error) => Some(error.to_string()),
        });
        let why = own.or_else(|| {
            let Some(leader) = self.leader().map(|leader| leader.status.view()) else {
                return Some("no node leads".into());
            };
            let voters = 1 + leader.followers.iter().filter(|follower| follower.voting).count();
            match leader.followers.iter().find(|follower| !follower.reachable || follower.obstacle.is_some())
            {
                Some(follower) => Some(format!("node {} takes no writes", follower.node)),
                None => (voters < leader.quorums.replicas().into()).then(|| "a node is not admitted".into()),
            }
        })?;
        let shard = self.seen.shard();
        Some(format!("shard {shard} is not healthy ({why}): see `quorate --shard {shard} status`"))
    }

    fn durability_objection(&self, source: &Self) -> Option<String> {
        let (own, other) = (self.leader()?.status.view(), source.leader()?.status.view());
        let (n, needed) = (own.quorums.quorum(), other.quorums.quorum());
        let (m, wanted) = (own.quorums.replicas(), other.quorums.replicas());
        let lacks = [
            (m < wanted).then(|| format!("{wanted} voting nodes instead of {m}")),
            (n < needed).then(|| format!("n = {needed} instead of {n}")),
            (own.durability == Durability::Os && other.durability == Durability::Fsync)
                .then(|| "--durability fsync".into()),
            (has_learner(&other) && !has_learner(&own)).then(|| "a learner as its standby".into()),
        ];
        let lacks = lacks.into_iter().flatten().reduce(|all, more| all + " and " + &more)?;
        Some(format!(
            "shard {} tolerates fewer failures than shard {}: give it {lacks}",
            self.seen.shard(),
            source.seen.shard()
        ))
    }

    fn lack_of_space(&self, gain: &Usage) -> Option<Explained> {
        let shard = self.seen.shard();
        let lack = |reason, what, remedy, gain: u64, free: u64| {
            let [gain, free] = [gain, free].map(|bytes| bytes as f64 / f64::from(1 << 20));
            let why = format!(
                "shard {shard} has no {what} for more keys: it would get about {gain:.1} MiB, and has capacity for \
                 {free:.1} MiB. {remedy}, or add a shard"
            );
            Explained { shard: Some(shard), ..Explained::new(ErrorKind::Refused, reason, why) }
        };
        self.nodes.iter().flatten().find_map(|Inspected { status, usage, .. }| {
            let limit = status.view().memory_bytes_max;
            let memory = (limit - limit / SPARE_MEMORY_PARTS).saturating_sub(usage.memory_bytes);
            let disk = usage.disk_bytes_max.unwrap_or(u64::MAX).saturating_sub(usage.disk_bytes);
            if gain.memory_bytes > memory {
                let remedy = "Restart its nodes with a larger --memory-mib";
                return Some(lack(Reason::MemoryFull, "memory", remedy, gain.memory_bytes, memory));
            }
            (gain.disk_bytes > disk)
                .then(|| lack(Reason::Other, "disk space", "Enlarge its disks", gain.disk_bytes, disk))
        })
    }

    /// Returns an objection if applications send batches across slots. Each node counts those while it leads.
    fn batch_objection(&self) -> Option<String> {
        let batches: u64 = self.nodes.iter().flatten().map(|node| node.usage.batches_across_slots).sum();
        (batches > 0 && self.seen.state()?.owned == Slots::all()).then(|| {
            format!(
                "applications have sent batches across slots ({batches} since the nodes have started), and these fail \
                 while several shards have slots: give their keys a common {{tag}}, or start Redis proxies with \
                 --split-across-slots. The count includes applications that you have changed since"
            )
        })
    }
}

/// Returns a warning if a cluster does not answer at the addresses that it advertises.
pub(super) fn wrong_address_warning(cluster: &ClusterReport) -> Option<String> {
    let shard = cluster.shard();
    let address = cluster.address();
    let error = cluster.unreached.as_ref()?;
    Some(format!(
        "shard {shard} answers at {address}, but not where it sends clients ({error}): correct its --advertise"
    ))
}

/// Returns a warning if the clocks of two shards differ so much that moved keys would expire at the wrong time.
pub(super) fn clocks_differ(one: &ClusterReport, other: &ClusterReport) -> Option<String> {
    let (own, others) = one.clock.as_ref().zip(other.clock.as_ref())?;
    let ms = (own.start() - others.end()).max(others.start() - own.end());
    let one = one.shard();
    let other = other.shard();
    let seconds = (ms + 500) / 1000;
    (ms > CLOCK_TOLERANCE_MS).then(|| {
        format!(
            "the clocks of shards {one} and {other} differ by {seconds} s, so keys and locks that move would expire at \
             the wrong time: synchronise them with NTP"
        )
    })
}

/// The target's followers that must have the keys before the source may drop its own. Both statuses are those of leaders.
pub(crate) fn awaited<'a>(
    source: &Status<'_>,
    target: &Status<'a>,
    is_forced: bool,
) -> Vec<FollowerStatus<'a>> {
    // At any n, the source's old keys are on more than one disk.
    let needs_all = !is_forced && target.quorums.quorum() < source.quorums.quorum().max(2);
    let is_needed = |follower: &FollowerStatus<'_>| {
        follower.reachable || if follower.voting { needs_all } else { has_learner(source) }
    };
    target.followers.iter().copied().filter(is_needed).collect()
}

fn has_learner(leader: &Status<'_>) -> bool {
    leader.followers.len() >= leader.quorums.replicas().into()
}
