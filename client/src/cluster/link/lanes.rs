//! Keeps requests in the client while the connection is too slow for them.
//!
//! What the socket has taken cannot be taken back, and buffers on the way hold many seconds of it. So writes and reads
//! each have a *lane* with a congestion [`Window`], as they fill different directions. A request that its window does
//! not admit is *held*. It is never sent if its call ends meanwhile, and is *shed* if its answer would come too late.
//!
//! Requests may also be late because they wait at the server, which is for the server to handle. A ping
//! [tells the two apart](is_delay_at_server), and requests that wait at the server leave their window.
//!
//! A server that takes no writes refuses each only after its upload. So only the leader gets a burst. Any other server
//! gets one write, or a few tiny ones, and its refusal also ends the writes that are held.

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
use crate::model::reply::{Answer, Awaited, Reply};
use crate::runtime;

const WRITE_LANE: usize = 0;
const READ_LANE: usize = 1;

/// The bytes that each lane admits before it has measured the connection.
const INITIAL_WRITE_WINDOW: InitialWindow = InitialWindow { floor: 512, burst: 256 << 10 };
const INITIAL_READ_WINDOW: InitialWindow = InitialWindow { floor: READ_BYTES_MIN, burst: 1 << 20 };

/// The lower bound and the initial value of the [estimated size](next_read_estimate) of the answer to a read.
const READ_BYTES_MIN: usize = 1 << 10;
const FIRST_READ_BYTES: usize = 8 << 10;

/// A server's silence or overload counts for this long as the reason why requests are held, as its backlog outlasts it.
const CAUSE_AGE_MAX: Duration = Duration::from_secs(5);

/// The queueing delay above which a blocked lane [needs a ping](needs_ping).
const PING_AFTER: Duration = Duration::from_millis(50);

/// A request and its call.
#[derive(Clone, Copy)]
struct HeldRequest {
    id: u64,
    deadline: Deadline,
    waits_for_copies: bool,
}

struct Lane {
    window: Window,
    /// The requests that wait for the window, oldest first, each with its encoded frame.
    held: VecDeque<(HeldRequest, Vec<u8>)>,
    held_bytes: usize,
}

impl Lane {
    /// Removes the oldest held request, which must exist, and returns its frame.
    fn pop_held(&mut self) -> Vec<u8> {
        let (_, frame) = self.held.pop_front().expect("a request is held");
        self.held_bytes -= frame.len();
        frame
    }
}

pub(super) struct Lanes {
    lanes: [Lane; 2],
    /// The expected size of the next answer to a read.
    read_estimate_bytes: usize,
    /// Whether the server seems to lead, by its welcome, its answers, or another server's hint.
    pub(super) is_leader: bool,
    /// Whether a window has refused a held request since the last ping.
    pub(super) has_shed: bool,
    /// The server's last silence or refusal for overload, and its time.
    cause: Option<(TryFailure, Instant)>,
    /// The instant from which the congestion windows count time.
    pub(super) created_at: Instant,
}

impl Lanes {
    pub(super) fn new(round_trip: Duration) -> Self {
        let lane =
            |initial| Lane { window: Window::new(initial, round_trip), held: VecDeque::new(), held_bytes: 0 };
        Self {
            lanes: [INITIAL_WRITE_WINDOW, INITIAL_READ_WINDOW].map(lane),
            read_estimate_bytes: FIRST_READ_BYTES,
            cause: None,
            is_leader: false,
            has_shed: false,
            created_at: runtime::now(),
        }
    }

