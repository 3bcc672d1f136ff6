//! The keys of a prefix, which share a fixed amount of memory. They wait in a queue for their next change.

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use quorate_client::Client;

use super::caller::Caller;
use super::model::{Deadline, Record, check_scan};

const BATCH_KEYS_MAX: usize = 256;

/// A batch ends with the record that reaches this size, and no value is larger. So it stays below 2 MiB.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// For the pace, a key counts as at least this many bytes, as small keys are much work.
const PACE_BYTES_MIN: usize = 4 << 10;

#[derive(Clone)]
pub(super) struct Population {
    prefix: &'static str,
    queue: VecDeque<Record>,
    /// The memory of the records in the queue. It exceeds the budget by one record at most.
    bytes: usize,
    budget_bytes: usize,
}

impl Population {
    pub(super) fn new(prefix: &'static str, budget_bytes: usize) -> Self {
        Self { prefix, queue: VecDeque::new(), bytes: 0, budget_bytes }
    }

    pub(super) fn keys(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < self.budget_bytes
    }

    /// Makes the order of changes differ from that of the allocations.
    pub(super) fn shuffle(&mut self, rng: &mut Rng) {
        rng.shuffle(self.queue.make_contiguous());
    }

    /// Takes a batch from the front of the queue.
    pub(super) fn take(&mut self, caller: &Caller<'_>) -> Vec<Record> {
        let batch = batch(batch_bytes(caller), || self.queue.pop_front());
        self.bytes -= batch.iter().map(Record::memory_bytes).sum::<usize>();
        batch
    }

    pub(super) fn put(&mut self, batch: Vec<Record>) {
        self.bytes += batch.iter().map(Record::memory_bytes).sum::<usize>();
        self.queue.extend(batch);
    }

    /// Makes a batch of new records with values of about `size` bytes. It is empty if there is no room.
    pub(super) fn invent(
        &self,
        caller: &mut Caller<'_>,
        size: usize,
        deadline: Option<Deadline>,
    ) -> Vec<Record> {
        let (bytes_max, rng) = (batch_bytes(caller), &mut caller.rng);
        batch(bytes_max.min(self.budget_bytes.saturating_sub(self.bytes)), || {
            let key = format!("{}{:016x}", self.prefix, rng.u64(..));
            Some(Record::random(key, rng.usize(size / 2..size * 3 / 2).min(bytes_max), deadline, rng))
        })
    }

    /// Writes new records until the budget is used.
    pub(super) fn fill(
        &mut self,
        caller: &mut Caller<'_>,
        size: usize,
        deadline: Option<Deadline>,
    ) -> Result<()> {
        while self.has_room() {
            let batch = self.invent(caller, size, deadline);
            caller.set(&batch)?;
            self.put(batch);
        }
        Ok(())
    }

    pub(super) fn audit(&self, replica: &Client) -> Result<()> {
        check_scan(replica, self.prefix, &self.queue)
    }
}

/// Sleeps until the work on a batch has taken as long as the rate demands. Lost time is not made up.
pub(super) fn pace(began: Instant, batch: &[Record], bytes_per_second: u64) {
    let bytes: usize = batch.iter().map(|record| record.value.len().max(PACE_BYTES_MIN)).sum();
    let time = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
    thread::sleep(time.saturating_sub(began.elapsed()));
}

/// A leader counts the writes under way as new keys, so they must be a small part of its limit.
fn batch_bytes(caller: &Caller<'_>) -> usize {
    BATCH_BYTES_MAX.min(caller.plan.memory_bytes() as usize / 128)
}

fn batch(bytes_max: usize, mut next: impl FnMut() -> Option<Record>) -> Vec<Record> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && batch.len() < BATCH_KEYS_MAX
        && let Some(record) = next()
    {
        bytes += record.memory_bytes();
        batch.push(record);
    }
    batch
}
