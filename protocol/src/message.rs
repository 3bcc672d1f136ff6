//! Encodes and decodes single messages with postcard. Bytes that are left over after a message are an error.
//!
//! Fields of bytes need `#[serde(with = "serde_bytes")]`. Without it, postcard encodes the bytes one by one, which
//! is many times slower.

use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;

use postcard::ser_flavors::Flavor;
use serde::Serialize;
use serde::de::{Deserialize, Deserializer, Error as _, SeqAccess, Visitor};
use thiserror::Error;

/// Why a frame body is not the expected message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum MessageError {
    /// The bytes cannot be decoded as the expected message.
    #[error("the data is damaged, or not from Quorate")]
    Malformed,
    /// The bytes are well formed, but contain a variant or value that this version does not know.
    #[error(
        "the data has a value that this release does not know: use the same release on all nodes and clients"
    )]
    Unknown,
    /// Extra bytes follow the message.
    #[error(
        "the data is {0} bytes longer than this release expects: use the same release on all nodes and clients"
    )]
    TrailingBytes(usize),
}

/// Appends a value to `out` in postcard's encoding.
pub(crate) fn append<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, Appender(out))
        .expect("messages serialise, and a Vec takes every byte");
}

/// A writer for postcard that appends to a buffer, which may already have content. Postcard's own writers of
/// this kind write each single byte through [`std::io::Write`], which doubles the cost of a small message.
struct Appender<'a>(&'a mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        match data {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(data),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, data: u8) -> Result<(), Infallible> {
        self.0.push(data);
        Ok(())
    }

    #[inline]
    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Decodes a message that must fill `body` exactly. Borrowed parts of the message are slices of `body`.
pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, MessageError> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok((_, rest)) => Err(MessageError::TrailingBytes(rest.len())),
        Err(postcard::DeserializerError::Custom(_)) => Err(MessageError::Unknown),
        Err(_) => Err(MessageError::Malformed),
    }
}

/// Decodes only the first field of a message. The first field of a request is its id, so the server can send
/// an error under this id if it cannot decode the rest.
pub fn parse_prefix<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Option<T> {
    postcard::take_from_bytes(body).ok().map(|(field, _)| field)
}

/// Decodes a sequence of at most `MAX` elements. Without this limit, a message with many tiny elements could
/// take far more memory than its own size.
pub(crate) fn bounded<'de, D, T, const MAX: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct Bounded<T, const MAX: usize>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Bounded<T, MAX> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX} elements")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Vec<T>, A::Error> {
            let claimed = sequence.size_hint().unwrap_or(0);
            if claimed > MAX {
                return Err(A::Error::invalid_length(claimed, &self));
            }
            let mut elements = Vec::new();
            while let Some(element) = sequence.next_element()? {
                if elements.len() == MAX {
                    return Err(A::Error::invalid_length(MAX + 1, &self));
                }
                elements.push(element);
            }
            Ok(elements)
        }
    }

    deserializer.deserialize_seq(Bounded::<T, MAX>(PhantomData))
}
