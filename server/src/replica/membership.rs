//! The members of the cluster, which log entries can change (R26, R27). A member is a node number with an
//! incarnation: a random number that identifies the node's data directory.
//!
//! There are two kinds of changes. An **admission** puts a replica with a new disk in the place of the same
//! node's earlier incarnation. A **configuration** replaces all members and the quorum. Until a change is
//! known to be committed, the quorums of the members before and after it are both needed.
//!
//! A configuration has **settled** when an entry `Settle` after it is known to be committed. Every node that
//! can be elected then knows that the configuration is committed, so removed nodes can be stopped.
//!
//! A node also stores the members in separate files whenever they change, because its log may be damaged.
//! Without these files, the node could not tell a member from a replica whose disk was replaced.

use std::collections::BTreeMap;

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::{Configuration, Incarnation, Index, Member, NodeId};
use serde::{Deserialize, Serialize};

use super::Roster;
use crate::support::mutant::{Mutant, is_on};

/// The number of changes of the members that are kept one by one, each with its log index. If there are more,
/// the oldest committed ones are merged into one list of members, and their indexes are forgotten.
pub(super) const CHANGES_MAX: usize = 32;

/// Whether a replica counts as a voting member, as far as this node can tell from its own log and commit
/// index. When a disk is replaced, the old and the new replica have the same node number, but different
/// incarnations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// A voting member. Its votes, its copies of entries and its answers to heartbeats all count.
    Member,
    /// A replica with a new disk, whose admission is in the log, but may be uncommitted. It counts in the
    /// quorums after the admission, and votes once it knows that the admission is committed (R27).
    Incoming,
    /// The replica that will be replaced once the admission of its node's new disk is committed. It counts in
    /// the quorums before the admission, which may be truncated. But it does not campaign.
    Outgoing,
    /// A node that becomes a voting member with a configuration that may be uncommitted. It counts in the
    /// quorums of the new configuration, but not in those of the old one.
    Added,
    /// A voting member that a new configuration removes. Until that configuration is known to be committed,
    /// the node counts in the quorums of the old one.
    Leaving,
    /// Not a voting member. The replica's disk is new and not admitted yet, or another disk has replaced it,
    /// or the node is a learner or was removed.
    NonMember,
}

impl Standing {
    /// Whether a replica with this standing gives votes.
    pub(crate) fn votes(self) -> bool {
        matches!(self, Self::Member | Self::Outgoing | Self::Added | Self::Leaving)
    }

    /// Whether the leader counts the replica as one that can hold new writes. An [`Incoming`](Self::Incoming)
    /// replica does not count yet, although its copies already help to commit entries.
    pub fn counts(self) -> bool {
        matches!(self, Self::Member | Self::Added)
    }

    /// Whether the replica can confirm that the leader still leads, or help to elect another one.
    pub(crate) fn confirms(self) -> bool {
        matches!(self, Self::Member | Self::Added | Self::Leaving)
    }
}

/// A change of the members.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// The admission of a replica with a new disk.
    Admit(Member),
    /// A new configuration: all members and the quorum.
    Configure(Configuration),
}

impl Change {
    /// Whether `member` is a voting member after this change; `None` if the change does not concern its node.
    fn has_voter(&self, member: Member) -> Option<bool> {
        match self {
            Self::Admit(admitted) => (admitted.node == member.node).then_some(*admitted == member),
            Self::Configure(configuration) => {
                Some(configuration.voters().any(|voter| voter == (member.node, member.incarnation)))
            }
        }
    }
}

/// The members at each index of the log: those at its beginning, and each change since. So a change can be
/// undone if its entry is truncated.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Membership {
    base: Roster,
    /// The index of the newest change that was moved from `changes` into `base`, because it is old.
    base_at: Index,
    /// The changes in the log with their indexes, in ascending order.
    changes: Vec<(Index, Change)>,
    /// Changes up to this index are known to be committed, even if a damaged log no longer contains them.
    committed: Index,
    /// The index of the last [`MembershipChange::Settle`], which records that the configuration before it is
    /// committed; 0 if there is none. If one configuration has several such entries, the first one counts. A
    /// configuration after this index has no such entry yet.
    settle: Index,
}

impl Membership {
    /// Creates a membership without changes.
    pub fn new(base: impl IntoIterator<Item = Member>) -> Self {
        let base = base.into_iter().map(|member| (member.node, member.incarnation)).collect();
        Self { base: Roster::Formed(base), ..Self::default() }
    }

