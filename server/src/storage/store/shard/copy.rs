//! [`SlotCopy`]: reads the keys of the slots that are leaving, while they are written.
//!
//! A cursor walks through the keys in order. If a key changes after the cursor has passed it, the copy notes the
//! key, and a later page has its state at that time. So a key that is written all the time costs one note, and the
//! copy does not depend on how much history the store keeps.
//!
//! Only the leader that has begun the move has a copy. If it is lost, the move is aborted and begins again.
//!
//! The cursor passes the keys of all slots, as an index by slot would cost memory for each key.
//!
//! # Invariant
//!
//! The pages so far, applied in order, give the present state of each key of the slots that the cursor has passed
//! and that is not noted.

use std::collections::BTreeSet;

use quorate_protocol::extension::Write;
use quorate_protocol::limits::{KEY_BYTES_MAX, REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::shard::{Copied, MoveId, Page, Slots};

use crate::storage::store::{Key, Store};
use crate::support::mutant::{Mutant, is_on};

/// A page ends with the key that brings it to this size. Small pages keep the target's iterations short.
const PAGE_BYTES: usize = if cfg!(test) { 256 } else { 128 << 10 };

/// The size limit for a page of noted keys, which changed after the cursor passed them. These pages have to keep up
/// with the writes.
const NOTED_PAGE_BYTES: usize = if cfg!(test) { 256 } else { 512 << 10 };

const _: () = assert!(NOTED_PAGE_BYTES + VALUE_BYTES_MAX + KEY_BYTES_MAX + 1024 < REQUEST_BYTES_MAX);

/// The most keys that are examined for one page.
const PAGE_EXAMINES: usize = 4096;

/// Once the noted keys take this much memory, they get every second page. Until then, the cursor's keys come first, so
/// that busy keys are not copied again and again.
const NOTED_BYTES_URGENT: usize = if cfg!(test) { 256 } else { 8 << 20 };

/// The copy is given up if the noted keys take more memory than this. The client that runs the move is then gone, or
/// too slow for so many slots.
const NOTED_BYTES_MAX: usize = 128 << 20;

#[derive(Debug)]
pub(in crate::storage::store) struct SlotCopy {
    slots: Slots,
    /// The key from which the walk goes on; none once it has passed all.
    next: Option<Key>,
    noted: BTreeSet<Key>,
    noted_bytes: usize,
    /// The last page, in case that its answer was lost. Before the first it has the number `u64::MAX`.
    last: Page,
    /// Whether the leader appends nothing that changes these slots.
    is_held: bool,
}

impl SlotCopy {
    pub(super) fn id(&self) -> MoveId {
        self.last.id
    }

    /// Notes a changed key of the moving slots if the cursor has passed it. Returns false if the notes take too much
    /// memory, so that the copy must be given up.
    #[inline(never)]
    fn note_changed_key(&mut self, key: &[u8]) -> bool {
        let is_passed = self.next.as_deref().is_none_or(|next| key < next);
        if is_passed && self.slots.has_key(key) && self.noted.insert(Key::from(key)) {
            self.noted_bytes += note_bytes(key);
        }
        self.noted_bytes <= NOTED_BYTES_MAX
    }

    #[cold]
    fn is_changed_by(&self, write: &Write<'_>) -> bool {
        write.steps().any(|step| self.slots.has_key(step.key))
    }

    fn read_noted(&mut self, store: &Store) {
        let left_min = self.noted.len().saturating_sub(PAGE_EXAMINES);
        while self.last.bytes.len() < NOTED_PAGE_BYTES
            && self.noted.len() > left_min
            && let Some(key) = self.noted.pop_first()
        {
            self.noted_bytes -= note_bytes(&key);
            self.last.push(&Copied { key: &key, record: store.get(&key) });
        }
    }

    fn scan_next_keys(&mut self, store: &Store) {
        let Some(next) = self.next.take() else { return };
        for (at, item) in store.map.ascending(&next).enumerate() {
            // A full page still passes the keys that were written during the move. Otherwise a queue that grows faster
            // than it is copied would stay ahead of the cursor, and no hold would begin.
            let is_full = self.last.bytes.len() >= PAGE_BYTES;
            if at == PAGE_EXAMINES || is_full && item.record.revision < self.id().number {
                return self.next = Some(Key::from(item.key));
            }
            if is_full {
                self.note_changed_key(item.key);
            } else if self.slots.has_key(item.key) {
                self.last.push(&Copied { key: item.key, record: Some(item.record) });
            }
        }
    }
}

fn note_bytes(key: &[u8]) -> usize {
    2 * size_of::<Key>() + key.len()
}

/// How far a copy has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyProgress {
    /// The move.
    pub id: MoveId,
    /// The number of pages that were read.
    pub pages: u64,
    /// Whether the cursor has passed all keys.
    pub has_walked: bool,
    /// The number of keys that the cursor has passed, and that are still to be read.
    pub noted: usize,
    /// Whether the leader holds back all changes of the slots.
    pub is_held: bool,
}

