//! The nodes of an index, packed without gaps.
//!
//! With small keys, the indexes take almost half of a store. If each node were an allocation, the few that outlive a
//! mass delete would keep all of that memory resident.

use std::mem;
use std::ops::{Index, IndexMut};

use slab::Slab;

use super::release::Extent;

const EXTENT_ITEMS: usize = if cfg!(test) { 4 } else { 512 };

/// A packed collection in which each item keeps its number, even if the item moves in memory.
#[derive(Debug)]
pub(super) struct Pool<T> {
    /// The place of each item, by its number.
    places: Slab<usize>,
    /// The items with their numbers. One empty extent may follow, so that adding and removing one item does not
    /// allocate and free an extent each time.
    extents: Vec<Extent<(u32, T)>>,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self { places: Slab::new(), extents: Vec::new() }
    }
}

impl<T> Pool<T> {
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn insert(&mut self, item: T) -> u32 {
        let place = self.len();
        if self.extents.len() == place / EXTENT_ITEMS {
            self.extents.push(Extent::reserve(EXTENT_ITEMS));
        }
        let number = self.places.insert(place) as u32; // There are fewer nodes than addresses.
        self.extents[place / EXTENT_ITEMS].push((number, item));
        number
    }

    /// Removes an item. The last one takes its place.
    pub(super) fn remove(&mut self, number: u32) -> T {
        let (place, end) = (self.places.remove(number as usize), self.len());
        let mut item = self.extents[end / EXTENT_ITEMS].pop().expect("the items have no gaps");
        if place != end {
            self.places[item.0 as usize] = place;
            mem::swap(&mut item, &mut self.extents[place / EXTENT_ITEMS][place % EXTENT_ITEMS]);
        }
        self.extents.truncate(end.div_ceil(EXTENT_ITEMS) + 1);
        item.1
    }
}

impl<T> Index<u32> for Pool<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        let place = self.places[number as usize];
        &self.extents[place / EXTENT_ITEMS][place % EXTENT_ITEMS].1
    }
}

impl<T> IndexMut<u32> for Pool<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        let place = self.places[number as usize];
        &mut self.extents[place / EXTENT_ITEMS][place % EXTENT_ITEMS].1
    }
}
