//! `quorate import`: reads lines with a key and a value each, and writes them to the cluster in batches.
//! [`redis`] fills the same batches with the keys of a Redis.
//!
//! A batch contains the lines that can be read without waiting, and several batches are in flight at once. So
//! a file is written as fast as the cluster accepts it, and a line typed by a user is written at once. All
//! batches use one client session. If the outcome of a batch is unknown, the client sends the batch again,
//! and the session ensures that it is applied only once. In a sharded cluster, a batch becomes one write for each
//! shard, and counts as written when all of them are.
//!
//! # Invariants
//!
//! - If two lines have the same key, the later one wins, except with `--if-absent`. To ensure this, a batch is not sent while another
//!   batch with one of its keys is in flight.
//! - When the import ends, it reports how many lines were written. If it ends early, it also names a line.
//!   All lines before that line were written or skipped.
//! - An input that shows signs of a cut fails the import: see [`export`], and [`may_be_typed`].
//! - A line whose expiry has passed is skipped. It changes nothing, like a key that an export has left out.
//! - If the cluster refuses a batch because of one line, that line is the one that is named.
//! - At most [`FLIGHTS_MAX`] batches are in flight, and [`Pace`] limits their bytes.
//! - A signal drops the future that the import is waiting for. No function here may lose track of a batch if
//!   that happens at one of its `await` points.

mod missing_features;
mod pace;
pub(super) mod redis;
mod source;

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::future::pending;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant, SystemTime};

use futures_lite::future;
use quorate_client::{Client, Error, Reason, Refusal, WriteCall, internal};
use quorate_command_line::database::Database;
use quorate_command_line::export;
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_protocol::request;
use smol::Task;

use self::pace::{Load, Pace};
use super::arguments::Format;
use super::doubts::{Cells, Doubts};
use super::exit::{Exit, Failure, advises_to_read, printed, say};
use super::input::Lines;
use super::lines::{self, Pair};
use super::output;
use super::signals::StopSignals;

const BATCH_LINES_MAX: usize = 256;

/// The most batches in flight at the same time. With short lines, a long link needs this many.
const FLIGHTS_MAX: usize = 256;

/// The most writes in flight, as each costs far more than its bytes. Each line is a write while the client does not
/// know its shard.
const WRITES_MAX: usize = 8 * BATCH_LINES_MAX;

/// Writes the lines of the input to the cluster. Stops early if a line cannot be read, a batch cannot be
/// written, or a signal arrives.
pub(super) async fn run(
    client: &Client,
    skip_bad: bool,
    if_absent: bool,
    database: Option<Database>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if io::stdin().is_terminal() {
        say("reading lines from the terminal: press Ctrl-D after the last one");
    }
    // With `--if-absent`, a second import would not overwrite a value that was cut.
    let needs_last_line_end = if_absent || !may_be_typed()?;
    let mut import = Import { if_absent, needs_last_line_end, ..Import::new(client) };
    let ended = import
        .run(async |import| import.take(&mut Lines::new(io::stdin()), format, database, skip_bad).await)
        .await?;
    let ended = ended.unwrap_or_else(|| Err(import.signal_failure()));
    let counts = output::imported(
        out,
        format,
        import.written,
        import.skipped,
        import.expired,
        import.existed,
        client.session_token(),
    );
    let printed = printed(counts, out);
    match import.failed {
        Some((first, _, error)) => Err(write_failure(first, error)),
        None => ended.and(printed),
    }
}

/// Whether the input is a terminal or a file. People leave out the last line end there, while programs write it.
fn may_be_typed() -> io::Result<bool> {
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    Ok(input.is_terminal() || input.metadata()?.is_file())
}

async fn asked<T>(stop: &mut StopSignals) -> Option<T> {
    stop.asked().await;
    None
}

/// Refuses line `number`. Its mistake begins in line `first`, which is the same line or an earlier one.
fn bad_line(number: u64, first: u64, reason: &str) -> Failure {
    let written = written_before(number, false);
    // Skipping the rest of a cell would leave its value cut.
    let skip = if first == number { ", or skip invalid lines with --skip-bad" } else { "" };
    let message =
        format!("line {number}: {reason}; {written}: correct line {first} and continue with it{skip}");
    Failure::new(Exit::WrongUse, message)
}

