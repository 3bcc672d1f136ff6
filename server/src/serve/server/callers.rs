//! Finds a member for a new replica whose `--join` address no longer works, because that machine was replaced.
//!
//! A replica that has lost its disk is still a member. So the others keep calling it, and their hellos say where their
//! clients connect.

use std::rc::Rc;

use async_net::TcpListener;
use futures_lite::{StreamExt, stream};
use quorate_protocol::handshake::{HelloRefusal, ReplicaHello, Reply, Role};
use quorate_protocol::{NodeId, frame, limits};

use super::accept::{ACCEPT_PAUSE, ListenerKind, accepted_stream};
use super::probe::within;
use crate::replica::Time;
use crate::serve::net::HELLO_TIMEOUT;
use crate::serve::net::reactor::Reactor;
use crate::serve::net::stream::{Receiver, SharedBuffers, Stream};
use crate::serve::net::tls::TlsSettings;

/// The port for replicas, while this replica has no data directory.
pub(super) struct Callers {
    pub(super) node: NodeId,
    pub(super) listeners: Vec<TcpListener>,
    pub(super) reactor: Rc<Reactor>,
    pub(super) tls: Option<TlsSettings>,
}

impl Callers {
    /// Waits until a formed cluster calls this node as its member. Returns the caller's `HOST:PORT` for clients.
    pub(super) async fn next(&self) -> String {
        let mut sockets = stream::pending().boxed_local();
        for listener in &self.listeners {
            sockets = stream::or(sockets, listener.incoming()).boxed_local();
        }
        loop {
            let socket = sockets.next().await.expect("a listener never ends");
            let kind = ListenerKind::Replicas;
            match socket.and_then(|socket| accepted_stream(&self.reactor, socket, kind, self.tls.as_ref())) {
                Ok(stream) => {
                    if let Some(address) = within(HELLO_TIMEOUT, self.hear(&stream)).await.flatten() {
                        return address;
                    }
                }
                Err(_) => self.reactor.sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    /// Reads a hello, and refuses it. Returns the sender's address for clients, if it has this node as a member.
    async fn hear(&self, stream: &Stream) -> Option<String> {
        let mut receiver = Receiver::new(SharedBuffers::new());
        let mut first_frame = None;
        while first_frame.is_none() {
            let take = |_, body: &[u8]| {
                first_frame = Some(body.to_vec());
                false
            };
            stream.receive(&mut receiver, limits::HELLO_BYTES_MAX, || Time::ZERO, take).await.ok()?;
        }
        let why =
            format!("node {} has an empty data directory, and has not joined yet: see its log", self.node);
        stream.push(|out| frame::encode(&Reply::Refused(HelloRefusal::OtherSettings(why)), out));
        stream.flush(Time::ZERO);
        let ReplicaHello { hello, wanted, .. } = ReplicaHello::parse(first_frame.as_ref()?).ok()?;
        let Role::Replica(caller) = hello.role else { return None };
        let is_member = caller.formed && wanted == self.node && stream.check_node(caller.node).is_ok();
        is_member.then_some(caller.advertise)
    }
}
