//! Forms the cluster, which happens only once (R26).
//!
//! Each data directory has a random number, its **incarnation**. Replicas exchange these numbers when they
//! connect. A node that has met all replicas stores their incarnations, and tells the others. The cluster has
//! formed when all replicas have stored the same incarnations. Before that, no write is acknowledged. A node
//! also believes a single replica that says that the cluster has formed.
//!
//! Until the cluster has formed, a node that has stored the incarnations refuses a replica whose incarnation
//! differs. Once the cluster has formed, a replica with an empty directory can **join**. Its settings may be older or
//! newer than the founding, so it takes the founders, their m and n, and the origin from a member. The log then
//! tells it what has changed since. It does not vote until an entry admits it (R27). So a node whose disk was
//! emptied cannot vote twice in a term.
//!
//! Each restore chooses the index of its origin by itself, so that index is only a **proposal**. Restored nodes with
//! different proposals accept each other's connections, but do not count as met. Once a node has heard all others, it
//! [raises](crate::node::raise_origin) its origin to the highest proposal, and connects again. The hashes are then equal,
//! unless the states differ. A node that has stored the members keeps its origin, and no other node adopts it.
//!
//! While one incarnation of a node is connected, another one is refused unless it is the voting member. So a
//! process that is started by mistake with the number of a running node does not disturb that node.
//! A machine that has vanished counts as connected until its connections time out, after 20 s.
//!
//! A replica is also refused for an unknown number, and for another cluster name, leader, durability or lease. Unless it
//! joins, its m, n and origin must be the same, too. A node of another formed cluster is refused as that, whatever its number.

use std::collections::BTreeMap;

use quorate_protocol::handshake::{HelloRefusal, NodeAddress, Origin, ReplicaIdentity};
use quorate_protocol::{ClusterId, Incarnation, Index, Leadership, Member, NodeId, NodeSet};

use crate::storage::directory::Identity;
use crate::support::mutant::{Mutant, is_on};

/// No restore proposes a higher index, and a cluster that began there could run out of indexes.
const PROPOSAL_MAX: Index = 1 << 62;

/// What a node knows about the replicas with which it forms a cluster.
#[derive(Debug)]
pub(crate) struct Formation {
    nodes: NodeSet,
    identity: Identity,
    advertise: String,
    /// The duration of a leader's lease in milliseconds; 0 if there are no leases.
    lease_ms: u32,
    met: BTreeMap<NodeId, Incarnation>,
    /// The index of the origin that each other restored node has last proposed.
    proposals: BTreeMap<NodeId, Index>,
    /// The nodes that have stored the same list of members as this node. They include this node itself, once
    /// it has stored the list.
    stored: NodeSet,
    /// The addresses at which clients reach the nodes, as each node last introduced itself.
    addresses: BTreeMap<NodeId, String>,
}

impl Formation {
    /// Starts with the identity in the data directory. The cluster may have formed already.
    pub(super) fn new(identity: Identity, nodes: NodeSet, advertise: String, lease_ms: u32) -> Self {
        let own = identity.node;
        let mut formation = Self {
            met: [(own, identity.incarnation)].into(),
            proposals: BTreeMap::new(),
            stored: identity.cluster_id().map(|_| own).into_iter().collect(),
            addresses: [(own, advertise.clone())].into(),
            nodes,
            identity,
            advertise,
            lease_ms,
        };
        formation.conclude();
        formation
    }

    /// Sets the members of the cluster, which the log can change after the cluster has formed.
    pub(super) fn set_nodes(&mut self, nodes: NodeSet) {
        self.nodes = nodes;
    }

    /// Allows a replica of this cluster to connect, although this node's log does not name it.
    pub(crate) fn accept(&mut self, peer: &ReplicaIdentity) {
        if self.is_of_formed_cluster(peer) {
            self.nodes.insert(peer.node);
        }
    }

    /// Whether `peer` says that this node's cluster has formed, and has the same settings.
    fn is_of_formed_cluster(&self, peer: &ReplicaIdentity) -> bool {
        let is_of_this = peer.stored.is_some() && peer.stored == self.identity.cluster_id();
        peer.formed && is_of_this && self.check_settings(&self.identity, peer).is_ok()
    }