/// Refuses a last line without a line end. `--skip-bad` does not apply, as any number of lines may be missing.
fn cut_input(number: u64, mistake: Option<&str>) -> Failure {
    let mistake = mistake.map(|mistake| format!("{mistake}; ")).unwrap_or_default();
    let written = written_before(number, false);
    let message = format!(
        "line {number}: {mistake}it has no line end, so the input may be cut; {written}: import the whole input again, \
         or end the line if it is the last"
    );
    Failure::new(Exit::WrongUse, message)
}

fn failed_export(number: u64) -> Failure {
    let written = written_before(number, false);
    let message =
        format!("line {number} says that the export has failed; {written}: export and import again");
    Failure::new(Exit::WrongUse, message)
}

fn write_failure(first: u64, error: Error) -> Failure {
    let written = written_before(first, true);
    let reason = match may_concern_one_line(&error) {
        true => format!("the import was refused at line {first}: {error}{}", super::token::advice(&error)),
        false => reason(&error),
    };
    let message = format!("{reason}; {written}: continue with line {first}");
    Failure::of_call(&error, message)
}

/// Leaves out the error's advice to read the key before writing it again. Importing a key twice only writes the
/// same value twice.
fn reason(error: &Error) -> String {
    match advises_to_read(error) {
        true => "the outcome of some writes is unknown, because their client session has ended".to_owned(),
        false => error.to_string(),
    }
}

/// Whether a single line may be the cause of an error, such as a key that the user may not write.
fn may_concern_one_line(error: &Error) -> bool {
    matches!(error.origin(), Error::Refused(Refusal::BadRequest(_)))
}

fn input_failure(next: u64, error: io::Error) -> Failure {
    let written = written_before(next, false);
    match error.kind() {
        // The user has to correct the input first, so the message names no line with which to continue.
        io::ErrorKind::InvalidData => {
            Failure::new(Exit::WrongUse, format!("the input is not valid text: {error}; {written}"))
        }
        _ => Failure::from(error)
            .reworded(|message| format!("{message}; {written}: continue with line {next}")),
    }
}

/// Returns words that say that all lines before `line` are written. With `later_may_be`, they add that some
/// later lines may be written, too.
fn written_before(line: u64, later_may_be: bool) -> String {
    match (line, later_may_be) {
        (1, false) => "no line is written yet".into(),
        (1, true) => "some lines may already be written".into(),
        (_, false) => format!("the lines before line {line} are written"),
        (_, true) => format!("the lines before line {line} are written, and later ones may be"),
    }
}

/// What `--database` does to the keys.
struct Relocation {
    /// The database of the first line.
    from: Option<Database>,
    to: Database,
}

