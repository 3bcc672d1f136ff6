//! Encodes and decodes the headers of segments and batches. The [parent module](super) shows the layout.

use crc32c::{crc32c, crc32c_append};
use quorate_protocol::Index;

use super::layout::{BLOCK_BYTES, Layout, SectorStamp};

/// The version of packed segments, and the newest version, that of stamped ones.
pub(super) const PACKED_VERSION: u16 = 3;
pub(super) const VERSION: u16 = 4;

/// The size of a segment's header in bytes. The header fills a block of its own, so that no batch shares a
/// sector with it.
pub(super) const SEGMENT_HEADER_BYTES: usize = 4096;

/// The size of a batch's header in bytes.
pub(super) const BATCH_HEADER_BYTES: usize = 64;

const SEGMENT_MAGIC: [u8; 8] = *b"QRTLOGSG";
const SEGMENT_CHECKSUM_OFFSET: usize = 60;
const BATCH_MAGIC: [u8; 4] = *b"BtQ\xA5";

const _: () = assert!((SEGMENT_HEADER_BYTES as u64).is_multiple_of(BLOCK_BYTES));

/// The header of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct SegmentHeader {
    /// The size of the segment's file in bytes. When the file is full, the log begins another segment.
    pub(super) size: u64,
    /// The index of the segment's first entry.
    pub(super) first: Index,
    /// A random number that is also in all batches of this segment, but in no other batches.
    pub(super) salt: u64,
    /// The checksum of the last batch before this segment; 0 if there was none.
    pub(super) chain: u32,
    pub(super) layout: Layout,
}

/// The reason why a segment header was not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SegmentHeaderError {
    Damaged,
    Version(u16),
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut block = vec![0; SEGMENT_HEADER_BYTES];
        block[..8].copy_from_slice(&SEGMENT_MAGIC);
        let version = if self.layout == Layout::Packed { PACKED_VERSION } else { VERSION };
        block[8..10].copy_from_slice(&version.to_le_bytes());
        block[16..24].copy_from_slice(&self.size.to_le_bytes());
        block[24..32].copy_from_slice(&self.first.to_le_bytes());
        block[32..40].copy_from_slice(&self.salt.to_le_bytes());
        block[40..44].copy_from_slice(&self.chain.to_le_bytes());
        if let Layout::Stamped(SectorStamp { file, generation }) = self.layout {
            block[44..48].copy_from_slice(&file.to_le_bytes());
            block[48..50].copy_from_slice(&generation.to_le_bytes());
        }
        let checksum = crc32c(&block[..SEGMENT_CHECKSUM_OFFSET]);
        block[SEGMENT_CHECKSUM_OFFSET..SEGMENT_CHECKSUM_OFFSET + 4].copy_from_slice(&checksum.to_le_bytes());
        block
    }

    /// Reads the header at the start of `bytes`. Every version has the magic number, version and checksum in
    /// the same places, so that a newer version is not mistaken for damage.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SegmentHeaderError> {
        let has_magic = bytes.len() >= SEGMENT_HEADER_BYTES && bytes[..8] == SEGMENT_MAGIC;
        if !has_magic || crc32c(&bytes[..SEGMENT_CHECKSUM_OFFSET]) != u32_at(bytes, SEGMENT_CHECKSUM_OFFSET) {
            return Err(SegmentHeaderError::Damaged);
        }
        // The version is read only after the checksum, so that a flipped bit is not reported as another format.
        let layout = match u16_at(bytes, 8) {
            PACKED_VERSION => Layout::Packed,
            VERSION => {
                Layout::Stamped(SectorStamp { file: u32_at(bytes, 44), generation: u16_at(bytes, 48) })
            }
            version => return Err(SegmentHeaderError::Version(version)),
        };
        Ok(Self {
            size: u64_at(bytes, 16),
            first: u64_at(bytes, 24),
            salt: u64_at(bytes, 32),
            chain: u32_at(bytes, 40),
            layout,
        })
    }
}

/// The purpose of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BatchKind {
    /// The batch appends entries.
    Entries,
    /// The batch has no entries. It only records which entries are durable.
    Mark,
    /// The batch truncates the log: it removes every entry after the index in its header.
    Truncate,
}

/// A batch's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BatchHeader {
    pub(super) kind: BatchKind,
    /// The random number in the header of the batch's segment.
    pub(super) salt: u64,
    /// The checksum of the previous batch.
    pub(super) chain: u32,
    /// The number of the batch in its segment, from 0.
    pub(super) sequence: u32,
    /// The index of the first entry. In a batch without entries, this is the index of the log's last entry.
    pub(super) index: Index,
    /// The number of entries.
    pub(super) count: u32,
    /// The highest index that was known to be durable when the batch was written.
    pub(super) mark: Index,
    /// The highest commit index that was known when the batch was written.
    pub(super) commit: Index,
    pub(super) payload_bytes: u32,
    pub(super) payload_checksum: u32,
}

