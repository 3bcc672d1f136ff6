//! What a leader counts: up to which entry a quorum holds the log, and which heartbeat rounds a quorum has
//! answered.
//!
//! The leader's copy counts like any other (R3). The quorum stays the same however few replicas answer (R29).
//!
//! At the end of each iteration, [`Replica::advance_commit`] raises the commit index to
//! [`Replica::quorum_commit_index`], or to [`Replica::highest_follower_applied`] if that is higher (R14). The
//! committed entries then go to `node/running/outputs.rs`, to be applied.

use quorate_protocol::{Index, NodeId, Quorums, limits};
use smallvec::SmallVec;

use crate::support::mutant::{Mutant, is_on};

use super::leader::Leader;
use super::voting::Voters;
use super::{Progress, Replica};

impl Replica {
    /// The highest index that n replicas (the quorum) hold durably; 0 if its entry is from an earlier term
    /// (R13, R14).
    pub(super) fn quorum_commit_index(&self, leader: &Leader) -> Index {
        let durable = self.log.durable();
        // A leader that needs no election after a restart goes on with its own log, so its own disk must have every
        // committed entry (R13). That is a fixed leader (`!uses_elections()`), or one whose vote every election needs.
        let needs_own_disk = !self.uses_elections() || self.may_need_every_vote();
        let commit_max = match needs_own_disk && !is_on(Mutant::CommitWithoutOwnDisk) {
            true => durable,
            false => Index::MAX,
        };

        // Unless the members are changing, there is only one group of voters, which has the number 0.
        let quorum_index = match self.voting.pending.is_empty() {
            true => quorum_value(leader, 0, self.quorums().quorum(), durable, |progress| progress.durable)
                .min(commit_max),
            false => self.quorum_index_during_change(leader, commit_max),
        };

        // Another leader could still replace an entry of an earlier term, even if n replicas hold it (Raft,
        // figure 8). So such an entry is committed only through a later one of this term (R14).
        if quorum_index >= leader.first_of_term || is_on(Mutant::OldTermCommitted) { quorum_index } else { 0 }
    }

    /// The highest index that enough replicas hold durably, while a change of the members may be uncommitted.
    ///
    /// A change is committed, with all entries before it, when two quorums hold it: n of the members after
    /// the change, and a read quorum of the members before it. A read quorum is so large that every election
    /// needs one of its votes. So no candidate that lacks the change can be elected. If several changes may
    /// be uncommitted, each needs a read quorum in every earlier group of members. The entries before a
    /// change may also be committed without it, by n of the members before it. No entry after `commit_max` is
    /// committed.
    fn quorum_index_during_change(&self, leader: &Leader, commit_max: Index) -> Index {
        let pending = &self.voting.pending;
        // Group i has the voters before change i, and group i + 1 has those after it.
        let groups: SmallVec<Voters, 4> =
            pending.iter().map(|(_, old_voters)| *old_voters).chain([self.voting.newest]).collect();
        let quorum_index = |group: usize, quorum_size: fn(Quorums) -> u8| {
            quorum_value(leader, group, quorum_size(groups[group].quorums), self.log.durable(), |progress| {
                progress.durable
            })
        };

        // The newest change is tried first, because its commit includes all earlier ones.
        let mut index_max = commit_max;
        for (old_group, (change, _)) in pending.iter().enumerate().rev() {
            // Replicas may hold a change of an earlier term, and a candidate could still replace it (Raft,
            // figure 8). So they must also hold the first entry of this leader's term.
            let required_index = (*change).max(leader.first_of_term);
            let new_quorum_index = quorum_index(old_group + 1, Quorums::quorum).min(index_max);
            let has_old_quorums = (0..=old_group)
                .all(|group| quorum_index(group, Quorums::read_quorum) >= required_index)
                || is_on(Mutant::ChangeCommittedByNewMembersOnly);
            if new_quorum_index >= required_index && has_old_quorums {
                return new_quorum_index;
            }
            // This change is not committed, so no entry after it can be.
            index_max = index_max.min(change - 1);
        }
        quorum_index(0, Quorums::quorum).min(index_max)
    }

