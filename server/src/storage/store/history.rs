//! The latest changes to keys, kept for clients that watch keys.
//!
//! The history records effects, not entries: a key received a value, was deleted, or has expired. A failed compare-and-set
//! and the deletion of an absent key have no effect, so they are left out. The records are stored in chunks,
//! one after the other:
//!
//! ```text
//!  0   8   entry          u64 LE
//!  8   4   key length     u32 LE
//! 12   4   value length   u32 LE; with bit 31 if it includes attributes; or `DELETED` or `EXPIRED`
//! 16   …   key, value
//! ```
//!
//! Recording a change copies its bytes and allocates no memory: once all chunks are in use, the oldest one is
//! reused as the newest. Each watch keeps its own position, a [`Cursor`]. If a watch is too slow, the history
//! no longer has its next changes: see [`History::has`].
//!
//! # Invariants
//!
//! - The history contains all changes by entries after [`oldest`](History::oldest). It may lack changes by
//!   earlier entries.
//! - All changes of one entry are in the same chunk.
//! - The total size of the chunks never exceeds the limit. All chunks have the same size, except those for a
//!   single large entry.

use std::collections::VecDeque;

use quorate_protocol::extension::{Change, Event, Record};
use quorate_protocol::{Index, limits};

use super::map::touch;
use super::stored::{attributes, unpack};

/// The history is stored in chunks of this size in bytes, or of a quarter of the history's limit if that is
/// less.
const CHUNK_BYTES: usize = 64 << 10;

const HEADER_BYTES: usize = 16;

/// Special values of a record's length field, which mark its key as deleted or expired.
const DELETED: u32 = u32::MAX;
const EXPIRED: u32 = u32::MAX - 1;

const HAS_ATTRIBUTES: u32 = 1 << 31;

/// The latest changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    chunks: VecDeque<Chunk>,
    /// The number of the first chunk. Chunks are numbered consecutively.
    first_number: u64,
    /// The total size of the chunks in bytes.
    bytes: usize,
    bytes_max: usize,
    oldest: Index,
}

#[derive(Debug)]
struct Chunk {
    /// The recorded changes, followed by free space.
    bytes: Box<[u8]>,
    /// The size of the recorded changes in bytes.
    used: usize,
    /// The last entry with changes in this chunk or in an earlier one.
    last: Index,
}

impl Chunk {
    #[inline]
    fn push(&mut self, part: &[u8]) {
        self.bytes[self.used..][..part.len()].copy_from_slice(part);
        self.used += part.len();
    }
}

/// The position up to which a watch has read the history. It is valid only for the history that returned it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    chunk: u64,
    offset: usize,
}

impl History {
    /// The most bytes of changes that one entry may have, because a watch gets them in one message. Only a write that
    /// meets megabytes of due keys can have more, or one that renews values which have grown since the leader took it.
    /// Such an entry empties the history.
    pub(crate) const ENTRY_BYTES_MAX: usize = limits::READ_BYTES_MAX;

    /// Creates a history for the changes after entry `applied`, of up to `bytes_max` bytes; 0 disables it.
    pub(super) fn new(applied: Index, bytes_max: usize) -> Self {
        Self { bytes_max, oldest: applied, ..Self::default() }
    }

    /// Starts an empty history after entry `applied`, because a checkpoint was loaded. The changes between
    /// the store's earlier state and the checkpoint are unknown.
    pub(super) fn begin_after(&mut self, applied: Index) {
        *self = Self::new(applied, self.bytes_max);
    }

    /// Marks the changes up to entry `index` as lost, so that no watch can begin or continue before that entry.
    pub(super) fn forget_through(&mut self, index: Index) {
        self.oldest = self.oldest.max(index);
    }

    /// Whether the history is enabled.
    pub(crate) fn is_kept(&self) -> bool {
        self.bytes_max > 0
    }

    /// The history contains all changes of entries after this one.
    pub(crate) fn oldest(&self) -> Index {
        self.oldest
    }

