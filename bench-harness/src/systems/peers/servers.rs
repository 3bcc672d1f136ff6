//! The server processes of another store, such as Redis, and the programs that prepare their data.
//!
//! The servers share a loopback address that no other cluster uses. As with the harness's own nodes, each has
//! its data in its own one of the [`DataDirs`], and the first of them has all logs:
//!
//! ```text
//! DIRECTORY/node-1/       data of server 1
//! DIRECTORY/node-1.log    output of server 1, and of the programs that prepared its data
//! ```
//!
//! When the thread that started a server ends, the kernel ends the server: see [`launcher`]. Dropping a
//! [`Servers`] ends all its processes and their children. Servers are ended without a clean shutdown, as
//! their data is not needed afterwards.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures_lite::FutureExt;
use quorate_command_line::process::Stat;
use rustix::process::{Pid, Signal, kill_process};
use smol::Timer;

use super::installed::etcd_variable;
use crate::systems::address::Reservation;
use crate::systems::directories::DataDirs;
use crate::systems::launcher::{self, User};
use crate::systems::process::{Process, last_lines};

/// How long servers get to end after a signal, before they are killed. Afterwards, the harness waits up to
/// this long again for their child processes to end.
const END_TIME_MAX: Duration = Duration::from_secs(5);

/// Time limit of a program that prepares a server's data.
const TOOL_TIME_MAX: Duration = Duration::from_secs(60);

/// Time limit from the start of the servers until clients can use them.
pub(super) const READY_TIME_MAX: Duration = Duration::from_secs(30);

/// Time limit for the answer to one check whether a starting server is ready.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Pause between two checks whether a starting server is ready. It is the same as for Quorate, as restarts are
/// compared.
const READY_POLL: Duration = Duration::from_millis(20);

/// Pause between two checks whether a process has ended.
const POLL: Duration = Duration::from_millis(10);

/// Number of lines from the end of a server's log that an error message shows.
const LOG_LINES: usize = 10;

/// How the programs of a store are started and ended.
#[derive(Clone, Debug)]
pub(super) struct ProcessSettings {
    /// The harness's executable. It starts the programs so that they end with the harness: see [`launcher`].
    pub(super) launcher: PathBuf,
    /// The signal that ends a server at once, together with its child processes.
    pub(super) end: Signal,
    /// The operating system's user that runs the programs. None for the user of the harness.
    pub(super) user: Option<User>,
}

/// The servers of another store, numbered from 1.
#[derive(Debug)]
pub(super) struct Servers {
    process_settings: ProcessSettings,
    reservation: Reservation,
    data_dirs: DataDirs,
    running: Vec<Server>,
}

#[derive(Debug)]
struct Server {
    number: u8,
    program: PathBuf,
    arguments: Vec<String>,
    process: Process,
}

impl Servers {
    /// Reserves a loopback address with ports for `replicas` servers. Creates a subdirectory for each server
    /// in `data_dirs`, which must exist. This starts no process.
    pub(super) fn prepare(
        process_settings: ProcessSettings,
        replicas: u8,
        data_dirs: &DataDirs,
    ) -> anyhow::Result<Self> {
        let reservation = Reservation::take(replicas)?;
        // The paths must be absolute, as each program runs in another working directory.
        let data_dirs = data_dirs.canonical()?;
        let servers = Self { process_settings, reservation, data_dirs, running: Vec::new() };
        for number in 1..=replicas {
            servers.make_data_directory(number).with_context(|| {
                format!("the directory {} cannot be created", servers.data_directory(number).display())
            })?;
        }
        Ok(servers)
    }

    fn make_data_directory(&self, number: u8) -> io::Result<()> {
        let data = self.data_directory(number);
        fs::create_dir(&data)?;
        fs::set_permissions(&data, fs::Permissions::from_mode(0o700))?;
        if let Some(user) = self.process_settings.user {
            chown(&data, Some(user.uid), Some(user.gid))?;
            // The server's user must be able to pass through this directory to the data directory, but not to
            // list it.
            fs::set_permissions(self.data_dirs.of(number), fs::Permissions::from_mode(0o711))?;
        }
        Ok(())
    }

