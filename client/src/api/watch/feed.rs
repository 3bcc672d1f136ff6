//! [`Feed`]: gets the changes of a range in one cluster, from one replica after the other.
//!
//! A replica that knows that it is stale says so with a page that repeats the watch's position. The watch then moves
//! as soon as a leader answers. Without a leader no replica has more, so it stays. A replica may also be
//! [stuck](WatchState::is_stuck) without saying so. [`Staleness`] tells the application.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures_lite::future;
use quorate_protocol::Index;
use quorate_protocol::request::{InvalidRequest, OwnedRange, Token};
use quorate_protocol::shard::Slots;

use super::staleness::{RETRY_INTERVAL, Staleness};
use crate::cluster::backoff::Backoff;
use crate::cluster::call::{Call, Detail, Policy, Target};
use crate::cluster::deadline::within;
use crate::cluster::link::{Part, Parts};
use crate::cluster::position;
use crate::cluster::shared::Shared;
use crate::cluster::trace;
use crate::model::error::is_temporary;
use crate::model::event::Report;
use crate::model::lock;
use crate::model::reply::{Answer, Reply};
use crate::runtime::Timer;
use crate::{Client, Error, ErrorKind, Refusal};

/// A watch checks regularly whether its replica still applies entries. This is the number of checks per
/// [`nodes_pause`](crate::model::settings::Settings::nodes_pause).
const CHECKS_PER_NODES_PAUSE: u32 = 4;

/// What a watch follows.
pub(super) struct Subject {
    /// Keeps the client open while the watch exists. Its deadline says how long the watch may take to begin, or
    /// to continue at another replica.
    pub(super) client: Client,
    pub(super) range: OwnedRange,
    /// An error if the range or key is not valid.
    pub(super) is_right: Result<(), InvalidRequest>,
    /// Which replica is asked first.
    pub(super) target: Target,
}

impl Subject {
    pub(super) fn slots(&self) -> Slots {
        Slots::of_range(&self.range.borrowed())
    }
}

/// The shard of a feed, and the requirements for the feed's first watch request.
pub(super) struct AtShard {
    pub(super) shared: Arc<Shared>,
    /// The slots that the shard must have owned.
    pub(super) owned: Slots,
    pub(super) target: Target,
}

pub(super) struct Feed {
    pub(super) position: Position,
    /// None while the future in `waiting` runs, because that future owns the state.
    state: Option<WatchState>,
    waiting: Option<PageFuture>,
    has_begun: bool,
    /// Whether some changes of a log entry were returned, and others are still to be.
    pub(super) is_within_entry: bool,
    /// This is not in `state`, as a report must not wait for `waiting`.
    staleness: Box<Staleness>,
}

/// Waits for a page of changes, and returns the state that holds them.
type PageFuture = Pin<Box<dyn Future<Output = (WatchState, Result<(), Error>)> + Send>>;

struct WatchState {
    subject: Arc<Subject>,
    shared: Arc<Shared>,
    /// The slots that the shard must have owned; none unless the watch knows that it is at a shard.
    owned: Option<Slots>,
    target: Target,
    detail: Detail,
    position: Position,
    /// The log position that the watch will have reached once it has returned all of `changes`.
    through: Token,
    changes: VecDeque<Report>,
    parts: Option<Parts>,
    /// Ends when it is time to check whether the replica still applies entries.
    next_check: Timer,
    /// The leader's commit index as the client knew it when the watch last checked its replica. A silent
    /// replica that is behind this index is stuck. It is 0 if the index is unknown, or if the silence had
    /// only just begun. None if the replica has sent something since that check.
    committed_in_silence: Option<Index>,
    /// Whether the replica's last page has said that it is stale.
    is_stale: bool,
    /// Whether the watch has advanced since the replica last said that it is stale.
    has_advanced: bool,
    /// Whether a stale replica advances, but behind the leader. Its pages would cut each wait for the leader short.
    is_lagging: bool,
    /// The pauses before the watch looks for a leader. They grow while it finds only stale replicas.
    pauses: Backoff,
}

/// The last log entry whose changes were all returned to the application; none before the watch has begun.
/// The value is shared, because the future that waits for the next change also updates it.
#[derive(Clone, Default)]
pub(super) struct Position(Arc<Mutex<Option<Token>>>);

impl Position {
    pub(super) fn get(&self) -> Option<Token> {
        *lock(&self.0)
    }

    fn set(&self, token: Token) {
        *lock(&self.0) = Some(token);
    }
}

