//! Lets the nodes of a cluster do their slow routine work at different moments, so that a quorum hides it.
//!
//! All nodes get the same entries. With equal lengths, they would write zeros, begin a segment or take a checkpoint
//! together, and every write would wait for that. So each node cuts these lengths short by its own share, which follows
//! from its place among the voters. This needs no message, and nothing here matters for safety.
//!
//! | length | cut | of three voters, in KiB of 1,024 |
//! |---|---|---|
//! | a piece of zeros; the first segment of a log, and the first interval between checkpoints | wide | 0, 170 and 340 |
//! | later segments and intervals | narrow | 0, 5 and 10 |
//!
//! The wide cut moves the nodes apart at once. A later one would shorten the history for an undo, so later cuts are
//! narrow. They only keep nodes from staying in step once they have met.

use quorate_protocol::{NodeId, NodeSet};

/// A node's place among the voters, counted from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stagger {
    place: u64,
    places: u64,
}

impl Stagger {
    /// Cuts nothing.
    pub(crate) const NONE: Self = Self { place: 0, places: 1 };

    /// If a write waits for all voters, it waits for each one's stall, so they do best to stall together.
    pub(crate) fn new(node: NodeId, voters: NodeSet, quorum: u8) -> Self {
        match voters.iter().position(|voter| voter == node) {
            Some(place) if usize::from(quorum) < voters.len() => {
                Self { place: place as u64, places: voters.len() as u64 }
            }
            _ => Self::NONE,
        }
    }

    /// Whether writes go on while this node stalls.
    pub(crate) fn hides_stalls(self) -> bool {
        self != Self::NONE
    }

    /// Less than half of a length.
    pub(crate) fn wide_cut(self, bytes: u64) -> u64 {
        bytes / (2 * self.places) * self.place
    }

    /// Less than 1/64 of a length.
    pub(crate) fn narrow_cut(self, bytes: u64) -> u64 {
        bytes / (64 * self.places) * self.place
    }
}

impl Default for Stagger {
    fn default() -> Self {
        Self::NONE
    }
}

#[cfg(test)]
impl Stagger {
    /// The voters of a cluster at 2 of 3.
    pub(crate) const OF_THREE: [Self; 3] =
        [Self { place: 0, places: 3 }, Self { place: 1, places: 3 }, Self { place: 2, places: 3 }];
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stagger(id: u8, voters: &[u8], quorum: u8) -> Stagger {
        let node = |id: u8| NodeId::try_from(id).unwrap();
        Stagger::new(node(id), voters.iter().copied().map(node).collect(), quorum)
    }

    #[test]
    fn voters_are_spread_evenly_whatever_their_numbers_are() {
        for voters in [[1, 2, 3], [1, 4, 7], [2, 62, 63]] {
            let staggers = voters.map(|id| stagger(id, &voters, 2));
            assert_eq!(staggers, Stagger::OF_THREE);
            assert_eq!(staggers.map(|stagger| stagger.wide_cut(1024)), [0, 170, 340]);
            assert_eq!(staggers.map(|stagger| stagger.narrow_cut(1024)), [0, 5, 10]);
        }
    }

    #[test]
    fn a_node_that_every_write_needs_or_none_needs_is_not_staggered() {
        for stagger in [stagger(1, &[1], 1), stagger(3, &[1, 2, 3], 3), stagger(4, &[1, 2, 3], 2)] {
            assert_eq!(stagger, Stagger::NONE);
        }
    }
}
