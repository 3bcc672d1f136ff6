//! The output of an export, written so that an import can tell whether it is complete.
//!
//! A complete export has one line for each key and nothing else, because scripts count and filter these lines. So the
//! incomplete ones are marked, in a way that the import of every release refuses:
//!
//! - An export that fails ends with the line [`FAILED`].
//! - An export that is killed, or loses its `ssh` connection, ends with the first byte of a line.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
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

/// Writes lines in pieces that end after the first byte of a line. Only [`finish`](Self::finish) ends at a line end.
#[derive(Debug)]
pub struct Output<W> {
    out: W,
    unsent: Vec<u8>,
}

impl Output<File> {
    /// Writes to standard output without Rust's buffer, which would end each piece at a line end.
    pub fn stdout() -> io::Result<Self> {
        Ok(Self { out: io::stdout().as_fd().try_clone_to_owned()?.into(), unsent: Vec::new() })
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
