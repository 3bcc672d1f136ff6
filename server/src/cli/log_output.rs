//! Writes the program's log messages to standard error. "Log" means these messages here, not the Raft log.
//!
//! Standard error may be a pipe that no program reads, or a file on a full disk. The event loop must wait for
//! neither, and the node is more important than its log. The lines therefore go into a bounded queue, and a
//! separate thread writes them. Lines that find no room or cannot be written are lost and counted. Once
//! writing works again, the log reports their number.
//!
//! `tracing-appender` does nearly the same, but it does not count lines whose writing fails. If its queue is
//! full when the process ends, it prints to standard output. With `2>&1` that is the same blocked pipe, so
//! the process would never end.
//!
//! If systemd's journal reads standard error, each line begins with its priority, such as `<4>` for a warning.
//! The journal does not show this, but `journalctl -p warning` finds the line.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::process::ExitCode;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, panic, thread};

use quorate_command_line::message;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::prelude::*;

use super::{EXIT_FAILURE, PROGRAM, fail, log_filter};

/// The maximum size of the queue in bytes. A healthy node logs this much in some days, but a broken one may
/// do so in a second.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// When the process ends, it waits at most this long until its last lines are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// If another program has set the terminal to non-blocking, a write fails while the terminal is busy. The
/// next attempt follows after this pause.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Why a process ends, and the exit code.
pub(super) type Failure = (String, u8);

/// Runs a function that works for a long time and logs what it does. Returns the exit code, after the last
/// lines are written.
pub(super) fn run_with_log(run: impl FnOnce(&LogOutput) -> Result<(), Failure>) -> ExitCode {
    let log = match LogOutput::start() {
        Ok(log) => log,
        Err(error) => {
            let what = format!(
                "cannot start the thread that writes log lines: {error}; raise the limit of threads \
                 ('ulimit -u'), or run fewer programs"
            );
            return fail(&what, EXIT_FAILURE);
        }
    };
    write_log_before_a_panic(&log);
    let code = match run(&log) {
        Ok(()) => ExitCode::SUCCESS,
        Err((error, code)) => {
            // The error goes through the log's queue, so that it appears after the logged lines and cannot
            // block the end of the process.
            log.at(Level::ERROR).push(message::line(PROGRAM, &error).as_bytes());
            code.into()
        }
    };
    log.flush();
    code
}

/// Makes a panic wait until the queued log lines are written, because the last ones may explain it.
fn write_log_before_a_panic(log: &LogOutput) {
    let (log, next) = (log.clone(), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        log.flush();
        next(panic);
    }));
}

/// The queue of lines. All clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct LogOutput {
    shared: Arc<(Mutex<Queue>, Condvar)>,
    is_journal: bool,
    /// The priority of the lines that are written through this clone; empty unless the journal reads them.
    priority: &'static str,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Whether a line was taken from the queue and is not written yet.
    is_writing: bool,
    /// Number of lines lost since the start, and the number last reported in the log.
    lost: u64,
    lost_told: u64,
}

impl LogOutput {
    /// Starts writing the log to standard error, filtered by `RUST_LOG`. A wrong filter is reported and
    /// ignored.
    fn start() -> io::Result<Self> {
        // The thread writes through a file handle of its own. If it used the standard library's handle and
        // hung in a write, that handle would stay locked for all other threads.
        let out = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        let log = Self { is_journal: is_journal(&out), ..Self::default() };
        let written = log.clone();
        thread::Builder::new().name("log-output".to_owned()).spawn(move || written.write_to(out))?;

        let (filter, remark) =
            log_filter::parse(&env::var_os("RUST_LOG").unwrap_or_default().to_string_lossy());
        let lines = fmt::layer()
            .with_writer(log.clone())
            .with_ansi(io::stderr().is_terminal())
            .with_target(false)
            .log_internal_errors(false);
        // An error is ignored: it means that the program that contains this replica has set up its own
        // logging.
        let _ = tracing_subscriber::registry().with(lines).with(filter).try_init();
        if let Some(remark) = remark {
            log.say(&remark);
        }
        Ok(log)
    }

