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
pub(crate) struct Changes(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    next: u64,
    /// The tasks that wait, longest wait first. A task has no waker until its [`ChangeListener`] is polled.
    tasks: BTreeMap<u64, Option<Waker>>,
}

impl Changes {
    /// Returns a future that ends when it is told of a change. Changes before this call do not count.
    pub(crate) fn listen(&self) -> ChangeListener<'_> {
        let mut waiting = lock(&self.0);
        let id = waiting.next;
        waiting.next += 1;
        waiting.tasks.insert(id, None);
        ChangeListener { changes: self, id, has_heard: false }
    }

    /// Wakes the task that has waited longest. Returns false if no task waits.
    pub(crate) fn tell_one(&self) -> bool {
        let told = lock(&self.0).tasks.pop_first();
        let is_there = told.is_some();
        told.and_then(|(_, waker)| waker).into_iter().for_each(Waker::wake);
        is_there
    }

    pub(crate) fn tell_all(&self) {
        let told = std::mem::take(&mut lock(&self.0).tasks);
        told.into_values().flatten().for_each(Waker::wake);
    }
}

/// A future that ends when it is told of a change. If it is told but then dropped without being polled,
/// another task is told instead.
pub(crate) struct ChangeListener<'a> {
    changes: &'a Changes,
    id: u64,
    has_heard: bool,
}

impl Future for ChangeListener<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (changes, waker) = (self.changes, cx.waker().clone());
        let replaced = lock(&changes.0).tasks.get_mut(&self.id).map(|present| present.replace(waker));
        self.has_heard = replaced.is_none();
        if self.has_heard { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for ChangeListener<'_> {
    fn drop(&mut self) {
        if self.has_heard {
            return;
        }
        let left = lock(&self.changes.0).tasks.remove(&self.id);
        if left.is_none() {
            self.changes.tell_one();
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
        changes.tell_one();
        assert_eq!(block_on(poll_once(&mut second)), None);
        drop(first);
        assert_eq!(block_on(poll_once(&mut second)), Some(()));
        drop(second);
        assert_eq!(block_on(poll_once(&mut third)), None, "only one was told");
        changes.tell_all();
        assert_eq!(block_on(poll_once(&mut third)), Some(()));
        assert!(lock(&changes.0).tasks.is_empty());
    }
}
