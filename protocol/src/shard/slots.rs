//! The slot of a key, and sets of slots.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use crc::{CRC_16_XMODEM, Crc};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::request::{self, RangeEnd};
use crate::user;

/// The number of a slot, below [`SLOTS`].
pub type Slot = u16;

/// The number of slots.
pub const SLOTS: u16 = 16_384;

static CRC16: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The slot of a key, as in Redis Cluster: if the key has a `{tag}`, only the tag counts. A
/// [reserved](user::RESERVED) key has no slot, because each shard has its own.
///
/// ```
/// use quorate_protocol::shard::slot_of;
///
/// assert_eq!(slot_of(b"{user/7}/name"), slot_of(b"cart/{user/7}"));
/// ```
#[inline]
pub fn slot_of(key: &[u8]) -> Option<Slot> {
    (!user::is_reserved(key)).then(|| CRC16.checksum(tag(key).unwrap_or(key)) % SLOTS)
}

/// What stands between the first `{` and the next `}`, unless that is empty.
fn tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// A set of slots. Its text is a list of numbers and ranges, such as `0-99,200`.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Slot>")]
pub struct Slots(
    /// The first slot of each range, and the one after its last, in ascending order.
    Vec<Slot>,
);

/// The error for a text that is no list of slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("write slots as numbers or ranges from 0 to 16383, with commas between them: 0-99,200")]
#[non_exhaustive]
pub struct InvalidSlots;

impl Slots {
    /// The set of all slots.
    pub fn all() -> Self {
        Self::from(0..SLOTS)
    }

    /// The slots in which the keys of a range can be: one if the range has a single key or begins with a whole
    /// tag, none if it has only reserved keys, and otherwise all.
    pub fn of_range(range: &request::Range<'_>) -> Self {
        let prefix = user::common_prefix(range);
        match range.end {
            RangeEnd::Before([key @ .., 0]) if key == range.start => slot_of(key).into_iter().collect(),
            _ if tag(prefix).is_some() || user::is_reserved(prefix) => slot_of(prefix).into_iter().collect(),
            _ => Self::all(),
        }
    }

    /// Whether a slot is in the set.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0.partition_point(|edge| *edge <= slot) % 2 == 1
    }

    /// Whether a key has a slot of this set.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        slot_of(key).is_some_and(|slot| self.contains(slot))
    }

    /// Whether all slots of `other` are in this set.
    pub fn covers(&self, other: &Self) -> bool {
        other.without(self).is_empty()
    }

    /// The number of slots in the set.
    pub fn len(&self) -> usize {
        self.ranges().map(|range| range.len()).sum()
    }

    /// Whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges of adjacent slots, in ascending order.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = Range<Slot>> {
        self.0.as_chunks().0.iter().map(|&[start, end]| start..end)
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Slot> {
        self.ranges().flatten()
    }

    /// The slots that are in either set.
    pub fn with(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one || other)
    }

    /// The slots of this set that are not in the other.
    pub fn without(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one && !other)
    }

    /// The slots that are in both sets.
    pub fn common(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one && other)
    }

    /// The slots that are in one set only.
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one != other)
    }

    /// Adds a range that begins after all slots of the set.
    pub(super) fn push(&mut self, range: Range<Slot>) {
        match self.0.last_mut() {
            Some(end) if *end == range.start => *end = range.end,
            _ => self.0.extend([range.start, range.end]),
        }
    }

    fn combine(&self, other: &Self, keeps: impl Fn(bool, bool) -> bool) -> Self {
        let mut edges = [&self.0[..], &other.0].concat();
        edges.sort_unstable();
        let mut is_inside = false;
        edges.retain(|edge| {
            let keeps = keeps(self.contains(*edge), other.contains(*edge));
            std::mem::replace(&mut is_inside, keeps) != keeps
        });
        Self(edges)
    }
}

/// Slots from [`SLOTS`] on do not exist, and are left out.
impl From<Range<Slot>> for Slots {
    fn from(Range { start, end }: Range<Slot>) -> Self {
        let end = end.min(SLOTS);
        Self(if start < end { vec![start, end] } else { Vec::new() })
    }
}

/// Slots from [`SLOTS`] on do not exist, and are left out.
impl FromIterator<Slot> for Slots {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut slots: Vec<_> = slots.into_iter().filter(|slot| *slot < SLOTS).collect();
        slots.sort_unstable();
        slots.dedup();
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.push(slot..slot + 1));
        set
    }
}

