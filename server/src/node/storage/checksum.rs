//! A running checksum of the entries that a node has applied and of what they did, and its earlier values.
//!
//! The checksum is a sum with one term for each entry. It begins with 0 at the start of the log, or at a
//! checkpoint whose entries the node has not summed, such as one from its leader. So two replicas compare by
//! how much it has grown between two indexes, and replicas with equal entries can never seem to differ.
//!
//! The lower half of a term is the entry's own checksum. The upper half has
//! the entry's result, and the store's numbers of keys and bytes after it. Any change of the terms needs a new
//! version of the protocol and of the file `checksum`.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;
use quorate_protocol::extension::WriteResult;
use quorate_protocol::region::Outcome;

use crate::storage::directory::MARKS_MAX;
use crate::storage::store::{Applied, Done, Store};

/// The checksum is remembered at this number of the latest indexes.
const RECENT_MAX: usize = 1 << 14;

/// The checksum is also remembered at each multiple of this index, so that replicas that are far apart can compare.
const MARK_EVERY: Index = 1 << 12;

/// The running checksum of a node.
#[derive(Debug)]
pub(crate) struct Checksum {
    /// The last applied entry, and the checksum there.
    last: Index,
    sum: u64,
    /// The checksum at the indexes just before `last`.
    recent: VecDeque<u64>,
    /// The checksum at some earlier indexes, and where it begins. The oldest are forgotten after
    /// 67 million entries.
    checksum_by_index: BTreeMap<Index, u64>,
}

impl Checksum {
    /// Begins a checksum of the entries after `index`.
    pub(crate) fn after(index: Index) -> Self {
        Self { last: index, sum: 0, recent: VecDeque::new(), checksum_by_index: [(index, 0)].into() }
    }

    /// Continues a checksum after `index`, if `checksum_by_index` has that index. Otherwise begins a new one.
    pub(crate) fn resume(index: Index, mut checksum_by_index: BTreeMap<Index, u64>) -> Self {
        checksum_by_index.retain(|marked, _| *marked <= index);
        match checksum_by_index.get(&index) {
            Some(&sum) => Self { sum, checksum_by_index, ..Self::after(index) },
            None => Self::after(index),
        }
    }

    /// Adds the entry that `store` has just applied.
    #[inline]
    pub(crate) fn add(&mut self, entry: &Entry<'_>, applied: &Applied, store: &Store) {
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(self.sum);
        (self.last, self.sum) = (entry.index, self.sum.wrapping_add(summand(entry, applied, store)));
        if self.last.is_multiple_of(MARK_EVERY) {
            self.mark();
        }
    }

    /// Remembers the present checksum for long, as another replica may begin its own here. Returns all that are
    /// remembered.
    pub(crate) fn mark(&mut self) -> &BTreeMap<Index, u64> {
        self.checksum_by_index.insert(self.last, self.sum);
        if self.checksum_by_index.len() > MARKS_MAX {
            self.checksum_by_index.pop_first();
        }
        &self.checksum_by_index
    }

    fn at(&self, index: Index) -> Option<u64> {
        let back = usize::try_from(self.last.checked_sub(index)?).ok()?;
        let recent = self.recent.iter().chain([&self.sum]).nth_back(back);
        recent.or_else(|| self.checksum_by_index.get(&index)).copied()
    }

    /// The index after which entries can be compared.
    pub(crate) fn first(&self) -> Index {
        self.checksum_by_index.first_key_value().map_or(self.last, |(index, _)| *index)
    }

    /// The checksum at the indexes that a replica most likely knows, too. `peer_samples` are what it has sent last.
    pub(crate) fn samples(&self, peer_samples: &[(Index, u64)]) -> Vec<(Index, u64)> {
        let first = self.first();
        let within = |(index, _): &(Index, u64)| (*index).clamp(first, self.last);
        let (from, to) =
            (peer_samples.first().map_or(first, within), peer_samples.last().map_or(self.last, within));
        let indexes = [first, from, from.next_multiple_of(MARK_EVERY), to - to % MARK_EVERY, to, self.last];
        let known = indexes.into_iter().filter_map(|index| Some((index, self.at(index)?)));
        known.collect::<BTreeMap<_, _>>().into_iter().collect()
    }

    /// The last of a replica's samples at which this node knows its own checksum; 0 if there is none.
    pub(crate) fn last_in_common(&self, peer_samples: &[(Index, u64)]) -> Index {
        peer_samples.iter().map(|(index, _)| *index).rfind(|index| self.at(*index).is_some()).unwrap_or(0)
    }

