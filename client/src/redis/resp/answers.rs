//! The side of a client: [`command`] writes a command, and [`Answers`] finds the replies in a server's bytes.
//!
//! No memory is reserved for what is only announced. What has been read is not read again, so a reply that comes
//! in many pieces costs no more than one that comes whole.

use std::borrow::Cow;
use std::io::Write;
use std::mem;

use bytes::Bytes;
use thiserror::Error;

use super::{Reply, integer};

/// The longest line, such as an error.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The most lists inside each other.
const DEPTH_MAX: usize = 64;

/// Appends a command: its name, and its arguments.
pub fn command(words: &[&[u8]], out: &mut Vec<u8>) {
    _ = write!(out, "*{}\r\n", words.len()); // Writing to a vector cannot fail.
    for word in words {
        _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// The bytes are no [`Reply`], so nothing after them can be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the data is not a Redis reply")]
pub struct Malformed;

/// The part of a reply that has come so far.
#[derive(Default, Debug)]
pub struct Answers {
    /// The lists that have begun, the outermost first.
    open: Vec<List>,
    /// The [weight](Reply::weight) of the reply so far.
    weight: usize,
    /// How many bytes at the front of the input are known to end no line.
    searched: usize,
    /// What is left of a string that was cut.
    bytes_to_skip: usize,
}

#[derive(Debug)]
struct List {
    mark: u8,
    items_left: usize,
    items: Vec<Reply>,
}

impl Answers {
    /// Stands for a reply that is over its limit.
    pub const TOO_LARGE: Reply = Reply::Error(Cow::Borrowed("the reply is too large"));

    /// Takes the next reply from the front of `input`; none if it is not complete. Then call again with the bytes
    /// that are left, and more. What is left is no more than one line and one string.
    ///
    /// A string is cut after `string_bytes_max`, so allow one byte more than you accept. A reply that weighs more
    /// than `weight_max` is skipped, and [`TOO_LARGE`](Self::TOO_LARGE) takes its place.
    pub fn next(
        &mut self,
        input: &mut &[u8],
        string_bytes_max: usize,
        weight_max: usize,
    ) -> Result<Option<Reply>, Malformed> {
        'parts: while let Some(mut reply) = self.part(input, string_bytes_max)? {
            self.weight = self.weight.saturating_add(reply.weight());
            while let Some(list) = self.open.last_mut() {
                if self.weight <= weight_max {
                    list.items.push(reply);
                }
                list.items_left -= 1;
                let Some(list) = self.open.pop_if(|list| list.items_left == 0) else { continue 'parts };
                reply = list.into_reply();
            }
            return Ok(Some(if mem::take(&mut self.weight) <= weight_max { reply } else { Self::TOO_LARGE }));
        }
        Ok(None)
    }

    /// Takes the next reply that has no others in it, and opens the lists before it.
    fn part(&mut self, input: &mut &[u8], string_bytes_max: usize) -> Result<Option<Reply>, Malformed> {
        let skipped = self.bytes_to_skip.min(input.len());
        (*input, self.bytes_to_skip) = (&input[skipped..], self.bytes_to_skip - skipped);
        while let Some(end) = self.line_end(input)? {
            let (line, mut rest) = (input[1..end].strip_suffix(b"\r").ok_or(Malformed)?, &input[end + 1..]);
            let count = || integer(line).and_then(|count| u32::try_from(count).ok()).ok_or(Malformed);
            let text = || String::from_utf8_lossy(line).into_owned();
            let reply = match (input[0], line) {
                (b'+', b"OK") => Reply::OK,
                (b'+', _) => Reply::Status(text().into()),
                (b'-', _) => Reply::error(text()),
                (b':', _) => Reply::Integer(integer(line).ok_or(Malformed)?),
                (b',', _) => Reply::Double(text().parse().map_err(|_| Malformed)?),
                (b'#', b"t" | b"f") => Reply::Boolean(line == b"t"),
                (b'_', b"") | (b'$', b"-1") => Reply::Null,
                (b'*', b"-1") => Reply::NullArray,
                (mark @ (b'$' | b'='), _) => {
                    let Some(bytes) = self.string(&mut rest, count()? as usize, string_bytes_max)? else {
                        break;
                    };
                    match mark {
                        b'$' => Reply::Bulk(Bytes::copy_from_slice(bytes)),
                        // Its format, such as `txt:`, comes first.
                        _ => Reply::Text(String::from_utf8_lossy(bytes.get(4..).ok_or(Malformed)?).into()),
                    }
                }
                (mark @ (b'*' | b'~' | b'%'), _) if self.open.len() < DEPTH_MAX => {
                    let items_left = (count()? as usize).saturating_mul(if mark == b'%' { 2 } else { 1 });
                    let list = List { mark, items_left, items: Vec::new() };
                    if items_left > 0 {
                        self.open.push(list);
                        (*input, self.weight) = (rest, self.weight.saturating_add(size_of::<Reply>()));
                        continue;
                    }
                    list.into_reply()
                }
                _ => return Err(Malformed),
            };
            *input = rest;
            return Ok(Some(reply));
        }
        Ok(None)
    }

    /// Finds the last byte of the first line. Another protocol shows in the first byte, and may never end a line.
    fn line_end(&mut self, input: &[u8]) -> Result<Option<usize>, Malformed> {
        let (line, searched) = (&input[..input.len().min(LINE_BYTES_MAX)], mem::take(&mut self.searched));
        match line[searched..].iter().position(|byte| *byte == b'\n') {
            _ if line.first().is_some_and(|mark| !b"+-:$*_,#=~%".contains(mark)) => Err(Malformed),
            Some(end) => Ok(Some(searched + end)),
            None if line.len() == LINE_BYTES_MAX => Err(Malformed),
            None => {
                self.searched = line.len();
                Ok(None)
            }
        }
    }

    fn string<'a>(
        &mut self,
        input: &mut &'a [u8],
        length: usize,
        max: usize,
    ) -> Result<Option<&'a [u8]>, Malformed> {
        if length > max {
            let kept = input.split_off(..max);
            self.bytes_to_skip = kept.map_or(0, |_| (length - max).saturating_add(2));
            return Ok(kept);
        }
        input.split_off(..length + 2).map(|bytes| bytes.strip_suffix(b"\r\n").ok_or(Malformed)).transpose()
    }
}

impl List {
    fn into_reply(self) -> Reply {
        match self.mark {
            b'*' => Reply::Array(self.items),
            b'~' => Reply::Set(self.items),
            _ => {
                let mut items = self.items.into_iter();
                Reply::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
            }
        }
    }
}
