//! A leaf of the ordered index: the addresses of some records, sorted by key.
//!
//! A leaf has no keys, and a binary search would wait for another record at each step. So beside each address is
//! the first bit in which its key differs from the key before it. These bits form a Patricia trie, and a search
//! reads only one record (Ferguson, "Bit-Tree: a data structure for fast file processing", 1992).
//!
//! Each byte of a key counts as nine bits, the first of which says that the byte exists. So a key sorts before
//! those that extend it.

use std::cmp::Ordering;
use std::hint::{black_box, select_unpredictable};
use std::ops::Range;

use quorate_protocol::limits;
use smallvec::SmallVec;

use super::LINE_BYTES;
use super::records::{Address, Moved, Records};

pub(super) const LEAF_KEYS_MAX: usize = 128;

/// The number of a bit is the offset of its byte times this, plus 0 to 8.
const BYTE_STRIDE: usize = 16;

const _: () = assert!(limits::KEY_BYTES_MAX * BYTE_STRIDE <= 1 << u16::BITS);

/// A search looks up the bits of this many bytes of its key in advance. Most keys differ within them.
const MASKED_BYTES: usize = 64;

/// The nine bits of each byte, as masks: all ones if the bit is set.
static MASKS: [[i8; BYTE_STRIDE]; 256] = {
    let (mut masks, mut at) = ([[0; BYTE_STRIDE]; 256], 0);
    while at < 256 * BYTE_STRIDE {
        let (byte, bit) = (at / BYTE_STRIDE, at % BYTE_STRIDE);
        masks[byte][bit] = if (0x100 | byte) & (0x100 >> bit) == 0 { 0 } else { -1 };
        at += 1;
    }
    masks
};

#[derive(Clone, Copy, Debug)]
#[repr(C, packed(2))]
pub(super) struct Slot {
    pub(super) address: Address,
    /// The first bit in which the key differs from that of the slot before. It means nothing in the first slot.
    bit: u16,
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    slots: SmallVec<Slot, LEAF_KEYS_MAX>,
}

impl Leaf {
    #[inline]
    pub(super) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    pub(super) fn into_addresses(self) -> impl Iterator<Item = Address> {
        self.slots.into_iter().map(|slot| slot.address)
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.slots.len() == LEAF_KEYS_MAX
    }

    /// Whether all records sort before `key`.
    #[inline]
    pub(super) fn ends_before(&self, records: &Records, key: &[u8]) -> bool {
        self.slots.last().is_none_or(|last| records.key(last.address) < key)
    }

    /// The number of records that sort before `key`.
    pub(super) fn count_before(&self, records: &Records, key: &[u8]) -> usize {
        self.look_ahead();
        self.search(records, key, self.nearest_slot(key)).0
    }

    /// Adds a record whose key sorts after all others.
    #[inline]
    pub(super) fn push(&mut self, records: &Records, key: &[u8], address: Address) {
        let bit = self.slots.last().map_or(0, |last| first_difference(records.key(last.address), key));
        self.slots.push(Slot { address, bit: bit_as_u16(bit) });
    }

    /// Adds a record whose key is new.
    pub(super) fn insert(&mut self, records: &Records, key: &[u8], address: Address) {
        self.insert_near(records, key, address, self.nearest_slot(key));
    }

    /// Like [`insert`](Self::insert), if the key's [nearest slot](Self::nearest_slot) is known.
    pub(super) fn insert_near(&mut self, records: &Records, key: &[u8], address: Address, nearest: usize) {
        let (at, order, bit) = self.search(records, key, nearest);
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

    /// Returns the number of records that sort before `key`. Also returns how `key` compares with that of its
    /// [nearest slot](Self::nearest_slot), and the first bit in which the two differ.
    fn search(&self, records: &Records, key: &[u8], nearest: usize) -> (usize, Ordering, usize) {
        let slots = self.slots();
        let Some(other) = slots.get(nearest).map(|slot| records.key(slot.address)) else {
            return (0, Ordering::Equal, 0);
        };
        let bit = first_difference(key, other);
        let order = bits_of_byte(key, bit / BYTE_STRIDE).cmp(&bits_of_byte(other, bit / BYTE_STRIDE));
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
    pub(super) fn nearest_slot(&self, key: &[u8]) -> usize {
        // The processor cannot predict the bits of a random key. With masks in place of jumps, this takes half as long.
        let mut masks = [[0; BYTE_STRIDE]; MASKED_BYTES];
        masks.iter_mut().zip(key).for_each(|(masks, byte)| *masks = MASKS[usize::from(*byte)]);
        let masks = masks.as_flattened();

        // A slot begins the branch of the keys that have its bit. The slots with later bits after it are in that
        // branch, and are skipped if `key` lacks the bit.
        let (mut nearest, mut skipped_above) = (0, usize::MAX);
        for (at, slot) in (1..).zip(self.slots.get(1..).unwrap_or_default()) {
            let bit = usize::from(slot.bit);
            let mask = masks.get(bit).map_or_else(|| -isize::from(has_bit(key, bit)), |mask| (*mask).into());
            skipped_above = select_unpredictable(bit <= skipped_above, bit | mask as usize, skipped_above);
            nearest = select_unpredictable(skipped_above == usize::MAX, at, nearest);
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
fn has_bit(key: &[u8], bit: usize) -> bool {
    bits_of_byte(key, bit / BYTE_STRIDE) & (0x100 >> (bit % BYTE_STRIDE)) != 0
}

/// The first bit in which two keys differ; one after their end if they are equal.
#[inline]
fn first_difference(one: &[u8], other: &[u8]) -> usize {
    let offset = common_bytes(one, other);
    offset * BYTE_STRIDE
        + ((bits_of_byte(one, offset) ^ bits_of_byte(other, offset)).leading_zeros() - (u16::BITS - 9))
            as usize
}

/// The length of the prefix that two keys have in common.
#[inline]
pub(super) fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    let mut at = 0;
    for (one, other) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        match u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other) {
            0 => at += size_of::<u64>(),
            difference => return at + (difference.trailing_zeros() / u8::BITS) as usize,
        }
    }
    at + one[at..].iter().zip(&other[at..]).take_while(|(one, other)| one == other).count()
}

#[inline]
fn bit_as_u16(bit: usize) -> u16 {
    u16::try_from(bit).expect("no key is longer than the protocol allows")
}
