//! Reads entries back from the log, on any thread, while the writer appends.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_protocol::Index;
use quorate_protocol::entry::{Entry, EntryError};
use quorate_protocol::limits::ENTRY_BYTES_MAX;
use thiserror::Error;

use super::error::bad_sector_message;
use super::format::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, peek_length_and_index};
use super::layout::Layout;
use super::segment::{SEEK_POINT_SPACING_BYTES, SeekPoint, Segment, SharedSegments};
use super::{LogError, LogQuota};
use crate::storage::disk::{DiskFile, read_readable_at};
use crate::storage::stagger::Stagger;

/// Reads entries back from the log, on any thread, while the writer appends.
///
/// A reader sees the entries of a batch once [`append`](super::Log::append) has returned. It never sees
/// truncated entries.
#[derive(Clone)]
pub struct LogReader {
    pub(super) shared: Arc<SharedSegments>,
}

/// The reason why no entry is returned.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The log no longer contains the entry, because a checkpoint contains its effect.
    #[error("a checkpoint has replaced this entry in the log: read from entry {first} on")]
    Gone {
        /// The first entry in the log.
        first: Index,
    },
    /// The entry is after the end of the log, or was truncated.
    #[error("there is no such entry in the log: entry {last} is its last one")]
    Beyond {
        /// The last entry in the log.
        last: Index,
    },
    /// The data on the disk is damaged. Another replica may still have the entry.
    #[error("{file} is damaged at offset {offset}: {what}", file = file.display())]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// The kind of damage.
        what: String,
    },
    /// The file could not be read.
    #[error("cannot read {file}: {source}", file = file.display())]
    Io {
        /// The segment.
        file: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// The file and the range of a read. The reader copies these values while it holds the lock on the table of
/// segments. It then reads the file without the lock.
struct ReadRange {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    salt: u64,
    layout: Layout,
    point: SeekPoint,
    last: Index,
    /// The offset in the content at which the extent ends.
    end: u64,
}

impl LogReader {
    /// Reads complete entries from `from` on, and checks each one. Returns at least one entry, and more as
    /// long as all of them fit into `bytes_max`. More entries may follow in the log; call this again for
    /// them. Damage causes an error only if it affects the first entry.
    pub fn read(&self, from: Index, bytes_max: usize) -> Result<Bytes, ReadError> {
        self.read_through(from, Index::MAX, bytes_max)
    }

    /// Reads complete entries as [`read`](Self::read) does, but none after `through`. The files are read
    /// without a lock. So the caller must ensure that the entries up to `through` are not truncated
    /// meanwhile.
    pub(crate) fn read_through(
        &self,
        from: Index,
        through: Index,
        bytes_max: usize,
    ) -> Result<Bytes, ReadError> {
        // The table has no positions for a segment that the start has left unread.
        self.verify_from(from)?;
        let mut range = self.find(from)?;
        range.last = range.last.min(through.max(from));
        // A failed read may mean a bad block, so the file must not be reused for new entries.
        range.read(from, bytes_max).inspect_err(|_| {
            let mut segments = self.shared.lock();
            if let Some(segment) = segments.list.iter_mut().find(|segment| segment.path == range.path) {
                segment.may_be_damaged = true;
            }
        })
    }

    /// The index of the first entry. If the log is empty, this is the index that the next entry will have.
    pub fn first(&self) -> Index {
        self.shared.lock().first()
    }

    /// The index of the last entry, or [`first`](Self::first) − 1 if there is none.
    pub fn last(&self) -> Index {
        self.shared.lock().last
    }

    /// The total size of all segment files in bytes.
    pub fn bytes(&self) -> u64 {
        self.shared.lock().list.iter().map(|segment| segment.bytes).sum()
    }

    /// The total size in bytes of the segments that contain only entries before `index`, not counting the
    /// newest segment.
    pub(crate) fn bytes_below(&self, index: Index) -> u64 {
        let segments = self.shared.lock();
        segments.list.iter().take(segments.count_below(index)).map(|segment| segment.bytes).sum()
    }

    /// The total size in bytes of the full segments that contain only entries after `after`, up to `last`.
    pub(crate) fn bytes_between(&self, after: Index, last: Index) -> u64 {
        let segments = self.shared.lock();
        let full_segments = segments.list.iter().take(segments.count_below(last + 1));
        full_segments.filter(|segment| segment.first > after).map(|segment| segment.bytes).sum()
    }

    /// The first index that the log can keep if the segments before `index` may use at most `bytes_max`
    /// bytes. The result is the first entry of a segment, or `index`.
    pub(crate) fn first_within(&self, index: Index, bytes_max: u64) -> Index {
        self.first_within_size(index, bytes_max, |segment| segment.bytes)
    }

    /// Like [`first_within`](Self::first_within), but counts only the entries, as a follower would receive them.
    pub(crate) fn first_within_entries(&self, index: Index, bytes_max: u64) -> Index {
        self.first_within_size(index, bytes_max, |segment| segment.entry_bytes)
    }

    fn first_within_size(&self, index: Index, bytes_max: u64, size: fn(&Segment) -> u64) -> Index {
        let segments = self.shared.lock();
        let older_count = segments.count_below(index);
        let mut bytes = 0;
        // The log can lose only its oldest segments, so the budget goes to the newest ones first.
        let kept_segments = segments.list.iter().take(older_count).rev().take_while(|segment| {
            bytes += size(segment);
            bytes <= bytes_max
        });
        let kept_count = kept_segments.count();
        segments.list.get(older_count - kept_count).map_or(index, |segment| segment.first)
    }

    /// Tells the log a commit index, which it records once it is idle. Otherwise only the next append would show the
    /// [readers of its files](super::committed) that the last entries are committed.
    ///
    /// No command may wait for the log, as it might still have entries that are about to be replaced.
    #[inline]
    pub(crate) fn note_commit(&self, commit: Index) {
        self.shared.noted_commit.store(commit, Ordering::Release);
    }

    /// Sets how much space the log has. Surplus spares are removed by the next
    /// [`drop_before`](super::Log::drop_before).
    pub(crate) fn set_quota(&self, quota: LogQuota) {
        self.shared.lock().quota = quota;
    }

    /// Sets by how much the log's segments and pieces of zeros are cut, from the next batch on.
    pub(crate) fn set_stagger(&self, stagger: Stagger) {
        self.shared.lock().stagger = stagger;
    }

    /// The size of the files that wait to be used again.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.shared.lock().spare_bytes
    }

    /// A reader of the log as it is now, with all segments verified. For this reader they stay unread, so that a
    /// simulation can check a log without doing its node's work.
    #[cfg(test)]
    pub(crate) fn verified_copy(&self) -> Result<Self, ReadError> {
        let copy = Self { shared: Arc::new(SharedSegments::new(self.shared.lock().clone())) };
        copy.verify_from(0)?;
        Ok(copy)
    }

    fn verify_from(&self, from: Index) -> Result<(), ReadError> {
        self.shared.verify_from(from).map_err(|error| match error {
            LogError::Io { file, source, .. } => ReadError::Io { file, source },
            other => unreachable!("damage cuts a segment off, and is no error: {other}"),
        })
    }

    fn find(&self, index: Index) -> Result<ReadRange, ReadError> {
        let segments = self.shared.lock();
        let first = segments.first();
        let last = segments.last;
        if index < first {
            return Err(ReadError::Gone { first });
        }
        if index > last {
            return Err(ReadError::Beyond { last });
        }
        let position = segments.list.partition_point(|segment| segment.first <= index) - 1;
        let segment = &segments.list[position];
        let Some((extent, point)) = segment.find(index) else {
            return Err(ReadError::Beyond { last });
        };
        Ok(ReadRange {
            path: segment.path.clone(),
            file: Arc::clone(&segment.file),
            salt: segment.salt,
            layout: segment.layout,
            point,
            last: extent.last,
            end: segment.layout.content_offset(extent.end),
        })
    }
}

