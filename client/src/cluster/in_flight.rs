//! The open calls of a client: how many there are, the latest of their deadlines, and whether the client is
//! closed.
//!
//! An *operation* is work of several calls, such as an update. A closed client refuses new calls, but not those of
//! an operation that has begun.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::ptr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_lite::future;

use crate::cluster::changes::Changes;
use crate::cluster::deadline::{Deadline, within};
use crate::model::error::Error;
use crate::model::lock;
use crate::runtime::{self, Timer};

pub(crate) struct InFlight {
    state: Mutex<CallsState>,
    /// Wakes the tasks that wait for open calls to end. A call that ends wakes them only if the client is
    /// closed.
    call_ended: Changes,
}

struct CallsState {
    open_calls: u64,
    /// The latest deadline of all calls since the client was last idle, including those that have ended.
    latest_deadline: Instant,
    is_closed: bool,
    /// Whether the client has given up waiting for its open calls to end, so that closing it can finish.
    has_given_up: bool,
    /// Whether all calls are bulk work.
    is_bulk: bool,
}

/// An open call. It no longer counts as open once this value is dropped.
pub(crate) struct OpenCall<'a> {
    calls: &'a InFlight,
    pub(crate) deadline: Deadline,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.calls.state);
        state.open_calls -= 1;
        let is_closed = state.is_closed;
        drop(state);
        if is_closed {
            self.calls.call_ended.notify_all();
        }
    }
}

thread_local! {
    /// The client whose operation this thread is polling. Only a closed client reads it, so that calls need not
    /// carry a flag.
    static POLLED_CLIENT: Cell<*const InFlight> = const { Cell::new(ptr::null()) };
}

/// Gives [`POLLED_CLIENT`] its earlier value when it is dropped.
struct RestorePolledClient(*const InFlight);

impl Drop for RestorePolledClient {
    fn drop(&mut self) {
        POLLED_CLIENT.set(self.0);
    }
}

impl InFlight {
    pub(crate) fn new() -> Self {
        let state = CallsState {
            open_calls: 0,
            latest_deadline: runtime::now(),
            is_closed: false,
            has_given_up: false,
            is_bulk: false,
        };
        Self { state: Mutex::new(state), call_ended: Changes::default() }
    }