    /// The nodes that are allowed to connect: the members of the cluster, and nodes that might be members
    /// although this node's log does not name them.
    pub(crate) fn nodes(&self) -> NodeSet {
        self.nodes
    }

    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.nodes.contains(node)
    }

    /// This node's current identity. If [`meet`](Self::meet) changes it, the node must write it to disk.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether the cluster has formed: all replicas have stored the same members.
    pub(crate) fn is_formed(&self) -> bool {
        self.identity.formed
    }

    /// The replicas that keep the cluster from forming: this node has not met them, or they have not stored
    /// the members yet. Operators see this list.
    pub(crate) fn missing(&self) -> NodeSet {
        // No origin rises before all proposals are known, so it is the silent nodes that are missing until then.
        let lacks_proposals = self.proposals.len() + 1 < self.nodes.len();
        let is_here = |node: &NodeId| match self.identity.members.is_empty() {
            true => self.met.contains_key(node) || lacks_proposals && self.proposals.contains_key(node),
            false => self.stored.contains(*node),
        };
        self.nodes.iter().filter(|node| !is_here(node)).collect()
    }

    /// The highest proposal, if it is above this node's own. Waits for all proposals, so that the origin rises only once.
    pub(crate) fn higher_origin(&self) -> Option<Index> {
        let own = proposal(&self.introduction())?;
        let highest = *self.proposals.values().max()?;
        (self.proposals.len() + 1 == self.nodes.len() && highest > own).then_some(highest)
    }

    pub(crate) fn may_be_raising_origin(&self, node: NodeId) -> bool {
        !self.is_formed() && self.proposals.contains_key(&node)
    }

    /// The addresses at which clients reach this node and the replicas that it has met.
    pub(super) fn node_addresses(&self) -> Vec<NodeAddress> {
        let known = self.addresses.iter().filter(|(_, address)| !address.is_empty());
        known.map(|(node, address)| NodeAddress { node: *node, address: address.clone() }).collect()
    }

    pub(super) fn address(&self, node: NodeId) -> Option<&str> {
        self.addresses.get(&node).map(String::as_str)
    }

    /// How this node introduces itself.
    pub(crate) fn introduction(&self) -> ReplicaIdentity {
        ReplicaIdentity {
            node: self.identity.node,
            incarnation: self.identity.incarnation,
            quorums: self.identity.quorums,
            leadership: self.identity.leadership,
            durability: self.identity.durability,
            lease_ms: self.lease_ms,
            origin: self.identity.origin,
            stored: self.identity.cluster_id(),
            founders: self.identity.founders(),
            formed: self.identity.formed,
            advertise: self.advertise.clone(),
        }
    }

    /// Checks another replica's introduction, and learns from it. `has_seat` is false if the replica must be
    /// refused because another one with the same node number is connected. Returns whether this node's
    /// identity has changed and must be stored.
    pub(super) fn meet(&mut self, peer: &ReplicaIdentity, has_seat: bool) -> Result<bool, HelloRefusal> {
        let joined = self.joined(peer);
        if joined.is_none() {
            self.check_peer(peer)?;
        }
        if !has_seat {
            let incumbent = self.address(peer.node).unwrap_or("an unknown address").to_owned();
            let newcomer = peer.advertise.clone();
            return Err(HelloRefusal::NodeTaken { node: peer.node, incumbent, newcomer });
        }
        self.proposals.extend(proposal(peer).map(|index| (peer.node, index)));
        match proposes_other_index(&self.identity, peer) {
            true => self.met.remove(&peer.node),
            false => self.met.insert(peer.node, peer.incarnation),
        };
        self.addresses.insert(peer.node, peer.advertise.clone());
        let concluded = joined.is_some() || self.conclude();
        if let Some(joined) = joined {
            let own = joined.node;
            tracing::warn!(
                "node {own} had another data directory before, so it has no vote for now: once it has caught \
                 up with the leader, make it a voting member again with 'quorate admit {own}', unless it is a \
                 learner. If no leader can be elected, restore a backup of the node with the newest data as a new \
                 cluster"
            );
            self.identity = joined;
        }
        let stored = peer.stored.is_some_and(|cluster| self.stored_by(peer.node, cluster));
        Ok(concluded || stored)
    }

    /// The identity with which this node joins the cluster of `peer`, if this node's directory is empty, and the
    /// cluster has formed without it.
    pub(super) fn joined(&self, peer: &ReplicaIdentity) -> Option<Identity> {
        let own = self.identity.node;
        let is_replaced =
            !peer.founders.contains(&Member { node: own, incarnation: self.identity.incarnation })
                && self.identity.leadership != Leadership::Configured(own);
        // A directory that was restored from the cluster's own backup has nothing that the cluster lacks.
        let is_empty = self.identity.members.is_empty()
            && self.identity.origin.is_none_or(|origin| Some(origin) == peer.origin);
        if !is_empty || !peer.formed || !is_replaced {
            return None;
        }
        let members = peer.founders.iter().map(|founder| (founder.node, founder.incarnation)).collect();
        let ReplicaIdentity { quorums, origin, .. } = *peer;
        let joined = Identity { members, formed: true, quorums, origin, ..self.identity.clone() };
        // With other settings the id differs, too. The refusal then names them.
        self.check_settings(&joined, peer).ok()?;
        if joined.cluster_id() != peer.stored || !joined.is_consistent() {
            tracing::error!(
                "this node cannot join the cluster, because node {} has sent a damaged list of the members: \
                 stop that node, and check its data with 'quorate-server check'",
                peer.node
            );
            return None;
        }
        Some(joined)
    }

    /// Records that replica `node` has stored the list of members of `cluster`. Returns whether this changes
    /// the identity of this node, which the caller must then store.
    pub(crate) fn stored_by(&mut self, node: NodeId, cluster: ClusterId) -> bool {
        if self.identity.cluster_id() != Some(cluster) {
            return false;
        }
        self.stored.insert(node);
        if self.identity.formed || self.stored != self.nodes {
            return false;
        }
        self.identity.formed = true;
        true
    }

    /// Learns from another replica's introduction whether the cluster has formed. Returns whether this node's
    /// identity has changed and must be stored.
    pub(crate) fn is_told_by(&mut self, peer: &ReplicaIdentity) -> bool {
        self.is_of_formed_cluster(peer) && self.mark_formed()
    }

    /// Called when a replica has sent a message other than `PeerMessage::Stored`. Such a message shows that
    /// the cluster has formed. Returns whether this node's identity has changed and must be stored.
    pub(crate) fn learn_formed_from_message(&mut self, node: NodeId) -> bool {
        self.stored.contains(node) && self.mark_formed()
    }

    /// Records that the cluster has formed, because another node knows that. This node does not wait for
    /// every replica to confirm the list of members, because a replica that has lost its disk in the meantime
    /// can never confirm it.
    fn mark_formed(&mut self) -> bool {
        !is_on(Mutant::FormedPeerIgnored) && !std::mem::replace(&mut self.identity.formed, true)
    }

    /// Checks whether this node accepts `peer`.
    fn check_peer(&self, peer: &ReplicaIdentity) -> Result<(), HelloRefusal> {
        let own = &self.identity;
        let other_formation =
            own.cluster_id().filter(|own_id| peer.stored.is_some_and(|peer_id| peer_id != *own_id));
        let is_known = self.nodes.contains(peer.node);
        // A node concludes from `UnknownNode` that it was removed, so only its own cluster may say that.
        match other_formation {
            Some(own_id) if peer.formed || !is_known => return Err(HelloRefusal::OtherFormation(own_id)),
            _ if is_known => self.check_settings(own, peer)?,
            _ if own.formed || !peer.formed => return Err(HelloRefusal::UnknownNode(peer.node)),
            _ => {
                self.check_settings(own, peer)?;
                return Err(HelloRefusal::OtherSettings(format!(
                    "node {} is not in the settings of node {1}, which waits for a new cluster to form: check \
                     the address, or start node {1} with an empty data directory",
                    peer.node, own.node
                )));
            }
        }
        // Once the cluster has formed, a replica with a new data directory may connect. It does not vote
        // until an entry in the log admits it. The exception is a leader that is fixed by the settings: it is
        // refused if its data directory is new.
        let may_be_replaced = own.formed && own.leadership != Leadership::Configured(peer.node);
        if let Some((_, expected)) = own.members.iter().find(|(node, _)| *node == peer.node)
            && *expected != peer.incarnation
            && !may_be_replaced
        {
            return Err(HelloRefusal::OtherIncarnation { node: peer.node, expected: *expected });
        }
        other_formation.map_or(Ok(()), |own_id| Err(HelloRefusal::OtherFormation(own_id)))
    }

    fn check_settings(&self, own: &Identity, peer: &ReplicaIdentity) -> Result<(), HelloRefusal> {
        let (node, other) = (own.node, peer.node);
        if other == node {
            return Err(HelloRefusal::OtherSettings(format!(
                "node {node} has reached node {node} at the address of another node: give each node an --id \
                 and an address of its own"
            )));
        }
        let differs = |name: &str, own_value: String, peer_value: String, advice: &str| {
            let what =
                format!("{name} is {own_value} on node {node} and {peer_value} on node {other}: {advice}");
            Err(HelloRefusal::OtherSettings(what))
        };
        // Only nodes that form a cluster together must agree on m and n.
        let is_joining = own.formed && peer.founders.is_empty() || peer.formed && own.members.is_empty();
        let peer_quorums = if is_joining { own.quorums } else { peer.quorums };
        let settings = [
            ("replicas", own.quorums.replicas().to_string(), peer_quorums.replicas().to_string()),
            ("quorum", own.quorums.quorum().to_string(), peer_quorums.quorum().to_string()),
            ("leadership", own.leadership.to_string(), peer.leadership.to_string()),
            ("durability", own.durability.to_string(), peer.durability.to_string()),
            ("lease", format!("{} ms", self.lease_ms), format!("{} ms", peer.lease_ms)),
        ];
        if let Some((name, own_value, peer_value)) =
            settings.into_iter().find(|(_, own_value, peer_value)| own_value != peer_value)
        {
            // The same value could be that of the founding, with which empty nodes may begin a second cluster.
            let advice = match name {
                "replicas" => "list all members in the settings of each node",
                _ => "start all nodes with the same value",
            };
            return differs(name, own_value, peer_value, advice);
        }
        // An empty directory takes the origin of a cluster that has formed, and gets the data from its leader.
        let takes_ours = own.formed && peer.origin.is_none() && peer.founders.is_empty();
        if own.origin != peer.origin && !takes_ours && !proposes_other_index(own, peer) {
            let advice =
                advice_on_origins([(node, own.formed, own.origin), (other, peer.formed, peer.origin)]);
            return differs("origin", describe_origin(own.origin), describe_origin(peer.origin), &advice);
        }
        Ok(())
    }

    /// Decides with which replicas the cluster forms, once this node has met all of them. Returns whether
    /// this node's identity has changed.
    fn conclude(&mut self) -> bool {
        if !self.identity.members.is_empty() || self.met.len() != self.nodes.len() {
            return false;
        }
        self.identity.members = self.met.iter().map(|(node, incarnation)| (*node, *incarnation)).collect();
        self.stored.insert(self.identity.node);
        // If this is the only replica, no other one has to confirm the members, and the cluster has formed.
        self.identity.formed = self.stored == self.nodes;
        true
    }
}