/// Takes the form on the wire: the first slot of each range, and the one after its last.
impl TryFrom<Vec<Slot>> for Slots {
    type Error = InvalidSlots;

    fn try_from(edges: Vec<Slot>) -> Result<Self, InvalidSlots> {
        let ascends = edges.is_sorted_by(|one, next| one < next);
        let is_valid = ascends && edges.len().is_multiple_of(2) && edges.last() <= Some(&SLOTS);
        if is_valid { Ok(Self(edges)) } else { Err(InvalidSlots) }
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ranges().enumerate().try_for_each(|(at, range)| {
            write!(f, "{}{}", if at == 0 { "" } else { "," }, range.start)?;
            if range.len() > 1 { write!(f, "-{}", range.end - 1) } else { Ok(()) }
        })
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

impl FromStr for Slots {
    type Err = InvalidSlots;

    fn from_str(text: &str) -> Result<Self, InvalidSlots> {
        let mut is_in = vec![false; SLOTS.into()];
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let [first, last] =
                [first, last].map(|bound| bound.trim().parse::<usize>().or(Err(InvalidSlots)));
            is_in.get_mut(first?..=last?).filter(|slots| !slots.is_empty()).ok_or(InvalidSlots)?.fill(true);
        }
        Ok((0..SLOTS).filter(|slot| is_in[usize::from(*slot)]).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_key_has_the_slot_that_redis_cluster_gives_it() {
        assert_eq!(slot_of(b"123456789"), Some(0x31c3));
        assert_eq!(slot_of(b"foo"), Some(12_182));
        assert_eq!(slot_of(b"a{foo}b{bar}"), slot_of(b"foo"));
        assert_eq!(slot_of(b"a{{foo}}"), slot_of(b"{foo"));
        assert_ne!(slot_of(b"a{}{foo}"), slot_of(b"foo"));
        assert_eq!(slot_of(user::RESERVED), None);
    }

    #[test]
    fn a_range_has_one_slot_if_it_has_one_key_or_a_whole_tag() {
        let of = |start, end| Slots::of_range(&request::Range { start, end });
        let foo = Slots::from(12_182..12_183);
        assert_eq!(of(b"foo", RangeEnd::Before(b"foo\0")), foo);
        assert_eq!(of(b"", RangeEnd::Prefix(b"a{foo}")), foo);
        assert_eq!(of(b"{foo}a", RangeEnd::Before(b"{foo}n")), foo);
        assert_eq!(of(b"", RangeEnd::Prefix(b"{foo")), Slots::all());
        assert_eq!(of(b"", RangeEnd::Prefix(b"{}{foo}")), Slots::all());
        assert_eq!(of(b"{foo}", RangeEnd::Open), Slots::all());
        assert!(Slots::of_range(&user::USERS_RANGE).is_empty());
    }

    #[test]
    fn a_text_or_a_message_with_impossible_slots_is_refused() {
        assert_eq!(" 5, 0 - 3,4".parse(), Ok(Slots::from(0..6)));
        for text in ["", "16384", "3-2", "3-1", "1-", "-1", "a", "1,,2", "0-18446744073709551615"] {
            assert_eq!(text.parse::<Slots>(), Err(InvalidSlots), "{text}");
        }
        for edges in [vec![1], vec![2, 1], vec![1, 1], vec![0, SLOTS + 1]] {
            assert_eq!(Slots::try_from(edges), Err(InvalidSlots));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..Default::default() })]

        #[test]
        fn slots_behave_like_a_set_of_numbers(
            one in prop::collection::btree_set(SLOTS - 20..SLOTS, 1..15),
            other in prop::collection::btree_set(SLOTS - 20..SLOTS, 0..15),
        ) {
            let slots = |set: &BTreeSet<Slot>| set.iter().copied().collect::<Slots>();
            let (a, b) = (slots(&one), slots(&other));
            prop_assert_eq!(a.with(&b), slots(&(&one | &other)));
            prop_assert_eq!(a.without(&b), slots(&(&one - &other)));
            prop_assert_eq!(a.common(&b), slots(&(&one & &other)));
            prop_assert_eq!(a.difference(&b), slots(&(&one ^ &other)));
            prop_assert_eq!(a.covers(&b), one.is_superset(&other));
            prop_assert_eq!(a.len(), one.len());
            prop_assert_eq!(a.to_string().parse(), Ok(a));
        }
    }
}
