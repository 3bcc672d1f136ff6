//! The content of a file, in blocks. Copies of a file share each block until one of them changes it. This
//! saves time and memory, because a test makes many copies of a disk, and changes little in each.

use std::sync::{Arc, OnceLock};

use super::BLOCK_BYTES;

#[derive(Clone, Debug)]
struct Block {
    bytes: [u8; BLOCK_BYTES],
    /// The hash of `bytes`. It is computed when it is first needed, and removed when the block changes.
    hash: OnceLock<blake3::Hash>,
}

/// The content of a file.
#[derive(Debug, Default)]
pub(super) struct Contents {
    length: usize,
    /// In the last block, zeros follow the end of the file.
    blocks: Vec<Arc<Block>>,
    /// The whole content in one piece. It is computed when it is first needed, and removed when the file
    /// changes.
    whole: OnceLock<Vec<u8>>,
}

impl Clone for Contents {
    fn clone(&self) -> Self {
        // The copy will be changed, and `whole` would then be out of date.
        Self { length: self.length, blocks: self.blocks.clone(), whole: OnceLock::new() }
    }
}

impl Contents {
    pub(super) fn new(bytes: &[u8]) -> Self {
        let mut contents = Self::default();
        contents.write(0, bytes);
        contents
    }

    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// The whole content in one piece.
    pub(super) fn whole(&self) -> &[u8] {
        self.whole.get_or_init(|| {
            let mut whole = vec![0; self.length];
            self.read(0, &mut whole);
            whole
        })
    }

    /// The hashes of all blocks. Together with the length, they identify the content.
    pub(super) fn hashes(&self) -> impl Iterator<Item = &blake3::Hash> {
        self.blocks.iter().map(|block| block.hash.get_or_init(|| blake3::hash(&block.bytes)))
    }

    /// Fills `buffer` with the bytes from `offset` on. The file must be long enough.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) {
        let mut done = 0;
        while done < buffer.len() {
            let (block, from) = place_of(offset + done);
            let to = BLOCK_BYTES.min(from + buffer.len() - done);
            buffer[done..done + to - from].copy_from_slice(&self.blocks[block].bytes[from..to]);
            done += to - from;
        }
    }

    /// Writes bytes at `offset`, and extends the file if it ends before them.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.resize(self.length.max(offset + bytes.len()));
        let mut done = 0;
        while done < bytes.len() {
            let (block, from) = place_of(offset + done);
            let to = BLOCK_BYTES.min(from + bytes.len() - done);
            let piece = &bytes[done..done + to - from];
            // A recovery writes many bytes that the file already has. Blocks that stay the same are not
            // written, so that several copies of a file can still share them.
            if self.blocks[block].bytes[from..to] != *piece {
                self.change(block)[from..to].copy_from_slice(piece);
            }
            done += to - from;
        }
    }

    /// Truncates the file to `length`, or extends it with zeros.
    pub(super) fn resize(&mut self, length: usize) {
        self.whole = OnceLock::new();
        let blocks = length.div_ceil(BLOCK_BYTES);
        if blocks > self.blocks.len() {
            self.blocks.resize(blocks, Arc::new(Block { bytes: [0; BLOCK_BYTES], hash: OnceLock::new() }));
        }
        if length < self.length {
            self.blocks.truncate(blocks);
            let (last, end) = place_of(length);
            if end > 0 {
                self.change(last)[end..].fill(0);
            }
        }
        self.length = length;
    }

    /// The bytes of a block that is about to change.
    fn change(&mut self, block: usize) -> &mut [u8; BLOCK_BYTES] {
        let Block { bytes, hash } = Arc::make_mut(&mut self.blocks[block]);
        *hash = OnceLock::new();
        bytes
    }
}

/// The number of the block that contains an offset in a file, and the offset in this block.
fn place_of(offset: usize) -> (usize, usize) {
    (offset / BLOCK_BYTES, offset % BLOCK_BYTES)
}

#[test]
fn a_file_in_blocks_is_like_one_in_one_piece_and_its_copies_do_not_change() {
    let mut random = 1;
    let mut below = |end: usize| {
        random = super::next_random(random);
        (random >> 20) as usize % end
    };
    let (mut file, mut plain) = (Contents::default(), Vec::<u8>::new());
    for step in 0..2000 {
        let (copy, before) = (file.clone(), plain.clone());
        let (offset, length) = (below(3 * BLOCK_BYTES), below(2 * BLOCK_BYTES));
        if below(4) == 0 {
            file.resize(offset);
            plain.resize(offset, 0);
        } else {
            file.write(offset, &vec![step as u8; length]);
            plain.resize(plain.len().max(offset + length), 0);
            plain[offset..offset + length].fill(step as u8);
        }
        assert!(file.length() == plain.len() && file.whole() == plain, "step {step}");
        let from = below(plain.len() + 1);
        let mut rest = vec![0; plain.len() - from];
        file.read(from, &mut rest);
        assert!(rest == plain[from..], "step {step}, from {from}");
        assert!(copy.whole() == before, "the copy of step {step}");
        assert!(file.hashes().eq(Contents::new(&plain).hashes()), "the hashes of step {step}");
    }
}
