//! Writes messages to standard error. A failure to write is ignored.
//!
//! `eprintln!` is not used, because it panics if standard error is closed or the disk is full. The program's
//! work is more important than its messages.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;
use std::{panic, process, thread};

/// The exit code of a program that has stopped because of its own bug.
pub const EXIT_PANIC: u8 = 101;

/// How long printing the message about a panic may take. After that time, the process ends even if nothing
/// reads standard error.
const PANIC_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes one line to standard error: `PROGRAM: MESSAGE`.
pub fn say(program: &str, message: impl Display) {
    // Write the whole line in one call, because other threads and processes may write to standard error, too.
    let _ = io::stderr().write_all(line(program, message).as_bytes());
}

/// Returns the line that [`say`] writes. Control characters in the message are shown as escapes, as they
/// would be invisible in a terminal. They come from the user's input, such as a file name with a Windows line
/// end, and may be the very mistake that the message is about.
pub fn line(program: &str, message: impl Display) -> String {
    let mut line = format!("{program}: ");
    for letter in message.to_string().chars() {
        match letter.is_control() && !matches!(letter, '\n' | '\t') {
            true => line.extend(letter.escape_default()),
            false => line.push(letter),
        }
    }
    line + "\n"
}

/// Makes a panic in any thread end the whole process, with a message and [`EXIT_PANIC`]. Otherwise, the
/// program would keep running without this thread, and only seem to work.
pub fn exit_on_panic(program: &'static str) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let exit = || {
            thread::sleep(PANIC_MESSAGE_TIMEOUT);
            process::exit(EXIT_PANIC.into());
        };
        // This thread ends the process if printing the message takes too long. If it cannot be started, the
        // process ends only after the message is printed.
        let _ = thread::Builder::new().spawn(exit);
        print(panic);
        say(program, "stopping because of a bug; please report the lines above");
        process::exit(EXIT_PANIC.into());
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_terminal_would_not_show_is_shown_as_an_escape() {
        let line = line("quorate", "d\r: there is no \u{1b}[1mfile\n\tZürich");
        assert_eq!(line, "quorate: d\\r: there is no \\u{1b}[1mfile\n\tZürich\n");
    }
}
