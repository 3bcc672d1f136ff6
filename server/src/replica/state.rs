//! What a replica tells about itself. Nothing here changes it.

use bytes::Bytes;
use quorate_protocol::response::ElectionStatus;
use quorate_protocol::{Index, Member, NodeId, NodeSet, Term};

use super::{HardState, Membership, Progress, Replica, Role, Standing, Terms, Time};
use crate::support::mutant::{Mutant, is_on};

impl Replica {
    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this node campaigns.
    pub(crate) fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// The voting members.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// Whether this node may vote. It must be a voting member. If its disk was replaced, it must also know
    /// that the admission of the new disk is committed. Otherwise the node could vote twice in a term: once
    /// with each disk (R26, R27).
    pub(crate) fn is_voting(&self) -> bool {
        self.standing().votes() && !self.has_withdrawn || is_on(Mutant::WipedNodeVotes)
    }

    /// Whether this node is a voting member, as far as its own log tells.
    pub(super) fn standing(&self) -> Standing {
        self.members.standing(self.log.commit(), self.member())
    }

    pub(crate) fn node(&self) -> NodeId {
        self.settings.node
    }

    pub(super) fn member(&self) -> Member {
        Member { node: self.settings.node, incarnation: self.settings.incarnation }
    }

    /// Whether this node's outgoing connection leads to a replica that has the member's node number, but
    /// another data directory.
    pub(crate) fn is_linked_to_other_incarnation(&self, member: Member) -> bool {
        self.connected_peers.get(&member.node).is_some_and(|incarnation| *incarnation != member.incarnation)
    }

    /// The term and index at which this node's log ended before it was damaged; `None` if the log is intact.
    pub fn held(&self) -> Option<(Term, Index)> {
        self.repair_target
    }

    /// The entry with which this node's leadership began; 0 if this node does not lead.
    pub(crate) fn leadership_start_index(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => leader.first_of_term,
            _ => 0,
        }
    }

    /// Whether this node leads, and has applied all entries of earlier leaders.
    pub(crate) fn has_applied_earlier_terms(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.log.applied() >= leader.first_of_term)
    }

    /// The leader of this node's term, if this node knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// This node's current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The node's term, and its vote in that term.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Counts of the election events that this node has seen since it started.
    pub fn elections(&self) -> ElectionStatus {
        self.elections
    }

    /// The last entry, durable or not.
    pub fn last(&self) -> Index {
        self.log.last()
    }

    /// The last entry that is durable on this node's disk.
    pub fn durable(&self) -> Index {
        self.log.durable()
    }

    /// The last entry known to be committed.
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// The last entry that the caller was told to apply.
    pub fn applied(&self) -> Index {
        self.log.applied()
    }

    /// The first index of each term in the log.
    pub fn terms(&self) -> &Terms {
        self.log.terms()
    }

    /// The replicas known to hold an entry durably. This node is one of them if it holds the entry.
    pub fn holders(&self, index: Index) -> NodeSet {
        let own_node = (self.log.durable() >= index && self.counts_itself()).then_some(self.settings.node);
        let holding_followers =
            self.followers().filter(|(_, progress)| progress.voting && progress.durable >= index);
        holding_followers.map(|(node, _)| node).chain(own_node).collect()
    }

    /// What the leader knows of each follower; empty if this node does not lead.
    pub fn followers(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        match &self.role {
            Role::Leader(leader) => Some(leader.followers.iter().map(|(node, progress)| (*node, progress))),
            _ => None,
        }
        .into_iter()
        .flatten()
    }

    /// What the leader knows of one follower; `None` if this node does not lead, or has no such follower.
    pub fn follower(&self, node: NodeId) -> Option<&Progress> {
        match &self.role {
            Role::Leader(leader) => leader.followers.get(&node),
            _ => None,
        }
    }

    /// The number of replicas that would store a write now, this node included. A follower counts if it has
    /// answered within the election timeout, and all entries that it lacks are still in the leader's memory.
    pub fn reachable(&self, now: Time) -> u8 {
        let timeout = self.settings.election_timeout;
        let is_reachable_voter = |progress: &Progress| progress.voting && progress.is_reachable(now, timeout);
        let follower_count =
            self.followers().filter(|(_, progress)| is_reachable_voter(progress)).count() as u8;
        u8::from(self.counts_itself()) + follower_count
    }

    /// The index of the first entry that is in memory.
    pub(crate) fn tail_first(&self) -> Option<Index> {
        self.log.tail().first()
    }

    /// The size in bytes of the entries in memory that come after `index`.
    pub(crate) fn bytes_above(&self, index: Index) -> usize {
        self.log.tail().bytes_above(index)
    }

    /// The size in bytes of the entries that were added in this iteration of the event loop.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.log.batch_bytes()
    }

    /// The number of these entries.
    pub(crate) fn batch_entries(&self) -> u64 {
        self.log.batch_entries()
    }

    /// The size in bytes of the entries that are not applied, or not durable on this node.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.log.pending_bytes()
    }

    /// The entries that are not applied yet, batch by batch. Entries of the current iteration of the event loop
    /// are left out.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = Bytes> {
        self.log.tail().range(self.log.applied(), self.log.last()).map(|(_, entries)| entries)
    }

    /// The size in bytes of the entries that were sent to a follower and are not acknowledged.
    #[cfg(test)]
    pub(crate) fn in_flight_bytes(&self, node: NodeId) -> usize {
        self.follower(node).map_or(0, |progress| progress.in_flight.iter().map(|(_, bytes)| bytes).sum())
    }
}
