//! A node's side of the connections of clients, as in `event_loop/clients.rs`.

use std::rc::Rc;

use quorate_protocol::handshake::{Hello, HelloRefusal, Reply};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{parse_prefix, reason};

use super::event_loop::{Arrived, running};
use super::network::Host;
use super::seed::{MILLISECOND, below, count, one_in};
use super::stream::Stream;
use super::text::{shown_request, shown_response};
use super::{Notice, Scenario, World, with};
use crate::node::{Caller, ClientId, Credentials, Event};
use crate::sim::effects::encoded;

pub(super) const COUNTED: [&str; 3] = [LOST_REQUESTS, LOST_ANSWERS, LATE_ANSWERS];
const LOST_REQUESTS: &str = "lost requests";
const LOST_ANSWERS: &str = "lost answers";
const LATE_ANSWERS: &str = "late answers";

/// Serves one connection until it ends.
pub(super) async fn serve<S: Scenario>(host: Host, stream: Rc<Stream>) {
    let hello = stream.receive_one().await;
    running::<S>(host).await;
    let Some(client) = with(|world: &mut World<S>| world.welcome(host, &hello?, &stream)) else { return };
    let has_formed = || with(|world: &mut World<S>| world.machines[host].replica().is_some());
    let knows_cluster = has_formed();
    while let Some(requests) = stream.receive().await {
        if !knows_cluster {
            running::<S>(host).await;
        }
        if !knows_cluster && has_formed() {
            let refusal = Refusal::NotReady("its cluster has just formed: connect again".into());
            requests.iter().for_each(|request| refuse(&stream, request, refusal.clone()));
            break;
        }
        let take = |request| with(|world: &mut World<S>| world.take_request(host, client, &stream, request));
        if !requests.into_iter().all(take) {
            break;
        }
    }
    with(|world: &mut World<S>| {
        world.node_note(host, || format!("has lost c{client}"));
        world.life(host).clients.remove(&client);
        world.tell(host, Event::ClientClosed(client));
    });
}

fn refuse(stream: &Stream, request: &[u8], refusal: Refusal) {
    let id = parse_prefix(request).expect("a request begins with its id");
    stream.send(&encoded(&Response { id, outcome: Outcome::Refused(refusal) }));
}

impl<S: Scenario> World<S> {
    /// Answers a hello. Returns the number of the connection if it is accepted.
    fn welcome(&mut self, host: Host, hello: &[u8], stream: &Rc<Stream>) -> Option<ClientId> {
        let client = self.new_client();
        self.node_note(host, || format!("has the hello of c{client}, from machine {}", stream.remote()));
        let life = self.life(host);
        let node = &mut life.process.node;
        if node.is_stopping() {
            stream.send(&encoded(&Reply::Refused(HelloRefusal::Stopping)));
            return None;
        }
        stream.send(&encoded(&Reply::Welcome(node.welcome(false))));
        let credentials = Credentials::new(Hello::parse(hello).unwrap().authentication);
        let remote = ([127, 2, 0, stream.remote() as u8], 0).into();
        node.client_connected(client, &Caller { remote, has_certificate: false, credentials });
        life.clients.insert(client, stream.clone());
        Some(client)
    }

    /// Returns whether the connection goes on.
    fn take_request(&mut self, host: Host, client: ClientId, stream: &Stream, mut request: Rc<[u8]>) -> bool {
        if self.is_faulty && below(1000) < self.plan.network.disturbed_in_1000 {
            if one_in(3) {
                count(LATE_ANSWERS);
                stream.stall(below(400 * MILLISECOND));
            } else if one_in(3) {
                count(LOST_REQUESTS);
                return false;
            } else {
                count(LOST_ANSWERS);
                stream.reset();
            }
        }
        if let Err(refusal) = S::intercept(self, stream.remote(), host, &mut request) {
            refuse(stream, &request, refusal);
        } else if !self.pass_request(host, client, request.clone()) {
            refuse(stream, &request, reason::unknown_operation());
        }
        true
    }

    /// Returns whether the node runs.
    fn pass_request(&mut self, host: Host, client: ClientId, request: Rc<[u8]>) -> bool {
        if self.machines[host].life.is_none() {
            return false;
        }
        self.node_note(host, || format!("← c{client} {}", shown_request(&request)));
        S::notice(self, host, Notice::Request(client, &request));
        self.arrives(host, Arrived::Request(client, request));
        true
    }

    /// Lets a request arrive at once, on a connection of its own. Only the scenario sees the answer.
    pub(crate) fn inject(&mut self, host: Host, request: Rc<[u8]>) -> ClientId {
        let client = self.new_client();
        self.pass_request(host, client, request);
        client
    }

    /// Injects a request of an operator.
    pub(crate) fn ask(&mut self, host: Host, deadline_ms: u32, operation: Operation<'_>) -> ClientId {
        self.inject(host, encoded(&Request { id: 1, deadline_ms, operation }).into())
    }

    /// The machine of a connected client; none for an injected request.
    pub(crate) fn machine_of_client(&mut self, host: Host, client: ClientId) -> Option<Host> {
        self.life(host).clients.get(&client).map(|stream| stream.remote())
    }

    pub(super) fn respond(&mut self, host: Host, client: ClientId, answer: &[u8]) {
        self.node_note(host, || format!("→ c{client} {}", shown_response(answer)));
        if let Some(stream) = self.life(host).clients.get(&client) {
            stream.send(answer);
        }
    }

    fn new_client(&mut self) -> ClientId {
        self.last_client += 1;
        self.last_client
    }
}
