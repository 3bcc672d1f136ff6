//! [`Events`]: a watch that says what became of each key, and can begin with the keys that are there.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_lite::{Stream, StreamExt};

use super::current::Current;
use super::feed::Subject;
use super::feeds::Feeds;
use crate::cluster::call::Detail;
use crate::shards::ResumePoint;
use crate::{Error, Event, SessionToken, WatchPosition};

/// What becomes of the keys of a range: an endless [`Stream`] of [`Event`]s.
///
/// [`Watch::events`](crate::Watch::events) and [`Watch::with_current`](crate::Watch::with_current) create it. It
/// moves between replicas and fails as a [`Watch`](crate::Watch) does: after a [retryable](crate::ErrorKind) error
/// it can be polled again, and after any other it has ended. `with_current` can also fail as a scan does.
///
/// It works with nodes of all releases.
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
}

impl Events {
    pub(super) fn of_changes(subject: Arc<Subject>, after: Option<ResumePoint>) -> Self {
        Self { feed: Feeds::new(subject, Detail::Entries, after), current: None }
    }

    pub(super) fn with_current(subject: Arc<Subject>) -> Self {
        Self { current: Some(Current::new(&subject)), feed: Feeds::new(subject, Detail::Current, None) }
    }

    /// Begins the watch now, as [`Watch::begin`](crate::Watch::begin) does.
    pub async fn begin(&mut self) -> Result<(), Error> {
        std::future::poll_fn(|cx| self.feed.poll_begin(cx)).await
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
}

impl Stream for Events {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut *self {
            Self { feed, current: Some(current) } => current.poll_next(feed, cx),
            Self { feed, current: None } => feed.poll_next(cx).map_ok(Event::from),
        }
    }
}
