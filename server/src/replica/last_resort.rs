//! Nodes that should lead only if no other can. The caller names them, and the core does not know why.
//!
//! Such a node campaigns later than all others, takes no turn in a [failover](super::failover), and is the last
//! choice for a leadership transfer. It votes and is voted for as always. So only the time of an election changes,
//! and a cluster has a leader even if all its nodes are named.
//!
//! # Limits
//!
//! - If only a last resort has the newest log, a failover takes up to four election timeouts.
//! - A node that has freed its keys to load a checkpoint names itself. Its leader does not know that, and may transfer
//!   the leadership to it. Writes are then refused until the checkpoint is loaded.

use quorate_protocol::{NodeId, NodeSet};

use super::{Replica, Time};

/// The other nodes get a head start of this many election timeouts. Their own timeouts end within the first.
const HEAD_START_TIMEOUTS: u32 = 2;

impl Replica {
    pub(crate) fn set_last_resorts(&mut self, nodes: NodeSet) {
        self.last_resorts = nodes;
    }

    /// Adds this node, until the last resorts are set again.
    pub(crate) fn join_last_resorts(&mut self) {
        self.last_resorts.insert(self.settings.node);
    }

    pub(crate) fn is_last_resort(&self, node: NodeId) -> bool {
        self.last_resorts.contains(node)
    }

    /// The node that would lead after a transfer `to` it or to any, if it is a last resort and a better one can lead.
    pub(crate) fn worse_successor(&self, now: Time, to: Option<NodeId>) -> Option<NodeId> {
        let successor =
            self.successor(now, to).filter(|node| self.is_elected() && self.is_last_resort(*node))?;
        let others = [self.settings.node, self.successor(now, None)?];
        others.iter().any(|node| !self.is_last_resort(*node)).then_some(successor)
    }

    /// Whether this node still leaves the election to others, although its own timeout has ended at `due`.
    pub(super) fn lets_others_go_first(&self, now: Time, due: Time) -> bool {
        self.is_last_resort(self.settings.node) && now < due + HEAD_START_TIMEOUTS * self.shortest_timeout()
    }
}