impl BatchHeader {
    /// Writes the header to `out`, and returns the header's checksum, which the next batch must contain. This
    /// checksum also covers the payload, because the header contains the payload's checksum.
    pub(super) fn encode(&self, out: &mut [u8]) -> u32 {
        let out = &mut out[..BATCH_HEADER_BYTES];
        out[4..8].copy_from_slice(&self.payload_checksum.to_le_bytes());
        out[8..16].copy_from_slice(&self.salt.to_le_bytes());
        out[16..20].copy_from_slice(&self.chain.to_le_bytes());
        out[20..24].copy_from_slice(&self.payload_bytes.to_le_bytes());
        out[24..32].copy_from_slice(&self.index.to_le_bytes());
        out[32..36].copy_from_slice(&self.count.to_le_bytes());
        out[36..40].copy_from_slice(&self.sequence.to_le_bytes());
        out[40..48].copy_from_slice(&self.mark.to_le_bytes());
        out[48..56].copy_from_slice(&self.commit.to_le_bytes());
        let kind: u32 = match self.kind {
            BatchKind::Entries => 1,
            BatchKind::Mark => 2,
            BatchKind::Truncate => 3,
        };
        out[56..60].copy_from_slice(&kind.to_le_bytes());
        out[60..].copy_from_slice(&BATCH_MAGIC);
        let checksum = crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        checksum
    }

    /// Reads the header at the start of `bytes`, and returns it with its checksum; `None` if there is no
    /// valid header.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, u32)> {
        let bytes = bytes.get(..BATCH_HEADER_BYTES)?;
        let checksum = u32_at(bytes, 0);
        if bytes[60..] != BATCH_MAGIC || crc32c(&bytes[4..]) != checksum {
            return None;
        }
        let kind = match u32_at(bytes, 56) {
            1 => BatchKind::Entries,
            2 => BatchKind::Mark,
            3 => BatchKind::Truncate,
            _ => return None,
        };
        let header = Self {
            kind,
            salt: u64_at(bytes, 8),
            chain: u32_at(bytes, 16),
            sequence: u32_at(bytes, 36),
            index: u64_at(bytes, 24),
            count: u32_at(bytes, 32),
            mark: u64_at(bytes, 40),
            commit: u64_at(bytes, 48),
            payload_bytes: u32_at(bytes, 20),
            payload_checksum: u32_at(bytes, 4),
        };
        Some((header, checksum))
    }

    /// The size of the whole batch in the file, in bytes.
    pub(super) fn batch_bytes(&self, layout: Layout) -> u64 {
        batch_bytes(layout, self.payload_bytes as usize)
    }
}

/// The size of a batch in the file, in bytes: header, payload, padding and stamps.
pub(super) fn batch_bytes(layout: Layout, payload_bytes: usize) -> u64 {
    layout.batch_end(BATCH_HEADER_BYTES as u64 + payload_bytes as u64)
}

/// Continues a checksum with more bytes.
pub(super) fn checksum_append(checksum: u32, bytes: &[u8]) -> u32 {
    crc32c_append(checksum, bytes)
}

/// Reads the length and the index in an entry's header, without checking them. Returns `None` if `bytes` ends
/// inside the header.
pub(super) fn peek_length_and_index(bytes: &[u8]) -> Option<(u64, Index)> {
    let header = bytes.get(..quorate_protocol::entry::HEADER_BYTES)?;
    // The stored length leaves out the first 8 bytes of the entry: the length itself and the checksum.
    Some((u64::from(u32_at(header, 0)) + 8, u64_at(header, 16)))
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes([bytes[offset], bytes[offset + 1]])
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_header_with_any_bit_flipped_is_refused() {
        let layout = Layout::Stamped(SectorStamp { file: 13, generation: 15 });
        let header = SegmentHeader { size: 1 << 26, first: 7, salt: 9, chain: 11, layout };
        let mut block = header.encode();
        assert_eq!(SegmentHeader::decode(&block), Ok(header));
        for bit in 0..64 * 8 {
            block[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&block), Err(SegmentHeaderError::Damaged), "bit {bit}");
            block[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn a_batch_header_with_any_bit_flipped_is_none() {
        let header = BatchHeader {
            kind: BatchKind::Entries,
            salt: 1,
            chain: 2,
            sequence: 3,
            index: 4,
            count: 5,
            mark: 6,
            commit: 7,
            payload_bytes: 8,
            payload_checksum: 9,
        };
        let mut bytes = [0; BATCH_HEADER_BYTES];
        let checksum = header.encode(&mut bytes);
        assert_eq!(BatchHeader::decode(&bytes), Some((header, checksum)));
        for bit in 0..BATCH_HEADER_BYTES * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(BatchHeader::decode(&bytes), None, "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
