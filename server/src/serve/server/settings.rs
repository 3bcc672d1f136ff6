//! The settings of a replica, and the sockets that follow from them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::shard::ShardId;
use quorate_protocol::{NodeId, NodeSet};

use super::{Listeners, Resolver, ServerError, TlsSettings};
use crate::node::{NodeSettings, Protection};
use crate::serve::event_loop;
use crate::serve::net::UNFINISHED_BYTES_MAX;
use crate::storage::checkpoint;
use crate::storage::directory::{BootId, DirectorySettings};
use crate::storage::disk::{Disk, RealDisk};
use crate::storage::log::SEGMENT_BYTES;
use crate::support::machine;

/// Longest useful time to poll before sleeping: the event loop wakes up at this interval in any case.
pub const BUSY_POLL_MAX: Duration = event_loop::TICK;

/// How long the event loop polls by default before it sleeps. This is longer than a fast disk takes to sync
/// the log.
const BUSY_POLL: Duration = Duration::from_micros(150);

/// The settings of a replica. Create them with [`new`](Self::new), and then change the fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerSettings {
    /// The identity that the data directory must have, or gets if it is new.
    pub identity: DirectorySettings,
    /// If this replica joins a running cluster: the `HOST:PORT` at which clients reach any member of that
    /// cluster. If the data directory is new, the replica then waits for an answer at this address, and takes
    /// the cluster's settings from it. Later it takes them from the directory. In both cases, the replica
    /// uses only the node number of [`identity`](Self::identity).
    pub join: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// The identifier of the machine's current boot; `None` if the system does not provide one.
    pub boot: Option<BootId>,
    /// The file system that holds the data directory.
    pub disk: Arc<dyn Disk>,
    /// The `HOST:PORT` of each other replica. An address in [`NodeSettings::replica_addresses`] or in the log
    /// takes precedence. While no leader is known, the replica tries the addresses in `peers`, too.
    pub peers: BTreeMap<NodeId, String>,
    /// The `HOST:PORT` at which this replica listens for the other replicas, if it differs from the address
    /// to which they connect: see [`listen`](Self::listen).
    pub listen_peers: Option<String>,
    /// Resolves host names to addresses.
    pub resolver: Resolver,
    /// The certificates for connections with TLS. `None`: nothing is encrypted.
    pub tls: Option<TlsSettings>,
    /// Whether every program that reaches the replica may use it. Otherwise it listens beyond loopback only
    /// if it demands TLS, and without users it serves only loopback and clients with a certificate.
    pub trusts_network: bool,
    /// The number of the shard that this replica's cluster is, or is to become. With any other than 1, the
    /// replica serves no key until its cluster was added as that shard. `None`: 1, or the number that the
    /// replica has learnt when it [joined](Self::join).
    pub shard: Option<ShardId>,
    /// Whether the replica serves no key until its cluster was added, even as shard 1, because its empty
    /// cluster is to replace a lost shard. `None`: only if the replica has learnt so when it joined.
    pub is_stand_in: Option<bool>,
    /// Settings of replication.
    pub node: NodeSettings,
    /// Bytes of one log segment, at most 1 GiB: a larger value is lowered to
    /// `SEGMENT_BYTES_MAX`.
    pub segment_bytes: u64,
    /// The rate at which a checkpoint is written, in bytes per second; 0 for no limit. Any other value than
    /// the default is a fixed limit. The default is exceeded to
    /// [keep up with the log](NodeSettings::checkpoint_keeps_up).
    pub checkpoint_bytes_per_second: u64,
    /// Limit of simultaneous client connections. Connections of replicas do not count.
    pub connections_max: usize,
    /// Limit of the memory for all requests that have arrived only in part. Above it, the connections that
    /// have been silent longest are closed. One request always has room.
    pub unfinished_bytes_max: usize,
    /// How long the replica polls for events before it sleeps. Zero: it does not poll, which is the default
    /// where a control group allows less than two processors.
    pub busy_poll: Duration,
    /// Called when the replica has recovered its data and takes connections, whether or not the cluster has
    /// formed. A replica that [joins](Self::join) a cluster for the first time also calls this before it
    /// waits for an answer.
    pub started: fn(),
}

impl ServerSettings {
    /// Settings with every value at its default, and without the address of any other replica.
    pub fn new(identity: DirectorySettings, nodes: NodeSet, data: PathBuf) -> Self {
        Self {
            identity,
            join: None,
            data,
            boot: BootId::of_this_machine(),
            disk: Arc::new(RealDisk),
            peers: BTreeMap::new(),
            listen_peers: None,
            resolver: Resolver::default(),
            tls: None,
            trusts_network: false,
            shard: None,
            is_stand_in: None,
            node: NodeSettings::new(nodes),
            segment_bytes: SEGMENT_BYTES,
            checkpoint_bytes_per_second: checkpoint::DEFAULT_BYTES_PER_SECOND,
            connections_max: 4096,
            unfinished_bytes_max: UNFINISHED_BYTES_MAX,
            // If a control group limits the processor, polling would take the time that the other threads
            // need.
            busy_poll: if machine::is_processor_limited() { Duration::ZERO } else { BUSY_POLL },
            started: || {},
        }
    }

    /// Listens for clients at `clients`, and for the other replicas at `own`, the address at which they
    /// connect to this replica. Both are `HOST:PORT`. If `own` does not belong to this machine, for example
    /// behind address translation or a container's published port, set [`listen_peers`](Self::listen_peers):
    /// the replica then listens there instead.
    ///
    /// If the settings have neither another replica nor a cluster to [join](Self::join), this cluster of one
    /// can still grow later. So the replica listens for others, too, but it also starts if it cannot.
    ///
    /// # Errors
    ///
    /// [`ServerError::Listen`] if an address is taken, or does not belong to this machine.
    #[doc(hidden)]
    pub fn listen(&self, clients: &str, own: Option<&str>) -> Result<Listeners, ServerError> {
        let peers = self.listen_peers.as_deref().or(own);
        match self.is_alone() {
            true => Listeners::bind_alone(clients, peers, &self.resolver),
            false => Listeners::bind(clients, peers, &self.resolver),
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.node.nodes.len() == 1 && self.join.is_none()
    }

    pub(super) fn protection(&self) -> Protection {
        Protection::of(self.tls.as_ref(), self.trusts_network)
    }

    /// Fails if the replica would be open to other machines at these sockets.
    pub(crate) fn check_network(&self, listeners: &Listeners) -> Result<(), ServerError> {
        let unknown = |error| ServerError::Listen { address: "the node's ports".into(), error };
        self.protection().check(&listeners.addresses().map_err(unknown)?)
    }

    /// Advertises the address at which the replica listens for clients, unless the settings have another one.
    pub(crate) fn complete_advertise(&mut self, listeners: &Listeners) -> Result<(), ServerError> {
        if !self.node.advertise.is_empty() {
            return Ok(());
        }
        let unknown = |error| ServerError::Listen { address: "the port for clients".into(), error };
        let clients = listeners.client_address().map_err(unknown)?;
        if clients.ip().is_unspecified() {
            if !self.is_alone() {
                return Err(ServerError::Advertise(clients));
            }
            if listeners.has_peers() {
                tracing::warn!(
                    "{clients} stands for all addresses of this machine, so other nodes could not tell \
                     clients where to find this one. Before you add a node, restart this one with \
                     --advertise HOST:PORT, the address at which clients reach it"
                );
            }
        }
        self.node.advertise = clients.to_string();
        Ok(())
    }
}
