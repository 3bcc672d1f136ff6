//! [`Settings`]: what all calls and connections of a client share.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::ClusterId;

use crate::model::credentials::{AccessToken, TlsFiles};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) servers: Vec<String>,
    pub(crate) is_discovery_enabled: bool,
    pub(crate) cluster: String,
    /// The cluster that the servers must belong to. If none is given, the client chooses one among theirs.
    pub(crate) cluster_id: Option<ClusterId>,
    /// Whether another cluster may take its place. Only a client without sessions and log positions can allow that.
    pub(crate) is_replaceable: bool,
    /// The access token that the client sends to each server to identify its user; none if it has no user.
    pub(crate) token: Option<AccessToken>,
    /// Whether the client takes a cluster without users only when all its addresses have answered. It needs a token.
    pub(crate) demands_users: bool,
    /// The certificates for connections with TLS. `None`: nothing is encrypted.
    pub(crate) tls: Option<Arc<TlsFiles>>,
    pub(crate) in_flight_max: usize,
    pub(crate) when_full: WhenFull,
    pub(crate) connect_timeout: Duration,
    /// The longest pause between two tries of a call, and between two attempts to connect to a server.
    pub(crate) pause_max: Duration,
    /// The client regularly asks which nodes the cluster has, and pauses for one to two times this long in
    /// between. This is also the shortest time between two requests for the leader's commit index, with which
    /// a watch that receives nothing finds out whether its replica lags behind.
    pub(crate) nodes_pause: Duration,
    /// The time between two probes of a server that the client avoids.
    pub(crate) probe_pause: Duration,
    pub(crate) exactly_once: bool,
    pub(crate) read_from: ReadFrom,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            is_discovery_enabled: true,
            cluster: String::new(),
            cluster_id: None,
            is_replaceable: false,
            token: None,
            demands_users: false,
            tls: None,
            in_flight_max: 4096,
            when_full: WhenFull::default(),
            connect_timeout: Duration::from_secs(1),
            pause_max: Duration::from_millis(200),
            nodes_pause: Duration::from_secs(20),
            probe_pause: Duration::from_secs(5),
            exactly_once: true,
            read_from: ReadFrom::default(),
        }
    }
}

/// Which replicas answer reads. This changes no guarantee.
///
/// Of the suitable replicas, the least busy one gets a read. While a client reads, it pings them twice a second in the
/// background. A replica that is stale, or much slower than the others, gets reads only if there is no better one.
///
/// If a replica hangs or cannot be reached, the reads that discover this are delayed. After that, the replica
/// gets no reads while another one can answer, until it has answered a probe of the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The leader answers linearizable reads. Session and local reads go to the nearest replica, and to those that
    /// are about equally near.
    #[default]
    Nearest,
    /// All replicas answer all kinds of reads. For a linearizable read, a follower or learner asks the leader how far
    /// it must have applied the log.
    Spread,
}

/// What a call does when the limit on calls in flight is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum WhenFull {
    /// The call waits until another call ends, but not longer than its deadline.
    #[default]
    Wait,
    /// The call fails at once with [`Error::InFlight`](crate::Error::InFlight).
    Refuse,
}

/// How fresh a read is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// The read sees every write that was committed before the read began. The leader answers, or with
    /// [`ReadFrom::Spread`] any replica.
    ///
    /// If it meets an expired key, the leader first removes that. With a full disk or fewer than n replicas, the read
    /// is then refused as a write would be. The other levels still work, and may show the key.
    #[default]
    Linearizable,
    /// The read sees what this client has written or read before, and never goes backwards, also across
    /// replicas and failovers. Any replica can answer. Writes acknowledged [below the
    /// quorum](crate::WriteCall::acks) are not included, because a failover may drop them. To see such a write
    /// anyway, give [its token](crate::Written::token) to [`Client::see`](crate::Client::see).
    Session,
    /// The read sees some committed state, possibly an old one. Any replica answers at once.
    Local,
}
