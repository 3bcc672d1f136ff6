//! A table in memory of where each segment's entries are. The writer extends it, and readers look entries up
//! in it.
//!
//! A segment's entries are in [extents](Extent). An extent is a series of batches without a truncation.
//! Within an extent, indexes rise by one, and the file can be read forward. Truncated entries lie between the
//! extents and are never read again.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_protocol::Index;

use super::LogQuota;
use super::format::{SEGMENT_HEADER_BYTES, SegmentHeader, peek_length_and_index};
use super::layout::{Layout, SectorStamp};
use crate::storage::disk::DiskFile;
use crate::storage::stagger::Stagger;

/// The table in memory has the positions of only some entries. This is the minimum distance between two of
/// them in bytes.
pub(super) const SEEK_POINT_SPACING_BYTES: u64 = 64 << 10;

/// The position of an entry in a segment's [content](super::layout). A reader can begin here and read the
/// following entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeekPoint {
    /// The index of the entry.
    pub(super) index: Index,
    /// The offset at which the entry begins.
    pub(super) offset: u64,
    /// The offset at which the payload of the entry's batch ends.
    pub(super) payload_end: u64,
}

/// Consecutive batches of a segment, without a truncation between them.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Extent {
    /// The positions of the first entry and of some later ones, in ascending order.
    pub(super) points: Vec<SeekPoint>,
    /// The index of the last entry. Any later entries in the file were truncated.
    pub(super) last: Index,
    /// The offset in the file at which the last batch ends.
    pub(super) end: u64,
}

/// The position of a segment's next batch, and the values that this batch must contain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    /// The size in bytes at which the segment is full.
    pub(super) size: u64,
    /// Whether `size` was reduced, because the disk cannot read a later block of the file. If so, the file
    /// must not grow beyond `size`, not even by a small batch. Recovery needs an empty sector before the
    /// unreadable block to see where the log ends.
    pub(super) is_shortened: bool,
    /// The offset of the next batch.
    pub(super) offset: u64,
    /// The number of the next batch.
    pub(super) sequence: u32,
    /// The checksum of the last batch.
    pub(super) chain: u32,
}

impl Tail {
    pub(super) fn new(header: SegmentHeader) -> Self {
        let SegmentHeader { size, chain, .. } = header;
        Self { size, is_shortened: false, offset: SEGMENT_HEADER_BYTES as u64, sequence: 0, chain }
    }
}

/// Whether a segment is known to be part of the log. The segments that are not verified are the oldest ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verification {
    /// This process has written or read the segment.
    Verified,
    /// The start has [left it out](super::covered). `next` is the header of the following segment.
    Unread { header: SegmentHeader, next: SegmentHeader },
    /// Damage or a gap separates it from the log.
    CutOff,
}

/// A segment's file, and the positions of its entries.
#[cfg_attr(test, derive(Clone))]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) first: Index,
    pub(super) salt: u64,
    pub(super) layout: Layout,
    pub(super) verification: Verification,
    /// Whether a read has found damage in the file, which must then not be used for another segment.
    pub(super) may_be_damaged: bool,
    /// The size of the file in bytes.
    pub(super) bytes: u64,
    /// The size of the entries that were written to the file, or 0 while it is unread.
    pub(super) entry_bytes: u64,
    pub(super) extents: Vec<Extent>,
    /// The position after the segment's last batch. For the newest segment this value is out of date, and the
    /// writer has the current one.
    pub(super) tail: Tail,
    /// Whether the next batch belongs to the last item of `extents`. After a truncation, it begins a new
    /// item.
    is_extent_open: bool,
}

impl Segment {
    /// Creates a segment without entries; `bytes` is the length of its file.
    pub(super) fn new(path: PathBuf, file: Arc<dyn DiskFile>, header: SegmentHeader, bytes: u64) -> Self {
        let SegmentHeader { first, salt, layout, .. } = header;
        Self {
            path,
            file,
            first,
            salt,
            layout,
            verification: Verification::Verified,
            may_be_damaged: false,
            bytes,
            entry_bytes: 0,
            extents: Vec::new(),
            tail: Tail::new(header),
            is_extent_open: false,
        }
    }

    /// The stamp that the file would have as another segment; `None` if it cannot become one.
    pub(super) fn next_stamp(&self) -> Option<SectorStamp> {
        self.layout.stamp()?.next()
    }

    /// Adds a batch with entries up to `last`, which lies between the offsets `start` and `end` of the file. `points`
    /// contains the positions of its first entry and of some later ones, relative to the batch. Positions that are
    /// too close to the previous one are left out.
    pub(super) fn add_batch(&mut self, points: &[SeekPoint], last: Index, start: u64, end: u64) {
        // A reader walks forward through an extent, so no extent may span truncated entries.
        if !self.is_extent_open {
            self.extents.push(Extent { points: Vec::new(), last, end });
            self.is_extent_open = true;
        }
        let extent = self.extents.last_mut().expect("only an existing extent continues");
        extent.last = last;
        extent.end = end;
        // A batch may have extended the file beyond its planned size.
        self.bytes = self.bytes.max(end);
        self.entry_bytes += points.first().map_or(0, |first| first.payload_end - first.offset);
        let start = self.layout.content_offset(start);
        for &SeekPoint { index, offset, payload_end } in points {
            let point = SeekPoint { index, offset: start + offset, payload_end: start + payload_end };
            // Every batch brings a point. Keeping all of them would make the table grow with each small write.
            let previous = extent.points.last();
            if previous.is_none_or(|previous| point.offset - previous.offset >= SEEK_POINT_SPACING_BYTES) {
                extent.points.push(point);
            }
        }
    }

