//! Runs futures in simulated time, in the order in which they are woken.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::future;

use super::network::Host;
use super::seed::{Moment, advance_to, now};

/// After this many polls at one moment, some task spins.
const POLLS_MAX: u32 = 1_000_000;

#[derive(Default)]
struct Executor {
    /// What is scheduled, by its time and then in the order of scheduling.
    due: BTreeMap<(Moment, u64), Box<dyn FnOnce()>>,
    /// The tasks that have not ended, by number; none for the one that is being polled.
    tasks: BTreeMap<u64, Option<Running>>,
    woken: VecDeque<u64>,
    /// Tasks that are dropped before the next poll, when nothing is borrowed.
    cancelled: Vec<u64>,
    last_number: u64,
}

struct Running {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
    host: Option<Host>,
}

thread_local! {
    static EXECUTOR: RefCell<Executor> = RefCell::default();
    static HOST: Cell<Option<Host>> = const { Cell::new(None) };
}

/// A task. It is cancelled when this is dropped.
#[must_use]
pub(crate) struct Task(u64);

impl Task {
    pub(crate) fn detach(self) {
        std::mem::forget(self);
    }

    pub(crate) fn has_ended(&self) -> bool {
        EXECUTOR.with_borrow(|executor| !executor.tasks.contains_key(&self.0))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        EXECUTOR.with_borrow_mut(|executor| executor.cancelled.push(self.0));
    }
}

struct TaskWaker(u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        EXECUTOR.with_borrow_mut(|executor| executor.woken.push_back(self.0));
    }
}

/// Runs all tasks until the script ends.
pub(crate) fn run(script: impl Future<Output = ()> + 'static) {
    let script = spawn(script);
    let mut polls = 0;
    while !script.has_ended() {
        while poll_next() {
            polls += 1;
            assert!(polls < POLLS_MAX, "a task spins while the time stands still");
        }
        let next = EXECUTOR.with_borrow_mut(|executor| executor.due.pop_first());
        let ((at, _), happening) = next.expect("the clocks of the nodes tick");
        if at > now() {
            polls = 0;
        }
        advance_to(at);
        happening();
    }
}

/// Polls the task that was woken first. Returns whether there was one.
fn poll_next() -> bool {
    while let Some(number) = EXECUTOR.with_borrow_mut(|executor| executor.cancelled.pop()) {
        remove(number);
    }
    let Some(number) = EXECUTOR.with_borrow_mut(|executor| executor.woken.pop_front()) else { return false };
    if let Some(mut task) = EXECUTOR.with_borrow_mut(|executor| executor.tasks.get_mut(&number)?.take()) {
        HOST.set(task.host);
        match task.future.as_mut().poll(&mut Context::from_waker(&task.waker)) {
            Poll::Ready(()) => remove(number),
            Poll::Pending => {
                _ = EXECUTOR.with_borrow_mut(|executor| executor.tasks.insert(number, Some(task)))
            }
        }
    }
    true
}

fn remove(number: u64) {
    if let Some(Some(task)) = EXECUTOR.with_borrow_mut(|executor| executor.tasks.remove(&number)) {
        // A dropped client may spawn a last task, which belongs on the same machine.
        HOST.set(task.host);
    }
}

/// Drops all that a run has left, and all that this spawns in turn.
pub(crate) fn end() {
    while EXECUTOR.with_borrow(|executor| !executor.tasks.is_empty() || !executor.due.is_empty()) {
        drop(EXECUTOR.take());
    }
    drop(EXECUTOR.take());
    HOST.set(None);
}

pub(crate) fn schedule(delay: Moment, happening: impl FnOnce() + 'static) {
    EXECUTOR.with_borrow_mut(|executor| {
        executor.last_number += 1;
        executor.due.insert((now().saturating_add(delay), executor.last_number), Box::new(happening));
    });
}

/// The machine on which the present task runs, if it is that of an application.
pub(super) fn host() -> Option<Host> {
    HOST.get()
}

/// Spawns a task on the machine of the present one.
pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
    spawn_on(host(), Box::pin(future))
}

pub(super) fn spawn_on(host: Option<Host>, future: Pin<Box<dyn Future<Output = ()>>>) -> Task {
    EXECUTOR.with_borrow_mut(|executor| {
        executor.last_number += 1;
        let number = executor.last_number;
        let waker = Waker::from(Arc::new(TaskWaker(number)));
        executor.tasks.insert(number, Some(Running { future, waker, host }));
        executor.woken.push_back(number);
        Task(number)
    })
}

pub(crate) async fn sleep(time: Moment) {
    let until = now().saturating_add(time);
    let mut is_scheduled = false;
    poll_fn(|cx| {
        if now() >= until {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut is_scheduled, true) {
            let waker = cx.waker().clone();
            schedule(until - now(), || waker.wake());
        }
        Poll::Pending
    })
    .await;
}

/// Runs a future, and drops it if it takes longer than this time.
pub(crate) async fn within<T>(time: Moment, future: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(time).await;
        None
    };
    future::or(async { Some(future.await) }, late).await
}
