//! Counts the acknowledged writes that a cluster lacks after it has lost disks.
//!
//! A write was on n disks when it was acknowledged. So it may be missing only if at least n disks were destroyed, and
//! only if it is later than what the restored node knew to be committed. Any other missing write is a bug, and fails
//! the run.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::ensure;
use quorate_client::load::{Record, Violation};
use quorate_protocol::Index;

use crate::model::report::{DiskLoss, Verified};
use crate::systems::generator::{ACKNOWLEDGED_MAX, Acknowledged};
use crate::systems::quorate::cluster::Cluster;
use crate::systems::quorate::verify::verify_against;

/// Repairs the cluster, and reads all data of every node.
pub(super) async fn repair_and_verify(
    cluster: &mut Cluster,
    record: &Record,
    acknowledged: Acknowledged,
) -> anyhow::Result<Verified> {
    let nodes = cluster.nodes_without_disk();
    let source = cluster.repair().await?;
    let may_lose = nodes.len() >= usize::from(cluster.quorums().quorum());
    let safe_up_to = source.filter(|_| may_lose).map_or(Index::MAX, |source| source.committed);
    let writes = Writes::new(acknowledged, safe_up_to)?;

    // Each key is judged once for each node, but its writes count only once.
    let lost_by_key = RefCell::new(BTreeMap::new());
    let expected = |key: u64, stored: Option<(Index, &[u8])>| {
        let Err(violation) = record.check(key, stored) else { return Ok(()) };
        let lost = writes.permitted_loss(&violation).ok_or_else(|| violation.to_string())?;
        lost_by_key.borrow_mut().insert(key, lost);
        Ok(())
    };
    let verified =
        verify_against(&cluster.members(), record, &expected, true, &mut || cluster.check_running()).await?;
    let lost_writes = lost_by_key.into_inner().into_values().sum();
    let restored_from = source.map(|source| source.node);
    Ok(Verified { disk_loss: Some(DiskLoss { nodes, restored_from, lost_writes }), ..verified })
}

/// The acknowledged writes of a run.
struct Writes {
    /// The key and the revision of each write, in ascending order.
    by_key: Vec<(u64, Index)>,
    /// No write up to this revision may be missing.
    safe_up_to: Index,
}

impl Writes {
    fn new(acknowledged: Acknowledged, safe_up_to: Index) -> anyhow::Result<Self> {
        let mut by_key = Vec::from(acknowledged);
        ensure!(
            by_key.len() < ACKNOWLEDGED_MAX || by_key[0].1 <= safe_up_to,
            "over {ACKNOWLEDGED_MAX} writes are lost, which are too many to count: choose a shorter fault"
        );
        by_key.sort_unstable();
        Ok(Self { by_key, safe_up_to })
    }

    /// How many writes a key lacks. None if the lost disks do not explain the violation.
    fn permitted_loss(&self, violation: &Violation) -> Option<u64> {
        let (key, first_missing) = match *violation {
            Violation::Lost { key, stored, .. } => (key, stored.map_or(0, |revision| revision + 1)),
            // The survivor may be an earlier leader, with an uncommitted entry at the index of a lost write.
            Violation::OtherValue { key, revision } => (key, revision),
            Violation::Unexplained { .. } => return None,
        };
        let position = |bound| self.by_key.partition_point(|write| *write < bound);
        let missing = &self.by_key[position((key, first_missing))..position((key + 1, 0))];
        let (_, oldest) = missing.first()?;
        (*oldest > self.safe_up_to).then_some(missing.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key 1 was written at the revisions 5, 11 and 13.
    fn permitted_loss(safe_up_to: Index, stored: Option<Index>) -> Option<u64> {
        let writes = Writes::new([(1, 5), (0, 10), (1, 13), (1, 11), (2, 12)].into(), safe_up_to).unwrap();
        writes.permitted_loss(&Violation::Lost { key: 1, acknowledged: 13, stored })
    }

    #[test]
    fn each_missing_write_of_a_key_counts() {
        assert_eq!([Some(11), Some(5), None].map(|stored| permitted_loss(4, stored)), [1, 2, 3].map(Some));
    }

    #[test]
    fn a_write_that_the_survivor_had_committed_may_not_be_missing() {
        assert_eq!(
            [10, 11, Index::MAX].map(|safe_up_to| permitted_loss(safe_up_to, Some(5))),
            [Some(2), None, None]
        );
    }
}
