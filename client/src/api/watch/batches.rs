//! [`Batches`]: holds the events of a watch back until they lead to a state that the cluster had.

use std::collections::BTreeMap;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::{Stream, StreamExt};

use crate::{Error, Event, Events, SessionToken, WatchPosition};

/// The events of a watch in whole batches: an endless [`Stream`], which [`Events::batches`] creates.
///
/// **After each batch, a copy of the range is in a state that the cluster had.** In a sharded cluster, this holds for
/// the keys of each shard.
///
/// A batch usually has the changes of one write. With [`with_current`](crate::Watch::with_current), the first batch has
/// all keys of the range, and the changes that were made while they were read. After a lost history, one batch has the
/// whole difference. While slots move, a batch may combine several writes.
///
/// A batch has only the last event of each key, in the order of the keys. So it may delete a key that the copy never
/// had. [`Event::Current`] and [`Event::Resumed`] come at its end. No batch is empty.
///
/// # Cost
///
/// The watch keeps a batch in memory until it is whole: one event for each key, and so at first the whole range. If the
/// range needs several pages or shards, and the cluster takes writes, the first batch may come a second after the last
/// page. It comes only if the nodes' history lasts for as long as it takes to read the range.
///
/// # Errors
///
/// The errors are those of [`Events`]. No error splits a batch. After a [retryable](crate::ErrorKind) error, poll again:
/// the watch keeps the events that it has collected.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::{ErrorKind, starting_with};
///
/// let mut settings = std::collections::BTreeMap::new();
/// let mut batches = client.watch(starting_with("db/")).with_current().batches();
/// while let Some(batch) = batches.next().await {
///     match batch {
///         Ok(events) => {
///             events.into_iter().for_each(|event| event.apply_to(&mut settings));
///             println!("{} settings that belong together", settings.len());
///         }
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when a batch is asked for"]
pub struct Batches {
    events: Events,
    /// The last event of each key in the next batch. So a batch that has to wait does not grow with each write.
    changes: BTreeMap<Vec<u8>, Event>,
    has_current: bool,
    has_resumed: bool,
}

impl Batches {
    pub(super) fn new(events: Events) -> Self {
        Self { events, changes: BTreeMap::new(), has_current: false, has_resumed: false }
    }

    /// Begins the watch now, as [`Watch::begin`](crate::Watch::begin) does.
    pub async fn begin(&mut self) -> Result<(), Error> {
        self.events.begin().await
    }

    /// Returns the next batch. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Vec<Event>, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the token with which another watch can continue after the last batch, as [`Events::token`] does.
    pub fn token(&self) -> Option<SessionToken> {
        self.events.token().filter(|_| self.is_empty())
    }

    /// Like [`token`](Self::token), and also for a range whose keys are in several shards. There is no position while
    /// a part of the next batch is held back, so take it right after a batch.
    pub fn position(&self) -> Option<WatchPosition> {
        self.events.position().filter(|_| self.is_empty())
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.has_current && !self.has_resumed
    }

    fn add(&mut self, event: Event) {
        match &event {
            Event::Set(entry) => drop(self.changes.insert(entry.key.clone(), event)),
            Event::Deleted { key, .. } | Event::Expired { key, .. } => {
                drop(self.changes.insert(key.clone(), event))
            }
            Event::Current => self.has_current = true,
            Event::Resumed => self.has_resumed = true,
        }
    }

    fn take_batch(&mut self) -> Vec<Event> {
        let current = take(&mut self.has_current).then_some(Event::Current);
        let resumed = take(&mut self.has_resumed).then_some(Event::Resumed);
        take(&mut self.changes).into_values().chain(current).chain(resumed).collect()
    }
}

impl Stream for Batches {
    type Item = Result<Vec<Event>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut is_pending = false;
        while self.is_empty() || !self.events.is_consistent() {
            if is_pending {
                return Poll::Pending;
            }
            match self.events.poll_next(cx) {
                Poll::Ready(Some(Ok(event))) => self.add(event),
                Poll::Ready(Some(Err(error))) => {
                    // The application would take an earlier `Resumed` for the end of this outage.
                    self.has_resumed = false;
                    return Poll::Ready(Some(Err(error)));
                }
                Poll::Ready(None) => return Poll::Ready(None),
                // The position may have moved without an event, which can complete the batch.
                Poll::Pending => is_pending = true,
            }
        }
        Poll::Ready(Some(Ok(self.take_batch())))
    }
}
