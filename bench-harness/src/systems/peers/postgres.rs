//! PostgreSQL: a primary and its standbys, with quorum commit.
//!
//! The primary is server 1. With `synchronous_standby_names = ANY n-1 (…)`, each commit waits for n-1
//! standbys. PostgreSQL refuses to run as root, so a harness that runs as root starts it as the user
//! `postgres`.
//!
//! Client connections run on the thread of the load generator.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use futures_lite::FutureExt;
use futures_lite::future::{try_zip, yield_now};
use quorate_client::load::CallError;
use quorate_protocol::{Durability, Quorums};
use rustix::process::{Signal, geteuid};
use smol::{LocalExecutor, Task};
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Config, Error, NoTls, Statement};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use super::calls::{refused, timed_out, unknown};
use super::deadline::Deadlines;
use super::installed::InstalledPeer;
use super::servers::{ProcessSettings, Servers};
use super::stream::Stream;
use super::target::Store;
use super::{PeerKind, Settings, StartedPeer, survives};
use crate::systems::launcher::User;

/// The operating system's user that runs the servers if the harness is root. Debian's package creates this
/// user.
const SYSTEM_USER: &str = "postgres";

/// The database role that clients use.
const ROLE: &str = "postgres";

/// If the code of an error begins with these characters, the server has ended the connection, and the outcome
/// of the call is unknown.
const OPERATOR_INTERVENTION: &str = "57P";

/// Connections that the primary accepts in addition to those of the load generator: for preparing the
/// servers, and for the standbys.
const CONNECTIONS_SPARE: u32 = 20;

const CREATE: &str = "create table store (key bytea primary key, value bytea not null)";
const UPSERT: &str =
    "insert into store values ($1, $2) on conflict (key) do update set value = excluded.value";
const SELECT: &str = "select value from store where key = $1";

/// An SQL query that counts the standbys that receive the primary's log. If its parameter $1 is false, it
/// counts only standbys that a commit can wait for, and leaves out asynchronous ones.
const STREAMING: &str = "select count(*) from pg_stat_replication \
                         where state = 'streaming' and (sync_state = 'quorum' or $1)";

/// The server that takes the writes.
#[derive(Clone, Debug)]
pub(super) struct Primary {
    address: SocketAddr,
}

/// Starts the primary, then standbys with copies of its data. Waits until all standbys receive the primary's
/// log.
pub(super) async fn start(settings: &Settings, installed: &InstalledPeer) -> anyhow::Result<StartedPeer> {
    let process_settings = ProcessSettings {
        launcher: settings.launcher.clone(),
        end: Signal::QUIT,
        user: user(geteuid().is_root())?,
    };
    let replicas = settings.quorums.replicas();
    let mut servers = Servers::prepare(process_settings, replicas, &settings.data_dirs)?;
    let common = common_settings(settings.quorums, settings.durability);
    let address = servers.client_address(1);

    let initdb = ["--pgdata=.", "--auth=trust", "--encoding=UTF8", "--no-locale", "--username", ROLE];
    servers.run_tool(1, &installed.beside("initdb"), &initdb.map(str::to_owned)).await.context(
        "PostgreSQL's data cannot be prepared; if the harness runs as root, the user \"postgres\" must have \
         access to --data-dir",
    )?;
    start_server(&mut servers, 1, installed, &common)?;
    servers.wait_until(async || create_table(address).await).await?;
    for number in 2..=replicas {
        servers.run_tool(number, &installed.beside("pg_basebackup"), &basebackup(address, number)).await?;
        start_server(&mut servers, number, installed, &common)?;
    }
    let quorums = settings.quorums;
    servers.wait_until(async || standbys_stream(address, quorums).await).await?;
    let checksums = data_checksums(address).await.map_err(anyhow::Error::msg)?;
    let reported = common.iter().cloned().chain([("data_checksums", checksums)]);
    Ok(StartedPeer {
        servers,
        store: Store::Postgres(Primary { address }),
        acknowledgement: acknowledgement(quorums, settings.durability),
        settings: reported.map(|(name, value)| format!("{name} = {value:?}")).collect(),
    })
}

