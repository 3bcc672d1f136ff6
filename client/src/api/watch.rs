//! [`Watch`]: follows the changes of a range.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use async_io::Timer;
use futures_lite::{Stream, StreamExt};
use quorate_protocol::Index;
use quorate_protocol::request::{InvalidRequest, Operation, OwnedRange, Range, RangeEnd, Token, check_key};

use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::within;
use crate::cluster::link::{Part, Parts};
use crate::cluster::position;
use crate::cluster::shared::Handle;
use crate::model::error::passes;
use crate::model::lock;
use crate::model::reply::{Answer, Change, Reply};
use crate::{Error, ErrorKind, Refusal, SessionToken};

/// A watch checks regularly whether its replica still applies entries. This is the number of checks per
/// [`nodes_pause`](crate::model::settings::Settings::nodes_pause).
const CHECKS: u32 = 4;

/// The changes of a range, in order, without gaps or repetitions: an endless [`Stream`].
///
/// The watch reports only committed writes that change something. So it does not report a compare-and-set
/// whose condition did not hold, or the deletion of an absent key. A write that a client had to send twice is
/// applied and reported only once.
///
/// The watch gets its changes from one replica at a time. It starts again from its current position, at any
/// replica, when the connection is lost or the replica stops applying entries. It does the same when its
/// buffer of 4 MiB overflows because the application takes the changes too slowly. The watch makes progress
/// only while it is polled.
///
/// # Errors
///
/// After a [retryable](crate::ErrorKind) error, the watch can be polled again. After any other error, it has
/// ended.
///
/// - [`Error::Invalid`]: no key can be in the range.
/// - [`Refusal::HistoryLost`](crate::Refusal::HistoryLost): replicas keep only the latest changes, and no
///   reachable replica still has those that come next.
/// - [`Refusal::Behind`](crate::Refusal::Behind): the watch starts after a token, and no replica has applied
///   the log up to there within the client's deadline. The deadline applies whenever the watch starts or
///   moves to another replica.
/// - [`Error::TooManyWatches`]: each replica accepts 64 watches of one client, clones included, and none
///   accepts one more. Drop another watch, then poll this one again.
/// - [`Error::Unreachable`]: a replica cannot be reached, and the others accept no more watches of this
///   client.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let mut watch = client.watch(quorate_client::prefix(b"job/"));
/// while let Some(change) = watch.next().await {
///     let change = change?;
///     println!("{} {}", String::from_utf8_lossy(&change.key), if change.value.is_some() { "set" } else { "gone" });
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a watch begins when a change is asked for"]
pub struct Watch {
    /// None while the future in `waiting` runs, because that future owns the state.
    state: Option<WatchState>,
    waiting: Option<Pin<Box<dyn Future<Output = NextChange> + Send>>>,
    position: Position,
}

/// The state of a watch, and the change for which the watch has waited.
type NextChange = (WatchState, Option<Result<Change, Error>>);

struct WatchState {
    /// Keeps the client open while the watch exists.
    handle: Arc<Handle>,
    /// How long the watch may take to begin, or to continue at another replica.
    deadline: Duration,
    range: OwnedRange,
    /// An error if the range or key is not valid.
    is_right: Result<(), InvalidRequest>,
    position: Position,
    /// The log position that the watch will have reached once it has returned all of `changes`.
    through: Token,
    changes: VecDeque<Change>,
    parts: Option<Parts>,
    /// Ends when it is time to check whether the replica still applies entries.
    next_check: Timer,
    /// The leader's commit index as the client knew it when the watch last checked its replica. A silent
    /// replica that is behind this index is stuck. It is 0 if the index is unknown, or if the silence had
    /// only just begun. None if the replica has sent something since that check.
    committed_in_silence: Option<Index>,
    is_over: bool,
}

/// The last log entry whose changes were all returned to the application; none before the watch has begun.
/// The value is shared, because the future that waits for the next change also updates it.
#[derive(Clone, Default)]
struct Position(Arc<Mutex<Option<Token>>>);

impl Position {
    fn get(&self) -> Option<Token> {
        *lock(&self.0)
    }

    fn set(&self, token: Token) {
        *lock(&self.0) = Some(token);
    }
}

impl Watch {
    pub(crate) fn new(handle: Arc<Handle>, deadline: Duration, range: Range<'_>) -> Self {
        Self::checked(handle, deadline, range, range.check())
    }

    pub(crate) fn of_key(handle: Arc<Handle>, deadline: Duration, key: &[u8]) -> Self {
        let end = [key, &[0]].concat();
        let range = Range { start: key, end: RangeEnd::Before(&end) };
        Self::checked(handle, deadline, range, check_key(key))
    }

    fn checked(
        handle: Arc<Handle>,
        deadline: Duration,
        range: Range<'_>,
        is_right: Result<(), InvalidRequest>,
    ) -> Self {
        let position = Position::default();
        let state = WatchState {
            handle,
            deadline,
            range: OwnedRange::from(range),
            is_right,
            position: position.clone(),
            through: Token::default(),
            changes: VecDeque::new(),
            parts: None,
            next_check: Timer::never(),
            committed_in_silence: None,
            is_over: false,
        };
        Self { state: Some(state), waiting: None, position }
    }

    /// Starts the watch after the log position that a token stands for. The token may come from a read, a
    /// write, or another watch. By default, the watch starts after the last entry that its first replica has
    /// applied.
    pub fn after(self, token: SessionToken) -> Self {
        self.position.set(token.0);
        self
    }

