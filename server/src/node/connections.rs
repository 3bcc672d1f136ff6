//! What the event loop asks and tells a node about connections, of other replicas and of clients.

use std::collections::BTreeMap;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity, Welcome};
use quorate_protocol::{Index, Member, NodeId, NodeSet};

use super::base::Base;
use super::members::Contents;
use super::{Caller, ClientId, Credentials, Effects, LinkState, Node, Phase};
use crate::replica::{Replica, Time};
use crate::support::mutant::{Mutant, is_on};

/// Each start and each session adds an entry. With more than this, a cluster is in use, also while it has no keys.
const UNUSED_ENTRIES_MAX: Index = 100;

/// Other replicas.
impl Node {
    /// How this node introduces itself to replicas.
    pub(crate) fn introduction(&self) -> ReplicaIdentity {
        self.base.introduction()
    }

    /// The cluster's name.
    pub fn cluster(&self) -> &str {
        &self.base.members.identity().cluster
    }

    /// The replicas that this node waits for before the cluster can form; empty once it has formed.
    pub(crate) fn awaited(&self) -> NodeSet {
        let formation = &self.base.members.formation;
        if formation.is_formed() { NodeSet::default() } else { formation.missing() }
    }

    /// The index to which this restored node must [raise](super::raise_origin) its origin before its cluster can form.
    pub(crate) fn higher_origin(&self) -> Option<Index> {
        self.base.members.formation.higher_origin()
    }

    /// Whether a replica may close its connections for a moment, to raise its origin.
    pub(crate) fn may_be_raising_origin(&self, node: NodeId) -> bool {
        self.base.members.formation.may_be_raising_origin(node)
    }

    /// The answer to the handshake of a client, or of another replica if `to_replica`.
    pub fn welcome(&self, to_replica: bool) -> Welcome {
        let mut welcome = self.base.members.welcome(self.base.settings.in_flight_max);
        if let Some(replica) = self.replica() {
            self.base.members.complete(&mut welcome, replica);
        }
        Welcome { replica: to_replica.then(|| self.introduction()), ..welcome }
    }

    /// Whether a hello for the node `wanted` is for this one (R26).
    pub(crate) fn is_wanted(&self, wanted: NodeId) -> bool {
        Self::is_hello_for(self.base.members.identity().node, wanted)
    }

    /// Like [`is_wanted`](Self::is_wanted), for the node with the number `own`.
    pub(crate) fn is_hello_for(own: NodeId, wanted: NodeId) -> bool {
        wanted == own || is_on(Mutant::HelloForAnyNode)
    }

    /// Like [`meet`](Self::meet), for a replica that has connected to this node, and gives `address` as its own.
    pub(crate) fn meet_caller(
        &mut self,
        peer: &ReplicaIdentity,
        address: &str,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        let Base { members, access, storage, swept, .. } = &mut self.base;
        match &mut self.phase {
            Phase::Forming(_) => members.check_caller_while_forming(*swept, peer, address, effects)?,
            Phase::Running(running) => {
                let replica = &mut running.replica;
                let has_no_keys = storage.has_keys() && storage.store.keys() == 0;
                let is_unused = has_no_keys
                    && replica.applied() == replica.last()
                    && replica.last() <= UNUSED_ENTRIES_MAX;
                let contents = match is_unused {
                    _ if access.exposes_users(replica.nodes().iter().chain([peer.node]).collect()) => {
                        Contents::UsersWithoutTls
                    }
                    true => Contents::Unused,
                    false => Contents::Used,
                };
                members.split_brain.check(members.formation.identity(), replica, contents, peer, effects)?;
                members.check_empty_caller(peer, replica)?;
            }
        }
        self.meet(peer, effects)
    }

    /// Checks the introduction of another replica, and stores what this node learns from it.
    pub(crate) fn meet(
        &mut self,
        peer: &ReplicaIdentity,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        if self.base.members.formation.is_told_by(peer) {
            self.identity_changed(effects);
        }
        let address = self.base.members.addresses.get(&peer.node).cloned();
        if !self.base.members.meet(peer, self.phase.running().map(|running| &running.replica))? {
            return Ok(());
        }
        self.identity_changed(effects);
        // A node that has just joined knows only the founders, which may all be gone. So it keeps this link.
        let members = &mut self.base.members;
        if !members.identity().is_founder() {
            members.formation.accept(peer);
            members.addresses.extend(address.map(|address| (peer.node, address)));
            effects.connect_to(&members.addresses);
        }
        Ok(())
    }

