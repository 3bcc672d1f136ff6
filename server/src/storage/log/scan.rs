//! Reads a log's files, and decides which batches are valid, torn or damaged. The [parent module](super)
//! explains the rules. Nothing here changes a file.
//!
//! Recovery and the offline tools use the same steps. [`SegmentFiles`] lists the segments in a directory.
//! [`SegmentSplit`] says which of them form the log. [`Scan`] reads these one after the other, batch by batch.

mod window;
mod zeros;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::Index;

use super::bad_sector::{FILE_BYTES_MAX, is_blank_after};
use super::error::bad_sector_message;
use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, BatchKind, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderError,
    batch_bytes, checksum_append,
};
use super::layout::{BLOCK_BYTES, Layout, PADDING, SECTOR_BYTES, SectorStamp};
use super::segment::{SeekPoint, Segment, Tail, collect_seek_points};
use super::{BATCH_BYTES_MAX, LogError};
use crate::storage::directory::log_names::{is_own_file, is_temporary, segment_first, segment_name};
use crate::storage::disk::{Disk, DiskFile, is_unreadable};
use crate::support::mutant::{Mutant, is_on};

use window::Window;
use zeros::{has_unwritten_part, last_nonzero_offset};

/// The longest padding. A comparison with it takes much less time than a test of each byte.
static FULL_PADDING: [u8; BLOCK_BYTES as usize] = [PADDING; BLOCK_BYTES as usize];

/// The number of truncations for which space stays free before an unreadable sector.
const RESERVED_TRUNCATIONS: u64 = 8;

/// The torn batch at the end of a log, whose write a crash has interrupted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The segment.
    pub file: PathBuf,
    /// The offset at which the batch begins in the file.
    pub offset: u64,
    /// The number of bytes from `offset` to the last byte that was written.
    pub bytes: u64,
}

/// A segment's file and header.
pub(super) type SegmentFile = (PathBuf, SegmentHeader);

/// The segment files in a directory, and their headers.
#[derive(Default)]
pub(super) struct SegmentFiles {
    /// The segments, oldest first.
    pub(super) segments: Vec<SegmentFile>,
    /// Segments whose header is damaged and cannot be reconstructed. Only their first index is known.
    pub(super) headerless_segments: Vec<SegmentFile>,
    /// The index in the name of the newest segment, whether or not this segment has a readable header.
    pub(super) newest: Option<Index>,
    /// Files that were prepared or kept for future segments.
    pub(super) temporary_files: Vec<PathBuf>,
    /// The names of files that do not belong to the log.
    pub(super) foreign_names: Vec<String>,
}

/// The segments in a directory, separated into those that form the log and those that do not.
pub(super) struct SegmentSplit {
    /// The segments that form the log, oldest first. Each one continues the previous one, according to their
    /// headers.
    pub(super) log_segments: Vec<SegmentFile>,
    /// Older segments that were removed, but have reappeared after a crash. Checkpoints contain their
    /// entries.
    pub(super) obsolete_segments: Vec<SegmentFile>,
    /// If a segment is damaged: this segment and all older ones. The log begins after them, and checkpoints
    /// contain their entries.
    pub(super) cut_off_segments: Vec<SegmentFile>,
}

/// The reason why a segment and all older ones are not part of the log.
pub(super) enum ChainBreak {
    /// The segment is intact, but the segment that should follow it is missing.
    Gap(LogError),
    /// The segment is damaged.
    Damage(LogError),
}

impl SegmentFiles {
    /// Lists the segments in a directory. If a header is damaged, this calls `on_damage`. If `on_damage`
    /// returns an error, so does this function. If not, the header is reconstructed from the file's name and
    /// first batch, if possible.
    pub(super) fn list(
        disk: &dyn Disk,
        directory: &Path,
        mut on_damage: impl FnMut(LogError) -> Result<(), LogError>,
    ) -> Result<Self, LogError> {
        let mut files = Self::default();
        for name in disk.list(directory).map_err(LogError::io("list", directory))? {
            let path = directory.join(&name);
            if is_temporary(&name) {
                files.temporary_files.push(path);
            } else if let Some(first) = segment_first(&name) {
                // The name counts even if the header is bad, so that a damaged segment is not also reported as
                // missing.
                files.newest = files.newest.max(Some(first));
                match read_header_matching_name(disk, &path, &name) {
                    Ok(header) => files.segments.push((path, header)),
                    Err(error) => {
                        on_damage(error)?;
                        match reconstruct_header(disk, &path, &name) {
                            Some(header) => files.segments.push((path, header)),
                            None => files
                                .headerless_segments
                                .push((path, SegmentHeader { first, ..SegmentHeader::default() })),
                        }
                    }
                }
            } else if !is_own_file(&name) {
                files.foreign_names.push(name);
            }
        }
        Ok(files)
    }

