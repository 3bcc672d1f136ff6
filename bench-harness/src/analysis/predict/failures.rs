//! Which failures stop writes, and which lose data. This follows from the number of replicas (m), the quorum
//! (n), and whether the leader is elected or configured.

use quorate_protocol::Quorums;
use serde::Serialize;

/// The failures that a quorum does not survive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Failures {
    /// Number of votes that a leader needs (e). None with a configured leader, as there are no elections.
    pub(crate) election_quorum: Option<u8>,
    /// Lowest number of failed nodes that stops writes, if the leader is one of them.
    pub(crate) failed_nodes_stop_writes: u8,
    /// Lowest number of failed followers that stops writes while the leader runs. None if the leader needs no
    /// follower.
    pub(crate) failed_followers_stop_writes: Option<u8>,
    /// Lowest number of disks whose permanent loss may lose an acknowledged write.
    pub(crate) lost_disks_lose_data: u8,
    /// What happens if only the leader dies.
    pub(crate) after_leader_death: LeaderDeath,
}

/// What happens after the death of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaderDeath {
    /// Another node takes over, and writes go on.
    Replaced,
    /// The remaining nodes elect a new leader, but are too few for writes.
    ReadsOnly,
    /// No other node can lead.
    Stopped,
}

impl Failures {
    pub(crate) fn of(quorums: Quorums, is_configured: bool) -> Self {
        let (m, n, e) = (quorums.replicas(), quorums.quorum(), quorums.election_quorum());
        Self {
            election_quorum: (!is_configured).then_some(e),
            // Writes go on only if the remaining nodes suffice for both: e votes to elect a new leader, and n
            // copies of each write.
            failed_nodes_stop_writes: if is_configured { 1 } else { m - n.max(e) + 1 },
            failed_followers_stop_writes: (n > 1).then_some(m - n + 1),
            lost_disks_lose_data: n,
            after_leader_death: match (!is_configured && e < m, n < m) {
                (false, _) => LeaderDeath::Stopped,
                (true, false) => LeaderDeath::ReadsOnly,
                (true, true) => LeaderDeath::Replaced,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(replicas: u8, quorum: u8, is_configured: bool) -> (u8, Option<u8>, LeaderDeath) {
        let failures = Failures::of(Quorums::new(replicas, quorum).unwrap(), is_configured);
        let Failures { failed_nodes_stop_writes, failed_followers_stop_writes, after_leader_death, .. } =
            failures;
        (failed_nodes_stop_writes, failed_followers_stop_writes, after_leader_death)
    }

    #[test]
    fn elected_leaders_are_replaced_while_enough_others_are_left() {
        use LeaderDeath::{ReadsOnly, Replaced, Stopped};
        for (replicas, quorum, expected) in [
            (1, 1, (1, None, Stopped)),
            (2, 1, (1, None, Stopped)),
            (2, 2, (1, Some(1), Stopped)),
            (3, 1, (1, None, Stopped)),
            (3, 2, (2, Some(2), Replaced)),
            (3, 3, (1, Some(1), ReadsOnly)),
            (5, 2, (2, Some(4), Replaced)),
            (5, 3, (3, Some(3), Replaced)),
            (5, 4, (2, Some(2), Replaced)),
            (5, 5, (1, Some(1), ReadsOnly)),
        ] {
            assert_eq!(failures(replicas, quorum, false), expected, "n = {quorum} of {replicas}");
        }
    }

    #[test]
    fn without_a_configured_leader_nothing_is_written() {
        assert_eq!(failures(3, 1, true), (1, None, LeaderDeath::Stopped));
        assert_eq!(failures(5, 3, true), (1, Some(3), LeaderDeath::Stopped));
    }
}
