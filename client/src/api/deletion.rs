//! Deletes ranges of keys in batches, and notes where in the log the deletes begin, as an undo needs that entry.
//!
//! The batches of one page are sent together, and the next page is read meanwhile. So a page costs one round trip.

use futures_lite::future::try_zip;
use quorate_protocol::{limits, user};

use super::Data;
use super::first_entries::{FirstEntries, FirstEntry};
use super::page_size::PageSize;
use super::scan::growing_pages;
use super::steps::{Action, Step, Steps};
use super::update::write_batches;
use crate::runtime;
use crate::shards::join_all;
use crate::{Client, Condition, Consistency, Error, ErrorKind, KeyRange, Written};

/// The most keys that one batch of [`Client::delete_range`] removes. They are from one page of a scan.
const DELETES_MAX: usize = limits::BATCH_MUTATIONS_MAX;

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
        Ok(self.delete_page(keys, usize::MAX, tell).await?.iter().all(Written::applied))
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
        let mut scan = keys();
        // Writes may be much slower than reads, as on a link with a thin way up. So their times limit the pages, too.
        let mut deletable = growing_pages();
        let mut removed = 0;
        let mut next = scan.next_page().await;
        while let Some(page) = next.transpose()? {
            let goes_on = page.items.iter().all(|item| is_within(&item.key));
            let mut found: Vec<_> = page.items.iter().map(|item| (&item.key[..], None)).collect();
            found.retain(|(key, _)| is_within(key) && !user::is_reserved(key));
            if tell.is_some() {
                scan = scan.with_items_max(deletable.items());
            }
            // An error of the read waits for the deletes, so that their entry is told.
            let read = async { Ok(if goes_on { scan.next_page().await } else { None }) };
            let visit = async {
                match &tell {
                    Some(tell) => self.delete_and_count(&found, &mut deletable, tell).await,
                    None => Ok(found.len() as u64),
                }
            };
            // The read is sent first, so that it does not wait for the upload of the deletes.
            let (following, count) = try_zip(read, visit).await?;
            next = following;
            removed += count;
        }
        Ok(removed)
    }

    /// Returns how many of the keys have existed, and notes in `deletable` how long that took.
    async fn delete_and_count(
        &self,
        keys: &[(&[u8], Option<Condition<'_>>)],
        deletable: &mut PageSize,
        tell: impl Fn(FirstEntry),
    ) -> Result<u64, Error> {
        let began = runtime::now();
        let written = self.delete_page(keys, DELETES_MAX, tell).await?;
        deletable.note_page(keys.len(), runtime::elapsed(began), self.client.deadline);
        Ok(written.iter().map(|written| u64::from(written.existed().unwrap_or(0))).sum())
    }

    /// Sends all batches at once, each with at most `batch_keys_max` keys.
    async fn delete_page(
        &self,
        keys: &[(&[u8], Option<Condition<'_>>)],
        batch_keys_max: usize,
        tell: impl Fn(FirstEntry),
    ) -> Result<Vec<Written>, Error> {
        let plain_keys: Vec<_> = keys.iter().map(|(key, _)| *key).collect();
        self.first_entries.note_bounds(&plain_keys).await?;
        let batches = keys.chunks(batch_keys_max).map(|keys| self.delete_batch(keys)).collect();
        let outcomes = join_all(batches).await;
        // With shards, an error is about only one of several writes.
        let is_unknown =
            |error: &Error| error.kind() == ErrorKind::OutcomeUnknown || self.client.is_sharded();
        if outcomes.iter().all(|outcome| outcome.as_ref().is_err_and(|error| !is_unknown(error))) {
            self.first_entries.forget_bounds();
        }
        let written = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        self.first_entries.confirm(&written).await.into_iter().for_each(tell);
        Ok(written)
    }

    async fn delete_batch(&self, keys: &[(&[u8], Option<Condition<'_>>)]) -> Result<Vec<Written>, Error> {
        write_batches(
            self.client,
            keys,
            |(key, _)| key,
            |(key, condition)| {
                let step = Step { key: (*key).into(), condition: condition.clone(), action: Action::Delete };
                self.client.write(Steps::One(step))
            },
        )
        .await
    }
}
