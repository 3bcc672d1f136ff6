//! What the network means for who is let in.
//!
//! - Without users, a node serves no *stranger*: a client that comes from another machine, and has no certificate of
//!   the cluster's CA. A trusted network has no strangers.
//! - The port for nodes has no login, so users protect nothing while any program can pose as a member there. Several
//!   nodes therefore have users only if each one is [protected](Protection).

use std::net::SocketAddr;

use quorate_protocol::handshake::{HAS_USERS, UNPROTECTED};
use quorate_protocol::response::Refusal;
use quorate_protocol::{NodeId, NodeSet};

use super::{Access, Credentials};

/// What keeps other programs from posing as nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Protection {
    /// The operator trusts every program that reaches the node. So do tests and simulations, which open no port.
    #[default]
    TrustedNetwork,
    /// The node takes only connections with TLS.
    Tls,
    /// Nothing does, so the node listens only on loopback.
    None,
}

/// What a node learns about a client when it connects.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) remote: SocketAddr,
    /// Whether the client has shown a certificate of the cluster's CA, whomever that names.
    pub(crate) has_certificate: bool,
    pub(crate) credentials: Credentials,
}

#[cfg(test)]
impl Caller {
    /// A client on loopback without TLS.
    pub(crate) fn local(credentials: Credentials) -> Self {
        Self { remote: ([127, 0, 0, 1], 9000).into(), has_certificate: false, credentials }
    }
}

impl Access {
    pub(super) fn is_stranger(&self, caller: &Caller) -> bool {
        // A socket at `::` shows an IPv4 client as `::ffff:127.0.0.1`.
        let is_local = caller.remote.ip().to_canonical().is_loopback();
        !is_local && !caller.has_certificate && self.protection != Protection::TrustedNetwork
    }

    /// What this node sends to another one as the `authentication` of its hello.
    pub(crate) fn announcement(&self) -> &'static [u8] {
        match self.protection {
            _ if self.has_users() => HAS_USERS,
            Protection::None => UNPROTECTED,
            Protection::Tls | Protection::TrustedNetwork => &[],
        }
    }

    /// Records the [announcement](Self::announcement) of another node.
    pub(crate) fn note_announcement(&mut self, node: NodeId, announcement: &[u8]) {
        self.exist_elsewhere |= announcement == HAS_USERS;
        if announcement == UNPROTECTED {
            self.unprotected.insert(node);
        } else {
            self.unprotected.remove(&node);
        }
    }

    /// Whether this node must not run as one of these members.
    pub(crate) fn exposes_users(&self, members: NodeSet) -> bool {
        self.protection == Protection::None && members.len() > 1 && self.has_users()
    }

    /// Refuses to let these members have users, if that would make one of them [stop](Self::exposes_users).
    pub(crate) fn check_protected(&self, this: NodeId, members: NodeSet) -> Result<(), Refusal> {
        let is_unprotected = |node: &NodeId| match *node == this {
            true => self.protection == Protection::None,
            false => self.unprotected.contains(node),
        };
        match members.iter().find(is_unprotected) {
            Some(node) if members.len() > 1 => Err(Refusal::BadRequest(format!(
                "users would protect nothing, because any program could pose as a node at node {node}: start all \
                 nodes with --tls DIR and without --tls-optional, or with --trust-network"
            ))),
            _ => Ok(()),
        }
    }
}
