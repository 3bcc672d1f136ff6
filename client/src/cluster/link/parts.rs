//! [`Parts`]: a request with several answers, such as a watch.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use super::slots::Part;
use super::{AnswerMode, Link, Outgoing};
use crate::cluster::deadline::Deadline;
use crate::model::error::Error;
use crate::model::lock;
use crate::model::reply::Answer;

/// An open call that gets several answers. Dropping it gives up the call.
pub(crate) struct Parts {
    link: Arc<Link>,
    pub(super) id: u64,
}

impl Link {
    /// Whether the server accepts another watch of this client.
    pub(crate) fn accepts_watch(&self) -> bool {
        lock(&self.state).accepts_watch()
    }

    /// Sends a request that gets several answers. Fails with [`Error::TooManyWatches`] if the server accepts
    /// no further watch.
    pub(crate) async fn open(
        self: &Arc<Self>,
        operation: &impl Outgoing,
        deadline: Deadline,
        answer_mode: AnswerMode,
    ) -> Result<Result<Parts, Answer>, Error> {
        Ok(self.begin(operation, deadline, answer_mode).await?.map(|id| Parts { link: self.clone(), id }))
    }
}

impl Parts {
    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// Until when a watch waits for its first answer.
    pub(crate) fn wait_deadline(&self, deadline: Deadline) -> Instant {
        lock(&self.link.state).wait_deadline(&self.link.settings, deadline)
    }

    /// Returns what a watch was still waiting for when its deadline passed without a first answer.
    pub(crate) fn timeout_answer(&self) -> Answer {
        let state = lock(&self.link.state);
        if !state.is_open {
            Answer::Unconnected(state.down_reason.clone())
        } else if state.slots.is_waiting(self.id) {
            Answer::Full
        } else {
            Answer::LateSent { silent: state.slots.is_silent(self.id, state.receive_count) }
        }
    }

    /// Returns the next answer. Must not be called after the last one.
    pub(crate) async fn next(&mut self) -> Part {
        poll_fn(|cx| {
            let mut state = lock(&self.link.state);
            if let Some(part) = state.slots.take_part(self.id) {
                return Poll::Ready(part);
            }
            let old_waker = state.slots.set_waker(self.id, cx.waker());
            // The old waker may own a task whose calls need this lock when they are dropped.
            drop(state);
            drop(old_waker);
            Poll::Pending
        })
        .await
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        self.link.give_up(lock(&self.link.state), self.id);
    }
}
