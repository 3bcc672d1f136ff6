//! A page holds up to [`PAGE_RECORDS`] records of one class.
//!
//! A record of up to 128 KiB is a *cell*. Its class is its size, rounded up, so a page needs no offsets:
//!
//! ```text
//!  0   4   leaf     u32 LE   the leaf of the ordered index that has the record
//!  4   8   header   u64 LE   bits 0 to 9 key length · 10 to 14 padding · 15 has attributes · 16 to 63 revision
//! 12   …   key, value, attributes if it has any, padding
//! ```
//!
//! The header has no room for the lengths of a *wide* cell, which is one above 1 KiB. Its key length and padding follow
//! the header, each as a u16 LE.
//!
//! Any other record is of the class [`LARGE`]. Its value is an allocation of its own, which never moves. When it is
//! freed, only the system's pages at its two ends stay resident.

use std::hint::black_box;
use std::mem;

use quorate_protocol::Index;
use quorate_protocol::extension::{Item, Record};

use super::release::{Extent, system_page_bytes};
use crate::storage::store::Key;
use crate::storage::store::allocation::{allocation, key_bytes};
use crate::storage::store::stored::{ATTRIBUTES_BYTES, attributes, stored_bytes, unpack};

/// A freed page leaves up to 4 KiB resident at its ends, so pages are large. Tests need many pages for few keys.
pub(super) const PAGE_RECORDS: usize = if cfg!(test) { 512 } else { 4096 };

/// A page of wide cells has fewer records, so that it stays within this size.
const PAGE_BYTES_MAX: usize = PAGE_RECORDS * NARROW_BYTES_MAX;

/// A shrinking page returns its unused end to the system in steps of this size.
const RELEASE_STEP_BYTES: usize = 32 << 10;

const LEAF_BYTES: usize = 4;
const HEADER_BYTES: usize = LEAF_BYTES + 8;

const WIDE_HEADER_BYTES: usize = HEADER_BYTES + 4;

const NARROW_BYTES_MAX: usize = 1 << PADDING_SHIFT;
const CELL_BYTES_MAX: usize = 128 << 10;

/// The size of a narrow cell is its class times this.
const CLASS_BYTES: usize = 8;
const NARROW_CLASS_MAX: usize = NARROW_BYTES_MAX / CLASS_BYTES;

/// The size of wide cells doubles in this number of classes, so their padding is at most 3 %.
const CLASSES_TO_DOUBLE: usize = 32;

const PADDING_SHIFT: u32 = 10;
const PADDING_BYTES_MAX: usize = 31;
const HAS_ATTRIBUTES: u64 = 1 << 15;
const REVISION_SHIFT: u32 = 16;

/// The class of the records that fit into no cell.
const LARGE: usize = 0;

/// The class of a record.
#[inline]
pub(super) fn class(Item { key, record }: &Item<'_>) -> usize {
    if revision_fits(record.revision) { class_by_size(key.len() + stored_bytes(record)) } else { LARGE }
}

#[inline]
fn revision_fits(revision: Index) -> bool {
    revision >> (u64::BITS - REVISION_SHIFT) == 0
}

/// The class of a record whose key, value and attributes have `content_bytes` together.
#[inline]
pub(super) fn class_by_size(content_bytes: usize) -> usize {
    // Each class has a page that is not full, so larger cells come in larger steps.
    let step = match HEADER_BYTES + content_bytes {
        ..=256 => CLASS_BYTES,
        257..=512 => 2 * CLASS_BYTES,
        513..=NARROW_BYTES_MAX => PADDING_BYTES_MAX + 1,
        _ => return wide_class(WIDE_HEADER_BYTES + content_bytes),
    };
    ((HEADER_BYTES + content_bytes + step - 1) & !(step - 1)) / CLASS_BYTES
}

fn wide_class(bytes: usize) -> usize {
    if bytes > CELL_BYTES_MAX {
        return LARGE;
    }
    let doublings = (bytes / NARROW_BYTES_MAX).ilog2() as usize;
    let base = NARROW_BYTES_MAX << doublings;
    NARROW_CLASS_MAX + doublings * CLASSES_TO_DOUBLE + (bytes - base).div_ceil(base / CLASSES_TO_DOUBLE)
}

/// The size of a place in a page of this class.
#[inline]
pub(super) fn place_bytes(class: usize) -> usize {
    match class {
        LARGE => size_of::<Large>(),
        1..=NARROW_CLASS_MAX => class * CLASS_BYTES,
        _ => {
            let wide = class - NARROW_CLASS_MAX;
            let base = NARROW_BYTES_MAX << (wide / CLASSES_TO_DOUBLE);
            base + wide % CLASSES_TO_DOUBLE * (base / CLASSES_TO_DOUBLE)
        }
    }
}

