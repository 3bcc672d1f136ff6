//! What replicas and clients are told when they connect, and what this node learns when it meets other
//! replicas.
//!
//! From the introductions of the others, a node learns that the cluster has formed. Then it starts its
//! replica.

use quorate_protocol::handshake::{HelloRefusal, Limits, NodeAddress, ReplicaIdentity, Welcome};
use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Member, NodeId, NodeSet, VERSION, limits};

use super::{Effects, Node};
use crate::replica::{self, Input, Membership, Replica, Time};

impl Node {
    /// How this node introduces itself to replicas.
    pub fn introduction(&self) -> ReplicaIdentity {
        let introduction = self.formation.introduction();
        ReplicaIdentity { stored: introduction.stored.filter(|_| !self.is_failing()), ..introduction }
    }

    /// The cluster's name.
    pub fn cluster(&self) -> &str {
        &self.formation.identity().cluster
    }

    /// The replicas that this node waits for before the cluster can form; empty once it has formed.
    pub fn awaited(&self) -> NodeSet {
        if self.formation.is_formed() { NodeSet::default() } else { self.formation.missing() }
    }

    /// The answer to the handshake of a client, or of another replica if `to_replica`.
    pub fn welcome(&self, to_replica: bool) -> Welcome {
        // Clients connect to the nodes that the answer names. So the answer must not name a removed node,
        // although such a node can still be connected to this one.
        let is_member = |replica: &Replica, node: NodeId| {
            replica.nodes().contains(node) || replica.leader() == Some(node)
        };
        let mut nodes = self.formation.node_addresses();
        nodes.retain(|its| self.replica.as_ref().is_none_or(|replica| is_member(replica, its.node)));
        let node = self.formation.identity().node;
        if nodes.len() > usize::from(limits::REPLICAS_MAX) {
            // If the cluster has the greatest allowed number of members, and a removed node still leads, the
            // answer has no room for all of them. It then leaves out a node other than the leader and this
            // node. The answer must name this node, because clients believe that a node which does not name
            // itself was removed.
            let leader = self.replica.as_ref().and_then(Replica::leader);
            nodes.sort_by_key(|its| its.node != node && Some(its.node) != leader);
            nodes.truncate(limits::REPLICAS_MAX.into());
        }
        Welcome {
            version: VERSION,
            node,
            cluster: self.cluster().to_owned(),
            cluster_id: self.formation.identity().cluster_id().filter(|_| self.formation.is_formed()),
            leader: self.leader_hint(),
            nodes,
            limits: Limits {
                key_bytes_max: limits::KEY_BYTES_MAX as u32,
                value_bytes_max: limits::VALUE_BYTES_MAX as u32,
                request_bytes_max: limits::REQUEST_BYTES_MAX as u32,
                in_flight_max: self.settings.in_flight_max,
            },
            replica: to_replica.then(|| self.introduction()),
        }
    }

    pub(super) fn leader_hint(&self) -> Option<NodeAddress> {
        let node = self.replica.as_ref()?.leader()?;
        Some(NodeAddress { node, address: self.formation.address(node)?.to_owned() })
    }

    /// Like [`meet`](Self::meet), for a replica that has connected to this node. An empty directory joins only a
    /// cluster that has accepted its own connection: a hello may come from another cluster, by a wrong address.
    pub(crate) fn meet_caller(
        &mut self,
        peer: &ReplicaIdentity,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        if self.formation.joined(peer).is_some() {
            return Err(HelloRefusal::OtherSettings(format!(
                "node {} has an empty data directory, and joins once a member has accepted its own connection: if \
                 this lasts, check the addresses on both nodes",
                self.formation.identity().node
            )));
        }
        self.meet(peer, effects)
    }

    /// Checks the introduction of another replica, and stores what this node learns from it.
    pub fn meet(&mut self, peer: &ReplicaIdentity, effects: &mut impl Effects) -> Result<(), HelloRefusal> {
        if self.formation.is_told_by(peer) {
            self.identity_changed(effects);
        }
        self.accept_unknown(peer);
        if self.formation.meet(peer, self.has_place(peer))? {
            self.identity_changed(effects);
        }
        Ok(())
    }

