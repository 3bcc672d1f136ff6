//! [`Events`]: a watch that says what became of each key, and can begin with the keys that are there.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures_lite::{Stream, StreamExt};

use super::batches::Batches;
use super::current::Current;
use super::feed::Subject;
use super::feeds::Feeds;
use super::staleness::QUIET_MIN;
use crate::cluster::call::Detail;
use crate::runtime::{self, Timer};
use crate::shards::ResumePoint;
use crate::{Error, Event, SessionToken, WatchPosition};

/// What becomes of the keys of a range: an endless [`Stream`] of [`Event`]s.
///
/// [`Watch::events`](crate::Watch::events) and [`Watch::with_current`](crate::Watch::with_current) create it. It
/// moves between replicas and fails as a [`Watch`](crate::Watch) does: after a [retryable](crate::ErrorKind) error
/// it can be polled again, and after any other it has ended. `with_current` can also fail as a scan does.
///
/// The changes of one write come one by one. To keep a copy of the range, take them as [`batches`](Self::batches).
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::{ErrorKind, Event, starting_with};
///
/// let mut events = client.watch(starting_with("service/")).with_current();
/// while let Some(event) = events.next().await {
///     match event {
///         Ok(Event::Set(entry)) => println!("{} is up", entry.key.escape_ascii()),
///         Ok(Event::Deleted { key, .. } | Event::Expired { key, .. }) => println!("{} is gone", key.escape_ascii()),
///         Ok(_) => {}
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when an event is asked for"]
pub struct Events {
    feed: Feeds,
    /// None if only changes are reported.
    current: Option<Current>,
    /// Whether an error was returned that [`Event::Resumed`] has yet to follow.
    owes_resumed: bool,
    /// Wakes the task at the time when the watch would count as current again.
    resumption: Option<(Instant, Timer)>,
}

impl Events {
    pub(super) fn of_changes(subject: Arc<Subject>, after: Option<ResumePoint>) -> Self {
        Self::new(None, Feeds::new(subject, Detail::Entries, after))
    }

    pub(super) fn with_current(subject: Arc<Subject>) -> Self {
        Self::new(Some(Current::new(&subject)), Feeds::new(subject, Detail::Current, None))
    }

    fn new(current: Option<Current>, feed: Feeds) -> Self {
        Self { feed, current, owes_resumed: false, resumption: None }
    }

    /// Turns the watch into one that returns its events in whole batches. After each batch, a copy of the range is
    /// in a state that the cluster had.
    pub fn batches(self) -> Batches {
        Batches::new(self)
    }

    /// Begins the watch now, as [`Watch::begin`](crate::Watch::begin) does.
    pub async fn begin(&mut self) -> Result<(), Error> {
        let begun = std::future::poll_fn(|cx| self.feed.poll_begin(cx)).await;
        self.owes_resumed |= begun.is_err();
        begun
    }

    /// Returns the next event. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the token with which another watch can continue, as [`Watch::token`](crate::Watch::token) does.
    /// With [`with_current`](crate::Watch::with_current) there is none before [`Event::Current`], and none until
    /// the changes that were made while the keys were read have been reported.
    pub fn token(&self) -> Option<SessionToken> {
        if let ResumePoint::Token(token) = self.position()?.0 { Some(SessionToken(token)) } else { None }
    }

    /// Like [`token`](Self::token), and also for a range whose keys are in several shards.
    pub fn position(&self) -> Option<WatchPosition> {
        let resume_point = self.feed.resume_point()?;
        match &self.current {
            Some(current) => current.resume_point(resume_point).map(WatchPosition),
            None => Some(WatchPosition(resume_point)),
        }
    }

    /// Whether the events that were returned lead to a state that each shard had.
    pub(super) fn is_consistent(&mut self) -> bool {
        self.current.as_mut().is_none_or(|current| current.has_reached(&self.feed))
            && self.feed.is_between_entries()
    }

    /// Ready once the watch is current again after an error. The feed must have no change waiting.
    fn poll_resumed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // While the keys are read, the feed is not polled, and so would miss a warning.
        if !self.owes_resumed || self.current.as_ref().is_some_and(|current| !current.has_read_all()) {
            return Poll::Pending;
        }
        let Some(due) = self.feed.quiet_since().map(|since| since + QUIET_MIN) else { return Poll::Pending };
        if runtime::now() < due {
            let resumption = self.resumption.take().filter(|(at, _)| *at == due);
            let (_, timer) = self.resumption.insert(resumption.unwrap_or_else(|| (due, Timer::at(due))));
            ready!(Pin::new(timer).poll(cx));
        }
        (self.owes_resumed, self.resumption) = (false, None);
        Poll::Ready(())
    }
}

impl Stream for Events {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = match &mut *self {
            Self { feed, current: Some(current), .. } => current.poll_next(feed, cx),
            Self { feed, current: None, .. } => feed.poll_next(cx).map_ok(Event::from),
        };
        match &next {
            Poll::Pending => return self.poll_resumed(cx).map(|()| Some(Ok(Event::Resumed))),
            Poll::Ready(Some(Err(_))) => self.owes_resumed = true,
            Poll::Ready(_) => {}
        }
        next
    }
}
