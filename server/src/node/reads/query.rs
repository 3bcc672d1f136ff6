//! Finds in the store what a read asks for.

use quorate_protocol::extension::{self, Item, Record, Timestamp};
use quorate_protocol::request::{OwnedRange, Range, Token};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::shard::{self, Slots};
use quorate_protocol::{limits, reason, region};
use smallvec::SmallVec;

use super::range;
use crate::node::base::Context;
use crate::node::effects::Effects;
use crate::node::operation::{Paging, Query};
use crate::node::requester::Requester;
use crate::node::writes::{check_copied, serving_region};
use crate::storage::store::Store;
use crate::support::mutant::{Mutant, is_on};

/// Each key of an answer counts as this many bytes, besides its own and those of its value. They stand for the
/// time that is needed to find the key.
const ITEM_BYTES: usize = 256;

/// The most keys of other slots that one page passes over. A shard has many of them during a move.
const SKIPPED_KEYS_MAX: usize = if cfg!(test) { 4 } else { 8192 };

/// A copy of a [`Query`], for a read that waits.
#[derive(Debug)]
pub(super) enum OwnedQuery {
    /// A short key needs no allocation.
    Key(SmallVec<u8, 32>),
    Version(Box<[u8]>),
    Keys {
        keys: Vec<Box<[u8]>>,
        values: bool,
    },
    /// The box keeps all other waiting reads small.
    Range(Box<(OwnedRange, Option<Slots>)>, Paging),
}

impl OwnedQuery {
    pub(super) fn new(query: &Query<'_>) -> Self {
        match query {
            Query::Key(key) => Self::Key(SmallVec::from(*key)),
            Query::Version(key) => Self::Version(key.clone()),
            Query::Keys { keys, values } => {
                Self::Keys { keys: keys.iter().map(|key| Box::from(*key)).collect(), values: *values }
            }
            Query::Range(range, paging, slots) => {
                Self::Range(Box::new((range::bounded_copy(range), slots.clone())), *paging)
            }
        }
    }

    pub(super) fn borrowed(&self) -> Query<'_> {
        match self {
            Self::Key(key) => Query::Key(key),
            Self::Version(key) => Query::Version(key.clone()),
            Self::Keys { keys, values } => {
                Query::Keys { keys: keys.iter().map(|key| &key[..]).collect(), values: *values }
            }
            Self::Range(scope, paging) => {
                let (range, slots) = &**scope;
                Query::Range(range.borrowed(), *paging, slots.clone())
            }
        }
    }

    /// The key, if the query is a plain read of a single key.
    pub(super) fn key(&self) -> Option<&[u8]> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }

    /// The most memory that this query has allocated, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Key(key) => key.len(),
            Self::Version(key) => key.len(),
            // A key takes its place in the list, and the allocator adds up to 32 bytes to it.
            Self::Keys { keys, .. } => keys.iter().map(|key| size_of_val(key) + 32 + key.len()).sum(),
            Self::Range(scope, _) => {
                let (range, slots) = &**scope;
                size_of_val(&**scope) + range::bytes(range) + range::slots_bytes(slots.as_ref())
            }
        }
    }
}

/// Refuses a read unless this cluster owns all that it asks for (R33).
#[inline]
pub(super) fn check_owned(store: &Store, query: &Query<'_>) -> Result<(), Refusal> {
    let Some(own) = store.shard() else { return check_copied(store, query) };
    let is_owned = match query {
        Query::Key(key) => store.owns(key),
        Query::Version(_) => true, // A shard is no region, and says so.
        Query::Keys { keys, .. } => keys.iter().all(|key| store.owns(key)),
        Query::Range(range, _, None) => store.has_all_of(range),
        Query::Range(_, _, Some(slots)) => own.owned().covers(slots),
    };
    if is_owned { Ok(()) } else { Err(shard::moved()) }
}

/// Answers a read from the store as it is, at the entry `token`. Returns how many bytes the answer counts as.
pub(super) fn answer(
    context: &Context<'_>,
    token: Token,
    requester: &Requester,
    query: &Query<'_>,
    effects: &mut impl Effects,
) -> Result<usize, Refusal> {
    let (store, clocks) = (&context.base.storage.store, &context.base.members.clocks);
    match query {
        Query::Key(key) => {
            let found = store.get(key).filter(|record| {
                !(is_on(Mutant::DueKeyOnlyHidden) && record.is_due(clocks.time(context.now, effects)))
            });
            requester.tell(Outcome::Value { token, value: found.map(Into::into) }, effects);
            Ok(ITEM_BYTES + found.map_or(0, |found| found.value.len()))
        }
        Query::Version(key) => {
            let (own, version) = (serving_region(store, key)?, store.version(key));
            let found = region::Answer::Found { version, floor: own.floor(), view: own.view() };
            requester.tell_result(extension::Outcome::Region(found.into()), effects);
            Ok(ITEM_BYTES + store.get(key).map_or(0, |found| found.value.len()))
        }
        Query::Keys { keys, values } => {
            let records: Vec<_> =
                keys.iter().map(|key| Some(with_value_if(store.get(key)?, *values))).collect();
            let (bytes, max) = (
                records.iter().flatten().map(|record| record.value.len()).sum::<usize>(),
                limits::READ_BYTES_MAX,
            );
            if bytes > max {
                return Err(reason::read_too_large(bytes, max));
            }
            let now = clocks.time(context.now, effects);
            requester.tell_result(extension::Outcome::Records { token, now, records }, effects);
            Ok(ITEM_BYTES * keys.len() + bytes)
        }
        Query::Range(range, paging, slots) => {
            let (mut found, mut page) =
                (visible_items(store, range, *paging), Page::new(*paging, slots.as_ref()));
            let (mut items, mut last) = (Vec::new(), None);
            while !page.is_full()
                && let Some(item) = found.next()
            {
                if page.shows(&item) {
                    page.add(&item);
                    items.push(item);
                }
                last = Some(item.key);
            }
            let more = found.next().is_some();
            let outcome = match slots {
                None => {
                    extension::Outcome::Page { token, now: clocks.time(context.now, effects), items, more }
                }
                Some(_) => extension::Outcome::SlotsPage { token, items, last: last.filter(|_| more) },
            };
            requester.tell_result(outcome, effects);
            Ok(ITEM_BYTES * (page.items + page.passed) + page.bytes)
        }
    }
}

