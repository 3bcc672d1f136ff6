//! `quorate lock`: runs a command while it holds a lock.
//!
//! This process holds the lock and decides when the command must end. The [`keeper`] carries that out.
//!
//! # Invariants
//!
//! - The lock is released only after the keeper has ended.
//! - The command gets SIGKILL no later than when the guard stops vouching for the lock.

pub(super) mod keeper;

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{self, Child, ExitCode, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use quorate_client::internal::within;
use quorate_client::{Client, Error, Holder, LockGuard};
use quorate_command_line::duration;
use rustix::process::{Pid, Signal, kill_process};
use rustix::system::uname;
use signal_hook::consts::{SIGCHLD, SIGINT};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::low_level::emulate_default_handler;
use smol::channel::{self, Receiver};

use self::keeper::{GRACE_MAX, KILL_ALL, SIGNALLED, TERMINATE_ALL};
use super::arguments::{Format, LockArguments};
use super::exit::{Exit, Failure, say};
use super::lines::escaped;
use super::output;
use super::signals::stop_signals;

const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

/// Between SIGTERM and SIGKILL, a command has one of this many parts of the lock's time to live.
const GRACE_PARTS: u32 = 5;

const HOLDER_BYTES_MAX: usize = 100;

/// The `si_code` of a signal that no process has sent: see sigaction(2).
const SI_KERNEL: i32 = 0x80;

/// Returns the exit code of the command.
pub(super) async fn run(
    client: &Client,
    arguments: &LockArguments,
    format: Format,
    out: &mut impl Write,
) -> Result<ExitCode, Failure> {
    let signals = catch()?;
    let interrupted = async { Err(next_stop(&signals).await) };
    let guard = match future::or(interrupted, async { Ok(acquire(client, arguments).await) }).await {
        Ok(guard) => guard?,
        Err(signal) => return end_by(signal, client).await,
    };
    // A reader that is gone is a failure here, because the command has not run.
    output::locked(out, format, &guard, client.session_token())
        .and_then(|()| out.flush())
        .map_err(|error| Failure { exit: Exit::Refused, ..error.into() })?;
    let mut running = Running::start(arguments, &guard, signals)?;
    let code = running.under(&guard, (arguments.ttl / GRACE_PARTS).min(GRACE_MAX)).await?;
    match guard.release().await {
        Ok(true) => {}
        Ok(false) => say("the lock was already gone when the command had ended"),
        Err(error) => say(format_args!("the lock may stay until it expires: {error}")),
    }
    match running.has_seen_ctrl_c && i32::from(code) == i32::from(SIGNALLED) + SIGINT {
        true => end_by(SIGINT, client).await,
        false => Ok(code.into()),
    }
}

async fn acquire(client: &Client, arguments: &LockArguments) -> Result<LockGuard, Failure> {
    let holder = format!("process {} on {}", process::id(), uname().nodename().to_string_lossy());
    let lock = || client.lock(arguments.name.as_bytes()).ttl(arguments.ttl).value(&holder);
    if let Ok(guard) = lock().try_once().await.map_err(not_locked)? {
        return Ok(guard);
    }
    let held = held_by(lock().holder().await.ok().flatten());
    let not_run =
        |reason| Failure::new(Exit::Later, format!("the command was not run, as the lock is {reason}"));
    if arguments.no_wait {
        return Err(not_run(held));
    }
    say(format_args!("waiting for the lock, which is {held}"));
    let Some(wait) = arguments.wait else { return lock().await.map_err(not_locked) };
    let guard = lock().try_for(wait).await.map_err(not_locked)?;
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
fn not_locked(error: Error) -> Failure {
    match error {
        Error::OutcomeUnknown(unknown) => Failure::new(
            Exit::Later,
            format!("the lock was not taken, so the command was not run: {}", unknown.why),
        ),
        error => error.into(),
    }
}

/// Ends as if the signal had not been caught. Only then does Ctrl-C also end a shell's loop.
async fn end_by(signal: i32, client: &Client) -> Result<ExitCode, Failure> {
    client.close().await;
    emulate_default_handler(signal)?;
    Ok((SIGNALLED + signal as u8).into())
}

#[derive(Clone, Copy)]
enum Caught {
    /// A child may have ended.
    Child,
    /// The terminal has sent SIGINT to the whole process group. The command must not get it a second time,
    /// which many programs take as an order to skip their cleanup.
    CtrlC,
    Stop(i32),
}

fn catch() -> io::Result<Receiver<Caught>> {
    let numbers = stop_signals().map(|signal| signal as i32).chain([SIGCHLD]);
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(numbers)?;
    let (sender, receiver) = channel::bounded(1);
    thread::Builder::new().name("signals".into()).spawn(move || {
        signals.forever().try_for_each(|signal| {
            sender.send_blocking(match (signal.si_signo, signal.si_code) {
                (SIGCHLD, _) => Caught::Child,
                (SIGINT, SI_KERNEL) => Caught::CtrlC,
                (number, _) => Caught::Stop(number),
            })
        })
    })?;
    Ok(receiver)
}

async fn next(signals: &Receiver<Caught>) -> Caught {
    signals.recv().await.expect("the thread runs as long as its signals are wanted")
}

async fn next_stop(signals: &Receiver<Caught>) -> i32 {
    loop {
        match next(signals).await {
            Caught::Child => {}
            Caught::CtrlC => return SIGINT,
            Caught::Stop(number) => return number,
        }
    }
}

/// A command that has been started.
struct Running {
    keeper: Child,
    signals: Receiver<Caught>,
    has_seen_ctrl_c: bool,
}

impl Running {
    fn start(
        arguments: &LockArguments,
        guard: &LockGuard,
        signals: Receiver<Caught>,
    ) -> Result<Self, Failure> {
        let mut keeper = keeper::command(&arguments.command);
        keeper.env(TOKEN_VARIABLE, guard.token().to_string());
        match keeper::adopt_orphans().and_then(|()| keeper.spawn()) {
            Ok(keeper) => Ok(Self { keeper, signals, has_seen_ctrl_c: false }),
            Err(error) => Err(Failure::new(Exit::CannotStart, format!("cannot run the command: {error}"))),
        }
    }

    /// Waits for the exit code of the command, or ends the command because the lock may be lost.
    async fn under(&mut self, guard: &LockGuard, grace: Duration) -> Result<u8, Failure> {
        let in_danger = async { Err(time_to_stop(guard, grace).await) };
        let grace = match future::or(in_danger, async { Ok(self.ended().await) }).await {
            Ok(code) => return Ok(code?),
            Err(grace) => grace,
        };
        // Nothing is printed before this is done, because standard error may block.
        for (signal, patience) in [(TERMINATE_ALL, grace), (KILL_ALL, GRACE_MAX)] {
            self.tell(signal);
            if within(Timer::after(patience), self.ended()).await.is_some() {
                return Err(Failure::new(Exit::LockLost, "the lock may be lost, so the command was ended"));
            }
        }
        let message =
            "the lock may be lost, and a process of the command could not be killed: end it yourself";
        Err(Failure::new(Exit::LockLost, message))
    }

    /// Passes on signals until the keeper has ended, and returns its exit code.
    async fn ended(&mut self) -> io::Result<u8> {
        loop {
            match next(&self.signals).await {
                Caught::CtrlC => self.has_seen_ctrl_c = true,
                Caught::Stop(number) => {
                    Signal::from_named_raw(number).into_iter().for_each(|it| self.tell(it))
                }
                Caught::Child => {
                    if let Some(status) = self.keeper.try_wait()? {
                        return Ok(exit_code(status));
                    }
                }
            }
        }
    }

    /// This cannot fail: the keeper's number stays its own until [`ended`](Self::ended) has returned.
    fn tell(&self, signal: Signal) {
        let _ = kill_process(Pid::from_child(&self.keeper), signal);
    }
}

/// Returns the exit code of a keeper. If it was killed, this process has adopted its command, and kills that.
fn exit_code(keeper: ExitStatus) -> u8 {
    let Some(signal) = keeper.signal() else { return keeper.code().unwrap_or_default() as u8 };
    keeper::signal_descendants(Signal::KILL);
    SIGNALLED + signal as u8
}

/// Waits until the lock may be lost within `grace`, and returns how long the command may take to stop.
async fn time_to_stop(guard: &LockGuard, grace: Duration) -> Duration {
    let mut expiry = Instant::now();
    loop {
        match guard.time_left() {
            // A lock that was taken away leaves the usual time. One that has run out during a pause leaves none.
            Duration::ZERO => return expiry.saturating_duration_since(Instant::now()).min(grace),
            left if left <= grace => return left,
            left => {
                expiry = Instant::now() + left;
                within(Timer::after(left - grace), guard.lost()).await;
            }
        }
    }
}
