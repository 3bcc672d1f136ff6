//! The handshake that begins every connection.
//!
//! The side that connects sends one [`Hello`], and the other side answers with one [`Reply`], which accepts
//! or refuses the connection. Replicas also tell each other their identities, which they need to form a
//! cluster (R26).
//!
//! A hello begins with a magic number and the version, in a form that every version can read. So
//! [`Hello::parse`] can say whether the sender is another program or has another version, or whether the
//! hello is damaged.
//!
//! # Versions
//!
//! Clients speak [`VERSION`]. Two replicas use the newest version that both know. The replica that connects
//! first offers [`REPLICA_VERSION`]. A replica that does not know it refuses, and names its own version.
//! The first one then connects again and offers that one, unless it is below [`REPLICA_VERSION_MIN`].
//! [`Welcome::version`] names the version on which both have agreed.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::message::bounded;
use crate::{
    ClusterId, Durability, Incarnation, Index, Leadership, Member, NodeId, Quorums, REPLICA_VERSION,
    REPLICA_VERSION_MIN, VERSION, frame, limits, parse,
};

/// The first bytes of every hello.
pub const MAGIC: [u8; 4] = *b"QRM\x01";

/// A replica sends this as [`Hello::authentication`] if its store or its log contains [users](crate::user). A
/// receiver that has no users yet learns from this that the cluster has some. Until that receiver has caught
/// up, it answers no reads from its own data.
pub const HAS_USERS: &[u8] = b"users";

/// A replica without users sends this as [`Hello::authentication`] if it neither demands TLS nor trusts its network.
/// It would stop if the cluster got users, so a leader refuses the first one.
pub const UNPROTECTED: &[u8] = b"unprotected";

#[derive(Serialize, Deserialize)]
struct Prelude {
    magic: [u8; 4],
    version: u16,
}

/// The introduction of the side that connects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello<'a> {
    /// The cluster's name. A client may leave it empty to accept any cluster.
    pub cluster: &'a str,
    /// The access [token](crate::user) of a client; empty if it has none. A replica sends [`HAS_USERS`],
    /// [`UNPROTECTED`] or nothing.
    #[serde(with = "serde_bytes")]
    pub authentication: &'a [u8],
    /// The purpose of the connection.
    pub role: Role,
}

/// The purpose of a connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// The connecting side sends requests.
    Client,
    /// The connecting side is a replica. It will send the messages that replicas exchange.
    Replica(ReplicaIdentity),
}

/// Identifies the backup from which a cluster was restored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The index after which the cluster's log begins. Restored replicas agree on it before they form a cluster.
    pub index: Index,
    /// The hash of the restored checkpoint. It is the same on all replicas that have the same state and `index`.
    pub hash: [u8; 32],
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {}, hash ", self.index)?;
        self.hash[..8].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The identity and settings of a replica. All replicas of a cluster must have the same `quorums`,
/// `leadership`, `durability`, `lease_ms` and `origin`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaIdentity {
    /// The replica's number.
    pub node: NodeId,
    /// The incarnation of the replica's data directory: a random number that no other directory has.
    pub incarnation: Incarnation,
    /// The number of replicas, m, and how many of them must hold a write, n.
    pub quorums: Quorums,
    /// How the leader is chosen.
    pub leadership: Leadership,
    /// Whether the replica calls a write durable once it is synced to the disk, or once it is in the page
    /// cache.
    pub durability: Durability,
    /// How long the replica votes for no other node after it has heard from the leader, in milliseconds.
    /// Within this lease, the leader can answer reads without asking the replicas again (R22). 0 if leases
    /// are off.
    pub lease_ms: u32,
    /// The backup from which the replica's data directory was restored; none if the directory began empty.
    pub origin: Option<Origin>,
    /// The cluster id that the replica has stored; none before it has been connected to all replicas.
    pub stored: Option<ClusterId>,
    /// The replicas that formed this cluster; empty before it has formed. A replica whose disk was emptied
    /// learns them from this field of other replicas.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub founders: Vec<Member>,
    /// Whether the replica knows that all `founders` have stored the cluster id.
    pub formed: bool,
    /// The address at which clients reach the replica.
    pub advertise: String,
}

/// The answer to a hello.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The connection is refused, and closed after this message.
    Refused(HelloRefusal),
}

