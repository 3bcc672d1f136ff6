//! One node of a local cluster: its ports and files, which stay the same, and its process while it runs.

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};

use quorate_protocol::NodeId;
use quorate_protocol::shard::ShardId;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::log_output::Failure;
use crate::cli::{EXIT_FAILURE, PROGRAM, notify};
use crate::net::port::Port;

/// The variable in which a node gets the process id of the `local` that has started it.
const PARENT: &str = "QUORATE_LOCAL_PID";

/// This much of the end of a log is searched for the node's last words.
const LAST_WORDS_BYTES_MAX: u64 = 4 << 10;

/// If `local` has started this process, has the kernel kill it when `local` ends. The node must ask for this
/// itself, because `local` could do so between `fork` and `exec` only with `unsafe`.
pub(in crate::cli) fn end_with_parent() {
    let Some(parent) = env::var_os(PARENT) else { return };
    // This fails only for an invalid signal. The signal comes when the parent's *thread* ends: see prctl(2).
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    if parent != *parent_id().to_string() {
        process::exit(EXIT_FAILURE.into()); // The parent has ended already.
    }
}

/// A node. Dropping it kills its process.
pub(super) struct NodeProcess {
    pub(super) shard: ShardId,
    pub(super) id: NodeId,
    pub(super) log: PathBuf,
    /// The ports for clients and for replicas.
    ports: (Port, Port),
    command: Command,
    running: Option<(Child, PidFile)>,
}

impl NodeProcess {
    /// A node that does not run yet. `shared` are the flags that all nodes of its shard get.
    pub(super) fn new(
        program: &Path,
        (shard, id): (ShardId, NodeId),
        data: &Path,
        ports: (Port, Port),
        shared: &[String],
    ) -> Self {
        let mut command = Command::new(program);
        let data_flag = OsString::from_iter(["--data=".as_ref(), data.as_os_str()]);
        command.arg(format!("--id={id}")).arg(data_flag).arg(format!("--listen={}", ports.0.address));
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUORATE_")) {
            command.env_remove(name);
        }
        command.env_remove(notify::SOCKET).env(PARENT, process::id().to_string());
        // In a process group of its own, the node gets no signals from the terminal. Only `local` stops it.
        command.args(shared).process_group(0).stdin(Stdio::null()).stdout(Stdio::null());
        Self { shard, id, log: data.with_extension("log"), ports, command, running: None }
    }

    pub(super) fn name(&self) -> String {
        name(self.shard, self.id)
    }

    /// The address at which clients reach the node.
    pub(super) fn address(&self) -> SocketAddr {
        self.ports.0.address
    }

    /// The id of the node's process, if it runs.
    pub(super) fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|(child, _)| child.id())
    }

    /// Starts the process, and returns its id. Only the main thread may call this: see [`end_with_parent`].
    pub(super) fn start(&mut self) -> Result<u32, Failure> {
        let log = File::options().create(true).append(true).open(&self.log).map_err(unwritable(&self.log))?;
        let child = self.command.stderr(log).spawn();
        let child =
            child.map_err(|error| (format!("cannot start {}: {error}", self.name()), EXIT_FAILURE))?;
        let (pid, file) = (child.id(), PidFile(self.log.with_extension("pid")));
        self.running.insert((child, file)).1.write(pid)?;
        Ok(pid)
    }

    /// Asks the node to stop, even if it was paused.
    pub(super) fn ask_to_stop(&self) {
        let Some((child, _)) = &self.running else { return };
        for signal in [Signal::TERM, Signal::CONT] {
            let _ = kill_process(Pid::from_child(child), signal); // If this fails, the node is killed later.
        }
    }

    /// If the process has ended since the last call, says how, with an exit code to pass on.
    pub(super) fn ended(&mut self) -> Option<Failure> {
        let status = self.running.as_mut()?.0.try_wait().ok()??;
        self.running = None;
        let code = status.code().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
        let why = code.and_then(|_| self.last_words()).unwrap_or_else(|| status.to_string());
        Some((format!("{} has ended ({why})", self.name()), code.unwrap_or(EXIT_FAILURE)))
    }

    /// The error with which the node's log ends.
    fn last_words(&self) -> Option<String> {
        let (mut log, mut end) = (File::open(&self.log).ok()?, Vec::new());
        log.seek(SeekFrom::Start(log.metadata().ok()?.len().saturating_sub(LAST_WORDS_BYTES_MAX))).ok()?;
        log.take(LAST_WORDS_BYTES_MAX).read_to_end(&mut end).ok()?;
        let end = String::from_utf8_lossy(&end);
        Some(end.lines().last()?.strip_prefix(PROGRAM)?.strip_prefix(": ")?.to_owned())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some((child, _)) = &mut self.running {
            let _ = child.kill().and_then(|()| child.wait()); // Nothing else could be tried.
        }
    }
}

/// How messages call a node.
pub(super) fn name(shard: ShardId, node: NodeId) -> String {
    if shard == 1 { format!("node {node}") } else { format!("node {node} of shard {shard}") }
}

/// The path of a shard's file or directory. Those of shard 1 are the same as in a cluster without shards.
pub(super) fn path(data: &Path, shard: ShardId, name: &str) -> PathBuf {
    if shard == 1 { data.join(name) } else { data.join(format!("shard-{shard}-{name}")) }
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
        matches!(name, "local" | "leader") || name.starts_with("node-") || name.starts_with("shard-")
    })
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| (format!("cannot write {}: {error}", path.display()), EXIT_FAILURE)
}
