//! What this node knows about its links to the other members.

use quorate_protocol::{Incarnation, NodeId};

use super::Node;
use crate::mutant::{Mutant, is_on};

/// How the last attempt to connect to a member has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LinkState {
    /// The member has answered at this `HOST:PORT`, with this data directory, and the connection is open.
    Up { address: String, incarnation: Incarnation },
    /// There is no connection to this `HOST:PORT`. `why` says the cause in words for an operator.
    Down { address: String, fault: LinkFault, why: String },
}

/// Why there is no connection to a member. A later variant says more than an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LinkFault {
    /// The member does not answer at its address. Another node or program may answer there.
    NotReached,
    /// One of the two nodes refuses the other, for example for its settings or its certificate.
    Refused,
    /// The member refuses this node because it was removed, or another data directory has replaced it.
    NotMember,
}

impl Node {
    /// How the last attempt to connect to a member has ended; `None` during the first one.
    pub(crate) fn link(&self, to: NodeId) -> Option<&LinkState> {
        self.links.get(&to)
    }

    /// Records how an attempt to connect to a member has ended. `None` forgets the last one.
    pub(crate) fn note_link(&mut self, to: NodeId, state: Option<LinkState>) {
        match state {
            Some(state) => self.links.insert(to, state),
            None => self.links.remove(&to),
        };
    }

    /// The data directory of `node` that has a connection for sending to this node.
    pub(crate) fn accepted_from(&self, node: NodeId) -> Option<Incarnation> {
        self.accepted.get(&node).copied()
    }

    /// Records the protocol version that a replica speaks.
    pub fn note_version(&mut self, node: NodeId, version: u16) {
        self.versions.insert(node, version);
    }

    /// The connected replicas that speak an earlier protocol version than this one.
    pub(super) fn older_than(&self, version: u16) -> impl Iterator<Item = NodeId> {
        let is_older = move |node: &NodeId| self.versions.get(node).is_some_and(|its| *its < version);
        self.connected.keys().copied().filter(is_older)
    }

    /// Whether a hello for the node `wanted` is for this one (R26). Hellos of older releases name no node.
    pub(crate) fn is_wanted(&self, wanted: Option<NodeId>) -> bool {
        Self::is_hello_for(self.formation.identity().node, wanted)
    }

    /// Like [`is_wanted`](Self::is_wanted), for the node with the number `own`.
    pub(crate) fn is_hello_for(own: NodeId, wanted: Option<NodeId>) -> bool {
        wanted.is_none_or(|wanted| wanted == own) || is_on(Mutant::HelloForAnyNode)
    }
}