    /// Whether an error from [`list`](Self::list) concerns only a segment that is no longer needed, because
    /// the checkpoint up to `base` contains its entries. This is the case if a later segment begins at the
    /// entry after `base`, or before it.
    pub(super) fn is_in_obsolete_segment(&self, error: &LogError, base: Index) -> bool {
        let first = error.damaged_segment();
        let mut first_indexes = self.segments.iter().map(|(_, header)| header.first);
        first.is_some_and(|first| first_indexes.any(|next| first < next && next <= base + 1))
    }

    /// The position of the oldest segment that may have entries after `base`.
    pub(super) fn first_needed_position(&self, base: Index) -> Result<usize, LogError> {
        // Of the segments that begin at or before the entry after `base`, only the last can contain that entry.
        let candidate_count = self.segments.partition_point(|(_, header)| header.first <= base + 1);
        if candidate_count == 0
            && let Some((path, header)) = self.segments.first()
        {
            let what =
                format!("entries {} to {} are missing before this segment", base + 1, header.first - 1);
            return Err(LogError::Damaged { file: path.clone(), offset: 0, what });
        }
        Ok(candidate_count.saturating_sub(1))
    }

    /// Finds the segments that form the log. They must contain all entries after `base`, the last entry of a
    /// checkpoint. Older segments are included as long as each one continues the previous one, because other
    /// replicas may still need them.
    pub(super) fn split_at_base(&self, disk: &dyn Disk, base: Index) -> Result<SegmentSplit, LogError> {
        let mut first_kept_position = self.first_needed_position(base)?;
        let mut chain_break = None;
        while first_kept_position > 0 && chain_break.is_none() {
            let segment_file @ (path, _) = &self.segments[first_kept_position - 1];
            let file = disk.open_read(path).map_err(LogError::io("open", path))?;
            match verify_segment(file, segment_file, self.segments[first_kept_position].1)? {
                Ok(_) => first_kept_position -= 1,
                // The segment at `first_kept_position` − 1 and all older ones are not part of the log. Checkpoints
                // contain their entries.
                Err(reason) => chain_break = Some(reason),
            }
        }
        let (older_segments, log_segments) = self.segments.split_at(first_kept_position);
        let mut obsolete_segments = Vec::new();
        let mut cut_off_segments = Vec::new();
        match chain_break {
            Some(ChainBreak::Damage(_)) => cut_off_segments = older_segments.to_vec(),
            _ => obsolete_segments = older_segments.to_vec(),
        }
        Ok(SegmentSplit { log_segments: log_segments.to_vec(), obsolete_segments, cut_off_segments })
    }
}

/// Reads a segment. The inner error says that it is not intact, or that the segment with the header `next` does not
/// continue it. The outer error says that the file cannot be read now.
pub(super) fn verify_segment(
    file: Arc<dyn DiskFile>,
    (path, header): &SegmentFile,
    next: SegmentHeader,
) -> Result<Result<Segment, ChainBreak>, LogError> {
    let mut scan = Scan::new(header.first - 1);
    match scan.read_segment(file, path.clone(), *header, Some(next)) {
        Ok(()) => Ok(Ok(scan.segments.pop_back().expect("it was read"))),
        // If nothing bad follows the last batch, the only fault is that `next` does not continue this segment.
        Err(error @ LogError::Damaged { .. }) if scan.has_blank_tail() => Ok(Err(ChainBreak::Gap(error))),
        Err(error @ LogError::Damaged { .. }) => Ok(Err(ChainBreak::Damage(error))),
        Err(error) => Err(error),
    }
}

fn read_header_matching_name(disk: &dyn Disk, path: &Path, name: &str) -> Result<SegmentHeader, LogError> {
    let file = disk.open_read(path).map_err(LogError::io("open", path))?;
    let header = read_header(&*file, path)?;
    if name != segment_name(header.first) {
        let what = format!("its header belongs to {}", segment_name(header.first));
        return Err(damage_error(path, 0, what));
    }
    Ok(header)
}

