//! Counts the requests of one connection that are in flight, so that the node can stop reading at a limit.
//!
//! A request is in flight until its last answer. A watch is never in flight, because it may never end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::node::{Operation, Request};

#[derive(Default)]
pub(super) struct InFlight {
    count: Cell<u32>,
    /// The ids of the requests that have begun a watch, and how many have each id. The node refuses a second watch with
    /// the same id.
    watches: RefCell<BTreeMap<u64, u32>>,
    /// The connection's task, while it waits for the count to fall.
    waiting: Cell<Option<Waker>>,
}

impl InFlight {
    /// Counts a new request. Call this before the node gets the request, because the node may answer at once.
    pub(super) fn received(&self, request: &Request<'_>) {
        match request.operation {
            Operation::Watch { .. } => return self.begin_watch(request.id),
            // A cancelled watch gets no last answer.
            Operation::Cancel { request: watch } => drop(self.end_watch(watch)),
            _ => {}
        }
        self.count.set(self.count.get() + 1);
    }

    /// Stops counting a request. Call this when its last answer is queued.
    pub(super) fn answered(&self, request: u64) {
        if !self.end_watch(request) {
            self.count.set(self.count.get().saturating_sub(1));
            self.waiting.take().into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn is_below(&self, limit: u32) -> bool {
        self.count.get() < limit
    }

    pub(super) async fn wait_until_below(&self, limit: u32) {
        poll_fn(|context| {
            if self.is_below(limit) {
                return Poll::Ready(());
            }
            self.waiting.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    fn begin_watch(&self, request: u64) {
        *self.watches.borrow_mut().entry(request).or_default() += 1;
    }

    /// Returns whether `request` had begun a watch.
    fn end_watch(&self, request: u64) -> bool {
        let mut watches = self.watches.borrow_mut();
        let Some(count) = watches.remove(&request) else { return false };
        if count > 1 {
            watches.insert(request, count - 1);
        }
        true
    }
}