/// Parses a line, and checks that the cluster would accept its key and value.
fn pair(format: Format, moved: &mut Option<Relocation>, line: &[u8]) -> Result<Pair, String> {
    let mut pair = lines::parse(format, line)?;
    if let Some(Relocation { from, to }) = moved {
        let (own, name) = Database::split(&pair.key);
        if *from.get_or_insert(own) != own {
            return Err(
                "its key is of another database than the first, and --database would merge the two".into()
            );
        }
        pair.key = to.stored(name);
    }
    match request::Write::One(pair.set()).check() {
        Ok(()) => Ok(pair),
        // The number of a line says little if the input is a pipe.
        Err(error) if (1..=KEY_BYTES_MAX).contains(&pair.key.len()) => {
            Err(format!("{error} (key \"{}\")", pair.key.escape_ascii()))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Lines that are written with one request.
#[derive(Default)]
struct Batch {
    /// The line number of each pair in the input.
    numbers: Vec<u64>,
    pairs: Vec<Pair>,
    bytes: usize,
}

/// A batch that was sent, but has no result yet. Its task also returns the batch's lines, so that their keys
/// can be removed from [`Import::keys`], and the time that it has taken.
struct Flight {
    task: Task<(Vec<Pair>, Sent, Duration)>,
    /// The line number of each pair in the input.
    numbers: Vec<u64>,
    load: Load,
}

/// The result of writing a batch.
#[derive(Default)]
struct Sent {
    /// How many lines at the start of the batch are written or skipped.
    done: usize,
    existed: usize,
    writes: usize,
    /// Why the next line was not written.
    error: Option<Error>,
}

struct Import<'a> {
    client: &'a Client,
    if_absent: bool,
    /// Whether a last line without a line end counts as cut even if it is valid.
    needs_last_line_end: bool,
    batch: Batch,
    flights: VecDeque<Flight>,
    pace: Pace,
    /// The number of writes that the last batch has taken.
    writes_per_batch: usize,
    /// The keys of all batches in flight. Two batches in flight never have a key in common.
    keys: HashSet<Vec<u8>>,
    /// The number of the last line that was put into a batch or skipped.
    taken: u64,
    /// The number of lines written.
    written: u64,
    /// The number of lines skipped.
    skipped: u64,
    /// The number of lines that were skipped because their expiry has passed.
    expired: u64,
    /// The number of lines that were skipped because their key exists.
    existed: u64,
    /// Finds lines that are valid, but may mean something else to the user.
    doubts: Doubts,
    /// The number of the first line that could not be written, its key, and the error.
    failed: Option<(u64, Vec<u8>, Error)>,
}

impl<'a> Import<'a> {
    fn new(client: &'a Client) -> Self {
        Self {
            client,
            if_absent: false,
            needs_last_line_end: true,
            existed: 0,
            batch: Batch::default(),
            flights: VecDeque::new(),
            pace: Pace::new(),
            writes_per_batch: BATCH_LINES_MAX,
            keys: HashSet::new(),
            taken: 0,
            written: 0,
            skipped: 0,
            expired: 0,
            doubts: Doubts::default(),
            failed: None,
        }
    }

    /// Writes all that `take` adds, even if it fails. Returns its result, or none if a signal has stopped it.
    async fn run<T>(&mut self, take: impl AsyncFnOnce(&mut Self) -> T) -> io::Result<Option<T>> {
        let mut stop = StopSignals::new()?;
        let all = async {
            let ended = take(self).await;
            self.send_batch().await;
            self.finish_all_batches().await;
            Some(ended)
        };
        let ended = future::or(asked(&mut stop), all).await;
        if ended.is_none() {
            // Wait for the batches in flight. A second signal ends this wait.
            future::or(stop.asked(), self.finish_all_batches()).await;
        }
        Ok(ended)
    }

    /// Reads lines and puts them into batches. Stops at the end of the input, at an invalid line, or when a
    /// batch could not be written.
    async fn take<R: Read + Send + 'static>(
        &mut self,
        lines: &mut Lines<R>,
        format: Format,
        database: Option<Database>,
        skip_bad: bool,
    ) -> Result<(), Failure> {
        let (mut cells, mut moved) = (Cells::default(), database.map(|to| Relocation { from: None, to }));
        loop {
            if !lines.has_another() {
                self.send_batch().await;
            }
            let line = self.next(lines).await.map_err(|error| input_failure(self.taken + 1, error))?;
            let number = lines.number();
            if lines.is_unended && self.needs_last_line_end {
                return Err(cut_input(number, None));
            }
            let Some(line) = line else { return Ok(()) };
            if line.as_deref().is_ok_and(export::is_failure_mark) {
                return Err(failed_export(number));
            }
            let parsed = line.map_err(|reason| (number, reason)).and_then(|line| {
                let pair = pair(format, &mut moved, &line);
                let cell = (format == Format::Text).then(|| cells.broken(number, &line, pair.is_ok()));
                pair.map_err(|reason| cell.flatten().unwrap_or((number, reason)))
            });
            match parsed {
                Ok(pair) if pair.attributes.expires_at().is_some_and(|time| time < SystemTime::now()) => {
                    self.skipped += 1;
                    self.expired += 1;
                }
                Ok(pair) => {
                    if format == Format::Text {
                        self.doubts.remarks(number, &pair).iter().for_each(say);
                    }
                    self.add(number, pair).await;
                }
                Err((_, reason)) if lines.is_unended => return Err(cut_input(number, Some(&reason))),
                Err((_, reason)) if skip_bad => {
                    say(format_args!("line {number} is skipped: {reason}"));
                    self.skipped += 1;
                }
                Err((first, reason)) => return Err(bad_line(number, first, &reason)),
            }
            self.taken = number;
        }
    }

    /// Returns the next line, or `None` at the end of the input or if a batch could not be written. While it
    /// waits for the line, it handles the results of batches.
    async fn next<R: Read + Send + 'static>(
        &mut self,
        lines: &mut Lines<R>,
    ) -> io::Result<Option<Result<Vec<u8>, String>>> {
        while self.failed.is_none() {
            let line = async { Some(lines.next().await) };
            let landed = async {
                self.finish_oldest_batch().await;
                None
            };
            if let Some(line) = future::or(line, landed).await {
                return line;
            }
        }
        Ok(None)
    }

    async fn add(&mut self, number: u64, pair: Pair) {
        let bytes = pair.key.len() + pair.value.len();
        if self.batch.bytes + bytes > self.pace.batch_bytes_max() || self.batch.pairs.len() == BATCH_LINES_MAX
        {
            self.send_batch().await;
        }
        self.batch.numbers.push(number);
        self.batch.bytes += bytes;
        self.batch.pairs.push(pair);
    }

    /// Waits until another batch may be sent, and then sends the current batch. Sends nothing if the current
    /// batch is empty, or if an earlier batch could not be written.
    async fn send_batch(&mut self) {
        while self.failed.is_none() && (self.is_oldest_batch_done() || !self.has_room()) {
            self.finish_oldest_batch().await;
        }
        if self.batch.pairs.is_empty() || self.failed.is_some() {
            return;
        }
        let Batch { numbers, pairs, bytes } = std::mem::take(&mut self.batch);
        self.keys.extend(pairs.iter().map(|pair| pair.key.clone()));
        let load = self.pace.begin(bytes);
        let began = Instant::now();
        let (client, if_absent) = (self.client.clone(), self.if_absent);
        let task = smol::spawn(async move {
            let sent =
                if if_absent { write_absent(&client, &pairs).await } else { write(&client, &pairs).await };
            (pairs, sent, began.elapsed())
        });
        self.flights.push_back(Flight { task, numbers, load });
    }

    fn is_oldest_batch_done(&self) -> bool {
        self.flights.front().is_some_and(|flight| flight.task.is_finished())
    }

    fn has_room(&self) -> bool {
        self.flights.len() < FLIGHTS_MAX
            && self.flights.len() * self.writes_per_batch < WRITES_MAX
            && self.pace.has_room(self.batch.bytes)
            && !self.batch.pairs.iter().any(|pair| self.keys.contains(&pair.key))
    }

    /// Waits for the result of the oldest batch in flight, and counts its lines. If no batch is in flight, it
    /// waits forever.
    async fn finish_oldest_batch(&mut self) {
        let Some(oldest) = self.flights.front_mut() else { return pending().await };
        let (pairs, Sent { done, existed, writes, error }, took) = (&mut oldest.task).await;
        let numbers = std::mem::take(&mut oldest.numbers);
        self.pace.finish(oldest.load, took);
        self.flights.pop_front();
        for pair in &pairs {
            self.keys.remove(&pair.key);
        }
        self.written += (done - existed) as u64;
        self.skipped += existed as u64;
        self.existed += existed as u64;
        self.writes_per_batch = writes;
        if let Some(error) = error {
            self.failed.get_or_insert((numbers[done], pairs[done].key.clone(), error));
        }
    }

    /// Waits for the results of all batches in flight, and closes the client session.
    async fn finish_all_batches(&mut self) {
        while !self.flights.is_empty() {
            self.finish_oldest_batch().await;
        }
        self.client.close().await;
    }

    /// Returns the error for an import that a signal has stopped. Its message names the line with which to
    /// continue.
    fn signal_failure(&self) -> Failure {
        let unknown = self.flights.front().map(|flight| flight.numbers[0]);
        let unsent = self.batch.numbers.first().copied();
        let next = unknown.or(unsent).unwrap_or(self.taken + 1);
        let written = written_before(next, unknown.is_some());
        let message = format!("stopped by a signal; {written}: continue with line {next}");
        Failure::new(Exit::Stopped, message)
    }
}