    /// Removes every entry after `after` from the table in memory. The batch that records the truncation ends
    /// at offset `end`.
    pub(super) fn truncate(&mut self, after: Index, end: u64) {
        self.extents.retain(|extent| extent.points[0].index <= after);
        if let Some(extent) = self.extents.last_mut()
            && extent.last > after
        {
            extent.last = after;
            extent.points.retain(|point| point.index <= after);
        }
        self.bytes = self.bytes.max(end);
        self.is_extent_open = false;
    }

    /// Finds an entry. Returns the [`Extent`] that contains it, and the last known position at or before it.
    /// A reader can begin at that position.
    pub(super) fn find(&self, index: Index) -> Option<(&Extent, SeekPoint)> {
        let has_entry = |extent: &&Extent| extent.points[0].index <= index && index <= extent.last;
        let extent = self.extents.iter().rev().find(has_entry)?;
        let points_through_index = extent.points.partition_point(|point| point.index <= index);
        Some((extent, extent.points[points_through_index - 1]))
    }
}

/// The table of all segments, oldest first. An open log has at least one segment, except during
/// [`Log::restart`](super::Log::restart).
#[cfg_attr(test, derive(Clone))]
pub(super) struct SegmentTable {
    pub(super) list: VecDeque<Segment>,
    /// A lower bound for the index of the log's first entry. Older segments are still in the list during
    /// [`Log::restart`](super::Log::restart), or if they are [cut off](Verification::CutOff).
    pub(super) first_index_min: Index,
    /// The index of the last entry. If the log is empty, it is one less than the index of the next entry.
    pub(super) last: Index,
    pub(super) quota: LogQuota,
    pub(super) stagger: Stagger,
    /// The size of all [spares](super::spare).
    pub(super) spare_bytes: u64,
}

impl SegmentTable {
    /// Whether each verified segment's entries end where the next segment begins, and the newest one's with the log.
    pub(super) fn are_contiguous(&self) -> bool {
        let verified_segments =
            self.list.iter().skip_while(|segment| segment.verification != Verification::Verified);
        let index_after_segment =
            |segment: &Segment| segment.extents.last().map_or(segment.first, |extent| extent.last + 1);
        verified_segments
            .clone()
            .map(index_after_segment)
            .eq(verified_segments.skip(1).map(|segment| segment.first).chain([self.last + 1]))
    }

    pub(super) fn new(list: VecDeque<Segment>, last: Index) -> Self {
        Self {
            list,
            first_index_min: 0,
            last,
            quota: LogQuota::AMPLE,
            stagger: Stagger::NONE,
            spare_bytes: 0,
        }
    }

    pub(super) fn first(&self) -> Index {
        self.list.front().map_or(self.last + 1, |segment| segment.first).max(self.first_index_min)
    }

    /// The number of segments that have no entry of the log from `index` on, not counting the newest segment.
    pub(super) fn count_below(&self, index: Index) -> usize {
        // An unread segment has no extents, so the end of each segment is taken from the beginning of the next.
        let pairs = self.list.iter().zip(self.list.iter().skip(1));
        pairs
            .take_while(|(segment, next)| next.first <= index || segment.verification == Verification::CutOff)
            .count()
    }
}

/// The table of all segments, shared by the writer and the readers.
pub(super) struct SharedSegments {
    table: Mutex<SegmentTable>,
    /// See [`LogReader::note_commit`](super::LogReader::note_commit).
    pub(super) noted_commit: AtomicU64,
}

impl SharedSegments {
    pub(super) fn new(segments: SegmentTable) -> Self {
        Self { table: Mutex::new(segments), noted_commit: AtomicU64::new(0) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SegmentTable> {
        self.table.lock().expect("nothing panics while it holds this lock")
    }
}

/// Checks that `bytes[start..]` contains exactly the entries `first` to `last`, but does not verify their
/// checksums. Adds to `points` the position of the first entry, and of later entries that are at least
/// [`SEEK_POINT_SPACING_BYTES`] apart. An error contains the offset of the first problem.
pub(super) fn collect_seek_points(
    bytes: &[u8],
    start: usize,
    first: Index,
    last: Index,
    points: &mut Vec<SeekPoint>,
) -> Result<(), usize> {
    let mut offset = start;
    let mut expected_index = first;
    let mut next_point_offset = start;
    while offset < bytes.len() {
        let Some((length, index)) = peek_length_and_index(&bytes[offset..]) else { return Err(offset) };
        if index != expected_index || index > last || length > (bytes.len() - offset) as u64 {
            return Err(offset);
        }
        if offset >= next_point_offset {
            points.push(SeekPoint { index, offset: offset as u64, payload_end: bytes.len() as u64 });
            next_point_offset = offset + SEEK_POINT_SPACING_BYTES as usize;
        }
        offset += length as usize;
        expected_index += 1;
    }
    if expected_index == last + 1 { Ok(()) } else { Err(offset) }
}