/// Opens a segment of a node that may be running. The lock, if there is one, keeps the node from reusing the file.
pub(super) fn open_shared(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn DiskFile>, LogError> {
    disk.lock_shared(path).or_else(|_| disk.open_read(path)).map_err(LogError::io("open", path))
}

/// Reads a segment's header.
pub(super) fn read_header(file: &dyn DiskFile, path: &Path) -> Result<SegmentHeader, LogError> {
    let mut block = [0; SEGMENT_HEADER_BYTES];
    let mut result = file.read_exact_at(&mut block, 0);
    if result.as_ref().is_err_and(is_unreadable) {
        result = file.read_exact_at(&mut block, 0); // The error may have been temporary.
    }
    result.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            damage_error(path, 0, "the file is too short for a segment header".to_owned())
        }
        // A bad sector is damage. Other I/O errors, such as a lack of memory, say nothing about the file.
        _ if is_unreadable(&error) => damage_error(path, 0, bad_sector_message(&error)),
        _ => LogError::io("read", path)(error),
    })?;
    SegmentHeader::decode(&block).map_err(|error| match error {
        SegmentHeaderError::Version(version) => LogError::Version { file: path.to_owned(), version },
        // No crash can cause this, because a segment gets its name only after its header was synced.
        SegmentHeaderError::Damaged => damage_error(path, 0, "no segment header".to_owned()),
    })
}

/// Reconstructs an unreadable header from the segment's name, length and first batch.
fn reconstruct_header(disk: &dyn Disk, path: &Path, name: &str) -> Option<SegmentHeader> {
    let first = segment_first(name)?;
    let file = disk.open_read(path).ok()?;
    let mut bytes = [0; SECTOR_BYTES as usize];
    file.read_exact_at(&mut bytes, SEGMENT_HEADER_BYTES as u64).ok()?;
    // The first batch repeats the salt and the chain of the segment's header.
    let (batch, _) = BatchHeader::decode(&bytes).filter(|(batch, _)| batch.sequence == 0)?;
    // In a reused file, the batch may be of the earlier segment.
    let expected_index = if batch.kind == BatchKind::Entries { first } else { first - 1 };
    if batch.index != expected_index {
        return None;
    }
    let size = file.length().ok()?;
    let BatchHeader { salt, chain, .. } = batch;
    // In a packed segment, the end of a sector may look like a stamp. But the next sector does not repeat it.
    let stamp = SectorStamp::decode(&bytes, SEGMENT_HEADER_BYTES as u64);
    let second_sector_offset = SEGMENT_HEADER_BYTES as u64 + SECTOR_BYTES;
    file.read_exact_at(&mut bytes, second_sector_offset).ok()?;
    let layout = stamp
        .filter(|_| SectorStamp::decode(&bytes, second_sector_offset) == stamp)
        .map_or(Layout::Packed, Layout::Stamped);
    Some(SegmentHeader { size, first, salt, chain, layout })
}

pub(super) fn damage_error(file: &Path, offset: u64, what: String) -> LogError {
    LogError::Damaged { file: file.to_owned(), offset, what }
}

/// The position of the first batch that the log does not record as durable. Recovery writes this batch and
/// all later ones again.
#[derive(Clone, Copy)]
pub(super) struct RewriteStart {
    pub(super) segment_position: usize,
    pub(super) offset: u64,
}

/// Reads a log segment by segment, and summarises what it has read.
pub(super) struct Scan {
    pub(super) segments: VecDeque<Segment>,
    /// The index of the last entry that was read.
    pub(super) last: Index,
    /// The last entry that the log itself records as durable.
    pub(super) mark: Index,
    /// The highest commit index that any batch records.
    pub(super) commit: Index,
    pub(super) rewrite_start: Option<RewriteStart>,
    /// The torn batch at the end of the newest segment, if any.
    pub(super) torn_tail: Option<TornTail>,
    /// The file of the segment that is being read.
    window: Window,
    /// The header and payload of the batch that was read last.
    batch_buffer: Vec<u8>,
}

/// A valid batch.
pub(super) struct Batch {
    pub(super) header: BatchHeader,
    /// The offset of the batch in its segment.
    pub(super) offset: u64,
    pub(super) layout: Layout,
}

