//! Keeps a link's state up to date: connections that begin and end, deadlines, and silent servers.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use quorate_protocol::request::{CONGESTED_PING_MS, Operation};

use super::handshake::ConnectError;
use super::lanes::Lanes;
use super::liveness::{Liveness, Ping, ServerState, WATCH_CHECK_INTERVAL};
use super::slots::Phase;
use super::{ConnectionState, DEADLINE_TOLERANCE, Link, Outgoing};
use crate::model::error::LinkError;
use crate::model::lock;
use crate::model::reply::Answer;
use crate::runtime;

pub(super) const NO_LONGER_USED: &str = "the client no longer uses this connection";

impl Link {
    pub(crate) fn is_connected(&self) -> bool {
        lock(&self.state).is_open
    }

    /// Returns why there is no connection; none if there is one.
    pub(crate) fn connection_error(&self) -> Option<Arc<LinkError>> {
        let state = lock(&self.state);
        (!state.is_open).then(|| state.down_reason.clone())
    }

    /// Whether the connection is still open, and the count of receives from the server is still `receive_count`.
    pub(crate) fn is_silent_since(&self, receive_count: u64) -> bool {
        let state = lock(&self.state);
        state.is_open && state.receive_count == receive_count
    }

    /// Gives each waiting call an [`Answer::Silent`]. Watches lose nothing by going on elsewhere, so they end here.
    pub(crate) fn notify_of_silence(&self) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.slots.notify_of_silence(&mut wakers);
        state.end_watches(&self.address, &mut wakers);
        wakers.extend(state.driver_to_wake());
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Notes that the server has accepted a new connection, if it is still silent on the current one.
    pub(crate) fn note_answer_elsewhere(&self, receive_count: u64, welcome_time: Duration) {
        let mut state = lock(&self.state);
        if state.receive_count == receive_count {
            state.liveness.note_answer_elsewhere(welcome_time);
        }
    }

    /// Notes that the network was down for seconds, and is back. A ping from before `began_at` that is still unanswered
    /// waits for TCP's timer, and so does all that follows it.
    pub(crate) fn note_outage(&self, began_at: Instant) {
        lock(&self.state).liveness.ping.iter_mut().for_each(|ping| ping.is_stuck |= ping.sent_at <= began_at);
    }

    /// When a part of a long request or answer has last arrived, or [`note_progress`](Self::note_progress) was called.
    pub(crate) fn last_progress_at(&self) -> Instant {
        lock(&self.state).last_progress_at
    }

    pub(crate) fn note_progress(&self) {
        lock(&self.state).last_progress_at = runtime::now();
    }

    pub(crate) fn note_commit_time(&self, time: Duration) {
        lock(&self.state).commit_time = time;
    }

    /// The shortest round trip of the connection, or an estimate if there is no connection.
    pub(crate) fn round_trip(&self) -> Duration {
        lock(&self.state).liveness.round_trip
    }

    /// How long a new connection may take, before the client also dials the next address.
    pub(crate) fn attempt_delay(&self) -> Duration {
        lock(&self.state).attempt_delay(&self.settings)
    }

    /// Takes the round trip to another server as the estimate for this one, unless this link is connected.
    pub(crate) fn set_round_trip_estimate(&self, round_trip: Duration) {
        let mut state = lock(&self.state);
        if !state.is_open {
            state.liveness.round_trip = round_trip;
        }
    }

    pub(crate) fn connected_at(&self) -> Instant {
        lock(&self.state).lanes.created_at
    }

    /// Whether a call waits for the connection.
    pub(crate) fn is_dialling(&self) -> bool {
        let state = lock(&self.state);
        !state.is_open && state.slots.waiting_count > 0
    }

    /// Notes that the server has accepted the connection, but not answered yet. Calls that fail for lack of a
    /// connection now give the server's silence as the reason. Waiting calls begin their delay again, because a distant
    /// server needs as long for its welcome.
    pub(super) fn note_tcp_accepted(&self) {
        lock(&self.state).down_reason = LinkError::at(&self.address, ConnectError::Silent);
        self.release_unconnected_calls();
    }

