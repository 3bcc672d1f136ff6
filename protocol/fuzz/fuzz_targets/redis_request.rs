//! Reads the bytes that a Redis client sends. How they are split changes nothing, and what is held stays bounded.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_client::redis::resp::Parser;
use quorate_fuzz::in_pieces;

const BYTES_MAX: usize = 300;

fuzz_target!(|bytes: &[u8]| {
    let [whole, split] = [usize::MAX, 1 + bytes.len() % 7].map(|piece| {
        let mut parser = Parser::default();
        in_pieces(bytes, piece, |input| {
            assert!(parser.bytes_held() <= BYTES_MAX);
            parser.next(input, BYTES_MAX)
        })
    });
    assert_eq!(whole, split);
});
