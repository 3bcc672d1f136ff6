//! Runs other stores, called peers, to measure them in the same way as Quorate. The harness starts a peer on
//! this machine with the same number of servers. The load generator then puts the same load on it.
//!
//! A peer can be started only if this program was built with the peer's cargo feature, and if the peer is
//! installed. [`PeerKind::check`] says what is missing. An acknowledgement means something different in each
//! store, so a [`PeerDescription`] explains it. As everywhere in this project, a quorum includes the node
//! that takes the writes.
//!
//! Quorate's Redis proxy is a peer, too, so that it gets its load from the same code as Redis.
//!
//! This module does not test failover, inject faults, or verify what a peer has stored.

#![cfg_attr(
    not(all(feature = "redis", feature = "postgres", feature = "etcd")),
    allow(
        dead_code,
        unused_variables,
        unreachable_code,
        reason = "each peer uses only a part of the code that all peers share"
    )
)]

#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
mod calls;
#[cfg(any(feature = "redis", feature = "postgres", feature = "etcd"))]
mod deadline;
#[cfg(feature = "etcd")]
mod etcd;
mod installed;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod servers;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod stream;
mod target;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use quorate_client::load::KeyPrefix;
use quorate_protocol::{Durability, Quorums};

use super::directories::DataDirs;
use super::generator::Generator;
use super::quorate::cluster::Cluster;
use super::{Pending, RunningSystem};
use crate::model::plan::{Case, Load, PeerKind, ReadFrom, System};
use crate::model::report::{Environment, Node, PeerDescription, Run};
use installed::InstalledPeer;
use servers::Servers;
use target::Store;
pub use target::{PeerConnection, PeerTarget};

impl PeerKind {
    /// Checks that the store can be started with these settings. The error tells the user what is missing.
    pub fn check(self, replicas: u8, quorum: u8, durability: Durability) -> Result<(), Unavailable> {
        self.installed(replicas, quorum, durability).map(drop)
    }

    fn installed(
        self,
        replicas: u8,
        quorum: u8,
        durability: Durability,
    ) -> Result<InstalledPeer, Unavailable> {
        if !self.is_built_in() {
            return Err(Unavailable::NotBuiltIn(self));
        }
        self.check_settings(replicas, quorum, durability)?;
        InstalledPeer::find(self).ok_or(Unavailable::NotInstalled(self))
    }

    fn is_built_in(self) -> bool {
        match self {
            Self::Redis | Self::Proxy => cfg!(feature = "redis"),
            Self::Postgres => cfg!(feature = "postgres"),
            Self::Etcd => cfg!(feature = "etcd"),
        }
    }

    /// Checks that the store supports these settings, whether it is installed or not.
    fn check_settings(self, replicas: u8, quorum: u8, durability: Durability) -> Result<(), Unavailable> {
        let cannot = |what: String| Err(Unavailable::CannotDo(what));
        let majority = replicas / 2 + 1;
        match self {
            Self::Etcd if quorum != majority => cannot(format!(
                "etcd acknowledges a write when a majority holds it: with {replicas} replicas, choose --quorum {majority}"
            )),
            Self::Etcd if durability == Durability::Os => {
                cannot("etcd syncs before it acknowledges: choose --durability fsync".to_owned())
            }
            _ => Quorums::new(replicas, quorum).map(drop).or_else(|error| cannot(error.to_string())),
        }
    }

    /// Name of the server's executable.
    fn program(self) -> &'static str {
        match self {
            Self::Redis => "redis-server",
            Self::Postgres => "postgres",
            Self::Etcd => "etcd",
            Self::Proxy => "quorate",
        }
    }

    /// How to get the server.
    fn installation(self) -> &'static str {
        match self {
            Self::Redis => "apt-get install redis-server",
            Self::Postgres => "apt-get install postgresql",
            Self::Etcd => "apt-get install etcd-server",
            Self::Proxy => {
                "the harness needs it with the command `redis`, beside itself or on PATH. Run `cargo build -p \
                 quorate-client --features redis` with the profile of the harness"
            }
        }
    }
}