impl Feed {
    pub(super) fn new(
        subject: Arc<Subject>,
        detail: Detail,
        after: Option<Token>,
        at: Option<AtShard>,
    ) -> Self {
        let position = Position(Arc::new(Mutex::new(after)));
        let (shared, owned, target) = match at {
            Some(AtShard { shared, owned, target }) => (shared, Some(owned), target),
            None => (subject.client.handle.shared.clone(), None, subject.target),
        };
        let staleness = Box::new(Staleness::new(subject.client.deadline));
        let state = WatchState {
            is_stale: false,
            has_advanced: false,
            is_lagging: false,
            pauses: Backoff::new(shared.settings.nodes_pause / CHECKS_PER_NODES_PAUSE),
            subject,
            shared,
            owned,
            target,
            detail,
            position: position.clone(),
            through: Token::default(),
            changes: VecDeque::new(),
            parts: None,
            next_check: Timer::never(),
            committed_in_silence: None,
        };
        Self {
            position,
            state: Some(state),
            waiting: None,
            has_begun: false,
            is_within_entry: false,
            staleness,
        }
    }

    /// Ready once a replica has accepted the watch.
    pub(super) fn poll_begin(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.has_begun { Poll::Ready(Ok(())) } else { self.poll_page(cx) }
    }

    /// Whether some changes of the last page are still to be returned.
    pub(super) fn has_changes(&self) -> bool {
        self.state.as_ref().is_some_and(|state| !state.changes.is_empty())
    }

    /// Since when replicas have served the watch without a warning.
    pub(super) fn quiet_since(&self) -> Option<Instant> {
        self.staleness.quiet_since()
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Report, Error>> {
        loop {
            if let Some(state) = &mut self.state
                && let Some(change) = state.changes.pop_front()
            {
                state.note_change_returned(&change);
                self.is_within_entry =
                    state.changes.front().is_some_and(|next| next.index() == change.index());
                return Poll::Ready(Ok(change));
            }
            // Pages come first, because one that is waiting may show that the replica has caught up.
            let page = self.poll_page(cx)?;
            if let Poll::Ready(error) = self.staleness.poll_report(cx) {
                return Poll::Ready(Err(error));
            }
            ready!(page);
        }
    }

    fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let Some(mut state) = self.state.take() {
            self.waiting = Some(Box::pin(async move {
                let page = state.wait_for_page().await;
                (state, page)
            }));
        }
        let waiting = self.waiting.as_mut().expect("either `state` or `waiting` is set");
        let (state, page) = ready!(waiting.as_mut().poll(cx));
        self.staleness.note(state.parts.is_some(), state.is_stale);
        (self.state, self.waiting) = (Some(state), None);
        self.has_begun |= page.is_ok();
        Poll::Ready(page)
    }
}

impl WatchState {
    /// Notes that a change is being returned to the application. From now on, session reads see this change,
    /// too.
    fn note_change_returned(&mut self, change: &Report) {
        // All changes of a page belong to one term.
        let token = Token { term: self.through.term, index: change.index() };
        self.shared.sessions.note_seen(token);
        match self.changes.front() {
            None => self.advance_position(self.through),
            Some(next) if next.index() > change.index() => self.advance_position(token),
            Some(_) => {}
        }
    }

    /// Moves the position of the watch to the log entry `token`. All changes up to this entry must have been
    /// returned. From now on, the client's session reads see the whole log up to this entry. So an
    /// application that starts a watch and then reads misses no change.
    fn advance_position(&self, token: Token) {
        self.shared.sessions.note_seen(token);
        self.position.set(token);
    }

    /// Waits for the next page of changes, which may be empty.
    async fn wait_for_page(&mut self) -> Result<(), Error> {
        let Some(parts) = &mut self.parts else { return self.begin(None).await };
        let is_lagging = std::mem::take(&mut self.is_lagging);
        let leader_found = async {
            if !self.is_stale {
                return future::pending().await;
            }
            let retry = Timer::after(RETRY_INTERVAL);
            let leader = async {
                loop {
                    Timer::after(self.pauses.next_pause()).await;
                    if position::has_leader(&self.shared).await {
                        break;
                    }
                }
            };
            within(retry, leader).await;
            None
        };
        // A page comes first, as it may have waited for an application that was busy, and end the staleness.
        let next = async {
            if is_lagging { None } else { future::or(async { Some(parts.next().await) }, leader_found).await }
        };
        match within(&mut self.next_check, next).await {
            Some(Some(part)) => self.receive(part),
            Some(None) => match self.switch_replica().await {
                // This replica has the history, and may catch up in a moment. If not, it will count as stuck.
                Err(Error::Refused(Refusal::HistoryLost { .. })) => Ok(()),
                left => left,
            },
            None if self.is_stuck() => self.switch_replica().await,
            None => Ok(()),
        }
    }

