//! Who the members of the cluster are, where they are, and how this node is linked to them.
//!
//! The [`Formation`] names the members until the cluster has formed. From then on the log does.
//!
//! A node that was away while a member moved has the former address in its log. If that member leads now, the node
//! could not answer it, and would get no entries. So each hello says where others reach its sender, and the node
//! connects there if it finds no replica at the address that it knows.

mod clocks;
mod divergence;
mod formation;
mod introductions;
mod links;
mod removal;
mod split_brain;

use std::collections::BTreeMap;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, NodeId, NodeSet};

use super::settings::NodeSettings;
use crate::replica::Replica;
use crate::storage::directory::Identity;
pub(super) use clocks::ASK_EVERY;
use clocks::Clocks;
use divergence::Comparisons;
use formation::Formation;
use links::Links;
pub(super) use split_brain::{Contents, SplitBrain, Stage};

#[cfg(test)]
pub(crate) use divergence::Divergence;
pub(crate) use introductions::CALLERS_FOLLOWED_AFTER;
pub(crate) use links::{LinkFault, LinkState};

/// What this node knows about the members, itself included.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) formation: Formation,
    pub(super) links: Links,
    pub(super) clocks: Clocks,
    pub(super) split_brain: SplitBrain,
    comparisons: Comparisons,
    /// The `HOST:PORT` of each member, at which other members connect to it.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Whether this node is missing in the last configuration that is known to be committed. An uncommitted
    /// configuration does not count, because it may be truncated.
    is_removed_in_log: bool,
    /// Whether this node is among the committed members. If not, it may be reading the log from before it was added.
    is_listed: bool,
}

impl Members {
    pub(super) fn new(
        identity: Identity,
        split_brain: SplitBrain,
        last_time: Timestamp,
        settings: &NodeSettings,
    ) -> Self {
        let lease_ms = settings.lease.map_or(0, |lease| lease.as_millis() as u32);
        Self {
            formation: Formation::new(identity, settings.nodes, settings.advertise.clone(), lease_ms),
            links: Links::default(),
            clocks: Clocks::new(settings.election_seed, last_time),
            split_brain,
            comparisons: Comparisons::default(),
            addresses: settings.replica_addresses.clone(),
            is_removed_in_log: false,
            is_listed: false,
        }
    }

    pub(super) fn identity(&self) -> &Identity {
        self.formation.identity()
    }

    /// The other members among `nodes`.
    pub(super) fn others(&self, mut nodes: NodeSet) -> NodeSet {
        nodes.remove(self.identity().node);
        nodes
    }

    /// The leader, with the address at which clients reach it.
    pub(super) fn leader_hint(&self, replica: &Replica) -> Option<NodeAddress> {
        let node = replica.leader()?;
        Some(NodeAddress { node, address: self.formation.address(node)?.to_owned() })
    }

    /// Records the address of a replica that may connect, if none is known. Returns whether it was new.
    pub(super) fn learn_address(&mut self, node: NodeId, address: &str) -> bool {
        let is_new =
            !address.is_empty() && self.formation.has_node(node) && !self.addresses.contains_key(&node);
        if is_new {
            self.addresses.insert(node, address.to_owned());
        }
        is_new
    }

    /// Takes the members and their addresses from the log, with those that are being removed. Addresses that
    /// are not in the log come from the settings.
    pub(super) fn take_from_log(&mut self, replica: &Replica, settings: &NodeSettings) {
        let (nodes, members) = (nodes_and_leader(replica), replica.members());
        let indexes = members.former_roster_indexes(replica.commit()).chain([Index::MAX]);
        let configurations: Vec<_> = indexes.filter_map(|index| members.configuration_at(index)).collect();
        let configured = configurations.iter().flat_map(|configuration| configuration.members());
        let named = configured.filter(|member| !member.address.is_empty());
        let known = std::mem::replace(&mut self.addresses, settings.replica_addresses.clone());
        let of_leader = replica.leader().and_then(|leader| Some((leader, known.get(&leader)?.clone())));
        self.addresses.extend(of_leader);
        self.addresses.extend(named.map(|member| (member.node, member.address.clone())));
        self.addresses.retain(|node, _| nodes.contains(*node));
        self.formation.set_nodes(nodes);
    }

    /// The refusal of a request that only the leader can carry out. If this node knows no leader, the refusal
    /// names the cause that waiting for an election will not remove.
    pub(super) fn not_leader(&self, replica: &Replica) -> Refusal {
        let leader = self.leader_hint(replica);
        // Clients stay with a node that says "not ready" if they take it for the leader.
        let has_led = replica.elections().won > 0;
        if self.is_left_behind(replica) {
            Refusal::Stopping
        } else if leader.is_none()
            && !has_led
            && let Some(refusal) = self.links.refusal(self.others(replica.nodes()))
        {
            Refusal::NotReady(format!("it knows no leader, and {refusal}"))
        } else {
            Refusal::NotLeader { leader }
        }
    }

    /// The refusal of a request that needs a cluster that has formed.
    pub(super) fn not_formed(&self) -> Refusal {
        Refusal::NotReady(match self.links.refusal(self.others(self.formation.nodes())) {
            Some(refusal) => format!("it has joined no cluster, as {refusal}"),
            None => {
                let missing: Vec<_> = self.formation.missing().iter().map(|node| node.to_string()).collect();
                let missing = missing.join(", ");
                format!("the cluster has not formed yet, as it waits for node {missing}: start all nodes")
            }
        })
    }
}

/// The members in the log, and the leader, which may be missing among them while this node lacks entries.
fn nodes_and_leader(replica: &Replica) -> NodeSet {
    let mut nodes = replica.nodes();
    replica.leader().into_iter().for_each(|leader| nodes.insert(leader));
    nodes
}
