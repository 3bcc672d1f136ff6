//! [`Parser`]: finds the commands in the bytes of a connection.
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$1\r\nk\r\n     what libraries send: the number of words, and each with its length
//! GET "k"\r\n                        inline, as people type it
//! ```
//!
//! Nothing nests, and no memory is reserved for what is only announced.

use std::mem;

use bytes::Bytes;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use thiserror::Error;

use super::integer;

/// What each word adds to the size of its command, beside its bytes.
pub const ARGUMENT_OVERHEAD_BYTES: usize = size_of::<Bytes>();

/// The longest inline command, as in Redis.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The longest line with a number.
const HEADER_BYTES_MAX: usize = 32;

/// Redis takes a longer word for a broken stream, and so it is not skipped.
const SKIPPED_BYTES_MAX: i64 = 512 << 20;

/// What a client has asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// The name of a command, and its arguments.
    Command(Vec<Bytes>),
    /// A word or the whole command is over its limit. This is known before its bytes come, which are then skipped.
    /// Holds the name of the command, if that has come by then.
    TooLarge(Option<Bytes>),
}

/// The bytes are not RESP, so nothing after them can be read. The words are those of Redis.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("Protocol error: {0}")]
pub struct ProtocolError(String);

fn broken(why: impl Into<String>) -> ProtocolError {
    ProtocolError(why.into())
}

/// The part of a command that has come so far.
#[derive(Default, Debug)]
pub struct Parser {
    words: Vec<Bytes>,
    /// The size of `words`, and the overhead of those that will follow.
    bytes: usize,
    words_left: usize,
    is_skipping: bool,
    /// What is left of the word that is being skipped.
    bytes_to_skip: usize,
}

impl Parser {
    /// Takes the next request from the front of `input`; none if it is not complete. Then call again with the bytes
    /// that are left, and more. What is left is no more than one word, or one inline command.
    ///
    /// A word may have [`VALUE_BYTES_MAX`], and a command `bytes_max` with the overhead of its words.
    pub fn next(&mut self, input: &mut &[u8], bytes_max: usize) -> Result<Option<Request>, ProtocolError> {
        loop {
            let skipped = self.bytes_to_skip.min(input.len());
            (*input, self.bytes_to_skip) = (&input[skipped..], self.bytes_to_skip - skipped);
            let before = input.len();
            let request = match input.first() {
                None => None,
                Some(_) if self.words_left > 0 => self.word(input, bytes_max)?,
                Some(b'*') => self.begin(input, bytes_max)?,
                Some(_) => inline(input)?,
            };
            if request.is_some() || input.len() == before {
                return Ok(request);
            }
        }
    }

    /// The memory that the unfinished command takes.
    #[inline]
    pub fn bytes_held(&self) -> usize {
        if self.words.is_empty() { 0 } else { self.bytes - self.words_left * ARGUMENT_OVERHEAD_BYTES }
    }

    /// Whether a command has begun, and not ended.
    #[inline]
    pub fn is_within_command(&self) -> bool {
        self.words_left > 0 || self.bytes_to_skip > 0
    }

    fn begin(&mut self, input: &mut &[u8], bytes_max: usize) -> Result<Option<Request>, ProtocolError> {
        let Some((count, rest)) = header(input, "mbulk")? else { return Ok(None) };
        let count = count.filter(|count| *count <= i32::MAX.into());
        // Redis passes over an array without words.
        let words_left = count.ok_or_else(|| broken("invalid multibulk length"))?.max(0) as usize;
        let bytes = words_left.saturating_mul(ARGUMENT_OVERHEAD_BYTES);
        *input = rest;
        *self = Self { bytes, words_left, is_skipping: bytes > bytes_max, ..Self::default() };
        Ok(self.is_skipping.then_some(Request::TooLarge(None)))
    }

