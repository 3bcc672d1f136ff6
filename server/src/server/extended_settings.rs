//! The settings that were added after the fields of [`ServerSettings`] became fixed.

use quorate_protocol::shard::ShardId;

use super::{Listeners, ServerError, ServerSettings};
use crate::net::UNFINISHED_BYTES_MAX;
use crate::node::Protection;

/// All settings of a replica. Later releases add fields here, so a struct literal cannot create this type: convert
/// [`ServerSettings`] into it, change its fields, and pass it to [`run`](super::run).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExtendedSettings {
    /// The basic settings.
    pub server: ServerSettings,
    /// Limit of the memory for all requests that have arrived only in part. Above it, the connections that have
    /// been silent longest are closed. One request always has room.
    pub unfinished_bytes_max: usize,
    /// The number of the shard that this replica's cluster is, or is to become. With any other than 1, the replica
    /// serves no key until its cluster was added as that shard.
    pub shard: ShardId,
    /// Whether the replica serves no key until its cluster was added, even as shard 1, because its empty cluster is to
    /// replace a lost shard.
    pub is_stand_in: bool,
    /// Whether every program that reaches the replica may use it. Otherwise it listens beyond loopback only if it
    /// demands TLS, and without users it serves only loopback and clients with a certificate.
    pub trusts_network: bool,
    /// Whether the operator has set `shard`, perhaps to its default. It then overrides what the replica has learnt
    /// when it joined its cluster.
    pub(crate) is_shard_given: bool,
    /// The same for `is_stand_in`.
    pub(crate) is_stand_in_given: bool,
}

impl ExtendedSettings {
    /// The shard's number, unless it was left at its default.
    pub(super) fn given_shard(&self) -> Option<ShardId> {
        (self.is_shard_given || self.shard != 1).then_some(self.shard)
    }

    pub(super) fn protection(&self) -> Protection {
        Protection::of(self.server.tls.as_ref(), self.trusts_network)
    }

    /// Fails if the replica would be open to other machines at these sockets.
    pub(crate) fn check_network(&self, listeners: &Listeners) -> Result<(), ServerError> {
        let unknown = |error| ServerError::Listen { address: "the node's ports".into(), error };
        self.protection().check(&listeners.addresses().map_err(unknown)?)
    }
}

impl From<ServerSettings> for ExtendedSettings {
    /// Gives every further setting its default.
    fn from(server: ServerSettings) -> Self {
        Self {
            server,
            unfinished_bytes_max: UNFINISHED_BYTES_MAX,
            shard: 1,
            is_stand_in: false,
            trusts_network: false,
            is_shard_given: false,
            is_stand_in_given: false,
        }
    }
}
