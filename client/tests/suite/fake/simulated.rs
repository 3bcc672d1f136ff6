//! Fake servers on virtual time, for tests in which a timeout matters.

#[path = "../../../src/runtime/simulation.rs"]
mod simulation;

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::runtime::{Boxed, Runtime, Socket, Timer, replace};
use quorate_protocol::handshake::{Reply, Welcome};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{frame, parse};
use simulation::Endpoint;
pub(crate) use simulation::Simulation;

use super::{
    asks_for_map, asks_for_staleness, extension_id, node, node_address, node_at, unsupported, value, welcome,
    written,
};

/// The timeout of a call that a test lets time out.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// No simulated server listens here.
pub(crate) const OUT_OF_REACH: &str = "127.0.0.1:9";

#[derive(Default)]
pub(crate) struct Server {
    port: Cell<u16>,
    connections: Cell<usize>,
    closed: Cell<usize>,
    requests: RefCell<Vec<Vec<u8>>>,
}

impl Server {
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.get())
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.get()
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.connections.get() - self.closed.get()
    }

    /// Counts the matching requests that the server has read.
    pub(crate) fn count(&self, matches: impl Fn(&Operation<'_>) -> bool) -> usize {
        self.deadlines_ms(matches).len()
    }

    pub(crate) fn deadlines_ms(&self, matches: impl Fn(&Operation<'_>) -> bool) -> Vec<u32> {
        let bodies = self.requests.borrow();
        let requests = bodies.iter().filter_map(|body| parse::<Request<'_>>(body).ok());
        requests.filter(|request| matches(&request.operation)).map(|request| request.deadline_ms).collect()
    }
}

pub(crate) fn is_write(operation: &Operation<'_>) -> bool {
    matches!(operation, Operation::Write { .. })
}

/// Whether this is a test's read of the key `a`. The client's probes read another key.
pub(crate) fn is_read(operation: &Operation<'_>) -> bool {
    matches!(operation, Operation::Get { key: b"a", .. })
}

/// Lets each read and each write succeed.
pub(crate) fn success(request: &Request<'_>) -> Option<Outcome<'static>> {
    Some(if matches!(request.operation, Operation::Get { .. }) { value(7, b"v") } else { written(7) })
}

impl Simulation {
    pub(crate) fn sleep(&self, time: Duration) {
        self.run(Timer::after(time));
    }

    /// Starts a server that runs `script` for each connection, and then closes that.
    pub(crate) fn script(&'static self, script: impl AsyncFn(Connection) + 'static) -> Rc<Server> {
        let server = Rc::new(Server::default());
        let shared = server.clone();
        let address = self.listen(async move |endpoint| {
            let number = shared.connections.replace(shared.connections.get() + 1);
            script(Connection { number, endpoint, server: shared.clone() }).await;
            shared.closed.set(shared.closed.get() + 1);
        });
        server.port.set(address.port());
        server
    }

    /// Starts a server that [serves](Connection::serve) each connection.
    pub(crate) fn serve(
        &'static self,
        answer: impl Fn(&Request<'_>) -> Option<Outcome<'static>> + 'static,
    ) -> Rc<Server> {
        self.script(async move |connection| connection.welcome().await.serve(&answer).await)
    }

    pub(crate) fn always(&'static self, refusal: Refusal) -> Rc<Server> {
        self.serve(move |_| Some(Outcome::Refused(refusal.clone())))
    }

    /// Starts a server that answers only pings.
    pub(crate) fn busy(&'static self) -> Rc<Server> {
        self.serve(|_| None)
    }

    /// Starts a server that does not even answer the handshake.
    pub(crate) fn silent(&'static self) -> Rc<Server> {
        self.script(async |_connection| pending().await)
    }
}

pub(crate) struct Connection {
    /// How many connections the server has accepted before this one.
    pub(crate) number: usize,
    pub(crate) endpoint: Endpoint,
    server: Rc<Server>,
}

impl Connection {
    pub(crate) async fn welcome(&self) -> &Self {
        self.welcome_with_in_flight_max((1 << 16) - 1).await
    }

    /// Names this limit on the client's calls in flight. One more slot is for the client's liveness pings.
    pub(crate) async fn welcome_with_in_flight_max(&self, calls: u32) -> &Self {
        let _hello = self.frame().await;
        self.endpoint.send(&Reply::Welcome(welcome(node_at(self.server.port.get()), calls + 1)));
        self
    }

    pub(crate) async fn welcome_as_leader(&self) {
        let _hello = self.frame().await;
        let own = node_address(&self.server.address());
        self.endpoint
            .send(&Reply::Welcome(Welcome { leader: Some(own.clone()), ..welcome(own.node, 1 << 16) }));
    }

    /// Welcomes the client as one of the nodes behind a load balancer. Node 9 leads, at an address that refuses.
    pub(crate) async fn welcome_as(&self, id: u8) -> &Self {
        self.welcome_naming(id, OUT_OF_REACH).await
    }

    /// Welcomes the client as a node that knows the leader at this address.
    pub(crate) async fn welcome_naming(&self, id: u8, leader: &str) -> &Self {
        let _hello = self.frame().await;
        let leader = Some(node_address(leader));
        self.endpoint.send(&Reply::Welcome(Welcome { leader, ..welcome(node(id), 1 << 16) }));
        self
    }

    /// Answers until the client is gone. A request for which `answer` returns none stays open.
    pub(crate) async fn serve(&self, answer: impl Fn(&Request<'_>) -> Option<Outcome<'static>>) {
        while let Some(body) = self.request().await {
            match parse::<Request<'_>>(&body) {
                Ok(request) => {
                    answer(&request).into_iter().for_each(|outcome| self.answer(request.id, outcome))
                }
                Err(_) => self.answer(extension_id(&body), unsupported()),
            }
        }
    }

    /// Answers the next request, whatever it is.
    pub(crate) async fn answer_next(&self, outcome: Outcome<'_>) {
        if let Some(body) = self.request().await {
            self.answer(quorate_protocol::parse_prefix(&body).unwrap(), outcome);
        }
    }

    pub(crate) fn answer(&self, id: u64, outcome: Outcome<'_>) {
        self.endpoint.send(&Response { id, outcome });
    }

    /// Returns the next request; none if the client is gone. Answers pings, cancellations and routine questions.
    pub(crate) async fn request(&self) -> Option<Vec<u8>> {
        loop {
            let body = self.frame().await?;
            self.server.requests.borrow_mut().push(body.clone());
            match parse(&body) {
                Ok(Request { id, operation: Operation::Ping | Operation::Cancel { .. }, .. }) => {
                    self.answer(id, Outcome::Pong)
                }
                _ if asks_for_map(&body) || asks_for_staleness(&body) => {
                    self.answer(extension_id(&body), unsupported())
                }
                _ => return Some(body),
            }
        }
    }

    /// Answers nothing more, not even pings.
    pub(crate) async fn hang(&self) {
        while self.frame().await.is_some() {}
    }

    pub(crate) async fn frame(&self) -> Option<Vec<u8>> {
        let header = self.endpoint.receive(frame::HEADER_BYTES).await?;
        self.endpoint.receive(u32::from_le_bytes(*header.first_chunk().unwrap()) as usize).await
    }
}