impl ReadRange {
    fn read(&self, from: Index, bytes_max: usize) -> Result<Bytes, ReadError> {
        let mut collector = EntryCollector {
            range: self,
            next_index: self.point.index,
            entries: Vec::new(),
            bytes_max,
            from,
        };
        // The read begins at a seek point, so it must also cover the distance from there to `from`. One read of the
        // file is then usually enough. If the first entry is large, a second read follows.
        let window_bytes = bytes_max.saturating_add(SEEK_POINT_SPACING_BYTES as usize + BATCH_HEADER_BYTES);
        let mut window_bytes = window_bytes.min(WINDOW_BYTES_MAX) as u64;
        let mut offset = self.point.offset;
        let mut payload_end = self.point.payload_end;
        loop {
            let sectors = self.layout.sectors_of(offset..self.end.min(offset + window_bytes));
            let mut buffer = vec![0; (sectors.end - sectors.start) as usize];
            let (readable_bytes, sector_error) = read_readable_at(&*self.file, &mut buffer, sectors.start)
                .map_err(|source| ReadError::Io { file: self.path.clone(), source })?;
            buffer.truncate(readable_bytes);
            // The result is ignored: a sector with a wrong stamp becomes zeros, so its entries fail their checksums.
            self.layout.decode(&mut buffer, sectors.start);
            let content = buffer
                .get((offset - self.layout.content_offset(sectors.start)) as usize..)
                .unwrap_or_default();
            let end = offset + content.len() as u64;
            let needs_more = collector.collect_entries(content, &mut offset, &mut payload_end);
            // Intact entries before any damage are returned. The next call begins at the damage and reports
            // it.
            if !collector.entries.is_empty() || !needs_more? {
                return Ok(collector.entries.into());
            }
            // An unreadable sector is an error only now that the first entry has proved to need it.
            if let Some(error) = sector_error {
                return Err(collector.damage_error(end, bad_sector_message(&error)));
            }
            window_bytes = window_bytes.max((ENTRY_BYTES_MAX + BATCH_HEADER_BYTES) as u64);
        }
    }
}

