//! The other stores that a plan can name.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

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
    /// Quorate through `quorate redis`, with the client that loads Redis.
    #[serde(rename = "face")]
    Proxy,
}

impl PeerKind {
    /// All peers.
    pub const ALL: [Self; 4] = [Self::Redis, Self::Postgres, Self::Etcd, Self::Proxy];

    /// The name of the proxy in JSON and CSV.
    pub(crate) const STORED_PROXY: &str = "face";

    /// The store's name on the command line. Except for the proxy, it is also the name of its cargo feature.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Postgres => "postgres",
            Self::Etcd => "etcd",
            Self::Proxy => "proxy",
        }
    }

    /// The product's name.
    pub fn title(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Postgres => "PostgreSQL",
            Self::Etcd => "etcd",
            Self::Proxy => "Quorate's Redis proxy",
        }
    }

    /// Highest number of concurrent clients that the store accepts with the harness's settings.
    pub fn clients_max(self) -> u32 {
        match self {
            Self::Redis | Self::Etcd | Self::Proxy => 4_000,
            Self::Postgres => 500,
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
        Self::ALL.into_iter().find(|kind| kind.name() == text).ok_or_else(|| {
            format!("{text:?} is not a system that can be measured: write one of {}", names.join(", "))
        })
    }
}
