//! Keys and values of serde types, as releases before tables stored them.

use std::marker::PhantomData;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::Stream;
use quorate_protocol::Index;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::readable;
use crate::{
    Change, Client, Consistency, Error, Expected, GetCall, Scan, SessionToken, Watch, WriteCall, prefix,
};

/// A part of the store with keys of one type and values of another, encoded with
/// [postcard](https://postcard.jamesmunns.com/wire-format).
///
/// For new data, use a [`Table`](crate::Table).
///
/// All keys of a part begin with the same prefix, so a part also sees those of a part with a longer prefix. Scans
/// return keys in the order of their encoded bytes: short texts come before long ones, and numbers have no useful
/// order.
///
/// To write to several [`Typed`] parts in one batch, use [`Client::batch_of`].
///
/// # Move data to a table
///
/// A table cannot read these keys. Stop the programs that write them, and move each row:
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let old = client.typed::<u64, String>("jobs/");
/// let new = client.table::<u64, String>("jobs");
/// let mut rows = old.scan();
/// while let Some(row) = rows.next().await {
///     let (id, job) = row?;
///     client.batch_of([new.set(&id, &job.value), old.delete(&id)?]).await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// Each row moves in one batch, so the loop can be run again after a failure. Rows get new revisions. The old
/// prefix must not be a beginning of the table's: with `typed("jobs")`, the old scan would meet the rows of
/// `jobs@`, so give the table another name.
///
/// # Which types
///
/// The stored bytes contain neither field names nor types. So a value can be decoded again only if its type
/// does not need them. `serde_json::Value` does, and so do types with the serde attributes `tag`, `untagged`,
/// `flatten` or `skip_serializing_if`. A value of such a type is refused when it is written.
///
/// # When a type changes
///
/// If a type changes in the program, the stored bytes stay as they are. They are then decoded as the new
/// type:
///
/// | change | effect on stored values |
/// |---|---|
/// | a type, field or variant is renamed; a variant is added **at the end** of an enum | none: they are read as before |
/// | a field is added, removed or moved, also with `#[serde(default)]`; a variant is removed or moved | an error, or **another value** |
/// | a number gets another type | possibly **another number**: 250 as `u32` is 125 as `i32` |
///
/// Therefore store an enum with one variant for each version of the type, and add new versions at the end:
///
/// ```
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// enum Job {
///     V1 { command: String },
///     V2 { command: String, tries: u32 },
/// }
/// ```
#[deprecated(since = "0.1.3", note = "use `Table`")]
pub struct Typed<'a, K, V>(Unchecked<'a, K, V>);

/// Methods for value types that this program can encode but not decode. These methods do not check that a
/// written value can be decoded again. [`Typed`] has methods of the same names that do check it. If `V` can
/// be decoded, the compiler chooses the methods of [`Typed`].
pub struct Unchecked<'a, K, V> {
    client: &'a Client,
    prefix: Vec<u8>,
    types: PhantomData<fn(K) -> V>,
}

impl<'a, K, V> Deref for Typed<'a, K, V> {
    type Target = Unchecked<'a, K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// A value of a [`Typed`] part, and its revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[deprecated(since = "0.1.3", note = "use `table::Row`")]
pub struct TypedValue<V> {
    /// Index of the log entry that last wrote the key. A compare-and-set takes it as the expected revision.
    pub revision: Index,
    /// The value.
    pub value: V,
}

impl Client {
    /// Returns the part of the store whose keys begin with `prefix`, with keys and values of these types.
    #[deprecated(
        since = "0.1.2",
        note = "use `Client::table`, whose keys sort by value; the page of `Typed` says how to move data"
    )]
    pub fn typed<K, V>(&self, prefix: impl Into<Vec<u8>>) -> Typed<'_, K, V> {
        Typed(Unchecked { client: self, prefix: prefix.into(), types: PhantomData })
    }
}

impl<'a, K: Serialize, V: Serialize + Deserialize<'static>> Typed<'a, K, V> {
    /// Sets the value of a key. Fails with [`Error::Typed`] if the key or value cannot be encoded, or if the
    /// encoded value cannot be decoded again. Other errors come when the call is awaited.
    pub fn set(&self, key: &K, value: &V) -> Result<WriteCall<'a>, Error> {
        Ok(self.client.set(self.key(key)?, readable(value)?))
    }

    /// Sets the value of a key if the key's current state is as expected. Use [`WriteCall::checked`] to get
    /// an error if it was not. Fails with [`Error::Typed`] as [`set`](Self::set) does.
    pub fn compare_and_set(&self, key: &K, expected: Expected, value: &V) -> Result<WriteCall<'a>, Error> {
        Ok(self.client.compare_and_set(self.key(key)?, expected, readable(value)?))
    }
}

