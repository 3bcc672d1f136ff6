//! Identifiers: nodes, incarnations, clusters, terms and log indexes.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The number of a term, in which at most one leader is elected. 0 is the time before the first leader.
pub type Term = u64;

/// A position in the replicated log. The first entry has index 1, and 0 stands for no entry.
pub type Index = u64;

/// The id of a client session: the index of the log entry that opened it.
pub type SessionId = u64;

/// The number of a write within its session.
pub type SequenceNumber = u64;

/// The number of a replica, from 1 to 63. The operator chooses it, and it is unique in a cluster.
///
/// The limit makes a set of nodes fit into one machine word ([`NodeSet`]).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct NodeId(u8);

/// A number that cannot be a [`NodeId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("a node id is a number from 1 to {max}, not {0}", max = NodeId::MAX.0)]
pub struct NodeIdError(u8);

impl NodeId {
    /// The highest id.
    pub const MAX: NodeId = NodeId(63);

    /// The id as a number.
    #[inline]
    pub const fn get(self) -> u8 {
        self.0
    }
}

impl TryFrom<u8> for NodeId {
    type Error = NodeIdError;

    fn try_from(id: u8) -> Result<Self, NodeIdError> {
        if (1..=Self::MAX.0).contains(&id) { Ok(Self(id)) } else { Err(NodeIdError(id)) }
    }
}

impl From<NodeId> for u8 {
    fn from(id: NodeId) -> u8 {
        id.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A set of replicas. Bit `id` is set if node `id` is in the set.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct NodeSet(u64);

impl NodeSet {
    /// The bits that stand for nodes: all except bit 0, because node numbers begin with 1. In a set that was
    /// received from the network, bit 0 may be set, and is ignored.
    const VALID: u64 = !1;

    /// Adds a node.
    #[inline]
    pub fn insert(&mut self, node: NodeId) {
        self.0 |= 1 << node.0;
    }

    /// Removes a node.
    pub fn remove(&mut self, node: NodeId) {
        self.0 &= !(1 << node.0);
    }

    /// Whether a node is in the set.
    #[inline]
    pub fn contains(self, node: NodeId) -> bool {
        self.0 & (1 << node.0) != 0
    }

    /// How many nodes are in the set.
    #[inline]
    pub fn len(self) -> usize {
        (self.0 & Self::VALID).count_ones() as usize
    }

    /// Whether no node is in the set.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 & Self::VALID == 0
    }

    /// The nodes that are in both sets.
    #[inline]
    pub fn common(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The nodes that are in either set.
    #[inline]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The nodes that are in this set, but not in the other.
    #[inline]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the nodes in ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        let end = (u64::BITS - self.0.leading_zeros()) as u8;
        (1..end).map(NodeId).filter(move |node| self.contains(*node))
    }
}

impl From<NodeId> for NodeSet {
    #[inline]
    fn from(node: NodeId) -> Self {
        Self(1 << node.0)
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut set = Self::default();
        nodes.into_iter().for_each(|node| set.insert(node));
        set
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(NodeId::get)).finish()
    }
}

/// A random number that is created with each data directory. Node number and incarnation together identify a
/// replica. A node whose disk was emptied gets a new incarnation. The votes and acknowledgements of its old
/// incarnation do not count for the new one (R26).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The identity of a replica: its node number, and the incarnation of its data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The node number.
    pub node: NodeId,
    /// The incarnation of the data directory.
    pub incarnation: Incarnation,
}

/// The hash of everything with which a cluster was formed: its name, its settings, and the node number and
/// incarnation of each replica (R26).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_outside_their_range_are_refused() {
        assert_eq!(NodeId::try_from(0), Err(NodeIdError(0)));
        assert_eq!(NodeId::try_from(64), Err(NodeIdError(64)));
        assert_eq!(NodeId::try_from(63), Ok(NodeId::MAX));
    }

    #[test]
    fn a_node_set_holds_the_lowest_and_the_highest_id() {
        let set: NodeSet = [NodeId(1), NodeId::MAX].into_iter().collect();
        assert_eq!(set.iter().map(NodeId::get).collect::<Vec<_>>(), [1, 63]);
        assert!(!set.contains(NodeId(2)));
    }
}