    /// Returns the next change.
    pub async fn next(&mut self) -> Option<Result<Change, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the token with which another watch can continue without gaps or repetitions. It stands for the
    /// last log entry whose changes were all returned. It is up to date even while the next change is
    /// awaited. None before the watch has begun.
    pub fn token(&self) -> Option<SessionToken> {
        self.position.get().map(SessionToken)
    }
}

impl Stream for Watch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(state) = self.state.take() {
            self.waiting = Some(Box::pin(state.next()));
        }
        let waiting = self.waiting.as_mut().expect("either `state` or `waiting` is set");
        let (state, next) = std::task::ready!(waiting.as_mut().poll(cx));
        self.waiting = None;
        self.state = Some(state);
        Poll::Ready(next)
    }
}

impl WatchState {
    async fn next(mut self) -> NextChange {
        while !self.is_over {
            if let Some(change) = self.changes.pop_front() {
                self.moved(&change);
                return (self, Some(Ok(change)));
            }
            if let Err(error) = self.more().await {
                self.parts = None;
                self.is_over = error.kind() != ErrorKind::Retryable;
                return (self, Some(Err(error)));
            }
        }
        (self, None)
    }

    /// Notes that a change is being returned to the application. From now on, session reads see this change,
    /// too.
    fn moved(&mut self, change: &Change) {
        // All changes of a page belong to one term.
        let token = Token { term: self.through.term, index: change.index };
        self.handle.shared.sessions.saw(token);
        match self.changes.front() {
            None => self.goes_on_after(self.through),
            Some(next) if next.index > change.index => self.goes_on_after(token),
            Some(_) => {}
        }
    }

    /// Moves the position of the watch to the log entry `token`. All changes up to this entry must have been
    /// returned. From now on, the client's session reads see the whole log up to this entry. So an
    /// application that starts a watch and then reads misses no change.
    fn goes_on_after(&self, token: Token) {
        self.handle.shared.sessions.saw(token);
        self.position.set(token);
    }

    /// Waits for the next page of changes, which may be empty.
    async fn more(&mut self) -> Result<(), Error> {
        let Some(parts) = &mut self.parts else { return self.begin(None).await };
        let part = within(&mut self.next_check, parts.next()).await;
        match part {
            Some(Part::Reply(Reply::Changes { through, changes })) => {
                self.take(through, changes);
                Ok(())
            }
            Some(Part::Reply(_)) => Err(Error::BadAnswer),
            Some(Part::Last(answer)) => self.ended(answer),
            None if self.is_stuck() => self.leave().await,
            None => Ok(()),
        }
    }

    /// Whether the replica has stopped applying entries, for example because its disk is full or it is cut
    /// off. A replica that applies entries sends something about once a second. So a replica is stuck if it
    /// lacked committed entries at the last check and has sent nothing since.
    fn is_stuck(&mut self) -> bool {
        let shared = &self.handle.shared;
        self.next_check.set_after(shared.settings.nodes_pause / CHECKS);
        let is_stuck = self.committed_in_silence.is_some_and(|committed| committed > self.through.index);
        self.committed_in_silence = Some(match self.committed_in_silence {
            Some(_) if !is_stuck => position::committed(shared),
            _ => 0,
        });
        is_stuck
    }

    /// Moves the watch to another replica, because the current one has stopped applying entries. If no other
    /// replica accepts the watch now, the watch stays where it is.
    async fn leave(&mut self) -> Result<(), Error> {
        let Some(parts) = self.parts.take() else { return Ok(()) };
        self.handle.shared.mark_behind(parts.link());
        match self.begin(Some(parts.link().at)).await {
            Err(error) if error.kind() == ErrorKind::Retryable => {
                self.parts = Some(parts);
                Ok(())
            }
            begun => begun,
        }
    }

    fn take(&mut self, through: Token, changes: Vec<Change>) {
        if changes.is_empty() {
            self.goes_on_after(through);
        }
        self.through = through;
        self.changes = changes.into();
        self.committed_in_silence = None;
    }

    /// Begins the watch, or continues it. If the watch is moving away from a replica that has stopped
    /// applying entries, `stuck` is that replica.
    async fn begin(&mut self, stuck: Option<usize>) -> Result<(), Error> {
        self.is_right.clone()?;
        let shared = &self.handle.shared;
        let open_call = shared.calls.enter(self.deadline)?;
        let call = Call::new(shared, open_call.deadline, Policy::Harmless(Target::Any));
        let operation = Operation::Watch { range: self.range.borrowed(), after: self.position.get() };
        let begun = call.watch(&operation, stuck).await;
        drop(open_call);
        let (parts, first) = begun?;
        let Reply::Changes { through, changes } = first else { return Err(Error::BadAnswer) };
        self.parts = Some(parts);
        self.next_check.set_after(shared.settings.nodes_pause / CHECKS);
        self.take(through, changes);
        Ok(())
    }

    /// Handles the last answer of a replica. The watch continues at another replica, unless the answer is a
    /// permanent refusal.
    fn ended(&mut self, answer: Answer) -> Result<(), Error> {
        self.parts = None;
        match answer {
            // This replica no longer has the changes that the watch needs next, but another replica may have
            // them. The watch asks the others when it begins again.
            Answer::Refused(Refusal::HistoryLost { .. }) => Ok(()),
            Answer::Refused(refusal) if !passes(&refusal) => Err(Error::Refused(refusal)),
            Answer::Closed => Err(Error::Closed),
            _ => Ok(()),
        }
    }
}
