//! The members of the cluster at one index of the log.

use std::collections::BTreeMap;

use quorate_protocol::{
    Configuration, ConfiguredMember, Incarnation, Member, MemberRole, NodeId, NodeSet, Quorums,
};
use serde::{Deserialize, Serialize};

/// The members of the cluster at one index of the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Roster {
    /// The replicas that formed the cluster, each with its current incarnation. The quorum is the one with
    /// which the cluster formed.
    Formed(BTreeMap<NodeId, Incarnation>),
    /// The members and the quorum that a log entry has set.
    Configured(Configuration),
}

impl Default for Roster {
    fn default() -> Self {
        Self::Formed(BTreeMap::new())
    }
}

impl Roster {
    /// The incarnation of `node`, if it is a voting member.
    pub(super) fn voter_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        match self {
            Self::Formed(members) => members.get(&node).copied(),
            Self::Configured(configuration) => match configuration.member(node)?.role {
                MemberRole::Voter(incarnation) => Some(incarnation),
                MemberRole::Learner => None,
            },
        }
    }

    /// The voting members in the order of their numbers.
    pub(super) fn voters(&self) -> Vec<Member> {
        let member = |(node, incarnation)| Member { node, incarnation };
        match self {
            Self::Formed(members) => {
                members.iter().map(|(node, incarnation)| member((*node, *incarnation))).collect()
            }
            Self::Configured(configuration) => configuration.voters().map(member).collect(),
        }
    }

    /// The number of voting members, and how many of them must hold a write. `initial_quorums` are the quorums with
    /// which the cluster formed.
    pub(super) fn quorums(&self, initial_quorums: Quorums) -> Quorums {
        match self {
            Self::Formed(_) => initial_quorums,
            Self::Configured(configuration) => configuration.quorums(),
        }
    }

    /// All members, learners included. `initial_nodes` are the nodes that formed the cluster.
    pub(super) fn nodes(&self, initial_nodes: NodeSet) -> NodeSet {
        match self {
            Self::Formed(_) => initial_nodes,
            Self::Configured(configuration) => configuration.nodes(),
        }
    }

    /// Puts a replica with a new disk in the place of the same node's earlier incarnation.
    pub(super) fn admit(&mut self, member: Member) {
        let Member { node, incarnation } = member;
        match self {
            Self::Formed(members) => {
                members.insert(node, incarnation);
            }
            Self::Configured(configuration) => {
                let admit = |member: &ConfiguredMember| match member.node == node {
                    true => ConfiguredMember { role: MemberRole::Voter(incarnation), ..member.clone() },
                    false => member.clone(),
                };
                // An admission only replaces the disk of a voting member. So the configuration stays valid,
                // and this does not fail.
                if let Ok(new_configuration) =
                    configuration.clone_with(configuration.members().iter().map(admit).collect())
                {
                    *configuration = new_configuration;
                }
            }
        }
    }
}
