//! [`Watch`]: follows the changes of a range.

mod batches;
mod current;
mod events;
mod feed;
mod feeds;
mod staleness;

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::{Stream, StreamExt};
use quorate_protocol::request::{Range, RangeEnd, check_key};

use crate::cluster::call::{Detail, Target};
use crate::shards::ResumePoint;
use crate::{Change, Client, Error, SessionToken, WatchPosition};
pub use batches::Batches;
pub use events::Events;
use feed::Subject;
use feeds::Feeds;

/// The changes of a range, in order, without gaps or repetitions: an endless [`Stream`].
///
/// The watch reports only committed writes that change something. So it does not report a compare-and-set
/// whose condition did not hold, or the deletion of an absent key. A write that a client had to send twice is
/// applied and reported only once.
///
/// The watch gets its changes from one replica at a time. It starts again from its current position, at any
/// replica, when the connection is lost or the replica stops applying entries. It does the same when its
/// buffer of 4 MiB overflows because the application takes the changes too slowly. The watch makes progress
/// only while it is polled. It begins at the first [`next`](Self::next), or at [`begin`](Self::begin).
///
/// In a sharded cluster the watch follows its keys from shard to shard. Only the changes of one slot keep their order.
///
/// To get the keys that are there and then their changes, use [`with_current`](Self::with_current).
///
/// # Staleness
///
/// A watch tells "unchanged" from "cut off". It leaves a node that is silent, or says that it is two election timeouts
/// behind. If it then finds no current node within the client's timeout, it returns a [retryable](crate::ErrorKind)
/// error for which [`Error::is_stale`] holds. The error repeats after each further timeout. So an election that is
/// shorter than the timeout, or than a second, reports nothing. In a sharded cluster, one stale shard is enough for the
/// error, and the changes of the others still come. Only the first [batch](Events::batches), and the one after a move
/// of slots, wait for that shard.
///
/// Poll the watch again after the error: it goes on without a gap. After any retryable error, [`Events`] say
/// [`Resumed`](crate::Event::Resumed) once a node has served the watch for 1.5 s without being stale, even if
/// nothing has changed. Changes may come before that.
///
/// # Cost
///
/// A node finds watches by the prefix that all keys of their range share. So a write costs time only for the watches
/// with whose prefix its key begins. A range without such a prefix, such as one without an end, is checked for all
/// writes. While the cluster takes writes, each watch also costs one short message a second.
///
/// # Errors
///
/// After a [retryable](crate::ErrorKind) error, the watch can be polled again. After any other error, it has
/// ended.
///
/// - [`Error::Invalid`]: no key can be in the range.
/// - [`Refusal::HistoryLost`](crate::Refusal::HistoryLost): replicas keep only the latest changes, and no
///   reachable replica still has those that come next. A replica that cannot be reached, is behind or is not
///   ready is first tried until the client's timeout.
/// - [`Error::Stale`]: no current replica serves the watch. The timeout applies whenever the watch starts or moves to
///   another replica. If it starts after a token that no replica has reached, the cause is
///   [`Refusal::Behind`](crate::Refusal::Behind).
/// - [`Error::TooManyWatches`]: each replica accepts 10,000 watches of one client, clones included, and
///   none accepts one more. Drop another watch, then poll this one again.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::ErrorKind;
///
/// let mut watch = client.watch(quorate_client::starting_with("job/"));
/// while let Some(change) = watch.next().await {
///     match change {
///         Ok(change) => println!("{}: {:?}", change.key.escape_ascii(), change.value),
///         Err(error) if error.kind() == ErrorKind::Retryable => eprintln!("still trying: {error}"),
///         Err(error) => return Err(error),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when a change is asked for"]
pub struct Watch(Feeds);

impl Watch {
    pub(crate) fn new(client: Client, range: Range<'_>) -> Self {
        Self::of(Subject { client, range: range.into(), is_right: range.check(), target: Target::Any })
    }

    pub(crate) fn at_leader(client: Client, range: Range<'_>) -> Self {
        Self::of(Subject { client, range: range.into(), is_right: range.check(), target: Target::Leader })
    }

    pub(crate) fn of_key(client: Client, key: &[u8]) -> Self {
        let end = [key, &[0]].concat();
        let range = Range { start: key, end: RangeEnd::Before(&end) };
        Self::of(Subject { client, range: range.into(), is_right: check_key(key), target: Target::Any })
    }

    fn of(subject: Subject) -> Self {
        Self(Feeds::new(subject.into(), Detail::Values, None))
    }

    /// Starts the watch after the log position that a token stands for. The token may come from a read, a
    /// write, or another watch. By default, the watch starts after the last entry that its first replica has
    /// applied.
    ///
    /// In a sharded cluster the watch is refused unless the token's shard had all keys of the range. That is so for
    /// a token from the watched key, or from a key with the same `{tag}`.
    pub fn after(self, token: SessionToken) -> Self {
        self.after_position(token.into())
    }

    /// Starts the watch where another one of the same range [was](Self::position).
    pub fn after_position(self, position: WatchPosition) -> Self {
        Self(Feeds::new(self.0.subject, Detail::Values, Some(position.0)))
    }

    /// Turns the watch into one that says more: the deadline and the kind of each value, and whether a key was
    /// deleted or has expired. It continues after this watch's [`token`](Self::token).
    pub fn events(self) -> Events {
        Events::of_changes(self.0.subject.clone(), self.0.resume_point())
    }

    /// Turns the watch into one that first reports each key of the range as [`Set`](crate::Event::Set), then
    /// says [`Current`](crate::Event::Current), and then reports every later change. A position from
    /// [`after`](Self::after) has no effect.
    ///
    /// Nothing is lost or reported twice, and the revisions of a key never fall. If the replicas no longer have
    /// the changes that come next, the watch does not end. It reads the range again, reports how that differs from
    /// what it has reported, and says `Current` again. For this it remembers each key and its revision.
    ///
    /// The keys are read page by page, with the client's [`Consistency`](crate::Consistency), but at least with
    /// that of a session. The pages are not a snapshot: a change that was made meanwhile may follow `Current`. To keep a
    /// copy that is always a state that the cluster had, take the events as [`batches`](Events::batches).
    pub fn with_current(self) -> Events {
        Events::with_current(self.0.subject)
    }

    /// Begins the watch now, and returns when a replica has accepted it. The watch then reports every write that
    /// is made from now on. Returns at once if the watch has begun before.
    pub async fn begin(&mut self) -> Result<(), Error> {
        std::future::poll_fn(|cx| self.0.poll_begin(cx)).await
    }

    /// Returns the next change. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Change, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the token with which another watch can continue without gaps or repetitions. It stands for the
    /// last log entry whose changes were all returned. It is up to date even while the next change is
    /// awaited. None before the watch has begun, and while its keys are in several shards: use
    /// [`position`](Self::position) then.
    pub fn token(&self) -> Option<SessionToken> {
        if let ResumePoint::Token(token) = self.0.resume_point()? { Some(SessionToken(token)) } else { None }
    }

    /// Like [`token`](Self::token), and also for a range whose keys are in several shards.
    pub fn position(&self) -> Option<WatchPosition> {
        self.0.resume_point().map(WatchPosition)
    }
}

impl Stream for Watch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx).map_ok(Change::from)
    }
}
