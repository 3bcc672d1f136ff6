//! What a leader counts: up to which entry a quorum holds the log, and which heartbeat rounds a quorum has
//! answered.
//!
//! The leader's copy counts like any other (R3). The quorum stays the same however few replicas answer (R29).
//!
//! At the end of each iteration, [`Replica::advance`] raises the commit index to
//! [`Replica::committed_by_counting`], or to [`Replica::applied_by_a_follower`] if that is higher (R14). The
//! committed entries then go to `node/running/outputs.rs`, to be applied.

use quorate_protocol::{Index, Quorums, limits};
use smallvec::SmallVec;

use crate::mutant::{Mutant, is_on};

use super::leader::Leader;
use super::voting::Voters;
use super::{Progress, Replica};

impl Replica {
    /// The highest index that n replicas (the quorum) hold durably; 0 if its entry is from an earlier term
    /// (R13, R14).
    pub(super) fn committed_by_counting(&self, leader: &Leader) -> Index {
        // A leader that needs no election after a restart goes on with its own log, so its own disk must have every
        // committed entry (R13). That is a fixed leader (`!is_elected()`), or one whose vote every election needs.
        let needs_own_disk = !self.is_elected() || self.may_need_every_vote();
        let bound = match needs_own_disk && !is_on(Mutant::CommitWithoutOwnDisk) {
            true => self.log.durable(),
            false => Index::MAX,
        };

        // Unless the members are changing, there is only one group of voters, which has the number 0.
        let held = match self.voting.pending.is_empty() {
            true => {
                reached(leader, 0, self.quorums().quorum(), self.log.durable(), |progress| progress.durable)
                    .min(bound)
            }
            false => self.held_during_change(leader, bound),
        };

        // Another leader could still replace an entry of an earlier term, even if n replicas hold it (Raft,
        // figure 8). So such an entry is committed only through a later one of this term (R14).
        if held >= leader.first_of_term || is_on(Mutant::OldTermCommitted) { held } else { 0 }
    }

    /// The highest index that enough replicas hold durably, while a change of the members may be uncommitted.
    ///
    /// A change is committed, with all entries before it, when two quorums hold it: n of the members after
    /// the change, and a read quorum of the members before it. A read quorum is so large that every election
    /// needs one of its votes. So no candidate that lacks the change can be elected. If several changes may
    /// be uncommitted, each needs a read quorum in every earlier group of members. The entries before a
    /// change may also be committed without it, by n of the members before it. No entry after `bound` is
    /// committed.
    fn held_during_change(&self, leader: &Leader, bound: Index) -> Index {
        let pending = &self.voting.pending;
        // Group i has the voters before change i, and group i + 1 has those after it.
        let groups: SmallVec<[Voters; 4]> =
            pending.iter().map(|(_, before)| *before).chain([self.voting.newest]).collect();
        let held = |group: usize, needed: fn(Quorums) -> u8| {
            reached(leader, group, needed(groups[group].quorums), self.log.durable(), |progress| {
                progress.durable
            })
        };

        // The newest change is tried first, because its commit includes all earlier ones.
        let mut last = bound;
        for (old_group, (change, _)) in pending.iter().enumerate().rev() {
            // Replicas may hold a change of an earlier term, and a candidate could still replace it (Raft,
            // figure 8). So they must also hold the first entry of this leader's term.
            let needed = (*change).max(leader.first_of_term);
            let held_by_new = held(old_group + 1, Quorums::quorum).min(last);
            let is_held_by_old = (0..=old_group).all(|earlier| held(earlier, Quorums::read_quorum) >= needed)
                || is_on(Mutant::ChangeCommittedByNewMembersOnly);
            if held_by_new >= needed && is_held_by_old {
                return held_by_new;
            }
            // This change is not committed, so no entry after it can be.
            last = last.min(change - 1);
        }
        held(0, Quorums::quorum).min(last)
    }

    /// The highest value that a quorum has reached, for instance the last heartbeat round that a quorum has
    /// answered. While the members change, a quorum of the old members and a quorum of the new ones must have
    /// reached it. `own` is the value of this node.
    fn reached_by_quorum(
        &self,
        leader: &Leader,
        own: u64,
        needed: fn(Quorums) -> u8,
        value: impl Fn(&Progress) -> u64,
    ) -> u64 {
        let newest = self.voting.pending.len();
        let of_newest = reached(leader, newest, needed(self.quorums()), own, &value);
        if is_on(Mutant::ReadConfirmedByNewMembersOnly) {
            return of_newest;
        }
        let before = self.voting.pending.iter().enumerate();
        let of_others =
            before.map(|(group, (_, voters))| reached(leader, group, needed(voters.quorums), own, &value));
        of_others.fold(of_newest, u64::min)
    }

    /// The last heartbeat round that a read quorum has answered, this node included. A read quorum is so
    /// large that every election needs one of its votes.
    pub(super) fn confirmed_round(&self, leader: &Leader) -> u64 {
        let needed = match is_on(Mutant::ReadConfirmedByTooFew) {
            true => |quorums: Quorums| (quorums.read_quorum() - 1).max(1),
            false => Quorums::read_quorum,
        };
        self.reached_by_quorum(leader, leader.round, needed, |progress| progress.answered)
    }
}

/// The highest `value`, for instance a durable index, that `quorum` members of a group have reached. A group
/// is the voting members before or after a change of the members. `own` is the value of the leader.
fn reached(leader: &Leader, group: usize, quorum: u8, own: u64, value: impl Fn(&Progress) -> u64) -> u64 {
    let others = leader.followers.values().filter(|progress| progress.groups.contains(group));
    // A leader that is being removed does not count among the new members (R27).
    let own = leader.groups.contains(group).then_some(own);
    nth_highest(others.map(value).chain(own), quorum)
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
        for held in &mut sorted[..count] {
            (*held, index) = (index.max(*held), index.min(*held));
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
