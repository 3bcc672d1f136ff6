//! [`Builder`]: the settings of a client.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_tls::Owner;

use crate::api::address;
use crate::api::client::Core;
use crate::cluster::shared::Shared;
use crate::model::credentials::{AccessToken, Certificates, TlsFiles, TlsSource};
use crate::model::settings::{Settings, WhenFull};
use crate::runtime;
use crate::{Client, Consistency, Driver, Error, ReadFrom, SessionToken};

/// Sets up a [`Client`].
///
/// ```
/// # fn main() -> Result<(), quorate_client::Error> {
/// use std::time::Duration;
///
/// let (client, driver) = quorate_client::Client::builder()
///     .servers(["127.0.0.1:7401", "127.0.0.1:7402"])
///     .deadline(Duration::from_millis(500))
///     .build()?;
/// let executor = smol::LocalExecutor::new();
/// executor.spawn(driver).detach();
/// # drop(client);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    settings: Settings,
    deadline: Duration,
    consistency: Consistency,
    seen: SessionToken,
}

impl Client {
    /// Creates a client of the cluster that these servers (`HOST:PORT`) belong to. Its connections run on a
    /// background thread that all clients of the process share.
    ///
    /// The client does not connect before its first call. This function fails with [`Error::NoServers`] if
    /// the list is empty, and with [`Error::InvalidServer`] if an address can never be valid.
    pub fn connect(servers: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder().servers(servers).connect()
    }

    /// Like [`connect`](Self::connect), with the [environment variables](Builder::from_env) of the command line.
    pub fn from_env() -> Result<Self, Error> {
        Builder::from_env().connect()
    }

    /// Returns a builder, for settings other than the defaults.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            settings: Settings::default(),
            deadline: Duration::from_secs(2),
            consistency: Consistency::default(),
            seen: SessionToken::default(),
        }
    }
}

impl Builder {
    /// Returns a builder with the environment variables that the command line reads: `QUORATE_SERVERS` has the
    /// [`servers`](Self::servers), as in `a:7401,b:7401`, `QUORATE_TOKEN` the [`token`](Self::token), and
    /// `QUORATE_TLS` the directory for [`tls`](Self::tls). A variable that is empty or not set adds nothing.
    pub fn from_env() -> Self {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        let mut builder = Self::default().servers(text("QUORATE_SERVERS"));
        if let Some(token) = text("QUORATE_TOKEN") {
            builder = builder.token(token);
        }
        if let Some(directory) = variable("QUORATE_TLS") {
            builder = builder.tls(directory);
        }
        builder
    }

    /// Adds the addresses of some servers; any replicas of the cluster will do. An address has the form
    /// `HOST:PORT`, and an IPv6 address needs brackets. An item may list several addresses, with commas between
    /// them: `["a:7401,b:7401"]`. Spaces around an address are ignored.
    pub fn servers(mut self, servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.settings.servers.extend(servers.into_iter().map(Into::into));
        self
    }

    /// Whether session reads, local reads, watches and [`status`](Client::status) may go to replicas that are
    /// not listed in [`servers`](Self::servers), as may all reads with [`ReadFrom::Spread`]. Default: yes. The client finds the leader in any case.
    pub fn discover(mut self, discover: bool) -> Self {
        self.settings.is_discovery_enabled = discover;
        self
    }

