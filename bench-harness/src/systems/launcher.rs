//! The hidden subcommand `peer`: runs a program of another store or build, and makes it end when the harness ends.
//!
//! `bench-harness peer PARENT SIGNAL USER PROGRAM ARGUMENTS…` does three things. It switches from root to
//! USER. It asks the kernel to send SIGNAL to this process when the process PARENT ends, even if PARENT is
//! killed. Then it replaces itself with PROGRAM. The order matters: the kernel drops the request when a
//! process changes its user, and keeps it when a process runs another program.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context;
use quorate_command_line::{message, platform};
use rustix::process::Signal;

use crate::systems::quorate::node::end_with;

/// Name of the subcommand.
pub const SUBCOMMAND: &str = "peer";

/// Value of the argument USER for a program that runs as the same user as the harness.
const SAME_USER: &str = "-";

/// Replaces this process with the program that `arguments` name, and returns only if that fails. Call this
/// before the process starts a second thread, as only the calling thread changes its user.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [parent, signal, user, program, arguments @ ..] = arguments else {
        message::say(
            SUBCOMMAND,
            "this command is for the harness itself: measure another store with --target",
        );
        return ExitCode::from(2);
    };
    let error = match prepare(parent, signal, user) {
        Ok(()) => Command::new(program).args(arguments).exec().to_string(),
        Err(error) => error,
    };
    message::say(SUBCOMMAND, format!("{} cannot be started: {error}", program.display()));
    ExitCode::FAILURE
}

fn prepare(parent: &OsStr, signal: &OsStr, user: &OsStr) -> Result<(), String> {
    if user != SAME_USER {
        let text = user.to_str().unwrap_or_default();
        let user = User::parse(text)
            .ok_or_else(|| format!("\"{text}\" is not a user: write UID:GID or \"{SAME_USER}\""))?;
        platform::become_user(user.uid, user.gid)
            .map_err(|error| format!("the program cannot run as user {user}: {error}"))?;
    }
    let number = signal.to_str().and_then(|number| number.parse().ok());
    let signal = number
        .and_then(Signal::from_named_raw)
        .ok_or_else(|| format!("\"{}\" is not the number of a signal", signal.to_string_lossy()))?;
    end_with(parent, signal)
}

/// A user of the operating system, with the user's own group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct User {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
}

impl User {
    /// Finds a user in `/etc/passwd`.
    pub fn named(name: &str) -> Option<Self> {
        Self::listed(&std::fs::read_to_string("/etc/passwd").ok()?, name)
    }

    fn listed(list: &str, name: &str) -> Option<Self> {
        let fields = list.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let user = fields.into_iter().find(|fields| fields.first() == Some(&name))?;
        Some(Self { uid: user.get(2)?.parse().ok()?, gid: user.get(3)?.parse().ok()? })
    }

    fn parse(text: &str) -> Option<Self> {
        let (uid, gid) = text.split_once(':')?;
        Some(Self { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// A command that starts `program` through the harness's executable `launcher`. The program runs as `user`,
/// or as the harness's own user if this is None. The program gets the signal `end` when the harness ends.
pub fn command(launcher: &Path, end: Signal, user: Option<User>, program: &Path) -> Command {
    let mut command = Command::new(launcher);
    let user = user.map_or_else(|| SAME_USER.to_owned(), |user| user.to_string());
    let (parent, signal) = (std::process::id().to_string(), end.as_raw().to_string());
    command.args([SUBCOMMAND, &parent, &signal, &user]).arg(program);
    command
}

/// The executable of this process, which must be the harness.
pub(super) fn harness() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("the harness cannot find its own executable")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_in_the_systems_list() {
        let list = "root:x:0:0:root:/root:/bin/sh\npostgres:x:102:104::/var/lib/postgresql:/bin/bash\nodd\n";
        assert_eq!(User::listed(list, "postgres"), Some(User { uid: 102, gid: 104 }));
        assert_eq!(User::listed(list, "odd"), None);
        assert_eq!(User::listed(list, "nobody"), None);
    }

    #[test]
    fn a_command_line_reads_back_as_it_was_written() {
        let user = User { uid: 102, gid: 104 };
        assert_eq!(User::parse(&user.to_string()), Some(user));
        assert_eq!(User::parse(SAME_USER), None);
    }
}