impl Store {
    /// Begins to copy the slots of the move that this shard has just begun as its source.
    pub fn begin_copy(&mut self) {
        self.copy = self.shard().and_then(|shard| shard.moving()).map(|moving| {
            let last = Page { id: moving.id, number: u64::MAX, bytes: Vec::new() };
            let (slots, noted) = (moving.slots.clone(), BTreeSet::new());
            Box::new(SlotCopy { slots, next: Some(Key::new()), noted, noted_bytes: 0, last, is_held: false })
        });
    }

    /// Tells the copy that a key is about to change.
    #[inline]
    pub(in crate::storage::store) fn note_for_copy(&mut self, key: &[u8]) {
        if self.copy.as_mut().is_some_and(|copy| !copy.note_changed_key(key)) {
            self.end_copy();
        }
    }

    /// Gives up the copy, if there is one.
    #[cold]
    pub(crate) fn end_copy(&mut self) {
        self.copy = None;
    }

    /// How far the copy has come; none if there is no copy.
    pub(crate) fn copy_progress(&self) -> Option<CopyProgress> {
        self.copy.as_ref().map(|copy| CopyProgress {
            id: copy.id(),
            pages: copy.last.number.wrapping_add(1),
            has_walked: copy.next.is_none(),
            noted: copy.noted.len(),
            is_held: copy.is_held,
        })
    }

    /// The page with this number, if it is the next or the last one.
    pub fn read_copy(&mut self, number: u64) -> Option<Page> {
        let mut copy = self.copy.take()?;
        if number == copy.last.number.wrapping_add(1) {
            copy.last.number = number;
            copy.last.bytes.clear();
            match copy.next {
                Some(_) if copy.noted_bytes < NOTED_BYTES_URGENT || number.is_multiple_of(2) => {
                    copy.scan_next_keys(self)
                }
                _ => copy.read_noted(self),
            }
        }
        Some(self.copy.insert(copy).last.clone()).filter(|page| page.number == number)
    }

    /// Records whether the leader holds back all changes of the slots that are being copied.
    pub(crate) fn set_held(&mut self, is_held: bool) {
        self.copy.iter_mut().for_each(|copy| copy.is_held = is_held);
    }

    /// Whether the leader must not append this write now.
    #[inline]
    pub(crate) fn holds_back(&self, write: &Write<'_>) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_held && copy.is_changed_by(write))
    }

    /// Whether the leader may append an entry now that removes this key for its expiry.
    pub(crate) fn may_expire(&self, key: &[u8]) -> bool {
        let is_held = self.copy.as_ref().is_some_and(|copy| copy.is_held && copy.slots.has_key(key));
        self.owns(key) && (!is_held || is_on(Mutant::ExpiryDuringHold))
    }
}