impl Batch {
    /// The offset in the file of a byte of the payload.
    pub(super) fn file_offset(&self, payload_offset: usize) -> u64 {
        self.offset + self.layout.file_offset((BATCH_HEADER_BYTES + payload_offset) as u64)
    }
}

impl Scan {
    /// Begins to read a log. The index of its first entry is `last` + 1.
    pub(super) fn new(last: Index) -> Self {
        Self {
            segments: VecDeque::new(),
            last,
            mark: 0,
            commit: 0,
            rewrite_start: None,
            torn_tail: None,
            window: Window::default(),
            batch_buffer: Vec::new(),
        }
    }

    /// Reads and checks one segment. `next` is the header of the following segment, if there is one. This
    /// segment must end where the following one begins.
    pub(super) fn read_segment(
        &mut self,
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        header: SegmentHeader,
        next: Option<SegmentHeader>,
    ) -> Result<(), LogError> {
        self.begin_segment(file, path, header)?;
        while self.next_batch()?.is_some() {}
        self.end_segment(next)
    }

    /// Begins to read the next segment.
    pub(super) fn begin_segment(
        &mut self,
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        header: SegmentHeader,
    ) -> Result<(), LogError> {
        if !(SEGMENT_HEADER_BYTES as u64..=FILE_BYTES_MAX as u64).contains(&header.size) {
            let what = format!("the header has an impossible file size of {} bytes", header.size);
            return Err(damage_error(&path, 16, what));
        }
        let length = file.length().map_err(LogError::io("read", &path))?;
        // The window may have to hold the whole rest of a damaged file, so this limit bounds its memory.
        if length > FILE_BYTES_MAX as u64 {
            return Err(damage_error(
                &path,
                FILE_BYTES_MAX as u64,
                "the file is too long for a segment".to_owned(),
            ));
        }
        self.window = Window::new(0, length);
        self.segments.push_back(Segment::new(path, file, header, length));
        Ok(())
    }

    /// The segment's next valid batch; `None` if there are no more. [`end_segment`](Self::end_segment) then
    /// checks the rest of the segment.
    pub(super) fn next_batch(&mut self) -> Result<Option<Batch>, LogError> {
        let result = self.next_valid_batch();
        // `end_segment`, `has_blank_tail` and `skip_damage` examine the window, so the following bytes must
        // be read now.
        if !matches!(result, Ok(Some(_))) {
            self.read_beyond_valid_batches()?;
        }
        result
    }

    /// Reads what follows the last valid batch, which tells the end of the log from a torn batch and from damage. A
    /// later batch settles that, so a damaged segment need not fit into memory.
    fn read_beyond_valid_batches(&mut self) -> Result<(), LogError> {
        let segment = self.segments.back().expect("it was begun");
        let (_, mut from) = self.bad_batch_bounds();
        while self.find_later_batch(from).is_none() {
            from += self.window.bytes_from(from).len();
            if !self.window.read_more(segment).map_err(LogError::io("read", &segment.path))? {
                break;
            }
        }
        Ok(())
    }

    /// Like [`next_batch`](Self::next_batch), but reads no further than needed, so the scan cannot tell what follows.
    pub(super) fn next_valid_batch(&mut self) -> Result<Option<Batch>, LogError> {
        let Some((header, checksum)) = self.read_next_batch()? else { return Ok(None) };
        let &Segment { layout, tail: Tail { offset, .. }, .. } = self.segments.back().expect("it was begun");
        self.apply_batch(header, checksum)?;
        Ok(Some(Batch { header, offset, layout }))
    }

    /// The payload of the batch that [`next_batch`](Self::next_batch) has just returned.
    pub(super) fn payload(&self) -> &[u8] {
        &self.batch_buffer[BATCH_HEADER_BYTES..]
    }

