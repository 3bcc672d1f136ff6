//! The configurations to which the leaders of a model may change (R27).
//!
//! Nodes that are no members at first exist from the start, with an empty log. Until there is another
//! configuration, leaders send entries to all nodes of the model. So these nodes can catch up and be added.
//! In production, they are learners meanwhile.

use quorate_protocol::{Configuration, ConfiguredMember, MemberRole, NodeSet};

use super::digest::hash_of;
use super::*;

/// The maximum number of different configurations to which one model may change.
pub(super) const TARGETS_MAX: usize = 2;

/// A configuration to which a leader may change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Target {
    voters: NodeSet,
    learners: NodeSet,
    n: u8,
}

impl Target {
    /// Creates the whole configuration, as a leader does for an operator: members keep their incarnations.
    pub(super) fn configuration(self, leader: &Replica) -> Configuration {
        let own = leader.settings.incarnation;
        let linked = |node: NodeId| leader.connected_peers.get(&node).copied().unwrap_or(own);
        let voter = |node: NodeId| {
            MemberRole::Voter(leader.members.incarnation(node).unwrap_or_else(|| linked(node)))
        };
        let voters = self.voters.iter().map(|node| (node, voter(node)));
        let members = voters.chain(self.learners.iter().map(|node| (node, MemberRole::Learner)));
        let members = members.map(|(node, role)| ConfiguredMember { node, role, address: String::new() });
        Configuration::new(self.n, members.collect()).expect("models name only possible configurations")
    }

    /// Whether the leader's log has this configuration already, as the newest one. An operator who asks for
    /// it then gets the answer at once.
    pub(super) fn is_newest_of(self, leader: &Replica) -> bool {
        let newest = leader.voters().next();
        newest.is_some_and(|newest| (newest.nodes, newest.quorums.quorum()) == (self.voters, self.n))
    }
}

impl Small {
    /// Lets leaders change to each of these configurations, in any order. They are given as the voting
    /// members and n.
    ///
    /// With one configuration, all other nodes are removed. With several, the other nodes are learners, so
    /// that another change can add them.
    pub(super) fn changing_to(mut self, configurations: &[(&[u8], u8)]) -> Self {
        let nodes = |ids: &[u8]| ids.iter().map(|id| super::super::node(*id)).collect::<NodeSet>();
        self.targets = [None; TARGETS_MAX];
        for (place, (voters, n)) in configurations.iter().enumerate() {
            self.targets[place] = Some(Target { voters: nodes(voters), learners: NodeSet::default(), n: *n });
        }
        if configurations.len() > 1 {
            let all = 1..=self.size();
            for target in self.targets.iter_mut().flatten() {
                let others = all.clone().map(super::super::node);
                target.learners = others.filter(|node| !target.voters.contains(*node)).collect();
            }
        }
        self.most.changes = configurations.len() as u8;
        self
    }

    /// The number of nodes, including those that are no members at first.
    pub(super) fn size(&self) -> u8 {
        let named = self.targets.iter().flatten().flat_map(|target| target.voters.iter());
        named.map(NodeId::get).fold(self.m + self.learners, u8::max)
    }

    /// A number for the kind of a node. Nodes of one kind are interchangeable, because all configurations
    /// give them the same roles. If disks are replaced, each node has a kind of its own, because
    /// configurations name incarnations.
    pub(super) fn kind_of(&self, id: u8) -> u64 {
        if self.most.changes == 0 {
            return u64::from(id > self.m);
        }
        if self.most.wipes > 0 {
            return id.into();
        }
        let node = super::super::node(id);
        let role = |target: Target| (target.voters.contains(node), target.learners.contains(node));
        hash_of((id <= self.m, self.targets.map(|target| target.map(role))))
    }
}
