//! Reads the bytes that a Redis server sends. How they are split changes nothing, and each reply can be sent on.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_client::redis::resp::{Answers, Version};
use quorate_fuzz::in_pieces;

/// Returns the replies as bytes, because a number that is NaN does not equal itself.
fn replies(bytes: &[u8], piece: usize, [string_bytes_max, weight_max]: [usize; 2]) -> Vec<u8> {
    let (mut answers, mut out) = (Answers::default(), Vec::new());
    let (found, _) = in_pieces(bytes, piece, |input| answers.next(input, string_bytes_max, weight_max));
    found.iter().for_each(|reply| reply.encode(Version::Three, &mut out));
    out
}

fuzz_target!(|bytes: &[u8]| {
    let whole = replies(bytes, usize::MAX, [20, 2000]);
    assert_eq!(replies(bytes, 1 + bytes.len() % 7, [20, 2000]), whole);
    assert_eq!(replies(&whole, usize::MAX, [usize::MAX; 2]), whole);
});
