//! Deletes ranges of keys in batches, and notes where in the log the deletes begin, as an undo needs that entry.

use quorate_protocol::{limits, user};

use super::Data;
use super::first_entries::{FirstEntries, FirstEntry};
use super::steps::{Action, Step, Steps};
use super::update::write_batches;
use crate::{Client, Condition, Consistency, Error, ErrorKind, KeyRange, Written};

/// The most keys that one batch of [`Client::delete_range`] removes. A page of a scan is such a batch.
const DELETES_MAX: usize = 1000;

const _: () = assert!(DELETES_MAX <= limits::BATCH_MUTATIONS_MAX);
const _: () = assert!(
    limits::SCAN_PAGE_BYTES_MAX + limits::KEY_BYTES_MAX + DELETES_MAX * 32 < limits::REQUEST_BYTES_MAX
);

impl Client {
    /// Removes the keys that begin with `prefix`, as [`delete_range`](Self::delete_range) does. An empty prefix
    /// is refused, as it is usually a mistake.
    pub async fn delete_prefix<'a>(&self, prefix: impl Into<Data<'a>>) -> Result<u64, Error> {
        let prefix = prefix.into().0;
        if prefix.is_empty() {
            return Err(Error::bad_request(
                "an empty prefix would delete all keys: if you mean that, call `delete_range(..)`",
            ));
        }
        self.delete_range(crate::prefix(&prefix)).await
    }

    /// Removes the keys of a range, and returns how many it has removed. Keys that are created meanwhile may stay,
    /// and the cluster's own keys, such as its users, always stay.
    ///
    /// This is not atomic: it reads the keys and removes them in batches, each within the client's timeout. After
    /// an error of any kind some keys may be gone, and it does no harm to call it again.
    pub async fn delete_range(&self, range: impl Into<KeyRange>) -> Result<u64, Error> {
        Deletion::new(self).delete(range.into(), drop).await
    }
}

/// The deletes of one command, which may cover several ranges.
#[derive(Debug)]
pub struct Deletion<'a> {
    client: &'a Client,
    first_entries: FirstEntries<'a>,
}

impl<'a> Deletion<'a> {
    /// Deletes nothing yet.
    pub fn new(client: &'a Client) -> Self {
        Self { client, first_entries: FirstEntries::new(client) }
    }

    /// Like [`Client::delete_range`]. Calls `tell` for each shard as soon as the first entry there is known, and again
    /// after the shard has gained slots.
    pub async fn delete(&self, range: KeyRange, tell: impl Fn(FirstEntry)) -> Result<u64, Error> {
        self.client.operation(self.visit_pages(range, Some(tell))).await
    }

    /// Deletes keys with one write in each shard, if their conditions hold. Returns whether all did. Calls `tell` as
    /// [`delete`](Self::delete) does.
    pub async fn delete_keys(
        &self,
        keys: &[(&[u8], Option<Condition<'_>>)],
        tell: impl Fn(FirstEntry),
    ) -> Result<bool, Error> {
        Ok(self.delete_page(keys, tell).await?.iter().all(Written::applied))
    }

    /// Counts the keys that [`delete`](Self::delete) would remove.
    pub async fn count(&self, range: KeyRange) -> Result<u64, Error> {
        self.client.operation(self.visit_pages(range, None::<fn(_)>)).await
    }

    /// After an error or an interruption, the bounds for the shards that may have deletes of which nothing was told.
    pub fn unconfirmed(&self) -> Vec<FirstEntry> {
        self.first_entries.unconfirmed()
    }

    /// Deletes the keys of a range. Without `tell`, only counts them.
    async fn visit_pages(&self, range: KeyRange, tell: Option<impl Fn(FirstEntry)>) -> Result<u64, Error> {
        let keys = || self.client.scan(range.clone()).keys_only().consistency(Consistency::Linearizable);
        // Without an end, writers of ascending keys could keep the call busy for ever.
        let last = keys().reverse().items_per_page(1).next().await.transpose()?;
        let Some(last) = last else { return Ok(0) };
        let is_within = |key: &[u8]| *key <= *last.key;
        let mut scan = keys().items_per_page(DELETES_MAX);
        let mut removed = 0;
        let mut goes_on = true;
        while goes_on && let Some(page) = scan.next_page().await.transpose()? {
            goes_on = page.items.iter().all(|item| is_within(&item.key));
            let mut found: Vec<_> = page.items.iter().map(|item| (&item.key[..], None)).collect();
            found.retain(|(key, _)| is_within(key) && !user::is_reserved(key));
            let Some(tell) = &tell else {
                removed += found.len() as u64;
                continue;
            };
            let written = self.delete_page(&found, tell).await?;
            removed += written.iter().map(|written| u64::from(written.existed().unwrap_or(0))).sum::<u64>();
        }
        Ok(removed)
    }

    async fn delete_page(
        &self,
        keys: &[(&[u8], Option<Condition<'_>>)],
        tell: impl Fn(FirstEntry),
    ) -> Result<Vec<Written>, Error> {
        let plain_keys: Vec<_> = keys.iter().map(|(key, _)| *key).collect();
        self.first_entries.note_bounds(&plain_keys).await?;
        let written = write_batches(
            self.client,
            keys,
            |(key, _)| key,
            |(key, condition)| {
                let step = Step { key: (*key).into(), condition: condition.clone(), action: Action::Delete };
                self.client.write(Steps::One(step))
            },
        )
        .await;
        // With shards, an error is about only one of several batches.
        let is_unknown =
            |error: &Error| error.kind() == ErrorKind::OutcomeUnknown || self.client.is_sharded();
        if written.as_ref().is_err_and(|error| !is_unknown(error)) {
            self.first_entries.forget_bounds();
        }
        let written = written?;
        self.first_entries.confirm(&written).await.into_iter().for_each(tell);
        Ok(written)
    }
}