    /// Creates a membership that begins with a configuration.
    pub fn configured(configuration: Configuration) -> Self {
        Self { base: Roster::Configured(configuration), ..Self::default() }
    }

    /// Creates the membership of a cluster in whose log no entry has set a configuration yet. Nodes store
    /// such a membership as these three values, because older releases can read no other form.
    pub(crate) fn from_admissions(
        base: BTreeMap<NodeId, Incarnation>,
        admissions: Vec<(Index, Member)>,
        committed: Index,
    ) -> Self {
        let changes = admissions.into_iter().map(|(index, member)| (index, Change::Admit(member))).collect();
        Self { base: Roster::Formed(base), changes, committed, ..Self::default() }
    }

    /// The arguments from which [`from_admissions`](Self::from_admissions) creates the same membership;
    /// `None` if a log entry has set a configuration.
    #[expect(clippy::type_complexity, reason = "the arguments of one function")]
    pub(crate) fn admissions(&self) -> Option<(&BTreeMap<NodeId, Incarnation>, Vec<(Index, Member)>, Index)> {
        let Roster::Formed(base) = &self.base else { return None };
        let admission = |(index, change): &(Index, Change)| match change {
            Change::Admit(member) => Some((*index, *member)),
            Change::Configure(_) => None,
        };
        let admissions = self.changes.iter().map(admission).collect::<Option<Vec<_>>>()?;
        Some((base, admissions, self.committed))
    }

    /// Whether a log entry has set a configuration.
    pub(crate) fn is_configured(&self) -> bool {
        let is_configured = |(_, change): &(Index, Change)| matches!(change, Change::Configure(_));
        matches!(self.base, Roster::Configured(_)) || self.changes.iter().any(is_configured)
    }

    /// Records the `change` of the members that the log entry at `index` makes; `change` is `None` if the
    /// entry makes none. Returns whether the call has modified this membership.
    ///
    /// A change that is known to be committed is kept, even if the log now has another entry at its index:
    /// that entry is outdated, and is about to be truncated. The committed change may be overwritten only if
    /// a later committed configuration has replaced all members.
    pub fn set(&mut self, index: Index, change: Option<MembershipChange>) -> bool {
        if matches!(change, Some(MembershipChange::Settle)) {
            // If the log was damaged, this node may remember another change at this index. That change was
            // never committed, so it is removed.
            let is_replaced = self.set(index, None);
            return self.note_settle_entry(index) || is_replaced;
        }
        let may_change = index > self.committed || self.is_replaced_later(index);
        if self.changes.is_empty() && change.is_none() || !may_change {
            return false;
        }
        let change = match change {
            Some(MembershipChange::Admit(member)) => Some(Change::Admit(member)),
            Some(MembershipChange::Configure(configuration)) => Some(Change::Configure(configuration)),
            Some(MembershipChange::Settle) | None => None,
        };
        // After a restart or damage, changes may be known before their entries arrive. So this one may be known
        // already, and need not be the last.
        let position = self.changes.partition_point(|(change_index, _)| *change_index < index);
        let previous_change = self
            .changes
            .get(position)
            .filter(|(change_index, _)| *change_index == index)
            .map(|(_, change)| change);
        if previous_change == change.as_ref() {
            return false;
        }
        if previous_change.is_some() {
            self.changes.remove(position);
        }
        if let Some(change) = change {
            self.changes.insert(position, (index, change));
        }
        self.compact_changes();
        true
    }

    /// Whether a committed configuration after `index` has replaced all members. If so, [`set`](Self::set) is
    /// allowed to replace the change at `index`, although that index is committed. This is needed after a
    /// crash: the log can have an outdated entry at `index` until the leader sends the right one.
    fn is_replaced_later(&self, index: Index) -> bool {
        let is_later_configuration = |(change_index, change): &(Index, Change)| {
            (index + 1..=self.committed).contains(change_index) && matches!(change, Change::Configure(_))
        };
        self.changes.iter().any(is_later_configuration)
    }

    /// Handles the [`MembershipChange::Settle`] entry at `index`: marks the last configuration before that
    /// entry as committed, but not the admissions after that configuration. Returns `true` if the
    /// configuration was not known to be committed before.
    fn note_settle_entry(&mut self, index: Index) -> bool {
        // A later leader may append a second entry that says the same. Only the first one counts, because the
        // second one may be truncated.
        if self.lacks_settle_entry() {
            self.settle = index;
        }
        let is_earlier_configuration = |(change_index, change): &&(Index, Change)| {
            *change_index < index && matches!(change, Change::Configure(_))
        };
        let configuration_index = self
            .changes
            .iter()
            .rev()
            .find(is_earlier_configuration)
            .map_or(0, |(change_index, _)| *change_index);
        self.commit(configuration_index)
    }

