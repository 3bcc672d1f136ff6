//! The two kinds of requests that a link can send.

use quorate_protocol::request::{Operation, Request};
use quorate_protocol::{extension, frame};

/// A request of either kind.
pub(crate) trait Outgoing {
    /// Appends the request to `out` as one frame, with this id and deadline.
    fn encode(&mut self, id: u64, deadline_ms: u32, out: &mut Vec<u8>);

    /// The request's operation; none if it is an extension.
    fn operation(&self) -> Option<&Operation<'_>> {
        None
    }
}

impl Outgoing for Request<'_> {
    fn encode(&mut self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        (self.id, self.deadline_ms) = (id, deadline_ms);
        frame::encode(self, out);
    }

    fn operation(&self) -> Option<&Operation<'_>> {
        Some(&self.operation)
    }
}

impl Outgoing for extension::Request {
    fn encode(&mut self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        (self.id, self.deadline_ms) = (id, deadline_ms);
        frame::encode(self, out);
    }
}
