//! A cluster with default timeouts and at most one narrow part.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bench_harness::model::plan::{LinkSettings, Volume};
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_protocol::{Durability, Quorums};
use tempfile::TempDir;

use super::load::{Call, Load};
use super::writes;
use crate::support::{PROGRAM, WAIT_MAX};

/// The client's default.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// About the bytes that a call takes beside its value.
const OVERHEAD_BYTES: u64 = 64;

/// How long a search waits for a write once the load has ended.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);

/// The program that runs the nodes.
pub(super) fn harness() -> PathBuf {
    // Cargo runs a test in the directory of its package.
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    workspace.join(std::env::var_os("QUORATE_OVERLOAD_PROGRAM").unwrap_or(PROGRAM.into()))
}

/// The part that limits the capacity.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    Nothing,
    /// The links between the replicas. They limit nothing at n = 1.
    Links,
    Disks,
    ClientLink,
}

impl Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::Links => "links",
            Self::Disks => "disks",
            Self::ClientLink => "client-link",
        })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Setup {
    pub(super) limit: Limit,
    pub(super) replicas: u8,
    pub(super) quorum: u8,
    pub(super) value_bytes: u64,
    pub(super) clients: usize,
    pub(super) timeout: Duration,
}

impl Setup {
    pub(super) fn nodes(&self) -> Vec<u8> {
        (1..=self.replicas).collect()
    }

    /// The rate of the narrow part.
    pub(super) fn bytes_per_second(&self) -> u64 {
        let least = if self.limit == Limit::Disks { 100_000 } else { 0 };
        (100 * (self.value_bytes + OVERHEAD_BYTES)).clamp(least, 800_000)
    }

    /// An estimate of the capacity.
    pub(super) fn calls_per_second(&self) -> f64 {
        self.bytes_per_second() as f64 / (self.value_bytes + OVERHEAD_BYTES) as f64
    }

    fn program(&self) -> Program {
        let volume = Volume { bytes_per_second: self.bytes_per_second(), ..Volume::CLOUD };
        let volume = (self.limit == Limit::Disks).then(|| format!("--volume={volume}"));
        // Many nodes share the processors.
        Program::harness(harness()).with_front(true).with_options(["--busy-poll-us=0"]).with_options(volume)
    }
}

impl Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, replicas, quorum, value_bytes, clients, timeout } = self;
        write!(
            f,
            "limit={limit} m={replicas} n={quorum} value={value_bytes}B clients={clients} timeout={timeout:?}"
        )
    }
}

pub(super) struct Scene {
    pub(super) setup: Setup,
    pub(super) cluster: Cluster,
    directory: TempDir,
}

impl Scene {
    pub(super) fn start(setup: Setup) -> Self {
        Self::start_with(setup, &[])
    }

    /// Gives each node these further options.
    pub(super) fn start_with(setup: Setup, options: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(Settings {
            program: setup.program().with_options(options),
            quorums: Quorums::new(setup.replicas, setup.quorum).unwrap(),
            durability: Durability::Fsync,
            leader: None,
            name: "overload".to_owned(),
            directory: directory.path().to_owned(),
            links: Links::Proxied { seed: 0 },
        })
        .unwrap();
        smol::block_on(cluster.wait_ready(WAIT_MAX)).unwrap();
        let scene = Self { setup, cluster, directory };
        scene.heal();
        scene
    }

    pub(super) fn load(&self) -> Load {
        Load::new(self.setup, &self.cluster.advertised())
    }

    /// Leaves only the limit of the setup.
    pub(super) fn heal(&self) {
        let rate = |is_narrow: bool| is_narrow.then(|| self.setup.bytes_per_second());
        self.slow_links(&self.setup.nodes(), rate(self.setup.limit == Limit::Links));
        self.slow_client_link(rate(self.setup.limit == Limit::ClientLink));
        self.slow_disks(&self.setup.nodes(), Duration::ZERO);
    }

    pub(super) fn slow_links(&self, nodes: &[u8], bytes_per_second: Option<u64>) {
        let link = LinkSettings { bytes_per_second, ..LinkSettings::default() };
        nodes.iter().for_each(|node| self.cluster.set_link(*node, link).unwrap());
    }

    pub(super) fn slow_client_link(&self, bytes_per_second: Option<u64>) {
        self.cluster.limit(bytes_per_second.map(|rate| format!("{rate}B/s").parse().unwrap())).unwrap();
    }

    pub(super) fn slow_disks(&self, nodes: &[u8], delay: Duration) {
        nodes.iter().for_each(|node| self.cluster.slow_sync(*node, delay).unwrap());
    }

    pub(super) fn leader(&self) -> Option<u8> {
        let found =
            smol::block_on(self.cluster.members().find_leader(&self.setup.nodes(), self.setup.timeout));
        found.unwrap().map(|(leader, _)| leader)
    }

    /// Checks the writes, prints the line of the run, and returns whether the run has passed.
    pub(super) fn finish(mut self, calls: &[Call], line: &str, is_fast_enough: bool) -> bool {
        let checked = self.cluster.check_running().and_then(|()| writes::check(&self, calls, DRAIN_TIME_MAX));
        if checked.is_ok() {
            self.remove_data();
        }
        let passes = is_fast_enough && checked.is_ok();
        let checked = checked.unwrap_or_else(|error| format!("{error:#}"));
        self.report(&format!("{line}; {checked}"), passes)
    }

    /// The data of a whole search would take gigabytes.
    pub(super) fn remove_data(&mut self) {
        self.kill();
        for node in self.setup.nodes() {
            std::fs::remove_dir_all(self.cluster.data_directory(node)).unwrap();
        }
    }

    pub(super) fn report(mut self, line: &str, passes: bool) -> bool {
        self.kill();
        report(line, passes, self.directory)
    }

    fn kill(&mut self) {
        self.setup.nodes().into_iter().for_each(|node| self.cluster.kill(node).unwrap());
    }
}

/// Prints the line of a run, and keeps its logs unless it `passes`, which is returned.
pub(super) fn report(line: &str, passes: bool, directory: TempDir) -> bool {
    if passes {
        println!("ok     {line}");
    } else {
        println!("FAILED {line}; logs in {}", directory.keep().display());
    }
    passes
}