    fn compact_changes(&mut self) {
        // An uncommitted change must stay separate, because a truncation may undo it.
        while self.changes.len() > CHANGES_MAX && self.changes[0].0 <= self.committed {
            self.merge_oldest_change();
        }
    }

    /// Returns a clone in which the oldest change is merged into the initial members, so that its index is
    /// forgotten. Returns `None` unless a later configuration, which replaces all members, is known to be
    /// committed. Until then, the node needs the index in case it must start from a checkpoint that is older
    /// than the change.
    pub(crate) fn without_oldest_change(&self) -> Option<Self> {
        let mut later_changes = self.changes.iter().skip(1).take_while(|(index, _)| *index <= self.committed);
        later_changes.find(|(_, change)| matches!(change, Change::Configure(_)))?;
        let mut membership = self.clone();
        membership.merge_oldest_change();
        Some(membership)
    }

    fn merge_oldest_change(&mut self) {
        let (index, oldest_change) = self.changes.remove(0);
        apply_change(&mut self.base, &oldest_change);
        // Until a log entry sets a configuration, the members are stored as in older releases, without this
        // index.
        self.base_at = if self.is_configured() { index } else { 0 };
    }

    /// Undoes the changes after the index `after`, except those that are known to be committed. Returns
    /// whether any change was undone.
    pub fn truncate(&mut self, after: Index) -> bool {
        let count_before = self.changes.len();
        let last_kept_index = after.max(self.committed);
        self.changes.retain(|(index, _)| *index <= last_kept_index);
        if self.settle > after {
            self.settle = 0; // The next leader records again that the configuration is committed.
        }
        self.changes.len() < count_before
    }

    /// Records that all entries up to `index` are committed. Returns whether a change is among the newly
    /// committed entries.
    pub fn commit(&mut self, index: Index) -> bool {
        let newest_change = self.changes.iter().rev().find(|(change_index, _)| *change_index <= index);
        let Some((change_index, _)) =
            newest_change.filter(|(change_index, _)| *change_index > self.committed)
        else {
            return false;
        };
        self.committed = *change_index;
        true
    }

    /// The members with which a node continues after a checkpoint that ends at `index`, before it takes the
    /// later changes from its log. `base` holds the members in the checkpoint. `previous` holds those that this
    /// node knew before, which may include later committed changes.
    pub(crate) fn of_checkpoint(base: Self, index: Index, previous: Option<&Self>) -> Self {
        let Some(previous) = previous else { return base };
        let committed = previous.committed;
        // Uncommitted changes are left out, as they count only if the log still has their entries.
        let later_changes = previous
            .changes
            .iter()
            .filter(|(change_index, _)| *change_index > index && *change_index <= committed);
        let mut members = Self { changes: later_changes.cloned().collect(), committed, ..base };
        // `previous` may contain the result of a later change without its index. That happens if the node has
        // started from a later checkpoint, which is damaged now. Then the members in `previous` replace those of
        // this checkpoint.
        if committed > index && members.roster(committed) != previous.roster(committed) {
            members.base = previous.roster(index);
        }
        members
    }

    /// Restores the changes after the index `after`, whose entries were lost when the log was damaged. They
    /// are taken from `previous`, the membership that this node knew before the damage. The changes may be
    /// committed, so the node must use them even before it has received their entries again.
    pub(crate) fn add_lost(&mut self, previous: &Self, after: Index) {
        let lost_changes =
            previous.changes.iter().filter(|(index, _)| *index > after && *index > self.committed);
        self.changes.extend(lost_changes.cloned());
    }

    /// Whether `member` is a voting member at `index` of the log.
    pub(crate) fn has_at(&self, index: Index, member: Member) -> bool {
        let mut changes = self.changes.iter().rev().filter(|(change_index, _)| *change_index <= index);
        let is_voter_after_changes = changes.find_map(|(_, change)| change.has_voter(member));
        is_voter_after_changes
            .unwrap_or_else(|| self.base.voter_incarnation(member.node) == Some(member.incarnation))
    }