    /// The highest value that a quorum has reached, for instance the last heartbeat round that a quorum has
    /// answered. While the members change, a quorum of the old members and a quorum of the new ones must have
    /// reached it. `own_value` is the value of this node.
    fn joint_quorum_value(
        &self,
        leader: &Leader,
        own_value: u64,
        quorum_size: fn(Quorums) -> u8,
        value: impl Fn(&Progress) -> u64,
    ) -> u64 {
        let newest_group = self.voting.pending.len();
        let newest_value = quorum_value(leader, newest_group, quorum_size(self.quorums()), own_value, &value);
        let earlier_groups = self.voting.pending.iter().enumerate();
        let earlier_values = earlier_groups.map(|(group, (_, voters))| {
            quorum_value(leader, group, quorum_size(voters.quorums), own_value, &value)
        });
        let joint_value = earlier_values.fold(newest_value, u64::min);
        if is_on(Mutant::ReadConfirmedByNewMembersOnly) {
            return newest_value;
        }
        joint_value
    }

    /// The last heartbeat round that a read quorum has answered, this node included. A read quorum is so
    /// large that every election needs one of its votes.
    pub(super) fn confirmed_round(&self, leader: &Leader) -> u64 {
        let mut quorum_size: fn(Quorums) -> u8 = Quorums::read_quorum;
        if is_on(Mutant::ReadConfirmedByTooFew) {
            quorum_size = |quorums: Quorums| (quorums.read_quorum() - 1).max(1);
        }
        self.joint_quorum_value(leader, leader.round, quorum_size, |progress| progress.round_answered)
    }

    /// Whether this node and one follower are a read quorum.
    pub(super) fn is_read_quorum_with(&self, leader: &Leader, node: NodeId) -> bool {
        if is_on(Mutant::AnyAskerConfirms) {
            return true;
        }
        let follower = leader.followers.get(&node);
        self.voters_by_group().all(|(group, voters)| {
            let has_follower = follower.is_some_and(|follower| follower.groups.contains(group));
            u8::from(leader.groups.contains(group)) + u8::from(has_follower) >= voters.quorums.read_quorum()
        })
    }

    /// The groups of voters that each need a quorum, with their numbers.
    fn voters_by_group(&self) -> impl Iterator<Item = (usize, Voters)> {
        self.voting.pending.iter().map(|(_, voters)| *voters).chain([self.voting.newest]).enumerate()
    }
}

/// The highest `value`, for instance a durable index, that `quorum` members of a group have reached. A group
/// is the voting members before or after a change of the members. `own_value` is the value of the leader.
fn quorum_value(
    leader: &Leader,
    group: usize,
    quorum: u8,
    own_value: u64,
    value: impl Fn(&Progress) -> u64,
) -> u64 {
    let group_followers = leader.followers.values().filter(|progress| progress.groups.contains(group));
    // A leader that is being removed does not count among the new members (R27).
    let own_value = leader.groups.contains(group).then_some(own_value);
    nth_highest(group_followers.map(value).chain(own_value), quorum)
}

/// The highest index that at least `quorum` of the given durable indexes have reached; 0 if fewer than
/// `quorum` indexes are given.
///
/// ```
/// use quorate_server::replica::nth_highest;
///
/// assert_eq!(nth_highest([7, 4, 9], 1), 9);
/// assert_eq!(nth_highest([7, 4, 9], 2), 7);
/// assert_eq!(nth_highest([7, 4, 9], 3), 4);
/// assert_eq!(nth_highest([7, 4, 9], 4), 0);
/// ```
///
/// # Panics
///
/// If `quorum` is 0, or there are more than [`limits::REPLICAS_MAX`] indexes.
pub fn nth_highest(durable: impl IntoIterator<Item = Index>, quorum: u8) -> Index {
    assert!(quorum > 0, "a quorum has at least one replica");
    let mut sorted = [0; limits::REPLICAS_MAX as usize];
    let mut count = 0;
    for mut index in durable {
        // Insertion sort, highest first. It is fast enough, because there are only a few replicas.
        for slot in &mut sorted[..count] {
            let higher = index.max(*slot);
            index = index.min(*slot);
            *slot = higher;
        }
        sorted[count] = index;
        count += 1;
    }
    sorted[..count].get(usize::from(quorum) - 1).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_nth_of_the_sorted_indexes_for_every_order_and_quorum() {
        let mut seed = fastrand_like(7);
        for length in 1..=limits::REPLICAS_MAX as usize {
            for _ in 0..100 {
                let indexes: Vec<Index> = (0..length).map(|_| seed() % 5).collect();
                let mut sorted = indexes.clone();
                sorted.sort_unstable_by(|a, b| b.cmp(a));
                for quorum in 1..=length {
                    let highest = nth_highest(indexes.iter().copied(), quorum as u8);
                    assert_eq!(highest, sorted[quorum - 1], "{indexes:?} {quorum}");
                }
            }
        }
    }

    /// A small deterministic generator (xorshift).
    fn fastrand_like(mut state: u64) -> impl FnMut() -> u64 {
        move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        }
    }
}
