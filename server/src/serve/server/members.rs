//! The members of the cluster when a replica starts: their numbers, and the addresses at which it connects to
//! them.
//!
//! Until the cluster has formed, the settings name the members. Afterwards, the data directory and the log
//! do. The settings may then be out of date. They only add the addresses that the log does not have.

use std::net::SocketAddr;

use quorate_protocol::{ConfiguredMember, Index, NodeId, NodeSet};

use super::ServerSettings;
use crate::node::{NodeSettings, State};
use crate::serve::net::address::joined;

/// Replaces the members in the settings by those that the replica has stored, if its cluster has formed.
pub(super) fn adopt_stored_members(settings: &mut ServerSettings, state: &State) {
    let addresses = &mut settings.node.replica_addresses;
    for (node, address) in &settings.peers {
        addresses.entry(*node).or_insert_with(|| address.clone());
    }
    let members = take_stored_members(&mut settings.node, state);
    warn_of_missing_addresses(settings, members);
}

/// The part of [`adopt_stored_members`] that the simulator runs, too. Returns the newest members.
pub(crate) fn take_stored_members(settings: &mut NodeSettings, state: &State) -> NodeSet {
    let identity = &state.identity;
    if !identity.formed {
        return settings.nodes;
    }
    let members = &state.recovered.members;
    let newest = members.configuration_at(Index::MAX);
    // While a change of the members is in progress, this replica also talks to the nodes that the change
    // removes.
    let is_settled = members.is_settled(state.recovered.applied);
    let former = members.former_roster_indexes(state.recovered.applied);
    let former: Vec<_> = former.filter_map(|index| members.configuration_at(index)).collect();
    let configured: Vec<&ConfiguredMember> =
        former.iter().chain(&newest).flat_map(|configuration| configuration.members()).collect();
    let founders = identity.founders().into_iter().filter(|_| newest.is_none() || !is_settled);
    let nodes: NodeSet = configured
        .iter()
        .map(|member| member.node)
        .chain(founders.map(|founder| founder.node))
        .chain([identity.node])
        .collect();
    let named = configured.iter().filter(|member| !member.address.is_empty());
    let addresses = &mut settings.replica_addresses;
    addresses.extend(named.map(|member| (member.node, member.address.clone())));
    addresses.retain(|node, _| nodes.contains(*node));
    settings.nodes = nodes;
    newest.map_or(nodes, |configuration| configuration.nodes())
}

fn warn_of_missing_addresses(settings: &ServerSettings, members: NodeSet) {
    let (own, addresses) = (settings.identity.node, &settings.node.replica_addresses);
    for node in members.iter().filter(|node| *node != own && !addresses.contains_key(node)) {
        // With --join, --replica may only name this node.
        let which = if settings.join.is_some() { format!("node {node}") } else { "this node".to_owned() };
        tracing::warn!(
            "the address of node {node} is not known: restart {which} with --replica {node}=HOST:PORT"
        );
    }
}

/// Logs where this replica listens for the other replicas, and where it connects to them.
pub(super) fn log_peer_addresses(settings: &ServerSettings, listening: &[SocketAddr]) {
    let (own, addresses) = (settings.identity.node, &settings.node.replica_addresses);
    let others: Vec<NodeId> = settings.node.nodes.iter().filter(|node| *node != own).collect();
    if others.is_empty() && !listening.is_empty() {
        tracing::info!("listening at {} for nodes that join this cluster", joined(listening));
    }
    let known: Vec<_> =
        others.iter().filter_map(|node| Some(format!("node {node} at {}", addresses.get(node)?))).collect();
    if !known.is_empty() {
        match listening {
            [] => tracing::warn!(
                "connecting to {}, but the other nodes cannot connect to this one: restart it with --replica \
                 {own}=HOST:PORT",
                joined(&known)
            ),
            _ => tracing::info!(
                "listening for the other nodes at {}, and connecting to {}",
                joined(listening),
                joined(&known)
            ),
        }
    }
}