    fn receive(&mut self, part: Part) -> Result<(), Error> {
        match part {
            Part::Reply(Reply::Changes { through, changes })
                if through == self.through && changes.is_empty() =>
            {
                self.is_stale = true;
                self.is_lagging = std::mem::take(&mut self.has_advanced)
                    && position::committed(&self.shared) > through.index;
            }
            Part::Reply(Reply::Changes { through, changes }) => {
                self.pauses.reset();
                self.has_advanced = true;
                self.take(through, changes);
            }
            Part::Reply(_) => return Err(Error::BadAnswer),
            Part::Last(answer) => return self.handle_last_answer(answer),
        }
        Ok(())
    }

    /// Whether the replica has stopped applying entries, for example because its disk is full or it is cut
    /// off. A replica that applies entries sends something about once a second. So a replica is stuck if it
    /// lacked committed entries at the last check and has sent nothing since.
    fn is_stuck(&mut self) -> bool {
        let shared = &self.shared;
        self.next_check = Timer::after(shared.settings.nodes_pause / CHECKS_PER_NODES_PAUSE);
        let is_stuck = self.committed_in_silence.is_some_and(|committed| committed > self.through.index);
        self.committed_in_silence = Some(match self.committed_in_silence {
            Some(_) if !is_stuck => position::committed(shared),
            _ => 0,
        });
        is_stuck
    }

    /// Moves the watch to another replica, because the current one has stopped applying entries. If no other
    /// replica accepts the watch now, the watch stays where it is.
    async fn switch_replica(&mut self) -> Result<(), Error> {
        let Some(link) = self.parts.as_ref().map(Parts::link) else { return Ok(()) };
        self.shared.note_refusal(link, &Refusal::Behind { applied: self.through.index });
        match self.begin(Some(link.server_index)).await {
            Err(error) if error.kind() == ErrorKind::Retryable => Ok(()),
            begun => begun,
        }
    }

    fn take(&mut self, through: Token, changes: Vec<Report>) {
        if changes.is_empty() {
            self.advance_position(through);
        }
        self.through = through;
        self.changes = changes.into();
        (self.committed_in_silence, self.is_stale) = (None, false);
    }

    /// Begins the watch, or continues it. If the watch is moving away from a replica that has stopped
    /// applying entries, `stuck` is that replica.
    async fn begin(&mut self, stuck: Option<usize>) -> Result<(), Error> {
        let Subject { client, range, is_right, .. } = &*self.subject;
        is_right.clone()?;
        let (shared, calls) = (&self.shared, &client.handle.shared.calls);
        let open_call = calls.enter(client.deadline)?;
        let call = Call::new(shared, open_call.deadline, Policy::Harmless(self.target));
        let watch =
            call.watch(range.borrowed(), self.position.get(), self.owned.as_ref(), self.detail, stuck);
        let begun = calls.unless_closed(watch).await;
        drop(open_call);
        trace::call_ended(shared, self.target, begun.as_ref().err());
        let (parts, first) = begun?;
        let Reply::Changes { through, changes } = first else { return Err(Error::BadAnswer) };
        self.parts = Some(parts);
        (self.owned, self.target) = (self.owned.is_some().then(Slots::default), Target::Any);
        self.next_check = Timer::after(shared.settings.nodes_pause / CHECKS_PER_NODES_PAUSE);
        self.take(through, changes);
        Ok(())
    }

    /// Handles the last answer of a replica. The watch continues at another replica, unless the answer is a
    /// permanent refusal.
    fn handle_last_answer(&mut self, answer: Answer) -> Result<(), Error> {
        self.parts = None;
        match answer {
            // This replica no longer has the changes that the watch needs next, but another replica may have
            // them. The watch asks the others when it begins again.
            Answer::Refused(Refusal::HistoryLost { .. }) => Ok(()),
            Answer::Refused(refusal) if !is_temporary(&refusal) => Err(Error::Refused(refusal)),
            Answer::Closed => Err(Error::Closed),
            _ => Ok(()),
        }
    }
}