/// The index of a restored node's origin, as long as that can still rise.
fn proposal(node: &ReplicaIdentity) -> Option<Index> {
    let index = node.origin?.index;
    (!node.formed && node.founders.is_empty() && index <= PROPOSAL_MAX).then_some(index)
}

/// Whether both origins can still rise, and one of them has to. Until then, their hashes cannot be compared.
fn proposes_other_index(own: &Identity, peer: &ReplicaIdentity) -> bool {
    own.members.is_empty() && own.origin.zip(proposal(peer)).is_some_and(|(own, index)| own.index != index)
}

/// Says what to do about two nodes that began with different data. Each is given with whether its cluster has
/// formed. The advice gives up only a directory that has never taken a write, or was restored earlier.
fn advice_on_origins(mut nodes: [(NodeId, bool, Option<Origin>); 2]) -> String {
    nodes.sort_by_key(|(node, formed, origin)| (*formed, origin.map(|origin| origin.index), *node));
    let [(node, _, origin), (kept, has_formed, _)] = nodes;
    match (has_formed, origin) {
        (true, _) => format!(
            "node {kept} may have writes that no backup has, so keep its data. Start node {node} with its \
             earlier data directory, or with --join and an empty one. If no leader can be elected then, \
             restore a new backup of the node with the newest data"
        ),
        (false, None) => {
            format!("to form a new cluster, restore node {node} from the same backup as node {kept}")
        }
        (false, Some(_)) => {
            "to form a new cluster, restore all nodes again, from the same backup, with the same \
                             release and the same --before and --without-users"
                .into()
        }
    }
}

