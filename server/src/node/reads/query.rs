//! Finds in the store what a read asks for.

use quorate_protocol::extension::{self, Item, Record, Timestamp};
use quorate_protocol::request::{OwnedRange, Range, Token};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{limits, user};

use super::range;
use crate::mutant::{Mutant, is_on};
use crate::node::effects::Effects;
use crate::node::operation::{Paging, Query};
use crate::node::requester::Requester;
use crate::store::Store;

/// Each key of an answer counts as this many bytes, besides its own and those of its value. They stand for the
/// time that is needed to find the key.
const ITEM_BYTES: usize = 256;

/// A copy of a [`Query`], for a read that waits.
#[derive(Debug)]
pub(super) enum OwnedQuery {
    Key(Vec<u8>),
    Keys { keys: Vec<Box<[u8]>>, values: bool },
    Range(OwnedRange, Paging),
}

impl OwnedQuery {
    pub(super) fn new(query: &Query<'_>) -> Self {
        match query {
            Query::Key(key) => Self::Key(key.to_vec()),
            Query::Keys { keys, values } => {
                Self::Keys { keys: keys.iter().map(|key| Box::from(*key)).collect(), values: *values }
            }
            Query::Range(range, paging) => Self::Range(range::bounded_copy(range), *paging),
        }
    }

    pub(super) fn borrowed(&self) -> Query<'_> {
        match self {
            Self::Key(key) => Query::Key(key),
            Self::Keys { keys, values } => {
                Query::Keys { keys: keys.iter().map(|key| &key[..]).collect(), values: *values }
            }
            Self::Range(range, paging) => Query::Range(range.borrowed(), *paging),
        }
    }

    /// The memory that this has allocated, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Key(key) => key.len(),
            // A key takes its place in the list, and the allocator adds up to 32 bytes to it.
            Self::Keys { keys, .. } => keys.iter().map(|key| size_of_val(key) + 32 + key.len()).sum(),
            Self::Range(range, _) => range::bytes(range),
        }
    }
}

/// Answers a read from the store as it is, at the entry `token`. Returns how many bytes the answer counts as.
pub(super) fn answer(
    store: &Store,
    token: Token,
    requester: &Requester,
    query: &Query<'_>,
    effects: &mut impl Effects,
) -> Result<usize, Refusal> {
    match query {
        Query::Key(key) => {
            let found = store
                .get(key)
                .filter(|its| !(is_on(Mutant::DueKeyOnlyHidden) && its.is_due(effects.wall_clock())));
            requester.tell(Outcome::Value { token, value: found.map(Into::into) }, effects);
            Ok(ITEM_BYTES + found.map_or(0, |found| found.value.len()))
        }
        Query::Keys { keys, values } => {
            let records: Vec<_> = keys.iter().map(|key| Some(shown(store.get(key)?, *values))).collect();
            let (bytes, max) =
                (records.iter().flatten().map(|its| its.value.len()).sum::<usize>(), limits::READ_BYTES_MAX);
            if bytes > max {
                return Err(Refusal::BadRequest(format!(
                    "the values have {bytes} bytes, and one read returns at most {max}: read fewer keys at once"
                )));
            }
            let now = effects.wall_clock();
            requester.tell_result(extension::Outcome::Records { token, now, records }, effects);
            Ok(ITEM_BYTES * keys.len() + bytes)
        }
        Query::Range(range, paging) => {
            let (mut found, mut page, mut items) =
                (visible(store, range, *paging), Page::new(*paging), Vec::new());
            while !page.is_full()
                && let Some(item) = found.next()
            {
                page.add(&item);
                items.push(item);
            }
            let (now, more) = (effects.wall_clock(), found.next().is_some());
            requester.tell_result(extension::Outcome::Page { token, now, items, more }, effects);
            Ok(ITEM_BYTES * page.items + page.bytes)
        }
    }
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
        Query::Keys { keys, .. } => Box::new(keys.iter().copied().filter(is_due)),
        Query::Range(range, paging) => {
            // Due keys leave no mark on the page, so the search goes on until the others fill it.
            let mut page = Page::new(*paging);
            let met = visible(store, range, *paging).take_while(move |item| {
                let is_met = !page.is_full();
                if !item.record.is_due(time) {
                    page.add(item);
                }
                is_met
            });
            Box::new(met.filter(move |item| item.record.is_due(time)).map(|item| item.key))
        }
    }
}

/// The keys of a range as a scan shows them.
fn visible<'a>(store: &'a Store, range: &'a Range<'a>, paging: Paging) -> impl Iterator<Item = Item<'a>> {
    let (forward, reverse) =
        ((!paging.reverse).then(|| store.scan(range)), paging.reverse.then(|| store.scan_reverse(range)));
    let items = forward.into_iter().flatten().chain(reverse.into_iter().flatten());
    items
        .filter(move |item| !user::is_hidden(range, item.key))
        .map(move |item| Item { record: shown(item.record, paging.values), ..item })
}

fn shown(record: Record<'_>, with_value: bool) -> Record<'_> {
    if with_value { record } else { Record { value: &[], ..record } }
}

/// How full a page of a scan is. A page takes at least one item.
struct Page {
    items: usize,
    items_max: usize,
    bytes: usize,
}

impl Page {
    fn new(paging: Paging) -> Self {
        Self { items: 0, items_max: (paging.items_max as usize).clamp(1, limits::SCAN_ITEMS_MAX), bytes: 0 }
    }

    fn is_full(&self) -> bool {
        self.items >= self.items_max || self.bytes >= limits::SCAN_PAGE_BYTES_MAX
    }

    fn add(&mut self, item: &Item<'_>) {
        self.items += 1;
        self.bytes += item.key.len() + item.record.value.len();
    }
}
