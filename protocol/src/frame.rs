//! Frames: the messages on a byte stream, each with its length and checksum.
//!
//! ```text
//!  0   4   body length   u32 LE   checked against the caller's limit before anything else
//!  4   4   CRC-32C       u32 LE   of the body
//!  8   …   body                   one postcard message, see `parse`
//! ```
//!
//! A frame with a wrong length or checksum ends the connection. Nothing after it can be trusted, so the
//! receiver does not look for another frame.

use serde::Serialize;
use thiserror::Error;

use crate::message::append;

/// The size of the header, which precedes the body.
pub const HEADER_BYTES: usize = 8;

/// One complete frame at the start of a buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The bytes of the message, whose checksum is correct.
    pub body: &'a [u8],
    /// The size of the frame in the buffer, header included.
    pub bytes: usize,
}

/// Why a stream cannot be read any further.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// The header announces a body that is longer than this connection allows.
    #[error(
        "a received message is too long ({length} bytes, and at most {limit} are allowed): correct the program \
         that sent it"
    )]
    TooLong {
        /// The announced size in bytes.
        length: usize,
        /// The allowed size in bytes.
        limit: usize,
    },
    /// The body differs from what was sent.
    #[error("a received message was damaged on the way, as its checksum is wrong: check the network")]
    Checksum,
}

/// Reads the frame at the start of `buffer`. Returns `None` if more bytes are needed.
#[inline]
pub fn decode(buffer: &[u8], limit: usize) -> Result<Option<Frame<'_>>, FrameError> {
    let Some((header, rest)) = buffer.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let [l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length > limit {
        return Err(FrameError::TooLong { length, limit });
    }
    let Some(body) = rest.get(..length) else { return Ok(None) };
    if crc32c::crc32c(body) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(FrameError::Checksum);
    }
    Ok(Some(Frame { body, bytes: HEADER_BYTES + length }))
}

/// Appends `message` to `out` as one frame.
///
/// # Panics
///
/// Panics if the message cannot be serialised. This never happens with messages of this crate.
pub fn encode<T: Serialize>(message: &T, out: &mut Vec<u8>) {
    encode_with(out, |out| append(message, out));
}

/// Appends the frame of a request to `out`, with another deadline.
#[doc(hidden)]
pub fn copy_request(frame: &[u8], deadline_ms: u32, out: &mut Vec<u8>) {
    let ((id, _), operation) =
        postcard::take_from_bytes::<(u64, u32)>(&frame[HEADER_BYTES..]).expect("every request begins so");
    encode_with(out, |out| {
        append(&(id, deadline_ms), out);
        out.extend_from_slice(operation);
    });
}

#[inline(always)]
fn encode_with(out: &mut Vec<u8>, append_body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    append_body(out);
    let (header, body) = out[start..].split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).expect("messages are far below 4 GiB");
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
}
