//! The task that owns the connection to one server. It connects only when a call needs the connection.
//!
//! The task serves an open connection in iterations, one each time that the task is polled. An iteration usually makes
//! one send and one receive, however many calls there are.
//!
//! - An iteration takes all frames that calls have queued and tries to send them at once. It waits only when the
//!   socket's buffer is full.
//! - An iteration receives everything that has arrived, but only when the socket is known to be readable. This
//!   avoids receives that find nothing. When a deadline has passed or the connection ends, the iteration receives
//!   in any case, because an answer may have arrived.
//! - After a receive, the lock is taken once to give all responses to their calls. The calls are woken after
//!   the lock is released.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future;
use quorate_protocol::handshake::{HelloRefusal, Welcome};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{ClusterId, extension, frame, limits, parse};

use super::fitness::{Fitness, find_fitness};
use super::handshake::{ConnectError, Connected, Connector};
use super::liveness::{NO_ANSWER, ServerState};
use super::tls::TlsChannel;
use super::upkeep::NO_LONGER_USED;
use super::{ConnectionState, DEADLINE_TOLERANCE, Link};
use crate::cluster::backoff::Backoff;
use crate::cluster::trace;
use crate::model::error::{Error, LinkError, is_permanent};
use crate::model::lock;
use crate::model::reply::{Answer, Awaited, Reply};
use crate::runtime::{self, Socket, Timer};

/// The initial size of the read buffer. It grows for longer responses, up to the longest allowed.
const INPUT_BYTES: usize = 128 << 10;

/// The size of the longest response, as a frame.
const INPUT_BYTES_MAX: usize = frame::HEADER_BYTES + limits::RESPONSE_BYTES_MAX;

/// When a deadline has passed or the connection ends, the connection's task reads from the socket without
/// knowing whether data has arrived. This constant limits how much the task reads that way in one go. Without
/// a limit, a fast server could keep the client from sending, and from serving its other connections.
const FORCED_READ_BYTES_MAX: usize = 16 << 20;

/// A listener that is notified when a link has made or lost a connection.
pub(crate) trait Listener {
    /// Whether the client could still find a better cluster than that of this server, if that has this fitness.
    fn may_find_better_cluster(&self, welcome: &Welcome, fitness: Fitness) -> bool;

    /// Called when the client has passed over a server of this cluster, after [`on_loss`](Self::on_loss).
    fn on_unfitness(&self, cluster: Option<ClusterId>, fitness: Fitness);

    /// Called when the client has chosen a cluster although it had other addresses, after its welcome.
    fn on_choice(&self, fitness: Fitness);

    /// Called when a server has accepted the client. An error means that the client does not accept the
    /// server.
    fn on_welcome(&self, welcome: &Welcome) -> Result<(), ConnectError>;

    /// Called when the new connection takes calls.
    fn on_open(&self, round_trip: Duration);

    /// Called when calls wait for a server that has sent data `receive_count` times, and now does not even answer a
    /// ping.
    fn on_silence(&self, link: &Arc<Link>, receive_count: u64);

    /// Called when a server has refused the client because too many connections are open.
    fn on_too_many_connections(&self) {}

    /// Called when a connection was lost or could not be made. `refusal` is set if the next attempt will fail
    /// for the same reason.
    fn on_loss(&self, refusal: Option<Error>);
}

