//! Links between replicas.
//!
//! Each node connects to every other one and only sends on that connection. It only receives on the connections that it
//! has accepted. In the handshake, both sides learn each other's identity, and refuse a peer that is not a replica of
//! their cluster. They also agree on the newest protocol version that both know. A hello names the node that it is for.
//! If the hello reaches another node, that node only answers with its identity, and changes neither its links nor its
//! state.

use std::rc::Rc;

use futures_lite::future;
use quorate_protocol::handshake::{Hello, HelloError, HelloRefusal, ReplicaHello, Reply, Role};
use quorate_protocol::{Member, NodeId, REPLICA_VERSION, REPLICA_VERSION_MIN, frame, limits};

use super::EventLoop;
use super::clients::{refuse, refuse_unread};
use super::dial::{Link, PeerDialer, WarningLimiter};
use crate::node::{Event, LinkFault, LinkState};
use crate::serve::net::guard::Port;
use crate::serve::net::redial::{MayGreet, Pauses, replacement};
use crate::serve::net::stream::{Receiver, Stream, StreamError};

/// Keeps this node connected to another replica, and reconnects whenever the connection ends. Never returns.
pub(crate) async fn keep_link(event_loop: Rc<EventLoop>, mut dialer: PeerDialer) {
    let node = dialer.node;
    let mut pauses = Pauses::new();
    let mut warnings = WarningLimiter::default();
    loop {
        let replica_connected = event_loop.replica_connected.listen();
        let dialled = event_loop.now();
        match dialer.dial(&event_loop, &|_| true).await {
            Ok(link) => {
                let connected = event_loop.now();
                warnings = WarningLimiter::default();
                use_until_lost(&event_loop, &mut dialer, link).await;
                event_loop.reactor.sleep(pauses.after_loss(event_loop.now().saturating_sub(connected))).await;
            }
            Err(error) => {
                let state = error.link_state(&dialer.known.text);
                // A node that raises its origin keeps listening, but answers nothing.
                let is_expected = matches!(state, LinkState::Down { fault: LinkFault::NotReached, .. })
                    && event_loop.node.borrow().may_be_raising_origin(node);
                event_loop.note_link(node, state);
                if !is_expected && warnings.is_due(event_loop.now(), &error.to_string()) {
                    tracing::warn!(
                        %node, address = dialer.known.text,
                        "cannot connect to a node, trying again: {error}"
                    );
                }
                let pause = pauses.after_failure(event_loop.now().saturating_sub(dialled));
                event_loop.reactor.sleep(pause.required).await;
                future::or(replica_connected, event_loop.reactor.sleep(pause.optional)).await;
            }
        }
    }
}

/// Sends on a connection that this node has opened, and on each that replaces a silent one, until one of them ends.
async fn use_until_lost(event_loop: &EventLoop, dialer: &mut PeerDialer, mut link: Link) {
    let node = dialer.node;
    loop {
        let Link { address, remote, stream, receiver, incarnation, version } = link;
        tracing::info!(%node, address = %remote, "connected to a node");
        event_loop.add_peer(Member { node, incarnation }, stream.clone(), version);
        event_loop.note_link(node, LinkState::Up { address: address.clone(), incarnation });
        let dial = async |may_greet: MayGreet<'_>| dialer.dial(event_loop, may_greet).await.ok();
        let replaced = replacement(event_loop, remote, || stream.unacknowledged_for(), dial);
        let ended = future::or(
            wait_for_close(event_loop, &stream, receiver),
            stream.keep_writing(|| event_loop.now()),
        );
        // The replacement comes first, because the other node closes the old connection right after its welcome.
        let next = future::or(async { Ok(replaced.await) }, async { Err(ended.await) }).await;
        event_loop.remove_peer(node);
        link = match next {
            Ok(next) => next,
            Err(error) => {
                let why = format!("the connection has ended: {error}");
                let state = LinkState::Down { address, fault: LinkFault::NotReached, why, split_brain: None };
                event_loop.note_link(node, state);
                if !event_loop.node.borrow().may_be_raising_origin(node) {
                    tracing::warn!(%node, address = %remote, "lost the link to a node, connecting again: {error}");
                }
                return;
            }
        };
        tracing::warn!(%node, address = %remote, "replaced the link to a node: its packets were lost for seconds");
    }
}

/// Waits for the end of a connection that this node has opened. The other replica must not send anything on
/// such a connection; if it does, the connection ends.
async fn wait_for_close(event_loop: &EventLoop, stream: &Stream, mut receiver: Receiver) -> StreamError {
    loop {
        let mut is_broken = false;
        let take = |_, _: &[u8]| {
            is_broken = true;
            false
        };
        if let Err(error) =
            stream.receive(&mut receiver, limits::HELLO_BYTES_MAX, || event_loop.now(), take).await
        {
            return error;
        }
        if is_broken {
            return StreamError::Closed;
        }
    }
}

