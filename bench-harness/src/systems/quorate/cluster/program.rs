//! The program that the nodes of a cluster run.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use rustix::process::Signal;

use crate::systems::launcher;
use crate::systems::process::{Process, last_lines};
use crate::systems::quorate::node::SUBCOMMAND;

/// How long another build may take to say what it is.
const VERSION_TIME_MAX: Duration = Duration::from_secs(10);

/// The executable that the nodes run, and options that all nodes get.
#[derive(Clone, Debug)]
pub struct Program {
    path: PathBuf,
    /// Whether the executable is a harness, and not `quorate-server`.
    pub(crate) is_harness: bool,
    /// The harness that starts `quorate-server`, so that it ends with the harness.
    launcher: Option<PathBuf>,
    pub(super) options: Vec<OsString>,
    pub(super) has_tls: bool,
    pub(super) has_http: bool,
    has_front: bool,
    distant_nodes: Vec<u8>,
}

impl Program {
    /// The executable of a normal server, `quorate-server`. Dropping the cluster stops its processes.
    /// They keep running if the calling process is killed.
    pub fn server(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            is_harness: false,
            launcher: None,
            options: Vec::new(),
            has_tls: false,
            has_http: false,
            has_front: false,
            distant_nodes: Vec::new(),
        }
    }

    /// The executable of the harness, which runs a server through its hidden subcommand `node`. The kernel
    /// kills the nodes when the calling process ends.
    pub fn harness(path: impl Into<PathBuf>) -> Self {
        Self { is_harness: true, ..Self::server(path) }
    }

    /// Starts a [server](Self::server) through the executable of the harness, so that the kernel kills the nodes
    /// when the calling process ends.
    #[must_use]
    pub fn with_launcher(self, harness: impl Into<PathBuf>) -> Self {
        Self { launcher: Some(harness.into()), ..self }
    }

    /// Adds server options that every node gets.
    #[must_use]
    pub fn with_options(mut self, options: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.options.extend(options.into_iter().map(Into::into));
        self
    }

    /// If `has_tls` is true, all connections are encrypted, and each cluster gets certificates of its own.
    #[must_use]
    pub fn with_tls(self, has_tls: bool) -> Self {
        Self { has_tls, ..self }
    }

    /// Makes each node answer HTTP requests at its [HTTP address](super::Cluster::http_address).
    #[must_use]
    pub fn with_http(self) -> Self {
        Self { has_http: true, ..self }
    }

    /// If `has_front` is true, each node tells clients the address of a proxy, which can
    /// [limit its capacity](super::Cluster::limit).
    #[must_use]
    pub fn with_front(self, has_front: bool) -> Self {
        Self { has_front, ..self }
    }

    /// Like [`Program::with_front`] for these nodes alone, so that clients can reach them with a delay.
    #[must_use]
    pub(crate) fn with_distant_nodes(self, nodes: impl IntoIterator<Item = u8>) -> Self {
        Self { distant_nodes: nodes.into_iter().collect(), ..self }
    }

    /// Whether clients reach this node through a proxy.
    pub(super) fn has_front(&self, node: u8) -> bool {
        self.has_front || self.distant_nodes.contains(&node)
    }

    /// Another build: its `bench-harness` or its `quorate-server`. The kernel kills the nodes when the calling
    /// process ends.
    pub fn other_build(path: &Path) -> anyhow::Result<Self> {
        let advice = "name the program bench-harness or quorate-server of the other build";
        // A bare name must not be looked up in PATH.
        let path = std::path::absolute(path)?;
        let output = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(&path);
        command.arg("--version");
        let mut asked =
            Process::start(command, output.path()).map_err(|error| anyhow!("{error:#}: {advice}"))?;
        asked.wait_until(Instant::now() + VERSION_TIME_MAX);
        match last_lines(&output.path().to_owned(), 1).concat().split(' ').next() {
            Some("bench-harness") => Ok(Self::harness(path)),
            Some("quorate-server") => Ok(Self::server(path).with_launcher(launcher::harness()?)),
            _ => bail!("this is no build of Quorate: {advice}"),
        }
    }

    /// The command that stands for `quorate-server`, without any of its arguments.
    pub(super) fn command(&self, sync_delay_file: &Path) -> Command {
        let mut command = match &self.launcher {
            Some(harness) => launcher::command(harness, Signal::KILL, None, &self.path),
            None => Command::new(&self.path),
        };
        if self.is_harness {
            command.args([SUBCOMMAND, &std::process::id().to_string()]).arg(sync_delay_file);
        }
        // Servers also read settings from `QUORATE_…` variables. Those of the calling process must not affect
        // these nodes.
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().starts_with(b"QUORATE_") {
                command.env_remove(variable);
            }
        }
        command
    }
}