/// Runs the connection to one server until the link accepts no further calls. `first_connection` may exist
/// already.
pub(crate) async fn drive(
    link: Arc<Link>,
    listener: impl Listener + Sync,
    mut first_connection: Option<Connected>,
) {
    let mut deadlines = DeadlineTimer::new(link.clone());
    let mut backoff = Backoff::new(link.settings.pause_max);
    // What the server has answered to the last attempt says more than that it has not answered this one yet.
    let has_answered = AtomicBool::new(false);
    let on_accept = || {
        if !has_answered.load(Ordering::Relaxed) {
            link.note_tcp_accepted()
        }
    };
    let mut connector = Connector::new(&link, &on_accept);
    loop {
        // A handshake of an earlier attempt may still end while no call waits. Its result saves a new attempt.
        let mut late_result = None;
        let late_handshake = async {
            late_result = Some(match first_connection.take() {
                Some(connected) => Ok(connected),
                None => connector.next_result().await,
            });
            true
        };
        if !future::or(late_handshake, deadlines.wait_for_call()).await {
            return;
        }
        let connect = async {
            let mut connected = match late_result {
                Some(result) => result?,
                None => connector.connect(link.attempt_delay()).await?,
            };
            connector.cancel_handshakes();
            // The first welcome binds the client to a cluster, so it must look for the best one before.
            let may_find_better = |connected: &Connected, fitness| {
                listener.may_find_better_cluster(&connected.welcome, fitness)
            };
            let fitness = find_fitness(&mut connected, &link.settings, may_find_better).await?;
            if let Some(fitness) = fitness
                && may_find_better(&connected, fitness)
            {
                return Err(ConnectError::Unfit(connected.welcome.cluster_id, fitness));
            }
            listener.on_welcome(&connected.welcome)?;
            fitness.inspect(|fitness| listener.on_choice(*fitness));
            Ok(connected)
        };
        // Waiting calls must time out during the handshake, too, so that they can try other servers.
        match future::or(async { Some(connect.await) }, deadlines.enforce_until_finished()).await {
            None => return,
            Some(Ok(connected)) => {
                trace::connected(&link.address, connected.welcome.node);
                backoff.reset();
                has_answered.store(false, Ordering::Relaxed);
                let mut connection = Connection::new(&link, connected);
                listener.on_open(link.round_trip());
                let (end_reason, reason) = poll_fn(|cx| {
                    let poll = connection.iterate(cx, &mut deadlines);
                    if let Some(receive_count) = deadlines.silence_to_report.take() {
                        listener.on_silence(&link, receive_count);
                    }
                    poll
                })
                .await;
                // Report the loss of the connection before its calls end, so that their retries go to other
                // servers.
                if end_reason == EndReason::Broken {
                    listener.on_loss(None);
                }
                trace::disconnected(&link.address, &reason);
                link.redial.cancel();
                connection.end(&reason);
                if end_reason == EndReason::Finished {
                    return;
                }
            }
            Some(Err(error)) => {
                if matches!(error, ConnectError::Refused(HelloRefusal::TooManyConnections)) {
                    listener.on_too_many_connections();
                }
                listener.on_loss(permanent_error(&link, &error));
                if let ConnectError::Unfit(cluster, fitness) = error {
                    listener.on_unfitness(cluster, fitness);
                }
                has_answered.store(!matches!(error, ConnectError::Io(_)), Ordering::Relaxed);
                link.note_connect_failure(&error, backoff.next_pause());
            }
        }
    }
}

