//! The keeper: a second process of this program, between `quorate lock` and its command.
//!
//! ```text
//! quorate lock ── keeper ── command ── its children
//! ```
//!
//! The command stays in the process group of `quorate`, so the terminal, pipelines and Ctrl-Z work as they do
//! without a lock. That group may have other programs, too, so it cannot be used to end the command. Instead,
//! the keeper adopts each process whose parent ends, and finds all its descendants in `/proc`. It outlives a
//! `quorate` that is killed, and then kills them.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command, ExitCode};
use std::time::Duration;
use std::{env, fs, io, mem, thread};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, setsid, wait};
use signal_hook::iterator::Signals;

use crate::cli::exit::{Exit, say};
use crate::cli::signals::stop_signals;

/// The program runs as the keeper if it is started under this name.
const NAME: &str = "quorate-lock-keeper";

/// Tells the keeper to send SIGTERM to all its descendants.
pub(super) const TERMINATE_ALL: Signal = Signal::USR1;

/// Tells the keeper to send SIGKILL to all its descendants.
pub(super) const KILL_ALL: Signal = Signal::USR2;

/// The longest time between SIGTERM and SIGKILL.
pub(super) const GRACE_MAX: Duration = Duration::from_secs(5);

// The exit codes of shells.
const NOT_FOUND: u8 = 127;
pub(super) const SIGNALLED: u8 = 128;

/// Returns what starts a keeper for this command. The keeper's exit code is that of the command. The main
/// thread must start it, because the kernel tells it when its parent *thread* ends.
pub(super) fn command(command: &[OsString]) -> Command {
    // This path still works if an upgrade has replaced the program while it waited for the lock.
    let mut keeper = Command::new("/proc/self/exe");
    keeper.arg0(NAME).arg(process::id().to_string()).args(command);
    keeper
}

/// Runs the keeper, if this process was started as one.
pub(in crate::cli) fn main() -> Option<ExitCode> {
    let arguments: Vec<_> = env::args_os().collect();
    let [name, parent, program, arguments @ ..] = &arguments[..] else { return None };
    (name == NAME).then(|| {
        let code = keep(parent, Command::new(program).args(arguments)).unwrap_or_else(|error| {
            say(format_args!("cannot run {program:?}: {error}"));
            if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { Exit::CannotStart as u8 }
        });
        ExitCode::from(code)
    })
}

fn keep(parent: &OsString, command: &mut Command) -> io::Result<u8> {
    let own = [Signal::CHILD, TERMINATE_ALL, KILL_ALL].map(Signal::as_raw);
    let mut signals = Signals::new(stop_signals().map(|signal| signal as i32).chain(own))?;
    adopt_orphans()?;
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(KILL_ALL))?;
    if *parent != *parent_id().to_string() {
        return Err(io::Error::other("the holder of the lock has ended"));
    }
    let command = Pid::from_child(&command.spawn()?);
    // Signals for the whole group now reach the command directly, and spare the keeper. This fails only for
    // the leader of a group.
    let _ = setsid();

    let mut code = None;
    let (mut has_forwarded, mut is_terminated, mut is_killed) = (false, false, false);
    loop {
        let mut must_terminate = false;
        for signal in signals.wait().filter_map(Signal::from_named_raw) {
            match signal {
                Signal::CHILD => {}
                TERMINATE_ALL => must_terminate = true,
                _ if signal == KILL_ALL || code.is_some() => is_killed = true,
                _ => has_forwarded |= kill_process(command, signal).is_ok(),
            }
        }
        let has_children = reap(command, &mut code);
        if let Some(code) = code {
            // A command that ends by itself may leave a daemon. But a shell that a signal ends leaves its
            // current program running, and that must not go on without the lock.
            must_terminate |= has_forwarded || code > SIGNALLED;
            if !has_children || !(must_terminate || is_terminated || is_killed) {
                return Ok(code);
            }
        }
        if is_killed {
            // A process may have started another just before it was killed, so each round looks again.
            signal_descendants(Signal::KILL);
        } else if must_terminate && !mem::replace(&mut is_terminated, true) {
            terminate_all();
        }
    }
}

/// Collects the children that have ended, and notes the exit code of the command if it is among them. Returns
/// whether any child is left.
fn reap(command: Pid, code: &mut Option<u8>) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((child, status))) if child == command && code.is_none() => {
                let signalled = status.terminating_signal().map(|signal| i32::from(SIGNALLED) + signal);
                *code = status.exit_status().or(signalled).map(|code| code as u8);
            }
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Asks all descendants to end, and has them killed if they do not.
fn terminate_all() {
    signal_descendants(Signal::TERM);
    thread::spawn(|| {
        thread::sleep(GRACE_MAX);
        kill_process(getpid(), KILL_ALL)
    });
}

/// Makes this process the parent of each descendant whose own parent ends, so that none gets out of sight.
pub(super) fn adopt_orphans() -> io::Result<()> {
    if !fs::read_link("/proc/self").is_ok_and(|own| *own.as_os_str() == *process::id().to_string()) {
        return Err(io::Error::other("/proc does not show this process: mount it"));
    }
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(())
}

/// Sends a signal to all descendants, parents first. It misses those that run as another user.
pub(super) fn signal_descendants(signal: Signal) {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut others: Vec<_> =
        entries.filter_map(|entry| with_parent(&fs::read(entry.path().join("stat")).ok()?)).collect();
    let mut parents = vec![getpid()];
    while let Some(next) = parents.pop() {
        for (child, _) in others.extract_if(.., |(_, parent)| *parent == next) {
            let _ = kill_process(child, signal);
            parents.push(child);
        }
    }
}

/// Returns a process and its parent from `/proc/PID/stat`, which begins with `PID (NAME) STATE PARENT`. The
/// name may have any bytes.
fn with_parent(stat: &[u8]) -> Option<(Pid, Pid)> {
    let stat = String::from_utf8_lossy(stat);
    let pid = |text: &str| Pid::from_raw(text.parse::<u32>().ok()?.try_into().ok()?);
    Some((pid(stat.split_once(' ')?.0)?, pid(stat.rsplit_once(") ")?.1.split(' ').nth(1)?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_does_not_hide_its_parent() {
        let pid = |pid| Pid::from_raw(pid).unwrap();
        assert_eq!(with_parent(b"12 (a) S 7 \xff) R 34 12 12 0"), Some((pid(12), pid(34))));
        assert_eq!(with_parent(b"1 (init) S 0 1 1 0"), None);
    }
}
