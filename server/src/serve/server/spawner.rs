//! Starts tasks on the replica's executor.

use std::rc::{Rc, Weak};

use futures_lite::future::BoxedLocal;
use smol::{LocalExecutor, Task};

use crate::support::thread_group;

/// Starts tasks. A task that owned its executor would keep all tasks alive after a panic, with their
/// sockets and files.
#[derive(Clone)]
pub(super) struct Spawner(Weak<LocalExecutor<'static>>);

impl Spawner {
    pub(super) fn new(executor: &Rc<LocalExecutor<'static>>) -> Self {
        Self(Rc::downgrade(executor))
    }

    /// Tasks are boxed, so that the executor's code is compiled only once and not for each kind of task.
    pub(super) fn spawn<T: 'static>(&self, task: BoxedLocal<T>) -> Task<T> {
        self.0.upgrade().expect("the executor runs the caller").spawn(thread_group::reporting_task(task))
    }
}
