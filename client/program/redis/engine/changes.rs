//! Brings a read of several requests to one moment: that of its last request.
//!
//! Each request shows its keys at one log position. If the first and the last have the same, nothing was written
//! between them. Otherwise a watch reports what was, and the last change of each key replaces what was read.
//!
//! To read again until nothing has changed would never end beside a busy writer. It would also overlook a key that is
//! absent both times, but existed while the others were read.

use std::collections::HashMap;
use std::task::Poll;
use std::time::Duration;

use async_io::Timer;
use futures_lite::{StreamExt, future};
use quorate_client::internal::{self, join_all, within};
use quorate_client::{Client, Entry, Error, Event, KeyRange, Reason, Refusal, SessionToken, exactly, prefix};
use quorate_protocol::shard::Slots;

use super::Layout;
use crate::redis::resp::Bytes;

/// The least time that a watch gets. A follower may report the position of a quiet range only once a second.
const WATCH_TIME_MIN: Duration = Duration::from_secs(2);

/// What each changed key has become; none if it is gone. The nodes' history bounds the size.
pub(in crate::redis) type Changes = HashMap<Vec<u8>, Option<Entry>>;

/// The log positions of the first and the last request of a read.
#[derive(Clone, Copy, Default)]
pub(in crate::redis) struct Span {
    first: Option<SessionToken>,
    last: SessionToken,
}

impl Span {
    pub(in crate::redis) fn extend_to(&mut self, token: SessionToken) {
        self.first.get_or_insert(token);
        self.last = token;
    }

    pub(in crate::redis) fn has_entries(self) -> bool {
        self.first.is_some_and(|first| first != self.last)
    }
}

/// Whether more was written during a read than the nodes remember.
pub(in crate::redis) fn is_history_lost(error: &Error) -> bool {
    matches!(error, Error::Refused(Refusal::HistoryLost { .. }))
}

/// The changes of at least the keys that begin with `start`. With shards, those must be in one slot.
pub(in crate::redis) async fn of_prefix(
    client: &Client,
    layout: &Layout,
    start: &[u8],
    span: Span,
) -> Result<Changes, Error> {
    match of_prefix_if_allowed(client, layout, b"", span).await? {
        Some(changes) => Ok(changes),
        None => of_range(client, prefix(start).into(), span).await,
    }
}

/// The changes of at least these keys. With shards, they must be in one slot.
pub(super) async fn of_keys(
    client: &Client,
    layout: &Layout,
    keys: &[&Bytes],
    span: Span,
) -> Result<Changes, Error> {
    // A watch of everything ends soonest, as any write shows its position.
    if let Some(changes) = of_prefix_if_allowed(client, layout, b"", span).await? {
        return Ok(changes);
    }
    let mut sorted = keys.to_vec();
    sorted.sort_unstable();
    of_sorted_keys(client, layout, &sorted, span).await
}

/// Watches the common prefix of distinct keys. If that is too wide, divides them by their next byte.
async fn of_sorted_keys(
    client: &Client,
    layout: &Layout,
    keys: &[&Bytes],
    span: Span,
) -> Result<Changes, Error> {
    let [first, .., last] = keys else { return of_range(client, exactly(&keys[0][..]), span).await };
    let common = first.iter().zip(last.iter()).take_while(|(one, other)| one == other).count();
    if let Some(changes) = of_prefix_if_allowed(client, layout, &first[..common], span).await? {
        return Ok(changes);
    }
    let parts = keys.chunk_by(|one, other| one.get(common) == other.get(common));
    let watches = parts.map(|part| Box::pin(of_sorted_keys(client, layout, part, span)));
    let parts: Result<Vec<_>, _> = join_all(watches.collect()).await.into_iter().collect();
    Ok(parts?.into_iter().flatten().collect())
}

/// Returns none if the user may not read the whole prefix, or other shards have some of it.
async fn of_prefix_if_allowed(
    client: &Client,
    layout: &Layout,
    start: &[u8],
    span: Span,
) -> Result<Option<Changes>, Error> {
    if spans_shards(layout, start) {
        return Ok(None);
    }
    match of_range(client, prefix(start).into(), span).await {
        // If a certificate names no user, a lack of permission is told as a lack of a user.
        Err(error) if matches!(error.reason(), Reason::NotAllowed | Reason::Unauthenticated) => Ok(None),
        changes => changes.map(Some),
    }
}

/// Whether the keys that begin with `start` can be in several shards.
pub(in crate::redis) fn spans_shards(layout: &Layout, start: &[u8]) -> bool {
    layout.is_sharded && Slots::of_range(&prefix(start)).len() > 1
}

async fn of_range(client: &Client, range: KeyRange, span: Span) -> Result<Changes, Error> {
    let end = span.last.index();
    let start = span.first.unwrap_or(span.last);
    // A follower may catch up before it has applied `end`, and would then be silent for a second.
    let mut events = internal::watch_at_leader(client, &range).after(start).events();
    let mut changes = Changes::new();
    let follow = future::poll_fn(|cx| {
        loop {
            let polled = events.poll_next(cx);
            let is_waiting = polled.is_pending();
            match polled {
                Poll::Ready(Some(Ok(Event::Set(entry)))) if entry.revision <= end => {
                    changes.insert(entry.key.clone(), Some(entry));
                }
                Poll::Ready(Some(Ok(
                    Event::Deleted { key, index, .. } | Event::Expired { key, index, .. },
                ))) if index <= end => {
                    changes.insert(key, None);
                }
                // The nodes keep no history at all.
                Poll::Ready(Some(Err(Error::Refused(Refusal::Unsupported(_))))) => {
                    return Poll::Ready(Err(
                        Refusal::HistoryLost { after: start.index(), oldest: end }.into()
                    ));
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error)),
                Poll::Ready(None) => return Poll::Ready(Err(Error::Closed)),
                Poll::Ready(Some(Ok(_))) | Poll::Pending => {}
            }
            // The position also moves without an event.
            if events.token().is_some_and(|token| token.index() >= end) {
                return Poll::Ready(Ok(()));
            }
            if is_waiting {
                return Poll::Pending;
            }
        }
    });
    within(Timer::after(client.deadline().max(WATCH_TIME_MIN)), follow).await.ok_or(Error::Deadline)??;
    Ok(changes)
}
