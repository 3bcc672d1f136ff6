//! Notices that this node is no member of the cluster, so that its clients continue at a member.
//!
//! A removed node gets no further entries. Its watches would stay silent, and its reads would show
//! old data, for as long as it runs. So it refuses watches and reads with `Refusal::Stopping`.
//! Clients of every release know this answer, and ask another node.
//!
//! A node usually learns of its removal from its log. If it was down at the time, or took no entries, it
//! finds out when the members refuse its connections. Neither sign is proof while the node knows a leader:
//! the node may be a new member, and the entry that added it may not have reached its own log or the refusing
//! member yet.

use quorate_protocol::handshake::ReplicaIdentity;

use super::{Members, nodes_and_leader};
use crate::replica::Replica;

impl Members {
    /// Whether this node knows all members, or will learn them from its leader's log entries.
    fn knows_members(&self, replica: &Replica) -> bool {
        let follows_member = replica.leader().is_some_and(|leader| replica.nodes().contains(leader));
        replica.is_leader() || follows_member && !self.is_removed_in_log
    }

    /// Accepts connections from a replica that is not a known member, but only if this node may lack the log
    /// entry that added the replica. Without this exception, a node that was down could never follow a leader
    /// that was added meanwhile.
    pub(super) fn accept_unknown(&mut self, peer: &ReplicaIdentity, replica: &Replica) {
        if !self.knows_members(replica) {
            self.formation.accept(peer);
        }
    }

    /// Whether this node has [accepted](Self::accept_unknown) a replica that has turned out to be no member.
    /// Its connections must then be closed. When it connects again, it is refused, and so learns that it was
    /// removed.
    pub(crate) fn has_accepted_non_member(&self, replica: &Replica) -> bool {
        let accepted = self.formation.nodes();
        accepted.common(nodes_and_leader(replica)).len() < accepted.len() && self.knows_members(replica)
    }

    /// Finds out whether the log still names this node as a member, whenever the members have changed. Returns
    /// whether this node has only now learned that it was removed.
    pub(crate) fn notice_removal(&mut self, replica: &Replica) -> bool {
        let members = replica.members();
        let committed = members.configuration_at(members.changes_committed_through(replica.commit()));
        let own = self.identity().node;
        let is_listed = match &committed {
            Some(configuration) => configuration.nodes().contains(own),
            None => self.identity().members.iter().any(|(founder, _)| *founder == own),
        };
        self.is_removed_in_log = committed.is_some() && !is_listed;
        std::mem::replace(&mut self.is_listed, is_listed) && !is_listed
    }

    /// Whether this node is no member of the cluster, as far as it can tell.
    pub(crate) fn is_removed(&self, replica: &Replica) -> bool {
        replica.leader().is_none()
            && (self.is_removed_in_log || self.links.disowned_by(replica.nodes()).is_some())
    }

    /// Whether this node will get no further entries, so that its clients must go on at another node.
    pub(crate) fn is_left_behind(&self, replica: &Replica) -> bool {
        self.is_removed(replica) || replica.has_withdrawn()
    }
}
