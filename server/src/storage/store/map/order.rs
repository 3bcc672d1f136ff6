//! The ordered index: the addresses of all records, sorted by key.
//!
//! The addresses are in leaves, and a small tree finds the leaf for a key. Only that tree has copies of keys, one
//! for each leaf. A record knows its leaf. So only a new key is compared with others; one that moves or is removed
//! is found by its address.
//!
//! The search for a new key waits for memory several times in turn. So new keys gather in one extra leaf, the *inbox*,
//! and go to their leaves together, which lets the processor wait for all at once. A scan merges the inbox in.
//! A replay needs no scans, so it keeps its new keys in a [`Backlog`], and sorts them at its end.
//!
//! # Invariants
//!
//! - The inbox has fewer than [`AHEAD`] keys. It is not in the tree, and the following does not apply to it.
//! - A leaf has the keys from its start to the next leaf's, except those in the inbox or the backlog. The first leaf
//!   starts at the empty key.
//! - A leaf is empty only if there is no other.

use std::collections::VecDeque;
use std::hint::black_box;
use std::ops::Range;
use std::{array, iter, mem, slice};

use super::AHEAD;
use super::backlog::{Backlog, TICKET_MIN};
use super::leaf::{LEAF_KEYS_MAX, Leaf, Slot};
use super::pool::Pool;
use super::records::{Address, Moved, Records};
use super::starts::Starts;
use crate::storage::store::Key;

/// The number of the leaf in which new keys gather.
const INBOX: u32 = 0;
const _: () = assert!(AHEAD <= LEAF_KEYS_MAX);

/// If a full inbox goes to at most this many leaves, the keys come almost in order or the map is small. Their leaves
/// are then in the caches, and the inbox would only add work. So the next [`BYPASSING_KEYS`] bypass it.
const CLUSTERED_LEAVES_MAX: usize = AHEAD / 4 * 3;
const BYPASSING_KEYS: usize = if cfg!(test) { 8 } else { 1024 };

/// Neighbours are merged if they have at most this many keys together. So a merge is not soon followed by a split.
const MERGED_KEYS_MAX: usize = LEAF_KEYS_MAX / 4 * 3;

/// A leaf that takes keys from a full neighbour is filled to this many keys. The remaining slots are for keys that
/// arrive out of order.
const FILLED_KEYS: usize = LEAF_KEYS_MAX - 8;

/// A shrinking leaf looks at its neighbours whenever its number of keys is a multiple of this.
const MERGE_STEP_KEYS: usize = 16;

/// From this many keys of a backlog for each leaf, building all leaves again is faster than inserting the keys.
const REBUILD_KEYS_PER_LEAF: usize = 16;

/// A scan loads this many records at once.
const GROUP_KEYS: usize = 16;

/// The memory of this index for each key, if leaves are about 70 % full, as keys in random order leave them. Full leaves
/// take 7 bytes for each key, and half-full ones take 14.
pub(in crate::storage::store) const ORDER_KEY_BYTES: u64 = 10;

#[derive(Debug)]
pub(super) struct Order {
    starts: Starts,
    /// Each leaf with its start.
    leaves: Pool<(Key, Leaf)>,
    /// The number of the last leaf.
    last: u32,
    /// The number of new keys that will still go directly to their leaves.
    bypassing_keys: usize,
    backlog: Backlog,
    /// Whether new keys go to the backlog.
    is_deferred: bool,
}

impl Default for Order {
    fn default() -> Self {
        let mut leaves = Pool::default();
        let [inbox, last] = array::from_fn(|_| leaves.insert((Key::new(), Leaf::default())));
        assert_eq!(inbox, INBOX);
        Self {
            starts: Starts::new(last),
            leaves,
            last,
            bypassing_keys: 0,
            backlog: Backlog::default(),
            is_deferred: false,
        }
    }
}

impl Order {
    /// Whether a key sorts after all others.
    #[inline]
    pub(super) fn is_beyond(&self, records: &Records, key: &[u8]) -> bool {
        debug_assert!(!self.is_deferred);
        self.leaf(self.last).ends_before(records, key) && self.leaf(INBOX).ends_before(records, key)
    }

