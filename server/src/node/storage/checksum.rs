//! A running checksum of the entries that a node has applied, and its values at earlier indexes.
//!
//! The checksum is the sum of the entries' own checksums. It begins with 0 at the start of the log, or at a
//! checkpoint whose entries the node has not summed, such as one from its leader. So two replicas compare by
//! how much it has grown between two indexes, and replicas with equal entries can never seem to differ.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;

use crate::directory::MARKS_MAX;

/// The checksum is remembered at this number of the latest indexes.
const RECENT_MAX: usize = 1 << 14;

/// It is also remembered at each multiple of this index. Replicas that are far apart have these in common.
const MARK_EVERY: Index = 1 << 12;

/// The running checksum of a node.
#[derive(Debug)]
pub(crate) struct Checksum {
    /// The last applied entry, and the checksum there.
    last: Index,
    sum: u32,
    /// The checksum at the indexes just before `last`.
    recent: VecDeque<u32>,
    /// The checksum at some earlier indexes, and where it begins. The oldest are forgotten after
    /// 67 million entries.
    marks: BTreeMap<Index, u32>,
}

impl Checksum {
    /// Begins a checksum of the entries after `index`.
    pub(crate) fn after(index: Index) -> Self {
        Self { last: index, sum: 0, recent: VecDeque::new(), marks: [(index, 0)].into() }
    }

    /// Continues a checksum after `index`, if its stored `marks` have that index. Otherwise begins a new one.
    pub(crate) fn resume(index: Index, mut marks: BTreeMap<Index, u32>) -> Self {
        marks.retain(|marked, _| *marked <= index);
        match marks.get(&index) {
            Some(&sum) => Self { sum, marks, ..Self::after(index) },
            None => Self::after(index),
        }
    }

    /// Adds the next entry.
    #[inline]
    pub(crate) fn add(&mut self, entry: &Entry<'_>) {
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(self.sum);
        (self.last, self.sum) = (entry.index, self.sum.wrapping_add(entry.checksum()));
        if self.last.is_multiple_of(MARK_EVERY) {
            self.mark();
        }
    }

    /// Remembers the present checksum for long, as another replica may begin its own here. Returns all marks.
    pub(crate) fn mark(&mut self) -> &BTreeMap<Index, u32> {
        self.marks.insert(self.last, self.sum);
        if self.marks.len() > MARKS_MAX {
            self.marks.pop_first();
        }
        &self.marks
    }

    fn at(&self, index: Index) -> Option<u32> {
        let back = usize::try_from(self.last.checked_sub(index)?).ok()?;
        let recent = self.recent.iter().chain([&self.sum]).nth_back(back);
        recent.or_else(|| self.marks.get(&index)).copied()
    }

    /// The index after which entries can be compared.
    pub(crate) fn first(&self) -> Index {
        self.marks.first_key_value().map_or(self.last, |(index, _)| *index)
    }

    /// The checksum at the indexes that a replica most likely knows, too. `theirs` is what it has sent last.
    pub(crate) fn samples(&self, theirs: &[(Index, u32)]) -> Vec<(Index, u32)> {
        let first = self.first();
        let within = |(index, _): &(Index, u32)| (*index).clamp(first, self.last);
        let (from, to) = (theirs.first().map_or(first, within), theirs.last().map_or(self.last, within));
        let indexes = [first, from, from.next_multiple_of(MARK_EVERY), to - to % MARK_EVERY, to, self.last];
        let known = indexes.into_iter().filter_map(|index| Some((index, self.at(index)?)));
        known.collect::<BTreeMap<_, _>>().into_iter().collect()
    }

    /// The last of a replica's samples at which this node knows its own checksum; 0 if there is none.
    pub(crate) fn last_in_common(&self, theirs: &[(Index, u32)]) -> Index {
        theirs.iter().map(|(index, _)| *index).rfind(|index| self.at(*index).is_some()).unwrap_or(0)
    }

    /// The first of a replica's samples up to which it has applied other entries than this node.
    pub(crate) fn first_difference(&self, theirs: &[(Index, u32)]) -> Option<Index> {
        let mut offsets =
            theirs.iter().filter_map(|(index, sum)| Some((*index, sum.wrapping_sub(self.at(*index)?))));
        let (_, first) = offsets.next()?;
        offsets.find(|(_, offset)| *offset != first).map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::entry::{self, Payload};

    use super::*;

    /// The checksum of a node that has started after `first`, and has applied all entries up to `last`. The one at
    /// `odd` differs from that of other nodes.
    fn checksum(first: Index, last: Index, odd: Option<Index>) -> Checksum {
        let (mut checksum, mut bytes) = (Checksum::after(first), Vec::new());
        for index in first + 1..=last {
            bytes.clear();
            let payload = if odd == Some(index) { Payload::OpenSession } else { Payload::Noop };
            entry::encode(1, index, &payload, &mut bytes);
            checksum.add(&Entry::parse(&bytes).unwrap());
        }
        checksum
    }

    /// Whether each of two nodes finds a difference, once they have heard each other.
    fn differ(one: &Checksum, other: &Checksum) -> [bool; 2] {
        [(one, other), (other, one)]
            .map(|(it, sender)| it.first_difference(&sender.samples(&it.samples(&[]))).is_some())
    }

    #[test]
    fn replicas_differ_exactly_if_an_entry_differs_wherever_they_have_started_and_however_far_they_are() {
        for (one, other, odd) in [
            ((0, 9), (0, 9), 9),
            ((0, 9), (0, 5), 1),
            ((0, 900), (70, 500), 71),
            ((30, 900), (70, 500), 500),
            ((0, 60_000), (70, 30_000), 4097),
            ((0, 60_000), (0, 30_000), 1),
        ] {
            let ours = checksum(one.0, one.1, None);
            assert_eq!(differ(&ours, &checksum(other.0, other.1, None)), [false; 2], "{one:?} {other:?}");
            assert_eq!(differ(&ours, &checksum(other.0, other.1, Some(odd))), [true; 2], "{one:?} {other:?}");
        }
    }

    #[test]
    fn an_entry_that_only_one_replica_has_applied_is_no_difference() {
        assert_eq!(differ(&checksum(0, 9, Some(9)), &checksum(0, 8, None)), [false; 2]);
        assert_eq!(differ(&checksum(0, 9, Some(3)), &checksum(20, 30, None)), [false; 2]);
    }

    #[test]
    fn a_replica_keeps_and_sends_a_bounded_number_of_checksums() {
        let mut checksum = checksum(0, 2 * RECENT_MAX as Index, None);
        for _ in 0..MARKS_MAX {
            checksum.last += 1;
            checksum.mark();
        }
        assert_eq!((checksum.recent.len(), checksum.marks.len()), (RECENT_MAX, MARKS_MAX));
        let samples = checksum.samples(&[(Index::MAX, 0), (0, 0)]);
        assert!(samples.len() <= quorate_protocol::peer::CHECKSUMS_MAX);
    }
}