    /// The address at which a server serves clients.
    pub(super) fn client_address(&self, number: u8) -> SocketAddr {
        self.reservation.client(number)
    }

    /// The address at which the other servers connect to a server.
    pub(super) fn peer_address(&self, number: u8) -> SocketAddr {
        self.reservation.peer(number)
    }

    /// The directory that holds a server's data.
    pub(super) fn data_directory(&self, number: u8) -> PathBuf {
        self.data_dirs.of(number).join(format!("node-{number}"))
    }

    fn log(&self, number: u8) -> PathBuf {
        self.data_dirs.first().join(format!("node-{number}.log"))
    }

    /// Starts a server.
    pub(super) fn start(&mut self, number: u8, program: &Path, arguments: &[String]) -> anyhow::Result<()> {
        let process = self.start_program(number, program, arguments)?;
        self.running.push(Server {
            number,
            program: program.to_owned(),
            arguments: arguments.to_vec(),
            process,
        });
        Ok(())
    }

    /// Ends all servers, and starts them again with their data. Returns when the first was started.
    pub(super) fn restart(&mut self) -> anyhow::Result<Instant> {
        let command = |server: &Server| (server.number, server.program.clone(), server.arguments.clone());
        let commands: Vec<_> = self.running.iter().map(command).collect();
        self.end()?;
        let began = Instant::now();
        commands
            .iter()
            .try_for_each(|(number, program, arguments)| self.start(*number, program, arguments))?;
        Ok(began)
    }

    /// Runs a program that prepares a server's data, and waits for its end.
    pub(super) async fn run_tool(
        &self,
        number: u8,
        program: &Path,
        arguments: &[String],
    ) -> anyhow::Result<()> {
        let mut process = self.start_program(number, program, arguments)?;
        let deadline = Instant::now() + TOOL_TIME_MAX;
        loop {
            match process.exited() {
                Some(status) if status.success() => return Ok(()),
                Some(status) => {
                    bail!("{} failed: {status}{}", program.display(), self.log_words(number))
                }
                None if Instant::now() >= deadline => {
                    bail!(
                        "{} took longer than {TOOL_TIME_MAX:?}{}",
                        program.display(),
                        self.log_words(number)
                    )
                }
                None => Timer::after(POLL).await,
            };
        }
    }

    fn start_program(&self, number: u8, program: &Path, arguments: &[String]) -> anyhow::Result<Process> {
        let ProcessSettings { launcher, end, user } = &self.process_settings;
        let mut command = launcher::command(launcher, *end, *user, program);
        command.args(arguments).current_dir(self.data_directory(number));
        set_environment(&mut command);
        Process::start(command, &self.log(number))
    }

    /// Calls `probe` until it succeeds. An error of `probe` says what is still missing. Fails as soon as a
    /// server ends, or after a time limit.
    pub(super) async fn wait_until(
        &mut self,
        probe: impl AsyncFnMut() -> Result<(), String>,
    ) -> anyhow::Result<()> {
        self.wait_at_most(READY_TIME_MAX, probe).await
    }

    /// Like [`Servers::wait_until`], with another time limit.
    pub(super) async fn wait_at_most(
        &mut self,
        time_max: Duration,
        mut probe: impl AsyncFnMut() -> Result<(), String>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + time_max;
        loop {
            self.check_running()?;
            let late = async {
                Timer::after(ANSWER_TIME_MAX).await;
                Err("a server does not answer".to_owned())
            };
            let Err(reason) = probe().or(late).await else { return Ok(()) };
            if Instant::now() >= deadline {
                let logs = self.data_dirs.first().display();
                bail!("the servers were not ready within {time_max:?}: {reason}; their logs are in {logs}");
            }
            Timer::after(READY_POLL).await;
        }
    }

