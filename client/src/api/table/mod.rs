//! [`Table`]: a named part of the store, with typed keys that sort by value, and typed values.
//!
//! A table only converts. Its calls are those of the [`Client`], with the same promises.

mod codec;
mod events;
mod finite;
mod key;
mod rows;
mod unknown;

use std::any::type_name;
use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use quorate_protocol::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Client, Condition, Error, WriteCall};
pub use codec::{Codec, Json, Postcard};
pub use events::{Batches, Event, Events};
use key::ABOVE;
pub use key::{AsKey, Key, Prefix};
pub use rows::Rows;

/// Why a key or a value cannot be converted. The table reports it as [`Error::Typed`].
pub type Reason = Box<dyn std::error::Error + Send + Sync>;

impl Client {
    /// Returns the table with this name, whose values are stored as [`Json`].
    pub fn table<K: Key, V: Serialize + DeserializeOwned>(&self, name: &str) -> Table<K, V> {
        self.table_with(name, Json)
    }

    /// Returns the table with this name, whose values are stored by `codec`, such as [`Postcard`].
    pub fn table_with<K: Key, V>(&self, name: &str, codec: impl Codec<V> + 'static) -> Table<K, V> {
        // With only one `@`, no table begins like another. Without zeros, none begins like the reserved keys.
        let name = name.replace('%', "%25").replace('@', "%40").replace('\0', "%00");
        let start = format!("{name}@").into();
        Table { client: self.clone(), start, codec: Arc::new(codec), keys: PhantomData }
    }
}

/// A named part of the store, with [keys](Key) of the type `K` and values of the type `V`, sorted by key.
///
/// The handle is cheap to clone, and has the deadline and the consistency of the client that made it. The stored
/// keys of the table `jobs` begin with `jobs@`, which is the prefix for its permissions.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let scores = client.table::<(String, u32), u64>("scores"); // By player and round.
/// scores.set(&("ada".into(), 1), &250).await?;
///
/// let mut rounds = scores.prefix(&("ada",));
/// while let Some(row) = rounds.next().await {
///     let row = row?;
///     println!("round {}: {} points", row.key.1, row.value);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Table<K, V> {
    client: Client,
    /// What all stored keys begin with.
    start: Arc<str>,
    codec: Arc<dyn Codec<V>>,
    keys: PhantomData<fn() -> K>,
}

/// A key of a [`Table`], with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Row<K, V> {
    /// The key.
    pub key: K,
    /// The value.
    pub value: V,
    /// Index of the log entry that last wrote the key, as [`WriteCall::if_revision`] takes it.
    pub revision: Index,
}

impl<K, V> From<&Row<K, V>> for Condition<'_> {
    fn from(found: &Row<K, V>) -> Self {
        Self::Revision(found.revision)
    }
}

impl<K: Key, V> Table<K, V> {
    /// The client of this table, for example for [`Client::batch_of`].
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the stored key, for calls such as [`WriteCall::only_if`] and [`Client::expire`].
    pub fn key<Q: Key + ?Sized>(&self, key: &Q) -> Vec<u8>
    where
        K: Borrow<Q>,
    {
        self.stored(|bytes| key.encode(bytes))
    }

    /// Replaces the whole row. If the key or the value could not be read back, nothing is sent: the call, or the
    /// batch that contains it, ends with [`Error::Typed`].
    pub fn set<Q: Key + ?Sized>(&self, key: &Q, value: &V) -> WriteCall<'_>
    where
        K: Borrow<Q>,
    {
        let key = self.key(key);
        match self.encode(&key, value) {
            Ok(value) => self.client.set(key, value),
            Err(error) => self.client.failed_write(error),
        }
    }

    /// Removes a key. It is not an error if the key is absent.
    pub fn delete<Q: Key + ?Sized>(&self, key: &Q) -> WriteCall<'_>
    where
        K: Borrow<Q>,
    {
        self.client.delete(self.key(key))
    }

    /// Reads a row; none if the key is absent.
    pub async fn get<Q: Key + ?Sized>(&self, key: &Q) -> Result<Option<Row<K, V>>, Error>
    where
        K: Borrow<Q>,
    {
        let key = self.key(key);
        let found = self.client.get(&key).await?.value;
        found.map(|found| self.row(&key, &found.value, found.revision)).transpose()
    }

