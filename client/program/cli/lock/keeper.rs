//! The keeper: a second process of this program, which ends the command by its own timer.
//!
//! The command stays in the process group of `quorate`, so the terminal, pipelines and Ctrl-Z work as they do
//! without a lock. The keeper moves to a session of its own, so that no signal for that group stops or kills it. It
//! can start a process in the group only before it moves. So that process first waits as the *starter*, and then
//! becomes the command.
//!
//! The keeper prints nothing while the command runs, because standard error may block.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, PipeReader};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command, ExitCode, ExitStatus};
use std::time::Duration;
use std::{env, panic, thread};

use async_io::{Async, Timer};
use futures_lite::future;
use quorate_client::internal::within;
use quorate_command_line::platform::{signal_at_end_of_parent, uptime};
use rustix::process::{Pid, Signal, getppid, kill_process, kill_process_group, setsid};
use signal_hook::consts::SIGALRM;
use signal_hook::low_level::emulate_default_handler;

use super::notices::{Deadlines, Notice, Signals, Stop};
use super::processes::{adopt_orphans, exit_code, leads_group, reap, signal_descendants};
use super::{GRACE_MAX, LOOK_PAUSE_MAX};
use crate::cli::exit::{Exit, say};

// The names under which this program runs as the keeper and as the starter.
const KEEPER: &str = "quorate-lock-keeper";
const STARTER: &str = "quorate-lock-starter";

/// The keeper ends by this signal if it has ended the command for its lease. All exit codes are the command's.
pub(super) const LEASE_OVER: i32 = SIGALRM;

/// A signal this soon after the first is a duplicate. `timeout`, systemd and a hang-up each cause two signals.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// Ctrl-C may end the command before the holder has passed it on. The holder looks for signals between any two
/// leases, so the keeper waits for this many before it takes a command for undisturbed.
const LEASES_TO_SPARE: u32 = 2;

/// The exit code of shells for a missing program.
const NOT_FOUND: u8 = 127;

/// Returns what starts a keeper for this command. The pipe must hold the first lease, and stay open.
pub(super) fn command(pipe: &PipeReader, command: &[OsString]) -> Command {
    // An inherited descriptor would need `unsafe`.
    this_program(KEEPER, &format!("/proc/{}/fd/{}", process::id(), pipe.as_raw_fd()), command)
}

fn this_program(name: &str, parent: &str, command: &[OsString]) -> Command {
    // This path still works if an upgrade has replaced the program while it waited for the lock.
    let mut program = Command::new("/proc/self/exe");
    program.arg0(name).arg(parent).args(command);
    program
}

/// Runs the keeper or the starter, if this process was started as one.
pub(in crate::cli) fn main() -> Option<ExitCode> {
    let arguments: Vec<_> = env::args_os().collect();
    let ([name, parent], command @ [program, ..]) = arguments.split_first_chunk()? else { return None };
    let error = match name.to_str()? {
        KEEPER => match smol::block_on(run_keeper(parent, command)) {
            Ok(code) => return Some(code.into()),
            Err(error) => io::Error::other(format!("{KEEPER} has failed: {error}")),
        },
        STARTER => run_starter(parent, Command::new(program).args(&command[1..])),
        _ => return None,
    };
    say(format_args!("cannot run {program:?}: {error}"));
    Some(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { Exit::CannotStart as u8 }.into())
}

/// Becomes the command once the keeper has left the process group, which it does within moments.
fn run_starter(keeper: &OsStr, command: &mut Command) -> io::Error {
    // This ends at least the command itself if the holder and the keeper are killed at once.
    let _ = signal_at_end_of_parent(Signal::KILL);
    while *keeper == *parent_id().to_string() {
        if getppid().is_some_and(leads_group) {
            return command.exec();
        }
        thread::sleep(Duration::from_millis(1));
    }
    io::Error::other(format!("{KEEPER} has ended"))
}

