//! The keys of a load test. A key is a prefix and a number of 13 or more digits, so keys sort by their numbers.

use std::fmt;
use std::ops::Deref;

use thiserror::Error;

/// The longest [`KeyPrefix`] in bytes.
pub const KEY_PREFIX_BYTES_MAX: usize = 32;

/// The longest [`Key`] in bytes.
pub const KEY_BYTES_MAX: usize = 256;

const DIGITS: usize = 13;

/// The prefix of all keys of a load test. The default is [`KeyPrefix::DEFAULT`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct KeyPrefix {
    bytes: [u8; KEY_PREFIX_BYTES_MAX],
    length: usize,
    /// The number of digits that follow.
    digits: usize,
}

/// The error for a key prefix that is empty, too long, or not entirely of visible ASCII characters.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0:?} is not a key prefix: choose 1 to {KEY_PREFIX_BYTES_MAX} visible ASCII characters")]
pub struct InvalidPrefix(pub String);

impl KeyPrefix {
    /// The prefix `key`.
    pub const DEFAULT: Self = {
        let mut bytes = [0; KEY_PREFIX_BYTES_MAX];
        [bytes[0], bytes[1], bytes[2]] = *b"key";
        Self { bytes, length: 3, digits: DIGITS }
    };

    /// Creates a prefix of 1 to [`KEY_PREFIX_BYTES_MAX`] visible ASCII characters.
    pub fn new(prefix: &str) -> Result<Self, InvalidPrefix> {
        let (length, mut bytes) = (prefix.len(), [0; KEY_PREFIX_BYTES_MAX]);
        let fits = (1..=KEY_PREFIX_BYTES_MAX).contains(&length);
        if !fits || !prefix.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(InvalidPrefix(prefix.to_owned()));
        }
        bytes[..length].copy_from_slice(prefix.as_bytes());
        Ok(Self { bytes, length, digits: DIGITS })
    }

    /// This prefix for keys of `bytes` bytes, whose numbers get more leading zeros. A key still has at least 13
    /// digits, and at most [`KEY_BYTES_MAX`] bytes.
    #[must_use]
    pub fn for_keys_of(self, bytes: usize) -> Self {
        Self { digits: bytes.min(KEY_BYTES_MAX).saturating_sub(self.length).max(DIGITS), ..self }
    }

    /// The bytes of the prefix.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Default for KeyPrefix {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl fmt::Display for KeyPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())
    }
}

impl fmt::Debug for KeyPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// A key of a load test. It dereferences to its bytes.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    bytes: [u8; KEY_BYTES_MAX],
    length: usize,
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Returns the key with this number. If the number has more than 13 digits, only the last 13 are used.
pub fn key(prefix: &KeyPrefix, mut number: u64) -> Key {
    let length = prefix.length + prefix.digits;
    let mut bytes = [b'0'; KEY_BYTES_MAX];
    bytes[..prefix.length].copy_from_slice(prefix.as_bytes());
    let mut digits = bytes[length - DIGITS..length].iter_mut().rev();
    while number > 0
        && let Some(digit) = digits.next()
    {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    Key { bytes, length }
}

/// Returns the number of a key, or `None` if it is not a key of the load test.
pub fn key_number(prefix: &KeyPrefix, bytes: &[u8]) -> Option<u64> {
    let digits =
        bytes.strip_prefix(prefix.as_bytes())?.strip_prefix(&[b'0'; KEY_BYTES_MAX][DIGITS..prefix.digits])?;
    let decimal = digits.len() == DIGITS && digits.iter().all(u8::is_ascii_digit);
    decimal.then(|| digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_keys_keep_their_numbers() {
        for (asked, bytes) in [(1, 16), (40, 40), (1_000, KEY_BYTES_MAX)] {
            let prefix = KeyPrefix::DEFAULT.for_keys_of(asked);
            let key = key(&prefix, 4_711);
            assert_eq!((key.len(), key_number(&prefix, &key)), (bytes, Some(4_711)));
        }
    }

    #[test]
    fn keys_and_numbers_are_the_same() {
        let prefix = KeyPrefix::DEFAULT;
        assert_eq!(&*key(&prefix, 42), b"key0000000000042");
        assert_eq!(key_number(&prefix, b"key0000000000042"), Some(42));
        assert_eq!(key_number(&prefix, b"key42"), None);
        assert_eq!(key_number(&prefix, b"key+000000000042"), None);
        let other = KeyPrefix::new("load:1:").unwrap();
        assert_eq!(&*key(&other, 42), b"load:1:0000000000042");
        assert_eq!(key_number(&other, b"load:1:0000000000042"), Some(42));
        assert_eq!(key_number(&other, b"key0000000000042"), None);
    }

    #[test]
    fn a_prefix_that_cannot_be_is_refused() {
        let long = "k".repeat(KEY_PREFIX_BYTES_MAX + 1);
        for prefix in ["", "a b", "schlüssel", long.as_str()] {
            let refused = KeyPrefix::new(prefix).unwrap_err().to_string();
            assert!(refused.ends_with("choose 1 to 32 visible ASCII characters"), "{refused}");
        }
        assert!(KeyPrefix::new(&long[1..]).is_ok());
    }
}
