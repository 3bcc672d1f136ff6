//! RESP, the protocol of Redis, in its versions 2 and 3. This module does no input or output.

mod answers;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub use answers::{Answers, Malformed, command};
pub use bytes::Bytes;
pub use reply::{Reply, Version};
pub use request::{ARGUMENT_OVERHEAD_BYTES, Parser, ProtocolError, Request};

/// Reads a number as Redis does: in its shortest form, so without a plus, a space or a leading zero.
#[inline]
pub fn integer(text: &[u8]) -> Option<i64> {
    match text {
        b"0" => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}
