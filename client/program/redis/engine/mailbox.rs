//! [`Mailbox`]: returns a finished job to the connection that waits for it.
//!
//! Nearly every command needs a mailbox. A channel would do, but it allocates several times and is made for threads.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::Job;

/// Carries one job back to its connection. All clones share the same content.
#[derive(Clone, Default)]
pub(super) struct Mailbox(Rc<Content>);

#[derive(Default)]
struct Content {
    job: Cell<Option<Job>>,
    waker: Cell<Option<Waker>>,
}

impl Mailbox {
    pub(super) fn put(self, job: Job) {
        self.0.job.set(Some(job));
        if let Some(waker) = self.0.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn take(self) -> impl Future<Output = Job> {
        poll_fn(move |cx| {
            self.0.waker.set(Some(cx.waker().clone()));
            self.0.job.take().map_or(Poll::Pending, Poll::Ready)
        })
    }
}
