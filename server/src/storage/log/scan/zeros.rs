//! Finds out which part of a segment was written. The rest is zeros, once its stale sectors are cleared.

use crate::storage::log::layout::SECTOR_BYTES;

/// A block of zeros. Comparing a whole block with it takes much less time than testing each byte.
static ZEROS: [u8; 4096] = [0; 4096];

/// The offset of the last byte that is not zero.
pub(super) fn last_nonzero_offset(bytes: &[u8]) -> Option<usize> {
    let zero_blocks = bytes.rchunks(ZEROS.len()).take_while(|block| **block == ZEROS[..block.len()]);
    let end = bytes.len() - zero_blocks.map(<[u8]>::len).sum::<usize>();
    bytes[..end].iter().rposition(|byte| *byte != 0)
}

/// Whether the write of a batch was interrupted: one of its sectors, or its last byte, still contains the old
/// zeros. The batch has `length` bytes, and begins a sector.
pub(super) fn has_unwritten_part(bytes: &[u8], length: usize) -> bool {
    // The slice is too short if the file ends within the batch, or if only zeros follow. In both cases the end of the
    // batch was not written.
    let Some(batch) = bytes.get(..length) else { return true };
    let is_zero = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    batch.last() == Some(&0) || batch.chunks(SECTOR_BYTES as usize).any(is_zero)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_written_byte_is_found_wherever_it_is_in_a_block() {
        let block = ZEROS.len();
        for length in [0, 1, block - 1, block, block + 1, 2 * block + 7] {
            let mut bytes = vec![0; length];
            assert_eq!(last_nonzero_offset(&bytes), None, "{length} bytes");
            for offset in 0..length {
                bytes[offset] = 1;
                assert_eq!(last_nonzero_offset(&bytes), Some(offset), "{length} bytes");
            }
        }
    }
}
