//! How the bytes of batches lie in a segment's file. The [parent module](super) draws it, and gives the reasons.
//!
//! The *content* of a file is its bytes without the stamps. In a packed segment, both are the same.

use std::ops::Range;

/// The smallest unit that a disk writes or loses as a whole, in bytes.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The unit that most disks and file systems write or lose as a whole, in bytes.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// The byte that fills the rest of a batch. Each batch ends with it. It is not zero, so recovery notices if the end
/// was never written. It differs from zero in several bits, so one flipped bit does not look like a missing end.
pub(super) const PADDING: u8 = 0xA5;

const SECTOR: usize = SECTOR_BYTES as usize;
const STAMP_BYTES: usize = 8;

/// The bytes of a sector that come before its stamp.
const CONTENT_BYTES: usize = SECTOR - STAMP_BYTES;

/// Identifies one use of a file as a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SectorStamp {
    /// A random number that the file keeps through all its uses.
    pub(super) file: u32,
    /// The number of segments that the file has held before.
    pub(super) generation: u16,
}

impl SectorStamp {
    /// The stamp of the file's next use; `None` if its generations have run out.
    pub(super) fn next(self) -> Option<Self> {
        Some(Self { generation: self.generation.checked_add(1)?, ..self })
    }

    /// The last bytes of the sector at `offset`.
    fn encode(self, offset: u64) -> [u8; STAMP_BYTES] {
        let [a, b, c, d] = (self.file ^ stamp_mask(self.generation, offset)).to_le_bytes();
        let [low, high] = self.generation.to_le_bytes();
        [a, b, c, d, low, high, PADDING, PADDING]
    }

    /// Reads the stamp of the sector at `offset`. A stamp that is damaged or misplaced names another file.
    pub(super) fn decode(sector: &[u8], offset: u64) -> Option<Self> {
        let &[a, b, c, d, low, high, PADDING, PADDING] = sector.get(CONTENT_BYTES..)? else { return None };
        let generation = u16::from_le_bytes([low, high]);
        Some(Self { file: u32::from_le_bytes([a, b, c, d]) ^ stamp_mask(generation, offset), generation })
    }
}

/// Ties a stamp to its generation and its offset. The factor is odd, so no two generations have the same product.
fn stamp_mask(generation: u16, offset: u64) -> u32 {
    u32::from(generation).wrapping_mul(0x9E37_79B1) ^ (offset / SECTOR_BYTES) as u32
}

/// The layout of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Layout {
    /// Version 3: batches fill whole sectors.
    #[default]
    Packed,
    /// Version 4: batches fill whole blocks, and each sector ends with this stamp.
    Stamped(SectorStamp),
}

impl Layout {
    pub(super) fn stamp(self) -> Option<SectorStamp> {
        match self {
            Self::Packed => None,
            Self::Stamped(stamp) => Some(stamp),
        }
    }

    /// The offset in the file of the byte that has this offset in the content.
    pub(super) fn file_offset(self, content_offset: u64) -> u64 {
        match self {
            Self::Packed => content_offset,
            Self::Stamped(_) => content_offset + content_offset / CONTENT_BYTES as u64 * STAMP_BYTES as u64,
        }
    }

    /// The offset in the content of the sector that begins at this offset in the file.
    pub(super) fn content_offset(self, file_offset: u64) -> u64 {
        match self {
            Self::Packed => file_offset,
            Self::Stamped(_) => file_offset / SECTOR_BYTES * CONTENT_BYTES as u64,
        }
    }

    /// The offset in the file at which a batch ends, if its payload ends at this offset in the content. At least
    /// one byte of padding lies between them.
    pub(super) fn batch_end(self, payload_end: u64) -> u64 {
        let unit = if self == Self::Packed { SECTOR_BYTES } else { BLOCK_BYTES };
        (self.file_offset(payload_end) + 1).next_multiple_of(unit)
    }

    /// The whole sectors of the file that hold a range of the content.
    pub(super) fn sectors_of(self, content: Range<u64>) -> Range<u64> {
        let start = self.file_offset(content.start) / SECTOR_BYTES * SECTOR_BYTES;
        start..self.file_offset(content.end).next_multiple_of(SECTOR_BYTES)
    }

    /// Fills `sectors`, which will lie at `offset`, with `content`. Their lengths must correspond.
    pub(super) fn encode(self, content: &[u8], sectors: &mut [u8], offset: u64) {
        assert_eq!(self.file_offset(content.len() as u64), sectors.len() as u64);
        let Self::Stamped(stamp) = self else { return sectors.copy_from_slice(content) };
        let pieces =
            sectors.as_chunks_mut::<SECTOR>().0.iter_mut().zip(content.as_chunks::<CONTENT_BYTES>().0);
        for ((sector, piece), offset) in pieces.zip((offset..).step_by(SECTOR)) {
            sector[..CONTENT_BYTES].copy_from_slice(piece);
            sector[CONTENT_BYTES..].copy_from_slice(&stamp.encode(offset));
        }
    }

