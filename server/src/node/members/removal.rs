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

use super::{Effects, LinkFault, LinkState, Node};

/// What this node knows about its own removal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Removal {
    /// Whether this node is missing in the last configuration that is known to be committed. An uncommitted
    /// configuration does not count, because it may be truncated.
    is_in_log: bool,
}

impl Node {
    /// Whether this node knows all members, or will learn them from its leader's log entries.
    pub(super) fn knows_members(&self) -> bool {
        let Some(replica) = &self.replica else { return false };
        let follows_member = replica.leader().is_some_and(|leader| replica.nodes().contains(leader));
        replica.is_leader() || follows_member && !self.removal.is_in_log
    }

    /// Closes the connections of nodes that are no members. This node has [accepted](Self::accept_unknown)
    /// them only because it knew no leader. When such a node connects again, it is refused, and so learns
    /// that it was removed.
    pub(super) fn refuse_unknown(&mut self, effects: &mut impl Effects) {
        let Some(replica) = &self.replica else { return };
        let mut members = replica.nodes();
        replica.leader().into_iter().for_each(|leader| members.insert(leader));
        let accepted = self.formation.nodes();
        if accepted.common(members).len() < accepted.len() && self.knows_members() {
            self.members_changed(effects);
        }
    }

    /// Finds out whether the log still names this node as a member. Called whenever the members have changed.
    pub(super) fn notice_removal(&mut self) {
        let Some(replica) = &self.replica else { return };
        let (members, own) = (replica.members(), self.formation.identity().node);
        let committed = members.configuration_at(members.last_committed(replica.commit()));
        self.removal.is_in_log = committed.is_some_and(|its| !its.nodes().contains(own));
    }

    /// Calls [`notice_removal`](Self::notice_removal). If this node has only now learned that it was removed,
    /// tells the operator.
    pub(super) fn announce_removal(&mut self) {
        let was_in_log = self.removal.is_in_log;
        self.notice_removal();
        if self.removal.is_in_log && !was_in_log {
            tracing::info!(
                "this node was removed from the cluster: stop it once the command that removed it has succeeded"
            );
        }
    }

    /// Whether this node is no member of the cluster, as far as it can tell.
    pub(super) fn is_removed(&self) -> bool {
        let Some(replica) = self.replica.as_ref().filter(|replica| replica.leader().is_none()) else {
            return false;
        };
        // Only the last attempt counts: at an earlier one, the member may have lacked the entry that added this
        // node.
        let refuses =
            |node| matches!(self.link(node), Some(LinkState::Down { fault: LinkFault::NotMember, .. }));
        self.removal.is_in_log || replica.nodes().iter().any(refuses)
    }
}
