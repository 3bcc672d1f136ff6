//! Finds, signals and collects the descendants of this process, whatever their process group or session.

use std::os::unix::process::ExitStatusExt;
use std::process::{self, ExitStatus};
use std::{fs, io};

use quorate_command_line::process::Stat;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

/// Shells add this to the number of the signal that has ended a program.
pub(super) const SIGNALLED: u8 = 128;

pub(super) fn exit_code(status: ExitStatus) -> u8 {
    status.signal().map_or(status.code().unwrap_or_default() as u8, |signal| SIGNALLED + signal as u8)
}

/// Makes this process the parent of each descendant whose own parent ends, so that none gets out of sight.
pub(super) fn adopt_orphans() -> io::Result<()> {
    quorate_command_line::platform::adopt_orphans()?;
    if !fs::read_link("/proc/self").is_ok_and(|own| *own.as_os_str() == *process::id().to_string()) {
        return Err(io::Error::other("/proc does not show this process: mount it"));
    }
    Ok(())
}

/// Collects the children that have ended, and notes the status of `child` if it is among them. Returns whether any
/// child is left.
pub(super) fn reap(child: Pid, status: &mut Option<ExitStatus>) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((ended, how))) if ended == child => {
                _ = status.get_or_insert(ExitStatus::from_raw(how.as_raw()))
            }
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Sends a signal to all descendants, parents first. It misses those that run as another user, or start meanwhile.
pub(super) fn signal_descendants(signal: Signal) {
    let mut others: Vec<_> = Stat::all().collect();
    let mut parents = vec![process::id()];
    while let Some(next) = parents.pop() {
        for child in others.extract_if(.., |other| other.parent == next) {
            if let Some(id) = Pid::from_raw(child.id.cast_signed()) {
                let _ = kill_process(id, signal);
            }
            parents.push(child.id);
        }
    }
}

/// Whether a process has made its own group. `getpgid` of rustix cannot return a group of another PID namespace.
pub(super) fn leads_group(id: Pid) -> bool {
    Stat::of(id.as_raw_pid().cast_unsigned()).is_some_and(|process| process.group == process.id)
}
