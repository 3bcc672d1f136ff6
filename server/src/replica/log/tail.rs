//! The last entries of the log, kept in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_protocol::{Index, entry, limits};

/// The last entries of the log, in the batches in which they arrived. The log and the messages to followers
/// share these bytes, so they are not copied.
#[derive(Clone, Debug, Default)]
pub struct Tail {
    /// The batches in ascending order, without gaps.
    batches: VecDeque<Batch>,
}

#[derive(Clone, Debug)]
struct Batch {
    first: Index,
    last: Index,
    /// The total size of all earlier entries, including those that are no longer in memory.
    start_offset: u64,
    entries: Bytes,
}

impl Batch {
    /// The entries after `after`, up to and including `through`.
    fn slice(&self, after: Index, through: Index) -> Bytes {
        // Finding an offset parses the entries before it, which a whole batch does not need.
        let start = if after < self.first { 0 } else { self.end_offset_of(after) };
        let end = if through >= self.last { self.entries.len() } else { self.end_offset_of(through) };
        self.entries.slice(start..end)
    }

    /// The offset at which entry `index` ends.
    fn end_offset_of(&self, index: Index) -> usize {
        self.entry_lengths().take((index - self.first + 1) as usize).sum()
    }

    fn entry_lengths(&self) -> impl Iterator<Item = usize> {
        entry::iterate(&self.entries)
            .map(|entry| entry.expect("only checked entries get into the tail").bytes.len())
    }
}

impl Tail {
    /// Adds the entries `first..=last`, which must follow the last entry.
    pub fn push(&mut self, first: Index, last: Index, entries: Bytes) {
        debug_assert!(self.last().is_none_or(|end| end + 1 == first) && first <= last);
        // With running offsets, the size of many batches is a subtraction, and needs no loop over them.
        let start_offset = self.end_offset();
        self.batches.push_back(Batch { first, last, start_offset, entries });
    }

    /// The total size of all entries up to the last one, including those that are no longer in memory.
    fn end_offset(&self) -> u64 {
        self.batches.back().map_or(0, |batch| batch.start_offset + batch.entries.len() as u64)
    }

    /// The size in bytes of all entries in memory.
    fn bytes(&self) -> usize {
        self.batches.front().map_or(0, |first| (self.end_offset() - first.start_offset) as usize)
    }

    /// The first entry in memory.
    pub fn first(&self) -> Option<Index> {
        self.batches.front().map(|batch| batch.first)
    }

    /// The last entry in memory.
    pub fn last(&self) -> Option<Index> {
        self.batches.back().map(|batch| batch.last)
    }

    /// The entries after `after`, up to and including `through`, batch by batch. Each item has the index of
    /// its last entry.
    pub fn range(&self, after: Index, through: Index) -> impl Iterator<Item = (Index, Bytes)> {
        let first_position = self.batches.partition_point(|batch| batch.last <= after);
        self.batches
            .range(first_position..)
            .take_while(move |batch| batch.first <= through)
            .map(move |batch| (batch.last.min(through), batch.slice(after, through)))
    }

    /// Returns entries from the index `from` on, up to the end of their batch, and the index of the last one.
    /// They have at most `bytes_max` bytes, unless the first entry alone is longer. `None` if `from` is not
    /// in memory.
    pub fn run(&self, from: Index, bytes_max: usize) -> Option<(Index, Bytes)> {
        let batch = self.batches.get(self.batches.partition_point(|batch| batch.last < from))?;
        // The batches have no gaps, so such an entry is older than the whole tail.
        if from < batch.first {
            return None;
        }
        let entries = batch.slice(from - 1, batch.last);
        if entries.len() <= bytes_max {
            return Some((batch.last, entries));
        }
        let (last, length) = longest_prefix(&entries, from, bytes_max);
        Some((last, entries.slice(..length)))
    }

