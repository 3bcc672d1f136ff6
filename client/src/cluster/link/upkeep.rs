//! Keeps a link's state up to date: connections that begin and end, deadlines, and silent servers.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use quorate_protocol::limits;
use quorate_protocol::request::{CONGESTED_PING_MS, Operation};

use super::handshake::ConnectError;
use super::lanes::Lanes;
use super::liveness::{Liveness, Ping, ServerState, WATCH_CHECK_INTERVAL};
use super::slots::Phase;
use super::{ConnectionState, DEADLINE_GRAIN, Link, Outgoing};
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

    /// Whether the connection is still open, and the count of receives from the server is still `heard`.
    pub(crate) fn is_silent_since(&self, heard: u64) -> bool {
        let state = lock(&self.state);
        state.is_open && state.heard == heard
    }

    /// Gives each waiting call an [`Answer::Silent`]. Watches lose nothing by going on elsewhere, so they end here.
    pub(crate) fn tell_of_silence(&self) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.slots.tell_of_silence(&mut wakers);
        for id in state.slots.begun_watches() {
            state.slots.end(
                id,
                Answer::Lost(LinkError::at(&self.address, "the server is silent")),
                &mut wakers,
            );
            state.cancel(id);
            wakers.extend(state.notify());
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Notes that the server has accepted a new connection while it is silent on the current one.
    pub(crate) fn answers_elsewhere(&self) {
        lock(&self.state).liveness.answers_elsewhere();
    }

    /// When a part of a long request or answer has last arrived, or [`note_progress`](Self::note_progress) was called.
    pub(crate) fn progressed(&self) -> Instant {
        lock(&self.state).progressed
    }

    pub(crate) fn note_progress(&self) {
        lock(&self.state).progressed = runtime::now();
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
    pub(crate) fn expect_round_trip(&self, round_trip: Duration) {
        let mut state = lock(&self.state);
        if !state.is_open {
            state.liveness.round_trip = round_trip;
        }
    }

    pub(crate) fn connected_at(&self) -> Instant {
        lock(&self.state).lanes.began
    }

    /// Whether a call waits for the connection.
    pub(crate) fn is_dialling(&self) -> bool {
        let state = lock(&self.state);
        !state.is_open && state.slots.waiting > 0
    }

    /// Notes that the server has accepted the connection, but not answered yet. Calls that fail for lack of a
    /// connection now give the server's silence as the reason. Waiting calls begin their delay again, because a distant
    /// server needs as long for its welcome.
    pub(super) fn accepted(&self) {
        lock(&self.state).down_reason = LinkError::at(&self.address, ConnectError::Silent);
        self.release_unconnected_calls();
    }

    /// Notes a failed attempt to connect. Waiting calls go to other servers, and so do new calls during
    /// `pause`.
    pub(super) fn failed(&self, error: &ConnectError, pause: Duration) {
        let reason = match error {
            ConnectError::Refused(refusal) => LinkError::refused(&self.address, refusal),
            _ => LinkError::at(&self.address, error),
        };
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.shut_until = Some(runtime::now() + pause);
        state.redirect_unsent_calls(reason, &mut wakers);
        drop(state);
        self.freed.tell_all(); // Calls that wait for a slot have to go to other servers, too.
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns a new link to the same address, with what this one has measured.
    pub(crate) fn twin(&self) -> Self {
        let twin = Self::new(self.address.clone(), self.at, self.settings.clone());
        let (old, mut new) = (lock(&self.state), lock(&twin.state));
        new.liveness.round_trip = old.liveness.round_trip;
        new.commit_time = old.commit_time;
        // A new connection is no progress. Otherwise bulk work would never give up in an outage.
        new.progressed = old.progressed;
        drop(new);
        twin
    }

    /// Ends the link at once. Calls that were already sent end as if the connection were lost.
    pub(crate) fn close(&self) {
        self.refuse_calls(false);
    }

    /// Ends the link after the last answer to an open call, so that no write's outcome becomes unknown. Watches do not
    /// count, as they go on by themselves.
    pub(crate) fn drain(&self) {
        self.refuse_calls(true);
    }

    /// Lets new and unsent calls choose another link.
    fn refuse_calls(&self, drains: bool) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        state.drains = drains && !state.is_over;
        state.is_over = true;
        state.redirect_unsent_calls(LinkError::at(&self.address, NO_LONGER_USED), &mut wakers);
        wakers.extend(state.notify());
        drop(state);
        self.freed.tell_all();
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
            Phase::Queued { .. } => Some(Answer::Lost(reason.clone())),
            _ => Some(Answer::Closed),
        });
        drop(state);
        self.freed.tell_all();
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl ConnectionState {
    pub(super) fn open(&mut self, handshake: Duration) {
        self.is_open = true;
        self.shut_until = None;
        self.is_owed = false;
        self.slots.answered = self.queued_bytes;
        self.heard += 1;
        (self.liveness, self.lanes) = (Liveness::new(handshake), Lanes::new(handshake));
    }

    /// Notes why there is no connection, and lets the calls that were not sent go to other servers.
    fn redirect_unsent_calls(&mut self, reason: Arc<LinkError>, wakers: &mut Vec<Waker>) {
        self.slots.answer_all(wakers, |phase, _| {
            matches!(phase, Phase::Waiting | Phase::Held).then(|| Answer::Unsent(reason.clone()))
        });
        self.down_reason = reason;
    }

    /// Notes that the connection has ended, and ends the calls that were queued on it. The socket took the
    /// queued bytes up to the offset `sent`, so calls whose frames begin at or after it were not sent.
    pub(super) fn note_disconnected(&mut self, sent: u64, reason: &Arc<LinkError>, wakers: &mut Vec<Waker>) {
        self.is_open = false;
        self.is_owed = false;
        self.watches_max = limits::WATCHES_MAX; // The server may come back with another release.
        self.output.clear();
        self.lanes = Lanes::new(Duration::ZERO);
        self.down_reason = reason.clone();
        self.slots.answer_all(wakers, |phase, _| match phase {
            Phase::Queued { start, .. } if *start < sent => Some(Answer::Lost(reason.clone())),
            Phase::Queued { .. } | Phase::Held => Some(Answer::Unsent(reason.clone())),
            _ => None,
        });
    }

    /// Ends the calls whose deadlines have passed.
    pub(super) fn expire(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        let heard = self.heard;
        let is_open = self.is_open;
        let reason = self.down_reason.clone();
        self.slots.answer_all(wakers, |phase, deadline| match phase {
            _ if deadline.is_none_or(|deadline| now < deadline) => None,
            // There is a connection, so the call waited for room in the output.
            Phase::Waiting if is_open => Some(Answer::Full),
            Phase::Held => Some(Answer::Hopeless),
            Phase::Waiting => Some(Answer::Unconnected(reason.clone())),
            Phase::Queued { heard: then, .. } => Some(Answer::LateSent { silent: *then == heard }),
            Phase::Free | Phase::Done(_) => None,
        });
    }

    /// Checks whether the server is alive, if that is due and the server owes answers. Sends a ping to a silent one.
    pub(super) fn check_liveness(&mut self, now: Instant) -> ServerState {
        if self.look_at.is_none_or(|at| now < at) {
            return ServerState::Alive;
        }
        let interval = (self.is_open && self.slots.is_any_awaited()).then_some(self.look_every);
        if !self.is_owed && interval.is_none() {
            self.look_at = None;
            self.liveness.end_silence(self.heard);
            return ServerState::Alive;
        }
        self.look_at = Some(now + interval.unwrap_or(WATCH_CHECK_INTERVAL));
        let seen = self.liveness.check_liveness(now, self.heard, self.slots.answered, interval);
        if seen == ServerState::Silent {
            self.ping(now);
        }
        seen
    }

    /// Sends a ping, unless one is unanswered.
    pub(super) fn ping(&mut self, now: Instant) {
        if self.liveness.ping.is_none() {
            let deadline_ms = if std::mem::take(&mut self.lanes.has_refused) { CONGESTED_PING_MS } else { 0 };
            let start = self.queued_bytes;
            self.liveness.ping =
                Some(Ping { id: self.queue_without_call(Operation::Ping, deadline_ms), sent: now, start });
        }
    }

    /// Notes the answer to a ping. The server has received everything before it.
    pub(super) fn note_ping_answered(&mut self, ping: Ping) {
        self.slots.note_frame_answered(ping.start);
        let is_prompt = self.liveness.is_prompt(runtime::elapsed(ping.sent));
        self.lanes.note_ping_answered(ping.sent, is_prompt);
    }

    /// Returns when the connection's task must next check deadlines, or check whether the server is alive.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let deadline = self.slots.earliest_deadline().map(|deadline| deadline + DEADLINE_GRAIN);
        deadline.into_iter().chain(self.look_at).min()
    }

    /// Asks the server to end a watch, or the wait of a write for more copies.
    pub(super) fn cancel(&mut self, request: u64) {
        if self.is_open {
            self.queue_without_call(Operation::Cancel { request }, 0);
        }
    }

    /// Queues a request that belongs to no call, so its answer will be dropped. Returns the request's id.
    fn queue_without_call(&mut self, operation: Operation<'_>, deadline_ms: u32) -> u64 {
        let id = self.slots.insert(None);
        let before = self.output.len();
        operation.encode(id, deadline_ms, &mut self.output);
        self.note_queued_frame(id, before);
        let nobody = self.slots.remove(id);
        debug_assert!(nobody.is_none());
        id
    }
}
