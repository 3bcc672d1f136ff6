//! Settings on which all replicas of a cluster agree: quorums, durability, and how the leader is chosen.
//!
//! Numbers such as R2 are the rules in `docs/internals/replication.md`.

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{NodeId, limits};

/// What "durable" means in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Durability {
    /// A write is durable once it is synced to the disk. It survives a power failure.
    Fsync,
    /// A write is durable once it is in the system's page cache. It survives a killed process, but not a
    /// power failure (R30).
    Os,
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fsync => "fsync",
            Self::Os => "os",
        })
    }
}

/// How the leader is chosen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Leadership {
    /// The settings of all nodes name the leader, and there are no elections.
    Configured(NodeId),
    /// A node that gets [`Quorums::election_quorum`] votes becomes the leader (R2).
    Elected,
}

impl fmt::Display for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured(node) => write!(f, "configured leader {node}"),
            Self::Elected => f.write_str("elected leader"),
        }
    }
}

/// The number of replicas m, the acknowledgement quorum n, and the quorums that follow from them. The quorum
/// n is always from 1 to m (R1).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "(u8, u8)", into = "(u8, u8)")]
pub struct Quorums {
    replicas: u8,
    quorum: u8,
}

/// Why a cluster cannot have a given number of replicas or a given acknowledgement quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum QuorumError {
    /// There are no replicas, or more than the protocol allows.
    #[error("a cluster has 1 to {max} replicas, not {0}", max = limits::REPLICAS_MAX)]
    Replicas(u8),
    /// The quorum is 0, or larger than the number of replicas.
    #[error("a quorum of {quorum} is impossible with {replicas} replicas: it must be from 1 to {replicas}")]
    Quorum {
        /// The number of replicas.
        replicas: u8,
        /// The acknowledgement quorum.
        quorum: u8,
    },
}

impl Quorums {
    /// Creates the quorums of a cluster with `replicas` voting replicas. A write is acknowledged when
    /// `quorum` of them hold it, the leader included.
    pub fn new(replicas: u8, quorum: u8) -> Result<Self, QuorumError> {
        if !(1..=limits::REPLICAS_MAX).contains(&replicas) {
            return Err(QuorumError::Replicas(replicas));
        }
        if !(1..=replicas).contains(&quorum) {
            return Err(QuorumError::Quorum { replicas, quorum });
        }
        Ok(Self { replicas, quorum })
    }

    /// m: the number of voting replicas, the leader included.
    pub fn replicas(self) -> u8 {
        self.replicas
    }

    /// n: how many replicas, the leader included, must hold an entry durably before it is acknowledged.
    pub fn quorum(self) -> u8 {
        self.quorum
    }

    /// The smallest number that is more than half of the voting replicas.
    pub fn majority(self) -> u8 {
        majority_of(self.replicas)
    }

    /// The quorum after voting members were added or removed, so that there are `replicas` of them (R29).
    ///
    /// The majority stays the majority. Any other quorum is kept until the majority meets it, and follows from
    /// there on: 3 of 3 grows to 3 of 5, and then to 4 of 7. So the result is the same whether the members
    /// change at once or one by one, and an interrupted command needs no memory of where it began.
    pub fn quorum_for(self, replicas: u8) -> u8 {
        match replicas.cmp(&self.replicas) {
            Ordering::Greater if self.quorum >= self.majority() => self.quorum.max(majority_of(replicas)),
            Ordering::Less if self.quorum <= self.majority() => self.quorum.min(majority_of(replicas)),
            _ => self.quorum,
        }
    }

    /// e: how many votes a candidate needs (R2). Any two election quorums overlap, and each overlaps every
    /// acknowledgement quorum.
    pub fn election_quorum(self) -> u8 {
        self.majority().max(self.replicas - self.quorum + 1)
    }