    /// Counts a call and starts its deadline. Fails if the client is closed, unless an operation makes the call.
    pub(crate) fn enter(&self, timeout: Duration) -> Result<OpenCall<'_>, Error> {
        let mut deadline = Deadline::after(timeout);
        let mut state = lock(&self.state);
        if self.refuses_calls(&state) {
            return Err(Error::Closed);
        }
        // A running maximum is enough to bound `drain`, and costs less than a set of all deadlines.
        if state.open_calls == 0 || state.latest_deadline < deadline.at {
            state.latest_deadline = deadline.at;
        }
        state.open_calls += 1;
        deadline.is_bulk = state.is_bulk;
        Ok(OpenCall { calls: self, deadline })
    }

    fn refuses_calls(&self, state: &CallsState) -> bool {
        state.is_closed && (state.has_given_up || !ptr::eq(POLLED_CLIENT.get(), self))
    }

    /// Runs a call that closing the client does not wait for, unless an operation makes it.
    pub(crate) async fn unless_closed<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let closed = async {
            self.wait_until(|state| self.refuses_calls(state)).await;
            Err(Error::Closed)
        };
        future::or(call, closed).await
    }

    /// Runs an operation, even if the client is being closed. It counts as an open call whose deadline is `timeout`
    /// after its last poll.
    pub(crate) async fn finish<T>(&self, timeout: Duration, operation: impl Future<Output = T>) -> T {
        let mut operation = pin!(operation);
        let mut open_call = None;
        poll_fn(|cx| {
            // The mark lasts for only one poll, because the thread runs other tasks in between.
            let _restore = RestorePolledClient(POLLED_CLIENT.replace(self));
            if open_call.is_none() {
                open_call = self.enter(timeout).ok();
            } else {
                // Ending a call would wake a `close` in the same task, which would poll this again.
                let mut state = lock(&self.state);
                state.latest_deadline = state.latest_deadline.max(Deadline::after(timeout).at);
            }
            operation.as_mut().poll(cx)
        })
        .await
    }

    pub(crate) fn begin_bulk_work(&self) {
        lock(&self.state).is_bulk = true;
    }

    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }

    /// Waits until the client is [closed](Self::close).
    pub(crate) async fn closed(&self) {
        self.wait_until(|state| state.is_closed).await;
    }

    /// Refuses further calls. Returns true if the client was not closed before: then the caller has to finish
    /// closing it.
    pub(crate) fn close(&self) -> bool {
        let was_closed = std::mem::replace(&mut lock(&self.state).is_closed, true);
        self.call_ended.notify_all();
        !was_closed
    }

    /// Waits until the client is [closed](Self::close) and the number of open calls has fallen to `target_count`.
    /// Also returns when [`give_up`](Self::give_up) was called.
    pub(crate) async fn wait_for_open_calls(&self, target_count: u64) {
        self.wait_until(|state| state.has_given_up || state.is_closed && state.open_calls == target_count)
            .await;
    }

    /// Like [`wait_for_open_calls`](Self::wait_for_open_calls), but ends `grace` after all deadlines: the application
    /// may have stopped polling the calls.
    pub(crate) async fn drain(&self, target_count: u64, grace: Duration) {
        let mut latest_deadline = runtime::now();
        // Operations move their deadlines while they go on.
        while within(Timer::at(latest_deadline + grace), self.wait_for_open_calls(target_count))
            .await
            .is_none()
            && latest_deadline < self.latest_deadline()
        {
            latest_deadline = self.latest_deadline();
        }
    }

    async fn wait_until(&self, condition: impl Fn(&CallsState) -> bool) {
        loop {
            // Listen before checking, so that no change in between is missed.
            let listener = self.call_ended.listen();
            if condition(&lock(&self.state)) {
                return;
            }
            listener.await;
        }
    }

    /// Returns the time by which all open calls have passed their deadlines.
    fn latest_deadline(&self) -> Instant {
        lock(&self.state).latest_deadline
    }

    /// Ends every wait in [`wait_for_open_calls`](Self::wait_for_open_calls), even if calls are still open.
    pub(crate) fn give_up(&self) {
        lock(&self.state).has_given_up = true;
        self.call_ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_latest_deadline_is_forgotten_when_nothing_is_open() {
        let calls = InFlight::new();
        let begin = |seconds| calls.enter(SECOND * seconds).unwrap();
        let long = begin(3600);
        let short = begin(2);
        let latest = long.deadline.at;
        drop(long);
        assert_eq!(calls.latest_deadline(), latest, "that may be the one that is open");
        drop(short);
        let first = begin(2);
        assert_eq!(calls.latest_deadline(), first.deadline.at);
        let long = begin(5);
        let _short = begin(1);
        assert_eq!(calls.latest_deadline(), long.deadline.at);
    }

    #[test]
    fn a_closed_client_takes_only_the_calls_of_its_own_operations_until_it_gives_up() {
        let calls = InFlight::new();
        let other = InFlight::new();
        let enters = async || calls.enter(SECOND).is_ok();
        calls.close();
        assert!(block_on(calls.finish(SECOND, enters())));
        assert!(!block_on(enters()) && !block_on(other.finish(SECOND, enters())));
        calls.give_up();
        assert!(!block_on(calls.finish(SECOND, enters())));
    }

    #[test]
    fn what_is_open_is_waited_for_and_nothing_new_is_taken() {
        let calls = InFlight::new();
        let is_down_to = |open_calls| block_on(poll_once(calls.wait_for_open_calls(open_calls))).is_some();
        let first = calls.enter(SECOND).unwrap();
        let second = calls.enter(SECOND).unwrap();
        drop(first);
        assert!(!is_down_to(1), "it is not closed");
        assert!(calls.close() && !calls.close());
        assert_eq!(calls.enter(SECOND).err(), Some(Error::Closed));
        assert!(is_down_to(1) && !is_down_to(0));
        drop(second);
        assert!(is_down_to(0));
    }
}
