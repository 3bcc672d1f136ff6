//! `quorate lock`: runs a command while it holds a lock.
//!
//! ```text
//! holder ── keeper ── command ── its children
//! ```
//!
//! This process is the *holder*. It renews the lock, and tells the [`keeper`] again and again when the lease ends.
//! If either of them dies, the other kills the command's processes.
//!
//! # Invariants
//!
//! - The command's processes get SIGKILL by the end of the last lease that the keeper knows. That needs nothing from
//!   the holder, which may be stopped.
//! - The lock is released only when none of them is left. The exception is a command that has succeeded without a
//!   signal: its daemons stay.

pub(super) mod keeper;
mod notices;
mod processes;
mod running;

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{self, ExitCode};
use std::time::Duration;

use futures_lite::future;
use quorate_client::internal::token_of;
use quorate_client::{Client, Error, Holder, LockGuard};
use quorate_command_line::duration;
use quorate_command_line::escapes::escaped;
use rustix::system::uname;
use signal_hook::consts::SIGINT;
use signal_hook::low_level::emulate_default_handler;

use self::notices::Signals;
use self::processes::SIGNALLED;
use self::running::Running;
use super::arguments::{Format, LockArguments};
use super::exit::{Exit, Failure, say};
use super::output;

/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(5);

/// The longest time between two checks of the lease. Timers stand still while the machine is suspended.
const LOOK_PAUSE_MAX: Duration = Duration::from_millis(100);

const HOLDER_BYTES_MAX: usize = 100;

/// Returns the exit code of the command.
pub(super) async fn run(
    client: &Client,
    arguments: &LockArguments,
    format: Format,
    out: &mut impl Write,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::catch()?;
    let interrupted = async { Err(next_stop(&mut signals).await) };
    let guard = match future::or(interrupted, async { Ok(acquire(client, arguments).await) }).await {
        Ok(guard) => guard?,
        Err(signal) => return end_by_signal(signal, client).await,
    };
    // A reader that is gone is a failure here, because the command has not run.
    output::locked(out, format, &guard, token_of(client, arguments.name.as_bytes()))
        .and_then(|()| out.flush())
        .map_err(|error| Failure { exit: Exit::Refused, ..error.into() })?;
    let mut running = Running::start(arguments, &guard)
        .map_err(|error| Failure::new(Exit::CannotStart, format!("cannot run the command: {error}")))?;
    let code = running.ended(&mut signals).await?;
    let is_interrupted = running.has_seen_ctrl_c && code == SIGNALLED + SIGINT as u8;
    match guard.release().await {
        Ok(true) => {}
        Ok(false) => say("the lock was already gone when the command had ended"),
        Err(error) => say(format_args!("the lock may stay until it expires: {error}")),
    }
    match is_interrupted {
        true => end_by_signal(SIGINT, client).await,
        false => Ok(code.into()),
    }
}

async fn acquire(client: &Client, arguments: &LockArguments) -> Result<LockGuard, Failure> {
    let holder = format!("process {} on {}", process::id(), uname().nodename().to_string_lossy());
    let lock = || client.lock(arguments.name.as_bytes()).ttl(arguments.ttl).value(&holder);
    if let Ok(guard) = lock().try_once().await.map_err(lock_failure)? {
        return Ok(guard);
    }
    let held = held_by(lock().holder().await.ok().flatten());
    let not_run =
        |reason| Failure::new(Exit::Later, format!("the command was not run, as the lock is {reason}"));
    if arguments.no_wait {
        return Err(not_run(held));
    }
    say(format_args!("waiting for the lock, which is {held}"));
    let Some(wait) = arguments.wait else { return lock().await.map_err(lock_failure) };
    let guard = lock().try_for(wait).await.map_err(lock_failure)?;
    guard.map_err(|_| not_run(format!("still held after {}", duration::text(wait))))
}

/// Names the holder by the beginning of its value, which any program may have written.
fn held_by(holder: Option<Holder>) -> String {
    match holder.filter(|holder| !holder.value.is_empty()) {
        Some(Holder { value, .. }) => {
            format!("held by \"{}\"", escaped(&value[..value.len().min(HOLDER_BYTES_MAX)]))
        }
        None => "held".into(),
    }
}

/// An unknown outcome leaves nothing for the user to find out: the lock is released, or expires.
fn lock_failure(error: Error) -> Failure {
    match error {
        Error::OutcomeUnknown(unknown) => Failure::new(
            Exit::Later,
            format!("the lock was not taken, so the command was not run: {}", unknown.why),
        ),
        error => error.into(),
    }
}

/// Ends as if the signal had not been caught. Only then does Ctrl-C also end a shell's loop.
async fn end_by_signal(signal: i32, client: &Client) -> Result<ExitCode, Failure> {
    client.close().await;
    emulate_default_handler(signal)?;
    Ok((SIGNALLED + signal as u8).into())
}

async fn next_stop(signals: &mut Signals) -> i32 {
    loop {
        if let Some(stop) = signals.take().next() {
            return stop.signal;
        }
        signals.arrived().await;
    }
}
