//! Makes a copy of a segment in few large batches. It has the size of the entries, without the padding, the marks
//! and the unused end of the original.

use super::format::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, SegmentHeader, checksum_append};
use super::layout::{Layout, PADDING};
use super::segment::Tail;

/// Batches are joined up to this size.
const JOINED_BATCH_BYTES_MAX: usize = 1 << 20;

/// The copy of a segment. It is valid only after [`finish`](Self::finish).
pub(super) struct Packer {
    bytes: Vec<u8>,
    header: SegmentHeader,
    tail: Tail,
    /// The batch that is not written yet. Its payload follows the space for its header in `buffer`.
    pending_batch: Option<BatchHeader>,
    buffer: Vec<u8>,
    /// The mark that has followed that batch.
    trailing_mark: Option<BatchHeader>,
}

impl Packer {
    /// `chain` is that of the [`Tail`] of the previous copy.
    pub(super) fn new(original: SegmentHeader, chain: u32) -> Self {
        // Joined batches have new checksums, so the copy has its own chain. The copy is written in one piece, so it
        // needs neither whole blocks nor stamps.
        let header = SegmentHeader { chain, layout: Layout::Packed, ..original };
        let buffer = vec![0; BATCH_HEADER_BYTES];
        let tail = Tail::new(header);
        Self {
            bytes: vec![0; tail.offset as usize],
            header,
            tail,
            pending_batch: None,
            buffer,
            trailing_mark: None,
        }
    }

    /// Takes the next batch of the original.
    pub(super) fn push(&mut self, next: BatchHeader, payload: &[u8]) {
        // Every batch records the durable index and the commit index, so a mark matters only if no batch follows it.
        self.trailing_mark = Some(next).filter(|header| header.kind == BatchKind::Mark);
        let can_join =
            next.kind == BatchKind::Entries && self.buffer.len() + payload.len() <= JOINED_BATCH_BYTES_MAX;
        match &mut self.pending_batch {
            _ if self.trailing_mark.is_some() => {}
            Some(batch) if can_join && batch.kind == BatchKind::Entries => {
                // The later header has the newer mark and commit index.
                *batch = BatchHeader { index: batch.index, count: batch.count + next.count, ..next };
            }
            _ => self.flush_and_begin(Some(next)),
        }
        self.buffer.extend_from_slice(payload);
    }

    /// Returns the bytes of the copy, and its end.
    pub(super) fn finish(mut self) -> (Vec<u8>, Tail) {
        // Each call writes the previous batch, so a final mark needs a second call.
        self.flush_and_begin(self.trailing_mark);
        self.flush_and_begin(None);
        // A file that is shorter than its header says counts as damaged, so the header gets the size of the copy.
        let header = SegmentHeader { size: self.tail.offset, ..self.header };
        let header = header.encode();
        self.bytes[..header.len()].copy_from_slice(&header);
        (self.bytes, self.tail)
    }

    /// Writes the pending batch, if there is one, and makes `next` the pending batch.
    fn flush_and_begin(&mut self, next: Option<BatchHeader>) {
        let Some(batch) = std::mem::replace(&mut self.pending_batch, next) else { return };
        let Tail { offset, sequence, chain, .. } = self.tail;
        let payload = &self.buffer[BATCH_HEADER_BYTES..];
        let payload_bytes = payload.len() as u32;
        let payload_checksum = checksum_append(0, payload);
        let batch = BatchHeader { chain, sequence, payload_bytes, payload_checksum, ..batch };
        let bytes = batch.batch_bytes(Layout::Packed);
        self.buffer.resize(bytes as usize, PADDING);
        let chain = batch.encode(&mut self.buffer);
        self.bytes.extend_from_slice(&self.buffer);
        self.tail = Tail { offset: offset + bytes, sequence: sequence + 1, chain, ..self.tail };
        self.buffer.truncate(BATCH_HEADER_BYTES);
    }
}