/// The maximum number of bytes that the first read of a file requests.
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// Collects entries from consecutive batches of a segment.
struct EntryCollector<'a> {
    range: &'a ReadRange,
    /// The index of the entry that follows next in the file.
    next_index: Index,
    entries: Vec<u8>,
    from: Index,
    bytes_max: usize,
}

impl EntryCollector<'_> {
    /// Collects entries from `content`, which begins at `offset`. Returns true if `content` ends too
    /// early, so that more of the file must be read.
    fn collect_entries(
        &mut self,
        content: &[u8],
        offset: &mut u64,
        payload_end: &mut u64,
    ) -> Result<bool, ReadError> {
        let start = *offset;
        loop {
            let rest = &content[(*offset - start) as usize..];
            // The file may continue with truncated entries, or with a batch that is still being written.
            if self.next_index > self.range.last {
                return Ok(false);
            }
            if *offset == *payload_end {
                // All entries of this batch have been read. The next batch begins after the padding.
                let layout = self.range.layout;
                let next_batch_offset = layout.content_offset(layout.batch_end(*payload_end));
                let Some(bytes) = content.get((next_batch_offset - start) as usize..) else {
                    return Ok(true);
                };
                if bytes.len() < BATCH_HEADER_BYTES {
                    return if next_batch_offset + BATCH_HEADER_BYTES as u64 > self.range.end {
                        Err(self.damage_error(next_batch_offset, "a batch is missing".to_owned()))
                    } else {
                        Ok(true)
                    };
                }
                let header = self.decode_header(bytes, next_batch_offset)?;
                *offset = next_batch_offset + BATCH_HEADER_BYTES as u64;
                *payload_end = *offset + u64::from(header.payload_bytes);
                continue;
            }
            let available_bytes = rest.len().min((*payload_end - *offset) as usize);
            // Entries before `from` are skipped without a check, so that damage in them does not matter.
            if self.next_index < self.from
                && let Some((length, index)) = peek_length_and_index(&rest[..available_bytes])
                && index == self.next_index
                && length <= available_bytes as u64
            {
                self.next_index += 1;
                *offset += length;
                continue;
            }
            let entry = match Entry::parse(&rest[..available_bytes]) {
                Ok(entry) => entry,
                // An entry that continues beyond this read needs another read. One that exceeds its batch or its
                // extent is damaged.
                Err(EntryError::Incomplete)
                    if available_bytes == rest.len() && self.has_more_in_extent(content, start) =>
                {
                    return Ok(true);
                }
                Err(error) => {
                    return Err(self.damage_error(*offset, format!("entry {}: {error}", self.next_index)));
                }
            };
            if entry.index != self.next_index {
                let what = format!("entry {} is where {} should be", entry.index, self.next_index);
                return Err(self.damage_error(*offset, what));
            }
            if self.next_index >= self.from {
                // The first entry is returned whatever its size, so that the caller always makes progress.
                if !self.entries.is_empty() && self.entries.len() + entry.bytes.len() > self.bytes_max {
                    return Ok(false);
                }
                self.entries.extend_from_slice(entry.bytes);
            }
            self.next_index += 1;
            *offset += entry.bytes.len() as u64;
        }
    }

    fn has_more_in_extent(&self, content: &[u8], start: u64) -> bool {
        start + (content.len() as u64) < self.range.end
    }

    fn decode_header(&self, bytes: &[u8], offset: u64) -> Result<BatchHeader, ReadError> {
        // Marks may lie between the entries of an extent, but a truncation would have ended the extent.
        match BatchHeader::decode(bytes) {
            Some((header, _))
                if header.salt == self.range.salt
                    && (header.kind == BatchKind::Mark
                        || header.kind == BatchKind::Entries && header.index == self.next_index) =>
            {
                Ok(header)
            }
            _ => Err(self
                .damage_error(offset, format!("no valid batch begins with entry {} here", self.next_index))),
        }
    }

    fn damage_error(&self, offset: u64, what: String) -> ReadError {
        let offset = self.range.layout.file_offset(offset);
        ReadError::Damaged { file: self.range.path.clone(), offset, what }
    }
}
