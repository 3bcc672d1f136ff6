//! Keeps requests in the client while the connection is too slow for them.
//!
//! What the socket has taken cannot be taken back, and buffers on the way hold many seconds of it. So writes and reads
//! each have a [`Window`], as they fill different directions. A request without room is *held*. It is never sent if
//! its call ends meanwhile, or if its answer could not come in time.
//!
//! Requests may also be late because they wait at the server, which is for the server to handle. A ping tells the two
//! apart: if its answer is prompt, the requests before it no longer count. Nor do writes that take much longer than it.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

use quorate_protocol::response::Refusal;
use quorate_protocol::window::{InitialWindow, Window, Work};
use quorate_protocol::{frame, limits};

use super::liveness::NO_ANSWER;
use super::outgoing::Traffic;
use super::{ConnectionState, Link, OUTPUT_BYTES_MAX, Outgoing};
use crate::cluster::deadline::Deadline;
use crate::cluster::retry::TryFailure;
use crate::model::error::{Error, LinkError};
use crate::model::lock;
use crate::model::reply::{Answer, Awaited};
use crate::runtime;

const WRITE_LANE: usize = 0;
const READ_LANE: usize = 1;

const INITIAL_WRITE_WINDOW: InitialWindow = InitialWindow { floor: 512, burst: 256 << 10 };
const INITIAL_READ_WINDOW: InitialWindow = InitialWindow { floor: READ_BYTES_MIN, burst: 1 << 20 };

/// A read counts with the size of recent answers. Its own answer may be larger, above all if it is one of the first.
const READ_BYTES_MIN: usize = 1 << 10;
const FIRST_READ_BYTES: usize = 8 << 10;

/// A server's silence or overload counts for this long as the reason why requests are held, as its backlog outlasts it.
const CAUSE_MEMORY: Duration = Duration::from_secs(5);

/// If requests take this much longer than a round trip and hold up later ones, a ping finds out whether they wait in
/// the network or at the server.
const PING_AFTER: Duration = Duration::from_millis(50);

/// A request and its call.
#[derive(Clone, Copy)]
struct Request {
    id: u64,
    deadline: Deadline,
    waits_for_copies: bool,
}

struct Lane {
    window: Window,
    held: VecDeque<(Request, Vec<u8>)>,
    held_bytes: usize,
}

pub(super) struct Lanes {
    lanes: [Lane; 2],
    read_bytes: usize,
    /// Whether a held call was refused for lack of time since the last ping.
    pub(super) has_refused: bool,
    /// The server's last silence or refusal for overload, and its time.
    cause: Option<(TryFailure, Instant)>,
    /// The instant from which the congestion windows count time.
    pub(super) began: Instant,
}

impl Lanes {
    pub(super) fn new(round_trip: Duration) -> Self {
        let lane =
            |initial| Lane { window: Window::new(initial, round_trip), held: VecDeque::new(), held_bytes: 0 };
        Self {
            lanes: [INITIAL_WRITE_WINDOW, INITIAL_READ_WINDOW].map(lane),
            read_bytes: FIRST_READ_BYTES,
            cause: None,
            has_refused: false,
            began: runtime::now(),
        }
    }

