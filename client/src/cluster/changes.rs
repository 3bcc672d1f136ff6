//! [`Changes`]: lets tasks wait for a change that other tasks or threads make.
//!
//! No waker is woken or dropped while the lock is held, because that could deadlock. An executor may run a
//! task as soon as it is woken, or drop the task with its last waker. In both cases the task may take the
//! same lock.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use crate::model::lock;

/// Tells waiting tasks that something has changed, so that they check again what they wait for.
#[derive(Default)]
pub(crate) struct Changes(Mutex<Listeners>);

#[derive(Default)]
struct Listeners {
    next_id: u64,
    /// The tasks that wait, longest wait first. A task has no waker until its [`ChangeListener`] is polled.
    tasks: BTreeMap<u64, Option<Waker>>,
}

impl Changes {
    /// Returns a future that ends when it is notified of a change. Changes before this call do not count.
    pub(crate) fn listen(&self) -> ChangeListener<'_> {
        let mut listeners = lock(&self.0);
        let id = listeners.next_id;
        listeners.next_id += 1;
        listeners.tasks.insert(id, None);
        ChangeListener { changes: self, id, has_completed: false }
    }

    /// Wakes the task that has waited longest. Returns false if no task waits.
    pub(crate) fn notify_one(&self) -> bool {
        let oldest = lock(&self.0).tasks.pop_first();
        let has_listener = oldest.is_some();
        oldest.and_then(|(_, waker)| waker).into_iter().for_each(Waker::wake);
        has_listener
    }

    pub(crate) fn notify_all(&self) {
        let tasks = std::mem::take(&mut lock(&self.0).tasks);
        tasks.into_values().flatten().for_each(Waker::wake);
    }
}

/// A future that ends when it is notified of a change. If it is notified but then dropped without being polled,
/// another task is notified instead.
pub(crate) struct ChangeListener<'a> {
    changes: &'a Changes,
    id: u64,
    has_completed: bool,
}

impl Future for ChangeListener<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let changes = self.changes;
        let waker = cx.waker().clone();
        let old_waker = lock(&changes.0).tasks.get_mut(&self.id).map(|current| current.replace(waker));
        // A notification removes the listener's entry, so a missing entry is the signal.
        self.has_completed = old_waker.is_none();
        if self.has_completed { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for ChangeListener<'_> {
    fn drop(&mut self) {
        if self.has_completed {
            return;
        }
        let entry = lock(&self.changes.0).tasks.remove(&self.id);
        // This listener was notified, but never acted on that. Another one must, or the wake-up would be lost.
        if entry.is_none() {
            self.changes.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn who_is_told_and_does_not_hear_it_leaves_that_to_the_next() {
        let changes = Changes::default();
        let [first, mut second, mut third] = [(); 3].map(|()| changes.listen());
        changes.notify_one();
        assert_eq!(block_on(poll_once(&mut second)), None);
        drop(first);
        assert_eq!(block_on(poll_once(&mut second)), Some(()));
        drop(second);
        assert_eq!(block_on(poll_once(&mut third)), None, "only one was told");
        changes.notify_all();
        assert_eq!(block_on(poll_once(&mut third)), Some(()));
        assert!(lock(&changes.0).tasks.is_empty());
    }
}
