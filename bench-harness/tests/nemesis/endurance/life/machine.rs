//! [`Machine`]: a directory and two addresses, with a node and its scheduled backups.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_client::blocking::Wait;
use quorate_server::embedded;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::site::POLL;
use crate::endurance::plan::ELECTION_TIMEOUT;
use crate::endurance::programs::{Process, Programs};
use crate::support::signal;

/// Backups come and go many times in a run, and reach back further than any procedure takes.
const SCHEDULE: [&str; 3] = ["--every=2m", "--keep=4", "--follow"];

/// The manual promises 9 s for a node, and 5 s for the proxy.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) struct Machine {
    pub(super) directory: PathBuf,
    pub(super) address: String,
    pub(super) peer_address: String,
    /// When it got these addresses.
    pub(super) placed_at: Instant,
    /// The lines of the settings file.
    pub(super) settings: BTreeMap<&'static str, Value>,
    /// Whether the node starts inside an application, with these settings in its builder.
    pub(super) is_embedded: bool,
    node: Option<Node>,
    schedule: Option<Process>,
    /// Each process has a log of its own.
    starts: u32,
}

enum Node {
    Server(Process),
    Embedded(embedded::Node),
}

impl Machine {
    /// The settings do not yet say which cluster the node belongs to.
    pub(super) fn new(directory: PathBuf, id: u8, address: String, peer_address: String) -> Result<Self> {
        fs::create_dir(&directory)?;
        let settings = BTreeMap::from([
            ("id", json!(id)),
            ("data", json!(directory.join("data"))),
            ("listen", json!(address)),
            ("tls", json!(directory.join("tls"))),
            // Checkpoints are frequent, and little log is kept.
            ("memory-mib", json!(64)),
            ("checkpoint-mib", json!(8)),
            ("segment-mib", json!(2)),
            ("log-retention-mib", json!(4)),
            ("watch-history-mib", json!(1)),
            // Other tests share the disk and the cores.
            ("heartbeat-ms", json!(200)),
            ("election-timeout-ms", json!(ELECTION_TIMEOUT.as_millis() as u64)),
            ("disk-stall-ms", json!(30_000)),
            ("disk-timeout-ms", json!(600_000)),
            ("busy-poll-us", json!(0)),
        ]);
        let (is_embedded, node, schedule, starts) = (false, None, None, 0);
        let placed_at = Instant::now();
        Ok(Self {
            directory,
            address,
            peer_address,
            placed_at,
            settings,
            is_embedded,
            node,
            schedule,
            starts,
        })
    }

    /// A path on this machine, for a command line.
    pub(super) fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Changes the settings file. The value `null` removes a line.
    pub(super) fn edit(&mut self, lines: impl IntoIterator<Item = (&'static str, Value)>) -> Result<()> {
        self.settings.extend(lines);
        self.settings.retain(|_, value| !value.is_null());
        // JSON writes these values as TOML does.
        let file: String = self.settings.iter().map(|(name, value)| format!("{name} = {value}\n")).collect();
        // A program that has just been started may be reading the file.
        fs::write(self.path("main.new"), file)?;
        Ok(fs::rename(self.path("main.new"), self.path("main.toml"))?)
    }

    pub(super) fn listens_for_peers(&self) -> bool {
        self.settings.contains_key("replica") || self.settings.contains_key("join")
    }

    pub(super) fn start_node(&mut self, programs: &Programs) -> Result<()> {
        self.node = Some(if self.is_embedded {
            Node::Embedded(self.embed()?)
        } else {
            Node::Server(self.spawn(programs, "node", &["--config", &self.path("main.toml")])?)
        });
        Ok(())
    }

    fn embed(&self) -> Result<embedded::Node> {
        let id = serde_json::from_value(self.settings["id"].clone())?;
        let mut builder = embedded::Node::builder(id, self.path("data"));
        if self.settings.contains_key("join") {
            builder = builder.members([format!("{id}={}", self.peer_address)]);
        }
        for (name, value) in &self.settings {
            builder = match value {
                Value::Array(members) => builder.members(members.iter().filter_map(Value::as_str)),
                Value::String(text) => builder.setting(name, text),
                number => builder.setting(name, number),
            };
        }
        Ok(builder.start()?)
    }

    pub(super) fn stop_node(&mut self) -> Result<()> {
        match self.node.take() {
            Some(Node::Server(process)) => stop(process),
            Some(Node::Embedded(node)) => Ok(node.stop().wait()?),
            None => Ok(()),
        }
    }

    pub(super) fn kill_node(&mut self) {
        self.node = None;
    }

    pub(super) fn start_schedule(&mut self, programs: &Programs) -> Result<()> {
        let (settings, backups) = (self.path("main.toml"), self.path("backups"));
        let arguments = [&["backup", &settings, &backups], &SCHEDULE[..]].concat();
        self.schedule = Some(self.spawn(programs, "backup", &arguments)?);
        Ok(())
    }

    pub(super) fn stop_schedule(&mut self) -> Result<()> {
        self.schedule.take().map_or(Ok(()), stop)
    }

    /// Ends all processes at once, and leaves only their logs.
    pub(super) fn destroy(mut self) {
        (self.node, self.schedule) = (None, None);
        for name in ["data", "backups"] {
            let _ = fs::remove_dir_all(self.path(name));
        }
    }

    /// The process of the node, unless that is down or embedded.
    pub(super) fn server(&self) -> Option<&Process> {
        if let Some(Node::Server(process)) = &self.node { Some(process) } else { None }
    }

    pub(super) fn schedule(&self) -> Option<&Process> {
        self.schedule.as_ref()
    }

    /// Fails if something has ended by itself.
    pub(super) fn check_running(&mut self) -> Result<()> {
        match &mut self.node {
            Some(Node::Server(process)) => check_running(process)?,
            Some(Node::Embedded(node)) if let Some(error) = node.failure() => {
                bail!("the embedded node has ended: {error}")
            }
            _ => {}
        }
        self.schedule.as_mut().map_or(Ok(()), check_running)
    }

    fn spawn(&mut self, programs: &Programs, name: &str, arguments: &[&str]) -> Result<Process> {
        self.starts += 1;
        let log = self.directory.join(format!("{:03}-{name}.log", self.starts));
        Ok(Process::start(programs.command("quorate-server").args(arguments), log)?)
    }
}

pub(super) fn check_running(process: &mut Process) -> Result<()> {
    let Some(exit) = process.child.try_wait()? else { return Ok(()) };
    bail!("a process has ended with {exit}: {}", process.printed().lines().last().unwrap_or_default())
}

/// As systemd does. A program that has not yet installed its handler ends by the signal, which counts as success.
pub(super) fn stop(mut process: Process) -> Result<()> {
    signal(&process.child, Signal::TERM);
    let began = Instant::now();
    while process.child.try_wait()?.is_none() {
        ensure!(
            began.elapsed() < STOP_TIME_MAX,
            "a process does not end after SIGTERM: {}",
            process.printed()
        );
        thread::sleep(POLL);
    }
    let exit = process.child.wait()?;
    ensure!(
        exit.success() || exit.signal() == Some(Signal::TERM.as_raw()),
        "a stop has ended with {exit}: {}",
        process.printed()
    );
    Ok(())
}