    /// Converts an instant to the time of the congestion windows, which counts from `began`.
    pub(super) fn time(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.began)
    }

    /// Notes an answer, even if its call has ended. Earlier requests that it has overtaken wait at the server.
    #[inline(always)]
    pub(super) fn answered(&mut self, id: u64, bytes: usize, time: Duration) {
        let next = self
            .lanes
            .iter()
            .position(|lane| lane.window.flights().next().is_some_and(|(oldest, ..)| oldest == id));
        let Some(at) = next.or_else(|| self.forget_overtaken(id, time)) else { return };
        self.lanes[at].window.finish(time, 1);
        if at == READ_LANE {
            self.read_bytes = self.read_bytes.midpoint(bytes).max(READ_BYTES_MIN);
        }
    }

    /// Removes the requests that request `id` has overtaken from their congestion window. Returns the lane of `id`.
    #[cold]
    fn forget_overtaken(&mut self, id: u64, time: Duration) -> Option<usize> {
        self.lanes.iter_mut().position(|Lane { window, .. }| {
            let overtaken = window.flights().position(|(sent, ..)| sent == id);
            overtaken.map(|count| window.pass(time, count)).is_some()
        })
    }

    /// How much of lane `at`'s congestion window a request of `bytes` takes.
    fn size(&self, at: usize, bytes: usize) -> usize {
        if at == READ_LANE { bytes.max(self.read_bytes) } else { bytes }
    }

    /// Notes the answer to a ping. If it shows that the requests before it wait at the server, they leave their window.
    pub(super) fn note_ping_answered(&mut self, sent: Instant, is_prompt: bool) {
        let sent = self.time(sent);
        let now = self.time(runtime::now());
        for (at, Lane { window, .. }) in self.lanes.iter_mut().enumerate() {
            // No ping is prompt once the round trip has risen. But a queue on the link delays it as much as a write.
            // Reads differ: the server holds their answers back while the link is full, and a ping overtakes them.
            if is_prompt || at == WRITE_LANE && window.age(now) > 2 * now.saturating_sub(sent) {
                window.pass(now, window.flights().take_while(|(.., entered)| *entered <= sent).count());
            }
        }
    }
}

fn lane_of(traffic: Traffic) -> Option<usize> {
    match traffic {
        Traffic::Write => Some(WRITE_LANE),
        Traffic::Read => Some(READ_LANE),
        Traffic::Renewal | Traffic::Other => None,
    }
}

impl Link {
    /// Why a request has found no room on this link in time.
    pub(crate) fn why_no_room(&self) -> TryFailure {
        let (mut state, now) = (lock(&self.state), runtime::now());
        if state.is_server_silent(now) {
            state.lanes.cause = Some((TryFailure::Unsent(LinkError::at(&self.address, NO_ANSWER)), now));
        }
        match &state.lanes.cause {
            Some((cause, at)) if now < *at + CAUSE_MEMORY => cause.clone(),
            _ => TryFailure::Full,
        }
    }

    /// Notes that the server has refused a request for overload.
    pub(crate) fn note_overload(&self, refusal: &Refusal) {
        lock(&self.state).lanes.cause = Some((TryFailure::Refused(refusal.clone()), runtime::now()));
    }
}

impl ConnectionState {
    /// Whether the server answers nothing, although the oldest write has had time to arrive.
    fn is_server_silent(&self, now: Instant) -> bool {
        let arriving = self.lanes.lanes[WRITE_LANE].window.flights().next().map_or(0, |(_, size, _)| size);
        self.liveness.is_suspected(now, self.heard, arriving)
    }

    /// Queues a call's frame, or holds it. If there is no memory for either, the call stays waiting. One that
    /// `has_waited` for its slot is always held first, as it may be too late already.
    pub(super) fn queue_or_hold(
        &mut self,
        id: u64,
        operation: &impl Outgoing,
        deadline: Deadline,
        has_waited: bool,
    ) -> Result<(), Error> {
        let (traffic, before) = (operation.traffic(), self.output.len());
        let at = lane_of(traffic);
        if before + at.map_or(0, |at| self.lanes.lanes[at].held_bytes) >= OUTPUT_BYTES_MAX
            && traffic != Traffic::Renewal
        {
            return Ok(());
        }
        let waits_for_copies = operation.waits_for_copies();
        operation.encode(id, self.server_deadline_ms(deadline, waits_for_copies), &mut self.output);
        let bytes = self.output.len() - before;
        if bytes > frame::HEADER_BYTES + limits::REQUEST_BYTES_MAX {
            self.output.truncate(before);
            return Err(Error::RequestTooLong(bytes - frame::HEADER_BYTES));
        }
        if let Some(at) = at {
            let (time, timeout) = (self.lanes.time(deadline.looked_at()), deadline.timeout);
            let (size, lane) = (self.lanes.size(at, bytes), &mut self.lanes.lanes[at]);
            if has_waited || !lane.held.is_empty() || !lane.window.has_room(time, size, timeout) {
                lane.held
                    .push_back((Request { id, deadline, waits_for_copies }, self.output[before..].into()));
                lane.held_bytes += bytes;
                self.output.truncate(before);
                self.slots.hold(id);
                return Ok(());
            }
            lane.window.enter(time, id, Work { size, timeout, is_single: true });
        }
        self.note_queued_frame(id, before);
        Ok(())
    }