    /// Waits until all lines are written, for at most [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        let (_, changed) = &*self.shared;
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.lines.is_empty();
        drop(changed.wait_timeout_while(self.queue(), FLUSH_TIMEOUT, is_busy));
    }

    /// Queues a message that is written whatever the log filter says.
    pub(super) fn say(&self, message: &str) {
        self.at(Level::WARN).push(message::line(PROGRAM, message).as_bytes());
    }

    /// Returns a clone that uses the same queue, and marks its lines with the journal's priority for `level`.
    fn at(&self, level: Level) -> Self {
        let priority = match level {
            _ if !self.is_journal => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        Self { priority, ..self.clone() }
    }

    fn push(&self, line: &[u8]) {
        let line = [self.priority.as_bytes(), line].concat();
        let mut queue = self.queue();
        if queue.bytes + line.len() > QUEUE_BYTES_MAX {
            queue.lost += 1;
            return;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line);
        self.shared.1.notify_all();
    }

    /// Writes the queued lines to `out`. Never returns.
    fn write_to(&self, mut out: impl Write) {
        let mut is_cut = false;
        loop {
            let mut line = self.next();
            if is_cut {
                line.insert(0, b'\n');
            }
            let written = write(&mut out, &line);
            is_cut = written < line.len() && (is_cut || written > 0);
            self.note_write_result(written == line.len());
        }
    }

    fn next(&self) -> Vec<u8> {
        let (_, changed) = &*self.shared;
        let is_empty = |queue: &mut Queue| queue.lines.is_empty();
        let waited = changed.wait_while(self.queue(), is_empty);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        let line = queue.lines.pop_front().unwrap_or_default();
        queue.bytes -= line.len();
        queue.is_writing = true;
        line
    }

    /// Records the result of writing a line. The first line written after a loss is followed by a message
    /// with the number of lost lines. The number includes all lines lost since the start, so it does not
    /// matter if an earlier message was lost, too.
    fn note_write_result(&self, is_intact: bool) {
        let mut queue = self.queue();
        queue.is_writing = false;
        queue.lost += u64::from(!is_intact);
        if is_intact && queue.lost > queue.lost_told {
            queue.lost_told = queue.lost;
            let lines = if queue.lost == 1 { "line" } else { "lines" };
            let priority = self.at(Level::WARN).priority;
            let message = format!(
                "{priority}{PROGRAM}: {} {lines} of this log could not be written since the start, and are lost\n",
                queue.lost
            );
            queue.bytes += message.len();
            queue.lines.push_front(message.into_bytes());
        }
        self.shared.1.notify_all();
    }

    /// A panic cannot leave the queue in a partial state, so a poisoned lock is usable.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each call of `write` gets one complete line of the log.
impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for LogOutput {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, line: &Metadata<'_>) -> Self {
        self.at(*line.level())
    }
}

/// Whether systemd's journal reads what is written to this file. If so, the variable `JOURNAL_STREAM` has the
/// file's device and inode numbers. They are compared, because a program whose output goes elsewhere may have
/// inherited the variable.
fn is_journal(out: &File) -> bool {
    let numbers = out.metadata().map(|file| format!("{}:{}", file.dev(), file.ino()));
    numbers.is_ok_and(|numbers| env::var_os("JOURNAL_STREAM").is_some_and(|stream| stream == *numbers))
}

/// Returns how many bytes of the line were written. On a full disk, only a part of the line may be written.
fn write(out: &mut impl Write, line: &[u8]) -> usize {
    let mut written = 0;
    while written < line.len() {
        match out.write(&line[written..]) {
            Ok(0) => break,
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY_PAUSE),
            Err(_) => break,
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    /// A disk that accepts a given number of bytes per step, then fails.
    struct Disk {
        written: SyncSender<Vec<u8>>,
        room: Receiver<usize>,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.room.recv().unwrap());
            self.written.send(bytes[..taken].to_owned()).unwrap();
            if taken == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(taken) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_that_is_cut_by_a_full_disk_does_not_run_into_the_next() {
        let log = LogOutput::default();
        let ((written, taken), (give, room)) = (sync_channel(9), sync_channel(9));
        let (written_by, disk) = (log.clone(), Disk { written, room });
        thread::spawn(move || written_by.write_to(disk));
        // In the last step, the disk has room for the line and for the message about lost lines.
        let steps = [("first\n", &[3, 0][..]), ("second\n", &[0]), ("third\n", &[99, 99])];
        let mut file = Vec::new();
        for (line, rooms) in steps {
            log.push(line.as_bytes());
            for room in rooms {
                give.send(*room).unwrap();
                file.extend(taken.recv().unwrap());
            }
        }
        log.flush();
        let told = "quorate-server: 2 lines of this log could not be written since the start, and are lost";
        assert_eq!(String::from_utf8(file).unwrap(), format!("fir\nthird\n{told}\n"));
    }

    #[test]
    fn only_the_journal_gets_the_priority_of_each_line() {
        for (is_journal, expected) in [
            (true, ["<3>failed\n", "<6>works\n", "<4>quorate-server: a remark\n"]),
            (false, ["failed\n", "works\n", "quorate-server: a remark\n"]),
        ] {
            let log = LogOutput { is_journal, ..LogOutput::default() };
            log.at(Level::ERROR).write_all(b"failed\n").unwrap();
            log.at(Level::INFO).write_all(b"works\n").unwrap();
            log.say("a remark");
            assert_eq!(log.queue().lines, expected.map(|line| line.as_bytes().to_vec()));
        }
    }

    #[test]
    fn lines_that_nobody_takes_have_a_bound_and_are_counted() {
        let log = LogOutput::default();
        let line = [b'x'; 1000];
        let fit = QUEUE_BYTES_MAX / line.len();
        (0..fit + 5).for_each(|_| log.push(&line));
        let queue = log.queue();
        assert_eq!((queue.lines.len(), queue.lost), (fit, 5));
    }
}
