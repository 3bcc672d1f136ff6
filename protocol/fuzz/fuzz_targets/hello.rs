//! Decodes the first bytes of a connection, and the reply to them.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::round_trip;
use quorate_protocol::handshake::{Hello, MAGIC, Reply};
use quorate_protocol::{VERSION, frame};

fuzz_target!(|bytes: &[u8]| {
    let _ = Hello::parse(bytes);
    round_trip!(Reply, bytes);

    // The fuzzer hardly ever guesses the magic number. So the same bytes are also decoded with a correct
    // magic number and version before them.
    let mut body = quorate_fuzz::body_of(&(MAGIC, VERSION));
    body.extend_from_slice(bytes);
    if let Ok(hello) = Hello::parse(&body) {
        let mut again = Vec::new();
        hello.encode(&mut again);
        assert_eq!(Hello::parse(&again[frame::HEADER_BYTES..]), Ok(hello));
    }
});
