//! Finds the nodes that are slow. A node can judge its own disk, but not which end of a slow link is the cause.

use std::time::Duration;

use quorate_client::{NodeId, NodeSet, ProblemKind};

use super::super::safety::nodes;
use super::rows::Row;

/// A sync or round trip must take longer than this to count as the cause of late writes.
pub(super) const NOTABLE: Duration = Duration::from_millis(100);

/// While writes are late, a disk is slow if it takes this many times as long as another.
const SYNC_RATIO: u32 = 4;

#[derive(Clone, Copy)]
pub(super) struct Slow {
    pub(super) disks: NodeSet,
    pub(super) links: NodeSet,
    pub(super) are_writes_late: bool,
}

impl Slow {
    pub(super) fn among(rows: &[Row<'_>]) -> Self {
        let members = || rows.iter().filter(|row| !row.is_outside);
        let are_writes_late = members().any(|row| row.problem(ProblemKind::SlowWrites).is_some());
        let sync = |row: &Row<'_>| row.timings.map(|timings| timings.sync).filter(|sync| !sync.is_zero());
        let fastest = members().filter_map(sync).min().unwrap_or_default();
        let has_slow_disk = |row: &Row<'_>| {
            row.problem(ProblemKind::SlowDisk).is_some()
                || are_writes_late && sync(row) > Some(NOTABLE.max(fastest.saturating_mul(SYNC_RATIO)))
        };
        // A slow link is blamed on the end with more slow links, or in a tie on the end that has not answered.
        let suspicion = |row: &Row<'_>| {
            let others = members().filter(|other| row.has_slow_link_with(other));
            (NodeSet::from_iter(others.filter_map(|other| other.id)).len(), row.own.is_none())
        };
        // A follower that catches up fills the link from its leader. If nothing else is slow, its state says more.
        let is_filled = |ends: [&Row<'_>; 2]| {
            !are_writes_late
                && ends.iter().any(|end| end.catches_up())
                && ends.iter().all(|end| suspicion(end) == (1, false))
        };
        let is_cause = |row: &Row<'_>| {
            let mut others = members().filter(|other| row.has_slow_link_with(other));
            others.any(|other| suspicion(row) >= suspicion(other) && !is_filled([row, other]))
        };
        Self {
            disks: members().filter(|row| has_slow_disk(row)).filter_map(|row| row.id).collect(),
            links: members().filter(|row| is_cause(row)).filter_map(|row| row.id).collect(),
            are_writes_late,
        }
    }

    pub(super) fn contains(self, node: NodeId) -> bool {
        self.disks.contains(node) || self.links.contains(node)
    }

    /// Says what is slow; `None` if no node is.
    pub(super) fn words(self) -> Option<String> {
        let found = [("disk", self.disks), ("link", self.links)].into_iter().filter(|(_, at)| !at.is_empty());
        let words = found.map(|(part, at)| format!("slow {part} at {}", nodes(at.iter())));
        words.reduce(|disks, links| format!("{disks}, {links}"))
    }

    /// Says why writes are late.
    pub(super) fn cause(self, leader: NodeId) -> String {
        match self.words() {
            None => "the cluster is overloaded, and no node stands out as slow".into(),
            // Only the leader's link carries the whole load, so it fills first also if all links are alike.
            Some(_) if self.disks.is_empty() && self.links.contains(leader) => {
                let ends = nodes(self.links.iter());
                let (links, are) = if self.links.len() == 1 { ("link", "is") } else { ("links", "are") };
                format!("the cluster is overloaded, as the {links} of {ends} {are} too slow for this load")
            }
            Some(words) => words,
        }
    }
}