/// The number of places in a page of this class.
pub(super) fn places(class: usize) -> usize {
    PAGE_RECORDS.min(PAGE_BYTES_MAX / place_bytes(class))
}

/// The memory of a record whose value and attributes have `stored_bytes`. This assumes a revision that fits into
/// a cell, as it does for 40 years at 200,000 writes a second.
#[inline]
pub(in crate::storage::store) fn record_bytes(key: &[u8], stored_bytes: usize) -> u64 {
    match class_by_size(key.len() + stored_bytes) {
        LARGE => size_of::<Large>() as u64 + key_bytes(key) + allocation(stored_bytes),
        class => place_bytes(class) as u64,
    }
}

#[derive(Debug)]
pub(super) enum Page {
    Cells { bytes: Extent<u8>, cell_bytes: usize },
    Large(Extent<Large>),
}

#[derive(Debug, Default)]
pub(super) struct Large {
    leaf: u32,
    key: Key,
    revision: Index,
    has_attributes: bool,
    /// The value, and its attributes if it has any.
    bytes: Extent<u8>,
}

impl Large {
    fn write(&mut self, record: &Record<'_>) {
        if self.bytes.len() != stored_bytes(record) {
            self.bytes = Vec::with_capacity(stored_bytes(record)).into();
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(record.value);
        self.bytes.extend(attributes(record).into_iter().flatten());
        (self.revision, self.has_attributes) = (record.revision, !record.is_plain());
    }
}

impl Page {
    /// Creates an empty page. Its memory becomes resident as it is filled.
    pub(super) fn new(class: usize) -> Self {
        let cell_bytes = place_bytes(class);
        match class {
            LARGE => Self::Large(Extent::reserve(places(class))),
            _ => Self::Cells { bytes: Extent::reserve(places(class) * cell_bytes), cell_bytes },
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
            Self::Cells { cell_bytes: bytes @ ..=NARROW_BYTES_MAX, .. } => bytes / CLASS_BYTES,
            Self::Cells { cell_bytes, .. } => wide_class(*cell_bytes),
            Self::Large(_) => LARGE,
        }
    }

