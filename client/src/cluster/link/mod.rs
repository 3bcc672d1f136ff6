//! The link to one server: the calls that go there, and their queued frames.
//!
//! A call writes its frame straight into [`ConnectionState::output`]. The task that runs the connection, here called
//! the driver, takes all frames from there at once. Frames are written only while there is a connection.
//! Without one, calls wait, so a waiting call is certainly unsent. After a failed attempt to connect, the
//! link refuses calls for a while, so that they go to other servers.
//!
//! No waker is woken or dropped while the lock is held, because that could deadlock: the waker may own a task
//! whose calls need the same lock.

mod connection;
mod fitness;
mod handshake;
mod lanes;
mod liveness;
mod load;
mod outgoing;
mod parts;
mod slots;
mod tls;
mod upkeep;
mod waiting;

use std::future::Future;
use std::net::SocketAddr;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use quorate_protocol::limits;

use crate::cluster::changes::Changes;
use crate::cluster::deadline::Deadline;
use crate::cluster::redial::Redial;
use crate::model::error::{Error, LinkError};
use crate::model::lock;
use crate::model::reply::{Answer, Awaited};
use crate::model::settings::Settings;
use crate::runtime;

pub(crate) use connection::{Listener, drive};
pub(crate) use fitness::Fitness;
pub(crate) use handshake::{ConnectError, Connected, Connector, ask_for_welcome};
use lanes::Lanes;
use liveness::{CALL_CHECK_INTERVAL, Liveness};
pub(crate) use liveness::{PING_TIMEOUT, TIME_PER_BYTE_MAX};
use load::LoadMeter;
pub(crate) use load::TimedRequest;
pub(crate) use outgoing::{Outgoing, Traffic, encode_extension};
pub(crate) use parts::Parts;
pub(crate) use slots::Part;
use slots::{Phase, Slots};

/// While more bytes than this are queued or held, further calls wait without a frame.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// How late a deadline may be noticed. This tolerance lets the connection's task wake up only once for calls
/// whose deadlines are close together.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(5);

/// A connection has a limited number of slots, and each open call needs one. When a slot becomes free, it is
/// reserved for a waiting call for this long. After that, any call may take it, in case the waiting call is
/// no longer polled.
const RESERVATION_TIME_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Link {
    /// `HOST:PORT`.
    pub(crate) address: Arc<str>,
    /// What the last lookup of `address` has found.
    last_addresses: Arc<Mutex<Vec<SocketAddr>>>,
    /// The server's position in the client's list of servers.
    pub(crate) server_index: usize,
    pub(crate) settings: Arc<Settings>,
    pub(crate) redial: Redial,
    state: Mutex<ConnectionState>,
    load: LoadMeter,
    /// Tells waiting calls to check again: a slot may be free, or the link may refuse calls now.
    slot_freed: Changes,
}

/// Which answers a call gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnswerMode {
    One,
    /// The call gets several answers, until its deadline.
    Progress,
    /// The call gets any number of answers. The deadline applies only until the first one.
    Watch,
}

enum BeginError {
    NoFreeSlot,
    /// The deadline has passed.
    Late,
    BackingOff(Arc<LinkError>),
    /// Another link has taken this one's place.
    Replaced(Arc<LinkError>),
    Failed(Error),
}

