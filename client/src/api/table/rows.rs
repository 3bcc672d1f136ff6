//! [`Rows`]: the scan of a table.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{Stream, StreamExt};

use super::{Events, Key, Row, Table};
use crate::{Error, KeyRange, KeyValue, Scan};

/// Rows of a [`Table`] in the order of their keys: a [`Stream`] of `T`, which reads them as a [`Scan`] does. Set
/// it up before reading the first row.
///
/// A row that cannot be decoded is one [`Error::Typed`], and the other rows follow.
#[must_use = "a scan reads when its rows are asked for"]
pub struct Rows<K, V, T = Row<K, V>> {
    table: Table<K, V>,
    range: KeyRange,
    scan: Scan<'static>,
    decode: fn(&Table<K, V>, KeyValue) -> Result<T, Error>,
    /// How many more rows the limit allows.
    left: usize,
}

impl<K: Key, V> Rows<K, V> {
    pub(super) fn new(table: Table<K, V>, range: KeyRange) -> Self {
        let scan = table.client.scan(range.clone());
        let decode = |table: &Table<K, V>, item: KeyValue| table.row(&item.key, &item.value, item.revision);
        Self { table, range, scan, decode, left: usize::MAX }
    }

    /// Gives only the keys. The values are neither sent nor decoded.
    pub fn keys(self) -> Rows<K, V, K> {
        let Self { table, range, scan, left, .. } = self;
        Rows { table, range, scan: scan.keys_only(), decode: |table, item| table.decode_key(&item.key), left }
    }

    /// Follows the changes of this range instead of reading it. A direction or a limit has no effect on that.
    pub fn watch(self) -> Events<K, V> {
        Events::new(self.table, self.range)
    }
}

impl<K, V, T> Rows<K, V, T> {
    /// Begins with the last row, and descends.
    pub fn reverse(self) -> Self {
        Self { scan: self.scan.reverse(), ..self }
    }

    /// Ends after at most this many rows, including those that cannot be decoded.
    pub fn limit(self, rows: usize) -> Self {
        let left = self.left.min(rows);
        Self { scan: self.scan.with_items_max(left), left, ..self }
    }

    /// Reads only the first row; none if there are no rows.
    pub async fn first(self) -> Result<Option<T>, Error> {
        self.limit(1).next().await.transpose()
    }

    /// Returns the next row; none after the last.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        StreamExt::next(self).await
    }
}

impl<K, V, T> Stream for Rows<K, V, T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        Poll::Ready(ready!(self.scan.poll_next(cx)?).map(|item| {
            self.left -= 1;
            (self.decode)(&self.table, item)
        }))
    }
}

impl<K, V, T> fmt::Debug for Rows<K, V, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").field("table", &self.table).finish_non_exhaustive()
    }
}