    /// The memory of the history in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn record_bytes(key: &[u8], value_bytes: usize) -> usize {
        HEADER_BYTES + key.len() + value_bytes
    }

    /// Makes room for the changes of entry `index`, which take up to `needed` bytes.
    #[inline]
    pub(super) fn make_room(&mut self, index: Index, needed: usize) {
        match self.chunks.back() {
            Some(chunk) if chunk.bytes.len() - chunk.used >= needed => {}
            _ => self.add_chunk(index, needed),
        }
    }

    /// Adds a chunk with room for `needed` bytes of entry `index`, and removes the oldest chunks to make
    /// space. If the entry alone exceeds a limit, the history drops everything up to and including that
    /// entry.
    fn add_chunk(&mut self, index: Index, needed: usize) {
        let capacity = CHUNK_BYTES.min(self.bytes_max / 4).max(needed);
        let mut freed = None;
        let bytes_max = if needed <= Self::ENTRY_BYTES_MAX { self.bytes_max } else { 0 };
        while self.bytes + capacity > bytes_max
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.first_number += 1;
            self.bytes -= chunk.bytes.len();
            self.oldest = self.oldest.max(chunk.last);
            freed = Some(chunk.bytes);
        }
        if self.bytes + capacity > bytes_max {
            self.oldest = index;
            self.first_number += 1; // A reader that waits at the first chunk notices the gap.
            return;
        }
        let freed = freed.filter(|freed| freed.len() == capacity);
        let bytes = freed.unwrap_or_else(|| vec![0; capacity].into_boxed_slice());
        self.bytes += capacity;
        let last = self.chunks.back().map_or(self.oldest, |chunk| chunk.last);
        self.chunks.push_back(Chunk { bytes, used: 0, last });
    }

    /// Records what an entry did to a key. [`make_room`](Self::make_room) must have been called for
    /// that entry.
    #[inline(always)]
    pub(super) fn record(&mut self, index: Index, key: &[u8], event: Event<'_>) {
        if index <= self.oldest || !self.is_kept() {
            return; // The history is disabled, or this entry is too large for it.
        }
        let Some(chunk) = self.chunks.back_mut() else { return };
        let (value, attributes, value_bytes): (&[u8], _, _) = match event {
            Event::Set { kind, deadline, value } => {
                match attributes(&Record { revision: index, kind, deadline, value }) {
                    None => (value, None, value.len() as u32),
                    Some(attributes) => {
                        (value, Some(attributes), (value.len() + attributes.len()) as u32 | HAS_ATTRIBUTES)
                    }
                }
            }
            Event::Expired => (&[], None, EXPIRED),
            _ => (&[], None, DELETED),
        };
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&index.to_le_bytes());
        header[8..12].copy_from_slice(&(key.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&value_bytes.to_le_bytes());
        chunk.push(&header);
        chunk.push(key);
        chunk.push(value);
        if let Some(attributes) = attributes {
            chunk.push(&attributes);
        }
        chunk.last = index;
    }

    /// Prefetches the memory for the next `bytes` bytes of changes into the processor's caches.
    pub(super) fn look_ahead(&self, bytes: usize) {
        if let Some(chunk) = self.chunks.back() {
            touch(&chunk.bytes[chunk.used..], bytes);
        }
    }

    /// The position of the first change after entry `after`; `None` if the history has already removed some
    /// of the later changes.
    pub(crate) fn seek(&self, after: Index) -> Option<Cursor> {
        if after < self.oldest {
            return None;
        }
        // Even if no chunk has a later change yet, the search starts in the last one, because later changes
        // are added there.
        let before = self.chunks.partition_point(|chunk| chunk.last <= after);
        let before = before.min(self.chunks.len().saturating_sub(1));
        let mut cursor = Cursor { chunk: self.first_number + before as u64, offset: 0 };
        while let Some((change, next)) = self.read(cursor)
            && change.index <= after
        {
            cursor = next;
        }
        Some(cursor)
    }

    /// Whether the history still has all changes after a cursor.
    pub(crate) fn has(&self, cursor: Cursor) -> bool {
        cursor.chunk >= self.first_number
    }

    /// The next change after a cursor, and the cursor after that change; `None` if there is no further change
    /// yet.
    pub(crate) fn read(&self, mut cursor: Cursor) -> Option<(Change<'_>, Cursor)> {
        loop {
            let at = cursor.chunk.checked_sub(self.first_number)? as usize;
            let Chunk { bytes, used, .. } = self.chunks.get(at)?;
            if let Some((change, bytes)) = decode(&bytes[cursor.offset..*used]) {
                return Some((change, Cursor { offset: cursor.offset + bytes, ..cursor }));
            }
            if at + 1 == self.chunks.len() {
                return None; // More changes may follow later.
            }
            cursor = Cursor { chunk: cursor.chunk + 1, offset: 0 };
        }
    }
}

