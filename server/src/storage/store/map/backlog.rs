//! The new keys of a replay, which are sorted once instead of being searched for one by one.
//!
//! In place of a leaf's number, such a record has its *ticket*, by which it is found here if it moves or is removed.
//! A key takes 12 bytes here and none in a leaf, so a start needs hardly more memory than the running node.

use std::iter;

use super::AHEAD;
use super::leaf::common_bytes;
use super::records::{Address, Records};
use super::release::Extent;
use super::starts::head;

/// A ticket is a record's place plus this. All leaves have lower numbers.
pub(super) const TICKET_MIN: u32 = 1 << 31;

/// A backlog with this many keys is sorted before the replay goes on.
const BACKLOG_KEYS_MAX: usize = if cfg!(test) { 2000 } else { 1 << 26 };

/// The memory of sorted keys goes back to the system in steps of this many keys.
const RELEASE_STEP_KEYS: usize = 1 << 14;

#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
struct Entry {
    /// A part of the key while sorting, so that comparisons read no records.
    rank: u64,
    address: Address,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: Vec<Entry>,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == BACKLOG_KEYS_MAX
    }

    pub(super) fn push(&mut self, records: &mut Records, address: Address) {
        records.set_leaf(address, TICKET_MIN + self.len() as u32);
        self.entries.push(Entry { rank: 0, address });
    }

    /// Updates the address of a moved record.
    pub(super) fn follow(&mut self, ticket: u32, to: Address) {
        self.entries[(ticket - TICKET_MIN) as usize].address = to;
    }

    pub(super) fn remove(&mut self, records: &mut Records, ticket: u32) {
        let at = (ticket - TICKET_MIN) as usize;
        self.entries.swap_remove(at);
        if let Some(moved) = self.entries.get(at) {
            records.set_leaf(moved.address, ticket);
        }
    }

    /// The records in the order of their keys. Their memory here is freed as they are taken.
    pub(super) fn into_sorted(self, records: &Records) -> impl Iterator<Item = Address> + use<> {
        let mut entries = Extent::from(self.entries);
        sort(&mut entries, records, 0);
        entries.reverse();
        iter::from_fn(move || {
            let next = entries.pop()?;
            if entries.len().is_multiple_of(RELEASE_STEP_KEYS) {
                entries.release_unused();
            }
            Some(next.address)
        })
    }
}

/// Sorts different keys that agree in their first `skipped` bytes: by the seven bytes after their common prefix, and
/// those that agree in these by a further call.
fn sort(entries: &mut [Entry], records: &Records, skipped: usize) {
    let [first, _, ..] = entries else { return };
    let rest = |entry: &Entry| &records.key(entry.address)[skipped..];
    let mut prefix = rest(first);
    for group in entries.chunks(AHEAD) {
        if !prefix.is_empty() {
            records.prefetch_keys(group.iter().map(|entry| entry.address));
            group.iter().for_each(|entry| prefix = &prefix[..common_bytes(prefix, rest(entry))]);
        }
    }
    for group in entries.chunks_mut(AHEAD) {
        records.prefetch_keys(group.iter().map(|entry| entry.address));
        group.iter_mut().for_each(|entry| entry.rank = rank(&rest(entry)[prefix.len()..]));
    }
    entries.sort_unstable_by_key(|entry| entry.rank);
    for tied in entries.chunk_by_mut(|one, other| one.rank == other.rank).filter(|tied| tied.len() > 1) {
        sort(tied, records, skipped + prefix.len());
    }
}

/// The first seven bytes and their number, which tells a key that ends from one that goes on with zeros.
fn rank(bytes: &[u8]) -> u64 {
    head(bytes, 0) & !0xFF | bytes.len().min(7) as u64
}