/// Writes a batch. A refusal does not say which line is its cause. So a refused batch is written in ever
/// smaller parts, in the order of its lines, until a single line is refused.
async fn write(client: &Client, pairs: &[Pair]) -> Sent {
    let (mut sent, mut lines_max) = (Sent::default(), pairs.len());
    while sent.done < pairs.len() && sent.error.is_none() {
        let lines = lines_max.min(pairs.len() - sent.done);
        let part = &pairs[sent.done..][..lines];
        match internal::write_batches(client, part, |pair| &pair.key, |pair| set(client, pair)).await {
            Ok(writes) => (sent.done, sent.writes) = (sent.done + lines, sent.writes + writes.len()),
            Err(error) if lines > 1 && may_concern_one_line(&error) => lines_max = lines.div_ceil(2),
            Err(error) => sent.error = Some(error),
        }
    }
    sent
}

/// Writes each line alone, as one key that exists would fail a whole batch.
async fn write_absent(client: &Client, pairs: &[Pair]) -> Sent {
    let mut sent = Sent { writes: pairs.len(), ..Sent::default() };
    let calls = pairs.iter().map(|pair| set(client, pair).if_absent().into_future()).collect();
    for result in internal::join_all(calls).await {
        match result {
            Ok(met) => (sent.done, sent.existed) = (sent.done + 1, sent.existed + usize::from(met.is_err())),
            Err(error) => {
                let error = explain_if_shared(client, &pairs[sent.done].key, error).await;
                return Sent { error: Some(error), ..sent };
            }
        }
    }
    sent
}

