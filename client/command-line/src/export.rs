//! The output of an export, written so that an import can tell whether it is complete.
//!
//! A complete export has one line for each key and nothing else, because scripts count and filter these lines. So the
//! incomplete ones are marked, in a way that the import of every release refuses:
//!
//! - An export that fails ends with the line [`FAILED`].
//! - An export that is killed, loses its `ssh` connection or fills its disk ends with the first byte of a line.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Seek, SeekFrom, Write};
use std::os::fd::AsFd;

/// The last line of an export that has failed. It is neither JSON, nor has it a tab.
pub const FAILED: &str = "this export has failed, so keys are missing";

/// Linux never splits a write of this size to a pipe.
const PIECE_BYTES: usize = 4096;

/// Ends standard output with [`FAILED`]. A terminal gets only the error message.
pub fn mark_as_failed() {
    if !io::stdout().is_terminal() {
        // If the output is what has failed, nothing more can be done.
        _ = writeln!(io::stdout(), "{FAILED}");
    }
}

/// Whether a line is [`FAILED`], perhaps after the first byte of a line that did not fit.
pub fn is_failure_mark(line: &[u8]) -> bool {
    line.strip_suffix(FAILED.as_bytes()).is_some_and(|before| before.len() <= 1)
}

/// Writes lines in pieces that end after the first byte of a line. Only [`finish`](Self::finish) ends at a line end.
#[derive(Debug)]
pub struct Output<W> {
    out: W,
    unsent: Vec<u8>,
}

/// Standard output, which takes back a piece that fits only in part. A file could otherwise end within a value.
#[derive(Debug)]
pub struct Stdout(File);

impl Write for Stdout {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        // A pipe has no length.
        let length = self.0.metadata().ok().filter(Metadata::is_file).map(|file| file.len());
        let written = self.0.write_all(piece);
        if let (Err(_), Some(length)) = (&written, length) {
            _ = self.0.set_len(length).and_then(|()| self.0.seek(SeekFrom::Start(length)));
        }
        written.map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output<Stdout> {
    /// Writes to standard output without Rust's buffer, which would end each piece at a line end.
    pub fn stdout() -> io::Result<Self> {
        Ok(Self { out: Stdout(io::stdout().as_fd().try_clone_to_owned()?.into()), unsent: Vec::new() })
    }
}

impl<W: Write> Output<W> {
    /// Adds the line that `write` appends, with its line end.
    pub fn add_line(&mut self, write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>) -> io::Result<()> {
        let start = self.unsent.len();
        write(&mut self.unsent)?;
        if self.unsent.len() < PIECE_BYTES {
            return Ok(());
        }
        self.out.write_all(self.unsent.drain(..=start).as_slice())
    }

    /// Writes the rest.
    pub fn finish(mut self) -> io::Result<()> {
        self.out.write_all(&self.unsent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_ends_after_the_first_byte_of_a_line_until_it_is_finished() {
        let mut written = Vec::new();
        let mut output = Output { out: &mut written, unsent: Vec::new() };
        let lengths = [1, PIECE_BYTES - 4, PIECE_BYTES, 3 * PIECE_BYTES, 0, 100].repeat(3);
        let lines: Vec<_> = lengths.into_iter().map(|bytes| format!("k\t{}\n", "v".repeat(bytes))).collect();
        for line in &lines {
            output.add_line(|out| out.write_all(line.as_bytes())).unwrap();
            assert!(output.out.is_empty() || output.out.ends_with(b"\nk"));
        }
        assert!(!output.out.is_empty());
        output.finish().unwrap();
        assert_eq!(written, lines.concat().as_bytes());
    }
}
