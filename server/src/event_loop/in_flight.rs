//! Counts the requests of one connection that are in flight, so that the node can stop reading at a limit.
//!
//! A request is in flight until its last answer. A watch is never in flight, because it may never end.

use std::cell::{Cell, RefCell};

use event_listener::Event as Signal;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::Response;

#[derive(Default)]
pub(super) struct InFlight {
    count: Cell<u32>,
    /// The ids of the requests that have begun a watch.
    watches: RefCell<Vec<u64>>,
    fallen: Signal,
}

impl InFlight {
    /// Call this before the node gets the request, because the node may answer at once.
    pub(super) fn received(&self, request: &Request<'_>) {
        match request.operation {
            Operation::Watch { .. } => return self.watches.borrow_mut().push(request.id),
            // A cancelled watch gets no last answer.
            Operation::Cancel { request: watch } => drop(self.end_watch(watch)),
            _ => {}
        }
        self.count.set(self.count.get() + 1);
    }

    pub(super) fn answered(&self, response: &Response<'_>) {
        if response.outcome.is_last() && !self.end_watch(response.id) {
            self.count.set(self.count.get().saturating_sub(1));
            self.fallen.notify(usize::MAX);
        }
    }

    pub(super) fn is_below(&self, limit: u32) -> bool {
        self.count.get() < limit
    }

    pub(super) async fn wait_until_below(&self, limit: u32) {
        // Only this thread counts, so no answer can come between the check and `listen`.
        while !self.is_below(limit) {
            self.fallen.listen().await;
        }
    }

    /// Returns whether `request` had begun a watch.
    fn end_watch(&self, request: u64) -> bool {
        let mut watches = self.watches.borrow_mut();
        let at = watches.iter().position(|watch| *watch == request);
        at.map(|at| watches.swap_remove(at)).is_some()
    }
}