    /// Records how an attempt to connect to a member has ended. `None` forgets the last one.
    pub(crate) fn note_link(&mut self, to: NodeId, state: Option<LinkState>) {
        let attempts = &mut self.base.members.links.attempts;
        match state {
            Some(state) => attempts.insert(to, state),
            None => attempts.remove(&to),
        };
    }

    /// Connects this node to a replica whose connections it has accepted without knowing the replica's
    /// address. `address` is the `HOST:PORT` at which the replica says that other replicas connect to it.
    pub(crate) fn note_address(&mut self, node: NodeId, address: &str, effects: &mut impl Effects) {
        let members = &mut self.base.members;
        if members.learn_address(node, address) {
            match &self.phase {
                Phase::Forming(_) => effects.connect_to(&members.addresses),
                Phase::Running(running) => running.administration.changes.connect(members, effects),
            }
        }
    }

    /// The `HOST:PORT` of each member, this node included, at which other members connect to it.
    pub(crate) fn member_addresses(&self) -> &BTreeMap<NodeId, String> {
        &self.base.members.addresses
    }

    /// Whether this node may lack log entries that have changed the address of a member. A leader lacks none,
    /// because it has all committed entries.
    pub(crate) fn may_lack_addresses(&self) -> bool {
        self.replica().is_some_and(|replica| !replica.is_leader())
    }

    /// Whether this node knows no leader.
    pub(crate) fn has_no_leader(&self) -> bool {
        self.replica().and_then(Replica::leader).is_none()
    }

    /// Whether this node's outgoing connection leads to a replica with the member's node number, but with
    /// another data directory.
    pub(crate) fn is_linked_to_other_incarnation(&self, member: Member) -> bool {
        self.replica().is_some_and(|replica| replica.is_linked_to_other_incarnation(member))
    }

    /// The nodes to which this node must connect again, because its connection leads to another data directory
    /// than that of the voting member.
    pub(crate) fn misled_links(&self) -> Vec<NodeId> {
        self.replica().map(|replica| self.base.members.links.misled(replica)).unwrap_or_default()
    }

    /// The members whose links with this follower work only one way, if it cannot be elected without them.
    pub(crate) fn needed_links(&self, now: Time) -> NodeSet {
        let (members, Some(replica)) = (&self.base.members, self.replica()) else {
            return NodeSet::default();
        };
        members.links.needed(now, replica, members.others(replica.nodes()))
    }
}

/// Clients.
impl Node {
    /// Registers a client that has connected.
    pub(crate) fn client_connected(&mut self, client: ClientId, caller: &Caller) {
        self.base.access.client_connected(client, caller);
    }

    /// Whether this node would refuse all requests of a client, because it knows no user for it.
    pub(crate) fn is_unauthenticated(&self, now: Time, caller: &Caller) -> bool {
        self.awaits_users(now) || self.base.access.is_unauthenticated(caller)
    }

    /// Each connected client, and whether it is [unauthenticated](Self::is_unauthenticated).
    pub(crate) fn judge_clients(&self, now: Time) -> impl Iterator<Item = (ClientId, bool)> {
        let awaits_users = self.awaits_users(now);
        self.base
            .access
            .judge_clients()
            .map(move |(id, is_unauthenticated)| (id, awaits_users || is_unauthenticated))
    }

    /// Whether the cluster has users, and this node must catch up before it knows any.
    fn awaits_users(&self, now: Time) -> bool {
        self.base.access.lacks_users() && self.behind(now).is_none()
    }

    /// Whether these credentials prove that a client is an administrator.
    pub(crate) fn is_administrator(&self, credentials: &Credentials) -> bool {
        self.base.access.is_administrator(credentials)
    }

    /// What this node tells another one about users when it connects.
    pub(crate) fn announcement(&self) -> &'static [u8] {
        self.base.access.announcement()
    }

    /// Records the [announcement](Self::announcement) of another node.
    pub(crate) fn note_announcement(&mut self, node: NodeId, announcement: &[u8]) {
        self.base.access.note_announcement(node, announcement);
    }

    /// Whether this node must stop, because any program could get past the users by posing as another member.
    pub(crate) fn exposes_users(&self) -> bool {
        self.base.access.exposes_users(self.replica().map_or(self.base.settings.nodes, Replica::nodes))
    }
}
