//! The ordered index: the addresses of all records, sorted by key.
//!
//! The addresses are in leaves, and a small tree finds the leaf for a key. Only that tree has copies of keys, one
//! for each leaf. A record knows its leaf. So only a new key is compared with others; one that moves or is removed
//! is found by its address.
//!
//! # Invariants
//!
//! - A leaf has the keys from its start to the next leaf's. The first leaf starts at the empty key.
//! - A leaf is empty only if there is no other.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::Range;

use super::leaf::{LEAF_KEYS_MAX, Leaf, Slot};
use super::pool::Pool;
use super::records::{Address, Moved, Records};

/// Neighbours are merged if they have at most this many keys together. So a merge is not soon followed by a split.
const MERGED_KEYS_MAX: usize = LEAF_KEYS_MAX / 4 * 3;

/// A leaf that takes keys from a full neighbour is filled to this many keys. The remaining slots are for keys that
/// arrive out of order.
const FILLED_KEYS: usize = LEAF_KEYS_MAX - 8;

/// A shrinking leaf looks at its neighbours whenever its number of keys is a multiple of this.
const MERGE_STEP_KEYS: usize = 16;

/// A scan loads this many records at once.
const GROUP_KEYS: usize = 16;

/// The memory of this index for each key, if leaves are about 70 % full, as keys in random order leave them. Full leaves
/// take 7 bytes for each key, and half-full ones take 14.
pub(in crate::store) const ORDER_KEY_BYTES: u64 = 10;

/// The lowest key that a leaf may have. It sorts as the key does, but mostly by a comparison of two numbers.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Start {
    /// The first 16 bytes, filled up with zeros.
    head: (u64, u64),
    head_bytes: u8,
    tail: Box<[u8]>,
}

impl Start {
    fn of(key: &[u8]) -> Self {
        let mut bytes = [0; 16];
        let (head, tail) = key.split_at(key.len().min(bytes.len()));
        bytes[..head.len()].copy_from_slice(head);
        let number = u128::from_be_bytes(bytes);
        Self { head: ((number >> 64) as u64, number as u64), head_bytes: head.len() as u8, tail: tail.into() }
    }
}

#[derive(Debug)]
pub(super) struct Order {
    /// The number of each leaf, by its start.
    starts: BTreeMap<Start, u32>,
    leaves: Pool<(Start, Leaf)>,
    /// The number of the last leaf.
    last: u32,
}

impl Default for Order {
    fn default() -> Self {
        let mut order = Self { starts: BTreeMap::new(), leaves: Pool::default(), last: 0 };
        order.last = order.add_leaf(b"");
        order
    }
}

impl Order {
    /// Whether a key sorts after all others.
    #[inline]
    pub(super) fn is_beyond(&self, records: &Records, key: &[u8]) -> bool {
        self.slots(self.last).last().is_none_or(|last| records.key(last.address) < key)
    }

    /// Adds a record whose key [is beyond](Self::is_beyond) all others. Ascending keys leave full leaves.
    pub(super) fn push(&mut self, records: &mut Records, key: &[u8], address: Address) {
        if self.slots(self.last).len() == LEAF_KEYS_MAX {
            self.last = self.add_leaf(key);
        }
        self.leaf_mut(self.last).push(records, key, address);
        records.set_leaf(address, self.last);
    }

    /// Adds a record whose key is new.
    pub(super) fn insert(&mut self, records: &mut Records, key: &[u8], address: Address) {
        if self.is_beyond(records, key) {
            return self.push(records, key, address);
        }
        let mut leaf = self.leaf_for(key);
        if self.slots(leaf).len() == LEAF_KEYS_MAX {
            self.make_room(records, leaf);
            leaf = self.leaf_for(key);
        }
        self.leaf_mut(leaf).insert(records, key, address);
        records.set_leaf(address, leaf);
    }

    /// Updates the address of a moved record in `leaf`.
    pub(super) fn follow(&mut self, leaf: u32, moved: Moved) {
        self.leaf_mut(leaf).follow(moved);
    }

    pub(super) fn remove(&mut self, records: &mut Records, address: Address) {
        let leaf = records.leaf(address);
        self.leaf_mut(leaf).remove(address);
        let keys = self.slots(leaf).len();
        if keys <= LEAF_KEYS_MAX / 2 && keys.is_multiple_of(MERGE_STEP_KEYS) {
            self.maybe_merge(records, leaf);
        }
    }

    /// Loads these leaves into the processor's caches: first their lengths, then their slots.
    pub(super) fn look_ahead(&self, leaves: &[u32]) {
        let leaves = leaves.iter().map(|leaf| self.leaf(*leaf));
        black_box(leaves.clone().fold(0, |all, leaf| all | leaf.slots().len()));
        leaves.for_each(Leaf::look_ahead);
    }

