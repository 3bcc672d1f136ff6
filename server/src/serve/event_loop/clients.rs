//! Serves the connections of clients.
//!
//! Each connection has a task that runs [`serve`]: it answers the client's hello, and then reads requests.
//! [`handle_request`] parses each one and passes it to the node as an [`Event::Request`]. It goes through
//! `Node::handle` and `Running::handle` to `node/running/requests.rs`. The task does not wait for the answer, so a
//! client can have many requests in flight. The answers are sent from `effects.rs`.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::handshake::{Hello, HelloRefusal, Reply, Role};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{MessageError, frame, limits, parse_prefix, reason, region};
use quorate_tls::TlsError;

use super::EventLoop;
use super::effects::ClientLink;
use crate::node::{Caller, ClientId, Credentials, Event, Operation, Request};
use crate::replica::Time;
use crate::serve::net::guard::{Permit, Port};
use crate::serve::net::stream::{Receiver, Stream, StreamError};
use crate::serve::net::{OUTPUT_BYTES_SOFT, UNAUTHENTICATED_IN_FLIGHT_MAX, tls};

/// After taking this many requests from one read, a connection's task yields, so that an iteration can run. A
/// client that sends many requests thus gets them processed in batches: the node reads one batch while the previous
/// one is synced.
const ITERATION_REQUESTS_MAX: usize = 128;

/// After reading this number of request bytes from a connection, the event loop stops reading it for one iteration.
/// Without this limit, a client that sends faster than the node reads would keep the loop reading, and no write would
/// reach the log.
const ITERATION_BYTES_MAX: usize = 256 << 10;

/// How long a connection that sent invalid data stays open for the answers to its earlier requests.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a replicator is told that its request is still arriving. After a longer silence, the replicator would
/// suspect that the connection has failed.
const PROGRESS_PAUSE: Duration = Duration::from_millis(100);

/// Serves one connection until it ends. Returns the reason for the end.
pub(crate) async fn serve(event_loop: &Rc<EventLoop>, stream: Rc<Stream>) -> StreamError {
    let permit = event_loop.guard.enter(Port::Clients, &stream, event_loop.now());
    let mut receiver = Receiver::new(event_loop.buffer.clone());

    let mut refusal = None;
    let mut welcomed = None;
    let caller = loop {
        let take = |_, body: &[u8]| {
            match answer_hello(event_loop, &stream, &permit, body) {
                Ok((reply, caller)) => {
                    welcomed = Some(caller);
                    stream.push(|out| frame::encode(&reply, out));
                }
                Err(reason) => refusal = Some(reason),
            }
            // Requests may follow the hello at once. They stay in the receiver until the node knows the client.
            false
        };
        let received =
            stream.receive(&mut receiver, limits::HELLO_BYTES_MAX, || event_loop.now(), take).await;
        match (received, refusal.take()) {
            (Err(error), _) => return refuse_unread(event_loop, &stream, error),
            (Ok(()), Some(reason)) => return refuse(event_loop, &stream, reason),
            (Ok(()), None) => {}
        }
        if let Some(caller) = welcomed.take() {
            break caller;
        }
    };
    stream.flush(event_loop.now());

    let link = Rc::new(ClientLink::new(stream.clone()));
    event_loop.add_client(permit.id(), link.clone(), &caller);
    let error = future::or(
        receive_requests(event_loop, &permit, &link, receiver),
        stream.keep_writing(|| event_loop.now()),
    )
    .await;
    event_loop.remove_client(permit.id());
    error
}