    /// Fails if a server has ended. The error shows the last lines of that server's log.
    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        let ended =
            self.running.iter_mut().find_map(|server| Some((server.number, server.process.exited()?)));
        match ended {
            Some((number, status)) => bail!("{}", self.ended_words(number, status)),
            None => Ok(()),
        }
    }

    /// The process ids of the servers.
    pub(super) fn ids(&self) -> Vec<u32> {
        self.running.iter().map(|server| server.process.id()).collect()
    }

    /// The process ids of the servers and of their descendants, each with the number of its server. A parent comes
    /// before its children.
    pub(super) fn processes(&self) -> Vec<(u8, u32)> {
        let parents = parents();
        let of_server = |Server { number, process, .. }: &Server| {
            let number = *number;
            with_descendants(process.id(), &parents).into_iter().map(move |id| (number, id))
        };
        self.running.iter().flat_map(of_server).collect()
    }

    fn ended_words(&self, number: u8, status: ExitStatus) -> String {
        format!("server {number} ended by itself: {status}{}", self.log_words(number))
    }

    /// Text for an error: where a server's log is, and its last lines.
    pub(super) fn log_words(&self, number: u8) -> String {
        let log = self.log(number);
        let mut words = format!("; its log is {}", log.display());
        for line in last_lines(&log, LOG_LINES) {
            let _ = write!(words, "\n    {line}"); // writing to a String cannot fail
        }
        words
    }

    /// Ends all servers. Fails if a process still runs afterwards, and names it.
    pub(super) fn end(&mut self) -> anyhow::Result<()> {
        let mut left: Vec<_> = self.processes().into_iter().map(|(_, process)| process).collect();
        for server in &mut self.running {
            // If the signal cannot be sent, the server is killed below.
            let _ = server.process.signal(self.process_settings.end);
        }
        // A paused process handles the signal only after it continues.
        for process in left.iter().filter_map(|process| Pid::from_raw(i32::try_from(*process).ok()?)) {
            let _ = kill_process(process, Signal::CONT);
        }
        let deadline = Instant::now() + END_TIME_MAX;
        for server in &mut self.running {
            server.process.wait_until(deadline);
        }
        self.running.clear(); // kills the servers that have not ended
        let deadline = Instant::now() + END_TIME_MAX;
        loop {
            left.retain(|process| exists(*process));
            if left.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let ids: Vec<_> = left.iter().map(u32::to_string).collect();
                let ids = ids.join(" ");
                bail!("processes of the measured system still run: end them with \"kill -9 {ids}\"");
            }
            thread::sleep(POLL);
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // An error is ignored, as `drop` cannot return it.
        let _ = self.end();
    }
}

/// Replaces all environment variables of a command, as those of the harness must not affect it.
fn set_environment(command: &mut Command) {
    command.env_clear().env("LC_ALL", "C").envs(etcd_variable());
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
}

fn exists(process: u32) -> bool {
    Path::new(&format!("/proc/{process}")).exists()
}

/// The parent process of every process on this machine. They are sorted, so that two lists of the same descendants
/// are equal.
fn parents() -> BTreeMap<u32, u32> {
    Stat::all().map(|process| (process.id, process.parent)).collect()
}

fn with_descendants(root: u32, parents: &BTreeMap<u32, u32>) -> Vec<u32> {
    let mut processes = vec![root];
    let mut next = 0;
    while let Some(parent) = processes.get(next).copied() {
        processes.extend(
            parents.iter().filter(|(_, parent_id)| **parent_id == parent).map(|(process, _)| *process),
        );
        next += 1;
    }
    processes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_and_their_children_are_found() {
        let parents = BTreeMap::from([(2, 1), (10, 2), (11, 10), (12, 10), (13, 12), (20, 2)]);
        assert_eq!(with_descendants(10, &parents), [10, 11, 12, 13]);
    }

    #[test]
    fn a_process_knows_its_parent() {
        let own = std::process::id();
        assert_eq!(parents().get(&own), Some(&std::os::unix::process::parent_id()));
    }
}