/// The operating system's user that runs PostgreSQL. None if it is the user of the harness.
fn user(is_root: bool) -> anyhow::Result<Option<User>> {
    if !is_root {
        return Ok(None);
    }
    let user = User::named(SYSTEM_USER).with_context(|| {
        format!(
            "PostgreSQL refuses to run as root, and there is no user \"{SYSTEM_USER}\": run the harness as \
             another user"
        )
    })?;
    Ok(Some(user))
}

fn start_server(
    servers: &mut Servers,
    number: u8,
    installed: &InstalledPeer,
    common: &[(&str, String)],
) -> anyhow::Result<()> {
    let address = servers.client_address(number);
    let own = [
        ("listen_addresses", address.ip().to_string()),
        ("port", address.port().to_string()),
        ("unix_socket_directories", String::new()),
    ];
    let mut arguments = vec!["-D".to_owned(), ".".to_owned()];
    for (name, value) in own.iter().chain(common) {
        arguments.extend(["-c".to_owned(), format!("{name}={value}")]);
    }
    servers.start(number, installed.program(), &arguments)
}

/// Arguments for `pg_basebackup`, which copies the primary's data into a server's directory. The server then
/// starts as a standby.
fn basebackup(primary: SocketAddr, number: u8) -> [String; 5] {
    let (host, port) = (primary.ip(), primary.port());
    let name = standby_name(number);
    [
        format!("--dbname=host={host} port={port} user={ROLE} application_name={name}"),
        "--pgdata=.".to_owned(),
        "--checkpoint=fast".to_owned(),
        "--wal-method=stream".to_owned(),
        "--write-recovery-conf".to_owned(),
    ]
}

fn standby_name(number: u8) -> String {
    format!("node_{number}")
}

/// Settings that differ from PostgreSQL's defaults.
fn common_settings(quorums: Quorums, durability: Durability) -> Vec<(&'static str, String)> {
    let fsync = match durability {
        Durability::Fsync => "on",
        Durability::Os => "off",
    };
    let connections = PeerKind::Postgres.clients_max() + CONNECTIONS_SPARE;
    vec![
        ("synchronous_standby_names", standby_names(quorums)),
        ("synchronous_commit", "on".to_owned()),
        ("fsync", fsync.to_owned()),
        ("shared_buffers", "512MB".to_owned()),
        ("max_connections", connections.to_string()),
    ]
}

fn standby_names(quorums: Quorums) -> String {
    match quorums.quorum() - 1 {
        0 => String::new(),
        standbys => {
            let names: Vec<_> = (2..=quorums.replicas()).map(standby_name).collect();
            format!("ANY {standbys} ({})", names.join(", "))
        }
    }
}

fn acknowledgement(quorums: Quorums, durability: Durability) -> String {
    let failover = match quorums.quorum() {
        1 => "A failover may lose it.",
        _ => {
            "Failover is left to other programs. It keeps the write if they promote the standby with the \
             longest log."
        }
    };
    let damage = match durability {
        Durability::Fsync => "",
        Durability::Os => " With fsync = off, a power cut may damage all data.",
    };
    format!("An acknowledged write survives {}. {failover}{damage}", survives(quorums, durability))
}

/// Creates the table. The commit waits for no standby, as none is running yet.
async fn create_table(primary: SocketAddr) -> Result<(), String> {
    let script = format!("set synchronous_commit = local; drop table if exists store; {CREATE}");
    with_client(primary, async |client| client.batch_execute(&script).await).await
}

/// Checks that all standbys receive the primary's log. The error says how many do.
async fn standbys_stream(primary: SocketAddr, quorums: Quorums) -> Result<(), String> {
    let any = quorums.quorum() == 1;
    let row = with_client(primary, async |client| client.query_one(STREAMING, &[&any]).await).await?;
    let (streaming, standbys) = (row.get::<_, i64>(0), i64::from(quorums.replicas() - 1));
    if streaming == standbys {
        return Ok(());
    }
    Err(format!("{streaming} of {standbys} standbys follow the primary"))
}

/// Whether PostgreSQL keeps checksums of its data, which take time: "on" or "off". Since PostgreSQL 18, they
/// are on by default.
async fn data_checksums(primary: SocketAddr) -> Result<String, String> {
    let row = with_client(primary, async |client| client.query_one("show data_checksums", &[]).await).await?;
    Ok(row.get(0))
}