/// Answers a hello, the first message of a client. Also returns the client's credentials, which are checked again with
/// each request. An unauthenticated connection is welcomed, too: this node may lag behind and not know its user yet.
/// The node then refuses the request, and the client asks the leader.
fn answer_hello(
    event_loop: &EventLoop,
    stream: &Stream,
    permit: &Permit,
    body: &[u8],
) -> Result<(Reply, Caller), HelloRefusal> {
    // A replica may have connected to the port for clients by mistake. Its role is checked before its
    // protocol version, because replicas use a newer version, and an error about that would mislead.
    if Hello::parse_prefix(body).is_ok_and(|(_, hello)| hello.role != Role::Client) {
        return Err(HelloRefusal::WrongRole("clients; nodes have a port of their own".into()));
    }

    let hello = Hello::parse(body)?;
    let welcome = event_loop.welcome_client(hello.cluster)?;
    let credentials = Credentials::new(hello.authentication).or_certificate(stream.client_name());
    let caller = Caller { remote: stream.remote, has_certificate: stream.has_certificate(), credentials };
    let node = event_loop.node.borrow();
    if !node.is_unauthenticated(event_loop.now(), &caller) {
        if !event_loop.guard.has_room(node.is_administrator(&caller.credentials)) {
            return Err(HelloRefusal::TooManyConnections);
        }
        permit.mark_authenticated();
    }
    Ok((Reply::Welcome(welcome), caller))
}

/// Ends a connection whose hello could not be read, and tells the other side the reason if possible.
pub(super) fn refuse_unread(event_loop: &EventLoop, stream: &Stream, error: StreamError) -> StreamError {
    let reason = match error {
        StreamError::Tls(TlsError::NotTls) => HelloRefusal::WrongRole(tls::WITH_TLS.into()),
        StreamError::Tls(error) => {
            // TLS has already sent the other side an alert with the reason.
            if event_loop.guard.may_log_about(stream.remote.ip(), None, event_loop.now()) {
                tracing::warn!(remote = %stream.remote, "refused a connection: {error}");
            }
            stream.close();
            return StreamError::Closed;
        }
        StreamError::Frame(error) if tls::is_caused_by_tls(&error) => {
            HelloRefusal::WrongRole(tls::WITHOUT_TLS.into())
        }
        StreamError::Frame(_) => HelloRefusal::NotQuorate,
        other => return other,
    };
    refuse(event_loop, stream, reason)
}

/// Tells the other side why its connection is refused, and closes the connection.
pub(super) fn refuse(event_loop: &EventLoop, stream: &Stream, reason: HelloRefusal) -> StreamError {
    // At most one refusal per address and minute is logged. Refusals because two replicas use the same node
    // number are counted separately, so that other refusals cannot hide them.
    let node = match &reason {
        HelloRefusal::NodeTaken { node, .. } => Some(*node),
        _ => None,
    };
    if event_loop.guard.may_log_about(stream.remote.ip(), node, event_loop.now()) {
        tracing::warn!(remote = %stream.remote, "refused a connection: {reason}");
    }
    stream.push(|out| frame::encode(&Reply::Refused(reason), out));
    stream.flush(event_loop.now());
    stream.close();
    StreamError::Closed
}

