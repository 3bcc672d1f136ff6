//! `quorate watch`: prints committed changes until it is told to stop.
//!
//! When the watch ends, it prints a token on standard error. The token stands for the log position of the
//! last change that was written to standard output. Another watch can continue from there. A program that
//! reads the output may stop before it has handled all changes. It should then continue with the token of the
//! last change that it has handled. In JSON output, each line contains such a token.
//!
//! A watch at a stale node goes on waiting. It says so on standard error, and also when it is current again. A watch
//! that reaches no node ends.

use std::fs::File;
use std::future::pending;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use futures_lite::{FutureExt, future};
use quorate_client::{Client, Entry, Error, Event, Events, Refusal, WatchPosition, prefix};
use quorate_command_line::database::Database;
use quorate_protocol::request::InvalidRequest;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

use super::arguments::{Format, WatchArguments};
use super::exit::{Exit, Failure, read_failure, say};
use super::output;
use super::signals::StopSignals;

/// Prints changes until there were `--count` of them, a signal arrives, or the process that reads standard
/// output closes the pipe.
pub(super) async fn run(
    client: &Client,
    arguments: &WatchArguments,
    database: Database,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if arguments.key.as_ref().is_some_and(|key| key.is_empty()) {
        return Err(Error::Invalid(InvalidRequest::EmptyKey).into());
    }
    let mut watch = start_watch(client, arguments);
    let mut printed = arguments.after.clone();
    let mut is_counted = false;
    let show = async {
        show(&mut watch, arguments.count, database, format, out, &mut printed)
            .await
            .inspect(|()| is_counted = true)
    };
    let ended = told_to_stop().or(reader_gone()).or(show).await;
    match ended {
        // There is no token among the current keys. That is no fault if only some of them were asked for.
        Ok(()) if is_counted && watch.position().is_none() => Ok(()),
        Ok(()) => say_how_to_continue(watch.position(), ended),
        Err(Failure { exit: Exit::ReaderGone, .. }) => say_how_to_continue(printed, ended),
        Err(failure) => Err(failure),
    }
}

fn start_watch(client: &Client, arguments: &WatchArguments) -> Events {
    use std::os::unix::ffi::OsStrExt;
    let watch = match &arguments.key {
        Some(key) => client.watch_key(key.as_bytes()),
        None => client.watch(prefix(arguments.prefix.as_bytes())),
    };
    match arguments.after.clone() {
        Some(token) => watch.after_position(token).events(),
        None if arguments.with_current => watch.with_current(),
        None => watch.events(),
    }
}

/// Prints changes. Sets `printed` to the log position of the last change that was certainly written to
/// standard output.
async fn show(
    watch: &mut Events,
    count: Option<u64>,
    database: Database,
    format: Format,
    out: &mut impl Write,
    printed: &mut Option<WatchPosition>,
) -> Result<(), Failure> {
    let mut left = count.unwrap_or(u64::MAX);
    let mut is_stale = false;
    while left > 0 {
        let next = match future::poll_once(watch.next()).await {
            Some(next) => next,
            None => {
                // There is no further change yet, so write the buffered output before waiting.
                out.flush()?;
                *printed = watch.position();
                watch.next().await
            }
        };
        let mut event = match next {
            None => break,
            Some(Ok(Event::Resumed)) => {
                is_stale = false;
                say("the watch is current again");
                continue;
            }
            Some(Ok(event)) => event,
            Some(Err(error @ Error::Stale(None))) => {
                if !std::mem::replace(&mut is_stale, true) {
                    say(error);
                }
                continue;
            }
            Some(Err(Error::Stale(Some(cause)))) => return Err(failure(*cause, watch.position())),
            Some(Err(error)) => return Err(failure(error, watch.position())),
        };
        if let Event::Set(Entry { key, .. }) | Event::Deleted { key, .. } | Event::Expired { key, .. } =
            &mut event
        {
            key.drain(..database.prefix().len());
        }
        output::event(out, format, &event, watch.position())?;
        left -= u64::from(event != Event::Current);
    }
    Ok(out.flush()?)
}

fn failure(error: Error, token: Option<WatchPosition>) -> Failure {
    let is_useless = matches!(
        error,
        Error::Refused(Refusal::HistoryLost { .. } | Refusal::TokenLost | Refusal::Behind { .. })
    );
    let mut failure = read_failure(error);
    if let Some(token) = token
        && !is_useless
    {
        failure.message += &format!("; continue with --after {token}");
    }
    failure
}

fn say_how_to_continue(token: Option<WatchPosition>, ended: Result<(), Failure>) -> Result<(), Failure> {
    match token {
        Some(token) => say(format_args!("to continue from here, use --after {token}")),
        None => say("the watch ended too early: there is no position to continue from"),
    }
    ended
}

async fn told_to_stop() -> Result<(), Failure> {
    StopSignals::new()?.asked().await;
    Ok(())
}

/// Returns an error as soon as the process that reads standard output closes the pipe. If standard output is
/// not a pipe, waits forever. Without this function, the watch would notice the closed pipe only when it
/// prints the next change.
async fn reader_gone() -> Result<(), Failure> {
    let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !out.metadata()?.file_type().is_fifo() {
        return pending().await;
    }
    // A separate thread polls the pipe, and only for errors. The async runtime would also wake up when the
    // pipe is readable, which is possible for a pipe that is open in both directions. Linux always reports a hang-up,
    // but macOS only on request.
    smol::unblock(move || {
        let mut pipe = [PollFd::new(&out, PollFlags::HUP)];
        retry_on_intr(|| poll(&mut pipe, None)).map_err(io::Error::from)
    })
    .await?;
    Err(io::Error::from(io::ErrorKind::BrokenPipe).into())
}