    /// The records from `start` on.
    pub(super) fn ascending<'a>(
        &'a self,
        records: &'a Records,
        start: &[u8],
    ) -> impl Iterator<Item = Address> + use<'a> {
        let first = self.leaf(self.leaf_for(start));
        let later = self.leaves_between(Excluded(&Start::of(start)), Unbounded).map(|leaf| self.slots(leaf));
        let leaves = [&first.slots()[first.count_before(records, start)..]].into_iter().chain(later);
        leaves
            .flat_map(|slots| slots.chunks(GROUP_KEYS))
            .flat_map(|group| prefetched_addresses(records, group))
    }

    /// The records before `end`, or all records if `end` is `None`, from the last to the first.
    pub(super) fn descending<'a>(
        &'a self,
        records: &'a Records,
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = Address> + use<'a> {
        let mut leaves =
            self.leaves_between(Unbounded, end.map(Start::of).as_ref().map_or(Unbounded, Included)).rev();
        let last = self.leaf(leaves.next().expect("the first leaf starts at the empty key"));
        let last = end.map_or(last.slots(), |end| &last.slots()[..last.count_before(records, end)]);
        let leaves = [last].into_iter().chain(leaves.map(|leaf| self.slots(leaf)));
        leaves
            .flat_map(|slots| slots.rchunks(GROUP_KEYS))
            .flat_map(|group| prefetched_addresses(records, group).rev())
    }

    fn leaf(&self, leaf: u32) -> &Leaf {
        &self.leaves[leaf].1
    }

    fn leaf_mut(&mut self, leaf: u32) -> &mut Leaf {
        &mut self.leaves[leaf].1
    }

    fn slots(&self, leaf: u32) -> &[Slot] {
        self.leaf(leaf).slots()
    }

    /// The leaves that start between two keys.
    fn leaves_between<'a>(
        &'a self,
        from: Bound<&Start>,
        to: Bound<&Start>,
    ) -> impl DoubleEndedIterator<Item = u32> + use<'a> {
        self.starts.range((from, to)).map(|(_, leaf)| *leaf)
    }

    fn leaf_for(&self, key: &[u8]) -> u32 {
        let mut leaves = self.leaves_between(Unbounded, Included(&Start::of(key)));
        leaves.next_back().expect("the first leaf starts at the empty key")
    }

    fn add_leaf(&mut self, start: &[u8]) -> u32 {
        let number = self.leaves.insert((Start::of(start), Leaf::default()));
        self.starts.insert(Start::of(start), number);
        number
    }

    /// Passes the first keys of a full leaf to the leaf before it, or else splits it. With splits alone, keys that
    /// come almost in order would leave all leaves half full.
    fn make_room(&mut self, records: &mut Records, leaf: u32) {
        let before = self.leaves_between(Unbounded, Excluded(&self.leaves[leaf].0)).next_back();
        if let Some(before) = before.filter(|before| self.slots(*before).len() <= MERGED_KEYS_MAX) {
            self.hand_over(records, leaf, 0..FILLED_KEYS - self.slots(before).len(), before);
            let start = records.key(self.slots(leaf)[0].address);
            self.starts.remove(&std::mem::replace(&mut self.leaves[leaf].0, Start::of(start)));
            self.starts.insert(Start::of(start), leaf);
        } else {
            let half = LEAF_KEYS_MAX / 2;
            let new = self.add_leaf(records.key(self.slots(leaf)[half].address));
            self.hand_over(records, leaf, half..LEAF_KEYS_MAX, new);
            self.replace_last(leaf, new);
        }
    }

    /// Merges a leaf with a neighbour, if it is empty or both are small.
    fn maybe_merge(&mut self, records: &mut Records, leaf: u32) {
        let (start, keys) = (&self.leaves[leaf].0, self.slots(leaf).len());
        let fits = |other: &u32| keys == 0 || keys + self.slots(*other).len() <= MERGED_KEYS_MAX;
        let before = self.leaves_between(Unbounded, Excluded(start)).next_back().filter(fits);
        let after = || self.leaves_between(Excluded(start), Unbounded).next().filter(fits);
        let pair = before.map(|before| (before, leaf)).or_else(|| Some((leaf, after()?)));
        let Some((left, right)) = pair else { return };
        self.hand_over(records, right, 0..self.slots(right).len(), left);
        self.replace_last(right, left);
        self.starts.remove(&self.leaves.remove(right).0);
    }

    /// Moves the first or the last slots of the leaf `from` to the end of the leaf `to`.
    fn hand_over(&mut self, records: &mut Records, from: u32, slots: Range<usize>, to: u32) {
        let mut source = std::mem::take(&mut self.leaves[from].1);
        source.slots()[slots.clone()].iter().for_each(|slot| records.set_leaf(slot.address, to));
        source.hand_over(records, slots, &mut self.leaves[to].1);
        self.leaves[from].1 = source;
    }

    fn replace_last(&mut self, old: u32, new: u32) {
        if self.last == old {
            self.last = new;
        }
    }

    /// Checks the invariants, and returns the number of leaves.
    #[cfg(test)]
    pub(super) fn check(&self, records: &Records) -> usize {
        assert_eq!(self.starts.len(), self.leaves.len());
        assert_eq!(self.starts.values().next_back(), Some(&self.last));
        for (start, &number) in &self.starts {
            let (leaf_start, leaf) = &self.leaves[number];
            leaf.check(records);
            assert!(leaf_start == start && (!leaf.slots().is_empty() || self.leaves.len() == 1));
            for &Slot { address, .. } in leaf.slots() {
                assert_eq!((records.leaf(address), self.leaf_for(records.key(address))), (number, number));
            }
        }
        self.leaves.len()
    }
}

fn prefetched_addresses<'a>(
    records: &Records,
    group: &'a [Slot],
) -> impl DoubleEndedIterator<Item = Address> + use<'a> {
    let addresses = group.iter().map(|slot| slot.address);
    records.look_ahead(addresses.clone());
    addresses
}
