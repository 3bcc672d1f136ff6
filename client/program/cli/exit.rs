//! Exit codes and error messages.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::{Error, ErrorKind, IncrementError, Reason, Refusal, SessionError, Unknown, Why};
use quorate_command_line::message;

use super::token;

/// The program's name. Every message on standard error begins with it.
pub(super) const PROGRAM: &str = "quorate";

/// How often a line of progress changes on a terminal, and how often any other reader gets one.
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const LOG_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The end of the help text, also used for the `man` page. The lines of a list begin with a space, so that
/// `man` does not join them.
pub(super) const HELP: &str = "\
Exit codes:
  0  done
  1  refused, nothing was done: change what the message names
  2  usage error, or an import's input is wrong or cut
  3  the key is absent
  4  nothing was done, try later: not reachable, no quorum, overloaded
  5  the outcome is unknown, or could not be printed: check before you try again
  6  committed, but on fewer copies than --acks asked for
  7  `lock` has ended its command, as the lock may be lost
  101  a fault of quorate itself: please report it
  130  an import was stopped by a signal: it says how to continue

Escapes in text, and in arguments with --escaped; `get` prints none:
  \\t \\n \\r \\\\  tab, newline, carriage return, backslash
  \\xNN         other control characters, and bytes that are not UTF-8

Bytes in JSON:
  key, value          null if they are not UTF-8
  key_hex, value_hex  the bytes in that case

Position in the JSON output of all commands on keys except export:
  token  what the command has seen: a later get, scan or export with
         --read session --position POSITION sees at least that, and a watch
         with --after POSITION continues after it

Keys and values that begin with a dash:
  quorate set -- -KEY -VALUE
";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Exit {
    /// The process that reads standard output has closed the pipe, as `head` does. This is not a failure.
    ReaderGone = 0,
    Refused = 1,
    /// Wrong arguments or input. The argument parser clap uses the same code.
    WrongUse = 2,
    Absent = 3,
    Later = 4,
    Unknown = 5,
    FewerCopies = 6,
    LockLost = 7,
    /// The command of `lock` cannot be started. Shells use the same code.
    CannotStart = 126,
    /// The import was stopped by a signal. Shells report this code for a program that Ctrl-C has ended.
    Stopped = 130,
}

/// Why a command has failed. The message is one line.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) exit: Exit,
    pub(super) message: String,
    /// Why the cluster has refused, if a call has failed.
    pub(super) reason: Option<Reason>,
}

impl Failure {
    pub(super) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), reason: None }
    }

    /// The failure of a call, in other words than its error has.
    pub(super) fn of_call(error: &Error, message: String) -> Self {
        Self { exit: exit_of(error), message, reason: Some(error.origin().reason()) }
    }

    pub(super) fn reworded(self, words: impl FnOnce(String) -> String) -> Self {
        Self { message: words(self.message), ..self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let advice = match &error {
            error if advises_to_read(error) => "",
            Error::OutcomeUnknown(_) => "; read the key before writing again",
            Error::Refused(Refusal::Behind { .. }) => {
                "; allow more time with --timeout; if no node ever reaches that entry, the position is from \
                 another cluster"
            }
            // The other reasons bring their own advice.
            Error::Unreachable(_) if error.reason() == Reason::Unavailable => {
                "; check --servers, and that the nodes run"
            }
            Error::Refused(Refusal::NotLeader { leader: None }) => "; `quorate status` says which",
            Error::Deadline => "; allow more time with --timeout, or ask `quorate status` who leads",
            error => token::advice(error),
        };
        Self::of_call(&error, format!("{error}{advice}"))
    }
}

impl From<IncrementError> for Failure {
    fn from(error: IncrementError) -> Self {
        match error {
            IncrementError::Call(error) => error.into(),
            error => Self::new(Exit::Refused, error.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let exit = match error.kind() {
            io::ErrorKind::BrokenPipe => Exit::ReaderGone,
            _ => Exit::Refused,
        };
        Self::new(exit, format!("cannot read the input or write the output: {error}"))
    }
}

/// Converts the error of a read. A read is refused like a write only if it has to remove an expired key (R32).
pub(super) fn read_failure(error: Error) -> Failure {
    if !matches!(error, Error::Refused(Refusal::Blocked(_) | Refusal::NoQuorum { .. })) {
        return error.into();
    }
    let message = format!(
        "{error}; the read has met an expired key, which only a write can remove; meanwhile, `get`, `scan` and \
         `export` work with --read local, which may show expired keys"
    );
    Failure::of_call(&error, message)
}

pub(super) fn absent() -> Failure {
    Failure::new(Exit::Absent, "the key is absent")
}

/// Whether the error's message already advises the user to read the key before writing it again. The message
/// does so if a write has no result because its client session has ended.
pub(super) fn advises_to_read(error: &Error) -> bool {
    let Error::OutcomeUnknown(Unknown { why: Why::Session(error), .. }) = error else { return false };
    matches!(error, SessionError::Expired | SessionError::SequencePassed)
}

/// Flushes the output of a command that has already changed data in the cluster. If printing fails, the error
/// says that the change itself has succeeded.
pub(super) fn printed(result: io::Result<()>, out: &mut impl Write) -> Result<(), Failure> {
    result.and_then(|()| out.flush()).map_err(|error| match Failure::from(error) {
        Failure { exit: Exit::Refused, message, .. } => {
            Failure::new(Exit::Unknown, format!("{message}; the command itself has succeeded"))
        }
        failure => failure,
    })
}

/// Returns the exit code for an error. Errors in the command's arguments have the code [`Exit::WrongUse`].
/// For all other errors, the [`ErrorKind`] decides.
pub(super) fn exit_of(error: &Error) -> Exit {
    match (error, error.kind()) {
        (Error::NoServers | Error::InvalidServer(_) | Error::Invalid(_) | Error::RequestTooLong(_), _) => {
            Exit::WrongUse
        }
        (_, ErrorKind::Retryable) => Exit::Later,
        (_, ErrorKind::Refused) => Exit::Refused,
        (_, ErrorKind::OutcomeUnknown) => Exit::Unknown,
    }
}

/// Prints a line on standard error. If that fails, the failure is ignored.
pub(super) fn say(message: impl Display) {
    say_for_now("");
    message::say(PROGRAM, message);
}

/// Prints a line of progress, unless the previous one was printed too recently.
pub(super) fn say_progress(line: &str, shown_at: &mut Instant) {
    let is_terminal = io::stderr().is_terminal();
    if shown_at.elapsed() >= if is_terminal { TERMINAL_PROGRESS_INTERVAL } else { LOG_PROGRESS_INTERVAL } {
        *shown_at = Instant::now();
        if is_terminal { say_for_now(line) } else { say(line) }
    }
}

/// Shows a line on the terminal until the next message replaces it. An empty message only erases the line.
pub(super) fn say_for_now(message: &str) {
    static IS_SHOWN: AtomicBool = AtomicBool::new(false);
    if IS_SHOWN.swap(!message.is_empty(), Ordering::Relaxed) || !message.is_empty() {
        // This returns to the first column, and erases the line.
        let _ = io::stderr().write_all(format!("\r\x1b[K{message}").as_bytes());
    }
}