/// Receives another replica's messages on a connection that the other replica has opened. Returns the reason
/// for the end of the connection.
pub(crate) async fn serve(event_loop: &Rc<EventLoop>, stream: Rc<Stream>) -> StreamError {
    let permit = event_loop.guard.enter(Port::Replicas, &stream, event_loop.now());
    let mut receiver = Receiver::new(event_loop.buffer.clone());
    let mut met = None;
    while met.is_none() {
        let take = |_, body: &[u8]| {
            met = Some(check_replica_hello(event_loop, &stream, body));
            false
        };
        let received =
            stream.receive(&mut receiver, limits::HELLO_BYTES_MAX, || event_loop.now(), take).await;
        if let Err(error) = received {
            return refuse_unread(event_loop, &stream, error);
        }
    }
    let (version, from) = match met {
        Some(Ok(met)) => met,
        Some(Err(reason)) => return refuse(event_loop, &stream, reason),
        None => return StreamError::Closed,
    };
    stream.push(|out| frame::encode(&Reply::Welcome(event_loop.welcome_replica(version)), out));
    stream.flush(event_loop.now());
    let Some(from) = from else { return StreamError::Closed };
    permit.mark_authenticated();
    // A replica opens only one connection to this node. If it opens a new one, it has given up the old one.
    event_loop.add_accepted_peer(from, &stream);
    let error = receive_messages(event_loop, from, &stream, receiver).await;
    event_loop.remove_accepted_peer(from.node, &stream);
    error
}

/// Passes another replica's messages to the node until the connection ends.
async fn receive_messages(
    event_loop: &Rc<EventLoop>,
    from: Member,
    stream: &Stream,
    mut receiver: Receiver,
) -> StreamError {
    loop {
        let mut error = None;
        let take = |_, body: &[u8]| {
            match Event::message(from, body) {
                Ok(event) => event_loop.handle(event_loop.now(), event),
                Err(reason) => error = Some(reason),
            }
            error.is_none()
        };
        let received = stream.receive(&mut receiver, limits::PEER_BYTES_MAX, || event_loop.now(), take).await;
        if received.is_ok()
            && let Some(began) = stream.frame_began()
        {
            event_loop.handle(event_loop.now(), Event::Receiving { from: from.node, began });
        }
        event_loop.inbox.wake();
        if let Some(reason) = error {
            tracing::warn!(
                node = %from.node,
                "closed the connection from a node, which connects again: {reason}"
            );
            stream.close();
            return StreamError::Closed;
        }
        if let Err(error) = received {
            return error;
        }
        // Lets the event loop finish its iteration before more is received. Otherwise entries that arrive faster than
        // they are applied would fill the memory.
        future::yield_now().await;
    }
}

/// Checks the hello of another replica, and with TLS its certificate. Returns the protocol version that it
/// offers, and the replica, unless the hello is for another node.
fn check_replica_hello(
    event_loop: &EventLoop,
    stream: &Stream,
    body: &[u8],
) -> Result<(u16, Option<Member>), HelloRefusal> {
    let (version, hello) = Hello::parse_prefix(body).map_err(|error| match error {
        // A replica of a later release learns from this refusal which version it can offer instead.
        HelloError::Version(_) => HelloRefusal::Version(REPLICA_VERSION),
        other => other.into(),
    })?;
    let Role::Replica(identity) = hello.role else {
        return Err(HelloRefusal::WrongRole("nodes; clients have a port of their own".into()));
    };
    let cluster = event_loop.cluster();
    if hello.cluster != cluster {
        return Err(HelloRefusal::OtherCluster(cluster));
    }
    stream.check_node(identity.node).map_err(HelloRefusal::OtherSettings)?;
    check_version(identity.node, version)?;
    let ReplicaHello { address, wanted, .. } = ReplicaHello::parse(body)?;
    if !event_loop.node.borrow().is_wanted(wanted) {
        return Ok((version, None));
    }
    event_loop.inbox.wake();
    event_loop.meet_caller(&identity, address)?;
    event_loop.node.borrow_mut().note_announcement(identity.node, hello.authentication);
    event_loop.note_address(identity.node, address);
    Ok((version, Some(Member { node: identity.node, incarnation: identity.incarnation })))
}

/// Refuses a replica whose protocol version is too old. Both nodes log the refusal.
pub(super) fn check_version(node: NodeId, version: u16) -> Result<(), HelloRefusal> {
    if version < REPLICA_VERSION_MIN {
        return Err(HelloRefusal::OtherSettings(format!(
            "node {node} runs a release that is too old, with protocol version {version}: first upgrade it \
             to 0.1.7"
        )));
    }
    Ok(())
}