    /// Adds a record whose key sorts after those of the last leaf. Ascending keys leave full leaves.
    pub(super) fn push(&mut self, records: &mut Records, address: Address) {
        let key = records.key(address);
        if self.leaf(self.last).is_full() {
            self.last = self.add_leaf(key);
        }
        self.leaf_mut(self.last).push(records, key, address);
        records.set_leaf(address, self.last);
    }

    /// Adds a record whose key is new.
    pub(super) fn insert(&mut self, records: &mut Records, key: &[u8], address: Address) {
        if self.leaf(self.last).ends_before(records, key) {
            self.push(records, address);
        } else if self.is_deferred {
            self.backlog.push(records, address);
            if self.backlog.is_full() {
                self.resume(records);
                self.defer();
            }
        } else if self.bypassing_keys > 0 {
            self.bypassing_keys -= 1;
            self.add_to_leaf(records, address);
        } else {
            self.add_to_inbox(records, address);
        }
    }

    #[inline]
    pub(super) fn defer(&mut self) {
        self.is_deferred = true;
    }

    /// Moves the backlog into the leaves.
    pub(super) fn resume(&mut self, records: &mut Records) {
        if !mem::take(&mut self.is_deferred) {
            return;
        }
        let backlog = mem::take(&mut self.backlog);
        if backlog.len() < self.leaves.len() * REBUILD_KEYS_PER_LEAF {
            backlog.into_sorted(records).for_each(|address| self.add_to_inbox(records, address));
        } else {
            self.rebuild(records, backlog);
        }
    }

    /// Merges all keys with a backlog into new leaves. Each old leaf is freed when it has been read.
    fn rebuild(&mut self, records: &mut Records, mut backlog: Backlog) {
        let Self { starts, mut leaves, .. } = mem::take(self);
        leaves[INBOX].1.slots().iter().for_each(|slot| backlog.push(records, slot.address));
        let mut old = Run::new(starts.ascending(b"").flat_map(|leaf| leaves.remove(leaf).1.into_addresses()));
        let mut new = Run::new(backlog.into_sorted(records));
        loop {
            let is_old = match (old.next_key(records), new.next_key(records)) {
                (Some(old), Some(new)) => old < new,
                (old, _) => old.is_some(),
            };
            let Some(address) = (if is_old { old.take() } else { new.take() }) else { return };
            self.push(records, address);
        }
    }

    fn add_to_inbox(&mut self, records: &mut Records, address: Address) {
        let inbox = self.leaf_mut(INBOX);
        inbox.insert(records, records.key(address), address);
        records.set_leaf(address, INBOX);
        if inbox.slots().len() == AHEAD {
            self.empty_inbox(records);
        }
    }

    /// Moves the keys of the full inbox to their leaves. Each step of the search is made for all keys before the next.
    #[inline(never)]
    fn empty_inbox(&mut self, records: &mut Records) {
        let inbox = mem::take(self.leaf_mut(INBOX));
        let addresses: [_; AHEAD] = array::from_fn(|at| inbox.slots()[at].address);
        let keys = addresses.map(|address| records.key(address));
        let leaves = keys.map(|key| self.starts.leaf_for(key)).map(|leaf| *leaf);
        self.look_ahead(&leaves);

        // The keys ascend, and none changes a leaf after its own. So the first key for a leaf finds it as it is now.
        let nearest: [_; AHEAD] = array::from_fn(|at| {
            let (leaf, is_first) = (self.leaf(leaves[at]), at == 0 || leaves[at - 1] != leaves[at]);
            (is_first && !leaf.is_full()).then(|| leaf.nearest_slot(keys[at]))
        });
        let slots: [_; AHEAD] = array::from_fn(|at| Some(self.slots(leaves[at]).get(nearest[at]?)?.address));
        records.prefetch_keys(slots.into_iter().flatten());

        for ((address, leaf), nearest) in addresses.into_iter().zip(leaves).zip(nearest) {
            match nearest {
                Some(nearest) => {
                    self.leaf_mut(leaf).insert_near(records, records.key(address), address, nearest);
                    records.set_leaf(address, leaf);
                }
                None => self.add_to_leaf(records, address),
            }
        }
        if leaves.chunk_by(u32::eq).count() <= CLUSTERED_LEAVES_MAX {
            self.bypassing_keys = BYPASSING_KEYS;
        }
    }

