//! [`Site`]: the processes and files of all regions. A region is known by its place in [`NAMES`].

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_client::blocking::Wait;
use quorate_client::region::Roster;
use quorate_client::{Client, prefix};

use super::super::site::{OPTIONS, reserve_host};
use super::wait_until;
use super::writer::{KEPT, Keys, Writer};
use crate::endurance::checks::resources::Resources;
use crate::endurance::deployment::NODES;
use crate::endurance::journal::Journal;
use crate::endurance::plan::SAMPLE;
use crate::endurance::programs::{Process, Programs};
use crate::support::{WAIT_MAX, text};

pub(super) const NAMES: [&str; 3] = ["eu", "us", "ap"];

pub(super) struct Site<'a> {
    programs: &'a Programs,
    pub(super) directory: &'a Path,
    host: TcpListener,
    resources: Resources<'a>,
    pub(super) regions: Vec<Region>,
    nodes: [[Option<Process>; NODES.len()]; NAMES.len()],
    pub(super) replicators: [Option<Process>; NAMES.len()],
}

pub(super) struct Region {
    /// A user that may only read and write.
    pub(super) application: Client,
    pub(super) writer: Writer,
}

impl<'a> Site<'a> {
    /// Starts clusters that are no regions yet.
    pub(super) fn start(programs: &'a Programs, directory: &'a Path, journal: &'a Journal) -> Result<Self> {
        let (host, resources) = (reserve_host()?, Resources::new(SAMPLE, journal));
        let mut site = Self {
            programs,
            directory,
            host,
            resources,
            regions: Vec::new(),
            nodes: Default::default(),
            replicators: Default::default(),
        };
        for (at, name) in NAMES.into_iter().enumerate() {
            fs::create_dir_all(directory.join(name))?;
            site.tool(&format!("certificates init admin/{name}"))?;
            for id in NODES {
                site.tool(&format!("certificates issue admin/{name} --node={id} --out=tls-{name}-{id}"))?;
            }
            site.start_nodes(at)?;
        }
        for (at, name) in NAMES.into_iter().enumerate() {
            for (user, file) in [("root --admin", "token"), ("app --read= --write=", "app-token")] {
                let token = succeed(site.quorate(at, &format!("users add {user}")))?;
                let file = directory.join(format!("admin/{name}/{file}"));
                File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(file)?
                    .write_all(token.as_bytes())?;
            }
            let application = site.connect(at)?;
            for number in 0..24 {
                application
                    .set(format!("local/{number}"), vec![0; SAMPLE.memory_bytes() as usize / 32])
                    .wait()?;
            }
            site.regions.push(Region { application, writer: Writer::new(name) });
        }
        Ok(site)
    }

    pub(super) fn connect(&self, at: usize) -> Result<Client> {
        let files = self.directory.join("admin").join(NAMES[at]);
        let builder = Client::builder().servers(self.servers(at).split(',')).deadline(WAIT_MAX);
        Ok(builder.token(fs::read_to_string(files.join("app-token"))?.trim()).tls(files).connect()?)
    }

    pub(super) fn servers(&self, at: usize) -> String {
        NODES.map(|id| self.address(10_000, at, id)).join(",")
    }

    /// The region as an argument of `regions add`.
    pub(super) fn named(&self, at: usize) -> String {
        format!("{}={}", NAMES[at], self.servers(at))
    }

    pub(super) fn options(&self, at: usize, id: u8) -> String {
        let replicas = NODES.map(|id| format!("--replica={id}={}", self.address(11_000, at, id))).join(" ");
        let (name, listen) = (NAMES[at], self.address(10_000, at, id));
        format!(
            "--id={id} --data={name}/{id} --tls=tls-{name}-{id} --listen={listen} --quorum=2 {replicas} {OPTIONS}"
        )
    }

    /// Starts those nodes of a region that are down.
    pub(super) fn start_nodes(&mut self, at: usize) -> Result<()> {
        for (place, id) in NODES.into_iter().enumerate() {
            if self.nodes[at][place].is_none() {
                let node = self.command("quorate-server", &self.options(at, id));
                self.nodes[at][place] = Some(self.spawn(node, &format!("{}-{id}", NAMES[at]))?);
            }
        }
        Ok(())
    }