/// Why another store cannot be measured. Each message says what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unavailable {
    /// This program was built without the cargo feature for this store.
    NotBuiltIn(PeerKind),
    /// The store is not installed on this machine.
    NotInstalled(PeerKind),
    /// The store does not support the requested settings.
    CannotDo(String),
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotBuiltIn(PeerKind::Proxy) => {
                f.write_str("proxy is not built in: build with --features redis")
            }
            Self::NotBuiltIn(kind) => write!(f, "{kind} is not built in: build with --features {kind}"),
            Self::NotInstalled(kind) => {
                write!(f, "{} is not installed: {}", kind.program(), kind.installation())
            }
            Self::CannotDo(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for Unavailable {}

/// How another store is started.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Which store to start.
    pub kind: PeerKind,
    /// The harness's executable. It starts the servers so that they end with the harness: see [`launcher`](super::launcher).
    pub launcher: PathBuf,
    /// Number of servers (m) and quorum (n). The quorum includes the node that takes the writes.
    pub quorums: Quorums,
    /// Whether writes must be synced before they are acknowledged.
    pub durability: Durability,
    /// Empty directories for data and logs.
    pub data_dirs: DataDirs,
}

/// Says which failures an acknowledged write survives, provided that a quorum of servers holds it and no
/// failover loses it.
pub(crate) fn survives(quorums: Quorums, durability: Durability) -> String {
    let losses = format!("the loss of any {} of {} servers", quorums.quorum() - 1, quorums.replicas());
    match (durability, quorums.quorum()) {
        (Durability::Fsync, 1) => "a power cut, but not the loss of the disk that has it".to_owned(),
        (Durability::Fsync, _) => format!("a power cut, and {losses}"),
        (Durability::Os, 1) => "the end of the server's process, but not a power cut".to_owned(),
        (Durability::Os, _) => format!("{losses}, but not a power cut of all servers"),
    }
}

/// Another store with its running servers. The servers end when this value is dropped, and if the harness is
/// killed. They also end with the *thread* that started them, so this thread must live longer than this
/// value.
#[derive(Debug)]
pub struct PeerCluster {
    servers: Servers,
    /// The nodes behind Quorate's proxy.
    nodes: Option<Cluster>,
    store: Store,
    description: PeerDescription,
}

/// What the module of a store, such as `redis`, returns after it has started the servers.
struct StartedPeer {
    servers: Servers,
    store: Store,
    acknowledgement: String,
    settings: Vec<String>,
}

impl PeerCluster {
    /// Starts a store with the settings of a case.
    pub(super) async fn of_case(kind: PeerKind, case: &Case, data_dirs: &DataDirs) -> anyhow::Result<Self> {
        let (launcher, quorums) = (super::launcher::harness()?, case.quorums()?);
        let data_dirs = data_dirs.clone();
        Self::start(&Settings { kind, launcher, quorums, durability: case.durability, data_dirs }).await
    }

    /// Starts a store and waits until all its servers take part in replication. If this future is dropped
    /// early, the servers end.
    pub async fn start(settings: &Settings) -> anyhow::Result<Self> {
        let Settings { kind, quorums, durability, .. } = settings;
        let installed = kind.installed(quorums.replicas(), quorums.quorum(), *durability)?;
        let (started, nodes) =
            start(settings, &installed).await.with_context(|| format!("{kind} cannot be started"))?;
        let StartedPeer { servers, store, acknowledgement, settings } = started;
        let description = PeerDescription {
            name: installed.title().to_owned(),
            version: installed.version().to_owned(),
            acknowledgement,
            settings,
            servers: quorums.replicas().into(),
        };
        Ok(Self { servers, nodes, store, description })
    }

    /// What the store is, and what its acknowledgements mean.
    pub fn description(&self) -> &PeerDescription {
        &self.description
    }

    /// The process ids of the servers.
    pub fn process_ids(&self) -> Vec<u32> {
        self.node_ids().chain(self.servers.ids()).collect()
    }

    fn node_ids(&self) -> impl Iterator<Item = u32> {
        self.nodes
            .iter()
            .flat_map(|nodes| (1..=nodes.quorums().replicas()).filter_map(|node| nodes.process_id(node)))
    }