    /// Checks the bytes that follow the segment's last valid batch in the file. `next` is the header of the
    /// following segment, if there is one.
    pub(super) fn end_segment(&mut self, next: Option<SegmentHeader>) -> Result<(), LogError> {
        let segment = self.segments.back().expect("it was begun");
        let tail = segment.tail;
        // No crash leaves a file that is too short, because the length is synced together with the header.
        if segment.bytes < tail.size {
            let what = format!("the file ends here, but its header says {} bytes", tail.size);
            return Err(damage_error(&segment.path, segment.bytes, what));
        }
        match (next, &self.window.bad_sector) {
            // The next header has the checksum of the last valid batch, so the rest of this file holds no part of the
            // log.
            (Some(next), _) if self.is_continued_by(next) => {
                self.end_before_bad_sector(); // After a truncation, the log may continue in this segment.
                Ok(())
            }
            (None, Some((bad_offset, error))) if self.is_sector_unused(*bad_offset) => {
                let file = segment.path.display();
                tracing::warn!(
                    %file, offset = bad_offset, %error,
                    "the disk cannot read a part of a log segment, so check the disk. No data is lost: this \
                     part had no entries yet, and the log skips it"
                );
                self.torn_tail = self.find_torn_tail()?;
                self.end_before_bad_sector();
                Ok(())
            }
            // The unreadable sector may hold acknowledged entries.
            (_, Some((offset, error))) => {
                Err(damage_error(&segment.path, *offset, bad_sector_message(error)))
            }
            // Only the newest segment can end with a torn batch.
            (Some(next), None) => {
                let what = format!(
                    "the log ends here at entry {}, but a segment with entry {} follows",
                    self.last, next.first
                );
                Err(damage_error(&segment.path, tail.offset, what))
            }
            (None, None) => {
                self.torn_tail = self.find_torn_tail()?;
                Ok(())
            }
        }
    }

    /// Whether no batch is missing between those that were read and the next segment.
    pub(super) fn is_continued_by(&self, next: SegmentHeader) -> bool {
        next.chain == self.tail().chain && next.first == self.last + 1
    }

    /// If the segment has an unreadable sector, shortens the segment so that it ends before that sector's
    /// block. The log must not write to this block, because the system would have to read it first. Space for
    /// some truncations stays free before it, so that recovery can see where the log ends.
    fn end_before_bad_sector(&mut self) {
        let Some((bad_offset, _)) = self.window.bad_sector else { return };
        let Segment { tail, layout, may_be_damaged, .. } = self.segments.back_mut().expect("it was begun");
        *may_be_damaged = true;
        let reserved_bytes = RESERVED_TRUNCATIONS * batch_bytes(*layout, 0);
        tail.size = bad_offset.saturating_sub(reserved_bytes) / BLOCK_BYTES * BLOCK_BYTES;
        tail.is_shortened = true;
    }

    /// Whether the unreadable sector at `bad_offset` is still unused. This requires that the last batch, even a
    /// torn one, ends before the sector, and that only zeros follow the sector.
    fn is_sector_unused(&self, bad_offset: u64) -> bool {
        let (end, _) = self.bad_batch_bounds();
        let Segment { file, layout, bytes, .. } = self.segments.back().expect("it was begun");
        end as u64 <= bad_offset && is_blank_after(&**file, *layout, bad_offset, *bytes)
    }

    /// Whether only zeros follow the segment's last valid batch in the file.
    pub(super) fn has_blank_tail(&self) -> bool {
        let full_length_segment = self.segments.back().filter(|segment| segment.bytes >= segment.tail.size);
        let end = full_length_segment.map(|segment| segment.tail.offset as usize);
        self.window.bad_sector.is_none()
            && end.is_some_and(|end| last_nonzero_offset(self.window.bytes_from(end)).is_none())
    }

    /// The position after the segment's last valid batch.
    pub(super) fn tail(&self) -> Tail {
        self.segments.back().expect("it was begun").tail
    }

    /// Continues in the segment that was just begun where an earlier scan has ended: at `tail`, after the entry `last`.
    pub(super) fn resume(&mut self, tail: Tail, last: Index) -> Result<(), LogError> {
        self.segments.back_mut().expect("it was begun").tail = tail;
        self.last = last;
        self.reread_tail()
    }

    /// Reads again the bytes that follow the last valid batch, because a running node may be writing there.
    pub(super) fn reread_tail(&mut self) -> Result<(), LogError> {
        let Segment { file, path, tail, .. } = self.segments.back().expect("it was begun");
        let length = file.length().map_err(LogError::io("read", path))?;
        self.window = Window::new(tail.offset, length.min(FILE_BYTES_MAX as u64));
        Ok(())
    }