    /// The first of a replica's samples up to which it differs from this node.
    pub(crate) fn first_difference(&self, peer_samples: &[(Index, u64)]) -> Option<Index> {
        let mut offsets =
            peer_samples.iter().filter_map(|(index, sum)| Some((*index, sum.wrapping_sub(self.at(*index)?))));
        let (_, first) = offsets.next()?;
        offsets.find(|(_, offset)| *offset != first).map(|(index, _)| index)
    }
}

#[inline]
fn summand(entry: &Entry<'_>, applied: &Applied, store: &Store) -> u64 {
    let result = match applied {
        Applied::Written(WriteResult::Applied { existed }) => *existed,
        other => result_fingerprint(other),
    };
    let effect = store.bytes() as u32 ^ (store.keys() as u32).rotate_left(20) ^ result.rotate_left(10);
    // With another odd factor for each entry, two opposite errors do not cancel.
    u64::from(effect.wrapping_mul(entry.checksum() | 1)) << 32 | u64::from(entry.checksum())
}

/// A number that tells results apart.
fn result_fingerprint(applied: &Applied) -> u32 {
    let (kind, detail): (u32, u64) = match *applied {
        Applied::Written(result) | Applied::Repeated(Done { result, .. }) => match result {
            WriteResult::Applied { existed } => (0, existed.into()),
            WriteResult::ConditionFailed { step, revision } => {
                (1, u64::from(step) << 48 ^ revision.unwrap_or(0))
            }
            WriteResult::Counted(sum) => (2, sum as u64),
            _ => (3, 0),
        },
        Applied::Refused(_) => (4, 0),
        Applied::Region(Outcome::Merged(position)) => (5, position),
        Applied::Region(outcome) => (6, (outcome == Outcome::Done).into()),
        Applied::Nothing | Applied::Admitted(_) | Applied::Stepped { .. } => (7, 0),
    };
    kind << 29 ^ (detail >> 32 ^ detail) as u32
}

#[cfg(test)]
mod tests {
    use quorate_protocol::entry::{self, Payload};
    use quorate_protocol::request::{Mutation, Write};

    use super::*;

    /// The checksum of a node that has started after `first`, and has applied all entries up to `last`. The one at
    /// `odd` differs from that of other nodes.
    fn checksum(first: Index, last: Index, odd: Option<Index>) -> Checksum {
        let (mut checksum, mut bytes) = (Checksum::after(first), Vec::new());
        let store = Store::default();
        for index in first + 1..=last {
            bytes.clear();
            let payload = if odd == Some(index) { Payload::OpenSession } else { Payload::Noop };
            entry::encode(1, index, &payload, &mut bytes);
            checksum.add(&Entry::parse(&bytes).unwrap(), &Applied::Nothing, &store);
        }
        checksum
    }

    /// Whether each of two nodes finds a difference, once they have heard each other.
    fn differ(one: &Checksum, other: &Checksum) -> [bool; 2] {
        [(one, other), (other, one)].map(|(receiver, sender)| {
            receiver.first_difference(&sender.samples(&receiver.samples(&[]))).is_some()
        })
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
            let reference = checksum(one.0, one.1, None);
            assert_eq!(
                differ(&reference, &checksum(other.0, other.1, None)),
                [false; 2],
                "{one:?} {other:?}"
            );
            assert_eq!(
                differ(&reference, &checksum(other.0, other.1, Some(odd))),
                [true; 2],
                "{one:?} {other:?}"
            );
        }
    }

    #[test]
    fn the_terms_are_those_that_other_releases_sum() {
        let (mut bytes, mut store) = (Vec::new(), Store::default());
        let write = Write::One(Mutation::Set { key: b"key", value: b"value" });
        entry::encode(1, 1, &Payload::Write { session: None, write }, &mut bytes);
        let entry = Entry::parse(&bytes).unwrap();
        let results = [
            store.apply_entry(&entry).unwrap(),
            Applied::Written(WriteResult::ConditionFailed { step: 1, revision: Some(2) }),
            Applied::Written(WriteResult::Counted(-3)),
            Applied::Nothing,
        ];
        let terms = results.map(|applied| summand(&entry, &applied, &store));
        assert_eq!(terms.map(|term| term as u32), [entry.checksum(); 4]);
        assert_eq!(terms.map(|term| term >> 32), [505175480, 3510628664, 537251000, 1233477176]);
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
        assert_eq!((checksum.recent.len(), checksum.checksum_by_index.len()), (RECENT_MAX, MARKS_MAX));
        let samples = checksum.samples(&[(Index::MAX, 0), (0, 0)]);
        assert!(samples.len() <= quorate_protocol::peer::CHECKSUMS_MAX);
    }
}
