//! [`Holder`] and [`Holders`]: who has a lock, as others see it.
//!
//! The value of a lock's key is 32 random hexadecimal digits, a space, and the value that the holder has given.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_lite::{Stream, StreamExt};

use super::Terms;
use crate::runtime;
use crate::{Client, Consistency, Error, Event, Events};

const ID_BYTES: usize = 32;

/// The holder of a lock. Two are equal only if they stand for the same guard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The [value](super::Lock::value) that the holder has given.
    pub value: Vec<u8>,
    id: Option<[u8; ID_BYTES]>,
}

impl Holder {
    /// Returns what to store for a new holder.
    pub(super) fn stamp(value: &[u8]) -> Vec<u8> {
        [format!("{:016x}{:016x} ", runtime::random(), runtime::random()).as_bytes(), value].concat()
    }

    /// A key that was not written as a lock keeps waiters out, too. So it counts as a holder with its whole value.
    pub(super) fn of(stored: &[u8]) -> Self {
        match stored.split_first_chunk() {
            Some((id, [b' ', value @ ..])) if id.iter().all(u8::is_ascii_hexdigit) => {
                Self { value: value.into(), id: Some(*id) }
            }
            _ => Self { value: stored.into(), id: None },
        }
    }
}

/// The holder of a lock, and then each change of it: an endless [`Stream`]. None means that the lock is free.
/// Renewals are not reported. The errors are those of [`Events`]. When the stream is current again after one, it repeats
/// the holder.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::ErrorKind;
///
/// let mut leaders = client.lock("scheduler/leader").holders();
/// while let Some(leader) = leaders.next().await {
///     match leader {
///         Ok(leader) => println!("{:?}", leader.map(|leader| String::from_utf8(leader.value))),
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "a stream does nothing until it is polled"]
pub struct Holders {
    events: Events,
    /// What was last reported; none before the first item.
    told: Option<Option<Holder>>,
}

impl Holders {
    pub(super) fn new(client: &Client, key: &[u8]) -> Self {
        Self { events: client.watch_key(key).with_current(), told: None }
    }

    /// Begins with the latest holder, even if the client's reads may be stale.
    pub(super) fn fresh(terms: &Terms) -> Self {
        Self::new(&terms.client.with_consistency(Consistency::Linearizable), &terms.key)
    }

    /// Returns the next holder.
    pub async fn next(&mut self) -> Option<Result<Option<Holder>, Error>> {
        StreamExt::next(self).await
    }
}

impl Stream for Holders {
    type Item = Result<Option<Holder>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(event) = ready!(self.events.poll_next(cx)) {
            let holder = match event? {
                Event::Set(entry) => Some(Holder::of(&entry.value)),
                Event::Deleted { .. } | Event::Expired { .. } => None,
                Event::Current => self.told.clone().flatten(),
                // The application may have stopped trusting the holder at the error.
                Event::Resumed => return Poll::Ready(Some(Ok(self.told.clone().flatten()))),
            };
            if self.told.as_ref() != Some(&holder) {
                self.told = Some(holder.clone());
                return Poll::Ready(Some(Ok(holder)));
            }
        }
        Poll::Ready(None)
    }
}
