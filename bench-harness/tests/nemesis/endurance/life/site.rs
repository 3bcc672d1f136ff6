//! [`Site`]: the machines, the proxy, and the operator's shell. Whenever the operator waits, all processes are checked.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::ops::RangeFrom;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_protocol::shard::ShardId;
use serde_json::json;

use super::level::Level;
use super::machine::{self, Machine};
use crate::endurance::operator::site::reserve_host;
use crate::endurance::programs::{Process, Programs};
use crate::support::{WAIT_MAX, text};

/// Files in the operator's directory.
pub(super) const OPERATOR_TOKEN: &str = "root.token";
pub(super) const APPLICATIONS_TOKEN: &str = "app.token";
pub(super) const APPLICATIONS_TLS: &str = "app-tls";
pub(super) const PROXY_TOKEN: &str = "proxy.token";

const PATIENCE: Duration = Duration::from_secs(120);

/// The pause between two looks at a command that runs, and between two tries of one.
pub(super) const POLL: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(400);

/// Running clients learn of a new address within this time.
const DISCOVERY: Duration = Duration::from_secs(60);

/// A cluster without shards counts as this one.
pub(super) const FIRST_SHARD: ShardId = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    pub(super) shard: ShardId,
    pub(super) id: u8,
}

pub(super) struct Site {
    pub(super) directory: PathBuf,
    /// The package on all machines. A running process may still be of the one before.
    pub(super) installed: Programs,
    /// Whether the operator has the manual of 0.1.7.
    pub(super) is_old: bool,
    pub(super) machines: BTreeMap<Member, Machine>,
    /// The machines of a removed shard, with the time at which they are stopped.
    pub(super) retired: Vec<(Instant, Machine)>,
    /// The n that each shard must have.
    pub(super) quorums: BTreeMap<ShardId, u8>,
    /// The highest number that a shard has had, and when slots have last moved.
    pub(super) sharding: Option<(ShardId, Instant)>,
    /// The old data and backups that restores have left.
    pub(super) leftovers: Vec<PathBuf>,
    /// The node that is spared in old age.
    pub(super) veteran: Option<Member>,
    pub(super) proxy: Option<Process>,
    pub(super) proxy_address: String,
    pub(super) level: Level,
    reservation: TcpListener,
    ports: RangeFrom<u16>,
    transcript: File,
}

/// A command that has ended.
pub(super) struct Ended {
    pub(super) is_done: bool,
    pub(super) printed: String,
}

impl Site {
    pub(super) fn new(directory: &Path, programs: Programs, time: Duration) -> Result<Self> {
        let mut site = Self {
            directory: directory.to_owned(),
            is_old: is_old(&programs)?,
            installed: programs,
            machines: BTreeMap::new(),
            retired: Vec::new(),
            quorums: BTreeMap::new(),
            sharding: None,
            leftovers: Vec::new(),
            veteran: None,
            proxy: None,
            proxy_address: String::new(),
            level: Level::new(time),
            reservation: reserve_host()?,
            ports: 10_001..,
            transcript: File::create(directory.join("operator.log"))?,
        };
        site.proxy_address = site.new_address()?;
        Ok(site)
    }

    pub(super) fn install(&mut self, programs: &Programs) -> Result<()> {
        (self.installed, self.is_old) = (programs.clone(), is_old(programs)?);
        // The package restarts the backups, but no node.
        self.machines.values_mut().try_for_each(|machine| {
            machine.stop_schedule()?;
            machine.start_schedule(programs)
        })
    }

    pub(super) fn new_address(&mut self) -> Result<String> {
        Ok(format!(
            "{}:{}",
            self.reservation.local_addr()?.ip(),
            self.ports.next().context("no port is left")?
        ))
    }

    /// Sets up an empty machine with a certificate. Its settings do not yet name a cluster.
    pub(super) fn add_machine(&mut self, member: Member) -> Result<&mut Machine> {
        let Member { shard, id } = member;
        let directory = self.directory.join(format!("machine-{}-node-{shard}.{id}", self.ports.start));
        let mut machine = Machine::new(directory, id, self.new_address()?, self.new_address()?)?;
        self.run(&format!("quorate-server certificates issue ca --node {id} --out {}", machine.path("tls")))?;
        machine.edit([("shard", json!((shard != FIRST_SHARD).then_some(shard)))])?;
        Ok(self.machines.entry(member).insert_entry(machine).into_mut())
    }

    pub(super) fn machine(&mut self, member: Member) -> &mut Machine {
        self.machines.get_mut(&member).expect("each member has a machine")
    }

    /// Like `systemctl`, this returns when the node listens.
    pub(super) fn start_node(&mut self, member: Member) -> Result<()> {
        let programs = self.installed.clone();
        self.machine(member).start_node(&programs)?;
        self.wait_until("the node listens", |site| {
            Ok(TcpStream::connect(&site.machine(member).address).is_ok())
        })
    }

    /// Like `systemctl`, this returns when there is a backup.
    pub(super) fn start_schedule(&mut self, member: Member) -> Result<()> {
        let programs = self.installed.clone();
        self.machine(member).start_schedule(&programs)?;
        let check = format!("quorate-server check {}", self.machine(member).path("backups"));
        self.repeat_until(&check, |printed| printed.contains("nothing is wrong"))
    }