    /// Turns sectors that were read at `offset` into their content. Returns whether all have this segment's stamp.
    /// The others yield zeros, so nothing of an earlier segment gets past this function.
    pub(super) fn decode(self, bytes: &mut Vec<u8>, offset: u64) -> bool {
        let Self::Stamped(stamp) = self else { return true };
        let count = bytes.len() / SECTOR;
        let mut has_valid_stamps = true;
        for number in 0..count {
            let start = number * SECTOR;
            let sector = &mut bytes[start..start + SECTOR];
            if SectorStamp::decode(sector, offset + start as u64) != Some(stamp) {
                sector.fill(0);
                has_valid_stamps = false;
            }
            // Content moves only towards the front, so it never overwrites a sector that is still to be checked.
            bytes.copy_within(start..start + CONTENT_BYTES, number * CONTENT_BYTES);
        }
        bytes.truncate(count * CONTENT_BYTES);
        has_valid_stamps
    }

    /// Replaces with zeros those of the sectors at `offset` that an earlier use of the file has left. The file then
    /// looks like one that was new.
    pub(super) fn clear_stale_sectors(self, sectors: &mut [u8], offset: u64) {
        // A file in its first use has no stale sectors.
        let Self::Stamped(SectorStamp { file, generation: generation @ 1.. }) = self else { return };
        for (sector, offset) in sectors.as_chunks_mut::<SECTOR>().0.iter_mut().zip((offset..).step_by(SECTOR))
        {
            // A stamp of another file or of a later generation is a sign of damage, which must stay visible.
            if SectorStamp::decode(sector, offset)
                .is_some_and(|old| old.file == file && old.generation < generation)
            {
                sector.fill(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT_STAMP: SectorStamp = SectorStamp { file: 0x0102_0304, generation: 7 };

    fn sector(stamp: SectorStamp, offset: u64) -> Vec<u8> {
        let mut sector = vec![0; SECTOR];
        Layout::Stamped(stamp).encode(&[9; CONTENT_BYTES], &mut sector, offset);
        sector
    }

    /// Whether a sector at offset 4096 counts as written, and whether it counts as stale.
    fn classify(mut sector: Vec<u8>) -> (bool, bool) {
        let is_written = Layout::Stamped(CURRENT_STAMP).decode(&mut sector.clone(), 4096);
        Layout::Stamped(CURRENT_STAMP).clear_stale_sectors(&mut sector, 4096);
        (is_written, sector == [0; SECTOR])
    }

    #[test]
    fn the_bytes_of_a_stamp_stay_as_they_are() {
        assert_eq!(CURRENT_STAMP.encode(4096), [0xDB, 0x50, 0x86, 0x52, 7, 0, 0xA5, 0xA5]);
    }

    #[test]
    fn only_an_earlier_generation_of_the_same_file_and_place_is_stale() {
        let earlier = SectorStamp { generation: 3, ..CURRENT_STAMP };
        assert_eq!(classify(sector(CURRENT_STAMP, 4096)), (true, false));
        assert_eq!(classify(sector(earlier, 4096)), (false, true));
        let later = CURRENT_STAMP.next().unwrap();
        let foreign = SectorStamp { file: 5, ..earlier };
        for (stamp, offset) in [(CURRENT_STAMP, 4608), (earlier, 4608), (later, 4096), (foreign, 4096)] {
            assert_eq!(classify(sector(stamp, offset)), (false, false), "{stamp:?} of {offset}");
        }
    }

    #[test]
    fn a_stamp_with_any_byte_changed_is_neither_written_nor_stale() {
        for at in CONTENT_BYTES..SECTOR {
            for bits in 1..=u8::MAX {
                let mut sector = sector(CURRENT_STAMP, 4096);
                sector[at] ^= bits;
                assert_eq!(classify(sector), (false, false), "{bits:#x} at {at}");
            }
        }
    }

    #[test]
    fn a_generation_never_comes_again() {
        assert_eq!(SectorStamp { generation: u16::MAX, ..CURRENT_STAMP }.next(), None);
    }

    #[test]
    fn every_batch_ends_with_padding_in_its_last_unit() {
        for (layout, unit) in [(Layout::Packed, SECTOR_BYTES), (Layout::Stamped(CURRENT_STAMP), BLOCK_BYTES)]
        {
            for payload_end in 0..10_000 {
                let end = layout.batch_end(payload_end);
                let padding = layout.content_offset(end) - payload_end;
                assert!(end.is_multiple_of(unit) && (1..=layout.content_offset(unit)).contains(&padding));
            }
        }
    }
}
