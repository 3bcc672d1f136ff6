//! Lets the load generator write to another store and read from it, in the same way as with Quorate.

use std::rc::Rc;
use std::time::Duration;

use quorate_client::load::{self, CallError};
use smol::LocalExecutor;

#[cfg(feature = "etcd")]
use super::etcd;
#[cfg(feature = "postgres")]
use super::postgres;
#[cfg(feature = "redis")]
use super::redis;

/// The running store, with the address and other data that are needed to connect to it.
#[derive(Clone, Debug)]
pub(super) enum Store {
    #[cfg(feature = "redis")]
    Redis(redis::Primary),
    #[cfg(feature = "postgres")]
    Postgres(postgres::Primary),
    #[cfg(feature = "etcd")]
    Etcd(etcd::Leader),
}

/// A running store, other than Quorate, as a target of the load generator. Unlike Quorate, it does not return
/// a revision (a position in the log) for a write. Revisions serve only to find lost writes, and the harness
/// does not check other stores for lost writes.
#[derive(Clone, Debug)]
pub struct PeerTarget {
    pub(super) store: Store,
    pub(super) deadline: Duration,
}

/// A client's connection to another store. A lost connection is not opened again: later calls are refused
/// with the reason of the loss.
pub struct PeerConnection(Kind);

enum Kind {
    #[cfg(feature = "redis")]
    Redis(redis::Connection),
    #[cfg(feature = "postgres")]
    Postgres(postgres::Connection),
    #[cfg(feature = "etcd")]
    Etcd(Box<etcd::Connection>),
}

impl load::Target for PeerTarget {
    type Connection = PeerConnection;

    async fn connect(
        &self,
        _number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<PeerConnection, CallError> {
        let deadline = self.deadline;
        let kind = match self.store {
            #[cfg(feature = "redis")]
            Store::Redis(ref primary) => {
                Kind::Redis(redis::Connection::open(primary, deadline, executor).await?)
            }
            #[cfg(feature = "postgres")]
            Store::Postgres(ref primary) => {
                Kind::Postgres(postgres::Connection::open(primary, deadline, executor).await?)
            }
            #[cfg(feature = "etcd")]
            Store::Etcd(ref leader) => {
                Kind::Etcd(Box::new(etcd::Connection::open(leader, deadline, executor).await?))
            }
        };
        Ok(PeerConnection(kind))
    }
}

impl PeerConnection {
    /// Reads the value of a key from the node that takes the writes. None if the key is absent.
    pub async fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        match self.0 {
            #[cfg(feature = "redis")]
            Kind::Redis(ref connection) => connection.read(key).await,
            #[cfg(feature = "postgres")]
            Kind::Postgres(ref connection) => connection.read(key).await,
            #[cfg(feature = "etcd")]
            Kind::Etcd(ref connection) => connection.read(key).await,
        }
    }
}

impl load::Connection for PeerConnection {
    async fn write(&self, key: &[u8], value: &[u8]) -> Result<Option<u64>, CallError> {
        match self.0 {
            #[cfg(feature = "redis")]
            Kind::Redis(ref connection) => connection.write(key, value).await?,
            #[cfg(feature = "postgres")]
            Kind::Postgres(ref connection) => connection.write(key, value).await?,
            #[cfg(feature = "etcd")]
            Kind::Etcd(ref connection) => connection.write(key, value).await?,
        }
        Ok(None)
    }

    async fn read(&self, key: &[u8]) -> Result<(), CallError> {
        self.value(key).await.map(drop)
    }

    async fn find(&self, key: &[u8]) -> Result<bool, CallError> {
        self.value(key).await.map(|value| value.is_some())
    }
}