/// The introduction of the answering side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version that the connection uses.
    pub version: u16,
    /// The answering node.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, which tells apart clusters with the same name. None before the cluster has formed.
    pub cluster_id: Option<ClusterId>,
    /// The leader, which takes writes; none if unknown.
    pub leader: Option<NodeAddress>,
    /// The client addresses of the answering node, and of the replicas to which it has been connected.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub nodes: Vec<NodeAddress>,
    /// The limits for requests of a client.
    pub limits: Limits,
    /// The identity of the answering replica. Sent only to replicas.
    pub replica: Option<ReplicaIdentity>,
}

/// A node and the address at which clients reach it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeAddress {
    /// The node.
    pub node: NodeId,
    /// The node's client address, `HOST:PORT`.
    pub address: String,
}

/// The limits that the answering node sets for a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Limits {
    /// The largest key in bytes.
    pub key_bytes_max: u32,
    /// The largest value in bytes.
    pub value_bytes_max: u32,
    /// The largest frame body in bytes.
    pub request_bytes_max: u32,
    /// The most unanswered requests on one connection.
    pub in_flight_max: u32,
}

/// Why a connection was refused.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum HelloRefusal {
    /// The first bytes are not a Quorate hello.
    #[error("this port accepts only the Quorate protocol")]
    NotQuorate,
    /// The hello has another protocol version than this node. The number is this node's version.
    #[error("the refusing node speaks protocol version {0}: connect with a release that speaks it, too")]
    Version(u16),
    /// The hello cannot be decoded.
    #[error("the first message on the connection is malformed: correct the program that sent it")]
    Malformed,
    /// A client has connected to the port for replicas, or a replica has connected to the port for clients.
    #[error("this port is for {0}")]
    WrongRole(String),
    /// The hello names another cluster than that of this node.
    #[error(
        "the refusing node belongs to the cluster \"{0}\": check the address and the name of the cluster"
    )]
    OtherCluster(String),
    /// The replica does not belong to this cluster.
    #[error(
        "node {0} is not a member of this cluster: check its number, or add it with 'quorate members add'"
    )]
    UnknownNode(NodeId),
    /// The replica has another data directory than the one with which the cluster was formed.
    #[error(
        "node {node} runs with another data directory than the one that this cluster knows: start it with the \
         one for which 'quorate-server check' shows \"incarnation {expected}\""
    )]
    OtherIncarnation {
        /// The replica.
        node: NodeId,
        /// The incarnation of the data directory with which the cluster was formed.
        expected: Incarnation,
    },
    /// The two replicas do not fit together, for example in their settings or releases. The text says how.
    #[error("{0}")]
    OtherSettings(String),
    /// Both sides belong to formed clusters, but to different ones.
    #[error("the refusing node belongs to another cluster, whose id is {0}: check the address")]
    OtherFormation(ClusterId),
    /// The limit on open connections is reached.
    #[error(
        "too many connections are open to the refusing node: close some, or restart it with a larger \
         --connections"
    )]
    TooManyConnections,
    /// The node is stopping.
    #[error("the refusing node is stopping: connect to another one")]
    Stopping,
    /// Another process with the same node number, but another data directory, is already connected.
    #[error(
        "two processes with different data directories run as node {node}: {incumbent} is connected, and \
         {newcomer} is refused. Stop {newcomer}. Only if it is meant to take over, stop {incumbent} instead, \
         and run 'quorate members replace'"
    )]
    NodeTaken {
        /// The node number that both processes use.
        node: NodeId,
        /// The client address of the process that is connected, `HOST:PORT`.
        incumbent: String,
        /// The client address of the process that is refused, `HOST:PORT`.
        newcomer: String,
    },
}

/// Why a hello cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum HelloError {
    /// The bytes do not begin with the magic number of this protocol.
    #[error("the first bytes on the connection are not of the Quorate protocol")]
    NotQuorate,
    /// The hello has another protocol version.
    #[error(
        "the other side speaks protocol version {0}, not {VERSION}: use releases that speak the same one"
    )]
    Version(u16),
    /// The hello has the right version, but cannot be decoded.
    #[error("the first message on the connection is malformed: correct the program that sent it")]
    Malformed,
}

impl From<HelloError> for HelloRefusal {
    fn from(error: HelloError) -> Self {
        match error {
            HelloError::NotQuorate => Self::NotQuorate,
            HelloError::Version(_) => Self::Version(VERSION),
            HelloError::Malformed => Self::Malformed,
        }
    }
}

