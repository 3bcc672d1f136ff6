//! A page holds up to [`PAGE_RECORDS`] records of one class.
//!
//! A small record is a *cell*. Its class is its size, rounded up, so a page needs no offsets:
//!
//! ```text
//!  0   4   leaf     u32 LE   the leaf of the ordered index that has the record
//!  4   8   header   u64 LE   bits 0 to 9 key length · 10 to 14 padding · 15 has attributes · 16 to 63 revision
//! 12   …   key, value, attributes if it has any, padding
//! ```
//!
//! Any other record is of the class [`LARGE`], and its value is an allocation of its own.

use std::hint::black_box;
use std::mem;

use quorate_protocol::extension::{Item, Record};

use super::release::{release, system_page_bytes};
use crate::store::allocation::{allocation, key_bytes};
use crate::store::stored::{attributes, stored_bytes, unpack};
use crate::store::{Key, Stored};

/// A freed page leaves up to 4 KiB resident at its ends, so pages are large. Tests need many pages for few keys.
pub(super) const PAGE_RECORDS: usize = if cfg!(test) { 512 } else { 4096 };

/// A shrinking page returns its unused end to the system whenever its number of places is a multiple of this.
const RELEASE_STEP_RECORDS: usize = 256;

const LEAF_BYTES: usize = 4;
const HEADER_BYTES: usize = LEAF_BYTES + 8;

/// Above this size, an allocation of its own adds little to a record.
const CELL_BYTES_MAX: usize = 1 << PADDING_SHIFT;

/// The size of a cell is its class times this.
const CLASS_BYTES: usize = 8;

const PADDING_SHIFT: u32 = 10;
const PADDING_BYTES_MAX: usize = 31;
const HAS_ATTRIBUTES: u64 = 1 << 15;
const REVISION_SHIFT: u32 = 16;

/// The class of the records that fit into no cell.
const LARGE: usize = 0;

/// The class of a record.
#[inline]
pub(super) fn class(Item { key, record }: &Item<'_>) -> usize {
    if revision_fits(record) { class_by_size(key.len() + stored_bytes(record)) } else { LARGE }
}

#[inline]
fn revision_fits(record: &Record<'_>) -> bool {
    record.revision >> (u64::BITS - REVISION_SHIFT) == 0
}

/// The class of a record whose key, value and attributes have `content_bytes` together.
#[inline]
pub(super) fn class_by_size(content_bytes: usize) -> usize {
    // Each class has a page that is not full, so larger cells come in larger steps.
    let step = match HEADER_BYTES + content_bytes {
        ..=256 => CLASS_BYTES,
        257..=512 => 2 * CLASS_BYTES,
        513..=CELL_BYTES_MAX => PADDING_BYTES_MAX + 1,
        _ => return LARGE,
    };
    ((HEADER_BYTES + content_bytes + step - 1) & !(step - 1)) / CLASS_BYTES
}

/// The memory of a record whose value and attributes have `stored_bytes`. This assumes a revision that fits into
/// a cell, as it does for 40 years at 200,000 writes a second.
#[inline]
pub(in crate::store) fn record_bytes(key: &[u8], stored_bytes: usize) -> u64 {
    match class_by_size(key.len() + stored_bytes) {
        LARGE => size_of::<Large>() as u64 + key_bytes(key) + allocation(stored_bytes),
        class => (class * CLASS_BYTES) as u64,
    }
}

#[derive(Debug)]
pub(super) enum Page {
    Cells { bytes: Vec<u8>, cell_bytes: usize },
    Large(Vec<Large>),
}

#[derive(Debug, Default)]
pub(super) struct Large {
    leaf: u32,
    key: Key,
    stored: Stored,
}

impl Page {
    /// Creates an empty page. Its memory becomes resident as it is filled.
    pub(super) fn new(class: usize) -> Self {
        let cell_bytes = class * CLASS_BYTES;
        match class {
            LARGE => Self::Large(Vec::with_capacity(PAGE_RECORDS)),
            _ => Self::Cells { bytes: Vec::with_capacity(PAGE_RECORDS * cell_bytes), cell_bytes },
        }
    }

    /// Creates an empty page whose memory is resident already.
    pub(super) fn resident(class: usize) -> Self {
        let mut page = Self::new(class);
        if let Self::Cells { bytes, .. } = &mut page {
            for system_page in bytes.spare_capacity_mut().chunks_mut(system_page_bytes()) {
                black_box(system_page[0].write(0));
            }
        }
        page
    }

    #[inline]
    pub(super) fn class(&self) -> usize {
        match self {
            Self::Cells { cell_bytes, .. } => cell_bytes / CLASS_BYTES,
            Self::Large(_) => LARGE,
        }
    }

    /// Adds a place at the end. It must be [filled](Self::fill) before it is read.
    #[inline]
    pub(super) fn grow(&mut self) {
        match self {
            Self::Cells { bytes, cell_bytes } => bytes.resize(bytes.len() + *cell_bytes, 0),
            Self::Large(records) => records.push(Large::default()),
        }
    }

    /// Keeps only the first `places` places.
    pub(super) fn truncate(&mut self, places: usize) {
        match self {
            Self::Cells { bytes, cell_bytes } => bytes.truncate(places * *cell_bytes),
            Self::Large(records) => records.truncate(places),
        }
        if places.is_multiple_of(RELEASE_STEP_RECORDS) {
            self.release_unused();
        }
    }

    pub(super) fn release_unused(&mut self) {
        if let Self::Cells { bytes, .. } = self {
            release(bytes.spare_capacity_mut());
        }
    }

