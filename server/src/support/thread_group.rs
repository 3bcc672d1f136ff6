//! The threads and tasks of one node. A panic in any of them ends the node.
//!
//! After a panic, the node's state may be inconsistent, so the node must not go on. The program ends its process in a
//! panic hook. A library may install no hook, and smol discards the panic of a detached task. So each thread and task
//! of a node is wrapped, and reports to the [`ThreadGroup`] of the thread that has created it.

use std::any::Any;
use std::cell::RefCell;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use atomic_waker::AtomicWaker;

type Payload = Box<dyn Any + Send>;

thread_local! {
    /// The node for which this thread works.
    static CURRENT: RefCell<Option<Arc<ThreadGroup>>> = const { RefCell::new(None) };
}

/// What the threads of a node share. It is dropped when the last of them ends.
#[derive(Default)]
pub(crate) struct ThreadGroup {
    has_panicked: AtomicBool,
    first_panic: Mutex<Option<Payload>>,
    waiter: AtomicWaker,
    kept: Mutex<Vec<Box<dyn Send>>>,
}

impl ThreadGroup {
    /// Calls `run`, which must return soon after [a panic](Self::panicked). Then resumes that panic in
    /// this thread.
    pub(crate) fn run_in_new<T>(run: impl FnOnce(&Arc<Self>) -> T) -> T {
        let group = Arc::<Self>::default();
        let result = group.catch(|| run(&group));
        let first = group.first_panic().take();
        if let Some(payload) = first {
            panic::resume_unwind(payload);
        }
        result.expect("only a panic leaves no result")
    }

    /// Waits for a panic. Only one task may wait.
    pub(crate) async fn panicked(&self) {
        poll_fn(|context| {
            self.waiter.register(context.waker());
            if self.has_panicked.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Runs `work` on behalf of this node. `None` if it panics.
    fn catch<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> Option<T> {
        let outer = CURRENT.replace(Some(self.clone()));
        let result = panic::catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(outer);
        result.map_err(|payload| self.report(payload)).ok()
    }

    fn report(&self, payload: Payload) {
        self.first_panic().get_or_insert(payload);
        self.has_panicked.store(true, Ordering::Release);
        self.waiter.wake();
    }

    fn first_panic(&self) -> MutexGuard<'_, Option<Payload>> {
        self.first_panic.lock().expect("nothing panics while it holds this lock")
    }
}

/// Wraps work for another thread. Outside of a node, a panic takes its usual course.
pub(crate) fn reporting(work: impl FnOnce() + Send + 'static) -> impl FnOnce() + Send + 'static {
    let group = CURRENT.with_borrow(Clone::clone);
    move || match group {
        Some(group) => group.catch(work).unwrap_or_default(),
        None => work(),
    }
}

/// Wraps a task of this thread. After any panic of the node, the task makes no further step, so it cannot act on an
/// inconsistent state.
pub(crate) fn reporting_task<'a, T: 'a>(
    mut task: Pin<Box<dyn Future<Output = T> + 'a>>,
) -> impl Future<Output = T> + 'a {
    let group = CURRENT.with_borrow(Clone::clone);
    poll_fn(move |context| match &group {
        Some(group) if group.has_panicked.load(Ordering::Relaxed) => Poll::Pending,
        Some(group) => {
            panic::catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|payload| {
                group.report(payload);
                Poll::Pending
            })
        }
        None => task.as_mut().poll(context),
    })
}

/// Keeps `value` until all threads of this node have ended. Outside of a node, it is kept for ever.
pub(crate) fn keep_until_end(value: impl Send + 'static) {
    match CURRENT.with_borrow(Clone::clone) {
        Some(group) => {
            group.kept.lock().expect("nothing panics while it holds this lock").push(Box::new(value))
        }
        None => std::mem::forget(value),
    }
}

/// The text of a panic.
pub(crate) fn panic_message(payload: &Payload) -> &str {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::thread;

    use futures_lite::future;
    use smol::LocalExecutor;

    use super::*;

    fn panic_of(run: impl FnOnce(&Arc<ThreadGroup>)) -> String {
        panic_message(&panic::catch_unwind(AssertUnwindSafe(|| ThreadGroup::run_in_new(run))).unwrap_err())
            .to_owned()
    }

    #[test]
    fn a_panic_in_a_thread_of_a_thread_reaches_the_node() {
        let inner = || drop(thread::spawn(reporting(|| panic!("in entry {}", 7))));
        let text = panic_of(|group| {
            thread::spawn(reporting(inner));
            future::block_on(group.panicked());
        });
        assert_eq!(text, "in entry 7");
    }

    #[test]
    fn no_task_makes_a_step_after_a_detached_one_has_panicked() {
        let has_run = Cell::new(false);
        let text = panic_of(|group| {
            let executor = LocalExecutor::new();
            executor.spawn(reporting_task::<()>(Box::pin(async { panic!("in a task") }))).detach();
            executor.spawn(reporting_task(Box::pin(async { has_run.set(true) }))).detach();
            while executor.try_tick() {}
            future::block_on(group.panicked());
        });
        assert_eq!((text.as_str(), has_run.get()), ("in a task", false));
    }

    #[test]
    fn a_thread_belongs_to_no_node_after_its_node_has_ended() {
        assert_eq!(ThreadGroup::run_in_new(|_| 7), 7);
        assert!(thread::spawn(reporting(|| panic!("outside"))).join().is_err());
    }
}