    /// Continues after damage, at the next batch of this segment that can be read. Returns the offset of that
    /// batch. Only tools that show a damaged log need this. Afterwards the fields of this scan no longer
    /// describe the complete log.
    pub(super) fn skip_damage(&mut self) -> Option<u64> {
        let (_, search_from) = self.bad_batch_bounds();
        let offset = self.find_later_batch(search_from)?;
        let (header, _) = BatchHeader::decode(self.window.bytes_from(offset))?;
        // The scan adopts the state that this batch expects. Otherwise `next_batch` would refuse the batch,
        // as it does not continue the last valid one.
        self.last = match header.kind {
            BatchKind::Entries => header.index.saturating_sub(1),
            BatchKind::Mark | BatchKind::Truncate => header.index,
        };
        let tail = &mut self.segments.back_mut()?.tail;
        tail.offset = offset as u64;
        tail.sequence = header.sequence;
        tail.chain = header.chain;
        Some(offset as u64)
    }

    /// The segment's next batch; `None` if the batch is incomplete or damaged, or does not continue the
    /// previous one.
    fn read_next_batch(&mut self) -> Result<Option<(BatchHeader, u32)>, LogError> {
        let segment @ Segment { tail, salt, layout, path, .. } = self.segments.back().expect("it was begun");
        let read_error = |error| LogError::io("read", path)(error);
        let start = tail.offset as usize;
        let bytes = self.window.get(segment, start..start + BATCH_HEADER_BYTES).map_err(read_error)?;
        let Some((header, checksum)) = bytes.and_then(BatchHeader::decode) else { return Ok(None) };
        // A correct checksum is not enough, because the header may belong to another segment or another position.
        if header.salt != *salt || header.sequence != tail.sequence || header.chain != tail.chain {
            return Ok(None);
        }
        let end = start + header.batch_bytes(*layout) as usize;
        let Some(bytes) = self.window.get(segment, start..end).map_err(read_error)? else { return Ok(None) };
        // Decoding works in place. It gets a copy, because an invalid batch is examined later as it lies in the file.
        bytes.clone_into(&mut self.batch_buffer);
        let has_valid_stamps = layout.decode(&mut self.batch_buffer, tail.offset);
        let (payload, padding) =
            self.batch_buffer[BATCH_HEADER_BYTES..].split_at(header.payload_bytes as usize);
        // No checksum covers the stamps and the padding, but a write may have been interrupted there, too.
        let is_intact = has_valid_stamps
            && checksum_append(0, payload) == header.payload_checksum
            && FULL_PADDING.starts_with(padding);
        self.batch_buffer.truncate(BATCH_HEADER_BYTES + header.payload_bytes as usize);
        Ok(is_intact.then_some((header, checksum)))
    }

    fn apply_batch(&mut self, batch: BatchHeader, checksum: u32) -> Result<(), LogError> {
        let position = self.segments.len() - 1;
        let segment = self.segments.back_mut().expect("batches are read from a segment");
        let offset = segment.tail.offset;
        let end = offset + batch.batch_bytes(segment.layout);
        // If this batch records all earlier entries as durable, recovery has to write only this batch and
        // later ones again.
        if self.rewrite_start.is_none() || batch.mark >= self.last {
            self.rewrite_start = Some(RewriteStart { segment_position: position, offset });
        }
        match batch.kind {
            BatchKind::Entries => {
                // The batch has passed its checksums, so it is not torn, and any contradiction in it is damage.
                if batch.index != self.last + 1 || batch.count == 0 {
                    let what = format!(
                        "a batch of {} entries, which begins with entry {}, follows entry {}",
                        batch.count, batch.index, self.last
                    );
                    return Err(damage_error(&segment.path, offset, what));
                }
                let last = self.last + u64::from(batch.count);
                let mut points: Vec<SeekPoint> = Vec::new();
                collect_seek_points(&self.batch_buffer, BATCH_HEADER_BYTES, batch.index, last, &mut points)
                    .map_err(|content_offset| {
                    let what = "a batch's entries do not match its header".to_owned();
                    damage_error(
                        &segment.path,
                        offset + segment.layout.file_offset(content_offset as u64),
                        what,
                    )
                })?;
                segment.add_batch(&points, last, offset, end);
                self.last = last;
            }
            BatchKind::Truncate => {
                self.last = self.last.min(batch.index);
                segment.truncate(self.last, end);
            }
            BatchKind::Mark => {}
        }
        segment.tail.offset = end;
        segment.tail.sequence += 1;
        segment.tail.chain = checksum;
        // A truncation can lower the mark, so the latest one counts. The commit index never falls (R16).
        self.mark = batch.mark;
        self.commit = self.commit.max(batch.commit);
        Ok(())
    }

