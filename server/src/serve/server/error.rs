//! Why a replica could not start, or had to stop.

use std::io;
use std::net::SocketAddr;

use thiserror::Error;

use super::{listeners, network};
use crate::node::{NodeError, RecoveryError};

/// Why a replica could not start, or had to stop.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The address is taken or does not belong to this machine, or its host name cannot be resolved.
    #[error("cannot listen on {address}: {error}{advice}", advice = listeners::advice(.error))]
    Listen {
        /// `HOST:PORT`.
        address: String,
        /// The system's error.
        error: io::Error,
    },
    /// This replica has no address that other replicas could tell clients.
    #[error(
        "clients cannot connect to {0}: add --advertise with the HOST:PORT at which they reach this node"
    )]
    Advertise(SocketAddr),
    /// The replica would listen beyond loopback, but neither demands TLS nor trusts its network.
    #[error("this node would be open to other machines, as it takes connections without TLS at {0}:\n{advice}", advice = network::ADVICE)]
    Open(SocketAddr),
    /// The replica is one of several in a cluster with users, but neither demands TLS nor trusts its network.
    #[error(
        "the cluster has users, but without TLS any program could pose as a node and read all keys:\n{}",
        network::ADVICE
    )]
    UsersWithoutTls,
    /// The data directory cannot be used.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The node had to stop.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The system does not report which sockets are ready.
    #[error(
        "cannot wait for network connections: {0}; check the limits of this process, such as that of open \
         files"
    )]
    Reactor(io::Error),
    /// The system has no random numbers, from which a new data directory gets its identity.
    #[error("the node cannot start, as the system gives it no random numbers: {0}")]
    Random(io::Error),
}
