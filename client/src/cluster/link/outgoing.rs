//! [`Outgoing`]: makes a request of an operation, once the link has given it an id and a deadline.

use quorate_protocol::request::{Acks, Operation};
use quorate_protocol::{extension, frame};

/// An operation that a link can send.
pub(crate) trait Outgoing {
    /// Appends the request for this operation to `out`, as one frame.
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>);

    /// Whether this is a write that the server answers only when a given number of replicas hold it.
    fn waits_for_copies(&self) -> bool {
        false
    }
}

impl Outgoing for Operation<'_> {
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        // These are the fields of a `Request`, which has the same bytes, but would have to own the operation.
        frame::encode(&(id, deadline_ms, self), out);
    }

    fn waits_for_copies(&self) -> bool {
        matches!(self, Self::Write { options, .. } if options.acks != Acks::Quorum || options.progress)
    }
}

impl Outgoing for extension::Operation {
    fn encode(&self, id: u64, deadline_ms: u32, out: &mut Vec<u8>) {
        let mut request = extension::Request::new(self.clone());
        (request.id, request.deadline_ms) = (id, deadline_ms);
        frame::encode(&request, out);
    }
}