    /// The standing of `member` if all entries up to `commit` are committed.
    pub fn standing(&self, commit: Index, member: Member) -> Standing {
        // If the node has a vote without this member, another of its data directories has that vote.
        let is_replacement = |index| self.incarnation_at(index, member.node).is_some();
        match (self.has_committed(commit, member), self.has(member)) {
            (true, _) if self.is_being_replaced(commit, member) => Standing::Outgoing,
            (true, true) => Standing::Member,
            (false, true) if is_replacement(commit.max(self.committed)) => Standing::Incoming,
            (false, true) => Standing::Added,
            (true, false) if is_replacement(Index::MAX) => Standing::Outgoing,
            (true, false) => Standing::Leaving,
            (false, false) => Standing::NonMember,
        }
    }

    /// Whether an entry after the index `after`, and not after `through`, admits `member`.
    pub(super) fn admits(&self, after: Index, through: Index, member: Member) -> bool {
        self.changes
            .iter()
            .any(|(index, change)| after < *index && *index <= through && *change == Change::Admit(member))
    }

    /// The index of the last admission of `member` that is known to be committed; 0 if there is none. If a
    /// checkpoint may have replaced that entry, a later committed index, before any further change.
    pub(super) fn admitted_by(&self, commit: Index, member: Member) -> Index {
        let known_commit = self.changes_committed_through(commit);
        // Before a committed configuration, a crash may have brought back an admission that was truncated.
        let is_known_committed =
            |index: Index| index <= commit || index <= known_commit && !self.is_replaced_later(index);
        let is_committed_admission = |(index, change): &&(Index, Change)| {
            *change == Change::Admit(member) && is_known_committed(*index)
        };
        match self.changes.iter().rev().find(is_committed_admission) {
            Some((index, _)) => *index,
            None if !self.has_at(0, member) => 0,
            // The member is among the initial ones, so any admission of it came before the first known change.
            None => self.changes.first().map_or(commit, |(index, _)| commit.min(index - 1)),
        }
    }

    /// Whether a change that may be uncommitted has admitted another disk of the same node in the place of
    /// `member`. This also counts if a later change has removed the node, or admitted `member` again.
    fn is_being_replaced(&self, commit: Index, member: Member) -> bool {
        let known_commit = self.changes_committed_through(commit);
        let is_replacement = |change: &Change| match change {
            Change::Admit(admitted) => admitted.node == member.node && *admitted != member,
            Change::Configure(_) => false,
        };
        self.changes.iter().any(|(index, change)| *index > known_commit && is_replacement(change))
    }

    /// Whether `member` is a voting member if the commit index is `index` and uncommitted changes are
    /// ignored.
    pub(crate) fn has_committed(&self, index: Index, member: Member) -> bool {
        self.has_at(index.max(self.committed), member)
    }

    /// Whether `member` is a voting member at the end of the log, uncommitted entries included.
    pub fn has(&self, member: Member) -> bool {
        self.has_at(Index::MAX, member)
    }

    /// Whether a replica with the number `node` is a voting member, either with or without the uncommitted
    /// changes.
    pub(super) fn may_have_voter(&self, commit: Index, node: NodeId) -> bool {
        [self.changes_committed_through(commit), Index::MAX]
            .iter()
            .any(|index| self.incarnation_at(*index, node).is_some())
    }