impl<'a, K: Serialize, V: Serialize> Unchecked<'a, K, V> {
    /// Like [`Typed::set`], but without the check that the value can be read again.
    pub fn set(&self, key: &K, value: &V) -> Result<WriteCall<'a>, Error> {
        Ok(self.client.set(self.key(key)?, encode(value, Vec::new())?))
    }

    /// Like [`Typed::compare_and_set`], but without the check that the value can be read again.
    pub fn compare_and_set(&self, key: &K, expected: Expected, value: &V) -> Result<WriteCall<'a>, Error> {
        Ok(self.client.compare_and_set(self.key(key)?, expected, encode(value, Vec::new())?))
    }
}

impl<K: Serialize, V> Unchecked<'_, K, V> {
    fn key(&self, key: &K) -> Result<Vec<u8>, Error> {
        encode(key, self.prefix.clone())
    }
}

impl<'a, K: Serialize, V> Typed<'a, K, V> {
    /// Removes a key. It is not an error if the key is absent. Fails with [`Error::Typed`] if the key cannot
    /// be encoded.
    pub fn delete(&self, key: &K) -> Result<WriteCall<'a>, Error> {
        Ok(self.client.delete(self.key(key)?))
    }
}

impl<'a, K: Serialize, V: DeserializeOwned> Typed<'a, K, V> {
    /// Reads the value of a key; none if the key is absent. Fails with [`Error::Typed`] if the key cannot be
    /// encoded, or if the stored bytes are not a value of this type.
    pub fn get(&self, key: &K) -> TypedGet<'a, V> {
        TypedGet { get: self.key(key).map(|key| self.client.get(key)), types: PhantomData }
    }

    /// Follows the committed changes of one key. Fails with [`Error::Typed`] if the key cannot be encoded.
    pub fn watch_key(&self, key: &K) -> Result<TypedWatch<K, V>, Error> {
        Ok(self.changes(self.client.watch_key(&self.key(key)?)))
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> Typed<'_, K, V> {
    /// Reads all keys with their values: a stream in the order of the encoded keys.
    pub fn scan(&self) -> TypedScan<'_, K, V> {
        let scan = self.client.scan(prefix(&self.prefix));
        TypedScan { scan, prefix_bytes: self.prefix.len(), types: PhantomData }
    }

    /// Follows the committed changes of all keys.
    pub fn watch(&self) -> TypedWatch<K, V> {
        self.changes(self.client.watch(prefix(&self.prefix)))
    }
}

impl<K, V> Unchecked<'_, K, V> {
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }
}

impl<K, V> Typed<'_, K, V> {
    fn changes(&self, watch: Watch) -> TypedWatch<K, V> {
        TypedWatch { watch, prefix_bytes: self.prefix.len(), types: PhantomData }
    }
}

/// A read of one key in a [`Typed`] part of the store. The read happens when it is awaited.
#[must_use = "a read happens when it is awaited"]
#[deprecated(since = "0.1.3", note = "use `Table::get`")]
pub struct TypedGet<'a, V> {
    /// The read, or the error if the key could not be encoded.
    get: Result<GetCall<'a>, Error>,
    types: PhantomData<fn() -> V>,
}

impl<V> TypedGet<'_, V> {
    /// How fresh the read is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.get = self.get.map(|get| get.consistency(consistency));
        self
    }

    /// How long the read may take, retries included. Default: the client's timeout.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.get = self.get.map(|get| get.deadline(deadline));
        self
    }
}

impl<V: DeserializeOwned> Future for TypedGet<'_, V> {
    type Output = Result<Option<TypedValue<V>>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let found = match &mut self.get {
            Ok(get) => ready!(Pin::new(get).poll(cx))?.value,
            Err(error) => return Poll::Ready(Err(error.clone())),
        };
        let typed =
            |found: crate::Value| Ok(TypedValue { revision: found.revision, value: decode(&found.value)? });
        Poll::Ready(found.map(typed).transpose())
    }
}

