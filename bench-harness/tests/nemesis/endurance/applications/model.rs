//! What a key must hold. Each value is a slice of the same random bytes, so a model of gigabytes is small.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use quorate_client::blocking::iter;
use quorate_client::{Client, Entry, starting_with};

static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; 2 << 20];
    Rng::with_seed(0).fill(&mut noise);
    noise
});

#[derive(Clone)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) value: &'static [u8],
    pub(super) deadline: Option<Deadline>,
}

/// Milliseconds since 1970. The test and the nodes read the same clock.
#[derive(Clone, Copy)]
pub(super) struct Deadline(pub(super) u64);

impl Deadline {
    pub(super) fn after(ttl: Duration) -> Self {
        Self((UNIX_EPOCH.elapsed().unwrap() + ttl).as_millis() as u64)
    }

    pub(super) fn time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0)
    }

    pub(super) fn time_left(self) -> Duration {
        self.time().duration_since(SystemTime::now()).unwrap_or_default()
    }
}

impl Record {
    pub(super) fn random(key: String, bytes: usize, deadline: Option<Deadline>, rng: &mut Rng) -> Self {
        Self { key, value: &NOISE[rng.usize(..NOISE.len() - bytes)..][..bytes], deadline }
    }

    /// The memory that the manual plans for this record.
    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = self.key.len() + self.value.len();
        bytes + if bytes > 1000 { 90 } else { 35 } + if self.deadline.is_some() { 40 } else { 0 }
    }

    /// Checks the result of a read that has just ended.
    pub(super) fn check_value(&self, found: Option<&[u8]>) -> Result<()> {
        let Self { key, value, deadline } = self;
        match found {
            Some(found) if found == *value => Ok(()),
            Some(found) => bail!("{key} has {} bytes that differ from its {}", found.len(), value.len()),
            None if deadline.is_some_and(|deadline| deadline.time_left().is_zero()) => Ok(()),
            None => bail!("{key} is missing"),
        }
    }

    pub(super) fn check_entry(&self, found: &Entry) -> Result<()> {
        let (key, deadline) = (&self.key, self.deadline.map(Deadline::time));
        ensure!(found.key == key.as_bytes(), "{} is in the place of {key}", found.key.escape_ascii());
        ensure!(found.expires_at == deadline, "{key} expires at {:?}, not {deadline:?}", found.expires_at);
        self.check_value(Some(&found.value))
    }
}

/// Checks that a scan of the prefix finds just these records, in the order of their keys.
pub(super) fn check_scan<'a>(
    client: &Client,
    prefix: &str,
    records: impl IntoIterator<Item = &'a Record>,
) -> Result<()> {
    let mut records = Vec::from_iter(records);
    records.sort_unstable_by_key(|record| &record.key);
    let mut found = iter(client.scan(starting_with(prefix)).entries());
    for record in records {
        record.check_entry(&found.next().with_context(|| format!("a scan ends before {}", record.key))??)?;
    }
    match found.next() {
        Some(entry) => bail!("a scan finds {}, which should be gone", entry?.key.escape_ascii()),
        None => Ok(()),
    }
}
