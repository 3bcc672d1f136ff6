//! The patterns of `KEYS` and `MATCH`, and the other options of scans.

use std::cell::Cell;

use super::{integer, one_of};
use crate::redis::errors::{PATTERN_TOO_SLOW, SYNTAX};
use crate::redis::resp::{Bytes, Reply};

const PATTERN_BYTES_MAX: usize = 1024;

/// To match a name can take the product of both lengths in steps. So a pattern earns steps with each byte of a name,
/// more than an ordinary one needs, and can save only so many of them.
const STEPS_PER_BYTE: usize = 16;
const STEPS_MAX: usize = 1 << 23;

/// A pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`.
pub(in crate::redis) struct Pattern {
    parts: Vec<Part>,
    steps_left: Cell<usize>,
}

#[derive(PartialEq, Eq)]
enum Part {
    Byte(u8),
    /// Says for each byte whether the character class matches it.
    Class(Box<[bool; 256]>),
    AnyByte,
    Anything,
}

impl Pattern {
    pub(in crate::redis) fn new(mut text: &[u8]) -> Result<Self, Reply> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(Reply::error(format!("ERR a pattern may have {PATTERN_BYTES_MAX} bytes")));
        }
        let mut parts = Vec::new();
        loop {
            let part;
            (part, text) = match text {
                [] => return Ok(Self { parts, steps_left: STEPS_MAX.into() }),
                [b'*', rest @ ..] => {
                    (Part::Anything, &rest[rest.iter().take_while(|byte| **byte == b'*').count()..])
                }
                [b'?', rest @ ..] => (Part::AnyByte, rest),
                [b'[', b'^', rest @ ..] => parse_class(rest, true),
                [b'[', rest @ ..] => parse_class(rest, false),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Part::Byte(*byte), rest),
            };
            parts.push(part);
        }
    }

    /// Returns the literal prefix that all matching names begin with.
    pub(in crate::redis) fn prefix(&self) -> Vec<u8> {
        self.parts
            .iter()
            .map_while(|part| if let Part::Byte(byte) = part { Some(*byte) } else { None })
            .collect()
    }

    pub(in crate::redis) fn matches(&self, name: &[u8]) -> Result<bool, Reply> {
        self.steps_left.update(|left| STEPS_MAX.min(left + STEPS_PER_BYTE * name.len()));
        // After a mismatch, only the last `*` has to take one more byte.
        let mut part = 0;
        let mut at = 0;
        let mut retry = None;
        while let Some(byte) = name.get(at) {
            let Some(left) = self.steps_left.get().checked_sub(1) else {
                return Err(PATTERN_TOO_SLOW);
            };
            self.steps_left.set(left);
            match (self.parts.get(part), retry) {
                (Some(Part::Anything), _) => (part, retry) = (part + 1, Some((part, at + 1))),
                (Some(one), _) if one.matches_byte(byte) => (part, at) = (part + 1, at + 1),
                (_, Some(retry)) => (part, at) = retry,
                (_, None) => return Ok(false),
            }
        }
        Ok(self.parts[part..].iter().all(|part| *part == Part::Anything))
    }
}

impl Part {
    fn matches_byte(&self, byte: &u8) -> bool {
        match self {
            Self::Byte(own) => own == byte,
            Self::Class(taken) => taken[usize::from(*byte)],
            Self::AnyByte | Self::Anything => true,
        }
    }
}

/// Reads a class after its `[`, and returns the rest of the pattern.
fn parse_class(mut text: &[u8], is_negated: bool) -> (Part, &[u8]) {
    let mut taken = Box::new([is_negated; 256]);
    loop {
        let (from, to, rest) = match text {
            [b'\\', byte, rest @ ..] => (byte, byte, rest),
            [b']', rest @ ..] | rest @ [] => return (Part::Class(taken), rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [byte, rest @ ..] => (byte, byte, rest),
        };
        taken[usize::from(*from.min(to))..=usize::from(*from.max(to))].fill(!is_negated);
        text = rest;
    }
}

/// The options of `SCAN` and `HSCAN`.
pub(in crate::redis) struct ScanOptions<'a> {
    pub(in crate::redis) pattern: Pattern,
    pub(in crate::redis) count: usize,
    pub(in crate::redis) of_type: Option<&'a Bytes>,
    pub(in crate::redis) has_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(in crate::redis) fn new(words: &'a [Bytes], is_of_hash: bool) -> Result<Self, Reply> {
        let mut options = Self { pattern: Pattern::new(b"*")?, count: 10, of_type: None, has_values: true };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(SYNTAX);
            match one_of(word, &["match", "count", "type", "novalues"]) {
                Some("match") => options.pattern = Pattern::new(value()?)?,
                Some("count") => {
                    options.count =
                        integer(value()?)?.try_into().ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
                }
                Some("type") if !is_of_hash => options.of_type = Some(value()?),
                Some("novalues") if is_of_hash => options.has_values = false,
                Some("novalues") => {
                    return Err(Reply::error("ERR NOVALUES option can only be used in HSCAN"));
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }
}

pub(in crate::redis) fn cursor_of(word: &[u8]) -> Result<u64, Reply> {
    str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(Reply::error("ERR invalid cursor"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> Pattern {
        Pattern::new(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_pattern_matches_as_in_redis() {
        for (text, prefix, matching, others) in [
            ("*", "", &["", "a"][..], &[][..]),
            ("a***b**", "a", &["ab", "axbx"], &["a"]),
            ("h?llo", "h", &["hello"], &["hllo", "heello"]),
            ("a*b*c", "a", &["abc", "abcbc", "axxbxxc"], &["abcx", "ac"]),
            ("[^a-c]x", "", &["dx"], &["bx", "x"]),
            ("[c-a\\]]", "", &["b", "]"], &["\\", "-"]),
            ("\\[x\\]\\*", "[x]*", &["[x]*"], &["x", "[x]a"]),
            ("a[bc", "a", &["ab"], &["a", "abc"]),
            ("a\\", "a\\", &["a\\"], &["a"]),
        ] {
            assert_eq!(pattern(text).prefix(), prefix.as_bytes());
            assert!(matching.iter().all(|name| pattern(text).matches(name.as_bytes()).unwrap()), "{text}");
            assert!(!others.iter().any(|name| pattern(text).matches(name.as_bytes()).unwrap()), "{text}");
        }
    }

    #[test]
    fn a_pattern_of_many_stars_ends_and_a_longer_one_is_refused() {
        assert!(!pattern(&("a*".repeat(500) + "b")).matches(&[b'a'; 4096]).unwrap());
        assert!(Pattern::new(&[b'a'; PATTERN_BYTES_MAX + 1]).is_err());
    }

    #[test]
    fn an_ordinary_pattern_never_runs_out_of_steps_and_a_costly_one_does() {
        let (ordinary, costly) = (pattern("*aaaa[b-z]*"), pattern(&format!("*{}b", "a".repeat(1000))));
        assert!((0..1000).all(|_| ordinary.matches(&[b'a'; 4096]) == Ok(false)));
        let found = [(); 3].map(|()| costly.matches(&[b'a'; 4096]).ok());
        assert_eq!(found, [Some(false), Some(false), None]);
    }
}
