//! The steps from a node's settings to its start, which the program, an embedded node and a test cluster share.
//!
//! - `ports`: checks that each listener has a port of its own.
//! - `summary`: logs what the settings mean.
//! - `background`: runs a node in a thread of its own.

mod background;
mod ports;
mod summary;

use std::net::SocketAddr;

use crate::node::Protection;
use crate::serve::server::{Listeners, ServerError, ServerSettings, check_is_local};
use crate::serve::settings::{Plan, WrongSetting};
use crate::storage::directory::{self, DirectoryError, Identity};

pub(crate) use background::{Background, Failure};

/// Where a node listens, each as `HOST:PORT`.
pub(crate) struct Addresses {
    pub(crate) clients: String,
    /// See [`ServerSettings::listen`].
    pub(crate) peers: Option<String>,
    pub(crate) http: Option<String>,
}

impl Plan {
    /// Completes a restore in place that was interrupted. Lets a node that has taken over start with the settings that it
    /// had in the old cluster.
    pub(crate) fn inspect_directory(&mut self) -> Result<(), DirectoryError> {
        let ServerSettings { identity, disk, data, .. } = &mut self.server;
        tracing::info!("node {} starts with release {}", identity.node, crate::RELEASE);
        directory::finish_replacement(&**disk, data)?;
        if directory::load_predecessors(&**disk, data).is_some()
            && let Ok(stored) = Identity::load(&**disk, data)
        {
            (identity.quorums, identity.leadership) = (stored.quorums, stored.leadership);
        }
        Ok(())
    }

    pub(crate) fn check_ports(&self) -> Result<(), WrongSetting> {
        ports::check(&self.server, &self.listen, self.needed_peer_address(), self.http.as_deref())
            .map_err(WrongSetting)
    }

    /// A cluster of one also starts without a port for replicas, because no other replica has to connect to it.
    fn needed_peer_address(&self) -> Option<&str> {
        let peers = self.server.listen_peers.as_deref().or(self.peer_address.as_deref());
        peers.filter(|_| !self.server.is_alone())
    }

    /// Returns why a start with these settings would fail, as far as that shows while a node may still run with them.
    pub(crate) fn start_errors(&self, has_users: bool) -> Vec<String> {
        let mut errors = Vec::new();
        match self.tls.load(&self.server) {
            Ok(tls) => {
                let protection = Protection::of(tls.as_ref(), self.server.trusts_network);
                errors.extend(
                    self.network_error(protection).or_else(|| self.users_error(protection, has_users)),
                );
            }
            Err(error) => errors.push(error.0),
        }
        errors.extend(self.check_ports().err().map(|error| error.0));
        let addresses = [Some(&*self.listen), self.needed_peer_address(), self.http.as_deref()];
        for address in addresses.into_iter().flatten() {
            errors
                .extend(check_is_local(address, &self.server.resolver).err().map(|error| error.to_string()));
        }
        errors
    }

    fn network_error(&self, protection: Protection) -> Option<String> {
        let peers = self.server.listen_peers.as_deref().or(self.peer_address.as_deref());
        let names = [Some(&*self.listen), peers].into_iter().flatten();
        let addresses = names.flat_map(|name| self.server.resolver.resolve(name).unwrap_or_default());
        protection.check(&Vec::from_iter(addresses)).err().map(|error| error.to_string())
    }

    fn users_error(&self, protection: Protection, has_users: bool) -> Option<String> {
        let exposes_users = has_users && protection == Protection::None && !self.server.peers.is_empty();
        exposes_users.then(|| ServerError::UsersWithoutTls.to_string())
    }

    /// Returns the error of a start, if other nodes could not tell clients where to find this one.
    pub(crate) fn advertise_error(&self) -> Option<String> {
        if self.server.is_alone() || !self.server.node.advertise.is_empty() {
            return None;
        }
        let address =
            self.listen.parse().ok().filter(|address: &SocketAddr| address.ip().is_unspecified())?;
        Some(ServerError::Advertise(address).to_string())
    }

    pub(crate) fn into_parts(self) -> (ServerSettings, Addresses) {
        (self.server, Addresses { clients: self.listen, peers: self.peer_address, http: self.http })
    }
}

/// Opens the node's ports, completes its advertised address, and logs its settings.
pub(crate) fn listen(settings: &mut ServerSettings, addresses: &Addresses) -> Result<Listeners, ServerError> {
    let mut listeners = settings.listen(&addresses.clients, addresses.peers.as_deref())?;
    if let Some(address) = &addresses.http {
        listeners = listeners.with_http(address)?;
    }
    settings.complete_advertise(&listeners)?;
    let unknown = |error| ServerError::Listen { address: addresses.clients.clone(), error };
    let clients = listeners.client_address().map_err(unknown)?;
    settings.check_network(&listeners)?;
    summary::log_settings(settings, clients);
    Ok(listeners)
}