    pub(super) fn kill(&mut self, at: usize, ids: &[u8]) -> Result<()> {
        self.check_nodes()?;
        ids.iter().for_each(|id| self.nodes[at][usize::from(id - 1)] = None);
        Ok(())
    }

    /// Starts each replicator that does not run, as a supervisor would.
    pub(super) fn start_replicators(&mut self) -> Result<()> {
        for (at, name) in NAMES.into_iter().enumerate() {
            if !matches!(
                self.replicators[at].as_mut().map(|replicator| replicator.child.try_wait()),
                Some(Ok(None))
            ) {
                self.replicators[at] =
                    Some(self.spawn(self.quorate(at, "regions replicate"), &format!("{name}-exchange"))?);
            }
        }
        Ok(())
    }

    /// Those of the regions that run.
    pub(super) fn rosters(&self) -> Result<Vec<Option<Roster>>> {
        let running =
            self.regions.iter().zip(&self.nodes).filter(|(_, nodes)| nodes.iter().any(Option::is_some));
        running.map(|(region, _)| Ok(region.application.regions().roster().wait()?)).collect()
    }

    /// Pauses all writers, and waits until each region has exactly their keys.
    pub(super) fn compare(&mut self) -> Result<()> {
        let mut acknowledged = Keys::new();
        for (region, name) in self.regions.iter().zip(NAMES) {
            acknowledged.extend(region.writer.pause().context(format!("a call in {name} has failed"))?);
        }
        for (region, name) in self.regions.iter().zip(NAMES) {
            wait_until(&format!("{name} has the acknowledged writes"), || {
                let (mut found, mut scan) = (Keys::new(), region.application.scan(prefix(KEPT.as_bytes())));
                while let Some(item) = scan.next().wait().transpose()? {
                    found.insert(item.key, item.value);
                }
                Ok(found == acknowledged)
            })?;
        }
        self.check_nodes()
    }

    /// The command `quorate` for an administrator in one region. Arguments override its settings.
    pub(super) fn quorate(&self, at: usize, arguments: &str) -> Command {
        let (mut command, files) =
            (self.command("quorate", arguments), self.directory.join("admin").join(NAMES[at]));
        command
            .args((!arguments.contains("--timeout")).then(|| format!("--timeout={}s", WAIT_MAX.as_secs())));
        command.envs(fs::read_to_string(files.join("token")).map(|token| ("QUORATE_TOKEN", token)));
        command
            .env("QUORATE_SERVERS", self.servers(at))
            .env("QUORATE_TLS", files)
            .env("QUORATE_CREDENTIALS", "admin");
        command
    }

    pub(super) fn tool(&self, arguments: &str) -> Result<String> {
        succeed(self.command("quorate-server", arguments))
    }

    pub(super) fn spawn(&self, mut command: Command, log: &str) -> Result<Process> {
        Ok(Process::start(&mut command, self.directory.join(format!("{log}.log")))?)
    }

    fn check_nodes(&mut self) -> Result<()> {
        for (nodes, name) in self.nodes.iter_mut().zip(NAMES) {
            for (node, id) in nodes.iter_mut().zip(NODES).filter_map(|(node, id)| Some((node.as_mut()?, id)))
            {
                let name = format!("{name}/{id}");
                ensure!(node.child.try_wait()?.is_none(), "node {name} has ended");
                self.resources.check_process(node.child.id(), &name, &self.directory.join(&name));
            }
        }
        Ok(())
    }

    fn command(&self, program: &str, arguments: &str) -> Command {
        let mut command = self.programs.command(program);
        command.current_dir(self.directory).args(arguments.split_whitespace());
        command
    }

    fn address(&self, first_port: usize, at: usize, id: u8) -> String {
        format!("{}:{}", self.host.local_addr().unwrap().ip(), first_port + 10 * at + usize::from(id))
    }
}

pub(super) fn succeed(mut command: Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{:?} has failed: {}", command.get_args(), text(&output.stderr));
    Ok(text(&output.stdout).trim().to_owned())
}
