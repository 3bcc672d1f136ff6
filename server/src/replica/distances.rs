//! Lengthens a node's waits by the round trip to the nodes that it waits for, as no answer can come sooner (R47).
//!
//! The caller measures. Nothing but availability depends on this module.

use std::cmp::Reverse;

use quorate_protocol::{NodeId, NodeSet};

use super::{Replica, Role, Time};
use crate::support::mutant::{Mutant, is_on};

/// Longer round trips need a longer election timeout.
const ALLOWANCE_MAX: Time = Time::from_secs(1);

/// Round trips without a queue.
#[derive(Clone, Debug, Default)]
pub(super) struct Distances {
    /// Those to the voting members that answer, the farthest first.
    voters: Vec<(NodeId, Time)>,
    /// That to the farthest node that this one needs to be elected and to commit.
    needed: Time,
}

impl Replica {
    /// Notes the round trips, without a queue, to the nodes that answer.
    pub(crate) fn note_distances(&mut self, distances: impl Iterator<Item = (NodeId, Time)>) {
        let Distances { voters, needed } = &mut self.distances;
        voters.clear();
        voters.extend(distances.filter(|(node, _)| self.voting.newest.nodes.contains(*node)));
        voters.sort_by_key(|(_, distance)| Reverse(*distance));
        let are_too_few = |present: NodeSet| {
            let absent = self.voting.nodes().without(present);
            !self.voting.can_elect_without(absent) || !self.voting.can_commit_without(absent)
        };
        let mut present =
            NodeSet::from_iter(voters.iter().map(|(node, _)| *node).chain([self.settings.node]));
        // A lost packet silences a long link for a round trip, and the allowance must outlast that.
        let kept = if are_too_few(present) { *needed } else { Time::ZERO };
        let farthest_needed = voters.iter().find(|(node, _)| {
            present.remove(*node);
            are_too_few(present)
        });
        *needed = farthest_needed.map_or(kept, |(_, distance)| kept.max(*distance));
    }

    /// Whether entries may have queued on the link to `node`. `has_log_grown` is about the same time.
    pub(crate) fn may_carry_entries(&self, node: NodeId, has_log_grown: bool) -> bool {
        match self.follower(node) {
            Some(progress) => has_log_grown || progress.durable < self.log.last(),
            None => self.recent_leader() == Some(node) && (has_log_grown || !self.receiver.is_idle()),
        }
    }

    /// What each wait for other nodes gets beyond its timeout.
    #[inline]
    pub(super) fn round_trip_allowance(&self) -> Time {
        // A far node counts if it is about to lead, even if the near ones would be enough.
        let next_leader = match (&self.role, self.leader) {
            (Role::Leader(leader), _) => leader.leadership_transfer.as_ref().and_then(|transfer| transfer.to),
            (_, None) => self.hard_state.voted_for,
            (_, Some(_)) => None,
        };
        self.allowance_with(next_leader)
    }

    /// The allowance if this node also waits for `other`.
    #[inline]
    pub(super) fn allowance_with(&self, other: Option<NodeId>) -> Time {
        if is_on(Mutant::DistanceIgnored) {
            return Time::ZERO;
        }
        let Distances { voters, needed } = &self.distances;
        let of_other = other.and_then(|other| voters.iter().find(|(node, _)| *node == other));
        of_other.map_or(*needed, |(_, distance)| *needed.max(distance)).min(ALLOWANCE_MAX)
    }

    /// The time for one exchange with the nodes that a leader needs.
    pub(crate) fn answer_timeout(&self) -> Time {
        self.settings.election_timeout + self.round_trip_allowance()
    }
}