    /// Converts an instant to the time of the congestion windows, which counts from `created_at`.
    pub(super) fn window_time(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.created_at)
    }

    /// Whether a request of this size may be sent now.
    #[inline]
    fn admits(&self, lane_index: usize, time: Duration, size: usize, timeout: Duration) -> bool {
        let window = &self.lanes[lane_index].window;
        let wastes_little = || window.load() == 0 || window.load() + size <= INITIAL_WRITE_WINDOW.floor;
        (self.is_leader || lane_index == READ_LANE || wastes_little()) && window.admits(time, size, timeout)
    }

    /// Notes an answer, even if its call has ended. Earlier requests that it has overtaken wait at the server.
    #[inline(always)]
    pub(super) fn note_answer(&mut self, id: u64, bytes: usize, time: Duration) {
        // Answers nearly always come in order, so the search of a whole window is the cold path.
        let in_order_lane = self
            .lanes
            .iter()
            .position(|lane| lane.window.flights().next().is_some_and(|(oldest_id, ..)| oldest_id == id));
        let Some(lane_index) = in_order_lane.or_else(|| self.forget_overtaken(id, time)) else { return };
        self.lanes[lane_index].window.finish(time, 1);
        if lane_index == READ_LANE {
            self.read_estimate_bytes = next_read_estimate(self.read_estimate_bytes, bytes);
        }
    }

    /// Removes the requests that request `id` has overtaken from their congestion window. Returns the lane of `id`.
    #[cold]
    fn forget_overtaken(&mut self, id: u64, time: Duration) -> Option<usize> {
        self.lanes.iter_mut().position(|Lane { window, .. }| {
            let overtaken_count = window.flights().position(|(flight_id, ..)| flight_id == id);
            overtaken_count.map(|count| window.pass(time, count)).is_some()
        })
    }

    /// How much of its lane's window a request of `bytes` takes. A read loads the connection mainly with its answer.
    ///
    /// ```text
    /// write: cost = bytes
    /// read:  cost = max(bytes, estimated size of the answer)
    /// ```
    fn window_cost(&self, lane_index: usize, bytes: usize) -> usize {
        if lane_index == READ_LANE { bytes.max(self.read_estimate_bytes) } else { bytes }
    }

    /// Notes the answer to a ping. If it shows that the requests before it wait at the server, they leave their window.
    pub(super) fn note_ping_answered(&mut self, sent_at: Instant, is_prompt: bool) {
        let sent_at = self.window_time(sent_at);
        let now = self.window_time(runtime::now());
        for (lane_index, Lane { window, .. }) in self.lanes.iter_mut().enumerate() {
            if is_delay_at_server(lane_index, window, now, now.saturating_sub(sent_at), is_prompt) {
                // The ping says nothing about the requests that were sent after it.
                let count = window.flights().take_while(|(.., entered_at)| *entered_at <= sent_at).count();
                match lane_index {
                    WRITE_LANE => window.deliver(now, count),
                    _ => window.pass(now, count),
                }
            }
        }
    }
}

/// The expected size of the next answer to a read, which is unknown until that answer arrives.
///
/// ```text
/// estimate' = max((estimate + answer) / 2, READ_BYTES_MIN)
/// ```
///
/// The average follows a change of the workload within a few answers. Without the lower bound, a run of tiny answers
/// would admit very many reads, whose own answers may be large.
#[inline(always)]
fn next_read_estimate(estimate_bytes: usize, answer_bytes: usize) -> usize {
    estimate_bytes.midpoint(answer_bytes).max(READ_BYTES_MIN)
}

/// Whether a lane that holds up requests should find out where its oldest request waits.
///
/// ```text
/// age of the oldest request > round trip + PING_AFTER
/// ```
///
/// Below that age, there is no queue that a ping could tell from jitter. Earlier pings would also empty the window
/// in each round trip, and so lift the bound on a burst.
fn needs_ping(oldest_age: Duration, round_trip: Duration) -> bool {
    oldest_age > round_trip + PING_AFTER
}

/// Whether the answer to a ping shows that the requests before it wait at the server, and not in the network.
///
/// ```text
/// read:  the ping is prompt
/// write: the ping is prompt, or age of the oldest write > 2 * time of the ping,
///        or the write can afford a queue as long as the ping
/// ```
///
/// A prompt ping has met no queue. No ping is prompt once the round trip has risen, but a queue in the network delays
/// a ping as much as a write. So a write that takes twice as long spends most of its time at the server. And if the
/// whole ping is shorter than the allowed queue, so is the queue in the network. Reads differ: the server holds their
/// answers back while the link is full, and a ping overtakes them.
fn is_delay_at_server(
    lane_index: usize,
    window: &Window,
    time: Duration,
    ping_time: Duration,
    is_prompt: bool,
) -> bool {
    is_prompt || lane_index == WRITE_LANE && (window.age(time) > 2 * ping_time || window.affords(ping_time))
}