    fn server_deadline_ms(&self, deadline: Deadline, waits_for_copies: bool) -> u32 {
        deadline.server_deadline_ms(self.liveness.round_trip, waits_for_copies.then_some(self.commit_time))
    }

    /// Queues the held frames for which there is room now, and ends the calls that are too late.
    pub(super) fn release_held(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        for at in 0..self.lanes.lanes.len() {
            while self.release_first(at, now, wakers) {}
        }
    }

    fn release_first(&mut self, at: usize, now: Instant, wakers: &mut Vec<Waker>) -> bool {
        let Some((request, frame)) = self.lanes.lanes[at].held.front() else { return false };
        let (Request { id, deadline, waits_for_copies }, time) = (*request, self.lanes.time(now));
        let size = self.lanes.size(at, frame.len());
        // A silent server may be back at any moment, and then the request needs hardly any time.
        let may_refuse = !self.is_server_silent(now);
        let (lane, timeout) = (&mut self.lanes.lanes[at], deadline.timeout);
        let is_wanted = self.slots.is_held(id);
        let left = deadline.at.saturating_duration_since(now);
        let is_hopeless = is_wanted && may_refuse && lane.window.refuses(time, left, timeout, true);
        // A request that has waited can afford less of a queue. So a flood yields to other clients on its link.
        // Reads may have waited for a stalled server instead, which no ping shows once the round trip has risen. So
        // they count as a flood only after a refusal.
        let is_flood = at == WRITE_LANE || lane.window.is_refusing(time);
        let timeout = if is_flood { left.clamp(timeout / 2, timeout) } else { timeout };
        if is_wanted && !is_hopeless && !lane.window.has_room(time, size, timeout) {
            if lane.window.age(time) > self.liveness.round_trip + PING_AFTER {
                self.ping(now);
            }
            return false;
        }
        let (_, frame) = lane.held.pop_front().expect("it was just looked at");
        lane.held_bytes -= frame.len();
        if is_hopeless {
            self.lanes.has_refused = true;
            self.slots.end(id, Answer::Hopeless, wakers);
        } else if is_wanted {
            lane.window.enter(time, id, Work { size, timeout, is_single: true });
            let before = self.output.len();
            frame::copy_request(
                &frame,
                self.server_deadline_ms(deadline.refreshed(), waits_for_copies),
                &mut self.output,
            );
            self.note_queued_frame(id, before);
        }
        true
    }

    /// Wakes the calls that wait for buffer space, once each lane holds less than half of its limit.
    pub(super) fn offer_room(&mut self, wakers: &mut Vec<Waker>) {
        if self.lanes.lanes.iter().all(|lane| lane.held_bytes < OUTPUT_BYTES_MAX / 2) {
            self.release_waiting(Awaited::Room, wakers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Timer;
    use crate::runtime::simulation::Simulation;

    #[test]
    fn a_slow_ping_frees_the_window_only_of_writes_that_take_over_twice_as_long() {
        let sim = Simulation::start();
        for (lane, ms_before_ping, load) in
            [(WRITE_LANE, 100, 1000), (WRITE_LANE, 300, 0), (READ_LANE, 300, 1000)]
        {
            let mut lanes = Lanes::new(Duration::ZERO);
            let work = Work { size: 1000, timeout: Duration::from_secs(2), is_single: true };
            lanes.lanes[lane].window.enter(Duration::ZERO, 1, work);
            sim.run(Timer::after(Duration::from_millis(ms_before_ping)));
            let sent = runtime::now();
            sim.run(Timer::after(Duration::from_millis(200)));
            lanes.note_ping_answered(sent, false);
            assert_eq!(lanes.lanes[lane].window.load(), load);
        }
    }
}