    fn word(&mut self, input: &mut &[u8], bytes_max: usize) -> Result<Option<Request>, ProtocolError> {
        if input[0] != b'$' {
            return Err(broken(format!("expected '$', got '{}'", char::from(input[0]))));
        }
        let Some((length, rest)) = header(input, "bulk")? else { return Ok(None) };
        let length = length.filter(|length| (0..=SKIPPED_BYTES_MAX).contains(length));
        let length = length.ok_or_else(|| broken("invalid bulk length"))? as usize;
        if self.is_skipping || length > VALUE_BYTES_MAX || self.bytes + length > bytes_max {
            let name = mem::take(&mut self.words).into_iter().next();
            (*input, self.bytes_to_skip) = (rest, length + 2);
            self.words_left -= 1;
            return Ok((!mem::replace(&mut self.is_skipping, true)).then_some(Request::TooLarge(name)));
        }
        let Some((word, rest)) = rest.split_at_checked(length + 2) else { return Ok(None) };
        let word = word.strip_suffix(b"\r\n").ok_or_else(|| broken("a bulk is longer than its length"))?;
        *input = rest;
        self.words.push(Bytes::copy_from_slice(word));
        (self.bytes, self.words_left) = (self.bytes + length, self.words_left - 1);
        Ok((self.words_left == 0).then(|| Request::Command(mem::take(&mut self.words))))
    }
}

/// The number in a line, if it is one, and the bytes after the line.
type Header<'a> = (Option<i64>, &'a [u8]);

/// Reads a line that has a mark and a number; none if it is not complete.
fn header<'a>(input: &'a [u8], what: &str) -> Result<Option<Header<'a>>, ProtocolError> {
    match input.iter().take(HEADER_BYTES_MAX).position(|byte| *byte == b'\n') {
        Some(end) => Ok(Some((input[1..end].strip_suffix(b"\r").and_then(integer), &input[end + 1..]))),
        None if input.len() < HEADER_BYTES_MAX => Ok(None),
        None => Err(broken(format!("too big {what} count string"))),
    }
}

fn inline(input: &mut &[u8]) -> Result<Option<Request>, ProtocolError> {
    let Some(end) = input.iter().take(INLINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return if input.len() < INLINE_BYTES_MAX { Ok(None) } else { Err(broken("too big inline request")) };
    };
    let (mut line, mut words) = (input[..end].trim_ascii(), Vec::new());
    while !line.is_empty() {
        words.push(inline_word(&mut line).ok_or_else(|| broken("unbalanced quotes in request"))?.into());
        line = line.trim_ascii_start();
    }
    // A web page can make a browser send a request to this port. The lines of its body must not run as commands.
    if words.first().is_some_and(|name: &Bytes| {
        [&b"post"[..], b"host:"].iter().any(|word| name.eq_ignore_ascii_case(word))
    }) {
        return Err(broken("this port speaks the protocol of Redis, and not HTTP"));
    }
    *input = &input[end + 1..];
    Ok((!words.is_empty()).then_some(Request::Command(words)))
}

/// Takes a word from the front of a line, with the quotes and escapes of `redis-cli`.
fn inline_word(line: &mut &[u8]) -> Option<Vec<u8>> {
    let (mut word, mut quote) = (Vec::new(), None);
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    loop {
        let (byte, rest) = match (quote, *line) {
            (None, []) => return Some(word),
            (None, [space, ..]) if space.is_ascii_whitespace() => return Some(word),
            (None, [opening @ (b'"' | b'\''), rest @ ..]) => {
                (quote, *line) = (Some(*opening), rest);
                continue;
            }
            (Some(_), []) => return None,
            (Some(opening), [closing, rest @ ..]) if opening == *closing => {
                *line = rest;
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(word);
            }
            (Some(b'"'), [b'\\', b'x', high, low, rest @ ..]) if digit(high).and(digit(low)).is_some() => {
                (digit(high)? << 4 | digit(low)?, rest)
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => (
                b"nrtba"
                    .iter()
                    .position(|letter| letter == escaped)
                    .map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]),
                rest,
            ),
            (Some(b'\''), [b'\\', byte @ b'\'', rest @ ..]) | (_, [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        *line = rest;
    }
}
