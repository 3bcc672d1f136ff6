//! The records of all keys, packed in pages.
//!
//! The records of a class lie one after the other, as in an array. A removed record leaves a hole, which the next
//! new record of its class takes. If a class has too many holes, its last record moves into one. The free
//! end of a page goes back to the system. So the memory follows the data, whatever was written and deleted before.
//!
//! # Invariants
//!
//! - All pages of a class are full, except the last one. A hole counts as a record here.
//! - A class has at most [`HOLES_MAX`] holes.
//! - An address depends only on the calls so far, never on the machine or on a hash.

use std::hint::black_box;
use std::thread::{self, JoinHandle};

use quorate_protocol::Index;
use quorate_protocol::extension::Item;
use slab::Slab;

use super::page::{self, PAGE_RECORDS, Page};
use super::{AHEAD, LINE_BYTES, touch};
use crate::storage::store::stored::ATTRIBUTES_BYTES;

/// The most holes (free places) in a size class. With this many, records seldom move while about as many are added as
/// removed.
const HOLES_MAX: usize = 64;

/// There are hundreds of classes, so their holes are also bounded in bytes. Each may have one hole, however large.
const HOLES_BYTES_MAX: usize = 32 << 10;

/// In a bulk load, a thread prepares the next page of a size class only once the class has this many pages.
const UNPREPARED_PAGES: usize = 2;

/// For each record, this number of cache lines is loaded ahead. The processor itself prefetches the lines after
/// them.
const PREFETCHED_LINES: usize = 4;

/// Where a record is: the number of its page, and its place there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Address(u32);

impl Address {
    pub(super) const MIN: Self = Self(0);
    pub(super) const MAX: Self = Self(u32::MAX);

    fn new(page: usize, at: usize) -> Self {
        Self(u32::try_from(page * PAGE_RECORDS + at).expect("a leader refuses more keys than `KEYS_MAX`"))
    }

    /// For every [`AHEAD`]th address, those of its page down to the next such address. Their records are the next to
    /// move after the record at this address.
    pub(super) fn next_to_move(self) -> impl Iterator<Item = Self> {
        let count = if self.at() % AHEAD == AHEAD - 1 { AHEAD as u32 - 1 } else { 0 };
        (self.0 - count..self.0).map(Self)
    }

    fn page(self) -> usize {
        self.0 as usize / PAGE_RECORDS
    }

    fn at(self) -> usize {
        self.0 as usize % PAGE_RECORDS
    }
}

/// A record that has another address now. The indexes must be updated.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moved {
    pub(super) from: Address,
    pub(super) to: Address,
}

#[derive(Debug, Default)]
struct Class {
    pages: Vec<usize>,
    page_places: usize,
    holes_max: usize,
    /// The number of records and holes.
    places: usize,
    holes: Vec<Address>,
    /// The thread that prepares the next page during a bulk load.
    next_page: Option<JoinHandle<Page>>,
}

impl Class {
    fn new(number: usize) -> Self {
        let holes_max = (HOLES_BYTES_MAX / page::place_bytes(number)).clamp(1, HOLES_MAX);
        Self { page_places: page::places(number), holes_max, ..Self::default() }
    }

    /// Page faults take almost half of a bulk load. So a class that grows during a bulk load has another thread make
    /// its next page resident. If the process may start no thread, the faults happen here.
    fn new_page(&mut self, number: usize, prepares: bool) -> Page {
        let prepared = self.prepared_page();
        if prepares && self.pages.len() >= UNPREPARED_PAGES {
            self.next_page =
                thread::Builder::new().name("restore".into()).spawn(move || Page::resident(number)).ok();
        }
        prepared.unwrap_or_else(|| Page::new(number))
    }

    fn prepared_page(&mut self) -> Option<Page> {
        self.next_page.take()?.join().ok()
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    pages: Slab<Page>,
    classes: Vec<Class>,
    is_loading: bool,
}

impl Records {
    #[inline]
    pub(super) fn get(&self, address: Address) -> Item<'_> {
        self.pages[address.page()].get(address.at())
    }

    #[inline(always)]
    pub(super) fn key(&self, address: Address) -> &[u8] {
        self.pages[address.page()].key(address.at())
    }

    /// The leaf of the ordered index that has the record.
    pub(super) fn leaf(&self, address: Address) -> u32 {
        self.pages[address.page()].leaf(address.at())
    }

    #[inline]
    pub(super) fn set_leaf(&mut self, address: Address, leaf: u32) {
        self.pages[address.page()].set_leaf(address.at(), leaf);
    }

    /// Whether a record keeps its address if its key, value and attributes get `content_bytes` together.
    #[inline]
    pub(super) fn keeps_address(&self, address: Address, content_bytes: usize) -> bool {
        self.pages[address.page()].class() == page::class_by_size(content_bytes)
    }

    /// The number of addresses that the pages take. A page of wide cells uses only a part of its addresses.
    pub(super) fn addresses(&self) -> u64 {
        self.pages.len() as u64 * PAGE_RECORDS as u64
    }

