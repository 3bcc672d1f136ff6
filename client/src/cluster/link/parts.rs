//! [`Parts`]: a request with several answers, such as a watch.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use quorate_protocol::limits;

use super::slots::Part;
use super::{Answers, Link, Outgoing};
use crate::cluster::deadline::Deadline;
use crate::model::error::Error;
use crate::model::lock;
use crate::model::reply::Answer;

/// An open call that gets several answers. Dropping it gives up the call.
pub(crate) struct Parts {
    link: Arc<Link>,
    pub(super) id: u64,
    is_watch: bool,
}

impl Link {
    /// Whether the server accepts another watch of this client.
    pub(crate) fn takes_watch(&self) -> bool {
        lock(&self.state).watches < limits::WATCHES_MAX
    }

    /// Sends a request that gets several answers. Fails with [`Error::TooManyWatches`] if the server accepts
    /// no further watch.
    pub(crate) async fn open(
        self: &Arc<Self>,
        operation: &impl Outgoing,
        deadline: Deadline,
        answers: Answers,
    ) -> Result<Result<Parts, Answer>, Error> {
        let begun = match self.begin(operation, deadline, answers, false) {
            Ok(open) => Ok(open),
            Err(error) => self.begin_later(error, operation, deadline, answers).await?,
        };
        Ok(begun.map(|open| {
            let id = open.id;
            std::mem::forget(open); // `Parts` frees the slot instead.
            Parts { link: self.clone(), id, is_watch: answers == Answers::Watch }
        }))
    }
}

impl Parts {
    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// Returns what a watch was still waiting for when its deadline passed without a first answer.
    pub(crate) fn out_of_time(&self) -> Answer {
        let state = lock(&self.link.state);
        if !state.is_open {
            Answer::Unconnected(state.down_reason.clone())
        } else if state.slots.is_waiting(self.id) {
            Answer::Full
        } else {
            Answer::LateSent { silent: state.slots.is_silent(self.id, state.heard) }
        }
    }

    /// Returns the next answer. Must not be called after the last one.
    pub(crate) async fn next(&mut self) -> Part {
        poll_fn(|cx| {
            let mut state = lock(&self.link.state);
            if let Some(part) = state.slots.take_part(self.id) {
                return Poll::Ready(part);
            }
            let replaced = state.slots.wake_by(self.id, cx.waker());
            drop(state);
            drop(replaced);
            Poll::Pending
        })
        .await
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        let mut state = lock(&self.link.state);
        state.watches -= usize::from(self.is_watch);
        self.link.give_up(state, self.id);
    }
}
