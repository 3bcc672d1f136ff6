//! Reads a segment's file once, from front to back, and keeps only the part that a scan still needs.

use std::io;
use std::ops::Range;

use super::zeros::last_nonzero_offset;
use crate::storage::disk::{is_unreadable, read_readable_at};
use crate::storage::log::bad_sector::BadSector;
use crate::storage::log::segment::Segment;

/// The size of one read. Tests have small segments, whose batches should lie across reads, too.
const READ_BYTES: usize = if cfg!(test) { 32 << 10 } else { 1 << 20 };

/// A part of a segment's file. It has zeros in place of stale sectors, and from the first unreadable sector on.
#[derive(Default)]
pub(super) struct Window {
    /// The offset in the file of the first of `bytes`.
    start: usize,
    bytes: Vec<u8>,
    /// The file is read up to this offset. Between the end of `bytes` and this offset, it has only zeros.
    read_end: usize,
    /// The length of the file.
    file_length: usize,
    /// The buffer for one read.
    chunk: Vec<u8>,
    /// The first sector that the disk cannot read, if the window has reached one.
    pub(super) bad_sector: Option<BadSector>,
}

impl Window {
    /// An empty window at the offset `start` of a file with `length` bytes.
    pub(super) fn new(start: u64, length: u64) -> Self {
        Self {
            start: start as usize,
            read_end: start as usize,
            file_length: length as usize,
            ..Self::default()
        }
    }

    /// Returns a range of the file; `None` if the file is shorter. Earlier bytes cannot be asked for afterwards.
    pub(super) fn get(&mut self, segment: &Segment, range: Range<usize>) -> io::Result<Option<&[u8]>> {
        if range.end > self.file_length {
            return Ok(None);
        }
        if range.end > self.read_end {
            // Dropping bytes moves the rest of the buffer, so it happens only before a read, and not for each batch.
            let consumed_bytes = self.bytes.len().min(range.start - self.start);
            self.bytes.drain(..consumed_bytes);
            self.start += consumed_bytes;
            while self.read_end < range.end && self.read_more(segment)? {}
        }
        let range = range.start - self.start..range.end - self.start;
        // The range may reach into zeros that `read_more` has not stored.
        self.bytes.resize(self.bytes.len().max(range.end), 0);
        Ok(Some(&self.bytes[range]))
    }

    /// The bytes that were read from `offset` on. Zeros at their end may be left out.
    pub(super) fn bytes_from(&self, offset: usize) -> &[u8] {
        self.bytes.get(offset - self.start..).unwrap_or_default()
    }

    /// Reads the next chunk of the file, and returns whether there was one. The unused end of a file takes no memory.
    pub(super) fn read_more(&mut self, Segment { file, layout, .. }: &Segment) -> io::Result<bool> {
        if self.read_end >= self.file_length || self.bad_sector.is_some() {
            return Ok(false);
        }
        let offset = self.read_end as u64;
        self.chunk.resize(READ_BYTES.min(self.file_length - self.read_end), 0);
        let (readable_bytes, error) = match file.read_exact_at(&mut self.chunk, offset) {
            // The error may have been temporary.
            Err(error) if is_unreadable(&error) => read_readable_at(&**file, &mut self.chunk, offset)?,
            result => result.map(|()| (self.chunk.len(), None))?,
        };
        let chunk = &mut self.chunk[..readable_bytes];
        layout.clear_stale_sectors(chunk, offset);
        if last_nonzero_offset(chunk).is_some() {
            // Earlier chunks of zeros were not stored. They are filled in now, so that this data keeps its offset.
            self.bytes.resize(self.read_end - self.start, 0);
            self.bytes.extend_from_slice(chunk);
        }
        self.read_end += readable_bytes;
        self.bad_sector = error.map(|error| (self.read_end as u64, error));
        Ok(true)
    }
}
