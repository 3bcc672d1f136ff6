//! The load of a replication model: one client in each site, which adds its calls to the history.

use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_client::leaderless::{Leaderless, Mode};
use quorate_client::load::{self, CallError, Connection, Failed, Target, Workload};
use quorate_client::{Client, Error, ErrorKind, internal};
use smol::LocalExecutor;

use super::history::{Acknowledged, Call, write_id};
use super::{Shared, lock};
use crate::model::plan::{Replication, ReplicationModel, SITES};

pub(super) struct Clients {
    pub(super) replication: Replication,
    /// For each site, the addresses at which it reaches the nodes.
    pub(super) routes: Vec<Vec<String>>,
    pub(super) deadline: Duration,
    pub(super) history: Shared,
}

pub(super) struct SiteClient {
    site: u8,
    store: Store,
    history: Shared,
}

enum Store {
    /// The one cluster, whose revisions order all writes.
    Cluster(Client),
    /// The node in the client's own site.
    Local(Client),
    Leaderless(Leaderless),
}

impl Target for Clients {
    type Connection = SiteClient;

    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<SiteClient, CallError> {
        let (Replication { name, clock_skew }, site) = (self.replication, number as u8 + 1);
        let nodes = &self.routes[number as usize];
        let client = |servers: &[String]| {
            let (client, driver) = Client::builder().servers(servers).deadline(self.deadline).build()?;
            executor.spawn(driver).detach();
            Ok::<_, Error>(client)
        };
        let leaderless = |mode| {
            let (members, quorum) = (nodes.chunks(1).map(client), name.quorum().into());
            let store = Leaderless::new(members.collect::<Result<_, _>>()?, quorum, quorum, mode)?;
            let late_us = if site == SITES { clock_skew.as_micros() as i64 } else { 0 };
            Ok(Store::Leaderless(store.clock_offset(-late_us)))
        };
        let store = match name {
            ReplicationModel::Leader => client(nodes).map(Store::Cluster),
            ReplicationModel::Unshared | ReplicationModel::MultiLeader => {
                client(&nodes[number as usize..][..1]).map(Store::Local)
            }
            ReplicationModel::Leaderless => leaderless(Mode::OneRound),
            ReplicationModel::Abd => leaderless(Mode::TwoRounds),
        };
        Ok(SiteClient { site, store: store.map_err(failed)?, history: self.history.clone() })
    }
}

impl SiteClient {
    fn ended<T>(&self, key: &[u8], began: Instant, result: T) -> Call<T> {
        Call { site: self.site, key: key.to_vec(), began, ended: Instant::now(), result }
    }
}

impl Connection for SiteClient {
    async fn prepare(&self, workload: &Workload) -> Result<(), CallError> {
        let key = load::key(&workload.key_prefix, 0);
        let prepared = match &self.store {
            Store::Cluster(client) | Store::Local(client) => {
                internal::open_session(client.set(&*key, b"")).await
            }
            Store::Leaderless(store) => store.get(&*key).await.map(drop),
        };
        prepared.map_err(failed)
    }

    async fn write(&self, key: &[u8], value: &[u8]) -> Result<Option<u64>, CallError> {
        let (began, id) = (Instant::now(), write_id(value));
        let result = match &self.store {
            Store::Cluster(client) | Store::Local(client) => client.set(key, value).await.map(|written| {
                let rank = matches!(self.store, Store::Cluster(_)).then(|| (written.revision(), 0));
                Acknowledged { id, copies: written.receipt.holders.len(), rank }
            }),
            Store::Leaderless(store) => store.set(key, value).await.map(|stored| Acknowledged {
                id,
                copies: stored.copies,
                rank: Some((stored.stamp.time, stored.stamp.writer)),
            }),
        };
        let mut history = lock(&self.history);
        let result = result.inspect_err(|_| history.failed_writes.push(self.ended(key, began, ())));
        history.writes.push(self.ended(key, began, result.map_err(failed)?));
        Ok(None)
    }

    async fn read(&self, key: &[u8]) -> Result<(), CallError> {
        let began = Instant::now();
        let value = match &self.store {
            Store::Cluster(client) | Store::Local(client) => {
                client.get(key).await.map(|found| found.value.map(|versioned| versioned.value))
            }
            Store::Leaderless(store) => store.get(key).await.map(|found| found.value),
        };
        let found = value.map_err(failed)?.as_deref().map(write_id);
        lock(&self.history).reads.push(self.ended(key, began, found));
        Ok(())
    }
}

fn failed(error: Error) -> CallError {
    let outcome = if error.kind() == ErrorKind::OutcomeUnknown { Failed::Unknown } else { Failed::Refused };
    CallError { outcome, reason: error.to_string() }
}