/// Describes the state with which a restored cluster begins. The hash is written in full, so that different
/// states never look the same.
fn describe_origin(origin: Option<Origin>) -> String {
    let Some(Origin { index, hash }) = origin else { return "none".into() };
    let hash: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("restored data (index {index}, hash {hash})")
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{Durability, Quorums};

    use super::*;

    fn node(id: u8) -> NodeId {
        NodeId::try_from(id).unwrap()
    }

    fn formation(id: u8, incarnation: u64) -> Formation {
        let identity = Identity {
            cluster: "test".into(),
            node: node(id),
            incarnation: Incarnation(incarnation),
            quorums: Quorums::new(3, 2).unwrap(),
            leadership: Leadership::Configured(node(1)),
            durability: Durability::Fsync,
            origin: None,
            members: Vec::new(),
            formed: false,
        };
        Formation::new(identity, (1..=3).map(node).collect(), format!("host:{id}"), 0)
    }

    /// Introduces all nodes to each other, in both directions, until nothing changes.
    fn mingle(formations: &mut [Formation]) {
        for _ in 0..3 {
            for i in 0..formations.len() {
                for j in 0..formations.len() {
                    let introduction = formations[j].introduction();
                    if i != j {
                        formations[i].meet(&introduction, true).unwrap();
                    }
                }
            }
        }
    }

    #[test]
    fn a_cluster_has_formed_when_all_have_stored_the_same_members() {
        let mut all = [formation(1, 11), formation(2, 22), formation(3, 33)];
        mingle(&mut all[..2]);
        assert!(
            all.iter().all(|formation| !formation.is_formed() && formation.identity().members.is_empty())
        );
        mingle(&mut all);
        assert!(all.iter().all(Formation::is_formed));
        assert_eq!(all[0].identity().cluster_id(), all[2].identity().cluster_id());
    }

    #[test]
    fn a_node_that_has_met_all_waits_until_all_have_stored() {
        let (mut first, second, third) = (formation(1, 11), formation(2, 22), formation(3, 33));
        first.meet(&second.introduction(), true).unwrap();
        assert!(first.meet(&third.introduction(), true).unwrap());
        assert!(!first.is_formed());
        let cluster = first.identity().cluster_id().unwrap();
        assert!(!first.stored_by(node(2), cluster));
        assert_eq!(first.missing().iter().collect::<Vec<_>>(), [node(3)]);
        assert!(first.stored_by(node(3), cluster));
        assert!(first.is_formed());
    }

    #[test]
    fn a_replaced_disk_is_refused_once_members_are_stored_but_not_before() {
        let mut first = formation(1, 11);
        first.meet(&formation(2, 22).introduction(), true).unwrap();
        first.meet(&formation(2, 99).introduction(), true).unwrap();
        first.meet(&formation(3, 33).introduction(), true).unwrap();
        let refusal = first.meet(&formation(2, 22).introduction(), true).unwrap_err();
        assert_eq!(refusal, HelloRefusal::OtherIncarnation { node: node(2), expected: Incarnation(99) });
    }

    #[test]
    fn replicas_that_did_not_begin_with_the_same_state_form_no_cluster() {
        let origin = |index, last| {
            let mut hash = [7; 32];
            hash[31] = last;
            Some(Origin { index, hash })
        };
        let restored = |id, origin| {
            let mut formation = formation(id, u64::from(id) * 11);
            formation.identity.origin = origin;
            formation
        };
        let mut first = restored(1, origin(130, 0));
        for other in [None, origin(Index::MAX, 0), origin(130, 1)] {
            let refusal = first.meet(&restored(2, other).introduction(), true).unwrap_err();
            assert!(matches!(refusal, HelloRefusal::OtherSettings(_)), "{refusal}");
            assert!(
                refusal.to_string().contains("origin is restored data (index 130, hash 0707"),
                "{refusal}"
            );
        }
        let mut all = [first, restored(2, origin(130, 0)), restored(3, origin(130, 0))];
        mingle(&mut all);
        assert!(all.iter().all(Formation::is_formed));
        let mut unrestored = all[0].identity().clone();
        unrestored.origin = None;
        assert_ne!(all[0].identity().cluster_id(), unrestored.cluster_id());
    }

    /// A node whose directory was restored at this index.
    fn restored(id: u8, incarnation: u64, index: u64) -> Formation {
        let mut formation = formation(id, incarnation);
        formation.identity.origin = Some(Origin { index, hash: [7; 32] });
        formation
    }

    fn formed(make: impl Fn(u8) -> Formation) -> [Formation; 3] {
        let mut all = [1, 2, 3].map(make);
        mingle(&mut all);
        all
    }

    #[test]
    fn restored_nodes_form_a_cluster_at_the_highest_index_once_each_has_heard_all_others() {
        let mut all = [restored(1, 11, 130), restored(2, 22, 150), restored(3, 33, 140)];
        mingle(&mut all[..2]);
        assert_eq!(all[0].higher_origin(), None);
        assert_eq!(Vec::from_iter(all[0].missing().iter().map(NodeId::get)), [3]);
        mingle(&mut all);
        assert_eq!(all.each_ref().map(Formation::higher_origin), [Some(150), None, Some(150)]);
        assert!(all.iter().all(|formation| formation.identity().members.is_empty()));
        (all[0], all[2]) = (restored(1, 11, 150), restored(3, 33, 150));
        mingle(&mut all);
        assert!(all.iter().all(|formation| formation.is_formed() && formation.higher_origin().is_none()));
    }

    #[test]
    fn a_node_that_is_restored_again_no_longer_counts_as_met() {
        let mut first = restored(1, 11, 130);
        for peer in [restored(2, 22, 130), restored(2, 99, 140), restored(3, 33, 130)] {
            assert_eq!(first.meet(&peer.introduction(), true), Ok(false));
        }
        assert_eq!(first.higher_origin(), Some(140));
    }

    #[test]
    fn no_origin_rises_to_or_in_a_cluster_that_has_formed() {
        for index in [120, 140] {
            let [mut first, second, _] = formed(|id| restored(id, id.into(), 130));
            let mut again = restored(3, 99, index);
            assert!(first.meet(&again.introduction(), true).is_err());
            assert!([&first, &second].iter().all(|peer| again.meet(&peer.introduction(), true).is_err()));
            assert_eq!((first.higher_origin(), again.higher_origin()), (None, None));
        }
    }

    #[test]
    fn an_empty_directory_joins_a_restored_cluster_only_once_that_has_formed() {
        let mut empty = formation(3, 99);
        let refusal = empty.meet(&restored(1, 1, 130).introduction(), true).unwrap_err().to_string();
        assert!(refusal.ends_with("restore node 3 from the same backup as node 1"), "{refusal}");
        let [mut first, ..] = formed(|id| restored(id, id.into(), 130));
        assert_eq!(first.meet(&empty.introduction(), true), Ok(false));
        assert!(empty.meet(&first.introduction(), false).is_err());
        assert_eq!(empty.identity(), formation(3, 99).identity(), "a refused hello changes nothing");
        assert_eq!(empty.meet(&first.introduction(), true), Ok(true));
        assert!(empty.is_formed() && empty.identity().cluster_id() == first.identity().cluster_id());
    }

    #[test]
    fn both_sides_advise_to_keep_the_data_of_a_cluster_that_has_formed() {
        let clusters = [formed(|id| formation(id, id.into())), formed(|id| restored(id, id.into(), 5))];
        for [mut running, ..] in clusters {
            let mut restored = restored(3, 99, 130);
            let (of_running, of_restored) = (running.introduction(), restored.introduction());
            for refusal in [running.meet(&of_restored, true), restored.meet(&of_running, true)] {
                let refusal = refusal.unwrap_err().to_string();
                assert!(refusal.contains("node 1 may have writes that no backup has"), "{refusal}");
                assert!(refusal.contains("Start node 3 with its earlier data directory"), "{refusal}");
            }
        }
    }

    #[test]
    fn no_node_is_told_by_another_cluster_that_it_was_removed() {
        let [mut first, ..] = formed(|id| formation(id, id.into()));
        let [_, other, _] = formed(|id| restored(id, u64::from(id) + 10, 130));
        let refusal = HelloRefusal::OtherFormation(first.identity().cluster_id().unwrap());
        for id in [1, 2, 4] {
            let peer = ReplicaIdentity { node: node(id), ..other.introduction() };
            first.accept(&peer);
            assert_eq!(first.meet(&peer, true), Err(refusal.clone()), "node {id}");
        }
        assert!(!first.has_node(node(4)));
        let peer = ReplicaIdentity { node: node(4), ..other.introduction() };
        assert!(matches!(formation(1, 99).meet(&peer, true), Err(HelloRefusal::OtherSettings(_))));
    }

    #[test]
    fn an_unknown_node_with_other_settings_is_not_accepted() {
        let [mut first, second, _] = formed(|id| formation(id, id.into()));
        let added = ReplicaIdentity { node: node(4), ..second.introduction() };
        first.accept(&ReplicaIdentity { lease_ms: 100, ..added.clone() });
        assert!(!first.has_node(node(4)));
        first.accept(&added);
        assert!(first.has_node(node(4)));
    }

    #[test]
    fn other_settings_and_unknown_nodes_are_refused_with_the_reason() {
        let mut first = formation(1, 11);
        let mut peer = formation(2, 22).introduction();
        peer.quorums = Quorums::new(3, 3).unwrap();
        let refusal = first.meet(&peer, true).unwrap_err().to_string();
        assert_eq!(refusal, "quorum is 2 on node 1 and 3 on node 2: start all nodes with the same value");
        peer.node = node(4);
        assert_eq!(first.meet(&peer, true), Err(HelloRefusal::UnknownNode(node(4))));
    }

    /// An empty node whose settings list these nodes.
    fn listing(id: u8, nodes: &[u8], quorum: u8) -> Formation {
        let quorums = Quorums::new(nodes.len() as u8, quorum).unwrap();
        let identity = Identity { quorums, ..formation(id, 99).identity };
        Formation::new(identity, nodes.iter().copied().map(node).collect(), format!("host:{id}"), 0)
    }

    #[test]
    fn an_empty_node_takes_the_founders_and_their_quorums_whatever_it_lists() {
        let settings: [(u8, &[u8], u8); 4] =
            [(3, &[1, 2, 3], 3), (3, &[1, 2, 3, 4, 5], 3), (4, &[1, 2, 4], 2), (4, &[4, 5], 1)];
        for (id, nodes, quorum) in settings {
            let [mut first, ..] = formed(|id| formation(id, id.into()));
            first.set_nodes((1..=5).map(node).collect());
            let mut empty = listing(id, nodes, quorum);
            assert_eq!(first.meet(&empty.introduction(), true), Ok(false));
            assert_eq!(empty.meet(&first.introduction(), true), Ok(true));
            let expected =
                Identity { node: node(id), incarnation: Incarnation(99), ..first.identity.clone() };
            assert_eq!(empty.identity, expected);
        }
    }

    #[test]
    fn the_nodes_of_a_new_cluster_must_agree_on_m_and_n() {
        let others =
            [(listing(2, &[1, 2, 3], 3), "quorum is"), (listing(2, &[1, 2, 3, 4], 2), "replicas is")];
        for (mut other, words) in others {
            let (mut new, mut stored) = (formation(1, 11), formation(1, 11));
            for peer in [formation(2, 99), formation(3, 33)] {
                stored.meet(&peer.introduction(), true).unwrap();
            }
            for first in [&mut new, &mut stored] {
                let (of_first, of_other) = (first.introduction(), other.introduction());
                for refusal in [first.meet(&of_other, true), other.meet(&of_first, true)] {
                    assert!(refusal.unwrap_err().to_string().starts_with(words));
                }
            }
        }
    }

    #[test]
    fn both_sides_name_another_setting_of_an_empty_node_and_not_its_outdated_members() {
        type Change = fn(&mut Formation);
        let changes: [(&str, Change); 3] = [
            ("lease is", |empty| empty.lease_ms = 100),
            ("durability is", |empty| empty.identity.durability = Durability::Os),
            ("leadership is", |empty| empty.identity.leadership = Leadership::Elected),
        ];
        for (words, change) in changes {
            for nodes in [[1, 3], [3, 4]] {
                let [mut first, ..] = formed(|id| formation(id, id.into()));
                let mut empty = listing(3, &nodes, 1);
                change(&mut empty);
                let (of_first, of_empty) = (first.introduction(), empty.introduction());
                for refusal in [first.meet(&of_empty, true), empty.meet(&of_first, true)] {
                    let refusal = refusal.unwrap_err().to_string();
                    assert!(refusal.starts_with(words), "{refusal}");
                }
                assert!(!empty.is_formed());
            }
        }
    }

    #[test]
    fn an_empty_node_joins_no_cluster_whose_id_does_not_fit_its_founders() {
        let [first, ..] = formed(|id| formation(id, id.into()));
        let peer = ReplicaIdentity { quorums: Quorums::new(3, 3).unwrap(), ..first.introduction() };
        assert_eq!(listing(3, &[1, 3], 1).joined(&peer), None);
    }

    #[test]
    fn a_node_that_has_dialled_itself_is_not_told_that_it_was_removed() {
        let mut first = formation(1, 11);
        let refusal = first.meet(&first.introduction(), true).unwrap_err();
        assert!(matches!(refusal, HelloRefusal::OtherSettings(_)));
        assert!(refusal.to_string().contains("node 1 has reached node 1"), "{refusal}");
    }

    /// A node that has stored the members with these incarnations, and has not heard that another one has.
    fn stored(id: u8, incarnations: [u64; 3]) -> Formation {
        let member = |id: u8| formation(id, incarnations[usize::from(id) - 1]);
        let mut own = member(id);
        for other in (1..=3).filter(|other| *other != id) {
            own.meet(&member(other).introduction(), true).unwrap();
        }
        own
    }

    #[test]
    fn only_a_formed_node_of_the_same_members_tells_that_the_cluster_has_formed() {
        let mut first = stored(1, [1, 2, 3]);
        let [_, same, _] = formed(|id| formation(id, id.into()));
        let [_, other, _] = formed(|id| formation(id, u64::from(id) + 10));
        assert!(!first.is_told_by(&stored(2, [1, 2, 3]).introduction()));
        assert!(!first.is_told_by(&other.introduction()) && !first.is_formed());
        assert!(first.is_told_by(&same.introduction()) && first.is_formed());
        assert!(!first.is_told_by(&same.introduction()), "the identity is stored once");
    }

    #[test]
    fn a_message_shows_that_the_cluster_has_formed_only_if_its_sender_has_stored_the_same_members() {
        let mut first = stored(1, [1, 2, 3]);
        assert!(!first.learn_formed_from_message(node(2)) && !first.is_formed());
        first.meet(&stored(2, [1, 2, 3]).introduction(), true).unwrap();
        assert!(first.learn_formed_from_message(node(2)) && first.is_formed());
        assert!(!first.learn_formed_from_message(node(2)), "the identity is stored once");
    }

    #[test]
    fn a_node_that_has_stored_other_members_is_refused_with_the_nearest_cause() {
        let mut first = stored(1, [1, 2, 3]);
        let other_formation = Err(HelloRefusal::OtherFormation(first.identity().cluster_id().unwrap()));
        let replaced = stored(2, [1, 99, 3]).introduction();
        let expected = Incarnation(2);
        assert_eq!(
            first.meet(&replaced, true),
            Err(HelloRefusal::OtherIncarnation { node: node(2), expected })
        );
        assert_eq!(first.meet(&stored(2, [1, 2, 99]).introduction(), true), other_formation);
        assert_eq!(first.meet(&ReplicaIdentity { node: node(4), ..replaced }, true), other_formation);
    }

    #[test]
    fn a_formed_cluster_takes_a_new_directory_of_any_member_but_its_configured_leader() {
        let [_, mut second, third] = formed(|id| formation(id, id.into()));
        assert_eq!(second.meet(&formation(3, 99).introduction(), true), Ok(false));
        let refusal = HelloRefusal::OtherIncarnation { node: node(1), expected: Incarnation(1) };
        assert_eq!(second.meet(&formation(1, 99).introduction(), true), Err(refusal));
        assert_eq!(formation(1, 99).joined(&third.introduction()), None);
        second.set_nodes([1, 2].map(node).into_iter().collect());
        assert_eq!(second.nodes().len(), 2);
        assert_eq!(second.meet(&third.introduction(), true), Err(HelloRefusal::UnknownNode(node(3))));
    }

    #[test]
    fn a_second_process_with_a_taken_number_is_told_both_addresses() {
        let mut first = stored(1, [1, 2, 3]);
        let second = ReplicaIdentity { advertise: "other:2".into(), ..formation(2, 2).introduction() };
        let (incumbent, newcomer) = ("host:2".into(), "other:2".into());
        assert_eq!(
            first.meet(&second, false),
            Err(HelloRefusal::NodeTaken { node: node(2), incumbent, newcomer })
        );
    }

    #[test]
    fn nodes_that_list_different_members_are_told_to_list_all() {
        let refusal = formation(1, 11).meet(&listing(2, &[1, 2], 2).introduction(), true).unwrap_err();
        assert!(refusal.to_string().ends_with("list all members in the settings of each node"), "{refusal}");
    }

    #[test]
    fn once_all_proposals_are_known_the_nodes_that_have_to_raise_theirs_are_missing() {
        let mut first = restored(1, 11, 130);
        first.meet(&restored(2, 22, 120).introduction(), true).unwrap();
        assert_eq!([2, 3].map(|id| first.may_be_raising_origin(node(id))), [true, false]);
        first.meet(&restored(3, 33, 130).introduction(), true).unwrap();
        assert_eq!(Vec::from_iter(first.missing().iter()), [node(2)]);
        assert_eq!(first.higher_origin(), None);
        let [first, ..] = formed(|id| restored(id, id.into(), 130));
        assert!(!first.may_be_raising_origin(node(2)));
    }
}