    #[inline(always)]
    pub(super) fn key(&self, at: usize) -> &[u8] {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let cell = &bytes[at * cell_bytes..];
                &cell[HEADER_BYTES..][..header(cell) as usize % CELL_BYTES_MAX]
            }
            Self::Large(records) => &records[at].key,
        }
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> Item<'_> {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let cell = &bytes[at * cell_bytes..][..*cell_bytes];
                let header = header(cell);
                let end = cell_bytes - ((header >> PADDING_SHIFT) as usize & PADDING_BYTES_MAX);
                let (key, stored) = cell[HEADER_BYTES..end].split_at(header as usize % CELL_BYTES_MAX);
                Item { key, record: unpack(header >> REVISION_SHIFT, stored, header & HAS_ATTRIBUTES != 0) }
            }
            Self::Large(records) => Item { key: &records[at].key, record: records[at].stored.record() },
        }
    }

    /// The memory to prefetch for a record's key, and that for its value. Finding a cell's does not read the cell.
    #[inline]
    pub(super) fn memory(&self, at: usize) -> (&[u8], &[u8]) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let cell = &bytes[at * cell_bytes..][..*cell_bytes];
                (&cell[HEADER_BYTES..], cell)
            }
            Self::Large(records) => (&records[at].key, &records[at].stored.bytes),
        }
    }

    /// Writes a record of this page's class, but not its leaf.
    #[inline]
    pub(super) fn fill(&mut self, at: usize, item: &Item<'_>) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                bytes[at * *cell_bytes + HEADER_BYTES..][..item.key.len()].copy_from_slice(item.key);
            }
            Self::Large(records) => records[at].key = Key::from_slice(item.key),
        }
        self.overwrite(at, item);
    }

    /// Like [`fill`](Self::fill), for a place that has the item's key already.
    #[inline]
    pub(super) fn overwrite(&mut self, at: usize, Item { key, record }: &Item<'_>) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                write_cell(&mut bytes[at * *cell_bytes..][..*cell_bytes], key.len(), record);
            }
            Self::Large(records) => records[at].stored.replace(record),
        }
    }

    /// Replaces a plain value in a cell by another one of the same size. Returns false, and changes nothing, in any
    /// other case.
    #[inline]
    pub(super) fn overwrite_alike(&mut self, at: usize, Item { key, record }: &Item<'_>) -> bool {
        let Self::Cells { bytes, cell_bytes } = self else { return false };
        let cell = &mut bytes[at * *cell_bytes..][..*cell_bytes];
        let shape = header(cell) % (1 << REVISION_SHIFT);
        // With attributes, this is larger than any padding.
        let padding = (shape >> PADDING_SHIFT) as usize;
        let start = HEADER_BYTES + key.len();
        let is_alike = padding <= PADDING_BYTES_MAX
            && start + record.value.len() + padding == cell.len()
            && record.is_plain()
            && revision_fits(record);
        if is_alike {
            cell[LEAF_BYTES..HEADER_BYTES]
                .copy_from_slice(&(record.revision << REVISION_SHIFT | shape).to_le_bytes());
            cell[start..][..record.value.len()].copy_from_slice(record.value);
        }
        is_alike
    }

    /// Frees what a record has allocated. Its place must be filled before it is read again.
    pub(super) fn clear(&mut self, at: usize) {
        if let Self::Large(records) = self {
            records[at] = Large::default();
        }
    }

    pub(super) fn leaf(&self, at: usize) -> u32 {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                u32::from_le_bytes(*bytes[at * cell_bytes..].first_chunk().expect("a cell has a leaf"))
            }
            Self::Large(records) => records[at].leaf,
        }
    }

    #[inline]
    pub(super) fn set_leaf(&mut self, at: usize, leaf: u32) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                bytes[at * *cell_bytes..][..LEAF_BYTES].copy_from_slice(&leaf.to_le_bytes());
            }
            Self::Large(records) => records[at].leaf = leaf,
        }
    }

    /// Moves the record at `from` to the place `to` of `other`, a page of the same class. Without `other`, the
    /// record stays in this page.
    pub(super) fn move_record(&mut self, from: usize, other: Option<&mut Self>, to: usize) {
        match (self, other) {
            (Self::Cells { bytes, cell_bytes: size }, None) => {
                bytes.copy_within(from * *size..(from + 1) * *size, to * *size);
            }
            (Self::Cells { bytes, cell_bytes: size }, Some(Self::Cells { bytes: other, .. })) => {
                other[to * *size..][..*size].copy_from_slice(&bytes[from * *size..][..*size]);
            }
            (Self::Large(records), None) => records.swap(from, to),
            (Self::Large(records), Some(Self::Large(other))) => mem::swap(&mut records[from], &mut other[to]),
            _ => unreachable!("a record moves within its class"),
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.truncate(0);
    }
}

#[inline]
fn header(cell: &[u8]) -> u64 {
    u64::from_le_bytes(cell[LEAF_BYTES..HEADER_BYTES].try_into().expect("a slice of eight bytes"))
}

/// Writes all of a cell but its leaf and its key.
#[inline]
fn write_cell(cell: &mut [u8], key_bytes: usize, record: &Record<'_>) {
    let (value, rest) = cell[HEADER_BYTES + key_bytes..].split_at_mut(record.value.len());
    value.copy_from_slice(record.value);
    let (padding, flag) = match attributes(record) {
        None => (rest.len(), 0),
        Some(attributes) => {
            rest[..attributes.len()].copy_from_slice(&attributes);
            (rest.len() - attributes.len(), HAS_ATTRIBUTES)
        }
    };
    debug_assert!(padding <= PADDING_BYTES_MAX, "the record is of the cell's class");
    let header = record.revision << REVISION_SHIFT | flag | (padding << PADDING_SHIFT | key_bytes) as u64;
    cell[LEAF_BYTES..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
}
