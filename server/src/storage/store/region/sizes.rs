//! The memory that stamps, tombstones and steps take.

use quorate_protocol::extension::{self, Action, Expiry, Timestamp};
use quorate_protocol::region::{Answer, Content, Parcel, Position, REGIONS_MAX, Size, Step, Version};
use quorate_protocol::request::{Range, RangeEnd};

use super::{Region, Standing, TIDY_KEYS, change_key, position_key};
use crate::storage::store::{Growth, Store, mutation};

/// The most bytes of a change besides its key.
const CHANGE_BYTES_MAX: usize = 10 * (REGIONS_MAX + 4);

/// The same for a key from before there were regions, whose stamp has only zeros.
const FIRST_CHANGE_BYTES: usize = REGIONS_MAX + 8;

/// About the memory of a tombstone besides its key, with its share of the indexes.
const TOMBSTONE_BYTES: u64 = 180;

/// The most keys that one request measures.
const MEASURED_KEYS: usize = 8 * TIDY_KEYS;

impl Region {
    /// About the memory that all tombstones take.
    pub(crate) fn tombstone_bytes(&self) -> u64 {
        self.counts.tombstones * TOMBSTONE_BYTES + self.counts.digest.deleted_bytes
    }
}

impl Store {
    /// The most that a write to a key adds to the store besides its value. That is nothing if it has a stamp, so a
    /// full region can still delete.
    #[cold]
    pub(crate) fn growth_of_stamp(&self, key: &[u8]) -> Growth {
        if !self.region().is_some_and(|region| region.shares(key)) || self.change_of(key).is_some() {
            return Growth::default();
        }
        let change = Growth::of_expiring(&change_key(0), key.len() + CHANGE_BYTES_MAX);
        change.and(Growth::of(&position_key(key), &[0; size_of::<Position>()]))
    }

    /// The most that a step can add to the store. The conflicts and the region's other keys are bounded, and do not
    /// count.
    pub(crate) fn growth_by_region(&self, step: &Step) -> Growth {
        if let Step::Tidy(_) = step
            && let Some(Standing { unstamped: Some(from), roster, .. }) =
                self.region().map(|region| &region.standing)
        {
            let keys = self.shared_from(from, &roster.prefix).take(TIDY_KEYS);
            return keys.map(|key| self.growth_of_stamp(key)).fold(Growth::default(), Growth::and);
        }
        step.versions()
            .iter()
            .map(|version| self.growth_by_version(version))
            .fold(Growth::default(), Growth::and)
    }

    /// Takes the values that need memory out of a parcel, and returns what the rest can add to the store. Tombstones
    /// stay in it, as an entry under way may yet set their keys.
    pub(crate) fn make_partial(&self, region: &Region, parcel: &mut Parcel, now: Timestamp) -> Growth {
        parcel.is_partial = true;
        parcel
            .page
            .versions
            .retain(|version| version.content.is_none() || !self.growth_by_version(version).has_keys());
        let kept = parcel.page.versions.iter().filter(|version| !self.may_drop(region, version, now));
        kept.map(|version| self.growth_by_version(version)).fold(Growth::default(), Growth::and).in_margin()
    }

    fn growth_by_version(&self, Version { key, content, .. }: &Version) -> Growth {
        let value = content.as_ref().map(|Content { kind, deadline, value }| {
            let action =
                Action::Put { value, kind: *kind, expiry: deadline.map_or(Expiry::Never, Expiry::At) };
            mutation::growth_in_place(&extension::Step { key, condition: None, action }, self)
        });
        value.unwrap_or_default().and(self.growth_of_stamp(key))
    }

    /// Measures the next keys with a prefix.
    pub(crate) fn measure(&self, prefix: &[u8], from: &[u8]) -> Answer {
        let mut items = self.scan_shown(&Range { start: from, end: RangeEnd::Prefix(prefix) }, false);
        let mut copy = Size::default();
        let mut stamps = Size::default();
        for extension::Item { key, record, .. } in items.by_ref().take(MEASURED_KEYS) {
            let position_key = position_key(key);
            let change = self.load(&position_key).and_then(|position| self.get(&change_key(position)));
            let bytes = change.map_or(key.len() + FIRST_CHANGE_BYTES, |change| change.value.len());
            let stamp = Growth::of_plain(&change_key(0), bytes)
                .and(Growth::of_plain(&position_key, size_of::<u32>()));
            copy = copy.and(Growth::of_record(key, &record).and(stamp).size());
            if change.is_none() {
                stamps = stamps.and(stamp.size());
            }
        }
        Answer::Measured { copy, stamps, next: items.next().map(|item| item.key.into()) }
    }
}