/// The state that the calls share with the task that runs the connection.
struct ConnectionState {
    slots: Slots,
    /// Whether there is a connection, so that frames may be queued.
    is_open: bool,
    /// The link refuses calls until this time, because an attempt to connect has failed.
    backoff_until: Option<Instant>,
    /// Frames that the connection's task has not yet taken for sending.
    output: Vec<u8>,
    /// The number of bytes ever put into `output`.
    queued_bytes: u64,
    /// How many times data was received from the server so far.
    receive_count: u64,
    /// When a part of a long request or answer has last arrived.
    last_progress_at: Instant,
    /// Whether the server owes an answer. Queuing a request sets this. It is cleared when data arrives and no
    /// call is left waiting for an answer.
    owes_answer: bool,
    liveness: Liveness,
    /// When the connection's task must next check whether the server is alive. None while no answer is owed.
    next_check_at: Option<Instant>,
    /// The time between two liveness checks while a call waits. A call with a short timeout lowers this time.
    check_interval: Duration,
    lanes: Lanes,
    /// How long it has last taken to open a session, which needs a commit and nothing else.
    commit_time: Duration,
    /// The most calls that may be open at once: the client's setting, or the server's limit if that is lower.
    in_flight_max: usize,
    /// The number of the client's own pings, which do not count towards that limit.
    ping_slots: usize,
    /// Why there is no connection.
    down_reason: Arc<LinkError>,
    /// When the connection's task must next check deadlines.
    wake_at: Option<Instant>,
    /// Whether the link accepts no further calls, because another link has replaced it or the client is closed.
    is_retired: bool,
    /// Whether a retired link keeps its connection until the open calls have their answers.
    is_draining: bool,
    /// Whether the client's [`Driver`](crate::Driver) was dropped, so that no task runs the connection.
    is_abandoned: bool,
    /// Wakes the task that runs the connection.
    driver_waker: Waker,
    /// Whether the connection's task was woken and has not run since.
    is_driver_woken: bool,
    /// The number of calls that wait for a free slot.
    slot_waiters: usize,
    /// The number of free slots that are reserved for waiting calls. Without reservations, new calls could
    /// always take the free slots first.
    reserved_slots: usize,
    /// When the reservations expire.
    reserved_until: Instant,
}

impl ConnectionState {
    fn new(in_flight_max: usize, down_reason: Arc<LinkError>) -> Self {
        Self {
            slots: Slots::default(),
            is_open: false,
            backoff_until: None,
            output: Vec::new(),
            queued_bytes: 0,
            receive_count: 0,
            last_progress_at: runtime::now(),
            owes_answer: false,
            liveness: Liveness::default(),
            next_check_at: None,
            check_interval: CALL_CHECK_INTERVAL,
            lanes: Lanes::new(Duration::ZERO),
            commit_time: Duration::ZERO,
            in_flight_max,
            ping_slots: 0,
            down_reason,
            wake_at: None,
            is_retired: false,
            is_draining: false,
            is_abandoned: false,
            driver_waker: Waker::noop().clone(),
            is_driver_woken: false,
            slot_waiters: 0,
            reserved_slots: 0,
            reserved_until: runtime::now(),
        }
    }

    /// Returns the waker of the connection's task, which the caller has to wake. Returns none if the task was
    /// already woken.
    fn driver_to_wake(&mut self) -> Option<Waker> {
        if std::mem::replace(&mut self.is_driver_woken, true) {
            None
        } else {
            Some(self.driver_waker.clone())
        }
    }

    /// Until when a call waits here. Without a connection it soon tries another server, while the handshake goes on.
    #[inline]
    fn wait_deadline(&self, settings: &Settings, deadline: Deadline) -> Instant {
        if self.is_open {
            return deadline.at;
        }
        deadline.connect_deadline(self.attempt_delay(settings))
    }

    fn attempt_delay(&self, settings: &Settings) -> Duration {
        // Even a healthy server needs one round trip for TCP, and one for the hello.
        handshake::attempt_delay(settings) + 2 * self.liveness.round_trip
    }

    /// The number of open calls that count towards `in_flight_max`.
    fn application_calls(&self) -> usize {
        self.slots.open_calls().saturating_sub(self.ping_slots)
    }

    fn has_free_slot(&mut self) -> bool {
        if self.reserved_slots > 0 && self.reserved_until <= runtime::now() {
            self.reserved_slots = 0;
        }
        // No call may wait at an abandoned link. It goes on to `take_slot`, which fails.
        self.application_calls() + self.reserved_slots < self.in_flight_max || self.is_abandoned
    }