    /// How long it takes until all clients know another member of this one's shard.
    pub(super) fn time_to_discovery(&self, member: Member) -> Duration {
        let others = self.members(member.shard).into_iter().filter(|other| *other != member);
        let oldest = others.map(|other| self.machines[&other].placed_at.elapsed()).max();
        DISCOVERY.saturating_sub(oldest.unwrap_or_default())
    }

    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.quorums.keys().copied().collect()
    }

    pub(super) fn members(&self, shard: ShardId) -> Vec<Member> {
        self.machines.keys().copied().filter(|member| member.shard == shard).collect()
    }

    /// The addresses for clients of one shard, or of all.
    pub(super) fn servers(&self, shard: Option<ShardId>) -> Vec<String> {
        let chosen =
            self.machines.iter().filter(|(member, _)| shard.is_none_or(|shard| shard == member.shard));
        chosen.map(|(_, machine)| machine.address.clone()).collect()
    }

    /// Starts the proxy with today's addresses, in the place of any that runs.
    pub(super) fn restart_proxy(&mut self, programs: &Programs) -> Result<()> {
        self.proxy.take().map_or(Ok(()), machine::stop)?;
        let arguments = format!(
            "redis --listen={} --servers={} --tls={APPLICATIONS_TLS} --token-file={PROXY_TOKEN} --order=slot --timeout={}s",
            self.proxy_address,
            self.servers(None).join(","),
            WAIT_MAX.as_secs()
        );
        let mut command = programs.command("quorate");
        command.current_dir(&self.directory).args(arguments.split(' '));
        self.proxy = Some(Process::start(&mut command, self.directory.join("proxy.log"))?);
        self.wait_until("the proxy listens", |site| Ok(site.proxy_log().contains("listening on")))
    }

    pub(super) fn proxy_log(&self) -> String {
        self.proxy.as_ref().map(Process::printed).unwrap_or_default()
    }

    /// Runs `quorate` with the addresses of a shard. It has to succeed.
    pub(super) fn quorate(&mut self, shard: ShardId, arguments: &str) -> Result<String> {
        self.run(&self.line(shard, arguments))
    }

    pub(super) fn line(&self, shard: ShardId, arguments: &str) -> String {
        let servers = self.servers(Some(shard)).join(",");
        format!("quorate --servers {servers} --timeout {}s {arguments}", WAIT_MAX.as_secs())
    }

    /// Runs a line of the shell that has to succeed, and returns all that it has printed.
    pub(super) fn run(&mut self, line: &str) -> Result<String> {
        let Ended { is_done, printed } = self.attempt(line)?;
        ensure!(is_done, "`{line}` has failed: {printed}");
        Ok(printed)
    }

    pub(super) fn attempt(&mut self, line: &str) -> Result<Ended> {
        let (mut process, began) = (self.spawn(line)?, Instant::now());
        loop {
            if let Some(exit) = process.child.try_wait()? {
                let printed = process.printed();
                writeln!(self.transcript, "{printed}[{exit} after {:.1?}]", began.elapsed())?;
                return Ok(Ended { is_done: exit.success(), printed });
            }
            ensure!(began.elapsed() < PATIENCE, "`{line}` does not end: {}", process.printed());
            self.pass(POLL)?;
        }
    }

    /// Starts one command, which may have redirections.
    pub(super) fn spawn(&mut self, line: &str) -> Result<Process> {
        self.note(&format!("$ {line}"))?;
        let mut command = self.installed.command("/bin/sh");
        command.current_dir(&self.directory).args(["-c", &format!("exec {line}")]);
        command.env("PATH", &self.installed.directory).env("QUORATE_TLS", "ca");
        if line.starts_with("quorate-server") {
            command.env_remove("QUORATE_TLS");
        } else if let Ok(token) = fs::read_to_string(self.directory.join(OPERATOR_TOKEN)) {
            command.env("QUORATE_TOKEN", token.trim());
        }
        Ok(Process::start(&mut command, self.directory.join("command.log"))?)
    }

    pub(super) fn note(&mut self, text: &str) -> Result<()> {
        Ok(writeln!(self.transcript, "{:.3} {text}", jiff::Timestamp::now())?)
    }

    /// Repeats a command until it prints what is expected.
    pub(super) fn repeat_until(&mut self, line: &str, is_expected: impl Fn(&str) -> bool) -> Result<()> {
        let mut printed = String::new();
        let waited = self.wait_until(line, |site| {
            printed = site.attempt(line)?.printed;
            Ok(is_expected(&printed))
        });
        waited.with_context(|| printed.replace(['─', '═'], ""))
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let began = Instant::now();
        while !holds(self)? {
            ensure!(began.elapsed() < PATIENCE, "waited in vain for: {what}");
            self.pass(RETRY_PAUSE)?;
        }
        Ok(())
    }

    /// Lets the applications work for this time.
    pub(super) fn pass(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            thread::sleep(RETRY_PAUSE.min(end - Instant::now()));
            self.look()?;
        }
        Ok(())
    }

    fn look(&mut self) -> Result<()> {
        for machine in self.machines.values_mut() {
            machine.check_running().with_context(|| machine.path(""))?;
        }
        self.proxy.as_mut().map_or(Ok(()), machine::check_running).context("the proxy")?;
        let due = self.retired.extract_if(.., |(end, _)| *end < Instant::now());
        due.for_each(|(_, machine)| machine.destroy());
        let veteran = self.veteran.map(|member| &self.machines[&member]);
        self.level.maybe_measure(self.machines.values(), veteran, self.proxy.as_ref());
        Ok(())
    }
}

fn is_old(programs: &Programs) -> Result<bool> {
    let version = text(&programs.command("quorate-server").arg("--version").output()?.stdout);
    Ok(version.split_whitespace().nth(1) == Some("0.1.7"))
}
