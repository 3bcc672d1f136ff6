//! What a check reports about the identity of a directory, and about the members of its cluster.

use quorate_protocol::{ConfiguredMember, Incarnation, Index, Leadership, Member, MemberRole, NodeId};
use serde::Serialize;

use crate::replica::Membership;
use crate::storage::directory::Identity;
use crate::tools::offline::hex;

/// A summary of a directory's identity.
#[derive(Debug, Serialize)]
pub struct IdentitySummary {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id; `None` until all replicas have connected to each other.
    pub cluster_id: Option<String>,
    /// The node's number.
    pub node: NodeId,
    /// The incarnation: a random number that identifies the directory.
    pub incarnation: String,
    /// The number of replicas (m) with which the cluster formed.
    pub replicas: u8,
    /// The quorum (n) with which the cluster formed: how many replicas must hold a write durably.
    pub quorum: u8,
    /// The configured leader; `None` if leaders are elected.
    pub leader: Option<NodeId>,
    /// `fsync` or `os`.
    pub durability: String,
    /// The restored checkpoint with which the cluster began; `None` if the cluster began without data.
    pub origin: Option<OriginSummary>,
    /// Whether the cluster has formed.
    pub formed: bool,
    /// The members that formed the cluster; empty until all of them have connected to each other.
    pub members: Vec<MemberSummary>,
}

/// The restored checkpoint with which a cluster began.
#[derive(Debug, Serialize)]
pub struct OriginSummary {
    /// The index of the last entry in the checkpoint.
    pub index: Index,
    /// The BLAKE3 hash of the checkpoint.
    pub blake3: String,
}

/// A replica that formed the cluster.
#[derive(Debug, Serialize)]
pub struct MemberSummary {
    /// The replica's node number.
    pub node: NodeId,
    /// The incarnation of the replica's data directory: a random number that identifies the directory.
    pub incarnation: String,
}

/// The newest members and quorum that a directory knows. The last change may still be uncommitted.
#[derive(Debug, Serialize)]
pub struct MembershipSummary {
    /// The number of voting members (m).
    pub replicas: u8,
    /// The number of voting members that must hold a write durably (n).
    pub quorum: u8,
    /// All members, learners included.
    pub members: Vec<CurrentMember>,
}

/// A member of the cluster.
#[derive(Debug, Serialize)]
pub struct CurrentMember {
    /// The member's node number.
    pub node: NodeId,
    /// The incarnation of a voting member's data directory; `None` for a learner.
    pub incarnation: Option<String>,
    /// The `HOST:PORT` at which the other members connect to this one. `None` if no log entry has set it.
    pub address: Option<String>,
}

impl From<Identity> for IdentitySummary {
    fn from(identity: Identity) -> Self {
        let cluster_id = identity.cluster_id().map(|id| id.to_string());
        let Identity { cluster, node, incarnation, quorums, leadership, durability, origin, members, formed } =
            identity;
        let leader = match leadership {
            Leadership::Configured(leader) => Some(leader),
            Leadership::Elected => None,
        };
        let member = |(node, incarnation): (NodeId, Incarnation)| MemberSummary {
            node,
            incarnation: incarnation.to_string(),
        };
        Self {
            cluster,
            cluster_id,
            node,
            incarnation: incarnation.to_string(),
            replicas: quorums.replicas(),
            quorum: quorums.quorum(),
            leader,
            durability: durability.to_string(),
            origin: origin.map(|origin| OriginSummary { index: origin.index, blake3: hex(&origin.hash) }),
            formed,
            members: members.into_iter().map(member).collect(),
        }
    }
}

impl MembershipSummary {
    /// The members of the cluster with this identity. `stored` are those in the directory's files, if there
    /// are any. The files are empty until the members change for the first time.
    pub(crate) fn new(identity: &Identity, stored: Option<&Membership>) -> Self {
        let founders = identity.membership();
        let current = stored.filter(|members| !members.at(Index::MAX).is_empty()).unwrap_or(&founders);
        let configuration = current.configuration_at(Index::MAX);
        let quorums =
            configuration.as_ref().map_or(identity.quorums, |configuration| configuration.quorums());
        let members = match &configuration {
            Some(configuration) => configuration.members().iter().map(CurrentMember::configured).collect(),
            None => current.at(Index::MAX).into_iter().map(CurrentMember::voter).collect(),
        };
        Self { replicas: quorums.replicas(), quorum: quorums.quorum(), members }
    }
}

impl CurrentMember {
    fn configured(member: &ConfiguredMember) -> Self {
        let incarnation = match member.role {
            MemberRole::Voter(incarnation) => Some(incarnation.to_string()),
            MemberRole::Learner => None,
        };
        Self { node: member.node, incarnation, address: Some(member.address.clone()) }
    }

    fn voter(member: Member) -> Self {
        Self { node: member.node, incarnation: Some(member.incarnation.to_string()), address: None }
    }
}
