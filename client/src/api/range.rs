//! Ranges of keys, from prefixes and from the ranges of the standard library.

use std::ops::{self, Bound, RangeBounds};

use quorate_protocol::request::{OwnedRange, Range, RangeEnd};
use quorate_protocol::user;

use super::Data;

/// A range of keys, which are ordered by their bytes. It is made by [`starting_with`] or [`exactly`], from `..`
/// for all keys, from any other standard range of text or bytes, such as `"a".."n"`, or from a [`Range`].
#[derive(Debug)]
pub struct KeyRange(OwnedRange);

impl KeyRange {
    /// The range in the form that requests use.
    pub(crate) fn borrowed(&self) -> Range<'_> {
        self.0.borrowed()
    }

    /// The part of the range that lies above `key`.
    pub(crate) fn above(&self, key: &[u8]) -> Self {
        Range { start: &after(key), ..self.borrowed() }.into()
    }

    /// The part of the range that lies below `key`.
    pub(super) fn below(&self, key: &[u8]) -> Self {
        let start = match self.borrowed() {
            Range { start, end: RangeEnd::Prefix(prefix) } => start.max(prefix),
            Range { start, .. } => start,
        };
        Range { start, end: RangeEnd::Before(key) }.into()
    }

    fn of_bounds<T: AsRef<[u8]>>(bounds: impl RangeBounds<T>) -> Self {
        let start = match bounds.start_bound().map(T::as_ref) {
            Bound::Included(first) => first,
            Bound::Excluded(key) => &after(key),
            Bound::Unbounded => &[],
        };
        let until = |end: RangeEnd<'_>| Range { start, end }.into();
        match bounds.end_bound().map(T::as_ref) {
            Bound::Included(last) => until(RangeEnd::Before(&[last, &[0]].concat())),
            Bound::Excluded(key) => until(RangeEnd::Before(key)),
            Bound::Unbounded => until(RangeEnd::Open),
        }
    }
}

impl Clone for KeyRange {
    fn clone(&self) -> Self {
        self.borrowed().into()
    }
}

impl From<Range<'_>> for KeyRange {
    fn from(range: Range<'_>) -> Self {
        Self(range.into())
    }
}

impl From<ops::RangeFull> for KeyRange {
    fn from(_: ops::RangeFull) -> Self {
        starting_with("")
    }
}

macro_rules! from_bounds {
    ($($range:ty),*) => {$(
        impl<T: AsRef<[u8]>> From<$range> for KeyRange {
            fn from(range: $range) -> Self {
                Self::of_bounds::<T>(range)
            }
        }
    )*};
}

from_bounds!(ops::Range<T>, ops::RangeInclusive<T>, ops::RangeFrom<T>, ops::RangeTo<T>);
from_bounds!(ops::RangeToInclusive<T>, (Bound<T>, Bound<T>));

/// Returns the lowest possible key after `last`, with which the next page begins.
fn after(last: &[u8]) -> Vec<u8> {
    let next = [last, &[0]].concat();
    // Keys with the prefix `RESERVED` belong to the cluster itself. A page that began at this prefix would
    // show them, so skip them.
    if next == user::RESERVED { [last, &[1]].concat() } else { next }
}

/// Returns the range of all keys that begin with `start`, which is text or bytes.
pub fn starting_with<'a>(start: impl Into<Data<'a>>) -> KeyRange {
    prefix(&start.into().0).into()
}

/// Returns the range that has only `key`, which is text or bytes.
pub fn exactly<'a>(key: impl Into<Data<'a>>) -> KeyRange {
    let key = key.into().0;
    (&*key..=&*key).into()
}

/// Like [`starting_with`], as a [`Range`] that borrows its bytes. An empty prefix means all keys.
// A generic parameter would break released programs that pass `x.as_ref()`, or rely on `Deref`.
pub fn prefix(prefix: &[u8]) -> Range<'_> {
    Range { start: prefix, end: RangeEnd::Prefix(prefix) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_after_the_key_before_the_reserved_ones_passes_over_them() {
        assert_eq!(after(b"a"), b"a\0");
        let start = after(b"\0quorate");
        assert!(start > user::key_of("z"));
        assert!(!user::begins_reserved(&Range { start: &start, end: RangeEnd::Open }));
    }
}