/// Whether a lane should lower its target, as its held requests show that it sends more than the connection carries.
///
/// Held writes always do. Reads may have waited for a stalled server instead, which no ping shows once the round trip
/// has risen. So they count only while their window sheds requests.
fn yields_to_others(lane_index: usize, window: &Window, time: Duration) -> bool {
    lane_index == WRITE_LANE || window.is_refusing(time)
}

/// The timeout from which a [yielding](yields_to_others) lane derives its target delay for a held request.
///
/// ```text
/// timeout' = clamp(time left, 5/8 * timeout, timeout)
/// ```
///
/// A request that has waited can afford less of a queue. So a flood yields to other clients on its link. The lower
/// bound keeps the window from collapsing when all held requests are close to their deadlines: the target is at most
/// half of this time, and needs room above the quarter of the timeout that a light client's call may take. The bound
/// also limits the initial burst, which grows as the timeout shrinks.
fn timeout_while_yielding(time_left: Duration, timeout: Duration) -> Duration {
    time_left.clamp(timeout * 5 / 8, timeout)
}

fn lane_of(traffic: Traffic) -> Option<usize> {
    match traffic {
        Traffic::Write => Some(WRITE_LANE),
        Traffic::Read => Some(READ_LANE),
        Traffic::Urgent | Traffic::Other => None,
    }
}

impl Link {
    /// Why a request could not be queued on this link in time.
    pub(crate) fn congestion_cause(&self) -> TryFailure {
        let mut state = lock(&self.state);
        let now = runtime::now();
        // Without a cause at the server, the error would blame the application for sending too much.
        if state.is_server_silent(now) {
            state.lanes.cause = Some((TryFailure::Unsent(LinkError::at(&self.address, NO_ANSWER)), now));
        }
        match &state.lanes.cause {
            Some((cause, noted_at)) if now < *noted_at + CAUSE_AGE_MAX => cause.clone(),
            _ => TryFailure::Full,
        }
    }

    /// Notes that the server has been named as the leader.
    pub(crate) fn note_leader(&self) {
        lock(&self.state).lanes.is_leader = true;
    }

    /// Notes that the server has refused a request for overload.
    pub(crate) fn note_overload(&self, refusal: &Refusal) {
        lock(&self.state).lanes.cause = Some((TryFailure::Refused(refusal.clone()), runtime::now()));
    }
}

impl ConnectionState {
    /// Whether the server answers nothing, although the oldest write has had time to arrive.
    fn is_server_silent(&self, now: Instant) -> bool {
        let arriving_bytes =
            self.lanes.lanes[WRITE_LANE].window.flights().next().map_or(0, |(_, size, _)| size);
        self.liveness.is_suspected(now, self.receive_count, arriving_bytes)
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
        let traffic = operation.traffic();
        let frame_start = self.output.len();
        let lane_index = lane_of(traffic);
        let held_bytes = lane_index.map_or(0, |index| self.lanes.lanes[index].held_bytes);
        // A renewal is exempt, so that the client's own load cannot make it lose a lock.
        if frame_start + held_bytes >= OUTPUT_BYTES_MAX && traffic != Traffic::Urgent {
            return Ok(());
        }
        let waits_for_copies = operation.waits_for_copies();
        // The size is known only after encoding. Most frames are sent at once, so encoding in place saves a copy.
        operation.encode(id, self.server_deadline_ms(deadline, waits_for_copies), &mut self.output);
        let bytes = self.output.len() - frame_start;
        if bytes > frame::HEADER_BYTES + limits::REQUEST_BYTES_MAX {
            self.output.truncate(frame_start);
            return Err(Error::RequestTooLong(bytes - frame::HEADER_BYTES));
        }
        if let Some(lane_index) = lane_index {
            let time = self.lanes.window_time(deadline.refreshed_at());
            let timeout = deadline.timeout;
            let size = self.lanes.window_cost(lane_index, bytes);
            let is_admitted = self.lanes.admits(lane_index, time, size, timeout);
            let lane = &mut self.lanes.lanes[lane_index];
            // No request overtakes a held one of its lane. Otherwise small requests could starve a large one.
            if has_waited || !lane.held.is_empty() || !is_admitted {
                let request = HeldRequest { id, deadline, waits_for_copies };
                lane.held.push_back((request, self.output[frame_start..].into()));
                lane.held_bytes += bytes;
                self.output.truncate(frame_start);
                self.slots.hold(id);
                return Ok(());
            }
            lane.window.enter(time, id, Work { size, timeout, is_single: true });
        }
        self.note_queued_frame(id, frame_start);
        Ok(())
    }

