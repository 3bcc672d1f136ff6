//! A target whose calls are noted in a [`Journal`]. That costs time, so loads without faults do not use it.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use quorate_client::load::{CallError, Connection, Found, KeyPrefix, Target, Workload, key_number};
use quorate_protocol::Index;
use smol::LocalExecutor;

use super::Journal;

/// How many acknowledged writes a load remembers. A lost disk takes the latest writes, so older ones are not needed.
pub(crate) const ACKNOWLEDGED_MAX: usize = 1 << 24;

/// The acknowledged writes, the oldest first.
pub(crate) type Acknowledged = VecDeque<AcknowledgedWrite>;

/// Writes are ordered by their key, and then by their revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AcknowledgedWrite {
    /// The number of the key.
    pub(crate) key: u64,
    pub(crate) revision: Index,
    /// No two writes of a load have the same value.
    pub(crate) value_hash: u64,
}

impl AcknowledgedWrite {
    pub(crate) fn new(key: u64, revision: Index, value: &[u8]) -> Self {
        Self { key, revision, value_hash: Self::hash_of(value) }
    }

    pub(crate) fn hash_of(value: &[u8]) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(value);
        hasher.finish()
    }
}

/// Where a load notes its calls. Clones share the journal.
#[derive(Clone, Debug)]
pub(crate) struct Notes {
    journal: Arc<Mutex<Journal>>,
    write_prefix: Vec<u8>,
    /// None unless lost writes are to be counted. The record of a load has only the last write of each key.
    acknowledged: Option<(KeyPrefix, Arc<Mutex<Acknowledged>>)>,
}

impl Notes {
    pub(crate) fn new(journal: Journal) -> Self {
        Self { journal: Arc::new(Mutex::new(journal)), write_prefix: Vec::new(), acknowledged: None }
    }

    /// Also remembers each acknowledged write of a load whose keys have this prefix.
    pub(crate) fn with_acknowledged(self, prefix: KeyPrefix) -> Self {
        Self { acknowledged: Some((prefix, Arc::default())), ..self }
    }

    pub(crate) fn take_acknowledged(&self) -> Acknowledged {
        self.acknowledged.as_ref().map(|(_, writes)| std::mem::take(&mut *locked(writes))).unwrap_or_default()
    }

    fn acknowledge(&self, key: &[u8], revision: Index, value: &[u8]) {
        let Some((prefix, writes)) = &self.acknowledged else { return };
        let mut writes = locked(writes);
        if writes.len() == ACKNOWLEDGED_MAX {
            writes.pop_front();
        }
        writes.extend(key_number(prefix, key).map(|number| AcknowledgedWrite::new(number, revision, value)));
    }

    /// Returns notes for an additional load that shares this journal. That load prepends `write_prefix` to the keys
    /// that it writes, so that the data of the main load can still be verified.
    pub(crate) fn beside(&self, write_prefix: Vec<u8>) -> Self {
        Self { journal: self.journal.clone(), write_prefix, acknowledged: None }
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        locked(&self.journal)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic in any thread ends the harness")
}

/// Wraps a target or one of its connections, and records each call in the journal.
pub(super) struct Noted<T>(pub(super) T, pub(super) Notes);

impl<T: Target> Target for Noted<&T> {
    type Connection = Noted<T::Connection>;

    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<Self::Connection, CallError> {
        Ok(Noted(self.0.connect(number, executor).await?, self.1.clone()))
    }
}

impl<C: Connection> Connection for Noted<C> {
    async fn write(&self, key: &[u8], value: &[u8]) -> Result<Option<u64>, CallError> {
        self.write_due(key, value, Instant::now()).await
    }

    async fn write_due(&self, key: &[u8], value: &[u8], due: Instant) -> Result<Option<u64>, CallError> {
        self.1.journal().begin_call(true, Instant::now());
        let result = self.0.write_due(&[&self.1.write_prefix, key].concat(), value, due).await;
        if let Ok(Some(revision)) = result {
            self.1.acknowledge(key, revision, value);
        }
        self.1.journal().end_call(
            true,
            due,
            result.as_ref().err().map(|error| error.outcome),
            Instant::now(),
        );
        result
    }

    async fn read(&self, key: &[u8]) -> Result<(), CallError> {
        self.look_up(key, Instant::now()).await.map(drop)
    }

    async fn look_up(&self, key: &[u8], due: Instant) -> Result<Found, CallError> {
        self.1.journal().begin_call(false, Instant::now());
        let result = self.0.look_up(key, due).await;
        self.1.journal().end_call(
            false,
            due,
            result.as_ref().err().map(|error| error.outcome),
            Instant::now(),
        );
        result
    }

    async fn prepare(&self, workload: &Workload) -> Result<(), CallError> {
        self.0.prepare(workload).await
    }

    async fn finish(&self) {
        self.0.finish().await;
    }
}
