//! etcd: a Raft cluster that acknowledges a write when a majority has synced it.
//!
//! Each client has its own connection to the leader, so no server forwards calls.
//!
//! etcd's client library needs the async runtime tokio. So connections to etcd run on tokio's threads, and
//! not on the thread of the load generator.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use etcd_client::{Client, Error, KvClient};
use quorate_client::load::CallError;
use quorate_protocol::{Durability, Quorums};
use rustix::process::Signal;
use smol::LocalExecutor;
use tokio::runtime::{Builder, Runtime};

use super::calls::{refused, timed_out, unknown};
use super::deadline::Deadlines;
use super::installed::InstalledPeer;
use super::servers::{ProcessSettings, Servers};
use super::target::Store;
use super::{Settings, StartedPeer, survives};

/// Number of threads that tokio uses for all connections.
const CLIENT_THREADS: usize = 2;

/// Settings that differ from etcd's defaults. etcd keeps old values of keys, so the database could exceed its
/// default size limit, and etcd would refuse writes. The setting raises this limit to the highest value that
/// etcd recommends.
const COMMON_SETTINGS: [(&str, &str); 1] = [("quota-backend-bytes", "8589934592")];

/// gRPC's status code for an invalid call.
const INVALID_ARGUMENT: i32 = 3;

/// gRPC's status code for a call that etcd refuses for lack of space. Such a call never enters the Raft log.
const RESOURCE_EXHAUSTED: i32 = 8;

/// The server that takes the writes.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    address: SocketAddr,
    runtime: Arc<Runtime>,
}

/// Starts the servers and waits until all of them follow the first.
pub(super) async fn start(settings: &Settings, installed: &InstalledPeer) -> anyhow::Result<StartedPeer> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(CLIENT_THREADS)
        .thread_name("etcd-client")
        .enable_all()
        .build()
        .context("the threads of etcd's client cannot be started")?;
    let process_settings =
        ProcessSettings { launcher: settings.launcher.clone(), end: Signal::KILL, user: None };
    let replicas = settings.quorums.replicas();
    let mut servers = Servers::prepare(process_settings, replicas, &settings.data_dirs)?;
    for number in 1..=replicas {
        let arguments = arguments(&servers, number, replicas);
        servers.start(number, installed.program(), &arguments)?;
    }
    let addresses: Vec<_> = (1..=replicas).map(|number| servers.client_address(number)).collect();
    servers.wait_until(async || follow_first(&runtime, addresses.clone()).await).await?;
    let address = addresses[0];
    Ok(StartedPeer {
        servers,
        store: Store::Etcd(Leader { address, runtime: Arc::new(runtime) }),
        acknowledgement: acknowledgement(settings.quorums),
        settings: COMMON_SETTINGS.map(|(name, value)| format!("{name} {value}")).into(),
    })
}

fn arguments(servers: &Servers, number: u8, replicas: u8) -> Vec<String> {
    let url = |address: SocketAddr| format!("http://{address}");
    let name = |number: u8| format!("node-{number}");
    let members =
        (1..=replicas).map(|number| format!("{}={}", name(number), url(servers.peer_address(number))));
    let (client, peer) = (url(servers.client_address(number)), url(servers.peer_address(number)));
    let own = [
        ("name", name(number)),
        ("data-dir", servers.data_directory(number).display().to_string()),
        ("initial-cluster", members.collect::<Vec<_>>().join(",")),
        ("initial-cluster-state", "new".to_owned()),
        ("listen-client-urls", client.clone()),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
    ];
    let common = COMMON_SETTINGS.map(|(name, value)| (name, value.to_owned()));
    own.into_iter().chain(common).flat_map(|(name, value)| [format!("--{name}"), value]).collect()
}

fn acknowledgement(quorums: Quorums) -> String {
    // etcd acknowledges a write only after it has synced the write.
    format!(
        "An acknowledged write survives {}. Every failover keeps it.",
        survives(quorums, Durability::Fsync)
    )
}

/// Succeeds if all servers follow the first. If they follow another, asks that one to hand over. The error says what
/// is missing.
async fn follow_first(runtime: &Runtime, addresses: Vec<SocketAddr>) -> Result<(), String> {
    let search = runtime.spawn(async move {
        let mut first = None;
        let mut all_follow = true;
        for address in addresses {
            let mut client = connect(address).await?;
            let status = client.status().await?;
            let Some(own) = status.header().map(|header| header.member_id()) else { return Ok(false) };
            let first = *first.get_or_insert(own);
            all_follow &= status.leader() == first;
            if own == status.leader() && own != first {
                client.move_leader(first).await?;
            }
        }
        Ok(all_follow)
    });
    match search.await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err("not all servers follow the first".to_owned()),
        Ok(Err(error)) => Err(words(&error)),
        Err(error) => Err(error.to_string()),
    }
}

async fn connect(address: SocketAddr) -> Result<Client, Error> {
    Client::connect([format!("http://{address}")], None).await
}

/// A connection to etcd, shared by several concurrent callers.
pub(super) struct Connection {
    client: KvClient,
    deadlines: Deadlines,
    /// The runtime whose threads send and receive for this connection.
    _runtime: Arc<Runtime>,
}

impl Connection {
    /// Connects to the leader. A call without an answer fails after `deadline`.
    pub(super) async fn open(
        leader: &Leader,
        deadline: Duration,
        executor: &LocalExecutor<'static>,
    ) -> Result<Self, CallError> {
        let deadlines = Deadlines::new(deadline, executor);
        let connecting = leader.runtime.spawn(connect(leader.address));
        let connected = deadlines.bound(connecting).await.ok_or_else(timed_out)?;
        let client = connected
            .map_err(|error| refused(error.to_string()))?
            .map_err(|error| refused(words(&error)))?
            .kv_client();
        Ok(Self { client, deadlines, _runtime: leader.runtime.clone() })
    }

    /// Sets a key.
    pub(super) async fn write(&self, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        let mut client = self.client.clone();
        self.call(client.put(key, value, None)).await.map(drop)
    }

    /// Reads the value of a key. None if the key is absent.
    pub(super) async fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        let mut client = self.client.clone();
        let mut found = self.call(client.get(key, None)).await?.take_kvs();
        Ok(found.pop().map(|pair| pair.into_key_value().1))
    }

    async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, CallError> {
        self.deadlines.bound(call).await.ok_or_else(timed_out)?.map_err(|error| failure(&error))
    }
}

/// Tells whether a call that failed was certainly not carried out, or may have been.
fn failure(error: &Error) -> CallError {
    match error {
        Error::GRpcStatus(status) if is_refusal(status.code() as i32) => refused(words(error)),
        _ => unknown(words(error)),
    }
}

fn is_refusal(code: i32) -> bool {
    [INVALID_ARGUMENT, RESOURCE_EXHAUSTED].contains(&code)
}

/// The error's text without the parts that differ from call to call, so that equal errors can be counted.
fn words(error: &Error) -> String {
    match error {
        Error::GRpcStatus(status) => format!("{}: {}", status.code().description(), status.message()),
        _ => error.to_string(),
    }
}