    /// Adds a place at the end. It must be [filled](Self::fill) before it is read.
    #[inline]
    pub(super) fn grow(&mut self) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let end = bytes.len() + *cell_bytes;
                bytes.resize(end, 0);
            }
            Self::Large(records) => records.push(Large::default()),
        }
    }

    /// Removes the last place.
    pub(super) fn shrink(&mut self) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let end = bytes.len() - *cell_bytes;
                bytes.truncate(end);
                if end % RELEASE_STEP_BYTES < *cell_bytes {
                    bytes.release_unused();
                }
            }
            Self::Large(records) => drop(records.pop()),
        }
    }

    pub(super) fn release_unused(&mut self) {
        if let Self::Cells { bytes, .. } = self {
            bytes.release_unused();
        }
    }

    #[inline(always)]
    pub(super) fn key(&self, at: usize) -> &[u8] {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let cell = &bytes[at * cell_bytes..];
                let Layout { start, key_bytes, .. } = Layout::of(cell, *cell_bytes);
                &cell[start..][..key_bytes]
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
                let Layout { start, key_bytes, end } = Layout::of(cell, *cell_bytes);
                let (key, stored) = cell[start..end].split_at(key_bytes);
                Item { key, record: unpack(header >> REVISION_SHIFT, stored, header & HAS_ATTRIBUTES != 0) }
            }
            Self::Large(records) => {
                let Large { key, revision, has_attributes, bytes, .. } = &records[at];
                Item { key, record: unpack(*revision, bytes, *has_attributes) }
            }
        }
    }

    /// The memory to prefetch for a record's key, and that for its value. For a cell, both are found without reading
    /// the cell.
    #[inline]
    pub(super) fn memory(&self, at: usize) -> (&[u8], &[u8]) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                let cell = &bytes[at * cell_bytes..][..*cell_bytes];
                (cell, cell)
            }
            Self::Large(records) => (&records[at].key, &records[at].bytes),
        }
    }

    /// Writes a record of this page's class, but leaves its leaf number unchanged.
    #[inline]
    pub(super) fn fill(&mut self, at: usize, item: &Item<'_>) {
        match self {
            Self::Cells { bytes, cell_bytes } => {
                bytes[at * *cell_bytes + header_bytes(*cell_bytes)..][..item.key.len()]
                    .copy_from_slice(item.key);
            }
            Self::Large(records) => records[at].key = Key::from(item.key),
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
            Self::Large(records) => records[at].write(record),
        }
    }

    /// Replaces a plain value in a narrow cell by another one of the same size. Returns false, and changes nothing, in any
    /// other case.
    #[inline]
    pub(super) fn overwrite_alike(&mut self, at: usize, Item { key, record }: &Item<'_>) -> bool {
        let Self::Cells { bytes, cell_bytes: cell_bytes @ ..=NARROW_BYTES_MAX } = self else { return false };
        let cell = &mut bytes[at * *cell_bytes..][..*cell_bytes];
        let shape = header(cell) % (1 << REVISION_SHIFT);
        // If the cell has attributes, their flag makes `padding` exceed `PADDING_BYTES_MAX`.
        let padding = (shape >> PADDING_SHIFT) as usize;
        let start = HEADER_BYTES + key.len();
        let is_alike = padding <= PADDING_BYTES_MAX
            && start + record.value.len() + padding == cell.len()
            && record.is_plain()
            && revision_fits(record.revision);
        if is_alike {
            set_header(cell, record.revision, shape);
            cell[start..][..record.value.len()].copy_from_slice(record.value);
        }
        is_alike
    }

    /// Replaces the revision and the attributes of a record that has attributes. Returns false, and changes nothing, if
    /// the revision does not fit.
    pub(super) fn relabel(&mut self, at: usize, revision: Index, attributes: [u8; ATTRIBUTES_BYTES]) -> bool {
        let content = match self {
            Self::Cells { .. } if !revision_fits(revision) => return false,
            Self::Cells { bytes, cell_bytes } => {
                let cell = &mut bytes[at * *cell_bytes..];
                set_header(cell, revision, header(cell) % (1 << REVISION_SHIFT));
                let Layout { start, end, .. } = Layout::of(cell, *cell_bytes);
                &mut cell[start..end]
            }
            Self::Large(records) => {
                records[at].revision = revision;
                &mut records[at].bytes[..]
            }
        };
        *content.last_chunk_mut().expect("the record has attributes") = attributes;
        true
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

/// Where a cell has its key, value and attributes.
struct Layout {
    start: usize,
    key_bytes: usize,
    end: usize,
}

impl Layout {
    #[inline(always)]
    fn of(cell: &[u8], cell_bytes: usize) -> Self {
        if cell_bytes <= NARROW_BYTES_MAX {
            let header = header(cell) as usize;
            let padding = header >> PADDING_SHIFT & PADDING_BYTES_MAX;
            return Self {
                start: HEADER_BYTES,
                key_bytes: header % NARROW_BYTES_MAX,
                end: cell_bytes - padding,
            };
        }
        let lengths =
            u32::from_le_bytes(*cell[HEADER_BYTES..].first_chunk().expect("the cell is wide")) as usize;
        Self { start: WIDE_HEADER_BYTES, key_bytes: lengths % (1 << 16), end: cell_bytes - (lengths >> 16) }
    }
}

#[inline]
fn header_bytes(cell_bytes: usize) -> usize {
    if cell_bytes <= NARROW_BYTES_MAX { HEADER_BYTES } else { WIDE_HEADER_BYTES }
}

#[inline]
fn set_header(cell: &mut [u8], revision: Index, shape: u64) {
    cell[LEAF_BYTES..HEADER_BYTES].copy_from_slice(&(revision << REVISION_SHIFT | shape).to_le_bytes());
}

#[inline]
fn header(cell: &[u8]) -> u64 {
    u64::from_le_bytes(cell[LEAF_BYTES..HEADER_BYTES].try_into().expect("a slice of eight bytes"))
}

/// Writes all of a cell but its leaf and its key.
#[inline]
fn write_cell(cell: &mut [u8], key_bytes: usize, record: &Record<'_>) {
    let start = header_bytes(cell.len());
    let (value, rest) = cell[start + key_bytes..].split_at_mut(record.value.len());
    value.copy_from_slice(record.value);
    let (padding, flag) = match attributes(record) {
        None => (rest.len(), 0),
        Some(attributes) => {
            rest[..attributes.len()].copy_from_slice(&attributes);
            (rest.len() - attributes.len(), HAS_ATTRIBUTES)
        }
    };
    if cell.len() <= NARROW_BYTES_MAX {
        debug_assert!(padding <= PADDING_BYTES_MAX, "the record is of the cell's class");
        set_header(cell, record.revision, flag | (padding << PADDING_SHIFT | key_bytes) as u64);
    } else {
        set_header(cell, record.revision, flag);
        cell[HEADER_BYTES..start].copy_from_slice(&((padding << 16 | key_bytes) as u32).to_le_bytes());
    }
}
