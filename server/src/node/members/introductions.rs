//! What replicas and clients are told when they connect, and what this node learns when it meets other
//! replicas.

use quorate_protocol::handshake::{HelloRefusal, Limits, ReplicaIdentity, Welcome};
use quorate_protocol::{Member, VERSION, limits};

use super::{Members, nodes_and_leader};
use crate::node::effects::Effects;
use crate::replica::{Replica, Time};

/// For this long, an empty node looks for its cluster only where its settings say. A caller may be of another cluster.
pub(crate) const CALLERS_FOLLOWED_AFTER: Time = Time::from_secs(10);

impl Members {
    /// The answer to a handshake, as far as it needs no replica. A running node [completes](Self::complete) it.
    pub(crate) fn welcome(&self, in_flight_max: u32) -> Welcome {
        let identity = self.identity();
        // A client that was given the id of a second cluster would refuse the nodes of the real one.
        let has_cluster = identity.formed && !self.split_brain.is_stopped();
        Welcome {
            version: VERSION,
            node: identity.node,
            cluster: identity.cluster.clone(),
            cluster_id: if has_cluster { identity.cluster_id() } else { None },
            leader: None,
            nodes: self.formation.node_addresses(),
            limits: Limits {
                key_bytes_max: limits::KEY_BYTES_MAX as u32,
                value_bytes_max: limits::VALUE_BYTES_MAX as u32,
                request_bytes_max: limits::REQUEST_BYTES_MAX as u32,
                in_flight_max,
            },
            replica: None,
        }
    }

    /// Names the leader and the present members in a welcome.
    pub(crate) fn complete(&self, welcome: &mut Welcome, replica: &Replica) {
        welcome.leader = self.leader_hint(replica);
        // Clients connect to the nodes that the answer names. So the answer must not name a removed node,
        // although such a node can still be connected to this one.
        let Welcome { node, nodes, .. } = welcome;
        nodes.retain(|named| nodes_and_leader(replica).contains(named.node));
        if nodes.len() > usize::from(limits::REPLICAS_MAX) {
            // If the cluster has the greatest allowed number of members, and a removed node still leads, the
            // answer has no room for all of them. It then leaves out a node other than the leader and this
            // node. The answer must name this node, because clients believe that a node which does not name
            // itself was removed.
            nodes.sort_by_key(|named| named.node != *node && Some(named.node) != replica.leader());
            nodes.truncate(limits::REPLICAS_MAX.into());
        }
    }

    /// Refuses an empty replica while this node has joined, but no leader has sent it an entry. It may have joined a
    /// second cluster, and would pass that on.
    pub(crate) fn check_empty_caller(
        &self,
        peer: &ReplicaIdentity,
        replica: &Replica,
    ) -> Result<(), HelloRefusal> {
        let own = self.identity();
        if peer.founders.is_empty() && !own.is_founder() && replica.last() == 0 {
            return Err(HelloRefusal::OtherSettings(format!(
                "node {} has no data yet, so an empty node joins through another member",
                own.node
            )));
        }
        Ok(())
    }

    /// Refuses a replica that has connected to this node, if its hello would make this node join. An empty
    /// directory joins only a cluster that has accepted its own connection: a hello may come from another
    /// cluster, by a wrong address, and that cluster refuses a rival of its member.
    ///
    /// The nodes in the settings may all be gone. So after a while, this node connects to the caller's `address`, too.
    pub(crate) fn check_caller_while_forming(
        &mut self,
        now: Time,
        peer: &ReplicaIdentity,
        address: &str,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        let Some(joined) = self.formation.joined(peer) else { return Ok(()) };
        let is_new =
            !address.is_empty() && self.addresses.get(&peer.node).is_none_or(|known| known != address);
        if is_new && now >= CALLERS_FOLLOWED_AFTER && !self.links.connected.contains_key(&peer.node) {
            tracing::info!(
                node = %peer.node, address,
                "no member has answered at the addresses in the settings: connecting to one that has called"
            );
            self.addresses.insert(peer.node, address.to_owned());
            effects.connect_to(&self.addresses);
        }
        Err(HelloRefusal::OtherSettings(format!(
            "node {} has an empty data directory, and joins once a member has accepted its own connection: if this \
             lasts, check the addresses on both nodes",
            joined.node
        )))
    }

    /// Checks the introduction of another replica. Returns whether this node's identity has changed.
    ///
    /// If a replica with the same node number but another data directory is already connected, only the voting
    /// member of the two may connect. Otherwise the two would close each other's connections for ever.
    pub(crate) fn meet(
        &mut self,
        peer: &ReplicaIdentity,
        replica: Option<&Replica>,
    ) -> Result<bool, HelloRefusal> {
        let member = Member { node: peer.node, incarnation: peer.incarnation };
        let mut has_seat = !self.links.has_rival(member);
        if let Some(replica) = replica {
            self.accept_unknown(peer, replica);
            has_seat |= replica.members().has(member);
        }
        self.formation.meet(peer, has_seat)
    }
}
