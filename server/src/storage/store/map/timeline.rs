//! The index of expiries: the addresses of the records that expire, the earliest first.
//!
//! They lie in short sorted runs, and a small tree finds a run by its end.
//!
//! # Invariants
//!
//! - A run has the places after the end of the run before it, up to its own end.
//! - No run is empty. All but the first and the last have at least [`RUN_MIN`] places.

use std::collections::BTreeMap;

use quorate_protocol::extension::Timestamp;
use smallvec::SmallVec;

use super::pool::Pool;
use super::records::Address;

const RUN_MAX: usize = 64;
const RUN_MIN: usize = 28;

/// The most memory that a key uses in this index.
pub(in crate::storage::store) const EXPIRY_BYTES: u64 = 30;

/// A place in the order of the expiries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(C, packed(4))]
pub struct ExpiryKey {
    pub(super) expiry: Timestamp,
    pub(super) address: Address,
}

impl ExpiryKey {
    const FIRST: Self = Self { expiry: 0, address: Address::MIN };
    const LAST: Self = Self { expiry: Timestamp::MAX, address: Address::MAX };
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    ends: BTreeMap<ExpiryKey, u32>,
    runs: Pool<SmallVec<ExpiryKey, RUN_MAX>>,
    len: usize,
    /// The earliest expiry. It is cached, because every write needs it.
    earliest: Option<Timestamp>,
}

impl Timeline {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn earliest(&self) -> Option<Timestamp> {
        self.earliest
    }

    /// The expiries from `start` on, or all expiries if `start` is `None`.
    pub(super) fn ascending(&self, start: Option<ExpiryKey>) -> impl Iterator<Item = ExpiryKey> {
        let start = start.unwrap_or(ExpiryKey::FIRST);
        let places = self.ends.range(start..).flat_map(|(_, run)| &self.runs[*run]);
        places.copied().skip_while(move |place| *place < start)
    }

    /// Adds an expiry, which must not be in the index yet.
    pub(super) fn insert(&mut self, place: ExpiryKey) {
        if self.ends.is_empty() {
            self.ends.insert(ExpiryKey::LAST, self.runs.insert(SmallVec::new()));
        }
        self.insert_into_run(place);
        self.len += 1;
        self.earliest = Some(self.earliest.unwrap_or(Timestamp::MAX).min(place.expiry));
    }

    /// Removes an expiry, which must be in the index.
    pub(super) fn remove(&mut self, place: ExpiryKey) {
        let (end, number) = self.run_for(place);
        let is_first = self.ends.first_key_value().is_some_and(|(first, _)| *first == end);
        let run = &mut self.runs[number];
        run.remove(run.binary_search(&place).expect("the index has every deadline"));
        self.len -= 1;
        // The first and the last run may stay short: the first will soon expire, and the last will soon be filled.
        if run.is_empty() || run.len() < RUN_MIN && !is_first && end != ExpiryKey::LAST {
            self.dissolve_run(end, number);
        }
        if is_first {
            self.earliest = self.ends.first_key_value().map(|(_, run)| self.runs[*run][0].expiry);
        }
    }

    /// The end and the number of the run to which a place belongs.
    fn run_for(&self, place: ExpiryKey) -> (ExpiryKey, u32) {
        let (end, number) = self.ends.range(place..).next().expect("the last run ends at the last place");
        (*end, *number)
    }

    fn insert_into_run(&mut self, place: ExpiryKey) {
        let (_, number) = self.run_for(place);
        let run = &mut self.runs[number];
        run.insert(run.partition_point(|other| *other < place), place);
        if run.len() == RUN_MAX {
            let (end, earlier) = (run[RUN_MAX / 2 - 1], run.drain(..RUN_MAX / 2).collect());
            self.ends.insert(end, self.runs.insert(earlier));
        }
    }

    /// Removes a run, and moves its expiries to a neighbouring run.
    fn dissolve_run(&mut self, end: ExpiryKey, number: u32) {
        self.ends.remove(&end);
        if end == ExpiryKey::LAST
            && let Some((_, last)) = self.ends.pop_last()
        {
            self.ends.insert(end, last);
        }
        self.runs.remove(number).into_iter().for_each(|place| self.insert_into_run(place));
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        let places: Vec<_> = self.ascending(None).collect();
        assert!(places.is_sorted() && self.runs.len() <= 2 + self.len / RUN_MIN);
        assert_eq!((places.len(), places.first().map(|place| place.expiry)), (self.len, self.earliest));
        assert!(places.iter().all(|place| self.ascending(Some(*place)).next() == Some(*place)));
    }
}