impl Link {
    /// Lets the calls that wait for this connection choose their server again.
    pub(crate) fn release_unconnected_calls(&self) {
        let mut wakers = Vec::new();
        let mut state = lock(&self.state);
        if !state.is_open {
            state.release_waiting(Awaited::Connection, &mut wakers);
        }
        self.offer_free_slots(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// Returns the error with which calls to this server fail, if the next attempt to connect will fail for the
/// same reason. Returns none if the next attempt may succeed.
fn permanent_error(link: &Link, error: &ConnectError) -> Option<Error> {
    match error {
        ConnectError::Refused(refusal) if is_permanent(refusal) => {
            Some(Error::HelloRefused { server: link.address.clone(), refusal: refusal.clone() })
        }
        // The server has accepted the connection. Callers take a refusal for a sign that it runs.
        ConnectError::Unprotected(_) => Some(Refusal::BadRequest(error.to_string()).into()),
        _ => None,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EndReason {
    /// The client has closed the connection, because the link is retired.
    Finished,
    /// The connection broke, or the server violated the protocol.
    Broken,
}

struct Connection<'a> {
    link: &'a Link,
    socket: Box<dyn Socket>,
    /// The encryption of the connection; `None` without TLS.
    tls: Option<TlsChannel>,
    /// Frames that were queued by calls and taken for sending. The socket has taken the first `written_bytes`
    /// bytes.
    output: Vec<u8>,
    written_bytes: usize,
    /// How far the socket has taken the queued bytes. This is an offset into all bytes that were ever queued
    /// for this server, including those for earlier connections.
    sent_offset: u64,
    input: Vec<u8>,
    /// How much of `input` holds received data.
    filled_bytes: usize,
    wakers: Vec<Waker>,
}

impl<'a> Connection<'a> {
    /// Begins to serve a new connection, and tells the link that calls can be sent now.
    fn new(link: &'a Link, connected: Connected) -> Self {
        let mut wakers = Vec::new();
        let mut state = lock(&link.state);
        state.open(connected.round_trip);
        let welcome = &connected.welcome;
        state.lanes.is_leader = welcome.leader.as_ref().is_some_and(|leader| leader.node == welcome.node);
        let server_limit = welcome.limits.in_flight_max as usize;
        // A server stops reading requests when its limit on unanswered requests is reached. Stay one below
        // that limit, so that the server can still read a ping that checks whether it is alive.
        state.in_flight_max = link.settings.in_flight_max.min(server_limit.saturating_sub(1)).max(1);
        state.release_waiting(Awaited::Connection, &mut wakers);
        let sent_offset = state.queued_bytes;
        drop(state);
        link.slot_freed.notify_all();
        wakers.drain(..).for_each(Waker::wake);
        Self {
            link,
            socket: connected.stream.socket,
            tls: connected.tls,
            output: Vec::new(),
            written_bytes: 0,
            sent_offset,
            input: vec![0; INPUT_BYTES],
            filled_bytes: 0,
            wakers,
        }
    }

    /// Ends every call that was queued on the connection. Call this once the connection has ended.
    fn end(mut self, reason: &str) {
        let reason = LinkError::at(&self.link.address, reason);
        let mut state = lock(&self.link.state);
        state.note_disconnected(self.sent_offset, &reason, &mut self.wakers);
        self.link.offer_free_slots(state);
        self.wakers.drain(..).for_each(Waker::wake);
    }

    /// Receives and sends as much as possible without waiting. Must be called each time that the task of the
    /// connection is polled. Ready with the reason once the connection has ended.
    fn iterate(&mut self, cx: &mut Context<'_>, deadlines: &mut DeadlineTimer) -> Poll<(EndReason, String)> {
        // Read the server's answers before checking deadlines. An answer that has already arrived then counts
        // as in time, however late this task was polled.
        let now = runtime::now();
        if let Err(reason) = self.receive(cx, deadlines.is_due(now)) {
            return Poll::Ready((EndReason::Broken, reason));
        }
        let (end_reason, reason) = match deadlines.poll(cx, now) {
            DeadlineCheck::Nothing => match self.send(cx) {
                Ok(()) => return Poll::Pending,
                Err(error) => (EndReason::Broken, error.to_string()),
            },
            DeadlineCheck::Silence => (EndReason::Broken, NO_ANSWER.into()),
            DeadlineCheck::Finished => (EndReason::Finished, NO_LONGER_USED.into()),
        };
        // Give the answers that have arrived meanwhile to their calls. If the server has ended the
        // connection, this also reads the reason that the server gave.
        let reason = self.receive(cx, true).err().unwrap_or(reason);
        Poll::Ready((end_reason, reason))
    }

    /// Sends until nothing is queued or the socket's buffer is full.
    fn send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        loop {
            if self.written_bytes == self.output.len() {
                self.output.clear();
                self.written_bytes = 0;
                self.link.take_output(&mut self.output, &mut self.wakers);
                self.wakers.drain(..).for_each(Waker::wake);
            }
            let unsent_bytes = &self.output[self.written_bytes..];
            let write_result = match &mut self.tls {
                None if unsent_bytes.is_empty() => Ok(0),
                None => self.socket.write(unsent_bytes),
                // Even an empty write is needed, because it flushes the bytes that are encrypted already.
                Some(tls) => tls.write(&*self.socket, unsent_bytes),
            };
            match write_result {
                Ok(0) if self.output.is_empty() => return Ok(()),
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.written_bytes += bytes;
                    self.sent_offset += bytes as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    match self.socket.poll_writable(cx) {
                        Poll::Ready(ready) => ready?,
                        Poll::Pending => return Ok(()),
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Receives everything that has arrived, and gives the responses to their calls. With `is_forced`, it tries
    /// to receive even if the socket is not known to be readable.
    fn receive(&mut self, cx: &mut Context<'_>, is_forced: bool) -> Result<(), String> {
        let mut forced_bytes_left = if is_forced { FORCED_READ_BYTES_MAX } else { 0 };
        loop {
            if forced_bytes_left == 0 {
                match self.socket.poll_readable(cx) {
                    Poll::Ready(ready) => ready.map_err(|error| error.to_string())?,
                    Poll::Pending => return Ok(()),
                }
            }
            match self.read() {
                Ok(0) => return Err("the server closed the connection".into()),
                Ok(bytes) => forced_bytes_left = forced_bytes_left.saturating_sub(bytes),
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) =>
                {
                    forced_bytes_left = 0;
                    continue;
                }
                Err(error) => return Err(error.to_string()),
            }
            // The calls that were answered before a malformed frame must be woken in spite of the error.
            let delivery = self.deliver_responses();
            self.wakers.drain(..).for_each(Waker::wake);
            delivery?;
        }
    }

    /// Receives once into `input`. Returns the number of received bytes, 0 if the server has closed the
    /// connection.
    fn read(&mut self) -> io::Result<usize> {
        if let Some(tls) = &mut self.tls {
            // The channel appends to the buffer, whereas a socket fills its unused end.
            self.input.truncate(self.filled_bytes);
            let bytes = tls.read(&*self.socket, &mut self.input);
            self.filled_bytes = self.input.len();
            return bytes;
        }
        // Complete frames are removed after each read, so a full buffer holds a part of one long frame.
        if self.filled_bytes == self.input.len() {
            self.input.resize((self.filled_bytes * 2).min(INPUT_BYTES_MAX), 0);
        }
        let bytes = self.socket.read(&mut self.input[self.filled_bytes..])?;
        self.filled_bytes += bytes;
        Ok(bytes)
    }

    /// Gives each complete response in the read buffer to its call.
    fn deliver_responses(&mut self) -> Result<(), String> {
        let mut parsed_bytes = 0;
        let mut state = lock(&self.link.state);
        let now = runtime::now();
        let window_time = state.lanes.window_time(now);
        loop {
            let rest = &self.input[parsed_bytes..self.filled_bytes];
            let next_frame =
                frame::decode(rest, limits::RESPONSE_BYTES_MAX).map_err(|error| error.to_string())?;
            let Some(frame) = next_frame else { break };
            parsed_bytes += frame.bytes;
            match parse::<Response<'_>>(frame.body) {
                // A pong without a request is the server's report that a replicator's request is still arriving.
                Ok(Response { id: 0, outcome: Outcome::Pong }) => state.last_progress_at = now,
                Ok(response) => {
                    state.lanes.note_answer(response.id, frame.bytes, window_time);
                    handle_response(&mut state, response, frame.body, &mut self.wakers)?;
                }
                Err(error) => {
                    // The formats of the extensions come second, so that the usual answer is parsed only once.
                    let extension::Response { id, outcome, .. } = parse(frame.body)
                        .ok()
                        .filter(|response: &extension::Response<'_>| state.slots.is_known(response.id))
                        .ok_or_else(|| format!("the server's answer cannot be read: {error}"))?;
                    state.lanes.note_answer(id, frame.bytes, window_time);
                    let is_last = outcome.is_last();
                    let reply =
                        Reply::of_extension(outcome).ok_or("the server's answer is of an unknown kind")?;
                    deliver(
                        &mut state,
                        id,
                        Answer::Reply(reply),
                        is_last,
                        frame.body.len(),
                        &mut self.wakers,
                    );
                }
            }
        }
        // A long answer is arriving, which keeps bulk work from timing out.
        if parsed_bytes < self.filled_bytes {
            state.last_progress_at = now;
        }
        state.note_data_received();
        self.link.offer_free_slots(state);
        self.input.copy_within(parsed_bytes..self.filled_bytes, 0);
        self.filled_bytes -= parsed_bytes;
        Ok(())
    }
}

/// Gives a response to its call. `body` is the frame body from which the response was parsed.
pub(super) fn handle_response(
    state: &mut ConnectionState,
    response: Response<'_>,
    body: &[u8],
    wakers: &mut Vec<Waker>,
) -> Result<(), String> {
    let Response { id, outcome } = response;
    // The server could not read the stream, so this refusal concerns the whole connection.
    if let Outcome::Refused(refusal @ Refusal::BadFrame(_)) = outcome {
        return Err(refusal.to_string());
    }
    if !state.slots.is_known(id) {
        return Err("the server answered a request that was never sent: please report this bug".into());
    }
    if let Some(ping) = state.liveness.ping.take_if(|ping| ping.id == id) {
        state.note_ping_answered(ping);
    }
    let is_last = outcome.is_last();
    deliver(state, id, Answer::new(outcome, body), is_last, body.len(), wakers);
    Ok(())
}

/// Gives a call one of its answers, which had `bytes` on the wire.
#[inline(always)]
fn deliver(
    state: &mut ConnectionState,
    id: u64,
    answer: Answer,
    is_last: bool,
    bytes: usize,
    wakers: &mut Vec<Waker>,
) {
    state.note_role(&answer, wakers);
    match answer {
        Answer::Reply(reply) if !is_last => {
            if state.slots.answer_part(id, reply, bytes, wakers) {
                // The call has ended because its buffer is full, but the server would keep sending.
                state.cancel(id);
            }
        }
        answer => state.slots.answer(id, answer, wakers),
    }
}

/// Enforces the deadlines of a link's calls, and notices when the link accepts no further calls.
struct DeadlineTimer {
    link: Arc<Link>,
    timer: Timer,
    /// The time for which the timer is set.
    timer_due_at: Option<Instant>,
    /// The `receive_count` argument of a pending call to [`Listener::on_silence`].
    silence_to_report: Option<u64>,
    wakers: Vec<Waker>,
}

enum DeadlineCheck {
    Nothing,
    /// The server owes answers and does not even answer a ping.
    Silence,
    /// The link accepts no further calls, and waits for no answer.
    Finished,
}

impl DeadlineTimer {
    fn new(link: Arc<Link>) -> Self {
        Self { link, timer: Timer::never(), timer_due_at: None, silence_to_report: None, wakers: Vec::new() }
    }

    /// Whether a deadline has passed, or it is time to check whether the server is still there.
    fn is_due(&self, now: Instant) -> bool {
        self.timer_due_at.is_some_and(|timer_due_at| timer_due_at <= now)
    }

    /// Must be called each time that the connection's task is polled, before the task takes the queued
    /// frames. A frame that is queued after this call wakes the task again, so no frame is overlooked.
    ///
    /// Ends the calls whose deadlines had passed at `now`. So the task must first receive all answers that
    /// have arrived.
    fn poll(&mut self, cx: &mut Context<'_>, now: Instant) -> DeadlineCheck {
        let mut state = lock(&self.link.state);
        state.is_driver_woken = false;
        state.driver_waker.clone_from(cx.waker());
        if state.is_retired && (!state.is_draining || state.slots.open_calls() == 0) {
            return DeadlineCheck::Finished;
        }
        let mut is_gone = false;
        // The timer is never postponed when a call ends. One early wake-up costs less than a new timer for each call.
        let needs_earlier_timer = state
            .wake_at
            .is_some_and(|wake_at| self.timer_due_at.is_none_or(|timer_due_at| wake_at < timer_due_at));
        if needs_earlier_timer {
            self.timer_due_at = state.wake_at;
            let wake_at = state.wake_at.expect("it is earlier");
            // Even if the deadline has already passed, do not end the call now: its answer may be waiting in
            // the socket. The timer wakes this task again, and the task reads the socket before it ends any
            // call.
            self.timer = Timer::at(wake_at.max(now + DEADLINE_TOLERANCE));
        }
        // Poll the timer only if it was set just now, or is due. In all other cases an earlier poll has
        // already registered this task's waker with the timer.
        if needs_earlier_timer || self.is_due(now) {
            while Pin::new(&mut self.timer).poll(cx).is_ready() {
                state.expire(now, &mut self.wakers);
                match state.check_liveness(now) {
                    ServerState::Suspected => self.silence_to_report = Some(state.receive_count),
                    ServerState::Overdue => state.end_watches(&self.link.address, &mut self.wakers),
                    server_state => is_gone |= server_state == ServerState::Gone,
                }
                state.wake_at = state.next_wake_at();
                self.timer_due_at = state.wake_at;
                match state.wake_at {
                    // The due time may already be past, because `now` was read earlier.
                    Some(wake_at) => self.timer = Timer::at(wake_at.max(runtime::now() + DEADLINE_TOLERANCE)),
                    None => break,
                }
            }
        }
        // Both answers and the passing of time change what the windows admit, so this runs in every iteration.
        state.release_held(now, &mut self.wakers);
        self.link.offer_free_slots(state);
        self.wakers.drain(..).for_each(Waker::wake);
        if is_gone { DeadlineCheck::Silence } else { DeadlineCheck::Nothing }
    }

    /// Waits until a call needs a connection. Returns false if the link accepts no further calls.
    async fn wait_for_call(&mut self) -> bool {
        poll_fn(|cx| match self.poll(cx, runtime::now()) {
            DeadlineCheck::Finished => Poll::Ready(false),
            _ if lock(&self.link.state).slots.waiting_count > 0 => Poll::Ready(true),
            _ => Poll::Pending,
        })
        .await
    }

    /// Enforces deadlines until the link accepts no further calls.
    async fn enforce_until_finished<T>(&mut self) -> Option<T> {
        poll_fn(|cx| match self.poll(cx, runtime::now()) {
            DeadlineCheck::Finished => Poll::Ready(None),
            _ => Poll::Pending,
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use async_io::block_on;
    use futures_lite::future::poll_once;
    use quorate_protocol::request::Request;

    use super::super::tests::{ping, welcome};
    use super::*;
    use crate::model::reply::Reply;

    /// Returns a client's new connection, and the server's end of it.
    fn connected() -> (Connected, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = block_on(runtime::Stream::connect(listener.local_addr().unwrap())).unwrap();
        let (server, _) = listener.accept().unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        (
            Connected {
                address,
                stream: client,
                tls: None,
                welcome: welcome(),
                round_trip: Default::default(),
            },
            server,
        )
    }

    #[test]
    fn an_answer_that_has_arrived_counts_although_the_connection_ends_before_it_is_known() {
        for expected in [EndReason::Broken, EndReason::Finished] {
            let link = Arc::new(Link::new("a:1".into(), 0, Arc::default()));
            let (connected, mut server) = connected();
            let mut connection = Connection::new(&link, connected);
            let [mut answered, mut unsent] = [(); 2].map(|()| Box::pin(ping(&link)));
            assert!(block_on(poll_once(&mut answered)).is_none());
            let mut sent = Vec::new();
            link.take_output(&mut sent, &mut Vec::new());
            let request: Request<'_> = parse(&sent[frame::HEADER_BYTES..]).unwrap();
            let mut answer = Vec::new();
            frame::encode(&Response { id: request.id, outcome: Outcome::Pong }, &mut answer);
            server.write_all(&answer).unwrap();
            block_on(poll_fn(|cx| connection.socket.poll_readable(cx))).unwrap();

            assert!(block_on(poll_once(&mut unsent)).is_none());
            match expected {
                EndReason::Broken => connection.socket.shutdown_write().unwrap(),
                _ => link.close(),
            }
            let mut deadlines = DeadlineTimer::new(link.clone());
            let (end_reason, reason) = block_on(poll_fn(|cx| connection.iterate(cx, &mut deadlines)));
            assert_eq!(end_reason, expected, "{reason}");
            connection.end(&reason);
            assert!(matches!(block_on(answered), Ok(Answer::Reply(Reply::Pong))));
            assert!(matches!(block_on(unsent), Ok(Answer::Unsent(_))));
        }
    }
}
