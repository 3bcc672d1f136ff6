//! Checks, before an encoded value is written, that it can be decoded again.
//!
//! The check decodes the value. Types such as `&str` normally borrow from the encoded bytes, but here the
//! decoded value must be `'static`. So such types borrow the same number of zeros from a static array
//! instead.

use postcard::de_flavors::Flavor;
use postcard::{Deserializer, Error, Result};
use quorate_protocol::limits;
use serde::Deserialize;

/// The zeros that a type such as `&str` borrows instead of its text while a value is checked. The encoded
/// bytes cannot be borrowed, because they are not `'static`.
static ZEROS: [u8; limits::VALUE_BYTES_MAX] = [0; limits::VALUE_BYTES_MAX];

/// An encoded value that is being decoded. `has_zeros` says whether the decoded value has borrowed from
/// [`ZEROS`].
struct Encoded {
    bytes: Vec<u8>,
    used: usize,
    has_zeros: bool,
}

impl Encoded {
    fn take(&mut self, count: usize) -> Result<&[u8]> {
        let taken = self.bytes[self.used..].get(..count).ok_or(Error::DeserializeUnexpectedEnd)?;
        self.used += count;
        Ok(taken)
    }
}

impl Flavor<'static> for Encoded {
    type Remainder = Self;
    type Source = Self;

    fn pop(&mut self) -> Result<u8> {
        self.take(1).map(|byte| byte[0])
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.bytes.len() - self.used)
    }

    fn try_take_n(&mut self, count: usize) -> Result<&'static [u8]> {
        self.take(count)?;
        self.has_zeros = true;
        ZEROS.get(..count).ok_or(Error::DeserializeUnexpectedEnd)
    }

    fn try_take_n_temp<'a>(&'a mut self, count: usize) -> Result<&'a [u8]>
    where
        'static: 'a,
    {
        self.take(count)
    }

    fn finalize(self) -> Result<Self> {
        Ok(self)
    }
}

/// Returns `bytes` unchanged if they can be decoded into the type `V`. Otherwise the error says why they
/// cannot.
pub(crate) fn checked<V: Deserialize<'static>>(bytes: Vec<u8>) -> std::result::Result<Vec<u8>, String> {
    let mut reader = Deserializer::from_flavor(Encoded { bytes, used: 0, has_zeros: false });
    let value = V::deserialize(&mut reader).map(drop);
    let Encoded { bytes, used, has_zeros } = reader.finalize().expect("`Encoded::finalize` never fails");
    let left = bytes.len() - used;
    match value {
        // `WontImplement` means that postcard cannot decode this type at all. Other errors do not count if
        // the value has borrowed zeros in place of its own text, because the zeros may be their cause.
        Err(error) if error == Error::WontImplement || !has_zeros => Err(error.to_string()),
        Ok(()) if left > 0 && !has_zeros => Err(format!("{left} bytes are left over")),
        _ => Ok(bytes),
    }
}
