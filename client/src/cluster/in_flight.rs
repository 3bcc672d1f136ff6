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

use crate::cluster::changes::Changes;
use crate::cluster::deadline::{Deadline, within};
use crate::model::error::Error;
use crate::model::lock;
use crate::runtime::{self, Timer};

pub(crate) struct InFlight {
    state: Mutex<CallsState>,
    /// Wakes the tasks that wait for open calls to end. A call that ends wakes them only if the client is
    /// closed.
    ended: Changes,
}

struct CallsState {
    open: u64,
    /// The latest deadline of all calls since the client was last idle, including those that have ended.
    latest_deadline: Instant,
    is_closed: bool,
    /// Whether the client has given up waiting for its open calls to end, so that closing it can finish.
    is_over: bool,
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
        state.open -= 1;
        let is_closed = state.is_closed;
        drop(state);
        if is_closed {
            self.calls.ended.tell_all();
        }
    }
}

thread_local! {
    /// The client whose operation this thread is polling. Only a closed client looks at it, so that calls need not
    /// carry a flag.
    static OPERATING: Cell<*const InFlight> = const { Cell::new(ptr::null()) };
}

/// Gives [`OPERATING`] its earlier value when it is dropped.
struct Restore(*const InFlight);

impl Drop for Restore {
    fn drop(&mut self) {
        OPERATING.set(self.0);
    }
}

impl InFlight {
    pub(crate) fn new() -> Self {
        let state = CallsState {
            open: 0,
            latest_deadline: runtime::now(),
            is_closed: false,
            is_over: false,
            is_bulk: false,
        };
        Self { state: Mutex::new(state), ended: Changes::default() }
    }

    /// Counts a call and starts its deadline. Fails if the client is closed, unless an operation makes the call.
    pub(crate) fn enter(&self, deadline: Duration) -> Result<OpenCall<'_>, Error> {
        let mut deadline = Deadline::after(deadline);
        let mut state = lock(&self.state);
        if state.is_closed && (state.is_over || !ptr::eq(OPERATING.get(), self)) {
            return Err(Error::Closed);
        }
        if state.open == 0 || state.latest_deadline < deadline.at {
            state.latest_deadline = deadline.at;
        }
        state.open += 1;
        deadline.is_bulk = state.is_bulk;
        Ok(OpenCall { calls: self, deadline })
    }

    /// Runs an operation, even if the client is being closed. It counts as an open call whose deadline is `patience`
    /// after its last poll.
    pub(crate) async fn finish<T>(&self, patience: Duration, operation: impl Future<Output = T>) -> T {
        let (mut operation, mut open_call) = (pin!(operation), None);
        poll_fn(|cx| {
            let _restore = Restore(OPERATING.replace(self));
            if open_call.is_none() {
                open_call = self.enter(patience).ok();
            } else {
                // Ending a call would wake a `close` in the same task, which would poll this again.
                let mut state = lock(&self.state);
                state.latest_deadline = state.latest_deadline.max(Deadline::after(patience).at);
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
        self.until(|state| state.is_closed).await;
    }

    /// Refuses further calls. Returns true if the client was not closed before: then the caller has to finish
    /// closing it.
    pub(crate) fn close(&self) -> bool {
        let was_closed = std::mem::replace(&mut lock(&self.state).is_closed, true);
        self.ended.tell_all();
        !was_closed
    }

    /// Waits until the client is [closed](Self::close) and the number of open calls has fallen to `calls`.
    /// Also returns when [`give_up`](Self::give_up) was called.
    pub(crate) async fn down_to(&self, calls: u64) {
        self.until(|state| state.is_over || state.is_closed && state.open == calls).await;
    }

    /// Like [`down_to`](Self::down_to), but ends `grace` after all deadlines: the application may have stopped
    /// polling the calls.
    pub(crate) async fn drain(&self, calls: u64, grace: Duration) {
        let mut latest = runtime::now();
        // Operations move their deadlines while they go on.
        while within(Timer::at(latest + grace), self.down_to(calls)).await.is_none()
            && latest < self.latest_deadline()
        {
            latest = self.latest_deadline();
        }
    }

    async fn until(&self, holds: impl Fn(&CallsState) -> bool) {
        loop {
            let listener = self.ended.listen();
            if holds(&lock(&self.state)) {
                return;
            }
            listener.await;
        }
    }

    /// Returns the time by which all open calls have passed their deadlines.
    fn latest_deadline(&self) -> Instant {
        lock(&self.state).latest_deadline
    }

    /// Ends every wait in [`down_to`](Self::down_to), even if calls are still open.
    pub(crate) fn give_up(&self) {
        lock(&self.state).is_over = true;
        self.ended.tell_all();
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
        let (long, short) = (begin(3600), begin(2));
        let latest = long.deadline.at;
        drop(long);
        assert_eq!(calls.latest_deadline(), latest, "that may be the one that is open");
        drop(short);
        let first = begin(2);
        assert_eq!(calls.latest_deadline(), first.deadline.at);
        let (long, _short) = (begin(5), begin(1));
        assert_eq!(calls.latest_deadline(), long.deadline.at);
    }

    #[test]
    fn a_closed_client_takes_only_the_calls_of_its_own_operations_until_it_gives_up() {
        let (calls, other) = (InFlight::new(), InFlight::new());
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
        let is_down_to = |open| block_on(poll_once(calls.down_to(open))).is_some();
        let [first, second] = [(); 2].map(|()| calls.enter(SECOND).unwrap());
        drop(first);
        assert!(!is_down_to(1), "it is not closed");
        assert!(calls.close() && !calls.close());
        assert_eq!(calls.enter(SECOND).err(), Some(Error::Closed));
        assert!(is_down_to(1) && !is_down_to(0));
        drop(second);
        assert!(is_down_to(0));
    }
}
