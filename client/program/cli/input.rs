//! Splits the input of `quorate import` into lines. The input may be UTF-8, or UTF-16 with a byte-order
//! mark, and have any common line ends.

use std::io::{self, Read};
use std::ops::Range;

use futures_lite::AsyncReadExt;
use quorate_command_line::text::{Decoder, TextError};
use smol::Unblock;

/// The longest allowed line in bytes. The longest key and value fit into it, even if every byte is escaped.
const LINE_BYTES_MAX: usize = 8 << 20;

const READ_BYTES: usize = 256 << 10;

/// The lines of an input end with `\n` or `\r`. To find out which, the input is searched for a `\n` up to
/// this many bytes after its first `\r`. If there is none, the lines end with `\r`.
const LINE_END_LOOKAHEAD_BYTES: usize = 256 << 10;

/// Reads the input line by line. A separate thread does the reading, so that the import can handle batches in
/// the meantime. Empty lines are counted, but not returned.
pub(super) struct Lines<R> {
    input: Unblock<R>,
    bytes: Vec<u8>,
    decoder: Decoder,
    /// The decoded input. The part at `unused` was not split into lines yet.
    text: Vec<u8>,
    unused: Range<usize>,
    /// What ends the lines of the input. `None` until enough of the input was read to tell.
    line_end: Option<LineEnd>,
    is_over: bool,
    /// Whether the latest line is the last, and has no line end.
    pub(super) is_unended: bool,
    /// The next line, as far as it was read. Of a line that is too long, only [`LINE_BYTES_MAX`] + 1 bytes
    /// are kept, which show that it is too long.
    part: Vec<u8>,
    /// The number of the latest line, counted from 1.
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LineEnd {
    /// `\n`, or `\r\n` as on Windows.
    Newline,
    /// `\r`, as old Macs and some spreadsheets write it.
    Return,
}

impl LineEnd {
    /// Returns what ends the lines of an input that begins with `text`. Returns `None` if more text is needed
    /// to tell. The result does not depend on the size of the pieces in which the input is read.
    fn of(text: &[u8], is_whole: bool) -> Option<Self> {
        let first_return = text.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\r');
        let shown_by = first_return.map_or(LINE_BYTES_MAX, |at| at + LINE_END_LOOKAHEAD_BYTES);
        if text[..text.len().min(shown_by)].contains(&b'\n') {
            return Some(Self::Newline);
        }
        let end = if first_return.is_some() { Self::Return } else { Self::Newline };
        (is_whole || text.len() >= shown_by).then_some(end)
    }

    fn byte(self) -> u8 {
        match self {
            Self::Newline => b'\n',
            Self::Return => b'\r',
        }
    }
}

impl<R: Read + Send + 'static> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input: Unblock::new(input),
            bytes: vec![0; READ_BYTES],
            decoder: Decoder::default(),
            text: Vec::new(),
            unused: 0..0,
            line_end: None,
            is_over: false,
            is_unended: false,
            part: Vec::new(),
            number: 0,
        }
    }

    /// The number of the latest line, counted from 1.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Whether another complete line was already read. The next line is then available without waiting.
    pub(super) fn has_another(&self) -> bool {
        self.line_end.is_some_and(|end| self.text[self.unused.clone()].contains(&end.byte()))
    }

    /// Returns the next line without its line end, or `None` at the end of the input. The outer error means
    /// that the input cannot be read. The inner error says what is wrong with this line.
    pub(super) async fn next(&mut self) -> io::Result<Option<Result<Vec<u8>, String>>> {
        loop {
            while !self.take_through_end() {
                if self.is_over && self.part.is_empty() {
                    return Ok(None);
                }
                if self.is_over {
                    self.is_unended = true;
                    break;
                }
                self.read().await?;
            }
            self.number += 1;
            let line = self.take_collected_line();
            if !line.as_deref().is_ok_and(is_blank) {
                return Ok(Some(line));
            }
        }
    }

    /// Reads the next piece of the input. At the beginning, reads until it is clear what ends the lines. No
    /// input is lost if this future is dropped.
    async fn read(&mut self) -> io::Result<()> {
        self.text.drain(..self.unused.start);
        self.unused = 0..self.text.len();
        loop {
            let read = self.input.read(&mut self.bytes).await?;
            self.is_over = read == 0;
            let decoded = match self.is_over {
                true => self.decoder.finish(&mut self.text),
                false => self.decoder.decode(&self.bytes[..read], &mut self.text),
            };
            self.unused.end = self.text.len();
            decoded.map_err(not_text)?;
            self.line_end = self.line_end.or_else(|| LineEnd::of(&self.text, self.is_over));
            if self.line_end.is_some() {
                return Ok(());
            }
        }
    }

    /// Appends text to `part`, up to the end of the line if it was already read. Returns whether the line is
    /// complete.
    fn take_through_end(&mut self) -> bool {
        let Some(line_end) = self.line_end else { return false };
        let unused = &self.text[self.unused.clone()];
        let end = unused.iter().position(|byte| *byte == line_end.byte());
        let more = &unused[..end.unwrap_or(unused.len())];
        let room = LINE_BYTES_MAX + 1 - self.part.len();
        self.part.extend_from_slice(&more[..more.len().min(room)]);
        self.unused.start += more.len() + usize::from(end.is_some());
        end.is_some()
    }

    /// Returns the line that was collected in `part`, without any `\r` at its end. Such a `\r` belongs to the
    /// line end `\r\n`, or to `\r\r\n`, which programs on Windows write if they convert line ends twice. A
    /// `\r` in a value would be escaped.
    fn take_collected_line(&mut self) -> Result<Vec<u8>, String> {
        let mut line = std::mem::take(&mut self.part);
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("it is longer than {LINE_BYTES_MAX} bytes"));
        }
        while line.last() == Some(&b'\r') {
            line.pop();
        }
        Ok(line)
    }
}

