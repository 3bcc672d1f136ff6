//! Tells when replicas have applied different entries.

use std::fmt;

use quorate_protocol::{Index, NodeSet};

use super::Node;

/// Other replicas have applied other entries than this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Divergence {
    /// The entries differ at this index or before it; 0 if that is not known any more.
    pub(crate) index: Index,
    /// The replicas whose entries differ from those of this node. May be empty after a restart.
    pub(crate) nodes: NodeSet,
    /// Whether this node differs from a majority. It then neither serves nor votes.
    pub(crate) is_outvoted: bool,
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node has applied other entries than other nodes")
    }
}

impl Node {
    /// How this node's applied entries differ from those of other replicas; `None` if no difference is known.
    pub(crate) fn divergence(&self) -> Option<Divergence> {
        None
    }
}
