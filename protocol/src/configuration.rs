//! The members of a cluster and its quorum. An entry in the log can change them (R27).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::message::bounded;
use crate::{Incarnation, Index, NodeId, NodeSet, Quorums, limits};

/// All members of a cluster, and how many voting members must hold a write before it is acknowledged. A log
/// entry replaces the whole configuration.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "Unchecked", into = "Unchecked")]
pub struct Configuration {
    quorum: u8,
    members: Vec<ConfiguredMember>,
}

/// A member of a cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ConfiguredMember {
    /// The member's node number.
    pub node: NodeId,
    /// What the member does.
    pub role: MemberRole,
    /// The `HOST:PORT` at which the other members connect to this one.
    pub address: String,
}

/// What a member of a cluster does.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum MemberRole {
    /// The member votes, and its copies of writes count towards the quorum. The incarnation identifies its
    /// data directory.
    Voter(Incarnation),
    /// The member receives all writes and serves session and local reads. It does not vote, and its copies do
    /// not count towards the quorum (R28).
    Learner,
}

/// Why a configuration is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigurationError {
    /// The quorum is impossible with this number of voting members.
    #[error(transparent)]
    Quorum(#[from] crate::QuorumError),
    /// There are too many members.
    #[error("a cluster has at most {max} members, learners included, not {0}", max = limits::REPLICAS_MAX)]
    Members(usize),
    /// A node is given twice.
    #[error("node {0} is given twice: name each node once")]
    Twice(NodeId),
    /// An address is too long.
    #[error(
        "the address of node {0} is longer than {max} bytes: choose an address with a shorter host name",
        max = limits::ADDRESS_BYTES_MAX
    )]
    Address(NodeId),
}

impl Configuration {
    /// Checks the members and the quorum, and sorts the members by their numbers.
    pub fn new(quorum: u8, mut members: Vec<ConfiguredMember>) -> Result<Self, ConfigurationError> {
        if members.len() > usize::from(limits::REPLICAS_MAX) {
            return Err(ConfigurationError::Members(members.len()));
        }
        let mut nodes = BTreeSet::new();
        for member in &members {
            if !nodes.insert(member.node) {
                return Err(ConfigurationError::Twice(member.node));
            }
            if member.address.len() > limits::ADDRESS_BYTES_MAX {
                return Err(ConfigurationError::Address(member.node));
            }
        }
        let voters = members.iter().filter(|member| member.is_voter()).count();
        Quorums::new(voters as u8, quorum)?;
        members.sort_by_key(|member| member.node);
        Ok(Self { quorum, members })
    }

    /// Creates a configuration with the same quorum, but with these members.
    pub fn clone_with(&self, members: Vec<ConfiguredMember>) -> Result<Self, ConfigurationError> {
        Self::new(self.quorum, members)
    }

    /// Creates a configuration with these members. Without a `quorum`, a majority stays one: see
    /// [`Quorums::quorum_for`].
    pub fn changed_to(
        &self,
        members: Vec<ConfiguredMember>,
        quorum: Option<u8>,
    ) -> Result<Self, ConfigurationError> {
        let voters = members.iter().filter(|member| member.is_voter()).count();
        Self::new(quorum.unwrap_or_else(|| self.quorums().quorum_for(voters as u8)), members)
    }

    /// The members in the order of their numbers.
    pub fn members(&self) -> &[ConfiguredMember] {
        &self.members
    }

    /// The member with this number, if there is one.
    pub fn member(&self, node: NodeId) -> Option<&ConfiguredMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The voting members and their incarnations.
    pub fn voters(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        self.members.iter().filter_map(|member| match member.role {
            MemberRole::Voter(incarnation) => Some((member.node, incarnation)),
            MemberRole::Learner => None,
        })
    }

    /// All members, learners included.
    pub fn nodes(&self) -> NodeSet {
        self.members.iter().map(|member| member.node).collect()
    }

    /// The number of voting members (m), and how many of them must hold a write (n).
    pub fn quorums(&self) -> Quorums {
        Quorums::new(self.voters().count() as u8, self.quorum).expect("checked when it was created")
    }
}

impl ConfiguredMember {
    /// Whether the member votes.
    pub fn is_voter(&self) -> bool {
        matches!(self.role, MemberRole::Voter(_))
    }
}

/// The serialised form of a [`Configuration`].
#[derive(Serialize, Deserialize)]
struct Unchecked {
    quorum: u8,
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    members: Vec<ConfiguredMember>,
}

impl TryFrom<Unchecked> for Configuration {
    type Error = ConfigurationError;

    fn try_from(unchecked: Unchecked) -> Result<Self, ConfigurationError> {
        Self::new(unchecked.quorum, unchecked.members)
    }
}

impl From<Configuration> for Unchecked {
    fn from(configuration: Configuration) -> Self {
        Self { quorum: configuration.quorum, members: configuration.members }
    }
}

/// A change of the members or the quorum that a client asks for. The leader makes a new [`Configuration`]
/// from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigurationChange {
    /// Gives a member an address. This is refused unless the leader reaches the member there. A leader first
    /// transfers its leadership to get a new address, unless it is the only voting member.
    ///
    /// A node that is not a member yet becomes a learner, also if it does not run. Ask again to learn whether
    /// the leader reaches it.
    SetAddress {
        /// The node.
        node: NodeId,
        /// The `HOST:PORT` at which the other members connect to it.
        address: String,
    },
    /// Turns a learner that has caught up into a voting member. A quorum that was a majority
    /// [stays one](Quorums::quorum_for).
    Promote {
        /// The node.
        node: NodeId,
    },
    /// Removes a member. A quorum that was a majority [stays one](Quorums::quorum_for).
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Sets how many voting members must hold a write before it is acknowledged (n).
    SetQuorum(u8),
    /// Like [`Promote`](Self::Promote), but can name the quorum, which then changes in the same step. A release
    /// before 0.1.8 refuses this as unsupported, whereas it answers `Promote` by keeping n.
    PromoteWithQuorum {
        /// The node.
        node: NodeId,
        /// The quorum afterwards. With none, a majority stays one.
        quorum: Option<u8>,
    },
    /// The same for [`Remove`](Self::Remove).
    RemoveWithQuorum {
        /// The node.
        node: NodeId,
        /// The quorum afterwards. With none, a majority stays one.
        quorum: Option<u8>,
    },
}

impl ConfigurationChange {
    /// The node that the change removes.
    pub fn removed_node(&self) -> Option<NodeId> {
        match self {
            Self::Remove { node } | Self::RemoveWithQuorum { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// The quorum that the change names.
    pub fn named_quorum(&self) -> Option<u8> {
        match self {
            Self::SetQuorum(quorum) => Some(*quorum),
            Self::PromoteWithQuorum { quorum, .. } | Self::RemoveWithQuorum { quorum, .. } => *quorum,
            Self::SetAddress { .. } | Self::Promote { .. } | Self::Remove { .. } => None,
        }
    }
}

/// The members of a cluster, as one node knows them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Members {
    /// The index of the log entry that set this configuration; 0 for the configuration with which the cluster
    /// formed.
    pub index: Index,
    /// Whether the node knows that this configuration is committed. If not, the change may be undone, and
    /// quorums are still counted in the earlier configuration, too. Only the answer to
    /// [`Remove`](ConfigurationChange::Remove) says that a removed node can be stopped.
    pub settled: bool,
    /// The configuration.
    pub configuration: Configuration,
    /// The identity and the settings of the node that answers. A node that joins the cluster takes over the
    /// settings.
    pub identity: crate::handshake::ReplicaIdentity,
}
