//! The queue in which other threads leave their reports for the event loop.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{self, Poll};

use atomic_waker::AtomicWaker;

use crate::node::Event;

/// The queue in which other threads leave their reports, and the means to wake the loop.
#[derive(Default)]
pub(crate) struct Inbox {
    reports: Mutex<Vec<Event<'static>>>,
    is_awake: AtomicBool,
    /// Wakes the task that takes the reports. A waker with a lock would be slower: the woken task could start
    /// at once on the same core, and would have to sleep again until the lock is released.
    iterations: AtomicWaker,
}

impl task::Wake for Inbox {
    fn wake(self: Arc<Self>) {
        Inbox::wake(&self);
    }
}

impl Inbox {
    pub(crate) fn push(&self, report: Event<'static>) {
        self.reports.lock().expect("no thread panics while it holds the lock").push(report);
        self.wake();
    }

    /// Schedules an iteration of the event loop. It runs after the tasks that are ready now.
    pub(super) fn wake(&self) {
        if !self.is_awake.swap(true, Ordering::AcqRel) {
            self.iterations.wake();
        }
    }

    /// Waits for a call of [`wake`](Self::wake). Returns at once if there was one since the last wait.
    pub(super) async fn woken(&self) {
        poll_fn(|context| {
            self.iterations.register(context.waker());
            if self.is_awake.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    pub(super) fn take(&self, into: &mut Vec<Event<'static>>) {
        std::mem::swap(into, &mut self.reports.lock().expect("no thread panics while it holds the lock"));
    }
}