    /// Whether another replica may connect now. If a replica with the same node number but another data
    /// directory is already connected, only the voting member of the two may connect. Otherwise the two would
    /// close each other's connections for ever.
    fn has_place(&self, peer: &ReplicaIdentity) -> bool {
        let member = Member { node: peer.node, incarnation: peer.incarnation };
        let links = [&self.connected, &self.accepted].into_iter();
        let mut linked = links.filter_map(|links| links.get(&member.node));
        let votes = |replica: &Replica| replica.members().has(member);
        linked.all(|incarnation| *incarnation == member.incarnation)
            || self.replica.as_ref().is_some_and(votes)
    }

    /// Whether this node's outgoing connection leads to a replica with the member's node number, but with
    /// another data directory.
    pub(crate) fn is_linked_to_another(&self, member: Member) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_linked_to_another(member))
    }

    /// The nodes to which this node must connect again. For each of these node numbers, two replicas with
    /// different data directories exist. The one that is the voting member has connected to this node, but
    /// this node's outgoing connection leads to the other one. This happens if the voting member was admitted
    /// after both connections were made.
    pub(crate) fn misled_links(&self) -> Vec<NodeId> {
        let Some(replica) = &self.replica else { return Vec::new() };
        let accepted = self.accepted.iter();
        let members = accepted.map(|(node, incarnation)| Member { node: *node, incarnation: *incarnation });
        let is_misled =
            |member: &Member| replica.members().has(*member) && replica.is_linked_to_another(*member);
        members.filter(is_misled).map(|member| member.node).collect()
    }

    pub(super) fn connected(&mut self, now: Time, member: Member, effects: &mut impl Effects) {
        self.connected.insert(member.node, member.incarnation);
        self.note_link(member.node, None);
        self.send_stored(member.node, effects);
        self.step(now, Input::Connected(member));
    }

    fn send_stored(&self, to: NodeId, effects: &mut impl Effects) {
        if self.is_failing() {
            return; // This node's identity may not be on disk.
        }
        if let Some(cluster) = self.formation.identity().cluster_id() {
            effects.send(to, &PeerMessage::Stored(cluster), None);
        }
    }

    pub(super) fn identity_changed(&mut self, effects: &mut impl Effects) {
        if let Err(error) = effects.store_identity(self.formation.identity()) {
            self.error.get_or_insert(error.into());
            return;
        }
        for node in self.connected.keys() {
            self.send_stored(*node, effects);
        }
        if self.formation.is_formed() && self.replica.is_none() {
            self.start_replica_if_formed();
            for (node, incarnation) in self.connected.clone() {
                self.step(Time::ZERO, Input::Connected(Member { node, incarnation }));
            }
        }
    }

    pub(super) fn start_replica_if_formed(&mut self) {
        if !self.formation.is_formed() {
            return;
        }
        let Some(mut recovered) = self.recovered.take() else { return };
        let identity = self.formation.identity();
        if recovered.members == Membership::default() {
            recovered.members = identity.membership(); // The directory did not record the members yet.
        }
        let replica = Replica::new(
            replica::Settings {
                node: identity.node,
                incarnation: identity.incarnation,
                nodes: self.settings.nodes,
                quorums: identity.quorums,
                leadership: identity.leadership,
                heartbeat: self.settings.heartbeat,
                election_timeout: self.settings.election_timeout,
                election_seed: self.settings.election_seed,
                lease: self.settings.lease,
                uncommitted_bytes_max: self.settings.uncommitted_bytes_max,
                window_bytes_max: self.settings.window_bytes_max,
                tail_bytes_max: self.settings.tail_bytes_max,
                transfer_bytes_per_second: self.settings.transfer_bytes_per_second,
            },
            recovered,
        );
        tracing::info!(
            node = %identity.node, role = if replica.is_leader() { "leader" } else { "follower" },
            term = replica.term(), last = replica.last(), "this node begins to replicate"
        );
        self.replica = Some(replica);
        self.find_users_in_log();
        self.take_members();
        self.notice_removal();
        self.begin_to_measure_lag();
        self.notice_leadership();
    }
}