    fn server_deadline_ms(&self, deadline: Deadline, waits_for_copies: bool) -> u32 {
        deadline.server_deadline_ms(self.liveness.round_trip, waits_for_copies.then_some(self.commit_time))
    }

    /// Queues the held frames that their windows admit now, and sheds those that are too late.
    pub(super) fn release_held(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        for lane_index in 0..self.lanes.lanes.len() {
            while self.release_oldest(lane_index, now, wakers) {}
        }
    }

    /// Queues, sheds or discards the oldest held request of a lane. Returns false if there is none, or it has to wait.
    fn release_oldest(&mut self, lane_index: usize, now: Instant, wakers: &mut Vec<Waker>) -> bool {
        let Some((request, frame)) = self.lanes.lanes[lane_index].held.front() else { return false };
        let HeldRequest { id, deadline, waits_for_copies } = *request;
        let time = self.lanes.window_time(now);
        let time_left = deadline.at.saturating_duration_since(now);
        let size = self.lanes.window_cost(lane_index, frame.len());
        // A silent server may be back at any moment, and then the request needs hardly any time.
        let may_shed = !self.is_server_silent(now);
        let lane = &mut self.lanes.lanes[lane_index];

        // A call that ends leaves its frame behind, which saves a search of the queue.
        if !self.slots.is_held(id) {
            lane.pop_held();
            return true;
        }
        // A lane has only one sender, so any standing queue is that sender's flood.
        let is_flood = true;
        if may_shed && lane.window.refuses(time, time_left, deadline.timeout, is_flood) {
            lane.pop_held();
            self.lanes.has_shed = true;
            self.slots.end(id, Answer::Shed, wakers);
            return true;
        }
        let timeout = match yields_to_others(lane_index, &lane.window, time) {
            true => timeout_while_yielding(time_left, deadline.timeout),
            false => deadline.timeout,
        };
        let is_admitted = self.lanes.admits(lane_index, time, size, timeout);
        let lane = &mut self.lanes.lanes[lane_index];
        if !is_admitted {
            if needs_ping(lane.window.age(time), self.liveness.round_trip) {
                self.ping(now);
            }
            return false;
        }

        let frame = lane.pop_held();
        lane.window.enter(time, id, Work { size, timeout, is_single: true });
        // The deadline in a frame is relative, so it has to shrink by the time for which the frame was held.
        let deadline_ms = self.server_deadline_ms(deadline.refreshed(), waits_for_copies);
        let frame_start = self.output.len();
        frame::copy_request(&frame, deadline_ms, &mut self.output);
        self.note_queued_frame(id, frame_start);
        true
    }

    /// Learns from an answer whether the server leads. A wrong guess costs at most one burst, or one round trip.
    #[inline(always)]
    pub(super) fn note_role(&mut self, answer: &Answer, wakers: &mut Vec<Waker>) {
        match answer {
            Answer::Reply(Reply::Region(_)) | Answer::Uncommitted(_) => self.lanes.is_leader = true,
            Answer::Reply(reply) => self.lanes.is_leader |= reply.receipt().is_some(),
            Answer::Refused(refusal) => self.note_refusal(refusal, wakers),
            _ => {}
        }
    }

    #[cold]
    fn note_refusal(&mut self, refusal: &Refusal, wakers: &mut Vec<Waker>) {
        match refusal {
            Refusal::Overloaded(_) | Refusal::NoQuorum { .. } | Refusal::Blocked(_) => {
                self.lanes.is_leader = true
            }
            // A leader may say this of a single request, and take all others.
            Refusal::NotReady(_) if self.lanes.is_leader => self.lanes.is_leader = false,
            Refusal::NotReady(_) | Refusal::NotLeader { .. } | Refusal::Stopping => {
                self.lanes.is_leader = false;
                self.refuse_held_writes(refusal, wakers);
            }
            _ => {}
        }
    }