    /// r: how many replicas, the leader included, must confirm that no other leader was elected (R21). Every
    /// election needs the vote of at least one of them.
    pub fn read_quorum(self) -> u8 {
        self.replicas - self.election_quorum() + 1
    }

    /// How many replicas can fail while a committed write stays readable, if `copies` replicas hold it
    /// durably.
    pub fn survivable_losses(self, copies: u8) -> u8 {
        copies.saturating_sub(1).min(self.replicas - self.election_quorum())
    }
}

fn majority_of(replicas: u8) -> u8 {
    replicas / 2 + 1
}

impl TryFrom<(u8, u8)> for Quorums {
    type Error = QuorumError;

    fn try_from((replicas, quorum): (u8, u8)) -> Result<Self, QuorumError> {
        Self::new(replicas, quorum)
    }
}

impl From<Quorums> for (u8, u8) {
    fn from(quorums: Quorums) -> Self {
        (quorums.replicas, quorums.quorum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_quorums_are_refused_with_the_reason() {
        assert_eq!(Quorums::new(0, 0), Err(QuorumError::Replicas(0)));
        assert_eq!(Quorums::new(3, 0), Err(QuorumError::Quorum { replicas: 3, quorum: 0 }));
        let message = Quorums::new(3, 4).unwrap_err().to_string();
        assert_eq!(message, "a quorum of 4 is impossible with 3 replicas: it must be from 1 to 3");
    }

    #[test]
    fn a_majority_stays_one_and_another_quorum_is_kept_until_the_majority_meets_it() {
        for (n, m, of_1_to_7) in [
            (1, 1, [1, 2, 2, 3, 3, 4, 4]),
            (2, 3, [1, 2, 2, 3, 3, 4, 4]),
            (3, 4, [1, 2, 2, 3, 3, 4, 4]),
            (1, 3, [1, 1, 1, 1, 1, 1, 1]),
            (2, 5, [1, 2, 2, 2, 2, 2, 2]),
            (3, 3, [3, 3, 3, 3, 3, 4, 4]),
            (5, 5, [5, 5, 5, 5, 5, 5, 5]),
        ] {
            let quorums = Quorums::new(m, n).unwrap();
            assert_eq!([1, 2, 3, 4, 5, 6, 7].map(|size| quorums.quorum_for(size)), of_1_to_7, "{n} of {m}");
        }
    }

    #[test]
    fn a_change_ends_with_the_same_quorum_wherever_it_is_interrupted() {
        let sizes = || 1..=limits::REPLICAS_MAX;
        for first in sizes().flat_map(|m| (1..=m).map(move |n| Quorums::new(m, n).unwrap())) {
            for last in sizes() {
                for between in first.replicas().min(last)..=first.replicas().max(last) {
                    let Ok(stopped) = Quorums::new(between, first.quorum_for(between)) else { continue };
                    assert_eq!(stopped.quorum_for(last), first.quorum_for(last), "{first:?} {stopped:?}");
                }
            }
        }
    }

    #[test]
    fn election_quorums_are_those_of_the_table_in_the_rules() {
        let table: [&[u8]; 5] = [&[1], &[2, 2], &[3, 2, 2], &[4, 3, 3, 3], &[5, 4, 3, 3, 3]];
        for (m, row) in (1u8..).zip(table) {
            for (n, expected) in (1u8..).zip(row) {
                assert_eq!(Quorums::new(m, n).unwrap().election_quorum(), *expected, "m={m} n={n}");
            }
        }
    }

    #[test]
    fn every_election_meets_every_election_and_every_acknowledgement() {
        for m in 1..=limits::REPLICAS_MAX {
            for n in 1..=m {
                let e = Quorums::new(m, n).unwrap().election_quorum();
                assert!(e + n > m && 2 * e > m && e <= m, "m={m} n={n} e={e}"); // R1, R2
                assert!(e + Quorums::new(m, n).unwrap().read_quorum() > m, "m={m} n={n} e={e}"); // R21
            }
        }
    }
}