    /// The name of the cluster. The client refuses servers of a cluster with another name. Default: any name
    /// is accepted.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.settings.cluster = name.into();
        self
    }

    /// The access token of the client's user, in the form `NAME.SECRET`, as `quorate users add` prints it.
    /// Spaces and line ends around it are ignored. Default: none. The client then has the permissions of the user
    /// whom its [certificate](Self::tls) names, or else those of the user `anonymous`.
    ///
    /// With [`tls`](Self::tls), the client sends the token to every server of the cluster. Without TLS, it
    /// sends the token only to servers on the same machine, and calls to other servers fail with an
    /// [`Error::Refused`] that says so. A call for which the user lacks the right fails with
    /// [`Reason::NotAllowed`](crate::Reason::NotAllowed), and the message names the right.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.settings.token = Some(AccessToken::new(&token.into()));
        self
    }

    /// Encrypts all connections with TLS 1.3, and checks that each server belongs to the cluster. The
    /// directory needs `authority.pem`, and a client that identifies itself by a certificate also needs
    /// `certificate.pem` and `key.pem`. `quorate-server certificates issue` makes these files. Default:
    /// nothing is encrypted.
    ///
    /// If the directory is missing, [`connect`](Self::connect) fails. The files are read again for each connection. If
    /// they are missing or wrong, calls end as [`Error::Unreachable`], with a reason that names the file and says what to
    /// change. If this crate was built without its feature `tls`, all calls end as [`Error::Unreachable`].
    pub fn tls(self, directory: impl Into<PathBuf>) -> Self {
        self.tls_of(directory.into(), Owner::Client)
    }

    pub(super) fn demand_users(mut self) -> Self {
        self.settings.demands_users = self.settings.token.is_some();
        self
    }

    pub(super) fn tls_of(mut self, directory: PathBuf, owner: Owner) -> Self {
        // Each connection reads the files again, and the application may change its working directory meanwhile.
        let directory = std::path::absolute(&directory).unwrap_or(directory);
        self.settings.tls = Some(Arc::new(TlsFiles::new(TlsSource::Directory(directory, owner))));
        self
    }

    pub(super) fn of_cluster(mut self, cluster: quorate_protocol::ClusterId) -> Self {
        self.settings.cluster_id = Some(cluster);
        self
    }

    /// Like [`tls`](Self::tls), with the contents of the files, for example from a store of secrets. If they are wrong,
    /// [`connect`](Self::connect) fails. For renewed certificates, make a new client.
    #[doc(alias = "pem")]
    pub fn certificates(mut self, certificates: Certificates) -> Self {
        self.settings.tls = Some(Arc::new(TlsFiles::new(TlsSource::Bytes(certificates))));
        self
    }

    /// How long a call may take, retries included. Default: 2 s. A call ends at most about 5 ms late.
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// How fresh reads are. Default: linearizable.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Which replicas answer reads. [`ReadFrom::Spread`] lets all of them share the reads, also linearizable ones.
    /// Default: [`ReadFrom::Nearest`].
    pub fn read_from(mut self, read_from: ReadFrom) -> Self {
        self.settings.read_from = read_from;
        self
    }

    /// Starts the client at a log position that another client has [exported](Client::session_token). Session
    /// reads of the new client see at least what the other client had seen.
    pub fn session_token(mut self, token: SessionToken) -> Self {
        self.seen = token;
        self
    }

    /// Whether the client sends a write again if no answer came, although the write may have happened.
    /// Default: yes. For this, the client opens a session, which makes sure that each write happens only
    /// once. This costs one more round trip before the first write. With `false`, a write without an answer
    /// ends as [`Error::OutcomeUnknown`].
    pub fn exactly_once(mut self, exactly_once: bool) -> Self {
        self.settings.exactly_once = exactly_once;
        self
    }

    /// How many calls, watches included, may be in flight on one connection. Default: 4096. The minimum is 1.
    /// If the server's limit is lower, that one applies.
    pub fn in_flight_max(mut self, calls: usize) -> Self {
        self.settings.in_flight_max = calls.max(1);
        self
    }

    /// What a call does when [`in_flight_max`](Self::in_flight_max) is reached. Default: it waits.
    pub fn when_full(mut self, when_full: WhenFull) -> Self {
        self.settings.when_full = when_full;
        self
    }

    /// The longest time that the client waits for a connection to one server before it dials that server again. Default:
    /// 1 s. After a fifth of this time, the client also dials the next server, and the silent one a second time. The
    /// pauses then double up to this time. A connection that succeeds later is still used, so a distant server needs only
    /// a long enough [`deadline`](Self::deadline).
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// The longest pause between two tries of a call, and between two attempts to connect to a server.
    /// Default: 200 ms.
    ///
    /// This setting exists only for measurements that have to notice at once when a cluster works again.
    /// Applications do not have it, because many clients with short pauses would disturb a cluster that
    /// recovers.
    #[cfg(feature = "load")]
    #[doc(hidden)]
    pub fn pause_max(mut self, pause: Duration) -> Self {
        self.settings.pause_max = pause;
        self
    }

    /// Sets the shortest pause before the client asks again which nodes the cluster has. The longest pause is
    /// twice as long. Default: 20 s. Also, at intervals of a quarter of `pause`, each watch checks whether
    /// its replica still applies entries.
    ///
    /// This setting exists only for tests, for which the default is too long.
    #[doc(hidden)]
    pub fn nodes_pause(mut self, pause: Duration) -> Self {
        self.settings.nodes_pause = pause;
        self
    }

    /// Sets the time between two probes of a server that the client avoids. Default: 5 s, which is too long for
    /// tests.
    #[doc(hidden)]
    pub fn probe_pause(mut self, pause: Duration) -> Self {
        self.settings.probe_pause = pause;
        self
    }

    /// Creates a client and its [`Driver`], the future that runs the client's connections. The caller has to
    /// run the driver, on any executor and any thread.
    ///
    /// The client does not connect before its first call.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NoServers`] if no server was given, with [`Error::InvalidServer`] if an address
    /// can never be valid, and with [`Error::Refused`] if the [token](Self::token) does not have the form
    /// `NAME.SECRET`. The reason is [`Tls`](crate::Reason::Tls) if the [directory of certificates](Self::tls) is
    /// missing, or the [certificates](Self::certificates) are wrong. Host names are not resolved yet.
    pub fn build(mut self) -> Result<(Client, Driver), Error> {
        self.settings.servers = address::all_checked(self.settings.servers)?;
        self.settings.token.as_ref().map_or(Ok(()), AccessToken::check)?;
        self.settings.tls.as_deref().map_or(Ok(()), TlsFiles::check)?;
        let (handle, driver) = Shared::start(self.settings);
        let client =
            Client { handle: Core::new(handle), deadline: self.deadline, consistency: self.consistency };
        client.see(self.seen);
        Ok((client, driver))
    }

    /// Creates a client whose connections run on a background thread. All such clients of the process share
    /// this thread. Nothing else runs on it, so the application's own work does not delay calls. Errors are
    /// those of [`build`](Self::build).
    ///
    /// # Panics
    ///
    /// Panics if the operating system cannot start the background thread.
    pub fn connect(self) -> Result<Client, Error> {
        let (client, driver) = self.build()?;
        runtime::spawn(driver);
        Ok(client)
    }
}
