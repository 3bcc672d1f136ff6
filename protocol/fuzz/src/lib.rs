//! Helpers for all fuzz targets.

use quorate_protocol::frame;
use serde::Serialize;

/// Encodes `message` as a frame, decodes the frame, and returns its body.
pub fn body_of<T: Serialize>(message: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode(message, &mut bytes);
    let frame = frame::decode(&bytes, usize::MAX).expect("an undamaged frame").expect("a whole frame");
    assert_eq!(frame.bytes, bytes.len());
    frame.body.to_vec()
}

/// Gives a decoder the bytes in pieces of this size. Returns all that it finds, and the error that stops it.
pub fn in_pieces<T, E>(
    bytes: &[u8],
    piece: usize,
    mut next: impl FnMut(&mut &[u8]) -> Result<Option<T>, E>,
) -> (Vec<T>, Option<E>) {
    let mut found = Vec::new();
    let mut start = 0;
    let mut end = 0;
    loop {
        let mut input = &bytes[start..end];
        let result = next(&mut input);
        start = end - input.len();
        match result {
            Ok(Some(one)) => found.push(one),
            Ok(None) if end < bytes.len() => end += piece.min(bytes.len() - end),
            ended => return (found, ended.err()),
        }
    }
}

/// If `$body` decodes as a `$message`, checks that encoding and decoding this message again gives the same
/// message.
#[macro_export]
macro_rules! round_trip {
    ($message:ty, $body:expr) => {
        if let Ok(message) = quorate_protocol::parse::<$message>($body) {
            let again = $crate::body_of(&message);
            assert_eq!(quorate_protocol::parse::<$message>(&again), Ok(message));
        }
    };
}