/// Whether the keys and values of the answer would have less than `bytes_max`.
#[cold]
pub(super) fn is_smaller(store: &Store, query: &Query<'_>, bytes_max: usize) -> bool {
    let value_bytes = |key: &[u8]| store.get(key).map_or(0, |found| found.value.len());
    let bytes = match query {
        Query::Key(key) => value_bytes(key),
        Query::Version(key) => value_bytes(key),
        Query::Keys { values: false, .. } => 0,
        Query::Keys { keys, .. } => keys.iter().map(|key| value_bytes(key)).sum(),
        Query::Range(range, paging, slots) => {
            let mut page = Page::new(*paging, slots.as_ref());
            for item in visible_items(store, range, *paging) {
                if page.shows(&item) {
                    page.add(&item);
                }
                if page.is_full() || page.bytes >= bytes_max {
                    break;
                }
            }
            page.bytes
        }
    };
    bytes < bytes_max
}

/// The keys that are due at `time`, and that have to go before the read can be answered.
pub(super) fn due<'a>(
    store: &'a Store,
    query: &'a Query<'a>,
    time: Timestamp,
) -> Box<dyn Iterator<Item = &'a [u8]> + 'a> {
    let is_due = move |key: &&[u8]| store.get(key).is_some_and(|found| found.is_due(time));
    match query {
        Query::Key(key) => Box::new([*key].into_iter().filter(is_due)),
        Query::Version(key) => Box::new([&key[..]].into_iter().filter(is_due)),
        Query::Keys { keys, .. } => Box::new(keys.iter().copied().filter(is_due)),
        Query::Range(range, paging, slots) => {
            // Due keys take no room on the page, so the search continues until unexpired keys fill the page.
            let mut page = Page::new(*paging, slots.as_ref());
            let met = visible_items(store, range, *paging).map_while(move |item| {
                let is_met = !page.is_full();
                let is_shown = page.shows(&item);
                let is_due = item.record.is_due(time);
                if is_shown && !is_due {
                    page.add(&item);
                }
                is_met.then_some((is_shown && is_due).then_some(item.key))
            });
            Box::new(met.flatten())
        }
    }
}

/// The keys of a range as a scan shows them.
fn visible_items<'a>(
    store: &'a Store,
    range: &'a Range<'a>,
    paging: Paging,
) -> impl Iterator<Item = Item<'a>> {
    store
        .scan_shown(range, paging.reverse)
        .map(move |item| Item { record: with_value_if(item.record, paging.values), ..item })
}

fn with_value_if(record: Record<'_>, with_value: bool) -> Record<'_> {
    if with_value { record } else { Record { value: &[], ..record } }
}

/// How full a page of a scan is. A page covers at least one key.
struct Page<'a> {
    slots: Option<&'a Slots>,
    /// The number of keys of other slots that the page has passed over.
    passed: usize,
    items: usize,
    items_max: usize,
    bytes: usize,
}

impl<'a> Page<'a> {
    fn new(paging: Paging, slots: Option<&'a Slots>) -> Self {
        let items_max = (paging.items_max as usize).clamp(1, limits::SCAN_ITEMS_MAX);
        Self { slots, passed: 0, items: 0, items_max, bytes: 0 }
    }

    /// Whether a key is of the page's slots. Otherwise it counts as passed.
    fn shows(&mut self, item: &Item<'_>) -> bool {
        let shows = self.slots.is_none_or(|slots| slots.has_key(item.key)) || is_on(Mutant::HiddenKeysShown);
        self.passed += usize::from(!shows);
        shows
    }

    fn is_full(&self) -> bool {
        self.items >= self.items_max
            || self.bytes >= limits::SCAN_PAGE_BYTES_MAX
            || self.passed >= SKIPPED_KEYS_MAX
    }

    fn add(&mut self, item: &Item<'_>) {
        self.items += 1;
        self.bytes += item.key.len() + item.record.value.len();
    }
}
