//! Answers the requests whose operations are [extensions](quorate_protocol::extension), or unknown.

use quorate_protocol::extension::{self, Operation};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{frame, parse, parse_prefix};

use super::EventLoop;
use super::effects::ClientLink;
use crate::node::ClientId;
use crate::replica::Time;

/// Answers a request that is no [`Request`](quorate_protocol::request::Request). `body` is its frame's body.
/// The answer is sent at once, so the request is never in flight.
pub(super) fn answer(event_loop: &EventLoop, now: Time, client: ClientId, link: &ClientLink, body: &[u8]) {
    let id = parse_prefix(body).unwrap_or(0); // The id is a request's first field.
    let mut node = event_loop.node.borrow_mut();
    let outcome = match parse(body).map(|request: extension::Request| request.operation) {
        Ok(Operation::Health) => node.health_for(now, client).map(extension::Outcome::Health),
        _ => Err(Refusal::Unsupported(
            "it does not know this operation, or a value in the request is out of range".into(),
        )),
    };
    link.stream.push(|out| match outcome {
        Ok(outcome) => frame::encode(&extension::Response::new(id, outcome), out),
        Err(refusal) => frame::encode(&Response { id, outcome: Outcome::Refused(refusal) }, out),
    });
    link.stream.flush(now);
}
