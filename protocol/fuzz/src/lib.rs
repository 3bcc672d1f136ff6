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
