//! A process of a local cluster: its command and files, which stay the same, and its child while it runs.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::{env, fmt};

use quorate_command_line::parent;
use quorate_protocol::NodeId;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::log_output::Failure;
use crate::cli::{EXIT_FAILURE, PROGRAM, notify};
use crate::serve::net::port::Port;

/// This much of the end of a log is searched for the last words of its process.
const LAST_WORDS_BYTES_MAX: u64 = 4 << 10;

/// The nodes that have one leader. A cluster with neither shards nor regions is shard 1.
#[derive(Clone, Copy)]
pub(super) enum Group {
    Shard(u16),
    Region(u16),
}

impl Group {
    /// How messages call a node.
    pub(super) fn name(self, node: NodeId) -> String {
        if let Self::Shard(1) = self { format!("node {node}") } else { format!("node {node} of {self}") }
    }

    /// The path of a file or directory. Those of the first group are the same as in a cluster without others.
    pub(super) fn path(self, data: &Path, name: &str) -> PathBuf {
        data.join(match self {
            Self::Shard(1) | Self::Region(1) => name.into(),
            Self::Shard(number) => format!("shard-{number}-{name}"),
            Self::Region(number) => format!("r{number}-{name}"),
        })
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shard(number) => write!(f, "shard {number}"),
            Self::Region(number) => write!(f, "region r{number}"),
        }
    }
}

/// Returns a command whose process ends with this one, and gets no settings from the environment but the `kept`.
pub(super) fn child(program: &Path, kept: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUORATE_")) {
        if !kept.iter().any(|kept| name == *kept) {
            command.env_remove(name);
        }
    }
    command.env_remove(notify::SOCKET).env(parent::VARIABLE, process::id().to_string());
    // In a process group of its own, it gets no signals from the terminal. Only `local` stops it.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// A node with its ports.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) process: Process,
    /// The ports for clients and for replicas.
    ports: (Port, Port),
}

impl Node {
    /// A node that does not run yet. `shared` are the flags that all nodes of its group get.
    pub(super) fn new(
        program: &Path,
        (group, id): (Group, NodeId),
        data: &Path,
        ports: (Port, Port),
        shared: &[String],
    ) -> Self {
        let mut command = child(program, &[]);
        let data_flag = OsString::from_iter(["--data=".as_ref(), data.as_os_str()]);
        command
            .arg(format!("--id={id}"))
            .arg(data_flag)
            .arg(format!("--listen={}", ports.0.address))
            .args(shared);
        Self { id, process: Process::new(group.name(id), command, data.with_extension("log")), ports }
    }

    /// The address at which clients reach the node.
    pub(super) fn address(&self) -> SocketAddr {
        self.ports.0.address
    }
}

/// A node or a replicator. Dropping it kills its child.
pub(super) struct Process {
    /// How messages call it.
    pub(super) name: String,
    pub(super) log: PathBuf,
    command: Command,
    running: Option<(Child, PidFile)>,
}

impl Process {
    pub(super) fn new(name: String, command: Command, log: PathBuf) -> Self {
        Self { name, log, command, running: None }
    }

    /// The id of the process, if it runs.
    pub(super) fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|(child, _)| child.id())
    }

    /// Starts the process, and returns its id. Only the main thread may call this: see [`parent`].
    pub(super) fn start(&mut self) -> Result<u32, Failure> {
        let log = File::options().create(true).append(true).open(&self.log).map_err(unwritable(&self.log))?;
        let child = self.command.stderr(log).spawn();
        let child = child.map_err(|error| (format!("cannot start {}: {error}", self.name), EXIT_FAILURE))?;
        let (pid, file) = (child.id(), PidFile(self.log.with_extension("pid")));
        self.running.insert((child, file)).1.write(pid)?;
        Ok(pid)
    }

    /// Asks the process to stop, even if it was paused.
    pub(super) fn ask_to_stop(&self) {
        let Some((child, _)) = &self.running else { return };
        for signal in [Signal::TERM, Signal::CONT] {
            let _ = kill_process(Pid::from_child(child), signal); // If this fails, it is killed later.
        }
    }

    /// If the process has ended since the last call, says how, with an exit code to pass on.
    pub(super) fn ended(&mut self) -> Option<Failure> {
        let status = self.running.as_mut()?.0.try_wait().ok()??;
        self.running = None;
        let code = status.code().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
        let why = code.and_then(|_| self.last_words()).unwrap_or_else(|| status.to_string());
        Some((format!("{} has ended ({why})", self.name), code.unwrap_or(EXIT_FAILURE)))
    }

    /// The error with which the log ends.
    fn last_words(&self) -> Option<String> {
        let (mut log, mut end) = (File::open(&self.log).ok()?, Vec::new());
        log.seek(SeekFrom::Start(log.metadata().ok()?.len().saturating_sub(LAST_WORDS_BYTES_MAX))).ok()?;
        log.take(LAST_WORDS_BYTES_MAX).read_to_end(&mut end).ok()?;
        let end = String::from_utf8_lossy(&end);
        let (program, error) = end.lines().last()?.split_once(": ")?;
        [PROGRAM, "quorate"].contains(&program).then(|| error.to_owned())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some((child, _)) = &mut self.running {
            let _ = child.kill().and_then(|()| child.wait()); // Nothing else could be tried.
        }
    }
}

/// A file with a process id. Dropping it removes the file, because another process may get that id.
pub(super) struct PidFile(pub(super) PathBuf);

impl PidFile {
    pub(super) fn write(&self, pid: u32) -> Result<(), Failure> {
        fs::write(&self.0, format!("{pid}\n")).map_err(unwritable(&self.0))
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.0); // It may not exist.
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Removes the files that a killed `local` has left in its directory. Their ids may be those of other processes now.
pub(super) fn remove_pid_files(data: &Path) {
    let files = fs::read_dir(data).into_iter().flatten().flatten().map(|file| file.path());
    files.filter(|file| is_pid_file(file)).for_each(|file| PidFile(file).remove());
}

fn is_pid_file(file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str()?.strip_suffix(".pid"));
    name.is_some_and(|name| {
        let is_of_region = |(region, _): (&str, _)| {
            region.strip_prefix('r').is_some_and(|number| number.parse::<u8>().is_ok())
        };
        matches!(name, "local" | "leader" | "exchange")
            || name
                .split_once('-')
                .is_some_and(|parts| matches!(parts.0, "node" | "shard") || is_of_region(parts))
    })
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| (format!("cannot write {}: {error}", path.display()), EXIT_FAILURE)
}
