//! Tells which writes may have reached more replicas since the last iteration of the event loop, so that the node
//! does not check all of them in every iteration.

use quorate_protocol::{Index, NodeId};

use crate::replica::Replica;

/// How far the log of each replica is durable, and how far this node has applied its own log. As long as none
/// of these values changes, there is no news for clients that wait for copies of their writes.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct DurablePositions {
    /// Whether this node still learns which replicas store a write. It does so only while it leads and is not
    /// stopping.
    tracks_copies: bool,
    /// The number of voting members. A member whose disk was replaced counts, too, although its new disk has
    /// no vote yet.
    replicas: u8,
    applied: Index,
    /// The last durable index of each voting replica.
    durable: Vec<(NodeId, Index)>,
}

impl DurablePositions {
    pub(super) fn of(replica: &Replica, node: NodeId, tracks_copies: bool) -> Self {
        let others = replica.followers().filter(|(_, progress)| progress.voting);
        let others = others.map(|(other, progress)| (other, progress.durable));
        let durable = others.chain([(node, replica.durable())]).collect();
        Self { tracks_copies, replicas: replica.quorums().replicas(), applied: replica.applied(), durable }
    }

    /// Compares these positions with the earlier ones in `before`. Only writes after the returned index can
    /// have been applied in the meantime, or have reached more replicas. `None` if nothing has changed.
    pub(super) fn changed_after(&self, before: &Self) -> Option<Index> {
        // A write can now be complete without a new copy, because there are fewer members, or because this
        // node learns of no further copies. So every waiting write must be checked.
        if self.tracks_copies != before.tracks_copies || self.replicas < before.replicas {
            return Some(0);
        }
        let old = |node| before.durable.iter().find(|(known, _)| *known == node).map_or(0, |(_, old)| *old);
        let changed = self.durable.iter().map(|(node, durable)| (old(*node), *durable));
        let changed = changed.chain([(before.applied, self.applied)]).filter(|(old, new)| old != new);
        changed.map(|(old, new)| old.min(new)).min()
    }
}
