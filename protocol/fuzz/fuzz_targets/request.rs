//! Decodes the bytes that a client sends: once as frames, and once as the body of a request.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::round_trip;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::{extension, frame, limits, parse, shard};

fuzz_target!(|bytes: &[u8]| {
    let mut rest = bytes;
    while let Ok(Some(frame)) = frame::decode(rest, limits::REQUEST_BYTES_MAX) {
        let _ = parse::<Request<'_>>(frame.body);
        rest = &rest[frame.bytes..];
    }
    round_trip!(Request<'_>, bytes);
    if let Ok(Request { operation: Operation::Write { write, .. }, .. }) = parse(bytes) {
        let _ = write.check();
    }
    round_trip!(extension::Request<'_>, bytes);
    if let Ok(extension::Request { operation: extension::Operation::Write { write, .. }, .. }) = parse(bytes)
    {
        let _ = write.check();
    }
    if let Ok(step) = parse::<shard::Step>(bytes) {
        let _ = step.is_valid();
    }
});