/// Decodes the first change, and returns it with its size in bytes; `None` if `records` is empty.
fn decode(records: &[u8]) -> Option<(Change<'_>, usize)> {
    let (header, rest) = records.split_first_chunk::<HEADER_BYTES>()?;
    let (index, lengths) = header.split_first_chunk::<8>()?;
    let (key_bytes, value_bytes) = lengths.split_first_chunk::<4>()?;
    let (key_bytes, value_bytes) =
        (u32::from_le_bytes(*key_bytes), u32::from_le_bytes(value_bytes.try_into().ok()?));
    let (key, rest) = rest.split_at(key_bytes as usize);
    let index = Index::from_le_bytes(*index);
    let (event, value_bytes) = match value_bytes {
        DELETED => (Event::Deleted, 0),
        EXPIRED => (Event::Expired, 0),
        _ => {
            let bytes = &rest[..(value_bytes & !HAS_ATTRIBUTES) as usize];
            let Record { kind, deadline, value, .. } =
                unpack(index, bytes, value_bytes & HAS_ATTRIBUTES != 0);
            (Event::Set { kind, deadline, value }, bytes.len())
        }
    };
    Some((Change { index, key, event }, History::record_bytes(key, value_bytes)))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::extension::Item;
    use quorate_protocol::request::{Expected, Mutation, Write};

    use super::super::Store;
    use super::*;

    fn store(bytes_max: usize) -> Store {
        let mut store = Store::default();
        store.keep_history(bytes_max);
        store
    }

    fn set<'a>(key: &'a str, value: &'a [u8]) -> Mutation<'a> {
        Mutation::Set { key: key.as_bytes(), value }
    }

    fn delete(key: &str) -> Mutation<'_> {
        Mutation::Delete { key: key.as_bytes() }
    }

    /// A change: the entry's index, the key, and the length of the value.
    type Shown = (Index, String, Option<usize>);

    /// The changes after a cursor, and the cursor after them.
    fn rest(history: &History, mut cursor: Cursor) -> (Vec<Shown>, Cursor) {
        let mut found = Vec::new();
        while let Some((change, next)) = history.read(cursor) {
            let key = String::from_utf8_lossy(change.key).into_owned();
            found.push((
                change.index,
                key,
                quorate_protocol::response::Change::from(change).value.map(|value| value.0.len()),
            ));
            cursor = next;
        }
        (found, cursor)
    }

    fn behind(store: &Store, after: Index) -> Vec<Shown> {
        rest(store.history(), store.history().seek(after).expect("it is kept")).0
    }

    #[test]
    fn what_an_entry_did_is_there_and_what_came_to_nothing_is_not() {
        let mut store = store(1 << 20);
        store.apply(1, &Write::One(set("a", b"1")));
        store.apply(3, &Write::One(delete("absent")));
        let cas = |expected| Mutation::CompareAndSet { key: b"a", expected, value: b"22" };
        store.apply(4, &Write::One(cas(Expected::Absent)));
        store.apply(5, &Write::One(cas(Expected::Revision(1))));
        store.apply(6, &Write::Batch(vec![set("b", b"3"), delete("a"), delete("a"), set("c", b"")]));
        store.apply(7, &Write::Batch(vec![set("d", b"3"), cas(Expected::Revision(9))]));
        let change = |index, key: &str, value| (index, key.to_owned(), value);
        let all = [
            change(1, "a", Some(1)),
            change(5, "a", Some(2)),
            change(6, "b", Some(1)),
            change(6, "a", None),
            change(6, "c", Some(0)),
        ];
        assert_eq!(behind(&store, 0), all);
        assert_eq!(behind(&store, 1), all[1..]);
        assert_eq!(behind(&store, 4), all[1..]);
        assert_eq!(behind(&store, 5), all[2..]);
        assert_eq!(behind(&store, 9), []);
    }

    #[test]
    fn the_oldest_changes_go_and_whoever_stood_before_them_notices() {
        let mut store = store(8 << 10);
        let start = store.history().seek(0).unwrap();
        let mut follows = start;
        for index in 1..=1000 {
            store.apply(index, &Write::One(set("key", &[7; 100])));
            assert!(store.history().bytes() <= 8 << 10, "entry {index}");
            let (found, next) = rest(store.history(), follows);
            assert_eq!(
                found,
                [(index, "key".to_owned(), Some(100))],
                "a reader that keeps up misses nothing"
            );
            follows = next;
        }
        let oldest = store.history().oldest();
        assert!((900..1000).contains(&oldest) && !store.history().has(start));
        assert_eq!(store.history().seek(oldest - 1), None);
        let kept: Vec<_> = behind(&store, oldest).into_iter().map(|(index, ..)| index).collect();
        assert_eq!(kept, (oldest + 1..=1000).collect::<Vec<_>>());
    }

    #[test]
    fn whoever_finds_his_place_behind_everything_gets_what_comes() {
        for bytes_max in [600, 8 << 10] {
            let mut store = store(bytes_max);
            for index in 1..=200 {
                let cursor = store.history().seek(index - 1).expect("no later change is gone");
                store.apply(index, &Write::Batch(vec![delete("absent"); 1 + index as usize % 3]));
                assert_eq!(rest(store.history(), cursor).0, []);
                store.apply(1000 * index, &Write::One(set("key", &[7; 50])));
                let found = rest(store.history(), cursor).0;
                assert_eq!(found, [(1000 * index, "key".to_owned(), Some(50))]);
                store.restored(index);
            }
        }
    }

    #[test]
    fn whoever_waits_where_nothing_is_kept_notices_a_change_that_is_too_large() {
        let mut store = store(600);
        for index in (1..=9).step_by(3) {
            let waits = store.history().seek(index - 1).expect("no later change is gone");
            store.apply(index, &Write::One(set("key", &[7; 700])));
            assert!(!store.history().has(waits), "entry {index} is not there");
            let waits = store.history().seek(index).expect("changes after that are kept");
            store.apply(index + 1, &Write::One(set("key", &[7; 50])));
            assert_eq!(rest(store.history(), waits).0, [(index + 1, "key".to_owned(), Some(50))]);
            store.apply(index + 2, &Write::One(set("key", &[7; 700])));
        }
    }

    #[test]
    fn entries_are_kept_whole_or_not_at_all_whatever_their_sizes() {
        let mut store = store(8 << 10);
        let mut random = 7_u64;
        for index in 1..=3000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let count = 1 + (random >> 33) as usize % 5;
            let value = vec![1; (random >> 40) as usize % 4000];
            let keys: Vec<_> = (0..count).map(|key| format!("{key}")).collect();
            store.apply(index, &Write::Batch(keys.iter().map(|key| set(key, &value)).collect()));
            let history = store.history();
            assert!(history.bytes() <= 8 << 10);
            let kept = behind(&store, history.oldest());
            let of_last = kept.iter().filter(|(at, ..)| *at == index).count();
            assert_eq!(of_last, if history.oldest() == index { 0 } else { count }, "entry {index}");
            let whole = kept.chunk_by(|one, other| one.0 == other.0).map(|changes| changes[0].0);
            assert!(whole.eq(history.oldest() + 1..=index), "entry {index}: {kept:?}");
        }
    }

    #[test]
    fn a_history_begins_behind_what_was_restored_and_is_not_kept_unless_asked_for() {
        let mut store = Store::default();
        store.restore(Item::plain(b"a", 3, b"1"));
        store.restored(5);
        store.apply(6, &Write::One(set("a", b"2")));
        assert!(!store.history().is_kept() && store.history().bytes() == 0);
        store.keep_history(1 << 20);
        assert_eq!((store.history().oldest(), store.history().seek(5)), (6, None));
        store.apply(7, &Write::One(delete("a")));
        assert_eq!(behind(&store, 6), [(7, "a".to_owned(), None)]);
        store.restored(9);
        assert_eq!((store.history().oldest(), behind(&store, 9).len()), (9, 0));
    }
}