/// Opens a connection, runs `work` with it, and closes it.
async fn with_client<T>(
    primary: SocketAddr,
    work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
) -> Result<T, String> {
    let (client, driver) = connect(primary).await.map_err(|error| error.reason)?;
    let driver = async {
        // An error of the connection is ignored here, as it makes `work` fail too.
        let _ = driver.await;
        pending().await
    };
    work(&client).or(driver).await.map_err(|error| words(&error))
}

/// Connects. Returns a client, and the future that sends and receives for it.
async fn connect(address: SocketAddr) -> Result<(Client, Driver), CallError> {
    let stream = Stream::connect(address).await.map_err(|error| refused(format!("{address}: {error}")))?;
    let mut config = Config::new();
    config.user(ROLE).dbname(ROLE);
    config.connect_raw(stream.compat(), NoTls).await.map_err(|error| refused(words(&error)))
}

type Driver = tokio_postgres::Connection<Compat<Stream>, NoTlsStream>;

/// A connection to PostgreSQL, shared by several concurrent callers. The server handles their calls in order,
/// each as a transaction of its own.
pub(super) struct Connection {
    client: Client,
    upsert: Statement,
    select: Statement,
    deadlines: Deadlines,
    /// The task that sends and receives for this connection.
    _driver: Task<()>,
}

impl Connection {
    /// Connects and prepares the SQL statements. A call without an answer fails after `deadline`.
    pub(super) async fn open(
        primary: &Primary,
        deadline: Duration,
        executor: &LocalExecutor<'static>,
    ) -> Result<Self, CallError> {
        let deadlines = Deadlines::new(deadline, executor);
        let (client, driver) = deadlines.bound(connect(primary.address)).await.ok_or_else(timed_out)??;
        let driver = executor.spawn(async move {
            // An error of the connection is ignored here, as it makes the calls fail too.
            let _ = driver.await;
        });
        let prepared = deadlines.bound(try_zip(client.prepare(UPSERT), client.prepare(SELECT))).await;
        let (upsert, select) = prepared.ok_or_else(timed_out)?.map_err(|error| failure(&error))?;
        Ok(Self { client, upsert, select, deadlines, _driver: driver })
    }

    /// Sets a key.
    pub(super) async fn write(&self, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        self.call(self.client.execute(&self.upsert, &[&key, &value])).await.map(drop)
    }

    /// Reads the value of a key. None if the key is absent.
    pub(super) async fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        let row = self.call(self.client.query_opt(&self.select, &[&key])).await?;
        Ok(row.map(|row| row.get(0)))
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, CallError> {
        if self.client.is_closed() {
            // On a closed connection the call fails at once, so yield to the executor. Otherwise a client
            // that retries in a loop would keep other tasks from running.
            yield_now().await;
        }
        self.deadlines.bound(call).await.ok_or_else(timed_out)?.map_err(|error| failure(&error))
    }
}

/// Tells whether a failed call was certainly not carried out, or may have been. If the server reports an
/// error, it has undone the transaction. The outcome is unknown only if the connection ended.
fn failure(error: &Error) -> CallError {
    match error.code() {
        Some(code) if !code.code().starts_with(OPERATOR_INTERVENTION) => refused(words(error)),
        _ => unknown(words(error)),
    }
}

/// The error with its cause.
fn words(error: &Error) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_standbys_are_waited_for_as_the_quorum_has_beside_the_primary() {
        let names = |replicas, quorum| standby_names(Quorums::new(replicas, quorum).unwrap());
        assert_eq!(names(3, 1), "");
        assert_eq!(names(3, 2), "ANY 1 (node_2, node_3)");
        assert_eq!(names(3, 3), "ANY 2 (node_2, node_3)");
    }

    #[test]
    fn people_are_told_what_an_acknowledged_write_survives() {
        let told = |quorum, durability| acknowledgement(Quorums::new(3, quorum).unwrap(), durability);
        assert_eq!(
            told(2, Durability::Fsync),
            "An acknowledged write survives a power cut, and the loss of any 1 of 3 servers. Failover is left to \
             other programs. It keeps the write if they promote the standby with the longest log."
        );
        assert!(told(1, Durability::Fsync).ends_with("A failover may lose it."));
        assert!(told(2, Durability::Os).contains("but not a power cut of all servers"));
    }

    #[test]
    fn only_root_needs_another_user() {
        assert_eq!(user(false).unwrap(), None);
    }
}