    fn add_to_leaf(&mut self, records: &mut Records, address: Address) {
        let mut leaf = *self.starts.leaf_for(records.key(address));
        if self.leaf(leaf).is_full() {
            self.make_room(records, leaf);
            leaf = *self.starts.leaf_for(records.key(address));
        }
        self.leaf_mut(leaf).insert(records, records.key(address), address);
        records.set_leaf(address, leaf);
    }

    /// Updates the address of a moved record in `leaf`.
    pub(super) fn follow(&mut self, leaf: u32, moved: Moved) {
        match leaf {
            TICKET_MIN.. => self.backlog.follow(leaf, moved.to),
            _ => self.leaf_mut(leaf).follow(moved),
        }
    }

    pub(super) fn remove(&mut self, records: &mut Records, address: Address) {
        let leaf = records.leaf(address);
        if leaf >= TICKET_MIN {
            return self.backlog.remove(records, leaf);
        }
        self.leaf_mut(leaf).remove(address);
        let keys = self.slots(leaf).len();
        if leaf != INBOX && keys <= LEAF_KEYS_MAX / 2 && keys.is_multiple_of(MERGE_STEP_KEYS) {
            self.maybe_merge(records, leaf);
        }
    }

    /// Loads these leaves into the processor's caches: first their lengths, then their slots.
    pub(super) fn look_ahead(&self, leaves: &[u32]) {
        let leaves = leaves.iter().filter(|leaf| **leaf < TICKET_MIN).map(|leaf| self.leaf(*leaf));
        black_box(leaves.clone().fold(0, |all, leaf| all | leaf.slots().len()));
        leaves.for_each(Leaf::look_ahead);
    }

    /// The records from `start` on.
    pub(super) fn ascending<'a>(
        &'a self,
        records: &'a Records,
        start: &[u8],
    ) -> impl Iterator<Item = Address> + use<'a> {
        assert!(!self.is_deferred, "a scan would miss the backlog");
        let from_start = |leaf| &self.slots(leaf)[self.leaf(leaf).count_before(records, start)..];
        let mut leaves = self.starts.ascending(start);
        let first = leaves.next().map(from_start);
        let placed = first
            .into_iter()
            .chain(leaves.map(|leaf| self.slots(leaf)))
            .flat_map(|slots| slots.chunks(GROUP_KEYS));
        merge(records, placed, from_start(INBOX), false).flatten().map(|slot| slot.address)
    }

    /// The records before `end`, or all records if `end` is `None`, from the last to the first.
    pub(super) fn descending<'a>(
        &'a self,
        records: &'a Records,
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = Address> + use<'a> {
        assert!(!self.is_deferred, "a scan would miss the backlog");
        let before_end = |leaf| {
            let slots = self.slots(leaf);
            end.map_or(slots, |end| &slots[..self.leaf(leaf).count_before(records, end)])
        };
        let mut leaves = self.starts.descending(end.unwrap_or(&self.leaves[self.last].0));
        let last = leaves.next().map(before_end);
        let placed = last
            .into_iter()
            .chain(leaves.map(|leaf| self.slots(leaf)))
            .flat_map(|slots| slots.rchunks(GROUP_KEYS));
        merge(records, placed, before_end(INBOX), true)
            .flat_map(|slots| slots.iter().rev())
            .map(|slot| slot.address)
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

    fn add_leaf(&mut self, start: &[u8]) -> u32 {
        let number = self.leaves.insert((Key::from(start), Leaf::default()));
        self.starts.insert(start, number);
        number
    }

    /// Passes the first keys of a full leaf to the leaf before it, or else splits it. With splits alone, keys that
    /// come almost in order would leave all leaves half full.
    fn make_room(&mut self, records: &mut Records, leaf: u32) {
        let before = self.starts.descending(&self.leaves[leaf].0).nth(1);
        if let Some(before) = before.filter(|before| self.slots(*before).len() <= MERGED_KEYS_MAX) {
            self.hand_over(records, leaf, 0..FILLED_KEYS - self.slots(before).len(), before);
            let start = records.key(self.slots(leaf)[0].address);
            self.starts.remove(&mem::replace(&mut self.leaves[leaf].0, Key::from(start)));
            self.starts.insert(start, leaf);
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
        let before = self.starts.descending(start).nth(1).filter(fits);
        let after = || self.starts.ascending(start).nth(1).filter(fits);
        let pair = before.map(|before| (before, leaf)).or_else(|| Some((leaf, after()?)));
        let Some((left, right)) = pair else { return };
        self.hand_over(records, right, 0..self.slots(right).len(), left);
        self.replace_last(right, left);
        self.starts.remove(&self.leaves.remove(right).0);
    }

    /// Moves the first or the last slots of the leaf `from` to the end of the leaf `to`.
    fn hand_over(&mut self, records: &mut Records, from: u32, slots: Range<usize>, to: u32) {
        let mut source = mem::take(&mut self.leaves[from].1);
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
        let numbers: Vec<_> = self.starts.ascending(b"").collect();
        assert_eq!((numbers.len() + 1, numbers.last()), (self.leaves.len(), Some(&self.last)));
        for &number in &numbers {
            let (start, leaf) = &self.leaves[number];
            assert!(!leaf.slots().is_empty() || numbers.len() == 1);
            let keys = leaf.slots().iter().map(|slot| records.key(slot.address));
            assert!(keys.chain([&start[..]]).all(|key| *self.starts.leaf_for(key) == number));
        }
        for &number in numbers.iter().chain(&[INBOX]) {
            self.leaf(number).check(records);
            assert!(self.slots(number).iter().all(|slot| records.leaf(slot.address) == number));
        }
        assert!(self.slots(INBOX).len() < AHEAD);
        numbers.len()
    }
}