    fn refuse_held_writes(&mut self, refusal: &Refusal, wakers: &mut Vec<Waker>) {
        let lane = &mut self.lanes.lanes[WRITE_LANE];
        lane.held_bytes = 0;
        for (request, _) in lane.held.drain(..) {
            if self.slots.is_held(request.id) {
                self.slots.end(request.id, Answer::Refused(refusal.clone()), wakers);
            }
        }
    }

    /// Wakes the calls that wait for buffer space, once each lane holds less than half of its limit.
    pub(super) fn offer_buffer_space(&mut self, wakers: &mut Vec<Waker>) {
        // The gap to the limit keeps all these calls from being woken for each frame that leaves.
        if self.lanes.lanes.iter().all(|lane| lane.held_bytes < OUTPUT_BYTES_MAX / 2) {
            self.release_waiting(Awaited::BufferSpace, wakers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Timer;
    use crate::runtime::simulation::Simulation;

    #[test]
    fn a_burst_of_reads_is_bounded_while_the_size_of_their_answers_is_unknown() {
        let timeout = Duration::from_secs(2);
        let try_read = |lanes: &mut Lanes, id| {
            let size = lanes.window_cost(READ_LANE, 20);
            let window = &mut lanes.lanes[READ_LANE].window;
            let is_admitted = window.admits(Duration::ZERO, size, timeout);
            if is_admitted {
                window.enter(Duration::ZERO, id, Work { size, timeout, is_single: true });
            }
            is_admitted
        };
        let burst_after = |tiny_answers: u64| {
            let mut lanes = Lanes::new(Duration::ZERO);
            for id in 0..tiny_answers {
                assert!(try_read(&mut lanes, id));
                lanes.note_answer(id, 10, Duration::ZERO);
            }
            (tiny_answers..).take_while(|id| try_read(&mut lanes, *id)).count()
        };
        assert_eq!([0, 20].map(burst_after), [128, 1024]);
    }

    #[test]
    fn a_prompt_ping_raises_the_next_burst_of_writes_but_not_that_of_reads() {
        let sim = Simulation::start();
        let timeout = Duration::from_secs(2);
        let has_grown = |(lane, initial): (usize, InitialWindow)| {
            let mut lanes = Lanes::new(Duration::ZERO);
            let work = Work { size: initial.burst, timeout, is_single: true };
            lanes.lanes[lane].window.enter(Duration::ZERO, 1, work);
            sim.run(Timer::after(Duration::from_millis(100)));
            lanes.note_ping_answered(runtime::now(), true);
            let time = lanes.window_time(runtime::now());
            lanes.lanes[lane].window.enter(time, 2, work);
            lanes.lanes[lane].window.admits(time, work.size, timeout)
        };
        let lanes = [(WRITE_LANE, INITIAL_WRITE_WINDOW), (READ_LANE, INITIAL_READ_WINDOW)];
        assert_eq!(lanes.map(has_grown), [true, false]);
    }

    #[test]
    fn a_slow_ping_frees_the_window_of_writes_that_can_afford_it_or_take_over_twice_as_long() {
        let sim = Simulation::start();
        for (lane, timeout_ms, ms_before_ping, ping_ms, load) in [
            (WRITE_LANE, 500, 100, 200, 1000),
            (WRITE_LANE, 500, 300, 200, 0),
            (WRITE_LANE, 2000, 100, 200, 0),
            (WRITE_LANE, 60_000, 100, 800, 1000),
            (READ_LANE, 2000, 300, 200, 1000),
        ] {
            let mut lanes = Lanes::new(Duration::ZERO);
            let work = Work { size: 1000, timeout: Duration::from_millis(timeout_ms), is_single: true };
            lanes.lanes[lane].window.enter(Duration::ZERO, 1, work);
            sim.run(Timer::after(Duration::from_millis(ms_before_ping)));
            let sent_at = runtime::now();
            sim.run(Timer::after(Duration::from_millis(ping_ms)));
            lanes.note_ping_answered(sent_at, false);
            assert_eq!(lanes.lanes[lane].window.load(), load, "{timeout_ms} {ms_before_ping}");
        }
    }
}