    /// The client keeps to the limit by itself, because a server refuses a watch over it as an overload.
    fn accepts_watch(&self) -> bool {
        self.slots.watch_count < limits::WATCHES_MAX
    }

    /// Ends the reservation of some slots, because waiting calls have taken them, or no longer wait.
    fn release_reservations(&mut self, count: usize) {
        self.reserved_slots = self.reserved_slots.saturating_sub(count);
    }

    /// Tells the calls that wait for the connection, or for buffer space, that they can be sent now.
    fn release_waiting(&mut self, awaited: Awaited, wakers: &mut Vec<Waker>) {
        if self.slots.waiting_count > 0 {
            self.slots.answer_all(wakers, |phase, _| {
                matches!(phase, Phase::Waiting).then_some(Answer::Proceed(awaited))
            });
        }
    }

    /// Notes that data was received, and that the answers in it were handed out.
    fn note_data_received(&mut self) {
        self.receive_count += 1;
        self.owes_answer = self.slots.queued_count > 0;
    }

    /// Notes that the output has a call's frame, from the offset `frame_start` to its end.
    fn note_queued_frame(&mut self, id: u64, frame_start: usize) {
        self.slots.queue(id, self.queued_bytes, self.receive_count);
        self.queued_bytes += (self.output.len() - frame_start) as u64;
        self.owes_answer = true;
    }
}

impl Link {
    pub(crate) fn new(address: Arc<str>, server_index: usize, settings: Arc<Settings>) -> Self {
        let down_reason = LinkError::at(&address, "no connection has been made yet");
        let state = Mutex::new(ConnectionState::new(settings.in_flight_max, down_reason));
        Self {
            address,
            last_addresses: Arc::default(),
            server_index,
            settings,
            redial: Redial::default(),
            state,
            load: LoadMeter::default(),
            slot_freed: Changes::default(),
        }
    }

    /// Sends one request as soon as a slot is free, and returns its answer.
    pub(crate) async fn exchange(
        &self,
        operation: &impl Outgoing,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let mut pending = match Self::send(self, operation, deadline).await? {
            Ok(pending) => pending,
            Err(answer) => return Ok(answer),
        };
        loop {
            match (&mut pending).await {
                // The caller wants this very server, and the request is still open.
                Answer::Silent => {}
                answer => return Ok(answer),
            }
        }
    }

    /// Sends one request as soon as a slot is free. The inner error says why the request got no slot.
    pub(crate) async fn send<L: Deref<Target = Self>>(
        link: L,
        operation: &impl Outgoing,
        deadline: Deadline,
    ) -> Result<Result<PendingAnswer<L>, Answer>, Error> {
        let request_id = link.begin(operation, deadline, AnswerMode::One).await?;
        Ok(request_id.map(|id| PendingAnswer::new(link, id, operation)))
    }

    /// Sends one request if a slot is free now. Otherwise it does nothing. The answer wakes `waker`.
    #[inline]
    pub(crate) fn try_send(
        self: Arc<Self>,
        operation: &impl Outgoing,
        deadline: Deadline,
        waker: &Waker,
    ) -> Option<PendingAnswer<Arc<Self>>> {
        let id = self.take_slot(operation, deadline, AnswerMode::One, false, Some(waker)).ok()?;
        Some(PendingAnswer::new(self, id, operation))
    }

    /// Returns the id of a new request, whose slot the caller must free.
    async fn begin(
        &self,
        operation: &impl Outgoing,
        deadline: Deadline,
        answer_mode: AnswerMode,
    ) -> Result<Result<u64, Answer>, Error> {
        match self.take_slot(operation, deadline, answer_mode, false, None) {
            Ok(id) => Ok(Ok(id)),
            // Boxed, so that the future stays small for calls that begin at once.
            Err(error) => Box::pin(self.retry_begin(error, operation, deadline, answer_mode)).await,
        }
    }