/// Sorted records that are prefetched in groups. Unlike a scan, this lets the records change between its steps.
struct Run<I> {
    prefetched: VecDeque<Address>,
    rest: I,
}

impl<I: Iterator<Item = Address>> Run<I> {
    fn new(rest: I) -> Self {
        Self { prefetched: VecDeque::new(), rest }
    }

    fn next_key<'a>(&mut self, records: &'a Records) -> Option<&'a [u8]> {
        if self.prefetched.is_empty() {
            self.prefetched.extend(self.rest.by_ref().take(AHEAD));
            records.prefetch_keys(self.prefetched.iter().copied());
        }
        self.prefetched.front().map(|address| records.key(*address))
    }

    /// Takes the record whose key [`next_key`](Self::next_key) has returned.
    fn take(&mut self) -> Option<Address> {
        self.prefetched.pop_front()
    }
}

/// Prefetches the groups of a scan, and puts the slots of the inbox between them. Most groups pass whole, after one
/// comparison.
fn merge<'a>(
    records: &'a Records,
    mut groups: impl Iterator<Item = &'a [Slot]>,
    mut inbox: &'a [Slot],
    descends: bool,
) -> impl Iterator<Item = &'a [Slot]> {
    let mut group: &[Slot] = &[];
    iter::from_fn(move || {
        if group.is_empty() {
            group = groups.next().unwrap_or_default();
            records.look_ahead(group.iter().map(|slot| slot.address));
        }
        let ends = |slots: &[Slot]| {
            let (low, high) = (slots.first()?.address, slots.last()?.address);
            Some(if descends { (high, low) } else { (low, high) })
        };
        let is_before_inbox = |address| {
            ends(inbox).is_none_or(|(next, _)| (records.key(address) < records.key(next)) != descends)
        };
        let source = match ends(group) {
            Some((_, last)) if is_before_inbox(last) => return Some(mem::take(&mut group)),
            Some((next, _)) if is_before_inbox(next) => &mut group,
            _ => &mut inbox,
        };
        (if descends { source.split_off_last() } else { source.split_off_first() }).map(slice::from_ref)
    })
}
