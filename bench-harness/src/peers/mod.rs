//! Runs other stores, called peers, to measure them in the same way as Quorate. The harness starts a peer on
//! this machine with the same number of servers. The load generator then puts the same load on it.
//!
//! A peer can be started only if this program was built with the peer's cargo feature, and if the peer is
//! installed. [`PeerKind::check`] says what is missing. An acknowledgement means something different in each
//! store, so a [`PeerDescription`] explains it. As everywhere in this project, a quorum includes the node
//! that takes the writes.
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
pub mod launcher;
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
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use quorate_protocol::{Durability, Quorums};
use serde::{Deserialize, Serialize};

use installed::InstalledPeer;
use servers::Servers;
use target::Store;
pub use target::{PeerConnection, PeerTarget};

/// Another store that can be measured in the same way as Quorate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerKind {
    /// Redis: a primary with asynchronous replicas. The command WAIT confirms that replicas have a write.
    Redis,
    /// PostgreSQL: streaming replication with quorum commit.
    Postgres,
    /// etcd: a Raft cluster, whose quorum is always a majority.
    Etcd,
}

impl PeerKind {
    /// All peers.
    pub const ALL: [Self; 3] = [Self::Redis, Self::Postgres, Self::Etcd];

    /// The store's name on the command line, which is also the name of its cargo feature.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Postgres => "postgres",
            Self::Etcd => "etcd",
        }
    }

    /// The product's name.
    pub fn title(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Postgres => "PostgreSQL",
            Self::Etcd => "etcd",
        }
    }

    /// Highest number of concurrent clients that the store accepts with the harness's settings.
    pub fn clients_max(self) -> u32 {
        match self {
            Self::Redis | Self::Etcd => 4_000,
            Self::Postgres => 500,
        }
    }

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
            Self::Redis => cfg!(feature = "redis"),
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
        }
    }

    /// The Debian package that contains the server.
    fn package(self) -> &'static str {
        match self {
            Self::Redis => "redis-server",
            Self::Postgres => "postgresql",
            Self::Etcd => "etcd-server",
        }
    }
}

impl fmt::Display for PeerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for PeerKind {
    type Err = String;

    /// Parses the name of a store. The error tells the user which names there are.
    fn from_str(text: &str) -> Result<Self, String> {
        let names = Self::ALL.map(Self::name);
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| {
            format!("{text:?} is not a system that can be measured: write one of {}", names.join(", "))
        })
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
            Self::NotBuiltIn(kind) => write!(f, "{kind} is not built in: build with --features {kind}"),
            Self::NotInstalled(kind) => {
                write!(f, "{} is not installed: apt-get install {}", kind.program(), kind.package())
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
    /// The harness's executable. It starts the servers so that they end with the harness: see [`launcher`].
    pub launcher: PathBuf,
    /// Number of servers (m) and quorum (n). The quorum includes the node that takes the writes.
    pub quorums: Quorums,
    /// Whether writes must be synced before they are acknowledged.
    pub durability: Durability,
    /// An empty directory for data and logs.
    pub directory: PathBuf,
}

impl Settings {
    /// The executable of this process, for the field `launcher`. The process must be the harness, as only the
    /// harness has the subcommand that starts the servers.
    pub fn this() -> anyhow::Result<PathBuf> {
        std::env::current_exe().context("the harness cannot find its own executable")
    }
}

/// What readers of a report have to know about a store to understand its results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerDescription {
    /// The product's name.
    pub name: String,
    /// The version that the servers report.
    pub version: String,
    /// What an acknowledged write survives, in one line. The line begins with a warning if replicas should
    /// sync a write before it is acknowledged, but the store cannot confirm that they did.
    pub acknowledgement: String,
    /// Settings that differ from the defaults, and settings whose defaults depend on the version.
    pub settings: Vec<String>,
    /// Number of servers.
    pub servers: usize,
}

/// Says which failures an acknowledged write survives, provided that a quorum of servers holds it and no
/// failover loses it.
fn survives(quorums: Quorums, durability: Durability) -> String {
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
    /// Starts a store and waits until all its servers take part in replication. If this future is dropped
    /// early, the servers end.
    pub async fn start(settings: &Settings) -> anyhow::Result<Self> {
        let Settings { kind, quorums, durability, .. } = settings;
        let installed = kind.installed(quorums.replicas(), quorums.quorum(), *durability)?;
        let started =
            start(settings, &installed).await.with_context(|| format!("{kind} cannot be started"))?;
        let StartedPeer { servers, store, acknowledgement, settings } = started;
        let description = PeerDescription {
            name: installed.title().to_owned(),
            version: installed.version().to_owned(),
            acknowledgement,
            settings,
            servers: servers.ids().len(),
        };
        Ok(Self { servers, store, description })
    }

    /// What the store is, and what its acknowledgements mean.
    pub fn description(&self) -> &PeerDescription {
        &self.description
    }

    /// The process ids of the servers.
    pub fn process_ids(&self) -> Vec<u32> {
        self.servers.ids()
    }

    /// The process ids of the servers and of all their running descendants. Children that have ended are not
    /// needed, as the kernel adds their processor time to that of their server.
    pub fn processes(&self) -> Vec<u32> {
        self.servers.ids_with_children()
    }

    /// Fails if a server has ended. The error shows the last lines of that server's log.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        self.servers.check_running()
    }

    /// The store as a target of the load generator. A call without an answer fails after `deadline`, with an
    /// unknown outcome.
    pub fn target(&self, deadline: Duration) -> PeerTarget {
        PeerTarget { store: self.store.clone(), deadline }
    }

    /// Ends all servers. Fails if a server had already ended, or if a process still runs afterwards.
    pub fn shut_down(mut self) -> anyhow::Result<()> {
        self.servers.check_running()?;
        self.servers.end()
    }
}

async fn start(settings: &Settings, installed: &InstalledPeer) -> anyhow::Result<StartedPeer> {
    match settings.kind {
        #[cfg(feature = "redis")]
        PeerKind::Redis => redis::start(settings, installed).await,
        #[cfg(feature = "postgres")]
        PeerKind::Postgres => postgres::start(settings, installed).await,
        #[cfg(feature = "etcd")]
        PeerKind::Etcd => etcd::start(settings, installed).await,
        #[cfg(not(all(feature = "redis", feature = "postgres", feature = "etcd")))]
        kind => Err(Unavailable::NotBuiltIn(kind).into()),
    }
}