    /// The size in bytes of the entries after `index`.
    pub(crate) fn bytes_above(&self, index: Index) -> usize {
        let position = self.batches.partition_point(|batch| batch.last <= index);
        let Some(batch) = self.batches.get(position) else { return 0 };
        let start = if batch.first > index { 0 } else { batch.end_offset_of(index) };
        (self.end_offset() - batch.start_offset) as usize - start
    }

    /// Removes the entries after `after`.
    pub fn truncate(&mut self, after: Index) {
        while let Some(batch) = self.batches.back_mut()
            && batch.last > after
        {
            if batch.first > after {
                self.batches.pop_back();
                continue;
            }
            batch.entries = batch.slice(0, after);
            batch.last = after;
        }
    }

    /// Removes batches up to `through`, oldest first, while the tail holds more than `keep_bytes`.
    pub fn forget(&mut self, through: Index, keep_bytes: usize) {
        // Only whole batches are removed: their entries share one buffer, so removing a part would free nothing.
        while self.bytes() > keep_bytes
            && let Some(batch) = self.batches.front()
            && batch.last <= through
        {
            self.batches.pop_front();
        }
    }
}

/// Finds how many of `entries` fit into `bytes_max` bytes, but takes at least one. Returns the index of the
/// last one taken, and the length of all of them in bytes.
pub(in crate::replica) fn longest_prefix(entries: &[u8], from: Index, bytes_max: usize) -> (Index, usize) {
    let mut last = from;
    let mut length = 0;
    for entry in entry::iterate(entries) {
        let entry = entry.expect("only checked entries are sent");
        // An entry cannot be split, so one that exceeds the limit could otherwise never be sent.
        if length > 0 && length + entry.bytes.len() > bytes_max {
            break;
        }
        last = entry.index;
        length += entry.bytes.len();
    }
    (last, length)
}

const _: () = assert!(limits::APPEND_BYTES_MAX <= limits::PEER_BYTES_MAX);

#[cfg(test)]
mod tests {
    use quorate_protocol::entry::Payload;

    use super::*;

    fn entries(first: Index, last: Index) -> Bytes {
        let mut bytes = Vec::new();
        for index in first..=last {
            entry::encode(1, index, &Payload::Noop, &mut bytes);
        }
        bytes.into()
    }

    fn tail() -> Tail {
        let mut tail = Tail::default();
        for (first, last) in [(3, 5), (6, 6), (7, 10)] {
            tail.push(first, last, entries(first, last));
        }
        tail
    }

    #[test]
    fn a_range_has_exactly_the_entries_asked_for() {
        for after in 2..=10 {
            for through in after..=10 {
                let found: Vec<u8> = tail().range(after, through).flat_map(|(_, run)| run).collect();
                assert_eq!(found, entries(after + 1, through), "{after} {through}");
            }
        }
    }

    #[test]
    fn a_run_is_bounded_but_never_empty() {
        let size = entries(1, 1).len();
        assert_eq!(tail().run(4, 1000), Some((5, entries(4, 5))));
        assert_eq!(tail().run(7, 2 * size), Some((8, entries(7, 8))));
        assert_eq!(tail().run(7, 1), Some((7, entries(7, 7))));
        assert_eq!(tail().run(2, 1000), None);
        assert_eq!(tail().run(11, 1000), None);
    }

    #[test]
    fn truncation_cuts_inside_a_batch_and_keeps_count() {
        for after in 2..=10 {
            let mut tail = tail();
            tail.truncate(after);
            let found: Vec<u8> = tail.range(2, 10).flat_map(|(_, run)| run).collect();
            assert_eq!(found, entries(3, after), "{after}");
            assert_eq!(tail.bytes(), found.len());
        }
    }

    #[test]
    fn only_what_may_go_is_forgotten() {
        let mut tail = tail();
        tail.forget(5, usize::MAX);
        assert_eq!(tail.first(), Some(3));
        tail.forget(8, 0);
        assert_eq!(tail.first(), Some(7));
        assert_eq!(tail.bytes(), entries(7, 10).len());
        for index in 6..=11 {
            assert_eq!(tail.bytes_above(index), entries(index + 1, 10).len(), "{index}");
        }
    }
}