    /// The store as a target of the load generator. A call without an answer fails after `deadline`, with an
    /// unknown outcome.
    pub fn target(&self, deadline: Duration) -> PeerTarget {
        PeerTarget { store: self.store.clone(), deadline }
    }

    /// Ends all servers. Fails if a server had already ended, or if a process still runs afterwards.
    pub fn shut_down(mut self) -> anyhow::Result<()> {
        self.servers.check_running()?;
        self.servers.end()?;
        self.nodes.map_or(Ok(()), Cluster::shut_down)
    }
}

impl RunningSystem for PeerCluster {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        Generator::start(self.target(load.deadline), KeyPrefix::DEFAULT)
    }

    /// The servers, numbered from 1. Each is followed by its descendants, which have the same number.
    fn processes(&self) -> Vec<(u8, u32)> {
        let mut processes: Vec<_> = (1..=u8::MAX).zip(self.node_ids()).collect();
        // Quorate's proxy is numbered after the nodes behind it.
        let nodes = processes.len() as u8;
        processes.extend(self.servers.processes().into_iter().map(|(server, id)| (nodes + server, id)));
        processes
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().try_for_each(Cluster::check_running)?;
        self.servers.check_running()
    }

    #[cfg(feature = "redis")]
    fn restart(&mut self) -> Pending<'_, Duration> {
        Box::pin(async {
            match &self.store {
                Store::Redis(primary) => redis::restart(&mut self.servers, primary.address).await,
                #[cfg(any(feature = "postgres", feature = "etcd"))]
                _ => anyhow::bail!("the harness cannot restart {}", self.description.name),
            }
        })
    }

    fn describe(&self, run: &mut Run, _: &Environment) {
        run.peer = Some(self.description.clone());
        run.case.load.read_from = ReadFrom::Leader;
        // Every store leads from its first server, so that all have the same disk there.
        run.nodes.iter_mut().for_each(|node| node.leader = node.node == 1);
        if run.case.system == System::Peer(PeerKind::Postgres) {
            run.nodes.iter_mut().for_each(drop_inflated_disk_bytes);
        }
    }

    fn end(self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(async { self.shut_down() })
    }
}

/// Linux counts a whole folio of the page cache as written when a part of it is overwritten. With large folios,
/// that can be 30 times what PostgreSQL writes. As it writes whole pages, a true count is close to the bytes of
/// its write calls.
fn drop_inflated_disk_bytes(node: &mut Node) {
    if let Some(usage) = &mut node.usage
        && usage.storage_write_bytes > usage.write_call_bytes.map(|bytes| 2 * bytes)
    {
        (usage.storage_write_bytes, node.disk_bytes_per_write) = (None, None);
    }
}

async fn start(
    settings: &Settings,
    installed: &InstalledPeer,
) -> anyhow::Result<(StartedPeer, Option<Cluster>)> {
    let started: anyhow::Result<StartedPeer> = match settings.kind {
        #[cfg(feature = "redis")]
        PeerKind::Proxy => {
            return redis::proxy::start(settings, installed).await.map(|(proxy, nodes)| (proxy, Some(nodes)));
        }
        #[cfg(feature = "redis")]
        PeerKind::Redis => redis::start(settings, installed).await,
        #[cfg(feature = "postgres")]
        PeerKind::Postgres => postgres::start(settings, installed).await,
        #[cfg(feature = "etcd")]
        PeerKind::Etcd => etcd::start(settings, installed).await,
        #[cfg(not(all(feature = "redis", feature = "postgres", feature = "etcd")))]
        kind => Err(Unavailable::NotBuiltIn(kind).into()),
    };
    Ok((started?, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::sample;

    #[test]
    fn disk_bytes_far_above_the_written_pages_are_unknown() {
        for (counted, is_known) in [(9_000, true), (262_144, false)] {
            let mut node = sample::run(2).nodes.remove(0);
            let usage = node.usage.as_mut().unwrap();
            (usage.storage_write_bytes, usage.write_call_bytes) = (Some(counted), Some(8_192));
            drop_inflated_disk_bytes(&mut node);
            assert_eq!(node.disk_bytes_per_write.is_some(), is_known);
        }
    }
}