/// The keys of a [`Typed`] part with their values: a [`Stream`].
#[must_use = "a scan reads when its items are asked for"]
#[deprecated(since = "0.1.3", note = "use `table::Rows`")]
pub struct TypedScan<'a, K, V> {
    scan: Scan<'a>,
    prefix_bytes: usize,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> TypedScan<'_, K, V> {
    /// The most items that a page may have, as in [`Scan::items_per_page`].
    pub fn items_per_page(mut self, items: usize) -> Self {
        self.scan = self.scan.items_per_page(items);
        self
    }

    /// How fresh each page is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.scan = self.scan.consistency(consistency);
        self
    }

    /// How long each page may take, retries included. Default: the client's timeout.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.scan = self.scan.deadline(deadline);
        self
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> TypedScan<'_, K, V> {
    /// Returns the next key with its value; none after the last.
    pub async fn next(&mut self) -> Option<Result<(K, TypedValue<V>), Error>> {
        futures_lite::StreamExt::next(self).await
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> Stream for TypedScan<'_, K, V> {
    type Item = Result<(K, TypedValue<V>), Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(Pin::new(&mut self.scan).poll_next(cx));
        Poll::Ready(item.map(|item| {
            let item = item?;
            let value = TypedValue { revision: item.revision, value: decode(&item.value)? };
            Ok((decode(&item.key[self.prefix_bytes..])?, value))
        }))
    }
}

/// A change of one key of a [`Typed`] part.
#[derive(Clone, PartialEq, Eq, Debug)]
#[deprecated(since = "0.1.3", note = "use `table::Event`")]
pub struct TypedChange<K, V> {
    /// Index of the log entry that made the change. It is the key's new revision, unless the key was removed.
    /// All changes of one batch have the same index.
    pub index: Index,
    /// The key.
    pub key: K,
    /// The new value; none if the key was removed.
    pub value: Option<V>,
}

/// The changes of a [`Typed`] part, or of one of its keys: a [`Stream`]. As in a [`Watch`], they come in
/// order, without gaps or repetitions.
///
/// If a change cannot be decoded into these types, the stream returns [`Error::Typed`] and continues with the
/// next change.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::ErrorKind;
///
/// let mut watch = client.typed::<u64, String>("job/").watch();
/// while let Some(change) = watch.next().await {
///     match change {
///         Ok(change) => println!("job {}: {:?}", change.key, change.value),
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when a change is asked for"]
#[deprecated(since = "0.1.3", note = "use `table::Events`")]
pub struct TypedWatch<K, V> {
    watch: Watch,
    prefix_bytes: usize,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> TypedWatch<K, V> {
    /// Starts the watch after the log position that the token stands for, as [`Watch::after`] does.
    pub fn after(mut self, token: SessionToken) -> Self {
        self.watch = self.watch.after(token);
        self
    }

    /// See [`Watch::after_position`].
    pub fn after_position(mut self, position: crate::WatchPosition) -> Self {
        self.watch = self.watch.after_position(position);
        self
    }

    /// See [`Watch::position`].
    pub fn position(&self) -> Option<crate::WatchPosition> {
        self.watch.position()
    }

    /// Returns the token with which another watch can continue, as [`Watch::token`] does.
    pub fn token(&self) -> Option<SessionToken> {
        self.watch.token()
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> TypedWatch<K, V> {
    /// Returns the next change.
    pub async fn next(&mut self) -> Option<Result<TypedChange<K, V>, Error>> {
        futures_lite::StreamExt::next(self).await
    }

    fn typed(&self, change: Change) -> Result<TypedChange<K, V>, Error> {
        let value = change.value.map(|value| decode(&value)).transpose()?;
        Ok(TypedChange { index: change.index, key: decode(&change.key[self.prefix_bytes..])?, value })
    }
}

impl<K: DeserializeOwned, V: DeserializeOwned> Stream for TypedWatch<K, V> {
    type Item = Result<TypedChange<K, V>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let change = ready!(Pin::new(&mut self.watch).poll_next(cx));
        Poll::Ready(change.map(|change| self.typed(change?)))
    }
}

fn encode(value: &impl Serialize, into: Vec<u8>) -> Result<Vec<u8>, Error> {
    postcard::to_extend(value, into).map_err(|error| Error::Typed(Arc::from(error.to_string())))
}

/// Encodes a value, and checks that it can be read again.
fn readable<V: Serialize + Deserialize<'static>>(value: &V) -> Result<Vec<u8>, Error> {
    readable::checked::<V>(encode(value, Vec::new())?).map_err(|reason| {
        let advice = "the value was not written, as it could not be read back: the documentation of `Typed` \
                      says which types can be stored";
        Error::Typed(format!("{reason}; {advice}").into())
    })
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let typed = |error: &dyn std::fmt::Display| Error::Typed(Arc::from(error.to_string()));
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(typed(&format!("{} bytes are left over", rest.len()))),
        Err(error) => Err(typed(&error)),
    }
}
