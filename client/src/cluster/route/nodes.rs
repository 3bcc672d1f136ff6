//! Which nodes the cluster has, as its servers report them.
//!
//! A server reports the nodes when it accepts a connection. A connection may stay open for months, and all
//! nodes that the client knows may be replaced meanwhile. So the client also [asks](Route::servers_to_ask_for_nodes)
//! for the nodes from time to time.

use std::sync::Arc;

use quorate_protocol::ClusterId;
use quorate_protocol::handshake::{HelloRefusal, NodeAddress, Welcome};

use super::{Route, Server};
use crate::model::error::Error;

impl Route {
    /// Returns the servers that may know the nodes of the cluster, the leader first. Returns none before a
    /// server has accepted the client.
    pub(crate) fn servers_to_ask_for_nodes(&self) -> Vec<Arc<str>> {
        if self.servers.iter().all(|server| server.node.is_none()) {
            return Vec::new();
        }
        let mut servers: Vec<_> = self.addresses().cloned().collect();
        servers.rotate_left(self.server_for_leader());
        servers
    }

    /// Returns the servers that the caller has named, and that have turned out to be in other clusters.
    pub(crate) fn foreign_servers(&self) -> Vec<String> {
        let foreign = self.servers.iter().filter(|server| server.is_named_by_caller && is_foreign(server));
        foreign.map(|server| server.address.to_string()).collect()
    }

    /// Whether most nodes of the client's cluster now belong to another one, as after a restore. A few say nothing, as
    /// the addresses of removed nodes may be in use again.
    pub(crate) fn is_replaced(&self) -> bool {
        let nodes = || self.servers.iter().filter(|server| server.node.is_some());
        nodes().filter(|server| is_foreign(server)).count() * 2 > nodes().count()
    }

    /// Returns the list with which another client can begin. That client asks this one's leader first, and knows which
    /// addresses do not answer. It learns the rest by itself, as it may end at another cluster.
    pub(crate) fn for_new_client(&self) -> Self {
        let copy = |server: &Server| Server {
            is_named_by_caller: server.is_named_by_caller,
            cluster: server.known_cluster().or(if server.is_named_by_caller { None } else { self.cluster }),
            was_reached: server.was_reached,
            is_unreachable: server.is_unreachable,
            avoided_at: server.avoided_at,
            ..Server::new(server.address.clone(), server.node.filter(|_| !server.is_named_by_caller))
        };
        Self {
            servers: self.servers.iter().map(copy).collect(),
            search_cursor: self.server_for_leader(),
            ..Self::new(&[], self.is_discovery_enabled)
        }
    }

    /// Notes the nodes that a server has reported on a connection that was made only to ask for them.
    ///
    /// This changes neither the leader nor which servers the client avoids, because calls use other
    /// connections. Returns whether the server is the leader, because only the leader is sure to know all
    /// nodes. Fails if the server belongs to another cluster.
    pub(crate) fn note_reported_nodes(&mut self, welcome: &Welcome) -> Result<bool, HelloRefusal> {
        // A node without a cluster id may be forming another cluster, whose nodes must not enter the list.
        if welcome.cluster_id.is_none() && self.is_bound_to_cluster() {
            return Ok(false);
        }
        self.check_cluster(welcome)?;
        self.add_reported_nodes(welcome);
        // A follower also reports the address of its leader, which may have changed.
        if let Some(leader) = &welcome.leader {
            self.forget_old_address(leader);
            self.find_or_add(leader);
        }
        Ok(is_from_leader(welcome))
    }

    /// Adds the nodes that a server has reported.
    pub(super) fn add_reported_nodes(&mut self, welcome: &Welcome) {
        // Only the leader is sure to know which nodes have moved or left. Another node may have been cut off
        // meanwhile.
        for node in &welcome.nodes {
            if is_from_leader(welcome) {
                self.forget_old_address(node);
                self.replace_departed_server(node, &welcome.nodes);
            }
            self.find_or_add(node);
            if let Some(server) = self.servers.iter_mut().find(|server| *server.address == *node.address) {
                server.cluster = welcome.cluster_id.or(server.cluster);
            }
        }
    }

    /// If the node `new_node` is not in the list of servers yet, it replaces a server that has left the cluster.
    /// `nodes` are the current nodes of the cluster. Without this, the list would grow with each node that is
    /// replaced.
    fn replace_departed_server(&mut self, new_node: &NodeAddress, nodes: &[NodeAddress]) {
        let is_other_node =
            |server: &Server| server.node != Some(new_node.node) && *server.address != *new_node.address;
        let has_left = |server: &Server| {
            !server.is_named_by_caller && nodes.iter().all(|node| server.node != Some(node.node))
        };
        if self.servers.iter().all(is_other_node)
            && let Some(index) = self.servers.iter().position(has_left)
        {
            self.servers[index] = Server::new(new_node.address.as_str().into(), Some(new_node.node));
        }
    }
}

fn is_foreign(server: &Server) -> bool {
    foreign_cluster(server).is_some()
}

/// The other cluster that has answered the last attempt to connect to a server.
pub(super) fn foreign_cluster(server: &Server) -> Option<ClusterId> {
    match server.refusal {
        Some(Error::HelloRefused { refusal: HelloRefusal::OtherFormation(cluster), .. }) => Some(cluster),
        _ => None,
    }
}

/// Whether the server that has sent this answer to the handshake is the leader.
fn is_from_leader(welcome: &Welcome) -> bool {
    welcome.leader.as_ref().is_some_and(|leader| leader.node == welcome.node)
}