/// Passes the requests of a connection to the node until the connection ends. Returns the reason for the end.
async fn receive_requests(
    event_loop: &Rc<EventLoop>,
    permit: &Permit,
    link: &Rc<ClientLink>,
    mut receiver: Receiver,
) -> StreamError {
    let client = permit.id();
    let mut bytes_since_yield = 0;
    // A client that was welcomed without the cluster's id may have sessions of another cluster. It must connect again.
    let is_formed = || event_loop.node.borrow().replica().is_some();
    let knows_cluster = is_formed();
    let mut is_outdated = false;

    loop {
        let in_flight_max = match permit.is_unauthenticated() {
            true => UNAUTHENTICATED_IN_FLIGHT_MAX.min(event_loop.in_flight_max()),
            false => event_loop.in_flight_max(),
        };
        // The node stops reading from a client that does not read its answers, or that has too many requests
        // in flight.
        link.stream.wait_for_output(OUTPUT_BYTES_SOFT).await;
        link.in_flight.wait_until_below(in_flight_max).await;

        let mut error = None;
        let mut taken = 0;
        // This closure handles one request, and returns whether the next one may follow.
        let take = |now, body: &[u8]| {
            if !knows_cluster && is_formed() {
                is_outdated = true;
                refuse_unparsed(
                    now,
                    link,
                    body,
                    Refusal::NotReady("its cluster has just formed: connect again".into()),
                );
                return true;
            }
            taken += 1;
            bytes_since_yield += body.len();
            error = handle_request(event_loop, now, client, link, body).err();
            error.is_none()
                && taken < ITERATION_REQUESTS_MAX
                && link.in_flight.is_below(in_flight_max)
                && link.stream.waiting() <= OUTPUT_BYTES_SOFT
        };
        let received =
            link.stream.receive(&mut receiver, limits::REQUEST_BYTES_MAX, || event_loop.now(), take).await;

        let now = event_loop.now();
        permit.count_memory(&receiver, now);
        // A replicator's request may take long to cross a slow link. A pong shows that it is still arriving.
        if link.is_replicator.get() && link.stream.renew_frame_deadline(now, PROGRESS_PAUSE) {
            link.stream.push(|out| frame::encode(&Response { id: 0, outcome: Outcome::Pong }, out));
            link.stream.flush(now);
        }
        if let Err(StreamError::Frame(frame_error)) = &received {
            error = Some(frame_error.to_string());
        }

        // New entries and answers are only buffered so far. This wakes the task that runs `EventLoop::iterate`,
        // which sends them.
        event_loop.inbox.wake();

        if let Some(reason) = error {
            // Earlier requests are answered before the connection ends.
            future::or(link.in_flight.wait_until_below(1), event_loop.reactor.sleep(LAST_ANSWERS_TIMEOUT))
                .await;
            close_after_bad_frame(event_loop, link, reason);
            return StreamError::Closed;
        }
        if is_outdated {
            link.stream.close();
            return StreamError::Closed;
        }
        if let Err(error) = received {
            return error;
        }

        // The node runs on this thread, so it can pass the new writes on only when this task yields.
        if taken == ITERATION_REQUESTS_MAX || bytes_since_yield >= ITERATION_BYTES_MAX {
            bytes_since_yield = 0;
            future::yield_now().await;
        }
    }
}

/// Passes a request to the node. After an error the caller closes the connection. A request of a kind that
/// this version does not know is refused, and the connection stays open.
fn handle_request(
    event_loop: &EventLoop,
    now: Time,
    client: ClientId,
    link: &ClientLink,
    body: &[u8],
) -> Result<(), String> {
    // Parsing copies no key or value of a write: they stay slices of the receive buffer.
    match Request::parse(body) {
        Ok(request) => {
            // A replicator, which carries changes between regions, is recognised by its request for the time.
            if let Operation::Region(region_request) = &request.operation
                && matches!(**region_request, region::Request::Time)
            {
                link.is_replicator.set(true);
            }
            link.in_flight.received(&request);
            event_loop.handle(now, Event::Request { client, request });
        }
        Err(MessageError::Unknown) => refuse_unparsed(now, link, body, reason::unknown_operation()),
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}

/// Refuses a request without passing it to the node.
fn refuse_unparsed(now: Time, link: &ClientLink, body: &[u8], refusal: Refusal) {
    let id = parse_prefix(body).unwrap_or(0); // The id is a request's first field.
    link.stream.push(|out| frame::encode(&Response { id, outcome: Outcome::Refused(refusal) }, out));
    link.stream.flush(now);
}

fn close_after_bad_frame(event_loop: &EventLoop, link: &ClientLink, reason: String) {
    let remote = link.stream.remote;
    if event_loop.guard.may_log_about(remote.ip(), None, event_loop.now()) {
        tracing::warn!(%remote, "closed a client's connection: {reason}");
    }
    let outcome = Outcome::Refused(Refusal::BadFrame(reason));
    link.stream.push(|out| frame::encode(&Response { id: 0, outcome }, out));
    link.stream.flush(event_loop.now());
    link.stream.close();
}
