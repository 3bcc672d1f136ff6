//! [`Events`]: the watch of a table.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{Stream, StreamExt};
use quorate_protocol::Index;

use super::{Key, Row, Table};
use crate::{Error, KeyRange, SessionToken, Watch};

/// What has become of a row: the client's [`Event`](crate::Event), with the types of a [`Table`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event<K, V> {
    /// The key has this value.
    Set(Row<K, V>),
    /// A write has removed the row.
    #[non_exhaustive]
    Deleted {
        /// The key.
        key: K,
        /// The log entry that removed the row.
        index: Index,
    },
    /// The row was removed because its deadline had passed.
    #[non_exhaustive]
    Expired {
        /// The key.
        key: K,
        /// The log entry that removed the row.
        index: Index,
    },
    /// All rows have been reported, and changes follow. Only [`Events::with_current`] says this.
    Current,
    /// The watch is current again after a retryable error.
    Resumed,
}

/// What becomes of rows of a [`Table`]: an endless [`Stream`], which behaves as the client's
/// [`Events`](crate::Events) do. Set it up before it begins.
///
/// A change that cannot be decoded is one [`Error::Typed`], and the other changes follow.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::ErrorKind;
/// use quorate_client::table::Event;
///
/// let mut events = client.table::<u64, String>("jobs").watch().with_current();
/// while let Some(event) = events.next().await {
///     match event {
///         Ok(Event::Set(job)) => println!("job {}: {}", job.key, job.value),
///         Ok(_) => {}
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when an event is asked for"]
pub struct Events<K, V> {
    table: Table<K, V>,
    range: KeyRange,
    events: crate::Events,
}

impl<K: Key, V> Events<K, V> {
    pub(super) fn new(table: Table<K, V>, range: KeyRange) -> Self {
        Self { events: table.client.watch(range.clone()).events(), table, range }
    }

    /// First reports the rows that are there, and then every change, as [`Watch::with_current`] does.
    pub fn with_current(self) -> Self {
        Self { events: self.watch().with_current(), ..self }
    }

    /// Reports the changes after a log position, as [`Watch::after`] does. Of this and
    /// [`with_current`](Self::with_current), the later call counts.
    pub fn after(self, token: SessionToken) -> Self {
        Self { events: self.watch().after(token).events(), ..self }
    }

    /// See [`Watch::after_position`](crate::Watch::after_position).
    pub fn after_position(self, position: crate::WatchPosition) -> Self {
        Self { events: self.watch().after_position(position).events(), ..self }
    }

    /// Returns the events in whole batches, as [`crate::Events::batches`] does.
    pub fn batches(self) -> Batches<K, V> {
        Batches { table: self.table, batches: self.events.batches() }
    }

    /// See [`Events::position`](crate::Events::position).
    pub fn position(&self) -> Option<crate::WatchPosition> {
        self.events.position()
    }

    /// Begins the watch now, as [`Watch::begin`] does.
    pub async fn begin(&mut self) -> Result<(), Error> {
        self.events.begin().await
    }

    /// Returns the next event. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Event<K, V>, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the token with which another watch can continue, as [`crate::Events::token`] does.
    pub fn token(&self) -> Option<SessionToken> {
        self.events.token()
    }

    fn watch(&self) -> Watch {
        self.table.client.watch(self.range.clone())
    }
}

impl<K: Key, V> Stream for Events<K, V> {
    type Item = Result<Event<K, V>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(ready!(self.events.poll_next(cx)?).map(|event| decode(&self.table, event)))
    }
}

impl<K, V> fmt::Debug for Events<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").field("table", &self.table).finish_non_exhaustive()
    }
}

/// The events of a table's watch in whole batches: an endless [`Stream`], which behaves as the client's
/// [`Batches`](crate::Batches) do. [`Events::batches`] creates it.
///
/// A change that cannot be decoded is an [`Error::Typed`] within its batch, so that it hides no other change.
#[must_use = "a watch begins when a batch is asked for"]
pub struct Batches<K, V> {
    table: Table<K, V>,
    batches: crate::Batches,
}

impl<K: Key, V> Batches<K, V> {
    /// Begins the watch now, as [`Watch::begin`] does.
    pub async fn begin(&mut self) -> Result<(), Error> {
        self.batches.begin().await
    }

    /// Returns the next batch. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Vec<Result<Event<K, V>, Error>>, Error>> {
        StreamExt::next(self).await
    }

    /// See [`Batches::token`](crate::Batches::token).
    pub fn token(&self) -> Option<SessionToken> {
        self.batches.token()
    }

    /// See [`Batches::position`](crate::Batches::position).
    pub fn position(&self) -> Option<crate::WatchPosition> {
        self.batches.position()
    }
}

impl<K: Key, V> Stream for Batches<K, V> {
    type Item = Result<Vec<Result<Event<K, V>, Error>>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let batch = self.batches.poll_next(cx);
        batch.map_ok(|events| events.into_iter().map(|event| decode(&self.table, event)).collect())
    }
}

impl<K, V> fmt::Debug for Batches<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batches").field("table", &self.table).finish_non_exhaustive()
    }
}

fn decode<K: Key, V>(table: &Table<K, V>, event: crate::Event) -> Result<Event<K, V>, Error> {
    Ok(match event {
        crate::Event::Set(entry) => Event::Set(table.row(&entry.key, &entry.value, entry.revision)?),
        crate::Event::Deleted { key, index } => Event::Deleted { key: table.decode_key(&key)?, index },
        crate::Event::Expired { key, index } => Event::Expired { key: table.decode_key(&key)?, index },
        crate::Event::Current => Event::Current,
        crate::Event::Resumed => Event::Resumed,
    })
}