    /// Notes a failed attempt to connect. Waiting calls go to other servers, and so do new calls during
    /// `pause`.
    pub(super) fn note_connect_failure(&self, error: &ConnectError, pause: Duration) {
        let reason = match error {
            ConnectError::Refused(refusal) => LinkError::refused(&self.address, refusal),
            ConnectError::Tls(_) => LinkError::without_tls(&self.address, error),
            _ => LinkError::at(&self.address, error),
        };
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.backoff_until = Some(runtime::now() + pause);
        state.redirect_unsent_calls(reason, &mut wakers);
        drop(state);
        self.slot_freed.notify_all(); // Calls that wait for a slot have to go to other servers, too.
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns a new link to the same address, with what this one has measured.
    pub(crate) fn duplicate(&self) -> Self {
        let mut link = Self::new(self.address.clone(), self.server_index, self.settings.clone());
        link.last_addresses = self.last_addresses.clone();
        let old_state = lock(&self.state);
        let mut new_state = lock(&link.state);
        new_state.liveness.round_trip = old_state.liveness.round_trip;
        new_state.commit_time = old_state.commit_time;
        // A new connection is no progress. Otherwise bulk work would never give up in an outage.
        new_state.last_progress_at = old_state.last_progress_at;
        drop(new_state);
        link
    }

    /// Ends the link at once. Calls that were already sent end as if the connection were lost.
    pub(crate) fn close(&self) {
        self.retire(false);
    }

    /// Ends the link after the last answer to an open call, so that no write's outcome becomes unknown. Watches do not
    /// count, as they go on by themselves.
    pub(crate) fn drain(&self) {
        self.retire(true);
    }

    /// Lets new and unsent calls choose another link.
    fn retire(&self, is_draining: bool) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        // A link that was closed must not go back to waiting for answers.
        state.is_draining = is_draining && !state.is_retired;
        state.is_retired = true;
        state.redirect_unsent_calls(LinkError::at(&self.address, NO_LONGER_USED), &mut wakers);
        wakers.extend(state.driver_to_wake());
        drop(state);
        self.slot_freed.notify_all();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends all calls with an error. This is needed when the client's [`Driver`](crate::Driver) was dropped,
    /// because the connection's task then no longer runs.
    pub(crate) fn abandon(&self) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.is_abandoned = true;
        state.is_open = false;
        let reason = LinkError::in_client("the client's driver was dropped");
        state.slots.answer_all(&mut wakers, |phase, _| match phase {
            // Only the connection's task knew how much was sent, so any queued request may have arrived.
            Phase::Queued { .. } => Some(Answer::Lost(reason.clone())),
            _ => Some(Answer::Closed),
        });
        drop(state);
        self.slot_freed.notify_all();
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl ConnectionState {
    pub(super) fn open(&mut self, round_trip: Duration) {
        self.is_open = true;
        self.backoff_until = None;
        self.owes_answer = false;
        // Offsets continue across connections, and no earlier byte is on its way any more.
        self.slots.answered_offset = self.queued_bytes;
        // The welcome counts as received data, which ends the probes of an earlier silence.
        self.receive_count += 1;
        self.liveness = Liveness::new(round_trip);
        self.lanes = Lanes::new(round_trip);
    }

    /// Notes why there is no connection, and lets the calls that were not sent go to other servers.
    fn redirect_unsent_calls(&mut self, reason: Arc<LinkError>, wakers: &mut Vec<Waker>) {
        self.slots.answer_all(wakers, |phase, _| {
            matches!(phase, Phase::Waiting | Phase::Held).then(|| Answer::Unsent(reason.clone()))
        });
        self.down_reason = reason;
    }

    /// Notes that the connection has ended, and ends the calls that were queued on it. The socket took the
    /// queued bytes up to the offset `sent_offset`, so calls whose frames begin at or after it were not sent.
    pub(super) fn note_disconnected(
        &mut self,
        sent_offset: u64,
        reason: &Arc<LinkError>,
        wakers: &mut Vec<Waker>,
    ) {
        self.is_open = false;
        self.owes_answer = false;
        self.output.clear();
        self.lanes = Lanes::new(Duration::ZERO);
        self.down_reason = reason.clone();
        self.slots.answer_all(wakers, |phase, _| match phase {
            // To be safe, a request counts as sent from its first byte on.
            Phase::Queued { frame_offset, .. } if *frame_offset < sent_offset => {
                Some(Answer::Lost(reason.clone()))
            }
            Phase::Queued { .. } | Phase::Held => Some(Answer::Unsent(reason.clone())),
            _ => None,
        });
    }

    /// Ends the watches at a silent server, so that they look for another.
    pub(super) fn end_watches(&mut self, address: &str, wakers: &mut Vec<Waker>) {
        for id in self.slots.started_watch_ids() {
            let error = LinkError::at(address, "the server is silent");
            self.slots.end(id, Answer::Lost(error), wakers);
            // The server may only be slow, and would then keep sending changes.
            self.cancel(id);
        }
    }

    /// Ends the calls whose deadlines have passed.
    pub(super) fn expire(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        let receive_count = self.receive_count;
        let is_open = self.is_open;
        let reason = self.down_reason.clone();
        self.slots.answer_all(wakers, |phase, deadline| match phase {
            _ if deadline.is_none_or(|deadline| now < deadline) => None,
            // There is a connection, so the call waited for buffer space.
            Phase::Waiting if is_open => Some(Answer::Full),
            Phase::Held => Some(Answer::Shed),
            Phase::Waiting => Some(Answer::Unconnected(reason.clone())),
            Phase::Queued { receive_count: count_when_queued, .. } => {
                Some(Answer::LateSent { silent: *count_when_queued == receive_count })
            }
            Phase::Free | Phase::Done(_) => None,
        });
    }

    /// Checks whether the server is alive, if that is due and the server owes answers. Sends a ping to a silent one.
    pub(super) fn check_liveness(&mut self, now: Instant) -> ServerState {
        if self.next_check_at.is_none_or(|at| now < at) {
            return ServerState::Alive;
        }
        let interval = (self.is_open && self.slots.is_any_awaited()).then_some(self.check_interval);
        // The silence of an idle connection means nothing. The next call starts the checks again.
        if !self.owes_answer && interval.is_none() {
            self.next_check_at = None;
            self.liveness.end_silence(self.receive_count);
            return ServerState::Alive;
        }
        self.next_check_at = Some(now + interval.unwrap_or(WATCH_CHECK_INTERVAL));
        let server_state =
            self.liveness.check_liveness(now, self.receive_count, self.slots.answered_offset, interval);
        if server_state == ServerState::Silent {
            self.ping(now);
        }
        server_state
    }

    /// Sends a ping, unless one is unanswered.
    pub(super) fn ping(&mut self, now: Instant) {
        if self.liveness.ping.is_none() {
            // The leader never sees the requests that were shed, so the ping reports the congestion.
            let deadline_ms = if std::mem::take(&mut self.lanes.has_shed) { CONGESTED_PING_MS } else { 0 };
            let frame_offset = self.queued_bytes;
            self.liveness.ping = Some(Ping {
                id: self.queue_without_call(Operation::Ping, deadline_ms),
                sent_at: now,
                frame_offset,
                is_stuck: false,
            });
        }
    }

    /// Notes the answer to a ping. The server has received everything before it.
    pub(super) fn note_ping_answered(&mut self, ping: Ping) {
        self.slots.note_frame_answered(ping.frame_offset);
        let is_prompt = self.liveness.note_ping_time(runtime::elapsed(ping.sent_at));
        self.lanes.note_ping_answered(ping.sent_at, is_prompt);
    }

    /// Returns when the connection's task must next check deadlines, or check whether the server is alive.
    pub(super) fn next_wake_at(&self) -> Option<Instant> {
        let deadline = self.slots.earliest_deadline().map(|deadline| deadline + DEADLINE_TOLERANCE);
        deadline.into_iter().chain(self.next_check_at).min()
    }

    /// Asks the server to end a watch, or the wait of a write for more copies.
    pub(super) fn cancel(&mut self, request_id: u64) {
        if self.is_open {
            self.queue_without_call(Operation::Cancel { request: request_id }, 0);
        }
    }

    /// Queues a request that belongs to no call, so its answer will be dropped. Returns the request's id.
    fn queue_without_call(&mut self, operation: Operation<'_>, deadline_ms: u32) -> u64 {
        // The slot only supplies an id that no call has. Once the slot is freed, the answer matches nothing.
        let id = self.slots.insert(None);
        let frame_start = self.output.len();
        operation.encode(id, deadline_ms, &mut self.output);
        self.note_queued_frame(id, frame_start);
        let old_waker = self.slots.remove(id);
        debug_assert!(old_waker.is_none());
        id
    }
}