async fn run_keeper(pipe: &OsStr, command: &[OsString]) -> io::Result<u8> {
    let (mut signals, pipe) = (Signals::catch()?, Async::new(File::open(pipe)?)?);
    adopt_orphans()?;
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        signal_descendants(Signal::KILL);
        report(panic);
    }));
    let starter = this_program(STARTER, &process::id().to_string(), command).spawn()?;
    let mut keeper = Keeper::new(Pid::from_child(&starter));
    loop {
        signals.take().for_each(|stop| keeper.forward_signal(stop));
        let had_ended = keeper.status.is_some();
        let has_children = reap(keeper.command, &mut keeper.status);
        let has_holder = keeper.receive(pipe.get_ref(), had_ended);
        if let Some(status) = keeper.status.filter(|_| !has_children || keeper.spares_daemons()) {
            if keeper.is_lease_over {
                emulate_default_handler(LEASE_OVER)?;
            }
            return Ok(exit_code(status));
        }
        let pause = keeper.send_due_signals(uptime());
        if !keeper.has_started && keeper.kill_at.is_none() {
            setsid()?;
            keeper.has_started = true;
        }
        let told = async { if has_holder { _ = pipe.readable().await } else { future::pending().await } };
        within(Timer::after(pause), future::or(signals.arrived(), told)).await;
    }
}

struct Keeper {
    command: Pid,
    /// Whether the starter may have become the command.
    has_started: bool,
    /// How the command has ended.
    status: Option<ExitStatus>,
    leases_since_end: u32,
    lease: Deadlines,
    is_lease_over: bool,
    first_stop_at: Option<Duration>,
    /// When all descendants get SIGKILL; none before they were told to end. It is never put off.
    kill_at: Option<Duration>,
}

impl Keeper {
    fn new(command: Pid) -> Self {
        Self {
            command,
            has_started: false,
            status: None,
            leases_since_end: 0,
            lease: Deadlines::default(),
            is_lease_over: false,
            first_stop_at: None,
            kill_at: None,
        }
    }

    /// Takes all notices from the pipe, and returns whether the holder still lives.
    fn receive(&mut self, pipe: &File, are_after_end: bool) -> bool {
        loop {
            match Notice::receive(pipe) {
                Ok(Notice::Stop(stop)) => self.forward_signal(stop),
                Ok(Notice::Lease(lease)) => {
                    self.lease = lease;
                    self.leases_since_end += u32::from(are_after_end);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(_) => {
                    self.lease = Deadlines::default();
                    return false;
                }
            }
        }
    }

    fn forward_signal(&mut self, stop: Stop) {
        let (signal, now) = (Signal::from_named_raw(stop.signal).expect("stop signals have names"), uptime());
        let is_repeated = now > *self.first_stop_at.get_or_insert(now) + DUPLICATE_SIGNAL_WINDOW;
        match self.status {
            Some(_) if is_repeated => self.kill_at = Some(now),
            Some(_) => {}
            None if !stop.is_ctrl_c || !self.has_started => _ = kill_process(self.command, signal),
            None if leads_group(self.command) => _ = kill_process_group(self.command, signal),
            // The command has got Ctrl-C from the terminal. A second one makes many programs skip their cleanup.
            None => {}
        }
    }

    /// Whether the processes that the command has left are daemons, and not workers of a job that was cut short.
    fn has_succeeded_undisturbed(&self) -> bool {
        self.status.is_some_and(|status| status.success()) && self.first_stop_at.or(self.kill_at).is_none()
    }

    fn spares_daemons(&self) -> bool {
        self.has_succeeded_undisturbed() && self.leases_since_end >= LEASES_TO_SPARE
    }

    /// Sends the signals that are due, and returns the time until the lease must be checked again.
    fn send_due_signals(&mut self, now: Duration) -> Duration {
        self.is_lease_over |= now >= self.lease.terminate;
        if !self.is_lease_over && (self.status.is_none() || self.has_succeeded_undisturbed()) {
            return (self.lease.terminate - now).min(LOOK_PAUSE_MAX);
        }
        let latest = self.kill_at.unwrap_or(now + GRACE_MAX);
        let kill_at = if self.is_lease_over { latest.min(self.lease.kill) } else { latest };
        let were_told = self.kill_at.replace(kill_at).is_some();
        if now >= kill_at {
            // A process may have started another just before it was killed, so each round looks again.
            signal_descendants(Signal::KILL);
            return LOOK_PAUSE_MAX;
        }
        if !were_told {
            // A stopped process can clean up only if it runs.
            [Signal::TERM, Signal::CONT].into_iter().for_each(signal_descendants);
        }
        kill_at.saturating_sub(uptime()).min(LOOK_PAUSE_MAX)
    }
}
