//! A leaf of the ordered index: the addresses of some records, sorted by key.
//!
//! A leaf has no keys, and a binary search would wait for another record at each step. So beside each address is
//! the first bit in which its key differs from the key before it. These bits form a Patricia trie, and a search
//! reads only one record (Ferguson, "Bit-Tree: a data structure for fast file processing", 1992).
//!
//! Each byte of a key counts as nine bits, the first of which says that the byte exists. So a key sorts before
//! those that extend it.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;

use quorate_protocol::limits;
use smallvec::SmallVec;

use super::LINE_BYTES;
use super::records::{Address, Moved, Records};

pub(super) const LEAF_KEYS_MAX: usize = 128;

/// The number of a bit is the offset of its byte times this, plus 0 to 8.
const BYTE_STRIDE: usize = 16;

const _: () = assert!(limits::KEY_BYTES_MAX * BYTE_STRIDE <= 1 << u16::BITS);

#[derive(Clone, Copy, Debug)]
#[repr(C, packed(2))]
pub(super) struct Slot {
    pub(super) address: Address,
    /// The first bit in which the key differs from that of the slot before. It means nothing in the first slot.
    bit: u16,
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    slots: SmallVec<[Slot; LEAF_KEYS_MAX]>,
}

impl Leaf {
    #[inline]
    pub(super) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// The number of records that sort before `key`.
    pub(super) fn count_before(&self, records: &Records, key: &[u8]) -> usize {
        self.search(records, key).0
    }

    /// Adds a record whose key sorts after all others.
    #[inline]
    pub(super) fn push(&mut self, records: &Records, key: &[u8], address: Address) {
        let bit = self.slots.last().map_or(0, |last| first_difference(records.key(last.address), key));
        self.slots.push(Slot { address, bit: bit_as_u16(bit) });
    }

    /// Adds a record whose key is new.
    pub(super) fn insert(&mut self, records: &Records, key: &[u8], address: Address) {
        let (at, order, bit) = self.search(records, key);
        let mut bit = bit_as_u16(bit);
        if order == Ordering::Less {
            // The key takes over the difference to the slot before it, and `bit` parts it from the next one.
            (bit, self.slots[at].bit) = (self.slots[at].bit, bit);
        }
        self.slots.insert(at, Slot { address, bit });
    }

    pub(super) fn follow(&mut self, Moved { from, to }: Moved) {
        let at = self.position(from);
        self.slots[at].address = to;
    }

    pub(super) fn remove(&mut self, address: Address) {
        let at = self.position(address);
        let removed = self.slots.remove(at);
        if let Some(next) = self.slots.get_mut(at) {
            next.bit = u16::min(next.bit, removed.bit);
        }
    }

    /// Moves the first or the last slots to the end of `other`, whose keys sort before them.
    pub(super) fn hand_over(&mut self, records: &Records, slots: Range<usize>, other: &mut Self) {
        let mut slots = self.slots.drain(slots);
        if let Some(first) = slots.next() {
            other.push(records, records.key(first.address), first.address);
            other.slots.extend(slots);
        }
    }

    /// Loads the leaf into the processor's caches.
    #[inline]
    pub(super) fn look_ahead(&self) {
        let lines = self.slots.iter().step_by(LINE_BYTES / size_of::<Slot>());
        black_box(lines.fold(0, |all, slot| all | slot.bit));
    }

    fn position(&self, address: Address) -> usize {
        self.slots.iter().position(|slot| { slot.address } == address).expect("a record knows its leaf")
    }

    /// Returns the number of records that sort before `key`. Also returns how `key` compares with a key that shares
    /// the most leading bits with it, and the first bit in which the two differ.
    fn search(&self, records: &Records, key: &[u8]) -> (usize, Ordering, usize) {
        self.look_ahead();
        let slots = self.slots();
        let nearest = self.nearest_slot(key);
        let Some(other) = slots.get(nearest).map(|slot| records.key(slot.address)) else {
            return (0, Ordering::Equal, 0);
        };
        let (order, bit) = (key.cmp(other), first_difference(key, other));
        // The key stands beside all keys that agree with the nearest one up to and including `bit`.
        let agrees = |slot: &&Slot| usize::from(slot.bit) > bit;
        let at = match order {
            Ordering::Less => nearest - slots[1..=nearest].iter().rev().take_while(agrees).count(),
            Ordering::Equal => nearest,
            Ordering::Greater => nearest + 1 + slots[nearest + 1..].iter().take_while(agrees).count(),
        };
        (at, order, bit)
    }

    /// A slot whose key shares the most leading bits with `key`; 0 in an empty leaf.
    fn nearest_slot(&self, key: &[u8]) -> usize {
        // A slot begins the branch of the keys that have its bit. The slots with later bits after it are in that
        // branch, and are skipped if `key` lacks the bit.
        let (mut nearest, mut skipped_above) = (0, u16::MAX);
        for (at, &Slot { bit, .. }) in self.slots.iter().enumerate().skip(1) {
            if bit <= skipped_above {
                (nearest, skipped_above) = if has_bit(key, bit) { (at, u16::MAX) } else { (nearest, bit) };
            }
        }
        nearest
    }

    #[cfg(test)]
    pub(super) fn check(&self, records: &Records) {
        assert!(!self.slots.spilled());
        for pair in self.slots.windows(2) {
            let bit = first_difference(records.key(pair[0].address), records.key(pair[1].address));
            assert_eq!(usize::from(pair[1].bit), bit);
        }
    }
}

/// The nine bits for the byte at `offset`.
#[inline]
fn bits_of_byte(key: &[u8], offset: usize) -> u16 {
    key.get(offset).map_or(0, |byte| 0x100 | u16::from(*byte))
}

#[inline]
fn has_bit(key: &[u8], bit: u16) -> bool {
    let bit = usize::from(bit);
    bits_of_byte(key, bit / BYTE_STRIDE) & (0x100 >> (bit % BYTE_STRIDE)) != 0
}

/// The first bit in which two keys differ; one after their end if they are equal.
#[inline]
fn first_difference(one: &[u8], other: &[u8]) -> usize {
    let offset = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    offset * BYTE_STRIDE
        + ((bits_of_byte(one, offset) ^ bits_of_byte(other, offset)).leading_zeros() - (u16::BITS - 9))
            as usize
}

#[inline]
fn bit_as_u16(bit: usize) -> u16 {
    u16::try_from(bit).expect("no key is longer than the protocol allows")
}
