//! The request to stop a node, and the deadlines for what the node does until it has stopped.
//!
//! A stop request usually wakes the event loop like any other event. While the loop waits for a disk, it
//! receives no events. So the code that waits for the disk looks for a stop request at intervals.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::node::NodeSettings;

/// How long a stopping node waits until the writes in its log are committed and answered.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping node waits for its disk, unless the node's own `disk_timeout` is shorter.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Longest time from the request to stop until the node has stopped, whatever a disk or another replica does.
const STOPPED_WITHIN: Duration = DRAIN_TIMEOUT.saturating_add(STOP_TIMEOUT);

/// A node must stop in less than 10 s, because `docker stop` kills its container after that time.
const _: () = assert!(STOPPED_WITHIN.as_secs() < 10);

/// How long a stopping node waits for its disk.
pub(crate) fn stop_timeout(settings: &NodeSettings) -> Duration {
    STOP_TIMEOUT.min(settings.disk_timeout)
}

/// The request to stop this node. It may come at any time, or never.
pub(crate) struct StopRequest {
    request: RefCell<Pin<Box<dyn Future<Output = ()>>>>,
    /// Wakes the task that waits for the request.
    waker: RefCell<Waker>,
    came: Cell<Option<Instant>>,
}

impl StopRequest {
    /// Creates a request that comes when the future `request` is ready.
    pub(crate) fn new(request: impl Future<Output = ()> + 'static) -> Rc<Self> {
        Rc::new(Self {
            request: RefCell::new(Box::pin(request)),
            waker: RefCell::new(Waker::noop().clone()),
            came: Cell::new(None),
        })
    }

    /// Waits until the request has come. Only one task may wait.
    pub(crate) async fn wait(&self) {
        poll_fn(|context| {
            self.waker.borrow_mut().clone_from(context.waker());
            if self.has_come() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Whether the request has come.
    pub(crate) fn has_come(&self) -> bool {
        if self.came.get().is_none() {
            // One task waits for the request, but other code calls this function, too. So the future is
            // always polled with the waiting task's waker, and the request still wakes that task.
            let waker = self.waker.borrow().clone();
            if self.request.borrow_mut().as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                self.came.set(Some(Instant::now()));
                waker.wake();
            }
        }
        self.came.get().is_some()
    }

    /// When the node must have stopped; `None` until the request to stop has come.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.has_come();
        self.came.get().map(|came| came + STOPPED_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future;
    use smol::channel;

    use super::*;

    #[test]
    fn a_request_that_is_seen_while_the_loop_waits_still_wakes_who_waits_for_it() {
        let (request, requested) = channel::bounded::<()>(1);
        let stop = StopRequest::new(async move {
            // The test only closes the channel, and sends nothing.
            let _ = requested.recv().await;
        });
        let executor = smol::LocalExecutor::new();
        let waiting = executor.spawn({
            let stop = stop.clone();
            async move { stop.wait().await }
        });
        smol::block_on(executor.run(future::yield_now()));
        assert_eq!(stop.deadline(), None);
        request.close();
        assert!(stop.deadline().is_some());
        smol::block_on(executor.run(waiting));
    }

    #[test]
    fn a_node_stops_before_docker_stop_would_kill_it() {
        let stop = StopRequest::new(future::ready(()));
        let deadline = stop.deadline().expect("the request has come");
        assert!(deadline < Instant::now() + Duration::from_secs(10));
    }
}