impl<'a> Hello<'a> {
    /// Appends the hello to `out` as one frame. The magic number and [`VERSION`] come first in its body.
    pub fn encode(&self, out: &mut Vec<u8>) {
        frame::encode(&(Prelude { magic: MAGIC, version: VERSION }, self), out);
    }

    /// Reads a hello with [`VERSION`] from the body of a frame.
    pub fn parse(body: &'a [u8]) -> Result<Self, HelloError> {
        let (_, rest) = Self::version(VERSION..=VERSION, body)?;
        parse(rest).map_err(|_| HelloError::Malformed)
    }

    /// Reads the version and the fields with which the hellos of clients and of all replicas begin. So a node
    /// can tell who has connected to the wrong port, or with a version that is too old.
    pub fn parse_prefix(body: &'a [u8]) -> Result<(u16, Self), HelloError> {
        let (version, rest) = Self::version(VERSION..=REPLICA_VERSION, body)?;
        let (hello, _) = postcard::take_from_bytes(rest).map_err(|_| HelloError::Malformed)?;
        Ok((version, hello))
    }

    fn version(versions: RangeInclusive<u16>, body: &'a [u8]) -> Result<(u16, &'a [u8]), HelloError> {
        let (prelude, rest) =
            postcard::take_from_bytes::<Prelude>(body).map_err(|_| HelloError::NotQuorate)?;
        match prelude.version {
            _ if prelude.magic != MAGIC => Err(HelloError::NotQuorate),
            version if !versions.contains(&version) => Err(HelloError::Version(version)),
            version => Ok((version, rest)),
        }
    }
}

/// A hello on the port for replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReplicaHello<'a> {
    /// The version that the sender offers, from [`REPLICA_VERSION_MIN`] to [`REPLICA_VERSION`].
    pub version: u16,
    /// The sender's introduction.
    pub hello: Hello<'a>,
    /// The `HOST:PORT` at which other replicas connect to the sender. Empty if it does not know that.
    pub address: &'a str,
    /// The node that the sender wants to reach. Any other node only says who it is, and closes the
    /// connection. It is encoded as an `Option` that is never `None`.
    pub wanted: NodeId,
}

impl<'a> ReplicaHello<'a> {
    /// Creates a hello for the node `wanted`.
    pub fn new(version: u16, hello: Hello<'a>, address: &'a str, wanted: NodeId) -> Self {
        Self { version, hello, address, wanted }
    }

    /// Appends the hello to `out` as one frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let Self { version, hello, address, wanted } = self;
        frame::encode(&(Prelude { magic: MAGIC, version: *version }, hello, address, Some(wanted)), out);
    }

    /// Reads a hello from the body of a frame.
    pub fn parse(body: &'a [u8]) -> Result<Self, HelloError> {
        let (version, rest) = Hello::version(REPLICA_VERSION_MIN..=REPLICA_VERSION, body)?;
        let Ok((hello, address, Some(wanted))) = parse(rest) else { return Err(HelloError::Malformed) };
        Ok(Self { version, hello, address, wanted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hello_of_a_replica_begins_like_that_of_a_client_and_needs_a_newer_version() {
        let hello = Hello { cluster: "quorate", authentication: &[], role: Role::Client };
        let of_version = |version| ReplicaHello::new(version, hello.clone(), "b:2", 3.try_into().unwrap());
        let body = |version| {
            let mut framed = Vec::new();
            of_version(version).encode(&mut framed);
            framed.split_off(frame::HEADER_BYTES)
        };
        assert_eq!(body(11), b"QRM\x01\x0b\x07quorate\0\0\x03b:2\x01\x03");
        assert_eq!(ReplicaHello::parse(&body(11)), Ok(of_version(11)));
        assert_eq!(Hello::parse(&body(REPLICA_VERSION)), Err(HelloError::Version(REPLICA_VERSION)));
        for version in [REPLICA_VERSION_MIN - 1, REPLICA_VERSION + 1] {
            assert_eq!(ReplicaHello::parse(&body(version)), Err(HelloError::Version(version)));
        }
        for version in VERSION..=REPLICA_VERSION {
            assert_eq!(Hello::parse_prefix(&body(version)), Ok((version, hello.clone())));
        }
    }
}