/// Replaces the refusal of a condition on a key that regions share, because its advice does not help an undo.
async fn explain_if_shared(client: &Client, key: &[u8], error: Error) -> Error {
    if may_concern_one_line(&error)
        && error.reason() == Reason::Other
        && let Ok(Some(roster)) = client.regions().roster().await
        && key.starts_with(&roster.prefix)
    {
        return internal::reworded(
            error,
            "--if-absent does not work for keys that regions share: stop the writers of these keys in all regions, \
             remove the lines of the keys that exist, and import without --if-absent",
        );
    }
    error
}

fn set<'a>(client: &'a Client, Pair { key, value, attributes }: &'a Pair) -> WriteCall<'a> {
    let set = client.set(key, value).kind(attributes.kind);
    match attributes.expires_at() {
        Some(time) => set.expires_at(time),
        None => set,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::{SessionError, Unknown, Why};

    #[test]
    fn an_import_whose_session_has_ended_is_told_only_where_to_continue() {
        let why = Why::Session(SessionError::Expired);
        let ended = write_failure(513, Error::OutcomeUnknown(Unknown { why, appended: None }));
        assert_eq!(ended.exit, Exit::Unknown);
        assert_eq!(
            ended.message,
            "the outcome of some writes is unknown, because their client session has ended; the lines before \
             line 513 are written, and later ones may be: continue with line 513"
        );
    }

    #[test]
    fn the_refusal_of_a_cell_with_a_line_break_says_to_correct_its_first_line() {
        let mut cells = Cells::default();
        assert_eq!(cells.broken(2, b"k16\t\"x", true), None);
        let (first, reason) = cells.broken(3, b"y\"", false).unwrap();
        assert_eq!(
            bad_line(3, first, &reason).message,
            "line 3: a spreadsheet cell with a line break seems to begin in line 2, so the value of line 2 was \
             cut at the break: write the cell on one line, without its quotes and with \\n for the break, or \
             use --format json; the lines before line 3 are written: correct line 2 and continue with it"
        );
    }
}