/// Whether a line is empty, or has only tabs or only spaces, as spreadsheets write an empty row. A line with
/// a key never looks like this.
fn is_blank(line: &[u8]) -> bool {
    line.iter().all(|byte| *byte == b'\t') || line.iter().all(|byte| *byte == b' ')
}

fn not_text(error: TextError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::io::Write;
    use std::thread;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    /// A reader that returns one byte at a time.
    struct Drops(VecDeque<u8>);

    impl Read for Drops {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            Ok(self.0.pop_front().map_or(0, |byte| {
                buffer[0] = byte;
                1
            }))
        }
    }

    /// Returns the lines with their numbers.
    fn lines(text: &[u8]) -> Vec<(u64, String)> {
        fn all(input: impl Read + Send + 'static) -> Vec<(u64, String)> {
            let (mut lines, mut all) = (Lines::new(input), Vec::new());
            while let Some(line) = block_on(lines.next()).unwrap() {
                all.push((lines.number(), String::from_utf8(line.unwrap()).unwrap()));
            }
            all
        }
        let drops = all(Drops(text.iter().copied().collect()));
        assert_eq!(drops, all(io::Cursor::new(text.to_vec())), "pieces make no difference: {text:?}");
        drops
    }

    fn numbered(lines: &[(u64, &str)]) -> Vec<(u64, String)> {
        lines.iter().map(|(number, line)| (*number, (*line).to_owned())).collect()
    }

    #[test]
    fn lines_end_as_people_save_them_and_blank_ones_are_counted() {
        let expected = numbered(&[(1, "a\t1"), (3, "b\t2")]);
        for end in ["\n", "\r\n", "\r", "\r\r\n"] {
            for text in ["a\t1\n\nb\t2", "a\t1\n\nb\t2\n", "a\t1\n\t\t\nb\t2\n \n\n"] {
                assert_eq!(lines(text.replace('\n', end).as_bytes()), expected);
            }
        }
        assert_eq!(lines(b""), []);
        assert_eq!(lines(b"a\t1"), numbered(&[(1, "a\t1")]));
        assert_eq!(lines(b"a\t1\r"), numbered(&[(1, "a\t1")]));
    }

    #[test]
    fn who_gives_up_waiting_for_a_line_gets_it_later() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut lines = Lines::new(reader);
        for line in ["a\t1", "b\t2"] {
            assert!(block_on(poll_once(lines.next())).is_none());
            assert!(!lines.has_another());
            writeln!(writer, "{line}").unwrap();
            assert_eq!(block_on(lines.next()).unwrap(), Some(Ok(line.into())));
        }
    }

    #[test]
    fn a_carriage_return_in_a_line_that_arrives_byte_by_byte_does_not_end_it() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut lines = Lines::new(reader);
        for (read, byte) in (1..).zip(b"a\tx\ry") {
            writer.write_all(&[*byte]).unwrap();
            while lines.text.len() < read {
                assert_eq!(block_on(poll_once(lines.next())).map(Result::unwrap), None);
                thread::yield_now();
            }
        }
        writer.write_all(b"\n").unwrap();
        assert_eq!(block_on(lines.next()).unwrap(), Some(Ok(b"a\tx\ry".into())));
    }

    #[test]
    fn how_lines_end_does_not_depend_on_how_much_of_the_text_is_there() {
        let newline_after = |bytes| [b"a\r", &vec![b'b'; bytes][..], b"\n"].concat();
        let texts = [
            (b"a\tx\ry\nb".to_vec(), LineEnd::Newline),
            (b"a\r\nb\r\n".to_vec(), LineEnd::Newline),
            (b"a".to_vec(), LineEnd::Newline),
            (b"a\rb\r".to_vec(), LineEnd::Return),
            (newline_after(LINE_END_LOOKAHEAD_BYTES - 2), LineEnd::Newline),
            (newline_after(LINE_END_LOOKAHEAD_BYTES - 1), LineEnd::Return),
        ];
        for (text, end) in texts {
            let parts = (0..text.len()).rev().take(5).map(|bytes| LineEnd::of(&text[..bytes], false));
            let answers = parts.chain([LineEnd::of(&text, false)]).flatten();
            assert!(answers.chain(LineEnd::of(&text, true)).all(|answer| answer == end));
        }
    }

    #[test]
    fn a_character_that_ends_no_line_of_its_text_is_kept_in_it() {
        assert_eq!(lines(b"a\tx\ry\nb\t2\n"), numbered(&[(1, "a\tx\ry"), (2, "b\t2")]));
        assert_eq!(lines(b" \t\n"), numbered(&[(1, " \t")]), "a key that is a space");
    }
}