    /// Reads a row for each key at one log position, as [`Client::get_many`] does. Fails if one of them cannot be
    /// decoded.
    pub fn get_many<'k, Q: Key + ?Sized + 'k, I: IntoIterator<Item = &'k Q>>(
        &self,
        keys: I,
    ) -> impl Future<Output = Result<Vec<Option<Row<K, V>>>, Error>> + Send
    where
        K: Borrow<Q>,
    {
        let keys: Vec<_> = keys.into_iter().map(|key| self.key(key)).collect();
        async move {
            let entries = self.client.get_many(keys).await?.entries.into_iter();
            entries.map(|at| at.map(|at| self.row(&at.key, &at.value, at.revision)).transpose()).collect()
        }
    }

    /// Replaces the value of a key by what `change` makes of it, and returns the new value. For both, none means
    /// that the key is absent. As in [`Client::update`], `change` is called again if another write comes between.
    ///
    /// If the old and the new value encode alike, nothing is written. With [`Json`], stored fields that `V` does not
    /// know are kept. To drop them, [`set`](Self::set) the row.
    pub async fn update<Q: Key + ?Sized>(
        &self,
        key: &Q,
        mut change: impl FnMut(Option<V>) -> Option<V>,
    ) -> Result<Option<V>, Error>
    where
        K: Borrow<Q>,
    {
        let key = self.key(key);
        let changed = |stored: Option<&[u8]>| {
            let old = stored.map(|stored| self.decode_value(&key, stored)).transpose()?;
            // The stored bytes may have fields that `V` lacks, so they do not show whether the value has changed.
            let known = old.as_ref().and_then(|old| self.codec.encode(old).ok());
            let new = change(old).map(|new| self.encode(&key, &new)).transpose()?;
            Ok::<_, Error>(new.map(|new| match stored.zip(known) {
                Some((stored, known)) if new == known => stored.into(),
                Some((stored, known)) => self.codec.keep_unknown(stored, &known, new),
                None => new,
            }))
        };
        let new = self.client.try_update(&key, changed).await?;
        new.map(|new| self.decode_value(&key, &new)).transpose()
    }

    /// Removes all rows, and returns how many. Like [`Client::delete_range`], this is not atomic.
    pub async fn clear(&self) -> Result<u64, Error> {
        self.client.delete_prefix(&*self.start).await
    }

    /// Reads all rows.
    pub fn scan(&self) -> Rows<K, V> {
        Rows::new(self.clone(), crate::starting_with(&*self.start))
    }

    /// Reads the rows of a range of keys, such as `3..7` or `"a"..`.
    pub fn range<Q: AsKey<K>>(&self, range: impl RangeBounds<Q>) -> Rows<K, V> {
        let bound = |bound: Bound<&Q>, open: &[u8]| match bound {
            Bound::Unbounded => Bound::Excluded(self.stored(|bytes| bytes.extend(open))),
            bound => bound.map(|key| self.stored(|bytes| key.encode_key(bytes))),
        };
        Rows::new(self.clone(), (bound(range.start_bound(), &[]), bound(range.end_bound(), &[ABOVE])).into())
    }

    /// Reads the rows whose keys begin with `prefix`: `&(7,)` for tuples, or `"ad"` for texts.
    pub fn prefix(&self, prefix: &(impl Prefix<K> + ?Sized)) -> Rows<K, V> {
        let start = self.stored(|bytes| prefix.encode_prefix(bytes));
        // Not all keys with these bytes: the text "a\0" begins with the bytes of "a", and goes on with `ABOVE`.
        let end = [&start[..], &[ABOVE]].concat();
        Rows::new(self.clone(), (start..end).into())
    }

    /// Follows the changes of all rows. For a range or a prefix, see [`Rows::watch`].
    pub fn watch(&self) -> Events<K, V> {
        self.scan().watch()
    }

    /// Follows the changes of one row.
    pub fn watch_key<Q: Key + ?Sized>(&self, key: &Q) -> Events<K, V>
    where
        K: Borrow<Q>,
    {
        Events::new(self.clone(), crate::exactly(self.key(key)))
    }

    /// Returns the start of the table's keys, followed by what `append` appends.
    fn stored(&self, append: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut bytes = self.start.as_bytes().to_vec();
        append(&mut bytes);
        bytes
    }

    /// Returns the bytes of a value, if the whole row can be read back.
    fn encode(&self, key: &[u8], value: &V) -> Result<Vec<u8>, Error> {
        self.decode_key(key)?;
        let checked = self.codec.encode(value).and_then(|bytes| self.codec.decode(&bytes).map(|_| bytes));
        checked.map_err(|reason| failure::<V>(key, "the value could not be read back as", reason))
    }

    fn row(&self, key: &[u8], value: &[u8], revision: Index) -> Result<Row<K, V>, Error> {
        Ok(Row { key: self.decode_key(key)?, value: self.decode_value(key, value)?, revision })
    }

    fn decode_key(&self, key: &[u8]) -> Result<K, Error> {
        let mut rest = key.strip_prefix(self.start.as_bytes()).ok_or(Error::BadAnswer)?;
        let decoded = K::decode(&mut rest).and_then(|key| match rest.len() {
            0 => Ok(key),
            left => Err(format!("{left} bytes are left over").into()),
        });
        decoded.map_err(|reason| failure::<K>(key, "the key cannot be read as", reason))
    }

    fn decode_value(&self, key: &[u8], value: &[u8]) -> Result<V, Error> {
        self.codec.decode(value).map_err(|reason| failure::<V>(key, "the value cannot be read as", reason))
    }
}

/// The error for a row that does not fit the type `T`. It names the stored key, so that the row can be found.
fn failure<T>(key: &[u8], what: &str, reason: Reason) -> Error {
    Error::Typed(format!("at {}, {what} `{}`: {reason}", key.escape_ascii(), type_name::<T>()).into())
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), start: self.start.clone(), codec: self.codec.clone(), ..*self }
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("prefix", &self.start).finish_non_exhaustive()
    }
}