    /// The incarnation of `node` that is a voting member at the end of the log, uncommitted entries included.
    pub fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.incarnation_at(Index::MAX, node)
    }

    fn incarnation_at(&self, index: Index, node: NodeId) -> Option<Incarnation> {
        for (_, change) in self.changes.iter().rev().filter(|(change_index, _)| *change_index <= index) {
            match change {
                Change::Admit(member) if member.node == node => return Some(member.incarnation),
                Change::Admit(_) => {}
                // A configuration names all members, so earlier changes do not matter.
                Change::Configure(configuration) => {
                    return configuration
                        .voters()
                        .find(|(voter, _)| *voter == node)
                        .map(|(_, incarnation)| incarnation);
                }
            }
        }
        self.base.voter_incarnation(node)
    }

    /// The members at `index` of the log.
    pub(super) fn roster(&self, index: Index) -> Roster {
        let mut roster = self.base.clone();
        self.changes
            .iter()
            .take_while(|(change_index, _)| *change_index <= index)
            .for_each(|(_, change)| apply_change(&mut roster, change));
        roster
    }

    /// The voting members at `index` of the log, to be stored in a checkpoint at that index.
    pub fn at(&self, index: Index) -> Vec<Member> {
        self.roster(index).voters()
    }

    /// The configuration at `index` of the log, to be stored in a checkpoint at that index; `None` if the
    /// cluster still has the quorum and the nodes with which it formed.
    pub(crate) fn configuration_at(&self, index: Index) -> Option<Configuration> {
        match self.roster(index) {
            Roster::Formed(_) => None,
            Roster::Configured(configuration) => Some(configuration),
        }
    }

    /// The index of the last change, if this change may be uncommitted. `commit` is the commit index.
    #[cfg(test)]
    pub(crate) fn change_after(&self, commit: Index) -> Option<Index> {
        self.changes.last().map(|(index, _)| *index).filter(|index| *index > commit.max(self.committed))
    }

    /// The indexes of the changes after `committed`, in ascending order.
    pub(crate) fn changes_after(&self, committed: Index) -> impl Iterator<Item = Index> {
        let changes = self.changes.iter().map(|(index, _)| *index).enumerate();
        // Each change counts, even an admission that the next one supersedes (R27).
        let later_changes = changes.filter(move |(_, index)| *index > committed);
        let is_skipped = |position: usize| {
            is_on(Mutant::PassingDiskCounted)
                && matches!(&self.changes[position..], [(_, Change::Admit(admitted)), (_, Change::Admit(next)), ..]
                    if admitted.node == next.node)
        };
        later_changes.filter(move |(position, _)| !is_skipped(*position)).map(|(_, index)| index)
    }

    /// Returns the log indexes at which to look up the former members to which this node still connects. Each
    /// index is just before a change of the members. `commit` is the commit index.
    ///
    /// If a change may be uncommitted, the members before it still count in quorums. Members that the last
    /// configuration has removed may not know it yet. So this node stays connected to them until all nodes
    /// that can be elected know that this configuration is committed.
    pub(crate) fn former_roster_indexes(&self, commit: Index) -> impl Iterator<Item = Index> {
        let unsettled_change = (!self.is_settled(commit)).then(|| self.configured_at());
        let changes = self.changes_after(self.changes_committed_through(commit)).chain(unsettled_change);
        changes.map(|change| change.saturating_sub(1))
    }

    /// The highest index up to which all changes are known to be committed, if the commit index is `commit`.
    pub(crate) fn changes_committed_through(&self, commit: Index) -> Index {
        commit.max(self.committed)
    }

    /// The last change of the members, if it is the admission of a replica with a new disk. `None` if the
    /// change is at or before `index`, or is known to be committed.
    pub(crate) fn admission_after(&self, index: Index) -> Option<(Index, Member)> {
        match self.changes.last() {
            Some((change_index, Change::Admit(member))) if *change_index > index.max(self.committed) => {
                Some((*change_index, *member))
            }
            _ => None,
        }
    }

    /// The index of the last change; 0 if there was none, or if this node knows its result only from a
    /// checkpoint.
    pub(super) fn last_change(&self) -> Index {
        self.changes.last().map_or(self.base_at, |(index, _)| *index)
    }

    /// Whether this node knows no entry `Settle` after the last configuration. A checkpoint does not say
    /// whether it has replaced one, so a leader that has started from it appends another.
    pub(super) fn lacks_settle_entry(&self) -> bool {
        self.is_configured() && self.settle <= self.configured_at()
    }

    /// The index of the entry `Settle` after the last configuration, if this node knows one.
    pub(super) fn settle_entry(&self) -> Option<Index> {
        (self.settle > self.configured_at()).then_some(self.settle)
    }

    /// Whether the last configuration is known to have settled, if the commit index is `commit`.
    pub(crate) fn is_settled(&self, commit: Index) -> bool {
        !self.lacks_settle_entry() && self.settle <= commit
    }

    /// Whether the last configuration is known to be committed, if the commit index is `commit`.
    pub(crate) fn is_configuration_committed(&self, commit: Index) -> bool {
        self.configured_at() <= self.changes_committed_through(commit)
    }

    /// The index of the entry that set the current configuration; 0 if the cluster still has the one with
    /// which it formed, or if the entry is so old that it was forgotten.
    pub(crate) fn configured_at(&self) -> Index {
        let is_configuration = |(_, change): &&(Index, Change)| matches!(change, Change::Configure(_));
        self.changes.iter().rev().find(is_configuration).map_or(0, |(index, _)| *index)
    }
}

fn apply_change(roster: &mut Roster, change: &Change) {
    match change {
        Change::Admit(member) => roster.admit(*member),
        Change::Configure(configuration) => *roster = Roster::Configured(configuration.clone()),
    }
}

#[cfg(test)]
mod tests;