    /// Gives a call a slot, and queues its frame if there is a connection. `has_reservation` says whether a slot is
    /// reserved for the call. Returns the request's id.
    fn take_slot(
        &self,
        operation: &impl Outgoing,
        deadline: Deadline,
        answer_mode: AnswerMode,
        has_reservation: bool,
        waker: Option<&Waker>,
    ) -> Result<u64, BeginError> {
        let mut state = lock(&self.state);
        // The call's own reservation must not count against it below.
        if has_reservation {
            state.release_reservations(1);
        }
        if state.is_abandoned {
            return Err(BeginError::Failed(Error::Closed));
        }
        if state.is_retired {
            return Err(BeginError::Replaced(state.down_reason.clone()));
        }
        if state.backoff_until.is_some_and(|until| runtime::now() < until) {
            return Err(BeginError::BackingOff(state.down_reason.clone()));
        }
        // A renewal is exempt, so that the client's own load cannot make it lose a lock.
        if !state.has_free_slot() && operation.traffic() != Traffic::Urgent {
            return Err(BeginError::NoFreeSlot);
        }
        // The deadline may have passed before the call's task was polled. Do not send the call in that case,
        // because a write would end with an unknown outcome.
        if deadline.is_over() {
            return Err(BeginError::Late);
        }
        let is_watch = answer_mode == AnswerMode::Watch;
        if is_watch && !state.accepts_watch() {
            return Err(BeginError::Failed(Error::TooManyWatches));
        }
        let ends_at = (!is_watch).then(|| state.wait_deadline(&self.settings, deadline));
        let id = state.slots.insert(ends_at);
        if answer_mode != AnswerMode::One {
            state.slots.expect_several_answers(id);
        }
        // Without a connection, the call only waits. It gets `Answer::Proceed` once there is one, and begins again.
        if state.is_open
            && let Err(error) = state.queue_or_hold(id, operation, deadline, has_reservation)
        {
            let old_waker = state.slots.remove(id);
            debug_assert!(old_waker.is_none());
            return Err(BeginError::Failed(error));
        }
        // Setting the waker now saves the short path a poll, which would take the lock again.
        let old_waker = waker.and_then(|waker| state.slots.set_waker(id, waker));
        debug_assert!(old_waker.is_none());
        // Suspecting a silent server takes about six checks, which must leave the call time for another server. On a
        // busy link, the checks are running already.
        if state.next_check_at.is_none() || state.slots.open_calls() <= 1 {
            state.check_interval = (deadline.timeout / 16).clamp(DEADLINE_TOLERANCE, CALL_CHECK_INTERVAL);
            let check_at = deadline.refreshed_at() + state.check_interval;
            state.next_check_at = Some(state.next_check_at.map_or(check_at, |at| at.min(check_at)));
        }
        let next_check_at = state.next_check_at.expect("it was just set");
        // All calls share one timer, which is set for the earliest deadline or liveness check.
        let wake_at = ends_at.map_or(next_check_at, |at| next_check_at.min(at + DEADLINE_TOLERANCE));
        if state.wake_at.is_none_or(|current| wake_at < current) {
            state.wake_at = Some(wake_at);
        }
        self.load.count(&state);
        let waker = state.driver_to_wake();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        Ok(id)
    }

    fn remove(&self, id: u64) {
        let mut state = lock(&self.state);
        let waker = state.slots.remove(id);
        self.load.count(&state);
        self.offer_free_slots(state);
        drop(waker);
    }

