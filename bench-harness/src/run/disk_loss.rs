//! Counts the acknowledged writes that a cluster lacks after it has lost disks.
//!
//! A write was on n disks when it was acknowledged. So it may be missing only if at least n disks were destroyed, and
//! only if it is later than what the restored node knew to be committed. Any other missing write is a bug, and fails
//! the run.
//!
//! Beyond what it knew to be committed, the restored node may have another log than the leader that acknowledged the
//! writes. It may have led before, and hold writes that their clients have sent again to its successor. So there, the
//! value says which write a key has, and the revision does not.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::ensure;
use quorate_client::load::{Record, Violation};
use quorate_protocol::Index;

use crate::model::report::{DiskLoss, Verified};
use crate::systems::generator::{ACKNOWLEDGED_MAX, Acknowledged, AcknowledgedWrite};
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
    let writes = RefCell::new(Writes::new(acknowledged, safe_up_to)?);
    let expected = |key: u64, stored: Option<(Index, &[u8])>| match record.check(key, stored) {
        Ok(()) => Ok(()),
        Err(violation) => writes.borrow_mut().count_loss(&violation, stored),
    };
    let verified =
        verify_against(&cluster.members(), record, &expected, true, &mut || cluster.check_running()).await?;
    let lost_writes = writes.into_inner().lost();
    let restored_from = source.map(|source| source.node);
    Ok(Verified { disk_loss: Some(DiskLoss { nodes, restored_from, lost_writes }), ..verified })
}

/// The acknowledged writes of a run, and how many of them are lost.
struct Writes {
    /// In ascending order.
    by_key: Vec<AcknowledgedWrite>,
    /// No write up to this revision may be missing.
    safe_up_to: Index,
    /// Each key is judged once for each node, but its writes count only once.
    lost_by_key: BTreeMap<u64, u64>,
}

impl Writes {
    fn new(acknowledged: Acknowledged, safe_up_to: Index) -> anyhow::Result<Self> {
        let mut by_key = Vec::from(acknowledged);
        ensure!(
            by_key.len() < ACKNOWLEDGED_MAX || by_key[0].revision <= safe_up_to,
            "over {ACKNOWLEDGED_MAX} writes are lost, which are too many to count: choose a shorter fault"
        );
        by_key.sort_unstable();
        Ok(Self { by_key, safe_up_to, lost_by_key: BTreeMap::new() })
    }

    fn lost(&self) -> u64 {
        self.lost_by_key.values().sum()
    }

    /// Counts the writes that a key lacks. Fails if the lost disks do not explain the violation.
    fn count_loss(&mut self, violation: &Violation, stored: Option<(Index, &[u8])>) -> Result<(), String> {
        let (Violation::Lost { key, .. }
        | Violation::OtherValue { key, .. }
        | Violation::Unexplained { key, .. }) = *violation;
        let lost = self.permitted_loss(self.of_key(key), violation, stored);
        self.lost_by_key.insert(key, lost.ok_or_else(|| violation.to_string())? as u64);
        Ok(())
    }

    fn of_key(&self, key: u64) -> &[AcknowledgedWrite] {
        let begin = self.by_key.partition_point(|write| write.key < key);
        let end = self.by_key.partition_point(|write| write.key <= key);
        &self.by_key[begin..end]
    }

    /// How many of the `writes` of a key are missing. None if the loss is not permitted.
    fn permitted_loss(
        &self,
        writes: &[AcknowledgedWrite],
        violation: &Violation,
        stored: Option<(Index, &[u8])>,
    ) -> Option<usize> {
        if let Some((_, value)) = stored.filter(|(revision, _)| *revision > self.safe_up_to) {
            let value_hash = AcknowledgedWrite::hash_of(value);
            if let Some(held) = writes.iter().position(|write| write.value_hash == value_hash) {
                // All logs agree on a committed write, so at another revision it was applied twice.
                return (writes[held].revision > self.safe_up_to).then_some(writes.len() - held - 1);
            }
        }
        let first_missing = match *violation {
            Violation::Lost { stored, .. } => stored.map_or(0, |revision| revision + 1),
            // An earlier leader may hold a write that nobody has acknowledged, at the index of a lost one.
            Violation::OtherValue { revision, .. } => revision,
            Violation::Unexplained { .. } => return None,
        };
        let missing = &writes[writes.partition_point(|write| write.revision < first_missing)..];
        (missing.first()?.revision > self.safe_up_to).then_some(missing.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key 1 was written at the revisions 5, 11 and 13. Each value is the revision of its write.
    fn writes(safe_up_to: Index) -> Writes {
        let writes = [(1, 5), (0, 10), (1, 13), (1, 11), (2, 12)]
            .map(|(key, revision)| AcknowledgedWrite::new(key, revision, &[revision as u8]));
        Writes::new(writes.into(), safe_up_to).unwrap()
    }

    /// How many writes are lost if key 1 has this revision and value. None if that fails the run.
    fn lost(safe_up_to: Index, stored: Option<(Index, u8)>) -> Option<u64> {
        let violation = match stored.map(|(revision, _)| revision) {
            Some(revision @ 13) => Violation::OtherValue { key: 1, revision },
            Some(revision @ 14..) => Violation::Unexplained { key: 1, revision },
            stored => Violation::Lost { key: 1, acknowledged: 13, stored },
        };
        let stored = stored.as_ref().map(|(revision, value)| (*revision, std::slice::from_ref(value)));
        let mut writes = writes(safe_up_to);
        writes.count_loss(&violation, stored).ok()?;
        Some(writes.lost())
    }

    #[test]
    fn each_missing_write_of_a_key_counts() {
        assert_eq!([Some((11, 11)), Some((5, 5)), None].map(|stored| lost(4, stored)), [1, 2, 3].map(Some));
    }

    #[test]
    fn the_writes_of_all_keys_add_up_however_many_nodes_lack_them() {
        let mut writes = writes(4);
        for (key, acknowledged) in [(0, 10), (1, 13)].repeat(3) {
            writes.count_loss(&Violation::Lost { key, acknowledged, stored: None }, None).unwrap();
        }
        assert_eq!(writes.lost(), 4);
    }

    #[test]
    fn a_write_that_the_survivor_had_committed_may_not_be_missing() {
        assert_eq!(
            [10, 11, Index::MAX].map(|safe_up_to| lost(safe_up_to, Some((5, 5)))),
            [Some(2), None, None]
        );
    }

    #[test]
    fn an_uncommitted_write_is_found_by_its_value_at_any_revision() {
        for revision in [7, 12, 13, 20] {
            assert_eq!(lost(6, Some((revision, 11))), Some(1), "{revision}");
        }
        assert_eq!([7, 20].map(|revision| lost(6, Some((revision, 13)))), [Some(0); 2]);
    }

    #[test]
    fn a_committed_write_at_another_revision_or_a_value_of_no_write_fails_the_run() {
        assert_eq!([7, 13, 20].map(|revision| lost(6, Some((revision, 5)))), [None; 3]);
        assert_eq!(lost(20, Some((20, 13))), None);
        assert_eq!(lost(6, Some((20, 99))), None);
    }
}