    pub(super) fn begin_load(&mut self) {
        self.is_loading = true;
    }

    /// Gives back the memory that was made resident for records that have not come.
    pub(super) fn end_load(&mut self) {
        self.is_loading = false;
        for class in &mut self.classes {
            drop(class.prepared_page());
            if let Some(last) = class.pages.last() {
                self.pages[*last].release_unused();
            }
        }
    }

    /// Adds a record. The caller must set its leaf.
    pub(super) fn add(&mut self, item: &Item<'_>) -> Address {
        let number = page::class(item);
        if self.classes.len() <= number {
            self.classes.extend((self.classes.len()..=number).map(Class::new));
        }
        let class = &mut self.classes[number];
        let address = class.holes.pop().unwrap_or_else(|| {
            let (page, at) = (class.places / class.page_places, class.places % class.page_places);
            if at == 0 {
                // If all classes prepared a page, that could double the memory.
                let prepares = self.is_loading && class.pages.len() >= self.pages.len() / 3;
                let new = class.new_page(number, prepares);
                class.pages.push(self.pages.insert(new));
            }
            class.places += 1;
            self.pages[class.pages[page]].grow();
            Address::new(class.pages[page], at)
        });
        self.pages[address.page()].fill(address.at(), item);
        address
    }

    /// Replaces a record by one with the same key. Returns false, and changes nothing, if their classes differ.
    #[inline]
    pub(super) fn overwrite(&mut self, address: Address, item: &Item<'_>) -> bool {
        let page = &mut self.pages[address.page()];
        let fits = page.class() == page::class(item);
        if fits {
            page.overwrite(address.at(), item);
        }
        fits
    }

    /// A faster [`overwrite`](Self::overwrite), for a small plain value that keeps its size.
    #[inline]
    pub(super) fn overwrite_alike(&mut self, address: Address, item: &Item<'_>) -> bool {
        self.pages[address.page()].overwrite_alike(address.at(), item)
    }

    /// See [`Page::relabel`].
    pub(super) fn relabel(
        &mut self,
        address: Address,
        revision: Index,
        attributes: [u8; ATTRIBUTES_BYTES],
    ) -> bool {
        self.pages[address.page()].relabel(address.at(), revision, attributes)
    }

    /// Removes a record. Another one may move into its place.
    #[must_use]
    pub(super) fn remove(&mut self, address: Address) -> Option<Moved> {
        let page = &mut self.pages[address.page()];
        page.clear(address.at());
        let class = &mut self.classes[page.class()];
        class.holes.push(address);
        if class.holes.len() <= class.holes_max {
            return None;
        }
        class.places -= 1;
        let last =
            Address::new(class.pages[class.places / class.page_places], class.places % class.page_places);
        let last_as_hole = class.holes.iter().position(|hole| *hole == last);
        let hole = class.holes.swap_remove(last_as_hole.unwrap_or(class.holes_max));
        if hole.page() == last.page() {
            self.pages[last.page()].move_record(last.at(), None, hole.at());
        } else {
            let (from, to) = self.pages.get2_mut(last.page(), hole.page()).expect("both pages exist");
            from.move_record(last.at(), Some(to), hole.at());
        }
        if last.at() == 0 {
            class.pages.pop();
            self.pages.remove(last.page());
        } else {
            self.pages[last.page()].shrink();
        }
        (hole != last).then_some(Moved { from: last, to: hole })
    }

    /// Loads the headers of these records and the start of their keys into the processor's caches.
    #[inline]
    pub(super) fn prefetch_keys(&self, mut addresses: impl Iterator<Item = Address>) {
        loop {
            // Finding the bytes first leaves a loop so short that all its loads overlap.
            let (mut ends, mut count) = ([(&0, &0); AHEAD], 0);
            for (ends, address) in ends.iter_mut().zip(&mut addresses) {
                let bytes = self.memory(address).0;
                if let [first, .., last] = &bytes[..bytes.len().min(LINE_BYTES)] {
                    *ends = (first, last);
                }
                count += 1;
            }
            black_box(ends[..count].iter().fold(0, |all, (first, last)| all | *first | *last));
            if count < AHEAD {
                return;
            }
        }
    }

    /// Loads these records into the processor's caches.
    #[inline]
    pub(super) fn look_ahead(&self, addresses: impl Iterator<Item = Address>) {
        addresses.for_each(|address| touch(self.memory(address).1, PREFETCHED_LINES * LINE_BYTES));
    }

    #[inline]
    fn memory(&self, address: Address) -> (&[u8], &[u8]) {
        self.pages[address.page()].memory(address.at())
    }

    /// The number of pages, and that of the holes in them.
    #[cfg(test)]
    pub(super) fn pages_and_holes(&self) -> (usize, usize) {
        assert!(self.classes.iter().all(|class| class.holes.len() <= class.holes_max));
        (self.pages.len(), self.classes.iter().map(|class| class.holes.len()).sum())
    }
}
