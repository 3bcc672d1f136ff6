//! Finds, signals and collects the descendants of this process, whatever their process group or session.

use std::os::unix::process::ExitStatusExt;
use std::process::{self, ExitStatus};
use std::{fs, io};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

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
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut others: Vec<_> =
        entries.filter_map(|entry| Process::parse(&fs::read(entry.path().join("stat")).ok()?)).collect();
    let mut parents = vec![getpid()];
    while let Some(next) = parents.pop() {
        for child in others.extract_if(.., |other| other.parent == next) {
            let _ = kill_process(child.id, signal);
            parents.push(child.id);
        }
    }
}

/// Whether a process has made its own group. `getpgid` of rustix cannot return a group of another PID namespace.
pub(super) fn leads_group(id: Pid) -> bool {
    let stat = fs::read(format!("/proc/{id}/stat")).unwrap_or_default();
    Process::parse(&stat).is_some_and(|process| process.group == Some(id))
}

#[derive(PartialEq, Eq, Debug)]
struct Process {
    id: Pid,
    parent: Pid,
    group: Option<Pid>,
}

impl Process {
    /// Reads `/proc/PID/stat`, which begins with `PID (NAME) STATE PARENT GROUP`. The name may have any bytes.
    fn parse(stat: &[u8]) -> Option<Self> {
        let stat = String::from_utf8_lossy(stat);
        let pid = |text: &str| Pid::from_raw(text.parse::<u32>().ok()?.try_into().ok()?);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(1).map(pid);
        Some(Self { id: pid(stat.split_once(' ')?.0)?, parent: fields.next()??, group: fields.next()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_does_not_hide_its_parent() {
        let pid = |pid| Pid::from_raw(pid).unwrap();
        let process = Process { id: pid(12), parent: pid(34), group: Some(pid(56)) };
        assert_eq!(Process::parse(b"12 (a) S 7 \xff) R 34 56 12 0"), Some(process));
        assert_eq!(Process::parse(b"1 (init) S 0 1 1 0"), None);
    }
}