    /// Checks the bytes that follow the last valid batch in the newest segment. Returns the torn batch, if
    /// there is one. Returns an error if the bytes are damaged.
    fn find_torn_tail(&self) -> Result<Option<TornTail>, LogError> {
        let Segment { path, tail, .. } = self.segments.back().expect("its end was reached");
        let Self { window, last, mark, .. } = self;
        let start = tail.offset as usize;
        // No crash loses an entry that was durable.
        if last < mark {
            let what = format!("the log ends here at entry {last}, but entry {mark} was durable");
            return Err(damage_error(path, tail.offset, what));
        }
        let Some(last_byte) = last_nonzero_offset(window.bytes_from(start)) else { return Ok(None) };
        let written_bytes = last_byte + 1;
        let (end, search_from) = self.bad_batch_bounds();
        // The writer puts only the next batch here, so an interrupted write cannot leave a header out of sequence.
        if end == start {
            return Err(damage_error(
                path,
                tail.offset,
                "a batch does not continue the one before it".to_owned(),
            ));
        }

        let damage = if let Some(later_offset) = self.find_later_batch(search_from) {
            // A batch is written only after the previous one is complete, so only the last batch can be torn.
            Some(format!("an invalid batch, followed by a valid one at offset {later_offset}"))
        } else if search_from == end && start + written_bytes > end {
            // If `search_from` equals `end`, the bad batch has a readable header, so it is known where this batch
            // ends. A crash cannot leave other data after this end.
            Some("an invalid batch, followed by other data".to_owned())
        } else if !has_unwritten_part(window.bytes_from(start), end - start) {
            // A complete batch may have been acknowledged, so removing it could lose committed entries.
            Some("the last batch is invalid, although it was fully written".to_owned())
        } else {
            None
        };
        if let Some(what) = damage
            && !is_on(Mutant::DamageCutAsTorn)
        {
            return Err(damage_error(path, tail.offset, what));
        }
        Ok(Some(TornTail { file: path.clone(), offset: tail.offset, bytes: written_bytes as u64 }))
    }

    /// Finds the end of the invalid batch that follows the last valid one, and the offset from which to
    /// search for later batches. There are three cases:
    ///
    /// - The batch's header continues the log. Both offsets are the end of the batch. So the search skips the
    ///   payload, which may contain a copy of a log.
    /// - The header is readable, but does not continue the log. Both offsets are the start of the batch.
    /// - The header is unreadable, so the length of the batch is unknown. The end is that of the header, and
    ///   the search begins at the start of the batch.
    fn bad_batch_bounds(&self) -> (usize, usize) {
        let Segment { tail, salt, layout, .. } = self.segments.back().expect("its end was reached");
        let start = tail.offset as usize;
        let header = BatchHeader::decode(self.window.bytes_from(start))
            .filter(|(header, _)| header.salt == *salt && header.payload_bytes as usize <= BATCH_BYTES_MAX);
        match header {
            Some((header, _)) if header.sequence == tail.sequence && header.chain == tail.chain => {
                let end = start + header.batch_bytes(*layout) as usize;
                (end, end)
            }
            Some(_) => (start, start),
            None => (start + BATCH_HEADER_BYTES, start),
        }
    }

    /// Finds the first batch at or after the offset `from` that is newer than the invalid batch at which
    /// reading has stopped. Returns its offset. Only the header of this batch is checked.
    fn find_later_batch(&self, from: usize) -> Option<usize> {
        let Segment { tail, salt, .. } = self.segments.back()?;
        // In both layouts, a batch begins at a sector boundary.
        (from..from + self.window.bytes_from(from).len()).step_by(SECTOR_BYTES as usize).find(|offset| {
            // The salt, which is the segment's random number, is compared first. This is cheaper than a
            // checksum, and excludes nearly all other data.
            self.window.bytes_from(*offset).get(8..16) == Some(&salt.to_le_bytes())
                && BatchHeader::decode(self.window.bytes_from(*offset))
                    .is_some_and(|(header, _)| header.sequence > tail.sequence)
        })
    }
}
