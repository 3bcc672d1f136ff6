//! [`KeyspaceStats`]: what `INFO` says about the keys. The cluster counts no keys by their prefix, so this reads all
//! names.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use quorate_client::{Client, Entry, Error, internal};
use quorate_command_line::database::Database;
use quorate_protocol::limits::SCAN_ITEMS_MAX;

/// The most keys that a plain `INFO` counts. Libraries send it whenever they connect, so it must be cheap.
const GLANCE_KEYS_MAX: usize = 10_000;
const GLANCE_PAGE_TIME_MAX: Duration = Duration::from_millis(250);
const GLANCE_PAUSE: Duration = Duration::from_secs(10);

/// The cached key counts and memory use for one user.
#[derive(Default)]
pub(super) struct KeyspaceStats {
    lines: RefCell<Option<String>>,
    began: Cell<Option<Instant>>,
    memory: Cell<Option<(u64, u64)>>,
    memory_asked: Cell<Option<Instant>>,
}

#[derive(Default)]
struct Tally {
    keys: u64,
    expires: u128,
    ttl_ms_sum: u128,
}

impl KeyspaceStats {
    pub(super) async fn count(&self, client: &Client) -> Result<String, Error> {
        Ok(self.recount_keys(client, usize::MAX).await?.unwrap_or_default())
    }

    /// Returns the cached key counts if they are recent, or else tries a quick count.
    pub(super) async fn glance(&self, client: &Client) -> Option<String> {
        if self.began.get().is_some_and(|began| began.elapsed() < GLANCE_PAUSE) {
            return self.lines.borrow().clone();
        }
        self.recount_keys(&client.with_deadline(GLANCE_PAGE_TIME_MAX), GLANCE_KEYS_MAX).await.ok()?
    }

    /// Returns the memory use of the keys and its limit, from the cache or from a request with a short timeout.
    pub(super) async fn memory(&self, client: &Client) -> Option<(u64, u64)> {
        if self.memory_asked.get().is_none_or(|asked| asked.elapsed() >= GLANCE_PAUSE) {
            self.memory_asked.set(Some(Instant::now()));
            self.memory.set(internal::memory(&client.with_deadline(GLANCE_PAGE_TIME_MAX)).await.ok());
        }
        self.memory.get()
    }

    async fn recount_keys(&self, client: &Client, keys_max: usize) -> Result<Option<String>, Error> {
        self.began.set(Some(Instant::now()));
        let counted = keyspace_lines(client, keys_max).await;
        self.lines.replace(counted.clone().ok().flatten());
        counted
    }
}

/// Counts the keys, and returns a line of `INFO keyspace` for each database; none if there are too many keys.
async fn keyspace_lines(client: &Client, keys_max: usize) -> Result<Option<String>, Error> {
    let mut all = client.scan(..).keys_only().items_per_page(SCAN_ITEMS_MAX).entries();
    let mut tallies = BTreeMap::<_, Tally>::new();
    let mut seen = 0;
    let now = SystemTime::now();
    while let Some(page) = all.next_page().await.transpose()? {
        seen += page.entries.len();
        if page.more && seen >= keys_max {
            return Ok(None);
        }
        for Entry { key, expires_at, .. } in page.entries {
            let Some(database) = Database::of(&key) else { continue };
            let tally = tallies.entry(database.number()).or_default();
            tally.keys += 1;
            tally.expires += u128::from(expires_at.is_some());
            tally.ttl_ms_sum +=
                expires_at.and_then(|at| at.duration_since(now).ok()).unwrap_or_default().as_millis();
        }
    }
    let line = |(number, Tally { keys, expires, ttl_ms_sum })| {
        format!("db{number}:keys={keys},expires={expires},avg_ttl={}\n", ttl_ms_sum / expires.max(1))
    };
    Ok(Some(tallies.into_iter().map(line).collect()))
}
