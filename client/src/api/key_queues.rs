//! [`KeyQueues`]: the updates of one key by one client run one after the other, in the order in which they began.
//!
//! In a race, all but one would lose each round, and some would lose until their deadline. The queues only save work:
//! the condition of its write keeps an update right, also if it runs out of turn.
//!
//! The waiters for a lock take turns in the same way. `T` is what one tells the next about the key.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::cluster::deadline::within;
use crate::model::lock;
use crate::runtime::Timer;

/// A queue for each key that is being updated.
#[derive(Default)]
pub(super) struct KeyQueues<T>(Mutex<BTreeMap<Vec<u8>, Queue<T>>>);

#[derive(Default)]
struct Queue<T> {
    /// The updates that have not ended, by their tickets.
    open: BTreeMap<u64, Option<Waker>>,
    last_ticket: u64,
    /// The updates up to this ticket may run.
    called: u64,
    /// When the last successful read or write was sent, and what the key held after it.
    known: Option<(Instant, T)>,
    /// How long the last two writes have taken.
    write_times: [Duration; 2],
}

impl<T> Queue<T> {
    fn call_next(&mut self) -> Option<Waker> {
        self.called = self.open.range(self.called + 1..).next().map_or(self.last_ticket + 1, |next| *next.0);
        self.open.get_mut(&self.called)?.take()
    }
}

/// An update's place in its queue. Dropping the ticket lets the next update run.
pub(super) struct Ticket<'a, T> {
    queues: &'a KeyQueues<T>,
    key: &'a [u8],
    number: u64,
}

impl<T: Default> KeyQueues<T> {
    pub(super) fn join<'a>(&'a self, key: &'a [u8]) -> Ticket<'a, T> {
        let mut queues = lock(&self.0);
        let queue = queues.entry(key.to_vec()).or_insert_with(|| Queue { called: 1, ..Queue::default() });
        queue.last_ticket += 1;
        queue.open.insert(queue.last_ticket, None);
        Ticket { queues: self, key, number: queue.last_ticket }
    }
}

impl<T: Clone> Ticket<'_, T> {
    fn queue<R>(&self, work: impl FnOnce(&mut Queue<T>) -> R) -> R {
        work(lock(&self.queues.0).get_mut(self.key).expect("a queue lasts as long as its tickets"))
    }

    /// Waits at most `patience`, and says whether this update may run. If the queue has stood still for all that
    /// time, it may: the application may have stopped polling the updates before it.
    pub(super) async fn wait(&self, patience: Duration) -> bool {
        let before = self.queue(|queue| queue.called);
        let turn = poll_fn(|cx| {
            self.queue(|queue| {
                queue.open.insert(self.number, Some(cx.waker().clone()));
                if queue.called >= self.number { Poll::Ready(()) } else { Poll::Pending }
            })
        });
        within(Timer::after(patience), turn).await.is_some() || self.skip_stalled_updates(before)
    }

    /// Lets this update and all earlier ones run, if the queue is still at ticket `stalled`.
    fn skip_stalled_updates(&self, stalled: u64) -> bool {
        let earlier = self.queue(|queue| {
            (queue.called == stalled).then(|| {
                queue.called = self.number;
                Vec::from_iter(queue.open.range_mut(..self.number).filter_map(|(_, waker)| waker.take()))
            })
        });
        earlier.map(|wakers| wakers.into_iter().for_each(Waker::wake)).is_some()
    }

    /// What the key has held at some moment after `began`, if an earlier update knows that. So it is as good as a
    /// linearizable read.
    pub(super) fn known_since(&self, began: Instant) -> Option<T> {
        self.queue(|queue| queue.known.clone()).filter(|(sent, _)| *sent > began).map(|(_, value)| value)
    }

    /// How long a write is likely to take. A single stall does not count.
    pub(super) fn write_time(&self) -> Duration {
        self.queue(|queue| queue.write_times[0].min(queue.write_times[1]))
    }

    pub(super) fn note_write_time(&self, time: Duration) {
        self.queue(|queue| queue.write_times = [queue.write_times[1], time]);
    }

    /// Tells later updates what this one has read or written. Those that change nothing, or have no time left, then
    /// end without a round trip, and do not hold up the rest.
    pub(super) fn share_known_value(&self, sent: Instant, value: T) {
        self.queue(|queue| queue.known = Some((sent, value)));
    }
}

impl<T> Drop for Ticket<'_, T> {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues.0);
        let Some(queue) = queues.get_mut(self.key) else { return };
        queue.open.remove(&self.number);
        if queue.open.is_empty() {
            queues.remove(self.key);
        } else if queue.called == self.number
            && let Some(next) = queue.call_next()
        {
            drop(queues);
            next.wake();
        }
    }
}
