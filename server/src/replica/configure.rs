//! Changes of the configuration: the members of the cluster and its quorum (R27).
//!
//! The leader appends the whole new configuration as one entry. Until that entry is committed, quorums are
//! needed among the old and the new members; see [`voting`](super::voting). Then the leader appends a second
//! entry, which says that the first one is committed. A node that has the second entry counts only the new
//! members, also after a restart. Once the second entry is committed, nodes that were removed can be stopped.
//!
//! # Invariants
//!
//! - The next change begins only when the log records that the last one is committed. There is one exception:
//!   if too few members are reachable to commit the last change, the next one may begin at once, for instance
//!   to undo it.
//! - A change of the configuration never replaces a member's data directory. Only an admission does that.
//! - A node becomes a voting member only after it has caught up.

use quorate_protocol::entry::Payload;
use quorate_protocol::{Configuration, Index, Member, NodeSet};

use crate::support::mutant::{Mutant, is_on};

use super::{ConfigureError, Progress, Replica, Role, Time};

/// The maximum number of changes of the members that may be uncommitted at the same time.
pub(crate) const UNCOMMITTED_CHANGES_MAX: usize = 8;

impl Replica {
    /// Begins to replace the members and the quorum. Returns the index of the log entry that contains the new
    /// configuration. The change is complete when `Membership::is_settled`
    /// returns true.
    pub fn configure(&mut self, now: Time, configuration: &Configuration) -> Result<Index, ConfigureError> {
        let Role::Leader(leader) = &self.role else { return Err(ConfigureError::NotLeader) };
        if !self.uses_elections() {
            return Err(ConfigureError::Fixed);
        }
        let own_node = self.settings.node;
        // A leader cannot remove itself. But a node that an earlier leader has removed may still lead, as it
        // may be the only node that can. Such a leader may propose a configuration without itself.
        let is_voter = self.members.incarnation(own_node).is_some();
        if is_voter && configuration.voters().all(|(node, _)| node != own_node) {
            return Err(ConfigureError::Leads(own_node));
        }
        // If too few members are reachable to commit any entry, this change may make commits possible again,
        // so it is accepted at once. Otherwise it is refused until the first entry of the leader's term is
        // committed (R15), and until the log records that the last change is committed.
        let may_commit = self.reachable(now) >= self.quorums().quorum();
        let awaits_noop = may_commit && self.log.commit() < leader.first_of_term;
        let is_changing = match self.pending_change_count() {
            0 => {
                self.members.lacks_settle_entry() || may_commit && !self.members.is_settled(self.log.commit())
            }
            // If too few members are left to commit the last change, this one need not wait for it.
            1..UNCOMMITTED_CHANGES_MAX => self.could_commit_change(self.reachable_voters(now)),
            _ => true,
        };
        let is_changing = is_changing && !is_on(Mutant::SecondChangeTooEarly);
        // A change to a quorum of 1 must wait until this node has recorded on disk that it leads. Otherwise
        // the election after a restart would need all nodes. The node writes that record once all entries of
        // earlier terms are durable.
        let awaits_leadership_record =
            configuration.quorums().quorum() == 1 && self.log.durable() + 1 < leader.first_of_term;
        if awaits_noop || is_changing || awaits_leadership_record || leader.leadership_transfer.is_some() {
            return Err(ConfigureError::Busy);
        }
        let timeout = self.settings.election_timeout;
        // A replica whose disk was replaced does not count as reachable here: its copies of entries count
        // only once the new disk is admitted as a voting member.
        let is_reachable = |member: &Member| {
            let is_same_incarnation = |progress: &&Progress| progress.incarnation == Some(member.incarnation);
            let progress = leader.followers.get(&member.node).filter(is_same_incarnation);
            member.node == own_node || progress.is_some_and(|progress| progress.is_reachable(now, timeout))
        };
        let member = |(node, incarnation)| Member { node, incarnation };
        let old_voters = self.members.at(Index::MAX);
        let new_voters = configuration.voters().map(member).collect::<Vec<_>>();
        let is_member = |member: &Member| {
            self.members.has(*member) || self.members.has_committed(self.log.commit(), *member)
        };
        // A new voter that has not caught up could hold up every commit (R28).
        if let Some(new_voter) = new_voters.iter().find(|member| !is_member(member) && !is_reachable(member))
        {
            return Err(ConfigureError::NotCaughtUp(new_voter.node));
        }
        // A change is refused if too few replicas are reachable to commit it, or to go on writing after it.
        let count_reachable =
            |members: &[Member]| members.iter().filter(|member| is_reachable(member)).count() as u8;
        let quorums = configuration.quorums();
        let quorum_checks = [
            (count_reachable(&old_voters), self.quorums().read_quorum()),
            (count_reachable(&new_voters), quorums.quorum()),
        ];
        if let Some((have, need)) = quorum_checks.into_iter().find(|(have, need)| have < need) {
            return Err(ConfigureError::NoQuorum { have, need });
        }
        let index = self.append(&Payload::Configure(configuration.clone()));
        if let Role::Leader(leader) = &mut self.role {
            // The lease ends: only the old members have promised to elect no other leader while it runs. The
            // new members may elect one (R22).
            leader.confirmations.end_lease();
        }
        self.note(format!(
            "changing the members or the quorum: from log entry {index} on, writes need {} of {} voting \
             members",
            quorums.quorum(),
            quorums.replicas()
        ));
        Ok(index)
    }

    /// The voting members that would store a new entry now, this node included.
    fn reachable_voters(&self, now: Time) -> NodeSet {
        let timeout = self.settings.election_timeout;
        let reachable_followers = self
            .followers()
            .filter(|(_, progress)| progress.standing.confirms() && progress.is_reachable(now, timeout));
        reachable_followers.map(|(node, _)| node).chain([self.settings.node]).collect()
    }

    /// Records in the log that the last configuration is committed. From this entry on, quorums are counted
    /// only among the members of that configuration.
    pub(super) fn settle_configuration(&mut self) {
        let is_settle_entry_due = || {
            self.members.lacks_settle_entry() && self.members.is_configuration_committed(self.log.commit())
        };
        // During a transfer the log must not grow, so the entry is left to the node that leads afterwards.
        if self.is_leader() && is_settle_entry_due() && !self.is_handing_over() {
            self.append(&Payload::Settle);
        }
    }
}