    /// Frees the slot of a call that was given up, and releases the lock. If the server has not answered the
    /// call yet, also asks the server to cancel it. Otherwise the server could keep the call for a long time.
    fn give_up(&self, mut state: MutexGuard<'_, ConnectionState>, id: u64) {
        let waker = match state.slots.is_queued(id) {
            true => {
                state.cancel(id);
                state.driver_to_wake()
            }
            false => None,
        };
        drop(state);
        self.remove(id);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Reserves free slots for the calls that have waited longest, releases the lock, and tells these calls.
    fn offer_free_slots(&self, mut state: MutexGuard<'_, ConnectionState>) {
        let free_slots = state.in_flight_max.saturating_sub(state.application_calls() + state.reserved_slots);
        let new_reservations = free_slots.min(state.slot_waiters.saturating_sub(state.reserved_slots));
        // Only the first reserved slot sets the time when the reservation ends. If each further slot
        // postponed that time, slots that no call takes could stay reserved for ever.
        if state.reserved_slots == 0 && new_reservations > 0 {
            state.reserved_until = runtime::now() + RESERVATION_TIME_MAX;
        }
        state.reserved_slots += new_reservations;
        drop(state);
        for woken_calls in 0..new_reservations {
            if !self.slot_freed.notify_one() {
                // Every waiting call was already notified of a free slot, although some have not taken theirs
                // yet. So the remaining slots need no reservation.
                lock(&self.state).release_reservations(new_reservations - woken_calls);
                self.slot_freed.notify_one(); // A new call may be waiting for the slots just released.
                return;
            }
        }
    }

    /// Moves all queued frames to `output`, which must be empty. Then tells the calls that waited for buffer space that
    /// they can be sent now.
    fn take_output(&self, output: &mut Vec<u8>, wakers: &mut Vec<Waker>) {
        let mut state = lock(&self.state);
        // The two buffers alternate, so no bytes are copied, and the send needs no lock.
        std::mem::swap(&mut state.output, output);
        state.offer_buffer_space(wakers);
        // The calls that waited for buffer space have given up their slots. Some of them may now go to another
        // server, for example because the leader has changed. So offer the slots to other calls.
        self.offer_free_slots(state);
    }
}

/// An open call, as a future of its answer. Dropping it gives up the call.
pub(crate) struct PendingAnswer<L: Deref<Target = Link>> {
    pub(crate) link: L,
    id: u64,
    /// Whether the call is a write that waits until a given number of replicas hold it. While too few do, the
    /// server keeps the call open until its deadline. So the server has to be notified if the call is given up.
    waits_for_copies: bool,
    /// Whether the answer was taken. The slot is then already free.
    is_answered: bool,
}

impl<L: Deref<Target = Link>> PendingAnswer<L> {
    fn new(link: L, id: u64, operation: &impl Outgoing) -> Self {
        Self { link, id, waits_for_copies: operation.waits_for_copies(), is_answered: false }
    }

    /// Makes sure that the request is never sent. Returns false if it is too late for that.
    pub(crate) fn withdraw(&self) -> bool {
        let mut state = lock(&self.link.state);
        let mut wakers = Vec::new();
        let is_unsent = state.slots.is_waiting(self.id) || state.slots.is_held(self.id);
        if is_unsent {
            // The caller never reads this answer, so the waker is only dropped, after the lock is released.
            state.slots.end(self.id, Answer::Full, &mut wakers);
        }
        drop(state);
        is_unsent
    }
}

impl<L: Deref<Target = Link> + Unpin> Future for PendingAnswer<L> {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answer> {
        let mut state = lock(&self.link.state);
        let answer = state.slots.take(self.id);
        let is_last = !matches!(answer, None | Some(Answer::Silent));
        let waker = match is_last {
            // Free the slot. The calls that wait for a slot need not be woken here: they were already woken
            // when the answer arrived, because this call stopped counting as open then.
            true => {
                self.link.load.count(&state);
                state.slots.remove(self.id)
            }
            false => state.slots.set_waker(self.id, cx.waker()),
        };
        drop(state);
        drop(waker);
        self.is_answered = is_last;
        answer.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<L: Deref<Target = Link>> Drop for PendingAnswer<L> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        match self.waits_for_copies {
            true => self.link.give_up(lock(&self.link.state), self.id),
            false => self.link.remove(self.id),
        }
    }
}

#[cfg(test)]
mod tests;
